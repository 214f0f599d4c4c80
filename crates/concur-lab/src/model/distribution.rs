//! Latencies weighted by the clients' shares.
//!
//! In a closed loop, near clients send more operations than far ones, so quantiles of the raw samples would hide the far clients.

/// One completed operation.
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize)]
#[non_exhaustive]
pub struct Sample {
    /// Its latency in ms.
    pub latency_ms: f64,
    /// Its weight. The weights of a region's samples add up to that region's share of the clients.
    pub weight: f64,
    /// The client's region, as its index in the [`RegionTable`](crate::RegionTable).
    pub place: usize,
    /// Whether it is a read.
    pub is_read: bool,
}

/// Samples in ascending order of latency.
#[derive(Debug)]
pub(crate) struct Distribution {
    /// Each latency, with the weight of all samples up to and including it.
    cumulative: Vec<(f64, f64)>,
    weighted_sum_ms: f64,
}

impl Distribution {
    pub(crate) fn new<'a>(samples: impl IntoIterator<Item = &'a Sample>) -> Self {
        Self::of_weighted(samples.into_iter().map(|sample| (sample.latency_ms, sample.weight)).collect())
    }

    /// The distribution of latencies, each with its weight.
    pub(crate) fn of_weighted(mut cumulative: Vec<(f64, f64)>) -> Self {
        cumulative.sort_by(|a, b| a.0.total_cmp(&b.0));
        let weighted_sum_ms = cumulative.iter().map(|(latency_ms, weight)| latency_ms * weight).sum();
        let mut total = 0.0;
        for (_, weight) in &mut cumulative {
            total += *weight;
            *weight = total;
        }
        Self { cumulative, weighted_sum_ms }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.cumulative.is_empty()
    }

    /// The weighted mean; infinite without samples.
    pub(crate) fn mean_ms(&self) -> f64 {
        self.cumulative.last().map_or(f64::INFINITY, |(_, total)| self.weighted_sum_ms / total)
    }

    /// The weighted quantile; infinite without samples. Between two equally large groups of clients, the median is that of the slower.
    pub(crate) fn quantile_ms(&self, share: f64) -> f64 {
        const ROUNDING: f64 = 1e-9;
        let Some(&(slowest_ms, total)) = self.cumulative.last() else { return f64::INFINITY };
        let index = self.cumulative.partition_point(|(_, weight)| *weight <= total * (share + ROUNDING));
        self.cumulative.get(index).map_or(slowest_ms, |(latency_ms, _)| *latency_ms)
    }
}

pub(crate) fn mean(values: &[f64]) -> f64 {
    if values.is_empty() { f64::INFINITY } else { values.iter().sum::<f64>() / values.len() as f64 }
}

/// The standard error of the mean; 0 for a single value.
pub(crate) fn standard_error(values: &[f64]) -> f64 {
    if values.len() < 2 {
        return 0.0;
    }
    let mean = mean(values);
    let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
    (squares / (values.len() - 1) as f64 / values.len() as f64).sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_follow_weights_and_not_counts() {
        let sample = |latency_ms, weight| Sample { latency_ms, weight, place: 0, is_read: false };
        let near_samples = [sample(2.0, 0.005); 100];
        let distribution = Distribution::new(near_samples.iter().chain(&[sample(200.0, 0.25), sample(210.0, 0.25)]));
        assert_eq!([0.0, 0.49, 0.5, 0.99, 1.0].map(|share| distribution.quantile_ms(share)), [2.0, 2.0, 200.0, 210.0, 210.0]);
        assert!((distribution.mean_ms() - 103.5).abs() < 1e-9);
    }
}
