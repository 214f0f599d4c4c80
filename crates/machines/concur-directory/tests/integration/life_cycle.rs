//! The commands of a namespace's life, and the hosting rules that follow from them.

use crate::model::{ExecuteChecked, Model, names};
use concur_base::{Epoch, GroupId, Time, Wire};
use concur_directory::{
    Agent, Command, DIRECTORY_NAME, Directory, DirectoryError, DirectoryRequest, Holder, HostingAction, HostingState, LocalCopy, LocalNode,
    NamespaceUpdate, NewNamespace, NodeState, Placement, RegionRule, RequestInternals, RunningGroup, Survival, hosting_action, next_change,
};
use concur_peers::{Change, Configuration, Newcomer};
use std::time::Duration;

fn move_to(model: &mut Model, id: GroupId, members: &[&str]) {
    let mut update = NamespaceUpdate::default();
    update.members = Some(names(members));
    model.send(DirectoryRequest::update_namespace("orders", update)).unwrap();
    model.reconfigure(id);
}

#[test]
fn replayed_creation_does_not_revive_a_removed_namespace() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let request = DirectoryRequest::create_namespace(NewNamespace::new("orders")).into_parts(99).0;
    let create = model.prepare(request.clone()).unwrap().unwrap();
    model.directory.execute_checked(create.clone()).unwrap();
    assert_eq!(model.prepare(request.clone()), Ok(None));
    let mut decoded = Directory::from_bytes(&model.directory.to_bytes()).unwrap();
    decoded.audit = model.directory.audit.clone();
    assert_eq!(decoded, model.directory);
    model.send(DirectoryRequest::remove_namespace("orders", false)).unwrap();
    assert!(model.create("orders", |_| {}).unwrap_err().to_string().contains("still being erased"));
    model.erase_copies(GroupId(99));
    model.directory.execute_checked(create).unwrap();
    assert!(model.directory.namespaces.is_empty() && model.prepare(request).is_err());
}

/// The voters of a new namespace in a cluster of this size, or the refusal. The first node of `down` has been absent for long.
fn voters_beside_down_nodes(size: usize, replicas: u32, down: &[&str]) -> Result<Vec<String>, DirectoryError> {
    let mut model = Model::with_nodes(&vec!["a"; size]);
    model.availability.unreachable = names(down).into_iter().collect();
    model.availability.absent = [down[0].into()].into();

    let mut namespace = NewNamespace::new("orders");
    namespace.placement = Placement::Planned { replicas, survive: Survival::Node };
    let request = DirectoryRequest::create_namespace(namespace).into_parts(99).0;
    let command = model.directory.prepare_beside_down_node(request, &model.environment())?;
    model.directory.execute_checked(command.unwrap()).unwrap();
    Ok(Vec::from_iter(model.namespace("orders").voters()))
}

#[test]
fn new_namespace_takes_a_down_node_only_as_its_last_voter() {
    assert_eq!(voters_beside_down_nodes(3, 3, &["n0"]), Ok(names(&["n0", "n1", "n2"])));
    assert_eq!(voters_beside_down_nodes(4, 3, &["n0"]), Ok(names(&["n1", "n2", "n3"])));
    assert_eq!(voters_beside_down_nodes(4, 3, &["n0", "n1"]), Ok(names(&["n1", "n2", "n3"])));

    // These would have no quorum, or too few nodes.
    let refusal = voters_beside_down_nodes(3, 3, &["n0", "n1"]).unwrap_err().to_string();
    assert!(refusal.ends_with("start the unreachable nodes: n0, n1"), "{refusal}");
    assert!(voters_beside_down_nodes(2, 2, &["n0"]).is_err());
    assert!(voters_beside_down_nodes(3, 4, &["n0"]).is_err());
}

