//! Checks watches with a client that watches every key. It must see each revision exactly once, in order and as applied, even when it moves
//! between nodes.
//!
//! A node serves the watcher from the store's history, as the server does after a reconnect. The server's own tests cover the fan-out to
//! many watchers.

use super::machine::{CheckedStore, hash_records};
use crate::checkers::ledger::Violation;
use crate::kind::Machine;
use concur_kv::{Kv, Revision};
use std::collections::BTreeMap;

pub(super) struct WatchChecker {
    /// A hash of each revision's changes, from the first replica that applied it.
    revision_hashes: BTreeMap<Revision, u64>,
    /// The first revision that the watcher has not received.
    next_revision: Revision,
}

impl WatchChecker {
    pub(super) fn new() -> Self {
        Self { revision_hashes: BTreeMap::new(), next_revision: Revision(2) }
    }

    /// Records the changes of each revision at a node, and checks them against the other replicas'.
    pub(super) fn record_changes(&mut self, node: usize, changes: &[(Revision, u64)]) -> Result<(), Violation> {
        for &(revision, hash) in changes {
            if *self.revision_hashes.entry(revision).or_insert(hash) != hash {
                return Err(Violation::new(
                    "watch",
                    format!("revision {revision} has different changes at r{node} than on other replicas"),
                ));
            }
        }
        Ok(())
    }

    /// Sends the watcher the revisions that a node has applied and the watcher has not seen.
    pub(super) fn deliver_revisions(&mut self, node: usize, kv: &Kv) -> Result<(), Violation> {
        if kv.revision() < self.next_revision {
            return Ok(());
        }
        let violation = |message: String| Err(Violation::new("watch", format!("r{node} {message}")));
        let history = match kv.history(self.next_revision, kv.revision()) {
            Ok(history) => history,
            Err(error) => return violation(format!("does not serve revision {}: {error}", self.next_revision)),
        };
        for changes in history {
            if changes.revision != self.next_revision {
                return violation(format!("sent revision {}, expected {}", changes.revision, self.next_revision));
            }
            if self.revision_hashes.get(&changes.revision) != Some(&hash_records(changes.records)) {
                return violation(format!(
                    "sent changes for revision {} that differ from the applied ones: {:?}",
                    changes.revision, changes.records
                ));
            }
            self.next_revision = self.next_revision.next();
        }
        if self.next_revision != kv.revision().next() {
            return violation(format!("is at revision {}, but its history ends before {}", kv.revision(), self.next_revision));
        }
        Ok(())
    }

    /// Delivers all remaining revisions to the watcher at the end of the run.
    pub(super) fn drain(&mut self, machines: &[(usize, &dyn Machine)]) -> Result<(), Violation> {
        let Some((&last_revision, _)) = self.revision_hashes.last_key_value() else { return Ok(()) };
        machines.iter().try_for_each(|&(node, machine)| self.deliver_revisions(node, CheckedStore::downcast(machine).kv()))?;
        if self.next_revision == last_revision.next() {
            return Ok(());
        }
        let running_nodes: Vec<usize> = machines.iter().map(|&(node, _)| node).collect();
        let message = format!(
            "the last revision is {last_revision}, but the watcher never received {}, even from the running nodes {running_nodes:?}",
            self.next_revision
        );
        Err(Violation::new("watch", message))
    }
}
