//! `concur member …` and `concur strategy switch`: online reconfiguration.
//!
//! A command prints each namespace's new epoch, and how long the proposing member paused before it.

mod quorums;

pub(crate) use quorums::QuorumsCommand;

use crate::connection::{ConnectArgs, block_on, parse_endpoint, parse_timeout, validate_address};
use crate::terminal::directory_args::ConsentArgs;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::flag_sources::FlagSources;
use crate::terminal::output::OutputArgs;
use clap::{Args, Subcommand};
use concur::apply::Consent;
use concur::membership::Configuration;
use concur_client::admin::{ChangeResult, Newcomer, Reconfiguration, ReconfigureOptions};
use serde_json::{Value, json};
use std::time::Duration;

/// List, add, remove and update members of a running cluster
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    List(crate::health::status::MembersArgs),
    /// Add a member; it becomes a voter once it has caught up
    Add(AddArgs),
    /// Remove a member
    Remove(RemoveArgs),
    /// Replace a member with a new one; without a new name, rebuild a member whose disk is lost or damaged, or that has diverged
    Replace(ReplaceArgs),
    /// Promote a learner (observer) to a voter
    Promote(MemberArgs),
    /// Set a member's voting weight
    Weigh(SetWeightArgs),
    /// Transfer leadership to a member
    MoveLeader(MoveLeaderArgs),
    /// Update a member's addresses
    #[command(alias = "update")]
    Move(UpdateAddressArgs),
}

/// List the strategies (consensus protocols), and switch between them
#[derive(Debug, Subcommand)]
pub(crate) enum StrategyCommand {
    List(crate::placement::strategies::StrategiesArgs),
    /// Switch a running cluster to another strategy
    Switch(Box<SwitchArgs>),
}

