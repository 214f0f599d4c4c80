//! `VolumeChoice` records the volume of a namespace, and how it was chosen.

use concur::Fanout;

/// The volume of a namespace, and the reason for it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum VolumeChoice {
    /// Broadcast, unless the search measures a gain.
    Default,
    /// The scenario states it.
    Stated(Fanout),
    /// Thrifty, because it was faster in the simulator.
    Measured {
        /// Whether broadcast cannot sustain the workload.
        is_needed: bool,
    },
}

impl VolumeChoice {
    pub(crate) fn fanout(self) -> Fanout {
        match self {
            Self::Default => Fanout::Broadcast,
            Self::Stated(fanout) => fanout,
            Self::Measured { .. } => Fanout::Thrifty,
        }
    }
}
