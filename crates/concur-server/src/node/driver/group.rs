//! One group on this node: its replica, its pending requests and its background tasks.

use super::clock::{Clock, ConnectedNodes};
use super::member_ids::MemberIds;
use crate::Identity;
use crate::handle::token::{TOKEN_LEVEL, TokenWaiter};
use crate::handle::{
    Answer, DefragmentError, GroupRequest, GroupStatus, MemberStatus, ReadCallback, SnapshotSource, TokenRefused, TokenRequest,
};
use crate::node::options::GroupOptions;
use crate::node::peers::Attributes;
use bytes::Bytes;
use concur_core::{Epoch, Footprint, Freshness, GroupId, Position, ReadToken, ReplicaId, ReplicaSet, StateMachine, Time, Wire};
use concur_peers::{ChangeError, Configuration, Outcome};
use concur_replica::{Consistency, Event, MemberState, Output, Refused, Replica, Reply, Request, Token};
use std::collections::BTreeMap;
use std::task::Context;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// The maximum number of requests taken from the queue in one poll.
const REQUESTS_PER_POLL_MAX: usize = 4096;
/// The minimum and maximum interval between two refreshes of the cached status.
const STATUS_INTERVAL_MIN: Duration = Duration::from_millis(2);
const STATUS_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// The timeout of the initial read. If the replica takes longer to catch up, another read must trigger it again.
const FIRST_READ_TIME_MAX: Duration = Duration::from_secs(3600);

/// The recipient of a request's response.
pub(crate) enum Waiter<M> {
    /// The node issued the request itself and ignores the response.
    Internal,
    /// A caller of the handle.
    Reply(oneshot::Sender<Answer>),
    /// A caller whose read token is updated with the response.
    Token(TokenWaiter),
    /// A caller that reads the state in memory.
    ReadCallback(ReadCallback<M>),
    /// A caller that reads the state from the engine.
    Snapshot(oneshot::Sender<SnapshotSource>),
}

/// A request to the engine.
pub(crate) enum EngineRequest {
    /// Store all applied changes. The flag is true if they include every acknowledged write.
    Snapshot(oneshot::Sender<SnapshotSource>, bool),
    /// Store all applied changes, and open a view with this id to send a snapshot to a peer.
    View(u64),
    /// Return unused space to the file system.
    Defragment(oneshot::Sender<Result<(), DefragmentError>>),
}

/// A slab of waiters, indexed by request token.
pub(crate) struct Waiters<M> {
    slots: Vec<Option<Waiter<M>>>,
    free: Vec<usize>,
}

impl<M> Waiters<M> {
    fn insert(&mut self, waiter: Waiter<M>) -> Token {
        let at = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[at] = Some(waiter);
        Token(at as u64)
    }

    fn take(&mut self, token: Token) -> Option<Waiter<M>> {
        let at = usize::try_from(token.0).ok()?;
        let waiter = self.slots.get_mut(at)?.take()?;
        self.free.push(at);
        Some(waiter)
    }

    fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }
}

/// The replica's status as of the last refresh.
#[derive(Debug, Clone, Default)]
pub(crate) struct CachedStatus {
    pub(crate) role: &'static str,
    /// The leader, or the voter that acts as one.
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) term: u64,
    pub(crate) executed: u64,
    pub(crate) stored: u64,
    /// The epoch of the stored state, and its number of instances.
    pub(crate) stored_at: (u64, u64),
    pub(crate) unapplied: u64,
    pub(crate) pending: u64,
    pub(crate) failed: u64,
    pub(crate) errors: Vec<String>,
    /// The leader that was last logged.
    logged_leader: Option<ReplicaId>,
    /// The last logged reason for delaying a transfer to the preferred leader.
    logged_transfer_delay: Option<String>,
}

/// The state of a group that the host uses for node-wide decisions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct GroupCondition {
    /// The group knows its proposer.
    pub(crate) has_leader: bool,
    /// The group's configuration does not list this node.
    pub(crate) is_removed: bool,
    /// This node was removed, and the remaining voters no longer need it.
    pub(crate) is_released: bool,
    /// The node is shutting down, and the group has no work left.
    pub(crate) is_drained: bool,
    /// The epoch of the stored state, and its number of instances.
    pub(crate) stored_at: (u64, u64),
}

