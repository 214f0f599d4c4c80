//! [`PlacementPlanner`] decides the placement of a restored namespace, for every kind of restore.
//!
//! It proposes the saved placement, and after a refusal the policy's fallback. Its caller submits each proposal to a directory: the client
//! to that of a running cluster, and [`NewClusterPlanner`] to an empty one in memory. The ordinary rules thus decide what fits.

mod new_cluster;
mod placement;

pub use new_cluster::{NewClusterPlan, NewClusterPlanner, RestoredGroup};
pub use placement::{PlacementGap, PlacementPlanner, SavedPlacement, drop_unknown_leaders};
