//! The checks behind `/readyz/node`, which tells an orchestrator that it may send clients here, and replace the next node.
//!
//! After a start, the node must first *settle*: take up all its votes, or hand them over if it retires. That part latches, so that later
//! moves do not take nodes out of a load balancer. From then on, only the primary namespace must serve a linearizable read.

use super::Monitor;
use super::probes::Probe;
use crate::data_dir::enrolment_record::{EnrolmentRecord, EnrolmentStage};
use crate::directory::DirectoryHandle;
use crate::groups::group_table::GroupEntry;
use crate::queries::enrolment::query_presence;
use concur_base::GroupId;
use concur_directory::{DIRECTORY_NAME, Directory, Lifecycle, Namespace, Presence};
use concur_http::probe::{CheckResult, HealthQuery};
use concur_peers::Role;
use futures_util::future::join_all;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::timeout;

/// An unreachable host must not use up the time of the probe.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// The label of a check, and why it failed.
type FailedCheck = (String, String);

impl Monitor {
    pub(super) async fn check_node(&self) -> Vec<CheckResult> {
        let Some(handle) = &self.directory else { return Vec::new() };
        let failure = self.check_readiness(handle).await.err();
        vec![failure.map_or(("node".into(), Ok(())), |(label, reason)| (label.into(), Err(reason)))]
    }

    async fn check_readiness(&self, handle: &DirectoryHandle) -> Result<(), FailedCheck> {
        handle.0.node.gate.refusal().map_or(Ok(()), fail)?;
        match handle.primary_entry() {
            Some(primary) => self.check_read(&primary).await?,
            None if handle.0.node.config.listing.is_some() => return fail("this node has no copy of the primary namespace"),
            None => {}
        }
        if !self.has_settled.load(Relaxed) {
            self.check_settled(handle).await?;
            check_listed_hosts(handle).await?;
            self.has_settled.store(true, Relaxed);
        }
        handle.access_mode().refusal().map_or(Ok(()), fail)
    }

    async fn check_settled(&self, handle: &DirectoryHandle) -> Result<(), FailedCheck> {
        let (node, name) = (&handle.0.node, handle.node_name());
        let Some(entry) = self.groups.get_including_hidden(DIRECTORY_NAME) else {
            let groups = self.groups.all();
            if node.config.listing.is_some() || groups.is_empty() {
                return fail("this node has not joined the directory yet");
            }
            return join_all(groups.iter().map(|group| self.check_copy(handle, group))).await.into_iter().collect();
        };
        let status = self.group_status(&entry).await.or_else(fail)?;
        let directory = match handle.read_with_members().await {
            Ok((directory, _)) => directory,
            Err(reason) if status.has_quorum => return fail(reason),
            // Namespaces serve without the directory.
            Err(_) => handle.local_copy().unwrap_or_default(),
        };
        if directory.nodes.get(name).is_none_or(|listed| listed.incarnation != node.local_identity.disk.incarnation) {
            return fail("the directory has not registered this node's disk yet");
        }
        if node.config.listing.as_ref().is_some_and(|listing| !listing.is_listed) {
            let is_recorded =
                matches!(EnrolmentRecord::read(&node.config.data_dir), Ok(Some(record)) if record.stage == EnrolmentStage::Retired);
            return match directory.retirement_obstacle(name, &status.configuration) {
                Some((Some(id), reason)) => Err((self.label(id, &directory.namespaces[&id].name), reason.into())),
                Some((None, reason)) => fail(reason),
                None if is_recorded => Ok(()),
                None => fail("this node is recording its retirement"),
            };
        }
        if node.config.listing.is_some() && directory.is_retiring(name) {
            return fail("this node is ending its retirement");
        }
        self.check_vote(handle, &entry).await?;
        let availability = handle.0.availability.borrow().clone();
        let outages = directory.outages(&availability, node.config.find_strategy);
        let ready_namespaces = directory.live_namespaces().filter(|(_, namespace)| namespace.lifecycle == Lifecycle::Ready);
        let checks: Vec<_> = ready_namespaces
            .map(|(id, namespace)| self.check_namespace(handle, &directory, id, namespace, outages.contains_key(&id)))
            .collect();
        join_all(checks).await.into_iter().collect()
    }