/// The flags shared by all reconfiguration commands.
#[derive(Debug, Args)]
struct ChangeArgs {
    /// Change only this namespace [default: all of the member's namespaces; `default` for weights, leaders, quorums and strategies]
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", default_value = "", hide_default_value = true, value_name = "NAME")]
    namespace: String,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The flags that control waiting for a new member's promotion.
#[derive(Debug, Args)]
struct WaitArgs {
    /// Wait until the new member is a voter
    #[arg(long, env = "CONCUR_WAIT", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    wait: bool,
    /// Maximum time to wait, in seconds or with a unit [default: no limit]
    #[arg(long, env = "CONCUR_WAIT_TIME", value_parser = parse_timeout, value_name = "DURATION")]
    wait_time: Option<Duration>,
}

/// The client address and the region of a new member.
#[derive(Debug, Args)]
struct PlacementArgs {
    /// Client URL of the new member
    #[arg(long, env = "CONCUR_CLIENT_URL", value_parser = parse_endpoint, value_name = "URL")]
    client_url: Option<String>,
    /// Region of the new member
    #[arg(long, env = "CONCUR_REGION", default_value = "", hide_default_value = true, value_name = "REGION")]
    region: String,
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Name of the new member
    name: String,
    /// Peer URL of the new member
    #[arg(value_parser = validate_address)]
    peer_url: String,
    #[command(flatten)]
    placement: PlacementArgs,
    /// Add the member as a non-voting learner (observer)
    #[arg(long, env = "CONCUR_OBSERVER")]
    observer: bool,
    #[command(flatten)]
    wait_args: WaitArgs,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    /// Member name
    name: String,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
// Released scripts expect no wait, even if they set CONCUR_WAIT.
#[command(mut_arg("wait", |arg| arg.default_value("false").env("CONCUR_MEMBER_REMOVE_WAIT")))]
#[command(mut_arg("wait", |arg| arg.help("Wait until the member has erased its copies, if the cluster has a directory")))]
#[command(mut_arg("wait_time", |arg| arg.default_value("10min").help("Maximum time to wait, in seconds or with a unit")))]
pub(crate) struct RemoveArgs {
    /// Member name
    name: String,
    #[command(flatten)]
    wait_args: WaitArgs,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    sources: FlagSources,
    /// Member to replace or rebuild
    name: String,
    /// Name of the new member
    #[arg(requires = "peer_url")]
    new_name: Option<String>,
    /// Peer URL of the new member
    #[arg(value_parser = validate_address)]
    peer_url: Option<String>,
    #[command(flatten)]
    placement: PlacementArgs,
    #[command(flatten)]
    wait_args: WaitArgs,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SetWeightArgs {
    /// Member name
    name: String,
    /// Voting weight; members start with weight 1
    weight: u64,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct MoveLeaderArgs {
    /// Name of the new leader
    name: String,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateAddressArgs {
    /// Member name
    name: String,
    /// New peer URL
    #[arg(value_parser = validate_address)]
    peer_url: String,
    /// New client URL [default: unchanged]
    #[arg(long, env = "CONCUR_CLIENT_URL", value_parser = parse_endpoint, value_name = "URL")]
    client_url: Option<String>,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SwitchArgs {
    /// Strategy to switch to (see `concur strategy list`)
    name: String,
    /// Succeed without a change if the namespace has this setting already
    #[arg(long, env = "CONCUR_IF_DIFFERENT")]
    if_different: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    common: ChangeArgs,
}

impl MemberCommand {
    pub(crate) fn run(self) -> CliResult {
        let (summary, change, allow, common) = match self {
            Self::List(list) => return list.run(),
            Self::Add(add) => return add.run(),
            Self::Replace(replace) => return replace.run(),
            Self::Remove(RemoveArgs { name, wait_args, consent, common }) => {
                return block_on(common.apply(
                    Reconfiguration::Remove(name.clone()),
                    &format!("{name} is removed"),
                    Some(&wait_args),
                    &consent.allow,
                ));
            }
            Self::Promote(MemberArgs { name, consent, common }) => {
                (format!("{name} is now a voter"), Reconfiguration::Promote(name), consent.allow, common)
            }
            Self::Weigh(SetWeightArgs { name, weight, consent, common }) => {
                (format!("{name} now has voting weight {weight}"), Reconfiguration::SetWeight(name, weight), consent.allow, common)
            }
            Self::MoveLeader(MoveLeaderArgs { name, common }) => {
                (format!("{name} is now the leader"), Reconfiguration::MoveLeader(name), Vec::new(), common)
            }
            Self::Move(UpdateAddressArgs { name, peer_url: peer, client_url: client, common }) => (
                format!("{name} now has the peer address {peer}"),
                Reconfiguration::SetAddresses { name, peer, client },
                Vec::new(),
                common,
            ),
        };
        block_on(common.apply(change, &summary, None, &allow))
    }
}

impl StrategyCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::List(list) => list.run(),
            Self::Switch(switch) => {
                let SwitchArgs { name, if_different, consent, common } = *switch;
                // The cluster may support strategies that this binary does not know.
                let name = crate::placement::strategies::find(&name).map_or(name, |strategy| strategy.traits.name.to_owned());
                let summary = format!("the strategy is {name}");
                block_on(async {
                    if if_different && common.configuration().await?.strategy == name {
                        return common.print_unchanged(&summary);
                    }
                    common.apply(Reconfiguration::SwitchStrategy(name), &summary, None, &consent.allow).await
                })
            }
        }
    }
}

impl AddArgs {
    fn run(self) -> CliResult {
        let Self { name, peer_url, placement, observer, wait_args, consent, common } = self;
        let summary = match (observer, wait_args.wait) {
            (true, _) => format!("{name} is a learner (observer)"),
            (false, true) => format!("{name} is now a voter"),
            (false, false) => format!("{name} is a learner, and becomes a voter once it has caught up"),
        };
        let add = if observer { Reconfiguration::AddLearner } else { Reconfiguration::AddVoter };
        block_on(common.apply(add(placement.into_new_member(&name, peer_url)), &summary, Some(&wait_args), &consent.allow))
    }
}

impl ReplaceArgs {
    fn run(self) -> CliResult {
        let Self { sources, name, new_name, peer_url, placement, wait_args, consent, common } = self;
        if new_name.is_none() && ["client_url", "region"].iter().any(|field| sources.is_from_command_line(field)) {
            let reason = "a rebuilt member keeps its addresses and its region: omit --client-url and --region, or name a new member";
            return Err(Failure::new(ExitStatus::UsageError, reason));
        }
        let summary = match (&new_name, wait_args.wait) {
            (Some(new_name), true) => format!("{new_name} has replaced {name}"),
            (Some(new_name), false) => format!("{new_name} is a member, and replaces {name} once it has caught up"),
            (None, true) => format!("{name} is rebuilt and is a voter again"),
            (None, false) => format!("{name} becomes a voter again once it is rebuilt"),
        };
        let change = match new_name.zip(peer_url) {
            Some((new_name, peer_url)) => Reconfiguration::Replace(name, placement.into_new_member(&new_name, peer_url)),
            None => Reconfiguration::Rebuild(name),
        };
        block_on(common.apply(change, &summary, Some(&wait_args), &consent.allow))
    }
}

impl PlacementArgs {
    fn into_new_member(self, name: &str, peer: String) -> Newcomer {
        Newcomer { name: name.into(), peer, client: self.client_url.unwrap_or_default(), region: self.region }
    }
}

impl ChangeArgs {
    fn namespace_or_default(&self) -> &str {
        if self.namespace.is_empty() { "default" } else { &self.namespace }
    }

