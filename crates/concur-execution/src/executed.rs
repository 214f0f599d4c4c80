//! The table of what was applied: batches by id, and clients' sessions. It is part of the replicated state and of every snapshot.
//!
//! Commands that do not conflict may be applied in different orders, and the table must come out the same. So a session keeps the *set* of
//! numbers that it has applied, with the replies that its client may still ask for, never just the last number. The ids of batches form one
//! set for each run of their origin's process. Two commands of a session conflict only if they have the same number, and all of them
//! conflict with the opening of the session ([`InSession::footprint`]).
//!
//! A session expires by the group's time ([`Executed::tick`]), or by logged time if the group does not agree on time, and for no other
//! reason. The table limits neither the number of sessions nor the replies that a client has not claimed: refusing one would make commands
//! conflict. Whoever admits requests has to limit them.

use crate::parted::{Entries, Parted, Since};
use bytes::Bytes;
use concur_core::wire::encoded;
use concur_core::{
    BatchId, BootCount, Change, Corrupt, ELAPSED_MS_AHEAD, ELAPSED_MS_MAX, Footprint, Malformed, RangeSet, Reader, ReplicaId, SessionId,
    Span, Wire, wire_struct,
};
use std::collections::{BTreeMap, BTreeSet};

/// A command's place in its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct InSession {
    /// The session.
    pub session: SessionId,
    /// The command's number in the session; each number is applied at most once.
    pub number: u64,
    /// The client has received the replies to all numbers below this one.
    pub received_below: u64,
}

impl Wire for InSession {
    fn put(&self, out: &mut Vec<u8>) {
        self.session.put(out);
        self.number.put(out);
        self.received_below.put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let place = Self { session: Wire::get(r)?, number: Wire::get(r)?, received_below: Wire::get(r)? };
        // `u64::MAX` is excluded, because the applied numbers are stored as half-open ranges.
        if place.number > Self::NUMBER_MAX { Err(Malformed { what: "number in a session" }) } else { Ok(place) }
    }
}

impl InSession {
    /// The highest number of a command in a session.
    pub const NUMBER_MAX: u64 = u64::MAX - 1;

    /// What a session's command touches besides its keys in the state machine: the session and its own number. So two commands with the
    /// same number have one order on all replicas, and all of them apply the same one.
    pub fn footprint(&self) -> Footprint {
        let (mut session, mut number) = (session_key(self.session), session_key(self.session));
        session.push(0);
        number.push(1);
        number.extend_from_slice(&self.number.to_be_bytes());
        Footprint::Spans { reads: vec![Span::Key(session.into())], writes: vec![Span::Key(number.into())] }
    }

    /// What the opening of a session touches: it conflicts with every command of the session.
    pub fn beginning(session: SessionId) -> Footprint {
        let mut key = session_key(session);
        key.push(0);
        Footprint::write(key.into())
    }
}

/// A key beside those of the state machine. If one of them happens to be equal, two commands get an order that they do not need.
fn session_key(session: SessionId) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.extend_from_slice(b"\0session\0");
    key.extend_from_slice(&session.0.to_be_bytes());
    key
}

/// The applied batches and the clients' sessions.
#[derive(Debug, Clone, Default)]
pub struct Executed {
    batches: BTreeMap<(ReplicaId, BootCount), RangeSet>,
    sessions: BTreeMap<SessionId, Session>,
    logged_ms: u64,
    /// The group's time; `None` if sessions expire by logged time.
    agreed: Option<Agreed>,
    changed_agreed: bool,
    /// Set if the members' states may differ, because they date from before the group agreed on time.
    parted: Option<Parted>,
    changed_parted: bool,
    changed_batches: BTreeSet<(ReplicaId, BootCount)>,
    changed_sessions: BTreeSet<SessionId>,
}

/// The group's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Agreed {
    /// How many ticks were applied. A tick names the number before it, so if two cover the same time only the first counts.
    ticks: u64,
    ms: u64,
}

