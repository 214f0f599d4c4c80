//! Repairs and forecasts, which are compared with what the directory and its planner then do.

use crate::model::{Model, names};
use concur_base::Rng;
use concur_directory::apply::{
    ChangePlan, ClusterSpec, Consent, Instruction, MoveForecast, PlanError, Rollout, Voters, forecast_moves, plan_changes,
};
use concur_directory::{DirectoryRequest, NewNode, Placement, Survival, next_directory_change};
use concur_peers::{Change, Configuration};
use std::collections::{BTreeMap, BTreeSet};

/// Three zones of Ireland, and one each of Frankfurt and Paris.
const ZONES: [&str; 5] = ["eu-west-1a", "eu-west-1b", "eu-west-1c", "eu-central-1a", "eu-west-3a"];

/// A cluster in which an earlier release has placed `orders` on the first three nodes, and which has since got the others and level 8.
fn upgraded_cluster(labels: &[&str], survive: Survival, lead: &[&str]) -> Model {
    let mut model = Model::with_nodes(&labels[..3]);
    model.feature_level = Some(7);
    for entry in lead {
        model.send(DirectoryRequest::add_region(*entry, vec![(*entry).into()])).unwrap();
    }
    let created = model.create("orders", |new| {
        new.placement = Placement::Planned { replicas: 3, survive };
        new.settings.lead = Some(names(lead));
    });
    created.unwrap();

    for label in &labels[3..] {
        model.add_node(label);
    }
    model.feature_level = None;
    model
}

fn export(model: &Model) -> ClusterSpec {
    ClusterSpec::of(&model.view(), 1 << 30)
}

fn diff(model: &Model, spec: &ClusterSpec) -> ChangePlan {
    plan_changes(spec, &model.view().into(), concur_decision::find).unwrap()
}

fn differences(plan: &ChangePlan) -> Vec<String> {
    let differences = plan.changes.iter().flat_map(|change| &change.differences);
    differences.map(|difference| format!("{}: {} -> {}", difference.key, difference.from, difference.to)).collect()
}

/// Runs a rollout without consents. The cluster moves only while the rollout waits, so one that ends early leaves the voters unmoved.
fn apply(model: &mut Model, spec: &ClusterSpec) {
    apply_with(model, spec, &[]);
}

fn apply_with(model: &mut Model, spec: &ClusterSpec, consents: &[Consent]) {
    let mut rollout = Rollout::new(spec.clone(), diff(model, spec), consents, concur_decision::find).unwrap();
    for _ in 0..32 {
        match rollout.next(&model.view().into()).unwrap() {
            Instruction::Send { request, .. } => model.send(request).unwrap(),
            Instruction::Wait { .. } => drop(run_planner(model)),
            Instruction::Done(_) => return,
            Instruction::Switch { step, .. } => panic!("unexpected step: {step}"),
        }
    }
    panic!("the rollout does not end");
}

/// Starts as many moves as the planner allows at once, and completes them. Returns whether there were any.
fn run_planner(model: &mut Model) -> bool {
    let mut has_moved = false;
    while model.place().is_some() {
        has_moved = true;
    }
    for id in Vec::from_iter(model.directory.namespaces.keys().copied()) {
        model.reconfigure(id);
        model.erase_copies(id);
    }
    has_moved
}

fn voter_labels(model: &Model) -> Vec<String> {
    model.namespace("orders").voters().iter().map(|name| model.directory.nodes[name].region.clone()).collect()
}

#[test]
fn zones_that_counted_as_regions_are_repaired_only_by_an_apply() {
    let mut model = upgraded_cluster(&ZONES, Survival::Region, &[]);
    let spec = export(&model);
    assert!(!run_planner(&mut model), "an upgrade moves nothing");

    let plan = diff(&model, &spec);
    assert_eq!(differences(&plan), ["placement: does not survive a region -> survives a region"]);
    assert_eq!(plan.changes[0].before.as_ref().unwrap().tolerance.regions, 0);
    assert_eq!(plan.changes[0].after.as_ref().unwrap().tolerance.regions, 1);

    apply(&mut model, &spec);
    assert_eq!(voter_labels(&model)[1..], ["eu-central-1a", "eu-west-3a"]);
    assert_eq!(diff(&model, &spec).changes, []);
}

