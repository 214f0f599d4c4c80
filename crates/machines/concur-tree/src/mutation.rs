//! The second phase of a write: changes that have passed validation, and so cannot fail.

use crate::nodes::{Lifetime, Metadata, NewNode, NodeId};
use crate::path::split_path;
use crate::pending_writes::Mutation;
use crate::{Acl, Identity, JournalEvent, Outcome, Tree, acl};

impl Tree {
    /// Applies a mutation at the current zxid.
    pub(crate) fn mutate(&mut self, mutation: Mutation, identities: &[Identity], time_ms: u64) -> Outcome {
        match mutation {
            Mutation::Nothing => Outcome::Done,
            Mutation::Create { path, data, acl, lifetime, is_hidden } => {
                let (zxid, acl) = (self.zxid(), self.expand_acl(acl, identities));
                let metadata =
                    Metadata { czxid: zxid, mzxid: zxid, pzxid: zxid, ctime_ms: time_ms, mtime_ms: time_ms, ..Metadata::default() };
                self.create_node(path, NewNode { metadata, lifetime, is_hidden, data: data.as_deref(), acl: &acl })
            }
            Mutation::Delete { path } => {
                self.delete_node(path);
                Outcome::Done
            }
            Mutation::SetData { path, data, version } => self.set_data(path, data.as_deref(), version, time_ms),
            Mutation::SetAcl { path, acl, aversion } => {
                let (id, acl) = (self.existing_node(&path), self.expand_acl(acl, identities));
                self.nodes.set_acl(id, &acl);
                self.nodes[id].metadata.aversion = aversion;
                self.nodes.mark_dirty(id, &path);
                Outcome::Stat(self.nodes[id].stat())
            }
        }
    }

    fn expand_acl(&mut self, validated: Vec<Acl>, identities: &[Identity]) -> Vec<Acl> {
        let acl = acl::expand(validated, identities);
        self.work_ns += acl::check_cost_ns(&acl, identities);
        acl
    }

    fn create_node(&mut self, path: String, new: NewNode<'_>) -> Outcome {
        let (zxid, is_hidden, parent_path) = (self.zxid(), new.is_hidden, parent_path(&path));
        let parent = self.existing_node(parent_path);
        let id = self.link_node(parent, &path, new);
        // ZooKeeper's counter stops at its maximum.
        let metadata = &mut self.nodes[parent].metadata;
        (metadata.created_count, metadata.pzxid) = (metadata.created_count.saturating_add(1), zxid);
        self.nodes.mark_dirty(parent, parent_path);
        self.nodes.mark_dirty(id, &path);
        let stat = self.nodes[id].stat();
        self.recount_quota_usage(id, &path);
        self.add_quota_usage(&path, 1, stat.data_length.into());
        let event_bytes = path.len() + self.nodes.acl_bytes(id) + self.nodes.acl_bytes(parent);
        let (acl, parent_acl) = (self.nodes.acl(&self.nodes[id]).clone(), self.nodes.acl(&self.nodes[parent]).clone());
        self.journal.push(zxid, JournalEvent::Created { path: path.clone(), acl, parent_acl, is_hidden }, event_bytes);
        Outcome::Created { path, stat }
    }

    /// Inserts a node below its parent, and into the indexes of ephemeral and expiring nodes.
    pub(crate) fn link_node(&mut self, parent: NodeId, path: &str, new: NewNode<'_>) -> NodeId {
        if let Lifetime::Ephemeral(owner) = &new.lifetime
            && let Some(session) = self.sessions.by_id.get_mut(owner)
        {
            session.ephemerals.insert(path.into());
        }
        self.sweep_index.remove(parent_path(path), &self.nodes[parent]);
        let id = self.nodes.insert(parent, path, new);
        self.sweep_index.insert(parent_path(path), &self.nodes[parent]);
        self.sweep_index.insert(path, &self.nodes[id]);
        id
    }

    /// Deletes a node that exists and has no children.
    pub(crate) fn delete_node(&mut self, path: String) {
        let (zxid, id, parent_path) = (self.zxid(), self.existing_node(&path), parent_path(&path));
        let parent = self.nodes[id].parent();
        let event_bytes = path.len() + self.nodes.acl_bytes(id) + self.nodes.acl_bytes(parent);
        let (acl, parent_acl) = (self.nodes.acl(&self.nodes[id]).clone(), self.nodes.acl(&self.nodes[parent]).clone());
        self.sweep_index.remove(&path, &self.nodes[id]);
        self.sweep_index.remove(parent_path, &self.nodes[parent]);
        let node = self.nodes.remove(id, &path);
        self.sweep_index.insert(parent_path, &self.nodes[parent]);
        self.nodes[parent].metadata.pzxid = zxid;
        self.nodes.mark_dirty(parent, parent_path);
        if let Lifetime::Ephemeral(owner) = &node.lifetime
            && let Some(session) = self.sessions.by_id.get_mut(owner)
        {
            session.ephemerals.remove(path.as_str());
        }
        self.add_quota_usage(&path, -1, -(node.data_len() as i64));
        self.journal.push(zxid, JournalEvent::Deleted { path, acl, parent_acl, is_hidden: node.is_hidden }, event_bytes);
    }

    pub(crate) fn set_data(&mut self, path: String, data: Option<&[u8]>, version: i32, time_ms: u64) -> Outcome {
        let (zxid, id, start_ms) = (self.zxid(), self.existing_node(&path), self.deadline_ms(0));
        let old_len = self.nodes[id].data_len();
        self.nodes.set_data(id, data);
        self.nodes.mark_dirty(id, &path);
        let node = &mut self.nodes[id];
        (node.metadata.mzxid, node.metadata.mtime_ms, node.metadata.version) = (zxid, time_ms, version);
        self.sweep_index.remove(&path, node);
        if let Lifetime::Ttl(ttl) = &mut node.lifetime {
            ttl.deadline_ms = ttl.deadline_ms.max(start_ms.saturating_add(ttl.ttl_ms));
        }
        self.sweep_index.insert(&path, node);
        let (stat, is_hidden) = (node.stat(), node.is_hidden);
        self.add_quota_usage(&path, 0, i64::from(stat.data_length) - old_len as i64);
        let (acl, event_bytes) = (self.nodes.acl(&self.nodes[id]).clone(), path.len() + self.nodes.acl_bytes(id));
        self.journal.push(zxid, JournalEvent::DataChanged { path, acl, is_hidden }, event_bytes);
        Outcome::Stat(stat)
    }

    fn existing_node(&self, path: &str) -> NodeId {
        self.nodes.find(path).expect("validation has found the node")
    }
}

fn parent_path(path: &str) -> &str {
    split_path(path).map_or("/", |(parent, _)| parent)
}
