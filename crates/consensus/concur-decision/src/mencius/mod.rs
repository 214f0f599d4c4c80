//! Mencius: the right to propose rotates, so every site commits its own commands in one round trip.
//!
//! Yanhua Mao, Flavio Junqueira and Keith Marzullo, "Mencius: building efficient replicated state machines for WANs", OSDI 2008. There is
//! one lane of slots, and slot s belongs to voter s mod n, its *owner* (the paper's coordinator; a slot is the paper's instance of simple
//! consensus). At ballot zero the owner either proposes a value in the slot (SUGGEST) or *skips* it. Any other voter may propose only a
//! no-op, at a higher ballot and after a full phase 1, and must re-propose any value that phase 1 finds (*revocation*). A skip therefore
//! needs only one message: its receiver knows that only a no-op can be chosen.
//!
//! **How it works.**
//!
//! 1. An owner proposes in its lowest free slot. The proposal is sent once it is durable, so that the slot is not reused after a restart.
//! 2. A voter that accepts a proposal in slot s also durably skips its own free slots below s (Rule 1), and lists them in its response
//!    (Optimization 1; links need not be FIFO, so nothing is implied). The other replicas receive the skips with its next proposal, or
//!    separately after a quarter of a heartbeat (Optimization 2, Accelerator 1).
//! 3. Replicas apply slots in order, without gaps, so a value waits for the owners of the preceding slots. If a no-op replaces a value, the
//!    value is rejected as lost and the replica resubmits it (Rule 3).
//!
//! **A skip is an owner's vote for a no-op at ballot zero.** Its record is durable before the skip is sent; the owner itself learns of it
//! through a message to self. A slot in which the owner has voted or promised a ballot is no longer *free*: the owner neither proposes in
//! it nor skips it.
//!
//! **Revocation** (Rule 2, Optimization 3). A voter's slots are revoked if it is unresponsive for an election timeout, if its connection is
//! down, or if one of its slots is needed and stalls. A single phase 1 covers all its undecided slots up to `REVOCATION_LOOKAHEAD` (the
//! paper's 2β) beyond the last used slot, and a single phase 2 decides them. When half of these slots are consumed, the first live voter
//! renews the revocation immediately. So the other voters keep their normal latency, and an idle group revokes nothing.
//!
//! Promises are per slot, and a revoker's ballot is durable in each of its slots before it is sent, so it is never reused after a restart.
//! Reports are limited to one message: the revoker decides the slots that a whole quorum reported, then continues with the rest. A falsely
//! suspected owner promises like any voter and resumes after the revoked slots. Its proposals in those slots are either still decided, or
//! lost once it learns of the no-op. Competing revokers are staggered, and back off randomly when they collide.
//!
//! **Used slots** are those that may hold a value: `used_below` is one past the last slot in which a value was proposed or accepted. Later
//! slots are irrelevant even if some are revoked: they are not applied, read, requested or skipped. So a revocation far ahead does not make
//! the other owners skip to its end.
//!
//! **Restarts.** A restarted replica resumes nothing at ballot zero: it recovers its own undecided slots through phase 1, like any other
//! owner's. Decisions are not persisted, so it knows only its own skips and learns the rest from its peers.
//!
//! **Departures from the paper.**
//!
//! 1. The paper relies on FIFO links and implicit skips; this protocol lists the skipped slots.
//! 2. The paper's revoker runs one instance per slot; this one uses a single ballot and a single message that lists every slot.
//! 3. The paper assumes a failure detector. Here a live owner also counts as failed if one of its needed slots stalls for two election
//!    timeouts (its disk may be stuck), until it uses or skips a slot again.
//! 4. The paper does not cover reads. Here a read obtains the used slots from a quorum and waits until all of them are applied; missing
//!    slots are requested from their owners.
//! 5. An owner that is shutting down skips ahead, so that it need not be revoked.
//!
//! **Latency of a single write** from site s in an idle group, where rtt(s, r) is the round-trip time to r and d_maj(s) that to the nearest
//! majority: the maximum of d_maj(s) and rtt(s, r) over the owners r of the slots between the last used slot and this one. In a new epoch
//! these are the voters before s. If s also made the last write they are all other voters, so the longest round trip applies. If the voter
//! before s did, there are none, and the latency is d_maj(s). If all sites write at once in a new epoch, s waits for the voters r before
//! it: the maximum of d_maj(s) and d_maj(r) + rtt(r, s) / 2.
//!
//! Out of scope: leaders, batching, execution, at-most-once semantics, and the paper's out-of-order execution of commuting commands, which
//! a total order rules out.

