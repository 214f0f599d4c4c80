//! The table of applied batches and client sessions, used for deduplication. It is part of the replicated state and of every snapshot.
//!
//! Non-conflicting commands may be applied in different orders, and the table must end up the same. So a session stores the *set* of
//! applied sequence numbers, not just the last one, with the replies that its client may still request. Batch ids form one set per boot of
//! their origin. Two commands of a session conflict only if they have the same number, and all of them conflict with the opening of the
//! session ([`SessionPosition::footprint`]).
//!
//! A session expires only by group time ([`AppliedTable::apply_tick`]), or by logged time if the group does not agree on time.
//!
//! The table rejects nothing, because that would make commands conflict: the replica limits the number of sessions and their
//! [gaps](AppliedTable::has_room_for) before it proposes. Replies are [evicted](AppliedTable::cache_reply) instead. Only the applied
//! numbers decide whether a command runs, so an eviction never changes what is applied.

use crate::digest_comparison::DigestComparison;
use crate::reconciliation::{CapturedEntries, Reconciliation, ReplayEntry};
use crate::reply_cache::{ReplyCache, ReplyLimits};
use bytes::Bytes;
use concur_base::wire::encode_to_bytes;
use concur_base::{
    BatchId, BootCount, Change, Corrupt, DEADLINE_TOLERANCE_MS, ELAPSED_MS_MAX, Footprint, Malformed, RangeSet, Reader, ReplicaId,
    SessionId, Span, Wire, wire_struct,
};
use std::collections::{BTreeMap, BTreeSet};

/// The limit on the ranges of one session's applied numbers. Each number that a client skips starts a range.
const SESSION_RANGES_MAX: usize = 1 << 16;
/// While all sessions together have this many ranges, the limit of each is [`SESSION_RANGES_MIN`].
const TOTAL_RANGES_MAX: usize = 1 << 19;
const SESSION_RANGES_MIN: usize = 8;

/// A command's position in its client session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SessionPosition {
    /// The session.
    pub session: SessionId,
    /// The command's sequence number in the session; each number is applied at most once.
    pub number: u64,
    /// The client has received the replies to all numbers below this one.
    pub received_below: u64,
}

impl Wire for SessionPosition {
    fn put(&self, changes: &mut Vec<u8>) {
        self.session.put(changes);
        self.number.put(changes);
        self.received_below.put(changes);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let position = Self { session: Wire::get(r)?, number: Wire::get(r)?, received_below: Wire::get(r)? };
        // `u64::MAX` is excluded, because the applied numbers are stored as half-open ranges.
        if position.number > Self::NUMBER_MAX { Err(Malformed { what: "number in a session" }) } else { Ok(position) }
    }
}

impl SessionPosition {
    /// The highest number of a command in a session.
    pub const NUMBER_MAX: u64 = u64::MAX - 1;

    /// The footprint that a session adds to its command: it reads the session and writes the command's number. So two commands with the
    /// same number are ordered identically on all replicas, which all apply the same one.
    pub fn footprint(&self) -> Footprint {
        let (mut session, mut number) = (session_key(self.session), session_key(self.session));
        session.push(0);
        number.push(1);
        number.extend_from_slice(&self.number.to_be_bytes());
        Footprint::Spans { reads: vec![Span::Key(session.into())], writes: vec![Span::Key(number.into())] }
    }

    /// The footprint of opening a session, which conflicts with every command of the session.
    pub fn open_footprint(session: SessionId) -> Footprint {
        let mut key = session_key(session);
        key.push(0);
        Footprint::write(key.into())
    }
}

/// A synthetic key for a session. If it collides with a state machine key, two commands are merely ordered unnecessarily.
fn session_key(session: SessionId) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.extend_from_slice(b"\0session\0");
    key.extend_from_slice(&session.0.to_be_bytes());
    key
}

