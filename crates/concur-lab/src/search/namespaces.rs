//! Places the namespaces other than the default one.
//!
//! A namespace with needs of its own gets its own search, and new nodes if they gain more than the model's error. Any other has the voters
//! of the default namespace.

use crate::model::candidate::Candidate;
use crate::model::cluster_kind::is_deployed;
use crate::model::observers::OBSERVERS_MAX;
use crate::model::placements::{RankedCandidate, explain_infeasible, rank_candidates};
use crate::model::search_space::{DEFAULT_NAMESPACE, SearchSpace, client_shares, shared_key_conflict_rate, stated_regions_lost};
use crate::model::text::{error_finding, infeasible_error, join_list, limit_error};
use crate::model::volume_choice::VolumeChoice;
use crate::search::candidate_result::{CandidateResult, MODEL_ERROR};
use crate::search::successive_halving::SearchError;
use concur::directory::Survival;
use concur::{Api, Goals, Namespace, NamespaceKind, NamespaceScenario, Objective, Order, Quorums, Scenario, ValidationError, Workload};
use concur_regions::canonical_name;

/// A namespace other than the default one, and the candidate chosen for it.
#[derive(Debug, Clone)]
pub(crate) struct Assignment<'s> {
    pub(crate) space: SearchSpace<'s>,
    pub(crate) result: CandidateResult,
    /// Whether the scenario does not list the namespace, and the lab added it for etcd's or ZooKeeper's clients.
    pub(crate) is_implicit: bool,
}

/// Whether a namespace has a residency rule, clients, quorum sizes or a tie-break of its own. The search fails unless it meets the constraints.
pub(crate) fn is_constrained(scenario: &Scenario, namespace: &Namespace) -> bool {
    let has_own_clients = namespace_scenario(scenario, namespace).is_some_and(|own_scenario| !own_scenario.clients.is_empty());
    has_rule(namespace) || has_own_clients || has_own_sizes(namespace) || namespace.survive == Survival::EitherRegion
}

/// Whether a namespace has a residency rule.
pub(crate) fn has_rule(namespace: &Namespace) -> bool {
    !namespace.jurisdiction.is_empty() || !namespace.regions.is_empty()
}

/// Whether a namespace's rule lists its regions, and so admits no other.
pub(crate) fn has_listed_regions(scenario: &Scenario, name: &str) -> bool {
    scenario.system.namespaces.iter().any(|namespace| namespace.name == name && !namespace.regions.is_empty())
}

/// Whether a namespace's residency rule allows a region.
pub(crate) fn allows_region(system: &concur::System, namespace: &Namespace, region: &str) -> bool {
    let is_named = |allowed: &String| canonical_name(allowed) == canonical_name(region);
    let is_in_regions = namespace.regions.is_empty() || namespace.regions.iter().any(is_named);
    let is_in_jurisdiction = namespace.jurisdiction.is_empty() || system.is_in_jurisdiction(region, &namespace.jurisdiction);
    is_in_regions && is_in_jurisdiction
}

/// Fails if a namespace contradicts its needs or a constrained one has no candidate, before anything is simulated.
pub(crate) fn check_feasible(base_space: &SearchSpace<'_>) -> Result<(), ValidationError> {
    for namespace in &base_space.scenario.system.namespaces {
        let level = namespace.reads;
        if let Some(need) = namespace_workload(base_space.scenario, namespace).needs.iter().find(|need| !need.allows(level)) {
            let problem = format!("`{}` reads at `{level}`, which does not meet the need `{}`", namespace.name, need.name());
            let fix = "remove the namespace's `reads`, or change `needs`".into();
            return Err(ValidationError {
                findings: vec![error_finding("C004", "namespace", problem, "the application would see anomalies", fix)],
            });
        }
    }

    for namespace in base_space.scenario.system.namespaces.iter().filter(|namespace| is_constrained(base_space.scenario, namespace)) {
        let space = namespace_space(base_space, namespace)?;
        rank_candidates(&space).0.first().ok_or_else(|| explain_infeasible(&space))?;
    }
    Ok(())
}

