//! Reads the other nodes' wall clocks, and answers their queries for this node's.

use crate::directory::DirectoryHandle;
#[cfg(feature = "serve")]
use crate::queries::catalog::ClockQuery;
use concur_peers::ClusterTime;

impl DirectoryHandle {
    /// The [compared time](Self::compare_clocks). If no other node responds, this node's clock decides.
    pub async fn cluster_time(&self) -> ClusterTime {
        self.compare_clocks().await.unwrap_or_else(|| self.time_from(&[]))
    }

    /// Reads the other nodes' clocks, until one agrees with this node's. Returns `None` if there are others, and none responds.
    #[cfg(feature = "serve")]
    pub async fn compare_clocks(&self) -> Option<ClusterTime> {
        use futures_util::stream::{FuturesUnordered, StreamExt};

        let addresses = self.known_peer_addresses().await;
        let mut replies = FuturesUnordered::new();
        for address in &addresses {
            replies.push(self.0.peer_client.query(address, &ClockQuery));
        }

        let deadline = tokio::time::Instant::now() + self.0.node.config.request_timeout / 2;
        let mut readings_ms = Vec::new();
        while let Ok(Some(reply)) = tokio::time::timeout_at(deadline, replies.next()).await {
            readings_ms.extend(reply);
            if reply.is_some_and(|time_ms| self.time_from(&[time_ms]).confirms_own_clock()) {
                break;
            }
        }
        (addresses.is_empty() || !readings_ms.is_empty()).then(|| self.time_from(&readings_ms))
    }

    /// All members share this process, and so its clock.
    #[cfg(not(feature = "serve"))]
    pub async fn compare_clocks(&self) -> Option<ClusterTime> {
        Some(self.time_from(&[]))
    }

    fn time_from(&self, others_ms: &[u64]) -> ClusterTime {
        ClusterTime::from_readings(self.0.node.clock.wall_clock_ms(), others_ms)
    }

    #[cfg(feature = "serve")]
    pub(crate) async fn handle_clock_query(self, _query: ClockQuery) -> Option<u64> {
        Some(self.0.node.clock.wall_clock_ms())
    }
}
