//! Checks watches with a client that watches every key. It must see each revision exactly once, in order and as applied, even when it moves
//! between nodes.
//!
//! A node serves the watcher from the store's history, as the server does after a reconnect. The watcher stays until the node's process
//! ends or clients are partitioned from it. The server's own tests cover the fan-out to many watchers.

use crate::checkers::instrumented_store::hash_of;
use crate::checkers::ledger::Violation;
use crate::world::World;
use crate::world::group::Group;
use concur_core::ReplicaId;
use concur_kv::{Ordering, Revision};

impl World<'_> {
    /// After a node's step, serves the watcher if it is connected there, or connects it if it has no node.
    pub(crate) fn serve_watcher(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        // With per-key ordering there is no history.
        if self.groups[group].spec.ordering != Ordering::Total {
            return Ok(());
        }
        let here = (index, self.nodes[index].boot);
        match self.groups[group].watcher.connection {
            Some(at) if at == here => {}
            Some((node, boot)) if self.is_running(node, boot) && self.serves_clients(node) => return Ok(()),
            _ if self.serves_clients(index) => self.groups[group].watcher.connection = Some(here),
            _ => return Ok(()),
        }
        if self.serves_clients(index) { self.deliver_revisions(group, index) } else { Ok(()) }
    }

    fn serves_clients(&self, node: usize) -> bool {
        !self.links.is_client_cut(node) && !self.nodes[node].has_old_disk
    }

    /// Sends the watcher the revisions that a node has applied and the watcher has not seen.
    fn deliver_revisions(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        let Group { watcher, ledger, .. } = &mut self.groups[group];
        let Some(running) = self.nodes[index].running(group) else { return Ok(()) };
        let kv = running.replica.machine().kv();
        if kv.revision() < watcher.next_revision {
            return Ok(());
        }
        let violation = |message: String| Err(Violation::new("watch", format!("r{index} {message}")));
        let history = match kv.history(watcher.next_revision, kv.revision()) {
            Ok(history) => history,
            Err(error) => return violation(format!("does not serve revision {}: {error}", watcher.next_revision)),
        };
        for changes in history {
            if changes.revision != watcher.next_revision {
                return violation(format!("sent revision {}, expected {}", changes.revision, watcher.next_revision));
            }
            if ledger.revision_hash(changes.revision) != Some(hash_of(changes.records)) {
                return violation(format!(
                    "sent changes for revision {} that differ from the applied ones: {:?}",
                    changes.revision, changes.records
                ));
            }
            watcher.next_revision = watcher.next_revision.next();
        }
        if watcher.next_revision != kv.revision().next() {
            return violation(format!("is at revision {}, but its history ends before {}", kv.revision(), watcher.next_revision));
        }
        Ok(())
    }

    /// Delivers all remaining revisions to the watcher at the end of the run.
    pub(crate) fn drain_watcher(&mut self, group: usize) -> Result<(), Violation> {
        let Some(last) = self.groups[group].ledger.last_revision().filter(|_| self.groups[group].spec.ordering == Ordering::Total) else {
            return Ok(());
        };
        let running: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].running(group).is_some()).collect();
        running.iter().try_for_each(|&node| self.deliver_revisions(group, node))?;
        if self.groups[group].watcher.next_revision == last.next() {
            return Ok(());
        }
        let message = format!(
            "the last revision is {last}, but the watcher never received {}, even from the running nodes {:?}",
            self.groups[group].watcher.next_revision, running
        );
        Err(Violation::new("watch", message))
    }

    /// Checks that a revision's changes match those on the first replica that applied it.
    pub(crate) fn check_revision_changes(&mut self, group: usize, index: usize, changes: &[(Revision, u64)]) -> Result<(), Violation> {
        if self.groups[group].spec.ordering != Ordering::Total {
            return Ok(());
        }
        self.groups[group].ledger.record_changes(ReplicaId(index as u8), changes)
    }
}
