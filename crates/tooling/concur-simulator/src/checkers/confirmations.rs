//! Checks the execution `everywhere`: a member that a reply does not name as unconfirmed has applied the command, and its later local reads
//! see it.

use crate::checkers::chains::ChainId;
use crate::checkers::ledger::Violation;
use crate::cluster::local_group::Requester;
use crate::world::World;
use concur_base::{ReplicaId, ReplicaSet};
use concur_replica::RequestId;

impl World<'_> {
    /// Checks a reply's claim that all members except `unconfirmed` have applied its command.
    pub(crate) fn check_confirmation(
        &mut self,
        group: usize,
        node_index: usize,
        token: RequestId,
        unconfirmed: ReplicaSet,
    ) -> Result<(), Violation> {
        let driver = self.nodes[node_index].driver(group).expect("only a running replica replies");
        let Some(request) = driver.pending_requests.get(&token.0) else { return Ok(()) };
        let Requester::Client(client) = request.requester else { return Ok(()) };
        let state = &self.run.groups[group];
        let Some(command) = state.clients[client].command_of(request.attempt).and_then(|op| state.ledger.applied_command(op)).cloned()
        else {
            return Ok(());
        };
        let confirmed_members = driver.replica.settings().configuration.replica_ids().minus(unconfirmed);
        let machines: Vec<usize> = confirmed_members.iter().filter_map(|id| state.membership.machine_of(id)).collect();
        for machine in machines {
            let ledger = &mut self.run.groups[group].ledger;
            // A machine that has restarted since may have lost the command, and must recover it before it serves a read.
            let has_restarted = ledger.start_time(ReplicaId(machine as u8)) >= command.at;
            let confirmed_chains = ledger.confirmed_chains.entry(machine).or_default();
            for &(chain, position) in &command.positions {
                let length = confirmed_chains.entry(chain).or_default();
                *length = position.max(*length);
            }
            if !has_restarted && self.first_missing_chain(group, machine, command.positions.iter().copied()).is_some() {
                let message = format!("r{node_index} reported that r{machine} has applied {}, but it has not", command.op);
                return Err(Violation::new("everywhere", message));
            }
        }
        Ok(())
    }

    /// Checks that a machine that serves a local read has applied every command that it was reported to have.
    pub(crate) fn check_local_read(&self, group: usize, machine: usize) -> Result<(), Violation> {
        let ledger = &self.run.groups[group].ledger;
        let Some(confirmed_chains) = ledger.confirmed_chains.get(&machine).filter(|_| !ledger.is_quorumless_step()) else { return Ok(()) };
        match self.first_missing_chain(group, machine, confirmed_chains.iter().map(|(&chain, &length)| (chain, length))) {
            Some((chain, length)) => {
                let message =
                    format!("a local read at r{machine} misses command {length} of chain {chain}, which r{machine} has confirmed");
                Err(Violation::new("everywhere", message))
            }
            None => Ok(()),
        }
    }

    /// The first of `lengths` that a running machine's state has not reached.
    fn first_missing_chain(
        &self,
        group: usize,
        machine: usize,
        mut lengths: impl Iterator<Item = (ChainId, u64)>,
    ) -> Option<(ChainId, u64)> {
        let chains = self.nodes[machine].driver(group)?.replica.machine().chains();
        lengths.find(|(chain, length)| chains.get(chain).map_or(0, |chain| chain.count) < *length)
    }
}
