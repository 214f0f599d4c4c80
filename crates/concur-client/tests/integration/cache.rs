//! Prefix caches against an in-process cluster, through a proxy that the tests cut and redirect.

use concur::{Cluster, Kv, Namespace, Optimistic, Order, System};
use concur_client::kv::{Command, Op, Put, Txn};
use concur_client::{Cache, CacheOptions, ClientError, Freshness, Options, Store};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const STRICT: CacheOptions = CacheOptions { staleness_max: Duration::from_millis(400), degrade: false, bytes_max: 1 << 20 };
const LENIENT: CacheOptions = CacheOptions { degrade: true, ..STRICT };

async fn start(system: System) -> (Cluster<Kv>, Store) {
    let cluster = System { quorum_size: 3, ..system }.concur().await.unwrap();
    cluster.ready().await.unwrap();
    let store = Store::open(options(address(&cluster, 0))).unwrap();
    (cluster, store)
}

fn address(cluster: &Cluster<Kv>, member: usize) -> SocketAddr {
    cluster.members()[member].client_addresses()[0]
}

fn options(address: SocketAddr) -> Options {
    Options { timeout: Duration::from_secs(30), ..Options::new([address.to_string()]) }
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
    let (began, mut ticks) = (Instant::now(), tokio::time::interval(Duration::from_millis(5)));
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(30), "timed out waiting for the condition");
        ticks.tick().await;
    }
}

fn keys(cache: &Cache) -> Vec<bytes::Bytes> {
    cache.entries().unwrap().value.into_keys().collect()
}

fn puts(keys: std::ops::Range<usize>, value: usize) -> Txn {
    let put = |key| Op::Put(Put { key: format!("p/{key}").into(), value: value.to_string().into(), ..Put::default() });
    Txn { success: keys.map(put).collect(), ..Txn::default() }
}

#[tokio::test]
async fn cache_loads_all_pages_and_follows_its_prefix() {
    let (cluster, store) = start(System::default()).await;
    for hundred in 0..11 {
        store.txn(puts(hundred * 100..(hundred + 1) * 100, 0)).await.unwrap();
    }
    let cache = store.cache("p/", LENIENT).await.unwrap();
    assert_eq!(keys(&cache).len(), 1100);
    store.delete("p/7").await.unwrap();
    store.put("p/8", "changed").await.unwrap();
    cache.wait_for(store.put("p0", "outside").await.unwrap().value.revision).await.unwrap();
    assert_eq!((cache.get("p/7").unwrap().value, cache.get("p/8").unwrap().value), (None, Some("changed".into())));
    assert_eq!(keys(&cache).len(), 1099);
    assert!(matches!(cache.get("p0"), Err(ClientError::Refused(_))));
    assert_eq!(keys(&store.cache("", LENIENT).await.unwrap()).len(), 1100);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_is_bounded_and_monotonic_across_members() {
    let (cluster, writer) = start(System::default()).await;
    let (reader, proxy) = client_via_proxy(address(&cluster, 1)).await;
    let cache = reader.cache("p/", LENIENT).await.unwrap();
    let (mut acknowledged, mut last) = (Vec::new(), cache.entries().unwrap().revision);
    for round in 0..90 {
        let written = writer.txn(puts(0..2, round)).await.unwrap().value.revision;
        acknowledged.push((written, Instant::now()));
        if round % 10 == 9 {
            cache.wait_for(written).await.unwrap();
            proxy.send_replace(Some(address(&cluster, round % 3)));
        }
        let (read_at, seen) = (Instant::now(), cache.entries().unwrap());
        assert!(seen.revision >= last);
        last = seen.revision;
        let value = acknowledged.iter().position(|(revision, _)| *revision == last).map(|round| round.to_string());
        assert_eq!(seen.value.into_values().collect::<Vec<_>>(), value.map_or(Vec::new(), |value| vec![value; 2]));
        if let Freshness::Bounded(age) = seen.level {
            assert!(acknowledged.iter().all(|(revision, at)| *revision <= last || read_at - *at <= age));
        }
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_reloads_after_a_compaction() {
    let (cluster, writer) = start(System::default()).await;
    let (reader, proxy) = client_via_proxy(address(&cluster, 0)).await;
    writer.put("p/old", "1").await.unwrap();
    let cache = reader.cache("p/", LENIENT).await.unwrap();
    proxy.send_replace(None);
    wait_until(|| cache.entries().unwrap().level == Freshness::Monotonic).await;
    writer.delete("p/old").await.unwrap();
    let revision = writer.put("p/new", "2").await.unwrap().value.revision;
    writer.execute(Command::Compact { revision }).await.unwrap();
    assert_eq!(keys(&cache), ["p/old"]);
    proxy.send_replace(Some(address(&cluster, 0)));
    wait_until(|| matches!(cache.entries().unwrap().level, Freshness::Bounded(_))).await;
    assert_eq!(keys(&cache), ["p/new"]);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_without_a_quorum_fails_or_degrades() {
    let (cluster, store) = start(System::default()).await;
    store.put("p/k", "v").await.unwrap();
    let (strict, lenient) = (store.cache("p/", STRICT).await.unwrap(), store.cache("p/", LENIENT).await.unwrap());
    let opened = Instant::now();
    wait_until(|| opened.elapsed() > STRICT.staleness_max * 2 && strict.get("p/k").is_ok()).await;
    cluster.members()[1..].iter().for_each(concur::RunningMember::request_stop);
    wait_until(|| matches!(strict.get("p/k"), Err(ClientError::NotDone(_)))).await;
    wait_until(|| lenient.get("p/k").unwrap().level == Freshness::Monotonic).await;
    assert_eq!(lenient.get("p/k").unwrap().value, Some("v".into()));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cache_rejects_another_history() {
    let (cluster, _) = start(System::default()).await;
    let (other, other_store) = start(System { cluster_token: "other".into(), ..System::default() }).await;
    other_store.put("p/strange", "v").await.unwrap();
    let (reader, proxy) = client_via_proxy(address(&cluster, 0)).await;
    let cache = reader.cache("p/", LENIENT).await.unwrap();
    proxy.send_replace(Some(address(&other, 0)));
    wait_until(|| cache.entries().inspect(|seen| assert!(seen.value.is_empty())).is_err()).await;
    assert!(matches!(cache.entries(), Err(ClientError::Refused(message)) if message.contains("another history")));
}

#[tokio::test]
async fn cache_rejects_oversized_prefixes_and_per_key_namespaces() {
    let orders = Namespace { order: Order::PerKey, decision_making: Some(Optimistic::EPaxos.into()), ..Namespace::new("orders") };
    let (cluster, store) = start(System { namespaces: vec![orders], ..System::default() }).await;
    let small = CacheOptions { bytes_max: 200, ..LENIENT };
    let cache = store.cache("p/", small.clone()).await.unwrap();
    for _ in 0..3 {
        cache.wait_for(store.put("p/1", "v").await.unwrap().value.revision).await.unwrap();
    }
    store.put("p/2", "v").await.unwrap();
    wait_until(|| matches!(cache.get("p/1"), Err(ClientError::Options(_)))).await;
    assert!(matches!(store.cache("p/", small).await, Err(ClientError::Options(_))));
    let orders = Store::open(Options { namespace: "orders".into(), ..options(address(&cluster, 0)) }).unwrap();
    assert!(matches!(orders.cache("p/", STRICT).await, Err(ClientError::Refused(_))));
    cluster.stop().await.unwrap();
}
