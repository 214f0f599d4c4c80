//! Places several namespaces on one set of members.
//!
//! Every member votes in the default namespace, and all namespaces share one `lead` list. So the choices depend on each other, and are
//! made in three steps:
//!
//! 1. Each namespace with a jurisdiction or clients of its own reserves the regions that are best for it ([`reserve`]).
//! 2. The default namespace chooses the members, the reserved ones among them.
//! 3. Each other namespace chooses its strategy and its voters among those members ([`assign`]).

use crate::candidate::Candidate;
use crate::placements::{PLACEMENTS_MAX, Ranked, explain_infeasible, placement_count, ranked};
use crate::setting::{DEFAULT_NAMESPACE, MEMBERS_MAX, Setting, shares};
use crate::standing::Standing;
use crate::successive_halving::SearchError;
use crate::text::{infeasible, list};
use concur::{Api, Goals, Namespace, NamespaceScenario, Order, Scenario, ValidationError};

/// Namespaces without a jurisdiction reserve regions only up to this many members.
const OPTIONAL_MEMBERS_MAX: usize = 7;

/// A namespace beside the default one, and the candidate chosen for it.
#[derive(Debug, Clone)]
pub(crate) struct Assignment<'s> {
    pub(crate) setting: Setting<'s>,
    pub(crate) standing: Standing,
    /// Whether the lab added the namespace for the etcd API.
    pub(crate) is_added: bool,
}

/// The namespaces whose needs restrict the choice of members, those with a jurisdiction first.
pub(crate) fn constrained(scenario: &Scenario) -> Vec<&Namespace> {
    let has_own_clients = |namespace: &Namespace| own_scenario(scenario, namespace).is_some_and(|own| !own.clients.is_empty());
    let mut namespaces: Vec<&Namespace> =
        scenario.system.namespaces.iter().filter(|namespace| !namespace.jurisdiction.is_empty() || has_own_clients(namespace)).collect();
    namespaces.sort_by_key(|namespace| namespace.jurisdiction.is_empty());
    namespaces
}

/// The setting of the default namespace, restricted to members that include the regions which other namespaces need.
pub(crate) fn reserve<'s>(base: &Setting<'s>) -> Result<Setting<'s>, ValidationError> {
    let mut default = base.clone();
    for namespace in constrained(base.scenario) {
        let setting = setting_of(base, namespace)?;
        let (mut candidates, _) = ranked(&setting);
        // Every reserved member also votes in the default namespace, so the smallest size is reserved.
        let smallest = candidates.iter().map(|ranked| ranked.candidate.replicas.len()).min().ok_or_else(|| explain_infeasible(&setting))?;
        candidates.retain(|ranked| ranked.candidate.replicas.len() == smallest);
        let union = |ranked: &Ranked| -> Vec<usize> {
            default.required.iter().zip(by_place(base, &ranked.candidate)).map(|(reserved, needed)| needed.max(*reserved)).collect()
        };
        let members_max = if namespace.jurisdiction.is_empty() { OPTIONAL_MEMBERS_MAX } else { MEMBERS_MAX };
        match candidates.iter().map(union).find(|union| union.iter().sum::<usize>() <= members_max) {
            Some(union) => default.required = union,
            None if namespace.jurisdiction.is_empty() => {}
            None => {
                let what =
                    format!("with `{}`, the jurisdictions need more than the {MEMBERS_MAX} members that a system can have", namespace.name);
                return Err(infeasible("namespace", what, "run a separate system for some of the jurisdictions"));
            }
        }
    }
    let reserved: usize = default.required.iter().sum();
    default.counts.retain(|count| *count >= reserved);
    let is_feasible = |setting: &Setting<'_>| placement_count(setting) <= PLACEMENTS_MAX && !ranked(setting).0.is_empty();
    if reserved > 0 && !is_feasible(&default) {
        let mut larger =
            (reserved..=MEMBERS_MAX).filter(|count| count % 2 == 1).map(|count| Setting { counts: vec![count], ..default.clone() });
        if let Some(larger) = larger.find(is_feasible) {
            return Ok(larger);
        }
        let mut invalid =
            explain_infeasible(&Setting { counts: vec![default.counts.last().copied().unwrap_or(reserved)], ..default.clone() });
        let regions: Vec<usize> = (0..default.required.len()).filter(|place| default.required[*place] > 0).collect();
        let names = list(constrained(base.scenario).iter().map(|namespace| format!("`{}`", namespace.name)), "and");
        invalid.findings[0].why = format!(
            "{reserved} members must be in {} for {names}, and all members vote in the default namespace",
            base.places.list(&regions, "and")
        );
        return Err(invalid);
    }
    Ok(default)
}

