//! The first epoch of a history, which every restore and recovery begins.
//!
//! Fencing tokens start with the epoch, so it must exceed the epochs of earlier histories, of which no record may be left. Only the clock
//! can ensure that. Members that are restored separately must write equal states, and so cannot use their clocks. They begin in a
//! *provisional* epoch, in which they propose no command. Their first reconfiguration skips to the epoch of its proposer's clock.
//!
//! A namespace whose name may have been used before begins in a provisional epoch too. It continues nothing, so its history stays 0.

use crate::configuration::Configuration;
use concur_base::Epoch;

/// How far a history begins above the last known epoch and term. The clock must cover it in less time than a restore takes, or one
/// history would run ahead of the next.
const EPOCH_GAP: u64 = 1000;
/// How far a growing shard's children begin above its epoch. It reconfigures far less often than this before it is sealed.
const CHILD_EPOCH_GAP: u64 = 100_000;
/// The start of 2026, from which the clock's epochs count microseconds.
const CLOCK_ORIGIN_MS: u64 = 1_767_225_600_000;
/// Keeps the clock's epochs and revisions below 2^53, up to which JSON's numbers are exact.
const CLOCK_MS_MAX: u64 = 1 << 43;

/// The lowest epoch in which a history that begins at this time may apply commands.
pub fn clock_epoch(wall_ms: u64) -> Epoch {
    Epoch(wall_ms.saturating_sub(CLOCK_ORIGIN_MS).min(CLOCK_MS_MAX) * 1000)
}

impl Configuration {
    /// This configuration as the first of a history, which follows a state with this epoch and term.
    #[doc(hidden)]
    #[must_use]
    pub fn into_new_history(self, last_epoch: Epoch, last_term: u64, epoch_min: Epoch) -> Self {
        let epoch = Epoch(last_epoch.0 + EPOCH_GAP).max(epoch_min);
        // The new history may be in another cluster, whose directory can have the arbiter's number.
        Self { epoch, asked: epoch, history: epoch, term_base: last_term + EPOCH_GAP, arbiter: None, ..self }
    }

    /// This configuration as the first of an empty group that will get some of the keys of a group with the configuration `parent`.
    ///
    /// Its fencing tokens exceed the parent's even if a clock is wrong. It continues no state, so its history is 0.
    #[doc(hidden)]
    #[must_use]
    pub fn into_child_of(self, parent: &Self) -> Self {
        Self { epoch: Epoch(parent.epoch.0 + CHILD_EPOCH_GAP), is_provisional: true, ..self }
    }

    /// The history in read tokens, which also differs between two restores of one state. A restore's provisional epoch has none yet.
    #[doc(hidden)]
    pub fn token_history(&self) -> Option<Epoch> {
        let is_known = !self.is_provisional || self.history == Epoch(0);
        is_known.then(|| self.history.max(self.confirmed_epoch))
    }

    /// Whether a reconfiguration may lead to this epoch.
    #[doc(hidden)]
    pub fn may_precede(&self, next: Epoch) -> bool {
        if self.is_provisional { next > self.epoch } else { next.0 == self.epoch.0 + 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_overtakes_a_recovery_that_follows_a_restore_at_once() {
        let restored_at_ms = CLOCK_ORIGIN_MS + 86_400_000;
        let recovered = Configuration::default().into_new_history(clock_epoch(restored_at_ms), 0, Epoch(0));
        assert!(recovered.epoch < clock_epoch(restored_at_ms + 2));
    }
}
