//! The rules of locks and elections, as transactions without I/O. The lock service, the native client and the simulator all run them.
//!
//! A contender has one *entry* in the lock's queue: the key `NAME/LEASE`, as in etcd, with a suffix for a shared or counted lock. Entries
//! are ordered by create revision. Other keys under `NAME/`, such as those of the lock `NAME/child`, are ignored.
//!
//! A contender whose turn has come also writes the key `NAME`, which excludes clients that use only that key. The revision of this write
//! is the fencing token's. An exclusive holder attaches `NAME` to its lease. Shared and counted holders hold it *jointly*: it has no
//! lease, because it must outlive each of them, and the last to leave or the next exclusive holder removes it.
//!
//! A free lock takes one commit: the transaction that joins an empty queue also takes the lock, and reads the token. A hand-over takes
//! two, the release and the successor's write, because a [stale read](Acquisition::preview) suffices to find the successor's turn.
//!
//! Every transaction here is idempotent, so it may be repeated after an unknown outcome, or arrive late.

mod service;

pub use service::{AcquireCall, ClaimSearch};

use crate::{
    Compare, DeleteRange, KeyValue, LeaseId, Op, OpReply, Put, RangeAnswer, RangeQuery, Relation, Revision, SortOrder, SortTarget, Target,
    Txn, TxnReply,
};
use bytes::Bytes;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

/// The value of `NAME` while it is held jointly.
const JOINT_VALUE: Bytes = Bytes::from_static(b"concur: held jointly");
/// The value of `NAME` while its exclusive holder also has an entry.
const QUEUED_VALUE: Bytes = Bytes::from_static(b"concur: held exclusively");
/// The number of keys that the first read of a queue returns. It grows until it decides the question.
const WINDOW_KEYS_MIN: i64 = 8;

/// Who may hold a lock at the same time. Contenders of different modes exclude each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum LockMode {
    /// One holder.
    #[default]
    Exclusive,
    /// Any number of holders.
    Shared,
    /// At most this many holders: a semaphore.
    Counted(NonZeroU32),
}

impl fmt::Display for LockMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive => f.write_str("exclusive"),
            Self::Shared => f.write_str("shared"),
            Self::Counted(limit) => write!(f, "limit-{limit}"),
        }
    }
}

impl LockMode {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "exclusive" => Some(Self::Exclusive),
            "shared" => Some(Self::Shared),
            _ => text.strip_prefix("limit-")?.parse().ok().map(Self::Counted),
        }
    }
}

/// One lease's claim on a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    name: Bytes,
    mode: LockMode,
    lease: LeaseId,
}

impl Claim {
    /// Creates a claim. A lease may have only one claim on a name.
    pub fn new(name: Bytes, mode: LockMode, lease: LeaseId) -> Self {
        Self { name, mode, lease }
    }

    /// The lock's name.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// The lease of the claim.
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// The mode of the claim.
    pub fn mode(&self) -> LockMode {
        self.mode
    }

    /// Releases the lock, or leaves its queue. Follow it with [`cleanup`](Self::cleanup).
    pub fn release(&self) -> Txn {
        let free_name = when(vec![compare(&self.name, Target::Lease(self.lease))], vec![delete(&self.name)], vec![]);
        when(vec![], [self.delete_entry(), vec![Op::Txn(free_name)]].concat(), vec![])
    }

    /// Frees `NAME` if its last joint holder has left. An exclusive claim needs no cleanup.
    pub fn cleanup(&self) -> Option<Txn> {
        let (key, range_end) = queue_range(&self.name);
        let has_no_holder = Compare { key, range_end, relation: Relation::Less, target: Target::Version(2) };
        let txn = when(vec![compare(&self.name, Target::Value(JOINT_VALUE)), has_no_holder], vec![delete(&self.name)], vec![]);
        (self.mode != LockMode::Exclusive).then_some(txn)
    }

    fn is_waiting(&self) -> Compare {
        match self.mode {
            LockMode::Exclusive => Compare { relation: Relation::NotEqual, ..compare(&self.name, Target::Lease(self.lease)) },
            _ => Compare { relation: Relation::Less, ..compare(&self.entry_key(), Target::Version(2)) },
        }
    }

