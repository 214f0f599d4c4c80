//! Waits until a cluster in this process has started. Only tests of starting use a cluster before that.

use concur::Cluster;
use concur::directory::DirectoryRequest;
use concur_directory::{Goal, Progress};
use concur_testkit::{POLL_INTERVAL, TIMEOUT};
use std::time::Instant;

/// Waits until every member is ready, and then until each finds the cluster settled.
pub(crate) async fn wait_until_started(cluster: &Cluster) {
    tokio::time::timeout(TIMEOUT, cluster.ready()).await.expect("the members become ready").unwrap();

    let deadline = Instant::now() + TIMEOUT;
    for member in cluster.members() {
        loop {
            let listing = member.directory().send(DirectoryRequest::list()).await;
            let progress = listing.map(|view| view.directory_outage().map_or_else(|| Goal::Settled.progress(&view), Progress::Waiting));
            if matches!(progress, Ok(Progress::Done)) {
                break;
            }
            assert!(Instant::now() < deadline, "{} does not find the cluster settled: {progress:?}", member.name());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