#[test]
fn lead_without_a_voter_is_repaired_only_by_an_apply() {
    let mut model = upgraded_cluster(&["frankfurt", "ireland", "london", "paris"], Survival::Node, &["paris"]);
    let spec = export(&model);
    assert!(!run_planner(&mut model), "an upgrade moves nothing");
    assert_eq!(differences(&diff(&model, &spec)), ["placement: no voter in paris -> a voter in paris"]);

    apply(&mut model, &spec);
    assert!(voter_labels(&model).contains(&"paris".to_owned()));
    assert_eq!(diff(&model, &spec).changes, []);
}

#[test]
fn stated_zones_and_their_repair_are_one_plan() {
    let mut model = upgraded_cluster(&["rack-1", "rack-2", "south", "west"], Survival::Region, &[]);
    let mut spec = export(&model);
    spec.zones = [("rack-1".into(), "north".into()), ("rack-2".into(), "north".into())].into();
    let expected = ["zone_of: (none) -> north", "zone_of: (none) -> north", "placement: does not survive a region -> survives a region"];
    assert_eq!(differences(&diff(&model, &spec)), expected);

    apply(&mut model, &spec);
    assert_eq!(voter_labels(&model)[1..], ["south", "west"]);
    assert_eq!(export(&model).zones, spec.zones);

    spec.zones.clear();
    apply(&mut model, &spec);
    assert_eq!(export(&model).zones, spec.zones);
}

#[test]
fn need_that_no_move_can_meet_is_no_difference() {
    let two_regions = upgraded_cluster(&ZONES[..4], Survival::Region, &[]);
    let lead_without_nodes = upgraded_cluster(&["frankfurt", "ireland", "london", "milan"], Survival::Node, &["paris"]);
    for model in [two_regions, lead_without_nodes] {
        assert_eq!(diff(&model, &export(&model)).changes, []);
    }
}

#[test]
fn rollout_leaves_out_a_repair_that_becomes_possible_after_its_approval() {
    let mut model = upgraded_cluster(&["frankfurt", "ireland", "london"], Survival::Node, &["paris"]);
    let mut spec = export(&model);
    spec.namespaces[0].group.settings.share = Some(2);
    let mut rollout = Rollout::new(spec.clone(), diff(&model, &spec), &[], concur_decision::find).unwrap();

    model.add_node("paris");
    let Ok(Instruction::Send { step, request }) = rollout.next(&model.view().into()) else { panic!("the approved step is not sent") };
    assert_eq!(step.to_string(), "set share of orders");
    model.send(request).unwrap();

    assert!(matches!(rollout.next(&model.view().into()), Ok(Instruction::Done(_))));
    assert_eq!(differences(&diff(&model, &spec)), ["placement: no voter in paris -> a voter in paris"]);
}

#[test]
fn level_7_has_no_repairs_and_refuses_new_values() {
    let model = upgraded_cluster(&ZONES, Survival::Region, &[]);
    let mut view = model.view();
    view.feature_level = 7;
    let plan = |spec: &ClusterSpec| plan_changes(spec, &view.clone().into(), concur_decision::find);
    assert_eq!(plan(&export(&model)), Ok(ChangePlan::default()));

    let mut specs = [export(&model), export(&model), export(&model)];
    specs[0].namespaces[0].group.voters = Some(Voters::Planned { replicas: 3, survive: Survival::Zone });
    specs[1].namespaces[0].group.voters = Some(Voters::Planned { replicas: 4, survive: Survival::EitherRegion });
    specs[2].zones.insert(ZONES[0].into(), "dublin".into());
    for spec in specs {
        let result = plan(&spec);
        assert!(matches!(&result, Err(PlanError::Invalid { message, .. }) if message.contains("level 8; first upgrade")), "{result:?}");
    }
}

