//! Hidden aliases that keep released names working. New code uses the names that they refer to.

use crate::{Document, RunningMember, System};

#[cfg(feature = "serve")]
#[doc(hidden)]
pub use crate::ServeOptions as Serving;

#[doc(hidden)]
pub use crate::{
    ApplyContext as At, FailureScenario as Fear, HistoryMismatch as OtherHistory, Location as Place, ReadResponse as Served,
    RunningMember as Running, SnapshotSource as Kept, StoredState as StoredImage, TlsPolicy as Rules, ValidationError as Invalid,
};

#[doc(hidden)]
impl<M> RunningMember<M> {
    pub fn leave(&self) {
        self.request_stop()
    }
}

#[doc(hidden)]
impl Document {
    pub fn read_under(text: &str, overrides: impl FnOnce(&mut System)) -> Self {
        Self::read_with_overrides(text, overrides)
    }
}

#[doc(hidden)]
pub use concur_network::Fanout as Volume;
