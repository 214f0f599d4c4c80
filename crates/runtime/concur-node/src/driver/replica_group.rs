//! `ReplicaGroup` implements [`Group`] for one type of state machine: it connects a replica to its handle and its background tasks, and
//! performs its effects.

use super::access_barrier::AccessBarrier;
use super::change_support::{KnownPeers, missing_upgrade};
use super::clock::{Clock, ConnectedNodes};
use super::group::{Group, GroupIo, GroupNotice, NodeLoad, StorageStatus, next_tick};
use super::group_tasks::{GroupTasks, Urgency};
use super::local_replica::{LocalReplica, Waiter, timeout_of};
use super::reports::{CheckpointRecords, EngineRequest, GroupCondition, Report};
use super::tick_pace::TickPace;
use super::write_behind::WriteBehindQueue;
use crate::groups::memory_budget::MemoryShare;
use crate::handle::token::TokenWaiter;
use crate::handle::{GroupRequest, TokenRequest};
use crate::peers::PeerInfo;
use bytes::Bytes;
use concur_base::{Pieces, StateMachine, Time, Wire};
use concur_peers::{ChangeError, Outcome};
use concur_replica::{ClientId, Event, MemberState, Output, Refused, Reply, Request, ResourceLoad, ViewChunk, ViewRequest};
use concur_store::engine::EngineError;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// The maximum number of requests taken from the queue in one poll.
const REQUESTS_PER_POLL_MAX: usize = 4096;
/// The age at which a visit refreshes the cached status.
const STATUS_AGE_MAX: Duration = Duration::from_millis(50);
/// A group uses the disk and the links for this long after it has logged a record or sent a message of this size.
const RESOURCE_USE_TIME: Duration = Duration::from_secs(5);
const DATA_MESSAGE_BYTES_MIN: usize = 512;
/// How often the queues return the capacity that a burst has left.
const QUEUE_SHRINK_INTERVAL: Duration = Duration::from_secs(10);
/// How long [deferrable](GroupTasks::may_defer_writes) changes may stay only in memory and in the log.
const WRITE_DEFERRAL_MAX: Duration = Duration::from_secs(60);

pub(crate) struct ReplicaGroup<M: StateMachine> {
    local: LocalReplica<M>,
    tasks: Option<Box<dyn GroupTasks<M>>>,
    requests: mpsc::Receiver<GroupRequest<M>>,
    request_buffer: Vec<GroupRequest<M>>,
    held_commands: Vec<HeldCommand<M>>,
    access_barrier: AccessBarrier,
    /// The access rules have changed, and the engine has not been told to sync them.
    needs_access_sync: bool,
    output: Output,
    /// The last ticket for which the group has requested a sync.
    awaited_ticket: Option<concur_base::Ticket>,
    /// `output` holds effects that have not been performed.
    has_effects: bool,
    /// The state has changed since the background tasks last saw it.
    has_changed: bool,
    status_refreshed_at: Option<Instant>,
    reported_condition: GroupCondition,
    /// The driver's first tick after the group's last one. Unless `needs_tick` is set, the group's [`TickPace`] postpones its own.
    next_tick_at: Time,
    needs_tick: bool,
    storage_status: StorageStatus,
    /// The replica's last verdict on the other voters' disks.
    is_quorum_out_of_space: bool,
    /// When the group last logged a record or sent data.
    used_resources_at: Option<Instant>,
    /// The host waits for the response to a `Flush` notice.
    is_flush_requested: bool,
    is_redirecting_clients: bool,
    /// All client streams must close.
    is_closing: bool,
    peers: KnownPeers,
    responsive_nodes: Arc<[u64]>,
    /// The first read would wake the replica, so it waits for its turn.
    needs_first_read: bool,
    memory_share: Arc<MemoryShare>,
    /// The replica's applied bytes that the share has counted.
    counted_bytes: u64,
    next_shrink_at: Instant,
    /// From this time on, a tick passes even deferrable changes to the engine.
    write_deadline: Instant,
}

/// A client's command that the group's tasks [hold](GroupTasks::holds_commands).
struct HeldCommand<M> {
    waiter: Waiter<M>,
    request: Request,
    urgency: Urgency,
    client: ClientId,
    deadline: Instant,
}