/// A replica and its pending requests.
pub(crate) struct LocalReplica<M> {
    pub(crate) id: GroupId,
    pub(crate) name: String,
    pub(crate) replica: Replica<M>,
    /// Maps replica ids to node ids and back. The ids of removed members remain until they are reassigned.
    pub(crate) member_ids: MemberIds,
    /// The attributes that members have advertised, by node.
    pub(crate) attributes: BTreeMap<u64, Attributes>,
    /// Whether members and strategy may change.
    pub(crate) dynamic: bool,
    pub(crate) cached_status: CachedStatus,
    pub(crate) now: Instant,
    /// Whether commands that need disk space are rejected.
    pub(crate) rejects_growth: bool,
    pub(crate) stopping: bool,
    /// The disk is a stale copy. A replica that forms a quorum by itself would keep committing, so only eventual reads are passed to it.
    pub(crate) has_stale_disk: bool,
    /// Requests that the driver must pass to the engine.
    pub(crate) engine_requests: Vec<EngineRequest>,
    waiters: Waiters<M>,
    /// Reads that must wait until a partly applied command is complete.
    deferred_reads: Vec<(ReadCallback<M>, Answer)>,
    /// An event was offered since the last step.
    has_new_events: bool,
    status_refreshed_at: Option<Instant>,
}

/// The background tasks that a group's state machine needs in addition to the replica.
pub(crate) trait GroupTasks<M: StateMachine> {
    /// Handles pending requests. Returns whether there were any.
    fn poll(&mut self, cx: &mut Context<'_>, local: &mut LocalReplica<M>) -> bool;
    /// Called after the state or the known leader has changed.
    fn after_step(&mut self, local: &mut LocalReplica<M>);
    /// Called about ten times per second.
    fn tick(&mut self, local: &mut LocalReplica<M>, wall_ms: u64);
    /// Whether [`GroupTasks::after_step`] should be called again immediately.
    fn has_pending_work(&self) -> bool;
    /// Adds the tasks' fields to the group's status.
    fn fill_status(&self, machine: &M, status: &mut GroupStatus);
    /// Whether a command may grow the state. Only such commands are rejected when the disk is full.
    fn needs_space(&self, command: &Bytes) -> bool;
    /// Starts or stops rejecting commands that grow the state.
    fn set_rejects_growth(&self, rejects: bool);
    /// Called when the node shuts down.
    fn close(&mut self);
}

/// A group on this node.
pub(crate) struct Group<M: StateMachine> {
    pub(crate) local: LocalReplica<M>,
    pub(crate) tasks: Option<Box<dyn GroupTasks<M>>>,
    pub(crate) out: Output,
    /// The size of the recovered records, and the log growth that triggers a checkpoint.
    pub(crate) recovered_bytes: u64,
    pub(crate) checkpoint_bytes: u64,
    /// The condition last reported to the host.
    reported: GroupCondition,
    requests: mpsc::Receiver<GroupRequest<M>>,
    request_buffer: Vec<GroupRequest<M>>,
    changed: bool,
}

impl<M: StateMachine> LocalReplica<M> {
    /// Queues an event for the replica's next step.
    pub(crate) fn offer(&mut self, event: Event) {
        self.has_new_events = true;
        self.replica.offer(event);
    }

    /// Offers an event from a node, if that node has a replica id in this group.
    pub(crate) fn offer_from(&mut self, node: u64, event: impl FnOnce(ReplicaId) -> Event) {
        if let Some(id) = self.member_ids.id(node) {
            self.offer(event(id));
        }
    }

    /// Learns the member ids of a configuration reported by a peer, unless the replica has already reached its epoch.
    pub(crate) fn learn_member_ids(&mut self, configuration: &Configuration) {
        if configuration.epoch > self.epoch() {
            self.member_ids.learn(configuration);
        }
    }

    /// Submits a request to the replica on behalf of `waiter`.
    pub(crate) fn request(&mut self, waiter: Waiter<M>, request: Request) {
        if self.has_stale_disk && !matches!(request, Request::Read { consistency: Consistency::Eventual, .. }) {
            return self.respond(waiter, Err(Refused::Stopping));
        }
        let token = self.waiters.insert(waiter);
        self.offer(Event::Request { token, request });
    }

    fn respond(&mut self, waiter: Waiter<M>, answer: Answer) {
        self.cached_status.failed += u64::from(answer.is_err());
        match waiter {
            Waiter::Internal => {}
            Waiter::Reply(reply) => drop(reply.send(answer)),
            Waiter::Token(waiter) => waiter.respond(answer, self.position()),
            Waiter::Snapshot(reply) => self.engine_requests.push(EngineRequest::Snapshot(reply, answer.is_ok())),
            Waiter::ReadCallback(callback) if answer.is_ok() && self.replica.is_applying() => self.deferred_reads.push((callback, answer)),
            Waiter::ReadCallback(callback) => callback(answer.map(|reply| (self.replica.machine(), reply.stamp))),
        }
    }

