//! Tests that erased keys are in no file of a node after an epoch change and a scrub.

use super::*;
use concur::Order;
use concur_base::Wire;
use concur_client::{ClientError, Watch};
use concur_kv::{AuthCommand, Command, Oversized, Put};
use concur_peers::Change;
use concur_proto::concur::v1::{ExecuteRequest, OpenSessionRequest, concur_client::ConcurClient};
use std::path::Path;
use std::time::Duration;

const MARKS: [&str; 6] = ["MARKED-KEY", "MARKED-SMALL", "MARKED-LARGE", "MARKED-OLD", "MARKED-REPLY", "MARKED-USER"];
const SESSION: u64 = 77;

/// The marks in the files below `path`.
fn find_marks(path: &Path) -> Vec<&'static str> {
    if let Ok(entries) = std::fs::read_dir(path) {
        let marks: Vec<_> = entries.flatten().flat_map(|entry| find_marks(&entry.path())).collect();
        return MARKS.into_iter().filter(|mark| marks.contains(mark)).collect();
    }
    let content = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&content);
    MARKS.into_iter().filter(|mark| text.contains(mark)).collect()
}

impl TestCluster {
    /// Sends a put with `prev_kv` in a session that never acknowledges its reply.
    async fn put_in_session(&self, namespace: &str) -> Bytes {
        let mut client = ConcurClient::connect(format!("http://{}", self.system.members[0].client)).await.unwrap();
        client.open_session(OpenSessionRequest { namespace: namespace.into(), session: SESSION, ..Default::default() }).await.unwrap();
        let command = Command::Put(Put { key: "customer/3/MARKED-KEY".into(), prev_kv: true, ..Put::default() }).to_bytes();
        let request = ExecuteRequest { namespace: namespace.into(), session: SESSION, number: 1, command, ..Default::default() };
        client.execute(request).await.unwrap().into_inner().reply
    }

    async fn write_marks(&self, namespace: &str) {
        let (store, large_value) = (self.store(namespace), "MARKED-LARGE".repeat(2000));
        let entries = [(1, "MARKED-OLD"), (1, "MARKED-SMALL"), (2, &large_value), (3, "MARKED-REPLY")];
        for (number, value) in entries {
            store.put(format!("customer/{number}/MARKED-KEY"), value).await.unwrap();
        }
        store.put("other", "kept").await.unwrap();
        self.put_in_session(namespace).await;
        let name = || "MARKED-USER".to_owned();
        store.execute(Command::Auth(AuthCommand::UserAdd { name: name(), password: Bytes::new(), no_password: true })).await.unwrap();
        store.execute(Command::Auth(AuthCommand::UserDelete { name: name() })).await.unwrap();
    }