impl<M: StateMachine> Group for ReplicaGroup<M> {
    fn poll(&mut self, cx: &mut Context<'_>, now: Instant, nodes: &ConnectedNodes) -> bool {
        self.local.now = now;
        self.local.check_gate(now);
        let has_task_requests = self.tasks.as_mut().is_some_and(|tasks| tasks.poll(cx, &mut self.local));
        self.needs_tick |= has_task_requests;
        self.release_held_commands();
        let mut requests = std::mem::take(&mut self.request_buffer);
        let _ = self.requests.poll_recv_many(cx, &mut requests, REQUESTS_PER_POLL_MAX);
        let has_requests = !requests.is_empty();
        requests.drain(..).for_each(|request| self.handle_request(request, nodes));
        self.request_buffer = requests;
        has_task_requests || has_requests
    }

    fn handle_notice(&mut self, notice: GroupNotice, io: &mut GroupIo<'_>) {
        self.needs_tick = true;
        let local = &mut self.local;
        match notice {
            GroupNotice::Envelope { from, bytes } => local.offer_event_from(from, |from| Event::Message { from, bytes }),
            GroupNotice::LogDurable(ticket) => local.enqueue_event(Event::RecordsDurable(ticket)),
            GroupNotice::StateStored(frontier) => {
                self.access_barrier.record_stored(&frontier);
                local.enqueue_event(Event::StateStored(*frontier));
            }
            GroupNotice::WriteCheckpoint => {
                // The next checkpoint waits until the engine has stored more.
                self.write_deadline = local.now;
                io.host.report_checkpoint(local.id, local.replica.checkpoint_in_pieces());
            }
            GroupNotice::Flush => self.is_flush_requested = true,
            GroupNotice::OpenView(view) => self.open_view(view, io),
            GroupNotice::ViewUnavailable(view) => io.views.unavailable(local.id, view),
            GroupNotice::NewerConfiguration(configuration) => local.learn_member_ids(&configuration),
            GroupNotice::TieBreak(grant) => {
                local.enqueue_event(Event::TieBreak { epoch: grant.epoch, arbiter: grant.arbiter, pair: grant.replica_ids() })
            }
            GroupNotice::PeerHealth(node, health) => local.offer_event_from(node, |id| Event::PeerHealth(id, health)),
            GroupNotice::ResponsiveNodes(nodes) => {
                self.responsive_nodes = nodes;
                self.offer_responsive_members();
            }
            GroupNotice::Wake => local.enqueue_event(Event::Wake),
            GroupNotice::PeerInfo(node, peer_info) => self.handle_peer_info(node, &peer_info),
            GroupNotice::Attributes(node, attributes) => drop(local.attributes.insert(node, *attributes)),
            GroupNotice::StorageStatus(status) => self.handle_storage_status(*status),
            GroupNotice::NodeLoad(load) => self.handle_node_load(&load),
            GroupNotice::Settings(settings) => local.configure(*settings),
            // The tick refreshes the status.
            GroupNotice::ConnectionsChanged => {}
            GroupNotice::RedirectClients => self.is_redirecting_clients = true,
            GroupNotice::BeginShutdown => self.handle_begin_shutdown(),
            GroupNotice::CloseStreams => self.is_closing = true,
        }
    }

    fn handle_view_chunk(&mut self, view: u64, chunk: Option<ViewChunk>) {
        self.local.enqueue_event(Event::ViewChunkRead(view, chunk));
    }

    fn step_if_due(&mut self, now: Time, process_pause: Duration, clock: &Clock) -> bool {
        if self.needs_first_read && !self.awaits_wake() {
            self.needs_first_read = false;
            self.local.submit_first_read();
        }
        if !self.has_effects && (self.local.has_new_events || self.local.replica.wake_at() <= now) {
            self.output.clear();
            // The process may have been paused since `now`. Local reads are safe only with clock readings that follow the step's events.
            let started_at = clock.now();
            self.local.check_gate(clock.instant_of(started_at));
            self.needs_tick |= self.local.has_new_events || !self.is_asleep();
            (self.local.has_new_events, self.has_effects) = (false, true);
            self.local.share_cluster_level();
            self.local.offer_round_trips();
            self.local.replica.set_process_pause(process_pause);
            self.local.replica.step(started_at, clock.wall_clock_ms(), &mut self.output);
            let duration = clock.now().since(started_at);
            if duration > self.local.replica.settings().config.election {
                let cause = "the state machine is slow, or the process was paused";
                tracing::warn!(namespace = self.local.name, ?duration, "one step delayed the heartbeats by an election timeout: {cause}");
            }
            self.has_changed |= self.output.has_state_changed;
            self.needs_tick |= !self.is_asleep();
            self.check_quorum_space();
            // Trace notes about a single instance are not logged: there is one for every command.
            for (note, _) in self.output.trace_notes.iter().filter(|(_, instance)| instance.is_none()) {
                tracing::debug!(namespace = self.local.name, "{note}");
                if *note == concur_replica::MALFORMED_SNAPSHOT_NOTE
                    && !std::mem::replace(&mut self.local.cached_status.has_logged_malformed_snapshot, true)
                {
                    let remedy = "if the other members run a program with its own state machine, start that program instead";
                    tracing::warn!(namespace = self.local.name, "cannot load another member's snapshot; {remedy}");
                }
            }
        }
        self.has_effects
    }

