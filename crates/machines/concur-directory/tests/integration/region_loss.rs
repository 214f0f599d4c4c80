//! What `status` and `recover` say about namespaces that must survive a zone, a region or either region.

use crate::model::{ExecuteChecked, Model, names};
use crate::recovery::survey;
use crate::tie_break::{ask, recover, report_change, requests, start};
use concur_directory::health::{Cause, Finding, PlacementSurvey, ReportedFinding, assess_health, unchecked_protections};
use concur_directory::recovery::{QuorumState, RecoveryPlan, plan_recovery};
use concur_directory::{Command, DIRECTORY_NAME, DirectoryRequest, GEOGRAPHY_LEVEL, Goal, NamespaceUpdate, Placement, Progress, Survival};
use concur_peers::Change;
use concur_proto::concur::admin::v1::{NamespaceHealth, NodeHealth, NodeStatus, ReplicaStatus, StatusResponse};

const WEST: [&str; 2] = ["n2", "n3"];

/// The health of a cluster in which these nodes are down. A replica serves if it reaches a majority of its voters.
pub(crate) fn status(model: &mut Model, down: &[&str]) -> StatusResponse {
    status_with_cuts(model, down, &[])
}

/// The same, while the first node of each cut does not hear the second.
fn status_with_cuts(model: &mut Model, down: &[&str], cuts: &[(&str, &str)]) -> StatusResponse {
    let directory_members = model.directory_members();
    let report = |name: &String| {
        let mut node = NodeStatus { name: name.clone(), health: NodeHealth::Unreachable.into(), ..Default::default() };
        if down.contains(&name.as_str()) {
            node.findings.push(Finding::new(Cause::NodeUnreachable, "connection refused").into());
            return node;
        }
        node.set_health(NodeHealth::Healthy);
        let disconnected = Vec::from_iter(cuts.iter().filter(|(from, _)| from == name).map(|(_, to)| (*to).to_owned()));
        if !disconnected.is_empty() {
            node.replicas.push(ReplicaStatus { namespace: DIRECTORY_NAME.into(), disconnected, ..Default::default() });
        }
        for (id, namespace) in model.directory.live_namespaces() {
            let configuration = &namespace.configuration;
            let Some(member) = configuration.member_by_name(name) else { continue };
            let voters = Vec::from_iter(configuration.members.iter().filter(|it| it.role.votes()).map(|it| it.name.clone()));
            let running = Vec::from_iter(voters.iter().filter(|voter| !down.contains(&voter.as_str())).cloned());
            let has_quorum = 2 * running.len() > voters.len();
            node.replicas.push(ReplicaStatus {
                namespace: namespace.name.clone(),
                namespace_id: id.0,
                epoch: configuration.epoch.0,
                is_voter: member.role.votes(),
                has_quorum,
                leader: if has_quorum { running[0].clone() } else { String::new() },
                voters,
                ..Default::default()
            });
        }
        node
    };
    let nodes = Vec::from_iter(model.directory.nodes.keys().map(report));

    model.availability.unreachable = names(down).into_iter().collect();
    let Model { directory, availability, .. } = &*model;
    let survey = PlacementSurvey {
        directory,
        directory_members: &directory_members,
        availability,
        reports: &nodes,
        find_strategy: concur_decision::find,
    };
    let findings = survey.findings().into_iter().map(Into::into).collect();
    let mut status = StatusResponse { nodes, findings, ..Default::default() };
    // The directory's votes have not moved away from the nodes that are down.
    let mut view = model.view();
    for node in &mut view.nodes {
        node.is_directory_voter = directory_members.member_by_name(&node.name).is_some_and(|member| member.role.votes());
    }
    assess_health(&mut status, Some(&view));
    model.availability.unreachable.clear();
    status
}

/// Checks that `orders` has one finding, with this cause and this text in it. It may also wait for a change of its members.
#[track_caller]
fn assert_finding(status: &StatusResponse, cause: &str, fragment: &str) {
    let findings =
        Vec::from_iter(status.findings.iter().filter(|finding| finding.namespace == "orders" && finding.cause != "move_waiting"));
    assert!(matches!(findings[..], [only] if only.cause == cause && only.text().contains(fragment)), "{findings:#?}");
}

fn suggests_recovery(status: &StatusResponse) -> bool {
    status.findings.iter().any(|finding| finding.text().contains("concur recover"))
}

fn health_of_orders(status: &StatusResponse) -> NamespaceHealth {
    status.namespaces.iter().find(|namespace| namespace.name == "orders").unwrap().health()
}

