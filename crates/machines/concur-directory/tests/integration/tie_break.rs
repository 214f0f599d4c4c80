//! Tie-breaks: when an agent asks, what the directory grants, and when a namespace is protected.

use crate::model::{ExecuteChecked, Model, names};
use concur_base::{Epoch, GroupId, ReplicaId, ReplicaSet, StateMachine, Time, Wire};
use concur_directory::{
    Agent, Author, Command, DIRECTORY_NAME, Directory, DirectoryReport, DirectoryRequest, HostingState, Job, JobId, LocalNode,
    NamespaceSpec, NamespaceState, Operation, Pass, Placement, ProtectionGap, QuorumChoice, RunningGroup, Survival, TieBreak, TieReport,
    next_change,
};
use concur_peers::{Change, Configuration, Newcomer, TIE_BREAK_LEVEL};
use std::collections::BTreeSet;
use std::time::Duration;

const EITHER_REGION: Placement = Placement::Planned { replicas: 4, survive: Survival::EitherRegion };

/// `orders` has n0 and n1 in the east, and n2 and n3 in the west. n4 is at the third site.
pub(crate) fn start() -> (Model, GroupId) {
    let mut model = Model::with_nodes(&["east", "east", "west", "west", "third"]);
    let id = create(&mut model, "orders");
    (model, id)
}

fn create(model: &mut Model, name: &str) -> GroupId {
    let id = model.create(name, |new| new.members = names(&["n0", "n1", "n2", "n3"])).unwrap();
    let mut configuration = model.namespace(name).configuration.next(&Change::Confirm, concur_decision::find).unwrap();
    configuration.members.iter_mut().for_each(|member| member.incarnation = 1);
    model.report(id, configuration);
    update(model, id, |spec| spec.placement = EITHER_REGION);
    model.reconfigure(id);
    id
}

fn update(model: &mut Model, id: GroupId, change: impl FnOnce(&mut NamespaceSpec)) {
    let mut spec = model.directory.namespaces[&id].spec.clone();
    change(&mut spec);
    model.directory.execute_checked(Command::Update { id, spec, target: None }).unwrap();
}

pub(crate) fn report_change(model: &mut Model, id: GroupId, change: &Change) {
    model.report(id, model.directory.namespaces[&id].configuration.next(change, concur_decision::find).unwrap());
}

/// The requests of the east and of the west for the reported epoch.
pub(crate) fn requests(model: &Model, id: GroupId) -> [TieBreak; 2] {
    model.directory.tie_break_requests(&model.directory.namespaces[&id].configuration).unwrap()
}

/// Whether a request is the stored grant after it was made.
pub(crate) fn ask(model: &mut Model, id: GroupId, request: &TieBreak) -> bool {
    model.directory.execute_checked(Command::BreakTies(vec![(id, request.clone())])).unwrap();
    model.directory.tie_break(id) == Some(request)
}

/// Replaces the model's directory with a resumed successor of this copy.
pub(crate) fn recover(model: &mut Model, copy: &Directory) -> Configuration {
    let report = DirectoryReport {
        node: Newcomer { name: "n0".into(), ..Newcomer::default() },
        configuration: Some(model.directory_members()),
        ..DirectoryReport::default()
    };
    let (successor, members) = copy.successor(&report, std::slice::from_ref(&report), &Author::default()).unwrap();
    model.directory = successor;
    model.directory.execute_checked(Command::ResumeAfterRecovery).unwrap();
    members
}

fn ids(ids: [u8; 2]) -> ReplicaSet {
    ids.into_iter().map(ReplicaId).collect()
}

/// The tie of a complete pair that hears nobody else.
fn tie(model: &Model, pair: [u8; 2], election_count: u32) -> TieReport {
    let epoch = model.namespace("orders").configuration.epoch;
    TieReport { epoch, election_count, earlier_election_count: 0, heard_voters: ids(pair), able_voters: ids(pair) }
}

fn plan_pass(model: &Model, directory_members: Configuration, name: &str, tie: Option<TieReport>) -> Pass {
    let node = local_node(model, directory_members, name, tie);
    Agent::new(GroupId(0), Duration::from_secs(600)).plan_pass(&model.directory, &node, &HostingState::default(), Time(0))
}

