//! Orders that cannot proceed: their reasons, their effect on other orders, and their withdrawal.

use crate::model::{ExecuteChecked, Model, names};
use concur_base::{GroupId, StateMachine, Time};
use concur_directory::{
    Agent, Command, Directory, DirectoryError, DirectoryRequest, Goal, HostingState, LocalNode, NamespaceUpdate, NewNamespace, NewNode,
    NodeState, Placement, Progress, RegionRule, RequestInternals, Survival,
};
use concur_peers::Change;
use std::time::Duration;

const ONE_REPLICA: Placement = Placement::Planned { replicas: 1, survive: Survival::Node };

fn set(model: &mut Model, name: &str, change: impl FnOnce(&mut NamespaceUpdate)) {
    let mut update = NamespaceUpdate::default();
    change(&mut update);
    model.send(DirectoryRequest::update_namespace(name, update)).unwrap();
}

/// `healthy` must leave n0, and only n1 may take it. `a` and `b` are on n2, and move to `target`.
fn drain_behind_two_moves(target: &[&str]) -> Model {
    let mut model = Model::with_nodes(&["x", "x", "y", "y"]);
    model.create("healthy", |new| (new.placement, new.regions) = (ONE_REPLICA, RegionRule::Jurisdiction("x".into()))).unwrap();
    for name in ["a", "b"] {
        model.create(name, |new| new.members = names(&["n2"])).unwrap();
        set(&mut model, name, |update| update.members = Some(names(target)));
    }
    model.send(DirectoryRequest::drain_node("n0")).unwrap();
    model
}

/// Lets an agent watch the unchanged cluster for this long.
fn observe(model: &mut Model, seconds: u64) {
    let mut agent = Agent::new(GroupId(99), Duration::from_secs(600));
    let node = LocalNode { unreachable: model.availability.unreachable.clone(), ..LocalNode::default() };
    for now in [Time(0), Time(0) + Duration::from_secs(seconds)] {
        model.availability = (*agent.plan_pass(&model.directory, &node, &HostingState::default(), now).availability).clone();
    }
}

#[track_caller]
fn assert_waits(model: &Model, goal: Goal<'_>, reason: &str, withdrawal: &str) {
    let view = model.view();
    assert!(matches!(goal.progress(&view), Progress::Waiting(message) if message.contains(reason)), "{:?}", goal.progress(&view));
    assert!(goal.withdrawal(&view).is_some_and(|sentence| sentence.contains(withdrawal)), "{:?}", goal.withdrawal(&view));
}

#[test]
fn moves_that_cannot_proceed_hold_no_slots() {
    let goal = Goal::NamespacePlaced { name: "a", placement_id: None };
    for (unreachable, seconds, reason) in
        [("n2", 0, "no quorum: n2 is unreachable"), ("n3", 0, "destination n3 is unreachable"), ("", 10, "has not made the next change")]
    {
        let mut model = drain_behind_two_moves(&["n1", "n2", "n3"]);
        assert_eq!(model.place(), None);
        assert_waits(&model, Goal::NodeEvacuated("n0"), "slots of n1 are taken by a and b", "concur node cancel n0");
        model.availability.unreachable = [unreachable.into()].into();
        observe(&mut model, seconds);
        assert_waits(&model, goal, reason, "concur namespace cancel a");
        assert_eq!(model.place().unwrap().namespace, "healthy");
    }
}

#[test]
fn dead_destination_is_named_at_once_and_replaced_after_ten_seconds() {
    let mut model = Model::with_nodes(&["a"; 3]);
    model.create("orders", |new| new.placement = ONE_REPLICA).unwrap();
    model.send(DirectoryRequest::drain_node("n0")).unwrap();
    model.availability.unreachable = ["n0".into()].into();
    assert_eq!(model.place(), None, "a namespace without a quorum gets no destination");
    model.availability.unreachable.clear();
    model.availability.unreachable = model.place().unwrap().target;
    assert_waits(&model, Goal::NodeEvacuated("n0"), "destination n1 is unreachable", "concur node cancel n0");
    observe(&mut model, 9);
    assert_eq!(model.place(), None);
    observe(&mut model, 10);
    assert_eq!(Vec::from_iter(model.place().unwrap().target), ["n2"]);
}

