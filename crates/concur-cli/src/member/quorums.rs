//! `concur quorums`: shows and changes the quorums of a running namespace.

use super::scope::ChangeScope;
use super::{ChangeArgs, GroupView, NamespaceTarget};
use crate::connection::block_on;
use crate::exit::{CliResult, ExitStatus, Failure};
use clap::{Args, Subcommand, ValueEnum};
use concur_core::{Family, Phase, QuorumRule, Strategy};
use concur_peers::{Change, Configuration};
use serde_json::json;

/// Show or change which voters form a quorum
#[derive(Debug, Subcommand)]
pub(crate) enum QuorumsCommand {
    /// Show the quorums of a namespace
    Show(ShowArgs),
    /// Change the quorums of a running namespace
    Set(SetArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("rule").required(true).multiple(true))]
pub(crate) struct SetArgs {
    /// Count a majority of the voters, or a majority of the regions with a majority in each
    #[arg(long, env = "CONCUR_QUORUMS_BY", value_enum, group = "rule", conflicts_with_all = ["prepare", "accept", "fast"], value_name = "BASIS")]
    by: Option<QuorumBasis>,
    /// Quorum size for elections and recovery [default: the strategy's]
    #[arg(long, env = "CONCUR_QUORUMS_PREPARE", group = "rule", value_parser = clap::value_parser!(u64).range(1..=64), value_name = "COUNT")]
    prepare: Option<u64>,
    /// Quorum size for writes [default: the strategy's]
    #[arg(long, env = "CONCUR_QUORUMS_ACCEPT", group = "rule", value_parser = clap::value_parser!(u64).range(1..=64), value_name = "COUNT")]
    accept: Option<u64>,
    /// Quorum size for fast-path writes [default: the strategy's]
    #[arg(long, env = "CONCUR_QUORUMS_FAST", group = "rule", value_parser = clap::value_parser!(u64).range(1..=64), value_name = "COUNT")]
    fast: Option<u64>,
    /// Succeed without a change if the namespace has this setting already
    #[arg(long, env = "CONCUR_IF_DIFFERENT")]
    if_different: bool,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum QuorumBasis {
    Majority,
    Region,
}

impl QuorumsCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Show(ShowArgs { common }) => show(common),
            Self::Set(set) => set.run(),
        }
    }
}

impl SetArgs {
    fn run(self) -> CliResult {
        let Self { by, prepare, accept, fast, if_different, common } = self;
        let build_change = |view: &GroupView| {
            if let Some(basis) = by {
                return Ok(Change::Quorums { counts: None, by_region: basis == QuorumBasis::Region });
            }
            let defaults = (strategy_of(view)?.quorums)(view.configuration.voters());
            let size = |size: Option<u64>, phase| size.unwrap_or(defaults.size(phase) as u64);
            let counts = (size(prepare, Phase::Prepare), size(accept, Phase::Accept), size(fast, Phase::Fast));
            Ok(Change::Quorums { counts: Some(counts), by_region: false })
        };
        let summary = match by {
            Some(QuorumBasis::Majority) => "quorums are majorities",
            Some(QuorumBasis::Region) => "quorums are counted by region",
            None => "quorums have custom sizes",
        };
        let has_quorums = |view: &GroupView| {
            Ok(build_change(view)? == Change::Quorums { counts: view.configuration.counts, by_region: view.group.quorums_by_region })
        };
        if if_different && common.report_if_in_effect(summary, has_quorums)? {
            return Ok(());
        }
        common.apply_change(ChangeScope::DefaultOnly, build_change, summary.into(), None)
    }
}

fn show(ChangeArgs { namespace, connect_args, output }: ChangeArgs) -> CliResult {
    let namespace = if namespace.is_empty() { "default".into() } else { namespace };
    block_on(async {
        let (_, view) = NamespaceTarget::locate(&namespace, ChangeScope::DefaultOnly, &connect_args).await?.connect_to_voter().await?;
        let strategy = strategy_of(&view)?;
        let quorums = Configuration { quorums_by_region: view.group.quorums_by_region, ..view.configuration }.quorums(&strategy);
        let by = match quorums.rule {
            QuorumRule::Majority => "majority",
            QuorumRule::Counts { .. } => "size",
            QuorumRule::Weighted { .. } => "weight",
            QuorumRule::Regions { .. } => "region",
        };
        let (voters, failures) = (quorums.voters.len(), quorums.tolerated_failures());
        let [prepare, accept] = [Phase::Prepare, Phase::Accept].map(|phase| quorums.size(phase));
        let fast = (strategy.traits.family == Family::Optimistic).then(|| quorums.size(Phase::Fast));
        let value = json!({
            "namespace": namespace, "by": by, "voters": voters, "prepare": prepare, "accept": accept, "fast": fast, "failures_survived": failures,
        });
        let fast = fast.map_or_else(String::new, |size| format!(", fast {size}"));
        output.print(&value, |_| {
            format!("by {by}: prepare {prepare}, accept {accept}{fast} of {voters} voters; failures tolerated: {failures}\n")
        })
    })
}

fn strategy_of(view: &GroupView) -> CliResult<Strategy> {
    let name = &view.configuration.strategy;
    concur::find(name)
        .ok_or_else(|| Failure::new(ExitStatus::Failure, format!("this binary does not know the strategy `{name}`: upgrade it")))
}
