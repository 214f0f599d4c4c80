//! Places several namespaces on one set of members.
//!
//! Every member votes in the default namespace, and all namespaces share one list of preferred leaders (`lead`). So the choices depend on
//! each other, and are made in three steps:
//!
//! 1. Each namespace with a jurisdiction, clients or quorum sizes of its own reserves the regions that are best for it ([`reserve_regions`]).
//! 2. The default namespace chooses the members, including the reserved ones.
//! 3. Each other namespace chooses its strategy and its voters among those members ([`assign_namespaces`]).

use crate::candidate::Candidate;
use crate::candidate_result::CandidateResult;
use crate::placements::{PLACEMENTS_MAX, RankedCandidate, explain_infeasible, placement_count, rank_candidates};
use crate::search_space::{DEFAULT_NAMESPACE, MEMBERS_MAX, SearchSpace, client_shares};
use crate::successive_halving::SearchError;
use crate::text::{infeasible_error, join_list};
use crate::volume_choice::VolumeChoice;
use concur::{Api, Goals, Namespace, NamespaceScenario, Order, Quorums, Scenario, ValidationError};

/// Namespaces without a jurisdiction reserve regions only up to this many members.
const OPTIONAL_MEMBERS_MAX: usize = 7;

/// A namespace other than the default one, and the candidate chosen for it.
#[derive(Debug, Clone)]
pub(crate) struct Assignment<'s> {
    pub(crate) space: SearchSpace<'s>,
    pub(crate) result: CandidateResult,
    /// Whether the scenario does not list the namespace, and the lab added it for the etcd API.
    pub(crate) is_implicit: bool,
}

/// The namespaces whose needs restrict the choice of members, those with a jurisdiction first.
pub(crate) fn constrained_namespaces(scenario: &Scenario) -> Vec<&Namespace> {
    let has_own_clients =
        |namespace: &Namespace| namespace_scenario(scenario, namespace).is_some_and(|own_scenario| !own_scenario.clients.is_empty());
    let is_constrained =
        |namespace: &&Namespace| !namespace.jurisdiction.is_empty() || has_own_clients(namespace) || has_own_sizes(namespace);
    let mut namespaces: Vec<&Namespace> = scenario.system.namespaces.iter().filter(is_constrained).collect();
    namespaces.sort_by_key(|namespace| namespace.jurisdiction.is_empty());
    namespaces
}

/// The search space of the default namespace, restricted to members that include the regions which other namespaces need.
pub(crate) fn reserve_regions<'s>(base_space: &SearchSpace<'s>) -> Result<SearchSpace<'s>, ValidationError> {
    let mut default_space = base_space.clone();
    for namespace in constrained_namespaces(base_space.scenario) {
        let space = namespace_space(base_space, namespace)?;
        let (mut candidates, _) = rank_candidates(&space);
        // Every reserved member also votes in the default namespace, so the smallest size is reserved.
        let smallest_size =
            candidates.iter().map(|ranked| ranked.candidate.replicas.len()).min().ok_or_else(|| explain_infeasible(&space))?;
        candidates.retain(|ranked| ranked.candidate.replicas.len() == smallest_size);
        let union = |ranked: &RankedCandidate| -> Vec<usize> {
            default_space
                .required_replicas
                .iter()
                .zip(replicas_by_region(base_space, &ranked.candidate))
                .map(|(reserved, needed)| needed.max(*reserved))
                .collect()
        };
        let members_max = if namespace.jurisdiction.is_empty() && !has_own_sizes(namespace) { OPTIONAL_MEMBERS_MAX } else { MEMBERS_MAX };
        match candidates.iter().map(union).find(|union| union.iter().sum::<usize>() <= members_max) {
            Some(union) => default_space.required_replicas = union,
            None if namespace.jurisdiction.is_empty() => {}
            None => {
                let problem =
                    format!("with `{}`, the jurisdictions need more than the {MEMBERS_MAX} members that a system can have", namespace.name);
                return Err(infeasible_error("namespace", problem, "run a separate system for some of the jurisdictions"));
            }
        }
    }
    let reserved: usize = default_space.required_replicas.iter().sum();
    default_space.counts.retain(|count| *count >= reserved);
    let is_feasible = |space: &SearchSpace<'_>| placement_count(space) <= PLACEMENTS_MAX && !rank_candidates(space).0.is_empty();
    if reserved > 0 && !is_feasible(&default_space) {
        let mut larger_space = (reserved..=MEMBERS_MAX)
            .filter(|count| count % 2 == 1)
            .map(|count| SearchSpace { counts: vec![count], ..default_space.clone() });
        if let Some(larger_space) = larger_space.find(is_feasible) {
            return Ok(larger_space);
        }
        let mut error = explain_infeasible(&SearchSpace {
            counts: vec![default_space.counts.last().copied().unwrap_or(reserved)],
            ..default_space.clone()
        });
        let regions: Vec<usize> =
            (0..default_space.required_replicas.len()).filter(|region| default_space.required_replicas[*region] > 0).collect();
        let names = join_list(constrained_namespaces(base_space.scenario).iter().map(|namespace| format!("`{}`", namespace.name)), "and");
        error.findings[0].why = format!(
            "{reserved} members must be in {} for {names}, and all members vote in the default namespace",
            base_space.places.join_names(&regions, "and")
        );
        return Err(error);
    }
    Ok(default_space)
}

