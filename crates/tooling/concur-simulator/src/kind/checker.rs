//! `Checker` checks the invariants that are specific to one kind of state machine.

use crate::checkers::ledger::Violation;
use crate::kind::history::History;
use crate::kind::machine::Machine;
use crate::outcome::Verdict;

/// Checks one group during one run. Only [`check_history`](Self::check_history) is required.
///
/// `node` is a machine's index in the run, and `machine` is the state machine that [`Kind::machine`](super::Kind::machine) created for it.
///
/// # Errors
///
/// A method that returns a [`Violation`] ends the run with it.
pub trait Checker {
    /// Checks the clients' complete histories, at the end of a run without other violations.
    fn check_history(&self, history: &History<'_>) -> Verdict;

    /// The [coverage](crate::Outcome::met) to record for a machine that was just recovered from its durable state.
    fn recovery_coverage(&self, _machine: &dyn Machine) -> Option<&'static str> {
        None
    }

    /// Runs after a replica's step, once for each command that the step applied, in order. `machine` has applied all of them.
    fn check_applied(&mut self, _node: usize, _machine: &dyn Machine) -> Result<(), Violation> {
        Ok(())
    }

    /// Runs after each step of the replica that the group's watching client is connected to. That client moves to another replica when
    /// its node stops or becomes unreachable.
    fn check_watch(&mut self, _node: usize, _machine: &dyn Machine) -> Result<(), Violation> {
        Ok(())
    }

    /// Runs once when all clients have finished and the members have converged, with each running replica's node and machine. A removed
    /// member may still be running, and may lag.
    fn check_converged(&mut self, _machines: &[(usize, &dyn Machine)]) -> Result<(), Violation> {
        Ok(())
    }
}
