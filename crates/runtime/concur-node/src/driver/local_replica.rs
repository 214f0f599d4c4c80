//! `LocalReplica` is a group's replica on this node, with the requests that wait for it.

use super::group_tasks::Urgency;
use super::member_ids::MemberIds;
use super::reports::{EngineRequest, GroupRegistration};
use crate::config::{GroupOptions, NodeConfig};
use crate::data_dir::skip_file::SkipFile;
use crate::groups::cluster_level::ClusterLevel;
use crate::groups::group_table::GroupEntry;
use crate::groups::group_view::GroupView;
use crate::groups::serving_gate::{GroupGate, Verdict};
use crate::handle::token::{TOKEN_FEATURE_LEVEL, TokenWaiter};
use crate::handle::{Answer, ConfirmedResult, ReadCallback, ReplyBudget, SnapshotSource, TokenRefused, TokenRequest};
use crate::ids::Identity;
use crate::peers::{Attributes, GroupListing, LocalIdentity};
use crate::requests::RequestLog;
use crate::round_trips::RoundTrips;
use bytes::Bytes;
use concur_base::{Confirmation, Epoch, Footprint, GroupId, Ordering, Position, ReadToken, ReplicaId, ReplicaSet, Span, StateMachine};
use concur_directory::NamespaceSettings;
use concur_directory::finding::Finding;
use concur_peers::Configuration;
use concur_replica::{
    ClientId, CommandOptions, Consistency, Event, Level, Output, Priority, Refused, Replica, Reply, Request, RequestId, Stamp,
};
use slab::Slab;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};

/// The timeout of the initial read. If the replica takes longer to catch up, another read must restart it.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(3600);

/// The time and the size of replies after which the remaining reads wait for the next step, so that the thread serves its other work.
const READ_TIME_PER_STEP_MAX: Duration = Duration::from_millis(20);
const READ_BYTES_PER_STEP_MAX: usize = 8 << 20;

struct PendingRequest<M> {
    waiter: Waiter<M>,
    /// The query, if this driver evaluates it.
    query: Option<Bytes>,
    lock_check: Option<Box<LockCheck>>,
    /// The response if the gate closes while the replica has the request; `None` if the request passes a closed gate.
    late_refusal: Option<Refused>,
}

/// A replica and its pending requests.
pub struct LocalReplica<M> {
    pub(crate) id: GroupId,
    pub(crate) name: String,
    node_name: String,
    /// The destinations of the requests that this member serves.
    pub request_log: Arc<RequestLog>,
    pub(crate) replica: Replica<M>,
    /// Maps replica ids to node ids and back. The ids of removed members remain until they are reassigned.
    pub(crate) member_ids: MemberIds,
    /// The attributes that members have advertised, by node.
    pub(crate) attributes: BTreeMap<u64, Attributes>,
    /// Whether members and strategy may change.
    pub(crate) dynamic_membership: bool,
    /// Whether the reply to a client's command waits until every connected member has applied it.
    pub(super) executes_everywhere: bool,
    settings: NamespaceSettings,
    /// The preferred leaders of the node's configuration.
    default_leaders: Vec<String>,
    pub(crate) cached_status: CachedStatus,
    /// Updated with the cached status.
    pub(crate) views: watch::Sender<GroupView>,
    pub(crate) sleeps_with_quorum: Arc<AtomicBool>,
    pub(crate) now: Instant,
    /// Whether commands that need disk space are rejected.
    pub(crate) rejects_growth: bool,
    pub(crate) is_stopping: bool,
    gate: GroupGate,
    pub(crate) cluster_level: ClusterLevel,
    pub(crate) round_trips: Arc<RoundTrips>,
    pub(super) local_read_gain: super::local_read_gain::LocalReadGain,
    pub(crate) skip_file: Arc<SkipFile>,
    /// The kinds and strategies that this node announces.
    pub(super) extensions: Arc<BTreeSet<String>>,
    /// The requests that wait for the gate's verdict, with their deadlines.
    held_requests: Vec<(RequestId, Event, Instant)>,
    /// The replies that wait for it, with the members that have not confirmed them.
    held_replies: Vec<(RequestId, Answer, Option<ReplicaSet>)>,
    /// Requests that the driver must pass to the engine.
    pub(crate) engine_requests: Vec<EngineRequest>,
    waiters: Slab<PendingRequest<M>>,
    /// The reads whose level is reached. They wait for their turn, and until a partly applied command is complete.
    ready_reads: VecDeque<ReadyRead<M>>,
    request_timeout: Duration,
    /// The responses that the background tasks have not received yet.
    pub(super) task_responses: Vec<(u64, Answer)>,
    /// An event was enqueued since the last step.
    pub(super) has_new_events: bool,
}