/// Chooses a candidate for each other namespace. `choose` picks from a ranking that is not empty, and may change the volume.
pub(crate) fn assign_namespaces<'s>(
    base_space: &SearchSpace<'s>,
    default_result: &CandidateResult,
    choose: impl Fn(&mut SearchSpace<'s>, &[RankedCandidate]) -> Result<CandidateResult, SearchError>,
) -> Result<Vec<Assignment<'s>>, SearchError> {
    let default_candidate = &default_result.ranked.candidate;
    let (scenario, voters, mut assignments) = (base_space.scenario, &default_candidate.replicas, Vec::new());
    let has_tree = scenario.system.namespaces.iter().any(|namespace| namespace.kind == NamespaceKind::Tree);
    if scenario.workload.api == Some(Api::ZooKeeper) && !has_tree {
        // The default namespace is always a store, so a tree gets the same design.
        let space = SearchSpace { namespace: unused_name(&scenario.system, "zookeeper"), ..base_space.clone() };
        assignments.push(Assignment { space, result: default_result.clone(), is_implicit: true });
    }

    // Watches and locks need a total order, so the etcd API gets a namespace of its own beside a default one that is ordered per key.
    let implicit_namespace = (default_candidate.order == Order::PerKey && needs_implicit_namespace(scenario))
        .then(|| Namespace::new(unused_name(&scenario.system, "etcd")));
    let configured_namespaces = scenario.system.namespaces.iter().map(|namespace| (namespace, false));
    for (namespace, is_implicit) in implicit_namespace.iter().map(|namespace| (namespace, true)).chain(configured_namespaces) {
        let mut space = namespace_space(base_space, namespace)?;
        if is_implicit {
            space.p99_max = None;
            // The system's sizes are those of a leaderless strategy.
            space.stated_quorums = space.stated_quorums.filter(|quorums| *quorums == Quorums::Majority);
            space.strategies.retain(|strategy| strategy.0.traits.has_leader);
            space.strategies.push(concur::System::default().decision_making);
        }
        let ranked =
            if is_constrained(scenario, namespace) || !namespace.members.is_empty() || namespace_scenario(scenario, namespace).is_some() {
                rank_independently(&space, &node_regions(base_space, default_candidate, &assignments))?
            } else {
                let mut restricted_space = restrict_to_nodes(&space, voters);
                restricted_space.counts = vec![voters.len()];
                relax_until_feasible(&restricted_space).or_else(|_| relax_until_feasible(&space))?
            };
        let result = choose(&mut space, &ranked)?;
        assignments.push(Assignment { space, result, is_implicit });
    }
    let (node_count, nodes_max) = (node_regions(base_space, default_candidate, &assignments).len(), voters.len() + OBSERVERS_MAX);
    if node_count > nodes_max {
        let problem = format!("the namespaces need {node_count} nodes, and the limit is {nodes_max}");
        return Err(limit_error("namespace", problem, "allow fewer `regions` or `observers` under `[candidates]`").into());
    }
    Ok(assignments)
}

/// The region of each node that the namespaces need, in ascending order. Namespaces share the nodes of a region.
pub(crate) fn node_regions(space: &SearchSpace<'_>, default_candidate: &Candidate, assignments: &[Assignment<'_>]) -> Vec<usize> {
    let others = assignments.iter().map(|assignment| assignment.space.member_regions(&assignment.result.ranked.candidate));
    let groups: Vec<Vec<usize>> = others.chain([space.member_regions(default_candidate)]).collect();
    let node_count = |region: usize| groups.iter().map(|members| count_in(members, region)).max().unwrap_or_default();
    (0..space.places.names.len()).flat_map(|region| std::iter::repeat_n(region, node_count(region))).collect()
}

/// The same with the nodes of a running cluster, which keeps those that no namespace needs.
pub(crate) fn cluster_regions(space: &SearchSpace<'_>, default_candidate: &Candidate, assignments: &[Assignment<'_>]) -> Vec<usize> {
    let system = &space.scenario.system;
    let kept_nodes = system.members.iter().filter(|_| is_deployed(system)).filter_map(|member| space.places.find(&member.region));
    node_regions(space, default_candidate, assignments).into_iter().chain(kept_nodes).collect()
}

