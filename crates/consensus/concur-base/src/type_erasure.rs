//! Type erasure: one byte-oriented interface for every protocol.
//!
//! [`Strategy::of`] turns a [`Protocol`] into a registry entry. Behind it, [`ErasedProtocol`] encodes outgoing messages and records,
//! decodes incoming ones, and manages the protocol's timers. The replica is therefore written once, against `dyn AnyProtocol`. Each record
//! starts with the epoch in which it was written, and recovery skips the obsolete records of earlier epochs.

use crate::{
    BatchId, Boot, BootCount, Config, Context, Corrupt, DetailedInspection, Effect, Epoch, Footprint, Frontier, GroupId, Health, Input,
    Inspection, Instance, LatencyFormula, LinkDelays, Mark, Phase, Pieces, ProposalRouting, Protocol, QuorumRule, QuorumSystem, ReadId,
    Reader, Refusal, ReplicaId, ReplicaSet, Rng, Run, Shortcuts, Tail, Ticket, Time, Traits, Urgent, Value, Wire,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A registry entry: everything needed to run a protocol by name.
#[derive(Clone, Copy)]
pub struct Strategy {
    /// The protocol's description and guarantees.
    pub traits: &'static Traits,
    /// Builds the protocol's default quorum system for a set of voters.
    pub quorums: fn(ReplicaSet) -> QuorumSystem,
    /// Whether any two prepare quorums must intersect; see [`Protocol::PREPARES_MEET`].
    pub prepares_meet: bool,
    /// Starts the protocol at one replica.
    pub recover: RecoverFn,
    /// Formats an encoded message for display.
    pub describe: fn(&Bytes) -> String,
}

/// A function that starts a protocol at one replica and appends its initial effects.
pub type RecoverFn = fn(AnyBoot, StartContext, &mut Vec<AnyEffect>) -> Result<Box<dyn AnyProtocol>, Corrupt>;

impl std::fmt::Debug for Strategy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Strategy({})", self.traits.name)
    }
}

impl Strategy {
    /// The registry entry of `P`.
    pub const fn of<P: Protocol>() -> Self {
        Self { traits: &P::TRAITS, quorums: P::quorums, prepares_meet: P::PREPARES_MEET, recover: recover::<P>, describe: describe::<P> }
    }

    /// The name of the protocol, which its variant with direct votes shares.
    pub fn protocol_name(&self) -> &'static str {
        self.traits.name.strip_suffix("-direct").unwrap_or(self.traits.name)
    }

    /// Whether this is the variant of its protocol in which a follower counts the votes for its own writes. Its name ends in `-direct`.
    pub fn has_direct_votes(&self) -> bool {
        self.protocol_name() != self.traits.name
    }

    /// Whether the protocol defines its own quorums for these voters, instead of majorities that the user may replace.
    pub fn has_own_quorums(&self, voters: ReplicaSet) -> bool {
        (self.quorums)(voters).rule != QuorumRule::Majority
    }

    /// See [`Protocol::latency_formula`]. The call takes microseconds, so keep its result if you evaluate many systems.
    pub fn latency_formula(&self) -> Option<LatencyFormula> {
        // Other crates build a `Strategy` with a literal, so it cannot gain a field. A new voter, whose effects are dropped, answers instead.
        let config = Config {
            group: GroupId(0),
            epoch: Epoch(0),
            me: ReplicaId(0),
            quorums: (self.quorums)(ReplicaSet::first(3)),
            heartbeat: Duration::from_millis(100),
            election: Duration::from_secs(1),
            window_max: 64,
            message_bytes_max: 1 << 20,
            retained_bytes_max: 1 << 20,
        };
        let boot = AnyBoot { records: Vec::new(), mark: Mark::start(Epoch(0)), first: None, fresh: true, boot: BootCount(1) };
        let start = StartContext { now: Time(0), rng: Rng::new(0), config: Arc::new(config) };
        (self.recover)(boot, start, &mut Vec::new()).ok()?.latency_formula()
    }
}

/// The environment in which a protocol starts: time, randomness and configuration.
#[derive(Debug)]
pub struct StartContext {
    /// The current time.
    pub now: Time,
    /// This replica's random number generator.
    pub rng: Rng,
    /// The group's configuration.
    pub config: Arc<Config>,
}

