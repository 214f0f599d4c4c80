//! Layouts that would be faster, at a price that only the user can judge. The closed forms decide whether to suggest them, which says
//! little about a system near saturation. They are not simulated, so the sentences give no latencies.

use crate::model::candidate::Candidate;
use crate::model::placements::rank_candidates;
use crate::model::search_space::{NAMESPACES_MAX, SearchSpace};
use crate::model::text::{join_list, to_ms};
use crate::search::choice::is_noticeable;
use crate::search::comparison::Comparison;
use crate::search::namespaces::has_own_load;
use crate::search::spread::is_near_saturation;
use crate::search::steps::{keeps_regions, widen};
use concur::{Api, Level, NamespaceKind, Objective, Order, PeerManagement, Quorums};
use concur_directory::local_reads_wait;
use std::time::Duration;

/// Clients that are linked by round trips up to this one share a regional namespace. Those across an ocean are longer.
const NEIGHBOUR_ROUND_TRIP_MAX_MS: f64 = 50.0;
/// Dividing the data is much work, so it must save this share of the write latency.
const REGIONAL_GAIN_MIN: f64 = 0.25;
/// With more writes per second, local reads mostly wait for one.
const LOCAL_READS_WRITE_RATE_MAX: f64 = 1.0;
/// The multiple of the slowest renewal below which `concur config validate` warns of a lease.
const LEASE_PER_RENEWAL: f64 = 1.5;
const LEASE_STEP_MS: f64 = 50.0;
const LEASE_MAX_MS: f64 = 500.0;

impl Comparison<'_> {
    /// A namespace per region and `local_reads`, where they would pay. The lab chooses neither.
    pub fn suggestions(&self) -> Vec<String> {
        let suggest = || self.suggest_regional_namespaces().into_iter().chain(self.suggest_local_reads()).collect();
        self.suggestions.get_or_init(suggest).clone()
    }

    fn suggest_regional_namespaces(&self) -> Option<String> {
        let space = &self.space;
        let scenario = space.scenario;
        let groups = client_groups(space);

        let is_divided = scenario.namespaces.iter().any(|namespace| !namespace.clients.is_empty());
        let has_room = (2..=NAMESPACES_MAX.saturating_sub(scenario.system.namespaces.len())).contains(&groups.len());
        let is_plain_store = !space.is_sharded() && space.workload.api != Some(Api::ZooKeeper);
        if is_divided || !has_room || !is_plain_store || space.workload.reads >= 1.0 || is_near_saturation(space, self.best()) {
            return None;
        }

        let mut regional_ms = 0.0;
        let mut phrases = Vec::new();
        for group in &groups {
            let share: f64 = group.iter().map(|(_, share)| share).sum();
            let clients = group.iter().map(|&(region, own_share)| (region, own_share / share)).collect();
            regional_ms += share * regional_write_ms(space, clients)?;
            let names = Vec::from_iter(group.iter().map(|&(region, _)| space.places.names[region].as_str()));
            phrases.push(format!("for {}", names.join(" with ")));
        }

        let shared_ms = mean_write_ms(space, &self.best().ranked.candidate);
        if regional_ms > shared_ms * (1.0 - REGIONAL_GAIN_MIN) {
            return None;
        }
        let example = Vec::from_iter(groups[0].iter().map(|&(region, _)| format!("{:?} = 1", space.places.names[region]))).join(", ");
        Some(format!(
            "If the data can be divided by region, separate namespaces {} would keep writes near their clients. To get their latencies \
             and price, add a `[[namespace]]` for each, with a `name` and its own clients, as in `clients = {{ {example} }}`.",
            join_list(phrases, "and")
        ))
    }

    fn suggest_local_reads(&self) -> Option<String> {
        let scenario = self.space.scenario;
        let others = self.assignments.iter().filter(|assignment| has_own_load(&assignment.space));
        let groups = std::iter::once((&self.space, self.best())).chain(others.map(|assignment| (&assignment.space, &assignment.result)));
        let unsaturated = groups.filter(|(space, result)| !is_near_saturation(space, result));
        let phrases: Vec<String> = unsaturated.filter_map(|(space, result)| local_reads_phrase(space, &result.ranked.candidate)).collect();
        if phrases.is_empty() || scenario.system.peer_management == PeerManagement::Static {
            return None;
        }
        Some(format!(
            "{}. This suits about one write a second or less, and trusts each node's clock to run within 10% of real time.",
            phrases.join(". ")
        ))
    }
}