struct ReadyRead<M> {
    waiter: Waiter<M>,
    query: Option<Bytes>,
    level: Level,
    ready_at: Instant,
    lock_check: Option<Box<LockCheck>>,
}

/// The keys of a strong read, which must still be unlocked when it is evaluated. One key needs no check: its value was current when it
/// was locked, which was during the read.
struct LockCheck {
    footprint: Footprint,
    deadline: Instant,
}

/// The recipient of a request's response.
pub(crate) enum Waiter<M> {
    /// The node issued the request itself and ignores the response.
    Internal,
    /// The group's background tasks, which identify the command by this tag.
    Tasks { tag: u64, is_from_client: bool },
    /// A caller of the handle.
    Reply(oneshot::Sender<Answer>),
    /// A caller of the handle that sent a command.
    Command(oneshot::Sender<ConfirmedResult>, ReplyBudget),
    /// A caller of the handle that sent a query.
    Query(oneshot::Sender<Answer>, ReplyBudget),
    /// A caller whose read token is updated with the response.
    Token(TokenWaiter),
    /// A caller that reads the state in memory.
    ReadCallback(ReadCallback<M>),
    /// A caller that reads the state from the engine.
    Snapshot(oneshot::Sender<SnapshotSource>),
}

impl<M> Waiter<M> {
    /// Counts a reply towards its budget, or drops it. A command was applied by then, so its error must not invite a repetition.
    fn charge(&self, reply: Reply) -> Answer {
        match self {
            Self::Command(_, budget) | Self::Token(TokenWaiter { is_command: true, budget, .. }) => {
                budget.charge(reply).ok_or(Refused::Unknown)
            }
            Self::Query(_, budget) | Self::Token(TokenWaiter { budget, .. }) => budget.charge(reply).ok_or(Refused::Busy),
            _ => Ok(reply),
        }
    }
}

/// The replica's status as of the last refresh.
#[derive(Debug, Clone, Default)]
pub(crate) struct CachedStatus {
    pub(crate) role: &'static str,
    /// The leader, or the voter that acts as one.
    pub(crate) leader: Option<ReplicaId>,
    /// The current epoch, and since when it has had this leader.
    pub(super) tenure: Option<(u64, Instant)>,
    pub(crate) term: u64,
    pub(crate) applied_count: u64,
    pub(crate) stored_count: u64,
    /// The epoch of the stored state, and its number of instances.
    pub(crate) stored_position: (u64, u64),
    pub(crate) unapplied_count: u64,
    pub(crate) pending_count: u64,
    pub(crate) failed_count: u64,
    /// The total number of commands rejected because the disk is full, slow or has failed.
    pub(crate) rejected_by_disk: u64,
    /// The total number of commands whose clients got a successful reply.
    pub(crate) acknowledged_count: u64,
    /// The number and the size of the messages sent to other members.
    pub(crate) sent_message_count: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) errors: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
    pub(super) leader_changes: u64,
    /// The leader that was last logged.
    pub(super) logged_leader: Option<ReplicaId>,
    /// The last logged reason for delaying a transfer to the preferred leader.
    pub(super) logged_transfer_delay: Option<String>,
    pub(super) has_logged_malformed_snapshot: bool,
}