/// Chooses a candidate for each other namespace, among the replicas of `members`. `choose` picks from a ranking that is not empty.
pub(crate) fn assign<'s>(
    base: &Setting<'s>,
    members: &Candidate,
    choose: impl Fn(&Setting<'s>, &[Ranked]) -> Result<Standing, SearchError>,
) -> Result<Vec<Assignment<'s>>, SearchError> {
    let (scenario, available) = (base.scenario, by_place(base, members));
    let added = (members.order == Order::PerKey && etcd_namespace(scenario) == DEFAULT_NAMESPACE).then(|| added_namespace(scenario));
    let (mut lead, mut assignments): (Vec<usize>, _) = (members.leader_region().into_iter().collect(), Vec::new());
    for (namespace, is_added) in
        added.iter().map(|added| (added, true)).chain(scenario.system.namespaces.iter().map(|stated| (stated, false)))
    {
        let mut setting = setting_of(base, namespace)?;
        setting.set_regions(setting.regions.iter().copied().filter(|region| available[*region] > 0).collect());
        let voters_max: usize = setting.regions.iter().map(|region| available[*region]).sum();
        let is_free = !namespace.jurisdiction.is_empty() || !namespace.members.is_empty() || own_scenario(scenario, namespace).is_some();
        setting.counts.retain(|count| is_free && *count <= voters_max);
        if setting.counts.is_empty() {
            setting.counts.push(voters_max);
        }
        if is_added {
            setting.strategies.retain(|strategy| strategy.0.traits.has_leader);
            setting.strategies.push(concur::System::default().decision_making);
        }
        (setting.members, setting.lead) = (Some(available.clone()), lead.clone());
        let standing = choose(&setting, &relax_until_feasible(&setting, voters_max)?)?;
        lead.extend(standing.ranked.candidate.leader_region());
        assignments.push(Assignment { setting, standing, is_added });
    }
    Ok(assignments)
}

/// The namespace that the etcd API serves, unless the lab has to add one.
pub(crate) fn etcd_namespace(scenario: &Scenario) -> &str {
    let uses_etcd = |own: &&NamespaceScenario| own.workload.as_ref().is_some_and(|workload| workload.api == Some(Api::Etcd));
    match scenario.system.etcd_namespace.as_str() {
        "" if scenario.workload.api == Some(Api::Etcd) => DEFAULT_NAMESPACE,
        "" => scenario.namespaces.iter().find(uses_etcd).map_or(DEFAULT_NAMESPACE, |own| &own.name),
        stated => stated,
    }
}

/// By how many ms a namespace's mean latency exceeds that of its strategy's best candidate without the jurisdiction, by the closed forms.
pub(crate) fn jurisdiction_cost_ms(base: &Setting<'_>, assignment: &Assignment<'_>) -> Option<f64> {
    let namespace = base.scenario.system.namespaces.iter().find(|namespace| namespace.name == assignment.setting.namespace)?;
    if namespace.jurisdiction.is_empty() {
        return None;
    }
    let anywhere = setting_of(
        base,
        &Namespace {
            jurisdiction: String::new(),
            decision_making: Some(assignment.standing.ranked.candidate.strategy),
            ..namespace.clone()
        },
    )
    .ok()?;
    ranked(&anywhere).0.first().map(|best| (assignment.standing.ranked.now_ms - best.now_ms).max(0.0))
}

