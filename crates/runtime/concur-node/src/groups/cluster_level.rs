//! `ClusterLevel` tells a node's groups the feature level of its directory, which every node of the cluster supports.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterLevel(Arc<AtomicU32>);

impl ClusterLevel {
    /// `None` without a directory.
    pub(crate) fn get(&self) -> Option<u32> {
        Some(self.0.load(Relaxed)).filter(|level| *level > 0)
    }

    pub(crate) fn set(&self, level: u32) {
        self.0.store(level, Relaxed);
    }
}
