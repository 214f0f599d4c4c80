//! The members of a namespace, merged from the native API and etcd's.

use crate::admin::connection::RequestKind;
use crate::admin::connection::connector::Purpose;
use crate::admin::error::{Error, Result};
use crate::admin::handle::Admin;
use crate::connection::scope::Scope;
use crate::directory::DirectoryError;
use concur_base::MemberState;
use concur_proto::concur::v1::{GroupStatus, MemberStatus};
use concur_proto::etcdserverpb as pb;
use tonic::Code;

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
        let connection = match self.connector.within(Scope::of(namespace), Purpose::Consensus).connect().await {
            // A cluster need not have a namespace of this name.
            Err(error) if namespace == "default" && error.downcast_ref::<DirectoryError>().is_some() => self.connector.connect().await?,
            result => result?,
        };
        let status = match connection.native_status().await {
            Err(status) if status.code() != Code::Unimplemented => return Err(connection.diagnose(RequestKind::Read, &status).await),
            result => result.ok(),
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
