//! One function makes the same calls on a member's store, a client's store and a keyspace.

use crate::admin::{create_keyspace, start_sole_member};
use bytes::Bytes;
use concur_client::admin::Goal;
use concur_client::directory::{DirectoryRequest, NewNamespace, Placement, Survival};
use concur_client::kv::{Compare, DeleteRange, KeyValue, KvError, LeaseId, Put, RangeQuery, Revision, Txn};
use concur_client::{ClientError, ErrorCause, KeyValueStore, Keyspace, Level, MemberClients, Options, Store, Watch, WatchCursor, Watcher};
use concur_testkit::TIMEOUT;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;
use tokio_stream::StreamExt;

/// Spawns a check for each kind of store, which also proves that its futures are `Send`. The two stores share one namespace.
macro_rules! check_each_kind {
    ($check:ident) => {{
        let (cluster, admin) = start_sole_member().await;
        create_keyspace(&admin).await;
        let options = Options { timeout: TIMEOUT, ..Options::new([cluster.members()[0].client_addresses()[0].to_string()]) };

        let checks = [
            tokio::spawn($check(cluster.members()[0].store("default").unwrap(), "member/")),
            tokio::spawn($check(Store::open(options.clone()).unwrap(), "client/")),
            tokio::spawn($check(Keyspace::open("players", options).unwrap(), "keyspace/")),
        ];
        for check in checks {
            timeout(TIMEOUT, check).await.unwrap().unwrap();
        }
        cluster.stop().await.unwrap();
    }};
}

fn values(entries: &[KeyValue]) -> Vec<&[u8]> {
    entries.iter().map(|entry| &entry.value[..]).collect()
}

async fn next_keys(watcher: &mut Watcher, count: usize) -> BTreeSet<Bytes> {
    watcher.take(count).map(|change| change.unwrap().key).collect::<Vec<_>>().await.into_iter().collect()
}

async fn put_swap_range_and_watch(store: impl KeyValueStore, prefix: &str) {
    let key = |name: &str| format!("{prefix}{name}");
    for name in ["a", "b", "c", "d"] {
        store.put(key(name), name).await.unwrap();
    }
    let replaced = store.put(key("a"), "book").with_previous().await.unwrap();
    assert_eq!(replaced.prev_kv.unwrap().value, "a");
    let order = store.get(key("a")).await.unwrap().unwrap();
    assert_eq!((&order.value[..], order.mod_revision), (&b"book"[..], replaced.revision));
    assert_eq!(store.get(key("missing")).await.unwrap(), None);

    let listing = store.get_prefix(prefix).await.unwrap();
    assert_eq!(values(&listing), [&b"book"[..], b"b", b"c", b"d"]);
    assert_eq!(listing.level, Level::Strong);
    let last_two = store.range(key("b"), key("z")).descending().limit(2).level(Level::Causal).await.unwrap();
    assert_eq!(values(&last_two.kvs), [b"d", b"c"]);
    assert_eq!((last_two.count, last_two.more, last_two.level), (3, true, Level::Causal));

    let swap = Txn::when([Compare::unchanged(&order), Compare::absent(key("e"))])
        .then([RangeQuery::key(key("b"))])
        .then([Put::new(key("a"), "lamp"), Put::new(key("e"), "vase")]);
    let result = store.txn(swap.clone()).await.unwrap();
    assert!(result.succeeded);
    assert_eq!(values(&result.reads().unwrap()[0].kvs), [b"b"]);
    let repetition = store.txn(swap).await.unwrap();
    assert!(!repetition.succeeded);
    assert_eq!(repetition.reads().unwrap(), []);

    // The watch opens after the swap, and delivers exactly what the listing lacks.
    let mut changes = store.watch(Watch::prefix(prefix).after(&listing)).await.unwrap();
    assert_eq!(next_keys(&mut changes, 2).await, BTreeSet::from([key("a").into(), key("e").into()]));
    assert_eq!(store.delete(key("b")).await.unwrap().deleted, 1);
    let deletion = changes.next().await.unwrap().unwrap();
    assert_eq!((deletion.key, deletion.value), (key("b").into(), None));

    let deleted = store.delete_prefix(prefix).with_previous().await.unwrap();
    assert_eq!(values(&deleted.prev_kvs), [&b"lamp"[..], b"c", b"d", b"vase"]);
    assert_eq!(store.get_prefix(prefix).count_only().await.unwrap().count, 0);
}

