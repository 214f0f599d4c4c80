//! How a replica handles rejections, lost proposals, snapshots and recovered decisions, tested with a scripted protocol.

use crate::scripted_protocol::{Action, ScriptedProtocol, encode_record, with_script};
use crate::sum_machine::decode_sum;
use crate::test_cluster::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL, Setup, TestCluster};
use bytes::Bytes;
use concur_base::{
    Batch, BatchId, BootCount, Footprint, Frontier, Health, Mark, ReadId, Refusal, ReplicaId, SessionId, Strategy, Value, Wire,
};
use concur_network::{Body, Envelope, SnapshotChunk};
use concur_replica::{Consistency, Event, Output, Refused, Request, RequestId, SessionPosition, SnapshotCollector};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const SCRIPTED_STRATEGY: Strategy = Strategy::of::<ScriptedProtocol>();

fn scripted_cluster() -> TestCluster {
    with_script(|script| *script = Default::default());
    TestCluster::new(Setup::new(SCRIPTED_STRATEGY, 1))
}

fn send_increment(cluster: &mut TestCluster, timeout: Duration) -> RequestId {
    cluster.send_request(0, Request::Command { session: None, body: Bytes::from_static(&[1, 1]), timeout })
}

#[test]
fn rejected_or_lost_batches_are_retried_under_one_id() {
    let mut cluster = scripted_cluster();
    let actions = [Action::Reject(Refusal::Lost), Action::Reject(Refusal::Redirect(None)), Action::Ignore, Action::Reject(Refusal::Busy)];
    with_script(|script| script.submit_actions.extend(actions));
    let request_id = send_increment(&mut cluster, Duration::from_secs(30));
    assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 1);
    let submitted_ids = with_script(|script| std::mem::take(&mut script.submitted_ids));
    assert_eq!(submitted_ids.len(), 5);
    assert_eq!(submitted_ids.iter().collect::<BTreeSet<_>>().len(), 1);
}

#[test]
fn busy_protocol_is_retried_with_backoff() {
    let mut cluster = scripted_cluster();
    with_script(|script| script.submit_actions.extend([Action::Reject(Refusal::Busy); 1000]));
    let request_id = send_increment(&mut cluster, Duration::from_secs(60));
    cluster.run_for(HEARTBEAT_INTERVAL * 80);
    let submission_count = with_script(|script| script.submitted_ids.len());
    assert!((8..=16).contains(&submission_count), "the batch was submitted {submission_count} times in 80 heartbeats");
    assert!(!cluster.replies.contains_key(&request_id));
    with_script(|script| script.submit_actions.clear());
    cluster.await_ok(request_id);
}

#[test]
fn leaderless_protocol_is_retried_after_new_inputs() {
    let mut cluster = scripted_cluster();
    with_script(|script| script.submit_actions.extend([Action::Reject(Refusal::Redirect(None)); 1000]));
    send_increment(&mut cluster, Duration::from_secs(60));
    cluster.run_for(HEARTBEAT_INTERVAL * 10);
    let submission_count = with_script(|script| std::mem::take(&mut script.submitted_ids).len());
    assert_eq!(submission_count, 11, "one retry per heartbeat without other inputs");
    for _ in 0..80 {
        cluster.offer(0, Event::PeerHealth(ReplicaId(0), Health::Up));
        cluster.run_for(HEARTBEAT_INTERVAL / 8);
    }
    let submission_count = with_script(|script| script.submitted_ids.len());
    assert!(
        (38..=41).contains(&submission_count),
        "{submission_count} submissions in 10 heartbeats; expected four per heartbeat under constant input"
    );
}

#[test]
fn batches_follow_a_few_leader_hints_then_wait() {
    let mut cluster = scripted_cluster();
    cluster.captured_messages = Some(Vec::new());
    let hints = [Some(ReplicaId(9)), Some(ReplicaId(0)), None];
    with_script(|script| script.submit_actions.extend(hints.map(|hint| Action::Reject(Refusal::Redirect(hint)))));
    let request_id = send_increment(&mut cluster, Duration::from_secs(30));
    cluster.await_ok(request_id);
    assert!(cluster.captured_messages.take().unwrap().is_empty(), "batches are forwarded only to voters");
}

