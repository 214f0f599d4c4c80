//! Properties of the planner on seeded random clusters, whose labels mix regions, zones and names that the catalog lacks.

use super::{create, create_before_upgrade, labels_of, set_absent, settle, update};
use crate::model::{ExecuteChecked, Model, names};
use concur_base::{GroupId, Rng};
use concur_directory::{Command, DirectoryRequest, Placement, PlannedMove, Survival, plan};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const LABELS: [&str; 12] = [
    "eu-west-1",
    "eu-west-1a",
    "eu-west-1b",
    "eu-west-1c",
    "frankfurt",
    "eu-central-1",
    "paris",
    "us-east-1a",
    "us-east-1b",
    "sydney",
    "r1",
    "r2",
];
const SURVIVALS: [Survival; 4] = [Survival::Node, Survival::Zone, Survival::Region, Survival::EitherRegion];

struct RandomCluster {
    seed: u64,
    rng: Rng,
    model: Model,
}

impl RandomCluster {
    fn new(seed: u64) -> Self {
        let mut cluster = Self { seed, rng: Rng::new(seed), model: Model::default() };
        for _ in 0..cluster.pick(&[5, 7, 10]) {
            cluster.add_node();
        }
        cluster
    }

    fn pick<T: Clone>(&mut self, options: &[T]) -> T {
        options[self.rng.below(options.len() as u64) as usize].clone()
    }

    fn add_node(&mut self) {
        let label = self.pick(&LABELS);
        self.model.add_node(label);
    }

    fn node(&mut self) -> String {
        self.pick(&Vec::from_iter(self.model.directory.nodes.keys().cloned()))
    }

    /// No leader, a node, a region, or two of those.
    fn lead(&mut self) -> Vec<String> {
        let entry = |cluster: &mut Self| {
            let node = cluster.node();
            let label = cluster.model.directory.nodes[&node].region.clone();
            cluster.pick(&[node, label.clone(), label])
        };
        (0..self.pick(&[0, 1, 1, 2])).map(|_| entry(self)).collect()
    }

    fn placement(&mut self) -> (u32, Survival) {
        let survive = self.pick(&SURVIVALS);
        (if survive == Survival::EitherRegion { 4 } else { self.pick(&[1, 2, 3, 3, 3, 4, 5]) }, survive)
    }

    /// Carries out the planner's moves, and checks those that only balance.
    fn settle(&mut self) {
        let voters_by_name = self.model.directory.namespaces.values().map(|namespace| (namespace.name.clone(), namespace.voters()));
        let mut voters: BTreeMap<String, BTreeSet<String>> = voters_by_name.collect();
        for planned_move in settle(&mut self.model) {
            let before = voters.insert(planned_move.namespace.clone(), planned_move.target.clone()).unwrap();
            if planned_move.reason.contains("namespaces") {
                self.check_balancing(&before, &planned_move);
            }
        }
    }

    fn check_balancing(&self, before: &BTreeSet<String>, planned_move: &PlannedMove) {
        let (directory, after) = (&self.model.directory, &planned_move.target);
        let (domains, spec) = (directory.failure_domains(), &self.model.namespace(&planned_move.namespace).spec);
        let context = format!("seed {}: {planned_move:?} from {before:?}", self.seed);
        let label = |name: &String| directory.nodes[name].region.as_str();

        let Placement::Planned { survive, .. } = spec.placement else { panic!("{context}") };
        let [met_before, met_after] = [before, after].map(|voters| domains.meets(labels_of(&self.model, voters), survive));
        assert!(met_after || !met_before, "{context}");

        let is_named = |entry: &String, name: &String| entry == name || domains.names(entry, label(name));
        let lead = spec.settings.lead.iter().flatten().find(|entry| before.iter().any(|name| is_named(entry, name)));
        let leaders =
            |voters: &BTreeSet<String>| Vec::from_iter(voters.iter().filter(|name| lead.is_none_or(|it| is_named(it, name))).cloned());
        assert!(!leaders(after).is_empty(), "{context}");

        // The slowest majority of any leader; `None` if a distance is unknown.
        let quorum_time = |voters: &BTreeSet<String>| {
            let mut slowest = Duration::ZERO;
            for leader in leaders(voters) {
                let times = voters.iter().map(|voter| domains.round_trip(label(&leader), label(voter)));
                let mut times: Vec<Duration> = times.collect::<Option<_>>()?;
                times.sort_unstable();
                slowest = slowest.max(times[voters.len() / 2]);
            }
            Some(slowest)
        };
        if let Some((old, new)) = quorum_time(before).zip(quorum_time(after)) {
            assert!(new <= old + (old / 5).max(Duration::from_millis(5)), "{context}: from {old:?} to {new:?}");
        }
    }

    fn namespace_awaiting_order(&self) -> Option<GroupId> {
        let all_needs = self.model.directory.unmet_needs(&self.model.availability);
        all_needs.into_iter().find(|(_, needs)| needs.awaits_order).map(|(id, _)| id)
    }

