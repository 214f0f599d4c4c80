//! The messages between replicas of one group: protocol messages, and the protocol-independent messages of the replica layer.

use bytes::Bytes;
use concur_base::wire::encode_with_capacity;
use concur_base::{
    BatchId, BootCount, EncodedEntries, Epoch, Footprint, Frontier, GroupId, Instance, Malformed, PieceSink, Pieces, ReadId, Reader, Run,
    Value, Wire, wire_enum, wire_struct,
};

/// The encoding version; a receiver rejects any other.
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
    /// The sender cannot propose this value, and forwards it to the receiver.
    Forward(Value),
    /// The sender rejects a forwarded batch; `leader` may accept it.
    ForwardRejected {
        /// The batch.
        id: BatchId,
        /// The leader, if the sender knows it.
        leader: Option<concur_base::ReplicaId>,
        /// Whether the sender rejected the batch because of overload.
        is_busy: bool,
    },
    /// The sender's applied and durable frontiers.
    Progress {
        /// The applied frontier.
        applied_frontier: Frontier,
        /// The applied frontier that is durably stored.
        durable_frontier: Frontier,
        /// The incarnation of its disk.
        incarnation: u64,
    },
    /// The sender's disk has this incarnation (disk id) and holds no state yet, or no verified state. Reports from earlier incarnations are
    /// invalid.
    NoDurableState {
        /// The incarnation of its disk.
        incarnation: u64,
    },
    /// Requests the receiver's snapshot, starting at this chunk; a `transfer_id` of 0 starts a new transfer.
    SnapshotRequest {
        /// The transfer id.
        transfer_id: u64,
        /// The next chunk.
        chunk_index: u64,
    },
    /// A chunk of the sender's snapshot.
    SnapshotChunk(SnapshotChunk),
    /// The sender does not know this transfer, or has closed it: the receiver must restart.
    SnapshotGone {
        /// The transfer id.
        transfer_id: u64,
    },
    /// Requests a feed of everything that the receiver applies, for as long as the sender keeps acknowledging it.
    FeedRequest {
        /// The sender's applied frontier; `None` if it has no state.
        frontier: Option<Frontier>,
        /// Whether this starts a feed at `frontier`. Otherwise it acknowledges the last chunk.
        is_start: bool,
    },
    /// Entries that the sender has applied, in its apply order.
    FeedChunk(FeedChunk),
    /// The sender no longer retains the entries that the receiver lacks: the receiver must install a snapshot.
    SnapshotRequired {},
    /// A non-voter requests a read barrier: a frontier at which it may serve reads with this footprint.
    BarrierRequest {
        /// The sender's id for the request.
        id: ReadId,
        /// The keys that the reads touch.
        footprint: Footprint,
    },
    /// The requester may serve its reads once it has applied `frontier`. `None` if no barrier is available, in which case the requester
    /// retries.
    BarrierResponse {
        /// The id of the request.
        id: ReadId,
        /// The frontier to apply first.
        frontier: Option<Frontier>,
    },
    /// The term that the sender reports to clients. Needs feature level 4.
    Term {
        /// The term.
        term: u64,
    },
    /// Asks the receiver to respond with [`Body::Confirmation`] once it has applied `frontier`. Needs feature level 4.
    ConfirmationRequest {
        /// The sender's id for the request. Within one boot, a higher number names a later frontier.
        id: ReadId,
        /// The frontier that the sender has applied.
        frontier: Frontier,
    },
    /// The sender has applied the frontier of this request, and therefore those of all earlier ones. Needs feature level 4.
    Confirmation {
        /// The id of the request.
        id: ReadId,
    },
    /// Any number of protocol messages, with a measurement of the round trip. Needs feature level 4.
    Coalesced(CoalescedMessages),
    /// A link or the disk of the sender is saturated. Needs feature level 4, as all later variants do.
    Congestion {
        /// How long the sender's data waits on its link to the receiver.
        receiver_delay_ms: u32,
        /// How long it waits until a quorum has it.
        quorum_delay_ms: u32,
        /// False if only the sender's congestion window keeps its links from saturating.
        is_saturated: bool,
    },
    /// Measures the sender's links. The receiver responds with [`Body::SpeedProbeAck`].
    SpeedProbe {
        /// The sender's id for the probe.
        id: u64,
        /// Whether the receiver is asked to measure its own links too.
        starts_round: bool,
        /// Bytes without meaning.
        padding: Bytes,
    },
    /// The sender has received a probe.
    SpeedProbeAck {
        /// The id of the probe.
        id: u64,
    },
    /// A non-voter measures its round trip to the receiver, which responds with [`Body::DistanceEcho`].
    DistanceProbe {
        /// The sender's time.
        sent_at: u64,
    },
    /// The response to a [`Body::DistanceProbe`].
    DistanceEcho {
        /// The probe's time.
        sent_at: u64,
        /// Whether the sender votes, or follows a voter or a member with a lower id.
        is_upstream: bool,
    },
    /// The result of the sender's measurement.
    Speed(MemberSpeed),
    /// The sender cannot reach a leader, and asks whether the receiver can.
    LeaderQuery {},
    /// The sender is the leader, or can reach it.
    LeaderReport {
        /// The leader.
        leader: concur_base::ReplicaId,
    },
    /// A value whose origin cannot reach the leader. The receiver passes it on if it comes from its origin, and otherwise proposes it.
    Relay {
        /// The value.
        value: Value,
        /// Whether it travels ahead of bulk data.
        is_urgent: bool,
    },
    /// The receiver is not a member of the sender's epoch, so it gets neither a snapshot nor the entries that it lacks.
    NotAMember {},
    /// The sender has run out of disk space, or has space again.
    DiskSpace {
        /// Whether it rejects commands that need space.
        is_full: bool,
    },
    /// The sender is short of processor time. It precedes the [`Body::Speed`] that the pauses have affected.
    ProcessPause {
        /// The length of its recurring pauses.
        pause_ms: u32,
    },
    /// The sender's state has diverged, so the receiver must request its snapshot from another member. Needs feature level 5.
    SnapshotRedirect {
        /// That member.
        source: concur_base::ReplicaId,
    },
    /// An idle group falls asleep or wakes. Needs feature level 6.
    Sleep(SleepMessage),
    /// The sender is stopping on request, so its absence will be no failure. Needs feature level 9.
    Stopping {},
}

