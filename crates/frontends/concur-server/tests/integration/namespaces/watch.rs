//! Native watches of a namespace that is removed.

use super::*;
use concur_client::{ClientError, Options, Store, Watch};

#[tokio::test]
async fn watch_ends_instead_of_resuming_in_a_namespace_of_the_same_name() {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    cluster.create("orders", &["n1"]).await;
    let store = Store::open(Options { namespace: "orders".into(), timeout: TIMEOUT, ..Options::new([cluster.address(0)]) }).unwrap();
    let mut watcher = store.watch(Watch::key("k")).await.unwrap();
    cluster.put(0, anonymous("orders"), "k", "old").await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().value.as_deref(), Some(&b"old"[..]));

    let directory = cluster.cluster.members()[0].directory();
    directory.send(DirectoryRequest::remove_namespace("orders", true)).await.unwrap();
    cluster.create("orders", &["n1"]).await;
    // The second write has the revision at which the watch would resume.
    for _ in 0..2 {
        retry(async || cluster.put(0, anonymous("orders"), "k", "new").await).await;
    }
    let result = watcher.next().await.unwrap();
    assert!(
        matches!(&result, Err(ClientError::Refused(reason)) if reason.to_string().contains("`orders` was removed during the watch")),
        "{result:?}"
    );
    assert_eq!(watcher.next().await, None);

    let from_the_start = Watch::key("k").starting_at(concur_client::kv::Revision(1));
    assert!(matches!(store.watch(from_the_start.clone()).await, Err(ClientError::Refused(_))));
    store.client().reset_token();
    let mut watcher = store.watch(from_the_start).await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().value.as_deref(), Some(&b"new"[..]));
    cluster.cluster.stop().await.unwrap();
}
