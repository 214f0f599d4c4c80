//! `TreeTasks` drives a tree's [`Server`] on the group's thread, and performs its effects.

use crate::close_log::CloseLog;
use crate::connections::Connections;
use crate::ensemble::{Ensemble, published_text};
use crate::handle::{Availability, TreeHandle};
use crate::link::Input;
#[cfg(feature = "serve")]
use crate::measurements;
use crate::member::{MemberFacts, MemberView};
use crate::proposals::Proposals;
use crate::quorum_probe::{PROBE_TAG, QuorumProbe};
use crate::reconfig::ReconfigJob;
use crate::records::report_expiries;
use bytes::Bytes;
use concur_base::{Time, Wire};
use concur_node::finding::{Cause, Finding};
use concur_node::handle::{Answer, GroupStatus, Refused};
use concur_node::{GroupContext, GroupTasks, LocalReplica, Urgency};
use concur_tree::{Command, JournalPosition, Outcome, Reply, Tree};
use concur_zookeeper::{CloseReason, ConnectionId, Effect, MemberInfo, ProposalId, ReconfigError, Reconfiguration, Server};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The most inputs and frames that are handled before the replica and the other groups get a turn.
const INPUTS_PER_POLL_MAX: usize = 1024;
const FRAMES_PER_ROUND_MAX: usize = 1024;
/// The time after which a round of expensive frames ends early.
const ROUND_TIME_MAX: Duration = Duration::from_millis(20);
/// The most frames of one connection that are handled before the next connection's.
const FRAMES_PER_TURN_MAX: usize = 64;
/// How often the member's information is rebuilt, for the settings and addresses that change without a step.
const MEMBER_REFRESH_INTERVAL: Duration = Duration::from_millis(500);
const QUOTA_WARNING_PERCENT: u64 = 80;

pub(crate) struct TreeTasks {
    tree: TreeHandle,
    server: Server,
    inputs: mpsc::UnboundedReceiver<(ConnectionId, Input)>,
    input_buffer: Vec<(ConnectionId, Input)>,
    effects: Vec<Effect>,
    connections: Connections,
    proposals: Proposals,
    /// At most one reconfiguration.
    reconfiguration: JoinSet<(ProposalId, Result<(), ReconfigError>)>,
    /// Makes the driver poll a new reconfiguration.
    waker: Option<std::task::Waker>,
    member: MemberView,
    facts: MemberFacts,
    info_built_at: Instant,
    leaderless_since: Option<Instant>,
    /// The end of the journal when the subscribers were last notified.
    journal_end: JournalPosition,
    /// The origin of the server's times.
    started_at: Instant,
    close_log: CloseLog,
    quorum_probe: QuorumProbe,
    request_timeout: Duration,
    is_closed: bool,
    /// The last zxid that the engine was asked to sync.
    synced_zxid: u64,
}

impl TreeTasks {
    pub(crate) fn new(
        tree: TreeHandle,
        inputs: mpsc::UnboundedReceiver<(ConnectionId, Input)>,
        context: &GroupContext,
        local: &LocalReplica<Tree>,
    ) -> Self {
        let (machine, request_timeout) = (local.replica().machine(), context.config.request_timeout);
        Self {
            server: Server::new(tree.options().server.clone(), machine),
            tree,
            inputs,
            input_buffer: Vec::new(),
            effects: Vec::new(),
            connections: Connections::default(),
            proposals: Proposals::new(local, request_timeout),
            reconfiguration: JoinSet::new(),
            waker: None,
            member: MemberView::new(context),
            facts: MemberFacts::default(),
            info_built_at: Instant::now(),
            leaderless_since: None,
            journal_end: machine.journal_end(),
            started_at: Instant::now(),
            close_log: CloseLog::default(),
            quorum_probe: QuorumProbe::default(),
            request_timeout,
            is_closed: false,
            synced_zxid: 0,
        }
    }

    /// The driver's time may predate a long wait for the log, and the server must not vouch for a session by an old time.
    fn now(&self) -> Time {
        Time(self.started_at.elapsed().as_nanos() as u64)
    }

    fn handle_input(&mut self, id: ConnectionId, input: Input, now: Time, local: &mut LocalReplica<Tree>) {
        match input {
            Input::Opened(..) if self.is_closed => {}
            Input::Opened(link, peer) => {
                self.connections.insert(id, link, peer.address);
                self.server.handle_connect(id, *peer, now, &mut self.effects);
            }
            Input::Frames(batch) => self.connections.push_batch(id, batch),
            Input::FourLetterWord(_) if !self.connections.contains(id) => {}
            Input::FourLetterWord(word) if self.server.reports_health(word) => self.quorum_probe.hold_word(id, word, local),
            Input::FourLetterWord(word) => self.answer_word(id, word, now, local),
            Input::Drained => self.connections.handle_drained(id),
            Input::Closed(reason) => {
                self.connections.handle_socket_closed(id, reason);
                self.disconnect_if_finished(id, local);
            }
        }
        self.perform_effects(now, local);
    }