impl<M: StateMachine> LocalReplica<M> {
    pub(crate) fn new(options: &GroupOptions, identity: &LocalIdentity, config: &NodeConfig, gate: GroupGate, replica: Replica<M>) -> Self {
        Self {
            id: options.id,
            name: options.name.clone(),
            node_name: identity.name.clone(),
            request_log: Arc::new(RequestLog::new(&options.name, config.slow_request_threshold())),
            member_ids: MemberIds::new(identity.link_cluster_id, &replica.settings().configuration),
            // The configuration may omit this node's client URLs, so take them from the node itself.
            attributes: BTreeMap::from([(identity.node_id, identity.attributes())]),
            ready_reads: VecDeque::new(),
            request_timeout: config.request_timeout,
            task_responses: Vec::new(),
            dynamic_membership: config.dynamic_membership,
            settings: options.settings.clone(),
            default_leaders: config.preferred_leaders.clone(),
            executes_everywhere: options.executes_everywhere,
            views: watch::Sender::new(GroupView {
                state: replica.role(),
                is_diverged: replica.is_diverged(),
                configuration: replica.settings().configuration.clone(),
                ..GroupView::default()
            }),
            replica,
            cached_status: CachedStatus::default(),
            sleeps_with_quorum: Arc::default(),
            now: Instant::now(),
            rejects_growth: false,
            is_stopping: false,
            gate,
            cluster_level: ClusterLevel::default(),
            round_trips: Arc::default(),
            local_read_gain: Default::default(),
            skip_file: Arc::default(),
            extensions: identity.extensions.clone(),
            held_requests: Vec::new(),
            held_replies: Vec::new(),
            engine_requests: Vec::new(),
            waiters: Slab::new(),
            has_new_events: true,
        }
    }

    /// Makes a new replica look for a quorum, instead of waiting for a client's read.
    pub(super) fn submit_first_read(&mut self) {
        let (consistency, footprint) = (Consistency::Eventual, Footprint::Everything);
        self.submit_request(Waiter::Internal, Request::Read { consistency, footprint, query: None, timeout: FIRST_READ_TIMEOUT });
    }

    /// Describes the group to the host. `logged_bytes` is the size of the recovered records.
    pub(crate) fn registration(&self, entry: Arc<GroupEntry>, logged_bytes: u64, checkpoint_bytes: u64) -> GroupRegistration {
        let settings = self.replica.settings();
        let (is_per_key, configuration) = (settings.order == Ordering::Partial, settings.configuration.clone());
        let is_bootstrapping = logged_bytes == 0 && configuration.epoch.0 == 0;
        let listing = GroupListing { id: self.id, namespace: self.name.clone(), is_per_key, configuration, is_bootstrapping };
        GroupRegistration { entry, listing, logged_bytes, checkpoint_bytes }
    }

    /// The replica.
    pub fn replica(&self) -> &Replica<M> {
        &self.replica
    }

    /// The replica, for setting it up in [`Kind::attach`](crate::Kind::attach).
    pub fn replica_mut(&mut self) -> &mut Replica<M> {
        &mut self.replica
    }

    /// The namespace's own settings.
    pub fn settings(&self) -> &NamespaceSettings {
        &self.settings
    }

    pub(super) fn configure(&mut self, settings: NamespaceSettings) {
        self.replica.set_policy(settings.lead.clone().unwrap_or_else(|| self.default_leaders.clone()), settings.share.unwrap_or(1));
        self.settings = settings;
    }

    /// The client-visible id of the leader or acting leader, as of the last status refresh.
    pub fn leader(&self) -> Option<u64> {
        self.cached_status.leader.map(|id| self.member_ids.public_id(id))
    }

    /// Whether this node is the leader or acting leader, as of the last status refresh.
    pub fn is_leader(&self) -> bool {
        self.cached_status.leader == Some(self.me())
    }

    /// The leader's term, as of the last status refresh.
    pub fn term(&self) -> u64 {
        self.cached_status.term
    }

    /// The time at which the driver stepped the group.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Whether the group or the node is shutting down.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Whether commands that need disk space are rejected.
    pub fn rejects_growth(&self) -> bool {
        self.rejects_growth
    }

    /// Whether the node or this copy is superseded or rejected, so that the group serves only eventual reads.
    pub fn refuses_clients(&self) -> bool {
        self.gate.verdict() == Verdict::Refuse
    }

    /// Whether this member votes, serves clients, and reaches its leader and a quorum, as of the last status refresh.
    pub fn is_serving_voter(&self) -> bool {
        let view = self.views.borrow();
        view.leader.is_some() && view.has_quorum && self.gate.verdict() == Verdict::Serve
    }

    /// The directory publishes its feature level, and any other group reads it.
    pub(crate) fn share_cluster_level(&mut self) {
        if self.name == concur_directory::DIRECTORY_NAME {
            self.cluster_level.set(self.replica.settings().configuration.level);
        } else {
            self.replica.set_cluster_level(self.cluster_level.get());
        }
    }

    pub(super) fn offer_round_trips(&mut self) {
        self.replica.offer_round_trips(|member| self.round_trips.to(self.member_ids.node_id(member)));
    }