    /// Proposes a command and ignores its result.
    pub(crate) fn propose(&mut self, body: Bytes) {
        let timeout = Duration::from_secs(5);
        self.request(Waiter::Internal, Request::Command { session: None, body, timeout });
    }

    /// Requests that the engine store all applied changes, after a read barrier if one completes before the deadline.
    pub(crate) fn request_snapshot(&mut self, deadline: Instant, reply: oneshot::Sender<SnapshotSource>) {
        let timeout = self.time_left(deadline);
        let everything = Request::Read { consistency: Consistency::Strong, footprint: Footprint::Everything, query: None, timeout };
        self.request(Waiter::Snapshot(reply), everything);
    }

    /// The time remaining until `deadline`.
    pub(crate) fn time_left(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.now)
    }

    /// The number of requests that await a response.
    pub(crate) fn waiter_count(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn me(&self) -> ReplicaId {
        self.replica.settings().config.me
    }

    /// Whether this node is missing from the current configuration.
    pub(crate) fn is_removed(&self) -> bool {
        self.replica.settings().configuration.member(self.me()).is_none()
    }

    /// The client-visible ids of the cluster and of this member.
    pub(crate) fn identity(&self) -> Identity {
        Identity { cluster: self.member_ids.public_cluster_id, member: self.member_ids.public_id(self.me()) }
    }

    pub(crate) fn voters(&self) -> ReplicaSet {
        self.replica.settings().config.voters()
    }

    /// All members, as this node sees them.
    fn member_status(&self, replica: &concur_replica::Status, nodes: &ConnectedNodes) -> Vec<MemberStatus> {
        let is_unused_name = |name: &&String| replica.configuration.member_by_name(name).is_none();
        let status = |member: &concur_peers::Member| {
            let node = self.member_ids.node(member.id);
            let peer = replica.peers.iter().find(|(id, _)| *id == member.id).map(|(_, peer)| peer);
            let is_self = member.id == self.me();
            let attributes = self.attributes.get(&node).filter(|attributes| attributes.belongs_to(member));
            MemberStatus {
                member: member.clone(),
                node: self.member_ids.public_id(member.id),
                heard: is_self || nodes.connected.contains(&node),
                epoch: if is_self { self.epoch().0 } else { peer.map_or(0, |peer| peer.executed.epoch.0) },
                lag: if is_self { Some(0) } else { peer.and_then(|peer| peer.lag) },
                client_urls: attributes.map(|attributes| attributes.client_urls.clone()).unwrap_or_default(),
                started_as: attributes.map(|attributes| &attributes.name).filter(is_unused_name).cloned().unwrap_or_default(),
            }
        };
        replica.configuration.members.iter().map(status).collect()
    }

    fn epoch(&self) -> Epoch {
        self.replica.settings().config.epoch
    }

    /// The applied position for read tokens; `None` until the group's feature level supports histories.
    fn position(&self) -> Option<Position> {
        let configuration = &self.replica.settings().configuration;
        let (cluster, group, history) = (self.member_ids.public_cluster_id, self.id, configuration.history);
        (configuration.level >= TOKEN_LEVEL).then(|| Position { cluster, group, history, applied: self.replica.mark().frontier })
    }

    /// Builds the replica request whose response reflects everything that `token` covers.
    fn build_token_request(&self, token: &ReadToken, kind: TokenRequest, timeout: Duration) -> Result<Request, TokenRefused> {
        let configuration = &self.replica.settings().configuration;
        let (cluster, history) = (self.member_ids.public_cluster_id, configuration.history);
        let consistency = |level: Freshness| match configuration.level {
            0..TOKEN_LEVEL if level.uses_token() => Err(TokenRefused::TooEarly),
            _ => Ok(token.consistency(level, cluster, self.id, history)?),
        };
        Ok(match kind {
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
                let after = token.required_frontier(Freshness::Causal, cluster, self.id, history)?;
                match after {
                    Some(after) => Request::CommandAfter { after, session, body, timeout },
                    None => Request::Command { session, body, timeout },
                }
            }
        })
    }
}

