//! `concur check --latency --round-trips`: each operation's cost by strategy and role, against the round trip to the nearest majority.

use super::latency::{load_topologies, to_millis};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, Table};
use concur_base::Strategy;
use concur_simulator::round_trips::{OperationCost, measure};
use serde_json::{Value, json};
use std::path::Path;

/// Measures the strategies on the given topology, or on every published one.
pub(super) fn run(strategies: &[Strategy], file: Option<&Path>, regions: &[String], output: &OutputArgs) -> CliResult {
    let (mut values, mut texts) = (Vec::new(), Vec::new());
    for (name, topology) in load_topologies(file, regions)? {
        let costs: Result<Vec<_>, _> = strategies.iter().map(|&strategy| measure(strategy, &topology)).collect();
        let costs = costs.map_err(|error| Failure::new(ExitStatus::InvalidInput, format!("{name}: {error}")))?.concat();

        let mut table = Table::new(OperationCost::HEADINGS);
        costs.iter().for_each(|cost| table.add_row(cost.cells()));
        texts.push(format!("{name}: median latency, in round trips to the nearest majority (the floor)\n{}", table.render()));
        values.push(json!({ "topology": name, "costs": costs.iter().map(cost_json).collect::<Vec<_>>() }));
    }
    output.print(&Value::Array(values), |_| texts.join("\n"))
}

fn cost_json(cost: &OperationCost) -> Value {
    json!({
        "strategy": cost.strategy,
        "operation": cost.operation,
        "role": cost.role,
        "site": cost.site,
        "floor_ms": to_millis(cost.floor),
        "alone_ms": cost.alone.map(to_millis),
        "beside_writer_ms": cost.beside_writer.map(to_millis),
    })
}