/// The applied batches and the clients' sessions.
#[derive(Debug, Clone, Default)]
pub struct AppliedTable {
    batches: BTreeMap<(ReplicaId, BootCount), RangeSet>,
    sessions: BTreeMap<SessionId, Session>,
    /// The totals over all sessions.
    reply_bytes: usize,
    range_count: usize,
    logged_ms: u64,
    /// The group time; `None` if sessions expire by logged time.
    group_time: Option<GroupTime>,
    has_group_time_changed: bool,
    /// Set if the members' states may have diverged, because they predate the group's agreement on time.
    reconciliation: Option<Reconciliation>,
    has_reconciliation_changed: bool,
    digest_comparison: Option<DigestComparison>,
    has_comparison_changed: bool,
    changed_batches: BTreeSet<(ReplicaId, BootCount)>,
    changed_sessions: BTreeSet<SessionId>,
}

/// The group time: a replicated clock that advances only when the group applies a time tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct GroupTime {
    /// The number of applied ticks. A tick carries the previous count, so if two cover the same interval only the first counts.
    tick_count: u64,
    elapsed_ms: u64,
}

wire_struct!(GroupTime { tick_count, elapsed_ms });

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Session {
    /// When its last command was applied, on the clock used for session expiry.
    last_active_ms: u64,
    applied_numbers: RangeSet,
    replies: ReplyCache,
}

impl Wire for Session {
    fn put(&self, out: &mut Vec<u8>) {
        (self.last_active_ms, self.replies.floor()).put(out);
        self.applied_numbers.put(out);
        self.replies.encode(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let (last_active_ms, floor, applied_numbers) = Wire::get(r)?;
        Ok(Self { last_active_ms, applied_numbers, replies: ReplyCache::decode(floor, r)? })
    }
}

/// The result of checking a command against its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DedupResult {
    /// The command is new and must be applied.
    New,
    /// The command was already applied, with this reply.
    Duplicate(Bytes),
    /// The command was already applied, and its reply was acknowledged or evicted.
    ReplyDropped,
    /// The session does not exist.
    NoSession,
}

const BATCHES_TAG: u8 = b'b';
const SESSIONS_TAG: u8 = b's';
const LOGGED_TIME_TAG: u8 = b't';
const GROUP_TIME_TAG: u8 = b'e';
const RECONCILIATION_TAG: u8 = b'p';
const COMPARISON_TAG: u8 = b'd';

impl AppliedTable {
    /// Marks a batch as applied. Returns false if it already was.
    pub fn insert_batch(&mut self, id: BatchId) -> bool {
        let is_new = self.batches.entry((id.origin, id.boot)).or_default().insert(id.number);
        if is_new {
            self.changed_batches.insert((id.origin, id.boot));
        }
        is_new
    }

    /// Whether a batch was applied.
    pub fn contains(&self, id: BatchId) -> bool {
        self.batches.get(&(id.origin, id.boot)).is_some_and(|numbers| numbers.contains(id.number))
    }

    /// The number of applied batches of each origin.
    pub fn batch_counts(&self) -> BTreeMap<ReplicaId, u64> {
        let mut counts = BTreeMap::new();
        for ((origin, _), numbers) in &self.batches {
            *counts.entry(*origin).or_default() += numbers.count();
        }
        counts
    }

    /// Records a batch's timestamp, and returns the [highest one](Self::logged_ms).
    pub fn advance_logged_time(&mut self, logged_ms: u64) -> u64 {
        self.logged_ms = self.logged_ms.max(logged_ms);
        self.logged_ms
    }

    /// The highest wall-clock timestamp that a proposer recorded in an applied batch. It never decreases along a log, so it ranks copies.
    /// It is no date, because it remembers a clock that was ahead.
    pub fn logged_ms(&self) -> u64 {
        self.logged_ms
    }