    fn send_messages(&mut self, io: &mut GroupIo<'_>) {
        if self.local.is_superseded() {
            self.output.drain_sends().for_each(drop);
        }
        if !self.output.records.is_empty() {
            self.used_resources_at = Some(self.local.now);
        }
        for (send, tail, is_deferrable) in self.output.drain_sends() {
            let (to, bytes) = (self.local.member_ids.node_id(send.to), Pieces { head: send.bytes, tail });
            if bytes.len() >= DATA_MESSAGE_BYTES_MIN {
                self.used_resources_at = Some(self.local.now);
            }
            self.local.cached_status.sent_message_count += 1;
            self.local.cached_status.sent_bytes += bytes.len() as u64;
            io.host.report(match is_deferrable {
                true => Report::SendDeferred { to, bytes },
                false => Report::Send { to, is_urgent: send.is_urgent, bytes },
            });
        }
    }

    fn reply_and_append(&mut self, io: &mut GroupIo<'_>) -> bool {
        self.pass_access_barrier();
        let (id, has_replies) = (self.local.id, !self.output.replies.is_empty());
        self.local.send_replies(&mut self.output);
        self.deliver_task_responses();
        if !self.output.records.is_empty() {
            self.output.drain_records().for_each(|record| io.host.report(Report::AppendRecord(id, record)));
            io.host.report(Report::LastTicket(id, self.output.last_ticket));
        }
        let awaited_ticket = self.local.replica.awaited_ticket();
        if awaited_ticket > self.awaited_ticket {
            self.awaited_ticket = awaited_ticket;
            io.host.report(Report::SyncAwaited);
        }
        has_replies
    }

    fn finish_step(&mut self, io: &mut GroupIo<'_>) {
        self.has_effects = false;
        if self.storage_status.is_engine_stalled {
            let changes = self.output.write_batch.iter().flat_map(|batch| &batch.changes);
            io.host.report(Report::UnstoredBytes(changes.filter_map(|change| Some(change.key.len() + change.value.as_ref()?.len())).sum()));
        }
        with_engine(io, |write_behind| self.store_changes(write_behind));
        self.read_views(io);
        self.report_configuration(io);
    }