    pub(super) fn is_holding(&self) -> bool {
        self.gate.verdict() == Verdict::Hold
    }

    /// Refreshes the gate's verdict, and releases or refuses the requests that have waited for it.
    pub(super) fn check_gate(&mut self, now: Instant) {
        if !self.gate.refresh(now) || self.is_holding() {
            return;
        }

        // The next step sends the held replies.
        self.has_new_events = true;
        for (request_id, mut event, deadline) in std::mem::take(&mut self.held_requests) {
            if self.refuses_clients() {
                self.refuse_held_request(request_id, Refused::Stopping);
                continue;
            }
            if let Event::Request { request, .. } | Event::Command { request, .. } = &mut event {
                *timeout_of(request) = deadline.saturating_duration_since(now);
            }
            self.enqueue_event(event);
        }
    }

    pub(super) fn expire_held_requests(&mut self) {
        let expired: Vec<_> = self.held_requests.extract_if(.., |(_, _, deadline)| *deadline <= self.now).collect();
        expired.into_iter().for_each(|(request_id, ..)| self.refuse_held_request(request_id, Refused::Expired));
    }

    fn refuse_held_request(&mut self, request_id: RequestId, refusal: Refused) {
        if let Some(pending) = self.waiters.try_remove(request_id.0 as usize) {
            self.respond(pending.waiter, Err(refusal), None);
        }
    }

    /// Queues an event for the replica's next step.
    pub(crate) fn enqueue_event(&mut self, event: Event) {
        self.has_new_events = true;
        self.replica.offer(event);
    }

    /// Offers an event from a node, if that node has a replica id in this group.
    pub(crate) fn offer_event_from(&mut self, node: u64, make_event: impl FnOnce(ReplicaId) -> Event) {
        if let Some(id) = self.member_ids.replica_id(node) {
            self.enqueue_event(make_event(id));
        }
    }

    /// Learns the member ids of a configuration reported by a peer, unless the replica has already reached its epoch.
    pub(crate) fn learn_member_ids(&mut self, configuration: &Configuration) {
        if configuration.epoch > self.epoch() {
            self.member_ids.add_members(configuration);
        }
    }

    pub(super) fn is_superseded(&self) -> bool {
        self.replica.is_superseded(&self.node_name)
    }

    /// Submits a request to the replica on behalf of `waiter`.
    pub(crate) fn submit_request(&mut self, waiter: Waiter<M>, request: Request) {
        self.submit(waiter, request, |request_id, request| Event::Request { request_id, request });
    }

    /// Submits a client's command.
    pub(super) fn submit_command(&mut self, waiter: Waiter<M>, request: Request, urgency: Urgency, client: ClientId) {
        let (priority, executes_everywhere) = match urgency {
            Urgency::Normal => (Priority::Normal, self.executes_everywhere),
            Urgency::PromptReply => (Priority::Normal, false),
            Urgency::Paced => (Priority::Maintenance, false),
            Urgency::Critical => (Priority::High, false),
            Urgency::CriticalWrite => (Priority::High, self.executes_everywhere),
        };
        let options = CommandOptions { priority, client, executes_everywhere };
        self.submit(waiter, request, |request_id, request| Event::Command { request_id, request, options });
    }

    fn submit(&mut self, waiter: Waiter<M>, mut request: Request, into_event: impl FnOnce(RequestId, Request) -> Event) {
        let late_refusal = match (&waiter, &request) {
            // A leader's duties acknowledge nothing, and the clients of other members depend on them.
            (Waiter::Internal, _) | (_, Request::Read { consistency: Consistency::Eventual, .. }) => None,
            (_, Request::Read { .. }) => Some(Refused::Stopping),
            _ => Some(Refused::Unknown),
        };
        let settings = self.replica.settings();
        let hold_deadline = match late_refusal.map(|_| self.gate.verdict()) {
            None | Some(Verdict::Serve) => None,
            Some(Verdict::Hold) if self.held_requests.len() < settings.pending_commands_max => Some(self.now + *timeout_of(&mut request)),
            Some(Verdict::Hold) => return self.respond(waiter, Err(Refused::Busy), None),
            Some(Verdict::Refuse) => return self.respond(waiter, Err(Refused::Stopping), None),
        };

        let query = match &mut request {
            Request::Read { .. } if self.ready_reads.len() >= settings.pending_reads_max => {
                return self.respond(waiter, Err(Refused::Busy), None);
            }
            // The replica may have to commit this query.
            Request::Read { consistency: Consistency::Strong, .. } if settings.order == Ordering::Partial => None,
            Request::Read { query, .. } => query.take(),
            _ => None,
        };
        let lock_check = match &request {
            Request::Read { consistency: Consistency::Strong, footprint: footprint @ Footprint::Spans { reads, .. }, timeout, .. }
                if !matches!(reads[..], [Span::Key(_)]) =>
            {
                Some(Box::new(LockCheck { footprint: footprint.clone(), deadline: self.now + *timeout }))
            }
            _ => None,
        };
        let request_id = RequestId(self.waiters.insert(PendingRequest { waiter, query, lock_check, late_refusal }) as u64);
        let event = into_event(request_id, request);
        // Group time continues at the other members, so a renewal must not wait. Only its reply does.
        let is_urgent = || matches!(&event, Event::Command { options, .. } if matches!(options.priority, Priority::High));
        match hold_deadline.filter(|_| !is_urgent()) {
            None => self.enqueue_event(event),
            Some(deadline) => self.held_requests.push((request_id, event, deadline)),
        }
    }

