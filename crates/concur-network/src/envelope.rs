//! The messages between replicas of one group: those of the protocol, and those that the replica exchanges for every protocol.

use bytes::Bytes;
use concur_core::wire::encoded_within;
use concur_core::{
    BatchId, BootCount, EncodedEntries, Epoch, Footprint, Frontier, GroupId, Instance, Malformed, ReadId, Reader, Run, Value, Wire,
    wire_enum, wire_struct,
};

/// The version of the encoding; a receiver refuses any other.
const VERSION: u8 = 1;

/// One message between two replicas of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Envelope {
    /// The group.
    pub group: GroupId,
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The message.
    pub body: Body,
}

/// The content of an envelope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// A message of the protocol.
    Protocol(Bytes),
    /// The sender cannot propose this value and asks the receiver to.
    Forward(Value),
    /// The sender does not take up a forwarded batch; `leader` may.
    Declined {
        /// The batch.
        id: BatchId,
        /// The leader, if the sender knows it.
        leader: Option<concur_core::ReplicaId>,
        /// Whether the sender refused because it was too busy.
        busy: bool,
    },
    /// The sender's progress: what it has applied, and what of that is durable.
    Progress {
        /// What it has applied.
        executed: Frontier,
        /// What it has applied and stored durably.
        stored: Frontier,
        /// The incarnation of its disk.
        incarnation: u64,
    },
    /// The sender's disk has this incarnation and holds nothing yet, or nothing that is verified.
    /// What the sender said in earlier incarnations no longer holds.
    HoldsNothing {
        /// The incarnation of its disk.
        incarnation: u64,
    },
    /// The sender wants a snapshot from the receiver, from this chunk on; `transfer` 0 begins a new transfer.
    StateWanted {
        /// The transfer.
        transfer: u64,
        /// The next chunk.
        chunk: u64,
    },
    /// A chunk of the sender's snapshot.
    State(StateChunk),
    /// The sender does not know that transfer, or no longer: the receiver must begin again.
    StateGone {
        /// The transfer.
        transfer: u64,
    },
    /// The sender follows: it wants everything that the receiver applies, from here on, until it stops asking.
    FollowWanted {
        /// What the sender has applied; `None` if it holds nothing.
        frontier: Option<Frontier>,
        /// Whether the feed begins at `frontier`. Otherwise this acknowledges the last part.
        begins: bool,
    },
    /// What the sender has applied, in its order.
    Feed(Feed),
    /// The sender no longer keeps what the receiver lacks: the receiver must install a snapshot.
    FeedGone {},
    /// The sender does not vote and asks for a frontier at which it may serve reads with this footprint.
    BarrierWanted {
        /// The sender's id for the request.
        id: ReadId,
        /// The keys that the reads touch.
        footprint: Footprint,
    },
    /// The sender of the request may serve its reads once it has applied `frontier`. `None` if this replica cannot tell: ask again.
    Barrier {
        /// The id of the request.
        id: ReadId,
        /// The frontier to apply first.
        frontier: Option<Frontier>,
    },
    /// The term that the sender shows to clients. Needs feature level 4.
    Term {
        /// The term.
        term: u64,
    },
}

/// A part of what a replica applied, in its order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Feed {
    /// The run of the sender's process. Each run numbers the instances that it applies.
    pub run: BootCount,
    /// What must be applied before this part.
    pub after: After,
    /// One more than the number of the last instance in this part.
    pub through: u64,
    /// The applied decisions.
    pub entries: Vec<Fed>,
}

/// What a receiver must have applied before it takes a part of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum After {
    /// The frontier that it asked for. A receiver that has not applied all of it would miss something in between.
    Frontier(Frontier),
    /// The previous part, which ends below this number.
    Number(u64),
}

/// One applied decision, or several consecutive no-ops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fed {
    /// The epoch in which it was decided.
    pub epoch: Epoch,
    /// The instances; more than one only for no-ops of the same order.
    pub run: Run,
    /// The decided value.
    pub value: Value,
    /// Its order, encoded.
    pub order: Bytes,
}

/// A chunk of a snapshot taken at one frontier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateChunk {
    /// The transfer.
    pub transfer: u64,
    /// The number of the chunk, from 0.
    pub chunk: u64,
    /// Whether it is the last.
    pub last: bool,
    /// Entries of the durable image, in key order.
    pub entries: Vec<(Bytes, Bytes)>,
}

/// A [`StateChunk`] whose entries stay encoded. On the wire the two are the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedChunk {
    /// The transfer.
    pub transfer: u64,
    /// The number of the chunk, from 0.
    pub chunk: u64,
    /// Whether it is the last.
    pub last: bool,
    /// Entries of the durable image, in key order.
    pub entries: EncodedEntries,
}

impl EncodedChunk {
    /// That of [`Body::State`].
    const TAG: u8 = 5;

    /// An encoded envelope with this chunk.
    pub fn encode(&self, group: GroupId, epoch: Epoch) -> Bytes {
        encoded_within(64 + self.entries.size_bytes(), |out| {
            ((VERSION, group), (epoch, Self::TAG)).put(out);
            self.put(out);
        })
    }

