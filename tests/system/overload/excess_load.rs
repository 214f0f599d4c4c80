//! Clients offer more writes than a cluster can commit.

use super::*;
use crate::cluster;
use concur_testkit::http;
use tonic::Code;

/// More than half a batch of [`start_slow_cluster`].
const VALUE_BYTES: usize = 3000;

/// Starts a cluster that commits about eight writes per second on any machine, one per round trip. Also returns a channel to a follower.
async fn start_slow_cluster(label: &str) -> (Cluster, Channel) {
    let mut cluster = cluster(label, MEMBER_COUNT).with_config("[limits]\nbatch_bytes_max = \"4 KiB\"\nbatches_in_flight_max = 1\n");
    for i in 0..MEMBER_COUNT {
        let distances: Vec<String> = (0..MEMBER_COUNT).filter(|&peer| peer != i).map(|peer| format!("n{peer}=60ms")).collect();
        cluster.set_env(i, "CONCUR_DISTANCE", distances.join(","));
    }
    let cluster = start(cluster).await;
    let leader = cluster.retry(async || find_leader(&cluster).await.ok_or("no leader")).await;
    let follower = channel(&cluster, (leader + 1) % MEMBER_COUNT);
    (cluster, follower)
}

#[tokio::test]
#[ignore = "asserts deadlines; `cargo xtask full overload` runs it"]
async fn lease_that_is_renewed_at_a_flooded_follower_survives() {
    const TTL_S: i64 = 5;
    let (cluster, follower) = start_slow_cluster("overload-lease").await;
    let mut leases = pb::lease_client::LeaseClient::new(follower.clone());
    let id = cluster.retry(async || leases.lease_grant(pb::LeaseGrantRequest { ttl: TTL_S, id: 0 }).await).await.into_inner().id;
    let _writers = spawn_writers(&[follower], 80, VALUE_BYTES, 7 * SECOND);

    let ticks = tokio_stream::wrappers::IntervalStream::new(tokio::time::interval(SECOND));
    let renewals = tokio_stream::StreamExt::map(ticks, move |_| pb::LeaseKeepAliveRequest { id });
    let mut replies = leases.lease_keep_alive(renewals).await.unwrap().into_inner();
    for renewal in 0..3 * TTL_S {
        let reply = tokio::time::timeout(SECOND * TTL_S as u32, replies.message()).await;
        let ttl = reply.expect("a renewal gets its reply within the TTL").unwrap().expect("the stream stays open").ttl;
        assert!(ttl > 0, "the lease expired after {renewal} renewals\n{}", cluster.log_tails());
    }
}

#[tokio::test]
#[ignore = "asserts deadlines; `cargo xtask full overload` runs it"]
async fn five_times_the_capacity_leaves_half_of_the_goodput() {
    let (_cluster, follower) = start_slow_cluster("overload-goodput").await;
    let (started_at, mut success_count) = (Instant::now(), 0);
    while started_at.elapsed() < 4 * SECOND {
        let puts: JoinSet<_> = (0..4).map(|_| put(follower.clone(), VALUE_BYTES, 5 * SECOND)).collect();
        success_count += puts.join_all().await.iter().flatten().count();
    }
    let capacity = success_count as f64 / started_at.elapsed().as_secs_f64();
    assert!(capacity > 2.0, "the cluster commits only {capacity:.1} writes per second without overload");

    // The first seconds fill the queue, and are not counted.
    let (window, started_at) = (3 * SECOND..12 * SECOND, Instant::now());
    let (mut ticks, mut puts) = (tokio::time::interval(SECOND.div_f64(5.0 * capacity)), JoinSet::new());
    while started_at.elapsed() < window.end {
        ticks.tick().await;
        let put = put(follower.clone(), VALUE_BYTES, SECOND);
        puts.spawn(async move { put.await.map(|()| started_at.elapsed()) });
    }
    let success_count = puts.join_all().await.into_iter().flatten().filter(|time| window.contains(time)).count();
    let goodput = success_count as f64 / (window.end - window.start).as_secs_f64();
    println!("goodput {goodput:.1}/s at five times the capacity of {capacity:.1}/s");
    assert!(goodput >= capacity / 2.0, "the goodput of {goodput:.1}/s is less than half of the capacity of {capacity:.1}/s");
}

#[tokio::test]
#[ignore = "needs root for network namespaces; `cargo xtask full overload` runs it"]
async fn members_serve_again_after_a_burst_that_saturates_their_links() {
    let mut cluster = start(cluster("overload-burst", MEMBER_COUNT).with_network()).await;
    (0..MEMBER_COUNT).for_each(|i| limit_link(&mut cluster, i, 20));
    // The leader's link carries two copies of the burst in 15 s, which outlasts its clients.
    let burst_at = Instant::now();
    let burst: JoinSet<_> = (0..18).map(|index| put(channel(&cluster, index % MEMBER_COUNT), 1_000_000, 7 * SECOND)).collect();
    burst.join_all().await;
    let all_accept_writes = async || {
        let puts: JoinSet<_> = (0..MEMBER_COUNT).map(|i| put(channel(&cluster, i), 1, SECOND)).collect();
        puts.join_all().await.iter().all(Result::is_ok)
    };
    expect_within(&cluster, burst_at, 40 * SECOND, "every member accepts writes after a burst of 18 MB", all_accept_writes).await;
}

#[tokio::test]
#[ignore = "needs strace; `cargo xtask full overload` runs it"]
async fn slow_engine_is_reported_as_overload_and_not_as_a_full_disk() {
    let mut cluster = start(cluster("overload-engine", 1)).await;
    let _tracer = delay_syncs(&mut cluster, 0, Some("state.redb"), 120 * SECOND);
    let member = channel(&cluster, 0);
    // 300 writes are three times the changes that may wait for the engine.
    for _ in 0..300 {
        if let Err(status) = put(member.clone(), 1_400_000, 15 * SECOND).await {
            assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, "etcdserver: too many requests"));
            let is_unhealthy = async || http::get(cluster.client_address(0), "/health").contains(r#""health":"false""#);
            return expect_within(&cluster, Instant::now(), 10 * SECOND, "/health fails while the engine is stuck", is_unhealthy).await;
        }
    }
    panic!("no write was rejected\n{}", cluster.log_tails());
}
