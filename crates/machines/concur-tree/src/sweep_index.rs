//! `SweepIndex` lists the containers and TTL nodes that may be due for deletion.

use crate::nodes::{Lifetime, Node};
use std::collections::BTreeSet;

/// The nodes that a sweep may delete. It is derived from the nodes, and must be updated around each change to one.
#[derive(Debug, Default)]
pub(crate) struct SweepIndex {
    pub(crate) by_deadline: BTreeSet<(u64, Box<str>)>,
    /// A TTL node with children is no candidate, but its time must pass.
    pub(crate) ttl_count: usize,
}

impl SweepIndex {
    pub(crate) fn insert(&mut self, path: &str, node: &Node) {
        self.ttl_count += usize::from(matches!(node.lifetime, Lifetime::Ttl(_)));
        if let Some(deadline_ms) = sweep_deadline_ms(node) {
            self.by_deadline.insert((deadline_ms, path.into()));
        }
    }

    pub(crate) fn remove(&mut self, path: &str, node: &Node) {
        self.ttl_count -= usize::from(matches!(node.lifetime, Lifetime::Ttl(_)));
        if let Some(deadline_ms) = sweep_deadline_ms(node) {
            self.by_deadline.remove(&(deadline_ms, path.into()));
        }
    }

    pub(crate) fn awaits_time(&self) -> bool {
        self.ttl_count > 0 || !self.by_deadline.is_empty()
    }
}

/// The group time from which a sweep deletes the node. A container that never had a child stays.
fn sweep_deadline_ms(node: &Node) -> Option<u64> {
    match &node.lifetime {
        Lifetime::Container if node.child_count() == 0 && node.metadata.created_count > 0 => Some(0),
        Lifetime::Ttl(ttl) if node.child_count() == 0 => Some(ttl.deadline_ms),
        _ => None,
    }
}
