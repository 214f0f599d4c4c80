//! Opens a node's storage engine, which holds the applied state of its groups, and handles a state machine's failure to read from it.
//!
//! A file above 256 MiB is verified in the background. Until then each read verifies its own value, so the member may vote, lead and serve
//! at once: corruption can stop it, but cannot change a reply. Meanwhile the engine writes nothing, and the member sends no snapshot and
//! does not count as caught up. The driver blocks if 256 MiB of changes accumulate.

use crate::error::{NodeError, io};
use concur_base::StateLost;
use concur_store::dir::DataDir;
use concur_store::engine::{EngineError, RedbEngine};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The size of the engine's page cache, which is in addition to the operating system's.
const CACHE_BYTES: usize = 2 << 20;
/// A file up to this size is fully verified before the node starts, which takes a fraction of a second. A larger one is verified in the
/// background.
const EAGER_VERIFY_BYTES_MAX: u64 = 256 << 20;

/// Opens the engine. `has_log_records` is true if the log has records of any group.
pub(crate) fn open_engine(dir: &DataDir, has_log_records: bool) -> Result<RedbEngine, NodeError> {
    let path = dir.state_file();
    // A first start that was killed may have left a file without a header. The cluster description (the file `system`) is written after the
    // engine opens, and a vote is logged before it counts, so if neither exists, nothing was ever stored.
    if !has_log_records && !dir.root().join("system").exists() {
        let was_discarded = RedbEngine::discard_unfinished(&path).map_err(io(format!("cannot read {}", path.display())))?;
        if was_discarded {
            tracing::warn!("the first start was interrupted while creating {}: recreating it", path.display());
        }
    }
    Ok(RedbEngine::open_lazily(&path, CACHE_BYTES, EAGER_VERIFY_BYTES_MAX)?)
}

/// Runs code that calls state machines. If one cannot read its state, returns an error that stops the node.
pub(crate) fn catch_state_read_error<T>(run: impl FnOnce() -> T) -> Result<T, NodeError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|payload| {
        let StateLost(reason) = *payload.downcast().unwrap_or_else(|other_payload| resume_unwind(other_payload));
        let message = format!("{reason}. Check the disk, then restart this node: the entire state is verified at startup");
        EngineError { operation: "read its file", full: false, message }.into()
    })
}
