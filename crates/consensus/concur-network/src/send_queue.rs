//! `SendQueue` decides the order in which one link sends its envelopes, and measures how long they wait.
//!
//! Urgent envelopes go first. Data comes next, and snapshot chunks last, with a minimum share. Large envelopes are sent in fragments, so an
//! urgent envelope waits for at most one fragment. Envelopes of one class keep their order.
//!
//! A wait counts only while the link refuses bytes. Envelopes also wait for a paused process, and sending less would not help against that.

use crate::Envelope;
use bytes::Bytes;
use concur_base::{Pieces, Tail, Time};
use std::collections::VecDeque;
use std::time::Duration;

/// The size of a fragment. It takes 13 ms at 20 Mbit/s.
pub const FRAGMENT_BYTES: usize = 32 << 10;

/// The maximum number of envelopes of each class.
const ENVELOPES_MAX: usize = 8192;
/// The maximum size of the envelopes of one class behind the oldest one, which may itself be larger.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// While both wait, data gets this many bytes for each byte of a snapshot.
const DATA_PER_SNAPSHOT_BYTE: usize = 4;
/// A link that has accepted nothing for this long is stalled rather than slow, and reports no load. Its peer has probably failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The priority of an envelope on a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageClass {
    /// Elections, heartbeats, ticks and lease renewals.
    Urgent,
    /// All other messages, except for snapshot chunks.
    Data,
    /// Snapshot chunks.
    Snapshot,
}

/// A whole envelope, or a part of one. The fragments of one class are sent in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fragment {
    /// The class of the envelope.
    pub class: MessageClass,
    /// Whether it begins the envelope.
    pub is_first: bool,
    /// Whether it ends the envelope.
    pub is_last: bool,
    /// The bytes to send.
    pub bytes: Bytes,
}

/// A sample of a link's load.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkLoad {
    /// The longest time that data has waited since the previous sample.
    pub peak_delay: Duration,
    /// How long the oldest queued data has waited.
    pub data_delay: Duration,
    /// How long the oldest queued snapshot chunk has waited.
    pub snapshot_delay: Duration,
}

/// The envelopes that wait for one link. When a class is full, its oldest envelope that is not partly sent is dropped.
#[derive(Debug, Default)]
pub struct SendQueue {
    urgent: ClassQueue,
    data: ClassQueue,
    snapshot: ClassQueue,
    /// The data to send before the next fragment of a snapshot.
    data_credit_bytes: usize,
    peak_delay: Duration,
    last_sent_at: Time,
    /// The total time for which the link refused bytes before `blocked_since`.
    past_blocked_time: Duration,
    blocked_since: Option<Time>,
}

#[derive(Debug, Default)]
struct ClassQueue {
    /// The unsent bytes of each envelope, and the link's blocked time when it was queued.
    envelopes: VecDeque<(Pieces, Duration)>,
    bytes: usize,
    is_partly_sent: bool,
}

impl SendQueue {
    /// Queues an encoded envelope.
    pub fn push(&mut self, is_urgent: bool, envelope: Bytes, now: Time) {
        self.push_pieces(is_urgent, envelope.into(), now);
    }

    /// Like [`push`](Self::push), for an envelope whose first piece contains its header.
    pub fn push_pieces(&mut self, is_urgent: bool, envelope: Pieces, now: Time) {
        let blocked_time = self.blocked_time(now);
        let queue = match is_urgent {
            true => &mut self.urgent,
            false if Envelope::is_snapshot_chunk(&envelope.head) => &mut self.snapshot,
            false => &mut self.data,
        };
        queue.push(envelope, blocked_time);
    }

    /// Records whether the link refuses further bytes. The clock is read only if that has changed.
    pub fn set_blocked(&mut self, is_blocked: bool, now: impl FnOnce() -> Time) {
        if is_blocked {
            self.blocked_since.get_or_insert_with(now);
        } else if let Some(since) = self.blocked_since.take() {
            self.past_blocked_time += now().since(since);
        }
    }

    /// Takes the next bytes to send. An envelope above `fragment_bytes` is split, unless it is urgent.
    pub fn pop(&mut self, fragment_bytes: usize, now: Time) -> Option<Fragment> {
        let (fragment, tail) = self.pop_pieces(fragment_bytes, now)?;
        Some(Fragment { bytes: Pieces { head: fragment.bytes, tail }.into_bytes(), ..fragment })
    }

