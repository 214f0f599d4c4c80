//! Local reads: every decision waits, and a barrier serves the strong reads of a whole lease.

use crate::scripted_protocol::{Action, ScriptedProtocol, with_script};
use crate::sum_machine::{SumMachine, decode_sum};
use crate::test_cluster::{ELECTION_TIMEOUT, HEARTBEAT_INTERVAL, Setup, TestCluster};
use bytes::Bytes;
use concur_base::{Footprint, ReplicaSet, Strategy};
use concur_peers::{Change, Newcomer, Outcome};
use concur_replica::{Consistency, Event, MemberState, RecoveredState, Request, RequestId, replay_log};
use std::sync::Arc;
use std::time::Duration;

const LEASE: Duration = Duration::from_millis(100);
const DELAY: Duration = Duration::from_millis(125);
const MS: Duration = Duration::from_millis(1);
/// The latency of a commit varies by less than this, because of jitter and the phases of timers.
const COMMIT_JITTER: Duration = Duration::from_millis(25);
const TIMEOUT: Duration = Duration::from_secs(30);
const KEY: u8 = 1;

fn setups() -> impl Iterator<Item = Setup> {
    concur_decision::all_strategies().iter().map(|&strategy| Setup::new(strategy, 3))
}

fn scripted_setup() -> Setup {
    with_script(|script| *script = Default::default());
    Setup::new(Strategy::of::<ScriptedProtocol>(), 1)
}

/// Starts an idle group with this lease.
fn start(setup: Setup, lease: Option<Duration>) -> TestCluster {
    println!("{}", setup.strategy.traits.name);
    let mut cluster = TestCluster::new(setup);
    report_responsive(&mut cluster, None);
    let first_write = cluster.submit_command(0, None, &[255, 0]);
    cluster.await_ok(first_write);
    cluster.converge();

    if lease.is_some() {
        let outcome = cluster.request_change(0, lease_change(lease));
        assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
    }
    cluster.run_for(ELECTION_TIMEOUT * 4);
    cluster
}

fn lease_change(lease: Option<Duration>) -> Change {
    Change::LocalReads { lease_ms: lease.map(|lease| lease.as_millis() as u64) }
}

/// Tells the members of a group that may sleep which others run.
fn report_responsive(cluster: &mut TestCluster, silent_member: Option<usize>) {
    if cluster.setup.sleep_after.is_none() {
        return;
    }
    let members: ReplicaSet = ReplicaSet::first(3).iter().filter(|id| Some(usize::from(id.0)) != silent_member).collect();
    for id in members.iter() {
        cluster.offer(id.0.into(), Event::ResponsiveMembers(members.without(id)));
        cluster.offer(id.0.into(), Event::Wake);
    }
}

fn add_observer(cluster: &mut TestCluster) -> usize {
    let newcomer = Newcomer { name: "observer".into(), peer: "observer:1".into(), ..Newcomer::default() };
    let Outcome::Done(next) = cluster.request_change(0, Change::Add { newcomer, votes: false }) else { panic!("it was refused") };
    let index = cluster.start_joining_node(Arc::new(next));
    cluster.run_until("the observer has the state", |cluster| cluster.replica(index).role() == MemberState::Observer);
    cluster.run_for(ELECTION_TIMEOUT * 4);
    index
}

/// A voter other than member 0 that does not lead.
fn follower(cluster: &TestCluster) -> usize {
    if cluster.replica(2).inspect().is_leader() { 1 } else { 2 }
}

/// Advances time until a request has succeeded, and returns how long that took.
fn time_until_reply(cluster: &mut TestCluster, request_id: RequestId) -> Duration {
    let started_at = cluster.now;
    while !cluster.replies.contains_key(&request_id) && cluster.now < started_at + TIMEOUT {
        cluster.run_for(MS);
    }
    cluster.await_ok(request_id);
    cluster.now.since(started_at)
}

fn time_write(cluster: &mut TestCluster, index: usize) -> Duration {
    let request_id = cluster.submit_command(index, None, &[KEY, 1]);
    time_until_reply(cluster, request_id)
}

/// Makes a member obtain a lease, and keep renewing it.
fn obtain_lease(cluster: &mut TestCluster, index: usize) {
    let request_id = cluster.submit_strong_read(index, KEY);
    time_until_reply(cluster, request_id);
}

fn is_read_served_at_once(cluster: &mut TestCluster, index: usize) -> bool {
    let request_id = cluster.submit_strong_read(index, KEY);
    cluster.replies.get(&request_id).is_some_and(Result::is_ok)
}

/// The most writes of the key that any running member has applied.
fn highest_applied_count(cluster: &TestCluster) -> u64 {
    let running = (0..cluster.nodes.len()).filter(|&index| cluster.nodes[index].replica.is_some());
    running.map(|index| cluster.applied_count(index, KEY)).max().unwrap_or(0)
}