wire_struct!(Agreed { ticks, ms });

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Session {
    /// When its last command was applied, by the time by which sessions expire.
    active_ms: u64,
    /// The client no longer asks for replies below this number.
    received_below: u64,
    executed: RangeSet,
    replies: BTreeMap<u64, Bytes>,
}

wire_struct!(Session { active_ms, received_below, executed, replies });

/// What a session knows about a command that is to be applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seen {
    /// It is new: apply it.
    First,
    /// It was applied, and this was the reply; empty if the client has said that it received the reply.
    Before(Bytes),
    /// The session does not exist.
    NoSession,
}

const BATCHES: u8 = b'b';
const SESSIONS: u8 = b's';
const LOGGED: u8 = b't';
const AGREED: u8 = b'e';
const PARTED: u8 = b'p';

impl Executed {
    /// Marks a batch as applied; false if it already was.
    pub fn begin(&mut self, id: BatchId) -> bool {
        let first = self.batches.entry((id.origin, id.boot)).or_default().insert(id.number);
        if first {
            self.changed_batches.insert((id.origin, id.boot));
        }
        first
    }

    /// Whether a batch was applied.
    pub fn contains(&self, id: BatchId) -> bool {
        self.batches.get(&(id.origin, id.boot)).is_some_and(|numbers| numbers.contains(id.number))
    }

    /// Advances logged time, which never falls, and returns it.
    pub fn advance_time(&mut self, logged_ms: u64) -> u64 {
        self.logged_ms = self.logged_ms.max(logged_ms);
        self.logged_ms
    }

    /// Logged time.
    pub fn logged_ms(&self) -> u64 {
        self.logged_ms
    }

    /// From now on the group agrees on time; false if it already did. Every session starts its idle time anew.
    pub fn agree_on_time(&mut self) -> bool {
        if self.agreed.is_some() {
            return false;
        }
        (self.agreed, self.changed_agreed) = (Some(Agreed::default()), true);
        for (&id, session) in &mut self.sessions {
            session.active_ms = 0;
            self.changed_sessions.insert(id);
        }
        true
    }

    /// Records that the members' states may differ: see [`join`](Self::join).
    pub fn part(&mut self) {
        (self.parted, self.changed_parted) = (Some(Parted::default()), true);
    }

    /// Whether the members' states may differ.
    pub fn is_parted(&self) -> bool {
        self.parted.is_some()
    }

    /// A member captures its state here, for all of them.
    pub fn take_here(&mut self, of: BatchId) {
        if let Some(parted) = &mut self.parted {
            parted.take_here(of);
            self.changed_parted = true;
        }
    }

    /// Keeps what is applied after the captured state.
    pub fn keep_since(&mut self, since: impl FnOnce() -> Since) {
        if let Some(parted) = self.parted.as_mut().filter(|parted| parted.is_taken()) {
            parted.keep(since());
            self.changed_parted = true;
        }
    }

    /// Adds a part of the captured state. When it is complete, returns that state, and what was applied after it.
    pub fn join(&mut self, of: BatchId, part: (u64, u64), entries: Entries) -> Option<(Entries, Vec<Since>)> {
        self.changed_parted |= self.parted.is_some();
        Some(self.parted.take_if(|parted| parted.add(of, part, entries))?.join())
    }

    /// How many ticks were applied; `None` if the group does not agree on time.
    pub fn ticks(&self) -> Option<u64> {
        self.agreed.map(|agreed| agreed.ticks)
    }

    /// A member reports how much time has passed since the tick `after`. Returns how much the group counts; `None` if that time was already
    /// counted.
    pub fn tick(&mut self, after: u64, by_ms: u64) -> Option<u64> {
        self.tick_up_to(after, by_ms, ELAPSED_MS_MAX)
    }

