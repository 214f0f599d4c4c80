//! The host owns the node-wide resources, regardless of how many threads run the groups.
//!
//! It writes the `log`, routes envelopes between the links and the drivers, handles the engine's events (`engine_requests`), and
//! measures the disk and the links (`resource_load`). It also
//! makes the node-wide decisions: which groups run (`lifecycle`), which peers to connect to (`membership`), whether to reject writes
//! (`disk_space`), when to `scrub` the files, whether the node is ready, and how it stops (`shutdown`).
//!
//! A log failure stops the node immediately, because the disk's contents are unknown after a failed sync. So do an error on any thread and
//! a corrupt engine file. When the disk is full, the node rejects commands that need space, releases its reserve, and still serves reads
//! and deletions. An engine that ran out of space writes a new file once space is available; until then the log retains the unstored
//! changes. Any other engine failure lasts until a restart, and so does the loss of the data directory (`disk_loss`).
//!
//! The host has no access to replicas, and no thread or task of its own: it runs within the first driver's event loop.

mod disk_loss;
mod disk_space;
mod engine_requests;
mod lifecycle;
mod log;
mod membership;
mod pulses;
mod resource_load;
mod scrub;
mod scrub_state;
mod shutdown;
mod state;

pub(crate) use state::{Host, HostResources, LaunchGroup};

use super::group::{GroupNotice, StorageStatus};
use super::notices::Notice;
use super::pause_meter::Tick;
use super::proxy::GroupThread;
use super::reports::{GroupRegistration, Report};
use super::write_behind::WriteBehindQueue;
use crate::data_dir::metadata_files::clear_last_alive;
use crate::directory::is_created_by_directory;
use crate::error::NodeError;
use crate::ids::is_directory_id;
use crate::peers::{Attributes, PeerEvent, PeerInfo};
use crate::random::random;
use bytes::Bytes;
use concur_base::GroupId;
use concur_network::Envelope;
use log::{LogState, SyncWaiter};
use pulses::{PULSE, Pulses, STARVATION_NOTICE};
use resource_load::SyncHistory;
use state::{DiskSpace, HostedGroup, NodeMembership, PendingEngineRequests, ShutdownPhase};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// How often, on average, the host syncs the engine if that is due, and attests the log (writes an empty frame after the last records,
/// which shows that they are durable).
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// The growth of the log after which a sync of the engine is due.
const ENGINE_SYNC_LOG_BYTES: u64 = 1 << 20;

impl Host {
    /// Dials the members of all groups and starts the additional threads. Must be called on the runtime.
    pub(crate) fn start(
        resources: HostResources,
        registrations: Vec<(usize, GroupRegistration)>,
        stopped_groups: BTreeMap<GroupId, Vec<Bytes>>,
    ) -> Self {
        let now = Instant::now();
        let membership = NodeMembership::new(
            registrations.iter().map(|(_, registration)| registration.listing.clone()).collect(),
            resources.primary_group,
        );
        let mut host = Self {
            pulses: Pulses::new(resources.election_timeout),
            resources,
            groups: registrations.iter().map(|(thread, group)| (group.listing.id, HostedGroup::new(*thread, group))).collect(),
            starting_groups: BTreeMap::new(),
            stopping_groups: BTreeMap::new(),
            stopped_groups,
            notices: VecDeque::new(),
            peer_events: Vec::new(),
            connected_nodes: BTreeSet::new(),
            peer_info: BTreeMap::new(),
            attributes: BTreeMap::new(),
            needs_flush: false,
            flush_waiters: Vec::new(),
            log_state: LogState::default(),
            awaited_checkpoint: None,
            membership,
            engine_requests: PendingEngineRequests::default(),
            scrubs: scrub_state::Scrubs::default(),
            next_sync_at: next_sync_at(now),
            sync_history: SyncHistory::default(),
            disk_space: DiskSpace::new(now),
            published_status: StorageStatus::default(),

            engine_error: None,
            disk_rejection: None,
            shutdown_phase: ShutdownPhase::Running,
        };
        host.update_peers();
        let identity = host.resources.peers.local_identity();
        host.handle_attributes(identity.node_id, identity.attributes());
        host.resources.threads.iter().for_each(GroupThread::start_event_loop);
        host
    }

