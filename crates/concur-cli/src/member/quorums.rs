//! `concur quorums`: shows and changes the quorums of a running namespace.

use super::ChangeArgs;
use crate::connection::block_on;
use crate::exit::{CliResult, ExitStatus, Failure};
use clap::{Args, Subcommand, ValueEnum};
use concur_client::admin::{QuorumSetting, Reconfiguration};
use concur_core::{Family, Phase, QuorumRule};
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
        let (setting, summary) = match by {
            Some(QuorumBasis::Majority) => (QuorumSetting::Majority, "quorums are majorities"),
            Some(QuorumBasis::Region) => (QuorumSetting::ByRegion, "quorums are counted by region"),
            None => (QuorumSetting::Sizes { prepare, accept, fast }, "quorums have custom sizes"),
        };
        block_on(async {
            if if_different && setting.matches(&common.configuration().await?) {
                return common.print_unchanged(summary);
            }
            common.apply(Reconfiguration::SetQuorums(setting), summary, None).await
        })
    }
}

fn show(common: ChangeArgs) -> CliResult {
    block_on(async {
        let (namespace, configuration) = (common.namespace_or_default(), common.configuration().await?);
        let unknown = format!("this binary does not know the strategy `{}`: upgrade it", configuration.strategy);
        let strategy = concur::find(&configuration.strategy).ok_or(Failure::new(ExitStatus::Failure, unknown))?;
        let quorums = configuration.quorums(&strategy);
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
        common.output.print(&value, |_| {
            format!("by {by}: prepare {prepare}, accept {accept}{fast} of {voters} voters; failures tolerated: {failures}\n")
        })
    })
}
