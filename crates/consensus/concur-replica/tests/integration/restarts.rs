//! Serializable reads at a member that has just restarted.

use crate::sum_machine::decode_sum;
use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use bytes::Bytes;
use concur_base::Footprint;
use concur_replica::{Consistency, Event, Refused, Request, RequestId};
use std::time::Duration;

/// A cluster in which member 1 acknowledged five commands, and crashed before its engine stored any of them.
fn cluster_with_unflushed_writes(setup: Setup) -> TestCluster {
    let mut cluster = TestCluster::new(setup);
    cluster.nodes[1].is_engine_paused = true;
    for _ in 0..5 {
        let request_id = cluster.submit_command(1, None, &[1, 1]);
        cluster.await_ok(request_id);
    }
    cluster.nodes[1].engine_queue.clear();
    cluster.crash(1);
    cluster
}

fn clusters() -> impl Iterator<Item = TestCluster> {
    concur_decision::registry().iter().map(|&strategy| cluster_with_unflushed_writes(Setup::new(strategy, 3)))
}

fn eventual_read(cluster: &mut TestCluster, timeout: Duration) -> RequestId {
    let key = Bytes::from_static(&[1]);
    let (footprint, query) = (Footprint::read(key.clone()), Some(key));
    cluster.send_request(1, Request::Read { consistency: Consistency::Eventual, footprint, query, timeout })
}

#[test]
fn eventual_reads_show_writes_acked_before_a_restart() {
    for mut cluster in clusters() {
        cluster.start(1);
        let request_id = eventual_read(&mut cluster, Duration::from_secs(30));
        assert_eq!(decode_sum(&cluster.await_ok(request_id).body), 5, "{}", cluster.setup.strategy.traits.name);
        let next_read = eventual_read(&mut cluster, ELECTION_TIMEOUT);
        assert!(cluster.replies.contains_key(&next_read), "after the first barrier, eventual reads are served immediately");
    }
}

#[test]
fn eventual_reads_on_a_restored_empty_disk_wait_for_state() {
    for mut cluster in clusters() {
        let node = &mut cluster.nodes[1];
        (node.records, node.durable_count) = (Vec::new(), 0);
        node.stored_state.clear();
        cluster.start(1);
        let request_id = eventual_read(&mut cluster, ELECTION_TIMEOUT);
        assert!(cluster.replica(1).is_holding_reads());
        let value = cluster.replies.get(&request_id).map(|result| result.as_ref().map(|reply| decode_sum(&reply.body)));
        assert!(matches!(value, None | Some(Ok(5))), "{}: {value:?}", cluster.setup.strategy.traits.name);
    }
}

#[test]
fn eventual_reads_need_no_quorum_after_three_timeouts() {
    for mut cluster in clusters() {
        cluster.isolate(1);
        cluster.start(1);
        let (short_read, long_read) = (eventual_read(&mut cluster, ELECTION_TIMEOUT), eventual_read(&mut cluster, ELECTION_TIMEOUT * 9));
        cluster.run_for(ELECTION_TIMEOUT * 2);
        assert_eq!(cluster.replies.get(&short_read), Some(&Err(Refused::Expired)), "a held read still expires at its deadline");
        assert!(cluster.replica(1).is_holding_reads() && !cluster.replies.contains_key(&long_read));
        cluster.run_for(ELECTION_TIMEOUT * 2);
        assert!(cluster.replies[&long_read].is_ok() && !cluster.replica(1).is_holding_reads());
        let next_read = eventual_read(&mut cluster, ELECTION_TIMEOUT);
        assert!(cluster.replies[&next_read].is_ok());
        cluster.heal_links();
        cluster.run_until("the member applies its acknowledged commands", |cluster| cluster.applied_count(1, 1) == 5);
    }
}

#[test]
fn eventual_reads_are_rejected_when_the_member_stops() {
    for mut cluster in clusters() {
        cluster.isolate(1);
        cluster.start(1);
        let request_id = eventual_read(&mut cluster, ELECTION_TIMEOUT);
        cluster.offer(1, Event::Shutdown);
        assert_eq!(cluster.replies.get(&request_id), Some(&Err(Refused::Stopping)));
    }
}