    /// Like [`tick`](Self::tick), for a tick that may count up to `by_ms_max`.
    pub fn tick_up_to(&mut self, after: u64, by_ms: u64, by_ms_max: u64) -> Option<u64> {
        let agreed = self.agreed.as_mut().filter(|agreed| agreed.ticks == after)?;
        let by_ms = by_ms.min(by_ms_max);
        (agreed.ticks, agreed.ms) = (after + 1, agreed.ms.saturating_add(by_ms));
        self.changed_agreed = true;
        Some(by_ms)
    }

    /// Like [`tick`](Self::tick), without a limit on the time. A session that was active since the last tick is not charged for it.
    /// Returns whether the tick counted.
    pub fn tick_sessions(&mut self, after: u64, by_ms: u64) -> bool {
        let before_ms = self.session_ms(0);
        if self.tick_up_to(after, by_ms, u64::MAX).is_none() {
            return false;
        }
        // Just before the new time, so that the next tick tells these sessions from those that are active again.
        let active_ms = self.session_ms(0).saturating_sub(1).max(before_ms);
        for (&id, session) in self.sessions.iter_mut().filter(|(_, session)| session.active_ms >= before_ms) {
            session.active_ms = session.active_ms.max(active_ms);
            self.changed_sessions.insert(id);
        }
        true
    }

    /// The time by which sessions expire, at a logged time.
    fn session_ms(&self, time_ms: u64) -> u64 {
        self.agreed.map_or(time_ms, |agreed| agreed.ms)
    }

    /// A session that was last active before this time has been idle for longer than `idle_ms`.
    fn idle_before(&self, idle_ms: u64, time_ms: u64) -> u64 {
        let ahead_ms = if self.agreed.is_some() { ELAPSED_MS_AHEAD } else { 0 };
        self.session_ms(time_ms).saturating_sub(idle_ms.saturating_add(ahead_ms))
    }

    /// Opens a session; opening it again has no effect.
    pub fn open(&mut self, id: SessionId, time_ms: u64) {
        let time_ms = self.session_ms(time_ms);
        let session = self.sessions.entry(id).or_default();
        session.active_ms = session.active_ms.max(time_ms);
        self.changed_sessions.insert(id);
    }

    /// Whether a command of a session must be applied.
    pub fn seen(&mut self, at: InSession, time_ms: u64) -> Seen {
        let time_ms = self.session_ms(time_ms);
        let Some(session) = self.sessions.get_mut(&at.session) else {
            return Seen::NoSession;
        };
        session.active_ms = session.active_ms.max(time_ms);
        session.received_below = session.received_below.max(at.received_below);
        while session.replies.first_key_value().is_some_and(|(&number, _)| number < session.received_below) {
            session.replies.pop_first();
        }
        self.changed_sessions.insert(at.session);
        if session.executed.insert(at.number) {
            return Seen::First;
        }
        Seen::Before(session.replies.get(&at.number).cloned().unwrap_or_default())
    }

    /// Keeps the reply to a command in case the client asks again.
    pub fn keep_reply(&mut self, at: InSession, reply: Bytes) {
        if let Some(session) = self.sessions.get_mut(&at.session)
            && at.number >= session.received_below
        {
            session.replies.insert(at.number, reply);
        }
    }

    /// Expires the sessions that have had no command for `idle_ms`.
    pub fn expire(&mut self, idle_ms: u64, time_ms: u64) {
        let before_ms = self.idle_before(idle_ms, time_ms);
        let changed = &mut self.changed_sessions;
        self.sessions.retain(|&id, session| {
            let live = session.active_ms >= before_ms;
            if !live {
                changed.insert(id);
            }
            live
        });
    }

    /// Whether any session has had no command for `idle_ms`.
    pub fn any_idle(&self, idle_ms: u64, time_ms: u64) -> bool {
        let before_ms = self.idle_before(idle_ms, time_ms);
        self.sessions.values().any(|session| session.active_ms < before_ms)
    }

