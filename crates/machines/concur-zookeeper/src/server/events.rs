//! The delivery of the tree's journal to connections.
//!
//! A client must get an event before any reply that shows the change, and a read's watch must miss no later change. So the journal is
//! delivered up to a reply's zxid, then the reply's watch is registered and the reply queued, and only then does the journal continue.

use super::Server;
use super::connection::Connection;
use super::watches::parent;
use crate::codec::{EventKind, WatchEvent};
use crate::{CloseReason, Effect};
use concur_base::Time;
use concur_tree::{Acl, JournalEntry, JournalEvent, Permissions, Tree, Zxid};

/// The cost of one call's events beyond which further watchers are disconnected. It is the product of changes and watchers, so neither
/// limit bounds it. An event for one watcher costs [`EVENT_COST`], and one for each entry of its ACL.
const EVENT_COST_MAX: usize = 16 << 20;
const EVENT_COST: usize = 15;

/// One event, and the ACL that decides who may see it.
struct Change<'a> {
    zxid: Zxid,
    kind: EventKind,
    path: &'a str,
    acl: &'a [Acl],
}

impl Server {
    /// Queues the events up to and including `limit`, or all.
    pub(super) fn emit_events(&mut self, limit: Option<Zxid>, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        let limit = limit.unwrap_or(Zxid(tree.zxid().0 - u64::from(tree.is_applying())));
        self.shared.event_cost = 0;
        if self.shared.cursor != tree.journal_end() {
            let Some(entries) = tree.journal_since(self.shared.cursor) else {
                // Clients set their watches again on a new connection, which reveals what they have missed.
                self.close_where(CloseReason::EventsLost, out, Connection::has_begun_handshake);
                (self.shared.cursor, self.shared.zxid) = (tree.journal_end(), tree.zxid());
                return;
            };
            for (position, entry) in entries.take_while(|(_, entry)| entry.zxid <= limit) {
                self.shared.cursor = position;
                self.handle_journal_entry(entry, tree, now, out);
            }
        }
        self.shared.zxid = self.shared.zxid.max(limit);
    }

    fn handle_journal_entry(&mut self, entry: &JournalEntry, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        let zxid = entry.zxid;
        match &entry.event {
            JournalEvent::Created { path, acl, parent_acl, .. } | JournalEvent::Deleted { path, acl, parent_acl, .. } => {
                let kind = if matches!(entry.event, JournalEvent::Created { .. }) { EventKind::Created } else { EventKind::Deleted };
                self.notify(&Change { zxid, kind, path, acl }, tree, now, out);
                if let Some(path) = parent(path) {
                    self.notify(&Change { zxid, kind: EventKind::ChildrenChanged, path, acl: parent_acl }, tree, now, out);
                }
            }
            JournalEvent::DataChanged { path, acl, .. } => {
                self.notify(&Change { zxid, kind: EventKind::DataChanged, path, acl }, tree, now, out)
            }
            JournalEvent::SessionResumed { session, generation } => {
                if let Some(&(own_generation, connection)) = self.shared.sessions.get(session)
                    && own_generation < *generation
                {
                    self.close(connection, CloseReason::SessionMoved, out);
                }
            }
            JournalEvent::SessionEnded { session } => {
                if let Some(&(_, connection)) = self.shared.sessions.get(session)
                    && self.connections.get(&connection).is_some_and(|connection| !connection.pipeline.has_proposed_close())
                {
                    self.close(connection, CloseReason::SessionExpired, out);
                }
            }
        }
    }

    /// As in ZooKeeper, an event consumes a one-shot watch even if the ACL hides the event.
    fn notify(&mut self, change: &Change, tree: &Tree, now: Time, out: &mut Vec<Effect>) {
        let watchers = self.shared.watches.trigger(change.path, change.kind);
        if watchers.is_empty() {
            return;
        }
        let frame = WatchEvent::encode_parts(change.zxid.0 as i64, change.kind, change.path);
        for watcher in watchers {
            self.update(watcher, tree, now, out, |connection, context| {
                context.shared.event_cost += EVENT_COST + change.acl.len();
                if context.shared.event_cost > EVENT_COST_MAX {
                    return Err(CloseReason::EventsLost);
                }
                let may_read = tree.permits(change.acl, Permissions::READ, connection.auth.identities());
                if may_read { connection.send(frame.clone(), context) } else { Ok(()) }
            });
        }
    }
}
