//! The metering of clients' calls.
//!
//! Every frontend starts a `RequestMeter` where it dispatches a call. The meter feeds the group's [`RequestLog`]: its measurements, its
//! log of slow calls, and its [`Subscription`]s. Keys and users go only to subscribers, and are collected only while there is one.

mod log;
#[cfg(feature = "serve")]
mod meter;
mod queue;
mod record;
mod watch_meter;

pub use log::{RequestLog, Subscription};
#[cfg(feature = "serve")]
pub use meter::{PendingRequest, RequestMeter, SharedRecord, annotate};
pub use queue::{QueuedRecord, RecordBatch, RequestFilter};
pub use record::{CallInfo, KeyOperation, Outcome, RequestRecord, snake_case};
pub use watch_meter::{WATCH_REPORT_INTERVAL, WatchMeter};
