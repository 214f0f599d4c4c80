//! Tests of the rules, on reports without a directory. `tests/system/findings.rs` injects the faults into real nodes.

use super::*;
use crate::health::alarms::DIVERGENCE_PREFIX;
use concur_proto::concur::admin::v1::problem::Kind;
use concur_proto::concur::admin::v1::{NamespaceHealth, NamespaceStatus, NodeHealth, NodeStatus, Problem, ReplicaStatus};

/// Assesses the namespace `app` with the voters `a` and `b`, in a protected cluster. Only `a` has reported.
fn assess(b: NodeHealth, edit: impl Fn(&mut ReplicaStatus)) -> (NamespaceHealth, Vec<Kind>) {
    let mut primary = ReplicaStatus { namespace: "default".into(), leader: "a".into(), quota_bytes: 100_000, ..Default::default() };
    (primary.is_voter, primary.has_quorum, primary.auth_enabled) = (true, true, Some(true));
    let mut replica = ReplicaStatus { namespace: "app".into(), voters: vec!["a".into(), "b".into()], ..primary.clone() };
    edit(&mut replica);
    let node = |name: &str, health, replicas| NodeStatus { name: name.into(), health, replicas, ..Default::default() };
    let mut status = StatusResponse {
        nodes: vec![node("a", NodeHealth::Healthy as i32, vec![primary, replica]), node("b", b as i32, Vec::new())],
        namespaces: vec![NamespaceStatus { name: "default".into(), is_primary: true, ..Default::default() }],
        ..Default::default()
    };
    assess_health(&mut status, None);
    let first_result = status.clone();
    assess_health(&mut status, None);
    assert_eq!(status, first_result);
    assert!(status.nodes[0].health() == NodeHealth::Healthy && status.namespaces[1].problems.is_empty(), "{status:?}");
    (status.namespaces[0].health(), status.namespaces[0].problems.iter().map(Problem::kind).collect())
}

#[test]
fn each_problem_affects_only_its_namespace() {
    use NamespaceHealth::{Available, Corrupt, Full, NoQuorum};
    let check =
        |edit: fn(&mut ReplicaStatus), health, kinds: &[Kind]| assert_eq!(assess(NodeHealth::Healthy, edit), (health, kinds.into()));
    check(|it| (it.auth_enabled, it.quota_bytes) = (None, 0), Available, &[]);
    check(|it| it.used_bytes = 81_000, Available, &[Kind::QuotaLow]);
    check(|it| it.used_bytes = 99_900, Full, &[Kind::QuotaExceeded]);
    check(|it| it.alarms.push("NOSPACE".into()), Full, &[Kind::QuotaExceeded]);
    check(|it| it.alarms.push("CORRUPT".into()), Corrupt, &[Kind::Corrupt]);
    check(|it| (it.auth_enabled, it.warnings) = (Some(false), vec![open_namespace_warning("app").to_string()]), Available, &[Kind::Open]);
    check(|it| it.warnings.push(format!("{DIVERGENCE_PREFIX}app")), Available, &[Kind::Corrupt]);
    check(|it| it.has_copied_root_hash = true, Available, &[Kind::CopiedRootHash]);
    check(|it| it.leader.clear(), NoQuorum, &[Kind::NoQuorum]);
    check(|it| (it.has_quorum, it.used_bytes) = (false, 99_900), NoQuorum, &[Kind::NoQuorum, Kind::QuotaExceeded]);
}

#[test]
fn node_without_any_leader_is_degraded() {
    let node = NodeStatus { health: NodeHealth::Healthy as i32, replicas: vec![ReplicaStatus::default()], ..Default::default() };
    let mut status = StatusResponse { nodes: vec![node], ..Default::default() };
    assess_health(&mut status, None);
    assert_eq!(status.nodes[0].health(), NodeHealth::Degraded);
}

#[test]
fn only_a_voter_vouches_for_a_quorum() {
    let observe = |it: &mut ReplicaStatus| (it.is_voter, it.voters) = (false, vec!["b".into()]);
    assert_eq!(assess(NodeHealth::Unreachable, observe).0, NamespaceHealth::NoQuorum);
    assert_eq!(assess(NodeHealth::Unknown, observe).0, NamespaceHealth::Unknown);
    assert_eq!(assess(NodeHealth::Unreachable, |_| ()), (NamespaceHealth::Available, vec![Kind::VoterUnreachable]));
}

/// The report of one of the voters a, b and c. `sides` lists the running ones, grouped by who reaches whom.
fn report(name: &str, sides: &[&str]) -> NodeStatus {
    let mut node = NodeStatus { name: name.into(), health: NodeHealth::Unreachable as i32, ..Default::default() };
    let Some(side) = sides.iter().find(|side| side.contains(name)) else { return node };

    let voters = ["a", "b", "c"].map(String::from).to_vec();
    let disconnected = voters.iter().filter(|voter| !side.contains(*voter)).cloned().collect();
    let (has_quorum, namespace) = (side.len() > 1, "default".into());
    let leader = if has_quorum { side[..1].into() } else { String::new() };
    node.replicas.push(ReplicaStatus { namespace, is_voter: true, has_quorum, leader, voters, disconnected, ..Default::default() });
    node.set_health(NodeHealth::Healthy);
    node
}

#[test]
fn partitions_differ_from_lost_quorums() {
    let table: [(&[&str], &[&str]); 6] = [
        (&["abc"], &[]),
        (&["ab"], &["node_unreachable c"]),
        (&["a", "bc"], &["node_cut_off a"]),
        (&["a", "b", "c"], &["voters_disconnected default"]),
        (&["a", "b"], &["voters_disconnected default", "node_unreachable c"]),
        (&["a"], &["no_quorum default", "node_unreachable b", "node_unreachable c"]),
    ];
    for (sides, expected) in table {
        let mut status = StatusResponse { nodes: ["a", "b", "c"].map(|name| report(name, sides)).into(), ..Default::default() };
        assess_health(&mut status, None);

        let found: Vec<_> = status.findings.iter().map(|it| format!("{} {}{}", it.cause, it.node, it.namespace)).collect();
        assert_eq!(found, expected, "{sides:?}");
        for finding in &status.findings {
            let remedy = finding.remedy.as_ref().unwrap();
            let concerns_silent_node = matches!(finding.known_cause(), Some(Cause::NoQuorum | Cause::NodeUnreachable));
            assert_eq!([remedy.is_destructive, !remedy.condition.is_empty()], [concerns_silent_node; 2], "{finding:?}");
        }
    }
}

#[test]
fn remedy_quotes_its_arguments() {
    assert_eq!(Remedy::command(&["node", "it's $(x)"]).description, r#"run `concur node "it's "'$(x)'`"#);
}

#[test]
fn lost_shard_is_removed_with_its_route() {
    let message = |name| crate::Outage::data_loss(name, "a").message;
    assert!(message("orders").contains("`concur namespace remove orders`"));
    assert!(message("players.a922d41b.000").contains("remove its route from the keyspace players"));
}
