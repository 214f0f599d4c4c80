//! The plans for lost nodes, and their refusal in partitions and elections.

use crate::model::{ExecuteChecked, Model, names};
use concur_base::GroupId;
use concur_directory::recovery::{NamespaceAction, NodeReport, QuorumState, RecoverySurvey, ReplicaReport, plan_recovery};
use concur_directory::{AdminRequest, DIRECTORY_NAME, Placement, RegionRule, RestoreRequest, Survival};
use std::collections::BTreeMap;

/// Three nodes, which all vote in `orders`.
fn three_nodes() -> Model {
    let mut model = Model::with_nodes(&["eu"; 3]);
    model.create("orders", |namespace| namespace.members = names(&["n0", "n1", "n2"])).unwrap();
    model
}

/// What an operator sees if n0 cannot reach the `unreachable` nodes, of which the `silent` ones answer nobody.
pub(crate) fn survey(mut model: Model, unreachable: &[&str], silent: &[&str]) -> RecoverySurvey {
    let mut groups = vec![(DIRECTORY_NAME.to_owned(), GroupId(0), model.directory_members())];
    groups.extend(model.directory.live_namespaces().map(|(id, it)| (it.name.clone(), id, it.configuration.clone())));
    model.availability.unreachable.extend(names(unreachable));

    let (mut reports, mut configurations) = (BTreeMap::<_, NodeReport>::new(), BTreeMap::new());
    for (name, id, configuration) in groups {
        let voters = Vec::from_iter(configuration.members.iter().filter(|it| it.role.votes()).map(|it| it.name.clone()));
        let is_serving = 2 * voters.iter().filter(|voter| !unreachable.contains(&voter.as_str())).count() > voters.len();
        for member in configuration.members.iter().filter(|member| !silent.contains(&member.name.as_str())) {
            let (epoch, voters, is_voter) = (configuration.epoch.0, voters.clone(), member.role.votes());
            let replica = ReplicaReport { id, epoch, voters, is_voter, is_serving, is_diverged: false, revision: 7, applied: 7 };
            let report = reports.entry(member.name.clone()).or_insert(NodeReport { is_complete: true, ..NodeReport::default() });
            report.replicas.insert(name.clone(), replica);
        }
        configurations.insert((name, configuration.epoch.0), configuration);
    }

    let mut view = model.view();
    view.is_stale = !reports["n0"].replicas[DIRECTORY_NAME].is_serving;
    let (listening_nodes, find_strategy) = (Default::default(), concur_decision::find);
    RecoverySurvey { view, is_directory_paused: false, reports, listening_nodes, configurations, find_strategy }
}

fn orders_on<'a>(survey: &'a mut RecoverySurvey, node: &str) -> &'a mut ReplicaReport {
    survey.reports.get_mut(node).unwrap().replicas.get_mut("orders").unwrap()
}

#[track_caller]
fn assert_steps(survey: &RecoverySurvey, prefixes: &[&str]) {
    let steps = Vec::from_iter(plan_recovery(survey).steps.iter().map(ToString::to_string));
    assert!(steps.len() == prefixes.len() && steps.iter().zip(prefixes).all(|(step, prefix)| step.starts_with(prefix)), "{steps:#?}");
}

#[test]
fn directory_comes_first_and_a_small_cluster_awaits_replacements() {
    assert_steps(&survey(three_nodes(), &[], &[]), &[]);
    assert_steps(&survey(three_nodes(), &["n2"], &["n2"]), &["let n2 join"]);
    let steps = ["recover the directory", "resume", "recover orders", "give orders the voters n0, n1, n2", "let n1 join", "let n2 join"];
    assert_steps(&survey(three_nodes(), &["n1", "n2"], &["n1", "n2"]), &steps);
}

#[test]
fn retired_node_is_not_awaited() {
    let mut survey = survey(three_nodes(), &["n2"], &["n2"]);
    survey.view.nodes[2].state = concur_directory::NodeState::Draining;
    assert_steps(&survey, &["let n2 join"]);

    survey.view.nodes[2].is_directory_voter = false;
    survey.view.namespaces.iter_mut().for_each(|namespace| namespace.voters.retain(|voter| voter != "n2"));
    assert_steps(&survey, &[]);
    assert!(plan_recovery(&survey).awaited_nodes.is_empty());
    survey.listening_nodes.insert("n2".into());
    assert_steps(&survey, &["let n2 join"]);
}

/// `orders` has the voters n0 and n1, of which only n0 reports a replica. Also returns what n1 reports if it has applied its removal.
fn survey_without_second_voter() -> (RecoverySurvey, ReplicaReport) {
    let mut model = Model::with_nodes(&["eu"; 3]);
    model.create("orders", |namespace| namespace.members = names(&["n0", "n1"])).unwrap();
    let mut survey = survey(model, &[], &[]);
    orders_on(&mut survey, "n0").is_serving = false;

    let voter = survey.reports.get_mut("n1").unwrap().replicas.remove("orders").unwrap();
    (survey, ReplicaReport { epoch: voter.epoch + 1, voters: names(&["n0"]), is_voter: false, is_serving: false, ..voter })
}

