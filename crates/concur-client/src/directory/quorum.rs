//! The search for a node that reaches the directory's quorum. A node that is cut off cannot tell that from a lost quorum.

use super::{ClusterView, Directory, transport};
use crate::connection::members::NodeChannel;
use concur_directory::AdminRequest;
use concur_proto::concur::v1::MemberLocation;
use futures_util::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

impl Directory {
    /// Asks all other endpoints, and the voters in the current node's stale view. Switches to the first that has a quorum, and returns
    /// whether there is one.
    pub(crate) async fn switch_to_quorum(&self, stale_view: &ClusterView, time_max: Duration) -> bool {
        let (members, options) = (&self.client.inner.members, &self.client.inner.options);
        let voters = stale_view.nodes.iter().filter(|node| node.is_directory_voter);
        let mut addresses: Vec<String> = voters.map(|node| node.client.clone()).collect();
        let current = members.current();

        let search = async {
            addresses.extend(members.check.discover(&members.check.balancers(), time_max / 2).collect::<Vec<_>>().await);
            let locations = Vec::from_iter(addresses.into_iter().map(|client_url| MemberLocation { client_url, ..Default::default() }));
            let mut listings = JoinSet::new();
            for node in members.with_located(&locations, None, options).into_iter().filter(|node| node.address != current.address) {
                listings.spawn(confirm_quorum(node));
            }
            while let Some(result) = listings.join_next().await {
                if let Ok(Some(address)) = result {
                    return Some(address);
                }
            }
            None
        };
        let Ok(Some(address)) = tokio::time::timeout(time_max, search).await else { return false };
        members.check.failures.record(&current.address);
        members.switch_to(&address, options);
        true
    }
}

/// The node's address, if it reads the directory through a quorum.
async fn confirm_quorum(node: Arc<NodeChannel>) -> Option<String> {
    let view = transport::send(&node, &AdminRequest::List, &transport::SendOptions::default()).await.ok()?.view;
    (view.has_directory && !view.is_stale).then(|| node.address.clone())
}
