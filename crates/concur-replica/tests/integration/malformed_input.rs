//! Malformed bytes are dropped without effect.

use crate::scripted_protocol::{ScriptedProtocol, script};
use crate::sum_machine::decode_sum;
use crate::test_cluster::{Setup, TestCluster};
use bytes::Bytes;
use concur_core::*;
use concur_network::{Body, Envelope, Feed, FeedEntry, FeedPosition, SnapshotChunk};
use concur_peers::Configuration;
use concur_replica::{Event, Replica, Status};
use std::time::Duration;

fn clusters() -> impl Iterator<Item = TestCluster> {
    concur_decision::registry().iter().map(|&strategy| {
        let mut cluster = TestCluster::new(Setup::new(strategy, 3));
        cluster.captured = Some(Vec::new());
        for n in 0..6 {
            let token = cluster.command(n % 3, None, &[n as u8, 1]);
            cluster.await_ok(token);
        }
        cluster.converge();
        cluster
    })
}

fn observable_state<M: StateMachine>(replica: &Replica<M>) -> (u64, Frontier, Frontier, u64) {
    let Status { executed, stored, protocol, .. } = replica.status();
    (replica.digest(), executed, stored, protocol.ballot)
}

/// Delivers bytes to replica 0 without advancing time.
fn offer(cluster: &mut TestCluster, from: u8, bytes: Bytes) {
    cluster.offer(0, Event::Message { from: ReplicaId(from), bytes });
}

fn envelope(cluster: &TestCluster, body: Body) -> Bytes {
    let config = cluster.config(0);
    Envelope { group: config.group, epoch: config.epoch, body }.encode()
}

#[test]
fn truncated_and_foreign_envelopes_have_no_effect() {
    for mut cluster in clusters() {
        let real: Vec<Bytes> = cluster.captured.take().unwrap().into_iter().map(|(_, outgoing)| outgoing.bytes).collect();
        let before = observable_state(cluster.replica(0));
        cluster.captured = Some(Vec::new());
        for bytes in real.iter().take(200) {
            for cut in 0..bytes.len() {
                offer(&mut cluster, 1, bytes.slice(..cut));
            }
            let longer = Bytes::from([&bytes[..], &[0]].concat());
            let Ok(whole) = Envelope::decode(bytes) else { panic!("a sent envelope must decode") };
            let foreign = Envelope { group: GroupId(999), ..whole.clone() }.encode();
            let stale = Envelope { epoch: Epoch(77), ..whole.clone() }.encode();
            for bytes in [longer, foreign, stale] {
                offer(&mut cluster, 1, bytes);
            }
            if let Body::Protocol(message) = &whole.body {
                for cut in 0..message.len() {
                    let body = Body::Protocol(message.slice(..cut));
                    let bytes = envelope(&cluster, body);
                    offer(&mut cluster, 1, bytes);
                }
            }
            // Sent under the replica's own id, bypassing the durability wait.
            offer(&mut cluster, 0, bytes.clone());
        }
        assert_eq!(observable_state(cluster.replica(0)), before);
        // The replica may request a feed for the later epoch, but sends nothing else.
        let is_feed_request = |bytes: &Bytes| matches!(Envelope::decode(bytes), Ok(Envelope { body: Body::FeedRequest { .. }, .. }));
        assert!(
            cluster.captured.take().unwrap().iter().all(|(_, outgoing)| is_feed_request(&outgoing.bytes)),
            "no message may get a response"
        );
    }
}

