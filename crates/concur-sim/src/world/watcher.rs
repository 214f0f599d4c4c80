//! A client that watches every key.

use concur_kv::Revision;

/// The node and process run that the watcher is connected to, and the first revision that it has not received.
#[derive(Debug)]
pub(crate) struct Watcher {
    pub(crate) connection: Option<(usize, u64)>,
    pub(crate) next_revision: Revision,
}

impl Watcher {
    pub(crate) fn new() -> Self {
        Self { connection: None, next_revision: Revision(2) }
    }
}