    fn answer_held_words(&mut self, has_quorum: bool, now: Time, local: &mut LocalReplica<Tree>) {
        let words = self.quorum_probe.release_words(has_quorum);
        if !words.is_empty() {
            let mut info = self.build_info(local);
            self.member.add_figures(&mut info, has_quorum, &self.tree, local);
            #[cfg(feature = "serve")]
            if words.iter().any(|(_, word)| word == b"mntr") {
                info.file_descriptors = measurements::count_file_descriptors();
            }
            self.set_info(info, now, local);
            words.into_iter().for_each(|(id, word)| self.answer_word(id, word, now, local));
        }
    }

    fn answer_word(&mut self, id: ConnectionId, word: [u8; 4], now: Time, local: &LocalReplica<Tree>) {
        let text = self.server.four_letter_word(word, local.replica().machine(), now);
        let reason = text.is_empty().then_some(CloseReason::UnknownProtocol { prefix: u32::from_be_bytes(word) });
        self.connections.send(id, text.into());
        self.disconnect(id, reason, local);
    }

    fn disconnect_if_finished(&mut self, id: ConnectionId, local: &LocalReplica<Tree>) {
        if let Some(reason) = self.connections.close_reason(id) {
            // Load balancers connect and disconnect all the time.
            let is_routine = reason == CloseReason::Disconnected && !self.server.has_open_session(id);
            self.disconnect(id, (!is_routine).then_some(reason), local);
        }
    }

    /// Closes a connection after its queued output, and logs the reason if there is one.
    fn disconnect(&mut self, id: ConnectionId, reason: Option<CloseReason>, local: &LocalReplica<Tree>) {
        self.server.handle_disconnect(id);
        if let Some((client, reason)) = self.connections.remove(id).zip(reason) {
            self.close_log.record(local.name(), client, reason, local.now());
        }
    }

    /// Whether requests may be handled. A stopping replica would refuse their commands, which closes connections that await replies.
    fn accepts_requests(&self) -> bool {
        self.proposals.has_room() && self.facts.availability != Availability::Stopping
    }

    fn serve_connections(&mut self, now: Time, local: &mut LocalReplica<Tree>) {
        let (mut frame_count, started_at) = (0, Instant::now());
        self.server.keep_request_details(local.request_log.has_subscribers());
        while frame_count < FRAMES_PER_ROUND_MAX
            && self.accepts_requests()
            && let Some(id) = self.connections.begin_turn()
        {
            let turn_end = frame_count + FRAMES_PER_TURN_MAX;
            while frame_count < turn_end
                && self.proposals.has_room()
                && let Some(frame) = self.connections.next_frame(id)
            {
                frame_count += 1;
                self.server.handle_frame(id, frame, local.replica().machine(), now, &mut self.effects);
                self.perform_effects(now, local);
                if started_at.elapsed() >= ROUND_TIME_MAX {
                    frame_count += FRAMES_PER_ROUND_MAX;
                }
            }
            self.connections.end_turn(id);
            self.disconnect_if_finished(id, local);
        }
        #[cfg(feature = "serve")]
        measurements::record_served_requests(&local.request_log, &mut self.server, now);
    }

    fn perform_effects(&mut self, now: Time, local: &mut LocalReplica<Tree>) {
        while !self.effects.is_empty() {
            let mut effects = std::mem::take(&mut self.effects);
            effects.drain(..).for_each(|effect| self.perform(effect, now, local));
            if self.effects.is_empty() {
                self.effects = effects;
            }
        }
        self.proposals.submit_held(self.tree.is_disk_full(), local);
    }

    fn perform(&mut self, effect: Effect, now: Time, local: &mut LocalReplica<Tree>) {
        match effect {
            Effect::Send { connection, frame } => {
                if !self.connections.send(connection, frame) {
                    self.disconnect(connection, Some(CloseReason::OutputOverflow), local);
                }
            }
            Effect::Close { connection, reason } => self.disconnect(connection, Some(reason), local),
            Effect::Propose { id, command, connection } => self.proposals.push(id, command, connection, local),
            Effect::PauseReading(connection) => self.connections.set_paused(connection, true),
            Effect::ResumeReading(connection) => self.connections.set_paused(connection, false),
            Effect::Reconfigure { id, .. } if !self.reconfiguration.is_empty() => {
                self.server.handle_reconfigured(id, Err(ReconfigError::InProgress), local.replica().machine(), now, &mut self.effects)
            }
            Effect::Reconfigure { id, request } => self.start_reconfiguration(id, request, local),
        }
    }

