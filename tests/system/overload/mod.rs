//! Tests of overload, and of members that are slow or partly connected.
//!
//! They need root, `tc` and `strace`, and they assert deadlines, so they are ignored by default. `cargo xtask full overload` runs them.

mod excess_load;
mod gray_failures;

use concur_proto::etcdserverpb as pb;
use concur_testkit::{Cluster, CommandExt, POLL_INTERVAL, Process, grpc};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Request, Status};

const MEMBER_COUNT: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

/// Starts the members, and waits until each has acknowledged a write.
async fn start(cluster: Cluster) -> Cluster {
    let cluster = cluster.start_all();
    for i in 0..cluster.size() {
        cluster.put(i, "ready", "").await;
    }
    cluster
}

fn channel(cluster: &Cluster, i: usize) -> Channel {
    grpc::channel(cluster.client_address(i))
}

/// Writes once, with a deadline that the member is told.
async fn put(channel: Channel, value_bytes: usize, timeout: Duration) -> Result<(), Status> {
    let mut request = Request::new(pb::PutRequest { key: "key".into(), value: vec![b'v'; value_bytes].into(), ..Default::default() });
    request.set_timeout(timeout);
    pb::kv_client::KvClient::new(channel).put(request).await.map(drop)
}

/// Starts clients that write continuously and ignore failures. They stop on drop.
fn spawn_writers(channels: &[Channel], writer_count: usize, value_bytes: usize, timeout: Duration) -> JoinSet<()> {
    let write = |channel: Channel| async move {
        loop {
            if put(channel.clone(), value_bytes, timeout).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    };
    channels.iter().cloned().cycle().take(writer_count).map(write).collect()
}

/// Returns the member that reports itself as the leader.
async fn find_leader(cluster: &Cluster) -> Option<usize> {
    for i in 0..cluster.size() {
        let status = pb::maintenance_client::MaintenanceClient::new(channel(cluster, i)).status(pb::StatusRequest::default()).await;
        if status.is_ok_and(|status| status.get_ref().header.is_some_and(|header| header.member_id == status.get_ref().leader)) {
            return Some(i);
        }
    }
    None
}

/// Waits until a condition holds, and prints how long after `since` it did. Panics if that takes longer than `time_max`.
async fn expect_within(cluster: &Cluster, since: Instant, time_max: Duration, claim: &str, mut holds: impl AsyncFnMut() -> bool) {
    while !holds().await {
        assert!(since.elapsed() < time_max, "not true within {time_max:?}: {claim}\n{}", cluster.log_tails());
        tokio::time::sleep(10 * POLL_INTERVAL).await;
    }
    println!("after {:.1?}: {claim}", since.elapsed());
}

/// Limits the outgoing traffic of a running member of a cluster with a network.
fn limit_link(cluster: &mut Cluster, i: usize, megabits_per_second: u32) {
    let pid = cluster.process(i).id();
    let arguments =
        format!("--net=/proc/{pid}/ns/net tc qdisc add dev eth0 root tbf rate {megabits_per_second}mbit burst 32kb latency 50ms");
    Command::new("nsenter").args(arguments.split(' ')).assert_success();
}

/// Blocks both directions between two members.
fn cut_link(cluster: &mut Cluster, a: usize, b: usize) {
    cluster.network().block_link(a, b);
    cluster.network().block_link(b, a);
}

/// Delays a member's syncs of one file in its data directory, or of all files, until the returned tracer is dropped.
fn delay_syncs(cluster: &mut Cluster, i: usize, file: Option<&str>, delay: Duration) -> Process {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-o", "/dev/null", "-e", "trace=fdatasync,fsync", "-p", &cluster.process(i).id().to_string()]);
    strace.arg(format!("--inject=fdatasync,fsync:delay_enter={}ms", delay.as_millis()));
    if let Some(file) = file {
        strace.arg("-P").arg(cluster.data_dir(i).join(file));
    }
    let mut tracer = Process::start(&mut strace, &cluster.dir().join("strace.log"));
    tracer.wait_for_log(" attached");
    tracer
}
