//! The histogram buckets for durations.

use prometheus_client::metrics::family::MetricConstructor;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// Creates duration histograms with etcd's buckets.
#[derive(Debug, Clone, Copy)]
pub(super) struct DurationBuckets {
    pub(super) first_bound_s: f64,
    pub(super) bucket_count: u16,
}

impl MetricConstructor<Histogram> for DurationBuckets {
    fn new_metric(&self) -> Histogram {
        Histogram::new(exponential_buckets(self.first_bound_s, 2.0, self.bucket_count))
    }
}
