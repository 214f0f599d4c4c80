//! The stored state of a tree, in format version 1.
//!
//! | key | value |
//! | --- | --- |
//! | `0` | the version, the numbers of sessions and nodes, and the [`Header`] |
//! | `1`, then the session id in big-endian order | the [`SessionRecord`] |
//! | `2`, then the path with a zero byte for each slash; nothing for the root | [`Metadata`](crate::Metadata), lifetime, hidden flag, ACL (absent if open), data |
//!
//! No name contains a zero byte, so the order of keys is a depth-first walk: a loader meets owners and parents before the nodes that need them.

use crate::nodes::{Lifetime, Node, NodeId, Ttl};
use crate::session::SessionRecord;
use crate::tree::Header;
use crate::{SessionId, Tree, acl};
use bytes::Bytes;
use concur_base::wire::{encode_to_bytes, put_varint};
use concur_base::{Change, Malformed, Reader, Wire, wire_struct};

pub(crate) const FORMAT_VERSION: u8 = 1;

pub(crate) const HEADER_TAG: u8 = 0;
pub(crate) const SESSION_TAG: u8 = 1;
pub(crate) const NODE_TAG: u8 = 2;

wire_struct!(Header { zxid, clock_ms, tolerance_ms, swept_ms, history, ensemble_epoch, settings });
wire_struct!(SessionRecord { password_hash, timeout_ms, generation, next_number, deadline_ms });
wire_struct!(Ttl { ttl_ms, deadline_ms });

impl Wire for Lifetime {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Persistent => out.push(0),
            Self::Ephemeral(session) => (1u8, *session).put(out),
            Self::Container => out.push(2),
            Self::Ttl(ttl) => (3u8, Ttl::clone(ttl)).put(out),
        }
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        match r.byte()? {
            0 => Ok(Self::Persistent),
            1 => Wire::get(r).map(Self::Ephemeral),
            2 => Ok(Self::Container),
            3 => Ok(Self::Ttl(Box::new(Wire::get(r)?))),
            _ => Err(Malformed { what: "Lifetime" }),
        }
    }
}

impl Tree {
    pub(crate) fn stored_entries(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let header = std::iter::once((Bytes::from_static(&[HEADER_TAG]), self.encode_header()));
        let sessions = self.sessions.by_id.iter().map(|(&id, session)| (session_key(id), session.record.to_bytes()));
        header.chain(sessions).chain(self.nodes.walk().map(|(path, node)| (node_key(&path), self.encode_node(node))))
    }

    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        let (mut changes, header) = (Vec::new(), Some(self.encode_header()));
        if header != self.stored_header {
            self.stored_header.clone_from(&header);
            changes.push(Change { key: Bytes::from_static(&[HEADER_TAG]), value: header });
        }
        for id in std::mem::take(&mut self.sessions.dirty_ids) {
            changes.push(Change { key: session_key(id), value: self.sessions.by_id.get(&id).map(|session| session.record.to_bytes()) });
        }
        for (path, id) in self.nodes.take_dirty_paths() {
            let key = node_key(&path);
            changes.push(Change { value: id.map(|id| self.encode_and_hash_node(id, &key)), key });
        }
        changes
    }

    /// Returns the stored value of a node that is not dirty, and records its hash.
    pub(crate) fn encode_and_hash_node(&mut self, id: NodeId, key: &[u8]) -> Bytes {
        let value = self.encode_node(&self.nodes[id]);
        self.nodes.set_hash(id, entry_hash(key, &value));
        value
    }

    /// The sum of the hashes of all entries. It reads only the sessions, and the nodes whose changes have not been taken.
    pub(crate) fn sum_entry_hashes(&self) -> u64 {
        let nodes = self.nodes.sum_hashes(|path, node| entry_hash(&node_key(path), &self.encode_node(node)));
        let sessions = self.sessions.by_id.iter().map(|(&id, session)| entry_hash(&session_key(id), &session.record.to_bytes()));
        sessions.chain([entry_hash(&[HEADER_TAG], &self.encode_header())]).fold(nodes, u64::wrapping_add)
    }

    pub(crate) fn encode_header(&self) -> Bytes {
        encode_to_bytes(|out| {
            (FORMAT_VERSION, self.sessions.by_id.len() as u64, self.nodes.len() as u64).put(out);
            self.header.put(out);
        })
    }

    fn encode_node(&self, node: &Node) -> Bytes {
        encode_to_bytes(|out| {
            node.metadata.put(out);
            node.lifetime.put(out);
            node.is_hidden.put(out);
            let acl = Some(self.nodes.acl(node)).filter(|acl| !acl::is_open(acl));
            acl.is_some().put(out);
            if let Some(acl) = acl {
                put_varint(acl.len() as u64, out);
                acl.iter().for_each(|entry| entry.put(out));
            }
            node.data().is_some().put(out);
            if let Some(data) = node.data() {
                put_varint(data.len() as u64, out);
                out.extend_from_slice(data);
            }
        })
    }
}

/// The tree's zxid, if this entry of the stored state holds it.
///
/// # Errors
///
/// Fails if the entry is damaged, or has another format version.
pub fn state_zxid(key: &[u8], value: &Bytes) -> Result<Option<crate::Zxid>, concur_base::Corrupt> {
    if key != [HEADER_TAG] {
        return Ok(None);
    }
    match <((u8, u64, u64), Header)>::from_bytes(value)? {
        ((FORMAT_VERSION, ..), header) => Ok(Some(header.zxid)),
        ((version, ..), _) => {
            Err(concur_base::Corrupt::new(format!("the tree has format {version}, but this release reads {FORMAT_VERSION}")))
        }
    }
}

/// Members compare sums of these hashes, so another function or another encoding needs another digest version.
fn entry_hash(key: &[u8], value: &[u8]) -> u64 {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * u128::from(MULTIPLIER);
        (product as u64) ^ (product >> 64) as u64
    };
    [key, value].into_iter().fold(MULTIPLIER, |hash, bytes| {
        let (words, rest) = bytes.as_chunks::<8>();
        let last_word = rest.iter().fold(0, |word, &byte| word << 8 | u64::from(byte));
        words.iter().map(|word| u64::from_le_bytes(*word)).chain([last_word, bytes.len() as u64]).fold(hash, mix)
    })
}

fn session_key(id: SessionId) -> Bytes {
    [&[SESSION_TAG][..], &id.0.to_be_bytes()].concat().into()
}

fn node_key(path: &str) -> Bytes {
    let path = if path == "/" { "" } else { path };
    std::iter::once(NODE_TAG).chain(path.bytes().map(|byte| if byte == b'/' { 0 } else { byte })).collect()
}

/// The path in a node's key, which follows the tag.
pub(crate) fn decode_path(encoded: &[u8]) -> Option<String> {
    if encoded.is_empty() {
        return Some("/".to_owned());
    }
    let text = str::from_utf8(encoded).ok().filter(|text| !text.contains('/') && *text != "\0")?;
    Some(text.replace('\0', "/"))
}
