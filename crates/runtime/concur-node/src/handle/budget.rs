//! `InFlightBudget` bounds the memory of the commands that await a response, over all groups of a node.

use concur_replica::Refused;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The default size of an [`InFlightBudget`].
pub const IN_FLIGHT_BYTES_MAX: usize = 256 << 20;

/// A limit on the total size of the commands that await a response. Commands beyond it are rejected as [`Refused::Busy`].
#[derive(Debug)]
pub struct InFlightBudget {
    used_bytes: AtomicUsize,
    bytes_max: usize,
}

impl InFlightBudget {
    /// Creates an unused budget.
    pub fn new(bytes_max: usize) -> Self {
        Self { used_bytes: AtomicUsize::new(0), bytes_max }
    }

    /// The size of the commands in flight.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn reserve(&self, bytes: usize) -> Result<Reservation<'_>, Refused> {
        let add_bytes = |used_bytes: usize| used_bytes.checked_add(bytes).filter(|&total_bytes| total_bytes <= self.bytes_max);
        self.used_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add_bytes).map_err(|_| Refused::Busy)?;
        Ok(Reservation { budget: self, bytes })
    }
}

impl Default for InFlightBudget {
    fn default() -> Self {
        Self::new(IN_FLIGHT_BYTES_MAX)
    }
}

/// Bytes that count as in flight until this is dropped.
pub(super) struct Reservation<'b> {
    budget: &'b InFlightBudget,
    bytes: usize,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.budget.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
