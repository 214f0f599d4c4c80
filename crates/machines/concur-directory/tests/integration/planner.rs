//! Properties of the planner, on seeded random clusters.

use crate::model::{Model, names};
use concur_directory::{
    Directory, DirectoryRequest, MissingExtensions, Namespace, NamespaceUpdate, NodeState, Placement, RegionRule, Survival, kind_extension,
    plan, plan_step, version_extension,
};
use std::collections::{BTreeMap, BTreeSet};

const REGIONS: [&str; 4] = ["a", "b", "c", "d"];

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }

    fn placement(&mut self) -> Placement {
        Placement::Planned { replicas: [1, 3, 3, 5][self.below(4)], survive: [Survival::Node, Survival::Region][self.below(2)] }
    }

    fn rule(&mut self) -> RegionRule {
        match self.below(4) {
            0 => RegionRule::Jurisdiction(REGIONS[self.below(4)].into()),
            1 => RegionRule::Regions(names(&REGIONS[self.below(2)..][..3])),
            _ => RegionRule::Anywhere,
        }
    }
}

fn survives_region(directory: &Directory, voters: &BTreeSet<String>) -> bool {
    REGIONS.iter().all(|region| 2 * voters.iter().filter(|name| directory.nodes[*name].region != *region).count() > voters.len())
}

fn is_fit(model: &Model, namespace: &Namespace, name: &String) -> bool {
    let node = &model.directory.nodes[name];
    let is_allowed = model.directory.allowed_regions(&namespace.spec.regions).is_none_or(|regions| regions.contains(&node.region));
    is_allowed && node.state == NodeState::Active && !model.availability.absent.contains(name)
}

fn has_quorum(model: &Model, namespace: &Namespace) -> bool {
    2 * namespace.voters().difference(&model.availability.unreachable).count() > namespace.voters().len()
}

/// Carries out the planner's moves one by one, and checks each. Returns their number.
fn settle(model: &mut Model, seed: u64) -> usize {
    for count in 0..10_000 {
        let Some(planned_move) = model.place() else { return count };
        let namespace = model.namespace(&planned_move.namespace);
        assert!(has_quorum(model, namespace), "seed {seed}: {planned_move:?}");
        let (before, after) = (namespace.voters(), &planned_move.target);
        assert!(before.difference(after).count() <= 1 && after.difference(&before).count() <= 1, "seed {seed}: {planned_move:?}");
        assert!(planned_move.to.iter().all(|name| is_fit(model, namespace, name)), "seed {seed}: {planned_move:?}");
        if matches!(namespace.spec.placement, Placement::Planned { survive: Survival::Region, .. }) && before.len() == after.len() {
            let [survived, survives] = [&before, after].map(|voters| survives_region(&model.directory, voters));
            assert!(survives || !survived, "seed {seed}: {planned_move:?}");
        }
        model.reconfigure(planned_move.id);
        model.erase_copies(planned_move.id);
        assert_eq!(model.namespace(&planned_move.namespace).voters(), planned_move.target, "seed {seed}");
    }
    panic!("seed {seed}: the planner does not terminate");
}

fn loads(model: &Model) -> Vec<usize> {
    model.directory.nodes.keys().map(|name| model.directory.namespaces_on(name).count()).collect()
}

