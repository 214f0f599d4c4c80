//! Counts the process's failed logins, and logs them at a bounded rate. It never gets a user's name, which may be a mistyped password.

use prometheus_client::metrics::counter::Counter;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) static FAILED_LOGINS: LazyLock<Counter> = LazyLock::new(Counter::default);
static LOGGED_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// Records a login with a wrong user name or password.
pub fn record() {
    FAILED_LOGINS.inc();

    let mut logged_at = LOGGED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    if logged_at.is_none_or(|logged_at| logged_at.elapsed() >= LOG_INTERVAL) {
        *logged_at = Some(Instant::now());
        tracing::warn!(total = FAILED_LOGINS.get(), "a login failed: the user name or the password is wrong");
    }
}
