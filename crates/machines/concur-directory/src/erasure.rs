//! Erasure: the directory's record of what the nodes must still remove from their files.
//!
//! A store reports its purges, and the directory orders scrubs. `concur-node` carries those out.

pub(crate) mod gaps;
pub(crate) mod purge;
pub(crate) mod scrub;
pub(crate) mod undone;