#[test]
fn full_destination_is_awaited_until_another_fits_and_is_then_avoided() {
    let mut model = Model::with_nodes(&["a"]);
    for name in ["a", "b", "c"] {
        model.create(name, |new| new.placement = ONE_REPLICA).unwrap();
    }
    model.add_node("a");
    model.send(DirectoryRequest::drain_node("n0")).unwrap();
    assert_eq!(std::iter::from_fn(|| model.place()).count(), 2);
    let mut agent = Agent::new(GroupId(99), Duration::from_secs(600));
    let mut report_full_disks = |model: &mut Model, nodes: &[&str], seconds| {
        let node = LocalNode { out_of_space: names(nodes).into_iter().collect(), ..LocalNode::default() };
        let pass = agent.plan_pass(&model.directory, &node, &HostingState::default(), Time(0) + Duration::from_secs(seconds));
        model.availability = (*pass.availability).clone();
    };
    report_full_disks(&mut model, &["n1"], 0);
    assert_eq!(model.place(), None);
    assert_waits(&model, Goal::NodeEvacuated("n0"), "c waits: the disk of its destination n1 is full", "concur node cancel n0");
    model.add_node("a");
    while let Some(planned_move) = model.place() {
        model.reconfigure(planned_move.id);
        model.erase_copies(planned_move.id);
    }
    assert_eq!(model.directory.namespaces_on("n2").count(), 3);
    for (seconds, is_balancing) in [(599, false), (600, true)] {
        report_full_disks(&mut model, &[], seconds);
        assert_eq!(model.place().is_some(), is_balancing);
    }
}

#[test]
fn each_wait_names_its_reason_and_its_withdrawal() {
    let mut model = drain_behind_two_moves(&["n2"]);
    let mut new = NewNamespace::new("new");
    new.members = names(&["n3"]);
    let id = model.directory.namespace("b").unwrap().0;
    model.send(DirectoryRequest::create_namespace(new)).unwrap();
    model.send(DirectoryRequest::remove_namespace("b", false)).unwrap();
    model.send(DirectoryRequest::add_node(NewNode::new("n4", "n4:2380"))).unwrap();
    model.availability.unreachable = names(&["n2", "n3", "n4"]).into_iter().collect();
    assert_waits(
        &model,
        Goal::NodeEvacuated("n0"),
        "planner is paused while a third of the nodes or more are unreachable (n2, n3)",
        "cancel",
    );
    assert_waits(&model, Goal::NamespaceStarted("new"), "n3 is unreachable", "concur namespace remove new --force");
    assert_waits(&model, Goal::NamespaceErased { name: "b", id, force: false }, "unreachable nodes: n2", "cannot be withdrawn");
    assert_waits(&model, Goal::NodeJoined("n4"), "cannot be reached at n4:2380", "concur node remove n4");
    model.send(DirectoryRequest::rebuild_node("n3")).unwrap();
    assert_waits(&model, Goal::NodeRebuilt("n3"), "declared lost", "old data directory");
}

#[test]
fn change_that_the_quorums_forbid_is_named() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let id = model.create("orders", |new| new.strategy = "multipaxos".into()).unwrap();
    let quorums = Change::Quorums { counts: Some((3, 1, 3)), by_region: false };
    model.report(id, model.namespace("orders").configuration.next(&quorums, concur_decision::find).unwrap());
    set(&mut model, "orders", |update| update.members = Some(names(&["n0", "n1"])));
    assert_waits(&model, Goal::NamespacePlaced { name: "orders", placement_id: None }, "quorums would be invalid", "cancel orders");
}

#[test]
fn rebuild_is_done_only_when_every_namespace_has_the_new_disk() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let id = model.create("orders", |_| {}).unwrap();
    model.register("n0", 2);
    assert!(matches!(Goal::NodeRebuilt("n0").progress(&model.view()), Progress::Waiting(reason) if reason.contains("lost disk of n0")));
    model.reconfigure(id);
    assert_eq!(Goal::NodeRebuilt("n0").progress(&model.view()), Progress::Done);
}

