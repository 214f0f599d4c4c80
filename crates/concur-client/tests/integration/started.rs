//! Waits until a cluster in this process has started. Only tests of starting use a cluster before that.

use concur::{Cluster, RunningMember};
use concur_client::Options;
use concur_client::admin::Admin;
use concur_testkit::TIMEOUT;

/// Waits until every member is ready, and then until each finds the cluster settled.
pub(crate) async fn wait_until_started(cluster: &Cluster) {
    tokio::time::timeout(TIMEOUT, cluster.ready()).await.expect("the members become ready").unwrap();
    for member in cluster.members() {
        wait_for_member(member, Options::in_process(member.endpoint())).await;
    }
}

/// Waits until a member is ready, and finds the cluster settled. `options` must reach it, with a login if it needs one.
pub(crate) async fn wait_for_member(member: &RunningMember, options: Options) {
    tokio::time::timeout(TIMEOUT, member.ready()).await.expect("the member becomes ready").unwrap();
    let admin = Admin::open(Options { timeout: TIMEOUT, ..options }).unwrap();
    admin.wait_until_settled(Some(TIMEOUT)).await.unwrap();
}
