//! Prefix caches against an in-process cluster, through a proxy that the tests cut and redirect.

use crate::started::wait_until_started;
use concur::{Cluster, Namespace, Optimistic, Order, System};
use concur_client::kv::{Command, Op, Put, Txn};
use concur_client::{Cache, CacheOptions, ClientError, Level, Options, Store, Watch};
use concur_testkit::TIMEOUT;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const STRICT_OPTIONS: CacheOptions = CacheOptions { staleness_max: Duration::from_millis(400), degrade: false, bytes_max: 1 << 20 };
const LENIENT_OPTIONS: CacheOptions = CacheOptions { degrade: true, ..STRICT_OPTIONS };

async fn start_cluster(system: System) -> (Cluster, Store) {
    let cluster = System { quorum_size: 3, ..system }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let store = Store::open(options(address(&cluster, 0))).unwrap();
    (cluster, store)
}

fn address(cluster: &Cluster, member: usize) -> SocketAddr {
    cluster.members()[member].client_addresses()[0]
}

fn options(address: SocketAddr) -> Options {
    Options { timeout: TIMEOUT, ..Options::new([address.to_string()]) }
}

/// A client behind a proxy, and the proxy's target. Each change of the target breaks the open connections.
async fn client_via_proxy(to: SocketAddr) -> (Store, watch::Sender<Option<SocketAddr>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let store = Store::open(options(listener.local_addr().unwrap())).unwrap();
    let (proxy, target) = watch::channel(Some(to));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut target = target.clone();
            let Some(to) = *target.borrow_and_update() else { continue };
            let Ok(mut member) = TcpStream::connect(to).await else { continue };
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = target.changed() => {}
                    _ = tokio::io::copy_bidirectional(&mut client, &mut member) => {}
                }
            });
        }
    });
    (store, proxy)
}

async fn wait_until(condition: impl Fn() -> bool) {
    let (started_at, mut ticks) = (Instant::now(), tokio::time::interval(Duration::from_millis(5)));
    while !condition() {
        assert!(started_at.elapsed() < TIMEOUT, "timed out waiting for the condition");
        ticks.tick().await;
    }
}

fn cached_keys(cache: &Cache) -> Vec<bytes::Bytes> {
    cache.entries().unwrap().value.into_keys().collect()
}

fn put_txn(keys: std::ops::Range<usize>, value: usize) -> Txn {
    let put = |key| Op::Put(Put { key: format!("p/{key}").into(), value: value.to_string().into(), ..Put::default() });
    Txn { success: keys.map(put).collect(), ..Txn::default() }
}

