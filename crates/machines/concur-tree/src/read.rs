//! Reads, with a limit on the size of their replies. A multi-read repeats work, so its allocations and ACL checks count too.

use crate::acl::{acl_bytes, check_cost_ns, mask_digests};
use crate::nodes::Node;
use crate::{Identity, ListEntry, Outcome, Permissions, Read, SessionId, Tree, TreeError};
use bytes::Bytes;

/// The approximate size above which a read fails with [`TreeError::ReplyTooLarge`].
pub const REPLY_BYTES_MAX: usize = 64 << 20;

/// The approximate size at which a page of a listing ends, whatever its limit.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The size that is counted for a `Stat`, and for each result of a multi-read.
const STAT_BYTES: usize = 72;
/// The memory that a name takes besides its characters.
const NAME_OVERHEAD_BYTES: usize = 32;

impl Tree {
    /// Evaluates a read for a client with these identities. Only `GetEphemerals` uses the session.
    pub fn read(&self, read: &Read, identities: &[Identity], session: Option<SessionId>) -> Outcome {
        self.read_with_cost(read, identities, session).0
    }

    /// Like [`read`](Self::read), and also returns its cost: the size of a reply that takes as long to build. A failed read has one too.
    pub fn read_with_cost(&self, read: &Read, identities: &[Identity], session: Option<SessionId>) -> (Outcome, usize) {
        let is_multi = matches!(read, Read::Multi(_));
        let mut context = ReadContext { tree: self, identities, session, is_multi, reply_bytes: 0, overhead: 0 };
        let outcome = if let Read::Multi(reads) = read { context.read_all(reads) } else { context.read(read) };
        (outcome.unwrap_or_else(Outcome::Failed), context.reply_bytes + context.overhead)
    }
}

struct ReadContext<'a> {
    tree: &'a Tree,
    identities: &'a [Identity],
    session: Option<SessionId>,
    is_multi: bool,
    reply_bytes: usize,
    /// The cost that does not show in the reply. A nanosecond counts as a byte.
    overhead: usize,
}

impl<'a> ReadContext<'a> {
    fn read_all(&mut self, reads: &[Read]) -> Result<Outcome, TreeError> {
        let outcomes = reads.iter().map(|read| match self.read(read) {
            Err(TreeError::ReplyTooLarge) => Err(TreeError::ReplyTooLarge),
            result => Ok(result.unwrap_or_else(Outcome::Failed)),
        });
        outcomes.collect::<Result<_, _>>().map(Outcome::Multi)
    }

    fn read(&mut self, read: &Read) -> Result<Outcome, TreeError> {
        self.charge(STAT_BYTES)?;
        match read {
            Read::Exists { path } if path.contains('\0') => Err(TreeError::BadArguments),
            Read::Exists { path } => Ok(Outcome::Stat(self.access(path, Permissions::READ)?.stat())),
            Read::GetData { path } => {
                let node = self.access(path, Permissions::READ)?;
                self.charge(node.data_len())?;
                Ok(Outcome::Data { data: node.data().map(Bytes::copy_from_slice), stat: node.stat() })
            }
            Read::GetAcl { path } => {
                let node = self.access(path, Permissions(Permissions::READ.0 | Permissions::ADMIN.0))?;
                let acl = self.tree.nodes.acl(node);
                self.charge(acl_bytes(acl))?;
                let is_admin = self.tree.permits(acl, Permissions::ADMIN, self.identities);
                Ok(Outcome::Acl { acl: if is_admin { acl.to_vec() } else { mask_digests(acl) }, stat: node.stat() })
            }
            Read::GetChildren { path } => {
                let node = self.access(path, Permissions::READ)?;
                Ok(Outcome::Children { names: self.collect(node.children_after("").map(|(name, _)| name))?, stat: node.stat() })
            }
            Read::CountDescendants { path } => Ok(Outcome::Count(self.access(path, Permissions::READ)?.descendant_totals().0)),
            Read::GetEphemerals { prefix } => self.get_ephemerals(prefix),
            Read::List { path, after, limit, includes_hidden } => self.list(path, after, *limit as usize, *includes_hidden),
            Read::Multi(_) => Err(TreeError::BadArguments),
        }
    }

    fn get_ephemerals(&mut self, prefix: &str) -> Result<Outcome, TreeError> {
        use std::ops::Bound::{Included, Unbounded};
        let prefix = if matches!(prefix.trim_matches(|character| character <= ' '), "" | "/") { "" } else { prefix };
        let session = self.session.and_then(|id| self.tree.sessions.by_id.get(&id));
        let paths = session.into_iter().flat_map(|session| session.ephemerals.range::<str, _>((Included(prefix), Unbounded)));
        self.collect(paths.map(|path| &**path).take_while(|path| path.starts_with(prefix))).map(Outcome::Paths)
    }

    fn list(&mut self, path: &str, after: &str, limit: usize, includes_hidden: bool) -> Result<Outcome, TreeError> {
        let (mut entries, mut page_bytes) = (Vec::new(), 0);
        for (name, id) in self.access(path, Permissions::READ)?.children_after(after) {
            let node = &self.tree.nodes[id];
            if node.is_hidden && !includes_hidden {
                // Skipping takes time, which a multi-read must not multiply without bound.
                self.overhead += NAME_OVERHEAD_BYTES;
                self.charge(1)?;
                continue;
            }
            if entries.len() >= limit || page_bytes >= PAGE_BYTES_MAX {
                return Ok(Outcome::Page { entries, has_more: true });
            }
            page_bytes += name.len() + STAT_BYTES;
            self.charge(name.len() + STAT_BYTES)?;
            entries.push(ListEntry { name: name.to_owned(), kind: node.kind(), is_hidden: node.is_hidden, stat: node.stat() });
        }
        Ok(Outcome::Page { entries, has_more: false })
    }

    fn access(&mut self, path: &str, needed: Permissions) -> Result<&'a Node, TreeError> {
        let nodes = &self.tree.nodes;
        let node = &nodes[nodes.find(path).ok_or(TreeError::NoNode)?];
        self.overhead += check_cost_ns(nodes.acl(node), self.identities);
        if self.tree.permits(nodes.acl(node), needed, self.identities) { Ok(node) } else { Err(TreeError::NoAuth) }
    }

    fn collect(&mut self, texts: impl Iterator<Item = &'a str>) -> Result<Vec<String>, TreeError> {
        let copy = |text: &str| {
            self.overhead += NAME_OVERHEAD_BYTES;
            self.charge(4 + text.len()).map(|()| text.to_owned())
        };
        texts.map(copy).collect()
    }

    fn charge(&mut self, bytes: usize) -> Result<(), TreeError> {
        self.reply_bytes += bytes;
        let counted_bytes = self.reply_bytes + if self.is_multi { self.overhead } else { 0 };
        if counted_bytes > REPLY_BYTES_MAX { Err(TreeError::ReplyTooLarge) } else { Ok(()) }
    }
}