/// The messages with which members agree to sleep, and wake each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SleepMessage {
    /// The sender is idle, and asks the receiver to sleep.
    Propose {
        /// The sender's id for the proposal.
        round: u64,
        /// The position that the receiver must share.
        position: IdlePosition,
        /// The members that the sender hears, including itself.
        members: concur_base::ReplicaSet,
    },
    /// The sender sleeps.
    Accept {
        /// The id of the proposal.
        round: u64,
    },
    /// The sender is awake, and the receiver must be too.
    Awake {
        /// If false, the receiver responds.
        is_response: bool,
    },
}

/// The state of a replica that has no work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdlePosition {
    /// Its applied frontier.
    pub frontier: Frontier,
    /// The leader that its protocol knows.
    pub leader: Option<concur_base::ReplicaId>,
}

/// How fast a voter's disk and links are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberSpeed {
    /// The time of a typical sync of its log.
    pub sync_ms: u32,
    /// The time in which a probe reached a majority.
    pub probe_ms: u32,
    /// Whether its links are saturated, or its writes take much longer than they used to. Distance alone causes neither.
    pub is_degraded: bool,
}

/// The protocol messages that a thrifty replica had queued for one voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoalescedMessages {
    /// The messages, oldest first.
    pub messages: Vec<Bytes>,
    /// A number that the receiver returns as `echo` once it has handled the messages and its records are durable.
    pub probe: Option<u64>,
    /// The `probe` of an earlier envelope from the receiver.
    pub echo: Option<u64>,
}

/// One chunk of a feed. A *feed* streams the entries that a replica applied, in its apply order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedChunk {
    /// The sender's boot count. Feed numbers count the instances applied since that boot.
    pub boot: BootCount,
    /// The position that the receiver must have reached before it applies this chunk.
    pub after: FeedPosition,
    /// One more than the number of the last instance in this chunk.
    pub end: u64,
    /// The applied decisions.
    pub entries: Vec<FeedEntry>,
}

