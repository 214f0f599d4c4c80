//! Placement: which nodes vote in each namespace, and the single changes that lead there.
//!
//! Each namespace's leader proposes those changes, in `concur-node`.

pub(crate) mod extensions;
pub(crate) mod planner;
pub(crate) mod preferred_voters;
pub(crate) mod quorum_order;
pub(crate) mod reconcile;
pub(crate) mod voter_step;
pub(crate) mod votes;
pub(crate) mod withdrawal;