    /// Like [`pop`](Self::pop), without a copy: the fragment has the first piece, and the tail has the others.
    pub fn pop_pieces(&mut self, fragment_bytes: usize, now: Time) -> Option<(Fragment, Tail)> {
        let is_snapshot_due = !self.snapshot.envelopes.is_empty() && (self.data.envelopes.is_empty() || self.data_credit_bytes == 0);
        let fragment = if !self.urgent.envelopes.is_empty() {
            self.urgent.pop(MessageClass::Urgent, usize::MAX)?
        } else if is_snapshot_due {
            let (fragment, tail) = self.snapshot.pop(MessageClass::Snapshot, fragment_bytes)?;
            self.data_credit_bytes = (fragment.bytes.len() + tail.size_bytes()) * DATA_PER_SNAPSHOT_BYTE;
            (fragment, tail)
        } else {
            self.peak_delay = self.peak_delay.max(self.data.delay(self.blocked_time(now)));
            let (fragment, tail) = self.data.pop(MessageClass::Data, fragment_bytes)?;
            self.data_credit_bytes = self.data_credit_bytes.saturating_sub(fragment.bytes.len() + tail.size_bytes());
            (fragment, tail)
        };
        self.last_sent_at = now;
        Some(fragment)
    }

    /// Measures the load, and starts the next sampling period.
    pub fn sample_load(&mut self, now: Time) -> LinkLoad {
        let peak_delay = std::mem::take(&mut self.peak_delay);
        if now.since(self.last_sent_at) >= STALL_TIMEOUT {
            return LinkLoad::default();
        }
        let [data_delay, snapshot_delay] = [&self.data, &self.snapshot].map(|queue| queue.delay(self.blocked_time(now)));
        LinkLoad { peak_delay: peak_delay.max(data_delay), data_delay, snapshot_delay }
    }

    /// The number of envelopes that are not fully sent.
    pub fn len(&self) -> usize {
        self.urgent.envelopes.len() + self.data.envelopes.len() + self.snapshot.envelopes.len()
    }

    /// Whether nothing is left to send.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of unsent bytes.
    pub fn bytes(&self) -> usize {
        self.urgent.bytes + self.data.bytes + self.snapshot.bytes
    }