#[test]
fn voters_and_observers_read_without_a_message() {
    for setup in setups() {
        let mut cluster = start(Setup { one_way_delay: MS * 5, ..setup }, Some(LEASE));
        let observer = add_observer(&mut cluster);
        time_write(&mut cluster, 0);
        cluster.run_for(ELECTION_TIMEOUT * 2);
        (0..=observer).for_each(|index| obtain_lease(&mut cluster, index));

        // The reads span several leases, so they need the renewals.
        for _ in 0..50 {
            cluster.run_for(LEASE / 10);
            cluster.captured_messages = Some(Vec::new());
            for index in 0..=observer {
                let request_id = cluster.submit_strong_read(index, KEY);
                assert_eq!(cluster.replies[&request_id].as_ref().map(|reply| decode_sum(&reply.body)), Ok(1));
            }
            // A step also does any housekeeping that is due.
            cluster.captured_messages = Some(Vec::new());
            assert!((0..=observer).all(|index| is_read_served_at_once(&mut cluster, index)));
            assert_eq!(cluster.captured_messages.take(), Some(Vec::new()));
        }

        let counts = cluster.replica(observer).local_read_counts();
        assert_eq!(counts.immediate, 100);
        assert_eq!(counts.waited, 0);
        assert_eq!(counts.without_lease, 1);
    }
}

#[test]
fn no_member_applies_a_write_before_the_delay() {
    for setup in setups() {
        let mut cluster = start(setup, Some(LEASE));
        add_observer(&mut cluster);
        for writer in 0..4 {
            let request_id = cluster.submit_command(writer, None, &[KEY, 1]);
            cluster.run_for(DELAY);
            assert_eq!(highest_applied_count(&cluster), writer as u64);

            cluster.await_ok(request_id);
            cluster.converge();
        }
    }
}

#[test]
fn read_at_a_distant_member_sees_whatever_any_member_has_applied() {
    for setup in setups() {
        let mut cluster = start(setup, Some(LEASE));
        let reader = follower(&cluster);
        cluster.positions.insert(reader, MS * 15);

        let mut reads = Vec::new();
        for elapsed_ms in 0..900 {
            if elapsed_ms % 300 == 100 {
                cluster.submit_command(0, None, &[KEY, 1]);
            }
            reads.push((highest_applied_count(&cluster), cluster.submit_strong_read(reader, KEY)));
            cluster.run_for(MS);
        }

        for (sum_min, request_id) in reads {
            assert!(decode_sum(&cluster.await_ok(request_id).body) >= sum_min);
        }
        let counts = cluster.replica(reader).local_read_counts();
        assert!(counts.immediate > 0 && counts.waited > 0, "{counts:?}");
    }
}

#[test]
fn distant_follower_waits_only_for_writes_that_the_leader_has_committed() {
    let one_way = MS * 14;
    let mut cluster = start(Setup::new(concur_decision::find("raft").unwrap(), 3), Some(LEASE));
    let leader = (0..3).find(|&index| cluster.replica(index).inspect().is_leader()).unwrap();
    let reader = (leader + 1) % 3;
    cluster.positions.insert(leader, one_way);
    cluster.positions.insert(reader, one_way * 2);
    cluster.run_for(ELECTION_TIMEOUT * 4);
    obtain_lease(&mut cluster, reader);
    cluster.run_for(LEASE * 2);

    // The writes meet the renewals in different phases.
    let mut longest_wait = Duration::ZERO;
    for round in 0..5 {
        cluster.run_for(MS * (5 * round));
        cluster.submit_command(leader, None, &[KEY, 1]);
        for _ in 0..250 {
            let request_id = cluster.submit_strong_read(reader, KEY);
            longest_wait = longest_wait.max(time_until_reply(&mut cluster, request_id));
            cluster.run_for(MS);
        }
    }

    // The oldest barrier is three quarters of a lease old. A quorum's votes would cover each write one commit earlier.
    let expected_wait = one_way * 2 + DELAY - LEASE * 3 / 4;
    assert!(longest_wait > Duration::ZERO && longest_wait < expected_wait + one_way, "{longest_wait:?}");
}

#[test]
fn lease_counts_from_the_barrier_request() {
    for setup in setups() {
        let mut cluster = start(setup, Some(LEASE));
        let (reader, requested_at) = (follower(&cluster), cluster.now);
        obtain_lease(&mut cluster, reader);
        cluster.isolate(reader);

        cluster.run_for((requested_at + LEASE - MS * 2).since(cluster.now));
        assert!(is_read_served_at_once(&mut cluster, reader));
        cluster.run_for(MS * 2);
        assert!(!is_read_served_at_once(&mut cluster, reader));
    }
}

