//! The growth of a route: its steps, its refusals, the placement of its children and the removal of its parents.

use crate::model::{ExecuteChecked, Model};
use concur_base::{GroupId, StateMachine, Time};
use concur_directory::{
    Agent, Command, Directory, DirectoryError, DirectoryRequest, ErasureRecord, ErasureReport, Goal, Growth, GrowthStage, GrowthStep,
    HostingState, Job, KeyspaceChange, KeyspaceStep, KeyspaceView, NamespaceUpdate, NewRoute, Operation, PARENT_RETENTION, ParentPhase,
    ParentProgress, Progress, RegionRule, RequestInternals,
};
use concur_peers::Change;
use concur_proto::concur::admin::v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const NAME: &str = "players";
const PREFIX: &str = "eu/";

/// Three nodes, with a ready route of this many shards.
pub(crate) fn cluster(shard_count: u32) -> Model {
    cluster_with(NewRoute::new(PREFIX, shard_count))
}

fn cluster_with(route: NewRoute) -> Model {
    let mut model = Model::with_nodes(&["a", "b", "c"]);
    change(&mut model, KeyspaceChange::Create).unwrap();
    change(&mut model, KeyspaceChange::AddRoute(route)).unwrap();
    for shard in listed_shards(&model) {
        start(&mut model, &shard);
    }
    model
}

/// A route that has switched from two shards to four, none of which is open.
pub(crate) fn switched() -> Model {
    let mut model = cluster(2);
    set_count(&mut model, 4).unwrap();
    start_children(&mut model);
    report_all(&mut model, ParentPhase::CaughtUp);
    assert_eq!(advance(&mut model, false), [GrowthStep::Switch]);
    model
}

pub(crate) fn set_count(model: &mut Model, shard_count: u32) -> Result<(), DirectoryError> {
    change(model, KeyspaceChange::SetShardCount { prefix: PREFIX.into(), shard_count })
}

pub(crate) fn growth(model: &Model) -> Growth {
    model.directory.growth_at(NAME, PREFIX.as_bytes()).unwrap().clone()
}

pub(crate) fn start_children(model: &mut Model) {
    for child in children(model) {
        start(model, &child);
    }
}

pub(crate) fn report(model: &mut Model, index: usize, phase: ParentPhase, obstacle: Option<&str>) -> Result<(), DirectoryError> {
    let command = report_command(model, index, phase, obstacle);
    model.directory.execute_checked(command)
}

pub(crate) fn report_all(model: &mut Model, phase: ParentPhase) {
    for index in 0..parents(model).len() {
        report(model, index, phase, None).unwrap();
    }
}

/// Takes the next steps of the directory's leader, for which the parents' retention has ended or not.
pub(crate) fn advance(model: &mut Model, is_overdue: bool) -> Vec<GrowthStep> {
    let overdue_ids = BTreeSet::from_iter(is_overdue.then(|| growth(model).children.id));
    let mut steps = Vec::new();
    for command in model.directory.growth_commands(&overdue_ids, &model.availability) {
        model.directory.execute_checked(command.clone()).unwrap();
        let Command::Keyspace(_, KeyspaceStep::Growth { step, .. }) = command else { panic!("{command:?}") };
        steps.push(step);
    }
    steps
}

fn change(model: &mut Model, change: KeyspaceChange) -> Result<(), DirectoryError> {
    model.send(DirectoryRequest::change_keyspace(NAME, change))
}

fn report_command(model: &Model, index: usize, phase: ParentPhase, obstacle: Option<&str>) -> Command {
    let order = model.directory.parent_order(id_of(model, &parents(model)[index])).unwrap();
    order.report(ParentProgress { phase, copied_percent: 42, obstacle: obstacle.map(String::from) }).unwrap()
}

fn step_command(model: &Model, step: GrowthStep) -> Command {
    Command::Keyspace(NAME.into(), KeyspaceStep::Growth { route_id: growth(model).children.id, step })
}

