//! `concur member …` and `concur strategy switch`: online reconfiguration.
//!
//! The command sends the change to a member, which proposes a reconfiguration entry. The entry ends one epoch and begins the next. The
//! command prints the new epoch, and how long that member paused between the two. A new member starts as a learner. The voters promote it
//! in a second epoch once it has caught up, and the command waits for that.
//!
//! Each namespace has its own members. Without `--namespace`, a membership command applies to several namespaces (`scope.rs`), and
//! to the node in the cluster's directory (`directory.rs`).

mod directory;
mod quorum_warnings;
mod quorums;
mod scope;

pub(crate) use quorums::QuorumsCommand;

use crate::connection::{ConnectArgs, Connection, RequestKind, block_on, client, parse_endpoint, parse_timeout};
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::OutputArgs;
use clap::{Args, Subcommand};
use concur_core::Wire;
use concur_peers::{Change, ChangeError, Configuration, Newcomer, Outcome as ChangeOutcome, Role};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{ChangeRequest, GroupStatus, StatusRequest};
use directory::NodeChange;
use scope::{ChangeScope, NamespaceAction};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The interval between status requests while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The server's deadline, in tenths of the client's timeout, so that the server responds before the client gives up.
const SERVER_TIMEOUT_TENTHS: u32 = 9;

/// Add, remove and update members of a running cluster
#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Add a member; it becomes a voter once it has caught up
    Add(AddArgs),
    /// Remove a member
    Remove(RemoveArgs),
    /// Replace a member with a new one; without a new name, rebuild a member whose disk is lost or damaged
    Replace(ReplaceArgs),
    /// Promote a learner (observer) to a voter
    Promote(PromoteArgs),
    /// Set a member's voting weight
    Weigh(SetWeightArgs),
    /// Transfer leadership to a member
    MoveLeader(MoveLeaderArgs),
    /// Update a member's addresses
    Move(UpdateAddressArgs),
}

/// Change the strategy (consensus protocol) of a cluster
#[derive(Debug, Subcommand)]
pub(crate) enum StrategyCommand {
    /// Switch a running cluster to another strategy
    Switch(SwitchArgs),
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
    #[arg(value_parser = parse_endpoint)]
    peer_url: String,
    #[command(flatten)]
    placement: PlacementArgs,
    /// Add the member as a non-voting learner (observer)
    #[arg(long, env = "CONCUR_OBSERVER")]
    observer: bool,
    #[command(flatten)]
    wait_args: WaitArgs,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Member name
    name: String,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReplaceArgs {
    /// Member to replace or rebuild
    name: String,
    /// Name of the new member
    #[arg(requires = "peer_url")]
    new_name: Option<String>,
    /// Peer URL of the new member
    #[arg(value_parser = parse_endpoint)]
    peer_url: Option<String>,
    #[command(flatten)]
    placement: PlacementArgs,
    #[command(flatten)]
    wait_args: WaitArgs,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// Member name
    name: String,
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
    #[arg(value_parser = parse_endpoint)]
    peer_url: String,
    /// New client URL [default: unchanged]
    #[arg(long, env = "CONCUR_CLIENT_URL", value_parser = parse_endpoint, value_name = "URL")]
    client_url: Option<String>,
    #[command(flatten)]
    common: ChangeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SwitchArgs {
    /// Strategy to switch to (see `concur strategies`)
    name: String,
    /// Succeed without a change if the namespace has this setting already
    #[arg(long, env = "CONCUR_IF_DIFFERENT")]
    if_different: bool,
    #[command(flatten)]
    common: ChangeArgs,
}

impl MemberCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Add(add) => add.run(),
            Self::Remove(RemoveArgs { name, common }) => common.apply_change(
                ChangeScope::Removal(&name),
                |view| Ok(Change::Remove { id: view.find_member(&name)?.id }),
                format!("{name} is removed"),
                None,
            ),
            Self::Replace(replace) => replace.run(),
            Self::Promote(PromoteArgs { name, common }) => {
                let build_change = |view: &GroupView| Ok(Change::Promote { id: view.find_member(&name)?.id, incarnation: 0 });
                common.apply_change(ChangeScope::Learner(&name), build_change, format!("{name} is now a voter"), None)
            }
            Self::Weigh(SetWeightArgs { name, weight, common }) => {
                let build_change = |view: &GroupView| Ok(Change::Weigh { id: view.find_member(&name)?.id, weight });
                common.apply_change(ChangeScope::DefaultOnly, build_change, format!("{name} now has voting weight {weight}"), None)
            }
            Self::MoveLeader(MoveLeaderArgs { name, common }) => common.apply_change(
                ChangeScope::DefaultOnly,
                |view| Ok(Change::Lead { id: view.find_member(&name)?.id }),
                format!("{name} is now the leader"),
                None,
            ),
            Self::Move(UpdateAddressArgs { name, peer_url, client_url, common }) => {
                let summary = format!("{name} now has the peer address {peer_url}");
                let build_change = |view: &GroupView| {
                    let member = view.find_member(&name)?;
                    let client = client_url.clone().unwrap_or_else(|| member.client.clone());
                    Ok(Change::Move { id: member.id, peer: peer_url.clone(), client })
                };
                common.apply_change(ChangeScope::Member(&name), build_change, summary, None)
            }
        }
    }
}