impl<M: StateMachine> Group<M> {
    pub(crate) fn new(
        options: &GroupOptions,
        cluster: u64,
        dynamic: bool,
        replica: Replica<M>,
        out: Output,
        requests: mpsc::Receiver<GroupRequest<M>>,
    ) -> Self {
        let mut local = LocalReplica {
            id: options.id,
            name: options.name.clone(),
            member_ids: MemberIds::new(cluster, &replica.settings().configuration),
            attributes: BTreeMap::new(),
            deferred_reads: Vec::new(),
            dynamic,
            replica,
            cached_status: CachedStatus::default(),
            now: Instant::now(),
            rejects_growth: false,
            stopping: false,
            has_stale_disk: false,
            engine_requests: Vec::new(),
            waiters: Waiters { slots: Vec::new(), free: Vec::new() },
            has_new_events: true,
            status_refreshed_at: None,
        };
        // A new replica starts looking for a quorum at its first read. Issue one now instead of waiting for a client.
        let first = Request::Read {
            consistency: Consistency::Eventual,
            footprint: Footprint::Everything,
            query: None,
            timeout: FIRST_READ_TIME_MAX,
        };
        local.request(Waiter::Internal, first);
        Self {
            local,
            tasks: None,
            out,
            recovered_bytes: 0,
            checkpoint_bytes: options.checkpoint_bytes,
            reported: GroupCondition::default(),
            requests,
            request_buffer: Vec::new(),
            changed: true,
        }
    }

