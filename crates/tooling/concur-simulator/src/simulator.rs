//! `Simulator` is the fault simulator for one kind of state machine. Each of its methods is defined in the module of the free function of
//! the same name.

use crate::kind::Kind;
use crate::store::StoreKind;

/// The fault simulator for one [`Kind`] of state machine. Every group of a run has that kind.
///
/// ```
/// use concur_simulator::kind::StoreKind;
/// use concur_simulator::{Options, Simulator, Verdict};
///
/// let simulator = Simulator::new(&StoreKind);
/// let options = Options::new(concur_decision::find("raft").ok_or("no such strategy")?);
/// assert_eq!(simulator.run(&simulator.generate(&options, 7)).verdict, Verdict::Valid);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy)]
pub struct Simulator<'a> {
    pub(crate) kind: &'a dyn Kind,
}

impl<'a> Simulator<'a> {
    /// The simulator that the free functions use.
    pub(crate) const STORE: Self = Self::new(&StoreKind);

    /// Creates the simulator for a kind.
    pub const fn new(kind: &'a dyn Kind) -> Self {
        Self { kind }
    }
}

impl std::fmt::Debug for Simulator<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Simulator").field("kind", &self.kind.name()).finish()
    }
}