mod accept;
mod catch_up;
mod commit;
mod heartbeat;
mod messages;
mod proposal;
mod quorum_read;
mod restart;
mod revocation;

pub use messages::{Message, Record, SlotRange, SlotReport, SlotValues, Timer};

use crate::slots::{PeerTracker, QuorumReads, Slot, Slots};
use concur_base::{
    Ballot, BatchId, Boot, CommitPath, Context, Corrupt, DetailedInspection, Family, Floor, Health, Input, Inspection, Instance, Ordering,
    Protocol, ReplicaId, ReplicaSet, Time, Traits, Value,
};
use revocation::Revocation;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The owners' ballot, lower than every other.
const BALLOT_ZERO: Ballot = Ballot { round: 0, owner: ReplicaId(0) };
/// How many slots beyond the last used one a revocation also covers.
const REVOCATION_LOOKAHEAD: u64 = 512;
/// How far beyond the decided prefix a replica participates, in slots.
const SLOT_WINDOW: u64 = 1 << 16;
/// How far beyond the decided prefix an owner may propose, in slots.
const BACKLOG_MAX: u64 = 1 << 14;
/// The highest round of a ballot; a message with a higher one is dropped.
const ROUND_MAX: u64 = 1 << 62;

/// A Mencius voter in one epoch.
///
/// Assertions in this module check that an owner proposes or skips only in its own free slots, and only once per slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Mencius {
    me: ReplicaId,
    /// This replica's index among the voters: it owns the slots with this remainder. `None` for an observer.
    voter_index: Option<u64>,
    /// The owners, by index.
    voters: Vec<ReplicaId>,
    slots: Slots,
    /// For each owner, its first slot that is not known to be decided.
    first_undecided: Vec<u64>,
    /// This replica's first free slot: not proposed in, skipped, promised to a revoker, or decided.
    next_free_slot: u64,
    /// One past the last slot that may hold a value. Decisions below it have been delivered to execution.
    used_below: u64,
    /// Own skips that have not been broadcast yet.
    unsent_skips: Vec<SlotRange>,
    /// The undecided proposals made since the last restart.
    proposals: BTreeMap<u64, Proposal>,
    /// The slots of those proposals, by value id.
    proposal_slots: BTreeMap<BatchId, u64>,
    /// The revocations that this replica drives, by owner index.
    revocations: BTreeMap<u64, Revocation>,
    /// For each owner, the progress of its first undecided slot.
    owner_progress: Vec<OwnerProgress>,
    reads: QuorumReads,
    peers: PeerTracker,
    /// Every slot below this one is durably applied locally.
    floor: u64,
    /// For each peer, the slot below which it has durably applied everything, as last reported.
    peer_floors: BTreeMap<ReplicaId, u64>,
    /// The peers that have sent nothing since this replica restarted.
    unresponsive_since_restart: ReplicaSet,
    /// The peer to fetch a snapshot from at the next tick, if the slots that it covers are still undecided locally.
    pending_fetch: Option<(ReplicaId, u64)>,
    /// The decided prefix at the last tick.
    decided_at_last_tick: u64,
    is_ticking: bool,
    is_flush_scheduled: bool,
    is_leaving: bool,
}

/// One of this replica's proposals at ballot zero.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Proposal {
    value: Arc<Value>,
    /// The voters that have accepted it.
    accepted_by: ReplicaSet,
    /// The voters that have promised a higher ballot.
    rejected_by: ReplicaSet,
    /// Ticks since the last response.
    pub(super) elapsed_ticks: u32,
}

/// Tracks the progress of an owner's first undecided slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct OwnerProgress {
    /// The slot.
    slot: u64,
    /// Ticks for which the slot has been needed without progress.
    elapsed_ticks: u32,
    /// Additional ticks to wait before revoking the slot, chosen at random at the first tick.
    extra_delay_ticks: Option<u32>,
    /// The number of revocations preempted since the last progress.
    attempt_count: u32,
    /// The highest round that another replica has promised.
    highest_round: u64,
    /// Whether the owner is alive but its slot has stalled. It counts as failed until it makes progress.
    is_slow: bool,
}

impl Protocol for Mencius {
    type Message = Message;
    type Record = Record;
    type Timer = Timer;
    type Order = ();