/// The position that a receiver must have reached before it accepts a chunk of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedPosition {
    /// The requested frontier. A receiver that has not applied all of it would be left with a gap.
    Frontier(Frontier),
    /// The previous chunk, which ends below this number.
    Number(u64),
}

/// One applied decision, or several consecutive no-ops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedEntry {
    /// The epoch in which it was decided.
    pub epoch: Epoch,
    /// The instances; more than one only for no-ops of the same order.
    pub instances: Run,
    /// The decided value.
    pub value: Value,
    /// Its order, encoded.
    pub order: Bytes,
}

/// A chunk of a snapshot taken at one frontier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The transfer id.
    pub transfer_id: u64,
    /// The chunk index, from 0.
    pub chunk_index: u64,
    /// Whether this is the last chunk.
    pub is_last: bool,
    /// State entries, in key order.
    pub entries: Vec<(Bytes, Bytes)>,
}

/// A [`SnapshotChunk`] whose entries stay encoded. Both have the same wire format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedChunk {
    /// The transfer id.
    pub transfer_id: u64,
    /// The chunk index, from 0.
    pub chunk_index: u64,
    /// Whether this is the last chunk.
    pub is_last: bool,
    /// State entries, in key order.
    pub entries: EncodedEntries,
}

impl EncodedChunk {
    /// The wire tag of [`Body::SnapshotChunk`].
    const TAG: u8 = 5;

    /// Encodes an envelope that contains this chunk.
    pub fn encode(&self, group: GroupId, epoch: Epoch) -> Bytes {
        encode_with_capacity(64 + self.entries.size_bytes(), |out| {
            ((VERSION, group), (epoch, Self::TAG)).put(out);
            self.put(out);
        })
    }

    /// Decodes the chunk in an envelope; `None` unless the envelope is well-formed, belongs to `group` and contains a chunk.
    pub fn decode(bytes: &Bytes, group: GroupId) -> Option<Self> {
        let mut r = Reader::new(bytes.clone());
        let (header, (_, tag)) = <((u8, GroupId), (Epoch, u8))>::get(&mut r).ok()?;
        (header == (VERSION, group) && tag == Self::TAG).then(|| Self::get(&mut r).ok())?.filter(|_| r.is_empty())
    }
}

impl From<SnapshotChunk> for EncodedChunk {
    fn from(SnapshotChunk { transfer_id, chunk_index, is_last, entries }: SnapshotChunk) -> Self {
        Self { transfer_id, chunk_index, is_last, entries: entries.into_iter().collect() }
    }
}

impl Envelope {
    /// Encodes the envelope, prefixed with the version byte.
    pub fn encode(&self) -> Bytes {
        encode_with_capacity(64 + self.body.size_bytes(), |out| {
            out.push(VERSION);
            self.group.put(out);
            self.epoch.put(out);
            self.body.put(out);
        })
    }

    /// Like [`encode`](Self::encode), but shares large payloads.
    pub fn encode_in_pieces(&self) -> Pieces {
        if self.body.size_bytes() < Pieces::SHARED_BYTES_MIN {
            return self.encode().into();
        }
        Pieces::encode(|sink| {
            put_header(self.group, self.epoch, sink);
            self.body.put_pieces(sink);
        })
    }

