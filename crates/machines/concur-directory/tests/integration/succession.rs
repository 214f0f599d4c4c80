//! The recovery of a namespace: the choice of a copy, former copies, and erasures.

use crate::model::{ExecuteChecked, Model, names};
use concur_base::{Epoch, GroupId, ReplicaId, StateMachine, Time};
use concur_directory::{
    Agent, Command, CopyPosition, Directory, DirectoryRequest, History, Holder, HostingState, Job, JobId, LocalNode, Operation, RegionRule,
    RequestInternals, Seed, SuccessionStep,
};
use std::time::Duration;

/// Four nodes, of which n0 and n1 have `app`.
fn start() -> (Model, GroupId) {
    let mut model = Model::with_nodes(&["a"; 4]);
    let id = model.create("app", |new| new.members = names(&["n0", "n1"])).unwrap();
    (model, id)
}

/// Completes a recovery in which n0 and n1 report these positions.
fn recover(model: &mut Model, positions: [CopyPosition; 2]) -> Seed {
    model.send(DirectoryRequest::recover_namespace("app", None).ignore_quorum()).unwrap();
    complete(model, positions)
}

/// Completes the pending recovery of `app`, whose survivors report these positions.
pub(crate) fn complete(model: &mut Model, positions: impl IntoIterator<Item = CopyPosition>) -> Seed {
    let (id, _) = model.directory.succession("app").unwrap();
    let seed = order_seed(model, positions);
    model.directory.execute_checked(Command::Succession(id, SuccessionStep::Complete)).unwrap();
    model.report(id, seed.configuration.clone());
    seed
}

/// Confirms the seals of the pending recovery of `app` with these positions, and lets the directory's leader choose a copy.
fn order_seed(model: &mut Model, positions: impl IntoIterator<Item = CopyPosition>) -> Seed {
    let (id, succession) = model.directory.succession("app").unwrap();
    for (node, position) in succession.awaited.clone().into_iter().zip(positions.into_iter().map(Some)) {
        model.directory.execute_checked(Command::Succession(id, SuccessionStep::ConfirmSeal { node, position })).unwrap();
    }
    for command in model.leader_commands() {
        model.directory.execute_checked(command).unwrap();
    }
    model.directory.successions.pending[&id].seed.clone().unwrap()
}

#[test]
fn copy_that_lacks_committed_batches_loses_despite_its_later_clock() {
    let position = |logged_ms, counts: [(u64, u64); 2]| CopyPosition {
        logged_ms,
        batch_counts: (0..).map(ReplicaId).zip(counts).collect(),
        ..CopyPosition::default()
    };
    for (counts_at_n1, winner) in [([(5, 5), (3, 3)], "n1"), ([(6, 6), (2, 2)], "n0")] {
        let seed = recover(&mut start().0, [position(9000, [(5, 50), (2, 2)]), position(1000, counts_at_n1)]);
        assert_eq!(seed.configuration.members[0].name, winner);
    }
}

#[test]
fn copy_from_before_a_switch_of_strategy_loses() {
    let leaderless = CopyPosition { committed: (Epoch(3), 50), epoch: Epoch(3), logged_ms: 1000, applied: 50, ..CopyPosition::default() };
    let with_leader = CopyPosition { epoch: Epoch(4), logged_ms: 2000, applied: 1, ..CopyPosition::default() };
    assert_eq!(recover(&mut start().0, [with_leader, leaderless]).configuration.members[0].name, "n0");
}

#[test]
fn leaderless_copies_rank_by_commits_and_not_by_their_latest_proposal() {
    let in_majority = CopyPosition { committed: (Epoch(0), 9), logged_ms: 1000, applied: 9, ..CopyPosition::default() };
    let cut_off = CopyPosition { committed: (Epoch(0), 5), logged_ms: 2000, applied: 12, ..CopyPosition::default() };
    assert_eq!(recover(&mut start().0, [in_majority, cut_off]).configuration.members[0].name, "n0");
}

#[test]
fn forced_commands_only_break_ties_in_a_partial_order() {
    let position = |applied, total| CopyPosition { applied, batch_counts: [(ReplicaId(0), (0, total))].into(), ..CopyPosition::default() };
    for (other, winner) in [(position(5, 6), "n0"), (position(5, 8), "n1"), (position(4, 20), "n0")] {
        assert_eq!(recover(&mut start().0, [position(5, 7), other]).configuration.members[0].name, winner);
    }
}

#[test]
fn term_base_of_a_successor_omits_the_epoch() {
    let epoch = Epoch(1 << 35);
    let position = CopyPosition { epoch, term: epoch.0 + 5000, ..CopyPosition::default() };

    let first = recover(&mut start().0, [position.clone(), position]).configuration;
    assert!(first.epoch > epoch);
    assert_eq!(first.term_base, 6000);
}

