//! `concur region`: the regions in which nodes may be.

use super::{ListArgs, RequestArgs, or_dash};
use crate::connection::block_on;
use crate::exit::CliResult;
use crate::output::Table;
use clap::{Args, Subcommand};
use concur_client::directory::{ClusterView, DirectoryRequest, RegionView};
use serde_json::{Value, json};

/// Add and list the regions of a running cluster
#[derive(Debug, Subcommand)]
pub(crate) enum RegionCommand {
    /// Add a region, or set its jurisdictions
    Add(AddArgs),
    /// List the regions with their jurisdictions and nodes
    List(ListArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Name of the region
    name: String,
    /// Jurisdictions that the region is in [default: those of the cloud region of that name]
    #[arg(long, env = "CONCUR_JURISDICTION", value_delimiter = ',', value_name = "NAME,…")]
    jurisdiction: Vec<String>,
    #[command(flatten)]
    request: RequestArgs,
}

impl RegionCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Add(args) => block_on(args.run()),
            Self::List(args) => block_on(list(args)),
        }
    }
}

impl AddArgs {
    async fn run(self) -> CliResult {
        let Self { name, jurisdiction: mut jurisdictions, request } = self;
        let session = request.open().await?;
        // The catalog must not override jurisdictions that an operator has set.
        let is_declared = |region: &RegionView| region.name == name && !region.jurisdictions.is_empty();
        if jurisdictions.is_empty() && !session.list().await?.regions.iter().any(is_declared) {
            jurisdictions = concur::regions::find(&name).map(|region| region.jurisdictions()).unwrap_or_default();
        }
        let view = session.send(request.prepare(DirectoryRequest::add_region(&name, jurisdictions))).await?;
        let region = view.regions.iter().find(|region| region.name == name);
        let jurisdictions = or_dash(&region.map(|region| region.jurisdictions.join(",")).unwrap_or_default());
        let value = region.map_or(Value::Null, |region| region_json(&view, region));
        request.print(&view, value, &format!("region {name}   jurisdictions {jurisdictions}"))
    }
}

async fn list(args: ListArgs) -> CliResult {
    let view = args.fetch().await?;
    args.output.print(&view.regions.iter().map(|region| region_json(&view, region)).collect(), |_| {
        let mut table = Table::new(&["NAME", "JURISDICTIONS", "NODES"]);
        for region in &view.regions {
            table.add_row([region.name.clone(), or_dash(&region.jurisdictions.join(",")), or_dash(&nodes_in(&view, region).join(","))]);
        }
        table.render()
    })
}

fn region_json(view: &ClusterView, region: &RegionView) -> Value {
    json!({ "name": region.name, "jurisdictions": region.jurisdictions, "nodes": nodes_in(view, region) })
}

fn nodes_in<'a>(view: &'a ClusterView, region: &RegionView) -> Vec<&'a str> {
    view.nodes.iter().filter(|node| node.region == region.name).map(|node| node.name.as_str()).collect()
}
