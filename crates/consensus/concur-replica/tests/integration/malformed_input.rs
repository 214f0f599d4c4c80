//! Malformed bytes are dropped without effect.

use crate::scripted_protocol::{ScriptedProtocol, with_script};
use crate::sum_machine::decode_sum;
use crate::test_cluster::{Setup, TestCluster};
use bytes::Bytes;
use concur_base::*;
use concur_network::{Body, CoalescedMessages, Envelope, FeedChunk, FeedEntry, FeedPosition, SnapshotChunk};
use concur_peers::Configuration;
use concur_replica::{Event, Replica, Status};
use std::time::Duration;

fn clusters() -> impl Iterator<Item = TestCluster> {
    concur_decision::registry().iter().map(|&strategy| {
        let mut cluster = TestCluster::new(Setup::new(strategy, 3));
        cluster.captured_messages = Some(Vec::new());
        for n in 0..6 {
            let request_id = cluster.submit_command(n % 3, None, &[n as u8, 1]);
            cluster.await_ok(request_id);
        }
        cluster.converge();
        cluster
    })
}

fn observable_state<M: StateMachine>(replica: &Replica<M>) -> (u64, Frontier, Frontier, u64) {
    let Status { applied_frontier, durable_frontier, protocol, .. } = replica.status();
    (replica.digest(), applied_frontier, durable_frontier, protocol.ballot)
}

/// Delivers bytes to replica 0 without advancing time.
fn deliver_bytes(cluster: &mut TestCluster, from: u8, bytes: Bytes) {
    cluster.offer(0, Event::Message { from: ReplicaId(from), bytes });
}

fn encode_envelope(cluster: &TestCluster, body: Body) -> Bytes {
    let config = cluster.config(0);
    Envelope { group: config.group, epoch: config.epoch, body }.encode()
}

#[test]
fn truncated_and_foreign_envelopes_have_no_effect() {
    for mut cluster in clusters() {
        let valid_envelopes: Vec<Bytes> =
            cluster.captured_messages.take().unwrap().into_iter().map(|(_, outgoing)| outgoing.bytes).collect();
        let initial_state = observable_state(cluster.replica(0));
        cluster.captured_messages = Some(Vec::new());
        for bytes in valid_envelopes.iter().take(200) {
            for truncated_len in 0..bytes.len() {
                deliver_bytes(&mut cluster, 1, bytes.slice(..truncated_len));
            }
            let with_trailing_byte = Bytes::from([&bytes[..], &[0]].concat());
            let Ok(valid_envelope) = Envelope::decode(bytes) else { panic!("a sent envelope must decode") };
            let with_other_group = Envelope { group: GroupId(999), ..valid_envelope.clone() }.encode();
            let with_other_epoch = Envelope { epoch: Epoch(77), ..valid_envelope.clone() }.encode();
            for bytes in [with_trailing_byte, with_other_group, with_other_epoch] {
                deliver_bytes(&mut cluster, 1, bytes);
            }
            if let Body::Protocol(message) = &valid_envelope.body {
                for truncated_len in 0..message.len() {
                    let body = Body::Protocol(message.slice(..truncated_len));
                    let bytes = encode_envelope(&cluster, body);
                    deliver_bytes(&mut cluster, 1, bytes);
                }
            }
            // Sent under the replica's own id, bypassing the durability wait.
            deliver_bytes(&mut cluster, 0, bytes.clone());
        }
        assert_eq!(observable_state(cluster.replica(0)), initial_state);
        // The replica may request a feed for the later epoch, but sends nothing else.
        let is_feed_request = |bytes: &Bytes| matches!(Envelope::decode(bytes), Ok(Envelope { body: Body::FeedRequest { .. }, .. }));
        assert!(
            cluster.captured_messages.take().unwrap().iter().all(|(_, outgoing)| is_feed_request(&outgoing.bytes)),
            "no message may get a response"
        );
    }
}