#[test]
fn lease_ends_if_the_wall_clock_shows_a_suspension_or_is_set_back() {
    for later_setback in [TIMEOUT - LEASE, TIMEOUT + LEASE] {
        let mut cluster = start(setups().next().unwrap(), Some(LEASE));
        cluster.wall_clock_setback = TIMEOUT;
        obtain_lease(&mut cluster, 2);
        assert!(is_read_served_at_once(&mut cluster, 2));

        cluster.wall_clock_setback = later_setback;
        assert!(!is_read_served_at_once(&mut cluster, 2));
    }
}

#[test]
fn paused_reader_delays_no_write_and_loses_its_lease() {
    for setup in setups() {
        let [plain_latency, delayed_latency] = [None, Some(LEASE)].map(|lease| {
            let mut cluster = start(setup.clone(), lease);
            let reader = follower(&cluster);
            obtain_lease(&mut cluster, reader);
            let paused_replica = cluster.nodes[reader].replica.take();
            let latency = time_write(&mut cluster, 0);

            // The read is the first event after the pause.
            cluster.nodes[reader].replica = paused_replica;
            let request_id = cluster.submit_strong_read(reader, KEY);
            assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 1);
            latency
        });
        assert!(delayed_latency <= plain_latency + DELAY + COMMIT_JITTER, "{delayed_latency:?} against {plain_latency:?}");
    }
}

#[test]
fn concurrent_writes_wait_together() {
    for setup in setups() {
        let mut cluster = start(setup, Some(LEASE));
        cluster.submit_command(1, None, &[KEY, 1]);
        cluster.run_for(MS * 10);
        let latency = time_write(&mut cluster, 1);
        assert!(latency <= DELAY + COMMIT_JITTER, "{latency:?}");
    }
}

#[test]
fn lease_covers_keys_that_its_first_read_did_not_name() {
    let mut cluster = start(Setup::new(concur_decision::find("epaxos").unwrap(), 3), Some(LEASE));
    cluster.isolate(2);
    let write = cluster.submit_command(0, None, &[KEY, 1]);
    cluster.run_for(DELAY - MS * 20);

    cluster.heal_links();
    cluster.submit_strong_read(2, KEY + 1);
    time_until_reply(&mut cluster, write);
    let read = cluster.submit_strong_read(2, KEY);
    assert_eq!(decode_sum(&cluster.await_ok(read).body), 1);
}

#[test]
fn voter_does_not_share_its_lease_with_an_observer() {
    for setup in setups() {
        let mut cluster = start(setup, Some(LEASE));
        let observer = add_observer(&mut cluster);
        (0..3).for_each(|voter| obtain_lease(&mut cluster, voter));
        cluster.cut_links.extend((0..3).flat_map(|from| (0..3).map(move |to| (from, to))));

        let request_id = cluster.submit_strong_read(observer, KEY);
        cluster.run_for(LEASE / 4);
        assert!((0..3).all(|voter| is_read_served_at_once(&mut cluster, voter)));
        assert!(!cluster.replies.contains_key(&request_id));
    }
}

#[test]
fn bounded_read_uses_the_lease_but_a_probe_needs_a_quorum() {
    let mut cluster = start(setups().next().unwrap(), Some(LEASE));
    obtain_lease(&mut cluster, 2);
    cluster.isolate(2);
    cluster.run_for(LEASE / 2);

    let [bounded_read, probe] = [Consistency::Bounded(MS), Consistency::Strong].map(|consistency| {
        let key = if consistency == Consistency::Strong { Bytes::new() } else { Bytes::from_static(&[KEY]) };
        cluster.send_request(2, Request::Read { consistency, footprint: Footprint::read(key), query: None, timeout: TIMEOUT })
    });
    assert!(cluster.replies[&bounded_read].is_ok());
    assert!(!cluster.replies.contains_key(&probe));
}

#[test]
fn reconfiguration_waits_for_the_lease_of_the_epoch_that_it_ends() {
    for setup in setups() {
        let mut cluster = start(setup, Some(LEASE));
        let request_id = cluster.send_request(0, Request::Change { change: lease_change(None), timeout: TIMEOUT });
        cluster.run_for(DELAY);
        assert!((0..3).all(|index| cluster.replica(index).decision_delay() == DELAY));

        cluster.await_ok(request_id);
        cluster.run_for(ELECTION_TIMEOUT * 2);
        assert!(time_write(&mut cluster, 0) < DELAY);
    }
}