    fn blocked_time(&self, now: Time) -> Duration {
        self.past_blocked_time + self.blocked_since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

impl ClassQueue {
    fn push(&mut self, envelope: Pieces, blocked_time: Duration) {
        self.bytes += envelope.len();
        self.envelopes.push_back((envelope, blocked_time));
        let oldest = usize::from(self.is_partly_sent);
        let bytes_through_oldest = |queue: &Self| queue.envelopes.iter().take(oldest + 1).map(|(bytes, _)| bytes.len()).sum::<usize>();
        while self.envelopes.len() > ENVELOPES_MAX || self.bytes - bytes_through_oldest(self) > QUEUED_BYTES_MAX {
            self.bytes -= self.envelopes.remove(oldest).map_or(0, |(bytes, _)| bytes.len());
        }
    }

    fn pop(&mut self, class: MessageClass, bytes_max: usize) -> Option<(Fragment, Tail)> {
        let (unsent, _) = self.envelopes.front_mut()?;
        let is_last = unsent.len() <= bytes_max;
        let pieces = if is_last { self.envelopes.pop_front()?.0 } else { unsent.split_to(bytes_max) };
        self.bytes -= pieces.len();
        let is_first = !std::mem::replace(&mut self.is_partly_sent, !is_last);
        Some((Fragment { class, is_first, is_last, bytes: pieces.head }, pieces.tail))
    }

    fn delay(&self, blocked_time: Duration) -> Duration {
        self.envelopes.front().map_or(Duration::ZERO, |(_, blocked_before)| blocked_time.saturating_sub(*blocked_before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Body, SnapshotChunk};
    use concur_base::{Epoch, GroupId};

    fn data(length: usize) -> Bytes {
        vec![0; length].into()
    }

    fn snapshot_chunk(length: usize) -> Bytes {
        let chunk = SnapshotChunk { transfer_id: 1, chunk_index: 0, is_last: true, entries: vec![(Bytes::new(), data(length))] };
        Envelope { group: GroupId(1), epoch: Epoch(1), body: Body::SnapshotChunk(chunk) }.encode()
    }

    fn pop(queue: &mut SendQueue) -> Option<(MessageClass, bool, bool, usize)> {
        queue.pop(10, Time(0)).map(|Fragment { class, is_first, is_last, bytes }| (class, is_first, is_last, bytes.len()))
    }

    #[test]
    fn urgent_envelope_overtakes_a_partly_sent_one() {
        let mut queue = SendQueue::default();
        queue.push(false, data(25), Time(0));
        queue.push(false, data(3), Time(0));
        assert_eq!(pop(&mut queue), Some((MessageClass::Data, true, false, 10)));
        queue.push(true, data(40), Time(0));
        let rest: Vec<_> = std::iter::from_fn(|| pop(&mut queue)).collect();
        use MessageClass::{Data, Urgent};
        assert_eq!(rest, [(Urgent, true, true, 40), (Data, false, false, 10), (Data, false, true, 5), (Data, true, true, 3)]);
        assert_eq!((queue.len(), queue.bytes()), (0, 0));
    }

    #[test]
    fn envelope_in_pieces_is_sent_in_the_same_fragments() {
        let chunk = SnapshotChunk { transfer_id: 1, chunk_index: 0, is_last: true, entries: vec![("key".into(), data(50_000)); 2] };
        let envelopes = [Body::Protocol(vec![1; 100_000].into()), Body::SnapshotChunk(chunk), Body::Protocol(vec![2; 9_000].into())];
        let mut whole = SendQueue::default();
        let mut in_pieces = SendQueue::default();
        for body in envelopes {
            let envelope = Envelope { group: GroupId(1), epoch: Epoch(1), body };
            whole.push(false, envelope.encode(), Time(0));
            in_pieces.push_pieces(false, envelope.encode_in_pieces(), Time(0));
        }
        while !whole.is_empty() {
            assert_eq!(in_pieces.bytes(), whole.bytes());
            assert!(in_pieces.pop(FRAGMENT_BYTES, Time(0)) == whole.pop(FRAGMENT_BYTES, Time(0)));
        }
        assert!(in_pieces.is_empty());
    }

    #[test]
    fn snapshot_gets_a_fifth_of_a_saturated_link() {
        let mut queue = SendQueue::default();
        queue.push(false, snapshot_chunk(1000), Time(0));
        queue.push(false, data(1000), Time(0));
        assert_eq!((0..100).filter(|_| pop(&mut queue).unwrap().0 == MessageClass::Snapshot).count(), 20);
    }

    #[test]
    fn full_queue_drops_the_oldest_envelope_that_is_not_partly_sent() {
        let mut queue = SendQueue::default();
        queue.push(false, data(15), Time(0));
        pop(&mut queue);
        (1..=5).for_each(|extra| queue.push(false, data(QUEUED_BYTES_MAX / 4 + extra), Time(0)));
        let lengths: Vec<_> = std::iter::from_fn(|| queue.pop(usize::MAX, Time(0))).map(|next| next.bytes.len() % 1024).collect();
        assert_eq!(lengths, [5, 2, 3, 4, 5]);
    }

    #[test]
    fn wait_counts_only_while_the_link_refuses_bytes() {
        let (mut queue, at) = (SendQueue::default(), Time::from_millis);
        queue.push(false, data(15), at(0));
        queue.pop(10, at(300));
        assert_eq!(queue.sample_load(at(300)), LinkLoad::default());
        queue.set_blocked(true, || at(300));
        queue.set_blocked(false, || at(320));
        queue.pop(10, at(600));
        assert_eq!(queue.sample_load(at(600)).peak_delay, Duration::from_millis(20));
    }

    #[test]
    fn slow_link_reports_its_delay_and_stalled_link_does_not() {
        let (mut queue, at, millis) = (SendQueue::default(), Time::from_millis, Duration::from_millis);
        queue.set_blocked(true, || at(0));
        queue.push(false, data(15), at(0));
        queue.push(false, data(15), at(250));
        queue.pop(10, at(100));
        queue.pop(10, at(300));
        assert_eq!(queue.sample_load(at(350)), LinkLoad { peak_delay: millis(300), data_delay: millis(100), ..LinkLoad::default() });
        assert_eq!(queue.sample_load(at(400)).peak_delay, millis(150));
        assert_eq!(queue.sample_load(at(300) + STALL_TIMEOUT), LinkLoad::default());
    }
}
