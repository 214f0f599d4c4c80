//! Converts counts that restart in each epoch into monotonic counters.

/// The committed and applied totals of earlier epochs, as last sampled, and the latest sample of the current epoch.
#[derive(Debug, Default)]
pub struct EpochTotals {
    earlier_totals: (u64, u64),
    epoch: u64,
    last_sample: (u64, u64),
}

impl EpochTotals {
    /// Records a sample. Returns the number of commands or batches that this node knows to be committed, and the number that it has
    /// applied, over all epochs.
    pub fn record_sample(&mut self, epoch: u64, committed_count: u64, applied_count: u64) -> (u64, u64) {
        if epoch > self.epoch {
            self.earlier_totals = (self.earlier_totals.0 + self.last_sample.0, self.earlier_totals.1 + self.last_sample.1);
            (self.epoch, self.last_sample) = (epoch, (0, 0));
        }
        // The number of known instances can fall within an epoch, and a counter must not.
        self.last_sample = (self.last_sample.0.max(committed_count), self.last_sample.1.max(applied_count));
        (self.earlier_totals.0 + self.last_sample.0, self.earlier_totals.1 + self.last_sample.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_accumulate_across_epochs() {
        let mut totals = EpochTotals::default();
        let samples = [(3, 100, 98), (3, 110, 110), (3, 105, 105), (4, 2, 1), (6, 7, 7)];
        let counts = samples.map(|(epoch, committed_count, applied_count)| totals.record_sample(epoch, committed_count, applied_count));
        assert_eq!(counts, [(100, 98), (110, 110), (110, 110), (112, 111), (119, 118)]);
    }
}