fn start(model: &mut Model, shard: &str) {
    let mut configuration = model.namespace(shard).configuration.clone();
    if configuration.is_provisional {
        configuration = configuration.next(&Change::Confirm, concur_decision::find).unwrap();
    }
    model.report(id_of(model, shard), configuration);
    confirm_scope(model, shard);
}

fn confirm_scope(model: &mut Model, shard: &str) {
    let id = id_of(model, shard);
    let version = model.directory.scope_order(id).unwrap().version;
    model.directory.execute_checked(Command::ReportTxnScope { id, version, is_applied: true }).unwrap();
}

fn remove_parents(model: &mut Model) {
    assert_eq!(advance(model, true), [GrowthStep::Retire]);
    assert_eq!(advance(model, true), [], "the parents have not finished their transactions");
    for parent in parents(model) {
        confirm_scope(model, &parent);
    }
    assert_eq!(advance(model, false), [GrowthStep::RemoveParents]);
}

fn id_of(model: &Model, shard: &str) -> GroupId {
    model.directory.namespace(shard).unwrap().0
}

fn listed_shards(model: &Model) -> Vec<String> {
    model.directory.routes(NAME).unwrap()[0].shard_names(NAME).collect()
}

fn parents(model: &Model) -> Vec<String> {
    growth(model).parents.shard_names(NAME).collect()
}

fn children(model: &Model) -> Vec<String> {
    growth(model).children.shard_names(NAME).collect()
}

fn live_names(model: &Model) -> BTreeSet<String> {
    model.directory.live_namespaces().map(|(_, namespace)| namespace.name.clone()).collect()
}

#[track_caller]
fn assert_refused(result: Result<(), DirectoryError>, fragment: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(fragment), "{message}");
}

#[test]
fn route_switches_once_every_parent_has_caught_up_and_every_child_has_started() {
    let mut model = cluster(2);
    let old_shards = listed_shards(&model);
    set_count(&mut model, 6).unwrap();
    set_count(&mut model, 6).unwrap();
    let new_shards = children(&model);
    let order = model.directory.parent_order(id_of(&model, &old_shards[1])).unwrap();
    assert_eq!(Vec::from_iter(order.children.iter().map(|child| child.index)), [1, 3, 5]);
    assert_eq!(model.directory.parent_order(id_of(&model, &new_shards[1])), None);

    report_all(&mut model, ParentPhase::CaughtUp);
    assert_eq!(advance(&mut model, true), []);
    start_children(&mut model);
    report(&mut model, 1, ParentPhase::Copying, None).unwrap();
    let early_switch = step_command(&model, GrowthStep::Switch);
    assert_eq!(model.directory.execute_checked(early_switch), Err(DirectoryError::Conflict));
    assert_eq!(listed_shards(&model), old_shards);
    assert_eq!(
        Goal::RouteGrown(&new_shards[0]).progress(&model.view()),
        Progress::Waiting("growing from 2 to 6 shards: 70% copied".into())
    );

    report(&mut model, 1, ParentPhase::CaughtUp, None).unwrap();
    assert_eq!(advance(&mut model, true), [GrowthStep::Switch]);
    assert_eq!(listed_shards(&model), new_shards);
    report(&mut model, 0, ParentPhase::Opened, None).unwrap();
    assert_eq!(model.view().keyspaces[0].routes[0].ready_count, 3);

    report(&mut model, 1, ParentPhase::Opened, None).unwrap();
    assert_eq!(Goal::RouteGrown(&new_shards[0]).progress(&model.view()), Progress::Done);
    remove_parents(&mut model);
    assert_eq!(live_names(&model), BTreeSet::from_iter(new_shards));
    assert_eq!(model.view().keyspaces[0].routes[0].earlier_routes, [old_shards]);
}

