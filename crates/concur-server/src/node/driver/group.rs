//! One group on this node: its replica, the requests that wait for it, and its background tasks.

use super::clock::{Clock, Nodes};
use super::numbers::Numbers;
use crate::Identity;
use crate::handle::token::{TOKEN_LEVEL, TokenWaiter};
use crate::handle::{Answer, Ask, DefragmentError, GroupStatus, Kept, Look, MemberStatus, TokenRefused, Tokened};
use crate::node::options::GroupOptions;
use crate::node::peers::Attributes;
use bytes::Bytes;
use concur_core::{Epoch, Footprint, Freshness, GroupId, Position, ReadToken, ReplicaId, ReplicaSet, StateMachine, Time, Wire};
use concur_peers::{ChangeError, Configuration, Outcome};
use concur_replica::{Consistency, Event, Output, Refused, Replica, Reply, Request, Token};
use std::collections::BTreeMap;
use std::task::Context;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// Requests taken from a queue at once.
const ASKS_MAX: usize = 4096;
/// The shortest and the longest interval between two polls of the replica's status.
const FACTS_AFTER: Duration = Duration::from_millis(2);
const FACTS_WITHIN: Duration = Duration::from_millis(50);

/// How long a replica may catch up before another read has to ask it.
const FIRST_READ_TIME_MAX: Duration = Duration::from_secs(3600);

/// Who waits for an answer.
pub(crate) enum Waiter<M> {
    /// Nobody: the node asked by itself.
    Nobody,
    /// A caller of the handle.
    Reply(oneshot::Sender<Answer>),
    /// A caller whose token goes on with the answer.
    Token(TokenWaiter),
    /// A caller that reads the state in memory.
    Look(Look<M>),
    /// A caller that reads the state from the engine.
    Kept(oneshot::Sender<Kept>),
}

/// A request to the engine.
pub(crate) enum Wanted {
    /// Store everything applied so far. The flag says whether that includes every acknowledged write.
    Kept(oneshot::Sender<Kept>, bool),
    /// Store everything applied so far, and open a view with this id for a peer's snapshot.
    View(u64),
    /// Give unused space back.
    Compacted(oneshot::Sender<Result<(), DefragmentError>>),
}

/// Who waits, by token.
pub(crate) struct Waiters<M> {
    slots: Vec<Option<Waiter<M>>>,
    free: Vec<usize>,
}

impl<M> Waiters<M> {
    fn keep(&mut self, waiter: Waiter<M>) -> Token {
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

/// The leadership as of the last poll.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    pub(crate) role: &'static str,
    /// The leader, or the voter that stands in for one.
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) term: u64,
    pub(crate) executed: u64,
    pub(crate) stored: u64,
    /// The epoch of what is stored, and how much of it.
    pub(crate) stored_at: (u64, u64),
    pub(crate) behind: u64,
    pub(crate) pending: u64,
    pub(crate) failed: u64,
    pub(crate) errors: Vec<String>,
    /// The leader that was last named in a log line.
    logged_leader: Option<ReplicaId>,
    /// The last logged reason why a preferred leader waits.
    logged_waits: Option<String>,
}

/// What the node as a whole goes by.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    /// The group knows who proposes.
    pub(crate) led: bool,
    /// Its configuration does not list this node.
    pub(crate) removed: bool,
    /// It was removed, and the remaining voters no longer need it.
    pub(crate) released: bool,
    /// It was told to leave, and has nothing left to do.
    pub(crate) settled: bool,
    /// The epoch of what is stored, and how much of it.
    pub(crate) stored_at: (u64, u64),
}

