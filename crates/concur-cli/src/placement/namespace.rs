//! `concur namespace`: the life cycle of namespaces.

use super::region::suggest_jurisdiction;
use crate::access::password::RootPasswordArgs;
use crate::audit::evidence::{findings, join};
use crate::connection::{AnyNodeArgs, OnlyNamespaceArgs, block_on};
use crate::data::store::LevelParser;
use crate::keyspace::tables::{needs_attention, routes_table, shard_filter, shard_state};
use crate::recovery::namespace::{RecoverArgs, ReleaseArgs};
use crate::terminal::confirmation::confirm_at_terminal;
use crate::terminal::directory_args::{ConsentArgs, ListArgs, ProgressArgs};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::flag_sources::FlagSources;
use crate::terminal::output::{Table, or_dash};
use crate::terminal::seconds::parse_seconds;
use clap::{Args, Subcommand, ValueEnum};
use concur::apply::Consent;
use concur_base::Level;
use concur_client::admin::etcd::Target;
use concur_client::admin::{Admin, ErrorKind, Goal};
use concur_client::directory::{
    ClusterView, DirectoryError, DirectoryRequest, NamespaceSettings, NamespaceUpdate, NamespaceView, NewNamespace, Placement, RegionRule,
    Survival,
};
use concur_directory::shard_names::fold_shard_messages;
use concur_directory::{CopyState, History};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Create, list, change and remove the namespaces of a running cluster
#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// Create a namespace
    Create(CreateArgs),
    /// List the namespaces with their members; only `-o wide` and `-o json` list a keyspace's healthy shards
    List {
        #[command(flatten)]
        only: OnlyNamespaceArgs,
        #[command(flatten)]
        args: ListArgs,
    },
    /// Show a namespace's specification and members
    Describe(DescribeArgs),
    /// Change a namespace's placement or settings
    Set(SetArgs),
    /// Move a namespace to other regions, and wait until the former holders outside have scrubbed their files
    Move(MoveArgs),
    /// Withdraw a pending `move`, `set`, `recover` or `restore`
    Cancel(CancelArgs),
    /// Remove a namespace, and scrub its data from its holders' files
    Remove(RemoveArgs),
    /// Bring back a namespace that has permanently lost its quorum, from a survivor's copy
    Recover(RecoverArgs),
    /// Erase the copies that a namespace had before it was recovered or restored
    Release(ReleaseArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the namespace
    name: String,
    /// State machine of the namespace, such as a key-value store, or a tree with ZooKeeper's semantics [default: store]
    #[arg(long, env = "CONCUR_KIND", value_parser = kind_names(), value_name = "KIND")]
    kind: Option<String>,
    /// Like --kind, for a state machine that only the nodes' own program has registered
    #[arg(long, env = "CONCUR_MACHINE", conflicts_with = "kind", value_name = "NAME")]
    machine: Option<String>,
    /// Consensus strategy (see `concur strategy list`) [default: Raft]
    #[arg(long, env = "CONCUR_STRATEGY", value_name = "NAME")]
    strategy: Option<String>,
    /// Whether all writes are ordered, or only those of each key
    #[arg(long, env = "CONCUR_ORDER", value_enum, default_value = "total", value_name = "ORDER")]
    order: OrderArg,
    #[command(flatten)]
    password_args: RootPasswordArgs,
    #[command(flatten)]
    spec: SpecArgs,
    #[command(flatten)]
    progress: ProgressArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {
    /// Name of the namespace
    #[arg(required_unless_present = "namespace")]
    name: Option<String>,
    #[command(flatten)]
    only: OnlyNamespaceArgs,
    #[command(flatten)]
    any_node: AnyNodeArgs,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    sources: FlagSources,
    /// Name of the namespace
    name: String,
    #[command(flatten)]
    spec: SpecArgs,
    /// Voters as nodes or regions, one node for each mention of a region. `default` in a node list prefers them, and '' lets the cluster choose; any other namespace is pinned
    #[arg(long, env = "CONCUR_VOTERS", value_delimiter = ',', value_name = "NAME,…", conflicts_with_all = ["members", "replicas", "survive"])]
    voters: Option<Vec<String>>,
    /// Allow any region again
    #[arg(long, conflicts_with_all = ["regions", "jurisdiction"])]
    any_region: bool,
    #[command(flatten)]
    progress: ProgressArgs,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("destination").args(["regions", "jurisdiction"]).required(true))]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    sources: FlagSources,
    /// Name of the namespace
    name: String,
    #[command(flatten)]
    spec: SpecArgs,
    #[command(flatten)]
    progress: ProgressArgs,
}

#[derive(Debug, Args)]
pub(crate) struct CancelArgs {
    /// Name of the namespace
    name: String,
    #[command(flatten)]
    progress: ProgressArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name of the namespace
    name: String,
    /// Free the name although some nodes are unreachable, or transactions may be unfinished; the nodes erase their copies when they return
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation; needed without a terminal
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    progress: ProgressArgs,
}

type ScopeChange = Option<Option<String>>;