#[test]
fn planner_terminates_and_keeps_every_rule_or_names_the_namespace() {
    for seed in 0..100 {
        let mut random = Random(seed);
        let mut model = Model::with_nodes(&REGIONS);
        for round in 0..30 {
            let (node, name) = (format!("n{}", random.below(model.directory.nodes.len())), format!("ns{}", random.below(round + 1)));
            let mut update = NamespaceUpdate::default();
            // Impossible requests are rejected.
            drop(model.create(&format!("ns{round}"), |new| (new.placement, new.regions) = (random.placement(), random.rule())));
            match random.below(8) {
                0..3 => model.add_node(REGIONS[random.below(4)]),
                3 => model.send(DirectoryRequest::drain_node(node)).unwrap(),
                4 => (model.availability.unreachable, model.availability.absent) = ([node.clone()].into(), [node].into()),
                5 => update.regions = Some(random.rule()),
                _ => update.placement = Some(random.placement()),
            }
            drop(model.send(DirectoryRequest::update_namespace(name, update)));
            settle(&mut model, seed);
            let plan = plan(&model.directory, &model.availability);
            // Only a namespace without a quorum has a move left. Further moves may follow from that one.
            assert!(plan.moves.first().is_none_or(|first| !has_quorum(&model, model.namespace(&first.namespace))), "seed {seed}: {plan:?}");
            for (_, namespace) in model.directory.live_namespaces() {
                let (Placement::Planned { replicas, survive }, voters) = (&namespace.spec.placement, namespace.voters()) else { continue };
                let last_move = plan.moves.iter().rfind(|planned_move| planned_move.namespace == namespace.name);
                let voters = last_move.filter(|_| !has_quorum(&model, namespace)).map_or(voters, |last| last.target.clone());
                let is_placed = voters.len() == *replicas as usize
                    && voters.iter().all(|name| is_fit(&model, namespace, name))
                    && (*survive == Survival::Node || survives_region(&model.directory, &voters));
                assert_eq!(is_placed, plan.blocked.iter().all(|(name, _)| *name != namespace.name), "seed {seed}: {namespace:?}");
                // A namespace is blocked only if no placement exists.
                let fit_count = model.directory.nodes.keys().filter(|name| is_fit(&model, namespace, name)).count();
                assert!(is_placed || *survive == Survival::Region || fit_count < *replicas as usize, "seed {seed}: {namespace:?}");
            }
        }
    }
}

#[test]
fn growth_balances_with_few_moves() {
    let mut model = Model::with_nodes(&["a", "b", "c"]);
    (0..24).for_each(|index| _ = model.create(&format!("ns{index}"), |_| {}).unwrap());
    ["a", "b", "c", "a", "b", "c"].into_iter().for_each(|region| model.add_node(region));
    assert_eq!(plan(&model.directory, &model.availability).moves.len(), 48);
    assert_eq!((settle(&mut model, 0), loads(&model)), (48, vec![8; 9]));
    assert!(model.directory.live_namespaces().all(|(_, namespace)| survives_region(&model.directory, &namespace.voters())));
}

#[test]
fn node_receives_two_namespaces_at_a_time() {
    let mut model = Model::with_nodes(&["a"; 3]);
    (0..12).for_each(|index| _ = model.create(&format!("ns{index}"), |_| {}).unwrap());
    model.add_node("a");
    model.send(DirectoryRequest::drain_node("n0")).unwrap();
    assert_eq!(std::iter::from_fn(|| model.place()).count(), 2);
}

#[test]
fn planner_pauses_while_a_third_of_the_nodes_are_unreachable() {
    let mut model = Model::with_nodes(&["a"; 6]);
    model.create("orders", |_| {}).unwrap();
    model.availability.absent = ["n0".into()].into();
    model.availability.unreachable = ["n0".into(), "n5".into()].into();
    assert_eq!(plan_step(&model.directory, &model.availability), None);
    model.availability.unreachable.remove("n5");
    assert_eq!(model.place().unwrap().reason, "n0 is absent");
}

#[test]
fn voter_that_cannot_be_replaced_does_not_block_another() {
    let mut model = Model::with_nodes(&["a", "b", "c"]);
    model.create("orders", |new| new.placement = Placement::Planned { replicas: 3, survive: Survival::Region }).unwrap();
    model.add_node("b");
    ["n0", "n1"].into_iter().for_each(|name| model.send(DirectoryRequest::drain_node(name)).unwrap());
    let plan = plan(&model.directory, &model.availability);
    assert_eq!((plan.moves.len(), plan.moves[0].from.as_deref()), (1, Some("n1")));
    assert!(plan.blocked[0].1.starts_with("n0 is draining"), "{plan:?}");
}