/// Ranks a namespace's candidates among the chosen members. If none meets the constraints, it tries all of them as voters, then drops the
/// latency goal and then the losses; the verdict reports what is missed.
fn relax_until_feasible(setting: &Setting<'_>, voters_max: usize) -> Result<Vec<Ranked>, ValidationError> {
    let larger = Setting {
        counts: (1..=voters_max).filter(|count| setting.counts.contains(count) || *count == voters_max).collect(),
        ..setting.clone()
    };
    let slower = Setting { goals: Goals { write_latency: None, ..setting.goals }, ..larger.clone() };
    let fragile = Setting { goals: Goals::default(), losses: Vec::new(), ..larger.clone() };
    let mut rankings = [setting, &larger, &slower, &fragile].into_iter().map(|setting| ranked(setting).0);
    rankings.find(|ranked| !ranked.is_empty()).ok_or_else(|| explain_infeasible(setting))
}

/// The search space of a namespace, before the members are chosen.
fn setting_of<'s>(base: &Setting<'s>, namespace: &Namespace) -> Result<Setting<'s>, ValidationError> {
    let (scenario, own) = (base.scenario, own_scenario(base.scenario, namespace));
    let workload = own.and_then(|own| own.workload.as_ref());
    let mut setting = Setting {
        namespace: namespace.name.clone(),
        jurisdiction: namespace.jurisdiction.clone(),
        clients: own.and_then(|own| shares(&base.places, &own.clients)).unwrap_or_else(|| base.clients.clone()),
        workload: workload.unwrap_or(&scenario.workload).clone(),
        strategies: namespace.decision_making.map_or_else(|| base.strategies.clone(), |stated| vec![stated]),
        required: vec![0; base.places.names.len()],
        ..base.clone()
    };
    if setting.workload.read_level() == scenario.workload.read_level() && namespace.read_level() != concur::Freshness::Strong {
        setting.workload.freshness = Some(namespace.read_level());
    }
    if workload.is_none() {
        // The needs of the default namespace's clients do not bind a namespace that keeps its own order.
        (setting.workload.api, setting.workload.needs) = (None, Vec::new());
    }
    let order = if workload.is_some() { own.and_then(|own| own.order) } else { Some(namespace.order) };
    setting.set_order(order, etcd_namespace(scenario) == namespace.name)?;
    let is_allowed = |region: &usize| {
        namespace.jurisdiction.is_empty() || scenario.system.is_in_jurisdiction(&base.places.names[*region], &namespace.jurisdiction)
    };
    setting.set_regions(base.regions.iter().copied().filter(is_allowed).collect());
    if setting.regions.is_empty() { Err(outside_jurisdiction(namespace)) } else { Ok(setting) }
}

fn own_scenario<'s>(scenario: &'s Scenario, namespace: &Namespace) -> Option<&'s NamespaceScenario> {
    scenario.namespaces.iter().find(|own| own.name == namespace.name)
}

/// The etcd API needs a total order, so it gets a namespace of its own beside a default one that is ordered per key.
fn added_namespace(scenario: &Scenario) -> Namespace {
    let mut name = String::from("etcd");
    while scenario.system.namespaces.iter().any(|namespace| namespace.name == name) {
        name += "-api";
    }
    Namespace::new(name)
}

/// The number of a candidate's replicas at each place.
fn by_place(setting: &Setting<'_>, candidate: &Candidate) -> Vec<usize> {
    (0..setting.places.names.len()).map(|place| candidate.replicas.iter().filter(|region| **region == place).count()).collect()
}

fn outside_jurisdiction(namespace: &Namespace) -> ValidationError {
    let jurisdiction = &namespace.jurisdiction;
    let what =
        format!("`{}` must stay in the jurisdiction {jurisdiction}, and no region that may hold replicas lies there", namespace.name);
    let examples =
        concur::regions::all().iter().filter(|region| region.is_in(jurisdiction)).take(3).map(|region| format!("`{}`", region.id));
    let fix = match list(examples, "and").as_str() {
        "" => format!(
            "write `jurisdiction = {jurisdiction:?}` under `[regions.NAME]`; cloud regions are known to lie in `EU`, `EEA` and their countries, such as `DE`"
        ),
        examples => format!("add regions such as {examples} under `[candidates]`"),
    };
    infeasible("namespace", what, fix)
}