impl StrategyCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Switch(SwitchArgs { name, if_different, common }) => {
                // The cluster may support strategies that this binary does not know.
                let name = crate::strategies::find(&name).map_or(name, |strategy| strategy.traits.name.to_owned());
                let summary = format!("the strategy is {name}");
                if if_different && common.report_if_in_effect(&summary, |view| Ok(view.configuration.strategy == name))? {
                    return Ok(());
                }
                common.apply_change(ChangeScope::DefaultOnly, |_| Ok(Change::Switch { strategy: name.clone() }), summary, None)
            }
        }
    }
}

impl AddArgs {
    fn run(self) -> CliResult {
        let Self { name, peer_url, placement, observer, wait_args, common } = self;
        let new_member = placement.into_new_member(&name, peer_url);
        let pending_voter =
            (wait_args.wait && !observer).then(|| PendingVoter { name: name.clone(), replaced_member: None, timeout: wait_args.wait_time });
        let build_change = |view: &GroupView| Ok(Change::Add { newcomer: view.with_known_region(new_member.clone()), votes: !observer });
        let summary = match (observer, pending_voter.is_some()) {
            (true, _) => format!("{name} is a learner (observer)"),
            (false, true) => format!("{name} is now a voter"),
            (false, false) => format!("{name} is a learner, and becomes a voter once it has caught up"),
        };
        common.apply_change(ChangeScope::Addition { new_member: &new_member, is_voter: !observer }, build_change, summary, pending_voter)
    }
}

impl ReplaceArgs {
    fn run(self) -> CliResult {
        let Self { name, new_name, peer_url, placement, wait_args, common } = self;
        let new_member = new_name.zip(peer_url).map(|(new_name, peer_url)| placement.into_new_member(&new_name, peer_url));
        let voter_name = new_member.as_ref().map_or(&name, |new_member| &new_member.name).clone();
        let replaced_name = new_member.is_some().then(|| name.clone());
        let summary = match (&replaced_name, wait_args.wait) {
            (Some(_), true) => format!("{voter_name} has replaced {name}"),
            (Some(_), false) => format!("{voter_name} is a member, and replaces {name} once it has caught up"),
            (None, true) => format!("{name} is rebuilt and is a voter again"),
            (None, false) => format!("{name} becomes a voter again once it is rebuilt"),
        };
        let pending_voter =
            wait_args.wait.then_some(PendingVoter { name: voter_name, replaced_member: replaced_name, timeout: wait_args.wait_time });
        let build_change = |view: &GroupView| {
            let id = view.find_member(&name)?.id;
            Ok(match new_member.clone() {
                Some(new_member) => Change::Replace { id, newcomer: view.with_known_region(new_member) },
                None => Change::Rebuild { id },
            })
        };
        let scope = new_member.as_ref().map_or(ChangeScope::Rebuild(&name), |new_member| ChangeScope::Replacement(&name, new_member));
        common.apply_change(scope, build_change, summary, pending_voter)
    }
}

