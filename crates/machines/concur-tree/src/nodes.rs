//! `Nodes` is the hierarchy in memory: nodes in an arena, linked by index, so that nothing recurses on a path's depth.
//!
//! It keeps the totals and the list of unstored changes correct. It checks no rule of ZooKeeper's.

use crate::acl::acl_bytes;
use crate::acl_table::{AclId, AclTable};
use crate::arena::Arena;
use crate::children::Children;
use crate::{Acl, NodeKind, SessionId, Stat, Zxid};
use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// Identifies a node on this replica only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeId(u32);

impl NodeId {
    pub(crate) const ROOT: Self = Self(0);
}

/// The fields of a node's [`Stat`] that cannot be derived.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of `Stat`")]
pub struct Metadata {
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub ctime_ms: u64,
    pub mtime_ms: u64,
    pub version: i32,
    pub aversion: i32,
    /// The number of children that were ever created, which is the next sequence suffix.
    pub created_count: i32,
}

/// A [`NodeKind`] with the state that decides when the node ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Persistent,
    Ephemeral(SessionId),
    Container,
    Ttl(Box<Ttl>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ttl {
    pub(crate) ttl_ms: u64,
    /// In group time.
    pub(crate) deadline_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) metadata: Metadata,
    pub(crate) lifetime: Lifetime,
    pub(crate) is_hidden: bool,
    /// A copy, because a slice of the command would keep its whole batch alive.
    data: Option<Box<[u8]>>,
    acl: AclId,
    parent: NodeId,
    children: Option<Box<Children>>,
    /// Whether its path is in `Nodes::dirty_paths`.
    is_dirty: bool,
    /// The hash of its stored entry; 0 while it is dirty.
    hash: u64,
}

/// The contents of a node that is about to be inserted.
pub(crate) struct NewNode<'a> {
    pub(crate) metadata: Metadata,
    pub(crate) lifetime: Lifetime,
    pub(crate) is_hidden: bool,
    pub(crate) data: Option<&'a [u8]>,
    pub(crate) acl: &'a [Acl],
}

impl Node {
    pub(crate) fn data(&self) -> Option<&[u8]> {
        self.data.as_deref()
    }

    pub(crate) fn data_len(&self) -> usize {
        self.data().map_or(0, <[u8]>::len)
    }

    pub(crate) fn parent(&self) -> NodeId {
        self.parent
    }

    pub(crate) fn child(&self, name: &str) -> Option<NodeId> {
        self.children.as_ref()?.get(name)
    }

    pub(crate) fn child_count(&self) -> usize {
        self.children.as_ref().map_or(0, |children| children.len())
    }

