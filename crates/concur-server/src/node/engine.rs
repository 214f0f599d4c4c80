//! The engine of a node: how it is opened, and what happens when a state machine cannot read it.

use super::error::{NodeError, io};
use concur_core::StateLost;
use concur_store::dir::DataDir;
use concur_store::engine::{EngineError, RedbEngine};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The size of the engine's own cache of pages. The operating system has another.
const CACHE_BYTES: usize = 8 << 20;
/// A file up to this size is verified whole before the node starts, in a fraction of a second; a larger one while it runs.
const VERIFIED_BYTES_MAX: u64 = 256 << 20;

/// Opens it. `logged`: whether the log holds anything of any group.
pub(super) fn open_engine(dir: &DataDir, logged: bool) -> Result<RedbEngine, NodeError> {
    let path = dir.state_file();
    // A first start that was killed may have left a file without its beginning. The description of the system is written when the
    // engine is open, and a vote is logged before it counts: where neither is there, nothing was ever stored.
    if !logged && !dir.root().join("system").exists() {
        let discarded = RedbEngine::discard_unfinished(&path).map_err(io(format!("cannot read {}", path.display())))?;
        if discarded {
            tracing::warn!("the first start was interrupted while it made {}: it is made again", path.display());
        }
    }
    Ok(RedbEngine::open_early(&path, CACHE_BYTES, VERIFIED_BYTES_MAX)?)
}

/// Runs code that calls state machines. If one of them cannot read its state, that is an error which ends the node.
pub(super) fn unless_state_lost<T>(run: impl FnOnce() -> T) -> Result<T, NodeError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|payload| {
        let StateLost(why) = *payload.downcast().unwrap_or_else(|other| resume_unwind(other));
        let message = format!("{why}. Check the disk, then restart this node: a start verifies the whole state");
        EngineError { operation: "read what it holds", full: false, message }.into()
    })
}