    /// How many sessions there are.
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// The changes to the durable image since the last call.
    pub fn changes(&mut self) -> Vec<Change> {
        let mut out = Vec::with_capacity(2);
        for key in std::mem::take(&mut self.changed_batches) {
            let value = self.batches.get(&key).map(Wire::to_bytes);
            out.push(Change { key: image_key(BATCHES, &key), value });
        }
        for id in std::mem::take(&mut self.changed_sessions) {
            let value = self.sessions.get(&id).map(Wire::to_bytes);
            out.push(Change { key: image_key(SESSIONS, &id), value });
        }
        if !out.is_empty() {
            out.push(Change { key: image_key(LOGGED, &()), value: Some(self.logged_ms.to_bytes()) });
        }
        if std::mem::take(&mut self.changed_agreed) {
            out.push(Change { key: image_key(AGREED, &()), value: self.agreed.map(|agreed| agreed.to_bytes()) });
        }
        if std::mem::take(&mut self.changed_parted) {
            out.push(Change { key: image_key(PARTED, &()), value: self.parted.as_ref().map(Wire::to_bytes) });
        }
        out
    }

    /// The whole durable image.
    pub fn image(&self) -> Vec<(Bytes, Bytes)> {
        let batches = self.batches.iter().map(|(key, numbers)| (image_key(BATCHES, key), numbers.to_bytes()));
        let sessions = self.sessions.iter().map(|(id, session)| (image_key(SESSIONS, id), session.to_bytes()));
        let logged = std::iter::once((image_key(LOGGED, &()), self.logged_ms.to_bytes()));
        let agreed = self.agreed.iter().map(|agreed| (image_key(AGREED, &()), agreed.to_bytes()));
        let parted = self.parted.iter().map(|parted| (image_key(PARTED, &()), parted.to_bytes()));
        batches.chain(sessions).chain(logged).chain(agreed).chain(parted).collect()
    }

    /// Loads one entry of an image.
    pub fn load(&mut self, key: &Bytes, value: &Bytes) -> Result<(), Corrupt> {
        match key.first() {
            Some(&BATCHES) => {
                self.batches.insert(Wire::from_bytes(&key.slice(1..))?, RangeSet::from_bytes(value)?);
            }
            Some(&SESSIONS) => {
                self.sessions.insert(SessionId::from_bytes(&key.slice(1..))?, Session::from_bytes(value)?);
            }
            Some(&LOGGED) => self.logged_ms = u64::from_bytes(value)?,
            Some(&AGREED) => self.agreed = Some(Agreed::from_bytes(value)?),
            Some(&PARTED) => self.parted = Some(Parted::from_bytes(value)?),
            _ => return Err(Corrupt::new("unknown entry in the table of what was executed")),
        }
        Ok(())
    }

    /// A hash of the part on which two replicas with equal frontiers must agree.
    pub fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        for (key, value) in self.image() {
            // What follows a captured state is kept in the order in which it was applied, and that may differ between replicas.
            if ![Some(&LOGGED), Some(&PARTED)].contains(&key.first()) {
                key.put(&mut bytes);
                value.put(&mut bytes);
            }
        }
        bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
    }
}

