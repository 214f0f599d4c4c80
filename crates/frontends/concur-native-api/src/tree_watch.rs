//! Watches of a subtree, served from the tree's journal.
//!
//! An event's key is a path, its revision is a zxid, and its value says whether the node was created or changed. A watch reads the
//! journal at its client's pace, and holds no queue. If it falls behind the journal, it ends as a compacted watch of a store does.

use crate::summaries::API;
use crate::watch::{EndReason, PROGRESS_INTERVAL, ReplySender, end_reply};
use bytes::Bytes;
use concur_base::{Footprint, GroupId};
use concur_node::GroupEntry;
use concur_node::handle::{Level, Refused};
use concur_node::requests::{RequestLog, WATCH_REPORT_INTERVAL, WatchMeter};
use concur_proto::concur::v1 as pb;
use concur_tree::native::{CHANGED_EVENT, CREATED_EVENT};
use concur_tree::{Identity, JournalEvent, Permissions, Tree, Zxid, validate_path};
use concur_tree_service::TreeHandle;
use concur_tree_service::records::user_name;
use pb::watch_event::Kind;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// One watch of a node and its descendants.
pub(crate) struct TreeWatch {
    id: u64,
    group: GroupId,
    tree: TreeHandle,
    filter: Arc<EventFilter>,
    /// The events up to this zxid are sent or not wanted; `None` until a watch of new events has begun.
    sent_zxid: Option<Zxid>,
    timeout: Duration,
    meter: WatchMeter,
    request_log: Arc<RequestLog>,
}

struct EventFilter {
    root: String,
    identities: Vec<Identity>,
    _reservation: tokio::sync::OwnedSemaphorePermit,
}

/// The memory that a watch reserves besides its path. It covers a reply of this size.
const WATCH_BYTES: usize = 1024;

/// An event's key that holds the reservation of its whole reply, until the reply is encoded or dropped.
struct ReservedKey {
    key: Bytes,
    _reservation: tokio::sync::OwnedSemaphorePermit,
}

impl AsRef<[u8]> for ReservedKey {
    fn as_ref(&self) -> &[u8] {
        &self.key
    }
}

impl TreeWatch {
    pub(crate) fn new(
        create: &pb::WatchCreate,
        group: &GroupEntry,
        tree: TreeHandle,
        identities: Vec<Identity>,
        timeout: Duration,
    ) -> Result<Self, EndReason> {
        let root = std::str::from_utf8(&create.key).ok().filter(|path| validate_path(path).is_ok());
        let root = root.ok_or_else(|| EndReason::Final("the namespace is a tree, so the key must be a path such as /app".into()))?;
        let reservation = tree.reserve_watch_memory(WATCH_BYTES + root.len()).ok_or_else(memory_limit_reason)?;
        let (meter, request_log) = (WatchMeter::new(API, user_name(&identities)), group.request_log().clone());
        let filter = Arc::new(EventFilter { root: root.into(), identities, _reservation: reservation });
        Ok(Self {
            id: create.id,
            group: group.id,
            tree,
            filter,
            sent_zxid: create.revision.checked_sub(1).map(Zxid),
            timeout,
            meter,
            request_log,
        })
    }

    fn report(&mut self, name: &'static str, lag: Option<u64>) {
        self.meter.report(&self.request_log, name, |record| {
            record.add_operation("watch", self.filter.root.as_bytes(), b"");
            record.lag = lag;
        });
    }

    /// Reports a watch whose client has not taken the events of `unsent_zxid`.
    async fn report_lag(&mut self, unsent_zxid: Zxid) {
        if self.request_log.has_subscribers()
            && let Ok((zxid, _)) = self.tree.handle().read_with(Level::Eventual, Footprint::Everything, self.timeout, Tree::zxid).await
        {
            self.report("watch_progress", Some(zxid.0.saturating_sub(unsent_zxid.0) + 1));
        }
    }