/// A replica, and the requests that wait for it.
pub(crate) struct LocalReplica<M> {
    pub(crate) id: GroupId,
    pub(crate) name: String,
    pub(crate) replica: Replica<M>,
    /// Which node a number belongs to, and the other way round; numbers of members that left stay until they are given again.
    pub(crate) numbers: Numbers,
    /// What the members have said of themselves, by node.
    pub(crate) attributes: BTreeMap<u64, Attributes>,
    /// Whether members and strategy may change.
    pub(crate) dynamic: bool,
    pub(crate) facts: Facts,
    pub(crate) now: Instant,
    /// Whether commands that take space are refused.
    pub(crate) full: bool,
    pub(crate) stopping: bool,
    /// The disk is an old copy. A replica that is a quorum by itself would go on deciding, so only reads that promise nothing reach it.
    pub(crate) old_copy: bool,
    /// Requests that the driver must pass to the engine.
    pub(crate) wanted: Vec<Wanted>,
    waiters: Waiters<M>,
    /// Reads that must wait until a partly applied command is complete.
    deferred_reads: Vec<(Look<M>, Answer)>,
    /// Something was offered since the last step.
    offered: bool,
    facts_at: Option<Instant>,
}

/// The background tasks of a group: what its state machine needs beside the replica.
pub(crate) trait GroupTasks<M: StateMachine> {
    /// Takes pending requests; returns whether there were any.
    fn poll(&mut self, cx: &mut Context<'_>, local: &mut LocalReplica<M>) -> bool;
    /// The state or the known leader changed.
    fn stepped(&mut self, local: &mut LocalReplica<M>);
    /// Time passed: about ten times a second.
    fn tick(&mut self, local: &mut LocalReplica<M>, wall_ms: u64);
    /// Whether [`GroupTasks::stepped`] has more to do at once.
    fn is_unfinished(&self) -> bool;
    /// Adds what the tasks know to the group's status.
    fn describe(&self, machine: &M, status: &mut GroupStatus);
    /// Whether a command may make the state larger. On a full disk only such are refused.
    fn takes_space(&self, command: &Bytes) -> bool;
    /// Starts or stops refusing commands that make the state larger.
    fn refuses_growth(&self, refuses: bool);
    /// The node stops.
    fn close(&mut self);
}

/// A group on this node.
pub(crate) struct Group<M: StateMachine> {
    pub(crate) local: LocalReplica<M>,
    pub(crate) tasks: Option<Box<dyn GroupTasks<M>>>,
    pub(crate) out: Output,
    /// Bytes of the records that the replica started with, and how many are enough for a checkpoint.
    pub(crate) recovered_bytes: u64,
    pub(crate) checkpoint_bytes: u64,
    /// The condition that the host knows.
    reported: Condition,
    asks: mpsc::Receiver<Ask<M>>,
    asked: Vec<Ask<M>>,
    changed: bool,
}

impl<M: StateMachine> LocalReplica<M> {
    /// Offers something to the replica for the next step.
    pub(crate) fn offer(&mut self, event: Event) {
        self.offered = true;
        self.replica.offer(event);
    }

    /// Offers an event that comes from a node, if that has a number in this group.
    pub(crate) fn offer_from(&mut self, node: u64, event: impl FnOnce(ReplicaId) -> Event) {
        if let Some(id) = self.numbers.id(node) {
            self.offer(event(id));
        }
    }

    /// Takes in the numbers of a configuration that a peer knows, unless the replica has come as far.
    pub(crate) fn hear_of(&mut self, configuration: &Configuration) {
        if configuration.epoch > self.epoch() {
            self.numbers.learn(configuration);
        }
    }

    /// Asks the replica on behalf of `waiter`.
    pub(crate) fn request(&mut self, waiter: Waiter<M>, request: Request) {
        if self.old_copy && !matches!(request, Request::Read { consistency: Consistency::Eventual, .. }) {
            return self.answer(waiter, Err(Refused::Stopping));
        }
        let token = self.waiters.keep(waiter);
        self.offer(Event::Request { token, request });
    }

    fn answer(&mut self, waiter: Waiter<M>, answer: Answer) {
        self.facts.failed += u64::from(answer.is_err());
        match waiter {
            Waiter::Nobody => {}
            Waiter::Reply(reply) => drop(reply.send(answer)),
            Waiter::Token(waiter) => waiter.answer(answer, self.position()),
            Waiter::Kept(reply) => self.wanted.push(Wanted::Kept(reply, answer.is_ok())),
            Waiter::Look(run) if answer.is_ok() && self.replica.is_applying() => self.deferred_reads.push((run, answer)),
            Waiter::Look(run) => run(answer.map(|reply| (self.replica.machine(), reply.stamp))),
        }
    }