#[test]
fn overload_is_rejected_and_accepted_commands_complete() {
    with_script(|script| *script = Default::default());
    let mut cluster = TestCluster::new(Setup { pending_commands_max: 10, batch_commands_max: 4, ..Setup::new(SCRIPTED_STRATEGY, 1) });
    with_script(|script| script.submit_actions.push_back(Action::Ignore));
    let request_ids: Vec<RequestId> = (0..30).map(|_| send_increment(&mut cluster, Duration::from_secs(30))).collect();
    let busy_count = |cluster: &TestCluster| cluster.replies.values().filter(|reply| **reply == Err(Refused::Busy)).count();
    // One command is in flight, and ten are queued.
    assert_eq!((cluster.replies.len(), busy_count(&cluster)), (19, 19));
    cluster.run_for(ELECTION_TIMEOUT * 2);
    assert_eq!((cluster.replies.len(), busy_count(&cluster)), (30, 19));
    assert_eq!(request_ids.iter().filter(|request_id| cluster.replies[request_id].is_ok()).count(), 11);
    assert_eq!(cluster.applied_count(0, 1), 11);
    let oversized_body = Bytes::from(vec![0; 2 << 20]);
    let request_id = cluster.send_request(0, Request::Command { session: None, body: oversized_body, timeout: Duration::from_secs(1) });
    assert_eq!(cluster.await_reply(request_id), Err(Refused::TooLarge));
}

#[test]
fn expired_commands_run_only_if_they_were_proposed() {
    let mut cluster = scripted_cluster();
    with_script(|script| script.submit_actions.push_back(Action::Ignore));
    let proposed_request = send_increment(&mut cluster, ELECTION_TIMEOUT / 4);
    let queued_request = send_increment(&mut cluster, ELECTION_TIMEOUT / 4);
    let zero_timeout_request = send_increment(&mut cluster, Duration::ZERO);
    cluster.run_for(ELECTION_TIMEOUT / 2);
    assert_eq!(cluster.replies.get(&proposed_request), Some(&Err(Refused::Unknown)));
    assert_eq!(cluster.replies.get(&queued_request), Some(&Err(Refused::Expired)));
    assert_eq!(cluster.replies.get(&zero_timeout_request), Some(&Err(Refused::Expired)));
    cluster.run_for(ELECTION_TIMEOUT * 2);
    assert_eq!(cluster.applied_count(0, 1), 1, "only the proposed command is eventually applied");
}

#[test]
fn barriers_are_requested_again_under_new_ids() {
    let mut cluster = scripted_cluster();
    let mut ids: Vec<ReadId> = Vec::new();
    for _ in 0..2 {
        with_script(|script| script.read_actions.extend([Action::Reject(Refusal::Lost), Action::Ignore, Action::Reject(Refusal::Busy)]));
        let write = send_increment(&mut cluster, Duration::from_secs(9));
        let sum = decode_sum(&cluster.await_ok(write).body);
        let request_id = cluster.submit_strong_read(0, 1);
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), sum);
        ids.extend(with_script(|script| std::mem::take(&mut script.read_ids)));
        cluster.crash(0);
        cluster.start(0);
    }
    assert_eq!(ids.len(), 8);
    assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), 8);
}

/// Reads at r0 of three voters, which redirect the read to these replicas in turn before one grants it. Returns the trace notes.
fn read_with_redirects(leaders: &[u8]) -> BTreeSet<&'static str> {
    with_script(|script| {
        *script = Default::default();
        script.submit_actions.extend([Action::Ignore; 1000]);
        script.read_actions.extend(leaders.iter().map(|&leader| Action::Reject(Refusal::Redirect(Some(ReplicaId(leader))))));
    });
    let mut cluster = TestCluster::new(Setup::new(SCRIPTED_STRATEGY, 3));
    let request_id = cluster.submit_strong_read(0, 1);
    cluster.await_ok(request_id);
    assert_eq!(with_script(|script| script.read_ids.len()), leaders.len() + 1);
    cluster.trace_notes
}

#[test]
fn redirected_read_is_served_over_one_or_two_hops() {
    for leaders in [&[1][..], &[1, 2]] {
        let notes = read_with_redirects(leaders);
        assert!(notes.contains("redirected read forwarded"), "{leaders:?}: {notes:?}");
        assert!(!notes.contains("redirected read not forwarded"), "{leaders:?}: {notes:?}");
    }
}

#[test]
fn read_that_is_redirected_in_a_circle_or_to_a_stranger_is_retried() {
    for leaders in [&[0][..], &[9], &[1, 0], &[1, 2, 0]] {
        let notes = read_with_redirects(leaders);
        assert!(notes.contains("redirected read not forwarded"), "{leaders:?}: {notes:?}");
    }
}

