//! A member is alive, but has a slow disk, a slow link or no link to one peer.

use super::*;
use crate::{cluster, test_each_strategy};
use concur_testkit::http;

/// The time that a cluster has to work around a gray failure.
const REACTION_TIME_MAX: Duration = Duration::from_secs(30);
const SLOW_SYNC: Duration = Duration::from_millis(200);

async fn wait_for_leader(cluster: &Cluster) -> usize {
    cluster.retry(async || find_leader(cluster).await.ok_or("no leader")).await
}

fn all_channels(cluster: &Cluster) -> Vec<Channel> {
    (0..cluster.size()).map(|i| channel(cluster, i)).collect()
}

/// Returns the median latency of a few writes. A failed write counts as infinitely slow.
async fn median_latency(channel: &Channel) -> Duration {
    let mut latencies = Vec::new();
    for _ in 0..5 {
        let started_at = Instant::now();
        latencies.push(put(channel.clone(), 1, 2 * SECOND).await.map_or(Duration::MAX, |()| started_at.elapsed()));
    }
    latencies.sort();
    latencies[latencies.len() / 2]
}

async fn expect_new_leader(cluster: &Cluster, old_leader: usize, failed_at: Instant, claim: &str) {
    let has_new_leader = async || find_leader(cluster).await.is_some_and(|leader| leader != old_leader);
    expect_within(cluster, failed_at, REACTION_TIME_MAX, claim, has_new_leader).await;
}

#[tokio::test]
#[ignore = "needs strace; `cargo xtask full overload` runs it"]
async fn leader_with_a_stalled_disk_is_replaced_and_names_the_disk() {
    let mut cluster = start(cluster("gray-stall", MEMBER_COUNT).with_args(&["--strategy", "raft"])).await;
    let (leader, channels) = (wait_for_leader(&cluster).await, all_channels(&cluster));
    let _writers = spawn_writers(&channels, MEMBER_COUNT, 256, SECOND);
    let (tracer, failed_at) = (delay_syncs(&mut cluster, leader, None, 120 * SECOND), Instant::now());
    let get = |path| http::get(cluster.client_address(leader), path);
    expect_within(&cluster, failed_at, REACTION_TIME_MAX, "/health names the disk", async || {
        get("/health").contains("the disk has stalled")
    })
    .await;
    assert_eq!(get("/livez").split(' ').nth(1), Some("200"));
    assert_eq!(put(channels[leader].clone(), 1, 5 * SECOND).await.unwrap_err().code(), tonic::Code::ResourceExhausted);
    expect_new_leader(&cluster, leader, failed_at, "a leader with a stalled disk is replaced").await;
    drop(tracer);
    let accepts_writes = async || put(channels[leader].clone(), 1, SECOND).await.is_ok();
    expect_within(&cluster, Instant::now(), REACTION_TIME_MAX, "the member serves again", accepts_writes).await;
}

#[tokio::test]
#[ignore = "needs strace; `cargo xtask full overload` runs it"]
async fn leader_survives_new_segments_when_all_disks_are_slow() {
    let mut cluster = start(cluster("gray-segments", MEMBER_COUNT).with_args(&["--strategy", "raft"])).await;
    let leader = wait_for_leader(&cluster).await;
    let _tracers: Vec<_> = (0..MEMBER_COUNT).map(|i| delay_syncs(&mut cluster, i, None, SLOW_SYNC * 3 / 4)).collect();
    let status =
        async || pb::maintenance_client::MaintenanceClient::new(channel(&cluster, leader)).status(pb::StatusRequest::default()).await;
    let term = status().await.unwrap().get_ref().raft_term;
    // These writes fill three segments. Starting one takes several syncs, which together outlast the election timeout.
    for _ in 0..30 {
        put(channel(&cluster, leader), 100_000, 30 * SECOND).await.unwrap();
    }
    assert_eq!(status().await.unwrap().get_ref().raft_term, term, "an election took place\n{}", cluster.log_tails());
}

#[tokio::test]
#[ignore = "needs strace; `cargo xtask full overload` runs it"]
async fn leader_with_a_slow_disk_transfers_its_leadership() {
    let mut cluster = start(cluster("gray-disk", MEMBER_COUNT).with_args(&["--strategy", "raft"])).await;
    let (leader, channels) = (wait_for_leader(&cluster).await, all_channels(&cluster));
    let follower = &channels[(leader + 1) % MEMBER_COUNT];
    let _writers = spawn_writers(&channels, MEMBER_COUNT, 256, 5 * SECOND);
    // The margin absorbs noise, and is far below one slow sync.
    let latency_max = 2 * median_latency(follower).await + SLOW_SYNC / 8;

    let (_tracer, failed_at) = (delay_syncs(&mut cluster, leader, None, SLOW_SYNC), Instant::now());
    expect_new_leader(&cluster, leader, failed_at, "a leader with 200 ms syncs is replaced").await;
    let claim = format!("writes at a healthy member take at most {latency_max:.0?}");
    expect_within(&cluster, failed_at, REACTION_TIME_MAX, &claim, async || median_latency(follower).await <= latency_max).await;
    println!("writes at the member with the slow disk take {:.0?}", median_latency(&channels[leader]).await);
    assert_ne!(wait_for_leader(&cluster).await, leader, "the slow member leads again");
}

