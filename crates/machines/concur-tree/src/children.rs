//! `Children` maps the names of one node's children to their nodes, in byte order. It holds the only copy of each name.

use crate::nodes::NodeId;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The number of children up to which a sorted vector is used. A B-tree would take 300 bytes for a single child.
const VECTOR_LEN_MAX: usize = 16;

const INLINE_BYTES_MAX: usize = 22;

#[derive(Debug, Default)]
pub(crate) struct Children {
    /// One of `few` and `many` is empty.
    few: Vec<(Name, NodeId)>,
    many: BTreeMap<Name, NodeId>,
    pub(crate) descendant_count: u64,
    /// The size of the descendants' data.
    pub(crate) descendant_bytes: u64,
}

impl Children {
    pub(crate) fn len(&self) -> usize {
        self.few.len() + self.many.len()
    }

    pub(crate) fn get(&self, name: &str) -> Option<NodeId> {
        self.search(name).ok().map(|index| self.few[index].1).or_else(|| self.many.get(name.as_bytes()).copied())
    }

    /// Adds a name that is not present.
    pub(crate) fn insert(&mut self, name: &str, id: NodeId) {
        if self.many.is_empty() && self.few.len() < VECTOR_LEN_MAX {
            let (Ok(index) | Err(index)) = self.search(name);
            self.few.reserve_exact(1);
            self.few.insert(index, (Name::new(name), id));
        } else {
            self.many.extend(std::mem::take(&mut self.few));
            self.many.insert(Name::new(name), id);
        }
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if let Ok(index) = self.search(name) {
            self.few.remove(index);
        }
        self.many.remove(name.as_bytes());
    }

    /// The children whose names follow `after`. No name is empty, so an empty `after` gives all.
    pub(crate) fn after<'a>(&'a self, after: &str) -> impl Iterator<Item = (&'a str, NodeId)> + use<'a> {
        let few = &self.few[self.search(after).map_or_else(|index| index, |index| index + 1)..];
        let many = self.many.range::<[u8], _>((Bound::Excluded(after.as_bytes()), Bound::Unbounded));
        few.iter().map(|(name, id)| (name, id)).chain(many).map(|(name, id)| (name.as_str(), *id))
    }

    fn search(&self, name: &str) -> Result<usize, usize> {
        self.few.binary_search_by(|(other, _)| other.as_bytes().cmp(name.as_bytes()))
    }
}

/// A child's name. A short name needs no allocation, and a search compares it without following a pointer.
#[derive(Debug, PartialEq, Eq)]
enum Name {
    Inline(u8, [u8; INLINE_BYTES_MAX]),
    Heap(Box<str>),
}

impl Name {
    fn new(name: &str) -> Self {
        if name.len() > INLINE_BYTES_MAX {
            return Self::Heap(name.into());
        }
        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes[..name.len()].copy_from_slice(name.as_bytes());
        Self::Inline(name.len() as u8, bytes)
    }

    fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Self::Heap(name) => name.as_bytes(),
        }
    }

    fn as_str(&self) -> &str {
        str::from_utf8(self.as_bytes()).expect("a name is a whole string")
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