#[test]
fn strong_reads_without_a_barrier_expire() {
    let mut cluster = scripted_cluster();
    let (footprint, query) = (Footprint::Everything, Some(Bytes::from_static(&[1])));
    let eventual_read =
        Request::Read { consistency: Consistency::Eventual, footprint: footprint.clone(), query: query.clone(), timeout: ELECTION_TIMEOUT };
    let first = cluster.send_request(0, eventual_read.clone());
    cluster.await_ok(first);
    with_script(|script| script.read_actions.extend([Action::Ignore; 100]));
    let strong_request =
        cluster.send_request(0, Request::Read { consistency: Consistency::Strong, footprint, query, timeout: ELECTION_TIMEOUT });
    let eventual_request = cluster.send_request(0, eventual_read);
    assert!(cluster.replies[&eventual_request].is_ok());
    cluster.run_for(ELECTION_TIMEOUT * 2);
    assert_eq!(cluster.replies.get(&strong_request), Some(&Err(Refused::Expired)));
}

#[test]
fn start_applies_the_decisions_in_the_records() {
    let mut cluster = scripted_cluster();
    cluster.nodes[0].is_engine_paused = true;
    for _ in 0..5 {
        let request_id = send_increment(&mut cluster, Duration::from_secs(9));
        cluster.await_ok(request_id);
    }
    let (digest_before_crash, node) = (cluster.replica(0).digest(), &mut cluster.nodes[0]);
    node.engine_queue.clear();
    cluster.crash(0);
    cluster.start(0);
    assert_eq!(cluster.applied_count(0, 1), 5);
    assert_eq!(cluster.replica(0).digest(), digest_before_crash);
}

#[test]
fn start_succeeds_from_every_prefix_of_log_and_engine() {
    let mut cluster = scripted_cluster();
    cluster.nodes[0].is_engine_paused = true;
    let open_request = Request::OpenSession { session: SessionId(5), timeout: Duration::from_secs(9) };
    let request_id = cluster.send_request(0, open_request);
    cluster.await_ok(request_id);
    let position = |number| Some(SessionPosition { session: SessionId(5), number, received_below: 0 });
    // The number of durable records when each engine write was emitted: the engine must never be ahead of the log.
    let mut write_points = vec![(0, 0)];
    for number in 0..12 {
        let request_id = cluster.submit_command(0, position(number), &[number as u8, 1]);
        cluster.await_ok(request_id);
        write_points.push((cluster.nodes[0].engine_queue.len(), cluster.nodes[0].durable_count));
    }
    let (records, engine_writes) = (cluster.nodes[0].records.clone(), cluster.nodes[0].engine_queue.clone());
    for &(written_count, records_min) in &write_points {
        for surviving_count in records_min..=records.len() {
            let mut cluster = scripted_cluster();
            cluster.crash(0);
            let node = &mut cluster.nodes[0];
            node.records = records[..surviving_count].to_vec();
            node.durable_count = surviving_count;
            node.engine_queue = engine_writes.iter().take(written_count).cloned().collect();
            while !node.engine_queue.is_empty() {
                node.write_next_batch();
            }
            node.boot_count = 10;
            cluster.start(0);
            let command_count = surviving_count.saturating_sub(1) as u64;
            assert_eq!(
                cluster.replica(0).machine().command_count(),
                command_count,
                "{written_count} write batches, {surviving_count} records"
            );
            for number in 0..command_count {
                let request_id = cluster.submit_command(0, position(number), &[number as u8, 1]);
                assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 1);
            }
            assert_eq!(cluster.replica(0).machine().command_count(), command_count);
        }
    }
}

#[test]
fn batch_decided_twice_runs_once() {
    with_script(|script| *script = Default::default());
    let id = BatchId { origin: ReplicaId(4), boot: BootCount(1), number: 8 };
    // One command without a session, encoded as a tag, no session, and two bytes.
    let command_count = Bytes::from_static(&[0, 0, 2, 6, 1]);
    let batch = Value::Batch(Batch { id, logged_ms: 5, footprint: Footprint::Everything, commands: command_count });
    let mut cluster = TestCluster::new(Setup::new(SCRIPTED_STRATEGY, 1));
    cluster.crash(0);
    cluster.nodes[0].records = vec![encode_record(batch.clone()), encode_record(Value::Noop), encode_record(batch.clone())];
    cluster.nodes[0].durable_count = 3;
    cluster.start(0);
    assert_eq!(cluster.applied_count(0, 6), 1);
    assert!(cluster.trace_notes.contains("duplicate batch skipped"));
    // A late forward of the same batch is not proposed again either.
    let config = cluster.config(0);
    let bytes = Envelope { group: config.group, epoch: config.epoch, body: Body::Forward(batch) }.encode();
    cluster.offer(0, Event::Message { from: ReplicaId(4), bytes });
    assert!(with_script(|script| script.submitted_ids.is_empty()));
}