/// [`Boot`], with encoded records.
#[derive(Debug, Clone)]
pub struct AnyBoot {
    /// The records from the last checkpoint on.
    pub records: Vec<Bytes>,
    /// The applied position of this replica's durable state.
    pub mark: Mark<Bytes>,
    /// The first leader of the epoch.
    pub first: Option<ReplicaId>,
    /// Whether this run of the process entered the epoch.
    pub fresh: bool,
    /// The boot count of this process.
    pub boot: BootCount,
}

/// [`Input`], encoded. Timers are managed behind this interface: [`AnyInput::Tick`] fires those that are due.
#[derive(Debug, Clone)]
pub enum AnyInput {
    /// Propose this value.
    Submit(Value),
    /// A message arrived.
    Receive {
        /// The sender.
        from: ReplicaId,
        /// The encoded message.
        message: Bytes,
    },
    /// Time has passed.
    Tick,
    /// Execution is blocked on the decision of this instance.
    Wanted(Instance),
    /// Find a frontier for reads with this footprint.
    Read {
        /// The id to use in the response.
        id: ReadId,
        /// The keys that the reads touch.
        footprint: Footprint,
    },
    /// A snapshot was installed.
    Installed(Mark<Bytes>),
    /// The protocol may truncate the decisions up to this frontier.
    Floor(Frontier),
    /// The connection to a peer changed.
    Peer(ReplicaId, Health),
    /// The node is about to stop.
    Leave,
}

/// [`Effect`], encoded, without timers.
#[derive(Debug, Clone, PartialEq)]
pub enum AnyEffect {
    /// Persist this record.
    Persist(Bytes),
    /// Send once `after` is durable.
    Send {
        /// The receivers.
        to: ReplicaSet,
        /// The encoded message.
        message: Bytes,
        /// Whether it travels in the urgent lane.
        urgent: bool,
        /// The last record that must be durable first.
        after: Ticket,
    },
    /// Send to a quorum once `after` is durable. The group's fan-out policy selects the receivers.
    Solicit {
        /// The phase that the quorum is for.
        phase: Phase,
        /// The number of earlier attempts.
        attempt: u32,
        /// The encoded message.
        message: Bytes,
        /// Whether it travels in the urgent lane.
        urgent: bool,
        /// The last record that must be durable first.
        after: Ticket,
    },
    /// These instances are decided.
    Decide {
        /// The instances.
        run: Run,
        /// The decided value.
        value: Value,
        /// The order, encoded.
        order: Bytes,
        /// For a graph, its dependencies: one number per lane.
        dependencies: Option<Vec<u64>>,
    },
    /// The reads under `id` may be served once `frontier` is applied.
    ReadAt {
        /// The id of the [`AnyInput::Read`].
        id: ReadId,
        /// The frontier to apply first.
        frontier: Frontier,
    },
    /// The protocol rejects a proposal.
    Refuse {
        /// The batch or reconfiguration entry.
        id: BatchId,
        /// The reason.
        reason: Refusal,
    },
    /// The protocol rejects a round of reads.
    RefuseRead {
        /// The id of the [`AnyInput::Read`].
        id: ReadId,
        /// The reason.
        reason: Refusal,
    },
    /// Install a snapshot from a peer.
    Fetch {
        /// The peer to fetch from.
        from: ReplicaId,
        /// The frontier that the snapshot must cover.
        frontier: Frontier,
    },
    /// The protocol made one of its named transitions.
    Note {
        /// The transition.
        name: &'static str,
        /// The instance at which it happened, if there is one.
        instance: Option<Instance>,
    },
    /// The protocol dropped a message or record that it could not decode.
    Dropped {
        /// The reason.
        why: &'static str,
    },
}

/// An [`AnyEffect`] whose record or message is in [`Pieces`].
#[derive(Debug, Clone, PartialEq)]
pub struct SplitEffect {
    /// The effect, with the first piece of its record or message.
    pub effect: AnyEffect,
    /// The other pieces.
    pub tail: Tail,
}

impl SplitEffect {
    /// The effect with its whole record or message.
    pub fn join(self) -> AnyEffect {
        let Self { mut effect, tail } = self;
        if let AnyEffect::Persist(bytes) | AnyEffect::Send { message: bytes, .. } | AnyEffect::Solicit { message: bytes, .. } = &mut effect
        {
            *bytes = Pieces { head: std::mem::take(bytes), tail }.into_bytes();
        }
        effect
    }
}

impl From<AnyEffect> for SplitEffect {
    #[inline]
    fn from(effect: AnyEffect) -> Self {
        Self { effect, tail: Tail::default() }
    }
}

