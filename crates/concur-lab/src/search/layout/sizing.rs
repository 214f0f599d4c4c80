//! Finds the number of node sets that carry a namespace's load as a keyspace, or the reason why shards cannot help.

use super::keyspaces::{stated_regions, stated_route};
use crate::model::cluster_kind::has_fixed_members;
use crate::model::downscale::{link_time_s, machine_time_s};
use crate::model::placements::{RankedCandidate, explain_infeasible, rank_candidates};
use crate::model::search_space::SearchSpace;
use crate::model::subjects::SUBJECT;
use crate::model::text::{error_finding, format_approximate, format_percent, round_approximately};
use crate::search::candidate_result::CandidateResult;
use crate::search::spread::{SATURATION_UTILISATION, utilisation};
use crate::search::successive_halving::{Runner, SearchError};
use concur::{Api, Finding, NamespaceKind, NodeList, Order, Quorums, ValidationError};

/// Below this utilisation of one machine, an overload has another cause.
const MACHINE_UTILISATION_MIN: f64 = 0.5;
/// A namespace below this utilisation fits on a node that a keyspace keeps busy.
const SMALL_PART_UTILISATION: f64 = 1.0 - SATURATION_UTILISATION;

/// The finding of a search in which no candidate sustains the workload.
pub(crate) fn overload_finding(error: &SearchError) -> Option<&Finding> {
    let SearchError::Overload(overload) = error else { return None };
    overload.findings.first()
}

/// The error for a load that shards cannot carry either.
pub(super) fn refusal(problem: &str, reason: &str, fix: &str) -> SearchError {
    ValidationError { findings: vec![error_finding("C083", "workload.rate", problem.into(), reason, fix.into())] }.into()
}

/// The error for a load that needs more nodes than a list has. It says which rates the lab has assumed.
pub(super) fn too_many_nodes(default_space: &SearchSpace<'_>, problem: &str, need: &str) -> SearchError {
    let mut reason = format!("{need}, and a node list has at most {}", NodeList::NODES_MAX);
    reason.extend(default_space.describe_rates().map(|rates| format!(". {}", rates.trim_end_matches('.'))));
    refusal(problem, &reason, "split the data over several clusters, or write smaller values; `concur bench` measures your own machines")
}

impl Runner<'_> {
    /// Simulates one namespace, or shards if it cannot carry the load. Another namespace passes the `default_space`.
    pub(crate) fn run_with_best_layout(
        &self,
        space: &mut SearchSpace<'_>,
        ranked: &[RankedCandidate],
        default_space: Option<&SearchSpace<'_>>,
    ) -> Result<(Vec<RankedCandidate>, Vec<CandidateResult>), SearchError> {
        let default_space = &default_space.unwrap_or(space).clone();
        // The parts of a divided rate would fill the same machines, so each part that keeps one busy gets its own.
        if default_space.rate_share.is_some()
            && !space.is_idle()
            && let Ok(sharded) = self.run_with_shards(space, default_space, "")
        {
            return Ok(sharded);
        }

        let results = self.run_with_best_volume(space, ranked);
        match results.as_ref().err().and_then(overload_finding) {
            Some(overload) => self.run_with_shards(space, default_space, &overload.what),
            None => Ok((ranked.to_vec(), results?)),
        }
    }

    /// Simulates the designs of a shard on the fewest node sets that carry the load, and records that number in `chosen_space`. Returns their
    /// ranking by the closed forms, and their results.
    fn run_with_shards(
        &self,
        chosen_space: &mut SearchSpace<'_>,
        default_space: &SearchSpace<'_>,
        problem: &str,
    ) -> Result<(Vec<RankedCandidate>, Vec<CandidateResult>), SearchError> {
        // Shards have the volume of the default namespace.
        let space = &mut SearchSpace { volume: default_space.volume, ..chosen_space.clone() };
        let refuse = |reason: &str, fix: &str| refusal(problem, reason, fix);
        let Some(rate) = space.workload.rate else {
            return Err(refuse(
                "the lab sizes a keyspace only for a stated rate",
                "give a `rate` in place of `clients`, or raise the `bandwidth`",
            ));
        };
        if let Some((reason, fix)) = obstacle(space) {
            return Err(refuse(&reason, &fix));
        }

        if let Some(mut regions) = stated_regions(space) {
            regions.retain(|region| space.regions.contains(region));
            if regions.is_empty() {
                return Err(refuse(
                    "its keyspace has only `regions` in which no replica may lie",
                    "add those regions under `[candidates]`",
                ));
            }
            space.set_regions(regions);
        }

        let reads = space.workload.reads;
        let mut ranked = rank_shard_designs(space)?;
        ranked.retain(|ranked| rate * link_time_s(space, &ranked.candidate, reads) <= SATURATION_UTILISATION);
        let Some(first) = ranked.first() else {
            let reason = "a link between regions is saturated, and the shards of a keyspace would share it";
            return Err(refuse(reason, "raise the `bandwidth`, or write less"));
        };

        // A leader may serve every request of its shards, so this is the load of one set's busiest node.
        let utilisation = rate * machine_time_s(space, first.candidate.replicas.len(), reads);
        let utilisation_min = if default_space.shards_small_parts { SMALL_PART_UTILISATION } else { MACHINE_UTILISATION_MIN };
        if utilisation < utilisation_min {
            let reason = "the machines are not the limit, so a keyspace on more of them would not help";
            return Err(refuse(reason, "raise the `bandwidth` or `limits.pending_commands_max`, or allow other `strategies`"));
        }

        // After the loss of a node, the others of its region take over its shards.
        let voter_count = first.candidate.replicas.len();
        let hot_share = space.hot_share();
        let fits = |sets: usize, hot_share: f64| {
            let busiest = |set_share: f64| utilisation * (hot_share + (1.0 - hot_share) * set_share);
            busiest(set_share(space, sets)) <= SATURATION_UTILISATION && busiest(1.0 / (sets - 1) as f64) <= 1.0
        };
        let set_counts = 2..=NodeList::NODES_MAX / voter_count;
        for node_sets in set_counts.clone().filter(|&sets| fits(sets, hot_share)) {
            let sharded_space = SearchSpace { node_sets, set_share: set_share(space, node_sets), ..space.clone() };
            match self.run_successive_halving(&sharded_space, &ranked) {
                Err(error) if overload_finding(&error).is_some() => {}
                results => {
                    *chosen_space = sharded_space;
                    return Ok((ranked, results?));
                }
            }
        }

        let sets_max = *set_counts.end();
        if !fits(sets_max, hot_share) && (fits(sets_max, 0.0) || utilisation * hot_share > SATURATION_UTILISATION) {
            let reason = format!("shards do not help a hot key, and up to {} of the operations meet on one", format_percent(hot_share));
            return Err(refuse(&reason, "spread those operations over many keys, and lower `conflicts` or `skew`"));
        }
        let needed_sets = (utilisation / SATURATION_UTILISATION).ceil().max(sets_max as f64 + 1.0);
        let needed_nodes = format_approximate(needed_sets * voter_count as f64);
        Err(too_many_nodes(default_space, problem, &format!("a keyspace would need about {needed_nodes} nodes")))
    }
}