    /// Sends the replies of a step to their waiters.
    pub(super) fn send_replies(&mut self, output: &mut Output) {
        let (mut unconfirmed_members, mut now) = (output.unconfirmed_members.drain(..).peekable(), None);
        if !self.held_replies.is_empty() && !self.is_holding() {
            for (request_id, response, unconfirmed) in std::mem::take(&mut self.held_replies) {
                self.send_reply(request_id, response, unconfirmed, &mut now);
            }
        }
        for (request_id, response) in output.replies.drain(..) {
            let unconfirmed = unconfirmed_members.next_if(|(id, _)| *id == request_id);
            self.send_reply(request_id, response, unconfirmed.map(|(_, members)| members), &mut now);
        }
        if self.has_ready_reads() && !self.replica.is_applying() {
            self.serve_ready_reads();
        }
    }

    #[inline]
    fn send_reply(&mut self, request_id: RequestId, mut response: Answer, unconfirmed: Option<ReplicaSet>, now: &mut Option<Instant>) {
        let index = request_id.0 as usize;
        if self.gate.verdict() != Verdict::Serve
            && response.is_ok()
            && let Some(refusal) = self.waiters.get(index).and_then(|pending| pending.late_refusal)
        {
            if self.is_holding() {
                return self.held_replies.push((request_id, response, unconfirmed));
            }
            response = Err(refusal);
        }

        let Some(PendingRequest { waiter, query, lock_check, .. }) = self.waiters.try_remove(index) else { return };
        match response {
            Ok(reply) if query.is_some() || matches!(waiter, Waiter::ReadCallback(_)) => {
                let ready_at = *now.get_or_insert_with(Instant::now);
                self.ready_reads.push_back(ReadyRead { waiter, query, level: reply.stamp.level, ready_at, lock_check })
            }
            _ => self.respond(waiter, response, unconfirmed.map(|members| self.confirmation(members))),
        }
    }

    pub(super) fn shrink_queues(&mut self) {
        self.waiters.shrink_to_fit();
        self.ready_reads.shrink_to_fit();
        self.replica.shrink_queues();
    }

    pub(super) fn has_ready_reads(&self) -> bool {
        !self.ready_reads.is_empty()
    }

    /// Evaluates one step's share of the ready reads. A later state satisfies every level that an earlier one did, unless it has
    /// new locks.
    fn serve_ready_reads(&mut self) {
        let (started_at, stamp, mut reply_bytes) = (Instant::now(), self.replica.current_stamp(), 0);
        while let Some(ReadyRead { waiter, query, level, ready_at, lock_check }) = self.ready_reads.pop_front() {
            let is_abandoned = matches!(&waiter, Waiter::Token(waiter) if waiter.reply.is_closed());
            if is_abandoned || started_at > ready_at + self.request_timeout {
                self.respond(waiter, Err(Refused::Expired), None);
                continue;
            }
            if let Some(check) =
                lock_check.filter(|check| self.replica.machine().locks().is_some_and(|locks| locks.is_locked(&check.footprint)))
            {
                let timeout = self.time_left(check.deadline);
                self.submit_request(waiter, Request::Read { consistency: Consistency::Strong, footprint: check.footprint, query, timeout });
                continue;
            }
            let body = query.map(|query| self.replica.machine().query(&query)).unwrap_or_default();
            reply_bytes += body.len();
            self.respond(waiter, Ok(Reply { body, stamp: Stamp { level, ..stamp } }), None);
            if reply_bytes >= READ_BYTES_PER_STEP_MAX || started_at.elapsed() >= READ_TIME_PER_STEP_MAX {
                break;
            }
        }
        self.has_new_events |= self.has_ready_reads();
    }

