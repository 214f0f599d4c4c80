//! The status and the health of every node.

use super::connection::{Connection, client};
use super::connector::Connector;
use super::directory_session::DirectorySession;
use super::error::{Error, ErrorKind, Result};
use super::handle::Admin;
use crate::directory::{ClusterView, NodeView};
use concur_core::MemberState;
use concur_directory::PRIMARY_ALIAS;
use concur_proto::concur::v1::{GroupStatus, MemberStatus, StatusReply};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::Code;

/// The status of a cluster.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The directory's nodes, or else the members of the primary namespace.
    pub nodes: Vec<NodeStatus>,
    /// The directory, if the cluster has one and the user may read it.
    pub directory: Option<ClusterView>,
}

/// The status of one node.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// Its member id, or 0 if that is unknown.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its client address, or empty.
    pub endpoint: String,
    /// The etcd API's status response, or the error.
    etcd_status: Result<pb::StatusResponse, String>,
    /// The status of the member's groups, if it serves the native API.
    native_status: Option<StatusReply>,
    /// The problems in the member's namespaces.
    namespace_errors: Vec<String>,
    /// The primary namespace, if the directory names it. Other nodes only host other namespaces.
    primary_namespace: Option<String>,
}

impl Admin {
    /// Asks every node for its status. It also works with etcd.
    ///
    /// # Errors
    ///
    /// Fails if no endpoint responds, or the login fails. An unreachable node is part of the result.
    pub async fn status(&self) -> Result<ClusterStatus> {
        let mut tasks = Vec::new();
        let (connector, cluster) = self.fetch_directory().await?;
        if let Some(cluster) = &cluster {
            let primary = cluster.namespaces.iter().find(|namespace| namespace.is_primary).map(|namespace| namespace.name.clone());
            let report = |node: &NodeView| tokio::spawn(fetch_node_report(connector.clone(), node.clone(), primary.clone()));
            tasks.extend(cluster.nodes.iter().map(report));
        } else {
            let mut members = connector.connect().await?.list_members().await?;
            fill_missing_addresses(&connector, &mut members).await;
            let member_ids: Vec<_> = members.iter().map(|member| member.id).collect();
            tasks.extend(members.into_iter().map(|member| tokio::spawn(fetch_report(connector.clone(), member, member_ids.clone()))));
        }
        let mut reports = Vec::new();
        for report in tasks {
            reports.push(report.await.map_err(|error| Error::failed(error.to_string()))?);
        }
        if cluster.is_none() {
            report_missing_replicas(&mut reports);
        }

        Ok(ClusterStatus { nodes: reports, directory: cluster })
    }

    /// Lists the directory, if the cluster has one and the user may. Also returns a connector that reaches the primary namespace.
    async fn fetch_directory(&self) -> Result<(Connector, Option<ClusterView>)> {
        let Some(connector) = self.connector.at_members_of(PRIMARY_ALIAS).await? else {
            return Ok((self.connector.clone(), None));
        };
        let cluster = DirectorySession::open(&connector).await?.list_with_stalls().await.map_err(|failure| {
            let reason = failure.to_string();
            connector.warn(&format!("only the members of the primary namespace are shown; the directory: {reason}"));
        });
        Ok((connector, cluster.ok()))
    }
}

impl ClusterStatus {
    /// Checks the health of the namespaces. The problems of single nodes are in [`NodeStatus::errors`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unreachable`] if no node responded, [`ErrorKind::NoQuorum`] if the primary namespace has no quorum, and
    /// [`ErrorKind::Unhealthy`] if the directory or another namespace needs attention.
    pub fn check_namespaces(&self) -> Result {
        match self.nodes.iter().flat_map(|node| &node.etcd_status).map(|status| status.leader).max() {
            None => Err(Error::unreachable("no member responded: check that the nodes are running")),
            Some(0) => Err(Error::new(ErrorKind::NoQuorum, "there is no quorum: no member knows a leader")),
            Some(_) => self.directory.as_ref().map_or(Ok(()), |cluster| check_directory(cluster, &self.nodes)),
        }
    }
}

impl NodeStatus {
    /// Whether it responded.
    pub fn is_reachable(&self) -> bool {
        self.etcd_status.is_ok()
    }

    /// The status of each of its namespaces. etcd has none.
    pub fn groups(&self) -> &[GroupStatus] {
        self.native_status.as_ref().map_or(&[], |status| &status.groups)
    }

    /// Its alarms and other problems. A healthy node has none.
    pub fn errors(&self) -> Vec<String> {
        match &self.etcd_status {
            Ok(status) => status.errors.iter().chain(&self.namespace_errors).map(|error| error.trim().to_owned()).collect(),
            Err(error) => vec![format!("unreachable: {error}")],
        }
    }

    /// The status of its replica of the primary namespace.
    pub fn primary_group(&self) -> Option<&GroupStatus> {
        let groups = &self.native_status.as_ref()?.groups;
        match &self.primary_namespace {
            Some(name) => groups.iter().find(|group| group.namespace == *name),
            None => groups.iter().find(|group| group.namespace == "default").or(groups.first()),
        }
    }

