//! The votes of the namespace that is on every node, and the retirement of a node, in a node list that an earlier release has founded.

use super::{ZONES_AND_TWO_REGIONS, create, create_before_upgrade, labels, set_absent, settle, update};
use crate::model::{ExecuteChecked, Model, names, with_disk};
use concur_directory::apply::{ChangePlan, ClusterSpec, Consent, Instruction, Rollout, forecast_moves, plan_changes};
use concur_directory::{Command, DirectoryRequest, Survival, plan};

/// Every node holds `default`, whose votes follow the labels.
fn upgraded_node_list(labels: &[&str]) -> Model {
    let mut model = Model::with_nodes(labels);
    model.feature_level = Some(7);
    let nodes = Vec::from_iter(model.directory.nodes.keys().cloned());
    let id = model.create("default", |new| (new.members, new.observers) = (nodes[..3].to_vec(), nodes[3..].to_vec())).unwrap();
    model.reconfigure(id);

    let primary = &mut model.directory.namespaces.get_mut(&id).unwrap().configuration;
    primary.directory_founders = primary.members[..3].to_vec();
    for name in nodes {
        model.directory.execute_checked(Command::SetListed { name, is_listed: true }).unwrap();
    }
    move_votes(&mut model);
    model.feature_level = None;
    model
}

/// Changes the voters of `default` until they are stable, and returns whether any changed.
fn move_votes(model: &mut Model) -> bool {
    let reachable = model.directory.nodes.keys().filter(|name| !model.availability.unreachable.contains(*name)).cloned().collect();
    for count in 0..20 {
        let (id, primary) = model.directory.primary_namespace().unwrap();
        let Some(change) = model.directory.next_primary_change(&primary.configuration, &reachable, &model.availability.absent) else {
            return count > 0;
        };
        model.report(id, primary.configuration.next(&with_disk(change), concur_decision::find).unwrap());
    }
    panic!("the voters keep changing");
}

fn diff(model: &Model, spec: &ClusterSpec) -> ChangePlan {
    plan_changes(spec, &model.view().into(), concur_decision::find).unwrap()
}

fn survives_region(model: &Model) -> bool {
    model.directory.failure_domains().meets(labels(model, "default"), Survival::Region)
}

#[test]
fn votes_in_the_zones_of_one_region_are_reported_and_repaired_with_consent() {
    let mut model = upgraded_node_list(&ZONES_AND_TWO_REGIONS);
    assert!(!move_votes(&mut model), "an upgrade moves nothing");
    let needs = model.directory.unmet_needs(&model.availability).into_values().next().unwrap();
    assert_eq!(needs.survival, Some(Survival::Region));
    assert!(needs.awaits_order);

    let spec = ClusterSpec::of(&model.view(), 1 << 30);
    let plan = diff(&model, &spec);
    let consents = Vec::from_iter(plan.consents());
    assert_eq!(consents, [Consent::Tolerance("default".into())], "five voters become three");
    assert_eq!(plan.changes[0].differences[0].to, "survives a region");

    let mut rollout = Rollout::new(spec.clone(), plan, &consents, concur_decision::find).unwrap();
    let Ok(Instruction::Send { request, .. }) = rollout.next(&model.view().into()) else { panic!("the repair is not sent") };
    model.send(request).unwrap();
    assert!(matches!(rollout.next(&model.view().into()), Ok(Instruction::Wait { .. })));
    move_votes(&mut model);
    assert!(matches!(rollout.next(&model.view().into()), Ok(Instruction::Done(_))));

    assert!(survives_region(&model));
    assert!(model.directory.unmet_needs(&model.availability).is_empty());
    assert_eq!(diff(&model, &spec).changes, []);
}

#[test]
fn votes_need_no_repair_without_a_third_region_or_if_an_operator_chose_them() {
    let two_regions = upgraded_node_list(&ZONES_AND_TWO_REGIONS[..4]);
    let mut chosen = upgraded_node_list(&ZONES_AND_TWO_REGIONS);
    chosen.send(DirectoryRequest::set_voters("default", names(&["n0", "n1", "n2"]))).unwrap();
    for model in [two_regions, chosen] {
        assert!(model.directory.unmet_needs(&model.availability).is_empty());
    }

    let mut model = upgraded_node_list(&ZONES_AND_TWO_REGIONS);
    set_absent(&mut model, &["n4"]);
    assert!(!model.directory.unmet_needs(&model.availability).into_values().next().unwrap().is_repairable);
}

#[test]
fn only_a_tie_break_spreads_the_votes_unasked_and_a_warning_says_so() {
    let mut model = upgraded_node_list(&[&ZONES_AND_TWO_REGIONS[..4], &["eu-central-1b", "eu-west-3a"]].concat());
    create(&mut model, "orders", 3, Survival::Region, &[]).unwrap();
    assert_eq!(model.view().primary_votes_warning(concur_decision::find), None);
    assert!(!move_votes(&mut model));
    assert!(!survives_region(&model));

    create(&mut model, "ledger", 4, Survival::EitherRegion, &[]).unwrap();
    let warning = model.view().primary_votes_warning(concur_decision::find).unwrap();
    move_votes(&mut model);
    assert!(survives_region(&model));
    assert!(warning.contains(&format!("to {},", Vec::from_iter(model.namespace("default").voters()).join(", "))), "{warning}");
    assert_eq!(model.view().primary_votes_warning(concur_decision::find), None);
}

#[test]
fn vote_that_follows_lead_causes_no_warning_about_spreading() {
    let mut model = upgraded_node_list(&["tokyo", "tokyo", "osaka", "osaka", "seoul", "sydney", "sydney"]);
    create(&mut model, "ledger", 4, Survival::EitherRegion, &[]).unwrap();
    move_votes(&mut model);
    let voters = model.namespace("default").voters();
    let observer = model.directory.nodes.keys().find(|name| !voters.contains(*name)).unwrap().clone();

    update(&mut model, "default", |it| it.settings.lead = Some(vec![observer.clone()])).unwrap();
    assert_eq!(model.view().primary_votes_warning(concur_decision::find), None);
}

#[test]
fn drain_keeps_a_real_region_only_for_a_namespace_that_follows_geography() {
    let mut model = upgraded_node_list(&["eu-west-1a", "eu-west-1b", "eu-central-1a", "eu-west-3a"]);
    create_before_upgrade(&mut model, "older", &names(&["n0", "n2", "n3"]), Survival::Region, &[]);
    create(&mut model, "newer", 3, Survival::Region, &[]).unwrap();

    let mut spec = ClusterSpec::of(&model.view(), 1 << 30);
    spec.nodes.pop();
    let forecast = forecast_moves(&spec, &model.view(), &ChangePlan::default(), concur_decision::find);
    assert!(forecast.moves.iter().any(|expected| expected.namespace == "older"));

    model.send(DirectoryRequest::drain_node("n3")).unwrap();
    move_votes(&mut model);
    settle(&mut model);
    assert_eq!(labels(&model, "older"), ["eu-central-1a", "eu-west-1a", "eu-west-1b"]);
    let blocked = plan(&model.directory, &model.availability).blocked;
    assert!(matches!(&blocked[..], [(name, _)] if name == "newer"), "{blocked:?}");
    assert_eq!(forecast.blocked, blocked);
}