#[test]
fn malformed_bodies_have_no_effect() {
    for mut cluster in clusters() {
        let initial_state = observable_state(cluster.replica(0));
        let epoch = cluster.config(0).epoch;
        let id = BatchId { origin: ReplicaId(2), boot: BootCount(1), number: 70 };
        let batch = Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands: Bytes::new() };
        let too_many_lanes = Frontier { epoch, lanes: vec![Lane { below: u64::MAX, ..Lane::default() }; 300] };
        let highest_frontier = Frontier { epoch: Epoch(u64::MAX), lanes: vec![Lane { below: u64::MAX, ..Lane::default() }] };
        let mark = Mark { frontier: highest_frontier.clone(), orders: vec![Some(Bytes::new()); 3] };
        let own_batch_id = BatchId { origin: ReplicaId(0), boot: BootCount(1), number: u64::MAX };
        let chunk = |entries| Body::SnapshotChunk(SnapshotChunk { transfer_id: 0, chunk_index: 0, is_last: true, entries });
        let all_applied = Frontier { epoch, lanes: vec![Lane { below: u64::MAX, ..Lane::default() }; 3] };
        let mut next = Configuration::clone(&cluster.replica(0).status().configuration);
        next.epoch = Epoch(epoch.0 + 1);
        let with_unknown_strategy = Configuration { strategy: "nobody knows it".into(), ..next.clone() };
        let without_members = Configuration { members: Vec::new(), ..next.clone() };
        let with_distant_epoch = Configuration { epoch: Epoch(9), ..next };
        let reconfigs: Vec<Value> =
            [Bytes::new(), with_unknown_strategy.to_bytes(), without_members.to_bytes(), with_distant_epoch.to_bytes()]
                .map(|body| Value::Seal(ReconfigEntry { id: BatchId { origin: ReplicaId(1), boot: BootCount(1), number: 71 }, body }))
                .to_vec();
        let instance = Instance { lane: LaneId(0), number: 0 };
        let feed_entries = reconfigs
            .iter()
            .map(|reconfig| FeedEntry { epoch, instances: instance.into(), value: reconfig.clone(), order: Bytes::new() })
            .collect();
        let feed = FeedChunk { boot: BootCount(1), after: FeedPosition::Frontier(Frontier::start(epoch)), end: 9, entries: feed_entries };
        let state_entries = |configuration: &Configuration| {
            let mark = Mark { frontier: Frontier::start(configuration.epoch), orders: Vec::new() };
            vec![(Bytes::from_static(b"\0c"), configuration.to_bytes()), (Bytes::from_static(b"\0m"), Mark::<Bytes>::to_bytes(&mark))]
        };
        let bodies = [
            Body::Forward(Value::Noop),
            Body::Forward(Value::Batch(batch)), // The batch's origin differs from its sender.
            Body::ForwardRejected { id: own_batch_id, leader: Some(ReplicaId(63)), is_busy: false },
            Body::Progress { applied_frontier: too_many_lanes.clone(), durable_frontier: too_many_lanes, incarnation: 1 },
            Body::Progress { applied_frontier: highest_frontier.clone(), durable_frontier: highest_frontier, incarnation: 1 },
            Body::SnapshotGone { transfer_id: u64::MAX },
            chunk(vec![]),
            chunk(vec![(Bytes::from_static(b"\0m"), mark.to_bytes())]),
            Body::Protocol(Bytes::new()),
            Body::Coalesced(CoalescedMessages { messages: vec![Bytes::new()], probe: Some(u64::MAX), echo: Some(u64::MAX) }),
            Body::FeedChunk(feed),
            Body::SnapshotRequired {},
            Body::NoDurableState { incarnation: 0 },
            Body::BarrierResponse { id: ReadId { boot: BootCount(9), number: 9 }, frontier: None },
            chunk(state_entries(&with_unknown_strategy)),
            chunk(state_entries(&without_members)),
        ];
        let forwarded_bodies = reconfigs.into_iter().map(Body::Forward);
        for body in bodies.into_iter().chain(forwarded_bodies) {
            for from in [1, 2, 63] {
                if from == 2 && matches!(body, Body::Forward(Value::Batch(_))) {
                    continue;
                }
                let bytes = encode_envelope(&cluster, body.clone());
                deliver_bytes(&mut cluster, from, bytes);
            }
        }
        assert_eq!(observable_state(cluster.replica(0)), initial_state);
        // A snapshot request gets a chunk, or a response that the transfer is unknown.
        for (transfer_id, chunk_index) in [(u64::MAX, 0), (0, u64::MAX), (7, 7)] {
            let bytes = encode_envelope(&cluster, Body::SnapshotRequest { transfer_id, chunk_index });
            deliver_bytes(&mut cluster, 1, bytes);
        }
        // A member that claims to have applied everything changes nothing for the others.
        let bytes = encode_envelope(
            &cluster,
            Body::Progress { applied_frontier: all_applied.clone(), durable_frontier: all_applied, incarnation: u64::MAX },
        );
        deliver_bytes(&mut cluster, 1, bytes);
        let request_id = cluster.submit_command(0, None, &[90, 9]);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 9);
        cluster.converge();
    }
}

