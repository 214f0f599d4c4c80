//! Partition tests: members in separate network namespaces are killed, paused and partitioned under load. No acknowledged write may be
//! lost, and no revision duplicated or skipped. Every watch must deliver every revision, every response must match the state at its
//! revision, and all members' hashes must agree.
//!
//! Network namespaces need root and `ip`, so these tests are ignored by default. `CONCUR_PARTITION_ROUNDS` sets the number of faults per
//! strategy, and `CONCUR_PARTITION_SEED` seeds them.

mod model;
mod workload;

use crate::registers::{stop_tasks, with_timeout};
use crate::{cluster, fault_config, test_each_strategy};
use bytes::Bytes;
use concur_base::Rng;
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb::KeyValue;
use concur_testkit::grpc::channel;
use concur_testkit::{Cluster, Network, POLL_INTERVAL, TIMEOUT, env_number};
use model::History;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;
use tonic::transport::Channel;
use workload::{Client, SharedHistory};

const MEMBER_COUNT: usize = 3;
const CLIENT_COUNT: u64 = 6;
/// The number of responses that counts as progress.
const PROGRESS_RESPONSES: u64 = 200;

/// Waits until the clients have received this many more responses.
async fn wait_for_responses(cluster: &Cluster, history: &SharedHistory, response_count: u64) {
    let count = || history.borrow().completed_calls.len() as u64;
    let (target_count, deadline) = (count() + response_count, Instant::now() + TIMEOUT);
    while count() < target_count {
        assert!(history.borrow().violations.is_empty(), "{:#?}", history.borrow().violations);
        assert!(Instant::now() < deadline, "the clients make no progress\n{}", cluster.log_tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn inject_fault(cluster: &mut Cluster, history: &SharedHistory, rng: &mut Rng) {
    let i = rng.below(MEMBER_COUNT as u64) as usize;
    let other_members: Vec<usize> = (0..MEMBER_COUNT).filter(|&other| other != i).collect();
    let response_count = 1 + rng.below(2 * PROGRESS_RESPONSES);
    match rng.below(6) {
        0 | 1 => {
            cluster.kill(i);
            wait_for_responses(cluster, history, response_count).await;
            cluster.start(i);
        }
        2 => {
            cluster.pause(i);
            wait_for_responses(cluster, history, response_count).await;
            cluster.resume(i);
        }
        // Isolate the member completely, in one direction only, or from only one peer.
        3 => partition(cluster, history, response_count, other_members.iter().flat_map(|&other| [(i, other), (other, i)])).await,
        4 => partition(cluster, history, response_count, other_members.iter().map(|&other| (i, other))).await,
        _ => partition(cluster, history, response_count, [(i, other_members[0]), (other_members[0], i)]).await,
    }
    wait_for_responses(cluster, history, PROGRESS_RESPONSES).await;
}

async fn partition(cluster: &mut Cluster, history: &SharedHistory, response_count: u64, links: impl IntoIterator<Item = (usize, usize)>) {
    links.into_iter().for_each(|(from, to)| cluster.network().block_link(from, to));
    wait_for_responses(cluster, history, response_count).await;
    cluster.network().heal();
}

/// Waits until all leases have expired, and returns the final revision.
async fn wait_for_quiescence(channels: &[Channel]) -> i64 {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let leases = with_timeout(pb::lease_client::LeaseClient::new(channels[0].clone()).lease_leases(pb::LeaseLeasesRequest {})).await;
        if let Ok(leases) = leases.map(tonic::Response::into_inner)
            && leases.leases.is_empty()
        {
            return leases.header.expect("a response has a header").revision;
        }
        assert!(Instant::now() < deadline, "the leases did not expire");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until all members report the same hash at a revision, and returns it.
async fn agreed_hash(channels: &[Channel], revision: i64) -> u32 {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut hashes = Vec::new();
        for channel in channels {
            let mut client = pb::maintenance_client::MaintenanceClient::new(channel.clone());
            hashes.push(with_timeout(client.hash_kv(pb::HashKvRequest { revision })).await.map(|reply| {
                let reply = reply.into_inner();
                (reply.hash, reply.compact_revision)
            }));
        }
        if hashes.iter().all(|hash| hash.is_ok() && *hash == hashes[0]) {
            return hashes.remove(0).unwrap().0;
        }
        assert!(Instant::now() < deadline, "the hashes at revision {revision} differ: {hashes:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a member's keys, read from its local state.
async fn read_local_state(channel: &Channel) -> BTreeMap<Bytes, KeyValue> {
    let zero_byte = Bytes::from_static(b"\0");
    let range = pb::RangeRequest { key: zero_byte.clone(), range_end: zero_byte, serializable: true, ..pb::RangeRequest::default() };
    let reply = with_timeout(pb::kv_client::KvClient::new(channel.clone()).range(range))
        .await
        .expect("the serializable read succeeds")
        .into_inner();
    reply.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect()
}

test_each_strategy!(
    #[ignore = "needs root for network namespaces; `cargo xtask full partition` runs it"]
    responses_and_watch_events_fit_one_history,
    check_under_partitions
);

/// Injects faults under load, then checks that all responses and events fit one history.
async fn check_under_partitions(strategy: &str) {
    let (round_count, seed) = (env_number("CONCUR_PARTITION_ROUNDS", 10), env_number("CONCUR_PARTITION_SEED", 1));
    println!("CONCUR_PARTITION_SEED={seed} CONCUR_PARTITION_ROUNDS={round_count}");
    let cluster = &mut cluster("partitions", MEMBER_COUNT).with_network().with_config(&fault_config(strategy)).start_all();
    let channels: Vec<Channel> = cluster.client_addresses().iter().map(|address| channel(address)).collect();
    let mut rng = Rng::new(seed);
    let history: SharedHistory = Rc::new(RefCell::new(History::new(MEMBER_COUNT)));
    let client = |id| Client {
        id,
        channels: channels.clone(),
        history: history.clone(),
        rng: Rng::new(seed.wrapping_mul(CLIENT_COUNT).wrapping_add(id)),
        call_count: 0,
        last_read: (Bytes::new(), 0),
    };
    let mut load_tasks: Vec<_> = (0..CLIENT_COUNT).map(|client_id| tokio::task::spawn_local(client(client_id).run())).collect();
    load_tasks.push(tokio::task::spawn_local(workload::run_compactor(channels.clone(), history.clone(), rng.clone())));
    let indexed_channels = channels.iter().cloned().enumerate();
    let watch_tasks =
        indexed_channels.map(|(i, channel)| tokio::task::spawn_local(workload::run_watcher(i, channel, history.clone()))).collect();
    wait_for_responses(cluster, &history, PROGRESS_RESPONSES).await;
    for _ in 0..round_count {
        inject_fault(cluster, &history, &mut rng).await;
    }
    stop_tasks(load_tasks).await;
    let revision = wait_for_quiescence(&channels).await;
    let deadline = Instant::now() + TIMEOUT;
    while (0..MEMBER_COUNT).any(|i| history.borrow().next_watch_revision(i) <= revision) {
        let delivered_revisions: Vec<i64> = (0..MEMBER_COUNT).map(|i| history.borrow().next_watch_revision(i) - 1).collect();
        assert!(history.borrow().violations.is_empty(), "{:#?}", history.borrow().violations);
        assert!(Instant::now() < deadline, "the watches reached only revisions {delivered_revisions:?} of {revision}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    stop_tasks(watch_tasks).await;
    let hash = agreed_hash(&channels, revision).await;
    let history = history.take();
    let (response_count, lease_count) = (history.completed_calls.len(), history.lease_deadlines.len());
    let state = history.verify();
    for (i, channel) in channels.iter().enumerate() {
        assert_eq!(read_local_state(channel).await, state, "the final state of n{i} differs from the watched history");
    }
    println!("{strategy}: {round_count} rounds, {response_count} responses, {revision} revisions, {lease_count} leases, hash {hash:08x}");
}

#[test]
#[ignore = "needs root for network namespaces; `cargo xtask full partition` runs it"]
fn concurrent_networks_have_distinct_addresses() {
    let networks = std::thread::scope(|scope| [(); 3].map(|()| scope.spawn(|| Network::new(1))).map(|thread| thread.join().unwrap()));
    assert_eq!(networks.iter().map(|network| network.address(0)).collect::<BTreeSet<_>>().len(), networks.len());
}