    pub(crate) fn children_after<'a>(&'a self, after: &str) -> impl Iterator<Item = (&'a str, NodeId)> + use<'a> {
        self.children.as_ref().map(|children| children.after(after)).into_iter().flatten()
    }

    /// The number of descendants, and the size of their data.
    pub(crate) fn descendant_totals(&self) -> (u64, u64) {
        self.children.as_ref().map_or((0, 0), |children| (children.descendant_count, children.descendant_bytes))
    }

    pub(crate) fn kind(&self) -> NodeKind {
        match &self.lifetime {
            Lifetime::Persistent => NodeKind::Persistent,
            Lifetime::Ephemeral(_) => NodeKind::Ephemeral,
            Lifetime::Container => NodeKind::Container,
            Lifetime::Ttl(ttl) => NodeKind::Ttl { ttl_ms: ttl.ttl_ms },
        }
    }

    pub(crate) fn stat(&self) -> Stat {
        let Metadata { czxid, mzxid, pzxid, ctime_ms, mtime_ms, version, aversion, created_count } = self.metadata;
        let (child_count, data_length) = (self.child_count() as u32, self.data_len() as u32);
        let cversion = created_count.wrapping_mul(2).wrapping_sub_unsigned(child_count);
        let ephemeral_owner = if let Lifetime::Ephemeral(session) = self.lifetime { session.0 } else { 0 };
        Stat { czxid, mzxid, ctime_ms, mtime_ms, version, cversion, aversion, ephemeral_owner, data_length, child_count, pzxid }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Nodes {
    arena: Arena<Node>,
    acls: AclTable,
    /// The size of all paths and data.
    data_bytes: u64,
    /// The size of all ACLs, counted once for each node, as they are stored.
    acl_bytes: u64,
    /// The nodes that were changed or deleted since the last call of `take_dirty_paths`.
    dirty_paths: Vec<Box<str>>,
    /// The sum of the nodes' hashes.
    stored_hash_sum: u64,
}

impl Nodes {
    pub(crate) fn len(&self) -> usize {
        self.arena.len()
    }

    pub(crate) fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// The size that counts against [`Settings::quota_bytes`](crate::Settings::quota_bytes).
    pub(crate) fn used_bytes(&self) -> u64 {
        self.data_bytes + self.acl_bytes
    }

    /// As in ZooKeeper, the empty path also names the root.
    pub(crate) fn find(&self, path: &str) -> Option<NodeId> {
        if matches!(path, "" | "/") {
            return (self.len() > 0).then_some(NodeId::ROOT);
        }
        path.strip_prefix('/')?.split('/').try_fold(NodeId::ROOT, |id, name| self[id].child(name))
    }

    pub(crate) fn acl(&self, node: &Node) -> &Arc<[Acl]> {
        self.acls.get(node.acl)
    }

    pub(crate) fn acl_bytes(&self, id: NodeId) -> usize {
        self.acls.bytes(self[id].acl)
    }

    /// Inserts a node that does not exist. The first node is the root, and its own parent.
    pub(crate) fn insert(&mut self, parent: NodeId, path: &str, new: NewNode<'_>) -> NodeId {
        let NewNode { metadata, lifetime, is_hidden, data, acl } = new;
        self.acl_bytes += acl_bytes(acl) as u64;
        let (data, acl) = (data.map(Box::from), self.acls.acquire(acl));
        let id =
            NodeId(self.arena.insert(Node { metadata, lifetime, is_hidden, data, acl, parent, children: None, is_dirty: false, hash: 0 }));
        if id != NodeId::ROOT {
            self[parent].children.get_or_insert_default().insert(last_name(path), id);
        }
        self.data_bytes += path.len() as u64;
        self.add_to_totals(id, 1, self[id].data_len() as i64);
        id
    }

    /// Removes a node that has no children and is not the root.
    pub(crate) fn remove(&mut self, id: NodeId, path: &str) -> Node {
        self.mark_dirty(id, path);
        self.data_bytes -= path.len() as u64;
        self.add_to_totals(id, -1, -(self[id].data_len() as i64));
        let node = self.arena.remove(id.0);
        self.release_acl(node.acl);
        self[node.parent].children.take_if(|children| {
            children.remove(last_name(path));
            children.len() == 0
        });
        node
    }

    pub(crate) fn set_data(&mut self, id: NodeId, data: Option<&[u8]>) {
        let growth = data.map_or(0, <[u8]>::len) as i64 - self[id].data_len() as i64;
        match (&mut self[id].data, data) {
            (Some(old), Some(new)) if growth == 0 => old.copy_from_slice(new),
            (old, new) => *old = new.map(Box::from),
        }
        if growth != 0 {
            self.add_to_totals(id, 0, growth);
        }
    }

    pub(crate) fn set_acl(&mut self, id: NodeId, acl: &[Acl]) {
        self.acl_bytes += acl_bytes(acl) as u64;
        let new = self.acls.acquire(acl);
        let old = std::mem::replace(&mut self[id].acl, new);
        self.release_acl(old);
    }

    pub(crate) fn mark_dirty(&mut self, id: NodeId, path: &str) {
        if !std::mem::replace(&mut self[id].is_dirty, true) {
            self.dirty_paths.push(path.into());
            self.set_hash(id, 0);
        }
    }

    /// Records the hash of a node's stored entry.
    pub(crate) fn set_hash(&mut self, id: NodeId, hash: u64) {
        let previous_hash = std::mem::replace(&mut self[id].hash, hash);
        self.stored_hash_sum = self.stored_hash_sum.wrapping_sub(previous_hash).wrapping_add(hash);
    }

    /// The sum of all nodes' hashes. `hash` is called only for the dirty nodes.
    pub(crate) fn sum_hashes(&self, hash: impl Fn(&str, &Node) -> u64) -> u64 {
        let paths: BTreeSet<&str> = self.dirty_paths.iter().map(|path| &**path).collect();
        paths.into_iter().filter_map(|path| Some(hash(path, &self[self.find(path)?]))).fold(self.stored_hash_sum, u64::wrapping_add)
    }

    /// The paths that changed since the last call, each with its node unless that was deleted.
    pub(crate) fn take_dirty_paths(&mut self) -> Vec<(Box<str>, Option<NodeId>)> {
        let mut paths = std::mem::take(&mut self.dirty_paths);
        paths.sort_unstable();
        paths.dedup();
        let take = |path: Box<str>| {
            let id = self.find(&path).inspect(|&id| self[id].is_dirty = false);
            (path, id)
        };
        paths.into_iter().map(take).collect()
    }

    /// All nodes with their paths, depth first and with siblings in byte order.
    pub(crate) fn walk(&self) -> impl Iterator<Item = (String, &Node)> {
        self.walk_subtree("/", None).map(|(path, id)| (path, &self[id]))
    }

    /// Like [`walk`](Self::walk) for one subtree, optionally after one of its paths. Neither node needs to exist.
    pub(crate) fn walk_subtree<'a>(&'a self, root: &str, after: Option<&str>) -> impl Iterator<Item = (String, NodeId)> + use<'a> {
        let mut ancestor = self.find(root);
        let first = ancestor.filter(|_| after.is_none()).map(|id| (root.to_owned(), id));

        let (mut path, mut stack) = (root.trim_end_matches('/').to_owned(), Vec::new());
        let relative_path = after.and_then(|after| after.strip_prefix(&path)).unwrap_or_default();
        for name in relative_path.split('/').skip(1).chain([""]) {
            let Some(id) = ancestor else { break };
            stack.push((path.len(), self[id].children_after(name)));
            path.extend(["/", name]);
            ancestor = self[id].child(name);
        }

        let descendants = std::iter::from_fn(move || {
            loop {
                let (parent_len, children) = stack.last_mut()?;
                let Some((name, id)) = children.next() else {
                    stack.pop();
                    continue;
                };
                path.truncate(*parent_len);
                path.push('/');
                path.push_str(name);
                stack.push((path.len(), self[id].children_after("")));
                return Some((path.clone(), id));
            }
        });
        first.into_iter().chain(descendants)
    }

    fn release_acl(&mut self, id: AclId) {
        self.acl_bytes -= self.acls.bytes(id) as u64;
        self.acls.release(id);
    }

    /// Records a change of a node's existence or data size in all its ancestors.
    fn add_to_totals(&mut self, mut id: NodeId, count: i64, bytes: i64) {
        self.data_bytes = self.data_bytes.wrapping_add_signed(bytes);
        while id != NodeId::ROOT {
            id = self[id].parent;
            if let Some(children) = &mut self[id].children {
                children.descendant_count = children.descendant_count.wrapping_add_signed(count);
                children.descendant_bytes = children.descendant_bytes.wrapping_add_signed(bytes);
            }
        }
    }
}

impl Index<NodeId> for Nodes {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        &self.arena[id.0]
    }
}

impl IndexMut<NodeId> for Nodes {
    fn index_mut(&mut self, id: NodeId) -> &mut Node {
        &mut self.arena[id.0]
    }
}

fn last_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}