    /// The chunk in an encoded envelope, if that is a well-formed one of this group and has a chunk.
    pub fn decode(bytes: &Bytes, group: GroupId) -> Option<Self> {
        let mut r = Reader::new(bytes.clone());
        let (start, (_, tag)) = <((u8, GroupId), (Epoch, u8))>::get(&mut r).ok()?;
        (start == (VERSION, group) && tag == Self::TAG).then(|| Self::get(&mut r).ok())?.filter(|_| r.is_empty())
    }
}

impl From<StateChunk> for EncodedChunk {
    fn from(StateChunk { transfer, chunk, last, entries }: StateChunk) -> Self {
        Self { transfer, chunk, last, entries: entries.into_iter().collect() }
    }
}

impl Envelope {
    /// The encoding, behind its version byte.
    pub fn encode(&self) -> Bytes {
        encoded_within(64 + self.body.size_bytes(), |out| {
            out.push(VERSION);
            self.group.put(out);
            self.epoch.put(out);
            self.body.put(out);
        })
    }

    /// Decodes an envelope that must fill `bytes`; payloads are slices of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes.clone());
        if r.byte()? != VERSION {
            return Err(Malformed { what: "envelope of another version" });
        }
        let envelope = Self { group: Wire::get(&mut r)?, epoch: Wire::get(&mut r)?, body: Wire::get(&mut r)? };
        r.finish()?;
        Ok(envelope)
    }

    /// The group that an encoded one is for, whatever version it is of: several groups share a link.
    pub fn group_of(bytes: &Bytes) -> Option<GroupId> {
        let mut r = Reader::new(bytes.clone());
        r.byte().ok()?;
        GroupId::get(&mut r).ok()
    }
}

impl Body {
    /// About how many bytes the encoding takes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Protocol(message) => message.len(),
            Self::Forward(value) => value.size_bytes(),
            Self::State(chunk) => chunk.entries.iter().map(|(key, value)| key.len() + value.len() + 8).sum(),
            Self::Feed(feed) => feed.entries.iter().map(Fed::size_bytes).sum(),
            Self::Declined { .. }
            | Self::Progress { .. }
            | Self::HoldsNothing { .. }
            | Self::StateWanted { .. }
            | Self::StateGone { .. }
            | Self::FollowWanted { .. }
            | Self::FeedGone {}
            | Self::BarrierWanted { .. }
            | Self::Barrier { .. }
            | Self::Term { .. } => 64,
        }
    }
}

impl Fed {
    /// About how many bytes it takes in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        32 + self.value.size_bytes() + self.order.len()
    }

    /// Appends the next applied decision if it is one more no-op of this run; false if it is not.
    pub fn take_up(&mut self, next: &Fed) -> bool {
        let behind = Instance { number: self.run.first.number.saturating_add(self.run.count), ..self.run.first };
        let alike = self.value.is_noop() && next.value.is_noop() && self.epoch == next.epoch && self.order == next.order;
        let goes_on = alike && next.run.first == behind;
        self.run.count += if goes_on { next.run.count } else { 0 };
        goes_on
    }

    /// The decisions, one instance each.
    pub fn each(self) -> impl Iterator<Item = Fed> {
        self.run.instances().map(move |instance| Fed { run: instance.into(), ..self.clone() })
    }
}

wire_struct!(Feed { run, after, through, entries });
wire_enum!(After { 0 => Frontier(frontier), 1 => Number(number) });
wire_struct!(Fed { epoch, run, value, order });
wire_struct!(EncodedChunk { transfer, chunk, last, entries });
wire_struct!(StateChunk { transfer, chunk, last, entries });
wire_enum!(Body {
    0 => Protocol(message),
    1 => Forward(value),
    2 => Declined { id, leader, busy },
    3 => Progress { executed, stored, incarnation },
    4 => StateWanted { transfer, chunk },
    5 => State(chunk),
    6 => StateGone { transfer },
    7 => FollowWanted { frontier, begins },
    8 => Feed(feed),
    9 => FeedGone {},
    10 => BarrierWanted { id, footprint },
    11 => Barrier { id, frontier },
    12 => HoldsNothing { incarnation },
    13 => Term { term },
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_chunk_is_a_state_chunk_on_the_wire() {
        let chunk = StateChunk { transfer: 9, chunk: 300, last: true, entries: vec![("key".into(), "value".into())] };
        let bytes = Envelope { group: GroupId(1), epoch: Epoch(2), body: Body::State(chunk.clone()) }.encode();
        assert_eq!(EncodedChunk::from(chunk.clone()).encode(GroupId(1), Epoch(2)), bytes);
        assert_eq!([1, 2].map(|group| EncodedChunk::decode(&bytes, GroupId(group))), [Some(chunk.into()), None]);
    }

    #[test]
    fn envelope_round_trips_and_refuses_truncations() {
        let body = Body::Forward(Value::Noop);
        let envelope = Envelope { group: GroupId(3), epoch: Epoch(1), body };
        let bytes = envelope.encode();
        assert_eq!(Envelope::decode(&bytes), Ok(envelope));
        assert!((0..bytes.len()).all(|n| Envelope::decode(&bytes.slice(..n)).is_err()));
    }
}
