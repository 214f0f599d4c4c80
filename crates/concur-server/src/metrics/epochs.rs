//! Converts counts that restart in each epoch into monotonic counters.

use crate::handle::store::Status;

/// The committed and applied totals of earlier epochs, as last sampled, and the latest sample of the current epoch.
#[derive(Debug, Default)]
pub(super) struct EpochTotals {
    earlier_totals: (u64, u64),
    epoch: u64,
    last_sample: (u64, u64),
}

impl EpochTotals {
    /// Returns the number of commands or batches that this node knows to be committed, and the number that it has applied, over all epochs.
    pub(super) fn totals(&mut self, node: &Status) -> (u64, u64) {
        if node.epoch.0 > self.epoch {
            self.earlier_totals = (self.earlier_totals.0 + self.last_sample.0, self.earlier_totals.1 + self.last_sample.1);
            self.epoch = node.epoch.0;
        }
        self.last_sample = (node.decided, node.executed);
        (self.earlier_totals.0 + node.decided, self.earlier_totals.1 + node.executed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::Epoch;

    #[test]
    fn totals_accumulate_across_epochs() {
        let mut epochs = EpochTotals::default();
        let samples = [(3, 100, 98), (3, 110, 110), (4, 2, 1), (6, 7, 7)];
        let counts = samples
            .map(|(epoch, decided, executed)| epochs.totals(&Status { epoch: Epoch(epoch), decided, executed, ..Status::default() }));
        assert_eq!(counts, [(100, 98), (110, 110), (112, 111), (119, 118)]);
    }
}
