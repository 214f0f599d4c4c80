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
use concur_directory::{Directory, RegionRule, peer_address};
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
        if !may_receive(&directory, rule, &query, self.node_name(), &self.0.node.local_identity.region) {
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
        let parent = directory.namespaces.get(&self.parent)?;
        let child = directory.namespaces.get(&self.child)?;
        let reachable_voters = &child.voters() - &self.directory.0.availability.borrow().unreachable;
        let voters = allowed_nodes(&directory, [&parent.spec.regions, &child.spec.regions], reachable_voters);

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

/// The nodes that the rules of both shards allow.
fn allowed_nodes(directory: &Directory, rules: [&RegionRule; 2], nodes: BTreeSet<String>) -> Vec<String> {
    nodes.into_iter().filter(|name| rules.iter().all(|rule| directory.allows_node(rule, name))).collect()
}

/// The receiver's own record of its region counts, whatever the directory says of its name.
fn may_receive(directory: &Directory, rule: &RegionRule, query: &ImportQuery, own_name: &str, own_region: &str) -> bool {
    query.node == own_name && directory.allowed_regions(rule).is_none_or(|regions| regions.contains(own_region))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory() -> Directory {
        let mut directory = Directory::default();
        for (name, region) in [("n1", "paris"), ("n2", "ohio"), ("n3", "")] {
            directory.nodes.entry(name.into()).or_default().region = region.into();
        }
        directory.regions.entry("paris".into()).or_default().jurisdictions.insert("eu".into());
        directory
    }

    #[test]
    fn sender_chooses_only_nodes_that_both_rules_allow() {
        let directory = directory();
        let eu = RegionRule::Jurisdiction("eu".into());
        let choose = |rules| allowed_nodes(&directory, rules, ["n1", "n2", "n3", "unlisted"].map(String::from).into());

        assert_eq!(choose([&eu, &RegionRule::Anywhere]), ["n1"]);
        assert_eq!(choose([&RegionRule::Anywhere, &eu]), ["n1"]);
        assert_eq!(choose([&RegionRule::Anywhere, &RegionRule::Anywhere]).len(), 4);
    }

    #[test]
    fn receiver_needs_the_expected_name_and_an_allowed_region() {
        let directory = directory();
        let eu = RegionRule::Jurisdiction("eu".into());
        let query = ImportQuery { child: GroupId(7), node: "n1".into(), request: Bytes::new() };

        assert!(may_receive(&directory, &eu, &query, "n1", "paris"));
        assert!(!may_receive(&directory, &eu, &query, "n1", "ohio"));
        assert!(!may_receive(&directory, &eu, &query, "n1", ""));
        assert!(!may_receive(&directory, &RegionRule::Anywhere, &query, "n2", "ohio"));
    }
}