#[tokio::test]
async fn one_function_runs_on_a_member_a_store_and_a_keyspace() {
    check_each_kind!(put_swap_range_and_watch);
}

async fn resume_within_a_transaction(store: impl KeyValueStore, prefix: &str) {
    let keys = Vec::from_iter((0..6).map(|number| format!("{prefix}{number}")));
    let mut cursor = store.watch(Watch::prefix(prefix)).await.unwrap().cursor().to_string();
    assert!(store.txn(Txn::default().then(keys.iter().map(|key| Put::new(key, "")))).await.unwrap().succeeded);

    let mut delivered = BTreeSet::new();
    for _ in &keys {
        let mut watcher = store.watch(Watch::prefix(prefix).after(cursor.parse::<WatchCursor>().unwrap())).await.unwrap();
        assert!(delivered.insert(watcher.next().await.unwrap().unwrap().key), "a change is repeated after {cursor}");
        cursor = watcher.cursor().to_string();
    }
    assert_eq!(Vec::from_iter(delivered), keys);

    let shard = cursor.split('=').next().unwrap();
    for foreign_cursor in ["other=5".to_owned(), format!("{shard}=999999"), format!("{shard}=2+00@77")] {
        let result = store.watch(Watch::prefix(prefix).after(foreign_cursor.parse::<WatchCursor>().unwrap())).await;
        assert!(matches!(result, Err(ClientError::Refused(_))), "{foreign_cursor}: {result:?}");
    }
}

#[tokio::test]
async fn cursor_resumes_without_a_gap_or_a_repeat_and_only_in_its_own_history() {
    check_each_kind!(resume_within_a_transaction);
}

async fn expire_a_key(store: impl KeyValueStore, prefix: &str) {
    let key = format!("{prefix}session");
    let mut changes = store.watch(Watch::key(&key).with_previous()).await.unwrap();
    let put = store.put(&key, "ada").ttl(Duration::from_millis(1)).await.unwrap();

    let written = changes.next().await.unwrap().unwrap();
    assert_eq!((written.value, written.revision), (Some("ada".into()), put.revision));
    let expired = changes.next().await.unwrap().unwrap();
    assert_eq!((expired.value, expired.previous), (None, "ada".into()));
}

#[tokio::test]
async fn key_with_a_ttl_expires() {
    check_each_kind!(expire_a_key);
}

async fn swap_a_key_with_a_ttl(store: impl KeyValueStore, prefix: &str) {
    let key = format!("{prefix}counter");
    store.put(&key, "1").ttl(Duration::from_hours(1)).await.unwrap();
    let counter = store.get(&key).await.unwrap().unwrap();
    assert_ne!(counter.lease, LeaseId::NONE);

    let swap = Txn::when([Compare::unchanged(&counter)]).then([Put::new(&key, "2").keep_lease()]);
    assert!(store.txn(swap).await.unwrap().succeeded);
    assert_eq!(store.get(&key).await.unwrap().unwrap().lease, counter.lease);
}

#[tokio::test]
async fn swap_keeps_a_ttl_on_request() {
    check_each_kind!(swap_a_key_with_a_ttl);
}

