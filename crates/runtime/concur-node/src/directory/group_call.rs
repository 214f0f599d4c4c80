//! The query with which one namespace asks another a short question. The node only routes it, and a frontend's handler answers.

use super::DirectoryHandle;
use crate::groups::group_table::{GroupCallHandler, GroupEntry};
use crate::queries::catalog::GroupCallQuery;
use bytes::Bytes;
use concur_base::GroupId;
use concur_directory::peer_address;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;

impl DirectoryHandle {
    /// Sets the handler of the calls to this node's groups. Only the first one counts.
    pub fn set_group_call_handler(&self, handler: GroupCallHandler) {
        let _ = self.0.groups.call_handler.set(handler);
    }

    /// Returns the first answer of a group's reachable voters. Each further voter is asked a quarter of an election timeout later, so the request
    /// must be idempotent. It travels in a path, and to any region.
    pub async fn call_group(&self, id: GroupId, request: Bytes) -> Option<Bytes> {
        let (directory, config) = (self.local_copy()?, &self.0.node.config);
        let mut voters =
            Vec::from_iter(directory.namespaces.get(&id)?.voters().difference(&self.0.availability.borrow().unreachable).cloned());
        voters.sort_by_key(|name| name != self.node_name());
        let directory = &directory;
        let query = &GroupCallQuery { id, request };
        let ask = |(rank, name): (u32, String)| async move {
            tokio::time::sleep(config.election_timeout / 4 * rank).await;
            if name == self.node_name() {
                return self.answer_group_call(id, query.request.clone()).await;
            }
            let address = peer_address(&name, &directory.nodes.get(&name)?.peer);
            self.0.peer_client.query(&address, query).await
        };
        let mut replies: FuturesUnordered<_> = (0..).zip(voters).map(ask).collect();
        let deadline = tokio::time::Instant::now() + config.request_timeout;
        loop {
            if let Some(reply) = tokio::time::timeout_at(deadline, replies.next()).await.ok()?? {
                return Some(reply);
            }
        }
    }

    pub(crate) async fn handle_group_call_query(self, query: GroupCallQuery) -> Option<Bytes> {
        self.answer_group_call(query.id, query.request).await
    }

    async fn answer_group_call(&self, id: GroupId, request: Bytes) -> Option<Bytes> {
        let group = self.held_group(id)?;
        self.0.groups.call_handler.get()?(group, request, self.0.node.config.request_timeout).await
    }

    /// A running group of which the directory knows that this node has a copy.
    pub(super) fn held_group(&self, id: GroupId) -> Option<Arc<GroupEntry>> {
        let directory = self.local_copy()?;
        // A former member with an empty disk may run an empty copy.
        let namespace = directory.namespaces.get(&id).filter(|namespace| namespace.holders.contains_key(self.node_name()))?;
        self.0.groups.get(&namespace.name).filter(|group| group.id == id)
    }
}