    /// Names the members that have not confirmed a write, as the group's status does.
    fn confirmation(&self, unconfirmed: ReplicaSet) -> Confirmation {
        let members = self.replica.settings().configuration.members.iter().filter(|member| unconfirmed.contains(member.id));
        Confirmation::new(members.map(|member| self.started_as(member).unwrap_or(&member.name).clone()).collect())
    }

    pub(super) fn respond(&mut self, waiter: Waiter<M>, response: Answer, confirmation: Option<Confirmation>) {
        let response = response.and_then(|reply| waiter.charge(reply));
        self.cached_status.failed_count += u64::from(response.is_err());
        let has_writing_client = match &waiter {
            Waiter::Command(reply, _) => !reply.is_closed(),
            Waiter::Token(waiter) => waiter.is_command && !waiter.reply.is_closed(),
            Waiter::Tasks { is_from_client, .. } => *is_from_client,
            _ => false,
        };
        self.cached_status.acknowledged_count += u64::from(has_writing_client && response.is_ok());
        match waiter {
            Waiter::Internal => {}
            Waiter::Tasks { tag, .. } => self.task_responses.push((tag, response)),
            Waiter::Reply(reply) | Waiter::Query(reply, _) => drop(reply.send(response)),
            Waiter::Command(reply, _) => drop(reply.send(response.map(|reply| (reply, confirmation)))),
            Waiter::Token(waiter) => waiter.respond(response, confirmation, self.applied_position()),
            Waiter::Snapshot(_) if self.replica.is_diverged() => {}
            Waiter::Snapshot(reply) => self.engine_requests.push(EngineRequest::Snapshot(reply, response.is_ok())),
            Waiter::ReadCallback(callback) => callback(response.map(|reply| (self.replica.machine(), reply.stamp))),
        }
    }

    /// Proposes a command behind the clients' writes, even under overload, and ignores its result.
    pub fn propose(&mut self, body: Bytes) {
        self.propose_with(body, Priority::Maintenance);
    }

    /// Like [`propose`](Self::propose), but the command overtakes the clients' writes.
    pub fn propose_urgently(&mut self, body: Bytes) {
        self.propose_with(body, Priority::High);
    }

    /// Submits a command whose response goes to [`GroupTasks::handle_responses`](crate::GroupTasks::handle_responses) with `tag`. `client`
    /// is `None` for a command of the node itself. The caller checks [`rejects_growth`](Self::rejects_growth) first.
    pub fn submit_for_tasks(&mut self, tag: u64, body: Bytes, urgency: Urgency, client: Option<ClientId>, timeout: Duration) {
        let waiter = Waiter::Tasks { tag, is_from_client: client.is_some() };
        self.submit_command(waiter, Request::Command { session: None, body, timeout }, urgency, client.unwrap_or_default());
    }

    /// Submits a linearizable read without a query, whose response is delivered like that of [`submit_for_tasks`](Self::submit_for_tasks).
    pub fn probe_quorum_for_tasks(&mut self, tag: u64, timeout: Duration) {
        let (consistency, footprint) = (Consistency::Strong, Footprint::read(Bytes::new()));
        self.submit_request(Waiter::Tasks { tag, is_from_client: false }, Request::Read { consistency, footprint, query: None, timeout });
    }

