//! `concur quorums`: shows and changes the quorums of a running namespace.

use super::ChangeArgs;
use crate::connection::block_on;
use crate::terminal::directory_args::ConsentArgs;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{cell_text, records_table};
use clap::{Args, Subcommand, ValueEnum};
use concur_base::{Family, Phase, QuorumRule};
use concur_client::admin::{Admin, QuorumSetting, Reconfiguration};
use serde_json::{Value, json};

/// Show or change which voters form a quorum
#[derive(Debug, Subcommand)]
pub(crate) enum QuorumsCommand {
    /// List the quorums of all namespaces
    #[command(mut_arg("namespace", |flag| flag.help("Show only this namespace [default: all]")))]
    List(ShowArgs),
    /// Show the quorums of a namespace
    #[command(mut_arg("namespace", |flag| flag.help("Namespace [default: default]")))]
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
    consent: ConsentArgs,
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
            Self::Show(ShowArgs { common }) => block_on(show(common)),
            Self::List(ShowArgs { common }) => block_on(list(common)),
            Self::Set(set) => set.run(),
        }
    }
}

impl SetArgs {
    fn run(self) -> CliResult {
        let Self { by, prepare, accept, fast, if_different, consent, common } = self;
        let (setting, summary) = match by {
            Some(QuorumBasis::Majority) => (QuorumSetting::Majority, "quorums are majorities"),
            Some(QuorumBasis::Region) => (QuorumSetting::ByRegion, "quorums are counted by region"),
            None => (QuorumSetting::Sizes { prepare, accept, fast }, "quorums have custom sizes"),
        };
        block_on(async {
            if if_different && setting.matches(&common.configuration().await?) {
                return common.print_unchanged(summary);
            }
            common.apply(Reconfiguration::SetQuorums(setting), summary, None, &consent.allow).await
        })
    }
}

async fn list(common: ChangeArgs) -> CliResult {
    let (admin, mut rows, mut result) = (common.connect_args.admin()?, Vec::new(), Ok(()));
    let names = match common.namespace.as_str() {
        "" => admin.list().await?.namespaces.into_iter().map(|namespace| namespace.name).collect(),
        name => vec![name.to_owned()],
    };
    for name in &names {
        match quorums_json(&admin, name).await {
            Ok(row) => rows.push(row),
            Err(failure) if names.len() == 1 => return Err(failure),
            Err(failure) => {
                print_message(MessageKind::Error, &failure.with_context(name).into_message());
                result = Err(Failure::without_message(ExitStatus::Unhealthy));
            }
        }
    }
    let fields = ["namespace", "by", "voters", "prepare", "accept", "fast", "failures_survived"];
    common.output.print(&json!(rows), |_| records_table(&rows, &fields)).and(result)
}

async fn show(common: ChangeArgs) -> CliResult {
    let value = quorums_json(&common.connect_args.admin()?, common.namespace_or_default()).await?;
    let [by, voters, prepare, accept, failures] =
        ["by", "voters", "prepare", "accept", "failures_survived"].map(|field| cell_text(&value[field]));
    let fast = value["fast"].as_u64().map_or_else(String::new, |size| format!(", fast {size}"));
    let text = format!("by {by}: prepare {prepare}, accept {accept}{fast} of {voters} voters; failures tolerated: {failures}\n");
    common.output.print(&value, |_| text)
}

async fn quorums_json(admin: &Admin, namespace: &str) -> CliResult<Value> {
    let configuration = admin.configuration(namespace).await?;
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
    Ok(json!({
        "namespace": namespace, "by": by, "voters": voters, "prepare": prepare, "accept": accept, "fast": fast, "failures_survived": failures,
    }))
}