    /// Switches session expiry to group time and resets every session's idle time. Returns false if group time was already enabled.
    pub fn enable_group_time(&mut self) -> bool {
        if self.group_time.is_some() {
            return false;
        }
        (self.group_time, self.has_group_time_changed) = (Some(GroupTime::default()), true);
        for (&id, session) in &mut self.sessions {
            session.last_active_ms = 0;
            self.changed_sessions.insert(id);
        }
        true
    }

    /// Records that the members' states may have diverged; see [`add_captured_chunk`](Self::add_captured_chunk).
    pub fn mark_diverged(&mut self) {
        (self.reconciliation, self.has_reconciliation_changed) = (Some(Reconciliation::default()), true);
    }

    /// Whether the members' states may have diverged.
    pub fn is_diverged(&self) -> bool {
        self.reconciliation.is_some()
    }

    /// Records that a member captures its state at this position, on behalf of all members.
    pub fn begin_capture(&mut self, capture_id: BatchId) {
        if let Some(reconciliation) = &mut self.reconciliation {
            reconciliation.begin_capture(capture_id);
            self.has_reconciliation_changed = true;
        }
    }

    /// Records an entry applied after the capture, to replay it on the captured state.
    pub fn record_for_replay(&mut self, entry: impl FnOnce() -> ReplayEntry) {
        if let Some(reconciliation) = self.reconciliation.as_mut().filter(|reconciliation| reconciliation.is_captured()) {
            reconciliation.record_entry(entry());
            self.has_reconciliation_changed = true;
        }
    }

    /// Adds a chunk of the captured state; `chunk_position` is its number and the number of chunks. Once the state is complete, returns it
    /// and the entries to replay on it.
    pub fn add_captured_chunk(
        &mut self,
        capture_id: BatchId,
        chunk_position: (u64, u64),
        entries: CapturedEntries,
    ) -> Option<(CapturedEntries, Vec<ReplayEntry>)> {
        self.has_reconciliation_changed |= self.reconciliation.is_some();
        Some(self.reconciliation.take_if(|reconciliation| reconciliation.add_chunk(capture_id, chunk_position, entries))?.into_state())
    }

    /// The comparison of the members' digests; `None` before its first round.
    pub fn digest_comparison(&self) -> Option<&DigestComparison> {
        self.digest_comparison.as_ref()
    }

    /// Like [`digest_comparison`](Self::digest_comparison), for a change that must be stored.
    pub fn digest_comparison_mut(&mut self) -> &mut Option<DigestComparison> {
        self.has_comparison_changed = true;
        &mut self.digest_comparison
    }

    /// The number of applied ticks; `None` if the group does not agree on time.
    pub fn tick_count(&self) -> Option<u64> {
        self.group_time.map(|group_time| group_time.tick_count)
    }

    /// Applies a member's report that `elapsed_ms` have elapsed since the tick numbered `previous_tick_count`. Returns the time that the
    /// group counts; `None` if that interval was already counted.
    pub fn apply_tick(&mut self, previous_tick_count: u64, elapsed_ms: u64) -> Option<u64> {
        self.apply_tick_up_to(previous_tick_count, elapsed_ms, ELAPSED_MS_MAX)
    }

    /// Like [`apply_tick`](Self::apply_tick), for a tick that may count up to `elapsed_ms_max`.
    pub fn apply_tick_up_to(&mut self, previous_tick_count: u64, elapsed_ms: u64, elapsed_ms_max: u64) -> Option<u64> {
        let group_time = self.group_time.as_mut().filter(|group_time| group_time.tick_count == previous_tick_count)?;
        let elapsed_ms = elapsed_ms.min(elapsed_ms_max);
        (group_time.tick_count, group_time.elapsed_ms) = (previous_tick_count + 1, group_time.elapsed_ms.saturating_add(elapsed_ms));
        self.has_group_time_changed = true;
        Some(elapsed_ms)
    }