    // Each revoker has its own ballots.
    const PREPARES_MEET: bool = false;

    const TRAITS: Traits = Traits {
        name: "mencius",
        title: "Mencius",
        paper: "Mao, Junqueira and Marzullo, Mencius: building efficient replicated state machines for WANs, 2008",
        family: Family::Ballots,
        order: Ordering::Total,
        floor: Floor::Local,
        has_leader: false,
        one_ballot: false,
        delay: CommitPath::Turns,
        delays: "2, or the preceding turns: at worst the longest round trip, until the owners of the preceding slots have used or skipped them",
        quorums: "a majority accepts; a majority promises before a peer's slots are revoked; other sizes if the two always intersect",
        reads: "quorum read: one round trip to a majority, then every slot up to the last used one is applied",
        choose: "clients in several regions write at similar rates, a total order is needed, and no replica may be a bottleneck",
        avoid: "one region writes and the others are distant or slow: every write waits for the farthest, or for a timeout if it has failed",
        transitions: &[
            OWN_SLOTS_SKIPPED,
            SLOTS_REVOKED,
            REVOCATION_RENEWED,
            REVOCATION_PREEMPTED,
            REVOKED_WITH_VALUE,
            REVOKED_WITH_NOOPS,
            OWN_SLOTS_RECOVERED,
            OWN_SLOTS_REVOKED,
            OWN_VALUE_LOST,
            LEARNED_BY_CATCH_UP,
            QUORUM_READ,
        ],
    };

    fn recover(boot: Boot<Self>, cx: &mut Context<Self>) -> Result<Self, Corrupt> {
        restart::restart(boot, cx)
    }

    fn step(&mut self, input: Input<Self>, cx: &mut Context<Self>) {
        let used_before_step = self.used_below;
        match input {
            Input::Submit(value) => self.submit(value, cx),
            Input::Receive { from, message } => self.receive(from, message, cx),
            Input::Expired(Timer::Tick) => self.tick(cx),
            Input::Expired(Timer::FlushSkips) => self.flush_skips(cx),
            Input::Wanted(instance) => self.handle_missing_decision(instance, cx),
            Input::Read { id, footprint: _ } => self.read(id, cx),
            Input::Installed(mark) => self.handle_snapshot_installed(&mark.frontier, cx),
            Input::Floor(frontier) => self.raise_floor(&frontier, cx),
            Input::Peer(id, Health::Up) => self.handle_peer_up(id, cx),
            Input::Peer(id, Health::Down) => self.peers.set_down(id, true),
            Input::Leave => self.handle_leave(cx),
        }
        if self.used_below > used_before_step {
            self.renew_revocations(cx);
        }
    }

    fn checkpoint(&self) -> Vec<Record> {
        self.checkpoint_records()
    }

    fn waits_for_links(timer: Timer) -> bool {
        timer != Timer::FlushSkips
    }

    fn inspect(&self) -> Inspection {
        let (retained, retained_bytes) = self.slots.retained_count_and_bytes();
        let rounds = self.slots.iter_from(self.slots.decided_below()).map(|(_, slot)| match slot {
            Slot::Open { promised_ballot, .. } => promised_ballot.round,
            Slot::Decided(_) => 0,
        });
        Inspection {
            role: if self.voter_index.is_some() { "replica" } else { "observer" },
            ballot: rounds.max().unwrap_or(0),
            leader: None,
            undecided: self.used_below.saturating_sub(self.slots.decided_below()),
            retained,
            retained_bytes,
            details: vec![
                ("next own slot", self.next_free_slot.to_string()),
                ("decided below", self.slots.decided_below().to_string()),
                ("used below", self.used_below.to_string()),
                ("decided below, per owner", format!("{:?}", self.first_undecided)),
                ("active revocations", self.revocations.len().to_string()),
            ],
        }
    }

    fn inspect_in_detail(&self, _deadline_of: impl Fn(Timer) -> Option<Time>) -> DetailedInspection {
        let mut inspection = DetailedInspection::default();
        inspection.uncommitted_entries = self.slots.uncommitted_entries(|ballot| ballot.round);
        // A revocation also votes in hundreds of slots that nobody has used.
        inspection.uncommitted_entries.retain(|entry| entry.instance.number < self.used_below);
        inspection
    }
}