/// An iterator that encodes records lazily.
pub type Records = Box<dyn Iterator<Item = Bytes>>;

/// A type-erased protocol.
pub trait AnyProtocol {
    /// Handles one input and appends the effects.
    fn step(&mut self, now: Time, input: AnyInput, out: &mut Vec<AnyEffect>);
    /// Like [`step`](Self::step), but records and messages share their large payloads.
    fn step_in_pieces(&mut self, now: Time, input: AnyInput, out: &mut Vec<SplitEffect>) {
        let mut effects = Vec::new();
        self.step(now, input, &mut effects);
        out.extend(effects.into_iter().map(SplitEffect::from));
    }
    /// The deadline for the next [`AnyInput::Tick`].
    fn wake_at(&self) -> Option<Time>;
    /// The records that recovery still needs.
    fn checkpoint(&self) -> Vec<Bytes>;
    /// Like [`checkpoint`](Self::checkpoint), but encodes the records lazily.
    fn checkpoint_lazily(&self) -> Records {
        Box::new(self.checkpoint().into_iter())
    }
    /// Like [`checkpoint_lazily`](Self::checkpoint_lazily), but the records share their large payloads.
    fn checkpoint_in_pieces(&self) -> Box<dyn Iterator<Item = Pieces>> {
        Box::new(self.checkpoint_lazily().map(Pieces::from))
    }
    /// See [`Urgent::is_notice`].
    fn is_notice(&self, _message: &Bytes) -> bool {
        false
    }
    /// See [`Protocol::up_to_date`].
    fn up_to_date(&self) -> ReplicaSet {
        ReplicaSet::EMPTY
    }
    /// See [`Protocol::proposal_routing`].
    fn proposal_routing(&self) -> ProposalRouting {
        ProposalRouting::default()
    }
    /// See [`Protocol::latency_formula`].
    fn latency_formula(&self) -> Option<LatencyFormula> {
        None
    }
    /// See [`Protocol::force_decisions`].
    fn force_decisions(&mut self, _out: &mut Vec<AnyEffect>) {}
    /// Sets [`Context::link_delays`] for the next steps.
    fn set_link_delays(&mut self, _delays: &LinkDelays) {}
    /// Sets [`Context::shortcuts`], before the first step.
    fn set_shortcuts(&mut self, _shortcuts: Shortcuts) {}
    /// Sets [`Config::retained_bytes_max`](crate::Config::retained_bytes_max) for the next steps, and returns whether that has lowered it.
    fn set_retained_bytes_max(&mut self, _bytes_max: usize) -> bool {
        false
    }
    /// Sets [`Config::quorums`](crate::Config::quorums) for the next steps. That is safe only if every quorum that any member of the
    /// epoch counts, before or after, intersects every other.
    fn set_quorums(&mut self, _quorums: crate::QuorumSystem) {}
    /// The protocol's state, for status output and tests.
    fn inspect(&self) -> Inspection;
    /// See [`Protocol::inspect_in_detail`].
    fn inspect_in_detail(&self) -> DetailedInspection {
        DetailedInspection::default()
    }
    /// The ticket of the last persisted record.
    fn persisted(&self) -> Ticket;
}

struct ErasedProtocol<P: Protocol> {
    protocol: P,
    context: Context<P>,
    timers: Timers<P::Timer>,
    effects: Vec<Effect<P>>,
}

/// Armed timers, indexed by deadline and by name.
struct Timers<T> {
    by_deadline: BTreeSet<(Time, T)>,
    deadlines: BTreeMap<T, Deadline>,
}

#[derive(Clone, Copy)]
struct Deadline {
    /// The time that the protocol asked for.
    requested: Time,
    /// The timer's key in `by_deadline`. It is later if the timer waits for saturated links.
    scheduled: Time,
}

