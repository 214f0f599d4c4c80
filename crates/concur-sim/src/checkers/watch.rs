//! A client that watches every key. It must see each revision once, in order and as applied, even as it moves from node to node.
//!
//! A node serves it from the store's history, as the server does for a watcher that reconnects. The watcher stays until the node's process
//! ends or clients are cut off from it. The server's own tests cover the fan-out to many watchers.

use crate::checkers::ledger::Violation;
use crate::checkers::witness::hash_of;
use crate::world::World;
use crate::world::group::Group;
use concur_core::ReplicaId;
use concur_kv::{Ordering, Revision};

impl World<'_> {
    /// After a node's step, serves the watcher if it is connected there, or connects it if it has no node.
    pub(crate) fn serve_watcher(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        // Ordered per key there is no history.
        if self.groups[group].drawn.ordering != Ordering::Total {
            return Ok(());
        }
        let here = (index, self.nodes[index].boot);
        match self.groups[group].watcher.at {
            Some(at) if at == here => {}
            Some((node, boot)) if self.is_running(node, boot) && self.serves_clients(node) => return Ok(()),
            _ if self.serves_clients(index) => self.groups[group].watcher.at = Some(here),
            _ => return Ok(()),
        }
        if self.serves_clients(index) { self.hear(group, index) } else { Ok(()) }
    }

    fn serves_clients(&self, node: usize) -> bool {
        !self.links.is_client_cut(node) && !self.nodes[node].shunned
    }

    /// Sends the watcher the revisions that a node has applied and the watcher has not seen.
    fn hear(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        let Group { watcher, ledger, .. } = &mut self.groups[group];
        let Some(running) = self.nodes[index].running(group) else { return Ok(()) };
        let kv = running.replica.machine().kv();
        if kv.revision() < watcher.next {
            return Ok(());
        }
        let broken = |message: String| Err(Violation::new("watch", format!("r{index} {message}")));
        let history = match kv.history(watcher.next, kv.revision()) {
            Ok(history) => history,
            Err(error) => return broken(format!("does not serve revision {}: {error}", watcher.next)),
        };
        for changes in history {
            if changes.revision != watcher.next {
                return broken(format!("tells of revision {}, and {} comes next", changes.revision, watcher.next));
            }
            if ledger.revision(changes.revision) != Some(hash_of(changes.records)) {
                return broken(format!("tells of revision {} what was not executed there: {:?}", changes.revision, changes.records));
            }
            watcher.next = watcher.next.next();
        }
        if watcher.next != kv.revision().next() {
            return broken(format!("stands at revision {}, and its history ends before {}", kv.revision(), watcher.next));
        }
        Ok(())
    }

    /// At the end the watcher hears of everything that is left.
    pub(crate) fn hear_the_rest(&mut self, group: usize) -> Result<(), Violation> {
        let Some(last) = self.groups[group].ledger.last_revision().filter(|_| self.groups[group].drawn.ordering == Ordering::Total) else {
            return Ok(());
        };
        let running: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].running(group).is_some()).collect();
        running.iter().try_for_each(|&node| self.hear(group, node))?;
        if self.groups[group].watcher.next == last.next() {
            return Ok(());
        }
        let message =
            format!("the last revision is {last}, and {} was never told, not even by {:?}", self.groups[group].watcher.next, running);
        Err(Violation::new("watch", message))
    }

    /// Checks that a revision's changes match those on the first replica that applied it.
    pub(crate) fn changed(&mut self, group: usize, index: usize, changes: &[(Revision, u64)]) -> Result<(), Violation> {
        if self.groups[group].drawn.ordering != Ordering::Total {
            return Ok(());
        }
        self.groups[group].ledger.changed(ReplicaId(index as u8), changes)
    }
}