fn state_with_removed_replica(mut survey: RecoverySurvey, removed: ReplicaReport) -> QuorumState {
    survey.reports.get_mut("n1").unwrap().removed_replicas.insert("orders".into(), removed);
    survey.quorum_state("orders")
}

#[test]
fn voter_that_learns_of_its_removal_first_causes_no_recovery() {
    let (mut survey, removed) = survey_without_second_voter();
    assert_eq!(state_with_removed_replica(survey.clone(), removed.clone()), QuorumState::Possible);

    let evicted = ReplicaReport { epoch: removed.epoch - 1, voters: names(&["n0", "n1"]), ..removed.clone() };
    assert_eq!(state_with_removed_replica(survey.clone(), evicted), QuorumState::Possible);

    let substitute = orders_on(&mut survey, "n0");
    (substitute.is_voter, substitute.voters) = (false, names(&["n1"]));
    assert_eq!(state_with_removed_replica(survey, removed), QuorumState::Possible);
}

#[test]
fn loss_needs_a_second_survey_unless_the_missing_voters_are_silent() {
    let (mut survey, removed) = survey_without_second_voter();
    assert_eq!(survey.unconfirmed_losses(), [("orders".into(), removed.epoch - 1)].into());

    survey.reports.remove("n1");
    assert_eq!((survey.quorum_state("orders"), survey.unconfirmed_losses().len()), (QuorumState::Lost, 0));
}

#[test]
fn removal_does_not_hide_a_lost_quorum() {
    let (mut survey, removed) = survey_without_second_voter();
    survey.view.namespaces.iter_mut().find(|namespace| namespace.name == "orders").unwrap().target = names(&["n0"]);
    assert_eq!(survey.quorum_state("orders"), QuorumState::Lost);

    let of_other_group = ReplicaReport { id: GroupId(999), ..removed.clone() };
    assert_eq!(state_with_removed_replica(survey.clone(), of_other_group), QuorumState::Lost);

    let mut emptied = survey.clone();
    emptied.view.nodes[1].rebuilding = names(&["orders"]);
    let evicted = ReplicaReport { epoch: removed.epoch - 1, voters: names(&["n0", "n1"]), ..removed.clone() };
    assert_eq!(state_with_removed_replica(emptied, evicted), QuorumState::Lost);

    let mut later = survey.clone();
    later.view.namespaces.iter_mut().for_each(|namespace| namespace.epoch = removed.epoch + 1);
    assert_eq!(state_with_removed_replica(later, removed.clone()), QuorumState::Lost);

    survey.reports.remove("n2");
    let with_lost_substitute = ReplicaReport { voters: names(&["n0", "n2"]), ..removed };
    assert_eq!(state_with_removed_replica(survey, with_lost_substitute), QuorumState::Lost);
}

#[test]
fn partitions_and_elections_are_refused() {
    let mut election = survey(three_nodes(), &["n2"], &["n2"]);
    ["n0", "n1"].iter().for_each(|node| orders_on(&mut election, node).is_serving = false);
    let partition = survey(three_nodes(), &["n1", "n2"], &["n2"]);
    let mut unreadable_node = partition.clone();
    unreadable_node.reports.insert("n1".into(), NodeReport::default());
    let mut unheard_promotion = election.clone();
    orders_on(&mut unheard_promotion, "n0").epoch += 1;
    unheard_promotion.view.nodes[1].rebuilding = names(&["orders"]);
    let learner = orders_on(&mut unheard_promotion, "n1");
    (learner.is_voter, learner.voters) = (false, names(&["n0", "n2"]));

    for survey in [election, partition, unreadable_node, unheard_promotion] {
        let plan = plan_recovery(&survey);
        assert!(plan.refusal.is_some() && plan.steps.is_empty(), "{plan:?}");
        assert!(survey.check_quorum_lost("orders").is_err() && survey.check_quorum_lost(DIRECTORY_NAME).is_err());
    }
}

#[test]
fn quorums_count_weights_and_only_current_data() {
    let changes: [fn(&mut RecoverySurvey); 3] = [
        |survey| orders_on(survey, "n1").is_voter = false,
        |survey| orders_on(survey, "n1").id = GroupId(999),
        |survey| survey.configurations.values_mut().for_each(|configuration| configuration.members[2].weight = 2),
    ];
    for change in changes {
        let mut survey = survey(three_nodes(), &["n1", "n2"], &["n2"]);
        change(&mut survey);
        assert_eq!(survey.quorum_state("orders"), QuorumState::Lost);
    }

    // The survivor counts its connection to a node that no longer runs the namespace.
    let mut misled = survey(three_nodes(), &["n2"], &["n2"]);
    misled.reports.get_mut("n1").unwrap().replicas.remove("orders");
    assert_eq!(misled.quorum_state("orders"), QuorumState::Lost);
}