impl PlacementArgs {
    fn into_new_member(self, name: &str, peer: String) -> Newcomer {
        Newcomer { name: name.into(), peer, client: self.client_url.unwrap_or_default(), region: self.region }
    }
}

/// A new member that will vote once it has caught up.
struct PendingVoter {
    name: String,
    /// The member that it replaces, which must be removed before the wait ends.
    replaced_member: Option<String>,
    timeout: Option<Duration>,
}

/// A group's status and configuration, as reported by one member.
struct GroupView {
    group: GroupStatus,
    configuration: Configuration,
}

impl GroupView {
    fn new(group: GroupStatus) -> CliResult<Self> {
        let configuration = Configuration::from_bytes(&group.configuration);
        let configuration =
            configuration.map_err(|_| Failure::new(ExitStatus::Failure, "the member does not report its membership: upgrade it"))?;
        Ok(Self { group, configuration })
    }

    fn find_member(&self, name: &str) -> CliResult<&concur_peers::Member> {
        let by_id = || {
            let status = self.group.members.iter().find(|member| format!("{:x}", member.node) == name)?;
            self.configuration.member_by_name(&status.name)
        };
        let by_address = || self.configuration.members.iter().find(|member| member.peer == name);
        self.configuration
            .member_by_name(name)
            .or_else(by_id)
            .or_else(by_address)
            .ok_or_else(|| change_failure(&ChangeError::NoMember { who: name.into() }))
    }

    /// If regions define the quorums, spells a new member's region as the other members do. A cloud region has several names.
    fn with_known_region(&self, mut newcomer: Newcomer) -> Newcomer {
        let is_same = |region: &&String| concur::regions::canonical_name(region) == concur::regions::canonical_name(&newcomer.region);
        let known_region = self.configuration.members.iter().map(|member| &member.region).find(is_same);
        if let Some(region) = known_region.filter(|_| self.group.quorums_by_region) {
            newcomer.region.clone_from(region);
        }
        newcomer
    }

    /// Returns how long this member paused before `epoch`, if it has reached that epoch.
    fn pause_before_epoch(&self, epoch: u64) -> Option<Duration> {
        let has_reached = self.group.epoch >= epoch && self.group.role != "sealed";
        has_reached.then(|| Duration::from_micros(self.group.passage_us))
    }

    /// Whether another change has removed the member or made it a learner.
    fn is_promotion_cancelled(&self, name: &str) -> bool {
        self.configuration.member_by_name(name).is_none_or(|member| member.role == Role::Observer)
    }

    fn is_promoted(&self, pending_voter: &PendingVoter) -> bool {
        let is_voting = self.configuration.member_by_name(&pending_voter.name).is_some_and(|member| member.role == Role::Voter);
        is_voting
            && pending_voter.replaced_member.as_ref().is_none_or(|replaced_name| self.configuration.member_by_name(replaced_name).is_none())
    }
}

/// A namespace, and the members to contact for it.
struct NamespaceTarget {
    namespace: String,
    connect_args: ConnectArgs,
}

/// The result of a change in one namespace.
struct ChangeResult {
    target: NamespaceTarget,
    connection: Connection,
    configuration: Configuration,
    pause: Option<Duration>,
}