#[test]
fn second_growth_waits_for_the_first_and_the_route_remembers_both() {
    let mut model = switched();
    assert_refused(set_count(&mut model, 8), "is opening its 4 new shards");
    report_all(&mut model, ParentPhase::Opened);
    assert_refused(set_count(&mut model, 8), "keeps its earlier shards for 10 minutes");
    remove_parents(&mut model);

    set_count(&mut model, 8).unwrap();
    start_children(&mut model);
    report_all(&mut model, ParentPhase::CaughtUp);
    assert_eq!(advance(&mut model, false), [GrowthStep::Switch]);
    let counts = model.directory.earlier_routes(NAME, PREFIX.as_bytes()).iter().map(|route| route.shard_count);
    assert_eq!(Vec::from_iter(counts), [2, 4]);

    change(&mut model, KeyspaceChange::RemoveRoute { prefix: PREFIX.into(), force: true }).unwrap();
    assert_eq!(live_names(&model), BTreeSet::new());
    assert!(model.directory.earlier_routes(NAME, PREFIX.as_bytes()).is_empty());
}

#[test]
fn growth_survives_the_stored_state_and_the_listing() {
    let mut model = switched();
    report(&mut model, 0, ParentPhase::Sealed, Some("a transaction waits")).unwrap();

    let mut loaded = Directory::default();
    loaded.load(&mut model.directory.image()).unwrap();
    assert_eq!(growth(&model), *loaded.growth_at(NAME, PREFIX.as_bytes()).unwrap());

    let keyspace = model.view().keyspaces.remove(0);
    assert_eq!(KeyspaceView::try_from(pb::Keyspace::from(keyspace.clone())), Ok(keyspace));
}

#[test]
fn unusable_numbers_and_clusters_are_refused() {
    let mut model = cluster(4);
    let cases = [(0, "cannot be merged"), (2, "cannot be merged"), (6, "such as 8"), (260, "at most 256"), (u32::MAX, "at most 256")];
    for (count, fragment) in cases {
        assert_refused(set_count(&mut model, count), fragment);
    }

    model.feature_level = Some(8);
    assert_refused(set_count(&mut model, 8), "feature level 9");
    set_count(&mut model, 4).unwrap();
    model.feature_level = None;

    model.availability.unreachable.insert("n2".into());
    assert_refused(set_count(&mut model, 8), "3 replicas need as many nodes");
    assert_eq!(model.directory.growths().count(), 0);
}

#[test]
fn custom_machines_do_not_grow() {
    let mut model = Model::with_nodes(&["a", "b", "c"]);
    let mut environment = model.environment();
    environment.has_stores = false;
    let mut send = |change| {
        let (request, _) = DirectoryRequest::change_keyspace(NAME, change).into_parts(1);
        model.directory.prepare(request, &environment).map(|command| model.directory.execute_checked(command.unwrap()).unwrap())
    };

    send(KeyspaceChange::Create).unwrap();
    send(KeyspaceChange::AddRoute(NewRoute::new(PREFIX, 2))).unwrap();
    assert_refused(send(KeyspaceChange::SetShardCount { prefix: PREFIX.into(), shard_count: 4 }), "custom state machines");
}

#[test]
fn children_do_not_exceed_a_nodes_limit_of_namespaces() {
    let mut model = cluster(128);
    change(&mut model, KeyspaceChange::AddRoute(NewRoute::new("us/", 129))).unwrap();
    assert_refused(set_count(&mut model, 256), "below 512 namespaces");
}