/// The regions with clients and their shares, in groups that are far from each other.
fn client_groups(space: &SearchSpace<'_>) -> Vec<Vec<(usize, f64)>> {
    let mut groups: Vec<Vec<(usize, f64)>> = Vec::new();
    for &(region, share) in &space.clients {
        let is_near =
            |group: &Vec<(usize, f64)>| group.iter().any(|&(other, _)| space.rtt_ms[region][other] <= NEIGHBOUR_ROUND_TRIP_MAX_MS);
        let (near_groups, far_groups): (Vec<_>, Vec<_>) = groups.into_iter().partition(is_near);
        groups = far_groups;
        groups.push([near_groups.concat(), vec![(region, share)]].concat());
    }
    groups
}

/// The mean write latency of the simplest namespace for these clients, among those that a search would offer it.
fn regional_write_ms(space: &SearchSpace<'_>, clients: Vec<(usize, f64)>) -> Option<f64> {
    let strategy = space.strategies.iter().find(|strategy| strategy.0.traits.has_leader).or(space.strategies.first())?;
    let voter_count = space.counts.iter().find(|count| **count > 2 * space.goals.regions_lost)?;
    let own_space = SearchSpace {
        clients,
        strategies: vec![*strategy],
        counts: vec![*voter_count],
        stated_quorums: Some(Quorums::Majority),
        ..space.clone()
    };

    let may_add_regions = !keeps_regions(space.scenario) && !space.depends_on_its_regions();
    let own_space = may_add_regions.then(|| widen(&own_space)).flatten().unwrap_or(own_space);
    let best = rank_candidates(&own_space).0.into_iter().next()?;
    Some(mean_write_ms(&own_space, &best.candidate))
}

fn mean_write_ms(space: &SearchSpace<'_>, candidate: &Candidate) -> f64 {
    space.clients.iter().map(|&(region, share)| share * space.write_ms(candidate, region, &[])).sum()
}

/// The offer of local reads, if the namespace's clients may have them and would wait noticeably less in total.
fn local_reads_phrase(space: &SearchSpace<'_>, candidate: &Candidate) -> Option<String> {
    let system = &space.scenario.system;
    let workload = &space.workload;
    let namespace = system.namespaces.iter().find(|namespace| namespace.name == space.namespace);

    let may_set_key = namespace.is_none_or(|namespace| {
        let is_plain_store = namespace.kind == NamespaceKind::Store && namespace.txn_scope.is_empty();
        is_plain_store && namespace.local_reads.is_none()
    });
    // The primary namespace cannot have the key, so another one that has it has taken the option.
    let is_primary = space.namespace == crate::model::cluster_kind::primary_name(system);
    let is_taken = is_primary && system.namespaces.iter().any(|namespace| namespace.local_reads.is_some());
    let is_plain = !space.is_sharded() && !space.is_idle();
    let is_allowed = may_set_key && is_plain && space.order != Some(Order::PerKey) && workload.api != Some(Api::ZooKeeper);
    let writes_rarely = workload.rate.is_none_or(|rate| rate * (1.0 - workload.reads) <= LOCAL_READS_WRITE_RATE_MAX + 1e-6);
    if !is_allowed || is_taken || !writes_rarely || workload.read_level() != Level::Strong {
        return None;
    }

    // A member renews its lease with an ordinary strong read, which takes longer after a loss.
    let members = space.member_regions(candidate);
    let mut renewal_ms = 0.0_f64;
    for lost in std::iter::once(Vec::new()).chain(space.losses_by_severity(candidate)) {
        let survivors = members.iter().filter(|region| !lost.contains(region));
        renewal_ms = survivors.map(|&region| space.read_ms(candidate, region, &lost)).fold(renewal_ms, f64::max);
    }
    let lease_ms = (renewal_ms * LEASE_PER_RENEWAL / LEASE_STEP_MS).ceil() * LEASE_STEP_MS;
    if lease_ms > LEASE_MAX_MS {
        return None;
    }
    let wait_ms = to_ms(local_reads_wait(Duration::from_millis(lease_ms as u64)));

    let saving_ms = |region: usize| space.read_ms(candidate, region, &[]) - space.nearest_replica(&members, &[], region).0;
    let mean_saving_ms: f64 = space.clients.iter().map(|&(region, share)| share * saving_ms(region)).sum();
    let before_ms = space.mean_ms(candidate, &[]);
    let after_ms = before_ms - workload.reads * mean_saving_ms + (1.0 - workload.reads) * wait_ms;
    if !is_noticeable(Objective::Mean, after_ms, before_ms) {
        return None;
    }

    let place = match is_primary {
        true => format!("a new `[[namespace]]` for the data of `{}`", space.namespace),
        false => format!("`{}`", space.namespace),
    };
    Some(format!(
        "In {place}, `local_reads = \"{lease_ms} ms\"` would let each member answer strong reads itself. Every write would wait for that \
         lease and a quarter more"
    ))
}