    async fn configuration(&self) -> CliResult<Configuration> {
        Ok(self.connect_args.admin()?.configuration(self.namespace_or_default()).await?)
    }

    fn print_unchanged(&self, summary: &str) -> CliResult {
        self.output.print(&json!({ "namespace": self.namespace_or_default(), "done": summary }), |_| format!("{summary}   unchanged\n"))
    }

    async fn apply(&self, change: Reconfiguration, summary: &str, wait_args: Option<&WaitArgs>, allow: &[Consent]) -> CliResult {
        let (no_wait, wait_time) = wait_args.map_or((false, None), |args| (!args.wait, args.wait_time));
        let options = ReconfigureOptions { namespace: self.namespace.clone(), no_wait, wait_time, allow: allow.to_vec() };
        let mut printed = Ok(());
        self.connect_args.admin()?.reconfigure_with(&change, &options, |results| printed = self.print(results, summary)).await?;
        printed
    }

    fn print(&self, results: &[ChangeResult], summary: &str) -> CliResult {
        let directory_summary = "the directory has the change, and no namespace was changed directly";
        let mut value = results.last().map_or(json!({ "done": directory_summary }), |last| result_json(last, summary));
        value["namespaces"] = results.iter().map(|result| result_json(result, summary)).collect();
        self.output.print(&value, |is_wide| match results.len() {
            0 => format!("{directory_summary}\n"),
            count => results.iter().map(|result| result_text(result, summary, count > 1, is_wide)).collect(),
        })
    }
}

fn result_json(result: &ChangeResult, summary: &str) -> Value {
    json!({
        "namespace": result.namespace,
        "done": summary,
        "epoch": result.configuration.epoch.0,
        "pause_ms": result.pause.map(|pause| pause.as_secs_f64() * 1e3),
        "asked": result.endpoint,
        "strategy": result.configuration.strategy,
        "members": result.configuration.members.iter().map(member_json).collect::<Vec<_>>(),
    })
}

fn result_text(result: &ChangeResult, summary: &str, has_other_namespaces: bool, is_wide: bool) -> String {
    let ChangeResult { namespace, configuration, pause, .. } = result;
    let pause = pause.map_or("pause not measured".into(), |pause| format!("{:.1} ms pause", pause.as_secs_f64() * 1e3));
    let namespace = if has_other_namespaces || namespace != "default" { format!("   namespace {namespace}") } else { String::new() };
    let mut text = format!("{summary}   epoch {}   {pause}{namespace}\n", configuration.epoch.0);
    if is_wide {
        let members: Vec<String> = configuration.members.iter().map(|member| format!("{} ({})", member.name, member.role.name())).collect();
        text += &format!("{}: {}\n", configuration.strategy, members.join(", "));
    }
    text
}

fn member_json(member: &concur::membership::Member) -> Value {
    json!({
        "name": member.name,
        "role": member.role.name(),
        "weight": member.weight,
        "peer": member.peer,
        "client": member.client,
        "region": member.region,
    })
}
