//! The tree's [`Kind`]: creates the state machine, the handle and the background tasks of each tree.

use crate::handle::TreeHandle;
use crate::options::TreeOptions;
use crate::tasks::TreeTasks;
use concur_node::handle::Handle;
use concur_node::{Attachment, GroupContext, GroupOptions, Kind, Kinds, LocalReplica};
use concur_tree::{KIND, Tree};
use std::collections::BTreeMap;

/// The options of all trees of a node.
#[derive(Debug, Clone)]
pub struct TreeKind {
    /// The options by namespace.
    pub trees: BTreeMap<String, TreeOptions>,
    /// The options of the trees that are not listed.
    pub other_trees: TreeOptions,
    /// The quota of a tree whose namespace has none.
    pub quota_bytes: u64,
}

/// Adds the kind `tree`, whose groups' service is a [`TreeHandle`].
///
/// The tree's replica is instantiated here, so it is compiled once, with this crate's optimisation level.
#[inline(never)]
pub fn with_trees(kinds: Kinds, kind: TreeKind) -> Kinds {
    kinds.with(KIND, kind)
}

impl Kind for TreeKind {
    type Machine = Tree;

    fn create_machine(&self, _group: &GroupOptions) -> Tree {
        Tree::new()
    }

    fn attach(&self, context: &GroupContext, handle: &Handle<Tree>, local: &mut LocalReplica<Tree>) -> Option<Attachment<Tree>> {
        let mut options = self.trees.get(local.name()).unwrap_or(&self.other_trees).clone();
        options.settings.quota_bytes = self.quota_bytes;
        let (tree, inputs) = TreeHandle::new(handle.clone(), options);
        Some(Attachment { tasks: Box::new(TreeTasks::new(tree.clone(), inputs, context, local)), service: Box::new(tree) })
    }
}