    /// Handles this group's pending requests. Returns whether there were any.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, nodes: &ConnectedNodes) -> bool {
        let mut has_requests = self.tasks.as_mut().is_some_and(|tasks| tasks.poll(cx, &mut self.local));
        let mut asked = std::mem::take(&mut self.request_buffer);
        if self.requests.poll_recv_many(cx, &mut asked, REQUESTS_PER_POLL_MAX).is_ready() && !asked.is_empty() {
            has_requests = true;
            asked.drain(..).for_each(|group_request| self.handle_request(group_request, nodes));
        }
        self.request_buffer = asked;
        has_requests
    }

    fn handle_request(&mut self, group_request: GroupRequest<M>, nodes: &ConnectedNodes) {
        let local = &mut self.local;
        match group_request {
            GroupRequest::Command { body, reply, .. }
                if local.rejects_growth && self.tasks.as_ref().is_none_or(|tasks| tasks.needs_space(&body)) =>
            {
                let _ = reply.send(Err(Refused::Busy));
            }
            GroupRequest::Command { session, body, deadline, reply } => {
                let timeout = local.time_left(deadline);
                local.request(Waiter::Reply(reply), Request::Command { session, body, timeout });
            }
            GroupRequest::Token { kind: TokenRequest::Write { body, .. }, reply, .. }
                if local.rejects_growth && self.tasks.as_ref().is_none_or(|tasks| tasks.needs_space(&body)) =>
            {
                let _ = reply.send(Err(Refused::Busy.into()));
            }
            GroupRequest::Token { token, kind, deadline, reply } => {
                let wrote = kind.is_write();
                match local.build_token_request(&token, kind, local.time_left(deadline)) {
                    Ok(request) => local.request(Waiter::Token(TokenWaiter { token, wrote, reply }), request),
                    Err(refused) => drop(reply.send(Err(refused))),
                }
            }
            GroupRequest::OpenSession { session, deadline, reply } => {
                let timeout = local.time_left(deadline);
                local.request(Waiter::Reply(reply), Request::OpenSession { session, timeout });
            }
            GroupRequest::Query { consistency, body, deadline, reply } => {
                let (timeout, footprint) = (local.time_left(deadline), local.replica.machine().query_footprint(&body));
                local.request(Waiter::Reply(reply), Request::Read { consistency, footprint, query: Some(body), timeout });
            }
            GroupRequest::Read { consistency, footprint, deadline, callback } => {
                let timeout = local.time_left(deadline);
                local.request(Waiter::ReadCallback(callback), Request::Read { consistency, footprint, query: None, timeout });
            }
            GroupRequest::Change { reply, .. } if !local.dynamic => {
                let (body, stamp) = (Outcome::Refused(ChangeError::Static).to_bytes(), local.replica.stamp_now());
                let _ = reply.send(Ok(Reply { body, stamp }));
            }
            GroupRequest::Change { change, deadline, reply } => {
                let timeout = local.time_left(deadline);
                local.request(Waiter::Reply(reply), Request::Change { change, timeout });
            }
            GroupRequest::Snapshot { deadline, reply } => local.request_snapshot(deadline, reply),
            GroupRequest::Status(reply) => {
                let _ = reply.send(self.status(nodes));
            }
            GroupRequest::Defragment(reply) => local.engine_requests.push(EngineRequest::Defragment(reply)),
        }
    }

    /// Starts or stops rejecting commands that grow the state.
    pub(crate) fn set_rejects_growth(&mut self, rejects: bool) {
        self.local.rejects_growth = rejects;
        if let Some(tasks) = &self.tasks {
            tasks.set_rejects_growth(rejects);
        }
    }

    pub(crate) fn status(&mut self, nodes: &ConnectedNodes) -> GroupStatus {
        self.refresh_status(nodes);
        let local = &self.local;
        let replica = local.replica.status();
        let mut status = GroupStatus {
            group: local.id,
            configuration: replica.configuration.clone(),
            seat: replica.role.as_str(),
            change: replica.change.clone(),
            lead_waits: replica.pending_leader_transfer.clone(),
            passage: replica.epoch_change_duration,
            follows: replica.follows.map_or(0, |id| local.member_ids.public_id(id)),
            members: local.member_status(&replica, nodes),
            namespace: local.name.clone(),
            strategy: local.replica.settings().strategy.traits.name,
            role: local.cached_status.role,
            epoch: local.epoch().0,
            leader: local.cached_status.leader.map_or(0, |id| local.member_ids.public_id(id)),
            term: local.cached_status.term,
            executed: local.cached_status.executed,
            applied: local.replica.mark().frontier,
            stored: local.cached_status.stored,
            behind: local.cached_status.unapplied,
            pending: local.cached_status.pending,
            voters: local.voters().iter().map(|id| local.member_ids.public_id(id)).collect(),
            errors: local.cached_status.errors.clone(),
            node: local.member_ids.public_id(local.me()),
            failed: local.cached_status.failed,
            ..GroupStatus::default()
        };
        if let Some(tasks) = &self.tasks {
            tasks.fill_status(local.replica.machine(), &mut status);
        }
        status
    }

    /// Whether the replica needs a step.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.wake_at() <= now
    }

    /// The time at which the replica next needs a step.
    pub(crate) fn wake_at(&self) -> Time {
        if self.local.has_new_events { Time(0) } else { self.local.replica.wake_at() }
    }

    /// Steps the replica once. Its effects are left in `out`.
    pub(crate) fn step(&mut self, clock: &Clock) {
        self.out.clear();
        self.local.has_new_events = false;
        self.local.replica.step(clock.now(), clock.wall_ms(), &mut self.out);
        self.changed |= self.out.state_changed;
        // Notes about a single instance are not logged: there is one for every command.
        for (note, _) in self.out.notes.iter().filter(|(_, instance)| instance.is_none()) {
            tracing::debug!(namespace = self.local.name, "{note}");
        }
    }

    /// The group's condition, if it changed since the last call.
    pub(crate) fn take_condition(&mut self) -> Option<GroupCondition> {
        let local = &self.local;
        let (has_leader, is_drained) = (local.cached_status.leader.is_some(), local.stopping && self.is_drained());
        let condition = GroupCondition {
            has_leader,
            is_removed: local.is_removed(),
            is_released: local.replica.is_released(),
            is_drained,
            stored_at: local.cached_status.stored_at,
        };
        (std::mem::replace(&mut self.reported, condition) != condition).then_some(condition)
    }

    /// Whether no requests are pending and no leadership remains to be transferred.
    fn is_drained(&self) -> bool {
        let local = &self.local;
        let is_leader = local.replica.settings().strategy.traits.has_leader && local.cached_status.leader == Some(local.me());
        let is_sole_voter = local.voters().len() == 1;
        local.waiter_count() == 0 && (!is_leader || is_sole_voter)
    }

    /// Sends the replies of the last step to their waiters.
    pub(crate) fn send_replies(&mut self) {
        if !self.local.deferred_reads.is_empty() && !self.local.replica.is_applying() {
            for (callback, answer) in std::mem::take(&mut self.local.deferred_reads) {
                self.local.respond(Waiter::ReadCallback(callback), answer);
            }
        }
        let mut replies = std::mem::take(&mut self.out.replies);
        for (token, answer) in replies.drain(..) {
            if let Some(waiter) = self.local.waiters.take(token) {
                self.local.respond(waiter, answer);
            }
        }
        self.out.replies = replies;
    }

    /// Refreshes the cached status if it is due, and notifies the background tasks of changes.
    pub(crate) fn after_steps(&mut self, nodes: &ConnectedNodes) {
        let due = self.local.status_refreshed_at.is_none_or(|at| {
            let age = self.local.now.saturating_duration_since(at);
            age >= STATUS_INTERVAL_MAX || (age >= STATUS_INTERVAL_MIN && !self.out.notes.is_empty())
        });
        if due {
            self.refresh_status(nodes);
        }
        let changed = std::mem::take(&mut self.changed);
        if let Some(tasks) = &mut self.tasks
            && (changed || due || tasks.has_pending_work())
        {
            tasks.after_step(&mut self.local);
        }
    }

    fn refresh_status(&mut self, nodes: &ConnectedNodes) {
        let local = &mut self.local;
        local.status_refreshed_at = Some(local.now);
        let status = local.replica.status();
        let settings = local.replica.settings();
        // If the protocol is leaderless, or this replica does not track the leader, a voter acts as the leader.
        let knows_leader = settings.strategy.traits.has_leader && status.role == MemberState::Voter;
        let leader = if knows_leader { status.protocol.leader } else { acting_leader(local, nodes, status.role) };
        local.cached_status.role = status.protocol.role;
        local.cached_status.leader = leader;
        local.cached_status.term = local.replica.term();
        local.cached_status.executed = status.executed.count();
        local.cached_status.stored = status.stored.count();
        local.cached_status.stored_at = (status.stored.epoch.0, status.stored.count());
        local.cached_status.unapplied = status.unexecuted as u64 + status.protocol.undecided;
        local.cached_status.pending = (status.pending_commands + status.batches_in_flight) as u64;
        if status.role == MemberState::Voter && local.cached_status.logged_leader != leader {
            log_leader(local, nodes);
            local.cached_status.logged_leader = leader;
        }
        if local.cached_status.logged_transfer_delay != status.pending_leader_transfer {
            status.pending_leader_transfer.iter().for_each(|reason| tracing::info!(namespace = local.name, "{reason}"));
            local.cached_status.logged_transfer_delay = status.pending_leader_transfer;
        }
    }
}