#[test]
fn forced_removal_frees_the_name_and_keeps_the_erase_order() {
    let mut model = Model::with_nodes(&["a"; 4]);
    let old_id = model.create("orders", |_| {}).unwrap();
    model.availability.unreachable = ["n0".into()].into();
    assert!(model.send(DirectoryRequest::remove_namespace("orders", false)).is_err());
    model.send(DirectoryRequest::remove_namespace("orders", true)).unwrap();
    assert_ne!(model.create("orders", |_| {}).unwrap(), old_id);
    let old = &model.directory.namespaces[&old_id];
    let copy = LocalCopy { configuration: Some(&old.configuration), is_removed: false, tombstone: None };
    assert!(matches!(hosting_action(old, "n0", 1, copy), Some(HostingAction::Erase(_))));
}

#[test]
fn only_the_named_disk_bootstraps_and_only_once() {
    let mut model = Model::with_nodes(&["a"; 4]);
    model.create("orders", |_| {}).unwrap();
    let orders = model.namespace("orders");
    assert!(matches!(hosting_action(orders, "n0", 1, LocalCopy::default()), Some(HostingAction::Bootstrap(_))));
    assert_eq!(hosting_action(orders, "n0", 2, LocalCopy::default()), None);
    assert_eq!(hosting_action(orders, "n0", 1, LocalCopy { configuration: None, is_removed: false, tombstone: Some(Epoch(3)) }), None);
    assert_eq!(hosting_action(orders, "n3", 1, LocalCopy::default()), None);
}

#[test]
fn new_disk_joins_only_after_its_registration() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let id = model.create("orders", |_| {}).unwrap();
    model.register("n0", 2);
    let orders = model.namespace("orders");
    let rebuild = next_change(&model.directory, orders, &Default::default()).unwrap();
    model.report(id, orders.configuration.next(&rebuild, concur_decision::find).unwrap());
    let mut node = LocalNode { identity: Newcomer { name: "n0".into(), ..Newcomer::default() }, incarnation: 3, ..LocalNode::default() };
    let (name, configuration) = (DIRECTORY_NAME.into(), Configuration::initial("raft", Vec::new()).into());
    node.groups
        .insert(GroupId(99), RunningGroup { name, configuration, is_per_key: false, is_leader: false, is_removed: false, tie: None });
    let joins = |directory: &Directory| {
        let pass = Agent::new(GroupId(99), Duration::MAX).plan_pass(directory, &node, &HostingState::default(), Time(0));
        pass.hosting.groups.contains_key(&id)
    };
    assert!(!joins(&model.directory), "the previous disk may have left the namespace since this version");
    model.register("n0", 3);
    assert!(joins(&model.directory));
}

#[test]
fn leaver_returns_only_after_it_has_erased_its_copy() {
    let mut model = Model::with_nodes(&["a"; 4]);
    let id = model.create("orders", |_| {}).unwrap();
    move_to(&mut model, id, &["n1", "n2", "n3"]);
    let with_erase_order = model.namespace("orders").clone();
    let epoch = with_erase_order.configuration.epoch;
    assert_eq!(with_erase_order.holders["n0"], Holder::Leaver(epoch));
    move_to(&mut model, id, &["n0", "n1", "n2"]);
    assert!(!model.namespace("orders").voters().contains("n0"));
    model.erase_copies(id);
    model.reconfigure(id);
    let orders = model.namespace("orders");
    assert!(orders.voters().contains("n0") && orders.target.is_none());
    let copy = LocalCopy { configuration: Some(&orders.configuration), is_removed: false, tombstone: Some(epoch) };
    assert_eq!(hosting_action(&with_erase_order, "n0", 1, copy), Some(HostingAction::ConfirmOnly(epoch)), "a late order erases nothing");
    move_to(&mut model, id, &["n1", "n2", "n3"]);
    let copy = LocalCopy { configuration: Some(&model.namespace("orders").configuration), is_removed: false, tombstone: Some(epoch) };
    assert_eq!(
        hosting_action(&with_erase_order, "n0", 1, copy),
        Some(HostingAction::ConfirmOnly(epoch)),
        "nor after the node has left again"
    );
}