    /// Encodes an envelope whose body is [`Body::Protocol`] with this message.
    pub fn encode_protocol_message(group: GroupId, epoch: Epoch, message: Pieces) -> Pieces {
        if message.tail.is_empty() {
            return Self { group, epoch, body: Body::Protocol(message.head) }.encode_in_pieces();
        }
        Pieces::encode(|sink| {
            put_header(group, epoch, sink);
            sink.buffer().push(Body::PROTOCOL_TAG);
            sink.append_nested(&message);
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

    /// The destination group of an encoded envelope of any version. Several groups share one link.
    pub fn group_of(bytes: &Bytes) -> Option<GroupId> {
        let mut r = Reader::new(bytes.clone());
        r.byte().ok()?;
        GroupId::get(&mut r).ok()
    }

    /// Whether an encoded envelope contains a snapshot chunk.
    pub fn is_snapshot_chunk(bytes: &Bytes) -> bool {
        let header = <((u8, GroupId), (Epoch, u8))>::get(&mut Reader::new(bytes.clone()));
        header.is_ok_and(|((version, _), (_, tag))| version == VERSION && tag == EncodedChunk::TAG)
    }
}

fn put_header(group: GroupId, epoch: Epoch, sink: &mut PieceSink<'_>) {
    (VERSION, group, epoch).put(sink.buffer());
}

impl Body {
    /// The wire tag of [`Body::Protocol`].
    const PROTOCOL_TAG: u8 = 0;

    /// Whether the message may contain keys or values.
    pub fn is_payload(&self) -> bool {
        match self {
            Self::Protocol(_)
            | Self::Coalesced(_)
            | Self::Forward(_)
            | Self::Relay { .. }
            | Self::SnapshotChunk(_)
            | Self::FeedChunk(_)
            | Self::BarrierRequest { .. } => true,
            Self::ForwardRejected { .. }
            | Self::Progress { .. }
            | Self::NoDurableState { .. }
            | Self::SnapshotRequest { .. }
            | Self::SnapshotGone { .. }
            | Self::FeedRequest { .. }
            | Self::SnapshotRequired {}
            | Self::BarrierResponse { .. }
            | Self::ConfirmationRequest { .. }
            | Self::Confirmation { .. }
            | Self::Congestion { .. }
            | Self::DiskSpace { .. }
            | Self::SpeedProbe { .. }
            | Self::SpeedProbeAck { .. }
            | Self::Speed(_)
            | Self::LeaderQuery {}
            | Self::NotAMember {}
            | Self::LeaderReport { .. }
            | Self::DistanceProbe { .. }
            | Self::DistanceEcho { .. }
            | Self::ProcessPause { .. }
            | Self::SnapshotRedirect { .. }
            | Self::Sleep(_)
            | Self::Stopping {}
            | Self::Term { .. } => false,
        }
    }

    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Protocol(message) => message.len(),
            Self::Coalesced(coalesced) => coalesced.messages.iter().map(|message| message.len() + 4).sum(),
            Self::Forward(value) | Self::Relay { value, .. } => value.size_bytes(),
            Self::SpeedProbe { padding, .. } => padding.len(),
            Self::SnapshotChunk(chunk) => chunk.entries.iter().map(|(key, value)| key.len() + value.len() + 8).sum(),
            Self::FeedChunk(feed) => feed.entries.iter().map(FeedEntry::size_bytes).sum(),
            Self::ForwardRejected { .. }
            | Self::Progress { .. }
            | Self::NoDurableState { .. }
            | Self::SnapshotRequest { .. }
            | Self::SnapshotGone { .. }
            | Self::FeedRequest { .. }
            | Self::SnapshotRequired {}
            | Self::BarrierRequest { .. }
            | Self::BarrierResponse { .. }
            | Self::ConfirmationRequest { .. }
            | Self::Confirmation { .. }
            | Self::Congestion { .. }
            | Self::DiskSpace { .. }
            | Self::SpeedProbeAck { .. }
            | Self::DistanceProbe { .. }
            | Self::DistanceEcho { .. }
            | Self::Speed(_)
            | Self::LeaderQuery {}
            | Self::NotAMember {}
            | Self::LeaderReport { .. }
            | Self::ProcessPause { .. }
            | Self::SnapshotRedirect { .. }
            | Self::Sleep(_)
            | Self::Stopping {}
            | Self::Term { .. } => 64,
        }
    }
}

impl FeedEntry {
    /// The approximate size in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        32 + self.value.size_bytes() + self.order.len()
    }

    /// Merges `next` into this entry if it continues this run of no-ops, and returns whether it did.
    pub fn try_merge(&mut self, next: &FeedEntry) -> bool {
        let successor = Instance { number: self.instances.first.number.saturating_add(self.instances.count), ..self.instances.first };
        let is_same_noop = self.value.is_noop() && next.value.is_noop() && self.epoch == next.epoch && self.order == next.order;
        let is_contiguous = is_same_noop && next.instances.first == successor;
        self.instances.count += if is_contiguous { next.instances.count } else { 0 };
        is_contiguous
    }

    /// Splits the entry into one entry per instance.
    pub fn split(self) -> impl Iterator<Item = FeedEntry> {
        self.instances.instances().map(move |instance| FeedEntry { instances: instance.into(), ..self.clone() })
    }
}

