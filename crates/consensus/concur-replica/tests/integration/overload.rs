//! A replica that is offered more commands than it can commit: it rejects the excess early, and urgent commands overtake the rest.

use crate::test_cluster::{Setup, TestCluster};
use bytes::Bytes;
use concur_base::{ReplicaId, Strategy};
use concur_network::{Body, Envelope, MemberSpeed};
use concur_replica::{ClientId, CommandOptions, Event, Refused, Request, RequestId, SlowResource};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(10);
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster in which replica 1 commits one batch of eight commands every 40 to 80 ms.
fn slow_cluster(strategy: Strategy, queue_delay_target: Option<Duration>) -> TestCluster {
    let (one_way_delay, pending_commands_max) = (Duration::from_millis(20), 100_000);
    let setup = Setup { one_way_delay, pending_commands_max, queue_delay_target, ..Setup::new(strategy, 3) };
    let mut cluster = TestCluster::new(Setup { batches_in_flight_max: 1, timeout_factor: 5, ..setup });
    let request_id = cluster.submit_command(1, None, &[1, 1]);
    cluster.await_ok(request_id);
    cluster
}

fn shedding_cluster(strategy: Strategy) -> TestCluster {
    slow_cluster(strategy, Some(Duration::from_millis(100)))
}

/// Sends `count` commands every 10 ms, for `seconds`.
fn offer_load(cluster: &mut TestCluster, count: usize, seconds: u32, timeout: Duration) -> Vec<RequestId> {
    let mut request_ids = Vec::new();
    for _ in 0..seconds * 100 {
        request_ids.extend((0..count).map(|_| cluster.send_request(1, increment(timeout))));
        cluster.run_for(TICK);
    }
    request_ids
}

/// Lets each client send its next command once it has a reply, for `seconds`. Returns the number of failures.
fn run_closed_loop(cluster: &mut TestCluster, clients: &mut [Option<RequestId>], seconds: u32, timeout: Duration) -> usize {
    let mut failure_count = 0;
    for _ in 0..seconds * 100 {
        for client in clients.iter_mut() {
            let reply = client.and_then(|request_id| cluster.replies.remove(&request_id));
            if client.is_none() || reply.is_some() {
                failure_count += usize::from(matches!(reply, Some(Err(_))));
                *client = Some(cluster.send_request(1, increment(timeout)));
            }
        }
        cluster.run_for(TICK);
    }
    failure_count
}

fn increment(timeout: Duration) -> Request {
    Request::Command { session: None, body: Bytes::from_static(&[1, 1]), timeout }
}

fn count_replies(cluster: &TestCluster, request_ids: &[RequestId], error: Option<Refused>) -> usize {
    request_ids.iter().filter_map(|id| cluster.replies.get(id)).filter(|reply| reply.as_ref().err().copied() == error).count()
}

#[test]
fn goodput_stays_near_capacity_and_no_work_is_wasted() {
    for &strategy in concur_decision::registry() {
        let mut unlimited = slow_cluster(strategy, None);
        let request_ids = offer_load(&mut unlimited, 3, 4, LONG_TIMEOUT);
        let capacity = count_replies(&unlimited, &request_ids, None);

        let (mut cluster, timeout) = (shedding_cluster(strategy), Duration::from_secs(1));
        offer_load(&mut cluster, 10, 3, timeout);
        let request_ids = offer_load(&mut cluster, 10, 4, timeout);
        assert!(cluster.replica(1).status().load.queue_delay < Duration::from_millis(300), "{strategy:?}");
        cluster.run_for(timeout * 2);
        let [acknowledged, rejected] = [None, Some(Refused::Busy)].map(|error| count_replies(&cluster, &request_ids, error));
        assert!(acknowledged * 10 >= capacity * 8, "{strategy:?}: {acknowledged} of {capacity}");
        assert_eq!(acknowledged + rejected, request_ids.len(), "{strategy:?}: an accepted command must not time out");
    }
}

