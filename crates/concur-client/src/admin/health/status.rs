//! The status and the health of every node and namespace.
//!
//! One node assesses the cluster's health, in `Admin.Status`, and that report is the result. The client also calls each of the
//! directory's nodes at its client address. That tests the address, reaches the nodes that the first one cannot, and gets the details of
//! [`NodeStatus`] that the report lacks. If that node misses a peer to which others are still connected, the client asks those *witnesses*
//! too, and prefers the assessment of the one that reaches most.
//!
//! `etcd_fallback/status.rs` has the polling that replaces a missing directory or report.

use crate::admin::access::tenant::list_at;
use crate::admin::connection::connector::{Connector, Purpose};
use crate::admin::connection::directory_session::DirectorySession;
use crate::admin::connection::{Connection, client};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::admin::keyspace::shard_messages::fold_shard_messages;
use crate::admin::placement::member_list::ListedMember;
use crate::connection::scope::{Scope, locate};
use crate::directory::{ClusterView, NodeView};
use crate::error::{Failure, status_failure};
use crate::etcd_fallback::status::{list_members, poll_members};
use concur_base::MemberState;
use concur_directory::health::{self, ReportedFinding, assess_health, witnesses_of};
use concur_directory::{Placement, Survival};
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::problem::Kind as ProblemKind;
use concur_proto::concur::admin::v1::{self as admin_pb, NamespaceHealth, NamespaceStatus, NodeHealth};
use concur_proto::concur::v1::{GroupStatus, MemberStatus, StatusReply};
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_tls::ConnectCause;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use tokio::task::{JoinHandle, JoinSet};
use tonic::Code;

/// Each witness gathers the reports of all nodes again.
const WITNESSES_MAX: usize = 6;

/// The status of a cluster.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The directory's nodes, or else the members of the primary namespace and the voters of the others.
    pub nodes: Vec<NodeStatus>,
    /// The health of the nodes and the namespaces. etcd has no namespaces.
    pub health: admin_pb::StatusResponse,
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
    /// Its region, or empty.
    pub region: String,
    /// Its health, which does not depend on that of its namespaces.
    pub health: NodeHealth,
    /// The keys of its configuration that only a restart changes, with their values in TOML syntax. Empty if the node is unreachable, runs
    /// an earlier release, or the user is not an operator.
    pub settings: BTreeMap<String, String>,
    /// Its name in configurations. That differs from `name` if it was added by address only.
    pub(crate) member_name: String,
    /// The etcd API's status response, or the error.
    pub(crate) etcd_status: Result<pb::StatusResponse, Failure>,
    /// The status of the member's groups, if it serves the native API.
    pub(crate) native_status: Option<StatusReply>,
    /// The problems in the member's namespaces.
    namespace_errors: Vec<String>,
    /// The primary namespace, if the directory names it. Other nodes only host other namespaces.
    pub(crate) primary_namespace: Option<String>,
    /// Whether nothing accepted this client's connection at its address, as behind a firewall.
    is_address_closed: bool,
}

/// The assessment of a node other than the first, and its listing of the directory.
struct OtherView {
    health: admin_pb::StatusResponse,
    directory: Option<ClusterView>,
}

