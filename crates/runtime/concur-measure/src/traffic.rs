//! [`Traffic`] counts the requests that one member served for one namespace.

use crate::history::Merge;
use crate::latencies::Latencies;
use concur_base::wire_struct;
use serde::Serialize;
use std::collections::BTreeMap;

/// The request metadata in which a client names its region.
pub const REGION_HEADER: &str = "concur-region";
/// The most rows of a [`Traffic`], including that of the clients without a region. The clients of further regions count in that row.
pub const REGIONS_MAX: usize = 8;
const REGION_BYTES_MAX: usize = 64;

/// Whether a client's region label is valid: 1 to 64 letters, digits, `-`, `_`, `.` and `:`.
pub fn is_region_label(label: &[u8]) -> bool {
    (1..=REGION_BYTES_MAX).contains(&label.len()) && label.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(byte))
}

/// The requests that one member served for one namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Traffic {
    /// The successful requests, by the clients' region.
    pub regions: Vec<RegionTraffic>,
    /// The requests that were rejected because of overload.
    pub refused: u64,
    /// The requests that timed out, or found no leader.
    pub failed: u64,
    /// What the requests show about the use of the store.
    #[serde(rename = "signs")]
    pub counters: WorkloadCounters,
}

/// The successful requests of one region's clients. Latencies are measured at the member, so they exclude the client's round trip to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct RegionTraffic {
    /// The region that the clients named; empty if they named none.
    pub region: String,
    /// Puts, deletions, transactions that write, and the commands of other state machines.
    pub writes: Latencies,
    /// Reads of all levels.
    pub reads: Latencies,
    /// The number of reads at each level, in the order of [`Level::ALL`](concur_base::Level::ALL), which begins with `strong`.
    #[serde(serialize_with = "serialize_levels")]
    pub reads_by_level: Vec<u64>,
    /// The part of the reads' total time that strong reads took.
    pub strong_read_total_us: u64,
}

/// Counts that reveal conflicts, and uses that do not suit a consensus store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct WorkloadCounters {
    /// The total size of the written values.
    pub value_bytes: u64,
    /// The writes of at least [`LARGE_VALUE_BYTES`](crate::LARGE_VALUE_BYTES).
    pub large_values: u64,
    /// The writes that delete.
    pub deletions: u64,
    /// The reads of only the first key of a range, as a queue's consumers send them.
    pub head_reads: u64,
    /// The writes whose keys were then observed for as long as the write had taken.
    pub sampled_writes: u64,
    /// Those whose keys were meanwhile written through another member.
    pub conflicting_writes: u64,
    /// Those whose keys were meanwhile written by several clients, through any member.
    pub contended_writes: u64,
    /// The reads whose keys were then observed for a few seconds.
    pub sampled_reads: u64,
    /// Those that were repeated in that time, with an unchanged result.
    pub repeated_reads: u64,
}

impl Traffic {
    /// The row of a region, which is added if there is room.
    #[inline]
    pub fn row(&mut self, region: &[u8]) -> &mut RegionTraffic {
        match self.regions.iter().position(|row| row.region.as_bytes() == region) {
            Some(index) => &mut self.regions[index],
            None => self.add_row(region),
        }
    }

    #[cold]
    fn add_row(&mut self, region: &[u8]) -> &mut RegionTraffic {
        let has_room = self.regions.iter().filter(|row| !row.region.is_empty()).count() < REGIONS_MAX - 1;
        if !(region.is_empty() || has_room && is_region_label(region)) {
            return self.row(b"");
        }
        let index = self.regions.len();
        self.regions.reserve_exact(1);
        self.regions.push(RegionTraffic { region: String::from_utf8_lossy(region).into_owned(), ..RegionTraffic::default() });
        &mut self.regions[index]
    }

    /// The number of successful requests.
    pub fn request_count(&self) -> u64 {
        self.regions.iter().fold(0, |count, row| count.saturating_add(row.request_count()))
    }
}

impl RegionTraffic {
    /// The number of successful requests.
    pub fn request_count(&self) -> u64 {
        self.writes.count.saturating_add(self.reads.count)
    }

    /// The number of strong reads.
    pub fn strong_read_count(&self) -> u64 {
        self.reads_by_level.first().copied().unwrap_or(0)
    }

    #[inline]
    pub(crate) fn count_reads(&mut self, level_index: usize, count: u64) {
        if self.reads_by_level.is_empty() {
            self.reads_by_level = vec![0; concur_base::Level::ALL.len()];
        }
        if let Some(total) = self.reads_by_level.get_mut(level_index) {
            *total = total.saturating_add(count);
        }
    }
}

fn serialize_levels<S: serde::Serializer>(counts: &[u64], serializer: S) -> Result<S::Ok, S::Error> {
    let levels = concur_base::Level::ALL.into_iter().map(|level| level.name()).zip(counts);
    levels.filter(|(_, count)| **count > 0).collect::<BTreeMap<_, _>>().serialize(serializer)
}

macro_rules! add_fields {
    ($to:ident, $from:ident: $($field:ident),*) => {$(
        $to.$field = $to.$field.saturating_add($from.$field);
    )*};
}

impl Merge for Traffic {
    fn merge(&mut self, other: &Self) {
        other.regions.iter().for_each(|row| self.row(row.region.as_bytes()).merge(row));
        self.counters.merge(&other.counters);
        add_fields!(self, other: refused, failed);
    }
}

impl Merge for RegionTraffic {
    fn merge(&mut self, other: &Self) {
        self.writes.merge(&other.writes);
        self.reads.merge(&other.reads);
        other.reads_by_level.iter().enumerate().for_each(|(level_index, count)| self.count_reads(level_index, *count));
        add_fields!(self, other: strong_read_total_us);
    }
}

impl Merge for WorkloadCounters {
    fn merge(&mut self, other: &Self) {
        add_fields!(self, other: value_bytes, large_values, deletions, head_reads);
        add_fields!(self, other: sampled_writes, conflicting_writes, contended_writes, sampled_reads, repeated_reads);
    }
}

wire_struct!(Traffic { regions, refused, failed, counters });
wire_struct!(RegionTraffic { region, writes, reads, reads_by_level, strong_read_total_us });
wire_struct!(WorkloadCounters {
    value_bytes,
    large_values,
    deletions,
    head_reads,
    sampled_writes,
    conflicting_writes,
    contended_writes,
    sampled_reads,
    repeated_reads,
});

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn invalid_and_surplus_regions_count_as_unnamed() {
        let mut traffic = Traffic::default();
        let invalid_labels = ["<script>".to_owned(), "x".repeat(65), "zürich".into()];
        for label in invalid_labels.into_iter().chain((0..100).map(|index| format!("r{index}"))) {
            traffic.row(label.as_bytes()).writes.record(Duration::ZERO);
        }
        let rows: Vec<_> = traffic.regions.iter().map(|row| (row.region.as_str(), row.writes.count)).collect();
        assert_eq!(rows, [("", 96), ("r0", 1), ("r1", 1), ("r2", 1), ("r3", 1), ("r4", 1), ("r5", 1), ("r6", 1)]);
    }

    #[test]
    fn busy_namespaces_stay_within_the_documented_memory() {
        let row_bytes = size_of::<RegionTraffic>() + REGION_BYTES_MAX + 8 * concur_base::Level::ALL.len();
        // The deque of intervals has a capacity of 64.
        let namespace_bytes = 64 * size_of::<(u64, Traffic)>() + crate::INTERVALS_MAX * REGIONS_MAX * row_bytes;
        assert!(512 * namespace_bytes <= 128 << 20, "{namespace_bytes} bytes per namespace");
    }
}