/// Gives a node three namespaces that never move.
fn add_load(model: &mut Model, node: &str) {
    for _ in 0..3 {
        let name = format!("load{}", model.directory.namespaces.len());
        model.create(&name, |new| new.members = names(&[node])).unwrap();
    }
}

fn regions_survived(model: &Model) -> usize {
    model.directory.failure_domains().tolerance_of_labels(voter_labels(model).iter().map(String::as_str)).regions
}

#[test]
fn balancing_keeps_the_region_that_a_zonal_namespace_survives() {
    let mut model = Model::with_nodes(&["rack-1", "south", "west"]);
    model.create("orders", |new| new.placement = Placement::Planned { replicas: 3, survive: Survival::Zone }).unwrap();
    model.add_node("rack-2");
    for zone in ["rack-1", "rack-2"] {
        model.send(DirectoryRequest::set_zone(zone, Some("north".into()))).unwrap();
    }
    // Three zones of one region would be nearer, but two are not.
    while run_planner(&mut model) {}
    assert_eq!(regions_survived(&model), 1);

    add_load(&mut model, "n1");
    add_load(&mut model, "n2");
    while run_planner(&mut model) {}
    assert_eq!(regions_survived(&model), 1, "{:?}", voter_labels(&model));
}

#[test]
fn shrunken_namespace_survives_the_planned_region_whichever_node_is_loaded() {
    for loaded_node in ["n0", "n1", "n2", "n3", "n4"] {
        let mut model = Model::with_nodes(&["east", "south", "west", "rack-1", "rack-2"]);
        for zone in ["rack-1", "rack-2"] {
            model.send(DirectoryRequest::set_zone(zone, Some("north".into()))).unwrap();
        }
        model.create("orders", |new| new.placement = Placement::Planned { replicas: 5, survive: Survival::Node }).unwrap();
        let mut spec = export(&model);
        spec.namespaces[0].group.voters = Some(Voters::Planned { replicas: 4, survive: Survival::Node });
        add_load(&mut model, loaded_node);

        let plan = diff(&model, &spec);
        assert_eq!(plan.changes[0].lowest_tolerance.unwrap().regions, 1);
        apply_with(&mut model, &spec, &Vec::from_iter(plan.consents()));
        assert_eq!(regions_survived(&model), 1, "{loaded_node} is loaded: {:?}", voter_labels(&model));
    }
}

fn voters_by_namespace(model: &Model) -> BTreeMap<String, BTreeSet<String>> {
    model.directory.namespaces.values().map(|namespace| (namespace.name.clone(), namespace.voters())).collect()
}

/// The voters that every namespace has according to a forecast.
fn expected_voters(model: &Model, forecast: &MoveForecast) -> BTreeMap<String, BTreeSet<String>> {
    let mut voters = voters_by_namespace(model);
    for expected in &forecast.moves {
        voters.insert(expected.namespace.clone(), expected.after.voters.iter().map(|voter| voter.name.clone()).collect());
    }
    voters
}

#[test]
fn new_node_gets_about_as_many_namespaces_as_forecast() {
    let regions = ["frankfurt", "paris", "ireland", "london", "virginia"];
    let mut moved_count = 0;
    for seed in 0..30 {
        let mut rng = Rng::new(seed);
        let mut model = Model::with_nodes(&regions[..rng.between(3, 4) as usize]);
        for number in 0..rng.between(2, 24) {
            let lead = names(&regions[..rng.below(2) as usize]);
            model.create(&format!("ns{number}"), |new| new.settings.lead = Some(lead)).unwrap();
        }
        while run_planner(&mut model) {}

        let name = format!("n{}", model.directory.nodes.len());
        let mut spec = export(&model);
        let mut node = NewNode::new(&name, format!("{name}:2380"));
        node.region = regions[rng.below(5) as usize].into();
        spec.nodes.push(node.clone());
        let forecast = forecast_moves(&spec, &model.view(), &diff(&model, &spec), concur_decision::find);
        let expected = expected_voters(&model, &forecast);

        model.add_node(&node.region);
        while run_planner(&mut model) {}
        let count_on_node = |voters: &BTreeMap<_, BTreeSet<String>>| voters.values().filter(|voters| voters.contains(&name)).count();
        let expected_count = count_on_node(&expected);
        let actual_count = count_on_node(&voters_by_namespace(&model));
        assert!(expected_count.abs_diff(actual_count) <= 1, "seed {seed}: {actual_count} namespaces instead of {expected_count}");
        assert_eq!(expected_count == 0, actual_count == 0, "seed {seed}");
        moved_count += actual_count;
    }
    assert!(moved_count > 30, "the new nodes got only {moved_count} namespaces");
}

