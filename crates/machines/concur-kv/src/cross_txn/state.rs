//! `CrossState` is a store's replicated state for transactions. It has no entries until the store first needs one.
//!
//! A home must keep a commit until it is *settled*: every participant has reported that it no longer holds the part.

use super::command::{Age, CrossCommand, PartState, StoreId, TxnId};
use super::fence::{CopyTarget, Fence};
use super::locks::{LockIndex, all_keys_exclusively, span_count, split_spans};
use super::part::PreparedPart;
use super::reply::{CrossStatus, Decision};
pub(crate) use super::table::CROSS_PREFIX;
use super::table::Table;
use crate::footprint::key_span;
use crate::hash::hash;
use crate::keyspace::ShardAssignment;
use crate::keyspace::growth::GrowthState;
use crate::{Account, Command, Ordering, footprint};
use bytes::Bytes;
use concur_base::{Change, Corrupt, Epoch, Footprint, GroupId, KeyLocks, Malformed, Reader, Span, Wire, wire_struct};

const FENCE: u8 = b'f';
const GROWTH: u8 = b'g';
const SNAPSHOT_LOCKS: u8 = b'l';
const SUMMARY: u8 = b'm';
const OUTCOMES: u8 = b'o';
const PARTS: u8 = b'p';
const PAUSED_READERS: u8 = b'q';
const RESERVATIONS: u8 = b'r';
const SHARD: u8 = b's';
const TICKET_FLOORS: u8 = b't';
const UNSETTLED: u8 = b'u';

/// The state key of a store's encoded [`Fence`].
pub const FENCE_STATE_KEY: &[u8] = &[CROSS_PREFIX, FENCE];
/// The state key of a store's encoded [`GrowthState`].
pub(crate) const GROWTH_STATE_KEY: &[u8] = &[CROSS_PREFIX, GROWTH];
/// The state key of a shard's encoded [`ShardAssignment`].
pub const SHARD_STATE_KEY: &[u8] = &[CROSS_PREFIX, SHARD];

/// At any of these limits, `Prepare` and `Lock` conflict.
const PARTS_MAX: usize = 1024;
const PARTS_BYTES_MAX: u64 = 64 << 20;
const LOCKED_RANGES_MAX: usize = 1024;
/// Beyond these limits, the youngest reservations are dropped.
const RESERVATIONS_MAX: usize = 256;
const RESERVED_SPANS_MAX: usize = 4096;
const RESERVATIONS_BYTES_MAX: u64 = 4 << 20;
/// A member whose waiting requests name more keys reserves the whole store.
const MEMBER_RESERVATION_BYTES_MAX: usize = 8 << 10;
/// The most outcomes that one `Forget` drops.
const FORGOTTEN_OUTCOMES_MAX: usize = 8192;
/// Marks the footprint of a waiting erasure, whose reservation must not name its keys.
const ERASURE_MARKER: Span = Span::Key(Bytes::new());

#[derive(Debug, Default)]
pub(crate) struct CrossState {
    summary: Table<SUMMARY, (), Summary>,
    pub(super) fence: Table<FENCE, (), Fence>,
    pub(super) outcomes: Table<OUTCOMES, TxnId, Outcome>,
    pub(super) parts: Table<PARTS, TxnId, PreparedPart>,
    pub(super) reservations: Table<RESERVATIONS, Age, Reservation>,
    pub(super) snapshot_locks: Table<SNAPSHOT_LOCKS, TxnId, PreparedPart>,
    /// The state of [readers](super::readers), by [`user_id`].
    pub(super) paused_readers: Table<PAUSED_READERS, u64, bool>,
    pub(super) ticket_floors: Table<TICKET_FLOORS, u64, u64>,
    /// For each participant, the first and the last number of the commits that it may not have resolved.
    pub(super) unsettled: Table<UNSETTLED, StoreId, (u64, u64)>,
    shard: Table<SHARD, (), ShardAssignment>,
    growth: Table<GROWTH, (), GrowthState>,
    locks: LockIndex,
    /// The locks of the parts that are overdue or in doubt. Reserving keys behind them would only spread the outage.
    overdue_locks: LockIndex,
    /// The number of private leases that the prepared parts will need.
    pub(crate) reserved_lease_count: u64,
}