    /// A move that the release before geography would make for a spread over labels or for balance.
    fn released_move(&self) -> Option<Command> {
        let directory = &self.model.directory;
        let loads: BTreeMap<&String, usize> = directory.nodes.keys().map(|name| (name, directory.namespaces_on(name).count())).collect();
        for (id, namespace) in directory.live_namespaces() {
            let voters = namespace.voters();
            let needs_spread = matches!(namespace.spec.placement, Placement::Planned { survive: Survival::Region, .. });
            let count_beside = |node: &String, voters: &BTreeSet<String>| {
                voters.iter().filter(|voter| directory.nodes[*voter].region == directory.nodes[node].region).count()
            };
            let is_crowded = needs_spread && voters.iter().any(|voter| 2 * count_beside(voter, &voters) >= voters.len());

            for from in &voters {
                let mut target = voters.clone();
                target.remove(from);
                let is_released_move = |to: &&String| {
                    let (old_count, new_count) = (count_beside(from, &target), count_beside(to, &target));
                    let difference = loads[from].saturating_sub(loads[*to]);
                    let balances = difference > 1 && 10 * difference > loads[from] && new_count <= old_count;
                    balances || (is_crowded && new_count < old_count)
                };
                if let Some(to) = directory.nodes.keys().filter(|name| !voters.contains(*name)).find(is_released_move) {
                    target.insert(to.clone());
                    return Some(Command::Place { id, generation: namespace.generation, target });
                }
            }
        }
        None
    }
}

/// `CONCUR_TEST_SEEDS` asks for a longer run.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("CONCUR_TEST_SEEDS").map_or(30, |count| count.parse().unwrap())
}

#[test]
fn planner_converges_and_leaves_no_need_that_it_could_meet() {
    for seed in seeds() {
        let mut cluster = RandomCluster::new(seed);
        for round in 0..16 {
            let ((replicas, survive), lead) = (cluster.placement(), cluster.lead());
            // Impossible requests are rejected.
            drop(create(&mut cluster.model, &format!("ns{round}"), replicas, survive, &Vec::from_iter(lead.iter().map(String::as_str))));

            let (name, node) = (format!("ns{}", cluster.rng.below(round + 1)), cluster.node());
            let ((replicas, survive), lead) = (cluster.placement(), cluster.lead());
            match cluster.rng.below(7) {
                0 => cluster.add_node(),
                1 => drop(update(&mut cluster.model, &name, |it| it.placement = Some(Placement::Planned { replicas, survive }))),
                2 => drop(update(&mut cluster.model, &name, |it| it.settings.lead = Some(lead))),
                3 => set_absent(&mut cluster.model, &[&node]),
                4 => {
                    cluster.model.send(DirectoryRequest::drain_node(&node)).unwrap();
                    cluster.settle();
                    cluster.model.send(DirectoryRequest::cancel_node_change(&node)).unwrap();
                }
                _ => {}
            }
            cluster.settle();
            set_absent(&mut cluster.model, &[]);
            cluster.settle();

            let Model { directory, availability, .. } = &cluster.model;
            assert_eq!(plan(directory, availability), Default::default(), "seed {seed}");
            for (id, needs) in directory.unmet_needs(availability) {
                let namespace = &directory.namespaces[&id];
                let labels = labels_of(&cluster.model, &namespace.voters());
                assert!(!needs.is_repairable, "seed {seed}: {needs:?} on {labels:?} for {:?}", namespace.spec);
            }
        }
    }
}

#[test]
fn placement_that_is_stable_under_the_released_planner_gets_no_move_after_the_upgrade() {
    let mut awaiting_count = 0;
    for seed in seeds() {
        let mut cluster = RandomCluster::new(seed);
        for index in 0..12 {
            let voters: BTreeSet<String> = (0..cluster.pick(&[1, 4, 7])).map(|_| cluster.node()).collect();
            let (survive, lead) = (cluster.pick(&[Survival::Node, Survival::Region]), cluster.lead());
            let lead = Vec::from_iter(lead.iter().map(String::as_str));
            create_before_upgrade(&mut cluster.model, &format!("ns{index}"), &Vec::from_iter(voters), survive, &lead);
        }
        while let Some(command @ Command::Place { id, .. }) = cluster.released_move() {
            cluster.model.directory.execute_checked(command).unwrap();
            cluster.model.reconfigure(id);
            cluster.model.erase_copies(id);
        }

        let Model { directory, availability, .. } = &cluster.model;
        assert_eq!(plan(directory, availability).moves, [], "seed {seed}");

        // Each promised repair has an effect. The balancing after one may meet another's need, so the needs are read anew.
        while let Some(id) = cluster.namespace_awaiting_order() {
            let namespace = cluster.model.directory.namespaces[&id].clone();
            update(&mut cluster.model, &namespace.name, |it| it.placement = Some(namespace.spec.placement.clone())).unwrap();
            cluster.settle();
            assert_ne!(cluster.model.namespace(&namespace.name).voters(), namespace.voters(), "seed {seed}: {:?}", namespace.spec);
            awaiting_count += 1;
        }
    }
    assert!(awaiting_count > 0, "no cluster had a namespace to repair");
}

#[test]
fn labels_of_unknown_distance_are_balanced_as_before() {
    let mut model = Model::with_nodes(&["r1", "r1", "r1"]);
    for index in 0..6 {
        create(&mut model, &format!("ns{index}"), 3, Survival::Node, &[]).unwrap();
    }
    for label in names(&["r2", "r3", "r4"]) {
        model.add_node(&label);
    }
    settle(&mut model);
    assert!(model.directory.nodes.keys().all(|name| model.directory.namespaces_on(name).count() == 3));
}
