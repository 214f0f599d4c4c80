//! [`Latencies`] is a histogram with an exact mean.

use crate::history::Merge;
use concur_base::{Malformed, Reader, Wire};
use serde::ser::{Serialize, SerializeStruct, Serializer};
use std::time::Duration;

/// The buckets are 64 µs wide up to 256 µs. Each doubling then has four, and the last is open from 1.8 s.
const BUCKET_COUNT: usize = 56;
const UNIT_US: u64 = 64;

/// A histogram of durations. It is serialised as its count, its total, its mean, its median and its p99.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Latencies {
    /// The number of durations.
    pub count: u64,
    /// Their sum. For requests, this is the time that clients spent waiting.
    pub total_us: u64,
    buckets: [u32; BUCKET_COUNT],
}

impl Default for Latencies {
    fn default() -> Self {
        Self { count: 0, total_us: 0, buckets: [0; BUCKET_COUNT] }
    }
}

impl Latencies {
    /// Adds a duration.
    #[inline]
    pub fn record(&mut self, latency: Duration) {
        let latency_us = to_us(latency);
        let units = latency_us / UNIT_US;
        let doublings = (units | 4).ilog2() - 2;
        let bucket = &mut self.buckets[(u64::from(doublings) * 4 + (units >> doublings)).min(BUCKET_COUNT as u64 - 1) as usize];
        *bucket = bucket.saturating_add(1);
        self.count += 1;
        self.total_us = self.total_us.saturating_add(latency_us);
    }

    /// The mean; 0 without durations.
    pub fn mean_ms(&self) -> f64 {
        self.total_us as f64 / 1e3 / self.count.max(1) as f64
    }

    /// A quantile, within the width of its bucket; 0 without durations.
    pub fn quantile_ms(&self, share: f64) -> f64 {
        let mut rank = share.clamp(0.0, 1.0) * self.count as f64;
        for (lower_ms, upper_ms, count) in self.filled_buckets() {
            if rank <= count {
                return lower_ms + (upper_ms - lower_ms) * rank / count;
            }
            rank -= count;
        }
        0.0
    }

    /// The standard error of the mean, if the durations are independent.
    pub fn standard_error_ms(&self) -> f64 {
        let squares = |(lower_ms, upper_ms, count): (f64, f64, f64)| count * ((lower_ms + upper_ms) / 2.0 - self.mean_ms()).powi(2);
        self.filled_buckets().map(squares).sum::<f64>().sqrt() / self.count.max(1) as f64
    }

    /// The bounds and the count of each bucket that is not empty.
    fn filled_buckets(&self) -> impl Iterator<Item = (f64, f64, f64)> {
        let lower_ms =
            |bucket: usize| (if bucket < 4 { bucket } else { (4 + bucket % 4) << (bucket / 4 - 1) }) as f64 * UNIT_US as f64 / 1e3;
        let buckets = self.buckets.iter().enumerate().filter(|(_, count)| **count > 0);
        buckets.map(move |(bucket, count)| (lower_ms(bucket), lower_ms(bucket + 1), f64::from(*count)))
    }
}

#[inline]
pub(crate) fn to_us(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1_000_000).saturating_add(u64::from(duration.subsec_micros()))
}

impl Merge for Latencies {
    fn merge(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.total_us = self.total_us.saturating_add(other.total_us);
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(count, other)| *count = count.saturating_add(*other));
    }
}

impl Wire for Latencies {
    fn put(&self, out: &mut Vec<u8>) {
        let filled = (0u8..).zip(self.buckets).filter(|(_, count)| *count > 0).map(|(bucket, count)| (bucket, u64::from(count)));
        (self.count, self.total_us, filled.collect::<Vec<_>>()).put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let (count, total_us, filled): (u64, u64, Vec<(u8, u64)>) = Wire::get(r)?;
        let mut latencies = Self { count, total_us, ..Self::default() };
        for (bucket, count) in filled {
            *latencies.buckets.get_mut(usize::from(bucket)).ok_or(Malformed { what: "histogram" })? = count.try_into().unwrap_or(u32::MAX);
        }
        Ok(latencies)
    }
}

impl Serialize for Latencies {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Latencies", 5)?;
        fields.serialize_field("count", &self.count)?;
        fields.serialize_field("total_us", &self.total_us)?;
        for (name, ms) in [("mean_ms", self.mean_ms()), ("median_ms", self.quantile_ms(0.5)), ("p99_ms", self.quantile_ms(0.99))] {
            fields.serialize_field(name, &((ms * 1e3).round() / 1e3))?;
        }
        fields.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_within_an_eighth_and_the_mean_is_exact() {
        for latency_us in (256..1_800_000).step_by(997) {
            let mut latencies = Latencies::default();
            latencies.record(Duration::from_micros(latency_us));
            let latency_ms = latency_us as f64 / 1e3;
            assert!((latencies.quantile_ms(0.5) / latency_ms - 1.0).abs() <= 0.1251, "{latency_us} µs");
            assert_eq!(latencies.mean_ms(), latency_ms);
        }
    }

    #[test]
    fn extreme_durations_survive_the_encoding() {
        let mut latencies = Latencies::default();
        [Duration::ZERO, Duration::from_millis(80), Duration::MAX].into_iter().for_each(|latency| latencies.record(latency));
        assert_eq!(Latencies::from_bytes(&latencies.to_bytes()), Ok(latencies));
        assert!(Latencies::from_bytes(&(1u64, 1u64, vec![(56u8, 1u64)]).to_bytes()).is_err());
    }
}