    /// The etcd API's status, unless the node hosts only other namespaces.
    pub fn primary_status(&self) -> Option<&pb::StatusResponse> {
        self.etcd_status.as_ref().ok().filter(|_| self.primary_namespace.is_none() || self.primary_group().is_some())
    }

    /// The member's epoch; 0 for servers without epochs.
    pub fn epoch(&self) -> u64 {
        self.primary_group().map_or(0, |group| group.epoch)
    }

    /// The number of commands that the member has applied in its epoch.
    pub fn applied_count(&self) -> u64 {
        let etcd_applied_index = || self.etcd_status.as_ref().map_or(0, |status| status.raft_applied_index);
        self.primary_group().map_or_else(etcd_applied_index, |group| group.executed)
    }

    /// The number of commands that the member is behind the others in `reports`; `None` if it is in an earlier epoch.
    pub fn lag(&self, reports: &[NodeStatus]) -> Option<u64> {
        let latest_epoch = reports.iter().map(NodeStatus::epoch).max().unwrap_or(0);
        let applied_max = reports.iter().filter(|report| report.epoch() == latest_epoch).map(NodeStatus::applied_count).max().unwrap_or(0);
        (self.epoch() == latest_epoch).then(|| applied_max.saturating_sub(self.applied_count()))
    }
}

/// Fetches the status of a node of the directory. Unless it serves the etcd API, its native status stands in for that API's.
async fn fetch_node_report(connector: Connector, node: NodeView, primary_namespace: Option<String>) -> NodeStatus {
    let connector = connector.with_status_timeout();
    let fetch = async || {
        if node.client.is_empty() {
            return Err("it has no client address".to_owned());
        }
        let connection = connector.connect_to(&node.client).await.map_err(|error| error.to_string())?;
        let native = match connection.native_status().await {
            Ok(reply) => reply,
            // A node outside the primary namespace cannot verify the token. The directory vouches for its health.
            Err(status) if matches!(status.code(), Code::Unauthenticated | Code::FailedPrecondition) && node.is_reachable => {
                StatusReply::default()
            }
            Err(status) => return Err(status.message().to_owned()),
        };
        let Some(group) = native.groups.iter().find(|group| Some(&group.namespace) == primary_namespace.as_ref()) else {
            return Ok((pb::StatusResponse::default(), native));
        };
        let header = pb::ResponseHeader { member_id: native.node, revision: group.revision as i64, ..Default::default() };
        let derived = pb::StatusResponse { header: Some(header), leader: group.leader, raft_term: group.term, ..Default::default() };
        Ok((fetch_etcd_status(&connection).await.unwrap_or(derived), native))
    };
    let (etcd_status, native_status) = match fetch().await {
        Ok((etcd_status, native)) => (Ok(etcd_status), Some(native)),
        Err(error) => (Err(error), None),
    };
    let groups = || native_status.iter().flat_map(|native| &native.groups);
    // Every node has a row of its own.
    let member_ids: Vec<u64> = groups().flat_map(|group| &group.members).map(|member| member.node).collect();
    let namespace_errors = node_errors(&etcd_status, native_status.as_ref(), &member_ids);
    let own_entry = groups().flat_map(|group| &group.members).find(|member| member.peer == node.peer);
    let name = own_entry.map_or(&node.name, |member| &member.name).clone();
    let id = own_entry.map(|member| member.node).or(native_status.as_ref().map(|native| native.node)).unwrap_or(0);
    NodeStatus { id, name, endpoint: node.client, etcd_status, native_status, namespace_errors, primary_namespace }
}

/// Fails if the directory or one of its namespaces has no quorum, a namespace has nowhere to go or has data outside its rule, or a
/// node cannot scrub.
fn check_directory(cluster: &ClusterView, reports: &[NodeStatus]) -> Result {
    let groups = || reports.iter().flat_map(NodeStatus::groups);
    let mut problems = Vec::from_iter(cluster.is_stale.then(|| "the directory has no quorum".to_owned()));
    for namespace in cluster.serving_namespaces() {
        let leaders = groups().filter(|group| group.namespace == namespace.name).map(|group| group.leader);
        let leaderless = (leaders.max() == Some(0)).then(|| format!("namespace {} has no quorum", namespace.name));
        problems.extend(namespace.outage.as_ref().map(|outage| outage.message.clone()).or(leaderless));
        problems.extend(namespace.blocked.iter().map(|reason| format!("namespace {} cannot move: {reason}", namespace.name)));
        let outside = Some(namespace.outside.join(", ")).filter(|nodes| !nodes.is_empty());
        problems.extend(outside.map(|nodes| format!("namespace {} has data outside its rule, on {nodes}", namespace.name)));
    }
    problems.extend(cluster.nodes.iter().filter_map(|node| Some(format!("{} cannot scrub: {}", node.name, node.scrub_error.as_ref()?))));
    if problems.is_empty() { Ok(()) } else { Err(Error::new(ErrorKind::Unhealthy, problems.join("\n"))) }
}