#[test]
fn withdrawal_restores_the_placement_after_any_step_but_the_last() {
    for step_count in 0..=3 {
        let mut model = Model::with_nodes(&["a", "a", "a", "b", "b", "b"]);
        let id = model.create("orders", |new| new.members = names(&["n0", "n1", "n2"])).unwrap();
        let before = model.namespace("orders").clone();
        let order = |update: &mut NamespaceUpdate| {
            (update.placement, update.regions) = (Some(Placement::default()), Some(RegionRule::Jurisdiction("b".into())));
        };
        set(&mut model, "orders", order);
        let goal = Goal::NamespacePlaced { name: "orders", placement_id: Some(model.view().namespaces[0].placement_id) };
        for _ in 0..step_count {
            set(&mut model, "orders", order);
            model.place().unwrap();
            model.reconfigure(id);
            model.erase_copies(id);
        }
        let mut restarted = Directory::default();
        restarted.load(&mut model.directory.image()).unwrap();
        model.directory = restarted;
        let results = [(); 2].map(|()| model.send(DirectoryRequest::cancel_namespace_change("orders")).is_ok());
        assert_eq!(results, [step_count < 3; 2]);
        if step_count < 3 {
            assert!(matches!(goal.progress(&model.view()), Progress::Failed(reason) if reason.contains("withdrawn")));
            model.reconfigure(id);
            assert_eq!((&model.namespace("orders").spec, model.namespace("orders").voters()), (&before.spec, before.voters()));
        }
        assert_eq!(model.view().namespaces[0].withdrawal, None);
    }
}

#[test]
fn removal_is_withdrawn_only_while_the_node_has_a_namespace() {
    let mut model = Model::with_nodes(&["a"; 4]);
    let id = model.create("orders", |_| {}).unwrap();
    for order in [DirectoryRequest::drain_node("n0"), DirectoryRequest::remove_node("n0", true)] {
        for withdrawal in [DirectoryRequest::cancel_node_change("n0"), DirectoryRequest::add_node(NewNode::new("n0", "n0:2380"))] {
            [order.clone(), withdrawal.clone(), withdrawal].into_iter().for_each(|request| model.send(request).unwrap());
            assert_eq!(model.directory.nodes["n0"].state, NodeState::Active);
        }
    }
    model.send(DirectoryRequest::remove_node("n0", true)).unwrap();
    model.place().unwrap();
    model.reconfigure(id);
    assert_eq!(model.directory.execute_checked(Command::CancelRemoval { name: "n0".into() }), Err(DirectoryError::Conflict));
    assert_waits(&model, Goal::NodeEvacuated("n0"), "erasing its copies", "cannot be withdrawn");
}

#[test]
fn level_four_gets_only_the_commands_that_it_knows() {
    let mut model = Model::with_nodes(&["a"; 4]);
    model.feature_level = Some(4);
    model.create("orders", |_| {}).unwrap();
    model.send(DirectoryRequest::remove_node("n0", true)).unwrap();
    assert!(model.send(DirectoryRequest::cancel_node_change("n0")).unwrap_err().to_string().contains("feature level 5"));
    set(&mut model, "orders", |update| update.members = Some(names(&["n3"])));
    let withdrawal = model.prepare(DirectoryRequest::cancel_namespace_change("orders").into_parts(0).0);
    assert!(matches!(withdrawal, Ok(Some(Command::Update { target: Some(target), .. })) if target.len() == 3));
    assert!(model.directory.image().all(|(key, _)| !key.starts_with(b"placements")));
}

#[test]
fn namespace_with_direct_votes_waits_for_the_feature_level() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let with_direct_votes = |namespace: &mut NewNamespace| namespace.strategy = "raft-direct".into();
    model.feature_level = Some(5);
    assert!(model.create("orders", with_direct_votes).unwrap_err().to_string().contains("feature level 6"));

    model.feature_level = None;
    model.create("orders", with_direct_votes).unwrap();
}