#[tokio::test]
async fn cache_loads_all_pages_and_follows_its_prefix() {
    let (cluster, store) = start_cluster(System::default()).await;
    for txn_index in 0..11 {
        assert!(store.txn(put_txn(txn_index * 100..(txn_index + 1) * 100, 0)).await.unwrap().succeeded);
    }
    let cache = store.cache("p/", LENIENT_OPTIONS).await.unwrap();
    assert_eq!(cached_keys(&cache).len(), 1100);
    store.delete("p/7").await.unwrap();
    store.put("p/8", "changed").await.unwrap();
    cache.wait_for(store.put("p0", "outside").await.unwrap().revision).await.unwrap();
    assert_eq!((cache.get("p/7").unwrap().value, cache.get("p/8").unwrap().value), (None, Some("changed".into())));
    assert_eq!(cached_keys(&cache).len(), 1099);
    assert!(matches!(cache.get("p0"), Err(ClientError::Refused(_))));
    assert_eq!(cached_keys(&store.cache("", LENIENT_OPTIONS).await.unwrap()).len(), 1100);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_is_bounded_and_monotonic_across_members() {
    let (cluster, writer) = start_cluster(System::default()).await;
    let (reader, proxy) = client_via_proxy(address(&cluster, 1)).await;
    let cache = reader.cache("p/", LENIENT_OPTIONS).await.unwrap();
    let (mut acknowledged_writes, mut last_revision) = (Vec::new(), cache.entries().unwrap().revision);
    for round in 0..90 {
        let write_revision = writer.txn(put_txn(0..2, round)).await.unwrap().revision;
        acknowledged_writes.push((write_revision, Instant::now()));
        if round % 10 == 9 {
            cache.wait_for(write_revision).await.unwrap();
            proxy.send_replace(Some(address(&cluster, round % 3)));
        }
        let (read_at, cached_entries) = (Instant::now(), cache.entries().unwrap());
        assert!(cached_entries.revision >= last_revision);
        last_revision = cached_entries.revision;
        let value = acknowledged_writes.iter().position(|(revision, _)| *revision == last_revision).map(|round| round.to_string());
        assert_eq!(cached_entries.value.into_values().collect::<Vec<_>>(), value.map_or(Vec::new(), |value| vec![value; 2]));
        if let Level::Bounded(age) = cached_entries.level {
            assert!(
                acknowledged_writes
                    .iter()
                    .all(|(revision, acknowledged_at)| *revision <= last_revision || read_at - *acknowledged_at <= age)
            );
        }
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_reloads_after_a_compaction() {
    let (cluster, writer) = start_cluster(System::default()).await;
    let (reader, proxy) = client_via_proxy(address(&cluster, 0)).await;
    writer.put("p/old", "1").await.unwrap();
    let cache = reader.cache("p/", LENIENT_OPTIONS).await.unwrap();
    proxy.send_replace(None);
    wait_until(|| cache.entries().unwrap().level == Level::Monotonic).await;
    writer.delete("p/old").await.unwrap();
    let revision = writer.put("p/new", "2").await.unwrap().revision;
    writer.execute(Command::Compact { revision }).await.unwrap();
    assert_eq!(cached_keys(&cache), ["p/old"]);
    proxy.send_replace(Some(address(&cluster, 0)));
    wait_until(|| matches!(cache.entries().unwrap().level, Level::Bounded(_))).await;
    assert_eq!(cached_keys(&cache), ["p/new"]);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_without_a_quorum_fails_or_degrades() {
    let (cluster, store) = start_cluster(System::default()).await;
    store.put("p/k", "v").await.unwrap();
    let (strict_cache, lenient_cache) =
        (store.cache("p/", STRICT_OPTIONS).await.unwrap(), store.cache("p/", LENIENT_OPTIONS).await.unwrap());
    let opened_at = Instant::now();
    wait_until(|| opened_at.elapsed() > STRICT_OPTIONS.staleness_max * 2 && strict_cache.get("p/k").is_ok()).await;
    cluster.members()[1..].iter().for_each(concur::RunningMember::request_stop);
    wait_until(|| matches!(strict_cache.get("p/k"), Err(ClientError::NotDone(_)))).await;
    wait_until(|| lenient_cache.get("p/k").unwrap().level == Level::Monotonic).await;
    assert_eq!(lenient_cache.get("p/k").unwrap().value, Some("v".into()));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_and_watch_reject_another_history() {
    let (cluster, _) = start_cluster(System::default()).await;
    let (other_cluster, other_store) = start_cluster(System { cluster_token: "other".into(), ..System::default() }).await;
    other_store.put("p/strange", "v").await.unwrap();
    let (reader, proxy) = client_via_proxy(address(&cluster, 0)).await;
    let cache = reader.cache("p/", LENIENT_OPTIONS).await.unwrap();
    let mut watcher = reader.watch(Watch::key("p/strange")).await.unwrap();
    proxy.send_replace(Some(address(&other_cluster, 0)));
    assert!(matches!(watcher.next().await.unwrap(), Err(ClientError::Refused(message)) if message.to_string().contains("another history")));
    wait_until(|| cache.entries().inspect(|cached_entries| assert!(cached_entries.value.is_empty())).is_err()).await;
    assert!(matches!(cache.entries(), Err(ClientError::Refused(message)) if message.to_string().contains("another history")));
}

#[tokio::test]
async fn cache_rejects_oversized_prefixes_and_per_key_namespaces() {
    let orders = Namespace { order: Order::PerKey, decision_making: Some(Optimistic::EPaxos.into()), ..Namespace::new("orders") };
    let (cluster, store) = start_cluster(System { namespaces: vec![orders], ..System::default() }).await;
    let small_options = CacheOptions { bytes_max: 200, ..LENIENT_OPTIONS };
    let cache = store.cache("p/", small_options.clone()).await.unwrap();
    for _ in 0..3 {
        cache.wait_for(store.put("p/1", "v").await.unwrap().revision).await.unwrap();
    }
    store.put("p/2", "v").await.unwrap();
    wait_until(|| matches!(cache.get("p/1"), Err(ClientError::Options(_)))).await;
    assert!(matches!(store.cache("p/", small_options).await, Err(ClientError::Options(_))));
    let orders = Store::open(Options { namespace: "orders".into(), ..options(address(&cluster, 0)) }).unwrap();
    assert!(matches!(orders.cache("p/", STRICT_OPTIONS).await, Err(ClientError::Refused(_))));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_of_a_shard_needs_a_prefix_within_that_shard() {
    let (cluster, admin) = crate::admin::start_sole_member().await;
    admin.send(concur_client::directory::DirectoryRequest::bootstrap()).await.unwrap();
    crate::admin::create_keyspace(&admin).await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    let options = Options { timeout: TIMEOUT, ..Options::new([endpoint]) };
    let shard = concur_client::Keyspace::open("players", options).unwrap().shard("{x}/").await.unwrap();

    shard.put("{x}/name", "Ada").await.unwrap();
    let cache = shard.cache("{x}/", LENIENT_OPTIONS).await.unwrap();
    assert_eq!(cache.get("{x}/name").unwrap().value.unwrap(), "Ada");
    for prefix in ["", "{x", "eu/"] {
        let error = shard.cache(prefix, LENIENT_OPTIONS).await.unwrap_err();
        assert!(error.to_string().contains("other shards"), "{prefix}: {error}");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn slow_load_does_not_count_towards_the_age() {
    const OUTAGE: Duration = Duration::from_millis(200);
    let (cluster, _) = start_cluster(System::default()).await;
    let (store, proxy) = client_via_proxy(address(&cluster, 0)).await;
    let target = proxy.send_replace(None);

    let started_at = Instant::now();
    let end_outage = async {
        tokio::time::sleep(OUTAGE).await;
        proxy.send_replace(target);
    };
    let (cache, ()) = tokio::join!(store.cache("p/", LENIENT_OPTIONS), end_outage);
    // A busy machine may let even a confirmed cache exceed its bound.
    if let Level::Bounded(age) = cache.unwrap().entries().unwrap().level {
        assert!(age + OUTAGE / 2 < started_at.elapsed(), "the age {age:?} includes the load");
    }
    cluster.stop().await.unwrap();
}
