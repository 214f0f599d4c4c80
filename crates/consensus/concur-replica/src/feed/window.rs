//! The window of recently applied entries from which feeds are served.

use concur_base::helpers::shrink_if_sparse;
use concur_base::{Epoch, Frontier, Instance, Value, Wire};
use concur_network::FeedEntry;
use concur_peers::Configuration;
use std::collections::VecDeque;

/// The maximum number of unacknowledged chunks per follower.
pub(crate) const CHUNKS_IN_FLIGHT_MAX: u32 = 4;
/// The maximum number of instances in one chunk. Long runs of no-ops are small on the wire but slow to apply.
pub(crate) const CHUNK_INSTANCES_MAX: u64 = 4_096;
/// The window may grow to this multiple of its usual size during a snapshot transfer.
const RETENTION_FACTOR: usize = 4;

/// The recently applied entries.
#[derive(Debug)]
pub(crate) struct FeedWindow {
    /// The entries, each with the feed number of its first instance. Numbering restarts with the process.
    entries: VecDeque<(u64, FeedEntry)>,
    /// One more than the number of the last instance.
    end: u64,
    bytes: usize,
    /// The total size of the entries applied since the process started.
    applied_bytes: u64,
    /// The exact frontier before the first entry.
    base: Frontier,
}

impl FeedWindow {
    /// Creates an empty window after `base`.
    pub(crate) fn new(base: Frontier) -> Self {
        Self { entries: VecDeque::new(), end: 0, bytes: 0, applied_bytes: 0, base }
    }

    /// One more than the number of the last instance.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// The total size of the entries applied since the process started.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }

    /// Adds an applied decision.
    pub(crate) fn push(&mut self, entry: FeedEntry) {
        let number = self.end;
        self.end += entry.instances.count;
        self.applied_bytes += entry.size_bytes() as u64;
        if !self.entries.back_mut().is_some_and(|(_, last)| last.try_merge(&entry)) {
            self.bytes += entry.size_bytes();
            self.entries.push_back((number, entry));
        }
    }

    /// Drops the oldest entries until the rest fit in `bytes_max`. Entries from `retained_from` on are dropped only beyond a multiple of
    /// that limit.
    pub(crate) fn trim(&mut self, bytes_max: usize, retained_from: Option<u64>) {
        while self.bytes > bytes_max {
            let Some((number, entry)) = self.entries.front() else { return };
            if retained_from.is_some_and(|retained_from| number + entry.instances.count > retained_from)
                && self.bytes <= bytes_max.saturating_mul(RETENTION_FACTOR)
            {
                return;
            }
            let Some((_, entry)) = self.entries.pop_front() else { return };
            self.bytes -= entry.size_bytes();
            match &entry.value {
                Value::Seal(reconfig) => {
                    let next_epoch = Configuration::from_bytes(&reconfig.body).map_or(Epoch(entry.epoch.0 + 1), |next| next.epoch);
                    self.base = Frontier::start(next_epoch);
                }
                _ => {
                    for instance in entry.instances.instances() {
                        self.base.insert(instance);
                    }
                }
            }
        }
        shrink_if_sparse(&mut self.entries);
    }

    /// Clears the window after a snapshot has replaced the state.
    pub(crate) fn restart(&mut self, base: Frontier) {
        *self = Self { end: self.end, applied_bytes: self.applied_bytes, ..Self::new(base) };
    }

    /// The first chunk beyond `frontier`, and the feed number after it. `None` if needed entries have been dropped.
    pub(crate) fn chunk_after_frontier(&self, frontier: &Frontier, bytes_max: usize) -> Option<(Vec<FeedEntry>, u64)> {
        if !frontier.covers(&self.base) {
            return None;
        }
        let follower_has = |epoch: Epoch, instance| epoch < frontier.epoch || (epoch == frontier.epoch && frontier.contains(instance));
        Some(self.build_chunk(0, bytes_max, follower_has))
    }

    /// The chunk that starts at `number`, and the feed number after it. `None` if it has been dropped.
    pub(crate) fn chunk_from(&self, number: u64, bytes_max: usize) -> Option<(Vec<FeedEntry>, u64)> {
        let first_number = self.entries.front().map_or(self.end, |(first_number, _)| *first_number);
        (number >= first_number).then(|| self.build_chunk(number, bytes_max, |_, _| false))
    }