    async fn check_namespace(
        &self,
        handle: &DirectoryHandle,
        directory: &Directory,
        id: GroupId,
        namespace: &Namespace,
        has_outage: bool,
    ) -> Result<(), FailedCheck> {
        let Some(member) = namespace.configuration.member_by_name(handle.node_name()) else { return Ok(()) };
        let is_rebuilt = directory.nodes.get(&member.name).is_some_and(|node| node.lost_incarnation.is_some());
        let has_lost_copy = directory.has_lost_disk(member) || (is_rebuilt && member.role == Role::Promised { replaces: None });
        let reason = match self.groups.get(&namespace.name).filter(|group| group.id == id) {
            // A rollout would go on to replace the last copy.
            _ if has_outage && has_lost_copy => {
                "this node has lost its copy, and the others are no quorum: start them, or run `concur namespace recover` or `concur \
                 namespace remove`"
            }
            // The member that this node replaces still votes.
            _ if has_outage || matches!(member.role, Role::Promised { replaces: Some(_) }) => return Ok(()),
            Some(group) => return self.check_copy(handle, &group).await,
            None => "this node has no copy yet",
        };
        Err((self.label(id, &namespace.name), reason.into()))
    }

    async fn check_copy(&self, handle: &DirectoryHandle, group: &GroupEntry) -> Result<(), FailedCheck> {
        self.check_read(group).await?;
        self.check_vote(handle, group).await
    }

    async fn check_read(&self, group: &GroupEntry) -> Result<(), FailedCheck> {
        let result = self.check_group(group, Probe::LinearizableRead, &HealthQuery::default()).await;
        result.map_err(|(reason, _)| (self.label(group.id, &group.name), reason))
    }

    /// Checks that this node votes in a group, unless it is meant to observe it.
    async fn check_vote(&self, handle: &DirectoryHandle, group: &GroupEntry) -> Result<(), FailedCheck> {
        let (name, status) = (handle.node_name(), self.group_status(group).await.or_else(fail)?);
        let (node, own_entry) = (&handle.0.node, status.configuration.member_by_name(name));
        let has_moved = |peer: &str| node.config.listing.is_some() && !peer.eq_ignore_ascii_case(&node.local_identity.peer_address);
        if own_entry.is_some_and(|member| has_moved(&member.peer)) {
            return Err((self.label(group.id, &group.name), "this node's new address is not committed yet; see its log".into()));
        }

        let is_observer = own_entry.is_some_and(|member| member.role == Role::Observer);
        let is_vote_awaited = handle.local_copy().is_some_and(|directory| {
            (group.name == DIRECTORY_NAME || directory.is_on_every_node(group.id))
                && directory.awaits_vote_of(name, &status.configuration, &handle.0.availability.borrow())
        });
        if status.is_voter() || (is_observer && !is_vote_awaited) {
            return Ok(());
        }
        Err((self.label(group.id, &group.name), "this node is not a voter yet".into()))
    }
}

/// An empty node with an outdated list may have bootstrapped a second cluster, which must not share a load balancer with the first.
async fn check_listed_hosts(handle: &DirectoryHandle) -> Result<(), FailedCheck> {
    let node = &handle.0.node;
    let Some(listing) = &node.config.listing else { return Ok(()) };
    let polls =
        Vec::from_iter(listing.nodes.values().map(|address| timeout(PRESENCE_TIMEOUT, query_presence(&node.config.dialer, address))));
    let replies = join_all(polls).await;
    let own_cluster = node.local_identity.link_cluster_id;
    let foreign = replies.iter().filter(|reply| matches!(reply, Ok(Ok(Presence::Member { cluster, .. })) if *cluster != own_cluster));
    if 2 * foreign.count() > replies.len() {
        return fail(
            "most listed nodes belong to another cluster. If they have lost their disks, this node may have the only copy of the data: \
             stop them, and run `concur recover`. Only if their cluster is the right one, move this node's data directory away",
        );
    }
    Ok(())
}

fn fail<T>(reason: impl Into<String>) -> Result<T, FailedCheck> {
    Err(("membership".into(), reason.into()))
}