async fn refuse_mistakes(store: impl KeyValueStore, prefix: &str) {
    let key = format!("{prefix}kept");
    store.put(&key, "value").await.unwrap();

    let refusals = [
        store.delete_prefix("").await.unwrap_err(),
        store.put(&key, "").ttl(Duration::ZERO).await.unwrap_err(),
        store.put(&key, "").ttl(Duration::MAX).await.unwrap_err(),
        store.put(&key, "").ttl(TIMEOUT).lease(LeaseId(7)).await.unwrap_err(),
        store.watch(Watch::key(&key).starting_at(Revision(-1))).await.unwrap_err(),
    ];
    for error in refusals {
        assert!(matches!(error, ClientError::Refused(_)), "{error}");
    }
    assert_eq!(store.watch(Watch::key("")).await.unwrap_err(), KvError::EmptyKey.into());
    assert_eq!(store.delete_range("", "\0").await.unwrap_err(), KvError::EmptyKey.into());
    assert_eq!(store.txn(Txn::default().then([DeleteRange::prefix("")])).await.unwrap_err(), KvError::EmptyKey.into());
    assert_eq!(store.put(&key, "").lease(LeaseId(7)).await.unwrap_err().error_cause(), ErrorCause::LeaseNotFound);
    assert_eq!(store.get(&key).await.unwrap().unwrap().value, "value");
}

#[tokio::test]
async fn mistakes_get_the_same_errors_and_change_nothing() {
    check_each_kind!(refuse_mistakes);
}