    /// Erases the marked keys, and waits until the first `node_count` nodes are in a later epoch.
    async fn erase_marks(&self, namespace: &str, node_count: usize) {
        let erased = self.store(namespace).erase_prefix("customer/").await.unwrap();
        assert_eq!(erased.deleted, 3, "{namespace}");
        for node in &self.nodes[..node_count] {
            let entry = node.groups.get(namespace).unwrap();
            while entry.any_handle().status().await.unwrap().epoch <= erased.epoch {
                drop(entry.any_handle().change(Change::Confirm, Duration::from_secs(1)).await);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    async fn scrub(&self) {
        join_all(self.nodes.iter().map(|node| node.control.scrub())).await.into_iter().for_each(Result::unwrap);
    }
}

#[tokio::test]
async fn erased_keys_are_in_no_file_after_a_scrub_with_any_strategy() {
    let mut cluster = TestCluster::start(3, 2);
    let mut groups: Vec<_> =
        concur::strategies().iter().map(|strategy| cluster.group_options(strategy.traits.name, "store", strategy.traits.name)).collect();
    let per_key_system =
        System { order: Order::PerKey, decision_making: DecisionMaking(concur::find("epaxos").unwrap()), ..cluster.system.clone() };
    let template = per_key_system.node_config("n1").unwrap().groups.remove(0);
    groups.push(GroupOptions { id: group_id("per-key"), name: "per-key".into(), kind: "store".into(), ..template });
    let stopped_group = cluster.group_options("stopped", "store", "raft");
    join_all(groups.iter().chain([&stopped_group]).map(|group| cluster.start_group(group))).await;
    cluster.store("stopped").put("other", "kept").await.unwrap();
    cluster.stop_group("stopped").await;
    join_all(groups.iter().map(|group| cluster.write_marks(&group.name))).await;
    // The first scrub writes the live marks to the state file, and keeps them.
    cluster.scrub().await;
    join_all(groups.iter().map(|group| cluster.erase_marks(&group.name, 3))).await;
    assert_eq!(find_marks(&cluster.system.data_dir), MARKS);

    let is_scrubbed = AtomicBool::new(false);
    let (count, ()) = tokio::join!(
        async {
            let mut count = 0;
            while !is_scrubbed.load(Ordering::Relaxed) {
                count = cluster.increment("counter").await;
            }
            count
        },
        async {
            cluster.scrub().await;
            is_scrubbed.store(true, Ordering::Relaxed);
        }
    );
    cluster.wait_for_http_text(0, "/metrics", "concur_scrub_duration_seconds_count 2");
    assert_eq!(find_marks(&cluster.system.data_dir), [""; 0]);

    cluster.restart();
    join_all(groups.iter().chain([&stopped_group]).map(|group| cluster.start_group(group))).await;
    let values = join_all(groups.iter().chain([&stopped_group]).map(|group| cluster.get_value(&group.name, "other"))).await;
    assert!(values.iter().all(|value| value == "kept"));
    assert_eq!(cluster.increment("counter").await, count + 1);
}

#[tokio::test]
async fn scrub_needs_no_absent_voter_and_a_retry_is_not_applied_again() {
    let mut cluster = TestCluster::start(3, 1);
    let group = cluster.group_options("third", "store", "epaxos");
    cluster.start_group(&group).await;
    cluster.write_marks("third").await;
    drop(cluster.nodes.pop());
    cluster.erase_marks("third", 2).await;
    let directories = ["n1", "n2"].map(|name| cluster.system.node_config(name).unwrap().data_dir);
    assert!(directories.iter().all(|directory| find_marks(directory) == MARKS));
    tokio::join!(cluster.scrub(), cluster.scrub());
    assert_eq!(directories.map(|directory| find_marks(&directory)), [[""; 0]; 2]);

    assert!(Oversized::from_reply(&cluster.put_in_session("third").await).is_some_and(|reply| reply.is_applied));
    assert_eq!(cluster.store("third").get("customer/3/MARKED-KEY").await.unwrap(), None);
}

#[tokio::test]
async fn current_watchers_get_the_deletes_and_continue_but_history_is_compacted() {
    let cluster = TestCluster::start(1, 1);
    let store = cluster.store("default");
    let mut watcher = store.watch(Watch::range("a", "c").with_previous()).await.unwrap();
    store.put("a", "1").await.unwrap();
    watcher.next_batch().await.unwrap().unwrap();
    let erased = store.erase("a").await.unwrap();
    let delete = watcher.next_batch().await.unwrap().unwrap().remove(0);
    assert_eq!((&delete.key[..], delete.value, delete.previous.len(), delete.revision.next()), (&b"a"[..], None, 0, erased.revision));
    assert_eq!(store.erase("a").await.unwrap().deleted, 0);
    store.put("b", "2").await.unwrap();
    assert_eq!(watcher.next().await.unwrap().unwrap().key, "b");
    let old_changes = async { store.watch(Watch::key("a").starting_at(delete.revision)).await?.next().await.unwrap() };
    assert!(matches!(old_changes.await, Err(ClientError::Compacted { .. })));
}