const OWN_SLOTS_SKIPPED: &str = "own slots skipped";
const SLOTS_REVOKED: &str = "another's slots revoked";
const REVOCATION_RENEWED: &str = "revocation renewed";
const REVOCATION_PREEMPTED: &str = "revocation preempted";
const REVOKED_WITH_VALUE: &str = "revocation finished with a value";
const REVOKED_WITH_NOOPS: &str = "revocation finished with no-ops";
const OWN_SLOTS_RECOVERED: &str = "own slots finished by phase 1";
const OWN_SLOTS_REVOKED: &str = "own free slots promised to a revoker";
const OWN_VALUE_LOST: &str = "own value lost to a no-op";
const LEARNED_BY_CATCH_UP: &str = "learned by catch-up";
const QUORUM_READ: &str = "quorum read";

impl Mencius {
    /// Dispatches a message; malformed ones are dropped.
    fn receive(&mut self, from: ReplicaId, message: Message, cx: &mut Context<Self>) {
        if self.voter_index.is_none() || !self.voters.contains(&from) || !self.is_well_formed(from, &message) {
            return;
        }
        self.peers.record_contact(from);
        self.unresponsive_since_restart.remove(from);
        match message {
            Message::Accept { slot, value, skipped_ranges } => self.handle_accept(from, slot, value, &skipped_ranges, cx),
            Message::Accepted { slot, skipped_ranges } => self.handle_accepted(from, slot, &skipped_ranges, cx),
            Message::Commit { slot } => self.handle_commit(from, slot, cx),
            Message::Decisions { slot_values } => self.handle_decisions(from, &slot_values, cx),
            Message::Prepare { owner, span, ballot } => self.handle_prepare(from, owner, span, ballot, cx),
            Message::Promise { owner, span, ballot, end, reports } => self.handle_promise(from, (owner, span, ballot), end, reports, cx),
            Message::Propose { span, ballot, slot_values } => self.handle_propose(from, span, ballot, &slot_values, cx),
            Message::ProposeOk { owner, span, ballot } => self.handle_propose_ok(from, (owner, span, ballot), cx),
            Message::Nack { owner, span, ballot } => self.handle_nack(from, owner, span, ballot, cx),
            Message::SlotRequest { owner, span } => self.handle_slot_request(from, owner, span, cx),
            Message::ReadRequest { id } => self.handle_read_request(from, id, cx),
            Message::ReadResponse { id, used_below } => self.handle_read_response(from, id, used_below, cx),
            Message::CatchUp { catch_up, next_free_slot, floor } => self.handle_catch_up(from, catch_up, [next_free_slot, floor], cx),
        }
    }

    /// Whether each slot and each ballot in the message belongs to the right replica.
    fn is_well_formed(&self, from: ReplicaId, message: &Message) -> bool {
        let is_valid_ballot = |ballot: &Ballot| (1..=ROUND_MAX).contains(&ballot.round);
        let is_non_empty = |range: &SlotRange| range.from < range.end;
        match message {
            Message::Accept { slot, value, .. } => self.owner(*slot) == from && !value.is_noop(),
            Message::Commit { slot } => self.owner(*slot) == from,
            Message::Accepted { .. } | Message::ReadRequest { .. } | Message::ReadResponse { .. } | Message::CatchUp { .. } => true,
            Message::Decisions { slot_values } => self.is_valid_slot_values(slot_values),
            Message::Prepare { owner, span: slots, ballot } => {
                self.voters.contains(owner) && is_non_empty(slots) && is_valid_ballot(ballot) && ballot.owner == from
            }
            Message::Promise { owner, span: slots, ballot, end, reports } => {
                let end = slots.from < *end && *end <= slots.end;
                let is_in_range = |item: &SlotRange| slots.from <= item.from && item.end <= slots.end.saturating_add(self.stride());
                let is_bounded_ballot = |ballot: &Ballot| *ballot < Ballot { round: ROUND_MAX + 1, ..BALLOT_ZERO };
                let reports = reports
                    .iter()
                    .all(|item| is_non_empty(&item.span) && is_in_range(&item.span) && item.ballot.as_ref().is_none_or(is_bounded_ballot));
                self.voters.contains(owner) && ballot.owner == self.me && end && reports
            }
            Message::Propose { span: slots, ballot, slot_values } => {
                let is_in_range = slot_values.values.iter().all(|(slot, _)| (slots.from..slots.end).contains(slot));
                is_non_empty(slots)
                    && is_valid_ballot(ballot)
                    && ballot.owner == from
                    && self.is_valid_slot_values(slot_values)
                    && is_in_range
            }
            Message::ProposeOk { owner, .. } => self.voters.contains(owner),
            Message::Nack { owner, ballot, .. } => self.voters.contains(owner) && is_valid_ballot(ballot),
            Message::SlotRequest { owner, span: slots } => self.voters.contains(owner) && is_non_empty(slots),
        }
    }