/// The flags that specify a namespace.
#[derive(Debug, Clone, Args)]
pub(crate) struct SpecArgs {
    /// Number of voters, which the planner places [default: 3, or 4 with --survive either-region]
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u32>,
    /// Failure that the namespace must survive [default: node]
    #[arg(long, env = "CONCUR_SURVIVE", value_enum, value_name = "FAILURE")]
    survive: Option<SurvivalArg>,
    /// Pin the namespace to these nodes
    #[arg(long, env = "CONCUR_MEMBERS", value_delimiter = ',', value_name = "NODE,…", conflicts_with_all = ["replicas", "survive"])]
    members: Option<Vec<String>>,
    /// Allow only these regions
    #[arg(long, env = "CONCUR_REGIONS", value_delimiter = ',', value_name = "REGION,…")]
    regions: Option<Vec<String>>,
    /// Allow only the regions of this jurisdiction
    #[arg(long, env = "CONCUR_JURISDICTION", value_name = "NAME", conflicts_with = "regions")]
    jurisdiction: Option<String>,
    /// Nodes that hold the namespace and serve its weaker reads without voting; '' for none
    #[arg(long, env = "CONCUR_OBSERVERS", value_delimiter = ',', value_name = "NODE,…")]
    observers: Option<Vec<String>>,
    /// Preferred leaders, as region or node names in order of preference; '' for none
    #[arg(long, env = "CONCUR_LEAD", value_delimiter = ',', value_name = "NAME,…")]
    lead: Option<Vec<String>>,
    /// Maximum size of the store, in bytes or with a unit [default: each node's quota]
    #[arg(long, env = "CONCUR_QUOTA", value_parser = parse_size, value_name = "SIZE")]
    quota: Option<u64>,
    /// How long the store keeps old versions, such as 7d; 0 leaves that to the nodes' flags [default: that of the namespace `default`]
    #[arg(long, value_parser = parse_history_ms, value_name = "DURATION")]
    history: Option<u64>,
    /// Weight of the namespace on an overloaded node, from 1 to 100 [default: 1]
    #[arg(long, env = "CONCUR_SHARE", value_parser = parse_share, allow_negative_numbers = true, value_name = "WEIGHT")]
    share: Option<u32>,
    /// Default read level [default: strong]
    #[arg(long, value_parser = LevelParser, value_name = "LEVEL", hide_possible_values = true)]
    reads: Option<Level>,
    /// Port on which the members serve the namespace to etcd's clients; 0 for none
    #[arg(long, env = "CONCUR_ETCD_PORT", value_name = "PORT")]
    etcd_port: Option<u16>,
    /// Port on which the members serve a tree to ZooKeeper's clients; 0 for none
    #[arg(long, env = "CONCUR_ZOOKEEPER_PORT", value_name = "PORT")]
    zookeeper_port: Option<u16>,
    /// Pause between two changes of the members [default: 2min with --etcd-port, otherwise 0]
    #[arg(long, env = "CONCUR_MOVE_INTERVAL", value_parser = parse_interval_ms, value_name = "DURATION")]
    move_interval: Option<u64>,
    /// Whether it may do without logins in a protected cluster; a store that has users also needs `auth disable` [default: false]
    #[arg(long, value_name = "BOOL")]
    open: Option<bool>,
    /// Scope within which transactions may span namespaces; `none` leaves it
    #[arg(long, env = "CONCUR_TXN_SCOPE", value_name = "NAME")]
    txn_scope: Option<String>,
    #[command(flatten)]
    pub(crate) consent: ConsentArgs,
}

fn kind_names() -> Vec<&'static str> {
    [vec!["store", concur_tree::KIND], crate::program_registry::get().kind_names()].concat()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OrderArg {
    Total,
    PerKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SurvivalArg {
    Node,
    Zone,
    Region,
    EitherRegion,
}

impl From<SurvivalArg> for Survival {
    fn from(argument: SurvivalArg) -> Self {
        match argument {
            SurvivalArg::Node => Self::Node,
            SurvivalArg::Zone => Self::Zone,
            SurvivalArg::Region => Self::Region,
            SurvivalArg::EitherRegion => Self::EitherRegion,
        }
    }
}

impl NamespaceCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Create(args) => block_on(args.run()),
            Self::List { only, args } => block_on(list(only.namespace.as_deref(), args)),
            Self::Describe(args) => block_on(args.run()),
            Self::Set(args) => block_on(args.run()),
            Self::Move(args) => block_on(args.run()),
            Self::Cancel(args) => block_on(args.run()),
            Self::Recover(args) => block_on(args.run()),
            Self::Release(args) => block_on(args.run()),
            Self::Remove(args) => block_on(args.run()),
        }
    }
}

impl SpecArgs {
    /// The scope to join, or `Some(None)` to leave the present one.
    fn scope_change(&self) -> ScopeChange {
        self.txn_scope.clone().map(|scope| Some(scope).filter(|scope| !["", "none"].contains(&scope.as_str())))
    }

