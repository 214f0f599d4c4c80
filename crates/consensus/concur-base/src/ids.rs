//! Typed identifiers: replicas, epochs, instances, batches, ballots and tickets.

use crate::{Malformed, Reader, Wire, wire_newtype, wire_struct};
use std::fmt;

/// The maximum number of replicas, of any role, in one configuration of a group.
pub const REPLICAS_MAX: usize = 64;

/// A replica's number in its group's configuration, in `0..64`. The configuration maps it to a member and its addresses. A later epoch may
/// reuse the number for another member; peers distinguish the two by their boot counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ReplicaId(pub u8);

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", self.0)
    }
}

impl Wire for ReplicaId {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.0);
    }
    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        match r.byte()? {
            n if usize::from(n) < REPLICAS_MAX => Ok(Self(n)),
            _ => Err(Malformed { what: "replica number" }),
        }
    }
}

/// A set of replicas.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ReplicaSet(pub u64);

impl ReplicaSet {
    /// The empty set.
    pub const EMPTY: Self = Self(0);

    /// Replicas `0..n`.
    pub fn first(n: usize) -> Self {
        assert!(n <= REPLICAS_MAX);
        if n == REPLICAS_MAX { Self(u64::MAX) } else { Self((1 << n) - 1) }
    }

    /// The set that contains only `id`.
    pub fn one(id: ReplicaId) -> Self {
        Self(1 << id.0)
    }

    /// Whether `id` is in the set.
    pub fn contains(self, id: ReplicaId) -> bool {
        self.0 & (1 << id.0) != 0
    }

    /// Adds `id`, and returns whether it was absent.
    pub fn insert(&mut self, id: ReplicaId) -> bool {
        let was_present = self.contains(id);
        self.0 |= 1 << id.0;
        !was_present
    }

    /// Removes `id`.
    pub fn remove(&mut self, id: ReplicaId) {
        self.0 &= !(1 << id.0);
    }

    /// The set with `id` added.
    pub fn with(self, id: ReplicaId) -> Self {
        Self(self.0 | 1 << id.0)
    }

    /// The set without `id`.
    pub fn without(self, id: ReplicaId) -> Self {
        Self(self.0 & !(1 << id.0))
    }

    /// The replicas in either set.
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The replicas in both sets.
    pub fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// The replicas that are not in `other`.
    pub fn minus(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Whether `other` contains every replica of this set.
    pub fn is_subset(self, other: Self) -> bool {
        self.0 & !other.0 == 0
    }

    /// The number of replicas.
    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Whether the set is empty.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The replicas, in ascending order.
    pub fn iter(self) -> impl Iterator<Item = ReplicaId> + Clone {
        let mut remaining = self.0;
        std::iter::from_fn(move || {
            if remaining == 0 {
                return None;
            }
            let n = remaining.trailing_zeros();
            remaining &= remaining - 1;
            Some(ReplicaId(n as u8))
        })
    }
}

impl FromIterator<ReplicaId> for ReplicaSet {
    fn from_iter<I: IntoIterator<Item = ReplicaId>>(ids: I) -> Self {
        ids.into_iter().fold(Self::EMPTY, Self::with)
    }
}

impl fmt::Debug for ReplicaSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter().map(|id| id.0)).finish()
    }
}

/// The number of an epoch: a period in which a group has one configuration of members, weights, quorum system and strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Epoch(pub u64);

/// A group of replicas that agree on one history. Each namespace has one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct GroupId(pub u64);

impl GroupId {
    /// The bits that a namespace keeps when it is recovered or restored in a running cluster.
    const INHERITED_BITS: u64 = (1 << 40) - 1;

    /// An id for a group that replaces this one. Only the low 24 bits of `random` count.
    #[must_use]
    pub fn successor(self, random: u64) -> Self {
        Self(self.0 & Self::INHERITED_BITS | random << Self::INHERITED_BITS.count_ones())
    }

    /// Whether the ids are equal, or one descends from the other through [successors](Self::successor).
    pub fn is_related_to(self, other: Self) -> bool {
        (self.0 ^ other.0) & Self::INHERITED_BITS == 0
    }
}

/// One sequence of instances. Slot protocols have a single lane, EPaxos has one for each voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LaneId(pub u8);

/// A consensus instance: the position at which one value is decided, within one epoch. Numbers start at 0 in each lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instance {
    /// The lane.
    pub lane: LaneId,
    /// The number within the lane.
    pub number: u64,
}

impl Instance {
    /// Instance `number` of the only lane of a slot protocol.
    pub fn slot(number: u64) -> Self {
        Self { lane: LaneId(0), number }
    }
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.lane.0, self.number)
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.lane.0, self.number)
    }
}

/// Consecutive instances of one lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Run {
    /// The first instance.
    pub first: Instance,
    /// The number of instances, at least one.
    pub count: u64,
}

impl Run {
    /// The instances, in order.
    pub fn instances(self) -> impl Iterator<Item = Instance> {
        let Self { first: Instance { lane, number }, count } = self;
        (number..number.saturating_add(count)).map(move |number| Instance { lane, number })
    }
}

impl From<Instance> for Run {
    fn from(first: Instance) -> Self {
        Self { first, count: 1 }
    }
}

/// A durable count of a member's starts. Peers reject a member whose count is lower than a count that it has already reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BootCount(pub u64);

/// The unique id of a batch: its origin, the origin's boot count, and a sequence number within that boot. The id is the same in every
/// re-proposal, so every replica can detect a batch that it has already applied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId {
    /// The replica that received the batch's commands from clients.
    pub origin: ReplicaId,
    /// That replica's boot count.
    pub boot: BootCount,
    /// The sequence number within that boot.
    pub number: u64,
}

impl Wire for BatchId {
    fn put(&self, out: &mut Vec<u8>) {
        self.origin.put(out);
        self.boot.put(out);
        self.number.put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let id = Self { origin: Wire::get(r)?, boot: Wire::get(r)?, number: Wire::get(r)? };
        // Applied numbers are stored as half-open ranges, which cannot contain `u64::MAX`.
        if id.number == u64::MAX { Err(Malformed { what: "batch number" }) } else { Ok(id) }
    }
}

impl fmt::Debug for BatchId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b{}/{}/{}", self.origin.0, self.boot.0, self.number)
    }
}

/// A ballot: a round and the replica that owns it, ordered by round, then owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ballot {
    /// The round.
    pub round: u64,
    /// Its owner.
    pub owner: ReplicaId,
}

/// A log sequence number: the index of a record among those that a replica has persisted since its process started. "Durable through a
/// ticket" means that this record and all earlier ones are durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ticket(pub u64);

/// The id of a round of reads that share one read barrier. It includes the boot count, and is never reused within a boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId {
    /// The boot count.
    pub boot: BootCount,
    /// The sequence number within that boot.
    pub number: u64,
}

/// A client's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SessionId(pub u64);

wire_newtype!(ReplicaSet, Epoch, GroupId, BootCount, Ticket, SessionId, LaneId);
wire_struct!(Instance { lane, number });
wire_struct!(Run { first, count });
wire_struct!(Ballot { round, owner });
wire_struct!(ReadId { boot, number });