fn recover<P: Protocol>(boot: AnyBoot, start: StartContext, out: &mut Vec<AnyEffect>) -> Result<Box<dyn AnyProtocol>, Corrupt> {
    let mut records = Vec::with_capacity(boot.records.len());
    for record in boot.records {
        let mut reader = Reader::new(record);
        match Epoch::get(&mut reader)?.cmp(&start.config.epoch) {
            std::cmp::Ordering::Less => continue,
            std::cmp::Ordering::Equal => records.push(P::Record::get(&mut reader)?),
            std::cmp::Ordering::Greater => return Err(Corrupt::new("the log contains a record of a later epoch than the applied state")),
        }
        reader.finish()?;
    }
    let boot = Boot { records, mark: decode_mark::<P>(&boot.mark)?, first: boot.first, fresh: boot.fresh, boot: boot.boot };
    let mut context = Context::new(start.now, start.rng, start.config);
    let protocol = P::recover(boot, &mut context)?;
    let timers = Timers { by_deadline: BTreeSet::new(), deadlines: BTreeMap::new() };
    let mut erased_protocol = ErasedProtocol { protocol, context, timers, effects: Vec::new() };
    append_joined(out, |effects| erased_protocol.drain_effects(effects));
    Ok(Box::new(erased_protocol))
}

fn describe<P: Protocol>(message: &Bytes) -> String {
    match P::Message::from_bytes(message) {
        Ok(message) => format!("{message:?}"),
        Err(error) => error.to_string(),
    }
}

/// Encodes a record, prefixed with its epoch.
fn encode_record(epoch: Epoch, record: &impl Wire) -> Pieces {
    Pieces::encode(|sink| {
        epoch.put_pieces(sink);
        record.put_pieces(sink);
    })
}

fn decode_mark<P: Protocol>(mark: &Mark<Bytes>) -> Result<Mark<P::Order>, Corrupt> {
    let order = |o: &Option<Bytes>| o.as_ref().map(P::Order::from_bytes).transpose();
    Ok(Mark { frontier: mark.frontier.clone(), orders: mark.orders.iter().map(order).collect::<Result<_, _>>()? })
}

impl<P: Protocol> ErasedProtocol<P> {
    fn handle_input(&mut self, input: Input<P>, out: &mut Vec<SplitEffect>) {
        self.protocol.step(input, &mut self.context);
        self.drain_effects(out);
    }

    fn fire_timers(&mut self, out: &mut Vec<SplitEffect>) {
        // The clock stands still during a step, so a timer that always rearms itself without a delay would hang the node.
        const REARMED_TIMERS_MAX: usize = 100_000;
        let mut firings_left = self.timers.by_deadline.len() + REARMED_TIMERS_MAX;
        while let Some(&(due, timer)) = self.timers.by_deadline.first() {
            if due > self.context.now {
                return;
            }
            assert!(firings_left > 0, "time does not advance: the timer {timer:?} is rearmed without a delay again and again");
            firings_left -= 1;
            let Some(Deadline { requested, .. }) = self.timers.disarm(timer) else { return };
            let Context { now, config, link_delays, .. } = &self.context;
            let postponed = requested + link_delays.group_allowance();
            if postponed > *now && P::waits_for_links(timer) {
                // The links may drain sooner, so check again after a heartbeat interval.
                let scheduled = postponed.min(*now + config.heartbeat.max(Duration::from_millis(1)));
                self.timers.arm(timer, Deadline { requested, scheduled });
            } else {
                self.handle_input(Input::Expired(timer), out);
            }
        }
    }

    fn drain_effects(&mut self, out: &mut Vec<SplitEffect>) {
        let mut effects = std::mem::take(&mut self.effects);
        self.context.swap_effects(&mut effects);
        for effect in effects.drain(..) {
            out.push(match effect {
                Effect::Arm { timer, due } => {
                    self.timers.arm(timer, Deadline { requested: due, scheduled: due });
                    continue;
                }
                Effect::Disarm { timer } => {
                    self.timers.disarm(timer);
                    continue;
                }
                Effect::Persist(record) => {
                    let Pieces { head, tail } = encode_record(self.context.config.epoch, &record);
                    SplitEffect { effect: AnyEffect::Persist(head), tail }
                }
                Effect::Send { to, message, after } => {
                    let Pieces { head, tail } = message.to_pieces();
                    SplitEffect { effect: AnyEffect::Send { to, urgent: message.urgent(), message: head, after }, tail }
                }
                Effect::Solicit { phase, attempt, message, after } => {
                    let Pieces { head, tail } = message.to_pieces();
                    SplitEffect { effect: AnyEffect::Solicit { phase, attempt, urgent: message.urgent(), message: head, after }, tail }
                }
                Effect::Decide { run, value, order } => {
                    use crate::Order;
                    let dependencies = order.dependencies().map(<[u64]>::to_vec);
                    AnyEffect::Decide { run, value, order: order.to_bytes(), dependencies }.into()
                }
                Effect::ReadAt { id, frontier } => AnyEffect::ReadAt { id, frontier }.into(),
                Effect::Refuse { id, reason } => AnyEffect::Refuse { id, reason }.into(),
                Effect::RefuseRead { id, reason } => AnyEffect::RefuseRead { id, reason }.into(),
                Effect::Fetch { from, frontier } => AnyEffect::Fetch { from, frontier }.into(),
                Effect::Note { name, instance } => AnyEffect::Note { name, instance }.into(),
            });
        }
        self.effects = effects;
    }
}