    /// Like [`apply_tick`](Self::apply_tick), without a limit on the time. A session that was active since the last tick is not charged for
    /// it. Returns whether the tick counted.
    pub fn apply_session_tick(&mut self, previous_tick_count: u64, elapsed_ms: u64) -> bool {
        let previous_time_ms = self.session_time_ms(0);
        if self.apply_tick_up_to(previous_tick_count, elapsed_ms, u64::MAX).is_none() {
            return false;
        }
        // Just before the new time, so that the next tick can distinguish these sessions from those that become active again.
        let active_ms = self.session_time_ms(0).saturating_sub(1).max(previous_time_ms);
        for (&id, session) in self.sessions.iter_mut().filter(|(_, session)| session.last_active_ms >= previous_time_ms) {
            session.last_active_ms = session.last_active_ms.max(active_ms);
            self.changed_sessions.insert(id);
        }
        true
    }

    /// The time used for session expiry, given the logged time.
    fn session_time_ms(&self, time_ms: u64) -> u64 {
        self.group_time.map_or(time_ms, |group_time| group_time.elapsed_ms)
    }

    /// A session that was last active before this time has been idle for longer than `idle_ms`.
    fn idle_cutoff_ms(&self, idle_ms: u64, time_ms: u64) -> u64 {
        let tolerance_ms = if self.group_time.is_some() { DEADLINE_TOLERANCE_MS } else { 0 };
        self.session_time_ms(time_ms).saturating_sub(idle_ms.saturating_add(tolerance_ms))
    }

    /// Opens a session; opening it again has no effect.
    pub fn open_session(&mut self, id: SessionId, time_ms: u64) {
        let time_ms = self.session_time_ms(time_ms);
        let session = self.sessions.entry(id).or_default();
        session.last_active_ms = session.last_active_ms.max(time_ms);
        self.changed_sessions.insert(id);
    }

    /// Checks whether a session's command must be applied, and marks it as applied.
    pub fn deduplicate(&mut self, position: SessionPosition, time_ms: u64) -> DedupResult {
        let time_ms = self.session_time_ms(time_ms);
        let result = self.update_session(position.session, |session| {
            session.last_active_ms = session.last_active_ms.max(time_ms);
            session.replies.raise_floor(position.received_below);
            if session.applied_numbers.insert(position.number) {
                return DedupResult::New;
            }
            session.replies.get(position.number).cloned().map_or(DedupResult::ReplyDropped, DedupResult::Duplicate)
        });
        result.unwrap_or(DedupResult::NoSession)
    }

    /// Marks a [new](DedupResult::New) command as not applied after all.
    pub fn release_number(&mut self, position: SessionPosition) {
        self.update_session(position.session, |session| session.applied_numbers.remove(position.number));
    }

    /// Whether a command may be proposed: its session is within the limit on gaps, or the command is a retry.
    pub fn has_room_for(&self, position: SessionPosition) -> bool {
        let ranges_max = if self.range_count < TOTAL_RANGES_MAX { SESSION_RANGES_MAX } else { SESSION_RANGES_MIN };
        let numbers = self.sessions.get(&position.session).map(|session| &session.applied_numbers);
        numbers.is_none_or(|numbers| numbers.range_count() < ranges_max || numbers.contains(position.number))
    }

    /// Caches the reply to a command in case the client retries, and evicts replies beyond the limits.
    ///
    /// A session's own limit gives the same table in any order. The total limit does not, so in a partial order a retry may find its reply
    /// at only some members. A limit at admission would not suffice: the size of a reply is unknown there, and one batch has thousands.
    pub fn cache_reply(&mut self, position: SessionPosition, reply: &[u8], limits: ReplyLimits) {
        self.update_session(position.session, |session| {
            session.replies.insert(position.number, reply);
            session.replies.shrink_to(limits.session_bytes_max);
        });
        if self.reply_bytes > limits.total_bytes_max {
            // Freeing half makes the pass over all sessions rare.
            self.shrink_replies_to(limits.total_bytes_max / 2);
        }
    }