impl ChangeArgs {
    /// Whether the namespace has a setting already. If so, prints `summary`.
    fn report_if_in_effect(&self, summary: &str, has_setting: impl Fn(&GroupView) -> CliResult<bool>) -> CliResult<bool> {
        let (namespace, mut is_in_effect) = (if self.namespace.is_empty() { "default" } else { &self.namespace }, false);
        block_on(async {
            let target = NamespaceTarget::locate(namespace, ChangeScope::DefaultOnly, &self.connect_args).await?;
            is_in_effect = has_setting(&target.connect_to_voter().await?.1)?;
            Ok(())
        })?;
        if is_in_effect {
            self.output.print(&json!({ "namespace": namespace, "done": summary }), |_| format!("{summary}   unchanged\n"))?;
        }
        Ok(is_in_effect)
    }

    /// Proposes a change in every namespace that it covers, and prints the results.
    fn apply_change(
        self,
        scope: ChangeScope<'_>,
        build_change: impl Fn(&GroupView) -> CliResult<Change>,
        summary: String,
        pending_voter: Option<PendingVoter>,
    ) -> CliResult {
        block_on(async move {
            let node_change = if self.namespace.is_empty() { NodeChange::begin(scope, &self.connect_args).await? } else { None };
            let steps = match (self.namespace.as_str(), &node_change) {
                (_, Some(node_change)) => node_change.plan_actions(&build_change).await?,
                ("", None) => scope.plan_actions(&self.connect_args, &build_change).await?,
                (namespace, None) => {
                    let target = NamespaceTarget::locate(namespace, scope, &self.connect_args).await?;
                    // A script may run the command without `--namespace` and then once per namespace, so the change may be applied already.
                    let is_applied = namespace != "default" && scope.is_applied(&target.connect_to_voter().await?.1);
                    vec![(target, if is_applied { NamespaceAction::AwaitCompletion } else { NamespaceAction::Propose })]
                }
            };
            // Propose all changes before waiting: a node joins only once no namespace depends on its old disk.
            let mut results: Vec<ChangeResult> = Vec::new();
            for (target, step) in steps {
                let namespace = target.namespace.clone();
                match target.propose(step, &build_change).await {
                    Err(failure) if node_change.as_ref().is_some_and(|node_change| node_change.can_defer(&namespace)) => {
                        let context = format!("namespace {namespace} is not rebuilt; its leader does that once it has a quorum");
                        print_message(MessageKind::Warning, &failure.with_context(&context).into_message());
                    }
                    result => results.push(result.inspect_err(|_| print_partial_change_note(&results, &namespace))?),
                }
            }
            if let Some((newcomer, last)) = scope.newcomer().zip(results.last()) {
                warn_about_plaintext(newcomer, &last.configuration);
            }
            if let Some(node_change) = &node_change {
                node_change.record(!results.is_empty()).await?;
            }
            if let Some(pending_voter) = pending_voter.as_ref().filter(|_| !results.is_empty()) {
                print_waiting_note(&results, &pending_voter.name);
                let (started_at, mut last_message) = (Instant::now(), String::new());
                for ChangeResult { target, connection, configuration, pause } in &mut results {
                    (*configuration, *pause, *connection) =
                        target.wait_for_promotion(connection.clone(), configuration, pending_voter, started_at, &mut last_message).await?;
                }
            }
            let directory_summary = "the directory has the change, and no namespace was changed directly";
            let mut value = results.last().map_or(json!({ "done": directory_summary }), |last| last.to_json(&summary));
            value["namespaces"] = results.iter().map(|result| result.to_json(&summary)).collect();
            self.output.print(&value, |is_wide| match results.len() {
                0 => format!("{directory_summary}\n"),
                count => results.iter().map(|result| result.to_text(&summary, count > 1, is_wide)).collect(),
            })?;
            let Some(node_change) = node_change else { return Ok(()) };
            let changed: Vec<&str> = results.iter().map(|result| result.target.namespace.as_str()).collect();
            node_change.finish(&changed, pending_voter.as_ref()).await
        })
    }
}