    fn delete_entry(&self) -> Vec<Op> {
        vec![delete(&self.entry_key()), delete(&self.repetition_key())]
    }

    /// The key whose last write took the lock.
    fn token_key(&self) -> Bytes {
        if self.mode == LockMode::Exclusive { self.name.clone() } else { self.entry_key() }
    }

    fn entry_key(&self) -> Bytes {
        let suffix = if self.mode == LockMode::Exclusive { String::new() } else { format!(".{}", self.mode) };
        [&self.name[..], b"/", lease_text(self.lease).as_bytes(), suffix.as_bytes()].concat().into()
    }

    fn put(&self, key: Bytes, value: Bytes) -> Op {
        Op::Put(Put { key, value, lease: self.lease, ..Put::default() })
    }
}

/// The proof of one acquisition: the name, the mode, the holder's lease and the fencing token. Its text is
/// `MODE:EPOCH.REVISION:LEASE:NAME`, with the name percent-encoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sequencer {
    claim: Claim,
    epoch: u64,
    revision: Revision,
}

/// A text is not a [`Sequencer`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid sequencer: expected MODE:EPOCH.REVISION:LEASE:NAME, as an acquisition returns it")]
#[non_exhaustive]
pub struct InvalidSequencer;

concur_base::debug_as_display!(InvalidSequencer);

impl Sequencer {
    /// The claim that acquired the lock.
    pub fn claim(&self) -> &Claim {
        &self.claim
    }

    /// The fencing token, as the epoch and the revision.
    pub fn token(&self) -> (u64, u64) {
        (self.epoch, self.revision.0.unsigned_abs())
    }

    /// Conditions that are true only while this acquisition holds the lock. Add them to a transaction to fence it.
    pub fn guard(&self) -> Vec<Compare> {
        let key = self.claim.token_key();
        // A restore gives the key a new revision. One from etcd's format may repeat a revision, but not with the same lease.
        vec![compare(&key, Target::Mod(self.revision)), compare(&key, Target::Lease(self.claim.lease))]
    }

    /// A read that succeeds only while this acquisition holds the lock.
    pub fn check(&self) -> Txn {
        when(self.guard(), vec![], vec![])
    }

    /// Like [`check`](Self::check), and also reads both of the holder's keys. It needs permission for the queue.
    #[doc(hidden)]
    pub fn inspect(&self) -> Txn {
        let entry = RangeQuery { key: self.claim.entry_key(), keys_only: true, ..RangeQuery::default() };
        when(self.guard(), vec![read(&self.claim.name), Op::Range(entry)], vec![])
    }

    /// The changes that may end this acquisition, from the reply to [`inspect`](Self::inspect) or [`check`](Self::check). `None` if it has
    /// ended. A holder needs both of its keys: etcd's clients ignore `NAME`, and single-key clients ignore the entry.
    #[doc(hidden)]
    pub fn held_until(&self, reply: &TxnReply) -> Option<(Wakeup, Option<Wakeup>)> {
        let token_change = reply.succeeded.then(|| Wakeup::after(reply, (self.claim.token_key(), Bytes::new())))?;
        let [name, entry] = ranges(reply).map(|range| range.kvs.first()).collect::<Vec<_>>()[..] else { return Some((token_change, None)) };
        let other_key = match self.claim.mode {
            LockMode::Exclusive if name?.value != QUEUED_VALUE => return Some((token_change, None)),
            LockMode::Exclusive => entry?,
            _ => name?,
        };
        // Proclamations and further joint holders rewrite this key.
        let deletion = Wakeup { ignores_puts: true, ..Wakeup::after(reply, (other_key.key.clone(), Bytes::new())) };
        (other_key.create_revision <= self.revision).then_some((token_change, Some(deletion)))
    }

    /// Replaces a leader's value, if it still leads. `None` unless the lock is exclusive.
    pub fn proclaim(&self, value: Bytes) -> Option<Txn> {
        let key = self.claim.entry_key();
        let conditions = [self.guard(), vec![compare(&key, Target::Lease(self.claim.lease))]].concat();
        (self.claim.mode == LockMode::Exclusive).then(|| when(conditions, vec![self.claim.put(key, value)], vec![]))
    }
}