#[derive(Debug, Clone)]
pub(super) struct Summary {
    pub(super) scope: Option<String>,
    /// Numbers the parts and the outcomes.
    pub(super) counter: u64,
    /// The lowest valid ticket.
    pub(super) floor: u64,
    /// See [`CrossStatus::version`]. Unlike the counter, it stands still under a cut's reservations.
    version: u64,
}

#[derive(Debug)]
pub(super) struct Outcome {
    number: u64,
    pub(super) decision: Decision,
    committer: Option<Committer>,
}

/// The sender of the `Commit` that decided, and the hash of its part and votes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Committer {
    pub(super) user: Option<u64>,
    pub(super) request: u64,
}

#[derive(Debug)]
pub(super) struct Reservation {
    pub(super) owner: String,
    pub(super) keys: Footprint,
    /// Changes with each renewal. It starts at the logged time, so that a holder's next reservation differs too.
    pub(super) renewal: u64,
}

wire_struct!(Summary { scope, counter, floor, version });
wire_struct!(Committer { user, request });
wire_struct!(Reservation { owner, keys, renewal });

/// An outcome without a committer keeps the encoding of feature level 5.
impl Wire for Outcome {
    fn put(&self, out: &mut Vec<u8>) {
        self.number.put(out);
        self.decision.put(out);
        self.committer.iter().for_each(|committer| committer.put(out));
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        let (number, decision) = Wire::get(reader)?;
        let committer = if reader.is_empty() { None } else { Some(Wire::get(reader)?) };
        Ok(Self { number, decision, committer })
    }
}

/// The hash of a user's name, unless that is empty.
pub(super) fn user_id(name: &str) -> Option<u64> {
    (!name.is_empty()).then(|| hash(name.as_bytes()))
}

/// Whether an export to another product skips the entry with this state key.
///
/// # Errors
///
/// If the entry is a prepared part, without which the export could lack a committed write.
pub fn is_omitted_from_export(key: &[u8]) -> Result<bool, Corrupt> {
    if key.starts_with(&[CROSS_PREFIX, PARTS]) {
        return Err(Corrupt::new("a transaction across namespaces is in progress; retry, or see `concur txn list`"));
    }
    Ok(key.first() == Some(&CROSS_PREFIX))
}

impl CrossState {
    /// Whether the store has ever taken part in transactions.
    pub(crate) fn is_used(&self) -> bool {
        !self.summary.is_empty()
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.fence.get(&()).is_some_and(|fence| fence.state.is_read_only())
    }

    pub(crate) fn moved_to(&self) -> Option<CopyTarget> {
        self.fence.get(&())?.state.moved_to()
    }

    pub(super) fn summary(&self) -> &Summary {
        self.summary.get(&()).unwrap_or(const { &Summary { scope: None, counter: 0, floor: 0, version: 0 } })
    }

    pub(super) fn update_summary(&mut self, update: impl FnOnce(&mut Summary)) {
        let mut summary = self.summary().clone();
        update(&mut summary);
        self.summary.insert((), &summary);
    }

    pub(crate) fn shard(&self) -> Option<&ShardAssignment> {
        self.shard.get(&())
    }

    pub(super) fn set_shard(&mut self, shard: Option<ShardAssignment>) {
        match (shard, self.shard()) {
            (Some(new), _) => self.shard.insert((), &new),
            (None, Some(_)) => {
                self.shard.remove(&());
                self.fence.remove(&());
                self.set_growth(self.growth().without_parent());
                self.update_summary(|summary| summary.scope = None);
            }
            (None, None) => {}
        }
    }

    pub(crate) fn growth(&self) -> GrowthState {
        self.growth.get(&()).copied().unwrap_or_default()
    }

    pub(crate) fn set_growth(&mut self, state: GrowthState) {
        if state == GrowthState::default() {
            self.growth.remove(&());
        } else {
            self.growth.insert((), &state);
        }
    }

    /// Makes the snapshots and cuts in progress fail, because other stores will now write this one's keys.
    pub(crate) fn end_snapshots_and_cuts(&mut self) {
        self.remove_snapshot_locks(|_| true);
        self.reservations.remove_where(|_| true);
        self.advance(0, 1);
    }

    fn advance(&mut self, counter_step: u64, version_step: u64) {
        self.update_summary(|summary| {
            summary.counter = summary.counter.wrapping_add(counter_step);
            summary.version = summary.version.wrapping_add(version_step);
        });
    }

