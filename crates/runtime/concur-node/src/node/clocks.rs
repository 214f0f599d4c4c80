//! Reads the other nodes' wall clocks, and answers their queries for this node's.

use crate::directory::DirectoryHandle;
#[cfg(feature = "serve")]
use crate::queries::catalog::ClockQuery;
use concur_peers::ClusterTime;

impl DirectoryHandle {
    /// Reads the clocks of a few reachable nodes, until one agrees with this node's. If none responds, this node's clock decides.
    pub async fn cluster_time(&self) -> ClusterTime {
        #[cfg(feature = "serve")]
        let others_ms = self.read_other_clocks().await;
        #[cfg(not(feature = "serve"))]
        let others_ms = Vec::new();
        ClusterTime::from_readings(self.0.node.clock.wall_clock_ms(), &others_ms)
    }

    #[cfg(feature = "serve")]
    async fn read_other_clocks(&self) -> Vec<u64> {
        use concur_peers::CLOCK_TOLERANCE_MS;
        use futures_util::stream::{FuturesUnordered, StreamExt};
        const ASKED_NODES_MAX: usize = 4;

        let directory = self.local_copy().unwrap_or_default();
        let unreachable = self.0.availability.borrow().unreachable.clone();
        let mut replies = FuturesUnordered::new();
        for (name, node) in &directory.nodes {
            if name != self.node_name() && !unreachable.contains(name) && replies.len() < ASKED_NODES_MAX {
                let address = concur_directory::peer_address(name, &node.peer);
                replies.push(async move { self.0.peer_client.query(&address, &ClockQuery).await });
            }
        }

        let deadline = tokio::time::Instant::now() + self.0.node.config.request_timeout / 2;
        let mut readings_ms = Vec::new();
        while let Ok(Some(reply)) = tokio::time::timeout_at(deadline, replies.next()).await {
            readings_ms.extend(reply);
            if reply.is_some_and(|time_ms| time_ms.abs_diff(self.0.node.clock.wall_clock_ms()) <= CLOCK_TOLERANCE_MS) {
                break;
            }
        }
        readings_ms
    }

    #[cfg(feature = "serve")]
    pub(crate) async fn handle_clock_query(self, _query: ClockQuery) -> Option<u64> {
        Some(self.0.node.clock.wall_clock_ms())
    }
}
