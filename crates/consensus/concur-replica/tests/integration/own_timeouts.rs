//! A group's timeouts follow the distances between its own members.

use crate::test_cluster::{Setup, TestCluster};
use concur_peers::{Change, GroupTimeouts, Newcomer, Outcome, TimeoutRule};
use std::collections::BTreeMap;
use std::time::Duration;

#[test]
fn timeout_is_short_until_a_distant_member_joins() {
    let cluster_timeouts = GroupTimeouts { heartbeat: Duration::from_millis(300), election: Duration::from_secs(3) };
    let (near, far) = (Duration::ZERO, Duration::from_millis(300));
    let row = |here, there| BTreeMap::from([(String::new(), here), ("far".to_owned(), there)]);
    let round_trips = BTreeMap::from([(String::new(), row(near, far)), ("far".to_owned(), row(far, near))]);
    let timeout_rule = Some(TimeoutRule::new(cluster_timeouts, round_trips));
    let mut cluster = TestCluster::new(Setup { timeout_rule, ..Setup::new(concur_decision::find("raft").unwrap(), 3) });
    assert_eq!(cluster.replica(0).settings().config.election, Duration::from_secs(1));

    cluster.run_for(Duration::from_secs(5));
    let newcomer = Newcomer { name: "n4".into(), peer: "n4:2380".into(), region: "far".into(), ..Newcomer::default() };
    assert!(matches!(cluster.request_change(0, Change::Add { newcomer, votes: false }), Outcome::Done(_)));
    assert_eq!(cluster.replica(0).settings().config.election, cluster_timeouts.election);

    cluster.crash(0);
    cluster.start(0);
    assert_eq!(cluster.replica(0).settings().config.heartbeat, cluster_timeouts.heartbeat);
}
