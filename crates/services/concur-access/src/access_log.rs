//! `AccessLog` records an operator's access to a tenant's data: in the node's log, and in the audit log if the directory has a quorum.

use crate::namespaces::Namespaces;
use concur_base::GroupId;
use concur_node::GroupEntry;
use concur_node::log_loss::ACCESS_RECORD;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long one entry covers an operator's further requests to the namespace at this node.
const ENTRY_INTERVAL: Duration = Duration::from_secs(3600);
/// The same once the audit log is long, because it is never truncated.
const LONG_LOG_ENTRY_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The same for an entry that only the node's log has.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long a request waits for its entry.
const WAIT_TIMEOUT: Duration = Duration::from_millis(500);

/// When the next entry of each namespace and operator is due.
#[derive(Debug, Default)]
pub(crate) struct AccessLog(Arc<Mutex<HashMap<(GroupId, String), Instant>>>);

impl AccessLog {
    pub(crate) async fn record(&self, namespaces: &Namespaces, group: &GroupEntry, operator: &str) {
        concur_node::requests::annotate(|record| record.set_user(operator));
        let key = (group.id, operator.to_owned());
        if namespaces.is_primary(group.id) || !self.claim_entry(&key) {
            return;
        }
        let Some(copy) = namespaces.directory.local_copy() else { return };
        let interval = if copy.audit.is_long() { LONG_LOG_ENTRY_INTERVAL } else { ENTRY_INTERVAL };
        let (directory, due_times, namespace) = (namespaces.directory.clone(), self.0.clone(), group.name.clone());
        tracing::info!(name: ACCESS_RECORD, operator, namespace, "an operator accesses a tenant's data");
        // The task continues if the client cancels its request.
        let task = tokio::spawn(async move {
            match directory.record_access(key.0, &key.1).await {
                Ok(()) => drop(due_times.lock().unwrap_or_else(PoisonError::into_inner).insert(key, Instant::now() + interval)),
                Err(error) => {
                    tracing::warn!(name: ACCESS_RECORD, operator = key.1, namespace, "the audit log may lack an operator's access to data: {error}")
                }
            }
        });
        let _ = tokio::time::timeout(WAIT_TIMEOUT, task).await;
    }

    /// Whether an entry is due, which the caller must then write.
    fn claim_entry(&self, key: &(GroupId, String)) -> bool {
        let (mut due_times, now) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        let is_due = due_times.get(key).is_none_or(|due_at| *due_at <= now);
        if is_due {
            due_times.retain(|_, due_at| *due_at > now);
            due_times.insert(key.clone(), now + RETRY_INTERVAL);
        }
        is_due
    }
}