#[test]
fn protocol_receives_the_truncation_point_once_stored() {
    let mut cluster = scripted_cluster();
    cluster.nodes[0].is_engine_paused = true;
    let request_id = send_increment(&mut cluster, Duration::from_secs(9));
    cluster.await_ok(request_id);
    cluster.run_for(HEARTBEAT_INTERVAL * 4);
    assert!(with_script(|script| script.floors.is_empty()));
    cluster.nodes[0].is_engine_paused = false;
    cluster.complete_pending_io(0);
    let epoch = cluster.config(0).epoch;
    assert_eq!(with_script(|script| script.floors.clone()), [Frontier::slots(epoch, 1)]);
    // After a restart the protocol immediately receives the engine's position.
    cluster.crash(0);
    with_script(|script| script.floors.clear());
    cluster.start(0);
    assert_eq!(with_script(|script| script.floors.clone()), [Frontier::slots(epoch, 1)]);
    assert_eq!(Frontier::from_bytes(&Frontier::slots(epoch, 1).to_bytes()), Ok(Frontier::slots(epoch, 1)));
}

/// A peer's snapshot after `length` instances, as one chunk.
fn snapshot_message(cluster: &TestCluster, length: u64, transfer: u64, is_last: bool) -> Bytes {
    chunk_message(cluster, (transfer, 0, is_last), snapshot_entries(cluster, length))
}

fn snapshot_entries(cluster: &TestCluster, length: u64) -> Vec<(Bytes, Bytes)> {
    let config = cluster.config(0);
    let mark = Mark { frontier: Frontier::slots(config.epoch, length), orders: vec![Some(Bytes::new())] };
    let sum = (u128::from(length) << 64) | u128::from(length);
    let sum = (Bytes::from_static(b"\x01\x01"), Bytes::copy_from_slice(&sum.to_le_bytes()));
    let configuration = cluster.replica(0).status().configuration.to_bytes();
    vec![(Bytes::from_static(b"\0c"), configuration), (Bytes::from_static(b"\0m"), mark.to_bytes()), sum]
}

/// A snapshot chunk with this transfer id, chunk index and last-chunk flag.
fn chunk_message(cluster: &TestCluster, (transfer_id, chunk_index, is_last): (u64, u64, bool), entries: Vec<(Bytes, Bytes)>) -> Bytes {
    let (config, body) = (cluster.config(0), Body::SnapshotChunk(SnapshotChunk { transfer_id, chunk_index, is_last, entries }));
    Envelope { group: config.group, epoch: config.epoch, body }.encode()
}

#[test]
fn chunks_of_different_transfers_are_not_mixed() {
    let mut cluster = scripted_cluster();
    with_script(|script| script.submit_actions.push_back(Action::FetchSnapshot(ReplicaId(1), 5)));
    send_increment(&mut cluster, Duration::from_secs(30));
    cluster.run_for(ELECTION_TIMEOUT / 2);
    let (mut first_entries, mut other_entries) = (snapshot_entries(&cluster, 5), snapshot_entries(&cluster, 7));
    let (remaining_entries, other_entries) = (first_entries.split_off(2), other_entries.split_off(2));
    let chunks = [((9, 0, false), first_entries), ((8, 1, true), other_entries), ((9, 1, true), remaining_entries)];
    for (chunk, entries) in chunks {
        assert_eq!(cluster.applied_count(0, 1), 0, "nothing is installed before the last chunk arrives");
        let bytes = chunk_message(&cluster, chunk, entries);
        cluster.offer(0, Event::Message { from: ReplicaId(1), bytes });
    }
    assert_eq!(cluster.applied_count(0, 1), 5);
}