    fn end_iteration(&mut self, now: Instant, clock: &Clock, io: &mut GroupIo<'_>) {
        self.local.now = now;
        if self.has_engine_requests() {
            // The requests must see all changes so far.
            with_engine(io, |write_behind| write_behind.write_pending_changes(self.local.id, &mut self.local.replica, None).map(drop));
            self.local.engine_requests.drain(..).for_each(|request| io.host.report(Report::EngineRequest(self.local.id, request)));
        }
        if self.needs_access_sync && !self.local.replica.is_applying() {
            self.needs_access_sync = false;
            with_engine(io, |write_behind| write_behind.sync_urgently(self.local.id, &mut self.local.replica));
        }
        if self.can_flush() {
            self.is_flush_requested = false;
            with_engine(io, |write_behind| write_behind.write_pending_changes(self.local.id, &mut self.local.replica, None).map(drop));
            io.host.report(Report::GroupFlushed(self.local.id));
        }
        self.deliver_task_responses();
        let time = clock.time_of(now);
        let pace = self.tick_pace();
        let is_tick_due = time >= pace.earliest(self.next_tick_at);
        if is_tick_due {
            self.next_tick_at = next_tick(time);
            self.tick(clock, io);
        }
        let is_status_old =
            self.status_refreshed_at.is_none_or(|refreshed_at| now.saturating_duration_since(refreshed_at) >= STATUS_AGE_MAX);
        let is_refresh_due = is_tick_due || (is_status_old && pace != TickPace::Dormant);
        if is_refresh_due {
            self.status_refreshed_at = Some(now);
            self.local.refresh_status(io.connected_nodes);
        }
        let has_changed = std::mem::take(&mut self.has_changed);
        if let Some(tasks) = &mut self.tasks {
            if has_changed || is_refresh_due || tasks.has_pending_work() {
                tasks.after_step(&mut self.local);
            }
            self.needs_tick = self.needs_tick || tasks.needs_ticks(&self.local);
            if self.is_closing {
                tasks.close();
            } else if self.is_redirecting_clients {
                tasks.redirect_clients();
            }
        }
        if self.is_closing || self.is_redirecting_clients {
            self.local.request_log.close();
        }
        self.release_held_commands();
        let condition = self.local.condition();
        self.needs_tick |= !condition.has_leader || self.local.is_stopping || self.local.is_holding();
        if std::mem::replace(&mut self.reported_condition, condition) != condition {
            io.host.report(Report::ConditionChanged(self.local.id, condition));
        }
    }

    fn next_wake_at(&self) -> Time {
        let has_task_work = !self.local.task_responses.is_empty() || self.tasks.as_ref().is_some_and(|tasks| tasks.has_pending_work());
        if self.has_effects || self.local.has_new_events || has_task_work || self.has_engine_requests() || self.can_flush() {
            return Time(0);
        }
        self.tick_pace().next_visit(self.next_tick_at, self.local.replica.wake_at())
    }

    fn is_asleep(&self) -> bool {
        self.local.replica.is_asleep()
    }

    fn awaits_wake(&self) -> bool {
        self.local.replica.awaits_wake()
    }

    fn waiter_count(&self) -> usize {
        self.local.waiter_count()
    }

    fn share(&self) -> u32 {
        self.local.replica.settings().share
    }

    fn limit_commands_in_flight(&mut self, commands_max: Option<usize>) {
        self.local.replica.limit_commands_in_flight(commands_max);
    }

    fn has_yielded(&self) -> bool {
        self.local.replica.is_applying() || self.local.has_ready_reads()
    }

    fn needs_view(&self, view: u64) -> bool {
        self.local.replica.needs_view(view)
    }

    fn close(&mut self, io: &mut GroupIo<'_>) {
        self.local.request_log.close();
        if let Some(tasks) = &mut self.tasks {
            tasks.close();
        }
        with_engine(io, |write_behind| {
            write_behind.abort_install(self.local.id)?;
            write_behind.write_pending_changes(self.local.id, &mut self.local.replica, None).map(drop)
        });
    }

    fn checkpoint(&mut self) -> CheckpointRecords {
        self.local.replica.checkpoint_in_pieces()
    }
}

impl<M: StateMachine> ReplicaGroup<M> {
    /// Creates the group. `output` holds the effects of the replica's start.
    pub(crate) fn new(
        local: LocalReplica<M>,
        tasks: Option<Box<dyn GroupTasks<M>>>,
        output: Output,
        requests: mpsc::Receiver<GroupRequest<M>>,
        memory_share: Arc<MemoryShare>,
    ) -> Self {
        Self {
            memory_share,
            counted_bytes: 0,
            next_shrink_at: local.now,
            write_deadline: local.now,
            local,
            tasks,
            requests,
            request_buffer: Vec::new(),
            held_commands: Vec::new(),
            output: Output { accepts_pieces: true, ..output },
            awaited_ticket: None,
            has_effects: true,
            has_changed: true,
            status_refreshed_at: None,
            reported_condition: GroupCondition::default(),
            next_tick_at: Time(0),
            needs_tick: true,
            storage_status: StorageStatus::default(),
            is_quorum_out_of_space: false,
            used_resources_at: None,
            is_flush_requested: false,
            is_redirecting_clients: false,
            is_closing: false,
            access_barrier: AccessBarrier::default(),
            needs_access_sync: false,
            responsive_nodes: Arc::default(),
            needs_first_read: true,
            peers: KnownPeers::new(),
        }
    }