    /// The changes that the flags make to a namespace with this placement and this number of voters.
    pub(crate) fn into_update(self, placement: &Placement, voter_count: usize) -> NamespaceUpdate {
        let mut update = NamespaceUpdate::default();
        if self.replicas.is_some() || self.survive.is_some() {
            update.placement = Some(placement.updated(self.replicas, self.survive.map(Survival::from), voter_count));
        }
        update.members = self.members;
        update.regions = self.regions.map(RegionRule::Regions).or(self.jurisdiction.map(RegionRule::Jurisdiction));
        update.observers = self.observers.map(|names| names.into_iter().filter(|name| !name.is_empty()).collect());
        let settings = &mut update.settings;
        settings.lead = self.lead.map(|names| names.into_iter().filter(|name| !name.is_empty()).collect());
        settings.reads = self.reads.map(|level| level.to_string());
        (settings.quota_bytes, settings.share) = (self.quota, self.share);
        (settings.etcd_port, settings.move_interval_ms) = (self.etcd_port, self.move_interval);
        settings.zookeeper_port = self.zookeeper_port;
        settings.open = self.open;
        settings.history_ms = self.history;
        update
    }
}

impl CreateArgs {
    async fn run(self) -> CliResult {
        let Self { name, kind, machine, strategy, order, password_args, spec, progress } = self;
        let allow = &spec.consent.allow.clone();
        let kind = kind.or(machine).unwrap_or_default();
        let scope = spec.scope_change().flatten();
        if let Some(Err(error)) = scope.as_deref().map(concur_directory::check_txn_scope_name) {
            return Err(Failure::new(ExitStatus::InvalidInput, error.to_string()));
        }
        if !is_store(&kind) && scope.is_some() {
            return Err(Failure::new(
                ExitStatus::InvalidInput,
                format!("a {kind} is not a key-value store, so it cannot join a transaction scope"),
            ));
        }
        let (mut new, update) = (NewNamespace::new(&name), spec.into_update(&Placement::default(), 0));
        // The cluster may support strategies that this binary does not know.
        let strategy = strategy.unwrap_or_else(|| new.strategy.clone());
        new.strategy = crate::placement::strategies::find(&strategy).map_or(strategy, |strategy| strategy.traits.name.to_owned());
        (new.is_per_key, new.members) = (order == OrderArg::PerKey, update.members.unwrap_or_default());
        new.kind.clone_from(&kind);
        new.observers = update.observers.unwrap_or_default();
        (new.placement, new.regions, new.settings) =
            (update.placement.unwrap_or_default(), update.regions.unwrap_or_default(), update.settings);
        let admin = progress.request.admin()?;
        suggest_jurisdiction(&admin, Some(&new.regions)).await;
        let (root_password, mut is_new) = (password_args.read()?, true);
        if root_password.is_some() && new.settings.open == Some(true) {
            return Err(Failure::new(ExitStatus::UsageError, "an open store begins without users; omit --open or the `root` password"));
        }
        if root_password.is_some() {
            check_root_password_applies(&progress, &admin, &kind).await?;
        }
        let view = match admin.send(progress.request.prepare(DirectoryRequest::create_namespace(new.clone()).allow(allow))).await {
            Err(error) if matches!(error.downcast_ref(), Some(DirectoryError::AlreadyExists(_))) => {
                let view = admin.send(DirectoryRequest::list()).await?;
                if !view.namespace(&name).is_some_and(|existing| is_same_namespace(existing, &new)) {
                    return Err(error.into());
                }
                print_message(MessageKind::Note, &format!("{name} already exists, with this specification"));
                is_new = false;
                view
            }
            result => result?,
        };
        warn_of_primary_votes(&view, Some(&new.placement));
        let mut started = progress.follow(&admin, view, Goal::NamespaceStarted(&name)).await;
        // It survives a region only once its members have recorded who may break a tie. A voter that is down must not stall the command.
        let survives_either_region = matches!(new.placement, Placement::Planned { survive: Survival::EitherRegion, .. });
        if let Ok(view) = &started
            && survives_either_region
            && view.nodes.iter().all(|node| node.is_reachable)
        {
            started = progress.follow(&admin, view.clone(), Goal::NamespacePlaced { name: &name, placement_id: None }).await;
        }
        if started.is_ok() && scope.is_some() && !progress.request.dry_run {
            started = apply_scope(&progress, &admin, &name, scope, allow)
                .await
                .map_err(|failure| failure.with_context(&format!("{name} exists")));
        }
        if started.is_ok() {
            follow_settings(&progress, &admin, &name, &new.settings).await;
        }
        let Some(password) = root_password.filter(|_| progress.waits()) else { return print_result(&progress, &started?, &name) };
        let finish = async {
            let view = started?;
            match is_new {
                true => admin.set_root_password(&name, &password).await?,
                false => verify_root_password(&progress, &name, &password).await?,
            }
            CliResult::Ok(view)
        };
        let context = format!("{name} exists, but may not have this password; set it with `concur user passwd root --namespace {name}`");
        print_result(&progress, &finish.await.map_err(|failure| failure.with_context(&context))?, &name)
    }
}