/// Warns if a new member is the only one without TLS. In `concur member`, an address without a scheme has always meant plaintext.
fn warn_about_plaintext(Newcomer { name, peer, .. }: &Newcomer, configuration: &Configuration) {
    let mut others = configuration.members.iter().filter(|member| member.peer != *peer);
    if !concur_tls::is_tls(peer) && others.all(|member| concur_tls::is_tls(&member.peer)) {
        let remedy = format!("to encrypt its traffic, run `concur member move {name} https://{peer}`");
        print_message(MessageKind::Warning, &format!("{name} has a plaintext peer address, but the other members use TLS; {remedy}"));
    }
}

fn print_partial_change_note(results: &[ChangeResult], failed_namespace: &str) {
    if !results.is_empty() {
        let results: Vec<&str> = results.iter().map(|results| results.target.namespace.as_str()).collect();
        print_message(
            MessageKind::Note,
            &format!("changed in {}, but not confirmed in {failed_namespace}: run the command again to finish", results.join(", ")),
        );
    }
}

fn print_waiting_note(results: &[ChangeResult], name: &str) {
    let epoch = results.last().map_or(0, |last| last.configuration.epoch.0);
    let has_default = results.iter().any(|result| result.target.namespace == "default");
    let restart_hint = if has_default { "" } else { " If it runs without this namespace, and the cluster has no directory, restart it." };
    let member = results.last().and_then(|last| last.configuration.member_by_name(name)).filter(|member| !member.region.is_empty());
    let region = member.map(|member| format!(" --region {}", member.region)).unwrap_or_default();
    let note = format!(
        "epoch {epoch}: {name} is a member but not yet a voter. If it is not running, start it (concur serve --name {name}{region} \
         --initial-cluster-state existing …, or concur zookeeper --join …).{restart_hint} Waiting for it to catch up; Ctrl-C stops waiting \
         but does not cancel the change"
    );
    print_message(MessageKind::Note, &note);
}

impl ChangeResult {
    fn to_json(&self, summary: &str) -> Value {
        json!({
            "namespace": self.target.namespace,
            "done": summary,
            "epoch": self.configuration.epoch.0,
            "pause_ms": self.pause.map(|pause| pause.as_secs_f64() * 1e3),
            "asked": self.connection.endpoint,
            "strategy": self.configuration.strategy,
            "members": self.configuration.members.iter().map(member_json).collect::<Vec<_>>(),
        })
    }

    fn to_text(&self, summary: &str, has_other_namespaces: bool, is_wide: bool) -> String {
        let Self { target: NamespaceTarget { namespace, .. }, configuration, pause, .. } = self;
        let pause = pause.map_or("pause not measured".into(), |pause| format!("{:.1} ms pause", pause.as_secs_f64() * 1e3));
        let namespace = if has_other_namespaces || namespace != "default" { format!("   namespace {namespace}") } else { String::new() };
        let mut text = format!("{summary}   epoch {}   {pause}{namespace}\n", configuration.epoch.0);
        if is_wide {
            let members: Vec<String> =
                configuration.members.iter().map(|member| format!("{} ({})", member.name, member.role.name())).collect();
            text += &format!("{}: {}\n", configuration.strategy, members.join(", "));
        }
        text
    }
}

impl NamespaceTarget {
    /// Finds a namespace's members through the directory, if the cluster has one.
    async fn locate(namespace: &str, scope: ChangeScope<'_>, connect_args: &ConnectArgs) -> CliResult<Self> {
        // Only the operator may change members. Leaders, strategies, quorums and weights are also the namespace's own business.
        let located = match scope {
            ChangeScope::DefaultOnly => connect_args.at_members_as_any_root(namespace).await?,
            _ => connect_args.at_members_of(namespace).await?,
        };
        Ok(Self { namespace: namespace.into(), connect_args: located.unwrap_or_else(|| connect_args.clone()) })
    }

