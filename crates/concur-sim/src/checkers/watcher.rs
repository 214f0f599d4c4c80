//! The watching client of each group. It stays connected to one node until that node's process ends or clients are partitioned from it,
//! and the kind's checker checks what that node would send it.

use crate::checkers::ledger::Violation;
use crate::world::World;

impl World<'_> {
    /// After a node's step, serves the watcher if it is connected there, or connects it if it has no node.
    pub(crate) fn serve_watcher(&mut self, group: usize, index: usize) -> Result<(), Violation> {
        let here = (index, self.nodes[index].boot);
        match self.groups[group].watcher_connection {
            Some(at) if at == here => {}
            Some((node, boot)) if self.is_running(node, boot) && self.serves_clients(node) => return Ok(()),
            _ if self.serves_clients(index) => self.groups[group].watcher_connection = Some(here),
            _ => return Ok(()),
        }
        let Some(running) = self.nodes[index].running(group).filter(|_| self.serves_clients(index)) else { return Ok(()) };
        self.groups[group].checker.check_watch(index, running.replica.machine().inner())
    }

    fn serves_clients(&self, node: usize) -> bool {
        !self.links.is_client_cut(node) && !self.nodes[node].has_old_disk
    }
}