#[test]
fn bit_flips_in_replica_messages_do_not_block_progress() {
    for mut cluster in clusters() {
        let mut rng = Rng::new(3);
        let captured_messages = cluster.captured_messages.take().unwrap();
        let replica_messages = captured_messages.into_iter().map(|(_, outgoing)| outgoing.bytes);
        let replica_messages =
            replica_messages.filter(|bytes| Envelope::decode(bytes).is_ok_and(|envelope| !matches!(envelope.body, Body::Protocol(_))));
        for bytes in replica_messages.take(300) {
            for _ in 0..20 {
                let mut corrupted_bytes = bytes.to_vec();
                let offset = rng.below(corrupted_bytes.len() as u64) as usize;
                corrupted_bytes[offset] ^= 1 << rng.below(8);
                let corrupted_bytes = Bytes::from(corrupted_bytes);
                let is_protocol_message =
                    Envelope::decode(&corrupted_bytes).is_ok_and(|envelope| matches!(envelope.body, Body::Protocol(_)));
                if !is_protocol_message {
                    deliver_bytes(&mut cluster, 1 + rng.below(2) as u8, corrupted_bytes);
                }
            }
        }
        let request_id = cluster.submit_command(1, None, &[90, 9]);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 9);
    }
}

#[test]
fn malformed_batch_is_truncated_identically_on_all_replicas() {
    for mut cluster in clusters() {
        let id = BatchId { origin: ReplicaId(1), boot: BootCount(9), number: 0 };
        // One complete command and half of another.
        let commands = Bytes::from_static(&[0, 0, 2, 6, 1, 0, 0, 200]);
        let batch = Value::Batch(Batch { id, logged_ms: 0, footprint: Footprint::Everything, commands });
        let initial_count = cluster.applied_count(0, 6);
        for index in [0, 2] {
            let bytes = encode_envelope(&cluster, Body::Forward(batch.clone()));
            cluster.offer(index, Event::Message { from: ReplicaId(1), bytes });
        }
        cluster.run_for(Duration::from_secs(3));
        cluster.converge();
        assert!(cluster.trace_notes.contains("malformed batch truncated"));
        assert!((0..3).all(|index| cluster.applied_count(index, 6) == initial_count + 1));
    }
}

#[test]
fn full_inbox_drops_only_messages() {
    with_script(|script| *script = Default::default());
    let mut cluster = TestCluster::new(Setup::new(Strategy::of::<ScriptedProtocol>(), 1));
    let bytes = encode_envelope(&cluster, Body::SnapshotGone { transfer_id: 1 });
    let replica = cluster.nodes[0].replica.as_mut().unwrap();
    let capacity = replica.settings().inbox_messages_max;
    for _ in 0..capacity + 5 {
        replica.offer(Event::Message { from: ReplicaId(1), bytes: bytes.clone() });
    }
    let request_id = cluster.submit_command(0, None, &[1, 1]);
    cluster.await_ok(request_id);
    assert!(cluster.trace_notes.contains("inbox full: messages dropped"));
}