fn is_store(kind: &str) -> bool {
    matches!(kind, "" | "store")
}

async fn check_root_password_applies(progress: &ProgressArgs, admin: &Admin, kind: &str) -> CliResult {
    if kind == concur_tree::KIND {
        return Err(Failure::new(ExitStatus::InvalidInput, "a tree has no `root` password: protect its nodes with ACLs"));
    }
    if !is_store(kind) {
        return Err(Failure::new(ExitStatus::InvalidInput, format!("a {kind} is not a key-value store, so it has no `root` password")));
    }
    if !progress.waits() && !progress.request.dry_run {
        return Err(Failure::new(ExitStatus::UsageError, "the `root` password is set once the namespace has started: omit --wait false"));
    }
    if !admin.is_protected().await? {
        return Err(Failure::new(
            ExitStatus::Failure,
            "a namespace can be protected only if the cluster is: run `concur auth enable` first",
        ));
    }
    Ok(())
}

/// A repeated command must not reset a password that the tenant has changed meanwhile, so it only checks that the password works.
async fn verify_root_password(progress: &ProgressArgs, name: &str, password: &str) -> CliResult {
    let connect_args = progress.request.connect_args.with_user(&format!("root:{password}"));
    match connect_args.admin()?.connect(Target::Namespace(name)).await {
        Ok(connection) if connection.is_auth_enabled().await? => Ok(()),
        Ok(_) => Err(Failure::new(ExitStatus::Failure, "its authentication is disabled")),
        Err(error) if error.kind() == ErrorKind::InvalidInput => Err(Failure::new(ExitStatus::Failure, "its `root` has another password")),
        Err(error) => Err(error.into()),
    }
}

fn is_same_namespace(existing: &NamespaceView, new: &NewNamespace) -> bool {
    let is_placed_alike = match new.members.is_empty() {
        true => existing.spec.placement == new.placement,
        false => {
            let has_members = existing.voters.len() == new.members.len() && existing.voters.iter().all(|name| new.members.contains(name));
            existing.spec.placement == Placement::Pinned && has_members
        }
    };
    is_placed_alike
        && new
            .observers
            .iter()
            .all(|name| existing.learners.contains(name) || existing.spec.observers.iter().flatten().any(|listed| listed == name))
        && (kind_name(existing) == new.kind || new.kind.is_empty() && ["", "custom"].contains(&existing.kind.as_str()))
        && (&existing.strategy, existing.is_per_key) == (&new.strategy, new.is_per_key)
        && (&existing.spec.regions, &existing.spec.settings) == (&new.regions, &new.settings)
}

impl SetArgs {
    async fn run(self) -> CliResult {
        let Self { sources, name, spec, voters, any_region, progress } = self;
        let allow = &spec.consent.allow.clone();
        let voters: Option<Vec<String>> = voters.map(|names| names.into_iter().filter(|name| !name.is_empty()).collect());
        let admin = progress.request.admin()?;
        let view = admin.send(DirectoryRequest::list()).await?;
        let current = require_namespace(&view, &name)?;
        let (scope, mut update) = (spec.scope_change(), spec.into_update(&current.spec.placement, current.voters.len()));
        update.regions = update.regions.or(any_region.then_some(RegionRule::Anywhere));
        reject_inherited_changes(&sources, &update, &scope, voters.as_ref(), current)?;
        let has_other_changes = update != NamespaceUpdate::default() || scope.is_some();
        if !has_other_changes && voters.is_none() {
            return Err(Failure::new(ExitStatus::UsageError, "nothing to change: pass a flag such as --replicas, --members or --quota"));
        }

        if let Some(voters) = voters {
            // An invalid flag must change nothing.
            if update != NamespaceUpdate::default() {
                admin.send(DirectoryRequest::update_namespace(&name, update.clone()).allow(allow).dry_run()).await?;
            }
            if let Some(scope) = &scope {
                admin.send(DirectoryRequest::set_txn_scope(&name, scope.clone()).allow(allow).dry_run()).await?;
            }
            let view = apply_voters(&progress, &admin, &name, voters, allow).await?;
            if !has_other_changes {
                return print_result(&progress, &view, &name);
            }
        }
        apply_update(&progress, &admin, &name, update, scope, allow).await
    }
}

impl MoveArgs {
    async fn run(self) -> CliResult {
        let Self { sources, name, spec, progress } = self;
        let allow = &spec.consent.allow.clone();
        let admin = progress.request.admin()?;
        let view = admin.send(DirectoryRequest::list()).await?;
        let current = require_namespace(&view, &name)?;
        let (scope, mut update) = (spec.scope_change(), spec.into_update(&current.spec.placement, current.voters.len()));
        reject_inherited_changes(&sources, &update, &scope, None, current)?;
        if current.spec.placement == Placement::Pinned && update.placement.is_none() && update.members.is_none() {
            print_message(
                MessageKind::Note,
                &format!("{name} is pinned, and the planner will choose its members; --members keeps it pinned"),
            );
            update.placement = Some(Placement::Planned { replicas: current.voters.len() as u32, survive: Survival::Node });
        }
        apply_update(&progress, &admin, &name, update, scope, allow).await?;
        if progress.waits() {
            // Lost disks and backups are beyond the reach of a move.
            let history = History::replay(admin.audit_entries().await?.0);
            let findings = history.namespaces.get(&current.id.0).into_iter().flat_map(|namespace| findings(&history, namespace));
            findings.for_each(|finding| print_message(MessageKind::Warning, &format!("{name}: {}", finding.text)));
        }
        Ok(())
    }
}

