//! `Database` holds ZooKeeper's nodes and sessions during a replay.
//!
//! A snapshot is *fuzzy*: it was written while transactions were applied, so each node may be from a different time, and the nodes need not
//! form a tree until the replay ends. Every change therefore assigns its result and tolerates a missing node. A create replaces an
//! existing node, whose later changes all follow in the log.

use super::ImportError;
use super::log::{Change, Transaction};
use bytes::Bytes;
use concur_tree::{Acl, CONFIG_PATH, ImportedNode, Metadata, NodeKind, QUOTA_PATH, SessionId, TTL_MS_MAX, Tree, TreeBuilder, Zxid};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The owner that marks a container. Release 3.5.3 adds a time to live to it.
pub(crate) const CONTAINER_OWNER: u64 = 1 << 63;

/// The owner that marks a TTL node, without the time to live in its low bits.
pub(crate) const TTL_OWNER: u64 = 0xff << 56;

#[derive(Debug)]
pub(super) struct Node {
    pub(super) data: Option<Bytes>,
    /// `None` if the snapshot lacks the ACL.
    pub(super) acl: Option<Arc<[Acl]>>,
    /// 0, a session, or a marker.
    pub(super) owner: u64,
    pub(super) metadata: Metadata,
}

#[derive(Debug, Default)]
pub(super) struct Database {
    pub(super) nodes: BTreeMap<String, Node>,
    pub(super) session_timeouts_ms: BTreeMap<u64, i32>,
    /// The paths that each owner has had.
    owned_paths: BTreeMap<u64, BTreeSet<String>>,
    acls: BTreeSet<Arc<[Acl]>>,
}

impl Database {
    pub(super) fn initial() -> Self {
        let node = || Node { data: Some(Bytes::new()), acl: Some(Acl::open().into()), owner: 0, metadata: Metadata::default() };
        Self { nodes: ["/", "/zookeeper", QUOTA_PATH].map(|path| (path.to_owned(), node())).into(), ..Self::default() }
    }

    pub(super) fn insert(&mut self, path: String, node: Node) {
        if node.owner != 0 {
            self.owned_paths.entry(node.owner).or_default().insert(path.clone());
        }
        self.nodes.insert(path, node);
    }

    pub(super) fn apply(&mut self, Transaction { session, zxid, time_ms, changes, .. }: Transaction) {
        let zxid = Zxid(zxid);
        for change in changes {
            match change {
                Change::Create { path, data, acl, owner, parent_created_count } => {
                    if let Some(parent) = self.touch_parent(&path, zxid) {
                        parent.created_count = parent.created_count.max(parent_created_count);
                    }
                    let metadata =
                        Metadata { czxid: zxid, mzxid: zxid, pzxid: zxid, ctime_ms: time_ms, mtime_ms: time_ms, ..Metadata::default() };
                    let acl = Some(self.intern(acl));
                    self.insert(path, Node { data, acl, owner, metadata });
                }
                Change::Delete { path } => self.delete(&path, zxid),
                Change::SetData { path, data, version } => {
                    if let Some(node) = self.nodes.get_mut(&path) {
                        (node.data, node.metadata) = (data, Metadata { mzxid: zxid, mtime_ms: time_ms, version, ..node.metadata });
                    }
                }
                Change::SetAcl { path, acl, aversion } => {
                    let acl = self.intern(acl);
                    if let Some(node) = self.nodes.get_mut(&path) {
                        (node.acl, node.metadata.aversion) = (Some(acl), aversion);
                    }
                }
                Change::OpenSession { timeout_ms } => {
                    self.session_timeouts_ms.insert(session, timeout_ms);
                }
                Change::CloseSession => self.close_session(session, zxid),
            }
        }
    }

    fn close_session(&mut self, session: u64, zxid: Zxid) {
        self.session_timeouts_ms.remove(&session);
        for path in self.owned_paths.remove(&session).unwrap_or_default() {
            if self.nodes.get(&path).is_some_and(|node| node.owner == session) {
                self.delete(&path, zxid);
            }
        }
    }

    fn delete(&mut self, path: &str, zxid: Zxid) {
        self.touch_parent(path, zxid);
        if let Some(paths) = self.nodes.remove(path).and_then(|node| self.owned_paths.get_mut(&node.owner)) {
            paths.remove(path);
        }
    }

