//! The limits on sessions and on their replies.

use crate::sum_machine::{LARGE_READ, decode_sum};
use crate::test_cluster::{ELECTION_TIMEOUT, Setup, TestCluster};
use concur_base::SessionId;
use concur_replica::{Event, Refused, Reply, Request, RequestId, SessionPosition};
use std::time::Duration;

fn open_session(cluster: &mut TestCluster, id: u64) -> Result<Reply, Refused> {
    let request_id = cluster.send_request(0, Request::OpenSession { session: SessionId(id), timeout: Duration::from_secs(30) });
    cluster.await_reply(request_id)
}

/// Executes a command in session 1, and acknowledges nothing.
fn execute(cluster: &mut TestCluster, number: u64, command: &[u8]) -> Result<Reply, Refused> {
    let request_id = cluster.submit_command(0, Some(SessionPosition { session: SessionId(1), number, received_below: 0 }), command);
    cluster.await_reply(request_id)
}

#[test]
fn client_that_never_acknowledges_loses_only_its_oldest_replies() {
    let mut cluster = TestCluster::new(Setup::new(concur_decision::registry()[0], 1));
    open_session(&mut cluster, 1).unwrap();
    execute(&mut cluster, 0, &[5, 1]).unwrap();
    (1..10).for_each(|number| assert_eq!(execute(&mut cluster, number, LARGE_READ).unwrap().body.len(), 1 << 20));
    execute(&mut cluster, 10, &[5, 1]).unwrap();
    cluster.crash(0);
    cluster.start(0);
    assert_eq!(execute(&mut cluster, 0, &[5, 1]), Err(Refused::Unknown));
    assert_eq!(decode_sum(&execute(&mut cluster, 10, &[5, 1]).unwrap().body), 2);
    assert_eq!(cluster.applied_count(0, 5), 2);
}

#[test]
fn large_replies_of_one_batch_take_several_steps() {
    let mut cluster = TestCluster::new(Setup { batch_commands_max: 64, ..Setup::new(concur_decision::registry()[0], 3) });
    open_session(&mut cluster, 1).unwrap();
    let request_ids = || (1000..1030).map(RequestId);
    for request_id in request_ids() {
        let request = Request::Command { session: None, body: LARGE_READ.into(), timeout: Duration::from_secs(30) };
        cluster.nodes[0].replica.as_mut().unwrap().offer(Event::Request { request_id, request });
    }
    cluster.step(0);
    request_ids().for_each(|request_id| drop(cluster.await_ok(request_id)));
    assert!(cluster.trace_notes.contains("long command suspended"));
}

#[test]
fn abandoned_sessions_are_evicted_before_an_active_one() {
    for &strategy in concur_decision::registry() {
        let mut cluster = TestCluster::new(Setup { sessions_max: 10, ..Setup::new(strategy, 3) });
        open_session(&mut cluster, 1).unwrap();
        execute(&mut cluster, 0, &[5, 1]).unwrap();
        let mut rejected_count = 0;
        for id in 2..30 {
            if open_session(&mut cluster, id) == Err(Refused::Busy) {
                rejected_count += 1;
                cluster.run_for(2 * ELECTION_TIMEOUT);
                open_session(&mut cluster, id).unwrap();
            }
        }
        assert!(rejected_count > 0, "{}", strategy.traits.name);
        execute(&mut cluster, 1, &[5, 1]).unwrap();
        cluster.converge();
    }
}
