//! The groups that would lose their quorum if one node stopped.

use crate::model::{Model, names};
use concur_directory::health::{Cause, Finding, quorum_losses};
use concur_directory::{ClusterView, DIRECTORY_NAME, QuorumChoice};
use concur_proto::concur::admin::v1::{NodeHealth, NodeStatus, ReplicaStatus, StatusResponse};

/// A listing and the nodes' reports, for a test to damage.
struct Snapshot {
    view: ClusterView,
    status: StatusResponse,
}

impl Snapshot {
    /// Five healthy nodes, which all vote in the directory. `orders` is on the first `voter_count`.
    fn new(voter_count: usize) -> Self {
        let nodes = names(&["n0", "n1", "n2", "n3", "n4"]);
        let voters = nodes[..voter_count].to_vec();
        let mut model = Model::with_nodes(&["eu"; 5]);
        model.create("orders", |_| {}).unwrap();
        let mut view = model.view();
        view.namespaces[0].voters.clone_from(&voters);

        let replica = |namespace: &str, voters: &[String]| ReplicaStatus {
            namespace: namespace.into(),
            is_voter: true,
            has_quorum: true,
            leader: "n0".into(),
            voters: voters.to_vec(),
            epoch: 7,
            applied: 1_000_000,
            ..Default::default()
        };
        let report = |name: &String| {
            let mut replicas = vec![replica(DIRECTORY_NAME, &nodes)];
            replicas.extend(voters.contains(name).then(|| replica("orders", &voters)));
            NodeStatus { name: name.clone(), health: NodeHealth::Healthy.into(), replicas, ..Default::default() }
        };
        Self { view, status: StatusResponse { nodes: nodes.iter().map(report).collect(), ..Default::default() } }
    }

    fn stop(&mut self, index: usize) {
        self.status.nodes[index].set_health(NodeHealth::Unreachable);
        self.status.nodes[index].replicas.clear();
        self.status.nodes[index].findings.push(Finding::new(Cause::NodeUnreachable, "connection refused").into());
    }

    fn orders_at(&mut self, index: usize) -> &mut ReplicaStatus {
        &mut self.status.nodes[index].replicas[1]
    }

    fn reasons(&self, node: &str) -> Vec<String> {
        quorum_losses(&self.status, &self.view, node, concur_decision::find).into_iter().map(|loss| loss.reason).collect()
    }
}

#[test]
fn only_a_working_voter_counts() {
    type Damage = fn(&mut Snapshot);
    let table: [(Damage, &str); 10] = [
        (|it| it.stop(2), "n2 is down"),
        (|it| it.status.nodes[2].findings.push(Finding::new(Cause::DiskFull, "full").into()), "n2 cannot write"),
        (|it| it.view.nodes[2].rebuilding.push("orders".into()), "n2 is rebuilding its copy"),
        (|it| it.orders_at(2).namespace_id = 99, "n2 reports no copy"),
        (|it| it.orders_at(2).alarms.push(concur_directory::alarms::DIVERGED_ALARM.into()), "n2 has diverged"),
        (|it| it.orders_at(2).applied = 0, "n2 is catching up"),
        (|it| it.orders_at(2).epoch = 6, "n2 is catching up"),
        (|it| it.orders_at(2).has_quorum = false, "n2 has no leader"),
        (|it| it.orders_at(2).is_voter = false, "n2 does not vote yet"),
        (|it| it.status.nodes[2].replicas[0].disconnected.push("n1".into()), "n1 does not reach n2"),
    ];
    for (damage, fault) in table {
        let mut snapshot = Snapshot::new(3);
        snapshot.orders_at(1).applied -= 100;
        assert!(snapshot.reasons("n0").is_empty());

        damage(&mut snapshot);

        assert_eq!(snapshot.reasons("N0"), [format!("namespace orders would have no quorum without n0: {fault}")]);
        assert!(snapshot.reasons("n2").is_empty(), "{fault}");
        assert!(snapshot.reasons("n4").is_empty(), "{fault}");
    }
}

#[test]
fn directory_and_a_single_voter_are_reported() {
    let mut snapshot = Snapshot::new(1);
    snapshot.stop(3);
    snapshot.stop(4);

    let directory_loss = "the directory would have no quorum without n0: n3 is down, n4 is down";
    assert_eq!(snapshot.reasons("n0"), [directory_loss, "namespace orders would have no quorum without n0, which is its only voter"]);
}

#[test]
fn lost_quorum_is_told_from_an_endangered_one() {
    let mut snapshot = Snapshot::new(3);
    let is_already_lost = |it: &Snapshot| quorum_losses(&it.status, &it.view, "n0", concur_decision::find).pop().unwrap().is_already_lost;

    snapshot.stop(1);
    assert!(!is_already_lost(&snapshot));
    snapshot.stop(2);
    assert!(is_already_lost(&snapshot));
}

#[test]
fn weights_and_custom_quorums_decide() {
    let mut weighted = Snapshot::new(3);
    weighted.view.namespaces[0].weights.insert("n0".into(), 3);
    assert_eq!(weighted.reasons("n0").len(), 1);
    assert!(weighted.reasons("n1").is_empty());

    // Writes would continue, but no leader could be elected.
    let mut flexible = Snapshot::new(5);
    flexible.stop(4);
    assert!(flexible.reasons("n0").is_empty());
    flexible.view.namespaces[0].quorums = QuorumChoice::Sizes { prepare: 4, accept: 2, fast: 5 };
    assert_eq!(flexible.reasons("n0").len(), 1);
}

#[test]
fn both_sides_of_a_move_count() {
    // The namespace has shrunk to n0, and the directory has not heard of it.
    let mut shrunk = Snapshot::new(3);
    shrunk.orders_at(0).epoch = 9;
    shrunk.orders_at(0).voters = names(&["n0"]);
    assert_eq!(shrunk.reasons("n0").len(), 1);

    // The move to n3 endangers the namespace only once n3 has caught up.
    let mut moving = Snapshot::new(3);
    moving.view.namespaces[0].target = names(&["n3"]);
    moving.view.namespaces[0].learners = names(&["n3"]);
    let learner = ReplicaStatus { is_voter: false, applied: 0, ..moving.orders_at(0).clone() };
    moving.status.nodes[3].replicas.push(learner);
    assert!(moving.reasons("n3").is_empty());
    moving.orders_at(3).applied = 1_000_000;
    assert_eq!(moving.reasons("n3").len(), 1);
}