    fn handle_request(&mut self, request: GroupRequest<M>, nodes: &ConnectedNodes) {
        let local = &mut self.local;
        let urgency = |body: &Bytes| self.tasks.as_ref().map_or(Urgency::Normal, |tasks| tasks.urgency(body));
        match request {
            GroupRequest::Command { body, reply, .. }
                if local.rejects_growth && self.tasks.as_ref().is_none_or(|tasks| tasks.needs_space(&body)) =>
            {
                local.cached_status.rejected_by_disk += 1;
                let _ = reply.send(Err(Refused::Busy));
            }
            GroupRequest::Command { session, body, deadline, client, budget, reply } => {
                let (timeout, urgency) = (local.time_left(deadline), urgency(&body));
                self.admit_command(Waiter::Command(reply, budget), Request::Command { session, body, timeout }, urgency, client);
            }
            GroupRequest::Token { request: TokenRequest::Write { body, .. }, reply, .. }
                if local.rejects_growth && self.tasks.as_ref().is_none_or(|tasks| tasks.needs_space(&body)) =>
            {
                local.cached_status.rejected_by_disk += 1;
                let _ = reply.send(Err(Refused::Busy.into()));
            }
            GroupRequest::Token { token, request: kind, deadline, client, budget, reply } => {
                let is_write = kind.is_write();
                let urgency = if let TokenRequest::Write { body, .. } = &kind { Some(urgency(body)) } else { None };
                match local.build_token_request(&token, kind, local.time_left(deadline)) {
                    Ok(request) => {
                        let waiter = Waiter::Token(TokenWaiter { token, is_write, is_command: urgency.is_some(), budget, reply });
                        match urgency {
                            Some(urgency) => self.admit_command(waiter, request, urgency, client),
                            None => local.submit_request(waiter, request),
                        }
                    }
                    Err(rejection) => drop(reply.send(Err(rejection))),
                }
            }
            GroupRequest::OpenSession { session, deadline, reply } => {
                let timeout = local.time_left(deadline);
                local.submit_request(Waiter::Reply(reply), Request::OpenSession { session, timeout });
            }
            GroupRequest::Query { consistency, body, deadline, budget, reply } => {
                let (timeout, footprint) = (local.time_left(deadline), local.replica.machine().query_footprint(&body));
                local.submit_request(Waiter::Query(reply, budget), Request::Read { consistency, footprint, query: Some(body), timeout });
            }
            GroupRequest::Read { consistency, footprint, deadline, callback } => {
                let timeout = local.time_left(deadline);
                local.submit_request(Waiter::ReadCallback(callback), Request::Read { consistency, footprint, query: None, timeout });
            }
            GroupRequest::Change { reply, .. } if !local.dynamic_membership => {
                let (body, stamp) = (Outcome::Refused(ChangeError::Static).to_bytes(), local.replica.current_stamp());
                let _ = reply.send(Ok(Reply { body, stamp }));
            }
            GroupRequest::Change { change, epoch, deadline, reply } => {
                if let Some(what) = missing_upgrade(&change, local, &self.peers, nodes) {
                    let error = ChangeError::UnderWay { what };
                    let _ = reply.send(Ok(Reply { body: Outcome::Refused(error).to_bytes(), stamp: local.replica.current_stamp() }));
                    return;
                }
                let timeout = local.time_left(deadline);
                let request = match epoch {
                    Some(epoch) => Request::ChangeInEpoch { epoch, change, timeout },
                    None => Request::Change { change, timeout },
                };
                local.submit_request(Waiter::Reply(reply), request);
            }
            GroupRequest::Snapshot { deadline, reply } => {
                local.request_snapshot(self.tasks.as_ref().and_then(|tasks| tasks.barrier_query()), deadline, reply)
            }
            GroupRequest::Status(reply) => {
                let mut status = local.status(nodes);
                if let Some(tasks) = &self.tasks {
                    tasks.fill_status(local.replica.machine(), &mut status);
                }
                let _ = reply.send(status);
            }
            GroupRequest::Defragment(reply) => local.engine_requests.push(EngineRequest::Defragment(reply)),
        }
    }

