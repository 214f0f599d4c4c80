//! Erasure deletes a subtree regardless of its ACLs, and removes its paths from the replies that native sessions keep.
//!
//! A tree has no history, so nothing else in its replicated state names a deleted node.

use crate::path::BUILT_IN_PATHS;
use crate::validation::WRITE_COST_NS;
use crate::{Outcome, Reply, Tree, TreeError, validate_path};
use concur_base::{ReplyRedactor, Wire};

/// The feature level from which [`Command::Erase`](crate::Command::Erase) may be proposed.
pub const ERASE_LEVEL: u32 = 5;

/// One command stops at either limit. Both are part of its logged meaning.
const NODES_MAX: u64 = 2048;
const PATH_BYTES_MAX: usize = 1 << 20;

impl Tree {
    /// The number of nodes that an erasure would delete.
    ///
    /// # Errors
    ///
    /// [`TreeError::BadArguments`] if the path is invalid or built in, and [`TreeError::NotEmpty`] if the node has children and the erasure
    /// is not recursive.
    pub fn count_erasable(&self, path: &str, is_recursive: bool) -> Result<u64, TreeError> {
        validate_path(path)?;
        match self.nodes.find(path).map_or(0, |id| 1 + self.nodes[id].descendant_totals().0) {
            _ if BUILT_IN_PATHS.contains(&path) => Err(TreeError::BadArguments),
            2.. if !is_recursive => Err(TreeError::NotEmpty),
            count => Ok(count),
        }
    }

    pub(crate) fn erase(&mut self, path: String, is_recursive: bool) -> Result<Outcome, TreeError> {
        if self.count_erasable(&path, is_recursive)? == 0 {
            self.erased_path = Some(path);
            return Ok(Outcome::Count(0));
        }
        self.take_zxid();
        let (mut count, mut path_bytes) = (0, 0);
        while count < NODES_MAX
            && path_bytes < PATH_BYTES_MAX
            && let Some(leaf) = self.first_leaf(&path)
        {
            (count, path_bytes) = (count + 1, path_bytes + leaf.len());
            self.work_ns += WRITE_COST_NS;
            self.delete_node(leaf);
        }
        Ok(Outcome::Count(count))
    }

    fn first_leaf(&self, root: &str) -> Option<String> {
        let (mut id, mut path) = (self.nodes.find(root)?, root.to_owned());
        while let Some((name, child)) = self.nodes[id].children_after("").next() {
            path.extend(["/", name]);
            id = child;
        }
        Some(path)
    }
}

/// Replaces the replies that name a node of this subtree, as oversized ones are replaced.
pub(crate) fn redactor(root: String) -> ReplyRedactor {
    Box::new(move |encoded| {
        let reply = Reply::from_bytes(encoded).ok().filter(|reply| names_subtree(&reply.outcome, &root))?;
        Some(Reply { zxid: reply.zxid, outcome: Outcome::Done }.to_bytes())
    })
}

/// Native sessions log only writes, whose outcomes have no data.
fn names_subtree(outcome: &Outcome, root: &str) -> bool {
    match outcome {
        Outcome::Created { path, .. } => path.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        Outcome::Multi(outcomes) => outcomes.iter().any(|outcome| names_subtree(outcome, root)),
        _ => false,
    }
}
