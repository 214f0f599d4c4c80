//! The names and client URLs of the other members. They are stored in the file `members`, so that member lists still show them for a member
//! that is down.
//!
//! A member's own hello is authoritative. Hellos also relay the attributes of other members, which fills gaps.

use crate::peers::peer_info::{Attributes, lock};
use crate::records::files::MEMBERS;
use concur_proto::concur::peer::v1::MemberAttributes;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// Beyond this many entries, those of former members are dropped.
const ENTRIES_MAX: usize = 256;
const URLS_MAX: usize = 16;
const TEXT_BYTES_MAX: usize = 256;

type AttributesByNode = BTreeMap<u64, Attributes>;

#[derive(Debug)]
pub(crate) struct AttributeStore {
    data_dir: PathBuf,
    current_attributes: Mutex<AttributesByNode>,
    /// The file's contents; locked while it is written.
    persisted_attributes: Mutex<AttributesByNode>,
}

impl AttributeStore {
    pub(crate) fn read(data_dir: &Path) -> Self {
        let by_node = AttributesByNode::from_iter(MEMBERS.read(data_dir).unwrap_or_default());
        Self { data_dir: data_dir.to_owned(), persisted_attributes: Mutex::new(by_node.clone()), current_attributes: Mutex::new(by_node) }
    }

    pub(super) fn all(&self) -> AttributesByNode {
        lock(&self.current_attributes).clone()
    }

    pub(crate) fn get(&self, node: u64) -> Option<Attributes> {
        lock(&self.current_attributes).get(&node).cloned()
    }

    pub(crate) fn insert(&self, node: u64, attributes: Attributes, is_member: impl Fn(u64) -> bool) {
        let mut by_node = lock(&self.current_attributes);
        if by_node.len() >= ENTRIES_MAX {
            by_node.retain(|&node, _| is_member(node));
        }
        by_node.insert(node, attributes);
    }

    /// Persists the changes. After a failure the next call tries again.
    pub(crate) async fn persist(self: &Arc<Self>) {
        if lock(&self.current_attributes).eq(&self.persisted_attributes.try_lock().map(|persisted| persisted.clone()).unwrap_or_default()) {
            return;
        }
        let store = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.write()).await {
            tracing::warn!(file = %MEMBERS.path(&self.data_dir).display(), "cannot store the members' names and client URLs: {error}");
        }
    }

    fn write(&self) -> std::io::Result<()> {
        let mut persisted = lock(&self.persisted_attributes);
        let by_node = self.all();
        MEMBERS.try_write(&self.data_dir, &Vec::from_iter(by_node.clone()))?;
        *persisted = by_node;
        Ok(())
    }
}

/// Limits attributes to what a member list can safely show: a few short strings without control characters.
pub(super) fn sanitize(name: &str, client_urls: &[String], uids: impl Iterator<Item = u64>) -> Attributes {
    let is_printable = |text: &str| text.len() <= TEXT_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    Attributes {
        name: if is_printable(name) { name.to_owned() } else { String::new() },
        client_urls: client_urls.iter().take(URLS_MAX).filter(|url| is_printable(url)).cloned().collect(),
        uids: uids.take(ENTRIES_MAX).collect(),
    }
}

pub(super) fn to_message((node, Attributes { name, client_urls, uids }): (u64, Attributes)) -> MemberAttributes {
    MemberAttributes { node, name, client_urls, uids }
}