    pub(super) fn status(&self) -> CrossStatus {
        let Summary { scope, counter: ticket, version, .. } = self.summary().clone();
        let [part_count, outcome_count, reservation_count] =
            [self.parts.len(), self.outcomes.len(), self.reservations.len()].map(|n| n as u64);
        CrossStatus {
            scope,
            ticket,
            version,
            part_count,
            outcome_count,
            reservation_count,
            unsettled: self.unsettled.keys().copied().collect(),
            shard: self.shard().cloned().map(Box::new),
        }
    }

    /// The keys for which a plain command must wait, if it meets a lock. Lease commands never wait: a prepared key has no
    /// ordinary lease, and the expiry of a private one skips it.
    pub(crate) fn blocking_keys(&self, command: &Command) -> Option<Footprint> {
        if !self.has_locks() {
            return None;
        }
        let keys = match command {
            Command::Erase { key, range_end } => Footprint::Spans { reads: vec![ERASURE_MARKER], writes: vec![key_span(key, range_end)] },
            command => footprint(command, Ordering::PerKey),
        };
        self.is_locked(&keys).then_some(keys)
    }

    /// Ends the snapshot locks that conflict with these keys, and returns whether a prepared part does.
    pub(crate) fn is_prepared_after_breaking_snapshots(&mut self, keys: &Footprint) -> bool {
        if self.is_locked(keys) {
            self.remove_snapshot_locks(|lock| lock.txn.footprint().interferes(keys));
        }
        self.is_locked(keys)
    }

    /// Whether a part that is overdue or in doubt conflicts with these keys.
    pub(crate) fn is_overdue(&self, keys: &Footprint) -> bool {
        self.overdue_locks.conflicts_with(keys)
    }

    pub(super) fn has_locks(&self) -> bool {
        !self.parts.is_empty() || !self.snapshot_locks.is_empty()
    }

    /// Whether the locks are below their limits, divided by `divisor`.
    pub(super) fn has_room(&self, divisor: usize) -> bool {
        self.parts.len() + self.snapshot_locks.len() < PARTS_MAX / divisor
            && self.parts.size_bytes + self.snapshot_locks.size_bytes < PARTS_BYTES_MAX / divisor as u64
            && self.locks.range_count() < LOCKED_RANGES_MAX / divisor
    }

    /// The youngest reservation that is older than `age`, and conflicts with these keys.
    pub(super) fn predecessor(&self, keys: &Footprint, age: Age) -> Option<Age> {
        self.reservations.range(..age).rfind(|(_, reservation)| reservation.keys.interferes(keys)).map(|(age, _)| *age)
    }

    pub(super) fn add_snapshot_lock(&mut self, id: TxnId, lock: &PreparedPart) {
        self.update_locks(lock, 1);
        self.snapshot_locks.insert(id, lock);
        self.advance(1, 0);
    }

    pub(super) fn remove_snapshot_lock(&mut self, id: TxnId) {
        self.snapshot_locks.remove(&id).iter().for_each(|lock| self.release_locks(lock));
    }

    pub(super) fn remove_snapshot_locks(&mut self, is_removed: impl Fn(&PreparedPart) -> bool) {
        self.snapshot_locks.remove_where(is_removed).iter().for_each(|lock| self.release_locks(lock));
    }

    pub(super) fn add_part(&mut self, id: TxnId, part: &PreparedPart) {
        self.update_locks(part, 1);
        self.parts.insert(id, part);
        self.advance(1, 1);
    }

    pub(super) fn remove_part(&mut self, id: TxnId) -> Option<PreparedPart> {
        self.parts.remove(&id).inspect(|part| self.release_locks(part))
    }

    fn release_locks(&mut self, part: &PreparedPart) {
        self.update_locks(part, -1);
        self.advance(0, 1);
    }

    pub(super) fn mark_part(&mut self, id: TxnId, state: PartState) {
        let Some(mut part) = self.parts.get(&id).filter(|part| part.state < state).cloned() else { return };
        self.update_locks(&part, -1);
        part.state = state;
        self.update_locks(&part, 1);
        self.parts.insert(id, &part);
        self.drop_reservations(&part.txn.footprint());
    }

    fn update_locks(&mut self, part: &PreparedPart, change: isize) {
        let keys = part.txn.footprint();
        self.locks.update(&keys, change);
        self.reserved_lease_count = self.reserved_lease_count.saturating_add_signed(change as i64 * part.ttls.len() as i64);
        if part.state != PartState::Prepared {
            self.overdue_locks.update(&keys, change);
        }
    }