/// The [`node_regions`] with the node sets of keyspaces. Each keyspace fills its nodes, so those of several add up.
pub(crate) fn sized_node_regions(space: &SearchSpace<'_>, default_candidate: &Candidate, assignments: &[Assignment<'_>]) -> Vec<usize> {
    let others = assignments.iter().map(|assignment| (&assignment.space, &assignment.result.ranked.candidate));
    let sharded = others.chain([(space, default_candidate)]).filter(|(space, _)| space.is_sharded());
    let shard_nodes: Vec<usize> = sharded.flat_map(|(space, candidate)| candidate.replicas.repeat(space.node_sets)).collect();
    let namespace_nodes = node_regions(space, default_candidate, assignments);

    let node_count = |region: usize| count_in(&shard_nodes, region).max(count_in(&namespace_nodes, region));
    (0..space.places.names.len()).flat_map(|region| std::iter::repeat_n(region, node_count(region))).collect()
}

/// Whether a namespace has its own clients or workload. Only then does it count towards the cluster's traffic, nodes and keyspaces.
pub(crate) fn has_own_load(space: &SearchSpace<'_>) -> bool {
    space.scenario.namespaces.iter().any(|own_scenario| own_scenario.name == space.namespace)
}

/// Whether a namespace has its own workload, which is no part of the scenario's.
pub(crate) fn has_own_workload(space: &SearchSpace<'_>) -> bool {
    space.scenario.namespaces.iter().any(|own_scenario| own_scenario.name == space.namespace && own_scenario.workload.is_some())
}

/// The namespace that the etcd API serves, unless the lab has to add one.
pub(crate) fn etcd_namespace(scenario: &Scenario) -> &str {
    let uses_etcd =
        |own_scenario: &&NamespaceScenario| own_scenario.workload.as_ref().is_some_and(|workload| workload.api == Some(Api::Etcd));
    match scenario.system.etcd_namespace.as_str() {
        "" if scenario.workload.api == Some(Api::Etcd) => DEFAULT_NAMESPACE,
        "" => scenario.namespaces.iter().find(uses_etcd).map_or(DEFAULT_NAMESPACE, |own_scenario| &own_scenario.name),
        configured => configured,
    }
}

/// By how many ms a namespace's mean latency exceeds that of its strategy's best candidate without the jurisdiction, by the closed forms.
pub(crate) fn jurisdiction_cost_ms(base_space: &SearchSpace<'_>, assignment: &Assignment<'_>) -> Option<f64> {
    let namespace = base_space.scenario.system.namespaces.iter().find(|namespace| namespace.name == assignment.space.namespace)?;
    if namespace.jurisdiction.is_empty() {
        return None;
    }
    let unrestricted_space = namespace_space(
        base_space,
        &Namespace { jurisdiction: String::new(), decision_making: Some(assignment.result.ranked.candidate.strategy), ..namespace.clone() },
    )
    .ok()?;
    rank_candidates(&unrestricted_space).0.first().map(|best| (assignment.result.ranked.now_ms - best.now_ms).max(0.0))
}

/// Ranks a namespace's candidates on the existing nodes, or in all its regions if that gains more than the model's error.
fn rank_independently(space: &SearchSpace<'_>, nodes: &[usize]) -> Result<Vec<RankedCandidate>, ValidationError> {
    let (anywhere, on_nodes) = (relax_until_feasible(space)?, rank_candidates(&restrict_to_nodes(space, nodes)).0);
    let is_close =
        |best: &RankedCandidate| best.rounded_score(space) as f64 * (1.0 - MODEL_ERROR) <= anywhere[0].rounded_score(space) as f64;
    // Existing nodes are already paid for.
    Ok(if on_nodes.first().is_some_and(|best| space.objective() == Objective::Cost || is_close(best)) { on_nodes } else { anywhere })
}

pub(crate) fn restrict_to_nodes<'s>(space: &SearchSpace<'s>, nodes: &[usize]) -> SearchSpace<'s> {
    SearchSpace { member_counts: Some((0..space.places.names.len()).map(|region| count_in(nodes, region)).collect()), ..space.clone() }
}