    /// Sends events until either side ends.
    pub(crate) async fn run(mut self, replies: ReplySender) {
        let mut changes = self.tree.subscribe();
        // The first read is linearizable, so the watch begins after every write that preceded it.
        let mut level = Level::Strong;
        let mut progress_due_at = Instant::now();
        let mut reported_at = Instant::now();
        self.report("watch_create", None);
        let last_reply = loop {
            changes.mark_unchanged();
            let (filter, sent_zxid, handle) = (self.filter.clone(), self.sent_zxid, self.tree.clone());
            let read_events = move |tree: &Tree| {
                (tree.zxid(), filter.events_after(tree, sent_zxid.unwrap_or(tree.zxid())).map(|events| reserve_events(events, &handle)))
            };
            let (zxid, events) = match self.tree.handle().read_with(level, Footprint::Everything, self.timeout, read_events).await {
                Ok(((zxid, Some(Ok(events))), _)) => (zxid, events),
                Ok(((_, Some(Err(reason))), _)) => break end_reply(self.id, reason),
                Ok(((zxid, None), _)) => {
                    let reason = EndReason::Final("this member's journal no longer has the events".into());
                    break pb::WatchReply { compacted: zxid.0 + 1, ..end_reply(self.id, reason) };
                }
                Err(rejection) => break end_reply(self.id, EndReason::RetryElsewhere(rejection.to_string())),
            };
            self.meter.sent_bytes += events.iter().map(Message::encoded_len).sum::<usize>();
            if self.meter.sent_bytes > 0 && reported_at.elapsed() >= WATCH_REPORT_INTERVAL {
                reported_at = Instant::now();
                self.report("watch_progress", Some(0));
            }
            self.sent_zxid = self.sent_zxid.max(Some(zxid));
            // A reply without events moves the point at which the client would resume, which must stay within the journal.
            let is_due = Instant::now() >= progress_due_at || sent_zxid != self.sent_zxid;
            let reply = pb::WatchReply { id: self.id, revision: zxid.0, events, namespace_id: self.group.0, ..Default::default() };
            if is_due {
                let mut delivery = std::pin::pin!(replies.send(Ok(reply)));
                while tokio::time::timeout(WATCH_REPORT_INTERVAL, &mut delivery).await.is_err() {
                    self.report_lag(zxid).await;
                }
                if replies.is_closed() {
                    return;
                }
                progress_due_at = Instant::now() + PROGRESS_INTERVAL;
            }
            level = Level::Eventual;
            if let Ok(Err(_)) = tokio::time::timeout_at(progress_due_at, changes.changed()).await {
                break end_reply(self.id, EndReason::RetryElsewhere(Refused::Stopping.to_string()));
            }
        };
        let _ = replies.send(Ok(last_reply)).await;
    }
}

impl Drop for TreeWatch {
    fn drop(&mut self) {
        self.report("watch_end", Some(0));
    }
}

impl EventFilter {
    /// The visible events after a zxid, or `None` if the journal has lost some.
    fn events_after(&self, tree: &Tree, zxid: Zxid) -> Option<Vec<pb::WatchEvent>> {
        if zxid >= tree.zxid() {
            return Some(Vec::new());
        }
        let entries: Vec<_> = tree.journal_since(tree.journal_after(zxid)?)?.map(|(_, entry)| entry).collect();
        // An ancestor may have been deleted since an event. Walking backwards, its deletion tells whether it was hidden.
        // The lengths in the keys avoid comparing the long common prefixes of a deep path.
        let mut was_hidden: BTreeMap<(usize, &str), bool> = BTreeMap::new();
        let mut events = Vec::new();
        for entry in entries.into_iter().rev() {
            let (path, acl, is_hidden, kind, value) = match &entry.event {
                JournalEvent::Created { path, acl, is_hidden, .. } => (path, acl, *is_hidden, Kind::Put, CREATED_EVENT),
                JournalEvent::DataChanged { path, acl, is_hidden } => (path, acl, *is_hidden, Kind::Put, CHANGED_EVENT),
                JournalEvent::Deleted { path, acl, is_hidden, .. } => (path, acl, *is_hidden, Kind::Delete, &[][..]),
                _ => continue,
            };
            if !self.covers(path) {
                continue;
            }
            was_hidden.insert((path.len(), path.as_str()), is_hidden);
            let ends = path.match_indices('/').map(|(index, _)| index).chain([path.len()]);
            let mut descendants_of_root = ends.filter(|end| *end > self.root.len()).map(|end| &path[..end]);
            let is_concealed =
                descendants_of_root.any(|node| *was_hidden.entry((node.len(), node)).or_insert_with(|| tree.is_hidden(node)));
            if !is_concealed && tree.permits(acl, Permissions::READ, &self.identities) {
                let (key, value) = (Bytes::copy_from_slice(path.as_bytes()), Bytes::from_static(value));
                events.push(pb::WatchEvent { kind: kind as i32, key, value, revision: entry.zxid.0, ..Default::default() });
            }
        }
        events.reverse();
        Some(events)
    }

    fn covers(&self, path: &str) -> bool {
        self.root == "/" || path.strip_prefix(&self.root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

/// Counts a large reply against the tree's limit, because every watch has its own copy of the events.
fn reserve_events(mut events: Vec<pb::WatchEvent>, tree: &TreeHandle) -> Result<Vec<pb::WatchEvent>, EndReason> {
    let bytes: usize = events.iter().map(|event| size_of::<pb::WatchEvent>() + event.key.len()).sum();
    if let Some(event) = events.first_mut().filter(|_| bytes > WATCH_BYTES) {
        let reservation = tree.reserve_watch_memory(bytes).ok_or_else(memory_limit_reason)?;
        event.key = Bytes::from_owner(ReservedKey { key: event.key.clone(), _reservation: reservation });
    }
    Ok(events)
}

fn memory_limit_reason() -> EndReason {
    EndReason::RetryElsewhere("the tree's watches and their unread events have reached this member's memory limit".into())
}
