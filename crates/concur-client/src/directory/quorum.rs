//! The search for a node that reaches the directory's quorum. A node that is cut off cannot tell that from a lost quorum.

use super::{ClusterView, Directory, transport};
use crate::cluster_check::fetch_identity;
use crate::members::NodeChannel;
use concur_directory::{AdminRequest, ClusterIdentity};
use concur_proto::concur::v1::MemberLocation;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

impl Directory {
    /// Asks all other endpoints, and the voters in the current node's stale view. Switches to the first that has a quorum, and returns
    /// whether there is one.
    pub(crate) async fn switch_to_quorum(&self, stale_view: &ClusterView, time_max: Duration) -> bool {
        let (members, options) = (&self.client.inner.members, &self.client.inner.options);
        let voters = stale_view.nodes.iter().filter(|node| node.is_directory_voter);
        let voters: Vec<_> = voters.map(|node| MemberLocation { client_url: node.client.clone(), ..Default::default() }).collect();
        let current = members.current();
        let others = members.with_located(&voters, None, options);

        let search = async {
            let identity = fetch_identity(current.anonymous_channel.clone()).await.ok().flatten();
            let mut listings = JoinSet::new();
            for node in others.into_iter().filter(|node| node.address != current.address) {
                listings.spawn(confirm_quorum(node, identity.clone()));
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

/// The node's address, if it reads the directory through a quorum. Another cluster may have taken the address of a lost endpoint.
async fn confirm_quorum(node: Arc<NodeChannel>, cluster: Option<ClusterIdentity>) -> Option<String> {
    let identity = fetch_identity(node.anonymous_channel.clone()).await.ok()?;
    if identity.zip(cluster).is_some_and(|(identity, cluster)| !identity.is_same_cluster(&cluster)) {
        return None;
    }
    let view = transport::send(&node, &AdminRequest::List, false).await.ok()?.view;
    (view.has_directory && !view.is_stale).then(|| node.address.clone())
}