/// Ranks a namespace's candidates. If none meets the constraints, it drops the latency goal and then the losses; the verdict reports the
/// unmet constraints.
fn relax_until_feasible(space: &SearchSpace<'_>) -> Result<Vec<RankedCandidate>, ValidationError> {
    let without_latency_goal = SearchSpace { goals: Goals { write_latency: None, ..space.goals }, ..space.clone() };
    // Without losses to survive, the search would trade further fault tolerance for latency.
    let stated_quorums = space.stated_quorums.or(Some(Quorums::Majority));
    let without_losses = SearchSpace { goals: Goals::default(), losses: Vec::new(), stated_quorums, ..space.clone() };
    let mut rankings = [space, &without_latency_goal, &without_losses].into_iter().map(|space| rank_candidates(space).0);
    rankings.find(|ranked| !ranked.is_empty()).ok_or_else(|| explain_infeasible(space))
}

/// The search space of a namespace.
pub(crate) fn namespace_space<'s>(base_space: &SearchSpace<'s>, namespace: &Namespace) -> Result<SearchSpace<'s>, ValidationError> {
    let (scenario, own_scenario) = (base_space.scenario, namespace_scenario(base_space.scenario, namespace));
    let workload = own_scenario.and_then(|own_scenario| own_scenario.workload.as_ref());
    let mut space = SearchSpace {
        namespace: namespace.name.clone(),
        jurisdiction: namespace.jurisdiction.clone(),
        clients: own_scenario
            .and_then(|own_scenario| client_shares(&base_space.places, &own_scenario.clients))
            .unwrap_or_else(|| base_space.clients.clone()),
        workload: namespace_workload(scenario, namespace),
        strategies: namespace.decision_making.map_or_else(|| base_space.strategies.clone(), |configured| vec![configured]),
        execution: namespace.execution.unwrap_or(scenario.system.execution),
        volume: match (namespace.volume, base_space.volume) {
            (Some(stated), _) | (None, VolumeChoice::Stated(stated)) => VolumeChoice::Stated(stated),
            (None, VolumeChoice::Default | VolumeChoice::Measured { .. }) => VolumeChoice::Default,
        },
        stated_quorums: namespace.quorums.or(base_space.stated_quorums.filter(|quorums| inherits_quorums(scenario, namespace, *quorums))),
        stated_observers: None,
        node_sets: 1,
        set_share: 1.0,
        rate_share: None,
        shared_key_conflicts: workload.map_or(base_space.shared_key_conflicts, shared_key_conflict_rate),
        ..base_space.clone()
    };
    if base_space.rate_share.is_some() {
        space.take_rate_share();
    }
    if has_own_sizes(namespace) {
        space.counts = vec![scenario.system.namespace_quorums(namespace).voters.len()];
    }
    if space.needs_third_site() {
        // The tie-break adds a goal only to the default namespace.
        space.goals.regions_lost = stated_regions_lost(scenario);
    }
    if namespace.survive == Survival::EitherRegion || (has_rule(namespace) && space.two_region_namespaces.contains(&namespace.name)) {
        space.require_either_region();
    }
    if workload.is_none() {
        // The needs of the default namespace's clients do not bind a namespace that keeps its own order.
        (space.workload.api, space.workload.required_features) = (None, Vec::new());
    }
    if space.workload.api == Some(Api::ZooKeeper) && scenario.workload.api != space.workload.api && namespace.kind != NamespaceKind::Tree {
        let problem = format!("`{}` is a store, and ZooKeeper's clients need a tree", namespace.name);
        return Err(infeasible_error("namespace", problem, "write `kind = \"tree\"` and a `zookeeper_port`"));
    }
    let may_choose_order = namespace.kind == NamespaceKind::Store && namespace.local_reads.is_none();
    let order = if workload.is_some() && may_choose_order && !is_deployed(&scenario.system) {
        own_scenario.and_then(|own_scenario| own_scenario.order)
    } else {
        Some(namespace.order)
    };
    space.set_order(order, etcd_namespace(scenario) == namespace.name)?;
    let is_allowed = |region: &usize| allows_region(&scenario.system, namespace, &base_space.places.names[*region]);
    space.set_regions(base_space.regions.iter().copied().filter(is_allowed).collect());
    if !namespace.jurisdiction.is_empty() && space.regions.iter().any(|&region| space.is_added(region)) {
        // Added regions must not impose a goal that the file does not have.
        let mut named_space = space.clone();
        named_space.set_regions(space.regions.iter().copied().filter(|&region| !space.is_added(region)).collect());
        if named_space.depends_on_its_regions() && !rank_candidates(&named_space).0.is_empty() {
            return Ok(named_space);
        }
    }
    if space.regions.is_empty() { Err(jurisdiction_error(namespace)) } else { Ok(space) }
}