    async fn propose(self, step: NamespaceAction, build_change: &impl Fn(&GroupView) -> CliResult<Change>) -> CliResult<ChangeResult> {
        let (connection, view_before) = self.connect_to_voter().await?;
        let configuration = match step {
            NamespaceAction::Propose => {
                let change = build_change(&view_before)?;
                let configuration = submit_change(&connection, &self.namespace, change.clone()).await?;
                quorum_warnings::warn_about_result(&view_before.group, &view_before.configuration, &change, &configuration);
                configuration
            }
            NamespaceAction::AwaitCompletion => view_before.configuration,
        };
        let (pause, connection) = self.wait_for_epoch(connection, configuration.epoch.0).await;
        Ok(ChangeResult { target: self, connection, configuration, pause })
    }

    /// Waits until the member that proposed the change reaches `epoch`, and returns how long it paused.
    async fn wait_for_epoch(&self, connection: Connection, epoch: u64) -> (Option<Duration>, Connection) {
        let deadline = Instant::now() + self.connect_args.timeout;
        while Instant::now() < deadline {
            if let Ok(view) = fetch_view(&connection, &self.namespace).await
                && let Some(pause) = view.pause_before_epoch(epoch)
            {
                return (Some(pause), connection);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        (None, connection)
    }

    /// Waits until a new member is a voter. If the polled member leaves meanwhile, switches to another.
    async fn wait_for_promotion(
        &self,
        mut connection: Connection,
        committed_configuration: &Configuration,
        pending_voter: &PendingVoter,
        started_at: Instant,
        last_message: &mut String,
    ) -> CliResult<(Configuration, Option<Duration>, Connection)> {
        let PendingVoter { name, timeout, .. } = pending_voter;
        let mut endpoints: Vec<String> = self.connect_args.endpoints();
        loop {
            match fetch_view(&connection, &self.namespace).await {
                Ok(view) if view.is_promoted(pending_voter) && view.group.role != "sealed" => {
                    let pause = view.pause_before_epoch(view.configuration.epoch.0);
                    return Ok((view.configuration, pause, connection));
                }
                Ok(view)
                    if is_voter(&view)
                        && view.configuration.epoch >= committed_configuration.epoch
                        && view.is_promotion_cancelled(name) =>
                {
                    let reason = format!("{name} will not become a voter: another change removed it or made it a learner (observer)");
                    return Err(Failure::new(ExitStatus::Failure, reason));
                }
                Ok(view) => {
                    if let Some(member) = view.group.members.iter().find(|member| member.name == *name && member.heard && member.refused) {
                        let reason = format!("{name} cannot become a voter of {}: {}", self.namespace, member.region_fault);
                        return Err(Failure::new(ExitStatus::Failure, reason));
                    }
                    // A removed member receives no further updates.
                    let is_stale = !is_voter(&view);
                    for member in &view.group.members {
                        if !member.client.is_empty() && !endpoints.contains(&member.client) {
                            endpoints.push(member.client.clone());
                        }
                    }
                    report_progress(&view, name, last_message);
                    if is_stale {
                        connection = self.find_voter(&endpoints).await.unwrap_or(connection);
                    }
                }
                Err(_) => {
                    endpoints.sort_by_key(|endpoint| *endpoint == connection.endpoint);
                    let target = Self { namespace: self.namespace.clone(), connect_args: self.connect_args.with_renewed_token().await };
                    connection = target.find_voter(&endpoints).await.unwrap_or(connection);
                }
            }
            if timeout.is_some_and(|timeout| started_at.elapsed() > timeout) {
                return Err(Failure::new(
                    ExitStatus::Unreachable,
                    format!(
                        "{name} is not a voter yet. The change is still in progress, and completes once the member has caught up: see `concur \
                         members --namespace {}`",
                        self.namespace
                    ),
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Connects to a voter and fetches its view. Falls back to any member that responds.
    async fn connect_to_voter(&self) -> CliResult<(Connection, GroupView)> {
        let first_connection = self.connect_args.connect().await?;
        match fetch_view(&first_connection, &self.namespace).await {
            Ok(view) if is_voter(&view) => return Ok((first_connection, view)),
            Err(failure) if self.connect_args.endpoints().len() == 1 => return Err(failure),
            _ => {}
        }
        let connection = self.find_voter(&self.connect_args.endpoints()).await.unwrap_or(first_connection);
        let view = fetch_view(&connection, &self.namespace).await?;
        Ok((connection, view))
    }

    /// Connects to the first voter among the endpoints.
    async fn find_voter(&self, endpoints: &[String]) -> Option<Connection> {
        for endpoint in endpoints {
            let Ok(connection) = self.connect_args.connect_to(endpoint).await else { continue };
            if fetch_view(&connection, &self.namespace).await.is_ok_and(|view| is_voter(&view)) {
                return Some(connection);
            }
        }
        None
    }
}

/// Prints a new member's progress when it changes.
fn report_progress(view: &GroupView, name: &str, last_message: &mut String) {
    let Some(status) = view.group.members.iter().find(|member| member.name == name && member.heard) else { return };
    let message = match status.lag {
        Some(_) => format!("{name} is catching up"),
        None => format!("{name} is connected"),
    };
    if *last_message != message {
        print_message(MessageKind::Note, &message);
        *last_message = message;
    }
}

/// Whether a member votes, so that it knows the current configuration and can propose a change.
fn is_voter(view: &GroupView) -> bool {
    view.group.role == "voter" || view.group.role == "sealed"
}

/// Fetches one member's view of a namespace.
async fn fetch_view(connection: &Connection, namespace: &str) -> CliResult<GroupView> {
    let mut client = client!(ConcurClient, connection);
    let reply = connection.call(RequestKind::Read, client.status(StatusRequest {})).await?;
    let node = reply.name;
    let group = reply.groups.into_iter().find(|group| group.namespace == namespace);
    let group = group.ok_or_else(|| {
        Failure::new(
            ExitStatus::InvalidInput,
            format!("{node} has no namespace `{namespace}`: use --endpoints to connect to a member that has it"),
        )
    })?;
    GroupView::new(group)
}

async fn submit_change(connection: &Connection, namespace: &str, change: Change) -> CliResult<Configuration> {
    let deadline_ms = u32::try_from((connection.timeout * SERVER_TIMEOUT_TENTHS / 10).as_millis()).unwrap_or(u32::MAX);
    let request = ChangeRequest { namespace: namespace.into(), change: change.to_bytes(), deadline_ms, ..ChangeRequest::default() };
    let mut client = client!(ConcurClient, connection);
    let reply = connection.call(RequestKind::Write, client.change(request)).await?;
    match ChangeOutcome::from_bytes(&reply.outcome) {
        Ok(ChangeOutcome::Done(configuration)) => Ok(configuration),
        Ok(ChangeOutcome::Refused(error)) => Err(change_failure(&error)),
        Err(_) => Err(Failure::new(
            ExitStatus::Failure,
            "cannot decode the member's response: upgrade this binary or the member, whichever is older",
        )),
    }
}

fn change_failure(error: &ChangeError) -> Failure {
    let exit_status = match error {
        ChangeError::NoQuorum { .. } => ExitStatus::NoQuorum,
        ChangeError::NoMember { .. }
        | ChangeError::BadText { .. }
        | ChangeError::BadWeight { .. }
        | ChangeError::NoStrategy { .. }
        | ChangeError::Weights { .. } => ExitStatus::InvalidInput,
        _ => ExitStatus::Failure,
    };
    Failure::new(exit_status, error.to_string())
}

fn member_json(member: &concur_peers::Member) -> Value {
    json!({
        "name": member.name,
        "role": member.role.name(),
        "weight": member.weight,
        "peer": member.peer,
        "client": member.client,
        "region": member.region,
    })
}