    /// Gives the sessions max-min fair shares of `bytes_max`, so that only the largest lose replies.
    fn shrink_replies_to(&mut self, mut bytes_max: usize) {
        let mut sizes: Vec<_> = self.sessions.iter().map(|(&id, session)| (session.replies.bytes(), id)).collect();
        sizes.sort_unstable();
        for (index, &(bytes, id)) in sizes.iter().enumerate() {
            let share_bytes = bytes_max / (sizes.len() - index);
            if bytes > share_bytes {
                self.update_session(id, |session| session.replies.shrink_to(share_bytes));
            }
            bytes_max -= bytes.min(share_bytes);
        }
    }

    /// Changes a session, if it exists, and keeps the totals correct.
    fn update_session<T>(&mut self, id: SessionId, update: impl FnOnce(&mut Session) -> T) -> Option<T> {
        let session = self.sessions.get_mut(&id)?;
        self.reply_bytes -= session.replies.bytes();
        self.range_count -= session.applied_numbers.range_count();
        let result = update(session);
        self.reply_bytes += session.replies.bytes();
        self.range_count += session.applied_numbers.range_count();
        self.changed_sessions.insert(id);
        Some(result)
    }

    fn remove_session(&mut self, id: SessionId) {
        self.update_session(id, std::mem::take);
        self.sessions.remove(&id);
    }

    /// Replaces each cached reply for which `redact` returns another.
    pub fn redact_replies(&mut self, redact: impl Fn(&Bytes) -> Option<Bytes>) {
        for (&id, session) in &mut self.sessions {
            if session.replies.redact(&redact) {
                self.changed_sessions.insert(id);
            }
        }
        self.reply_bytes = self.sessions.values().map(|session| session.replies.bytes()).sum();
    }

    /// Expires the sessions that have had no command for `idle_ms`.
    pub fn expire_sessions(&mut self, idle_ms: u64, time_ms: u64) {
        let cutoff_ms = self.idle_cutoff_ms(idle_ms, time_ms);
        let idle_ids: Vec<_> = self.sessions.iter().filter(|(_, session)| session.last_active_ms < cutoff_ms).map(|(&id, _)| id).collect();
        idle_ids.into_iter().for_each(|id| self.remove_session(id));
    }

    /// Expires all but `kept_count` sessions: first those that never had a command, and then the least recently active.
    pub fn evict_sessions(&mut self, kept_count: usize) {
        let rank = |session: &Session| (!session.applied_numbers.is_empty(), session.last_active_ms, session.applied_numbers.count());
        let mut ranking: Vec<_> = self.sessions.iter().map(|(&id, session)| (rank(session), id)).collect();
        ranking.sort_unstable();
        ranking.into_iter().rev().skip(kept_count).for_each(|(_, id)| self.remove_session(id));
    }

    /// Whether any session has had no command for `idle_ms`.
    pub fn has_idle_session(&self, idle_ms: u64, time_ms: u64) -> bool {
        let cutoff_ms = self.idle_cutoff_ms(idle_ms, time_ms);
        self.sessions.values().any(|session| session.last_active_ms < cutoff_ms)
    }