fn image_key(kind: u8, key: &impl Wire) -> Bytes {
    encoded(|out| {
        out.push(kind);
        key.put(out);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(number: u64, received_below: u64) -> InSession {
        InSession { session: SessionId(9), number, received_below }
    }

    #[test]
    fn session_command_runs_once_and_keeps_its_reply() {
        let mut executed = Executed::default();
        assert_eq!(executed.seen(at(0, 0), 5), Seen::NoSession);
        executed.open(SessionId(9), 5);
        assert_eq!(executed.seen(at(0, 0), 5), Seen::First);
        executed.keep_reply(at(0, 0), Bytes::from_static(b"r"));
        assert_eq!(executed.seen(at(0, 0), 6), Seen::Before(Bytes::from_static(b"r")));
        assert_eq!(executed.seen(at(1, 1), 7), Seen::First);
        assert_eq!(executed.seen(at(0, 0), 8), Seen::Before(Bytes::new()));
        executed.expire(0, 9);
        assert_eq!(executed.sessions(), 0);
    }

    #[test]
    fn sessions_expire_by_group_time_not_wall_clocks() {
        const HOUR_MS: u64 = 3_600_000;
        let mut executed = Executed::default();
        executed.open(SessionId(9), HOUR_MS);
        assert_eq!((executed.tick(0, 400), executed.ticks()), (None, None));
        assert!(executed.agree_on_time() && !executed.agree_on_time());
        executed.expire(1000, 9 * HOUR_MS);
        assert_eq!(executed.sessions(), 1, "a clock that runs ahead expires nothing");
        assert_eq!(executed.tick(0, 10_000), Some(ELAPSED_MS_MAX), "one tick counts no more than this");
        assert_eq!(executed.tick(0, 400), None, "time that is reported twice counts once");
        for after in 1..4 {
            assert!(!executed.any_idle(1000, 0));
            assert_eq!(executed.tick(after, 399), Some(399));
        }
        assert!(executed.any_idle(1000, 0), "1597 ms exceed 1000 ms and the allowance");
        let mut copy = Executed::default();
        for (key, value) in executed.image() {
            copy.load(&key, &value).unwrap();
        }
        assert_eq!((copy.digest(), copy.ticks()), (executed.digest(), Some(4)));
        copy.expire(1000, 0);
        assert_eq!(copy.sessions(), 0);
    }

    #[test]
    fn executed_tables_do_not_depend_on_the_order() {
        let run = |order: &[u64]| {
            let mut executed = Executed::default();
            executed.open(SessionId(9), 0);
            for &n in order {
                if executed.seen(at(n, n / 2), n) == Seen::First {
                    executed.keep_reply(at(n, n / 2), Bytes::from(vec![n as u8]));
                }
            }
            executed.digest()
        };
        assert_eq!(run(&[0, 1, 2, 3, 4]), run(&[4, 2, 0, 1, 3]));
    }

    #[test]
    fn session_footprints_conflict_where_the_order_matters() {
        let other = InSession { session: SessionId(8), number: 0, received_below: 0 };
        assert!(!at(0, 0).footprint().interferes(&at(1, 0).footprint()));
        assert!(!at(0, 0).footprint().interferes(&other.footprint()));
        assert!(at(0, 0).footprint().interferes(&at(0, 1).footprint()));
        assert!(at(0, 0).footprint().interferes(&InSession::beginning(SessionId(9))));
        assert!(!at(0, 0).footprint().interferes(&InSession::beginning(SessionId(8))));
    }

    #[test]
    fn executed_image_holds_everything() {
        let mut executed = Executed::default();
        executed.open(SessionId(9), 3);
        executed.seen(at(4, 0), 3);
        executed.keep_reply(at(4, 0), Bytes::from_static(b"x"));
        executed.begin(BatchId { origin: ReplicaId(1), boot: BootCount(300), number: 2 });
        let mut copy = Executed::default();
        for (key, value) in executed.image() {
            copy.load(&key, &value).unwrap();
        }
        assert_eq!(copy.digest(), executed.digest());
        let mut replayed = Executed::default();
        for change in executed.changes() {
            replayed.load(&change.key, &change.value.unwrap()).unwrap();
        }
        assert_eq!(replayed.digest(), executed.digest());
    }

    #[test]
    fn session_tick_charges_a_session_only_for_whole_intervals() {
        let mut executed = Executed::default();
        executed.agree_on_time();
        executed.open(SessionId(1), 0);
        for after in 0..2 {
            assert!(executed.tick_sessions(after, 60_000) && !executed.tick_sessions(after, 60_000));
            assert!(!executed.any_idle(60_000, 0));
        }
        assert!(executed.tick_sessions(2, 60_000) && executed.any_idle(119_000, 0));
    }
}