fn plan(model: Model, lost: &[&str]) -> RecoveryPlan {
    plan_recovery(&survey(model, lost, lost))
}

/// `orders` with this placement, on the first nodes. An earlier release may have left it so.
fn placed(labels: &[&str], replicas: u32, survive: Survival) -> Model {
    let mut model = Model::with_nodes(labels);
    model.feature_level = Some(GEOGRAPHY_LEVEL - 1);
    let id = model.create("orders", |new| new.members = (0..replicas).map(|index| format!("n{index}")).collect()).unwrap();
    let mut spec = model.namespace("orders").spec.clone();
    spec.placement = Placement::Planned { replicas, survive };
    model.directory.execute_checked(Command::Update { id, spec, target: None }).unwrap();
    model.feature_level = None;
    model
}

#[test]
fn status_names_each_reason_for_which_a_region_is_needed() {
    let (mut model, id) = start();
    assert_eq!(status(&mut model, &[]).findings, []);
    assert_finding(&status(&mut model, &["n2"]), "tie_break_unready", "n2 is down");
    assert_finding(&status(&mut model, &["n4"]), "tie_break_unready", "the third site is down (n4)");

    let [east, _] = requests(&model, id);
    let copy = model.directory.clone();
    assert!(ask(&mut model, id, &east));
    assert_finding(&status(&mut model, &[]), "tie_break_unready", "its tie was broken in favour of n0 and n1");

    recover(&mut model, &copy);
    assert_finding(&status(&mut model, &[]), "tie_break_unready", "this directory may break a tie");
}

#[test]
fn lost_region_is_one_finding_that_needs_no_recovery() {
    let (mut model, id) = start();
    let taking_over = status(&mut model, &WEST);
    assert_finding(&taking_over, "region_lost", "east takes over from west");
    assert_eq!(health_of_orders(&taking_over), NamespaceHealth::Unknown);
    assert!(!suggests_recovery(&taking_over));

    let [east, west] = requests(&model, id);
    assert!(ask(&mut model, id, &east));
    report_change(&mut model, id, &Change::Rebuild { id: west.pair[0].id });
    let serving = status(&mut model, &WEST);
    assert_finding(&serving, "region_lost", "it serves from east, and stores new writes only there");
    assert_eq!(health_of_orders(&serving), NamespaceHealth::Available);
    assert!(!suggests_recovery(&serving));

    assert!(suggests_recovery(&status(&mut model, &["n1", "n2", "n3"])));
}

/// The east has taken over, and n2 has lost its vote.
fn after_takeover() -> Model {
    let (mut model, id) = start();
    let [east, west] = requests(&model, id);
    assert!(ask(&mut model, id, &east));
    report_change(&mut model, id, &Change::Rebuild { id: west.pair[0].id });
    model
}

#[test]
fn held_down_voter_leaves_new_writes_in_one_region() {
    let mut model = after_takeover();
    let status = status(&mut model, &[]);

    let texts = Vec::from_iter(status.findings.iter().map(ReportedFinding::text));
    let expected = "new writes are only certain to be in east, because n2 does not vote yet; this ends by itself once west has kept up for \
                    a while. Until then, do not take east down";
    assert_eq!(texts, [expected]);
    assert_eq!(Goal::Settled.progress(&model.view()), Progress::Done);
}

#[test]
fn lost_region_names_every_namespace_that_one_more_failure_stops() {
    let mut model = after_takeover();
    model.create("carts", |new| new.members = names(&["n0", "n2", "n4"])).unwrap();
    model.create("local", |new| new.members = names(&["n0", "n1", "n4"])).unwrap();

    let status = status(&mut model, &WEST);

    let advice = status.findings.iter().find(|finding| finding.node == "n2").unwrap().text();
    assert!(advice.contains("one more failure could stop carts, ") && advice.ends_with("orders"), "{advice}");
    assert!(!advice.contains("local"), "{advice}");
}

#[test]
fn pair_that_is_cut_apart_protects_nothing() {
    let (mut model, _) = start();
    let status = status_with_cuts(&mut model, &[], &[("n2", "n3")]);
    assert_finding(&status, "tie_break_unready", "n2 and n3 do not reach each other, and could not take over from east");
}

#[test]
fn survivors_of_a_region_must_reach_each_other() {
    let mut model = placed(&["london", "paris", "frankfurt"], 3, Survival::Region);
    assert_eq!(status(&mut model, &[]).findings, []);

    let status = status_with_cuts(&mut model, &[], &[("n0", "n1")]);
    assert_finding(&status, "tolerance_unmet", "the loss of frankfurt could stop it now, because n0 and n1 do not reach each other");
}

