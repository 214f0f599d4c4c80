//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::{Candidate, Fault, Setting};

#[doc(hidden)]
pub use crate::{Comparison as Found, Crossover as Flip, Fault as Harm, ResultRow as FoundRow};

#[doc(hidden)]
impl Setting<'_> {
    pub fn harms_of(&self, candidate: &Candidate) -> Vec<Fault> {
        self.faults_of(candidate)
    }
}
