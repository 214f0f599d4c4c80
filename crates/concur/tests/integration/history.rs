//! The setting `history` of an embedded cluster, from the `System` to the stores' compactions.

use crate::started::wait_until_started;
use concur::directory::{DirectoryRequest, NamespaceUpdate, NewNamespace};
use concur::kv::{Command, Op, Put, Revision, Txn};
use concur::{Footprint, Kv, Level, Namespace, Network, PeerManagement, RunningMember, System};
use concur_testkit::{POLL_INTERVAL, TIMEOUT};
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;

/// Waits until a member's copy of a store satisfies a condition.
async fn wait_for_store(member: &RunningMember, namespace: &str, condition: impl Fn(&Kv) -> bool + Clone + Send + 'static) {
    let holds = async || {
        let handle = member.handle(namespace)?;
        let (holds, _) = handle.read_with(Level::Eventual, Footprint::Everything, TIMEOUT, condition.clone()).await.ok()?;
        Some(holds)
    };
    let poll = async {
        while holds().await != Some(true) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.expect("the condition holds in time");
}

fn has_period(period_ms: Option<u64>) -> impl Fn(&Kv) -> bool + Clone + Send + 'static {
    move |kv| kv.timeline_status().is_some_and(|timeline| timeline.period_ms == period_ms)
}

#[tokio::test]
async fn setting_reaches_configured_and_later_stores_and_compacts_them() {
    let system = System {
        network: Network::InProcess,
        peer_management: PeerManagement::Dynamic,
        history: Some(Duration::from_hours(26)),
        namespaces: vec![Namespace { history: Some(Duration::from_secs(1)), ..Namespace::new("brief") }],
        ..System::default()
    };
    let cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let member = &cluster.members()[2];
    for value in ["old", "new"] {
        member.store("brief").unwrap().put("key", value).await.unwrap();
    }
    wait_for_store(member, "default", has_period(Some(26 * HOUR_MS))).await;

    member.directory().send(DirectoryRequest::create_namespace(NewNamespace::new("later"))).await.unwrap();
    wait_for_store(member, "later", has_period(Some(26 * HOUR_MS))).await;
    let mut update = NamespaceUpdate::default();
    update.settings.history_ms = Some(48 * HOUR_MS);
    member.directory().send(DirectoryRequest::update_namespace("default", update)).await.unwrap();
    wait_for_store(member, "default", has_period(Some(48 * HOUR_MS))).await;

    wait_for_store(member, "brief", |kv| kv.history_start() == Revision(3)).await;
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn continued_compaction_stops_short_of_the_erased_revision() {
    let cluster = System { network: Network::InProcess, quorum_size: 1, ..System::default() }.concur().await.unwrap();
    let member = &cluster.members()[0];
    let store = member.store("default").unwrap();
    wait_for_store(member, "default", has_period(None)).await;

    // One command cannot remove that many versions, so the leader must continue the compaction.
    let put = |index: u32| Op::Put(Put { key: index.to_string().into(), ..Put::default() });
    for _ in 0..50 {
        store.execute(Command::Txn(Txn { success: (0..100).map(put).collect(), ..Txn::default() })).await.unwrap();
    }
    let compacted = Revision(51);
    for key in ["other", "other", "secret"] {
        store.put(key, "value").await.unwrap();
    }
    store.execute(Command::Erase { key: "secret".into(), range_end: Default::default() }).await.unwrap();
    store.execute(Command::Compact { revision: compacted }).await.unwrap();

    wait_for_store(member, "default", |kv| !kv.is_compacting()).await;
    let read = |kv: &Kv| (kv.history_start(), kv.compacted());
    let handle = member.handle("default").unwrap();
    let ((history_start, erased), _) = handle.read_with(Level::Strong, Footprint::Everything, TIMEOUT, read).await.unwrap();
    assert!(erased > compacted);
    assert_eq!(history_start, compacted, "the other key's history remains");
    cluster.stop().await.unwrap();
}