#[test]
fn region_that_the_third_site_hears_is_neither_down_nor_without_a_quorum() {
    let mut model = after_takeover();
    let mut status = status(&mut model, &["n0", "n1"]);
    assert!(suggests_recovery(&status));

    let all_nodes = names(&["n0", "n1", "n2", "n3", "n4"]);
    for report in &mut status.nodes[2..] {
        let disconnected = if report.name == "n4" { Vec::new() } else { names(&["n0", "n1"]) };
        report.replicas.push(ReplicaStatus {
            namespace: DIRECTORY_NAME.into(),
            voters: all_nodes.clone(),
            disconnected,
            ..Default::default()
        });
    }
    for report in &mut status.nodes[..2] {
        // A refused connection would prove that the node has stopped.
        report.findings = vec![Finding::new(Cause::NodeUnreachable, "no response").with_advice("repair the network").into()];
    }
    assess_health(&mut status, Some(&model.view()));

    assert_eq!(health_of_orders(&status), NamespaceHealth::Unknown);
    assert!(!suggests_recovery(&status), "{:#?}", status.findings);
    let finding = status.findings.iter().find(|finding| finding.node == "n0").unwrap();
    assert_eq!(finding.message, "it is connected to n4, but cut off from n2, n3");
}

#[test]
fn warning_that_a_lost_region_replaced_returns_with_the_reports_of_that_region() {
    let (mut model, id) = start();
    let [east, west] = requests(&model, id);
    assert!(ask(&mut model, id, &east));
    report_change(&mut model, id, &Change::Rebuild { id: west.pair[0].id });
    let mut completed = status(&mut model, &WEST);
    assert_finding(&completed, "region_lost", "it serves from east");

    // The region returns while a client collects the reports that the assessing node lacked.
    completed.nodes = status(&mut model, &[]).nodes;
    let mut without_listing = completed.clone();
    assess_health(&mut completed, Some(&model.view()));
    assess_health(&mut without_listing, None);

    assert_finding(&completed, "region_lost", "new writes are only certain to be in east");
    assert_finding(&without_listing, "region_lost", "it serves from east");
}

#[test]
fn copy_of_the_directory_that_no_quorum_confirmed_proves_no_protection() {
    let (mut model, _) = start();
    let mut status = status(&mut model, &[]);
    let mut view = model.view();
    assess_health(&mut status, Some(&view));
    assert_eq!(status.findings, []);

    view.is_stale = true;
    assess_health(&mut status, Some(&view));

    assert_finding(&status, "tie_break_unready", "the directory's quorum did not answer");
}

#[test]
fn status_that_no_node_assessed_proves_no_protection() {
    let (mut model, _) = start();
    let mut status = status(&mut model, &[]);
    let view = model.view();
    status.findings = unchecked_protections(&view).into_iter().map(Into::into).collect();

    assess_health(&mut status, Some(&view));

    assert_finding(&status, "tie_break_unready", "no node gave this user its assessment");
    assert!(status.findings.iter().all(|finding| finding.namespace == "orders"), "{:#?}", status.findings);
}

#[test]
fn pair_that_can_obtain_the_tie_break_is_not_recovered() {
    let (mut model, _) = start();
    model.availability.unreachable.extend(names(&WEST));
    assert!(model.send(DirectoryRequest::recover_namespace("orders", None)).unwrap_err().to_string().contains("needs no recovery"));

    let plan = plan(start().0, &WEST);
    assert!(plan.steps.is_empty() && plan.refusal.unwrap().contains("needs no recovery"));
}

#[test]
fn pair_without_a_tie_break_has_lost_its_quorum() {
    // One voter of each region is no pair.
    assert_eq!(survey(start().0, &["n1", "n2"], &["n1", "n2"]).quorum_state("orders"), QuorumState::Lost);
    assert!(suggests_recovery(&status(&mut start().0, &["n1", "n2"])));

    let (mut model, _) = start();
    let copy = model.directory.clone();
    recover(&mut model, &copy);
    assert_finding(&status(&mut model, &WEST), "no_quorum", "n2 is unreachable");
    let plan = plan(model, &WEST);
    assert!(plan.steps.iter().any(|step| step.to_string().starts_with("recover orders")), "{plan:#?}");
}