    /// Submits a client's command, unless the group's kind rejects it as oversized.
    fn admit_command(&mut self, waiter: Waiter<M>, mut request: Request, urgency: Urgency, client: ClientId) {
        let local = &mut self.local;
        if let Request::Command { session, body, .. } | Request::CommandAfter { session, body, .. } = &request
            && let Some(body) = self.tasks.as_ref().and_then(|tasks| tasks.reject_oversized(body, local.replica.machine()))
        {
            // In a session, a reply would also speak for earlier attempts, which another member may have admitted.
            let response =
                if session.is_some() { Err(Refused::TooLarge) } else { Ok(Reply { body, stamp: local.replica.current_stamp() }) };
            return local.respond(waiter, response, None);
        }
        if self.holds_commands() {
            if self.held_commands.len() >= self.local.replica.settings().pending_commands_max {
                return self.local.respond(waiter, Err(Refused::Busy), None);
            }
            let deadline = self.local.now + *timeout_of(&mut request);
            return self.held_commands.push(HeldCommand { waiter, request, urgency, client, deadline });
        }

        let local = &mut self.local;
        if let (Some(tasks), Request::Command { timeout, .. } | Request::CommandAfter { timeout, .. }) = (&mut self.tasks, &request) {
            tasks.before_command(local, *timeout);
        }
        if let (Some(tasks), Request::Command { body, .. } | Request::CommandAfter { body, .. }) = (&self.tasks, &mut request)
            && let Some(rewritten) = tasks.rewrite_command(body, local.replica.machine())
        {
            *body = rewritten;
        }
        local.submit_command(waiter, request, urgency, client);
    }

    fn holds_commands(&mut self) -> bool {
        let local = &self.local;
        self.tasks.as_mut().is_some_and(|tasks| tasks.holds_commands(local)) && !local.is_stopping && !local.is_removed()
    }

    /// Refuses the held commands that have expired, and submits the others once the tasks allow it.
    fn release_held_commands(&mut self) {
        if self.held_commands.is_empty() {
            return;
        }
        let (now, is_holding) = (self.local.now, self.holds_commands());
        self.needs_tick = true;

        let released: Vec<_> = self.held_commands.extract_if(.., |command| !is_holding || command.deadline <= now).collect();
        for HeldCommand { waiter, mut request, urgency, client, deadline } in released {
            if deadline <= now {
                self.local.respond(waiter, Err(Refused::Expired), None);
            } else {
                *timeout_of(&mut request) = deadline - now;
                self.admit_command(waiter, request, urgency, client);
            }
        }
    }

    fn deliver_task_responses(&mut self) {
        if let Some(tasks) = self.tasks.as_mut().filter(|_| !self.local.task_responses.is_empty()) {
            let mut responses = std::mem::take(&mut self.local.task_responses);
            tasks.handle_responses(&mut responses, &mut self.local);
            responses.clear();
            // Keep the allocation, and the rejections that the call has caused.
            responses.append(&mut self.local.task_responses);
            self.local.task_responses = responses;
        }
    }

    fn offer_responsive_members(&mut self) {
        let members = self.responsive_nodes.iter().filter_map(|&node| self.local.member_ids.replica_id(node)).collect();
        self.local.enqueue_event(Event::ResponsiveMembers(members));
    }

    fn handle_peer_info(&mut self, node: u64, peer_info: &PeerInfo) {
        self.peers.insert(peer_info.name.clone(), (node, peer_info.clone()));
        self.local.enqueue_event(Event::PeerIdentity(peer_info.name.clone(), peer_info.identity.clone()));
        self.local.offer_event_from(node, |id| Event::PeerFeatureLevel(id, peer_info.feature_level));
        let own_cluster_id = self.local.replica.settings().configuration.cluster_id;
        if own_cluster_id != 0 && peer_info.cluster_id != 0 && peer_info.cluster_id != own_cluster_id {
            self.local.replica.confirm_configuration();
        }
    }

    /// Passes the load to the replica. An idle group gets only the sync latency, so that it sends no reports of congestion.
    fn handle_node_load(&mut self, load: &NodeLoad) {
        let link_delay = load.links.iter().map(|(_, link)| link.peak_delay.max(link.snapshot_delay)).max().unwrap_or_default();
        let is_active = self.used_resources_at.is_some_and(|used_at| used_at.elapsed() < RESOURCE_USE_TIME + link_delay);
        let mut report = ResourceLoad { sync_latency: load.sync_latency, ..ResourceLoad::default() };
        if is_active {
            report.links = load.links.iter().filter_map(|&(node, link)| Some((self.local.member_ids.replica_id(node)?, link))).collect();
            report.is_disk_saturated = load.is_disk_saturated;
        }
        self.local.enqueue_event(Event::Resources(report));
    }