/// Fills in the client addresses of members that have not contacted the others, by probing `--endpoints`.
async fn fill_missing_addresses(connector: &Connector, members: &mut [pb::Member]) {
    let is_listed = |members: &[pb::Member], endpoint: &str| {
        members.iter().flat_map(|member| &member.client_ur_ls).any(|url| concur_tls::address(url) == endpoint)
    };
    for endpoint in connector.endpoints() {
        if members.iter().all(|member| !member.client_ur_ls.is_empty()) || is_listed(members, &endpoint) {
            continue;
        }
        let Ok(connection) = connector.connect_to(&endpoint).await else { continue };
        let id = fetch_etcd_status(&connection).await.ok().and_then(|status| status.header).map(|header| header.member_id);
        if let Some(member) = members.iter_mut().find(|member| Some(member.id) == id) {
            member.client_ur_ls = vec![endpoint];
        } else if id.is_some() {
            let message = format!("{endpoint} is not a member of the cluster that is shown; pass it alone in --endpoints to see its own");
            connector.warn(&message);
        }
    }
}

async fn fetch_report(connector: Connector, member: pb::Member, member_ids: Vec<u64>) -> NodeStatus {
    let connector = connector.with_status_timeout();
    let endpoint = member.client_ur_ls.first().map(|url| concur_tls::address(url)).unwrap_or_default();
    let (etcd_status, native) = match connector.connect_to(&endpoint).await {
        _ if endpoint.is_empty() => (Err("its client address is not known yet: pass it in --endpoints".into()), None),
        Ok(connection) => (fetch_etcd_status(&connection).await, connection.native_status().await.ok()),
        Err(failure) => (Err(failure.to_string()), None),
    };
    let namespace_errors = node_errors(&etcd_status, native.as_ref(), &member_ids);
    NodeStatus { id: member.id, name: member.name, endpoint, etcd_status, native_status: native, namespace_errors, primary_namespace: None }
}

/// Returns the problems of a node's storage and namespaces, except those that the etcd API has already reported.
fn node_errors(etcd_status: &Result<pb::StatusResponse, String>, native: Option<&StatusReply>, listed_member_ids: &[u64]) -> Vec<String> {
    let groups = native.iter().flat_map(|native| &native.groups);
    let is_new = |error: &&String| !etcd_status.as_ref().is_ok_and(|status| status.errors.contains(error));
    let mut errors: Vec<_> = native.iter().flat_map(|native| &native.errors).filter(is_new).cloned().collect();
    errors.extend(groups.flat_map(|group| namespace_errors(group, listed_member_ids)));
    let etcd_alarms = etcd_status.iter().flat_map(|status| &status.errors).filter_map(|error| error.trim().split_once("alarm:"));
    etcd_alarms.for_each(|(_, alarm)| errors.retain(|error| *error != format!("{alarm} in namespace default")));
    errors
}

/// Adds an error to each member that a namespace lists as a voter, but that has no replica of it.
fn report_missing_replicas(reports: &mut [NodeStatus]) {
    let groups: Vec<GroupStatus> = reports.iter().flat_map(NodeStatus::groups).cloned().collect();
    for report in reports {
        let Some(status) = &report.native_status else { continue };
        for GroupStatus { namespace, members, .. } in &groups {
            let error = format!("it votes in namespace {namespace}, but does not run it: check its configuration and its log");
            let is_voter =
                members.iter().any(|member| MemberState::from_name(&member.role) == Some(MemberState::Voter) && member.node == report.id);
            if is_voter && status.groups.iter().all(|own| own.namespace != *namespace) && !report.namespace_errors.contains(&error) {
                report.namespace_errors.push(error);
            }
        }
    }
}

/// Returns a namespace's alarms, and its unreachable voters that have no row of their own.
fn namespace_errors(group: &GroupStatus, listed_member_ids: &[u64]) -> Vec<String> {
    let namespace = &group.namespace;
    let is_unreachable = |member: &&MemberStatus| {
        MemberState::from_name(&member.role) == Some(MemberState::Voter) && !member.heard && !listed_member_ids.contains(&member.node)
    };
    let unreachable_voters =
        group.members.iter().filter(|member| MemberState::from_name(&group.role) == Some(MemberState::Voter) && is_unreachable(member));
    let unreachable_voters = unreachable_voters.map(|member| format!("voter {} of namespace {namespace} is unreachable", member.name));
    group.alarms.iter().map(|alarm| format!("{alarm} in namespace {namespace}")).chain(unreachable_voters).collect()
}

async fn fetch_etcd_status(connection: &Connection) -> Result<pb::StatusResponse, String> {
    let response = connection.attempt(client!(MaintenanceClient, connection).status(pb::StatusRequest {})).await;
    Ok(response.map_err(|status| status.message().to_owned())?.into_inner())
}