    /// The number of sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Takes the changes to the stored state since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = Vec::with_capacity(2);
        for key in std::mem::take(&mut self.changed_batches) {
            let value = self.batches.get(&key).map(Wire::to_bytes);
            changes.push(Change { key: entry_key(BATCHES_TAG, &key), value });
        }
        for id in std::mem::take(&mut self.changed_sessions) {
            let value = self.sessions.get(&id).map(Wire::to_bytes);
            changes.push(Change { key: entry_key(SESSIONS_TAG, &id), value });
        }
        if !changes.is_empty() {
            changes.push(Change { key: entry_key(LOGGED_TIME_TAG, &()), value: Some(self.logged_ms.to_bytes()) });
        }
        if std::mem::take(&mut self.has_group_time_changed) {
            changes.push(Change { key: entry_key(GROUP_TIME_TAG, &()), value: self.group_time.map(|group_time| group_time.to_bytes()) });
        }
        if std::mem::take(&mut self.has_comparison_changed) {
            changes.push(Change { key: entry_key(COMPARISON_TAG, &()), value: self.digest_comparison.as_ref().map(Wire::to_bytes) });
        }
        if std::mem::take(&mut self.has_reconciliation_changed) {
            changes.push(Change { key: entry_key(RECONCILIATION_TAG, &()), value: self.reconciliation.as_ref().map(Wire::to_bytes) });
        }
        changes
    }

    /// The whole table as state entries.
    pub fn state_entries(&self) -> Vec<(Bytes, Bytes)> {
        let batches = self.batches.iter().map(|(key, numbers)| (entry_key(BATCHES_TAG, key), numbers.to_bytes()));
        let sessions = self.sessions.iter().map(|(id, session)| (entry_key(SESSIONS_TAG, id), session.to_bytes()));
        let logged_time = std::iter::once((entry_key(LOGGED_TIME_TAG, &()), self.logged_ms.to_bytes()));
        let group_time = self.group_time.iter().map(|group_time| (entry_key(GROUP_TIME_TAG, &()), group_time.to_bytes()));
        let reconciliation =
            self.reconciliation.iter().map(|reconciliation| (entry_key(RECONCILIATION_TAG, &()), reconciliation.to_bytes()));
        let comparison = self.digest_comparison.iter().map(|comparison| (entry_key(COMPARISON_TAG, &()), comparison.to_bytes()));
        batches.chain(sessions).chain(logged_time).chain(group_time).chain(comparison).chain(reconciliation).collect()
    }

    /// Loads one state entry.
    pub fn load_entry(&mut self, key: &Bytes, value: &Bytes) -> Result<(), Corrupt> {
        match key.first() {
            Some(&BATCHES_TAG) => {
                self.batches.insert(Wire::from_bytes(&key.slice(1..))?, RangeSet::from_bytes(value)?);
            }
            Some(&SESSIONS_TAG) => {
                let session = Session::from_bytes(value)?;
                self.reply_bytes += session.replies.bytes();
                self.range_count += session.applied_numbers.range_count();
                self.sessions.insert(SessionId::from_bytes(&key.slice(1..))?, session);
            }
            Some(&LOGGED_TIME_TAG) => self.logged_ms = u64::from_bytes(value)?,
            Some(&GROUP_TIME_TAG) => self.group_time = Some(GroupTime::from_bytes(value)?),
            Some(&COMPARISON_TAG) => self.digest_comparison = Some(DigestComparison::from_bytes(value)?),
            Some(&RECONCILIATION_TAG) => self.reconciliation = Some(Reconciliation::from_bytes(value)?),
            _ => return Err(Corrupt::new("unknown entry in the table of applied batches and sessions")),
        }
        Ok(())
    }

    /// A hash of the part on which two replicas with equal frontiers agree, unless a partial order has reached the
    /// [total limit](Self::cache_reply) on replies.
    pub fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        for (key, value) in self.state_entries() {
            // The replay entries after a capture are stored in apply order, which may differ between replicas.
            // The comparison includes a report on this copy.
            if ![Some(&LOGGED_TIME_TAG), Some(&RECONCILIATION_TAG), Some(&COMPARISON_TAG)].contains(&key.first()) {
                key.put(&mut bytes);
                value.put(&mut bytes);
            }
        }
        concur_base::helpers::fnv1a(bytes)
    }
}