    /// Records whether writes are rejected, and why, so that clients and operators can see it.
    fn handle_storage_status(&mut self, status: StorageStatus) {
        self.local.replica.set_engine_out_of_space(status.is_engine_stalled);
        self.local.replica.set_disk_full(status.is_out_of_space());
        self.local.has_new_events = true;
        self.local.cached_status.errors.clone_from(&status.errors);
        self.storage_status = status;
        self.publish_space_status();
    }

    fn check_quorum_space(&mut self) {
        let is_out_of_space = self.local.replica.is_quorum_out_of_space();
        if std::mem::replace(&mut self.is_quorum_out_of_space, is_out_of_space) == is_out_of_space {
            return;
        }
        if is_out_of_space {
            tracing::warn!(namespace = self.local.name, "too many voters have a full disk: writes that need space are rejected");
        } else {
            tracing::info!(namespace = self.local.name, "other voters' disks no longer prevent writes");
        }
        self.publish_space_status();
    }

    fn publish_space_status(&mut self) {
        self.needs_tick = true;
        self.local.rejects_growth = self.storage_status.rejects_growth || self.is_quorum_out_of_space;
        if let Some(tasks) = &self.tasks {
            tasks.set_disk_full(self.storage_status.is_out_of_space() || self.is_quorum_out_of_space);
        }
    }

    fn pass_access_barrier(&mut self) {
        let replica = &self.local.replica;
        if self.output.has_state_changed && self.tasks.as_mut().is_some_and(|tasks| tasks.has_access_changed(replica.machine())) {
            self.needs_access_sync = true;
            self.access_barrier.hold(&mut self.output, replica.mark().frontier, self.local.now);
        }
        if self.access_barrier.is_holding() {
            self.access_barrier.release(&mut self.output, self.local.now);
        }
    }

    fn handle_begin_shutdown(&mut self) {
        self.local.is_stopping = true;
        self.local.enqueue_event(Event::Shutdown);
    }

    /// Opens a view of the group's state for a peer.
    fn open_view(&mut self, view: u64, io: &mut GroupIo<'_>) {
        let reader = io.write_behind.lock().reader();
        match reader {
            Some(engine) => io.views.open_view(self.local.id, view, engine, self.local.replica.settings().snapshot_chunk_bytes),
            None => io.views.unavailable(self.local.id, view),
        }
    }

    fn has_engine_requests(&self) -> bool {
        !self.local.engine_requests.is_empty() && !self.local.replica.is_applying()
    }

    /// Whether a requested flush is possible. Until the engine holds the start of an epoch, checkpoints have the old epoch's records.
    fn can_flush(&self) -> bool {
        self.is_flush_requested && !self.local.replica.is_applying() && self.local.replica.member_state() != MemberState::ChangingEpoch
    }

    fn tick_pace(&self) -> TickPace {
        if self.needs_tick {
            TickPace::Busy
        } else if !self.is_asleep() {
            TickPace::Idle
        } else if self.awaits_wake() || self.local.replica.measured_skip().is_some() {
            TickPace::Asleep
        } else {
            TickPace::Dormant
        }
    }

    fn tick(&mut self, clock: &Clock, io: &mut GroupIo<'_>) {
        self.local.sample_local_reads();
        if let Some(tasks) = &mut self.tasks {
            tasks.tick(&mut self.local, clock.wall_clock_ms());
        }
        self.local.check_gate(self.local.now);
        self.local.expire_held_requests();
        // Only a step releases the replies whose deadline has passed.
        self.local.has_new_events |= self.access_barrier.is_holding();
        self.local.skip_file.record(self.local.id, self.local.replica.measured_skip());
        self.trim_memory();
        let LocalReplica { id, replica, now, .. } = &mut self.local;
        let may_defer = self.tasks.as_mut().is_some_and(|tasks| tasks.may_defer_writes(replica.machine()));
        let is_deferring = replica.defer_writes(may_defer && *now < self.write_deadline);
        let has_data_changed = !replica.is_applying() && self.tasks.as_mut().is_some_and(|tasks| tasks.has_data_changed(replica.machine()));
        let mut has_deferred_writes = false;
        with_engine(io, |write_behind| {
            write_behind.is_sync_requested |= has_data_changed;
            if !is_deferring || has_data_changed {
                has_deferred_writes = write_behind.write_pending_changes(*id, replica, Some(*now))?;
                self.write_deadline = if has_deferred_writes { *now } else { *now + WRITE_DEFERRAL_MAX };
            }
            // A forced recovery recognises an isolated former leader by the others' stored commits.
            write_behind.is_sync_requested |= replica.is_awaiting_engine() || !replica.unresponsive_members().is_empty();
            write_behind.submit_commands()?;
            replica.set_fetch_paused(write_behind.is_backlogged() || self.storage_status.is_engine_stalled);
            Ok(())
        });
        self.needs_tick = has_deferred_writes || replica.is_fetching_snapshot();
    }