    fn start_reconfiguration(&mut self, id: ProposalId, request: Reconfiguration, local: &LocalReplica<Tree>) {
        let job = ReconfigJob {
            tree: self.tree.clone(),
            request,
            ensemble: Ensemble::of(local, self.tree.options()),
            configuration: local.replica().settings().configuration.clone(),
            published_text: published_text(local.replica().machine()),
            published_epoch: local.replica().machine().ensemble_epoch().unwrap_or(0),
            timeout: self.request_timeout,
        };
        self.reconfiguration.spawn(async move { (id, job.run().await) });
        self.waker.iter().for_each(std::task::Waker::wake_by_ref);
    }

    fn close_reason_of(&self, refusal: Refused) -> CloseReason {
        match refusal {
            Refused::Busy if self.tree.is_disk_full() => CloseReason::DiskFull,
            Refused::Busy => CloseReason::Overloaded,
            Refused::Expired | Refused::Unknown => CloseReason::CommitTimeout,
            Refused::Stopping => CloseReason::NotServing,
            Refused::NoSession | Refused::NeedsQuery | Refused::TooLarge => CloseReason::Refused,
        }
    }

    fn build_info(&mut self, local: &LocalReplica<Tree>) -> MemberInfo {
        (self.facts, self.info_built_at) = (MemberFacts::of(local), local.now());
        self.tree.set_feature_level(local.replica().settings().configuration.level);
        self.tree.set_availability(if self.is_closed { Availability::Stopping } else { self.facts.availability });
        self.leaderless_since = (!self.facts.knows_leader).then(|| self.leaderless_since.unwrap_or(local.now()));
        let mut info = self.member.info(self.facts, !self.is_closed && self.proposals.len() > 0, &self.tree, local);
        // Clients wait out an election. In a longer outage, they need the rest of their session timeout to find another member.
        info.is_serving &= self.leaderless_since.is_none_or(|since| local.now() < since + local.write_stall_timeout());
        info
    }

    fn set_info(&mut self, info: MemberInfo, now: Time, local: &mut LocalReplica<Tree>) {
        if info != *self.server.member() {
            self.server.set_member(info, local.replica().machine(), now, &mut self.effects);
            self.perform_effects(now, local);
        }
    }
}

impl GroupTasks<Tree> for TreeTasks {
    fn poll(&mut self, cx: &mut Context<'_>, local: &mut LocalReplica<Tree>) -> bool {
        self.waker.get_or_insert_with(|| cx.waker().clone());
        let mut inputs = std::mem::take(&mut self.input_buffer);
        let _ = self.inputs.poll_recv_many(cx, &mut inputs, INPUTS_PER_POLL_MAX);
        let (mut has_work, now) = (!inputs.is_empty(), self.now());
        inputs.drain(..).for_each(|(id, input)| self.handle_input(id, input, now, local));
        self.input_buffer = inputs;
        if let Poll::Ready(Some(Ok((id, result)))) = self.reconfiguration.poll_join_next(cx) {
            has_work = true;
            self.server.handle_reconfigured(id, result, local.replica().machine(), now, &mut self.effects);
            self.perform_effects(now, local);
        }
        if has_work {
            self.serve_connections(now, local);
        }
        has_work
    }

    fn handle_responses(&mut self, responses: &mut Vec<(u64, Answer)>, local: &mut LocalReplica<Tree>) {
        let (now, machine) = (self.now(), local.replica().machine());
        // A committed command proves as much as the probe, which may be slow under load.
        let has_quorum = responses.iter().any(|(_, response)| response.is_ok());
        for (tag, response) in responses.drain(..) {
            #[cfg(feature = "serve")]
            if let Err(refusal) = &response
                && self.proposals.is_from_client(ProposalId(tag))
            {
                measurements::record_refusal(&local.request_log, &self.tree, *refusal);
            }
            self.proposals.finish(ProposalId(tag));
            match response {
                _ if tag == PROBE_TAG => self.quorum_probe.finish(),
                Ok(reply) => self.server.handle_reply(ProposalId(tag), reply.body, machine, now, &mut self.effects),
                Err(refusal) => self.server.handle_refusal_with_reason(ProposalId(tag), self.close_reason_of(refusal), &mut self.effects),
            }
        }
        self.server.after_apply(machine, now, &mut self.effects);
        self.perform_effects(now, local);
        self.answer_held_words(has_quorum, now, local);
        #[cfg(feature = "serve")]
        measurements::record_served_requests(&local.request_log, &mut self.server, now);
    }