#[test]
fn regions_and_shards_stay_until_the_growth_has_ended() {
    let mut model = switched();
    let mut update = NamespaceUpdate::default();
    update.regions = Some(RegionRule::Regions(["a", "b", "c"].map(String::from).into()));
    assert_refused(change(&mut model, KeyspaceChange::Update { prefix: None, update }), "is opening");
    assert_refused(change(&mut model, KeyspaceChange::RemoveRoute { prefix: PREFIX.into(), force: false }), "is opening");

    // The first parent's children are open, but not all children are.
    report(&mut model, 0, ParentPhase::Opened, None).unwrap();
    let parent = parents(&model).remove(0);
    assert_refused(model.send(DirectoryRequest::remove_namespace(&parent, true)), "is a shard of the keyspace");
    assert_eq!(advance(&mut model, true), []);
    let early_retirement = step_command(&model, GrowthStep::Retire);
    assert_eq!(model.directory.execute_checked(early_retirement), Err(DirectoryError::Conflict));

    report(&mut model, 1, ParentPhase::Opened, None).unwrap();
    model.send(DirectoryRequest::remove_namespace(&parent, true)).unwrap();
    assert!(growth(&model).has_opened());
}

#[test]
fn route_that_has_just_grown_is_removed_with_its_parents() {
    let mut model = switched();
    report_all(&mut model, ParentPhase::Opened);
    change(&mut model, KeyspaceChange::RemoveRoute { prefix: PREFIX.into(), force: false }).unwrap();
    let removal = Command::Keyspace(NAME.into(), KeyspaceStep::RemoveDrained { route_id: growth(&model).children.id });

    for child in children(&model) {
        confirm_scope(&mut model, &child);
    }
    assert_eq!(model.directory.execute_checked(removal.clone()), Err(DirectoryError::Conflict));

    for parent in parents(&model) {
        confirm_scope(&mut model, &parent);
    }
    model.directory.execute_checked(removal).unwrap();
    assert_eq!(live_names(&model), BTreeSet::new());
}

#[test]
fn old_number_cancels_only_before_the_switch() {
    let mut model = cluster(2);
    let old_shards = listed_shards(&model);
    set_count(&mut model, 4).unwrap();
    let child = children(&model).remove(0);
    start_children(&mut model);
    report_all(&mut model, ParentPhase::CaughtUp);
    let late_switch = step_command(&model, GrowthStep::Switch);

    set_count(&mut model, 2).unwrap();
    assert_eq!(model.directory.execute_checked(late_switch), Err(DirectoryError::Conflict));
    assert!(matches!(Goal::RouteGrown(&child).progress(&model.view()), Progress::Failed(_)));
    report(&mut model, 0, ParentPhase::Dropped, None).unwrap();
    assert_eq!(advance(&mut model, true), [], "the second parent may still import");
    report(&mut model, 1, ParentPhase::Dropped, None).unwrap();
    assert_eq!(advance(&mut model, true), [GrowthStep::RemoveChildren]);
    assert_eq!(live_names(&model), BTreeSet::from_iter(old_shards));

    let mut model = switched();
    assert_refused(set_count(&mut model, 2), "cannot be cancelled any more");
    let late_cancellation = step_command(&model, GrowthStep::Cancel);
    assert_eq!(model.directory.execute_checked(late_cancellation), Err(DirectoryError::Conflict));
}

#[test]
fn refusal_of_a_parent_cancels_and_a_seal_switches() {
    let mut model = cluster(2);
    set_count(&mut model, 4).unwrap();
    report(&mut model, 1, ParentPhase::Refused, Some("it has an unfinished copy")).unwrap();
    assert_eq!(growth(&model).stage, GrowthStage::Cancelling);
    let reason = format!("{} cannot begin: it has an unfinished copy", parents(&model)[1]);
    assert_eq!(model.view().keyspaces[0].routes[0].cancellation, Some(reason));

    report(&mut model, 1, ParentPhase::Dropped, None).unwrap();
    report(&mut model, 0, ParentPhase::Sealed, None).unwrap();
    assert_eq!(listed_shards(&model), children(&model));
    assert_eq!(growth(&model).progress_of(1).phase, ParentPhase::Waiting, "it must begin again");
    assert_eq!(model.view().keyspaces[0].routes[0].cancellation, None);
}