impl Admin {
    /// Asks every node for its status. It needs no quorum, and also works with etcd.
    ///
    /// # Errors
    ///
    /// Fails if no endpoint responds, or the login fails. An unreachable node is part of the result.
    pub async fn status(&self) -> Result<ClusterStatus> {
        let connection = Box::pin(connect_for_status(&self.connector)).await?;
        let connector = self.connector.following(&connection);
        // The assessment waits briefly for elections, so the nodes are asked after it.
        let (health, mut directory) = tokio::join!(fetch_health(&connection), fetch_directory(&connector, &connection));
        // A report that names the directory shows that there is one, and that the user may list it.
        let is_directory = |namespace: &NamespaceStatus| namespace.name == concur_directory::DIRECTORY_NAME;
        let has_directory = health.as_ref().is_some_and(|health| health.namespaces.iter().any(is_directory));
        if has_directory && directory.is_none() {
            // A new cluster may have founded its directory during that wait.
            directory = Box::pin(fetch_directory(&connector, &connection)).await;
        }

        let tasks = if let Some(Ok(cluster)) = &directory {
            probe_nodes(&connector, cluster)
        } else {
            let members = list_members(&connector).await?;
            if let Some(Err(reason)) = &directory {
                connector.warn(&format!("only the members of the primary namespace are shown; the directory: {reason}"));
            }
            // etcd's tokens may be valid only at the member that issued them.
            poll_members(if health.is_some() { &connector } else { &self.connector }, members)
        };
        let directory = directory.and_then(Result::ok);
        let health = health.unwrap_or_else(|| {
            let findings = directory.iter().flat_map(health::unchecked_protections).map(Into::into).collect();
            admin_pb::StatusResponse { findings, ..Default::default() }
        });
        let mut status = ClusterStatus { nodes: Vec::new(), health, directory };
        for report in tasks {
            status.nodes.push(report.await.map_err(|error| Error::failed(error.to_string()))?);
        }

        let addresses = status.addresses_beyond_partition(self.connector.endpoints());
        let addresses = addresses.into_iter().filter(|address| *address != connection.endpoint);
        let other_views = JoinSet::from_iter(addresses.map(|address| fetch_view_at(connector.clone(), address))).join_all().await;
        let mut other_views = Vec::from_iter(other_views.into_iter().flatten());
        status.adopt_widest_view(&mut other_views);
        status.complete_health(other_views.into_iter().flat_map(|view| view.health.nodes).collect());
        if status.directory.is_none() {
            status.add_other_voters();
            if has_directory {
                status.report_missing_listing();
            }
        }
        status.update_nodes(&self.connector);
        Ok(status)
    }

    /// The status of one namespace, which its own users may see. It asks only the members, and their reports describe this namespace in
    /// place of the primary one.
    ///
    /// # Errors
    ///
    /// As for [`members`](Self::members).
    pub async fn namespace_status(&self, name: &str) -> Result<ClusterStatus> {
        let members = self.members(name).await?.members;
        let connector =
            Connector { purpose: Purpose::Root, ..self.connector.within(Scope::of(name), Purpose::Consensus).logged_in().await? };
        let connection = connector.connect().await?;
        let (health, directory) = tokio::join!(fetch_health(&connection), list_at(&connection));
        let (health, directory) = (health.unwrap_or_default(), directory.ok().filter(|view| view.has_directory));
        let reports = members.into_iter().map(|member| fetch_member_report(connector.clone(), member, name.to_owned()));
        let mut nodes = JoinSet::from_iter(reports).join_all().await;
        nodes.sort_by(|a, b| a.name.cmp(&b.name));

        let mut status = ClusterStatus { nodes, health, directory };
        if status.health.nodes.is_empty() {
            status.assess_members();
            let placement = status.directory.as_ref().and_then(|view| view.namespace(name)).map(|namespace| &namespace.spec.placement);
            if matches!(placement, Some(Placement::Planned { survive: Survival::EitherRegion, .. })) {
                connector.warn(&format!("only an operator's `concur status` checks whether {name} would survive the loss of a region now"));
            }
        } else {
            status.complete_health(Vec::new());
        }

        let is_member = |name: &String| status.nodes.iter().any(|node| node.member_name == *name);
        status.health.findings.retain(|finding| finding.namespace == name || (is_about_node(finding) && is_member(&finding.node)));
        status.health.namespaces.retain(|namespace| namespace.name == name);
        if let Some(view) = &mut status.directory {
            view.namespaces.retain(|namespace| namespace.name == name);
            view.keyspaces.clear();
        }
        status.update_nodes(&self.connector);
        Ok(status)
    }

    /// The [health](ClusterStatus::health) alone. After [`measure`](Self::measure), it takes one call on the same connection.
    ///
    /// # Errors
    ///
    /// As for [`status`](Self::status).
    pub async fn health(&self) -> Result<admin_pb::StatusResponse> {
        let connection = self.measuring_connection.lock().await.clone();
        if let Some(connection) = connection
            && let Some(health) = fetch_health(&connection).await
            && health.nodes.iter().all(|node| is_reported(node) && node.replicas.iter().all(|replica| !replica.role.is_empty()))
        {
            return Ok(health);
        }
        Ok(self.status().await?.health)
    }
}

impl ClusterStatus {
    /// A summary for a person, with one message and one next step for each cause.
    pub fn verdict(&self) -> crate::admin::Verdict {
        crate::admin::Verdict::of(&self.health, self.nodes.len())
    }