impl fmt::Display for Sequencer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}.{}:{}:", self.claim.mode, self.epoch, self.revision.0, self.claim.lease.0)?;
        self.claim.name.iter().try_for_each(|&byte| match byte {
            _ if byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte) => write!(f, "{}", char::from(byte)),
            _ => write!(f, "%{byte:02X}"),
        })
    }
}

impl FromStr for Sequencer {
    type Err = InvalidSequencer;

    fn from_str(text: &str) -> Result<Self, InvalidSequencer> {
        let parse = || {
            let mut fields = text.splitn(4, ':');
            let (mode, (epoch, revision)) = (LockMode::parse(fields.next()?)?, fields.next()?.split_once('.')?);
            let (revision, lease) = (Revision(revision.parse().ok()?), LeaseId(fields.next()?.parse().ok()?));
            let mut parts = fields.next()?.split('%');
            let mut name = parts.next()?.as_bytes().to_vec();
            for part in parts {
                let (digits, rest) = part.split_at_checked(2)?;
                name.push(u8::from_str_radix(digits, 16).ok()?);
                name.extend_from_slice(rest.as_bytes());
            }
            // A missing key compares equal to revision 0 and lease 0, so those would pass the guard of a free lock.
            let is_valid = revision.0 > 0 && lease != LeaseId::NONE && !name.is_empty();
            is_valid.then_some(Self { claim: Claim::new(name.into(), mode, lease), epoch: epoch.parse().ok()?, revision })
        };
        parse().ok_or(InvalidSequencer)
    }
}

/// The steps by which a claim acquires a lock. Run [`request`](Self::request), linearizably if it only reads, and pass the reply to
/// [`advance`](Self::advance).
#[derive(Debug, Clone)]
pub struct Acquisition {
    claim: Claim,
    value: Bytes,
    has_queue: bool,
    phase: Phase,
    /// The create revision of the claim's entry; 0 until it is known.
    position: Revision,
    window_keys: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Join,
    Inspect,
    Take,
}

/// The result of one step of an [`Acquisition`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub enum Progress {
    /// Run the next request.
    Continue,
    /// Run the next request after one of these keys has changed. Running it earlier is harmless.
    Wait(Wakeup),
    /// The claim holds the lock.
    Held(Sequencer),
    /// A holder uses this other limit. The caller must release its claim.
    LimitConflict(NonZeroU32),
}

/// The keys to watch, and the first revision that matters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wakeup {
    /// The key, or the start of the range.
    pub key: Bytes,
    /// The end of the range; empty for one key.
    pub range_end: Bytes,
    /// The first revision that was not read.
    pub revision: Revision,
    /// Whether only a deletion matters.
    pub ignores_puts: bool,
}

impl Wakeup {
    fn after(reply: &TxnReply, (key, range_end): (Bytes, Bytes)) -> Self {
        Self { key, range_end, revision: Revision(reply.revision.0 + 1), ignores_puts: false }
    }
}

impl Acquisition {
    /// Acquires through the queue, which needs a total order. `value` is the value of the entry, which observers of an election see.
    pub fn new(claim: Claim, value: Bytes) -> Self {
        Self { claim, value, has_queue: true, phase: Phase::Join, position: Revision(0), window_keys: WINDOW_KEYS_MIN }
    }

    /// Acquires an exclusive lock through the key `NAME` alone, in no particular order.
    pub fn without_queue(name: Bytes, lease: LeaseId) -> Self {
        Self { has_queue: false, phase: Phase::Take, ..Self::new(Claim::new(name, LockMode::Exclusive, lease), Bytes::new()) }
    }

    /// The next transaction.
    pub fn request(&self) -> Txn {
        let (claim, entry_key) = (&self.claim, self.claim.entry_key());
        match self.phase {
            Phase::Join => {
                let put = claim.put(entry_key.clone(), self.value.clone());
                let join = when(vec![compare(&entry_key, Target::Version(0))], vec![put], vec![]);
                self.join(join)
            }
            Phase::Inspect if self.has_queue => when(vec![], self.queue_reads(), vec![]),
            Phase::Inspect => when(vec![], self.holder_reads(), vec![]),
            Phase::Take => when(vec![], [vec![Op::Txn(self.take())], self.holder_reads()].concat(), vec![]),
        }
    }