#[test]
fn report_lapses_when_a_child_is_recovered_but_not_by_a_late_one() {
    let mut model = switched();
    let late_report = report_command(&model, 0, ParentPhase::Sealed, None);
    let repeated_report = report_command(&model, 0, ParentPhase::Opened, None);
    report_all(&mut model, ParentPhase::Opened);
    assert_eq!(model.directory.execute_checked(late_report), Err(DirectoryError::Conflict));
    assert!(growth(&model).has_opened());

    let child = children(&model).remove(2);
    model.send(DirectoryRequest::recover_namespace(&child, None).ignore_quorum()).unwrap();
    assert_eq!(model.directory.execute_checked(repeated_report), Err(DirectoryError::Conflict));
    assert_eq!(growth(&model).progress_of(0).phase, ParentPhase::Waiting);
    assert_eq!(growth(&model).progress_of(1).phase, ParentPhase::Opened);
    assert_eq!(advance(&mut model, true), []);
}

#[test]
fn children_report_their_own_opening_if_their_parent_cannot() {
    let mut model = switched();
    report(&mut model, 1, ParentPhase::Opened, None).unwrap();
    let ids = Vec::from_iter(children(&model).iter().map(|child| id_of(&model, child)));
    assert_eq!(model.directory.opening_report(ids[1]), None);
    assert_eq!(model.directory.opening_report(id_of(&model, &parents(&model)[0])), None);

    for id in [ids[0], ids[2]] {
        assert!(!growth(&model).has_opened());
        let command = model.directory.opening_report(id).unwrap();
        model.directory.execute_checked(command).unwrap();
        assert_eq!(model.directory.opening_report(id), None);
    }
    assert!(growth(&model).has_opened());

    model.availability.unreachable = ["n1", "n2"].map(String::from).into();
    let parent = parents(&model).remove(0);
    let outage = model.view().namespace(&parent).unwrap().outage.clone().unwrap();
    assert!(outage.message.ends_with(&format!("`concur namespace remove {parent} --force`")), "{}", outage.message);
}

#[test]
fn parents_stay_for_ten_minutes_of_the_leaders_own_time() {
    let mut model = switched();
    let mut agent = Agent::new(GroupId(0), Duration::from_secs(600));
    let mut retires_at = |model: &Model, elapsed: Duration, wall_ms: u64| {
        let mut leader = model.directory_leader();
        leader.wall_ms = wall_ms;
        let pass = agent.plan_pass(&model.directory, &leader, &HostingState::default(), Time(0) + elapsed);
        let retirement = Operation::Execute(Box::new(step_command(model, GrowthStep::Retire)));
        pass.jobs.iter().any(|(_, job)| matches!(job, Job::Lead(view) if view.duties(&model.directory).concat().contains(&retirement)))
    };

    assert!(!retires_at(&model, Duration::ZERO, 0));
    report_all(&mut model, ParentPhase::Opened);
    assert!(!retires_at(&model, PARENT_RETENTION, 0), "the time counts from the opening");
    assert!(!retires_at(&model, 2 * PARENT_RETENTION - Duration::from_secs(1), u64::MAX));
    assert!(retires_at(&model, 2 * PARENT_RETENTION, 0));

    model.availability.unreachable = ["n1", "n2"].map(String::from).into();
    assert_eq!(advance(&mut model, true), [], "a child without a quorum may need its parent again");
}

#[test]
fn erasure_in_a_child_ends_the_retention_once_all_children_are_open() {
    let mut model = switched();
    report(&mut model, 0, ParentPhase::Opened, None).unwrap();
    let child = children(&model).remove(0);
    let epoch = model.namespace(&child).configuration.epoch;
    let erasure = Command::Erase { erasure: 1, id: id_of(&model, &child), epoch, key_count: 1, revision: 1 };
    model.directory.execute_checked(erasure).unwrap();
    assert_eq!(advance(&mut model, false), []);

    report(&mut model, 1, ParentPhase::Opened, None).unwrap();
    assert_eq!(advance(&mut model, false), [GrowthStep::Retire]);
}