/// A namespace's workload. The namespace's `reads` replaces an inherited read level, and drops the inherited needs that it cannot meet.
pub(crate) fn namespace_workload(scenario: &Scenario, namespace: &Namespace) -> Workload {
    let own_workload = namespace_scenario(scenario, namespace).and_then(|own_scenario| own_scenario.workload.as_ref());
    let mut workload = own_workload.unwrap_or(&scenario.workload).clone();
    let level = namespace.reads;
    let is_derived = !workload.needs.is_empty() && workload.level.is_none();
    if (is_derived || workload.read_level() == scenario.workload.read_level()) && level != concur::Level::Strong {
        workload.level = Some(level);
        workload.needs.retain(|need| own_workload.is_some() || need.allows(level));
    }
    workload
}

/// Whether a namespace states quorum sizes, which hold only for its number of voters.
fn has_own_sizes(namespace: &Namespace) -> bool {
    matches!(namespace.quorums, Some(Quorums::Counts { .. }))
}

/// Whether the system's stated quorums apply to a namespace that states none. Majorities apply to all; other quorums apply, as in a running
/// system, to a namespace with the system's strategy and all of its members.
fn inherits_quorums(scenario: &Scenario, namespace: &Namespace, quorums: Quorums) -> bool {
    let has_all_members = !scenario.system.node_list && namespace.members.is_empty() && namespace.jurisdiction.is_empty();
    let has_same_strategy = namespace.decision_making.is_none_or(|strategy| strategy == scenario.system.decision_making);
    quorums == Quorums::Majority || (has_all_members && has_same_strategy)
}

fn namespace_scenario<'s>(scenario: &'s Scenario, namespace: &Namespace) -> Option<&'s NamespaceScenario> {
    scenario.namespaces.iter().find(|own_scenario| own_scenario.name == namespace.name)
}

/// Whether etcd's clients would get the default namespace, although the scenario does not say that they use it.
fn needs_implicit_namespace(scenario: &Scenario) -> bool {
    let has_free_choice = scenario.system.etcd_namespace.is_empty() && !is_deployed(&scenario.system);
    etcd_namespace(scenario) == DEFAULT_NAMESPACE && has_free_choice && scenario.workload.api != Some(Api::Etcd)
}

fn unused_name(system: &concur::System, stem: &str) -> String {
    let mut name = String::from(stem);
    while system.namespaces.iter().any(|namespace| namespace.name == name) {
        name += "-api";
    }
    name
}

fn count_in(members: &[usize], region: usize) -> usize {
    members.iter().filter(|member| **member == region).count()
}

fn jurisdiction_error(namespace: &Namespace) -> ValidationError {
    if !namespace.regions.is_empty() {
        let problem = format!("`{}` must stay in {}, where no replica may lie", namespace.name, namespace.regions.join(", "));
        return infeasible_error("namespace", problem, "add those regions under `[candidates]`");
    }

    let jurisdiction = &namespace.jurisdiction;
    let problem =
        format!("`{}` must stay in the jurisdiction {jurisdiction}, and no region that may hold replicas lies there", namespace.name);
    let examples =
        concur_regions::all().iter().filter(|region| region.is_in(jurisdiction)).take(3).map(|region| format!("`{}`", region.id));
    let fix = match join_list(examples, "and").as_str() {
        "" => format!(
            "write `jurisdiction = {jurisdiction:?}` under `[regions.NAME]`; cloud regions are known to lie in `EU`, `EEA` and their countries, such as `DE`"
        ),
        examples => format!("add regions such as {examples} under `[candidates]`"),
    };
    infeasible_error("namespace", problem, fix)
}