impl CancelArgs {
    async fn run(self) -> CliResult {
        let Self { name, progress } = self;
        let admin = progress.request.admin()?;
        let view = admin.send(progress.request.prepare(DirectoryRequest::cancel_namespace_change(&name))).await?;
        let Some(namespace) = view.namespace(&name) else {
            return progress.request.print(
                &view,
                json!({ "name": name, "state": "removed" }),
                &format!("the restore of {name} is withdrawn"),
            );
        };
        // The order is withdrawn once the directory has recorded that. The node that stalled it must not stall this command too.
        let is_reachable = |node: &String| view.node(node).is_some_and(|node| node.is_reachable);
        let goal = match namespace.outage.is_none() && namespace.outside.iter().all(is_reachable) {
            true => Goal::NamespacePlaced { name: &name, placement_id: Some(namespace.placement_id) },
            false => Goal::NamespaceListed(&name),
        };
        print_result(&progress, &progress.follow(&admin, view, goal).await?, &name)
    }
}

/// Fails if the command line asks for one change and a variable adds another. The variable is probably left over from another command.
fn reject_inherited_changes(
    sources: &FlagSources,
    update: &NamespaceUpdate,
    scope: &ScopeChange,
    voters: Option<&Vec<String>>,
    current: &NamespaceView,
) -> CliResult {
    let (spec, new, old) = (&current.spec, &update.settings, &current.spec.settings);
    let plan = |placement: &Placement| match *placement {
        Placement::Planned { replicas, survive } => Some((replicas, survive)),
        _ => None,
    };
    let (new_plan, old_plan) = (update.placement.as_ref().and_then(plan).unzip(), plan(&spec.placement).unzip());
    let as_set = |names: &Option<Vec<String>>| BTreeSet::from_iter(names.iter().flatten().cloned());
    let changes_rule = update.regions.as_ref() != Some(&spec.regions);
    let changes = [
        ("replicas", new_plan.0 != old_plan.0),
        ("survive", new_plan.1 != old_plan.1),
        ("members", spec.placement != Placement::Pinned || as_set(&update.members) != current.voters.iter().cloned().collect()),
        ("voters", voters.is_some_and(|voters| *voters != current.preferred_voters)),
        ("regions", changes_rule),
        ("jurisdiction", changes_rule),
        ("any_region", changes_rule && update.regions == Some(RegionRule::Anywhere)),
        ("observers", as_set(&update.observers) != spec.observers.clone().unwrap_or_else(|| current.learners.iter().cloned().collect())),
        ("lead", new.lead != old.lead),
        ("quota", new.quota_bytes != old.quota_bytes),
        ("share", new.share != old.share),
        ("reads", new.reads != old.reads),
        ("etcd_port", new.etcd_port != old.etcd_port),
        ("zookeeper_port", new.zookeeper_port != old.zookeeper_port),
        ("txn_scope", scope.as_ref() != Some(&current.txn_scope)),
        ("move_interval", new.move_interval_ms != old.move_interval_ms),
        ("open", new.open != old.open),
        ("history", new.history_ms != old.history_ms),
    ];
    match changes.iter().find(|(field, is_changed)| *is_changed && sources.is_from_environment(field)) {
        Some((field, _)) if changes.iter().any(|(field, _)| sources.is_from_command_line(field)) => {
            let (variable, flag) = (field.to_uppercase(), field.replace('_', "-"));
            let message = format!("CONCUR_{variable} would also change {}: unset it, or pass --{flag} to confirm that", current.name);
            Err(Failure::new(ExitStatus::UsageError, message))
        }
        _ => Ok(()),
    }
}