#[test]
fn lost_region_is_replaced_within_the_rules_unless_an_empty_node_waits() {
    let mut model = Model::with_nodes(&["us", "eu", "eu", "eu", "asia"]);
    let rule = RegionRule::Regions(names(&["asia", "eu"]));
    model.create("orders", |it| (it.members, it.regions) = (names(&["n1", "n2", "n4"]), rule)).unwrap();
    model.create("spread", |it| it.placement = Placement::Planned { replicas: 3, survive: Survival::Region }).unwrap();

    let mut survey = survey(model, &["n4"], &["n4"]);
    assert_steps(&survey, &["give orders the voters n1, n2, n3", "give spread `--replicas 3 --survive node`", "remove n4"]);
    survey.listening_nodes.insert("n4".into());
    assert_steps(&survey, &["let n4 join"]);
}

#[test]
fn confirmation_covers_no_further_loss() {
    let mut majority = survey(three_nodes(), &["n1", "n2"], &["n1", "n2"]);
    let (mut small, mut large) = (plan_recovery(&survey(three_nodes(), &["n2"], &["n2"])), plan_recovery(&majority));
    assert!(large.covers(&small) && !small.covers(&large));
    orders_on(&mut majority, "n0").revision -= 1;
    assert!(!large.covers(&plan_recovery(&majority)));

    assert!(!large.confirm_lost(&names(&["n2"])) && large.confirm_lost(&names(&["N1", "n2"])));
    assert!(!small.confirm_lost(&names(&["n1", "n2"])) && small.steps.is_empty());
}

#[test]
fn emptied_voter_outside_the_rule_is_no_survivor() {
    let mut model = Model::with_nodes(&["us", "eu", "us"]);
    let id = model.create("orders", |namespace| namespace.members = names(&["n1"])).unwrap();
    model.directory.namespaces.get_mut(&id).unwrap().spec.regions = RegionRule::Regions(names(&["us"]));
    model.register("n1", 2);

    let mut survey = survey(model, &[], &[]);
    survey.reports.get_mut("n1").unwrap().replicas.remove("orders");
    assert_eq!(plan_recovery(&survey).namespaces[1].action, NamespaceAction::Restore);
}

#[test]
fn restore_under_a_free_name_is_withdrawn_only_if_it_cannot_finish() {
    let restoring = || {
        let mut model = three_nodes();
        let (configuration, spec) = (model.namespace("orders").configuration.clone(), model.namespace("orders").spec.clone());
        let (name, node, members) = ("copy".into(), "n2".into(), names(&["n2"]));
        let request = RestoreRequest { id: GroupId(99), name, node, members, configuration, spec, ..RestoreRequest::default() };
        let order = model.prepare(AdminRequest::RestoreNamespace(Box::new(request))).unwrap();
        model.directory.execute_checked(order.unwrap()).unwrap();
        model
    };
    assert_steps(&survey(restoring(), &[], &[]), &[]);
    assert_steps(&survey(restoring(), &["n2"], &["n2"]), &["withdraw the recovery or restore of copy", "let n2 join"]);
}

#[test]
fn stopped_voter_has_a_sealed_copy_unless_it_reports_an_erasure() {
    let mut survey = survey(three_nodes(), &["n1", "n2"], &["n1", "n2"]);
    survey.reports.get_mut("n0").unwrap().replicas.remove("orders");
    assert_eq!(plan_recovery(&survey).namespaces[1].action, NamespaceAction::Recover);
    survey.reports.get_mut("n0").unwrap().erased_votes.insert("orders".into());
    assert_eq!(plan_recovery(&survey).namespaces[1].action, NamespaceAction::Restore);
}

#[test]
fn voters_that_an_old_copy_does_not_list_need_a_confirmation_too() {
    let mut survey = survey(three_nodes(), &["n1", "n2"], &["n1", "n2"]);
    survey.view.nodes.clear();
    assert_eq!(plan_recovery(&survey).silent_nodes, ["n1", "n2"]);
}

#[test]
fn voters_that_only_a_removed_copy_lists_need_a_confirmation_too() {
    let mut survey = survey(three_nodes(), &["n1", "n2"], &["n2"]);
    let report = survey.reports.get_mut("n1").unwrap();
    let voter = report.replicas.remove(DIRECTORY_NAME).unwrap();
    let removed = ReplicaReport { epoch: voter.epoch + 1, voters: names(&["n0", "n2", "n3"]), is_voter: false, ..voter };
    report.removed_replicas.insert(DIRECTORY_NAME.into(), removed);
    assert_eq!(plan_recovery(&survey).silent_nodes, ["n2", "n3"]);
}

#[test]
fn plan_says_that_a_namespace_shrinks() {
    let mut model = Model::with_nodes(&["eu"; 5]);
    model.create("orders", |namespace| namespace.members = names(&["n0", "n1", "n2", "n3", "n4"])).unwrap();
    assert_steps(&survey(model, &["n4"], &["n4"]), &["give orders the voters n0, n1, n2, n3 (1 fewer than before)", "remove n4"]);
}