    /// Counts a command of the background tasks as rejected by the disk, and responds to it with [`Refused::Busy`].
    pub fn reject_for_disk(&mut self, tag: u64) {
        self.cached_status.rejected_by_disk += 1;
        self.task_responses.push((tag, Err(Refused::Busy)));
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The group's namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A member's client address: the one that it has advertised, or else the configuration's, which may be empty.
    pub fn client_address<'a>(&'a self, member: &'a concur_peers::Member) -> &'a str {
        let attributes = self.attributes.get(&self.member_ids.node_id(member.id)).filter(|attributes| attributes.belongs_to(member));
        attributes.and_then(|attributes| attributes.client_urls.first()).unwrap_or(&member.client)
    }

    fn propose_with(&mut self, body: Bytes, priority: Priority) {
        let request = Request::Command { session: None, body, timeout: Duration::from_secs(5) };
        let options = CommandOptions { priority, ..CommandOptions::default() };
        self.submit(Waiter::Internal, request, |request_id, request| Event::Command { request_id, request, options });
    }

    /// Requests that the engine store all applied changes, after a read barrier if one completes before the deadline. With
    /// per-key order, only a committed `query` is a barrier over all keys.
    pub(crate) fn request_snapshot(&mut self, query: Option<Bytes>, deadline: Instant, reply: oneshot::Sender<SnapshotSource>) {
        let timeout = self.time_left(deadline);
        let query = query.filter(|_| self.replica.settings().order == Ordering::Partial);
        let read_barrier = Request::Read { consistency: Consistency::Strong, footprint: Footprint::Everything, query, timeout };
        self.submit_request(Waiter::Snapshot(reply), read_barrier);
    }

    /// The time remaining until `deadline`.
    pub(crate) fn time_left(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.now)
    }

    /// The number of requests that await a response.
    pub fn waiter_count(&self) -> usize {
        self.waiters.len() + self.ready_reads.len()
    }

    pub(crate) fn me(&self) -> ReplicaId {
        self.replica.settings().config.me
    }

    /// Whether this node is no longer a member.
    pub fn is_removed(&self) -> bool {
        self.replica.is_removed()
    }

    /// The client-visible ids of the cluster and of this member.
    pub fn identity(&self) -> Identity {
        Identity { cluster: self.member_ids.public_cluster_id, member: self.member_ids.public_id(self.me()) }
    }

    pub(crate) fn voters(&self) -> ReplicaSet {
        self.replica.settings().config.voters()
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.replica.settings().config.epoch
    }

    /// The applied position for read tokens; `None` until the group's feature level supports histories, and in a provisional epoch.
    fn applied_position(&self) -> Option<Position> {
        let configuration = &self.replica.settings().configuration;
        let (cluster, group, history) = (self.member_ids.public_cluster_id, self.id, configuration.token_history()?);
        (configuration.level >= TOKEN_FEATURE_LEVEL).then(|| Position { cluster, group, history, applied: self.replica.mark().frontier })
    }

    /// Builds the replica request whose response reflects everything that `token` covers.
    pub(super) fn build_token_request(&self, token: &ReadToken, request: TokenRequest, timeout: Duration) -> Result<Request, TokenRefused> {
        let configuration = &self.replica.settings().configuration;
        let (cluster, history) = (self.member_ids.public_cluster_id, configuration.token_history().unwrap_or(configuration.history));
        // The other members may have left the provisional epoch already, and issued this token.
        if configuration.is_provisional && token.history_of(self.id) > Some(history) {
            return Err(Refused::Busy.into());
        }

        let consistency = |level: Level| match configuration.level {
            0..TOKEN_FEATURE_LEVEL if level.uses_token() => Err(TokenRefused::TooEarly),
            _ => Ok(Consistency::of_read(token, level, cluster, self.id, history)?),
        };
        Ok(match request {
            TokenRequest::Read { level, body } => {
                let consistency = consistency(level)?;
                let footprint = self.replica.machine().query_footprint(&body);
                Request::Read { consistency, footprint, query: Some(body), timeout }
            }
            TokenRequest::Wait { level } => {
                let consistency = consistency(level)?;
                Request::Read { consistency, footprint: Footprint::Everything, query: None, timeout }
            }
            TokenRequest::Refresh { .. } => {
                Request::Read { consistency: Consistency::Eventual, footprint: Footprint::Everything, query: None, timeout }
            }
            TokenRequest::Write { session, body } => {
                let required_frontier = token.required_frontier(Level::Causal, cluster, self.id, history)?;
                match required_frontier {
                    Some(required_frontier) => Request::CommandAfter { required_frontier, session, body, timeout },
                    None => Request::Command { session, body, timeout },
                }
            }
        })
    }
}

pub(super) fn timeout_of(request: &mut Request) -> &mut Duration {
    let (Request::Command { timeout, .. }
    | Request::CommandAfter { timeout, .. }
    | Request::OpenSession { timeout, .. }
    | Request::Read { timeout, .. }
    | Request::Change { timeout, .. }
    | Request::ChangeInEpoch { timeout, .. }) = request;
    timeout
}
