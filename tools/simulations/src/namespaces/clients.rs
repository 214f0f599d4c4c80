//! Clients address a namespace by its name, at any node that serves it. That node may not have heard of a move or a removal.

use crate::namespaces::driver::DriverExt;
use crate::namespaces::host::Waiter;
use crate::namespaces::machine::WriteId;
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{REQUEST_TIMEOUT, World};
use concur_base::{Footprint, GroupId};
use concur_execution::Consistency;
use concur_replica::Request;
use concur_simulator::Violation;
use easy_ext::ext;

#[ext(ClientsExt)]
pub(super) impl World<'_> {
    /// Sends one write to a random node that serves this name.
    fn write_to(&mut self, name: &str) {
        let Some(node) = self.choose_node(|world, node| world.run.hosts[node].group_named(name).is_some()) else { return };
        self.run.hosts[node].group_named(name).into_iter().for_each(|group| self.send_write(node, group));
    }

    fn send_write(&mut self, node: usize, group: GroupId) {
        let write = self.run.ledger.begin_write(group);
        let body = write.command(&self.run.ledger.groups[&group].kind);
        let request = Request::Command { session: None, body, timeout: REQUEST_TIMEOUT };
        self.submit(node, group, Waiter::Client(write), request);
    }

    /// Sends one strong read to a random node that serves this name.
    fn read_from(&mut self, name: &str) {
        let Some(node) = self.choose_node(|world, node| world.run.hosts[node].group_named(name).is_some()) else { return };
        let Some(group) = self.run.hosts[node].group_named(name) else { return };
        let waiter = Waiter::Reader { applied_min: self.run.ledger.groups[&group].revealed_count };
        let request =
            Request::Read { consistency: Consistency::Strong, footprint: Footprint::Everything, query: None, timeout: REQUEST_TIMEOUT };
        self.submit(node, group, waiter, request);
    }

    /// Checks the state from which a replica answers. In one total order, reads are linearizable if each sees at least as many commands
    /// as every request that ended before it began.
    fn check_revealed_state(&mut self, node: usize, group: GroupId, waiter: Waiter) -> Result<(), Violation> {
        let chains = self.replica(node, group).expect("only a running replica replies").machine().chains();
        let applied_count = chains.values().map(|chain| chain.count).sum::<u64>();
        match waiter {
            Waiter::Job(_) | Waiter::LateReader => return Ok(()),
            Waiter::Client(_) => {}
            Waiter::Reader { applied_min } if applied_count >= applied_min => _ = self.coverage.insert("strong read checked"),
            Waiter::Reader { applied_min } => {
                let message = format!("a strong read sees {applied_count} commands, although an earlier request saw {applied_min}");
                return Err(Violation::new("stale read", message));
            }
        }
        let history = self.run.ledger.group_mut(group);
        history.revealed_count = history.revealed_count.max(applied_count);
        Ok(())
    }

    fn handle_client_reply(&mut self, node: usize, write: WriteId, is_ok: bool) -> Result<(), Violation> {
        if self.run.cost.is_some() {
            self.send_write(node, self.run.ledger.group_of(write));
        }
        if is_ok { self.run.ledger.record_acknowledgement(write) } else { Ok(()) }
    }
}