#[tokio::test]
#[ignore = "needs root for network namespaces; `cargo xtask full overload` runs it"]
async fn leader_with_a_slow_link_transfers_its_leadership() {
    let mut cluster = start(cluster("gray-link", MEMBER_COUNT).with_network()).await;
    let leader = wait_for_leader(&cluster).await;
    limit_link(&mut cluster, leader, 20);
    let _writers = spawn_writers(&all_channels(&cluster), 48, 16 << 10, 5 * SECOND);
    expect_new_leader(&cluster, leader, Instant::now(), "a leader with a saturated 20 Mbit/s link is replaced").await;
}

#[tokio::test]
#[ignore = "needs root for network namespaces; `cargo xtask full overload` runs it"]
async fn follower_that_is_cut_from_the_leader_serves_through_another_member() {
    for strategy in ["raft", "multipaxos", "zab"] {
        let mut cluster = start(cluster("gray-cut", MEMBER_COUNT).with_network().with_args(&["--strategy", strategy])).await;
        let leader = wait_for_leader(&cluster).await;
        let follower = (leader + 1) % MEMBER_COUNT;
        cut_link(&mut cluster, leader, follower);
        let (failed_at, channel) = (Instant::now(), channel(&cluster, follower));
        let claim = format!("{strategy}: a follower without a link to the leader accepts writes");
        expect_within(&cluster, failed_at, REACTION_TIME_MAX, &claim, async || put(channel.clone(), 1, 2 * SECOND).await.is_ok()).await;

        cluster.put(leader, "written-at-the-leader", "after the cut").await;
        let reads_latest_value = async || {
            let mut request = Request::new(pb::RangeRequest { key: "written-at-the-leader".into(), ..Default::default() });
            request.set_timeout(2 * SECOND);
            let reply = pb::kv_client::KvClient::new(channel.clone()).range(request).await;
            reply.inspect(|reply| assert_eq!(reply.get_ref().kvs.len(), 1, "{strategy}: a linearizable read is stale")).is_ok()
        };
        let claim = format!("{strategy}: that follower serves linearizable reads");
        expect_within(&cluster, failed_at, REACTION_TIME_MAX, &claim, reads_latest_value).await;
    }
}

#[tokio::test]
#[ignore = "needs strace; `cargo xtask full overload` runs it"]
async fn mencius_member_with_a_slow_disk_is_named_in_a_metric() {
    let mut cluster = start(cluster("gray-mencius", MEMBER_COUNT).with_args(&["--strategy", "mencius"])).await;
    let _writers = spawn_writers(&all_channels(&cluster), MEMBER_COUNT, 256, 5 * SECOND);
    let _tracer = delay_syncs(&mut cluster, 1, None, SLOW_SYNC);
    let names_only_the_slow_member = async || {
        let pages: Vec<String> = cluster.client_addresses().iter().map(|address| http::get(address, "/metrics")).collect();
        let samples = pages.iter().flat_map(|page| page.lines());
        let raised: Vec<&str> = samples.filter(|sample| sample.starts_with("concur_slow_member{") && sample.ends_with(" 1")).collect();
        let labels = [r#"namespace="default""#, r#"member="n1""#, r#"cause="disk""#];
        !raised.is_empty() && raised.iter().all(|sample| labels.iter().all(|label| sample.contains(label)))
    };
    let claim = "concur_slow_member names the disk of n1, and nothing else";
    expect_within(&cluster, Instant::now(), REACTION_TIME_MAX, claim, names_only_the_slow_member).await;
}

test_each_strategy!(
    #[ignore = "needs root for network namespaces; `cargo xtask full overload` runs it"]
    ready_member_accepts_writes_despite_a_missing_link,
    check_readiness_without_a_link
);

/// n0 and n1 never reach each other. Either may fail to serve, but must then tell load balancers so.
async fn check_readiness_without_a_link(strategy: &str) {
    let mut cluster = cluster("gray-ready", MEMBER_COUNT).with_network().with_args(&["--strategy", strategy]);
    cut_link(&mut cluster, 0, 1);
    let cluster = cluster.spawn_all();
    cluster.put(2, "ready", "").await;
    for i in 0..MEMBER_COUNT {
        let (deadline, mut has_accepted) = (Instant::now() + 15 * SECOND, false);
        while !has_accepted && Instant::now() < deadline {
            has_accepted = put(channel(&cluster, i), 1, 2 * SECOND).await.is_ok();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let is_ready = || http::get(cluster.client_address(i), "/readyz").split(' ').nth(1) == Some("200");
        assert!(has_accepted || !is_ready(), "{strategy}: n{i} accepts no write, but is ready\n{}", cluster.log_tails());
    }
}