    /// A transaction that may be sent right behind the [`request`](Self::request), to share its commit. If it succeeds, its reply replaces
    /// the request's. It takes a free shared or counted lock, whose holder writes its entry twice, which one transaction cannot do.
    pub fn follow_up(&self) -> Option<Txn> {
        let claim = &self.claim;
        if self.phase != Phase::Join || claim.mode == LockMode::Exclusive {
            return None;
        }

        let is_alone = compare_range(queue_range(&claim.name), Target::Lease(claim.lease));
        let conditions = vec![compare(&claim.entry_key(), Target::Version(1)), compare(&claim.name, Target::Version(0)), is_alone];
        Some(when(conditions, [self.holder_writes(), self.holder_reads()].concat(), vec![]))
    }

    /// Consumes a possibly stale reply to a request that only reads. If it shows the claim's turn, the next request takes the lock;
    /// otherwise nothing changes. Predecessors only ever leave, so a turn that has come never passes.
    pub fn preview(&mut self, reply: &TxnReply) {
        let mut next = self.clone();
        next.advance(reply, 0);
        if next.phase == Phase::Take {
            *self = next;
        }
    }

    /// Consumes the reply to the last request. `epoch` is the one in which a read was served. A write's epoch is not trusted, so one more
    /// read follows the write that takes the lock.
    pub fn advance(&mut self, reply: &TxnReply, epoch: u64) -> Progress {
        let was_read = self.phase == Phase::Inspect;
        self.advance_in_epoch(reply, was_read.then_some(epoch))
    }

    /// Consumes the reply to the last request, with the epoch in which the store evaluated it, if that is known. A session repeats a
    /// write's stored reply under the epoch of the retry, which must not be passed: its token could exceed that of a later holder.
    pub fn advance_in_epoch(&mut self, reply: &TxnReply, epoch: Option<u64>) -> Progress {
        let phase = std::mem::replace(&mut self.phase, Phase::Inspect);
        let ranges: Vec<&RangeAnswer> = ranges(reply).collect();
        let first_key = |index: usize| ranges.get(index).and_then(|range| range.kvs.first());
        let (name, entry) = (first_key(0), first_key(1));
        let holding_key = match self.claim.mode {
            LockMode::Exclusive => name.filter(|name| name.lease == self.claim.lease),
            _ => entry.filter(|entry| entry.version > 1),
        };
        if let Some(key) = holding_key {
            // An epoch in which the lock is read as held is at least that of every earlier holder, and at most that of every later one.
            let held = |epoch| Progress::Held(Sequencer { claim: self.claim.clone(), epoch, revision: key.mod_revision });
            return epoch.map_or(Progress::Continue, held);
        }
        if phase == Phase::Take {
            return Progress::Continue;
        }

        let wait = |keys| Progress::Wait(Wakeup::after(reply, keys));
        if self.has_queue {
            let (Some(entry), Some(window)) = (entry, ranges.get(2)) else {
                (self.phase, self.position) = (Phase::Join, Revision(0));
                return Progress::Continue;
            };
            let bound = std::mem::replace(&mut self.position, entry.create_revision);
            if bound != Revision(0) && bound != self.position {
                return Progress::Continue;
            }
            match self.find_obstacle(window) {
                Some(Ok(keys)) => return wait(keys),
                Some(Err(limit)) => return Progress::LimitConflict(limit),
                None if window.more => {
                    self.window_keys = self.window_keys.saturating_mul(4);
                    return Progress::Continue;
                }
                None => {}
            }
        }
        if name.is_some_and(|name| !self.has_queue || name.value != JOINT_VALUE) {
            return wait((self.claim.name.clone(), Bytes::new()));
        }
        self.phase = Phase::Take;
        Progress::Continue
    }

    /// Runs `enter`, which creates the entry, and takes an exclusive lock whose queue was empty: conditions see the state before all writes.
    fn join(&self, enter: Txn) -> Txn {
        let mut ops = vec![Op::Txn(enter)];
        if self.claim.mode == LockMode::Exclusive {
            ops.push(Op::Txn(self.take_if(vec![compare_range(queue_range(&self.claim.name), Target::Version(0))])));
        }

        when(vec![], [ops, self.queue_reads()].concat(), vec![])
    }