/// Chooses a candidate for each other namespace, among the replicas of `members`. `choose` picks from a ranking that is not empty, and may
/// change the volume.
pub(crate) fn assign_namespaces<'s>(
    base_space: &SearchSpace<'s>,
    members: &Candidate,
    choose: impl Fn(&mut SearchSpace<'s>, &[RankedCandidate]) -> Result<CandidateResult, SearchError>,
) -> Result<Vec<Assignment<'s>>, SearchError> {
    let (scenario, members_by_region) = (base_space.scenario, replicas_by_region(base_space, members));
    let implicit_namespace =
        (members.order == Order::PerKey && needs_implicit_namespace(scenario)).then(|| implicit_etcd_namespace(scenario));
    let (mut leader_regions, mut assignments): (Vec<usize>, _) = (members.leader_region().into_iter().collect(), Vec::new());
    for (namespace, is_implicit) in implicit_namespace
        .iter()
        .map(|implicit_namespace| (implicit_namespace, true))
        .chain(scenario.system.namespaces.iter().map(|configured| (configured, false)))
    {
        let mut space = namespace_space(base_space, namespace)?;
        space.set_regions(space.regions.iter().copied().filter(|region| members_by_region[*region] > 0).collect());
        let voters_max: usize = space.regions.iter().map(|region| members_by_region[*region]).sum();
        let may_choose_voters = !namespace.jurisdiction.is_empty()
            || !namespace.members.is_empty()
            || has_own_sizes(namespace)
            || namespace_scenario(scenario, namespace).is_some();
        space.counts.retain(|count| may_choose_voters && *count <= voters_max);
        if space.counts.is_empty() {
            space.counts.push(voters_max);
        }
        if is_implicit {
            // The system's sizes are those of a leaderless strategy.
            space.stated_quorums = space.stated_quorums.filter(|quorums| *quorums == Quorums::Majority);
            space.strategies.retain(|strategy| strategy.0.traits.has_leader);
            space.strategies.push(concur::System::default().decision_making);
        }
        (space.member_counts, space.preferred_leader_regions) = (Some(members_by_region.clone()), leader_regions.clone());
        let ranked = relax_until_feasible(&space, voters_max)?;
        let result = choose(&mut space, &ranked)?;
        leader_regions.extend(result.ranked.candidate.leader_region());
        assignments.push(Assignment { space, result, is_implicit });
    }
    Ok(assignments)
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

/// Ranks a namespace's candidates among the chosen members. If none meets the constraints, it tries all members as voters, then drops the
/// latency goal and then the losses; the verdict reports the unmet constraints.
fn relax_until_feasible(space: &SearchSpace<'_>, voters_max: usize) -> Result<Vec<RankedCandidate>, ValidationError> {
    let larger_space = SearchSpace {
        counts: (1..=voters_max).filter(|count| space.counts.contains(count) || *count == voters_max).collect(),
        ..space.clone()
    };
    let without_latency_goal = SearchSpace { goals: Goals { write_latency: None, ..space.goals }, ..larger_space.clone() };
    // Without losses to survive, the search would trade further fault tolerance for latency.
    let stated_quorums = space.stated_quorums.or(Some(Quorums::Majority));
    let without_losses = SearchSpace { goals: Goals::default(), losses: Vec::new(), stated_quorums, ..larger_space.clone() };
    let mut rankings = [space, &larger_space, &without_latency_goal, &without_losses].into_iter().map(|space| rank_candidates(space).0);
    rankings.find(|ranked| !ranked.is_empty()).ok_or_else(|| explain_infeasible(space))
}