    fn after_step(&mut self, local: &mut LocalReplica<Tree>) {
        let (now, machine) = (self.now(), local.replica().machine());
        // Every member applies an expiry, and one reports it.
        if local.request_log.has_subscribers() && local.is_leader() {
            report_expiries(&local.request_log, machine, self.journal_end);
        }
        if std::mem::replace(&mut self.journal_end, machine.journal_end()) != self.journal_end {
            self.tree.notify_subscribers();
        }
        self.server.after_apply(machine, now, &mut self.effects);
        self.perform_effects(now, local);
        let is_stale = local.now().saturating_duration_since(self.info_built_at) >= MEMBER_REFRESH_INTERVAL;
        if is_stale || local.is_stopping() || MemberFacts::of(local) != self.facts {
            let info = self.build_info(local);
            self.set_info(info, now, local);
        }
        self.serve_connections(now, local);
    }

    fn tick(&mut self, local: &mut LocalReplica<Tree>, _wall_ms: u64) {
        let now = self.now();
        self.server.tick(local.replica().machine(), now, &mut self.effects);
        self.perform_effects(now, local);
        #[cfg(feature = "serve")]
        measurements::record_served_requests(&local.request_log, &mut self.server, now);
    }

    fn needs_ticks(&self, _local: &LocalReplica<Tree>) -> bool {
        self.server.needs_ticks() || self.proposals.len() > 0
    }

    fn has_pending_work(&self) -> bool {
        self.connections.has_turns() && self.accepts_requests()
    }

    fn has_data_changed(&mut self, machine: &Tree) -> bool {
        std::mem::replace(&mut self.synced_zxid, machine.zxid().0) != machine.zxid().0
    }

    fn fill_status(&self, machine: &Tree, status: &mut GroupStatus) {
        let (statistics, quota_bytes) = (machine.statistics(), machine.settings().quota_bytes);
        (status.revision, status.storage_used_bytes, status.quota_bytes) = (machine.zxid().0, statistics.used_bytes, quota_bytes);
        // Applied changes may not have reached the file yet.
        status.storage_bytes = self.member.state_file_bytes().max(status.storage_used_bytes);
        status.gauges.extend([
            ("tree_zxid", status.revision),
            ("tree_nodes", statistics.node_count),
            ("tree_ephemeral_nodes", statistics.ephemeral_count),
            ("tree_sessions", statistics.session_count),
            ("tree_used_bytes", statistics.used_bytes),
            ("tree_quota_bytes", quota_bytes),
            ("tree_soft_quota_violations", machine.soft_quota_violations()),
            ("zookeeper_connections", self.connections.len() as u64),
            ("zookeeper_watches", self.server.statistics().watch_count as u64),
            ("zookeeper_pending_commands", self.proposals.len() as u64),
            ("zookeeper_unsent_bytes", self.tree.output_bytes() as u64),
        ]);
        status.add_warnings(self.tree.port_state().error.as_ref().map(|error| Finding::new(Cause::PortUnavailable, error)));
        if statistics.used_bytes > quota_bytes / 100 * QUOTA_WARNING_PERCENT {
            let usage = format!("the tree uses over {QUOTA_WARNING_PERCENT}% of its quota of {quota_bytes} bytes");
            let finding = Finding::new(Cause::QuotaLow, format!("{usage}, above which it rejects writes"));
            status.add_warnings([finding.with_advice("delete nodes or raise the quota")]);
        }
    }

    fn needs_space(&self, command: &Bytes) -> bool {
        Command::needs_space(command)
    }

    fn reject_oversized(&self, command: &Bytes, tree: &Tree) -> Option<Bytes> {
        let Ok(Command::Native { identities, operation }) = Command::from_bytes(command) else { return None };
        let error = tree.check_limits(&operation, &identities, None).err()?;
        Some(Reply { zxid: tree.zxid(), outcome: Outcome::Failed(error) }.to_bytes())
    }

    fn urgency(&self, command: &Bytes) -> Urgency {
        if Command::is_critical(command) { Urgency::Critical } else { Urgency::Normal }
    }

    fn set_disk_full(&self, is_full: bool) {
        self.tree.set_disk_full(is_full);
    }

    fn close(&mut self) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.tree.set_availability(Availability::Stopping);
            self.tree.notify_subscribers();
            // Every effect would close a connection.
            self.server.close_all(&mut Vec::new());
            self.connections.clear();
        }
    }
}