    /// Reads `NAME` and the claim's entry, which show whether the claim holds the lock.
    fn holder_reads(&self) -> Vec<Op> {
        let entry = self.has_queue.then(|| read(&self.claim.entry_key()));
        [read(&self.claim.name)].into_iter().chain(entry).collect()
    }

    /// Reads `NAME`, the claim's entry, and the newest keys up to that entry.
    fn queue_reads(&self) -> Vec<Op> {
        let window =
            RangeQuery { max_create_revision: self.position, ..queue_query(&self.claim.name, SortOrder::Descend, self.window_keys) };
        [self.holder_reads(), vec![Op::Range(window)]].concat()
    }

    /// The keys to wait for, or a conflicting limit. Each waiter watches one predecessor, so a release wakes only those that may enter.
    fn find_obstacle(&self, window: &RangeAnswer) -> Option<Result<(Bytes, Bytes), NonZeroU32>> {
        let earlier_keys = window.kvs.iter().filter(|key| key.create_revision < self.position);
        let predecessors: Vec<_> = earlier_keys.filter_map(|key| Some((key, entry_mode(&self.claim.name, key)?))).collect();
        let only = |entry: &KeyValue| Some(Ok((entry.key.clone(), Bytes::new())));
        // Only a holder's limit counts: a waiter with another limit may be about to be refused itself.
        let other_limit = |mode| match (self.claim.mode, mode) {
            (LockMode::Counted(limit), LockMode::Counted(other)) if limit != other => Some(other),
            _ => None,
        };
        if let Some(limit) = predecessors.iter().filter(|(entry, _)| entry.version > 1).find_map(|&(_, mode)| other_limit(mode)) {
            return Some(Err(limit));
        }
        for (count, &(entry, mode)) in (1u64..).zip(&predecessors) {
            match (self.claim.mode, mode) {
                (LockMode::Shared, LockMode::Shared) => {}
                _ if other_limit(mode).is_some() => return if window.more { None } else { only(entry) },
                (LockMode::Counted(limit), LockMode::Counted(_)) if count < u64::from(limit.get()) => {}
                // Only the first waiter watches all holders. Taking the lock rewrites its entry, which wakes the second.
                (LockMode::Counted(_), LockMode::Counted(_)) if predecessors[0].0.version > 1 => {
                    return Some(Ok(queue_range(&self.claim.name)));
                }
                (LockMode::Counted(_), LockMode::Counted(_)) => return only(predecessors[0].0),
                _ => return only(entry),
            }
        }
        None
    }

    /// Predecessors only ever leave, so it is still the claim's turn if its entry is unchanged.
    fn take(&self) -> Txn {
        let (claim, entry_key) = (&self.claim, self.claim.entry_key());
        if !self.has_queue {
            return when(vec![compare(&claim.name, Target::Version(0))], self.holder_writes(), vec![]);
        }

        let mut conditions = vec![compare(&entry_key, Target::Create(self.position))];
        if claim.mode != LockMode::Exclusive {
            conditions.push(compare(&entry_key, Target::Version(1)));
        }
        self.take_if(conditions)
    }

    /// Takes the lock if the conditions show the claim's turn, and no single-key client holds `NAME`.
    fn take_if(&self, conditions: Vec<Compare>) -> Txn {
        let name = &self.claim.name;
        let take_joint = when(vec![compare(name, Target::Value(JOINT_VALUE))], self.holder_writes(), vec![]);
        let take_name = when(vec![compare(name, Target::Version(0))], self.holder_writes(), vec![Op::Txn(take_joint)]);
        when(conditions, vec![Op::Txn(take_name)], vec![])
    }

    fn holder_writes(&self) -> Vec<Op> {
        let claim = &self.claim;
        if claim.mode == LockMode::Exclusive {
            return vec![claim.put(claim.name.clone(), if self.has_queue { QUEUED_VALUE } else { Bytes::new() })];
        }

        let joint_name = Put { key: claim.name.clone(), value: JOINT_VALUE, ..Put::default() };
        vec![Op::Put(joint_name), claim.put(claim.entry_key(), self.value.clone())]
    }
}

