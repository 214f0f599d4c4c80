//! The method `search`: the search of `concur lab`, with its report and all figures in one reply.

use super::figures::figures;
use super::reply::{ApiResult, check_count, print_progress, table};
use super::scenario::{ScenarioParams, SystemParams};
use concur::Quorums;
use concur_lab::{CandidateResult, Comparison, Crossover, Recommendation, ResultRow, objective_value};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Params {
    scenario: ScenarioParams,
    baseline: Option<SystemParams>,
    crossovers: bool,
    seeds: usize,
    seed: u64,
    threads: Option<usize>,
}

pub(super) fn search(params: Params) -> ApiResult {
    let file = params.scenario.read(params.baseline)?;
    let mut search = file.search()?.seeds(check_count("seeds", params.seeds, 10_000)? as u64).first_seed(params.seed);
    if let Some(threads) = params.threads {
        search = search.threads(check_count("threads", threads, 1024)?);
    }
    let comparison = search.crossovers(params.crossovers).on_progress(print_progress).run()?;
    let (result, pictures) = (comparison.result(), comparison.figures()?);
    let figures = figures(&comparison, &pictures)?;
    let report = comparison.report_with("Consensus strategy comparison", pictures);
    let best = &result.recommendations[0];
    Ok(json!({
        "table": result.table,
        "verdict": result.verdict,
        "headline": result.headline,
        "ranking": result.ranking,
        "reason": result.reason,
        "warnings": result.warnings,
        "keyspaces": result.keyspaces,
        "suggestions": result.suggestions,
        "picks": result.picks,
        "departures": result.departures,
        "answers": comparison.answers(),
        "best_system": system_params(best),
        "within_named_regions": result.within_named_regions.as_ref().map(system_params),
        "with_other_regions": result.with_other_regions.as_ref().map(system_params),
        "cost": result.cost,
        "best_score": best.objective_value,
        "baseline_score": result.baseline.as_ref().map(|baseline| baseline.value),
        "results": results_table(&comparison, &result.rows),
        "recommendations": recommendations_table(&result.recommendations),
        "crossovers": crossovers_table(&result.crossovers),
        "system_toml": result.system_toml,
        "cluster_toml": result.cluster_toml,
        "commands": result.commands.to_string(),
        "html": report.html(),
        "figures": figures,
    }))
}

fn system_params(system: &Recommendation) -> Value {
    let rule = match system.quorums {
        Some((prepare, accept, fast)) => Quorums::Counts { prepare, accept, fast },
        None if system.quorums_by_region => Quorums::ByRegion,
        None => Quorums::Majority,
    };
    json!({
        "strategy": system.strategy,
        "regions": system.regions,
        "leader": system.leader,
        "observers": Some(&system.observers).filter(|observers| !observers.is_empty()),
        "order": system.order,
        "quorums": quorums(rule),
        "volume": Some(system.volume).filter(|volume| *volume != "broadcast"),
        "execution": Some(system.execution).filter(|execution| *execution != "on-commit"),
    })
}

fn quorums(rule: Quorums) -> Value {
    match rule {
        Quorums::Majority => Value::Null,
        Quorums::ByRegion => json!({ "by": "region" }),
        Quorums::Counts { prepare, accept, fast } => json!({ "prepare": prepare, "accept": accept, "fast": fast }),
    }
}

fn results_table(comparison: &Comparison<'_>, rows: &[ResultRow]) -> Value {
    let columns = "rank param_strategy param_replicas param_regions param_leader param_quorums param_order score standard_error mean_ms \
                   median_ms p99_ms mean_after_failure_ms predicted_mean_ms cross_region_bytes seeds param_observers objective_value \
                   monthly_cost";
    let cells = |(row, result): (&ResultRow, &CandidateResult)| {
        json!([
            row.rank,
            row.param_strategy,
            row.param_replicas,
            row.param_regions,
            row.param_leader,
            quorums(row.quorum_rule()),
            row.param_order,
            row.score,
            row.error,
            row.mean_ms,
            row.p50_ms,
            row.p99_ms,
            row.after_ms,
            row.predicted_mean_ms,
            row.far_bytes,
            row.seeds,
            comparison.space().design(&result.ranked.candidate).observers,
            objective_value(comparison.space().scenario.candidates.objective, &result.now),
            result.monthly_cost()
        ])
    };
    table(columns, rows.iter().zip(&comparison.standings).map(cells))
}

fn recommendations_table(recommendations: &[Recommendation]) -> Value {
    let columns = "namespace strategy regions leader observers order write_median_ms write_p99_ms read_median_ms read_p99_ms monthly_cost";
    let cells =
        |Recommendation { namespace, strategy, regions, leader, observers, order, writes, reads, monthly_cost, .. }: &Recommendation| {
            let [writes, reads] = [writes, reads].map(|summary| summary.map(|summary| (summary.median_ms, summary.p99_ms)).unzip());
            json!([namespace, strategy, regions, leader, observers, order, writes.0, writes.1, reads.0, reads.1, monthly_cost])
        };
    table(columns, recommendations.iter().map(cells))
}

fn crossovers_table(crossovers: &[Crossover]) -> Value {
    let cells = |Crossover { axis, above, at, measure, winner, .. }: &Crossover| {
        json!([axis, if *above { "above" } else { "below" }, at, measure, winner])
    };
    table("parameter direction value metric better_strategy", crossovers.iter().map(cells))
}