async fn apply_update(
    progress: &ProgressArgs,
    admin: &Admin,
    name: &str,
    update: NamespaceUpdate,
    scope: ScopeChange,
    allow: &[Consent],
) -> CliResult {
    suggest_jurisdiction(admin, update.regions.as_ref()).await;
    if let Some(scope) = scope {
        if update == NamespaceUpdate::default() {
            return print_result(progress, &apply_scope(progress, admin, name, scope, allow).await?, name);
        }
        // An invalid flag must change nothing.
        admin.send(DirectoryRequest::update_namespace(name, update.clone()).allow(allow).dry_run()).await?;
        apply_scope(progress, admin, name, scope, allow).await?;
    }
    let changes_placement =
        update.placement.is_some() || update.members.is_some() || update.regions.is_some() || update.observers.is_some();
    let view = admin.send(progress.request.prepare(DirectoryRequest::update_namespace(name, update.clone()).allow(allow))).await?;
    warn_of_primary_votes(&view, update.placement.as_ref());
    let is_primary = view.namespace(name).is_some_and(|namespace| namespace.is_on_every_node);
    if is_primary && (update.regions.is_some() || update.settings.lead.is_some()) {
        print_primary_votes_warning(&view);
    }

    let placement_id = view.namespace(name).map(|namespace| namespace.placement_id);
    let moves_to_leader = update.settings.lead.is_some() && view.moves.iter().any(|planned_move| planned_move.namespace == name);
    let goal =
        if changes_placement || moves_to_leader { Goal::NamespacePlaced { name, placement_id } } else { Goal::NamespaceListed(name) };
    let view = progress.follow(admin, view, goal).await?;
    follow_settings(progress, admin, name, &update.settings).await;
    if let Some(namespace) = view.namespace(name).filter(|namespace| namespace.target.is_empty()) {
        for node in update.observers.iter().flatten().filter(|node| namespace.voters.contains(node)) {
            let message = format!("{node} is a voter of {name}, and --observers does not take its vote; change the voters first");
            print_message(MessageKind::Warning, &message);
        }
    }
    print_result(progress, &view, name)
}

/// Warns if a placement that needs a tie-break moves the primary namespace's votes. `view` is the reply to its request.
pub(crate) fn warn_of_primary_votes(view: &ClusterView, placement: Option<&Placement>) {
    if matches!(placement, Some(Placement::Planned { survive: Survival::EitherRegion, .. })) {
        print_primary_votes_warning(view);
    }
}

fn print_primary_votes_warning(view: &ClusterView) {
    if let Some(warning) = view.primary_votes_warning(crate::placement::strategies::find) {
        print_message(MessageKind::Warning, &warning);
    }
}

async fn apply_voters(
    progress: &ProgressArgs,
    admin: &Admin,
    name: &str,
    voters: Vec<String>,
    allow: &[Consent],
) -> CliResult<ClusterView> {
    let view = admin.send(progress.request.prepare(DirectoryRequest::set_voters(name, voters).allow(allow))).await?;
    let placement_id = view.namespace(name).map(|namespace| namespace.placement_id);
    progress.follow(admin, view, Goal::NamespacePlaced { name, placement_id }).await
}

async fn apply_scope(
    progress: &ProgressArgs,
    admin: &Admin,
    name: &str,
    scope: Option<String>,
    allow: &[Consent],
) -> CliResult<ClusterView> {
    let view = admin.send(progress.request.prepare(DirectoryRequest::set_txn_scope(name, scope).allow(allow))).await?;
    progress.follow(admin, view, Goal::TxnScopeApplied(name)).await
}

/// A failure is only a warning, because the members keep trying, and several on one machine cannot all bind the same port.
async fn follow_settings(progress: &ProgressArgs, admin: &Admin, name: &str, settings: &NamespaceSettings) {
    if progress.waits()
        && *settings != NamespaceSettings::default()
        && let Err(error) = admin.wait_for_settings(name).await
    {
        print_message(MessageKind::Warning, &format!("the settings of {name} are recorded, but not confirmed by every member: {error}"));
    }
}

fn print_result(progress: &ProgressArgs, view: &ClusterView, name: &str) -> CliResult {
    let namespace = require_namespace(view, name)?;
    let target = if namespace.target.is_empty() { String::new() } else { format!("   target {}", namespace.target.join(",")) };
    let scope = namespace.txn_scope.as_ref().map(|scope| format!("   scope {scope}")).unwrap_or_default();
    let text =
        format!("{name} is {}   {}   voters {}{target}{scope}", state_name(namespace), namespace.strategy, namespace.voters.join(","));
    namespace.outage.iter().for_each(|outage| print_message(MessageKind::Warning, &outage.message));
    let members = namespace.voters.iter().chain(&namespace.learners).filter_map(|member| view.node(member));
    for node in members.filter(|node| !node.is_reachable && namespace.outage.is_none()) {
        print_message(MessageKind::Warning, &format!("{} is unreachable, and follows when it returns", node.name));
    }
    progress.request.print(view, namespace_json(namespace), &text)
}