#[test]
fn malformed_bodies_have_no_effect() {
    for mut cluster in clusters() {
        let before = observable_state(cluster.replica(0));
        let epoch = cluster.config(0).epoch;
        let id = BatchId { origin: ReplicaId(2), boot: BootCount(1), number: 70 };
        let batch = Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands: Bytes::new() };
        let too_many_lanes = Frontier { epoch, lanes: vec![Lane { below: u64::MAX, ..Lane::default() }; 300] };
        let high = Frontier { epoch: Epoch(u64::MAX), lanes: vec![Lane { below: u64::MAX, ..Lane::default() }] };
        let mark = Mark { frontier: high.clone(), orders: vec![Some(Bytes::new()); 3] };
        let own_batch_id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number: u64::MAX };
        let chunk = |entries| Body::SnapshotChunk(SnapshotChunk { transfer: 0, chunk: 0, last: true, entries });
        let all_applied = Frontier { epoch, lanes: vec![Lane { below: u64::MAX, ..Lane::default() }; 3] };
        let mut next = Configuration::clone(&cluster.replica(0).status().configuration);
        next.epoch = Epoch(epoch.0 + 1);
        let unknown = Configuration { strategy: "nobody knows it".into(), ..next.clone() };
        let empty = Configuration { members: Vec::new(), ..next.clone() };
        let far = Configuration { epoch: Epoch(9), ..next };
        let reconfigs: Vec<Value> = [Bytes::new(), unknown.to_bytes(), empty.to_bytes(), far.to_bytes()]
            .map(|body| Value::Seal(ReconfigEntry { id: BatchId { origin: ReplicaId(1), boot: BootCount(1), number: 71 }, body }))
            .to_vec();
        let instance = Instance { lane: LaneId(0), number: 0 };
        let fed = reconfigs
            .iter()
            .map(|reconfig| FeedEntry { epoch, run: instance.into(), value: reconfig.clone(), order: Bytes::new() })
            .collect();
        let feed = Feed { boot: BootCount(1), after: FeedPosition::Frontier(Frontier::start(epoch)), end: 9, entries: fed };
        let state = |configuration: &Configuration| {
            let mark = Mark { frontier: Frontier::start(configuration.epoch), orders: Vec::new() };
            vec![(Bytes::from_static(b"\0c"), configuration.to_bytes()), (Bytes::from_static(b"\0m"), Mark::<Bytes>::to_bytes(&mark))]
        };
        let bodies = [
            Body::Forward(Value::Noop),
            Body::Forward(Value::Batch(batch)), // The batch's origin differs from its sender.
            Body::ForwardRejected { id: own_batch_id, leader: Some(ReplicaId(63)), busy: false },
            Body::Progress { executed: too_many_lanes.clone(), stored: too_many_lanes, incarnation: 1 },
            Body::Progress { executed: high.clone(), stored: high, incarnation: 1 },
            Body::SnapshotGone { transfer: u64::MAX },
            chunk(vec![]),
            chunk(vec![(Bytes::from_static(b"\0m"), mark.to_bytes())]),
            Body::Protocol(Bytes::new()),
            Body::Feed(feed),
            Body::FeedGone {},
            Body::NoDurableState { incarnation: 0 },
            Body::BarrierResponse { id: ReadId { boot: BootCount(9), number: 9 }, frontier: None },
            chunk(state(&unknown)),
            chunk(state(&empty)),
        ];
        let forwarded = reconfigs.into_iter().map(Body::Forward);
        for body in bodies.into_iter().chain(forwarded) {
            for from in [1, 2, 63] {
                if from == 2 && matches!(body, Body::Forward(Value::Batch(_))) {
                    continue;
                }
                let bytes = envelope(&cluster, body.clone());
                offer(&mut cluster, from, bytes);
            }
        }
        assert_eq!(observable_state(cluster.replica(0)), before);
        // A snapshot request gets a chunk, or a response that the transfer is unknown.
        for (transfer, chunk) in [(u64::MAX, 0), (0, u64::MAX), (7, 7)] {
            let bytes = envelope(&cluster, Body::SnapshotRequest { transfer, chunk });
            offer(&mut cluster, 1, bytes);
        }
        // A member that claims to have applied everything changes nothing for the others.
        let bytes = envelope(&cluster, Body::Progress { executed: all_applied.clone(), stored: all_applied, incarnation: u64::MAX });
        offer(&mut cluster, 1, bytes);
        let token = cluster.command(0, None, &[90, 9]);
        assert_eq!(decode_sum(&cluster.await_ok(token).body), 9);
        cluster.converge();
    }
}

#[test]
fn bit_flips_in_replica_messages_do_not_block_progress() {
    for mut cluster in clusters() {
        let mut rng = Rng::new(3);
        let captured = cluster.captured.take().unwrap();
        let others = captured.into_iter().map(|(_, outgoing)| outgoing.bytes);
        let others = others.filter(|bytes| Envelope::decode(bytes).is_ok_and(|envelope| !matches!(envelope.body, Body::Protocol(_))));
        for bytes in others.take(300) {
            for _ in 0..20 {
                let mut flipped = bytes.to_vec();
                let at = rng.below(flipped.len() as u64) as usize;
                flipped[at] ^= 1 << rng.below(8);
                let flipped = Bytes::from(flipped);
                let is_protocol_message = Envelope::decode(&flipped).is_ok_and(|envelope| matches!(envelope.body, Body::Protocol(_)));
                if !is_protocol_message {
                    offer(&mut cluster, 1 + rng.below(2) as u8, flipped);
                }
            }
        }
        let token = cluster.command(1, None, &[90, 9]);
        assert_eq!(decode_sum(&cluster.await_ok(token).body), 9);
    }
}

#[test]
fn malformed_batch_is_truncated_identically_on_all_replicas() {
    for mut cluster in clusters() {
        let id = BatchId { origin: ReplicaId(1), boot: BootCount(9), number: 0 };
        // One complete command and half of another.
        let commands = Bytes::from_static(&[0, 0, 2, 6, 1, 0, 0, 200]);
        let batch = Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands });
        let before = cluster.count(0, 6);
        for index in [0, 2] {
            let bytes = envelope(&cluster, Body::Forward(batch.clone()));
            cluster.offer(index, Event::Message { from: ReplicaId(1), bytes });
        }
        cluster.run(Duration::from_secs(3));
        cluster.converge();
        assert!(cluster.notes.contains("malformed batch truncated"));
        assert!((0..3).all(|index| cluster.count(index, 6) == before + 1));
    }
}

#[test]
fn full_inbox_drops_only_messages() {
    script(|script| *script = Default::default());
    let mut cluster = TestCluster::new(Setup::new(Strategy::of::<ScriptedProtocol>(), 1));
    let bytes = envelope(&cluster, Body::SnapshotGone { transfer: 1 });
    let replica = cluster.nodes[0].replica.as_mut().unwrap();
    let capacity = replica.settings().inbox_messages_max;
    for _ in 0..capacity + 5 {
        replica.offer(Event::Message { from: ReplicaId(1), bytes: bytes.clone() });
    }
    let token = cluster.command(0, None, &[1, 1]);
    cluster.await_ok(token);
    assert!(cluster.notes.contains("inbox full: messages dropped"));
}