#[test]
fn epoch_change_ends_the_lease_and_its_waiting_reads_take_a_new_barrier() {
    for setup in setups() {
        let mut cluster = start(Setup { one_way_delay: MS * 2, ..setup }, Some(LEASE));
        let reader = follower(&cluster);
        let old_epoch = cluster.replica(reader).mark().frontier.epoch;
        obtain_lease(&mut cluster, reader);
        cluster.send_request(0, Request::Change { change: lease_change(Some(LEASE * 2)), timeout: TIMEOUT });

        // By now every valid barrier covers the reconfiguration entry, which is still delayed. EPaxos grants none meanwhile.
        cluster.run_for(DELAY);
        let waiting_read = cluster.submit_strong_read(reader, KEY);
        assert!(!cluster.replies.contains_key(&waiting_read));
        while cluster.replica(reader).mark().frontier.epoch == old_epoch {
            cluster.run_for(MS);
        }

        assert!(!cluster.replies.contains_key(&waiting_read));
        assert!(!is_read_served_at_once(&mut cluster, reader));
        cluster.await_ok(waiting_read);
    }
}

#[test]
fn group_sleeps_again_after_its_reads_end_and_then_delays_writes_in_full() {
    for setup in setups() {
        let mut cluster = start(Setup { sleep_after: Some(ELECTION_TIMEOUT), ..setup }, Some(LEASE));
        let idle_timeout = cluster.replica(2).settings().read_lease_idle_timeout;
        obtain_lease(&mut cluster, 2);
        cluster.run_for(idle_timeout - LEASE);
        assert!(is_read_served_at_once(&mut cluster, 2));

        cluster.run_for(idle_timeout + ELECTION_TIMEOUT * 10);
        assert!((0..3).all(|index| cluster.replica(index).is_asleep()));
        cluster.captured_messages = Some(Vec::new());
        cluster.run_for(ELECTION_TIMEOUT * 10);
        assert_eq!(cluster.captured_messages.take(), Some(Vec::new()));

        assert!(time_write(&mut cluster, 0) > DELAY);
    }
}

#[test]
fn group_stays_awake_while_a_decision_waits() {
    let setup = Setup { sleep_after: Some(HEARTBEAT_INTERVAL), ..Setup::new(concur_decision::find("raft").unwrap(), 3) };
    let mut cluster = start(setup, Some(LEASE * 4));
    let writer = follower(&cluster);
    cluster.submit_command(writer, None, &[KEY, 1]);
    cluster.run_for(HEARTBEAT_INTERVAL);

    // The writer would keep the group awake, because it waits for its batch.
    cluster.crash(writer);
    report_responsive(&mut cluster, Some(writer));
    while highest_applied_count(&cluster) == 0 {
        assert!(!cluster.replica(0).is_asleep());
        cluster.run_for(MS);
    }
    cluster.run_until("the group sleeps", |cluster| cluster.replica(0).is_asleep());
}

#[test]
fn restart_delays_logged_decisions_again_but_a_log_replay_does_not() {
    let mut cluster = start(scripted_setup(), Some(LEASE));
    cluster.submit_command(0, None, &[KEY, 1]);
    cluster.run_for(DELAY / 2);

    let node = &cluster.nodes[0];
    let recovered_state = RecoveredState { records: node.records.clone(), state_entries: Vec::from_iter(node.stored_state.clone()) };
    let log = replay_log(cluster.replica(0).settings().clone(), recovered_state, None, SumMachine::new(true)).unwrap();
    assert_eq!(log.committed().1, 1, "the logged decision counts as committed before the replay");
    assert_eq!(log.replica.settings().configuration.local_reads_ms, Some(100));

    cluster.crash(0);
    cluster.start(0);
    cluster.run_for(DELAY - MS);
    assert_eq!(cluster.applied_count(0, KEY), 0);
    cluster.run_for(MS);
    assert_eq!(cluster.applied_count(0, KEY), 1, "the replica wakes exactly at the deadline");
}

#[test]
fn noops_wait_and_are_not_reported_as_missing_meanwhile() {
    let mut cluster = start(scripted_setup(), Some(LEASE));
    with_script(|script| script.submit_actions.extend([Action::Decide(1), Action::Decide(0)]));
    cluster.submit_command(0, None, &[KEY, 1]);
    cluster.run_for(MS * 10);
    cluster.submit_command(0, None, &[KEY, 1]);

    // Slot 1 has waited, and slot 0 has not.
    cluster.run_for(DELAY - MS);
    assert_eq!(cluster.replica(0).mark().frontier.count(), 0);
    assert_eq!(with_script(|script| script.missing_instances.clone()), Vec::<u64>::new());
    cluster.run_for(MS);
    assert_eq!(cluster.replica(0).mark().frontier.count(), 2);
}

#[test]
fn delayed_batch_is_not_proposed_again() {
    let mut cluster = start(scripted_setup(), Some(ELECTION_TIMEOUT * 2));
    with_script(|script| script.submitted_ids.clear());
    assert!(time_write(&mut cluster, 0) > ELECTION_TIMEOUT * 2);
    assert_eq!(with_script(|script| script.submitted_ids.len()), 1);
}