    fn trim_memory(&mut self) {
        let (now, applied_bytes) = (self.local.now, self.local.replica.applied_bytes());
        self.memory_share.update(applied_bytes.saturating_sub(std::mem::replace(&mut self.counted_bytes, applied_bytes)), now);
        self.local.replica.trim_memory(self.memory_share.retained_bytes_max());
        if now >= self.next_shrink_at {
            self.next_shrink_at = now + QUEUE_SHRINK_INTERVAL;
            self.request_buffer.shrink_to_fit();
            self.output.replies.shrink_to_fit();
            self.local.shrink_queues();
        }
    }

    /// Passes the step's snapshot chunks and applied changes to the engine.
    fn store_changes(&mut self, write_behind: &mut WriteBehindQueue) -> Result<(), EngineError> {
        let (id, replica) = (self.local.id, &mut self.local.replica);
        self.output.snapshot_chunks.drain(..).try_for_each(|chunk| write_behind.install_chunk(id, chunk, replica))?;
        if let Some(install) = self.output.installed_snapshot.take() {
            write_behind.finish_install(id, install, replica)?;
        }
        if !replica.is_fetching_snapshot() {
            write_behind.abort_install(id)?;
        }
        replica.set_fetch_paused(write_behind.is_backlogged() || self.storage_status.is_engine_stalled);
        let Some(batch) = self.output.write_batch.take() else { return Ok(()) };
        let is_urgent = batch.is_urgent;
        write_behind.write(id, batch)?;
        if is_urgent { write_behind.sync() } else { write_behind.advance_index(id, replica) }
    }

    fn read_views(&mut self, io: &mut GroupIo<'_>) {
        for request in self.output.view_requests.drain(..) {
            match request {
                ViewRequest::Open(view) => self.local.engine_requests.push(EngineRequest::OpenView(view)),
                ViewRequest::Next(view) => {
                    if let Some(chunk) = io.views.next_chunk(self.local.id, view) {
                        self.local.enqueue_event(Event::ViewChunkRead(view, Some(chunk)));
                    }
                }
            }
        }
    }

    fn report_configuration(&mut self, io: &mut GroupIo<'_>) {
        let Some(configuration) = self.output.configuration.take() else { return };
        self.local.member_ids.add_members(&configuration);
        self.offer_responsive_members();
        // A new member's node may have connected earlier, and reports its level only once. An absent one may return with another release.
        for (node, peer) in self.peers.values().filter(|(node, _)| io.connected_nodes.node_ids.contains(node)) {
            self.local.offer_event_from(*node, |id| Event::PeerFeatureLevel(id, peer.feature_level));
        }
        if configuration.epoch.0 > 0 {
            let members: Vec<String> =
                configuration.members.iter().map(|member| format!("{} ({})", member.name, member.role.name())).collect();
            tracing::info!(
                namespace = self.local.name,
                epoch = configuration.epoch.0,
                strategy = configuration.strategy,
                members = members.join(", "),
                "the membership or the strategy changed"
            );
        }
        io.host.report(Report::ConfigurationChanged(self.local.id, configuration));
    }
}

/// Runs `enqueue` on the write-behind queue, and reports any engine failure to the host.
fn with_engine(io: &mut GroupIo<'_>, enqueue: impl FnOnce(&mut WriteBehindQueue) -> Result<(), EngineError>) {
    // Release the lock at the end of this statement, because the host takes it too.
    let result = enqueue(&mut io.write_behind.lock());
    if let Err(error) = result {
        io.host.report(Report::EngineFailed(error));
    }
}
