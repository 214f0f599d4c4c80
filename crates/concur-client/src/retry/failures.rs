//! The failures of nodes. `RecentFailures` lets related clients avoid a node that has failed one of them.

use crate::error::root_cause_message;
use crate::error::texts::{Cause, DecodeCause};
use concur_directory::recovery::STARTING_KEY;
use concur_tls::{ConnectCause, ConnectFailure};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tonic::Status;

/// How long a node that has failed is the last choice.
const PENALTY_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct RecentFailures {
    /// The time of each address's last failure. It only orders the candidates, and excludes none.
    failed_at: Mutex<BTreeMap<String, Instant>>,
}

impl RecentFailures {
    pub(crate) fn record(&self, address: &str) {
        let mut failures = self.lock();
        failures.retain(|_, failed_at| failed_at.elapsed() < PENALTY_TIME);
        failures.insert(address.into(), Instant::now());
    }

    /// As a sort key, this puts the nodes without a recent failure first, and the latest failure last.
    pub(crate) fn failed_at(&self, address: &str) -> Option<Instant> {
        self.lock().get(address).copied().filter(|failed_at| failed_at.elapsed() < PENALTY_TIME)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.failed_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn timeout_failure() -> ConnectFailure {
    ConnectFailure::new(ConnectCause::Timeout, "the server did not respond within --timeout")
}

/// Why a call has not reached a serving node.
pub(crate) fn failure_of(status: &Status) -> ConnectFailure {
    if let Some(source) = std::error::Error::source(status) {
        return ConnectFailure::of(source);
    }
    let cause = if status.metadata().contains_key(STARTING_KEY) { ConnectCause::Starting } else { ConnectCause::Other };
    let mut failure = ConnectFailure::new(cause, root_cause_message(status));
    failure.server_cause = Cause::reported_by(status);
    failure
}