/// The leader of an election: the first candidate in its queue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's lease.
    pub lease: LeaseId,
    /// The value that it last proclaimed.
    pub value: Bytes,
    /// The revision at which it became a candidate.
    pub revision: Revision,
}

/// The reads that find an election's leader.
#[derive(Debug, Clone)]
pub struct LeaderSearch {
    name: Bytes,
    window_keys: i64,
}

impl LeaderSearch {
    /// Starts a search.
    pub fn new(name: Bytes) -> Self {
        Self { name, window_keys: WINDOW_KEYS_MIN }
    }

    /// The next read.
    pub fn request(&self) -> Txn {
        when(vec![], vec![Op::Range(queue_query(&self.name, SortOrder::Ascend, self.window_keys))], vec![])
    }

    /// The leader, if any, and the keys whose change may replace it. `None` if another read is needed.
    pub fn advance(&mut self, reply: &TxnReply) -> Option<(Option<Leader>, Wakeup)> {
        let entry = ranges(reply).flat_map(|window| &window.kvs).find(|key| entry_mode(&self.name, key).is_some());
        if entry.is_none() && ranges(reply).any(|window| window.more) {
            self.window_keys = self.window_keys.saturating_mul(4);
            return None;
        }
        let keys = entry.map_or_else(|| queue_range(&self.name), |entry| (entry.key.clone(), Bytes::new()));
        let leader = entry.map(|entry| Leader { lease: entry.lease, value: entry.value.clone(), revision: entry.create_revision });
        Some((leader, Wakeup::after(reply, keys)))
    }
}

/// Whether a key is an exclusive holder's `NAME`, or a contender's key in any lock's queue.
pub(crate) fn is_lock_key(key: &[u8], value: &[u8], lease: LeaseId) -> bool {
    if lease == LeaseId::NONE {
        return false;
    }

    let Some(slash) = key.iter().rposition(|&byte| byte == b'/') else { return value == QUEUED_VALUE };
    let suffix = key[slash + 1..].strip_prefix(lease_text(lease).as_bytes());
    value == QUEUED_VALUE || matches!(suffix, Some([] | [b'.', ..]))
}

/// The mode of a key that is an entry of this lock's queue.
fn entry_mode(name: &[u8], key: &KeyValue) -> Option<LockMode> {
    let suffix = std::str::from_utf8(key.key.get(name.len() + 1..)?).ok()?.strip_prefix(&lease_text(key.lease))?;
    match suffix {
        _ if key.lease == LeaseId::NONE => None,
        "" => Some(LockMode::Exclusive),
        _ => LockMode::parse(suffix.strip_prefix('.')?),
    }
}

/// A lease id in hexadecimal, formatted as Go does.
fn lease_text(lease: LeaseId) -> String {
    format!("{}{:x}", if lease.0 < 0 { "-" } else { "" }, lease.0.unsigned_abs())
}

fn queue_range(name: &[u8]) -> (Bytes, Bytes) {
    ([name, b"/"].concat().into(), [name, b"0"].concat().into())
}

fn queue_query(name: &[u8], sort_order: SortOrder, limit: i64) -> RangeQuery {
    let (key, range_end) = queue_range(name);
    RangeQuery { key, range_end, limit, sort_order, sort_target: SortTarget::Create, ..RangeQuery::default() }
}

fn ranges(reply: &TxnReply) -> impl Iterator<Item = &RangeAnswer> {
    reply.replies.iter().filter_map(|reply| if let OpReply::Range(range) = reply { Some(range) } else { None })
}

fn when(compare: Vec<Compare>, success: Vec<Op>, failure: Vec<Op>) -> Txn {
    Txn { compare, success, failure }
}

fn compare(key: &Bytes, target: Target) -> Compare {
    Compare { key: key.clone(), range_end: Bytes::new(), relation: Relation::Equal, target }
}

fn compare_range((key, range_end): (Bytes, Bytes), target: Target) -> Compare {
    Compare { key, range_end, relation: Relation::Equal, target }
}

fn read(key: &Bytes) -> Op {
    Op::Range(RangeQuery { key: key.clone(), ..RangeQuery::default() })
}

fn delete(key: &Bytes) -> Op {
    Op::DeleteRange(DeleteRange { key: key.clone(), ..DeleteRange::default() })
}