    /// Adds or renews a reservation. Returns false if it would wait for an overdue part.
    pub(super) fn reserve(&mut self, age: Age, owner: &str, keys: Footprint, time_ms: u64) -> bool {
        let renewal = self.reservations.remove(&age).map_or(time_ms, |previous| previous.renewal.wrapping_add(1));
        if self.overdue_locks.conflicts_with(&keys) {
            return false;
        }
        self.reservations.insert(age, &Reservation { owner: owner.to_owned(), keys, renewal });
        while !self.are_reservations_within_limits(1)
            && let Some((&youngest, _)) = self.reservations.last_key_value()
        {
            self.reservations.remove(&youngest);
        }
        true
    }

    pub(super) fn are_reservations_within_limits(&self, divisor: usize) -> bool {
        self.reservations.len() <= RESERVATIONS_MAX / divisor
            && self.reservations.size_bytes <= RESERVATIONS_BYTES_MAX / divisor as u64
            && self.reserved_span_count() <= RESERVED_SPANS_MAX / divisor
    }

    fn reserved_span_count(&self) -> usize {
        self.reservations.values().map(|reservation| span_count(&reservation.keys)).sum()
    }

    /// An upper bound on the comparisons that a search for conflicts makes beyond its lookups.
    pub(super) fn comparison_count(&self, keys: &Footprint) -> u64 {
        (span_count(keys) * self.reserved_span_count() + self.locks.range_count()) as u64
    }

    /// Drops the reservations that conflict with these keys.
    pub(crate) fn drop_reservations(&mut self, keys: &Footprint) {
        self.reservations.remove_where(|reservation| reservation.keys.interferes(keys));
    }

    pub(super) fn committer(&self, id: TxnId) -> Option<Committer> {
        self.outcomes.get(&id)?.committer
    }

    pub(super) fn record_decision(&mut self, id: TxnId, decision: Decision, committer: Option<Committer>) {
        let number = self.summary().counter;
        for vote in decision.votes() {
            let first = self.unsettled.get(&vote.store).map_or(number, |(first, _)| *first);
            self.unsettled.insert(vote.store, &(first, number));
        }
        self.advance(1, u64::from(!decision.votes().is_empty()));
        self.outcomes.insert(id, &Outcome { number, decision, committer });
    }

    /// Every commit below `counter` was prepared before the participant listed its parts, so it is resolved unless it is `held`.
    pub(super) fn settle(&mut self, participant: StoreId, counter: u64, held: &[TxnId]) {
        let Some((first, last)) = self.unsettled.remove(&participant) else { return };
        let held_commits = held.iter().filter_map(|id| self.outcomes.get(id)).filter(|outcome| !outcome.decision.votes().is_empty());
        let first = held_commits.map(|outcome| outcome.number).fold(counter, u64::min).max(first);
        if first <= last {
            self.unsettled.insert(participant, &(first, last));
        }
    }

    fn is_settled(&self, outcome: &Outcome) -> bool {
        outcome.decision.votes().iter().all(|vote| self.unsettled.get(&vote.store).is_none_or(|(first, _)| outcome.number < *first))
    }

    pub(super) fn forgettable_ids(&self, floor: u64) -> impl Iterator<Item = TxnId> {
        self.outcomes.iter().take_while(move |(id, _)| id.ticket < floor).filter(|(_, outcome)| self.is_settled(outcome)).map(|(id, _)| *id)
    }

    pub(super) fn forget(&mut self, floor: u64) {
        self.update_summary(|summary| summary.floor = floor.min(summary.counter).max(summary.floor));
        let floor = self.summary().floor;
        self.ticket_floors.remove_where(|&ticket_floor| ticket_floor <= floor);
        for id in self.forgettable_ids(floor).take(FORGOTTEN_OUTCOMES_MAX).collect::<Vec<_>>() {
            self.outcomes.remove(&id);
        }
    }
}

