//! `Machine` is a state machine behind a trait object.

use concur_base::{Corrupt, StateMachine, StoredState};
use std::any::Any;
use std::sync::Arc;

/// A [`StateMachine`] as the simulator holds it. Every state machine implements this trait.
///
/// The simulator applies commands with [`StateMachine::apply`] and installs snapshots with [`StateMachine::load`]; it does not call
/// `begin_apply` or `loader`. It reserves the stored keys of two bytes that begin with `w`.
pub trait Machine: StateMachine + Any {
    /// Calls [`StateMachine::resume`], which a trait object does not have.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the stored state is unreadable or invalid.
    fn resume_from(&mut self, state: Arc<dyn StoredState>) -> Result<(), Corrupt>;
}

impl<M: StateMachine> Machine for M {
    fn resume_from(&mut self, state: Arc<dyn StoredState>) -> Result<(), Corrupt> {
        self.resume(state)
    }
}

impl dyn Machine {
    /// The concrete machine, if it is an `M`.
    pub fn downcast_ref<M: StateMachine>(&self) -> Option<&M> {
        (self as &dyn Any).downcast_ref()
    }
}
