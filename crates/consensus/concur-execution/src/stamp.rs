//! The stamp that describes how fresh a reply is.

pub use concur_base::{Consistency, Level};
use concur_base::{Epoch, ReplicaId};

/// Describes how fresh a reply is: its read level and the state that it was served from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Stamp {
    /// The read level at which the request was served.
    pub level: Level,
    /// The epoch.
    pub epoch: Epoch,
    /// The number of instances applied to the state.
    pub position: u64,
    /// The replica that served the request.
    pub replica: ReplicaId,
}