#[test]
fn orphan_gets_an_erase_order_only_in_the_reported_epoch() {
    let mut model = Model::with_nodes(&["a"; 4]);
    let id = model.create("orders", |_| {}).unwrap();
    let first = model.namespace("orders").configuration.clone();
    move_to(&mut model, id, &["n1", "n2", "n3"]);
    model.erase_copies(id);
    let (epoch, copy) =
        (model.namespace("orders").configuration.epoch, LocalCopy { configuration: Some(&first), is_removed: false, tombstone: None });
    assert_eq!(hosting_action(model.namespace("orders"), "n1", 1, copy), None, "a lagging member is no orphan");
    assert_eq!(hosting_action(model.namespace("orders"), "n0", 1, copy), Some(HostingAction::ReportOrphan(epoch)));
    let report = Command::ReportOrphan { id, node: "n0".into(), epoch };
    model.directory.execute_checked(report.clone()).unwrap();
    assert_eq!(hosting_action(model.namespace("orders"), "n0", 1, copy), Some(HostingAction::Erase(epoch)));

    model.erase_copies(id);
    move_to(&mut model, id, &["n0", "n1", "n2"]);
    assert_eq!(model.directory.execute_checked(report), Err(DirectoryError::Conflict));
    let mut orders = model.namespace("orders").clone();
    assert!(matches!(hosting_action(&orders, "n0", 1, copy), Some(HostingAction::ReportOrphan(_))), "n0 is another member now");
    orders.configuration.history = orders.configuration.epoch;
    assert_eq!(hosting_action(&orders, "n0", 1, copy), None, "a copy of another history is kept");
}

#[test]
fn removed_replica_is_erased_when_its_node_is_a_learner_again() {
    let mut model = Model::with_nodes(&["a"; 3]);
    model.create("orders", |_| {}).unwrap();
    let mut orders = model.namespace("orders").clone();
    let (as_voter, name) = (orders.configuration.clone(), orders.configuration.members[0].name.clone());
    orders.configuration.members[0].role = concur_peers::Role::Promised { replaces: None };
    let (as_learner, epoch) = (orders.configuration.clone(), as_voter.epoch);
    let copy = |configuration, is_removed| LocalCopy { configuration: Some(configuration), is_removed, tombstone: None };
    assert_eq!(hosting_action(&orders, &name, 1, copy(&as_learner, false)), None);
    assert_eq!(hosting_action(&orders, &name, 1, copy(&as_voter, true)), None, "an evicted voter's votes may still be needed");
    assert_eq!(hosting_action(&orders, &name, 1, copy(&as_learner, true)), Some(HostingAction::ReportOrphan(epoch)));
    orders.holders.insert(name.clone(), Holder::Leaver(epoch));
    assert_eq!(hosting_action(&orders, &name, 1, copy(&as_learner, true)), Some(HostingAction::Erase(epoch)));
}

#[test]
fn voter_is_rebuilt_although_its_node_has_lost_another_disk_since() {
    let mut model = Model::with_nodes(&["a"; 3]);
    model.create("orders", |_| {}).unwrap();
    let voter = model.namespace("orders").configuration.members[0].clone();
    let node = model.directory.nodes.get_mut(&voter.name).unwrap();
    (node.lost_incarnation, node.incarnation) = (Some(voter.incarnation + 1), voter.incarnation + 2);
    let change = concur_directory::next_change(&model.directory, model.namespace("orders"), &Default::default());
    assert_eq!(change, Some(concur_peers::Change::Rebuild { id: voter.id }));
}

