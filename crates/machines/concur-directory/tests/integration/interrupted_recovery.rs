//! The voters that a plan gives to a pinned namespace, if an earlier plan has stopped just after recovering it.

use crate::model::{ExecuteChecked, Model, names};
use crate::recovery::survey;
use crate::succession::complete;
use concur_base::StateMachine;
use concur_directory::recovery::{RecoveryStep, RecoverySurvey, plan_recovery};
use concur_directory::{Command, Directory, DirectoryRequest, NamespaceUpdate, next_change};
use concur_peers::Change;

/// Twelve nodes, of which n4 to n9 have no vote in the directory.
fn start(voters: &[&str]) -> Model {
    let mut model = Model::with_nodes(&["eu"; 12]);
    model.create("app", |new| new.members = names(voters)).unwrap();
    model
}

fn set_members(model: &mut Model, members: &[&str]) {
    let mut update = NamespaceUpdate::default();
    update.members = Some(names(members));
    model.send(DirectoryRequest::update_namespace("app", update)).unwrap();
}

fn change_members(model: &mut Model, change: &Change) {
    let (id, app) = model.directory.namespace("app").unwrap();
    model.report(id, app.configuration.next(change, concur_decision::find).unwrap());
}

/// A move from n4, n5 and n6 has added its first learner.
fn moving_to(target: &[&str]) -> Model {
    let mut model = start(&["n4", "n5", "n6"]);
    set_members(&mut model, target);
    let change = next_change(&model.directory, model.namespace("app"), &Default::default()).unwrap();
    change_members(&mut model, &change);
    model
}

fn recover(model: &mut Model, lost: &[&str]) {
    model.availability.unreachable.extend(names(lost));
    model.send(DirectoryRequest::recover_namespace("app", None)).unwrap();
    complete(model, std::iter::repeat_with(Default::default));

    let mut restarted = Directory::default();
    restarted.load(&mut model.directory.image()).unwrap();
    model.directory = restarted;
}

fn with_one_survivor() -> Model {
    let mut model = start(&["n4", "n5", "n6"]);
    recover(&mut model, &["n5", "n6"]);
    model
}

/// Empty replacements are waiting, so the lost nodes keep their places.
fn survey_with_replacements(model: &Model, lost: &[&str]) -> RecoverySurvey {
    let mut copy = Model::default();
    copy.directory = model.directory.clone();
    RecoverySurvey { listening_nodes: names(lost).into_iter().collect(), ..survey(copy, lost, lost) }
}

fn planned_voters(survey: &RecoverySurvey) -> Vec<String> {
    let plan = plan_recovery(survey);
    assert_eq!(plan.refusal, None);
    let members = |step| if let RecoveryStep::PlaceNamespace { update, .. } = step { update.members } else { None };
    plan.steps.into_iter().find_map(members).unwrap_or_default()
}

fn dropped_voters(model: &Model) -> Vec<String> {
    model.view().namespace("app").unwrap().dropped_voters.clone().unwrap()
}

#[test]
fn pending_move_keeps_its_target() {
    for (target, lost) in [
        (&["n7", "n8", "n9"][..], &["n4", "n5", "n6", "n8", "n9"][..]),
        (&["n7", "n8", "n9"], &["n4", "n5", "n6", "n9"]),
        (&["n4", "n5", "n6", "n7", "n8"], &["n5", "n6"]),
    ] {
        let mut model = moving_to(target);
        assert_eq!(planned_voters(&survey_with_replacements(&model, lost)), target);
        recover(&mut model, lost);
        assert_eq!(planned_voters(&survey_with_replacements(&model, lost)), target);

        model.reconfigure(model.directory.namespace("app").unwrap().0);
        let mut survey = survey_with_replacements(&model, lost);
        assert_eq!(planned_voters(&survey), target);
        survey.listening_nodes.clear();
        assert_eq!(planned_voters(&survey).len(), target.len());
    }
}

#[test]
fn lost_observer_gets_no_vote() {
    let (mut model, lost) = (start(&["n4", "n6", "n7"]), ["n5", "n6", "n7"]);
    let newcomer = concur_peers::Newcomer { name: "n5".into(), peer: "n5:2380".into(), ..Default::default() };
    change_members(&mut model, &Change::Add { newcomer, votes: false });
    recover(&mut model, &lost);
    assert_eq!(planned_voters(&survey_with_replacements(&model, &lost)), ["n4", "n6", "n7"]);
}