#[test]
fn unreported_member_keeps_its_copy_until_the_release() {
    let (mut model, id) = start();
    let seed = recover(&mut model, Default::default());
    let successor = model.directory.namespace("app").unwrap().0;
    let spec = model.namespace("app").spec.clone();
    model.directory.execute_checked(Command::Update { id: successor, spec, target: Some(["n2".into()].into()) }).unwrap();
    model.reconfigure(successor);
    for name in names(&["n0", "n1"]) {
        model.send(DirectoryRequest::remove_node(&name, true)).unwrap();
        model.directory.execute_checked(Command::ForgetNode { name }).unwrap();
    }
    model.directory.execute_checked(Command::ReportOrphan { id, node: "n3".into(), epoch: seed.configuration.epoch }).unwrap();
    assert_eq!(model.directory.namespaces[&id].holders, [("n3".into(), Holder::Diverged)].into());
    model.send(DirectoryRequest::release_former_copies("app")).unwrap();
    model.erase_copies(id);
    assert!(!model.directory.namespaces.contains_key(&id));
}

#[test]
fn erasure_is_a_finding_while_a_former_copy_blocks_it() {
    let (mut model, _) = start();
    let is_reported = |model: &mut Model| {
        let findings = crate::region_loss::status(model, &[]).findings;
        findings.iter().any(|finding| finding.message.starts_with("an erasure waits for `concur namespace release app`"))
    };
    let epoch = recover(&mut model, Default::default()).configuration.epoch;
    assert!(!is_reported(&mut model));

    model.send(DirectoryRequest::scrub_erased_keys(9, "app", epoch.0, 1, 5)).unwrap();
    assert!(is_reported(&mut model));

    model.send(DirectoryRequest::release_former_copies("app")).unwrap();
    assert!(!is_reported(&mut model));
}

#[test]
fn erasure_completes_only_if_the_successor_cannot_have_its_keys() {
    for (copied_epoch, is_order_late, is_undone) in [(1, false, false), (0, false, true), (0, true, true)] {
        let ((mut model, id), order) = (start(), DirectoryRequest::scrub_erased_keys(9, "app", 0, 1, 5));
        if !is_order_late {
            model.send(order.clone()).unwrap();
        }
        recover(&mut model, [0, copied_epoch].map(|epoch| CopyPosition { epoch: Epoch(epoch), ..CopyPosition::default() }));
        model.send(order).unwrap();
        model.send(DirectoryRequest::release_former_copies("app")).unwrap();
        model.erase_copies(id);
        for node in names(&["n0", "n1"]) {
            model.directory.execute_checked(Command::ConfirmScrub { node, version: model.directory.version, erasures: vec![9] }).unwrap();
        }
        let history = History::replay(model.directory.audit.entries_from(0));
        let receipt = history.namespaces.values().find_map(|namespace| namespace.erasures.first()).unwrap();
        assert_eq!((receipt.is_undone, receipt.completed_ms.is_none()), (is_undone, is_undone));
    }
}

#[test]
fn lost_disk_is_not_listed_as_a_former_copy() {
    let (mut model, _) = start();
    model.register("n1", 2);
    recover(&mut model, Default::default());
    assert_eq!(model.view().namespace("app").unwrap().former_holders, ["n0"]);

    // The successor has left the region, so that only the former copies remain there.
    let id = model.directory.namespace("app").unwrap().0;
    let successor = model.directory.namespaces.get_mut(&id).unwrap();
    successor.holders.clear();
    successor.spec.regions = RegionRule::Regions(names(&["elsewhere"]));
    assert_eq!(model.view().namespace("app").unwrap().outside, ["n0"]);
}

#[test]
fn successor_cannot_lose_its_growth_or_its_last_reachable_copies() {
    let (mut model, _) = start();
    let seed = recover(&mut model, Default::default());
    assert_eq!(model.view().namespace("app").unwrap().withdrawal, None);
    model.availability.unreachable.insert(seed.configuration.members[0].name.clone());
    assert!(model.send(DirectoryRequest::release_former_copies("app")).unwrap_err().to_string().contains("no quorum"));
}

/// Recovers `app` under a related id, as a node does, and returns that id.
pub(crate) fn replace(model: &mut Model) -> GroupId {
    let id = model.directory.namespace("app").unwrap().0.successor(model.directory.version);
    let (request, _) = DirectoryRequest::recover_namespace("app", None).ignore_quorum().into_parts(id.0);
    let command = model.prepare(request).unwrap().unwrap();
    model.directory.execute_checked(command).unwrap();
    complete(model, [CopyPosition::default(), CopyPosition::default()]);
    id
}

