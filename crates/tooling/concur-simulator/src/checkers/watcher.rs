//! The watching client of each group. It stays connected to one node until that node's process ends or clients are partitioned from it. The
//! kind's checker checks the events that the node would send it.

use crate::checkers::ledger::Violation;
use crate::world::World;

impl World<'_> {
    /// After a node's step, serves the watcher if it is connected there, or connects it if it has no node.
    pub(crate) fn serve_watcher(&mut self, group: usize, node_index: usize) -> Result<(), Violation> {
        let connection = (node_index, self.nodes[node_index].boot_count);
        match self.run.groups[group].watcher_connection {
            Some(current) if current == connection => {}
            Some((node, boot)) if self.is_running(node, boot) && self.serves_clients(node) => return Ok(()),
            _ if self.serves_clients(node_index) => self.run.groups[group].watcher_connection = Some(connection),
            _ => return Ok(()),
        }
        let Some(driver) = self.nodes[node_index].driver(group).filter(|_| self.serves_clients(node_index)) else { return Ok(()) };
        self.run.groups[group].checker.check_watch(node_index, driver.replica.machine().inner())
    }

    fn serves_clients(&self, node: usize) -> bool {
        !self.links.is_client_cut(node) && !self.nodes[node].has_old_disk
    }
}