#[test]
fn nothing_is_rejected_in_a_short_burst_or_after_the_overload() {
    let mut cluster = shedding_cluster(concur_decision::registry()[0]);
    let burst: Vec<RequestId> = (0..64).map(|_| cluster.submit_command(1, None, &[1, 1])).collect();
    burst.into_iter().for_each(|request_id| drop(cluster.await_ok(request_id)));

    offer_load(&mut cluster, 10, 3, Duration::from_secs(1));
    cluster.run_for(Duration::from_secs(2));
    let burst: Vec<RequestId> = (0..64).map(|_| cluster.submit_command(1, None, &[1, 1])).collect();
    burst.into_iter().for_each(|request_id| drop(cluster.await_ok(request_id)));
}

#[test]
fn closed_loop_that_meets_its_deadlines_is_not_rejected() {
    let mut cluster = shedding_cluster(concur_decision::registry()[0]);
    assert_eq!(run_closed_loop(&mut cluster, &mut [None; 256], 8, Duration::from_secs(3)), 0);
    assert!(cluster.replica(1).status().load.queue_delay > Duration::from_secs(1));
}

#[test]
fn retries_of_a_closed_loop_do_not_prolong_a_flood() {
    let (mut cluster, mut clients) = (shedding_cluster(concur_decision::registry()[0]), [None; 64]);
    offer_load(&mut cluster, 10, 2, Duration::from_secs(1));
    assert!(run_closed_loop(&mut cluster, &mut clients, 10, LONG_TIMEOUT) > 0);
    assert_eq!(run_closed_loop(&mut cluster, &mut clients, 3, LONG_TIMEOUT), 0);
}

#[test]
fn quiet_client_is_served_at_the_onset_of_a_flood() {
    let (mut cluster, timeout) = (shedding_cluster(concur_decision::registry()[0]), Duration::from_secs(1));
    let quiet_ids: Vec<RequestId> = (0..20).map(|number| RequestId(1_000_000 + number)).collect();
    for &request_id in &quiet_ids {
        let options = CommandOptions { client: ClientId(1), ..CommandOptions::default() };
        cluster.offer(1, Event::Command { request_id, request: increment(timeout), options });
        for _ in 0..50 {
            cluster.send_request(1, increment(timeout));
            cluster.run_for(TICK / 5);
        }
    }
    cluster.run_for(timeout);
    assert!(count_replies(&cluster, &quiet_ids, None) >= 19);
}

#[test]
fn paused_member_is_not_reported_as_a_slow_link() {
    use SlowResource::{Link, Processor};
    for (pauses_ms, expected) in [([0, 0], Some(Link)), ([0, 20], Some(Link)), ([0, 90], Some(Processor)), ([80, 90], None)] {
        let mut cluster = shedding_cluster(concur_decision::registry()[0]);
        let config = cluster.replica(1).settings().config.clone();
        for (from, probe_ms, pause_ms) in [(0, 5, pauses_ms[0]), (2, 300, pauses_ms[1])].repeat(3) {
            for body in [Body::ProcessPause { pause_ms }, Body::Speed(MemberSpeed { sync_ms: 1, probe_ms, is_degraded: true })] {
                let bytes = Envelope { group: config.group, epoch: config.epoch, body }.encode();
                cluster.offer(1, Event::Message { from: ReplicaId(from), bytes });
            }
        }
        cluster.run_for(TICK);
        assert_eq!(cluster.replica(1).status().slow_members.first().map(|(_, resource)| *resource), expected, "{pauses_ms:?}");
    }
}

#[test]
fn high_priority_command_overtakes_a_backlog() {
    for &strategy in concur_decision::registry() {
        let mut cluster = shedding_cluster(strategy);
        offer_load(&mut cluster, 10, 1, LONG_TIMEOUT);
        assert!(cluster.replica(1).status().pending_command_count > 200, "{strategy:?}");
        let request_id = cluster.submit_with_high_priority(1, &[2, 1]);
        cluster.run_for(Duration::from_millis(400));
        assert!(cluster.replies.get(&request_id).is_some_and(Result::is_ok), "{strategy:?}");
    }
}

#[test]
fn member_that_cannot_commit_reports_the_stall() {
    let mut cluster = shedding_cluster(concur_decision::registry()[0]);
    cluster.isolate(1);
    let request_id = cluster.submit_command(1, None, &[1, 1]);
    cluster.run_for(Duration::from_secs(6));
    assert!(cluster.replica(1).status().load.stalled_for > Duration::from_secs(5));
    cluster.heal_links();
    cluster.await_ok(request_id);
    assert_eq!(cluster.replica(1).status().load.stalled_for, Duration::ZERO);
}