fn count_snapshot_requests(cluster: &mut TestCluster, from: ReplicaId) -> usize {
    let group = cluster.config(0).group;
    let sent_messages = cluster.captured_messages.replace(Vec::new()).unwrap();
    let is_snapshot_request =
        |bytes: &Bytes| matches!(Envelope::decode(bytes), Ok(Envelope { group: g, body: Body::SnapshotRequest { .. }, .. }) if g == group);
    sent_messages.iter().filter(|(_, outgoing)| outgoing.to == from && is_snapshot_request(&outgoing.bytes)).count()
}

#[test]
fn protocol_is_notified_of_a_snapshot_once_stored() {
    let mut cluster = scripted_cluster();
    cluster.captured_messages = Some(Vec::new());
    cluster.nodes[0].is_engine_paused = true;
    let actions = [Action::Decide(7), Action::Decide(5), Action::FetchSnapshot(ReplicaId(1), 5)];
    with_script(|script| script.submit_actions.extend(actions));
    let pending_request = send_increment(&mut cluster, Duration::from_secs(30));
    cluster.run_for(ELECTION_TIMEOUT * 7 / 2);
    assert_eq!(with_script(|script| script.missing_instances.clone()), [0]);
    assert_eq!(count_snapshot_requests(&mut cluster, ReplicaId(1)), 1);
    // A snapshot from any member other than the requested source is ignored.
    let bytes = snapshot_message(&cluster, 5, 9, true);
    cluster.offer(0, Event::Message { from: ReplicaId(2), bytes: bytes.clone() });
    assert_eq!(cluster.applied_count(0, 1), 0);
    cluster.offer(0, Event::Message { from: ReplicaId(1), bytes });
    // Slot 5 was decided and is applied next. Slot 6 is missing before slot 7.
    assert_eq!(
        (cluster.applied_count(0, 1), cluster.replica(0).status().applied_frontier),
        (5, Frontier::slots(cluster.config(0).epoch, 6))
    );
    assert_eq!(with_script(|script| script.missing_instances.clone()), [0, 6]);
    assert!(with_script(|script| script.installed_frontiers.is_empty()));
    assert!(cluster.replica(0).status().is_fetching_snapshot);
    cluster.nodes[0].is_engine_paused = false;
    cluster.complete_pending_io(0);
    assert_eq!(with_script(|script| script.installed_frontiers.clone()), [Frontier::slots(cluster.config(0).epoch, 5)]);
    assert!(!cluster.replies.contains_key(&pending_request));
}

#[test]
fn snapshot_install_is_atomic_across_a_crash() {
    for written_count in 0..2 {
        let mut cluster = scripted_cluster();
        cluster.captured_messages = Some(Vec::new());
        for _ in 0..3 {
            let request_id = send_increment(&mut cluster, Duration::from_secs(9));
            cluster.await_ok(request_id);
        }
        cluster.nodes[0].is_engine_paused = true;
        let request_id = send_increment(&mut cluster, Duration::from_secs(9));
        cluster.await_ok(request_id);
        with_script(|script| script.submit_actions.push_back(Action::FetchSnapshot(ReplicaId(1), 4)));
        with_script(|script| script.submit_actions.push_back(Action::FetchSnapshot(ReplicaId(1), 6)));
        send_increment(&mut cluster, Duration::from_secs(30));
        cluster.run_for(ELECTION_TIMEOUT * 2);
        let bytes = snapshot_message(&cluster, 6, 9, true);
        cluster.offer(0, Event::Message { from: ReplicaId(1), bytes });
        assert_eq!(cluster.applied_count(0, 1), 6);
        // The queue holds the write for the fourth command, the snapshot that replaces it, and an empty write for later changes.
        let node = &mut cluster.nodes[0];
        assert_eq!(node.engine_queue.iter().map(|(is_full_state, _)| *is_full_state).collect::<Vec<_>>(), [false, true, false]);
        (0..3 * written_count).for_each(|_| drop(node.write_next_batch()));
        node.engine_queue.clear();
        // A real protocol would have records of the peer's instances. The scripted one has none, so add as many as the mark covers.
        let filler = encode_record(Value::Noop);
        node.records.resize(if written_count == 0 { 4 } else { 6 }, filler);
        node.durable_count = node.records.len();
        cluster.crash(0);
        cluster.start(0);
        assert_eq!(cluster.applied_count(0, 1), if written_count == 0 { 4 } else { 6 });
    }
}

