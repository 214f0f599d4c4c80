//! The state of the client that holds and renews a lease in some ordinary runs.

use crate::store::LeaseId;
use concur_base::{Rng, Time};
use std::time::Duration;

pub(crate) struct LeaseHolder {
    pub(crate) rng: Rng,
    pub(crate) ttl: Duration,
    /// Every request so far.
    pub(crate) requests: Vec<LeaseRequest>,
    /// The latest acknowledged request for the lease that it holds.
    pub(crate) held: Option<LeaseRequest>,
    /// Whether a renewal that was sent after all faults were healed has succeeded.
    pub(crate) is_done: bool,
}

/// A grant or a renewal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseRequest {
    pub(crate) lease: LeaseId,
    pub(crate) is_renewal: bool,
    pub(crate) sent_at: Time,
}

impl LeaseHolder {
    pub(crate) fn new(mut rng: Rng) -> Self {
        let ttl = Duration::from_secs(rng.between(1, 3));
        Self { rng, ttl, requests: Vec::new(), held: None, is_done: false }
    }
}