/// The share of the shards on the fullest of these node sets. Those of a stated route may not divide evenly.
fn set_share(space: &SearchSpace<'_>, sets: usize) -> f64 {
    let stated_shards = stated_route(space).map_or(0, |route| route.shards as usize);
    let shards = stated_shards.max(sets);
    shards.div_ceil(sets) as f64 / shards as f64
}

/// A warning for a namespace that sustains its rate, but is busier than the lab would leave the nodes of a keyspace.
pub(crate) fn headroom_warning(space: &SearchSpace<'_>, result: &CandidateResult) -> Option<String> {
    let rate = space.workload.rate?;
    let candidate = &result.ranked.candidate;
    let link_utilisation = rate * link_time_s(space, candidate, space.workload.reads);
    let shards_would_help = !space.is_sharded() && link_utilisation <= SATURATION_UTILISATION && obstacle(space).is_none();
    (shards_would_help && utilisation(space, result) > SATURATION_UTILISATION).then(|| {
        format!(
            "This load keeps a node of {SUBJECT} over {} busy, so queues lengthen its latencies and it has little headroom. To get a \
             keyspace with shards, state a `rate` with room to grow, such as {:.0}.",
            format_percent(SATURATION_UTILISATION),
            round_approximately(2.0 * rate)
        )
    })
}

/// Why the scenario rules a keyspace out, and the remedy.
fn obstacle(space: &SearchSpace<'_>) -> Option<(String, String)> {
    let system = &space.scenario.system;
    let namespace = system.namespaces.iter().find(|namespace| namespace.name == space.namespace);

    let is_store = namespace.is_none_or(|namespace| namespace.kind == NamespaceKind::Store && namespace.machine.is_empty());
    if !is_store || space.workload.api == Some(Api::ZooKeeper) {
        let reason = "only a key-value store can have shards; ZooKeeper's tree and a custom state machine cannot";
        return Some((reason.into(), "divide the data among several namespaces, each with its own `workload`".into()));
    }
    if has_fixed_members(system) {
        let reason = "a keyspace could carry more, but a file with fixed members cannot have one";
        return Some((reason.into(), "set `node_list = true` under `[system]`, or remove the members".into()));
    }

    let settings = [
        ("order", space.order == Some(Order::PerKey)),
        ("quorums", space.stated_quorums.is_some_and(|quorums| quorums != Quorums::Majority)),
        ("local_reads", namespace.is_some_and(|namespace| namespace.local_reads.is_some())),
        ("volume", namespace.and_then(|namespace| namespace.volume).is_some_and(|volume| volume != space.volume.fanout())),
        ("execution", space.execution != system.execution),
    ];
    let (key, _) = settings.into_iter().find(|(_, is_stated)| *is_stated)?;
    let reason = format!("a keyspace could carry more, but the lab cannot give its shards the `{key}` of `{}`", space.namespace);
    Some((reason, format!("remove `{key}`, or give the load to a `[[namespace]]` without it")))
}

/// The candidates that a keyspace's route can describe, with the fewest voters: each further one would cost a node in every set.
fn rank_shard_designs(space: &SearchSpace<'_>) -> Result<Vec<RankedCandidate>, ValidationError> {
    let shard_space =
        SearchSpace { order: Some(Order::Total), stated_quorums: Some(Quorums::Majority), node_sets: 2, set_share: 0.5, ..space.clone() };
    let rank = |&count: &usize| rank_candidates(&SearchSpace { counts: vec![count], ..shard_space.clone() }).0;
    let mut ranked = space.counts.iter().map(rank).find(|ranked| !ranked.is_empty()).ok_or_else(|| explain_infeasible(&shard_space))?;

    // The planner spreads a shard's voters evenly over the regions of its rule.
    let is_even = |ranked: &RankedCandidate| {
        let counts = || ranked.candidate.replicas.chunk_by(PartialEq::eq).map(<[usize]>::len);
        counts().min() == counts().max()
    };
    if ranked.iter().any(is_even) {
        ranked.retain(is_even);
    }
    Ok(ranked)
}
