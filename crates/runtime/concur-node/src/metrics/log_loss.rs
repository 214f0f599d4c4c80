//! Counts the lines that the process's diagnostic log has lost. The program that writes that log reports them, and its nodes show them.

use concur_directory::finding::{Cause, Finding};
use prometheus_client::metrics::counter::Counter;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The name of the `tracing` events that record an operator's access, of which the audit log may have no entry.
pub const ACCESS_RECORD: &str = "access record";

pub(crate) static DROPPED_LINES: LazyLock<Counter> = LazyLock::new(Counter::default);
static LOST_ACCESS_RECORDS: AtomicU64 = AtomicU64::new(0);

/// Counts a line that was not written.
pub fn count_dropped_line(is_access_record: bool) {
    DROPPED_LINES.inc();
    LOST_ACCESS_RECORDS.fetch_add(is_access_record.into(), Relaxed);
}

pub(crate) fn finding() -> Option<Finding> {
    let count = LOST_ACCESS_RECORDS.load(Relaxed);
    (count > 0).then(|| {
        Finding::new(Cause::AccessRecordLost, format!("its log has lost {count} of its records of operators' access"))
            .with_advice("repair the log's reader or disk, and restart the node to clear this")
    })
}
