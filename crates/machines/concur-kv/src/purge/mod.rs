//! Erasures with a deadline, which delete keys at once and share a later *purge* of the history.
//!
//! 1. [`Queue`](ErasureCommand::Queue) deletes the keys, and appends the erasure to the store's [`ErasureQueue`]. An empty revision
//!    follows the deletes, because a compaction keeps the tombstones at its own revision.
//! 2. Halfway to a deadline, the leader [purges](ErasureCommand::Purge) the erasures that have used a quarter of theirs. Their versions
//!    are removed, and the last one's empty revision becomes the oldest readable one, so readers keep the revisions of that quarter.
//! 3. The leader asks the directory for scrubs, and [releases](ErasureCommand::Release) the erasures once it has confirmed.
//!
//! The queue is replicated, so any later leader continues after a crash. It has an erasure's range only until the purge.

mod apply;
mod command;
mod job;
mod queue;

pub use crate::erasure::ErasureMatch;
pub use command::{ErasureCommand, ErasureReply, ErasureRequest, PURGE_LEVEL, Selection};
pub(crate) use job::ErasureJob;
pub(crate) use queue::QUEUE_PREFIX;
pub use queue::{ErasureQueue, QueueStatus, QueuedErasure, queued_revision};