/// Logs the new leader, or that writes are blocked.
fn log_leader<M: StateMachine>(local: &LocalReplica<M>, nodes: &ConnectedNodes) {
    let settings = local.replica.settings();
    let (namespace, term) = (&local.name, local.cached_status.term);
    let name =
        |id: ReplicaId| settings.configuration.members.iter().find(|member| member.id == id).map_or("?", |member| member.name.as_str());
    match (local.cached_status.leader, local.cached_status.logged_leader) {
        (Some(leader), _) if settings.strategy.traits.has_leader => {
            tracing::info!(namespace, term, leader = name(leader), "elected a leader")
        }
        (Some(_), None) => tracing::info!(namespace, "connected to a quorum: commands are committed"),
        (Some(acting), Some(_)) => tracing::debug!(namespace, first = name(acting), "the acting leader changed"),
        (None, _) => {
            let voters = settings.config.voters();
            let reachable = local.member_ids.connected_replicas(nodes).with(settings.config.me).intersection(voters);
            let unreachable = voters.minus(reachable).iter().map(name).collect::<Vec<_>>().join(" ");
            if settings.config.quorums.is_quorum(concur_core::Phase::Accept, reachable) {
                tracing::warn!(namespace, unreachable, "lost the leader: writes wait for an election");
            } else {
                tracing::warn!(namespace, unreachable, "lost the quorum: writes wait until enough voters are reachable");
            }
        }
    }
}

/// Returns the acting leader of a leaderless group: the first reachable voter, provided that a quorum is reachable.
fn acting_leader<M: StateMachine>(local: &LocalReplica<M>, nodes: &ConnectedNodes, role: MemberState) -> Option<ReplicaId> {
    let config = &local.replica.settings().config;
    let reachable = local.member_ids.connected_replicas(nodes).with(config.me).intersection(config.voters());
    // A hung member keeps its connections open, so prefer responsive ones.
    let responsive = Some(reachable.minus(local.replica.unresponsive())).filter(|responsive| !responsive.is_empty()).unwrap_or(reachable);
    let first = local.replica.settings().configuration.first.filter(|&first| responsive.contains(first));
    let has_quorum = config.quorums.is_quorum(concur_core::Phase::Accept, reachable) && role != MemberState::Joining;
    // A learner reaches the voters through any one of them.
    let is_available = has_quorum || (role == MemberState::Observer && !reachable.is_empty());
    is_available.then(|| first.or_else(|| responsive.iter().next()))?
}