    /// Builds the chunk that starts at `number`, omitting instances that the follower has. It has at least one entry and at most
    /// [`CHUNK_INSTANCES_MAX`] instances.
    fn build_chunk(&self, number: u64, bytes_max: usize, follower_has: impl Fn(Epoch, Instance) -> bool) -> (Vec<FeedEntry>, u64) {
        let (mut chunk, mut bytes, mut instances_left): (Vec<FeedEntry>, _, _) = (Vec::new(), 0, CHUNK_INSTANCES_MAX);
        let skipped_count = self.entries.partition_point(|(first_number, entry)| first_number + entry.instances.count <= number);
        for (first_number, entry) in self.entries.iter().skip(skipped_count) {
            for (feed_number, instance) in (*first_number..).zip(entry.instances.instances()) {
                if feed_number < number || follower_has(entry.epoch, instance) {
                    continue;
                }
                let single_entry = FeedEntry { instances: instance.into(), ..entry.clone() };
                if !chunk.last_mut().is_some_and(|last| last.try_merge(&single_entry)) {
                    bytes += single_entry.size_bytes();
                    if bytes > bytes_max && !chunk.is_empty() {
                        return (chunk, feed_number);
                    }
                    chunk.push(single_entry);
                }
                instances_left -= 1;
                if instances_left == 0 {
                    return (chunk, feed_number + 1);
                }
            }
        }
        (chunk, self.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use concur_base::{Batch, BatchId, BootCount, Footprint, ReplicaId, Run};

    fn feed_entry(number: u64, is_noop: bool) -> FeedEntry {
        let id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number };
        let batch = Batch { id, logged_ms: 0, footprint: Footprint::NOTHING, commands: Bytes::new() };
        let value = if is_noop { Value::Noop } else { Value::Batch(batch) };
        FeedEntry { epoch: Epoch(1), instances: Instance::slot(number).into(), value, order: Bytes::new() }
    }

    fn instance_ranges(chunk: &[FeedEntry]) -> Vec<(u64, u64)> {
        chunk.iter().map(|entry| (entry.instances.first.number, entry.instances.count)).collect()
    }

    /// A batch, ten thousand no-ops and another batch, in slots from 0 on.
    fn window() -> FeedWindow {
        let mut window = FeedWindow::new(Frontier::start(Epoch(1)));
        (0..10_002).for_each(|number| window.push(feed_entry(number, number != 0 && number != 10_001)));
        window
    }

    #[test]
    fn window_sends_consecutive_noops_as_one_entry() {
        let window = window();
        assert_eq!((window.entries.len(), window.end()), (3, 10_002));
        let (chunk, end) = window.chunk_from(0, 1 << 20).expect("the window retains these entries");
        assert_eq!((instance_ranges(&chunk), end), (vec![(0, 1), (1, CHUNK_INSTANCES_MAX - 1)], CHUNK_INSTANCES_MAX));
        let (chunk, end) = window.chunk_from(end, 1 << 20).expect("the window retains these entries");
        assert_eq!((instance_ranges(&chunk), end), (vec![(CHUNK_INSTANCES_MAX, CHUNK_INSTANCES_MAX)], 2 * CHUNK_INSTANCES_MAX));
        let (chunk, end) = window.chunk_from(10_000, 1 << 20).expect("the window retains these entries");
        assert_eq!((instance_ranges(&chunk), end), (vec![(10_000, 1), (10_001, 1)], 10_002));
        assert_eq!(window.chunk_from(10_000, 1).expect("a chunk has at least one entry").1, 10_001);
        assert_eq!(chunk.into_iter().flat_map(FeedEntry::split).count(), 2);
    }

    #[test]
    fn window_sends_only_the_noops_that_a_follower_lacks() {
        let window = window();
        let mut frontier = Frontier::slots(Epoch(1), 9_990);
        frontier.insert(Instance::slot(9_995));
        let (chunk, end) = window.chunk_after_frontier(&frontier, 1 << 20).expect("the window retains these entries");
        assert_eq!((instance_ranges(&chunk), end), (vec![(9_990, 5), (9_996, 5), (10_001, 1)], 10_002));
    }

    #[test]
    fn window_drops_consecutive_noops_together() {
        let mut window = window();
        let bytes = window.bytes;
        assert!(bytes < 1_000, "{bytes}");
        // Number 5000 is still unsent, and lies among the no-ops.
        window.trim(bytes / 2, Some(5_000));
        assert_eq!(window.base, Frontier::slots(Epoch(1), 1));
        window.trim(bytes / 2, None);
        assert_eq!(window.base, Frontier::slots(Epoch(1), 10_001));
        assert_eq!(window.chunk_from(10_000, 1 << 20), None);
        window.restart(Frontier::slots(Epoch(1), 20_000));
        assert_eq!((window.end(), window.chunk_from(10_001, 1)), (10_002, None));
        assert_eq!(window.chunk_from(10_002, 1), Some((Vec::new(), 10_002)));
        assert_eq!(
            Run { first: Instance::slot(u64::MAX), count: 9 }.instances().count(),
            0,
            "a range of instances must end at the greatest number"
        );
    }
}