    fn touch_parent(&mut self, path: &str, zxid: Zxid) -> Option<&mut Metadata> {
        let (parent, _) = path.rsplit_once('/')?;
        let metadata = &mut self.nodes.get_mut(if parent.is_empty() { "/" } else { parent })?.metadata;
        metadata.pzxid = metadata.pzxid.max(zxid);
        Some(metadata)
    }

    fn intern(&mut self, acl: Vec<Acl>) -> Arc<[Acl]> {
        self.acls.get(acl.as_slice()).cloned().unwrap_or_else(|| {
            let acl = Arc::<[Acl]>::from(acl);
            self.acls.insert(acl.clone());
            acl
        })
    }

    /// Whether the nodes have this digest: the sum of a CRC-32 per node. ZooKeeper encodes paths in the JVM's default character set, which
    /// is UTF-8, or ASCII in the POSIX locale.
    pub(super) fn has_digest(&self, digest: u64) -> bool {
        let sum = |is_ascii: bool| {
            let nodes = self.nodes.iter().filter(|(path, _)| !path.starts_with("/zookeeper/"));
            nodes.fold(0u64, |sum, (path, node)| {
                let path = if path == "/" { "" } else { path.as_str() };
                let path = path.replace(|character: char| is_ascii && !character.is_ascii(), "?");
                sum.wrapping_add(node_checksum(&path, node).into())
            })
        };
        sum(false) == digest || sum(true) == digest
    }

    pub(super) fn unknown_schemes(&self) -> BTreeSet<String> {
        let schemes = self.nodes.values().filter_map(|node| node.acl.as_deref()).flatten().map(|entry| &entry.identity.scheme);
        schemes.filter(|scheme| !matches!(scheme.as_str(), "world" | "digest" | "ip" | "x509" | "sasl")).cloned().collect()
    }

    pub(super) fn into_tree(self, zxid: Zxid) -> Result<Tree, ImportError> {
        let mut builder = TreeBuilder::new(zxid);
        // A parent's path is a prefix of its children's, so it comes first.
        for (path, Node { mut data, acl, owner, mut metadata }) in self.nodes {
            let acl = acl.ok_or_else(|| ImportError::Inconsistent(format!("neither the snapshot nor the log has the ACL of {path:?}")))?;
            let timeout_ms = self.session_timeouts_ms.get(&owner);
            let kind = match (owner & !TTL_MS_MAX, owner & TTL_MS_MAX) {
                (0, 0) => NodeKind::Persistent,
                _ if timeout_ms.is_some() => NodeKind::Ephemeral,
                (CONTAINER_OWNER, 0) => NodeKind::Container,
                (TTL_OWNER | CONTAINER_OWNER, ttl_ms) => NodeKind::Ttl { ttl_ms },
                _ => NodeKind::Ephemeral,
            };
            if kind == NodeKind::Ephemeral {
                // Old releases could leave an ephemeral node behind its session. It is deleted at the first tick.
                builder.add_session(SessionId(owner), timeout_ms.map_or(0, |timeout_ms| timeout_ms.unsigned_abs()));
            }
            if path == CONFIG_PATH {
                (data, metadata) = (Some(Bytes::new()), Metadata { mzxid: Zxid(0), mtime_ms: 0, version: 0, ..metadata });
            }
            let node = ImportedNode { data: data.as_deref(), acl: &acl, kind, owner: SessionId(owner), metadata };
            builder.add_node(&path, node).map_err(|error| ImportError::Inconsistent(error.what))?;
        }
        Ok(builder.finish())
    }
}

fn node_checksum(path: &str, Node { data, owner, metadata, .. }: &Node) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(path.as_bytes());
    hasher.update(data.as_deref().unwrap_or_default());
    for number in [metadata.czxid.0, metadata.mzxid.0, metadata.pzxid.0, metadata.ctime_ms, metadata.mtime_ms] {
        hasher.update(&number.to_be_bytes());
    }
    for counter in [metadata.version, metadata.created_count, metadata.aversion] {
        hasher.update(&counter.to_be_bytes());
    }
    hasher.update(&owner.to_be_bytes());
    hasher.finalize()
}