#[test]
fn largest_cluster_is_planned() {
    let mut model = Model::with_nodes(&REGIONS.repeat(8));
    (0..1000).for_each(|index| _ = model.create(&format!("ns{index}"), |_| {}).unwrap());
    let started_at = std::time::Instant::now();
    assert_eq!(plan_step(&model.directory, &model.availability), None);
    let step_time = started_at.elapsed();
    REGIONS.repeat(8).into_iter().for_each(|region| model.add_node(region));
    let started_at = std::time::Instant::now();
    let plan = plan(&model.directory, &model.availability);
    println!("an idle step took {step_time:?}, and a plan of {} moves {:?}", plan.moves.len(), started_at.elapsed());
    let mut loads: BTreeMap<_, _> = model.directory.nodes.keys().zip(loads(&model)).collect();
    for planned_move in &plan.moves {
        *loads.get_mut(planned_move.from.as_ref().unwrap()).unwrap() -= 1;
        *loads.get_mut(planned_move.to.as_ref().unwrap()).unwrap() += 1;
    }
    let (min, max) = (loads.values().min().unwrap(), loads.values().max().unwrap());
    assert!(10 * (max - min) <= *max && plan.moves.len() <= 1550, "{} moves: {loads:?}", plan.moves.len());
}

#[test]
fn namespace_never_moves_to_a_node_without_its_kind() {
    let mut model = Model::with_nodes(&["a"; 5]);
    let (nodes, announced) = (Vec::from_iter(model.directory.nodes.keys().cloned()), BTreeSet::from([kind_extension("tally")]));
    let announcements = nodes.iter().map(|name| (name, (*name != nodes[0]).then_some(&announced)));
    model.availability.missing_extensions = MissingExtensions::among(announcements, None);
    model.create("app", |namespace| namespace.kind = "tally".into()).unwrap();
    assert_eq!(Vec::from_iter(model.namespace("app").voters()), nodes[1..4]);

    model.send(DirectoryRequest::drain_node(&nodes[1])).unwrap();
    assert_eq!(plan_step(&model.directory, &model.availability).unwrap().to.as_ref(), Some(&nodes[4]));

    model.send(DirectoryRequest::drain_node(&nodes[4])).unwrap();
    assert!(plan(&model.directory, &model.availability).blocked[0].1.contains("with its kind"));
}

#[test]
fn namespace_never_moves_to_a_node_whose_machine_is_older_than_every_members() {
    let mut model = Model::with_nodes(&["a"; 5]);
    let nodes = Vec::from_iter(model.directory.nodes.keys().cloned());
    let announce = |versions: [u32; 5]| {
        let announced = versions.map(|version| BTreeSet::from([kind_extension("tally"), version_extension("tally", version)]));
        MissingExtensions::among(nodes.iter().zip(announced.iter().map(Some)), None)
    };
    model.create("app", |namespace| namespace.kind = "tally".into()).unwrap();
    assert_eq!(Vec::from_iter(model.namespace("app").voters()), nodes[..3]);
    model.send(DirectoryRequest::drain_node(&nodes[0])).unwrap();

    for (versions, destination) in [([2, 1, 2, 1, 1], Some(3)), ([2, 2, 2, 1, 3], Some(4)), ([2, 2, 2, 1, 1], None)] {
        model.availability.missing_extensions = announce(versions);
        let step = plan_step(&model.directory, &model.availability);
        assert_eq!(step.and_then(|step| step.to), destination.map(|index: usize| nodes[index].clone()), "{versions:?}");
    }
    assert!(plan(&model.directory, &model.availability).blocked[0].1.contains("its machine's version"));
}

#[test]
fn node_with_another_default_kind_is_avoided_but_an_earlier_release_is_not() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let nodes = Vec::from_iter(model.directory.nodes.keys().cloned());
    model.create("primary", |namespace| namespace.members = vec![nodes[1].clone()]).unwrap();
    let announced = [names(&["default kind store"]), names(&["default kind custom"]), Vec::new()].map(BTreeSet::from_iter);
    let announcements = nodes.iter().zip(announced.iter().map(Some));
    model.availability.missing_extensions = MissingExtensions::among(announcements, Some(model.namespace("primary")));

    let error = model.create("app", |_| {}).unwrap_err().to_string();
    assert!(error.ends_with(&format!("{} lacks the cluster's default kind", nodes[0])), "{error}");
}

#[test]
fn outage_is_reported_without_the_strategy() {
    let mut model = Model::with_nodes(&["a"; 3]);
    let id = model.create("app", |_| {}).unwrap();
    for (voter, is_lost) in model.namespace("app").voters().into_iter().zip([false, true]) {
        model.availability.unreachable.insert(voter);
        assert_eq!(model.directory.outages(&model.availability, |_| None).contains_key(&id), is_lost);
    }
}
