//! Counts that begin anew in each epoch, as counters that never fall.

use crate::handle::store::Status;

/// The decided and applied counts of earlier epochs, as last sampled, and the latest sample of the present epoch.
#[derive(Debug, Default)]
pub(super) struct Epochs {
    before: (u64, u64),
    epoch: u64,
    last: (u64, u64),
}

impl Epochs {
    /// How many commands or batches this node knows to be decided, and how many it has applied, over all epochs.
    pub(super) fn count(&mut self, node: &Status) -> (u64, u64) {
        if node.epoch.0 > self.epoch {
            self.before = (self.before.0 + self.last.0, self.before.1 + self.last.1);
            self.epoch = node.epoch.0;
        }
        self.last = (node.decided, node.executed);
        (self.before.0 + node.decided, self.before.1 + node.executed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_core::Epoch;

    #[test]
    fn count_goes_on_in_the_next_epoch() {
        let mut epochs = Epochs::default();
        let looks = [(3, 100, 98), (3, 110, 110), (4, 2, 1), (6, 7, 7)];
        let counts =
            looks.map(|(epoch, decided, executed)| epochs.count(&Status { epoch: Epoch(epoch), decided, executed, ..Status::default() }));
        assert_eq!(counts, [(100, 98), (110, 110), (112, 111), (119, 118)]);
    }
}