#[test]
fn replacement_without_a_target_takes_one_place() {
    let (mut model, lost) = (moving_to(&["n7", "n8", "n9"]), ["n4", "n5", "n6"]);
    model.directory.namespaces.values_mut().for_each(|namespace| namespace.target = None);
    recover(&mut model, &lost);
    assert_eq!(planned_voters(&survey_with_replacements(&model, &lost)), ["n5", "n6", "n7"]);
}

#[test]
fn plan_for_a_lost_directory_promises_no_move() {
    let lost = ["n1", "n10", "n11", "n2", "n3", "n5", "n6"];
    assert_eq!(planned_voters(&survey_with_replacements(&moving_to(&["n7", "n8", "n9"]), &lost)), ["n5", "n6", "n7"]);
}

#[test]
fn second_recovery_keeps_the_voters_that_the_first_dropped() {
    let mut model = start(&["n4", "n5", "n6", "n7", "n8"]);
    recover(&mut model, &["n6", "n7", "n8"]);
    model.reconfigure(model.directory.namespace("app").unwrap().0);
    recover(&mut model, &["n5"]);
    assert_eq!(dropped_voters(&model), ["n5", "n6", "n7", "n8"]);
}

#[test]
fn operators_choice_ends_the_record() {
    let choices: [fn(&mut Model); 2] = [
        |model| set_members(model, &["n4"]),
        |model| {
            let newcomer = concur_peers::Newcomer { name: "n7".into(), peer: "n7:2380".into(), ..Default::default() };
            change_members(model, &Change::Add { newcomer, votes: true });
        },
    ];
    for choose in choices {
        let mut model = with_one_survivor();
        choose(&mut model);
        assert!(dropped_voters(&model).is_empty());
        assert!(planned_voters(&survey_with_replacements(&model, &["n5", "n6"])).is_empty());
    }
}

#[test]
fn voters_that_have_rejoined_the_cluster_get_their_places() {
    let model = with_one_survivor();
    for silent in [&[][..], &["n6"], &["n9"]] {
        let mut survey = survey_with_replacements(&model, silent);
        assert_eq!(planned_voters(&survey), ["n4", "n5", "n6"]);
        survey.listening_nodes.clear();
        assert_eq!(planned_voters(&survey).len(), 3);
    }
}

#[test]
fn record_ends_with_its_nodes_or_its_namespace_and_outlasts_other_orders() {
    let (mut model, mut update) = (with_one_survivor(), NamespaceUpdate::default());
    update.observers = Some(names(&["n7"]));
    model.send(DirectoryRequest::update_namespace("app", update)).unwrap();
    model.send(DirectoryRequest::release_former_copies("app")).unwrap();
    assert_eq!(dropped_voters(&model), ["n5", "n6"]);

    model.send(DirectoryRequest::remove_node("n5", true)).unwrap();
    model.directory.execute_checked(Command::ForgetNode { name: "n5".into() }).unwrap();
    assert_eq!(dropped_voters(&model), ["n6"]);

    model.send(DirectoryRequest::remove_namespace("app", true)).unwrap();
    assert!(model.directory.image().all(|(key, _)| key != "dropped-voters/1"));
}

#[test]
fn recovery_at_level_five_records_nothing_and_gets_three_voters() {
    let (mut model, lost) = (moving_to(&["n7", "n8", "n9"]), ["n4", "n5", "n6", "n8", "n9"]);
    model.feature_level = Some(5);
    recover(&mut model, &lost);
    assert_eq!(model.view().namespace("app").unwrap().dropped_voters, None);
    assert_eq!(planned_voters(&survey_with_replacements(&model, &lost)).len(), 3);
}

#[test]
fn voter_that_returns_first_leaves_the_other_place_vacant() {
    let mut model = with_one_survivor();
    set_members(&mut model, &["n4", "n5"]);
    assert_eq!(dropped_voters(&model), ["n6"]);
}

#[test]
fn unrelated_loss_is_repaired_first() {
    let steps = plan_recovery(&survey_with_replacements(&with_one_survivor(), &["n9"])).steps;
    assert!(matches!(steps[..], [RecoveryStep::RebuildNode { .. }, RecoveryStep::PlaceNamespace { .. }]), "{steps:?}");
}

#[test]
fn removal_of_a_lost_voter_waits_for_its_replacement() {
    let mut model = moving_to(&["n5", "n6", "n7"]);
    model.directory.namespaces.values_mut().for_each(|namespace| namespace.target = None);
    assert_eq!(planned_voters(&survey(model, &["n4"], &["n4"])), ["n5", "n6", "n7"]);
}
