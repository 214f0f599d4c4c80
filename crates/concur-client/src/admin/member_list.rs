//! The members of a namespace, merged from the native API and etcd's.

use super::connection::Connection;
use super::connector::Connector;
use super::error::{Error, Result};
use super::handle::Admin;
use concur_core::MemberState;
use concur_proto::concur::v1::{GroupStatus, MemberStatus, StatusReply};
use concur_proto::etcdserverpb as pb;

/// A namespace's members, as one of them sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberList {
    /// The members.
    pub members: Vec<ListedMember>,
    /// A description of the change that is in progress.
    pub change: Option<String>,
}

/// A member. etcd reports none of the optional fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedMember {
    /// Its id.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its role.
    pub role: MemberState,
    /// Its voting weight.
    pub weight: Option<u64>,
    /// Its epoch, if it is connected.
    pub epoch: Option<u64>,
    /// The number of commands that it is behind.
    pub lag: Option<u64>,
    /// Whether the reporting member hears from it.
    pub is_connected: Option<bool>,
    /// Its region, or empty.
    pub region: String,
    /// Why it is outside the namespace's allowed regions, or empty.
    pub region_fault: String,
    /// Its addresses for peers, separated by commas.
    pub peer: String,
    /// Its addresses for clients, separated by commas.
    pub client: String,
}

impl Admin {
    /// Lists the members of a namespace. Those of an etcd cluster are in `default`.
    ///
    /// # Errors
    ///
    /// Fails if no member of the namespace responds, or the login fails.
    pub async fn members(&self, namespace: &str) -> Result<MemberList> {
        let (connection, status) = match self.connector.at_members_as_any_root(namespace).await? {
            Some(connector) => connect_to_host(&connector, namespace).await?,
            None => {
                let connection = self.connector.connect().await?;
                let status = connection.native_status().await.ok();
                (connection, status)
            }
        };
        let group = status.as_ref().and_then(|status| status.groups.iter().find(|group| group.namespace == namespace));
        let members = match (group, &status) {
            (Some(group), _) => native_member_rows(group, &connection.list_members().await.unwrap_or_default()),
            (None, Some(status)) if namespace != "default" => {
                return Err(not_hosted(&status.name, namespace));
            }
            (None, _) => connection.list_members().await?.iter().map(ListedMember::from_etcd).collect(),
        };

        Ok(MemberList { members, change: group.map(|group| group.change.clone()).filter(|change| !change.is_empty()) })
    }
}

pub(crate) fn not_hosted(node: &str, namespace: &str) -> Error {
    Error::invalid(format!("{node} has no namespace `{namespace}`: use --endpoints to connect to a member that has it"))
}

/// Connects to the first endpoint that runs a namespace. A member may not have started it yet, or may have just left.
async fn connect_to_host(connector: &Connector, namespace: &str) -> Result<(Connection, Option<StatusReply>)> {
    for endpoint in connector.endpoints() {
        let Ok(connection) = connector.connect_to(&endpoint).await else { continue };
        let status = connection.native_status().await.ok();
        if status
            .iter()
            .flat_map(|status| &status.groups)
            .any(|group| group.namespace == namespace && MemberState::from_name(&group.role) != Some(MemberState::Removed))
        {
            return Ok((connection, status));
        }
    }
    // Only the namespace's own users can be verified outside the primary namespace.
    if connector.options.login.is_some() {
        let connection = connector.connect_to_namespace(Some(namespace)).await?;
        let status = connection.native_status().await.ok();
        if status.is_some() {
            return Ok((connection, status));
        }
    }
    Err(Error::unreachable(format!("no member of `{namespace}` reports its status: see `concur node list`, or pass --user")))
}

/// Lists a group's members. Client addresses missing from the configuration are taken from the etcd API's member list.
fn native_member_rows(group: &GroupStatus, etcd_members: &[pb::Member]) -> Vec<ListedMember> {
    let to_row = |member: &MemberStatus| {
        let etcd_row = etcd_members.iter().find(|etcd_row| etcd_row.id == member.node).map(ListedMember::from_etcd).unwrap_or_default();
        ListedMember {
            id: member.node,
            name: if member.name == member.peer && !etcd_row.name.is_empty() { etcd_row.name } else { member.name.clone() },
            role: MemberState::from_name(&member.role).unwrap_or_default(),
            weight: Some(member.weight),
            epoch: member.heard.then_some(member.epoch),
            lag: member.lag,
            is_connected: Some(member.heard),
            region: member.region.clone(),
            region_fault: member.region_fault.clone(),
            peer: member.peer.clone(),
            client: if etcd_row.client.is_empty() { member.client.clone() } else { etcd_row.client },
        }
    };
    group.members.iter().map(to_row).collect()
}

impl ListedMember {
    fn from_etcd(member: &pb::Member) -> Self {
        let join_addresses = |urls: &[String]| urls.iter().map(|url| concur_tls::address(url)).collect::<Vec<_>>().join(",");
        Self {
            id: member.id,
            name: member.name.clone(),
            role: if member.is_learner { MemberState::Observer } else { MemberState::Voter },
            peer: join_addresses(&member.peer_ur_ls),
            client: join_addresses(&member.client_ur_ls),
            ..Self::default()
        }
    }
}