impl RemoveArgs {
    async fn run(self) -> CliResult {
        let Self { name, force, yes, progress } = self;
        let admin = progress.request.admin()?;
        let id = require_namespace(&admin.send(DirectoryRequest::list()).await?, &name)?.id;
        if !yes && !progress.request.dry_run {
            confirm_at_terminal(&format!("This erases the namespace {name} with all its data"))?;
        }

        let view = admin.send(progress.request.prepare(DirectoryRequest::remove_namespace(&name, force))).await?;
        let view = progress.follow(&admin, view, Goal::NamespaceErased { name: &name, id, force }).await?;
        let leavers = view.namespaces.iter().find(|namespace| namespace.id == id).map_or(&[][..], |namespace| &namespace.leavers);
        let unscrubbed: Vec<_> = view.nodes.iter().filter(|node| node.unscrubbed.contains(&id)).map(|node| node.name.as_str()).collect();
        let history = History::replay(admin.audit_entries().await?.0);
        let copies = history.namespaces.get(&id.0).into_iter().flat_map(|namespace| &namespace.stays);
        let lost: BTreeSet<&String> = copies.filter(|copy| copy.state == CopyState::Lost).map(|copy| &copy.node).collect();
        let (state, mut text) = match (leavers.join(", "), unscrubbed.join(", ")) {
            (nodes, _) if !nodes.is_empty() => ("erasing", format!("{name} is removed, and not yet deleted on {nodes}")),
            (_, nodes) if !nodes.is_empty() => ("removed", format!("{name} is removed, and not yet scrubbed from the files of {nodes}")),
            _ if !lost.is_empty() => ("removed", format!("{name} is removed")),
            _ => ("removed", format!("{name} is removed, and scrubbed from its holders' files")),
        };
        if !lost.is_empty() {
            text += &format!("; its data may remain on disks that left the cluster without a scrub: {}", join(lost.iter().copied()));
        }
        unscrubbed.iter().filter_map(|node| view.scrub_obstacle(node)).for_each(|obstacle| print_message(MessageKind::Warning, &obstacle));
        progress.request.print(
            &view,
            json!({ "name": name, "state": state, "leavers": leavers, "unscrubbed": unscrubbed, "lost": lost }),
            &text,
        )
    }
}

async fn list(only: Option<&str>, args: ListArgs) -> CliResult {
    let mut view = args.connect_args.admin_for(only).await?.list().await?;
    if let Some(name) = only {
        view.namespaces = vec![require_namespace(&view, name)?.clone()];
        view.keyspaces.clear();
    }
    args.output.print(&view.namespaces.iter().map(namespace_json).collect(), |is_wide| namespaces_text(&view, is_wide))
}

/// A table of the namespaces, and the reasons why some cannot serve or move.
fn namespaces_text(view: &ClusterView, is_wide: bool) -> String {
    let mut notes = Vec::new();
    for namespace @ NamespaceView { name, .. } in &view.namespaces {
        let outage = namespace.outage.iter().map(|outage| outage.message.clone());
        let blocked = namespace.blocked.iter().map(|reason| format!("{name} cannot move: {reason}"));
        let outside = (!namespace.outside.is_empty()).then(|| format!("{name} has data outside its rule, on {}", join(&namespace.outside)));
        notes.extend(outage.chain(blocked).chain(outside).map(|note| (name.as_str(), note)));
    }
    // The lines of the listed namespaces come first, in their order.
    let waiting_names = view.namespaces.iter().filter(|it| it.waiting.is_some()).map(|it| it.name.as_str()).chain(std::iter::repeat(""));
    notes.extend(waiting_names.zip(view.namespace_waits()));
    fold_shard_messages(notes).iter().fold(namespaces_table(view, is_wide, state_name), |text, note| text + note + "\n")
}

pub(crate) fn namespaces_table(view: &ClusterView, is_wide: bool, state_of: impl Fn(&NamespaceView) -> &'static str) -> String {
    let mut headers =
        vec!["NAMESPACE", "STATE", "STRATEGY", "ORDER", "VOTERS", "PLACEMENT", "REGIONS", "EPOCH", "LEARNERS", "TARGET", "LEAVERS"];
    let column_count = if is_wide { headers.len() } else { 7 };
    let shows_kind = view.namespaces.iter().any(|namespace| !namespace.kind.is_empty());
    headers.truncate(column_count);
    headers.extend(shows_kind.then_some("KIND"));
    let (mut table, mut is_listed) = (Table::new(&headers), shard_filter());
    for namespace in &view.namespaces {
        let keyspace = namespace.keyspace.as_deref().filter(|name| !is_wide && view.keyspace(name).is_some());
        if !is_listed(keyspace, needs_attention(state_of(namespace))) {
            continue;
        }
        let NamespaceView { name, strategy, spec, epoch, .. } = namespace;
        let [voters, learners, target, leavers] =
            [&namespace.voters, &namespace.learners, &namespace.target, &namespace.leavers].map(|names| names.join(","));
        let (placement, regions, epoch) = (placement_name(namespace), spec.regions.to_string(), epoch.to_string());
        let cells = [
            name,
            shard_state(view, name, state_of(namespace)),
            strategy,
            order_name(namespace),
            &voters,
            &placement,
            &regions,
            &epoch,
            &learners,
            &target,
            &leavers,
        ];
        table.add_row(cells.into_iter().take(column_count).chain(shows_kind.then(|| kind_name(namespace))).map(or_dash));
    }
    if view.keyspaces.is_empty() {
        table.render()
    } else {
        format!("{}\n{}", table.render(), routes_table(view, &view.keyspaces, state_of))
    }
}