/// The search space of a namespace, before the members are chosen.
fn namespace_space<'s>(base_space: &SearchSpace<'s>, namespace: &Namespace) -> Result<SearchSpace<'s>, ValidationError> {
    let (scenario, own_scenario) = (base_space.scenario, namespace_scenario(base_space.scenario, namespace));
    let workload = own_scenario.and_then(|own_scenario| own_scenario.workload.as_ref());
    let mut space = SearchSpace {
        namespace: namespace.name.clone(),
        jurisdiction: namespace.jurisdiction.clone(),
        clients: own_scenario
            .and_then(|own_scenario| client_shares(&base_space.places, &own_scenario.clients))
            .unwrap_or_else(|| base_space.clients.clone()),
        workload: workload.unwrap_or(&scenario.workload).clone(),
        strategies: namespace.decision_making.map_or_else(|| base_space.strategies.clone(), |configured| vec![configured]),
        execution: namespace.execution.unwrap_or(scenario.system.execution),
        volume: match (namespace.volume, base_space.volume) {
            (Some(stated), _) | (None, VolumeChoice::Stated(stated)) => VolumeChoice::Stated(stated),
            (None, VolumeChoice::Default | VolumeChoice::Measured { .. }) => VolumeChoice::Default,
        },
        stated_quorums: namespace.quorums.or(base_space.stated_quorums.filter(|quorums| inherits_quorums(scenario, namespace, *quorums))),
        required_replicas: vec![0; base_space.places.names.len()],
        ..base_space.clone()
    };
    if has_own_sizes(namespace) {
        space.counts = vec![scenario.system.namespace_quorums(namespace).voters.len()];
    }
    if space.workload.read_level() == scenario.workload.read_level() && namespace.read_level() != concur::Freshness::Strong {
        space.workload.freshness = Some(namespace.read_level());
    }
    if workload.is_none() {
        // The needs of the default namespace's clients do not bind a namespace that keeps its own order.
        (space.workload.api, space.workload.required_features) = (None, Vec::new());
    }
    let order = if workload.is_some() { own_scenario.and_then(|own_scenario| own_scenario.order) } else { Some(namespace.order) };
    space.set_order(order, etcd_namespace(scenario) == namespace.name)?;
    let is_allowed = |region: &usize| {
        namespace.jurisdiction.is_empty() || scenario.system.is_in_jurisdiction(&base_space.places.names[*region], &namespace.jurisdiction)
    };
    space.set_regions(base_space.regions.iter().copied().filter(is_allowed).collect());
    if space.regions.is_empty() { Err(jurisdiction_error(namespace)) } else { Ok(space) }
}

/// Whether a namespace states quorum sizes, which hold only for its number of voters.
fn has_own_sizes(namespace: &Namespace) -> bool {
    matches!(namespace.quorums, Some(Quorums::Counts { .. }))
}

/// Whether the system's stated quorums apply to a namespace that states none. Majorities apply to all; other quorums apply, as in a running
/// system, to a namespace with the system's strategy and all of its members.
fn inherits_quorums(scenario: &Scenario, namespace: &Namespace, quorums: Quorums) -> bool {
    let has_all_members = namespace.members.is_empty() && namespace.jurisdiction.is_empty();
    let has_same_strategy = namespace.decision_making.is_none_or(|strategy| strategy == scenario.system.decision_making);
    quorums == Quorums::Majority || (has_all_members && has_same_strategy)
}

fn namespace_scenario<'s>(scenario: &'s Scenario, namespace: &Namespace) -> Option<&'s NamespaceScenario> {
    scenario.namespaces.iter().find(|own_scenario| own_scenario.name == namespace.name)
}

/// Whether etcd's clients would get the default namespace, although the scenario does not say that they use it.
fn needs_implicit_namespace(scenario: &Scenario) -> bool {
    etcd_namespace(scenario) == DEFAULT_NAMESPACE && scenario.system.etcd_namespace.is_empty() && scenario.workload.api != Some(Api::Etcd)
}

/// Watches and locks need a total order, so the etcd API gets a namespace of its own beside a default one that is ordered per key.
fn implicit_etcd_namespace(scenario: &Scenario) -> Namespace {
    let mut name = String::from("etcd");
    while scenario.system.namespaces.iter().any(|namespace| namespace.name == name) {
        name += "-api";
    }
    Namespace::new(name)
}

/// The number of a candidate's replicas in each region.
fn replicas_by_region(space: &SearchSpace<'_>, candidate: &Candidate) -> Vec<usize> {
    (0..space.places.names.len()).map(|place| candidate.replicas.iter().filter(|region| **region == place).count()).collect()
}

fn jurisdiction_error(namespace: &Namespace) -> ValidationError {
    let jurisdiction = &namespace.jurisdiction;
    let problem =
        format!("`{}` must stay in the jurisdiction {jurisdiction}, and no region that may hold replicas lies there", namespace.name);
    let examples =
        concur::regions::all().iter().filter(|region| region.is_in(jurisdiction)).take(3).map(|region| format!("`{}`", region.id));
    let fix = match join_list(examples, "and").as_str() {
        "" => format!(
            "write `jurisdiction = {jurisdiction:?}` under `[regions.NAME]`; cloud regions are known to lie in `EU`, `EEA` and their countries, such as `DE`"
        ),
        examples => format!("add regions such as {examples} under `[candidates]`"),
    };
    infeasible_error("namespace", problem, fix)
}