/// The stored state.
impl CrossState {
    /// The size that counts towards the quota.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.parts.size_bytes + self.outcomes.size_bytes
    }

    /// The sum of the entries' hashes, which is 0 without any.
    pub(crate) fn digest(&self) -> u64 {
        let digests = [self.summary.digest, self.outcomes.digest, self.parts.digest, self.reservations.digest, self.unsettled.digest];
        let read_digests = [self.snapshot_locks.digest, self.paused_readers.digest, self.ticket_floors.digest];
        digests.into_iter().chain(read_digests).chain([self.shard.digest, self.fence.digest, self.growth.digest]).fold(0, u64::wrapping_add)
    }

    pub(crate) fn take_changes(&mut self, changes: &mut Vec<Change>) {
        self.fence.take_changes(changes);
        self.growth.take_changes(changes);
        self.summary.take_changes(changes);
        self.outcomes.take_changes(changes);
        self.parts.take_changes(changes);
        self.reservations.take_changes(changes);
        self.shard.take_changes(changes);
        self.unsettled.take_changes(changes);
        self.snapshot_locks.take_changes(changes);
        self.paused_readers.take_changes(changes);
        self.ticket_floors.take_changes(changes);
    }

    pub(crate) fn state_entries(&self) -> Vec<(Bytes, Bytes)> {
        let entries = self.summary.entries().chain(self.outcomes.entries()).chain(self.parts.entries()).chain(self.shard.entries());
        let mut entries: Vec<_> =
            entries.chain(self.reservations.entries()).chain(self.unsettled.entries()).chain(self.fence.entries()).collect();
        entries.extend(self.snapshot_locks.entries().chain(self.paused_readers.entries()).chain(self.ticket_floors.entries()));
        entries.extend(self.growth.entries());
        entries.sort_unstable();
        entries
    }

    /// Loads an entry whose key is given without [`CROSS_PREFIX`].
    pub(crate) fn load_entry(&mut self, key: &[u8], value: &[u8]) -> Result<(), Corrupt> {
        Ok(match key {
            [FENCE] => self.fence.load(&[], value).map(drop),
            [GROWTH] => self.growth.load(&[], value).map(drop),
            [SUMMARY] => self.summary.load(&[], value).map(drop),
            [OUTCOMES, key @ ..] => self.outcomes.load(key, value).map(drop),
            [PARTS, key @ ..] => self.parts.load(key, value).cloned().map(|part| self.update_locks(&part, 1)),
            [RESERVATIONS, key @ ..] => self.reservations.load(key, value).map(drop),
            [SNAPSHOT_LOCKS, key @ ..] => self.snapshot_locks.load(key, value).cloned().map(|lock| self.update_locks(&lock, 1)),
            [PAUSED_READERS, key @ ..] => self.paused_readers.load(key, value).map(drop),
            [TICKET_FLOORS, key @ ..] => self.ticket_floors.load(key, value).map(drop),
            [SHARD] => self.shard.load(&[], value).map(drop),
            [UNSETTLED, key @ ..] => self.unsettled.load(key, value).map(drop),
            _ => return Err(Corrupt::new("stored state: unknown table of transactions")),
        }?)
    }
}

impl KeyLocks for CrossState {
    fn is_locked(&self, keys: &Footprint) -> bool {
        self.locks.conflicts_with(keys)
    }

    fn version(&self) -> u64 {
        self.summary().version
    }

    fn reserve_command(&self, holder: u64, waiters: &mut dyn Iterator<Item = &Footprint>) -> Option<Bytes> {
        let (mut keys, mut size_bytes) = (Footprint::NOTHING, 0);
        for waiter in waiters.filter(|waiter| !self.overdue_locks.conflicts_with(waiter)) {
            size_bytes += waiter.size_bytes();
            if size_bytes > MEMBER_RESERVATION_BYTES_MAX || split_spans(waiter).0.contains(&ERASURE_MARKER) {
                // The store would refuse a reservation of all keys while a part is overdue.
                if !self.overdue_locks.conflicts_with(&all_keys_exclusively()) {
                    keys = all_keys_exclusively();
                }
                break;
            }
            keys.join(waiter.clone());
        }
        keys.normalise();
        (keys != Footprint::NOTHING).then(|| encode_for_member(&CrossCommand::ReserveKeys { nonce: holder.into(), keys }))
    }

    fn release_command(&self, holder: u64) -> Bytes {
        encode_for_member(&CrossCommand::Release { age: Age::oldest(holder.into()) })
    }
}

/// Reservations do not depend on the store's id.
fn encode_for_member(command: &CrossCommand) -> Bytes {
    command.encode(&Account::Node, StoreId { group: GroupId(0), history: Epoch(0) })
}