/// A node that runs every namespace in its reported epoch.
fn local_node(model: &Model, directory_members: Configuration, name: &str, tie: Option<TieReport>) -> LocalNode {
    let group = |name: &str, configuration: Configuration, tie| RunningGroup {
        name: name.into(),
        configuration: configuration.into(),
        is_per_key: false,
        is_leader: false,
        is_removed: false,
        tie,
    };
    let mut node = LocalNode { incarnation: 1, ..LocalNode::default() };
    node.identity.name = name.into();
    node.groups.insert(GroupId(0), group(DIRECTORY_NAME, directory_members, None));
    for (id, namespace) in model.directory.live_namespaces() {
        node.groups.insert(id, group(&namespace.name, namespace.configuration.clone(), tie));
    }
    node
}

fn requests_in(pass: Pass) -> Vec<(GroupId, TieBreak)> {
    let Some((_, job)) = pass.jobs.into_iter().find(|(id, _)| *id == JobId::TieBreak) else { return Vec::new() };
    let Job::Perform(operations) = job else { panic!("{job:?}") };
    let [Operation::Execute(command)] = &operations[..] else { panic!("{operations:?}") };
    let Command::BreakTies(requests) = &**command else { panic!("{command:?}") };
    requests.clone()
}

/// The number of election timeouts after which a node asks, if it ever does.
fn wait_of(model: &Model, name: &str, tie: TieReport) -> Option<u32> {
    let asks = |&election_count: &u32| {
        !requests_in(plan_pass(model, model.directory_members(), name, Some(TieReport { election_count, ..tie }))).is_empty()
    };
    (0..=12).find(asks)
}

/// The gap of a namespace whose voters all run in its reported epoch.
fn gap(model: &Model, id: GroupId) -> Option<ProtectionGap> {
    let epoch = model.directory.namespaces[&id].configuration.epoch;
    model.directory.protection_gap(id, &model.directory_members(), concur_decision::find, |_| Some(epoch))
}

#[test]
fn epoch_has_one_grant() {
    let (mut model, id) = start();
    let [east, west] = requests(&model, id);
    assert!(ask(&mut model, id, &west));
    assert!(!ask(&mut model, id, &east));

    // The grant survives a restart, and outlasts both its epoch and the setting.
    let stored = model.directory.clone();
    assert!(stored.image().is_sorted());
    model.directory = Directory::default();
    model.directory.load(&mut stored.image()).unwrap();
    update(&mut model, id, |spec| spec.placement = Placement::Pinned);
    model.reconfigure(id);
    assert!(!ask(&mut model, id, &east));
    assert_eq!(model.directory.tie_break(id), Some(&west));
}

#[test]
fn grant_ignores_the_reported_epoch() {
    let (mut model, id) = start();
    let [earlier_east, earlier_west] = requests(&model, id);
    report_change(&mut model, id, &Change::Confirm);
    assert!(ask(&mut model, id, &earlier_east), "the survivors lag behind the report");

    let mut later_west = earlier_west.clone();
    later_west.epoch = Epoch(earlier_west.epoch.0 + 5);
    assert!(ask(&mut model, id, &later_west), "the report lags behind the survivors");
    assert!(!ask(&mut model, id, &earlier_west), "the east has had that epoch");
}

#[test]
fn recovered_directory_grants_only_its_own_epochs() {
    let (mut model, id) = start();
    let (earlier_copy, [east, west]) = (model.directory.clone(), requests(&model, id));
    assert!(ask(&mut model, id, &east));
    recover(&mut model, &earlier_copy);
    assert!(!ask(&mut model, id, &west));
    assert_eq!(gap(&model, id), Some(ProtectionGap::NoArbiter));

    model.reconfigure(id);
    let [_, west] = requests(&model, id);
    assert!(ask(&mut model, id, &west));
}

#[test]
fn pending_succession_prevents_a_grant() {
    let (mut model, id) = start();
    let [east, _] = requests(&model, id);
    model.send(DirectoryRequest::recover_namespace("orders", None).ignore_quorum()).unwrap();
    assert!(!ask(&mut model, id, &east));
    assert_eq!(gap(&model, id), Some(ProtectionGap::BeingReplaced));
}