    /// Proposes a command that nobody waits for.
    pub(crate) fn propose(&mut self, body: Bytes) {
        let timeout = Duration::from_secs(5);
        self.request(Waiter::Nobody, Request::Command { session: None, body, timeout });
    }

    /// Has the engine store everything that is applied, after a read barrier if one completes in time.
    pub(crate) fn keep(&mut self, deadline: Instant, reply: oneshot::Sender<Kept>) {
        let timeout = self.left(deadline);
        let everything = Request::Read { consistency: Consistency::Strong, footprint: Footprint::Everything, query: None, timeout };
        self.request(Waiter::Kept(reply), everything);
    }

    /// How long a caller still waits.
    pub(crate) fn left(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.now)
    }

    /// How many requests wait for an answer.
    pub(crate) fn waiting(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn me(&self) -> ReplicaId {
        self.replica.settings().config.me
    }

    /// Whether no configuration that this node knows lists it.
    pub(crate) fn is_removed(&self) -> bool {
        self.replica.settings().configuration.member(self.me()).is_none()
    }

    /// The ids of the cluster and of this member, as clients see them.
    pub(crate) fn identity(&self) -> Identity {
        Identity { cluster: self.numbers.shown_cluster, member: self.numbers.shown(self.me()) }
    }

    pub(crate) fn voters(&self) -> ReplicaSet {
        self.replica.settings().config.voters()
    }

    /// All members, as this node sees them.
    fn member_status(&self, replica: &concur_replica::Status, nodes: &Nodes) -> Vec<MemberStatus> {
        let free = |name: &&String| replica.configuration.named(name).is_none();
        let status = |member: &concur_peers::Member| {
            let node = self.numbers.node(member.id);
            let peer = replica.peers.iter().find(|(id, _)| *id == member.id).map(|(_, peer)| peer);
            let mine = member.id == self.me();
            let attributes = self.attributes.get(&node).filter(|attributes| attributes.describe(member));
            MemberStatus {
                member: member.clone(),
                node: self.numbers.shown(member.id),
                heard: mine || nodes.connected.contains(&node),
                epoch: if mine { self.epoch().0 } else { peer.map_or(0, |peer| peer.executed.epoch.0) },
                lag: if mine { Some(0) } else { peer.and_then(|peer| peer.lag) },
                client_urls: attributes.map(|attributes| attributes.client_urls.clone()).unwrap_or_default(),
                started_as: attributes.map(|attributes| &attributes.name).filter(free).cloned().unwrap_or_default(),
            }
        };
        replica.configuration.members.iter().map(status).collect()
    }

    fn epoch(&self) -> Epoch {
        self.replica.settings().config.epoch
    }

    /// What is applied here, as tokens name it; `None` while not every member knows histories.
    fn position(&self) -> Option<Position> {
        let configuration = &self.replica.settings().configuration;
        let (cluster, group, history) = (self.numbers.shown_cluster, self.id, configuration.history);
        (configuration.level >= TOKEN_LEVEL).then(|| Position { cluster, group, history, applied: self.replica.mark().frontier })
    }

    /// The request to the replica whose answer includes everything that a token names.
    fn tokened(&self, token: &ReadToken, what: Tokened, timeout: Duration) -> Result<Request, TokenRefused> {
        let configuration = &self.replica.settings().configuration;
        let (cluster, history) = (self.numbers.shown_cluster, configuration.history);
        let consistency = |level: Freshness| match configuration.level {
            0..TOKEN_LEVEL if level.uses_token() => Err(TokenRefused::TooEarly),
            _ => Ok(token.consistency(level, cluster, self.id, history)?),
        };
        Ok(match what {
            Tokened::Read { level, body } => {
                let consistency = consistency(level)?;
                let footprint = self.replica.machine().query_footprint(&body);
                Request::Read { consistency, footprint, query: Some(body), timeout }
            }
            Tokened::Wait { level } => {
                let consistency = consistency(level)?;
                Request::Read { consistency, footprint: Footprint::Everything, query: None, timeout }
            }
            Tokened::Covered { .. } => {
                Request::Read { consistency: Consistency::Eventual, footprint: Footprint::Everything, query: None, timeout }
            }
            Tokened::Write { session, body } => {
                let after = token.asks(Freshness::Causal, cluster, self.id, history)?;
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
        asks: mpsc::Receiver<Ask<M>>,
    ) -> Self {
        let mut local = LocalReplica {
            id: options.id,
            name: options.name.clone(),
            numbers: Numbers::new(cluster, &replica.settings().configuration),
            attributes: BTreeMap::new(),
            deferred_reads: Vec::new(),
            dynamic,
            replica,
            facts: Facts::default(),
            now: Instant::now(),
            full: false,
            stopping: false,
            old_copy: false,
            wanted: Vec::new(),
            waiters: Waiters { slots: Vec::new(), free: Vec::new() },
            offered: true,
            facts_at: None,
        };
        // A replica that starts looks for a quorum as soon as somebody reads: that need not be a client.
        let first = Request::Read {
            consistency: Consistency::Eventual,
            footprint: Footprint::Everything,
            query: None,
            timeout: FIRST_READ_TIME_MAX,
        };
        local.request(Waiter::Nobody, first);
        Self {
            local,
            tasks: None,
            out,
            recovered_bytes: 0,
            checkpoint_bytes: options.checkpoint_bytes,
            reported: Condition::default(),
            asks,
            asked: Vec::new(),
            changed: true,
        }
    }

    /// Takes this group's pending requests; returns whether there were any.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, nodes: &Nodes) -> bool {
        let mut any = self.tasks.as_mut().is_some_and(|tasks| tasks.poll(cx, &mut self.local));
        let mut asked = std::mem::take(&mut self.asked);
        if self.asks.poll_recv_many(cx, &mut asked, ASKS_MAX).is_ready() && !asked.is_empty() {
            any = true;
            asked.drain(..).for_each(|ask| self.ask(ask, nodes));
        }
        self.asked = asked;
        any
    }

    fn ask(&mut self, ask: Ask<M>, nodes: &Nodes) {
        let local = &mut self.local;
        match ask {
            Ask::Command { body, reply, .. } if local.full && self.tasks.as_ref().is_none_or(|tasks| tasks.takes_space(&body)) => {
                let _ = reply.send(Err(Refused::Busy));
            }
            Ask::Command { session, body, deadline, reply } => {
                let timeout = local.left(deadline);
                local.request(Waiter::Reply(reply), Request::Command { session, body, timeout });
            }
            Ask::Token { what: Tokened::Write { body, .. }, reply, .. }
                if local.full && self.tasks.as_ref().is_none_or(|tasks| tasks.takes_space(&body)) =>
            {
                let _ = reply.send(Err(Refused::Busy.into()));
            }
            Ask::Token { token, what, deadline, reply } => {
                let wrote = what.wrote();
                match local.tokened(&token, what, local.left(deadline)) {
                    Ok(request) => local.request(Waiter::Token(TokenWaiter { token, wrote, reply }), request),
                    Err(refused) => drop(reply.send(Err(refused))),
                }
            }
            Ask::Open { session, deadline, reply } => {
                let timeout = local.left(deadline);
                local.request(Waiter::Reply(reply), Request::OpenSession { session, timeout });
            }
            Ask::Query { consistency, body, deadline, reply } => {
                let (timeout, footprint) = (local.left(deadline), local.replica.machine().query_footprint(&body));
                local.request(Waiter::Reply(reply), Request::Read { consistency, footprint, query: Some(body), timeout });
            }
            Ask::Look { consistency, footprint, deadline, run } => {
                let timeout = local.left(deadline);
                local.request(Waiter::Look(run), Request::Read { consistency, footprint, query: None, timeout });
            }
            Ask::Change { reply, .. } if !local.dynamic => {
                let (body, stamp) = (Outcome::Refused(ChangeError::Static).to_bytes(), local.replica.stamp_now());
                let _ = reply.send(Ok(Reply { body, stamp }));
            }
            Ask::Change { change, deadline, reply } => {
                let timeout = local.left(deadline);
                local.request(Waiter::Reply(reply), Request::Change { change, timeout });
            }
            Ask::Kept { deadline, reply } => local.keep(deadline, reply),
            Ask::Status(reply) => {
                let _ = reply.send(self.status(nodes));
            }
            Ask::Defragment(reply) => local.wanted.push(Wanted::Compacted(reply)),
        }
    }

    /// Starts or stops refusing commands that make the state larger.
    pub(crate) fn refuse_growth(&mut self, refuses: bool) {
        self.local.full = refuses;
        if let Some(tasks) = &self.tasks {
            tasks.refuses_growth(refuses);
        }
    }

    pub(crate) fn status(&mut self, nodes: &Nodes) -> GroupStatus {
        self.look_at_facts(nodes);
        let local = &self.local;
        let replica = local.replica.status();
        let mut status = GroupStatus {
            group: local.id,
            configuration: replica.configuration.clone(),
            seat: replica.role,
            change: replica.change.clone(),
            lead_waits: replica.lead_waits.clone(),
            passage: replica.passage,
            follows: replica.follows.map_or(0, |id| local.numbers.shown(id)),
            members: local.member_status(&replica, nodes),
            namespace: local.name.clone(),
            strategy: local.replica.settings().strategy.traits.name,
            role: local.facts.role,
            epoch: local.epoch().0,
            leader: local.facts.leader.map_or(0, |id| local.numbers.shown(id)),
            term: local.facts.term,
            executed: local.facts.executed,
            applied: local.replica.mark().frontier,
            stored: local.facts.stored,
            behind: local.facts.behind,
            pending: local.facts.pending,
            voters: local.voters().iter().map(|id| local.numbers.shown(id)).collect(),
            errors: local.facts.errors.clone(),
            node: local.numbers.shown(local.me()),
            failed: local.facts.failed,
            ..GroupStatus::default()
        };
        if let Some(tasks) = &self.tasks {
            tasks.describe(local.replica.machine(), &mut status);
        }
        status
    }

    /// Whether a step has something to do.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.wake_at() <= now
    }

    /// From when on it has.
    pub(crate) fn wake_at(&self) -> Time {
        if self.local.offered { Time(0) } else { self.local.replica.wake_at() }
    }

    /// One step of the replica. What it wants done is in `out`.
    pub(crate) fn step(&mut self, clock: &Clock) {
        self.out.clear();
        self.local.offered = false;
        self.local.replica.step(clock.now(), clock.wall_ms(), &mut self.out);
        self.changed |= self.out.changed;
        // Notes about a single instance are not logged: there is one for every command.
        for (note, _) in self.out.notes.iter().filter(|(_, instance)| instance.is_none()) {
            tracing::debug!(namespace = self.local.name, "{note}");
        }
    }

    /// The group's condition, if it changed since the last call.
    pub(crate) fn take_condition(&mut self) -> Option<Condition> {
        let local = &self.local;
        let (led, settled) = (local.facts.leader.is_some(), local.stopping && self.is_settled());
        let condition = Condition {
            led,
            removed: local.is_removed(),
            released: local.replica.is_released(),
            settled,
            stored_at: local.facts.stored_at,
        };
        (std::mem::replace(&mut self.reported, condition) != condition).then_some(condition)
    }

    /// Whether nobody waits here, and nothing is left that only this replica can do.
    fn is_settled(&self) -> bool {
        let local = &self.local;
        let leads = local.replica.settings().strategy.traits.has_leader && local.facts.leader == Some(local.me());
        let alone = local.voters().len() == 1;
        local.waiting() == 0 && (!leads || alone)
    }

    /// Hands the replies of the last step to those who wait.
    pub(crate) fn answer(&mut self) {
        if !self.local.deferred_reads.is_empty() && !self.local.replica.is_applying() {
            for (run, answer) in std::mem::take(&mut self.local.deferred_reads) {
                self.local.answer(Waiter::Look(run), answer);
            }
        }
        let mut replies = std::mem::take(&mut self.out.replies);
        for (token, answer) in replies.drain(..) {
            if let Some(waiter) = self.local.waiters.take(token) {
                self.local.answer(waiter, answer);
            }
        }
        self.out.replies = replies;
    }

    /// Lets the background tasks know of what the steps changed.
    pub(crate) fn after(&mut self, nodes: &Nodes) {
        let due = self.local.facts_at.is_none_or(|at| {
            let age = self.local.now.saturating_duration_since(at);
            age >= FACTS_WITHIN || (age >= FACTS_AFTER && !self.out.notes.is_empty())
        });
        if due {
            self.look_at_facts(nodes);
        }
        let changed = std::mem::take(&mut self.changed);
        if let Some(tasks) = &mut self.tasks
            && (changed || due || tasks.is_unfinished())
        {
            tasks.stepped(&mut self.local);
        }
    }

    fn look_at_facts(&mut self, nodes: &Nodes) {
        let local = &mut self.local;
        local.facts_at = Some(local.now);
        let status = local.replica.status();
        let settings = local.replica.settings();
        // Where the protocol has no leader, or it is unknown who leads, a voter stands in for one.
        let knows_leader = settings.strategy.traits.has_leader && status.role == "voter";
        let leader = if knows_leader { status.protocol.leader } else { stand_in(local, nodes, status.role) };
        local.facts.role = status.protocol.role;
        local.facts.leader = leader;
        local.facts.term = local.replica.term();
        local.facts.executed = status.executed.count();
        local.facts.stored = status.stored.count();
        local.facts.stored_at = (status.stored.epoch.0, status.stored.count());
        local.facts.behind = status.unexecuted as u64 + status.protocol.undecided;
        local.facts.pending = (status.pending_commands + status.batches_in_flight) as u64;
        if status.role == "voter" && local.facts.logged_leader != leader {
            log_leader(local, nodes);
            local.facts.logged_leader = leader;
        }
        if local.facts.logged_waits != status.lead_waits {
            status.lead_waits.iter().for_each(|waits| tracing::info!(namespace = local.name, "{waits}"));
            local.facts.logged_waits = status.lead_waits;
        }
    }
}

/// Logs that the group commits commands, and under which leader, or that commands wait.
fn log_leader<M: StateMachine>(local: &LocalReplica<M>, nodes: &Nodes) {
    let settings = local.replica.settings();
    let (namespace, term) = (&local.name, local.facts.term);
    let name =
        |id: ReplicaId| settings.configuration.members.iter().find(|member| member.id == id).map_or("?", |member| member.name.as_str());
    match (local.facts.leader, local.facts.logged_leader) {
        (Some(leader), _) if settings.strategy.traits.has_leader => {
            tracing::info!(namespace, term, leader = name(leader), "elected a leader")
        }
        (Some(_), None) => tracing::info!(namespace, "connected to a quorum: commands are committed"),
        (Some(stands), Some(_)) => tracing::debug!(namespace, first = name(stands), "another member stands for a leader"),
        (None, _) => {
            let voters = settings.config.voters();
            let reached = local.numbers.among(nodes).with(settings.config.me).intersection(voters);
            let unreachable = voters.minus(reached).iter().map(name).collect::<Vec<_>>().join(" ");
            if settings.config.quorums.is_quorum(concur_core::Phase::Accept, reached) {
                tracing::warn!(namespace, unreachable, "lost the leader: writes wait for an election");
            } else {
                tracing::warn!(namespace, unreachable, "lost the quorum: writes wait until enough voters are reachable");
            }
        }
    }
}

/// Where nobody leads, the first voter that can be reached stands for a leader, if a quorum can.
fn stand_in<M: StateMachine>(local: &LocalReplica<M>, nodes: &Nodes, role: &str) -> Option<ReplicaId> {
    let config = &local.replica.settings().config;
    let reached = local.numbers.among(nodes).with(config.me).intersection(config.voters());
    // A member that hangs keeps its connections open.
    let responsive = Some(reached.minus(local.replica.unresponsive())).filter(|responsive| !responsive.is_empty()).unwrap_or(reached);
    let first = local.replica.settings().configuration.first.filter(|&first| responsive.contains(first));
    let enough = config.quorums.is_quorum(concur_core::Phase::Accept, reached) && role != "joining";
    // A learner reaches the voters through any one of them.
    let found = enough || (role == "observer" && !reached.is_empty());
    found.then(|| first.or_else(|| responsive.iter().next()))?
}
