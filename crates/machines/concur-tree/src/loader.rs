//! `TreeLoader` builds a tree from its stored state, entry by entry, and rejects a state that commands could not have produced.

use crate::nodes::{Lifetime, NewNode, NodeId};
use crate::path::{BUILT_IN_PATHS, split_path};
use crate::session::SessionRecord;
use crate::stored_state::{FORMAT_VERSION, HEADER_TAG, NODE_TAG, SESSION_TAG, decode_path};
use crate::{Acl, SessionId, Tree, validate_path};
use bytes::Bytes;
use concur_base::{Corrupt, Loader, Malformed, Reader, Wire};

pub(crate) struct TreeLoader {
    tree: Tree,
    /// The numbers of sessions and nodes that the header announces.
    expected_counts: Option<(u64, u64)>,
    last_key: Bytes,
    open_acl: Vec<Acl>,
}

impl TreeLoader {
    pub(crate) fn new() -> Self {
        Self { tree: Tree::without_nodes(), expected_counts: None, last_key: Bytes::new(), open_acl: Acl::open() }
    }

    pub(crate) fn add_entry(&mut self, key: Bytes, value: Bytes) -> Result<(), Corrupt> {
        let result = match &key[..] {
            _ if key <= self.last_key => Err("the keys are not in order".to_owned()),
            [HEADER_TAG] => self.add_header(&value),
            _ if self.expected_counts.is_none() => Err("the header is missing".to_owned()),
            [SESSION_TAG, id @ ..] => self.add_session(id, &value),
            [NODE_TAG, path @ ..] => self.add_node(path, &value).map(|id| drop(self.tree.encode_and_hash_node(id, &key))),
            _ => Err("the key is unknown".to_owned()),
        };
        result.map_err(|reason| Corrupt::new(format!("the tree's entry {:?} is invalid: {reason}", key.slice(..key.len().min(200)))))?;
        self.last_key = key;
        Ok(())
    }

    fn add_header(&mut self, value: &Bytes) -> Result<(), String> {
        if let Some(version) = value.first().filter(|&&version| version != FORMAT_VERSION) {
            return Err(format!("its format version is {version}, and this release reads version {FORMAT_VERSION}; use a newer release"));
        }
        let (_version, counts, header): (u8, _, _) = Wire::from_bytes(value).map_err(|error| error.to_string())?;
        (self.expected_counts, self.tree.header) = (Some(counts), header);
        if self.tree.zxid().0 > i64::MAX as u64 { Err("its zxid exceeds 63 bits".to_owned()) } else { Ok(()) }
    }

    fn add_session(&mut self, id: &[u8], value: &Bytes) -> Result<(), String> {
        let id = SessionId(u64::from_be_bytes(id.try_into().map_err(|_| "the session id does not have 8 bytes")?));
        // The password hash must not keep the snapshot's chunk alive.
        let record = SessionRecord::from_bytes(&Bytes::copy_from_slice(value)).map_err(|error| error.to_string())?;
        self.tree.sessions.insert(id, record);
        Ok(())
    }

    fn add_node(&mut self, path: &[u8], value: &Bytes) -> Result<NodeId, String> {
        let path = decode_path(path).ok_or("the path is invalid")?;
        let decode = |r: &mut Reader| -> Result<_, Malformed> {
            let fields = (Wire::get(r)?, Wire::get(r)?, Wire::get(r)?, Option::<Vec<Acl>>::get(r)?, Option::<Bytes>::get(r)?);
            r.finish().map(|()| fields)
        };
        let (metadata, lifetime, is_hidden, acl, data) = decode(&mut Reader::new(value.clone())).map_err(|error| error.to_string())?;
        let new = NewNode { metadata, lifetime, is_hidden, data: data.as_deref(), acl: acl.as_ref().unwrap_or(&self.open_acl) };
        Ok(self.tree.restore_node(&path, new)?)
    }
}

impl Loader<Tree> for TreeLoader {
    fn add(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        entries.into_iter().try_for_each(|(key, value)| self.add_entry(key, value))
    }

    fn finish(self: Box<Self>, machine: &mut Tree) -> Result<(), Corrupt> {
        let mut tree = self.tree;
        let expected = self.expected_counts.ok_or_else(|| Corrupt::new("the tree's stored state is empty"))?;
        let found = (tree.sessions.by_id.len() as u64, tree.nodes.len() as u64);
        if found != expected {
            return Err(Corrupt::new(format!("the tree has {found:?} sessions and nodes, but its header announces {expected:?}")));
        }
        if let Some(path) = BUILT_IN_PATHS.iter().find(|path| tree.nodes.find(path).is_none()) {
            return Err(Corrupt::new(format!("the tree lacks the node {path}")));
        }
        tree.stored_header = Some(tree.encode_header());
        (tree.journal, tree.soft_quota_violations) = (machine.journal.successor(tree.zxid()), machine.soft_quota_violations);
        *machine = tree;
        Ok(())
    }
}

impl Tree {
    /// Inserts a node from outside the log, if it keeps the tree's invariants. The parent's metadata does not change.
    pub(crate) fn restore_node(&mut self, path: &str, new: NewNode<'_>) -> Result<NodeId, &'static str> {
        validate_path(path).map_err(|_| "the path is invalid")?;
        if BUILT_IN_PATHS.contains(&path) && new.lifetime != Lifetime::Persistent {
            return Err("a built-in node is not persistent");
        }
        if matches!(&new.lifetime, Lifetime::Ephemeral(owner) if !self.sessions.by_id.contains_key(owner)) {
            return Err("its session does not exist");
        }
        if self.nodes.len() == 0 {
            return if path == "/" { Ok(self.nodes.insert(NodeId::ROOT, path, new)) } else { Err("the root is missing") };
        }
        let (parent_path, name) = split_path(path).ok_or("the path is invalid")?;
        let parent = self.nodes.find(parent_path).ok_or("its parent does not exist")?;
        if name.is_empty() || self.nodes[parent].child(name).is_some() {
            return Err("it occurs twice");
        }
        if matches!(self.nodes[parent].lifetime, Lifetime::Ephemeral(_)) {
            return Err("its parent is ephemeral");
        }
        Ok(self.link_node(parent, path, new))
    }
}