#[test]
fn erasure_with_a_deadline_ends_the_retention_only_if_that_is_near() {
    let mut model = switched();
    report_all(&mut model, ParentPhase::Opened);
    let id = id_of(&model, &children(&model)[0]);

    for (number, deadline_ms, expected_steps) in [(1, 86_400_000, Vec::new()), (2, 60_000, vec![GrowthStep::Retire])] {
        let queued = vec![ErasureRecord { number, erasure: number, deadline_ms, ..ErasureRecord::default() }];
        let report = ErasureReport { queued, ..ErasureReport::default() };
        model.directory.execute_checked(Command::ReportErasures { id, report }).unwrap();
        assert_eq!(advance(&mut model, false), expected_steps);
    }
}

#[test]
fn children_and_their_leaders_spread_over_new_nodes_while_the_parents_stay() {
    let mut model = cluster(4);
    for region in ["a", "b", "c", "a", "b", "c"] {
        model.add_node(region);
    }
    set_count(&mut model, 16).unwrap();
    start_children(&mut model);

    let leaders = model.directory.shard_leaders();
    let mut shard_counts = BTreeMap::<_, usize>::new();
    let mut led_counts = BTreeMap::<_, usize>::new();
    for child in children(&model) {
        for voter in model.namespace(&child).voters() {
            *shard_counts.entry(voter).or_default() += 1;
        }
        *led_counts.entry(&leaders[&id_of(&model, &child)]).or_default() += 1;
    }
    assert!(shard_counts.len() == 9 && shard_counts.values().all(|count| (5..=6).contains(count)), "{shard_counts:?}");
    assert!(led_counts.len() == 9 && led_counts.values().all(|count| *count <= 2), "{led_counts:?}");

    let moves_parent = |model: &Model, name: &String| {
        let id = id_of(model, name);
        model.view().moves.iter().any(|planned_move| planned_move.id == id)
    };
    assert!(!parents(&model).iter().any(|parent| moves_parent(&model, parent)));
    model.send(DirectoryRequest::drain_node("n0")).unwrap();
    assert!(parents(&model).iter().all(|parent| moves_parent(&model, parent)));
}

#[test]
fn child_inherits_from_its_own_parent_and_has_a_later_epoch() {
    let mut route = NewRoute::new(PREFIX, 2);
    route.strategy = "epaxos".into();
    route.regions = RegionRule::Regions(["a", "b", "c"].map(String::from).into());
    route.settings.history_ms = Some(60_000);
    let mut model = cluster_with(route);
    model.add_node("d");

    let shards = listed_shards(&model);
    let mut update = NamespaceUpdate::default();
    update.settings.quota_bytes = Some(1 << 20);
    update.settings.etcd_port = Some(2400);
    model.send(DirectoryRequest::update_namespace(&shards[1], update)).unwrap();
    let mut configuration = model.namespace(&shards[1]).configuration.clone();
    configuration.epoch.0 = 1 << 50;
    model.report(id_of(&model, &shards[1]), configuration);

    set_count(&mut model, 4).unwrap();
    for (name, parent) in children(&model).iter().zip(shards.iter().cycle()) {
        let child = model.namespace(name);
        let parent = model.namespace(parent);
        let mut expected = parent.spec.clone();
        expected.settings.etcd_port = None;
        assert_eq!(child.spec, expected);
        assert_eq!(child.configuration.strategy, "epaxos");
        assert!(child.configuration.epoch > parent.configuration.epoch && !child.holders.contains_key("n3"));
        assert_eq!(model.directory.txn_scope(id_of(&model, name)), Some("keyspace.players"));
    }

    let mut update = NamespaceUpdate::default();
    update.settings.share = Some(7);
    change(&mut model, KeyspaceChange::Update { prefix: Some(PREFIX.into()), update }).unwrap();
    assert!(model.directory.live_namespaces().all(|(_, shard)| shard.spec.settings.share == Some(7)));
}