wire_struct!(CoalescedMessages { messages, probe, echo });
wire_struct!(MemberSpeed { sync_ms, probe_ms, is_degraded });
wire_struct!(FeedChunk { boot, after, end, entries });
wire_enum!(FeedPosition { 0 => Frontier(frontier), 1 => Number(number) });
wire_struct!(FeedEntry { epoch, instances, value, order });
wire_struct!(EncodedChunk { transfer_id, chunk_index, is_last, entries });
wire_struct!(SnapshotChunk { transfer_id, chunk_index, is_last, entries });
wire_struct!(IdlePosition { frontier, leader });
wire_enum!(SleepMessage { 0 => Propose { round, position, members }, 1 => Accept { round }, 2 => Awake { is_response } });
wire_enum!(Body {
    0 => Protocol(message),
    1 => Forward(value),
    2 => ForwardRejected { id, leader, is_busy },
    3 => Progress { applied_frontier, durable_frontier, incarnation },
    4 => SnapshotRequest { transfer_id, chunk_index },
    5 => SnapshotChunk(chunk),
    6 => SnapshotGone { transfer_id },
    7 => FeedRequest { frontier, is_start },
    8 => FeedChunk(feed),
    9 => SnapshotRequired {},
    10 => BarrierRequest { id, footprint },
    11 => BarrierResponse { id, frontier },
    12 => NoDurableState { incarnation },
    13 => Term { term },
    14 => Coalesced(coalesced),
    15 => ConfirmationRequest { id, frontier },
    16 => Confirmation { id },
    17 => Congestion { receiver_delay_ms, quorum_delay_ms, is_saturated },
    18 => SpeedProbe { id, starts_round, padding },
    19 => SpeedProbeAck { id },
    20 => Speed(speed),
    21 => LeaderQuery {},
    22 => LeaderReport { leader },
    23 => Relay { value, is_urgent },
    24 => NotAMember {},
    25 => DistanceProbe { sent_at },
    26 => DistanceEcho { sent_at, is_upstream },
    27 => DiskSpace { is_full },
    28 => ProcessPause { pause_ms },
    29 => Sleep(message),
    30 => Stopping {},
    124 => SnapshotRedirect { source },
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_chunk_matches_snapshot_chunk_on_the_wire() {
        let chunk = SnapshotChunk { transfer_id: 9, chunk_index: 300, is_last: true, entries: vec![("key".into(), "value".into())] };
        let bytes = Envelope { group: GroupId(1), epoch: Epoch(2), body: Body::SnapshotChunk(chunk.clone()) }.encode();
        assert_eq!(EncodedChunk::from(chunk.clone()).encode(GroupId(1), Epoch(2)), bytes);
        assert_eq!([1, 2].map(|group| EncodedChunk::decode(&bytes, GroupId(group))), [Some(chunk.into()), None]);
    }

    #[test]
    fn envelope_in_pieces_has_the_same_bytes_and_shares_a_large_payload() {
        let (group, epoch) = (GroupId(300), Epoch(2));
        for length in [0, 100, Pieces::SHARED_BYTES_MIN, 100_000] {
            let message = (7u64, Bytes::from(vec![1; length]), 9u8);
            let envelope = Envelope { group, epoch, body: Body::Protocol(message.to_bytes()) };
            assert!(envelope.encode_in_pieces().into_bytes() == envelope.encode(), "{length}");

            let pieces = Envelope::encode_protocol_message(group, epoch, Pieces::encode(|sink| message.put_pieces(sink)));
            let is_shared = pieces.iter().any(|piece| piece.as_ptr() == message.1.as_ptr());
            assert_eq!(is_shared, length >= Pieces::SHARED_BYTES_MIN, "{length}");
            assert!(pieces.into_bytes() == envelope.encode(), "{length}");
        }
    }

    #[test]
    fn envelope_round_trips_and_rejects_truncation() {
        let body = Body::Forward(Value::Noop);
        let envelope = Envelope { group: GroupId(3), epoch: Epoch(1), body };
        let bytes = envelope.encode();
        assert_eq!(Envelope::decode(&bytes), Ok(envelope));
        assert!((0..bytes.len()).all(|n| Envelope::decode(&bytes.slice(..n)).is_err()));
    }
}