/// Appends the effects of `produce`, each with its whole record or message.
fn append_joined(out: &mut Vec<AnyEffect>, produce: impl FnOnce(&mut Vec<SplitEffect>)) {
    let mut effects = Vec::new();
    produce(&mut effects);
    out.extend(effects.into_iter().map(SplitEffect::join));
}

impl<P: Protocol> AnyProtocol for ErasedProtocol<P> {
    fn is_notice(&self, message: &Bytes) -> bool {
        const NOTICE_BYTES_MAX: usize = 64;
        message.len() <= NOTICE_BYTES_MAX && P::Message::from_bytes(message).is_ok_and(|message| message.is_notice())
    }

    fn step(&mut self, now: Time, input: AnyInput, out: &mut Vec<AnyEffect>) {
        append_joined(out, |effects| self.step_in_pieces(now, input, effects));
    }

    fn step_in_pieces(&mut self, now: Time, input: AnyInput, out: &mut Vec<SplitEffect>) {
        self.context.now = now;
        let input = match input {
            AnyInput::Tick => return self.fire_timers(out),
            AnyInput::Submit(value) => Input::Submit(value),
            AnyInput::Receive { from, message } => match P::Message::from_bytes(&message) {
                Ok(message) => Input::Receive { from, message },
                Err(error) => return out.push(AnyEffect::Dropped { why: error.what }.into()),
            },
            AnyInput::Wanted(instance) => Input::Wanted(instance),
            AnyInput::Read { id, footprint } => Input::Read { id, footprint },
            AnyInput::Installed(mark) => match decode_mark::<P>(&mark) {
                Ok(mark) => Input::Installed(mark),
                Err(_) => return out.push(AnyEffect::Dropped { why: "mark" }.into()),
            },
            AnyInput::Floor(frontier) => Input::Floor(frontier),
            AnyInput::Peer(id, health) => Input::Peer(id, health),
            AnyInput::Leave => Input::Leave,
        };
        self.handle_input(input, out);
    }

    fn wake_at(&self) -> Option<Time> {
        self.timers.by_deadline.first().map(|&(due, _)| due)
    }

    fn checkpoint(&self) -> Vec<Bytes> {
        self.checkpoint_lazily().collect()
    }

    fn checkpoint_lazily(&self) -> Records {
        Box::new(self.checkpoint_in_pieces().map(Pieces::into_bytes))
    }

    fn checkpoint_in_pieces(&self) -> Box<dyn Iterator<Item = Pieces>> {
        let epoch = self.context.config.epoch;
        Box::new(self.protocol.checkpoint().into_iter().map(move |record| encode_record(epoch, &record)))
    }

    fn up_to_date(&self) -> ReplicaSet {
        self.protocol.up_to_date()
    }

    fn proposal_routing(&self) -> ProposalRouting {
        self.protocol.proposal_routing()
    }

    fn latency_formula(&self) -> Option<LatencyFormula> {
        P::latency_formula()
    }

    fn force_decisions(&mut self, out: &mut Vec<AnyEffect>) {
        self.protocol.force_decisions(&mut self.context);
        append_joined(out, |effects| self.drain_effects(effects));
    }

    fn set_retained_bytes_max(&mut self, bytes_max: usize) -> bool {
        bytes_max < std::mem::replace(&mut Arc::make_mut(&mut self.context.config).retained_bytes_max, bytes_max)
    }

    fn set_quorums(&mut self, quorums: crate::QuorumSystem) {
        Arc::make_mut(&mut self.context.config).quorums = quorums;
    }

    fn set_link_delays(&mut self, delays: &LinkDelays) {
        self.context.link_delays.clone_from(delays);
    }

    fn set_shortcuts(&mut self, shortcuts: Shortcuts) {
        self.context.shortcuts = shortcuts;
    }

    fn inspect(&self) -> Inspection {
        self.protocol.inspect()
    }

