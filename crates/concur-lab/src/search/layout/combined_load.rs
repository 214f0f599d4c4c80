//! Adds up the loads of namespaces that share machines. The simulator runs each namespace alone, so it cannot notice their sum.

use super::sizing::refusal;
use crate::model::downscale::machine_time_s;
use crate::model::search_space::{DEFAULT_NAMESPACE, SearchSpace};
use crate::model::text::format_percent;
use crate::search::candidate_result::CandidateResult;
use crate::search::namespaces::has_own_load;
use crate::search::spread::{SATURATION_UTILISATION, utilisation};
use crate::search::successive_halving::SearchError;

/// A namespace, and the system that is recommended for it.
type Choice<'a, 's> = (&'a SearchSpace<'s>, &'a CandidateResult);

/// A warning if the namespaces together leave a machine or a link little headroom.
pub(crate) fn combined_load_warning(choices: &[Choice<'_, '_>]) -> Option<String> {
    let total = highest_total(choices, utilisation);
    (total > SATURATION_UTILISATION).then(|| {
        format!(
            "Together the namespaces need up to {} of a simulated machine or link. The latencies are those of each one alone.",
            format_percent(total)
        )
    })
}

/// Fails if the parts of a divided rate overload a machine together. Links do not count, because different leaders use different ones.
pub(crate) fn check_combined_load(choices: &[Choice<'_, '_>]) -> Result<(), SearchError> {
    let total = highest_total(choices, machine_utilisation);
    if total <= 1.0 {
        return Ok(());
    }
    Err(refusal(
        &format!("together the namespaces need {} of a simulated machine", format_percent(total)),
        "the lab adds nodes only for keyspaces, and each of these namespaces is too small for its own, or cannot have shards",
        "split them over several clusters, or remove the `clients` of those without a residency rule, so that they share one keyspace",
    ))
}

fn machine_utilisation(space: &SearchSpace<'_>, result: &CandidateResult) -> f64 {
    let member_count = space.member_regions(&result.ranked.candidate).len();
    let busiest_rate = space.workload.rate.unwrap_or_default() * space.busiest_share();
    (busiest_rate * machine_time_s(space, member_count, space.workload.reads)).min(utilisation(space, result))
}

/// The highest sum of `load` in a region that several namespaces share.
fn highest_total(choices: &[Choice<'_, '_>], load: fn(&SearchSpace<'_>, &CandidateResult) -> f64) -> f64 {
    let is_loaded = |space: &SearchSpace<'_>| !space.is_idle() && (space.namespace == DEFAULT_NAMESPACE || has_own_load(space));
    let regions_of = |(space, result): &Choice<'_, '_>| space.member_regions(&result.ranked.candidate);
    let total_in = |region: usize| {
        let here = choices.iter().filter(|choice| is_loaded(choice.0) && regions_of(choice).contains(&region));
        let (sharded, plain): (Vec<&Choice<'_, '_>>, Vec<_>) = here.partition(|(space, _)| space.is_sharded());

        // Each keyspace brings its own nodes, so only the busiest one counts.
        let mut loads = Vec::from_iter(plain.into_iter().map(|(space, result)| load(space, result)));
        loads.extend(sharded.into_iter().map(|(space, result)| load(space, result)).reduce(f64::max));
        if loads.len() > 1 { loads.iter().sum() } else { 0.0 }
    };
    choices.iter().flat_map(regions_of).map(total_in).fold(0.0, f64::max)
}
