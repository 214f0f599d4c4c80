//! The first phase of a write: all checks, in the order of ZooKeeper's `PrepRequestProcessor`, which decides the error that a client sees.
//!
//! It changes nothing. Each write of a multi sees the earlier ones through an overlay, so a failed multi has nothing to undo.

use crate::acl::{self, acl_bytes};
use crate::mutation::Mutation;
use crate::nodes::{Lifetime, Ttl};
use crate::path::{BUILT_IN_PATHS, split_path};
use crate::{Acl, Identity, NodeKind, Permissions, SessionId, Tree, TreeError, Write, validate_path};
use bytes::Bytes;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The longest time to live, about 34 years.
pub const TTL_MS_MAX: u64 = (1 << 40) - 1;

/// The properties of a node that later checks depend on.
#[derive(Clone)]
struct NodeView<'a> {
    acl: Cow<'a, Arc<[Acl]>>,
    version: i32,
    aversion: i32,
    created_count: i32,
    child_count: usize,
    data_len: usize,
    is_ephemeral: bool,
}

/// Checks the writes of one command.
pub(crate) struct Validator<'a> {
    tree: &'a Tree,
    identities: &'a [Identity],
    session: Option<SessionId>,
    /// The nodes that the accepted writes change or delete. A single write needs none.
    overlay: Option<BTreeMap<String, Option<NodeView<'a>>>>,
    /// The tree's size after the accepted writes.
    used_bytes: u64,
    pub(crate) exceeds_soft_quota: bool,
}

impl<'a> Validator<'a> {
    pub(crate) fn new(tree: &'a Tree, identities: &'a [Identity], session: Option<SessionId>, is_multi: bool) -> Self {
        let (overlay, used_bytes) = (is_multi.then(BTreeMap::new), tree.nodes.used_bytes());
        Self { tree, identities, session, overlay, used_bytes, exceeds_soft_quota: false }
    }

    pub(crate) fn validate(&mut self, write: Write) -> Result<Mutation, TreeError> {
        match write {
            Write::Create { path, data, acl, kind, is_sequential, is_hidden } => {
                let lifetime = self.validate_kind(kind)?;
                self.validate_create(path, data, acl, lifetime, is_sequential, is_hidden)
            }
            Write::Delete { path, version } => self.validate_delete(path, version),
            Write::SetData { path, data, version } => self.validate_set_data(path, data, version),
            Write::SetAcl { path, acl, version } => self.validate_set_acl(path, acl, version),
            Write::Check { path, version } => {
                validate_path(&path)?;
                check_version(self.access(&path, Permissions::READ)?.version, version).map(|()| Mutation::Nothing)
            }
            Write::Invalid(error) => Err(error),
        }
    }

    fn validate_kind(&self, kind: NodeKind) -> Result<Lifetime, TreeError> {
        match kind {
            NodeKind::Persistent => Ok(Lifetime::Persistent),
            NodeKind::Container => Ok(Lifetime::Container),
            NodeKind::Ephemeral => self.session.map(Lifetime::Ephemeral).ok_or(TreeError::BadArguments),
            NodeKind::Ttl { .. } if !self.tree.settings().allows_ttl_nodes => Err(TreeError::Unimplemented),
            NodeKind::Ttl { ttl_ms: ttl_ms @ 1..=TTL_MS_MAX } => {
                Ok(Lifetime::Ttl(Box::new(Ttl { ttl_ms, deadline_ms: self.tree.deadline_ms(ttl_ms) })))
            }
            NodeKind::Ttl { .. } => Err(TreeError::BadArguments),
        }
    }

    fn validate_create(
        &mut self,
        mut path: String,
        data: Option<Bytes>,
        acl: Vec<Acl>,
        lifetime: Lifetime,
        is_sequential: bool,
        is_hidden: bool,
    ) -> Result<Mutation, TreeError> {
        let parent_path = parent_of(&path)?;
        let acl = acl::resolve(acl, self.identities)?;
        let parent = self.access(parent_path, Permissions::CREATE)?;
        if is_sequential {
            path += &format!("{:010}", parent.created_count);
        }
        validate_path(&path)?;
        if self.find(&path).is_some() {
            return Err(TreeError::NodeExists);
        }
        if parent.is_ephemeral {
            return Err(TreeError::NoChildrenForEphemerals);
        }
        let data_len = data.as_ref().map_or(0, Bytes::len);
        self.exceeds_soft_quota |= self.tree.check_subtree_quota(&path, 1, data_len as i64)?;
        self.resize(0, path.len() + data_len + acl_bytes(&acl))?;
        let (created_count, is_ephemeral) = (parent.created_count.wrapping_add(1), matches!(lifetime, Lifetime::Ephemeral(_)));
        self.record(parent_of(&path)?, || Some(NodeView { created_count, child_count: parent.child_count + 1, ..parent }));
        self.record(&path, || {
            let acl = Cow::Owned(acl.as_slice().into());
            Some(NodeView { acl, version: 0, aversion: 0, created_count: 0, child_count: 0, data_len, is_ephemeral })
        });
        Ok(Mutation::Create { path, data, acl, lifetime, is_hidden })
    }

