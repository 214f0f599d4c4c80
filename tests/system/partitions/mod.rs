//! Members in network namespaces of their own are killed, paused and cut off under load. Nothing acknowledged is lost, no revision is
//! there twice or missing, every watch tells of every revision, every answer is what its revision says, and all members' hashes agree.
//!
//! Network namespaces need root and `ip`, so these tests are ignored by default.
//! `CONCUR_PARTITION_ROUNDS` sets the number of faults for each strategy, and `CONCUR_PARTITION_SEED` chooses them.

mod load;
mod model;

use crate::registers::{stop, within};
use crate::{cluster, fault_config, test_each_strategy};
use bytes::Bytes;
use concur_core::Rng;
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb::KeyValue;
use concur_testkit::grpc::channel;
use concur_testkit::{Cluster, Network, POLL_INTERVAL, TIMEOUT, env_number};
use load::{Client, Shared};
use model::History;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;
use tonic::transport::Channel;

const MEMBERS: usize = 3;
const CLIENTS: u64 = 6;
/// The number of responses that counts as progress.
const PROGRESS: u64 = 200;

/// Waits until the clients have so many more answers.
async fn progress(cluster: &Cluster, history: &Shared, more: u64) {
    let count = || history.borrow().told.len() as u64;
    let (enough, until) = (count() + more, Instant::now() + TIMEOUT);
    while count() < enough {
        assert!(history.borrow().violations.is_empty(), "{:#?}", history.borrow().violations);
        assert!(Instant::now() < until, "nothing is answered any more\n{}", cluster.log_tails());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn fault(cluster: &mut Cluster, history: &Shared, rng: &mut Rng) {
    let i = rng.below(MEMBERS as u64) as usize;
    let others: Vec<usize> = (0..MEMBERS).filter(|&other| other != i).collect();
    let more = 1 + rng.below(2 * PROGRESS);
    match rng.below(6) {
        0 | 1 => {
            cluster.kill(i);
            progress(cluster, history, more).await;
            cluster.start(i);
        }
        2 => {
            cluster.pause(i);
            progress(cluster, history, more).await;
            cluster.resume(i);
        }
        // Cut off from both; heard by both without hearing, or the other way round; from one of them only.
        3 => cut(cluster, history, more, others.iter().flat_map(|&other| [(i, other), (other, i)])).await,
        4 => cut(cluster, history, more, others.iter().map(|&other| (i, other))).await,
        _ => cut(cluster, history, more, [(i, others[0]), (others[0], i)]).await,
    }
    progress(cluster, history, PROGRESS).await;
}

async fn cut(cluster: &mut Cluster, history: &Shared, more: u64, ways: impl IntoIterator<Item = (usize, usize)>) {
    ways.into_iter().for_each(|(from, to)| cluster.network().cut(from, to));
    progress(cluster, history, more).await;
    cluster.network().heal();
}

/// Waits until no lease is left, and answers with the revision at which all rests.
async fn rest(channels: &[Channel]) -> i64 {
    let until = Instant::now() + TIMEOUT;
    loop {
        let leases = within(pb::lease_client::LeaseClient::new(channels[0].clone()).lease_leases(pb::LeaseLeasesRequest {})).await;
        if let Ok(leases) = leases.map(tonic::Response::into_inner)
            && leases.leases.is_empty()
        {
            return leases.header.expect("an answer has a header").revision;
        }
        assert!(Instant::now() < until, "leases do not end");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What all members say of a revision, once they say the same.
async fn agreed_hash(channels: &[Channel], revision: i64) -> u32 {
    let until = Instant::now() + TIMEOUT;
    loop {
        let mut said = Vec::new();
        for channel in channels {
            let mut client = pb::maintenance_client::MaintenanceClient::new(channel.clone());
            said.push(within(client.hash_kv(pb::HashKvRequest { revision })).await.map(|reply| {
                let reply = reply.into_inner();
                (reply.hash, reply.compact_revision)
            }));
        }
        if said.iter().all(|each| each.is_ok() && *each == said[0]) {
            return said.remove(0).unwrap().0;
        }
        assert!(Instant::now() < until, "the hashes at revision {revision} differ: {said:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What a member holds.
async fn held(channel: &Channel) -> BTreeMap<Bytes, KeyValue> {
    let everything = Bytes::from_static(b"\0");
    let range = pb::RangeRequest { key: everything.clone(), range_end: everything, serializable: true, ..pb::RangeRequest::default() };
    let reply = within(pb::kv_client::KvClient::new(channel.clone()).range(range)).await.expect("a read of its own").into_inner();
    reply.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect()
}

test_each_strategy!(
    #[ignore = "needs root for network namespaces; `cargo xtask full partition` runs it"]
    every_revision_is_there_once_and_every_watch_tells_of_it,
    check
);

/// Injects faults under load, then checks that all responses and events fit one history.
async fn check(strategy: &str) {
    let (rounds, seed) = (env_number("CONCUR_PARTITION_ROUNDS", 10), env_number("CONCUR_PARTITION_SEED", 1));
    println!("CONCUR_PARTITION_SEED={seed} CONCUR_PARTITION_ROUNDS={rounds}");
    let cluster = &mut cluster("partitions", MEMBERS).with_network().with_config(&fault_config(strategy)).started();
    let channels: Vec<Channel> = cluster.clients().iter().map(|address| channel(address)).collect();
    let mut rng = Rng::new(seed);
    let history: Shared = Rc::new(RefCell::new(History::new(MEMBERS)));
    let client = |name| Client {
        name,
        channels: channels.clone(),
        history: history.clone(),
        rng: Rng::new(seed.wrapping_mul(CLIENTS).wrapping_add(name)),
        count: 0,
        seen: (Bytes::new(), 0),
    };
    let mut load: Vec<_> = (0..CLIENTS).map(|name| tokio::task::spawn_local(client(name).run())).collect();
    load.push(tokio::task::spawn_local(load::compact(channels.clone(), history.clone(), rng.clone())));
    let each = channels.iter().cloned().enumerate();
    let watches = each.map(|(i, channel)| tokio::task::spawn_local(load::watch(i, channel, history.clone()))).collect();
    progress(cluster, &history, PROGRESS).await;
    for _ in 0..rounds {
        fault(cluster, &history, &mut rng).await;
    }
    stop(load).await;
    let revision = rest(&channels).await;
    let until = Instant::now() + TIMEOUT;
    while (0..MEMBERS).any(|i| history.borrow().next(i) <= revision) {
        let told: Vec<i64> = (0..MEMBERS).map(|i| history.borrow().next(i) - 1).collect();
        assert!(history.borrow().violations.is_empty(), "{:#?}", history.borrow().violations);
        assert!(Instant::now() < until, "the watches have told up to {told:?} of {revision}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    stop(watches).await;
    let hash = agreed_hash(&channels, revision).await;
    let history = history.take();
    let (answers, leases) = (history.told.len(), history.leased.len());
    let state = history.judge();
    for (i, channel) in channels.iter().enumerate() {
        assert_eq!(held(channel).await, state, "what n{i} holds");
    }
    println!("{strategy}: {rounds} rounds, {answers} answers, {revision} revisions, {leases} leases, hash {hash:08x}");
}

#[test]
#[ignore = "needs root for network namespaces; `cargo xtask full partition` runs it"]
fn networks_at_once_share_no_address() {
    let networks = std::thread::scope(|scope| [(); 3].map(|()| scope.spawn(|| Network::new(1))).map(|thread| thread.join().unwrap()));
    assert_eq!(networks.iter().map(|network| network.address(0)).collect::<BTreeSet<_>>().len(), networks.len());
}