#[test]
fn predecessors_outlast_their_copies_and_a_restart() {
    let (mut model, first) = start();
    assert_eq!(model.directory.predecessors(first), []);
    let second = replace(&mut model);
    let third = replace(&mut model);
    model.send(DirectoryRequest::release_former_copies("app")).unwrap();
    model.erase_copies(first);
    assert_eq!(model.directory.predecessors(third), [second, first]);

    let mut restarted = Directory::default();
    restarted.load(&mut model.directory.image()).unwrap();
    assert_eq!(restarted.predecessors(third), [second, first]);
}

#[test]
fn only_a_recreated_namespace_takes_its_epoch_from_the_clock() {
    for (level, is_provisional) in [(concur_peers::SAFE_DEFAULTS_LEVEL - 1, false), (concur_peers::SAFE_DEFAULTS_LEVEL, true)] {
        let (mut model, _) = start();
        model.feature_level = Some(level);
        model.send(DirectoryRequest::remove_namespace("app", true)).unwrap();

        for (name, is_provisional) in [("app", is_provisional), ("other", false)] {
            let id = model.create(name, |new| new.members = names(&["n0", "n1"])).unwrap();
            let first = model.directory.namespaces[&id].first_configuration.as_ref().unwrap();
            assert_eq!(first.is_provisional, is_provisional, "{name} at level {level}");
            assert_eq!(first.token_history(), Some(Epoch(0)), "clients must not take it for a restore");
        }
    }
}

#[test]
fn recreated_namespace_inherits_no_predecessors() {
    let (mut model, _) = start();
    replace(&mut model);
    model.send(DirectoryRequest::remove_namespace("app", true)).unwrap();
    let recreated = model.create("app", |new| new.members = names(&["n0", "n1"])).unwrap();
    assert_eq!(model.directory.predecessors(recreated), []);

    let successor = replace(&mut model);
    assert_eq!(model.directory.predecessors(successor), [recreated]);
}

#[test]
fn withdrawn_successor_is_no_predecessor() {
    let (mut model, first) = start();
    model.send(DirectoryRequest::recover_namespace("app", None).ignore_quorum()).unwrap();
    model.send(DirectoryRequest::cancel_namespace_change("app")).unwrap();

    let successor = replace(&mut model);
    assert_eq!(model.directory.predecessors(successor), [first]);
}

#[test]
fn only_the_latest_predecessors_are_listed() {
    let (mut model, first) = start();
    let mut ids = vec![first];
    for _ in 0..66 {
        model.send(DirectoryRequest::release_former_copies("app")).unwrap();
        ids.insert(0, replace(&mut model));
    }
    assert_eq!(model.directory.predecessors(ids[0]), ids[1..=64]);
}

/// Begins a recovery of `app`, and returns the operations with which the chosen node installs its state.
fn seeding_operations(model: &mut Model, predecessor: GroupId) -> Vec<Operation> {
    model.send(DirectoryRequest::recover_namespace("app", None).ignore_quorum()).unwrap();
    let (id, _) = model.directory.succession("app").unwrap();
    let seed = order_seed(model, [CopyPosition::default(), CopyPosition::default()]);

    let mut node = LocalNode { incarnation: 1, ..model.directory_leader() };
    node.identity.name.clone_from(&seed.configuration.members[0].name);
    let hosting = HostingState { seals: [(predecessor, [id].into())].into(), ..HostingState::default() };
    let pass = Agent::new(GroupId(0), Duration::from_secs(600)).plan_pass(&model.directory, &node, &hosting, Time(0));
    match pass.jobs.into_iter().find(|(job, _)| *job == JobId::Host(id)) {
        Some((_, Job::Perform(operations))) => operations,
        other => panic!("{other:?}"),
    }
}

#[test]
fn successor_waits_for_the_longest_lease_if_its_predecessor_may_have_had_local_reads() {
    // An intent that was turned off may still be in force in an epoch that the directory does not know.
    for (intent_ms, reported_ms) in [(Some(100), None), (Some(0), None), (None, Some(100))] {
        let (mut model, id) = start();
        let namespace = model.directory.namespaces.get_mut(&id).unwrap();
        namespace.spec.settings.local_reads_ms = intent_ms;
        namespace.configuration.local_reads_ms = reported_ms;

        let operations = seeding_operations(&mut model, id);
        let [Operation::Seed(..), Operation::Wait(wait), Operation::Execute(_)] = &operations[..] else { panic!("{operations:?}") };
        assert_eq!(*wait, Duration::from_millis(625));
    }

    let (mut model, id) = start();
    assert!(matches!(seeding_operations(&mut model, id)[..], [Operation::Seed(..), Operation::Execute(_)]));
}