#[test]
fn recovery_warns_if_the_lost_region_has_continued_alone() {
    for has_ended_epoch in [false, true] {
        let (mut model, id) = start();
        let [east, west] = requests(&model, id);
        assert!(ask(&mut model, id, &west));
        if has_ended_epoch {
            report_change(&mut model, id, &Change::Rebuild { id: east.pair[0].id });
        }

        assert_finding(&status(&mut model, &WEST), "no_quorum", "n2 is unreachable");
        assert_eq!(Vec::from_iter(plan(model, &WEST).lost_tie_breaks), ["orders"]);
    }
    assert!(plan(start().0, &["n1", "n2"]).lost_tie_breaks.is_empty());
}

#[test]
fn recovery_relaxes_only_placements_that_the_remaining_nodes_cannot_meet() {
    let relaxation = |labels: &[&str], replicas, survive, lost: &[&str]| {
        let steps = plan(placed(labels, replicas, survive), lost).steps;
        steps.iter().find_map(|step| Some(step.to_string().strip_prefix("give orders `")?.split('`').next()?.to_owned()))
    };
    let [a, b, c] = ["eu-west-1a", "eu-west-1b", "eu-west-1c"];

    assert_eq!(relaxation(&[a, b, c, c], 3, Survival::Zone, &["n2"]), None);
    assert_eq!(relaxation(&[a, b, c, c], 3, Survival::Region, &["n2"]), None);
    assert_eq!(relaxation(&[a, b, c, a], 3, Survival::Zone, &["n2"]).unwrap(), "--replicas 3 --survive node");
    assert_eq!(relaxation(&[a, b, "west", "west", "west"], 4, Survival::EitherRegion, &["n2"]), None);
    // A single lost node awaits its replacement.
    assert_eq!(relaxation(&[a, b, "west", "west", c], 4, Survival::EitherRegion, &["n2"]), None);
}

#[test]
fn recovery_removes_nodes_only_if_two_pairs_and_a_third_site_remain() {
    let removes = |other_labels: &[&str], lost: &[&str]| {
        let labels = [&["east", "east", "west", "west"], other_labels].concat();
        let plan = plan(placed(&labels, 4, Survival::EitherRegion), lost);
        assert!(!plan.steps.iter().any(|step| step.to_string().starts_with("give orders")), "{plan:#?}");
        assert_eq!(plan.removed_nodes().count() + plan.awaited_nodes.len(), lost.len(), "{plan:#?}");
        plan.awaited_nodes.is_empty()
    };

    assert!(!removes(&["office"], &WEST));
    assert!(!removes(&["office", "east"], &WEST));
    assert!(!removes(&["office", "office"], &WEST));
    assert!(removes(&["office", "north", "north"], &WEST));
    assert!(!removes(&["office", "north", "north"], &["n2"]));
    assert!(!removes(&["office"], &["n4"]));
    assert!(removes(&["office", "north"], &["n4"]));
}

#[test]
fn third_site_that_is_cut_off_from_one_region_protects_only_the_other() {
    let (mut model, _) = start();
    let from_west = status_with_cuts(&mut model, &[], &[("n2", "n4"), ("n3", "n4")]);
    assert_finding(&from_west, "tie_break_unready", "n2 and n4 do not reach each other, and the directory would lose its quorum with east");

    // The tie-break does not need the link between the regions.
    assert_eq!(status_with_cuts(&mut model, &[], &[("n0", "n2")]).findings, []);

    let blocked = status_with_cuts(&mut model, &WEST, &[("n4", "n0"), ("n4", "n1")]);
    assert_finding(&blocked, "voters_disconnected", "check their network");
    assert_eq!(health_of_orders(&blocked), NamespaceHealth::NoQuorum);
}

#[test]
fn lost_region_whose_node_is_being_removed_needs_an_operator() {
    let (mut model, id) = start();
    let [east, west] = requests(&model, id);
    assert!(ask(&mut model, id, &east));
    report_change(&mut model, id, &Change::Rebuild { id: west.pair[0].id });
    let reassures = |status: &StatusResponse| status.findings.iter().any(|finding| finding.text().contains("catches up by itself"));
    assert!(reassures(&status(&mut model, &WEST)));

    model.send(DirectoryRequest::remove_node("n2", true)).unwrap();
    let status = status(&mut model, &WEST);
    assert!(!reassures(&status));
    assert!(status.findings.iter().any(|finding| finding.cause == "move_blocked" && finding.message.contains("n2 is leaving")));
}

#[test]
fn blocked_move_does_not_hide_that_a_region_is_needed() {
    let (mut model, _) = start();
    model.send(DirectoryRequest::remove_node("n2", true)).unwrap();

    let status = status(&mut model, &["n4"]);

    let has_cause = |cause: &str| status.findings.iter().any(|finding| finding.namespace == "orders" && finding.cause == cause);
    assert!(has_cause("move_blocked") && has_cause("tie_break_unready"), "{:#?}", status.findings);
}