#[test]
fn output_of_several_steps_gives_the_engine_the_last_state() {
    let mut cluster = scripted_cluster();
    let (now, bytes) = (cluster.now, snapshot_message(&cluster, 6, 9, true));
    with_script(|script| script.submit_actions.extend([Action::FetchSnapshot(ReplicaId(1), 6)]));
    let mut out = Output::default();
    let replica = cluster.nodes[0].replica.as_mut().unwrap();
    let request = |request_id| {
        let request = Request::Command { session: None, body: Bytes::from_static(&[1, 1]), timeout: ELECTION_TIMEOUT * 9 };
        Event::Request { request_id: RequestId(request_id), request }
    };
    replica.offer(request(1));
    replica.step(now, 1, &mut out);
    assert!(out.write_batch.is_none());
    // The batch is finally proposed and applied. Then a snapshot arrives that does not include it.
    for elapsed in [ELECTION_TIMEOUT * 2, ELECTION_TIMEOUT * 3] {
        replica.step(now + elapsed, 1, &mut out);
        replica.offer(Event::RecordsDurable(out.last_ticket));
    }
    assert!(out.write_batch.is_some());
    replica.offer(Event::Message { from: ReplicaId(1), bytes });
    replica.step(now + ELECTION_TIMEOUT * 4, 1, &mut out);
    assert_eq!(replica.machine().command_count(), 6);
    let mut collector = SnapshotCollector::default();
    out.snapshot_chunks.drain(..).for_each(|chunk| collector.add(chunk));
    let (snapshot_batch, write_batch) =
        (collector.into_write_batch(out.installed_snapshot.take().unwrap()), out.write_batch.take().unwrap());
    let written_entries: BTreeMap<Bytes, Option<Bytes>> =
        snapshot_batch.changes.into_iter().chain(write_batch.changes).map(|change| (change.key, change.value)).collect();
    let stored_state = written_entries.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    cluster.nodes[0].stored_state = stored_state;
    cluster.nodes[0].records = vec![encode_record(Value::Noop); 6];
    cluster.nodes[0].durable_count = 6;
    cluster.crash(0);
    cluster.start(0);
    assert_eq!(cluster.replica(0).machine().command_count(), 6);
}

#[test]
fn unresponsive_snapshot_source_is_replaced_then_abandoned() {
    let mut cluster = scripted_cluster();
    cluster.captured_messages = Some(Vec::new());
    let actions = [Action::FetchSnapshot(ReplicaId(1), 5), Action::FetchSnapshot(ReplicaId(2), 5), Action::FetchSnapshot(ReplicaId(2), 5)];
    with_script(|script| script.submit_actions.extend(actions.into_iter().chain([Action::Ignore; 9])));
    send_increment(&mut cluster, Duration::from_secs(60));
    cluster.run_for(ELECTION_TIMEOUT / 2);
    assert_eq!(count_snapshot_requests(&mut cluster, ReplicaId(1)), 1);
    cluster.run_for(ELECTION_TIMEOUT * 5);
    assert!(count_snapshot_requests(&mut cluster, ReplicaId(2)) > 0);
    cluster.run_for(ELECTION_TIMEOUT * 20);
    assert!(!cluster.replica(0).status().is_fetching_snapshot);
    assert!(cluster.trace_notes.contains("snapshot fetch abandoned"));
}

#[test]
fn stopping_replica_finishes_old_and_rejects_new_requests() {
    let mut cluster = scripted_cluster();
    with_script(|script| script.submit_actions.push_back(Action::Reject(Refusal::Lost)));
    let early_request = send_increment(&mut cluster, Duration::from_secs(9));
    cluster.offer(0, Event::Shutdown);
    let late_request = send_increment(&mut cluster, Duration::from_secs(9));
    assert_eq!(cluster.replies.get(&late_request), Some(&Err(Refused::Stopping)));
    cluster.await_ok(early_request);
}

#[test]
fn every_command_of_a_long_batch_gets_its_own_reply() {
    for command_count in [31, 32, 33, 64, 100] {
        with_script(|script| *script = Default::default());
        let mut cluster = TestCluster::new(Setup { batch_commands_max: 100, ..Setup::new(SCRIPTED_STRATEGY, 1) });
        // The other commands accumulate while the first is uncommitted.
        with_script(|script| script.submit_actions.push_back(Action::Ignore));
        let request_ids: Vec<RequestId> = (0..=command_count).map(|_| send_increment(&mut cluster, Duration::from_secs(30))).collect();
        assert!(request_ids.into_iter().map(|request_id| decode_sum(&cluster.await_ok(request_id).body)).eq(1..=command_count + 1));
    }
}
