//! `ImportLink` carries the keys of a growing shard to a voter of one child. The node only routes them, and a frontend's handler answers.
//!
//! Both ends check residency. The sender chooses a voter that the directory allows for the parent and for the child. Another node may have
//! taken over that voter's address, so the first query has no keys: the receiver confirms its name and its own region. Keys then follow on
//! the same connection only.

use super::DirectoryHandle;
use crate::groups::group_table::GroupCallHandler;
use crate::queries::QueryConnection;
use crate::queries::catalog::ImportQuery;
use bytes::Bytes;
use concur_base::GroupId;
use concur_directory::{Directory, peer_address};
use std::collections::BTreeSet;
use std::time::Duration;

/// The path from a parent's leader to one child. It stays with one voter until a call fails.
#[derive(Debug)]
pub struct ImportLink {
    directory: DirectoryHandle,
    parent: GroupId,
    child: GroupId,
    /// The voter that has answered the last call, and its connection unless it is this node.
    receiver: Option<(String, Option<QueryConnection>)>,
    /// The number of times that a voter was chosen, so that each failure leads to the next one.
    choice_count: usize,
}

impl DirectoryHandle {
    /// Sets the handler of the imports into this node's groups. Only the first one counts.
    pub fn set_import_handler(&self, handler: GroupCallHandler) {
        let _ = self.0.groups.import_handler.set(handler);
    }

    pub(crate) async fn handle_import_query(self, query: ImportQuery) -> Option<Bytes> {
        let directory = self.local_copy()?;
        let rule = &directory.namespaces.get(&query.child)?.spec.regions;
        // The node's own record of its region counts, whatever the directory says of its name.
        let region = &self.0.node.local_identity.region;
        let is_allowed = directory.allowed_regions(rule).is_none_or(|regions| regions.contains(region));
        if query.node != self.node_name() || !is_allowed {
            return None;
        }

        let group = self.held_group(query.child)?;
        if query.request.is_empty() {
            return Some(Bytes::new());
        }
        self.0.groups.import_handler.get()?(group, query.request, self.0.node.config.request_timeout).await
    }
}

impl ImportLink {
    /// Creates a link, which connects at its first call.
    pub fn new(directory: DirectoryHandle, parent: GroupId, child: GroupId) -> Self {
        Self { directory, parent, child, receiver: None, choice_count: 0 }
    }

    /// Returns the child's reply to a request, or `None` if the voter gave none within `timeout`. The request may still take effect.
    pub async fn call(&mut self, request: Bytes, timeout: Duration) -> Option<Bytes> {
        let directory = self.directory.local_copy()?;
        let unreachable = self.directory.0.availability.borrow().unreachable.clone();
        let voters = allowed_voters(&directory, self.parent, self.child, &unreachable);

        let (node, mut connection) = match self.receiver.take().filter(|(node, _)| voters.contains(node)) {
            Some(receiver) => receiver,
            None => self.connect(&directory, voters).await?,
        };
        let reply = self.send(&node, connection.as_mut(), request, timeout).await?;
        self.receiver = Some((node, connection));
        Some(reply)
    }

    /// Chooses the next voter, and has it confirm that it may receive the keys. This node comes first, because that saves a copy.
    async fn connect(&mut self, directory: &Directory, mut voters: Vec<String>) -> Option<(String, Option<QueryConnection>)> {
        let own_name = self.directory.node_name().to_owned();
        voters.sort_by_key(|name| *name != own_name);
        let node = voters.swap_remove(self.choice_count.checked_rem(voters.len())?);
        self.choice_count += 1;
        if node == own_name {
            return Some((node, None));
        }

        let mut connection = QueryConnection::to(peer_address(&node, &directory.nodes.get(&node)?.peer));
        self.send(&node, Some(&mut connection), Bytes::new(), self.directory.0.node.config.request_timeout).await?;
        Some((node, Some(connection)))
    }

    async fn send(&self, node: &str, connection: Option<&mut QueryConnection>, request: Bytes, timeout: Duration) -> Option<Bytes> {
        let query = ImportQuery { child: self.child, node: node.into(), request };
        let reply = async {
            match connection {
                Some(connection) => self.directory.0.peer_client.query_on(connection, &query).await,
                None => self.directory.clone().handle_import_query(query).await,
            }
        };
        tokio::time::timeout(timeout, reply).await.ok()?
    }
}

/// The child's reachable voters that the rules of both shards allow.
fn allowed_voters(directory: &Directory, parent: GroupId, child: GroupId, unreachable: &BTreeSet<String>) -> Vec<String> {
    let (Some(parent), Some(child)) = (directory.namespaces.get(&parent), directory.namespaces.get(&child)) else { return Vec::new() };
    let is_allowed = |name: &&String| directory.allows_node(&parent.spec.regions, name) && directory.allows_node(&child.spec.regions, name);
    child.voters().difference(unreachable).filter(is_allowed).cloned().collect()
}
