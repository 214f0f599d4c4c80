//! Clients address a namespace by its name, at any node that serves it. That node may not have heard of a move or a removal.

use crate::checkers::ledger::Violation;
use crate::namespaces::host::Waiter;
use crate::namespaces::machine::WriteId;
use crate::namespaces::world::{REQUEST_TIMEOUT, World};
use concur_core::GroupId;
use concur_replica::Request;

impl World<'_> {
    /// Sends one write to a random node that serves this name.
    pub(super) fn write_to(&mut self, name: &str) {
        let Some(node) = self.choose_node(|world, node| world.run.hosts[node].group_named(name).is_some()) else { return };
        self.run.hosts[node].group_named(name).into_iter().for_each(|group| self.send_write(node, group));
    }

    pub(super) fn send_write(&mut self, node: usize, group: GroupId) {
        let write = self.run.ledger.begin_write(group);
        let body = write.command(&self.run.ledger.groups[&group].kind);
        let request = Request::Command { session: None, body, timeout: REQUEST_TIMEOUT };
        self.submit(node, group, Waiter::Client(write), request);
    }

    pub(super) fn handle_client_reply(&mut self, node: usize, write: WriteId, is_ok: bool) -> Result<(), Violation> {
        if self.run.cost.is_some() {
            self.send_write(node, self.run.ledger.group_of(write));
        }
        if is_ok { self.run.ledger.record_acknowledgement(write) } else { Ok(()) }
    }
}