#[tokio::test]
async fn watch_follows_a_listing_of_a_past_revision_from_another_kind_of_store() {
    let (cluster, _) = start_sole_member().await;
    let member = &cluster.members()[0];
    let (embedded, client) = (member.store("default").unwrap(), Store::open(member.client_options("default")).unwrap());
    let first = client.put("k", "1").await.unwrap();
    client.put("k", "2").await.unwrap();

    let listing = embedded.get_prefix("k").at_revision(first.revision).await.unwrap();
    assert_eq!(listing, client.get_prefix("k").at_revision(first.revision).await.unwrap());
    let mut changes = client.watch(Watch::key("k").after(&listing)).await.unwrap();
    assert_eq!(changes.next().await.unwrap().unwrap().value.unwrap(), "2");

    let [own_stamp, remote_stamp] = [embedded.get("k"), client.get("k")].map(|read| async { read.stamped().await.unwrap().stamp });
    let (own_stamp, remote_stamp) = (own_stamp.await, remote_stamp.await);
    assert_eq!((own_stamp.name, own_stamp.node, own_stamp.region), (remote_stamp.name, remote_stamp.node, remote_stamp.region));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn merged_writes_count_as_own_writes_in_both_kinds_of_store() {
    let (cluster, _) = start_sole_member().await;
    let member = &cluster.members()[0];
    let open_client = || Store::open(member.client_options("default")).unwrap();
    let writer = open_client();
    writer.put("k", "v").await.unwrap();

    let embedded = member.store("default").unwrap();
    let client = open_client();
    embedded.merge_token(&writer.token()).unwrap();
    client.merge_token(&writer.token()).unwrap();
    assert_eq!(client.token(), embedded.token());

    // A sole member is never behind, so only the token shows what `read-your-writes` would wait for.
    let mut only_reads = concur_client::ReadToken::default();
    only_reads.join(&writer.token()).unwrap();
    assert_ne!(client.token(), only_reads);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn change_tells_a_compacted_previous_value_from_a_missing_one() {
    let (cluster, _) = start_sole_member().await;
    let member = &cluster.members()[0];
    let embedded = member.store("default").unwrap();
    let client = Store::open(member.client_options("default")).unwrap();
    client.put("a", "old").await.unwrap();
    let revision = client.txn(Txn::default().then([Put::new("a", "new"), Put::new("b", "new")])).await.unwrap().revision;
    client.execute(concur_client::kv::Command::Compact { revision }).await.unwrap();

    let plain_watch = Watch::prefix("").starting_at(revision);
    for (watch, is_reported) in [(plain_watch.clone().with_previous(), true), (plain_watch, false)] {
        for watcher in [embedded.watch(watch.clone()).await, client.watch(watch).await] {
            let mut changes = watcher.unwrap();
            let replaced = changes.next().await.unwrap().unwrap();
            let created = changes.next().await.unwrap().unwrap();
            assert_eq!(replaced.is_previous_compacted, is_reported);
            assert!(!created.is_previous_compacted);
        }
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cursor_is_refused_by_a_later_namespace_of_the_same_name() {
    let (cluster, admin) = start_sole_member().await;
    let member = &cluster.members()[0];
    let mut earlier_listing = None;
    for put_count in [3, 8] {
        let mut namespace = NewNamespace::new("orders");
        namespace.placement = Placement::Planned { replicas: 1, survive: Survival::Node };
        let view = admin.send(DirectoryRequest::create_namespace(namespace)).await.unwrap();
        let view = admin.wait_for(Goal::NamespaceStarted("orders"), view, Some(TIMEOUT)).await.unwrap();
        let id = view.namespace("orders").unwrap().id;

        let client = Store::open(Options { timeout: TIMEOUT, ..member.client_options("orders") }).unwrap();
        for number in 0..put_count {
            client.put(number.to_string(), "").await.unwrap();
        }
        if let Some(listing) = earlier_listing.replace(client.get_prefix("").await.unwrap()) {
            let watch = Watch::prefix("").after(&listing);
            for result in [client.watch(watch.clone()).await, member.store("orders").unwrap().watch(watch).await] {
                assert_eq!(result.unwrap_err().error_cause(), ErrorCause::HistoryMismatch);
            }
            break;
        }

        let view = admin.send(DirectoryRequest::remove_namespace("orders", false)).await.unwrap();
        admin.wait_for(Goal::NamespaceErased { name: "orders", id, force: false }, view, Some(TIMEOUT)).await.unwrap();
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn keyspaces_cursor_continues_in_a_shard_that_is_opened_by_its_name() {
    let (cluster, admin) = start_sole_member().await;
    create_keyspace(&admin).await;
    let member = &cluster.members()[0];
    let options = Options { timeout: TIMEOUT, ..Options::new([member.client_addresses()[0].to_string()]) };
    let keyspace = Keyspace::open("players", options.clone()).unwrap();
    let watch = Watch::key("k").after(keyspace.range("k", "").await.unwrap());
    keyspace.put("k", "v").await.unwrap();

    let shard = keyspace.get("k").stamped().await.unwrap().stamp.namespace;
    let (embedded, client) = (member.store(&shard).unwrap(), Store::open(Options { namespace: shard, ..options }).unwrap());
    for watcher in [embedded.watch(watch.clone()).await, client.watch(watch).await] {
        assert_eq!(watcher.unwrap().next().await.unwrap().unwrap().key, "k");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cursor_of_a_watch_from_a_future_revision_starts_there() {
    let (cluster, _) = start_sole_member().await;
    let member = &cluster.members()[0];
    let (embedded, client) = (member.store("default").unwrap(), Store::open(member.client_options("default")).unwrap());

    let watch = Watch::key("k").starting_at(Revision(5000));
    for watcher in [embedded.watch(watch.clone()).await, client.watch(watch).await] {
        assert_eq!(watcher.unwrap().cursor().start_revision("default"), Some(Revision(5000)));
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn members_store_and_watch_fail_for_good_once_it_has_stopped() {
    let (cluster, _) = start_sole_member().await;
    let store = cluster.members()[0].store("default").unwrap();
    let mut changes = store.watch(Watch::prefix("")).await.unwrap();
    cluster.stop().await.unwrap();

    for error in [store.get("k").await.unwrap_err(), changes.next().await.unwrap().unwrap_err()] {
        assert!(matches!(error, ClientError::Refused(_)), "{error}");
        assert_ne!(error.error_cause(), ErrorCause::Unavailable, "a leader's loop would campaign again");
    }
    assert_eq!(changes.next().await, None);
}

#[tokio::test]
async fn members_store_reads_a_protected_namespace_but_cannot_write() {
    let (cluster, channels) = crate::auth::start_cluster(concur::System::default()).await;
    let store = cluster.members()[0].store("default").unwrap();
    store.put("k", "v").await.unwrap();
    crate::auth::enable_auth(&channels).await;

    assert_eq!(store.get("k").await.unwrap().unwrap().value, "v");
    assert!(store.put("k", "").await.unwrap_err().is_unauthenticated());
    assert!(store.put("k", "").ttl(TIMEOUT).await.unwrap_err().is_unauthenticated());
    cluster.stop().await.unwrap();
}