    fn inspect_in_detail(&self) -> DetailedInspection {
        self.protocol.inspect_in_detail(|timer| self.timers.deadlines.get(&timer).map(|deadline| deadline.scheduled))
    }

    fn persisted(&self) -> Ticket {
        self.context.persisted()
    }
}

impl<T: Copy + Ord> Timers<T> {
    fn arm(&mut self, timer: T, deadline: Deadline) {
        self.disarm(timer);
        self.by_deadline.insert((deadline.scheduled, timer));
        self.deadlines.insert(timer, deadline);
    }

    fn disarm(&mut self, timer: T) -> Option<Deadline> {
        let deadline = self.deadlines.remove(&timer)?;
        self.by_deadline.remove(&(deadline.scheduled, timer));
        Some(deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CommitPath, Family, Floor, Malformed, Ordering};

    /// A message that has its own format when it stands alone.
    #[derive(Debug, Clone, Hash)]
    struct Ping;

    impl Urgent for Ping {}

    impl Wire for Ping {
        fn put(&self, _: &mut Vec<u8>) {}
        fn get(_: &mut Reader) -> Result<Self, Malformed> {
            Ok(Self)
        }
        fn to_bytes(&self) -> Bytes {
            Bytes::from_static(b"ping")
        }
        fn from_bytes(bytes: &Bytes) -> Result<Self, Malformed> {
            if bytes == "ping" { Ok(Self) } else { Err(Malformed { what: "ping" }) }
        }
    }

    /// Persists each submitted value, and sends a ping.
    #[derive(Debug, Clone, Hash)]
    struct Pinger;

    impl Protocol for Pinger {
        type Message = Ping;
        type Record = Value;
        type Timer = ();
        type Order = ();

        const TRAITS: Traits = Traits {
            name: "pinger",
            title: "Pinger",
            paper: "none",
            family: Family::Classic,
            order: Ordering::Total,
            floor: Floor::Local,
            has_leader: false,
            one_ballot: false,
            delay: CommitPath::Turns,
            delays: "0",
            quorums: "none",
            reads: "none",
            choose: "in tests",
            avoid: "elsewhere",
            transitions: &[],
        };

        fn recover(_: Boot<Self>, _: &mut Context<Self>) -> Result<Self, Corrupt> {
            Ok(Self)
        }

        fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
            if let Input::Submit(value) = input {
                cx.persist(value);
                cx.send(ReplicaSet::first(1), Ping);
            }
        }

        fn checkpoint(&self) -> Vec<Value> {
            Vec::new()
        }

        fn inspect(&self) -> Inspection {
            Inspection::default()
        }
    }

    fn start_pinger() -> Box<dyn AnyProtocol> {
        let config = Config {
            group: GroupId(1),
            epoch: Epoch(0),
            me: ReplicaId(0),
            quorums: QuorumSystem::majority(ReplicaSet::first(1)),
            heartbeat: Duration::from_millis(100),
            election: Duration::from_secs(1),
            window_max: 1,
            message_bytes_max: 1 << 20,
            retained_bytes_max: 1 << 20,
        };
        let boot = AnyBoot { records: Vec::new(), mark: Mark::start(Epoch(0)), first: None, fresh: true, boot: BootCount(1) };
        let start = StartContext { now: Time(0), rng: Rng::new(1), config: Arc::new(config) };
        recover::<Pinger>(boot, start, &mut Vec::new()).expect("the protocol starts")
    }

    #[test]
    fn message_is_sent_in_the_format_of_its_own_to_bytes() {
        let mut effects = Vec::new();
        start_pinger().step(Time(0), AnyInput::Submit(Value::Noop), &mut effects);
        assert!(matches!(&effects[1], AnyEffect::Send { message, .. } if message == "ping"), "{effects:?}");
    }

    #[test]
    fn large_record_is_shared_in_pieces_and_whole_otherwise() {
        let commands = Bytes::from(vec![7; 100_000]);
        let id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number: 0 };
        let value = Value::Batch(crate::Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands: commands.clone() });

        let mut split_effects = Vec::new();
        start_pinger().step_in_pieces(Time(0), AnyInput::Submit(value.clone()), &mut split_effects);
        assert_eq!(split_effects[0].tail.as_slice()[0].as_ptr(), commands.as_ptr());

        let mut effects = Vec::new();
        start_pinger().step(Time(0), AnyInput::Submit(value.clone()), &mut effects);
        assert!(effects[0] == AnyEffect::Persist((Epoch(0), value).to_bytes()));
    }
}
