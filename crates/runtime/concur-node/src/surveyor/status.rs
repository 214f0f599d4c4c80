//! The gathering of every node's report for `Admin.Status`.

use super::Surveyor;
use super::absence::explain_silence;
use crate::groups::control::NodeSnapshot;
use crate::groups::group_table::GroupEntry;
use crate::handle::GroupStatus;
use crate::ids::member_id;
use crate::monitor::node_report::NodeReport;
use crate::queries::catalog::StatusQuery;
use bytes::Bytes;
use concur_directory::health::{PlacementSurvey, assess_health, clock_skew, restore_findings};
use concur_directory::{AdminReply, AdminRequest};
use concur_proto::concur::admin::v1::{NamespaceHealth, NamespaceStatus, NodeHealth, NodeStatus, StatusResponse};
use futures_util::future::{join, join_all, join3};
use prost::Message;
use std::time::Duration;
use tokio::time::{timeout, timeout_at};

const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const REPORT_TIMEOUT: Duration = Duration::from_millis(2700);
/// How long a voter without a quorum waits for one. After a pause of its process, it must first hear from its peers again.
/// It then waits as long for an election.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(1100);

impl Surveyor {
    /// The health of all nodes and namespaces. It needs no quorum. `None` if this node is stopping.
    pub async fn status(&self) -> Option<StatusResponse> {
        let _permit = self.status_permits.acquire().await.ok()?;
        let snapshot = self.directory.0.control.snapshot().await.ok()?;
        let peers = self.peers(&snapshot).into_iter().map(|(name, (address, region))| self.fetch_report(&snapshot, name, address, region));
        let (own, mut nodes, directory) = join3(self.report(&snapshot), join_all(peers), self.list_directory()).await;
        nodes.push(own);
        nodes.sort_by(|a, b| a.name.cmp(&b.name));

        let find_strategy = self.directory.0.node.config.find_strategy;
        let unmet_needs = directory.iter().flat_map(|AdminReply { directory, directory_members, availability, .. }| {
            PlacementSurvey { directory, directory_members, availability, reports: &nodes, find_strategy }.findings()
        });
        let findings = directory.iter().flat_map(restore_findings).chain(unmet_needs).map(Into::into).collect();
        let directory = directory.map(AdminReply::into_view).filter(|view| view.has_directory);
        let mut status = StatusResponse { nodes, namespaces: self.configured_namespaces(), findings, strict_access: None };
        status.strict_access = Some(self.directory.access_mode() != crate::AccessMode::Compatible);
        assess_health(&mut status, directory.as_ref());
        self.add_unreported_namespaces(&mut status.namespaces);
        Some(status)
    }

    pub(crate) async fn handle_status_query(self, _: StatusQuery) -> Option<Bytes> {
        let _permit = self.report_permits.acquire().await.ok()?;
        let snapshot = self.directory.0.control.snapshot().await.ok()?;
        Some(self.report(&snapshot).await.encode_to_vec().into())
    }

    /// The directory, or its preview if a restore's gaps await it.
    async fn list_directory(&self) -> Option<AdminReply> {
        if self.directory.local_copy().is_none() {
            self.directory.gap_adoption()?;
        }
        self.directory.request(AdminRequest::List, false, Vec::new(), "").await.ok()
    }

    /// Adds the configured namespaces that the directory cannot know, because none of their voters has reported to it.
    fn add_unreported_namespaces(&self, namespaces: &mut Vec<NamespaceStatus>) {
        let Some(directory) = self.directory.local_copy() else { return };
        let has_not_reported = |name: &String| directory.nodes.get(name).is_some_and(|node| node.incarnation == 0 && !node.is_explicit);
        for mut configured in self.configured_namespaces() {
            let is_known = namespaces.iter().any(|listed| listed.name == configured.name)
                || directory.removed_ids.iter().any(|id| id.0 == configured.id);
            if !is_known && !configured.voters.is_empty() && configured.voters.iter().all(has_not_reported) {
                configured.set_health(NamespaceHealth::Unknown);
                namespaces.push(configured);
            }
        }
        namespaces.sort_by(|a, b| a.name.cmp(&b.name));
    }

    fn configured_namespaces(&self) -> Vec<NamespaceStatus> {
        let config = &self.directory.0.node.config;
        let namespaces = config.groups.iter().map(|group| {
            let voters = group.quorums.voters.iter().filter_map(|id| Some(config.members.get(usize::from(id.0))?.name.clone())).collect();
            let is_primary = group.id == config.primary_group;
            NamespaceStatus { name: group.name.clone(), id: group.id.0, is_primary, voters, ..Default::default() }
        });
        namespaces.collect()
    }

    async fn fetch_report(&self, snapshot: &NodeSnapshot, name: String, address: String, region: String) -> NodeStatus {
        let fetch = async {
            let reply = self.directory.0.peer_client.query(&address, &StatusQuery).await?;
            NodeStatus::decode(reply).ok().filter(|report| report.name == name)
        };
        let id = member_id(self.directory.0.node.local_identity.link_cluster_id, &name);
        let deadline = tokio::time::Instant::now() + PEER_TIMEOUT;
        let clock = &self.directory.0.node.clock;
        let asked_ms = clock.wall_clock_ms();
        let (health, reason) = match timeout_at(deadline, fetch).await {
            Ok(Some(mut report)) => {
                let skew = clock_skew(report.time_ms, self.directory.node_name(), asked_ms..=clock.wall_clock_ms());
                report.findings.extend(skew.map(Into::into));
                report.findings.extend(self.check_name(&address).map(Into::into));
                return report;
            }
            // A handshake has the same timeout.
            Ok(None) if tokio::time::Instant::now() < deadline => match snapshot.connected_nodes.contains(&id) {
                true => (NodeHealth::Unknown, timeout_at(deadline, self.explain_reconnect_failure(id, &address)).await.ok().flatten()),
                false => (NodeHealth::Unreachable, timeout_at(deadline, self.explain_absence(&name, &address)).await.ok()),
            },
            Ok(None) | Err(_) => match self.explain_one_way_link(id).await {
                Some(reason) => (NodeHealth::Unknown, Some(reason)),
                None => (NodeHealth::Unreachable, Some(explain_silence(&address))),
            },
        };
        NodeStatus { name, region, health: health as i32, findings: Vec::from_iter(reason.map(Into::into)), ..Default::default() }
    }

    async fn report(&self, snapshot: &NodeSnapshot) -> NodeStatus {
        let entries = self.directory.0.groups.all_with_directory();
        let statuses = join_all(entries.iter().map(|group| timeout(REPORT_TIMEOUT, settled_status(group))));
        let (statuses, certificates) = join(statuses, self.certificates.read(&self.directory.0.node.config.dialer)).await;

        let groups = statuses.iter().flatten().flatten().collect();
        let has_stalled_thread = statuses.iter().any(Result::is_err);
        NodeReport { directory: &self.directory, snapshot, groups, has_stalled_thread, certificates: &certificates }.to_status()
    }
}

/// A group's status, after a short wait if it has no quorum; `None` if the group has stopped.
async fn settled_status(group: &GroupEntry) -> Option<GroupStatus> {
    let mut status = group.any_handle().status().await.ok()?;
    for is_first_wait in [true, false] {
        let should_wait = if status.has_quorum { status.leader == 0 } else { is_first_wait };
        if status.is_voter() && should_wait {
            let has_served_read = group.any_handle().probe_quorum(QUORUM_TIMEOUT).await.is_ok();
            status = group.any_handle().status().await.ok()?;
            status.has_quorum |= has_served_read;
        }
    }
    Some(status)
}
