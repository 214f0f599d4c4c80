//! Watches of the command line and of the native client outlast the failures of members, and end when the history changes.

use crate::{cluster, fault_config};
use concur_client::kv::Command;
use concur_client::tree::{NewNode, Tree};
use concur_client::{Level, Options, Store};
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_testkit::grpc::channel;
use concur_testkit::{Cluster, Process, TIMEOUT};

fn options(cluster: &Cluster, member: usize, namespace: &str) -> Options {
    Options { namespace: namespace.into(), timeout: TIMEOUT, ..Options::new([cluster.client_address(member)]) }
}

/// Runs `concur watch` over etcd's API and over the native one, until each has printed the key `k/first`.
fn start_watches(cluster: &Cluster, timeout: &str) -> [Process; 2] {
    [("etcd.log", ""), ("native.log", "--namespace default")].map(|(log, flags)| {
        let mut command = cluster.cli().command(&format!("watch k/ --prefix --revision 1 --timeout {timeout} {flags}"));
        let mut watch = Process::start_with_output(&mut command, &cluster.dir().join(log));
        watch.wait_for_log("k/first");
        watch
    })
}

crate::test_each_strategy!(
    #[ignore = "slow; `cargo xtask full recipes` runs it"]
    survive_a_pause_and_an_outage,
    check_pause_and_outage
);

async fn check_pause_and_outage(strategy: &str) {
    let config = fault_config(strategy) + "[[namespace]]\nname = \"t\"\nkind = \"tree\"\n";
    let mut cluster = cluster("watches", 3).with_config(&config).start_all();
    let (store, tree) = (Store::open(options(&cluster, 2, "")).unwrap(), Tree::open(options(&cluster, 2, "t")).unwrap());
    store.put("k/first", "").await.unwrap();
    let mut watches = start_watches(&cluster, "3s");
    let reader = Tree::open(Options { endpoints: cluster.client_addresses(), ..options(&cluster, 0, "t") }).unwrap();
    let mut tree_watcher = reader.watch("/").await.unwrap();
    let mut write_and_expect = async |name: &str, watches: &mut [Process]| {
        store.put(format!("k{name}"), "").await.unwrap();
        tree.create(NewNode::new(name, "")).await.unwrap();
        // The cluster publishes its members in `/zookeeper/config`, possibly after the watch has begun.
        let path = loop {
            let events = tokio::time::timeout(TIMEOUT, tree_watcher.next_retrying()).await.unwrap().unwrap();
            if let Some(event) = events.iter().find(|event| event.path != "/zookeeper/config") {
                break event.path.clone();
            }
        };
        assert_eq!(path, name);
        watches.iter_mut().for_each(|watch| watch.wait_for_log(name));
    };
    cluster.pause(0);
    write_and_expect("/paused", &mut watches).await;
    cluster.kill(0);
    cluster.kill(1);
    watches.iter_mut().for_each(|watch| watch.wait_for_log("the watch is interrupted"));
    cluster.start(0);
    write_and_expect("/restarted", &mut watches).await;
    for watch in &watches {
        assert_eq!(watch.log().matches("k/").count(), 3, "{}", watch.log());
    }
}

#[tokio::test]
async fn watches_resume_after_a_restart_and_end_in_another_history() {
    let mut cluster = cluster("watch-history", 1).start_all();
    cluster.put(0, "k/first", "").await;
    let mut watches = start_watches(&cluster, "30s");
    cluster.kill(0);
    cluster.start_and_wait([0]);
    cluster.put(0, "k/second", "").await;
    watches.iter_mut().for_each(|watch| watch.wait_for_log("k/second"));
    cluster.lose_disk(0);
    cluster.start(0);
    for watch in &mut watches {
        assert!(!watch.wait_for_exit().success() && watch.log().contains("another history"), "{}", watch.log());
    }
}

#[tokio::test]
async fn second_restore_of_a_snapshot_is_another_history() {
    let mut cluster = cluster("two-restores", 1).start_all();
    let snapshot = cluster.dir().file("state.snapshot");
    cluster.cli().retry(&format!("snapshot save {snapshot}"));
    let mut stores = Vec::new();
    for value in ["lost", "kept"] {
        cluster.lose_disk(0);
        cluster.restore(0, &format!("snapshot restore {snapshot}"));
        cluster.start(0);
        let store = Store::open(options(&cluster, 0, "")).unwrap();
        store.put("k", value).await.unwrap();
        stores.push(store);
    }

    let error = stores[0].get("k").level(Level::ReadYourWrites).await.unwrap_err();
    assert!(error.to_string().contains("another history"), "{error}");
    assert_eq!(stores[1].get("k").level(Level::ReadYourWrites).await.unwrap().unwrap().value, "kept");
}

#[tokio::test]
async fn idle_watch_reports_progress_and_ends_when_the_other_members_hang() {
    let mut cluster = cluster("watch-idle", 3).with_config(&fault_config("epaxos")).start_all();
    let store = Store::open(options(&cluster, 0, "")).unwrap();
    store.put("other", "").await.unwrap();
    let create = pb::watch_request::Request::Create(pb::WatchCreate { key: "idle".into(), ..Default::default() });
    let requests = tokio_stream::once(pb::WatchRequest { request: Some(create) });
    let mut replies = ConcurClient::new(channel(cluster.client_address(0))).watch(requests).await.unwrap().into_inner();
    replies.message().await.unwrap();
    let revision = store.put("other", "").await.unwrap().revision;
    store.execute(Command::Compact { revision }).await.unwrap();
    let check = async {
        while replies.message().await.unwrap().unwrap().revision < revision.0.unsigned_abs() {}
        cluster.pause(1);
        cluster.pause(2);
        while !replies.message().await.unwrap().unwrap().elsewhere {}
    };
    tokio::time::timeout(TIMEOUT, check).await.unwrap();
}