impl DescribeArgs {
    async fn run(self) -> CliResult {
        let only = self.only.namespace.as_deref();
        let name = self.name.as_deref().or(only).unwrap_or_default();
        let admin = self.any_node.admin_for(&self.list.connect_args, only.or(Some(name))).await?;
        let value = namespace_json(require_namespace(&admin.list().await?, name)?);
        self.list.output.print(&value, |_| {
            let mut table = Table::default();
            for (key, field) in value.as_object().into_iter().flatten() {
                let text = match field {
                    Value::Null => String::new(),
                    Value::String(text) => text.clone(),
                    Value::Array(names) => names.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
                    other => other.to_string(),
                };
                table.add_row([key.clone(), or_dash(&text)]);
            }
            table.render()
        })
    }
}

fn require_namespace<'a>(view: &'a ClusterView, name: &str) -> CliResult<&'a NamespaceView> {
    let message = || format!("there is no namespace `{}`; `concur namespace list` lists them", name.escape_debug());
    view.namespace(name).ok_or_else(|| Failure::new(ExitStatus::InvalidInput, message()))
}

/// The stage of life, unless the namespace cannot serve clients.
pub(crate) fn state_name(namespace: &NamespaceView) -> &'static str {
    match &namespace.outage {
        Some(outage) if outage.is_data_lost => "lost",
        Some(_) => "unavailable",
        None => namespace.state.as_str(),
    }
}

fn placement_name(namespace: &NamespaceView) -> String {
    if namespace.preferred_voters.is_empty() {
        return namespace.spec.placement.to_string();
    }
    format!("prefers {}", namespace.preferred_voters.join(","))
}

fn kind_name(namespace: &NamespaceView) -> &str {
    if namespace.kind.is_empty() { "store" } else { &namespace.kind }
}

fn order_name(namespace: &NamespaceView) -> &'static str {
    if namespace.is_per_key { "per-key" } else { "total" }
}

fn namespace_json(namespace: &NamespaceView) -> Value {
    let (replicas, survive) = match namespace.spec.placement {
        Placement::Planned { replicas, survive } => (Some(replicas), Some(survive.name())),
        _ => (None, None),
    };
    let (regions, jurisdiction) = match &namespace.spec.regions {
        RegionRule::Regions(regions) => (Some(regions), None),
        RegionRule::Jurisdiction(jurisdiction) => (None, Some(jurisdiction)),
        _ => (None, None),
    };
    let NamespaceSettings { quota_bytes, share, lead, reads, etcd_port, zookeeper_port, move_interval_ms, open, history_ms, .. } =
        namespace.spec.settings.or(&namespace.configured_settings);
    let default_interval_ms = u64::try_from(namespace.spec.settings.move_interval().as_millis()).ok().filter(|interval| *interval > 0);
    json!({
        "name": namespace.name,
        "id": format!("{:x}", namespace.id.0),
        "state": state_name(namespace),
        "outage": namespace.outage.as_ref().map(|outage| &outage.message),
        "primary": namespace.is_primary,
        "kind": kind_name(namespace),
        "strategy": namespace.strategy,
        "order": order_name(namespace),
        "pinned": replicas.is_none(),
        "replicas": replicas,
        "survive": survive,
        "regions": regions,
        "jurisdiction": jurisdiction,
        "protected": namespace.is_protected,
        "open": open,
        "epoch": namespace.epoch,
        "voters": namespace.voters,
        "preferred_voters": namespace.preferred_voters,
        "learners": namespace.learners,
        "target": namespace.target,
        "leavers": namespace.leavers,
        "former_holders": namespace.former_holders,
        "dropped_voters": namespace.dropped_voters,
        "outside": namespace.outside,
        "blocked": namespace.blocked,
        "waiting": namespace.waiting,
        "withdrawal": namespace.withdrawal,
        "lead": lead,
        "quota_bytes": quota_bytes,
        "history_ms": history_ms.filter(|period_ms| *period_ms != 0),
        "share": share,
        "reads": reads,
        "txn_scope": namespace.txn_scope,
        "keyspace": namespace.keyspace,
        "etcd_port": etcd_port,
        "zookeeper_port": zookeeper_port,
        "move_interval_ms": move_interval_ms.or(default_interval_ms),
        "local_reads_ms": namespace.local_reads_ms,
    })
}

fn parse_size(text: &str) -> Result<u64, String> {
    concur_base::parse_size(text).ok_or_else(|| "expected a number of bytes, or a size such as 8GiB".into())
}

fn parse_share(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| "expected a whole number from 1 to 100".into())
}

/// A number without a unit is refused, and so is `1M`, because a minute in place of a month would discard the history.
fn parse_history_ms(text: &str) -> Result<u64, String> {
    if text == "0" {
        return Ok(0);
    }
    let period = concur_base::parse_duration(text).filter(|_| !text.trim().ends_with('M'));
    let period_ms = period.and_then(|period| u64::try_from(period.as_nanos().div_ceil(1_000_000)).ok());
    period_ms.ok_or_else(|| "expected 0, or a duration with a unit: 15min, 26h, 7d".into())
}

fn parse_interval_ms(text: &str) -> Result<u64, String> {
    let interval_ms = parse_seconds(text).and_then(|interval| u64::try_from(interval.as_millis()).ok());
    interval_ms.ok_or_else(|| "expected seconds or a duration with a unit: 0, 30s, 2min".into())
}