fn entry_key(tag: u8, key: &impl Wire) -> Bytes {
    encode_to_bytes(|changes| {
        changes.push(tag);
        key.put(changes);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ReplyLimits = ReplyLimits { session_bytes_max: 4000, total_bytes_max: 20_000 };

    fn position_at(number: u64, received_below: u64) -> SessionPosition {
        SessionPosition { session: SessionId(9), number, received_below }
    }

    fn apply(table: &mut AppliedTable, position: SessionPosition, reply_bytes: usize) {
        table.open_session(position.session, 0);
        assert_eq!(table.deduplicate(position, 0), DedupResult::New);
        table.cache_reply(position, &vec![0; reply_bytes], LIMITS);
    }

    #[test]
    fn session_evicts_the_same_replies_in_any_order() {
        for seed in 0..200 {
            let mut rng = concur_base::Rng::new(seed);
            let mut commands: Vec<_> =
                (0..12).map(|number| (position_at(number, rng.between(0, number)), rng.between(0, 2500) as usize)).collect();
            let [first, second] = [(); 2].map(|()| {
                let mut table = AppliedTable::default();
                commands.sort_by_cached_key(|_| rng.next_u64());
                commands.iter().for_each(|&(position, reply_bytes)| apply(&mut table, position, reply_bytes));
                assert!(table.reply_bytes <= LIMITS.session_bytes_max, "seed {seed}");
                assert!(table.sessions[&SessionId(9)].replies.get(11).is_some(), "seed {seed}");
                table.state_entries()
            });
            assert_eq!(first, second, "seed {seed}");
        }
    }

    #[test]
    fn total_limit_evicts_only_from_the_largest_sessions() {
        let mut table = AppliedTable::default();
        let first_in = |id| SessionPosition { session: SessionId(id), ..position_at(0, 0) };
        apply(&mut table, first_in(1), 10);
        for id in 2..100 {
            apply(&mut table, first_in(id), 3000);
            assert!(table.reply_bytes <= LIMITS.total_bytes_max);
        }
        assert_eq!(table.deduplicate(first_in(1), 0), DedupResult::Duplicate(vec![0; 10].into()));
        assert_eq!(table.deduplicate(first_in(2), 0), DedupResult::ReplyDropped);
        let mut copy = AppliedTable::default();
        table.state_entries().iter().for_each(|(key, value)| copy.load_entry(key, value).unwrap());
        assert_eq!((copy.reply_bytes, copy.range_count), (table.reply_bytes, 99));
        table.evict_sessions(0);
        assert_eq!((table.reply_bytes, table.range_count), (0, 0));
    }

    #[test]
    fn session_with_too_many_gaps_takes_only_retries() {
        let mut table = AppliedTable::default();
        for position in (0..SESSION_RANGES_MAX as u64).map(|index| position_at(2 * index, 0)) {
            assert!(table.has_room_for(position));
            apply(&mut table, position, 0);
        }
        assert!(!table.has_room_for(position_at(1 << 40, 0)) && table.has_room_for(position_at(2, 0)));
    }

    #[test]
    fn session_command_runs_once_and_keeps_its_reply() {
        let mut table = AppliedTable::default();
        assert_eq!(table.deduplicate(position_at(0, 0), 5), DedupResult::NoSession);
        table.open_session(SessionId(9), 5);
        assert_eq!(table.deduplicate(position_at(0, 0), 5), DedupResult::New);
        table.cache_reply(position_at(0, 0), b"r", LIMITS);
        assert_eq!(table.deduplicate(position_at(0, 0), 6), DedupResult::Duplicate(Bytes::from_static(b"r")));
        assert_eq!(table.deduplicate(position_at(1, 1), 7), DedupResult::New);
        assert_eq!(table.deduplicate(position_at(0, 0), 8), DedupResult::ReplyDropped);
        table.expire_sessions(0, 9);
        assert_eq!(table.session_count(), 0);
    }

    #[test]
    fn sessions_expire_by_group_time_not_wall_clocks() {
        const HOUR_MS: u64 = 3_600_000;
        let mut table = AppliedTable::default();
        table.open_session(SessionId(9), HOUR_MS);
        assert_eq!((table.apply_tick(0, 400), table.tick_count()), (None, None));
        assert!(table.enable_group_time() && !table.enable_group_time());
        table.expire_sessions(1000, 9 * HOUR_MS);
        assert_eq!(table.session_count(), 1, "a clock that runs ahead expires nothing");
        assert_eq!(table.apply_tick(0, 10_000), Some(ELAPSED_MS_MAX), "one tick's elapsed time is capped");
        assert_eq!(table.apply_tick(0, 400), None, "time that is reported twice counts once");
        for previous_tick_count in 1..4 {
            assert!(!table.has_idle_session(1000, 0));
            assert_eq!(table.apply_tick(previous_tick_count, 399), Some(399));
        }
        assert!(table.has_idle_session(1000, 0), "1597 ms exceed 1000 ms plus the deadline tolerance");
        let mut copy = AppliedTable::default();
        for (key, value) in table.state_entries() {
            copy.load_entry(&key, &value).unwrap();
        }
        assert_eq!((copy.digest(), copy.tick_count()), (table.digest(), Some(4)));
        copy.expire_sessions(1000, 0);
        assert_eq!(copy.session_count(), 0);
    }

    #[test]
    fn table_is_independent_of_apply_order() {
        let digest_after = |order: &[u64]| {
            let mut table = AppliedTable::default();
            table.open_session(SessionId(9), 0);
            for &n in order {
                if table.deduplicate(position_at(n, n / 2), n) == DedupResult::New {
                    table.cache_reply(position_at(n, n / 2), &[n as u8], LIMITS);
                }
            }
            table.digest()
        };
        assert_eq!(digest_after(&[0, 1, 2, 3, 4]), digest_after(&[4, 2, 0, 1, 3]));
    }

    #[test]
    fn session_footprints_conflict_where_the_order_matters() {
        let other = SessionPosition { session: SessionId(8), number: 0, received_below: 0 };
        assert!(!position_at(0, 0).footprint().interferes(&position_at(1, 0).footprint()));
        assert!(!position_at(0, 0).footprint().interferes(&other.footprint()));
        assert!(position_at(0, 0).footprint().interferes(&position_at(0, 1).footprint()));
        assert!(position_at(0, 0).footprint().interferes(&SessionPosition::open_footprint(SessionId(9))));
        assert!(!position_at(0, 0).footprint().interferes(&SessionPosition::open_footprint(SessionId(8))));
    }

    #[test]
    fn state_entries_and_changes_restore_the_table() {
        let mut table = AppliedTable::default();
        table.open_session(SessionId(9), 3);
        table.deduplicate(position_at(4, 0), 3);
        table.cache_reply(position_at(4, 0), b"x", LIMITS);
        table.insert_batch(BatchId { origin: ReplicaId(1), boot: BootCount(300), number: 2 });
        let mut copy = AppliedTable::default();
        for (key, value) in table.state_entries() {
            copy.load_entry(&key, &value).unwrap();
        }
        assert_eq!(copy.digest(), table.digest());
        let mut replayed_table = AppliedTable::default();
        for change in table.take_changes() {
            replayed_table.load_entry(&change.key, &change.value.unwrap()).unwrap();
        }
        assert_eq!(replayed_table.digest(), table.digest());
    }

    #[test]
    fn session_tick_charges_a_session_only_for_whole_intervals() {
        let mut table = AppliedTable::default();
        table.enable_group_time();
        table.open_session(SessionId(1), 0);
        for previous_tick_count in 0..2 {
            assert!(table.apply_session_tick(previous_tick_count, 60_000) && !table.apply_session_tick(previous_tick_count, 60_000));
            assert!(!table.has_idle_session(60_000, 0));
        }
        assert!(table.apply_session_tick(2, 60_000) && table.has_idle_session(119_000, 0));
    }
}
