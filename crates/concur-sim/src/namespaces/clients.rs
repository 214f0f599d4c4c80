//! Clients address a namespace by its name, at any node that serves it. That node may not have heard of a move or a removal.

use crate::checkers::ledger::Violation;
use crate::namespaces::machine::WriteId;
use crate::namespaces::node::{Node, Waiter};
use crate::namespaces::world::{REQUEST_TIMEOUT, World};
use concur_core::GroupId;
use concur_replica::Request;

impl World {
    /// Sends one write to a random node that serves this name.
    pub(super) fn write_to(&mut self, name: &str) {
        let Some(node) = self.choose_node(|node| node.group_named(name).is_some()) else { return };
        self.nodes[node].group_named(name).into_iter().for_each(|group| self.send_write(node, group, false));
    }

    pub(super) fn send_write(&mut self, node: usize, group: GroupId, is_closed_loop: bool) {
        let write = self.ledger.begin_write(group);
        let request = Request::Command { session: None, body: write.payload(), timeout: REQUEST_TIMEOUT };
        self.submit(node, group, Waiter::Client { write, is_closed_loop }, request);
    }

    pub(super) fn handle_client_reply(&mut self, node: usize, write: WriteId, is_closed_loop: bool, is_ok: bool) -> Result<(), Violation> {
        if is_closed_loop {
            self.send_write(node, self.ledger.group_of(write), true);
        }
        if is_ok { self.ledger.record_acknowledgement(write) } else { Ok(()) }
    }
}

impl Node {
    /// The group that clients reach under this name.
    fn group_named(&self, name: &str) -> Option<GroupId> {
        let mut replicas = self.process.as_ref()?.replicas.iter();
        replicas.find(|(_, local)| local.name == name && !local.is_hidden).map(|(&group, _)| group)
    }
}