    fn validate_delete(&mut self, path: String, version: i32) -> Result<Mutation, TreeError> {
        if BUILT_IN_PATHS.contains(&path.as_str()) {
            return Err(TreeError::BadArguments);
        }
        let parent_path = parent_of(&path)?;
        let parent = self.access(parent_path, Permissions::DELETE)?;
        let node = self.find(&path).ok_or(TreeError::NoNode)?;
        check_version(node.version, version)?;
        if node.child_count > 0 {
            return Err(TreeError::NotEmpty);
        }
        self.resize(path.len() + node.data_len + acl_bytes(&node.acl), 0)?;
        self.record(parent_path, || Some(NodeView { child_count: parent.child_count - 1, ..parent }));
        self.record(&path, || None);
        Ok(Mutation::Delete { path })
    }

    fn validate_set_data(&mut self, path: String, data: Option<Bytes>, version: i32) -> Result<Mutation, TreeError> {
        validate_path(&path)?;
        let (node, data_len) = (self.access(&path, Permissions::WRITE)?, data.as_ref().map_or(0, Bytes::len));
        self.exceeds_soft_quota |= self.tree.check_subtree_quota(&path, 0, data_len as i64 - node.data_len as i64)?;
        check_version(node.version, version)?;
        self.resize(node.data_len, data_len)?;
        let version = node.version.wrapping_add(1);
        self.record(&path, || Some(NodeView { version, data_len, ..node }));
        Ok(Mutation::SetData { path, data, version })
    }

    fn validate_set_acl(&mut self, path: String, acl: Vec<Acl>, version: i32) -> Result<Mutation, TreeError> {
        validate_path(&path)?;
        let acl = acl::resolve(acl, self.identities)?;
        let node = self.access(&path, Permissions::ADMIN)?;
        check_version(node.aversion, version)?;
        self.resize(acl_bytes(&node.acl), acl_bytes(&acl))?;
        let aversion = node.aversion.wrapping_add(1);
        self.record(&path, || Some(NodeView { aversion, acl: Cow::Owned(acl.as_slice().into()), ..node }));
        Ok(Mutation::SetAcl { path, acl, aversion })
    }

    fn find(&self, path: &str) -> Option<NodeView<'a>> {
        if let Some(view) = self.overlay.as_ref().and_then(|overlay| overlay.get(path)) {
            return view.clone();
        }
        let nodes = &self.tree.nodes;
        let node = &nodes[nodes.find(path)?];
        Some(NodeView {
            acl: Cow::Borrowed(nodes.acl(node)),
            version: node.metadata.version,
            aversion: node.metadata.aversion,
            created_count: node.metadata.created_count,
            child_count: node.child_count(),
            data_len: node.data_len(),
            is_ephemeral: node.kind() == NodeKind::Ephemeral,
        })
    }

    fn access(&self, path: &str, needed: Permissions) -> Result<NodeView<'a>, TreeError> {
        let node = self.find(path).ok_or(TreeError::NoNode)?;
        if self.tree.permits(&node.acl, needed, self.identities) { Ok(node) } else { Err(TreeError::NoAuth) }
    }

    fn record(&mut self, path: &str, view: impl FnOnce() -> Option<NodeView<'a>>) {
        if let Some(overlay) = &mut self.overlay {
            overlay.insert(path.to_owned(), view());
        }
    }

    /// Checks a change of size against the quota of the whole tree.
    fn resize(&mut self, old_bytes: usize, new_bytes: usize) -> Result<(), TreeError> {
        self.used_bytes = (self.used_bytes + new_bytes as u64).saturating_sub(old_bytes as u64);
        if new_bytes > old_bytes && self.used_bytes > self.tree.settings().quota_bytes { Err(TreeError::QuotaExceeded) } else { Ok(()) }
    }
}

/// ZooKeeper looks for the parent before it validates the rest of the path.
fn parent_of(path: &str) -> Result<&str, TreeError> {
    split_path(path).filter(|_| !path.contains('\0')).map(|(parent, _)| parent).ok_or(TreeError::BadArguments)
}

fn check_version(current: i32, expected: i32) -> Result<(), TreeError> {
    if expected == -1 || expected == current { Ok(()) } else { Err(TreeError::BadVersion) }
}