#[test]
fn pair_with_a_lost_disk_gets_no_grant() {
    let (mut model, id) = start();
    let [east, west] = requests(&model, id);
    model.register("n1", 2);
    assert!(!ask(&mut model, id, &east));
    assert!(ask(&mut model, id, &west));
}

#[test]
fn grant_is_stored_apart_and_goes_with_its_namespace() {
    let (mut model, id) = start();
    let has_entry = |directory: &Directory| directory.image().any(|(key, _)| key.starts_with(b"tie-breaks/"));
    let (mut without_grant, [east, _]) = (model.directory.clone(), requests(&model, id));
    assert!(ask(&mut model, id, &east));
    without_grant.version = model.directory.version;
    assert_eq!(model.directory.to_bytes(), without_grant.to_bytes());
    assert!(has_entry(&model.directory) && !has_entry(&without_grant));

    model.directory.execute_checked(Command::Remove { id, frees_name: false }).unwrap();
    assert!(!ask(&mut model, id, &east));
    assert!(model.directory.changes().iter().any(|change| change.key.starts_with(b"tie-breaks/") && change.value.is_none()));
}

#[test]
fn leader_records_and_clears_the_arbiter() {
    let (mut model, id) = start();
    let change = |model: &Model| next_change(&model.directory, model.namespace("orders"), &BTreeSet::new());
    assert!(model.view().namespace("orders").unwrap().has_arbiter);
    assert_eq!(change(&model), None);

    update(&mut model, id, |spec| spec.placement = Placement::Pinned);
    assert_eq!(change(&model), Some(Change::Arbiter { history: None }));
    assert_eq!(model.view().namespace("orders").unwrap().state, NamespaceState::Moving);
    model.reconfigure(id);
    assert_eq!(model.view().namespace("orders").unwrap().state, NamespaceState::Ready);

    update(&mut model, id, |spec| spec.placement = EITHER_REGION);
    model.directory.namespaces.get_mut(&id).unwrap().configuration.level = TIE_BREAK_LEVEL - 1;
    assert_eq!(change(&model), None);
}

#[test]
fn other_quorums_cannot_be_ordered() {
    let (mut model, _) = start();
    let epoch = model.namespace("orders").configuration.epoch.0;
    let error = model.send(DirectoryRequest::order_quorums("orders", epoch, QuorumChoice::ByRegion)).unwrap_err();
    assert!(error.to_string().contains("either-region"), "{error}");
}

#[test]
fn preferred_region_asks_first() {
    let (mut model, id) = start();
    let waits = |model: &Model| [wait_of(model, "n1", tie(model, [0, 1], 0)), wait_of(model, "n2", tie(model, [2, 3], 0))];
    assert_eq!(waits(&model), [Some(3), Some(5)]);
    for lead in ["west", "n3"] {
        update(&mut model, id, |spec| spec.settings.lead = Some(names(&["third", lead, "east"])));
        assert_eq!(waits(&model), [Some(5), Some(3)]);
    }
}

#[test]
fn earlier_stalls_end_the_wait_of_the_preferred_region_first() {
    let (model, _) = start();
    let waits = |earlier_election_count| {
        [("n1", [0, 1]), ("n2", [2, 3])]
            .map(|(name, pair)| wait_of(&model, name, TieReport { earlier_election_count, ..tie(&model, pair, 0) }))
    };
    assert_eq!(waits(2), [Some(3), Some(5)]);
    assert_eq!(waits(3), [Some(0), Some(5)]);
    assert_eq!(waits(9), [Some(0), Some(0)]);
}