    /// Checks the health of the namespaces. The problems of single nodes are in [`NodeStatus::errors`].
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Unreachable`] if no node responded, [`ErrorKind::NoQuorum`] if the primary namespace has no quorum, and
    /// [`ErrorKind::Unhealthy`] if the directory or a namespace has another error.
    pub fn check_namespaces(&self) -> Result {
        let Some(leader) = self.nodes.iter().flat_map(|node| &node.etcd_status).map(|status| status.leader).max() else {
            return Err(Error::unreachable("no member responded: check that the nodes are running"));
        };
        let findings = self.health.findings.iter().filter(|finding| finding.is_error() && !is_about_node(finding));
        let errors = fold_shard_messages(findings.map(|finding| (finding.namespace.as_str(), finding.text())));
        let has_outage =
            self.primary().is_some_and(|primary| primary.problems.iter().any(|problem| problem.kind() == ProblemKind::NoQuorum));
        match self.primary().map(NamespaceStatus::health) {
            Some(NamespaceHealth::NoQuorum) if !has_outage => {
                Err(Error::new(ErrorKind::NoQuorum, "under strict access, no data is served until the directory has a quorum"))
            }
            Some(NamespaceHealth::NoQuorum | NamespaceHealth::Lost) => {
                Err(Error::new(ErrorKind::NoQuorum, "the primary namespace has no quorum"))
            }
            None | Some(NamespaceHealth::Unknown) if leader == 0 => {
                Err(Error::new(ErrorKind::NoQuorum, "there is no quorum: no member knows a leader"))
            }
            _ if errors.is_empty() => Ok(()),
            _ => Err(Error::new(ErrorKind::Unhealthy, errors.join("\n"))),
        }
    }

    /// The namespaces in which a node votes, or of which it has a copy.
    pub fn namespaces_on<'a>(&'a self, node: &'a NodeStatus) -> impl Iterator<Item = &'a NamespaceStatus> {
        let listed = self.directory.iter().flat_map(|directory| &directory.namespaces);
        let left = listed.filter(|namespace| namespace.leavers.contains(&node.member_name)).map(|namespace| &namespace.name);
        let copies: BTreeSet<_> = node.groups().iter().map(|group| &group.namespace).chain(left).collect();
        self.health
            .namespaces
            .iter()
            .filter(move |namespace| namespace.voters.contains(&node.member_name) || copies.contains(&namespace.name))
    }

    /// The findings of a node and of its namespaces, and those of the whole cluster.
    pub fn findings_of<'a>(&'a self, node: &'a NodeStatus) -> impl Iterator<Item = &'a admin_pb::Finding> {
        let namespaces: BTreeSet<_> = self.namespaces_on(node).map(|namespace| &namespace.name).collect();
        self.health.findings.iter().filter(move |finding| match finding.namespace.as_str() {
            "" => finding.node.is_empty() || finding.node == node.member_name,
            name => namespaces.contains(&finding.namespace) || self.health.namespaces.iter().all(|known| known.name != name),
        })
    }

    pub(crate) fn primary(&self) -> Option<&NamespaceStatus> {
        self.health.namespaces.iter().find(|namespace| namespace.is_primary)
    }

    /// Without a listing, only some nodes were called, so the absence of errors proves nothing. Another error is the likely cause.
    fn report_missing_listing(&mut self) {
        if !self.health.findings.iter().any(ReportedFinding::is_error) {
            let finding =
                health::Finding::new(health::Cause::OtherError, "the directory could not be listed, so this report is incomplete");
            self.health.findings.insert(0, finding.with_advice("repeat the command, and try another endpoint if that lasts").into());
        }
    }

    /// The addresses at which this client may get the reports that the assessing node did not.
    fn addresses_beyond_partition(&self, endpoints: Vec<String>) -> BTreeSet<String> {
        let silent: Vec<_> = self.health.nodes.iter().filter(|report| !is_reported(report)).map(|report| &report.name).collect();
        let responding = self.nodes.iter().filter(|node| node.is_reachable() && silent.contains(&&node.member_name));
        let is_unlisted = |endpoint: &String| !silent.is_empty() && self.nodes.iter().all(|node| node.endpoint != *endpoint);
        let listed = responding.chain(self.witnesses()).map(|node| node.endpoint.clone());
        listed.chain(endpoints.into_iter().filter(is_unlisted)).collect()
    }

    /// Some responding nodes that are connected to a node that neither this client nor the assessing node reaches.
    fn witnesses(&self) -> Vec<&NodeStatus> {
        let responding = |name: &String| self.nodes.iter().find(|node| node.member_name == *name && node.is_reachable());
        let missing = self.health.nodes.iter().filter(|report| responding(&report.name).is_none());
        let names = BTreeSet::from_iter(missing.flat_map(|report| witnesses_of(report, &self.health.nodes)).map(|report| &report.name));
        let witnesses = names.into_iter().filter_map(responding);

        // The nodes of a region usually share their links, so each region gets a turn first.
        let mut regions = BTreeSet::new();
        let (firsts, others): (Vec<_>, Vec<_>) = witnesses.partition(|node| regions.insert(node.region.clone()));
        firsts.into_iter().chain(others).take(WITNESSES_MAX).collect()
    }

    /// Replaces the assessment with a later one that has all its reports, and as many more as possible. Unlike a merge of reports, that
    /// also corrects what the first node has concluded from its own connections and its own copy of the directory.
    fn adopt_widest_view(&mut self, views: &mut Vec<OtherView>) {
        let own_names = reported_names(&self.health);
        let is_superset = |view: &OtherView| !own_names.is_empty() && reported_names(&view.health).is_superset(&own_names);
        let supersets = views.iter().enumerate().filter(|(_, view)| is_superset(view));
        let Some((index, _)) = supersets.max_by_key(|(_, view)| reported_names(&view.health).len()) else { return };

        let OtherView { health, directory } = views.swap_remove(index);
        let first_health = std::mem::replace(&mut self.health, health);
        if self.directory.is_some() && directory.is_some() {
            self.directory = directory;
        }

        // A node that the first one could not dial keeps that warning.
        for peer_view in first_health.nodes.iter().filter(|report| !is_reported(report)) {
            if let Some(report) = self.health.nodes.iter_mut().find(|report| report.name == peer_view.name && is_reported(report)) {
                *report = keep_peer_failure(peer_view, std::mem::take(report));
            }
        }
        assess_health(&mut self.health, self.directory.as_ref());
    }

    /// Assesses the members' own reports, which are all that a tenant gets. A member that another one hears is not silent.
    fn assess_members(&mut self) {
        self.health.nodes = self.nodes.iter().map(NodeStatus::to_report).collect();
        let members = || self.nodes.iter().flat_map(NodeStatus::groups).flat_map(|group| &group.members);
        for report in &mut self.health.nodes {
            if !is_reported(report) && members().any(|member| member.heard && member.name == report.name) {
                report.set_health(NodeHealth::Unknown);
            }
        }

        assess_health(&mut self.health, self.directory.as_ref());
        // No node was asked for the reports of its peers.
        self.health.findings.retain(|finding| finding.known_cause() != Some(health::Cause::ReportMissing));
    }

    /// Repeats the assessment if this client has reports that it lacked, or it came from a release without findings.
    fn complete_health(&mut self, other_reports: Vec<admin_pb::NodeStatus>) {
        let mut has_changed = self.health.nodes.iter().flat_map(|node| &node.replicas).all(|replica| replica.role.is_empty());
        if self.health.nodes.is_empty() {
            self.derive_health_from_nodes();
        }
        let health = &mut self.health;

        // A node whose own certificate has expired fails to connect to healthy peers too.
        let has_known_expiry = health.findings.iter().any(|finding| finding.known_cause() == Some(health::Cause::CertificateExpired));
        let partial_reports = self.nodes.iter().filter(|node| node.native_status.is_some()).map(NodeStatus::to_report);
        for report in other_reports.into_iter().filter(is_reported).chain(partial_reports) {
            match health.nodes.iter_mut().find(|known| known.name == report.name) {
                Some(known) if !is_reported(known) && has_known_expiry => *known = report,
                Some(known) if !is_reported(known) => *known = keep_peer_failure(known, report),
                None if self.nodes.iter().any(|node| node.member_name == report.name) => health.nodes.push(report),
                _ => continue,
            }
            has_changed = true;
        }
        if has_changed {
            assess_health(health, self.directory.as_ref());
        }
    }

    /// Gives each node its assessed health. Behind a proxy, its peers' word replaces the response from its own address.
    fn update_nodes(&mut self, connector: &Connector) {
        let (endpoints, mut indirect) = (connector.endpoints(), Vec::new());
        for node in &mut self.nodes {
            let Some(report) = self.health.nodes.iter().find(|report| report.name == node.member_name) else { continue };
            let has_reason = |cause| !is_reported(report) && report.findings.iter().any(|reason| reason.known_cause() == Some(cause));
            let only_dials_out = node.is_address_closed && has_reason(health::Cause::ReportMissing);
            if !node.is_reachable() && (is_reported(report) || only_dials_out) && !endpoints.contains(&node.endpoint) {
                node.fill_from_report(report);
                indirect.push(node.name.clone());
            }
            node.adopt_health(report, &self.health.findings);
            node.settings = report.settings.clone().into_iter().collect();

            if let Err(reason) = &node.etcd_status
                && report.health() != NodeHealth::Unreachable
                && !has_reason(health::Cause::NodeCutOff)
            {
                let message = format!("it is connected to its peers, but does not serve this client: {reason}");
                let finding = health::Finding::new(health::Cause::EndpointUnreachable, message).at_node(&report.name);
                let position = self.health.findings.partition_point(ReportedFinding::is_error);
                let advice = "check that it is not frozen or overloaded, then its client address and certificate";
                self.health.findings.insert(position, finding.with_advice(advice).into());
            }
        }
        if !indirect.is_empty() {
            connector.note(&format!("this client does not reach {} at the advertised address, but other nodes do", indirect.join(", ")));
        }
        self.explain_late_errors();
    }

    /// The nodes are asked after the assessment, so an otherwise healthy cluster may have errors without a finding.
    fn explain_late_errors(&mut self) {
        if self.health.findings.iter().any(ReportedFinding::is_error) {
            return;
        }
        for node in self.nodes.iter().rev().filter(|node| !node.errors().is_empty()) {
            let message = format!("its status is: {}", node.errors().join("; "));
            let finding = health::Finding::new(health::Cause::OtherError, message).at_node(&node.member_name);
            self.health.findings.insert(0, finding.into());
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

    pub(crate) fn new(
        name: &str,
        endpoint: String,
        etcd_status: Result<pb::StatusResponse, Failure>,
        native: Option<StatusReply>,
        listed_ids: &[u64],
    ) -> Self {
        let own_entry = native.iter().flat_map(|native| &native.groups).flat_map(|group| &group.members).find(|member| member.name == name);
        Self {
            id: native.as_ref().map_or(0, |native| native.node),
            name: name.into(),
            endpoint,
            region: own_entry.map(|member| member.region.clone()).unwrap_or_default(),
            health: if etcd_status.is_ok() { NodeHealth::Healthy } else { NodeHealth::Unreachable },
            settings: BTreeMap::new(),
            member_name: native.as_ref().map_or(name, |native| &native.name).into(),
            namespace_errors: node_errors(&etcd_status, native.as_ref(), listed_ids),
            etcd_status,
            native_status: native,
            primary_namespace: None,
            is_address_closed: false,
        }
    }

    fn fill_from_report(&mut self, report: &admin_pb::NodeStatus) {
        let replicas = || report.replicas.iter().filter(|replica| replica.namespace != concur_directory::DIRECTORY_NAME);
        let mut native = StatusReply { name: report.name.clone(), groups: replicas().map(to_group_status).collect(), ..Default::default() };
        self.native_status = Some(native.clone());

        let mut etcd_status = pb::StatusResponse::default();
        if let Some(group) = self.primary_group()
            && let Some(replica) = replicas().find(|replica| replica.namespace == group.namespace)
        {
            native.node = replica.member_id;
            etcd_status = derive_etcd_status(&native, group);
            (etcd_status.db_size, etcd_status.db_size_quota) = (replica.disk_bytes as i64, replica.quota_bytes as i64);
            self.id = replica.member_id;
        }
        self.etcd_status = Ok(etcd_status);
    }

    fn adopt_health(&mut self, report: &admin_pb::NodeStatus, findings: &[admin_pb::Finding]) {
        let known_errors = self.errors();
        let errors = findings.iter().filter(|finding| finding.is_error() && is_about_node(finding) && finding.node == report.name);
        self.namespace_errors.extend(errors.map(|finding| finding.message.clone()).filter(|error| !known_errors.contains(error)));
        if self.region.is_empty() {
            self.region.clone_from(&report.region);
        }
        if self.is_reachable() && report.health() != NodeHealth::Unreachable {
            self.health = report.health();
        }
    }

    /// The part of a node's report that every release provides.
    pub(crate) fn to_report(&self) -> admin_pb::NodeStatus {
        let replica = |group: &GroupStatus| {
            let name_of = |id: &u64| Some(group.members.iter().find(|member| member.node == *id)?.name.clone());
            admin_pb::ReplicaStatus {
                namespace: group.namespace.clone(),
                is_voter: matches!(MemberState::from_name(&group.role), Some(MemberState::Voter | MemberState::ChangingEpoch) | None),
                has_quorum: group.leader != 0,
                leader: name_of(&group.leader).or((group.leader != 0).then(|| format!("{:x}", group.leader))).unwrap_or_default(),
                voters: group.voters.iter().filter_map(name_of).collect(),
                strategy: group.strategy.clone(),
                epoch: group.epoch,
                term: group.term,
                revision: group.revision,
                applied: group.executed,
                feature_level: group.feature_level,
                alarms: group.alarms.clone(),
                warnings: group.warnings.clone(),
                findings: group.findings.iter().filter(|finding| !finding.namespace.is_empty()).cloned().collect(),
                disconnected: group.members.iter().filter(|member| !member.heard).map(|member| member.name.clone()).collect(),
                ..Default::default()
            }
        };
        let groups = self.groups().iter().filter(|group| MemberState::from_name(&group.role) != Some(MemberState::Removed));
        let (errors, version) =
            self.native_status.as_ref().map(|native| (native.errors.clone(), native.version.clone())).unwrap_or_default();
        let (name, region, replicas) = (self.member_name.clone(), self.region.clone(), groups.map(replica).collect());
        let findings = self.groups().iter().take(1).flat_map(|group| &group.findings).filter(|finding| finding.namespace.is_empty());
        let (health, findings) = (self.health as i32, findings.cloned().collect());
        admin_pb::NodeStatus { name, region, health, errors, version, replicas, findings, ..Default::default() }
    }
}

impl Connection {
    /// What this server reports of the connection's namespace. etcd reports nothing.
    pub async fn findings(&self) -> Vec<admin_pb::Finding> {
        let mut group = self.group_status().await.unwrap_or_default();
        health::classify_warnings(&group.namespace, &group.warnings, &mut group.findings);
        group.findings
    }
}

fn is_reported(report: &admin_pb::NodeStatus) -> bool {
    matches!(report.health(), NodeHealth::Healthy | NodeHealth::Degraded)
}

fn reported_names(health: &admin_pb::StatusResponse) -> BTreeSet<String> {
    health.nodes.iter().filter(|report| is_reported(report)).map(|report| report.name.clone()).collect()
}

/// A node's own report, with the warning that its peer cannot connect to it. An expired certificate says that already.
fn keep_peer_failure(peer_view: &admin_pb::NodeStatus, mut report: admin_pb::NodeStatus) -> admin_pb::NodeStatus {
    use health::Cause::{CertificateExpired, ReportMissing, TlsFailed};
    if report.findings.iter().any(|finding| finding.known_cause() == Some(CertificateExpired)) {
        return report;
    }

    for failure in peer_view.findings.iter().filter(|finding| matches!(finding.known_cause(), Some(ReportMissing | TlsFailed))) {
        let warning = health::Finding::new(ReportMissing, &failure.message);
        report.findings.push(admin_pb::Finding { remedy: failure.remedy.clone(), ..warning.into() });
    }
    report
}

fn is_about_node(finding: &admin_pb::Finding) -> bool {
    finding.namespace.is_empty() && !finding.node.is_empty()
}

fn to_group_status(replica: &admin_pb::ReplicaStatus) -> GroupStatus {
    GroupStatus {
        namespace: replica.namespace.clone(),
        strategy: replica.strategy.clone(),
        role: replica.role.clone(),
        leader: replica.leader_id,
        members: vec![MemberStatus { node: replica.leader_id, name: replica.leader.clone(), ..Default::default() }],
        epoch: replica.epoch,
        term: replica.term,
        revision: replica.revision,
        decided: replica.applied,
        executed: replica.applied,
        feature_level: replica.feature_level,
        alarms: replica.alarms.clone(),
        warnings: replica.warnings.clone(),
        ..Default::default()
    }
}

async fn fetch_view_at(connector: Connector, address: String) -> Option<OtherView> {
    let connection = connector.connect_to(&address).await.ok()?;
    let (health, directory) = tokio::join!(fetch_health(&connection), list_at(&connection));
    Some(OtherView { health: health?, directory: directory.ok().filter(|view| view.has_directory) })
}

/// `None` if the server lacks the call, the user is not an operator, or the call fails.
async fn fetch_health(connection: &Connection) -> Option<admin_pb::StatusResponse> {
    Some(connection.attempt(client!(AdminClient, connection).status(admin_pb::StatusRequest {})).await.ok()?.into_inner())
}

/// Connects and logs in. The first node that responds decides the cluster, and the connections to the others open during the login.
async fn connect_for_status(connector: &Connector) -> Result<Connection> {
    let mut search = connector.search();
    let node = search.next().await.ok_or_else(|| connector.search_error(&search))?;
    let channel = node.channel.clone();
    search.put_back(node);
    connector.connect_ahead(connector.endpoints());

    // Nothing waits for this: the listing names the same nodes a little later.
    let own = connector.clone();
    tokio::spawn(tokio::time::timeout(connector.status_timeout(), async move {
        let members = locate(&channel, concur_directory::PRIMARY_ALIAS).await.unwrap_or_default();
        let callable = members.iter().filter(|member| own.options.may_dial(&member.client_url));
        own.connect_ahead(callable.map(|member| own.check.address_of(&member.name, &member.client_url)));
    }));
    connector.connect_through(&mut search).await
}

/// Lists the directory, if the cluster has one.
async fn fetch_directory(connector: &Connector, node: &Connection) -> Option<Result<ClusterView>> {
    let mut location = pin!(node.attempt(locate(&node.anonymous_channel, concur_directory::PRIMARY_ALIAS)));
    let mut listing = pin!(async { DirectorySession::of(connector.clone())?.list().await });
    // Without a directory, the listing does not count, and its retries must not delay the status.
    tokio::select! {
        location = &mut location => {
            location.ok()?;
            Some(listing.await)
        }
        view = &mut listing => location.await.ok().map(|_| view),
    }
}

/// The etcd API's status of a group that this API does not serve.
pub(crate) fn derive_etcd_status(native: &StatusReply, group: &GroupStatus) -> pb::StatusResponse {
    let header = pb::ResponseHeader { member_id: native.node, revision: group.revision as i64, ..Default::default() };
    pb::StatusResponse { header: Some(header), leader: group.leader, raft_term: group.term, ..Default::default() }
}

/// Calls all nodes of the directory at once.
fn probe_nodes(connector: &Connector, cluster: &ClusterView) -> Vec<JoinHandle<NodeStatus>> {
    let primary = cluster.namespaces.iter().find(|namespace| namespace.is_primary).map(|namespace| namespace.name.clone());
    let probe = |node: &NodeView| tokio::spawn(fetch_node_report(connector.clone(), node.clone(), primary.clone()));
    cluster.nodes.iter().map(probe).collect()
}

/// Fetches the status of a node of the directory. Unless it serves the etcd API, its native status stands in for that API's.
async fn fetch_node_report(connector: Connector, node: NodeView, primary_namespace: Option<String>) -> NodeStatus {
    let connector = connector.with_status_timeout();
    let mut connect_cause = None;
    let fetch = async {
        if node.client.is_empty() {
            return Err(Failure::from("it has no client address"));
        }
        let address = connector.check.address_of(&node.name, &node.client);
        let connection = connector.connect_to(&address).await;
        connect_cause = connection.as_ref().err().and_then(Error::connect_cause);
        let connection = connection.map_err(Error::into_failure)?;
        let (native, etcd_status) = tokio::join!(connection.native_status(), fetch_etcd_status(&connection));
        let native = match native {
            Ok(reply) if reply.name != node.name => return Err(format!("{} responds at its address", reply.name).into()),
            Ok(reply) => reply,
            // In an earlier release, a node outside the primary namespace cannot verify the token.
            Err(status) if matches!(status.code(), Code::Unauthenticated | Code::FailedPrecondition) && node.is_reachable => {
                return Ok((pb::StatusResponse::default(), None));
            }
            Err(status) => return Err(status_failure(&status)),
        };
        let Some(group) = native.groups.iter().find(|group| Some(&group.namespace) == primary_namespace.as_ref()) else {
            return Ok((pb::StatusResponse::default(), Some(native)));
        };
        Ok((etcd_status.unwrap_or_else(|_| derive_etcd_status(&native, group)), Some(native)))
    };
    let (etcd_status, native) = match fetch.await {
        Ok((etcd_status, native)) => (Ok(etcd_status), native),
        Err(error) => (Err(error), None),
    };
    let members = || native.iter().flat_map(|native| &native.groups).flat_map(|group| &group.members);
    // Every node has a row of its own.
    let member_ids: Vec<u64> = members().map(|member| member.node).collect();
    let own_entry = members().find(|member| member.peer == node.peer).map(|member| (member.node, member.name.clone()));
    let status = NodeStatus::new(&node.name, node.client, etcd_status, native, &member_ids);
    let (id, name) = own_entry.unwrap_or((status.id, node.name.clone()));
    let health = if status.is_reachable() && status.native_status.is_none() { NodeHealth::Unknown } else { status.health };
    let is_address_closed = matches!(connect_cause, Some(ConnectCause::Timeout | ConnectCause::Refused | ConnectCause::Other));
    NodeStatus { id, name, region: node.region, health, member_name: node.name, primary_namespace, is_address_closed, ..status }
}

/// Fetches the status of a member's replica of one namespace.
async fn fetch_member_report(connector: Connector, member: ListedMember, namespace: String) -> NodeStatus {
    let endpoint = member.client.split(',').next().unwrap_or_default();
    let fetch = async {
        let address = connector.check.address_of(&member.name, endpoint);
        let connection = connector.with_status_timeout().connect_to(&address).await.map_err(Error::into_failure)?;
        let mut native = connection.native_status().await.map_err(|status| status_failure(&status))?;
        native.groups.retain(|group| group.namespace == namespace);
        let derived = derive_etcd_status(&native, native.groups.first().ok_or("it does not run this namespace")?);
        let pb::StatusResponse { db_size, db_size_quota, .. } = fetch_etcd_status(&connection).await.unwrap_or_default();
        Ok::<_, Failure>((pb::StatusResponse { db_size, db_size_quota, ..derived }, native))
    };
    let (etcd_status, native) = fetch.await.map_or_else(|error| (Err(error), None), |(status, native)| (Ok(status), Some(native)));
    let member_ids = Vec::from_iter(native.iter().flat_map(|native| &native.groups).flat_map(|group| group.voters.clone()));
    let status = NodeStatus::new(&member.name, endpoint.into(), etcd_status, native, &member_ids);
    NodeStatus { id: member.id, region: member.region, primary_namespace: Some(namespace), ..status }
}

/// Returns the problems of a node's storage and namespaces, except those that the etcd API has already reported.
fn node_errors(etcd_status: &Result<pb::StatusResponse, Failure>, native: Option<&StatusReply>, listed_member_ids: &[u64]) -> Vec<String> {
    let groups = native.iter().flat_map(|native| &native.groups);
    let is_new = |error: &&String| !etcd_status.as_ref().is_ok_and(|status| status.errors.contains(error));
    let mut errors: Vec<_> = native.iter().flat_map(|native| &native.errors).filter(is_new).cloned().collect();
    errors.extend(fold_shard_messages(
        groups.flat_map(|group| namespace_errors(group, listed_member_ids).into_iter().map(|error| (group.namespace.as_str(), error))),
    ));
    let etcd_alarms = etcd_status.iter().flat_map(|status| &status.errors).filter_map(|error| error.trim().split_once("alarm:"));
    etcd_alarms.for_each(|(_, alarm)| errors.retain(|error| *error != format!("{alarm} in namespace default")));
    errors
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

pub(crate) async fn fetch_etcd_status(connection: &Connection) -> Result<pb::StatusResponse, Failure> {
    let response = connection.attempt(client!(MaintenanceClient, connection).status(pb::StatusRequest {})).await;
    Ok(response.map_err(|status| status_failure(&status))?.into_inner())
}
