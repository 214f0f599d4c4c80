//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::examination::ConformanceSuite;
use crate::literature::Line;
use concur_core::Protocol;
use std::time::Duration;

#[doc(hidden)]
pub use crate::{
    ChangeKind as Kind, ChangeRecipient as Asked, OperationKind as Act, PlannedChange as Wish, ShrinkResult as Shrunk,
    SweepConfig as Sweeping,
};

#[doc(hidden)]
impl<P: Protocol> ConformanceSuite<P> {
    pub fn every_promise(&self) {
        self.invariants()
    }

    pub fn replays(&self) {
        self.determinism()
    }
}

#[doc(hidden)]
impl Line {
    pub fn beside(&self, contended: bool) -> Option<(Duration, Duration)> {
        self.measured_and_published(contended)
    }
}