#[test]
fn directory_votes_move_as_forecast_and_always_survive_either_region() {
    let mut model = Model::with_nodes(&["ap-northeast-1a", "ap-northeast-1c", "ap-northeast-3a", "ap-northeast-3b", "ap-northeast-2a"]);
    model.create("orders", |new| new.placement = Placement::Planned { replicas: 4, survive: Survival::EitherRegion }).unwrap();
    let mut members = model.directory_members();

    let new_labels = ["eu-west-1a", "eu-west-1b", "eu-central-1a"];
    let mut spec = export(&model);
    for (number, label) in (5..).zip(new_labels) {
        let mut node = NewNode::new(format!("n{number}"), format!("n{number}:2380"));
        node.region = label.into();
        spec.nodes.push(node);
    }
    let forecast = forecast_moves(&spec, &model.view(), &diff(&model, &spec), concur_decision::find);
    assert_eq!(forecast.directory_leavers.len(), 2);
    assert_eq!(Vec::from_iter(forecast.directory_newcomers.iter().map(|voter| voter.name.as_str())), ["n5", "n7"]);

    for label in new_labels {
        model.add_node(label);
        let domains = model.directory.failure_domains();
        let reachable = model.directory.nodes.keys().cloned().collect();
        while let Some(change) = next_directory_change(&model.directory, &members, &reachable, &BTreeSet::new()) {
            members = members.next(&crate::model::with_disk(change), concur_decision::find).unwrap();
            let voters = members.members.iter().filter(|member| member.role.votes());
            let labels = Vec::from_iter(voters.map(|voter| model.directory.nodes[&voter.name].region.as_str()));
            for region in ["tokyo", "osaka"] {
                assert!(domains.survives_region(labels.iter().copied(), region), "{labels:?} need {region}");
            }
        }
    }
    let has_vote = |name: &str| members.member_by_name(name).unwrap().role.votes();
    assert!(forecast.directory_newcomers.iter().all(|voter| has_vote(&voter.name)), "{members:?}");
    assert_eq!(members.voters().len(), 5);
}

/// The voter whose vote the directory's group of five takes first, while `absent` is long gone and `restarting` is briefly unreachable.
fn first_demoted(model: &Model, members: &Configuration, absent: &str, restarting: &str) -> Option<String> {
    let reachable = model.directory.nodes.keys().filter(|name| *name != absent && *name != restarting).cloned().collect();
    match next_directory_change(&model.directory, members, &reachable, &[absent.to_owned()].into())? {
        Change::Demote { id } => Some(members.member(id)?.name.clone()),
        _ => None,
    }
}

/// Four nodes are left, so the votes fall to three. If the restarting voter lost its vote first, the group would survive no further failure
/// even after that node has returned.
#[test]
fn absent_voter_loses_its_vote_before_a_restarting_one() {
    for regions in [["a", "b", "c", "d", "e"], ["a", "b", "b", "c", "d"], ["a", "a", "b", "b", "c"]] {
        let model = Model::with_nodes(&regions);
        let members = model.directory_members();
        assert_eq!(members.voters().len(), 5);

        for absent in model.directory.nodes.keys() {
            for restarting in model.directory.nodes.keys().filter(|name| *name != absent) {
                let demoted = first_demoted(&model, &members, absent, restarting);
                assert_eq!(demoted.as_ref(), Some(absent), "in {regions:?}, while {restarting} restarts");
            }
        }
    }
}
