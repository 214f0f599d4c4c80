//! The first phase of a write: all checks, in the order of ZooKeeper's `PrepRequestProcessor`, which decides the error that a client sees.
//!
//! It changes nothing. Each write of a multi sees the earlier ones through an overlay, so a failed multi has nothing to undo.

use crate::acl;
use crate::nodes::{Lifetime, Ttl};
use crate::path::{BUILT_IN_PATHS, split_path};
use crate::pending_writes::{Mutation, NodeView, ValidationState};
use crate::{Acl, Identity, NodeKind, Permissions, SessionId, Tree, TreeError, Write, validate_path};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The longest time to live, about 34 years.
pub const TTL_MS_MAX: u64 = (1 << 40) - 1;

/// The estimated time of validating or applying a write, without its ACLs.
pub(crate) const WRITE_COST_NS: usize = 2000;

impl ValidationState {
    pub(crate) fn new(tree: &Tree, is_multi: bool) -> Self {
        Self { overlay: is_multi.then(BTreeMap::new), used_bytes: tree.nodes.used_bytes(), exceeds_soft_quota: false, work_ns: 0 }
    }
}

/// Checks the writes of one command.
pub(crate) struct Validator<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) identities: &'a [Identity],
    pub(crate) session: Option<SessionId>,
    pub(crate) state: &'a mut ValidationState,
}

impl Validator<'_> {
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
                let node = self.access(&path, Permissions::READ)?;
                self.record(&path, Some(node));
                check_version(node.version, version).map(|()| Mutation::Nothing)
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
        mut acl: Vec<Acl>,
        lifetime: Lifetime,
        is_sequential: bool,
        is_hidden: bool,
    ) -> Result<Mutation, TreeError> {
        let parent_path = parent_of(&path)?;
        let acl_bytes = acl::validate(&mut acl, self.identities)?;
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
        self.state.exceeds_soft_quota |= self.tree.check_subtree_quota(&path, 1, data_len as i64)?;
        self.resize(0, path.len() + data_len + acl_bytes)?;
        let (created_count, is_ephemeral) = (parent.created_count.wrapping_add(1), matches!(lifetime, Lifetime::Ephemeral(_)));
        self.record(parent_of(&path)?, Some(NodeView { created_count, child_count: parent.child_count + 1, ..parent }));
        let granted = self.granted_permissions(&acl, false);
        self.record(
            &path,
            Some(NodeView { granted, acl_bytes, version: 0, aversion: 0, created_count: 0, child_count: 0, data_len, is_ephemeral }),
        );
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
        self.resize(path.len() + node.data_len + node.acl_bytes, 0)?;
        self.record(parent_path, Some(NodeView { child_count: parent.child_count - 1, ..parent }));
        self.record(&path, None);
        Ok(Mutation::Delete { path })
    }

    fn validate_set_data(&mut self, path: String, data: Option<Bytes>, version: i32) -> Result<Mutation, TreeError> {
        validate_path(&path)?;
        let (node, data_len) = (self.access(&path, Permissions::WRITE)?, data.as_ref().map_or(0, Bytes::len));
        self.state.exceeds_soft_quota |= self.tree.check_subtree_quota(&path, 0, data_len as i64 - node.data_len as i64)?;
        check_version(node.version, version)?;
        self.resize(node.data_len, data_len)?;
        let version = node.version.wrapping_add(1);
        self.record(&path, Some(NodeView { version, data_len, ..node }));
        Ok(Mutation::SetData { path, data, version })
    }

    fn validate_set_acl(&mut self, path: String, mut acl: Vec<Acl>, version: i32) -> Result<Mutation, TreeError> {
        validate_path(&path)?;
        let acl_bytes = acl::validate(&mut acl, self.identities)?;
        let node = self.access(&path, Permissions::ADMIN)?;
        check_version(node.aversion, version)?;
        self.resize(node.acl_bytes, acl_bytes)?;
        let (aversion, granted) = (node.aversion.wrapping_add(1), self.granted_permissions(&acl, false));
        self.record(&path, Some(NodeView { aversion, granted, acl_bytes, ..node }));
        Ok(Mutation::SetAcl { path, acl, aversion })
    }

    fn granted_permissions(&mut self, acl: &[Acl], is_expanded: bool) -> Permissions {
        if self.tree.settings().skips_acl {
            return Permissions::ALL;
        }
        self.state.work_ns += acl::check_cost_ns(acl, self.identities);
        acl::granted_permissions(acl, self.identities, is_expanded)
    }

    fn find(&mut self, path: &str) -> Option<NodeView> {
        if let Some(view) = self.state.overlay.as_ref().and_then(|overlay| overlay.get(path)) {
            return *view;
        }
        let nodes = &self.tree.nodes;
        let id = nodes.find(path)?;
        let node = &nodes[id];
        Some(NodeView {
            granted: self.granted_permissions(nodes.acl(node), true),
            acl_bytes: nodes.acl_bytes(id),
            version: node.metadata.version,
            aversion: node.metadata.aversion,
            created_count: node.metadata.created_count,
            child_count: node.child_count(),
            data_len: node.data_len(),
            is_ephemeral: node.kind() == NodeKind::Ephemeral,
        })
    }

    fn access(&mut self, path: &str, needed: Permissions) -> Result<NodeView, TreeError> {
        let node = self.find(path).ok_or(TreeError::NoNode)?;
        if node.granted.0 & needed.0 != 0 { Ok(node) } else { Err(TreeError::NoAuth) }
    }

    fn record(&mut self, path: &str, view: Option<NodeView>) {
        if let Some(overlay) = &mut self.state.overlay {
            overlay.insert(path.to_owned(), view);
        }
    }

    /// Checks a change of size against the quota of the whole tree.
    fn resize(&mut self, old_bytes: usize, new_bytes: usize) -> Result<(), TreeError> {
        self.state.used_bytes = (self.state.used_bytes + new_bytes as u64).saturating_sub(old_bytes as u64);
        if new_bytes > old_bytes && self.state.used_bytes > self.tree.settings().quota_bytes {
            Err(TreeError::QuotaExceeded)
        } else {
            Ok(())
        }
    }
}

/// ZooKeeper looks for the parent before it validates the rest of the path.
fn parent_of(path: &str) -> Result<&str, TreeError> {
    split_path(path).filter(|_| !path.contains('\0')).map(|(parent, _)| parent).ok_or(TreeError::BadArguments)
}

fn check_version(current: i32, expected: i32) -> Result<(), TreeError> {
    if expected == -1 || expected == current { Ok(()) } else { Err(TreeError::BadVersion) }
}