#[test]
fn recovered_pair_names_the_nodes_that_it_awaits() {
    let mut model = placed(&["east", "east", "west", "west", "third"], 2, Survival::Node);
    let (id, namespace) = model.directory.namespace("orders").unwrap();
    let mut spec = namespace.spec.clone();
    spec.placement = Placement::Planned { replicas: 4, survive: Survival::EitherRegion };
    model.directory.execute_checked(Command::Update { id, spec, target: None }).unwrap();

    let expected = "stores new writes only there until it has voters in a second region; start n2, n3";
    assert_finding(&status(&mut model, &WEST), "region_lost", expected);
    assert_finding(&status(&mut model, &["n3"]), "region_lost", "start n3");
}

#[test]
fn grant_that_a_recovered_directory_has_inherited_is_no_quorum() {
    let (mut model, id) = start();
    let [east, _] = requests(&model, id);
    assert!(ask(&mut model, id, &east));
    let copy = model.directory.clone();
    recover(&mut model, &copy);
    assert_eq!(model.directory.tie_break(id), Some(&east));

    assert_finding(&status(&mut model, &WEST), "no_quorum", "n2 is unreachable");
    model.availability.unreachable.extend(names(&WEST));
    assert!(model.view().namespace("orders").unwrap().outage.is_some());
    assert_eq!(survey(model, &WEST, &WEST).quorum_state("orders"), QuorumState::Lost);
}

#[test]
fn zones_of_one_region_survive_a_zone_with_only_a_warning() {
    let status = status(&mut placed(&["eu-west-1a", "eu-west-1b", "eu-west-1c"], 3, Survival::Region), &[]);
    assert_finding(&status, "survives_zone_only", "it survives the loss of a zone, but not of a region");
    assert!(!status.findings.iter().any(ReportedFinding::is_error));
}

/// Carries out the planner's moves, and returns how many there were.
fn settle(model: &mut Model) -> usize {
    let mut move_count = 0;
    while let Some(planned_move) = model.place() {
        model.reconfigure(planned_move.id);
        model.erase_copies(planned_move.id);
        move_count += 1;
    }
    move_count
}

#[test]
fn remedy_ends_the_unmet_tolerance_of_an_earlier_release() {
    let mut model = placed(&["eu-west-1a", "eu-west-1b", "eu-west-1c", "paris", "london"], 3, Survival::Region);
    assert_eq!(settle(&mut model), 0);
    assert_finding(&status(&mut model, &[]), "tolerance_unmet", "run `concur namespace set orders --survive region`");

    let mut update = NamespaceUpdate::default();
    update.placement = Some(model.namespace("orders").spec.placement.clone());
    model.send(DirectoryRequest::update_namespace("orders", update)).unwrap();
    model.reconfigure(model.directory.namespace("orders").unwrap().0);
    settle(&mut model);
    assert_eq!(status(&mut model, &[]).findings.iter().find(|finding| finding.cause == "tolerance_unmet"), None);
}

#[test]
fn lead_without_a_voter_is_named() {
    let mut model = placed(&["london", "london", "london", "paris"], 3, Survival::Node);
    let (id, namespace) = model.directory.namespace("orders").unwrap();
    let mut spec = namespace.spec.clone();
    spec.settings.lead = Some(names(&["paris", "london"]));
    model.directory.execute_checked(Command::Update { id, spec, target: None }).unwrap();

    let status = status(&mut model, &[]);
    let finding = status.findings.iter().find(|finding| finding.cause == "lead_unmet").unwrap();
    assert_eq!(finding.message, "its `lead` prefers paris, where it has no voter");
    assert_eq!(finding.remedy.as_ref().unwrap().command.join(" "), "concur namespace set orders --lead paris,london");
}

#[test]
fn scrub_is_a_finding_only_once_it_fails() {
    let (mut model, _) = start();
    let epoch = model.namespace("orders").configuration.epoch.0;
    model.send(DirectoryRequest::scrub_erased_keys(1, "orders", epoch, 1, 5)).unwrap();
    assert!(model.view().node_waits().iter().any(|wait| wait.contains("n0 waits: it is scrubbing")));
    assert!(status(&mut model, &[]).findings.iter().all(|finding| !finding.text().contains("scrub")));

    model.directory.execute_checked(Command::ReportScrubError { node: "n0".into(), reason: "the disk is too full".into() }).unwrap();
    assert!(status(&mut model, &[]).findings.iter().any(|finding| finding.cause == "scrub_failed"));
}