    /// Whether all the slots belong to one owner, and no slot has both a value and a no-op.
    fn is_valid_slot_values(&self, slot_values: &SlotValues) -> bool {
        let is_noop_slot = |slot: &u64| slot_values.noops.iter().any(|span| (span.from..span.end).contains(slot));
        let is_owners_value =
            |(slot, value): &(u64, Value)| self.owner(*slot) == slot_values.owner && !value.is_noop() && !is_noop_slot(slot);
        self.voters.contains(&slot_values.owner) && slot_values.values.iter().all(is_owners_value)
    }

    /// The number of voters, which is the distance between two slots of one owner.
    fn stride(&self) -> u64 {
        self.voters.len().max(1) as u64
    }

    /// The owner of a slot.
    fn owner(&self, slot: u64) -> ReplicaId {
        self.voters[(slot % self.stride()) as usize]
    }

    /// A voter's index.
    fn index_of(&self, id: ReplicaId) -> u64 {
        self.voters.iter().position(|&voter| voter == id).expect("a message must refer to voters only") as u64
    }

    /// The first slot at or after `from` that belongs to the owner at `index`.
    fn first_slot_of(&self, index: u64, from: u64) -> u64 {
        let n = self.stride();
        from.saturating_add((index + n - from % n) % n)
    }

    /// The slots in `span` that belong to the owner at `index`, limited to this replica's window.
    fn slots_of(&self, index: u64, span: SlotRange) -> impl Iterator<Item = u64> + use<> {
        let end = span.end.min(self.window_end());
        let first = self.first_slot_of(index, span.from.min(end));
        (first..end.max(first)).step_by(self.stride() as usize)
    }

    /// The first slot outside this replica's window. It must learn earlier decisions before it participates there.
    fn window_end(&self) -> u64 {
        self.slots.decided_below().saturating_add(SLOT_WINDOW)
    }

    /// Whether the replica may still propose in or skip one of its own slots.
    fn is_free(&self, slot: u64) -> bool {
        !self.slots.is_decided(slot) && self.slots.get(slot).is_none()
    }

    /// Advances `next_free_slot` to this replica's next free slot.
    fn advance_next_free(&mut self) {
        while self.voter_index.is_some() && !self.is_free(self.next_free_slot) {
            self.next_free_slot += self.stride();
        }
    }

    /// Learns that the slots below `used_below` are used or precede a used one, and immediately skips this replica's free slots among them.
    fn observe_used_below(&mut self, used_below: u64, cx: &mut Context<Self>) {
        let used_below = used_below.min(self.window_end());
        self.advance_used_below(used_below, cx);
        self.skip_below(used_below, cx);
    }

    /// Raises `self.used_below` to the given bound, and delivers the decisions below it to execution.
    fn advance_used_below(&mut self, used_below: u64, cx: &mut Context<Self>) {
        if used_below <= self.used_below {
            return;
        }
        let old_used_below = std::mem::replace(&mut self.used_below, used_below);
        for (slot, slot_state) in self.slots.iter_from(old_used_below).take_while(|(slot, _)| *slot < used_below) {
            if let Slot::Decided(value) = slot_state {
                cx.decide(Instance::slot(slot), Value::clone(value), ());
            }
        }
        self.start_ticking(cx);
    }
}

impl SlotValues {
    /// An empty set of `owner`'s slots.
    fn new(owner: ReplicaId) -> Self {
        Self { owner, noops: Vec::new(), values: Vec::new() }
    }

    /// Appends the next slot. `stride` is the distance between the owner's slots.
    fn push(&mut self, slot: u64, value: &Value, stride: u64) {
        match self.noops.last_mut() {
            _ if !value.is_noop() => self.values.push((slot, value.clone())),
            Some(last) if last.end == slot => last.end = slot + stride,
            _ => self.noops.push(SlotRange { from: slot, end: slot + stride }),
        }
    }

    fn is_empty(&self) -> bool {
        self.noops.is_empty() && self.values.is_empty()
    }
}
