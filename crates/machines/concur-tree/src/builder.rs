//! `TreeBuilder` creates a tree from another system's nodes, and keeps their zxids and counters.

use crate::nodes::{Lifetime, NewNode, Ttl};
use crate::session::SessionRecord;
use crate::{Acl, Generation, Metadata, NodeKind, QUOTA_PATH, SessionId, Tree, Zxid};
use concur_base::Corrupt;

/// A node to import or export.
#[derive(Debug, Clone, Copy)]
pub struct ImportedNode<'a> {
    /// Its data.
    pub data: Option<&'a [u8]>,
    /// Its ACL, which is not validated: an entry of an unknown scheme matches no client.
    pub acl: &'a [Acl],
    /// Its lifetime. A time to live starts again.
    pub kind: NodeKind,
    /// The session that owns it, if it is ephemeral.
    pub owner: SessionId,
    /// Its zxids, times and counters.
    pub metadata: Metadata,
}

impl Tree {
    /// All nodes with their paths, parents first, without an ACL check.
    pub fn export_nodes(&self) -> impl Iterator<Item = (String, ImportedNode<'_>)> {
        self.nodes.walk().map(|(path, node)| {
            let owner = SessionId(node.stat().ephemeral_owner);
            (path, ImportedNode { data: node.data(), acl: self.nodes.acl(node), kind: node.kind(), owner, metadata: node.metadata })
        })
    }
}

/// Builds a tree. Sessions must be added before their nodes, and parents before their children, starting with the root.
#[derive(Debug)]
pub struct TreeBuilder {
    tree: Tree,
    quota_paths: Vec<String>,
}

impl TreeBuilder {
    /// Starts a tree whose latest write has this zxid.
    pub fn new(zxid: Zxid) -> Self {
        let mut tree = Tree::without_nodes();
        tree.header.zxid = zxid;
        Self { tree, quota_paths: Vec::new() }
    }

    /// Adds a session that no client can resume. It ends one timeout after the tree starts.
    pub fn add_session(&mut self, id: SessionId, timeout_ms: u32) {
        if self.tree.session(id).is_none() {
            let deadline_ms = self.tree.deadline_ms(timeout_ms.into());
            let record = SessionRecord { password_hash: None, timeout_ms, generation: Generation(0), next_number: 0, deadline_ms };
            self.tree.sessions.insert(id, record);
            self.tree.sessions.dirty_ids.insert(id);
        }
    }

    /// Adds a node.
    ///
    /// # Errors
    ///
    /// [`Corrupt`] if the path is invalid or taken, the parent is missing or ephemeral, or the owner is missing.
    pub fn add_node(&mut self, path: &str, node: ImportedNode<'_>) -> Result<(), Corrupt> {
        let lifetime = match node.kind {
            NodeKind::Persistent => Lifetime::Persistent,
            NodeKind::Ephemeral => Lifetime::Ephemeral(node.owner),
            NodeKind::Container => Lifetime::Container,
            NodeKind::Ttl { ttl_ms } => Lifetime::Ttl(Box::new(Ttl { ttl_ms, deadline_ms: self.tree.deadline_ms(ttl_ms) })),
        };
        let new = NewNode { metadata: node.metadata, lifetime, is_hidden: false, data: node.data, acl: node.acl };
        let id = self.tree.restore_node(path, new).map_err(|reason| Corrupt::new(format!("the node {path:?} is invalid: {reason}")))?;
        self.tree.nodes.mark_dirty(id, path);
        if path.starts_with(QUOTA_PATH) {
            self.quota_paths.push(path.to_owned());
        }
        Ok(())
    }

    /// Adds the built-in nodes that are missing, recounts the usage of quotas as ZooKeeper does at startup, and returns the tree.
    pub fn finish(mut self) -> Tree {
        self.tree.add_built_in_nodes();
        for path in &self.quota_paths {
            if let Some(id) = self.tree.nodes.find(path) {
                self.tree.recount_quota_usage(id, path);
            }
        }
        self.tree
    }
}