#[test]
fn region_that_was_just_cut_off_from_the_directory_does_not_ask() {
    let (model, _) = start();
    let directory_members = Configuration { level: concur_peers::FEATURE_LEVEL, ..model.directory_members() };
    let mut node = local_node(&model, directory_members, "n0", Some(tie(&model, [0, 1], 3)));
    let mut agent = Agent::new(GroupId(0), Duration::from_secs(600));
    let mut asks_at = |node: &LocalNode, seconds| {
        let now = Time(0) + Duration::from_secs(seconds);
        !requests_in(agent.plan_pass(&model.directory, node, &HostingState::default(), now)).is_empty()
    };

    node.silent = model.directory.nodes.keys().filter(|name| !["n0", "n1"].contains(&name.as_str())).cloned().collect();
    assert!(!asks_at(&node, 0));
    node.silent.clear();
    assert!(!asks_at(&node, 1), "the links to the other region may be about to return too");
    assert!(asks_at(&node, 2));
}

#[test]
fn complete_pair_asks_even_if_it_hears_the_other_region() {
    let (model, _) = start();
    let east = tie(&model, [0, 1], 0);
    assert_eq!(wait_of(&model, "n0", TieReport { heard_voters: ReplicaSet::first(3), ..east }), Some(6));
    assert_eq!(wait_of(&model, "n0", TieReport { able_voters: ids([0, 2]), ..east }), None);
    assert_eq!(wait_of(&model, "n0", TieReport { epoch: Epoch(east.epoch.0 - 1), ..east }), None);
}

#[test]
fn one_command_has_all_requests_that_the_directory_would_grant() {
    let (mut model, orders) = start();
    let carts = create(&mut model, "carts");
    let due_requests = |model: &Model, members| requests_in(plan_pass(model, members, "n0", Some(tie(model, [0, 1], 3))));
    let [east, west] = requests(&model, orders);
    assert_eq!(due_requests(&model, model.directory_members()), [(orders, east.clone()), (carts, east.clone())]);
    assert_eq!(due_requests(&model, Configuration { level: TIE_BREAK_LEVEL - 1, ..model.directory_members() }), []);

    assert!(ask(&mut model, orders, &west));
    assert_eq!(due_requests(&model, model.directory_members()), [(carts, east)]);
}

#[test]
fn agent_passes_a_grant_only_in_its_epoch_and_history() {
    let (mut model, id) = start();
    let [east, _] = requests(&model, id);
    assert!(ask(&mut model, id, &east));
    assert_eq!(plan_pass(&model, model.directory_members(), "n3", None).tie_breaks, [(id, east)]);

    let granting_copy = model.directory.clone();
    report_change(&mut model, id, &Change::Confirm);
    assert_eq!(plan_pass(&model, model.directory_members(), "n3", None).tie_breaks, []);

    let members = recover(&mut model, &granting_copy);
    assert_eq!(plan_pass(&model, members, "n3", None).tie_breaks, []);
}

#[test]
fn namespace_is_protected_again_once_four_voters_hold_a_new_epoch() {
    let (mut model, id) = start();
    assert_eq!(gap(&model, id), None);
    let [east, _] = requests(&model, id);
    assert!(ask(&mut model, id, &east));
    assert_eq!(gap(&model, id), Some(ProtectionGap::TieBroken(names(&["n0", "n1"]))));
    assert_eq!(model.view().namespace("orders").unwrap().tie_break.as_ref().unwrap().voters, names(&["n0", "n1"]));

    report_change(&mut model, id, &Change::Rebuild { id: ReplicaId(3) });
    assert_eq!(gap(&model, id), Some(ProtectionGap::UnevenVoters));
    assert_eq!(model.directory.tie_break_requests(&model.namespace("orders").configuration), None);

    model.reconfigure(id);
    let epoch = model.namespace("orders").configuration.epoch;
    let voting_epoch = |name: &str| Some(if name == "n3" { east.epoch } else { epoch });
    let lagging_gap = model.directory.protection_gap(id, &model.directory_members(), concur_decision::find, voting_epoch);
    assert_eq!(lagging_gap, Some(ProtectionGap::AbsentVoters(names(&["n3"]))));
    assert_eq!(gap(&model, id), None);
}

#[test]
fn directory_without_a_third_site_protects_nothing() {
    let mut model = Model::with_nodes(&["east", "east", "west", "west"]);
    let id = create(&mut model, "orders");
    assert!(matches!(gap(&model, id), Some(ProtectionGap::DirectoryNeedsRegion(_))));
}