    /// Polls the log, peers, additional threads and the engine. Returns whether there were any events.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        let mut has_events =
            self.poll_log(cx)? | self.poll_peers(cx) | self.poll_threads(cx)? | self.poll_shutdown(cx) | self.poll_control(cx);
        while let Poll::Ready(Some(event)) = self.resources.engine_events.poll_recv(cx) {
            has_events = true;
            self.handle_engine_event(event);
        }
        Ok(has_events || self.needs_flush || !self.notices.is_empty())
    }

    /// The next notice for the driver of this thread.
    pub(super) fn next_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    pub(super) fn handle_report(&mut self, report: Report) {
        match report {
            Report::Send { .. } | Report::SendDeferred { .. } if self.log_state.is_stalled => {}
            Report::Send { to, is_urgent, bytes } => self.resources.peers.send(to, is_urgent, bytes),
            Report::SendDeferred { to, bytes } => self.resources.peers.send_deferred(to, bytes),
            Report::AppendRecord(..) | Report::LastTicket(..) if self.is_disk_lost() => {}
            Report::AppendRecord(group, record) => self.append_record(group, record),
            Report::LastTicket(group, ticket) => self.after_sync(SyncWaiter::Ticket(group, ticket)),
            Report::SyncAwaited => self.request_log_sync(),
            Report::Checkpoint(group, records) => self.checkpoint(group, records.into_iter()),
            Report::ConfigurationChanged(group, configuration) => self.handle_configuration(group, configuration),
            Report::ConditionChanged(group, condition) => self.handle_condition(group, condition),
            Report::EngineRequest(group, request) => self.submit_engine_request(group, request),
            Report::GroupFlushed(group) => self.scrubs.handle_group_flushed(group),
            Report::UnstoredBytes(bytes) => self.count_unstored_bytes(bytes),
            Report::EngineFailed(error) => self.handle_engine_failure(&error),
            Report::GroupStarted(group, result) => self.handle_started(group, *result),
            Report::GroupStopped(group, records) => self.after_sync(SyncWaiter::StoppedGroup(group, records)),
        }
    }

    /// Whether the links or the log must be flushed even if this thread's groups have no effects.
    pub(super) fn needs_flush(&self) -> bool {
        self.needs_flush
    }

    /// Sends the queued envelopes. Returns whether any are left for a background task to send.
    pub(super) fn flush_links(&mut self) -> bool {
        self.resources.peers.flush()
    }

    /// Runs the periodic work that is due, and acts on the groups' conditions.
    pub(super) fn end_iteration(&mut self, now: Instant, tick: Option<Tick>) -> Result<(), NodeError> {
        if let Some(tick) = tick {
            if self.resources.data_dir_watch.is_lost() {
                self.handle_disk_loss();
            }
            if self.resources.log_writer.log.is_checkpointing() {
                self.start_log_sync()?;
            }
            self.sync_aged_records();
            self.check_log_stall(now);
            self.check_peer_verdicts();
            self.publish_storage_status();
            self.publish_resource_load();
            self.exchange_pulses(tick);
        }
        if now >= self.next_sync_at {
            self.next_sync_at = next_sync_at(now);
            self.sync_storage()?;
        }
        self.check_engine()?;
        self.check_disk_space(now)?;
        self.reclaim_space(now);
        self.advance_scrub(tick.is_some())?;
        if !*self.resources.ready_sender.borrow() && self.disk_rejection.is_none() && self.has_leaders() {
            self.resources.ready_sender.send_replace(true);
            clear_last_alive(&self.resources.data_dir);
            self.record_participation();
        }
        self.remove_drained_groups(now);
        self.check_membership(now)?;
        self.advance_shutdown(now);
        Ok(())
    }

    /// Whether the groups of the node's configuration know their leaders. The directory and its namespaces must not hold each other up, so
    /// one of them is enough for a node that has no others.
    fn has_leaders(&self) -> bool {
        let is_configured = |(id, group): &(&GroupId, &HostedGroup)| !is_directory_id(**id) && !is_created_by_directory(**id, &group.name);
        let has_any_leader = self.groups.is_empty() || self.groups.values().any(|group| group.condition.has_leader);
        has_any_leader && self.groups.iter().filter(is_configured).all(|(_, group)| group.condition.has_leader)
    }

    /// Requests an engine sync if one is due, and attests the log.
    fn sync_storage(&mut self) -> Result<(), NodeError> {
        if self.log_state.bytes_since_engine_sync >= ENGINE_SYNC_LOG_BYTES.min(self.resources.checkpoint_bytes) {
            self.log_state.bytes_since_engine_sync = 0;
            self.with_engine(WriteBehindQueue::sync);
        } else {
            self.with_engine(WriteBehindQueue::sync_if_due);
        }

        if !self.is_disk_lost() {
            self.resources.lineage.retry_failed_write();
        }
        self.attest_log()
    }

    /// Makes the log durable before the node exits.
    pub(super) fn close(&mut self) -> Result<(), NodeError> {
        self.wait_for_log(Duration::MAX)?;
        self.start_log_sync()?;
        self.wait_for_log(Duration::MAX)?;
        self.with_engine(WriteBehindQueue::sync);
        self.sync_storage()?;
        self.wait_for_log(Duration::MAX)
    }

    fn poll_peers(&mut self, cx: &mut Context<'_>) -> bool {
        let mut events = std::mem::take(&mut self.peer_events);
        if self.resources.peers.isolate_if_rejected() {
            self.resources.gate.record_rejection();
        }
        let has_events = self.resources.threads.iter().all(|thread| thread.has_capacity(cx)) && self.resources.peers.poll(cx, &mut events);
        if self.connected_nodes != *self.resources.peers.connected_nodes() {
            self.connected_nodes.clone_from(self.resources.peers.connected_nodes());
            self.resources.group_changes.notify_one();
            (0..=self.resources.threads.len())
                .for_each(|thread| self.notify_thread(thread, Notice::ConnectedNodes(self.connected_nodes.clone())));
        }
        let has_lost_votes = has_events && self.resources.peers.has_lost_votes();
        for event in events.drain(..) {
            match event {
                PeerEvent::Frames(..) if self.log_state.is_stalled => {}
                PeerEvent::Frames(from, mut frames) => {
                    if has_lost_votes || self.membership.has_lost_votes {
                        frames.retain(|bytes| !self.could_vote_twice(bytes));
                    }
                    for bytes in frames {
                        if bytes == PULSE {
                            self.pulses.record(from);
                        } else if bytes == STARVATION_NOTICE {
                            self.pulses.record_starvation(from);
                        }
                        let Some(group) = Envelope::group_of(&bytes) else { continue };
                        match self.groups.get(&group) {
                            Some(hosted) => self.notify_thread(hosted.thread, Notice::Group(group, GroupNotice::Envelope { from, bytes })),
                            None => self.discover_directory(from, group),
                        }
                    }
                }
                PeerEvent::Health(node, health) => self.notify_all_groups(GroupNotice::PeerHealth(node, health)),
                PeerEvent::Hello(node, peer_info) => self.handle_hello(node, peer_info),
                PeerEvent::Attributes(node, attributes) => self.handle_attributes(node, attributes),
                PeerEvent::UnknownPeer(address) => self.handle_unknown_peer(address),
                PeerEvent::MembershipReport(report) => self.handle_membership_report(report),
            }
        }
        self.peer_events = events;
        has_events
    }

    /// Sends this node's pulse unless it runs only the primary namespace, and reports a change of the responsive nodes.
    fn exchange_pulses(&mut self, tick: Tick) {
        if self.pulses.tick() && self.groups.keys().any(|id| !id.is_related_to(self.resources.primary_group)) {
            for to in self.connected_nodes.clone() {
                self.handle_report(Report::Send { to, is_urgent: true, bytes: Bytes::from_static(PULSE).into() });
                if tick.is_starved {
                    self.handle_report(Report::Send { to, is_urgent: true, bytes: Bytes::from_static(STARVATION_NOTICE).into() });
                }
            }
            self.flush_links();
        }
        let timeout_of = |node: u64| {
            let region = self.peer_info.get(&node)?.identity.region.as_ref()?;
            self.resources.election_timeouts_by_region.get(region).copied()
        };
        if self.pulses.refresh(&self.connected_nodes, timeout_of) {
            self.notify_all_groups(GroupNotice::ResponsiveNodes(self.pulses.responsive_nodes.iter().copied().collect()));
        }
    }

    fn handle_hello(&mut self, node: u64, peer_info: PeerInfo) {
        self.check_lost_votes();
        self.resources.group_changes.notify_one();
        self.peer_info.insert(node, peer_info.clone());
        self.notify_all_groups(GroupNotice::PeerInfo(node, Box::new(peer_info)));
    }

    fn handle_attributes(&mut self, node: u64, attributes: Attributes) {
        self.attributes.insert(node, attributes.clone());
        self.notify_all_groups(GroupNotice::Attributes(node, Box::new(attributes)));
    }

    fn poll_threads(&mut self, cx: &mut Context<'_>) -> Result<bool, NodeError> {
        let (mut has_events, mut batches) = (false, Vec::new());
        for thread in &mut self.resources.threads {
            has_events |= thread.poll(cx, &mut batches)?;
        }
        for batch in batches {
            self.needs_flush = true;
            batch.reports.into_iter().for_each(|report| self.handle_report(report));
            self.flush_waiters.extend(batch.flush_waiter);
        }
        Ok(has_events)
    }

    /// Reports the durable log position to peers, and checks whether they reject this node's disk. A rejected node is not ready.
    fn check_peer_verdicts(&mut self) {
        self.resources.peers.report_durable(self.resources.log_writer.durable_position().0);
        self.disk_rejection = self.resources.peers.disk_rejection();
        if self.disk_rejection.is_some() {
            self.resources.ready_sender.send_if_modified(std::mem::take);
        }
    }

    /// Sends a notice to a group's driver. The notice is dropped if the group is not on this node, which peers can cause.
    fn notify_group(&mut self, id: GroupId, notice: GroupNotice) {
        if let Some(group) = self.groups.get(&id) {
            self.notify_thread(group.thread, Notice::Group(id, notice));
        }
    }

    fn notify_all_groups(&mut self, notice: GroupNotice) {
        (0..=self.resources.threads.len()).for_each(|thread| self.notify_thread(thread, Notice::AllGroups(notice.clone())));
    }

    fn notify_thread(&mut self, thread: usize, notice: Notice) {
        match thread {
            0 => self.notices.push_back(notice),
            _ => self.resources.threads[thread - 1].notify(notice),
        }
    }

    fn hosted_group_mut(&mut self, id: GroupId) -> &mut HostedGroup {
        self.groups.get_mut(&id).expect("drivers report only on started groups")
    }
}

/// The time of the next engine sync. It has jitter so that nodes that share a disk do not sync in lockstep.
fn next_sync_at(now: Instant) -> Instant {
    now + SYNC_INTERVAL / 2 + SYNC_INTERVAL.mul_f64((random() % 1000) as f64 / 1000.0)
}
