//! `WatchMeter` reports a client's watch. Every watch has one, because a subscriber may come long after the watch began.

use super::log::RequestLog;
use super::record::{CallInfo, RequestRecord};
use std::net::SocketAddr;
use std::time::Duration;

/// How often a watch reports its progress, if it has sent events or lags.
pub const WATCH_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The client and the traffic of one watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchMeter {
    api: &'static str,
    client: Option<SocketAddr>,
    user: String,
    /// The size of the events since the last report.
    pub sent_bytes: usize,
}

impl WatchMeter {
    /// Creates the meter of a watch of the current connection.
    #[cfg(feature = "serve")]
    pub fn new(api: &'static str, user: &str) -> Self {
        Self { api, client: concur_http::scheduling::client_address(), user: super::record::cut_name(user), sent_bytes: 0 }
    }

    /// Publishes a record with this name. `describe` adds the keys and the lag, and is called only for a subscriber.
    pub fn report(&mut self, log: &RequestLog, name: &'static str, describe: impl FnOnce(&mut RequestRecord)) {
        let sent_bytes = std::mem::take(&mut self.sent_bytes);
        if log.has_subscribers() {
            let call = CallInfo { api: self.api, name, client: self.client, ..CallInfo::default() };
            let mut record = RequestRecord { call, user: self.user.clone(), sent_bytes, ..RequestRecord::default() };
            describe(&mut record);
            log.publish(record);
        }
    }
}
