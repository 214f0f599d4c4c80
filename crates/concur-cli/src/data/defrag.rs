//! `concur defrag` returns unused space to the nodes' file systems.

use crate::connection::{ConnectArgs, block_on, parse_timeout};
use crate::terminal::exit::{CliResult, Failure};
use crate::terminal::output::{OutputArgs, Table, format_size};
use clap::Args;
use serde_json::json;
use std::time::Duration;

/// Return unused disk space to the file system, one node at a time
///
/// It deletes no data. To free the space of old versions too, run `concur compact` first.
#[derive(Debug, Args)]
pub(crate) struct DefragArgs {
    /// Nodes to defragment [default: all]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Maximum time to wait for each node, in seconds or with a unit
    #[arg(long, env = "CONCUR_WAIT_TIME", value_parser = parse_timeout, default_value = "10min", value_name = "DURATION")]
    wait_time: Duration,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl DefragArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let results = self.connect_args.admin()?.defragment(&self.nodes, self.wait_time).await?;

            let mut table = Table::new(&["NODE", "BEFORE", "AFTER"]);
            let mut records = Vec::new();
            let mut failures = Vec::new();
            for (node, result) in results {
                match result {
                    Ok(sizes) => {
                        records.push(json!({ "node": node, "previous_bytes": sizes.previous_bytes, "bytes": sizes.bytes }));
                        table.add_row([node, format_size(sizes.previous_bytes as f64), format_size(sizes.bytes as f64)]);
                    }
                    Err(error) => failures.push((node, error)),
                }
            }
            self.output.print(&records.into(), |_| table.render())?;

            let Some((_, first_error)) = failures.first() else { return Ok(()) };
            let lines = Vec::from_iter(failures.iter().map(|(node, error)| format!("cannot defragment {node}: {error}")));
            Err(Failure::from(first_error.clone()).with_message(lines.join("\n")))
        })
    }
}