#[test]
fn leaving_node_is_not_forgotten_while_it_is_a_member_that_must_erase_an_earlier_copy() {
    let mut model = Model::with_nodes(&["a"; 4]);
    let id = model.create("orders", |new| new.members = names(&["n0", "n1", "n3"])).unwrap();
    let epoch = model.namespace("orders").configuration.epoch;
    model.directory.execute_checked(Command::ReportOrphan { id, node: "n3".into(), epoch }).unwrap();
    model.availability.unreachable.insert("n3".into());
    let refusal = model.send(DirectoryRequest::remove_node("n3", true)).unwrap_err().to_string();
    assert!(refusal.contains("their members are pinned"), "{refusal}");

    let forgetting = Command::ForgetNode { name: "n3".into() };
    model.directory.execute_checked(Command::SetNodeState { name: "n3".into(), state: NodeState::Leaving }).unwrap();
    assert!(!model.leader_commands().contains(&forgetting));

    move_to(&mut model, id, &["n0", "n1", "n2"]);
    assert!(model.leader_commands().contains(&forgetting));
    model.directory.execute_checked(forgetting).unwrap();
}

#[test]
fn leaving_node_is_not_forgotten_while_a_target_names_it() {
    let mut model = Model::with_nodes(&["a"; 4]);
    let id = model.create("orders", |_| {}).unwrap();
    move_to(&mut model, id, &["n1", "n2", "n3"]);
    move_to(&mut model, id, &["n0", "n1", "n2"]);
    assert!(matches!(model.namespace("orders").holders["n0"], Holder::Leaver(_)));
    model.directory.execute_checked(Command::SetNodeState { name: "n0".into(), state: NodeState::Leaving }).unwrap();
    assert_eq!(model.directory.execute_checked(Command::ForgetNode { name: "n0".into() }), Err(DirectoryError::Conflict));
}

#[test]
fn only_newcomer_outside_the_rule_is_dropped_from_the_target() {
    let mut model = Model::with_nodes(&["a", "b"]);
    let id = model.create("orders", |new| new.members = names(&["n0"])).unwrap();
    let mut spec = model.namespace("orders").spec.clone();
    (spec.regions, spec.placement) = (RegionRule::Jurisdiction("b".into()), Placement::Planned { replicas: 1, survive: Survival::Node });
    model.directory.execute_checked(Command::Update { id, spec, target: None }).unwrap();
    assert_eq!(Vec::from_iter(model.place().unwrap().target), ["n1"]);
    let node = Newcomer { name: "n1".into(), region: "a".into(), ..Newcomer::default() };
    model.directory.execute_checked(Command::Register { node, incarnation: 1, groups: Vec::new(), regions: Default::default() }).unwrap();
    assert_eq!(Vec::from_iter(model.place().unwrap().target), ["n0"]);
}

#[test]
fn outdated_plans_and_reports_have_no_effect() {
    let mut model = Model::with_nodes(&["a"; 4]);
    let id = model.create("orders", |_| {}).unwrap();
    let first = model.namespace("orders").clone();
    move_to(&mut model, id, &["n1", "n2", "n3"]);
    let moved = model.namespace("orders").clone();
    let place = Command::Place { id, generation: first.generation, target: first.voters() };
    assert_eq!(model.directory.execute_checked(place), Err(DirectoryError::Conflict));
    model.report(id, first.configuration);
    assert_eq!(*model.namespace("orders"), moved);
}

#[test]
fn voter_is_rebuilt_exactly_while_its_disk_is_lost() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let id = model.create("orders", |_| {}).unwrap();
    let is_rebuilt = |model: &Model| {
        matches!(next_change(&model.directory, model.namespace("orders"), &Default::default()), Some(Change::Rebuild { .. }))
    };
    model.send(DirectoryRequest::rebuild_node("n0")).unwrap();
    assert!(!is_rebuilt(&model), "the node runs");
    model.availability.unreachable = ["n0".into()].into();
    model.send(DirectoryRequest::rebuild_node("n0")).unwrap();
    assert!(is_rebuilt(&model));
    model.register("n0", 1);
    assert!(!is_rebuilt(&model), "the disk has returned");
    model.register("n0", 2);
    assert!(is_rebuilt(&model), "a new disk has replaced it");
    model.reconfigure(id);
    assert_eq!(model.namespace("orders").configuration.member_by_name("n0").unwrap().incarnation, 2);
}
