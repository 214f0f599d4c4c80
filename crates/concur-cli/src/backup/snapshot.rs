//! `concur snapshot …`, `concur backup …` and `concur recover`: save and restore one namespace or all, and recover from a permanent loss of
//! quorum.
//!
//! A snapshot is verified as it arrives, and renamed into place once it is complete and durable. Restore and recovery work on the files of
//! a stopped node.

mod backup;
mod save;
mod summary;

pub(crate) use backup::BackupCommand;

use crate::access::password::RootPasswordArgs;
use crate::backup::files::parse_renaming;
use crate::connection::parse_endpoint;
use crate::start::serve;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::OutputArgs;
use clap::{Args, Subcommand};
use concur::{Member, RunError, System};
use concur_backup::{FileOptions, OfflineError, RecoveryOptions, RestoredNamespace, RootPassword, RuleOverrides, SnapshotInfo};
use save::SaveArgs;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use summary::{concur_details, concur_headline, concur_json, recovery_json, recovery_text, restored_json, restored_text};

/// Save, verify and restore snapshots
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a snapshot of a member's state
    Save(Box<SaveArgs>),
    /// Verify a snapshot and show its contents
    #[command(alias = "verify")]
    Status(SnapshotStatusArgs),
    /// Create a new cluster member's data directory from snapshots; for a running cluster, see `concur restore`
    ///
    /// Accepts Concur snapshots and etcd snapshots (`etcdctl snapshot save`). Restore every member of the new cluster from the same files,
    /// each with its own name and directory, then start them with `concur serve` and the same member list. The new cluster gets a new
    /// cluster ID, so members of the old one cannot join it by mistake.
    Restore(Box<RestoreArgs>),
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotStatusArgs {
    /// Snapshot file
    file: PathBuf,
    /// Skip the SHA-256 check of an etcd snapshot; a database copied from a data directory has no hash
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Snapshot files, one per namespace; the other namespaces start empty
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Namespaces to restore the files into, one for each [default: those that they were saved from]
    #[arg(long, short = 'n', value_delimiter = ',', value_name = "NAME,…")]
    namespace: Vec<String>,
    #[command(flatten)]
    new_member: NewMemberArgs,
    /// Skip the SHA-256 check of an etcd snapshot; a database copied from a data directory has no hash
    #[arg(long)]
    skip_hash_check: bool,
    #[command(flatten)]
    bump_args: BumpRevisionArgs,
    #[command(flatten)]
    rule_args: RuleOverrideArgs,
    #[command(flatten)]
    output: OutputArgs,
}

// The flags that describe the member to create, its system and its data directory.
#[derive(Debug, Args)]
pub(crate) struct NewMemberArgs {
    /// Data directory, which must be empty or absent [default: NAME.concur]
    #[arg(long, env = "CONCUR_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Member name
    #[arg(long, env = "CONCUR_NAME", value_name = "NAME")]
    name: Option<String>,
    /// Configuration file (TOML), the same as for `concur serve`
    #[arg(long, env = "CONCUR_CONFIG", value_name = "FILE", conflicts_with_all = ["initial_cluster", "initial_advertise_peer_urls"])]
    config: Option<PathBuf>,
    /// Initial members and their peer URLs
    #[arg(long, env = "CONCUR_INITIAL_CLUSTER", value_name = "NAME=URL,…", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    /// Peer URL, for a single-member cluster
    #[arg(long, env = "CONCUR_INITIAL_ADVERTISE_PEER_URLS", value_parser = parse_endpoint, value_name = "URL")]
    initial_advertise_peer_urls: Option<String>,
    /// Token that distinguishes clusters with the same members
    #[arg(long, env = "CONCUR_INITIAL_CLUSTER_TOKEN", hide_env_values = true, value_name = "TEXT")]
    initial_cluster_token: Option<String>,
    /// Consensus strategy (see `concur strategy list`); with --config, set it in the file
    #[arg(long, env = "CONCUR_STRATEGY", value_name = "NAME", conflicts_with = "config")]
    strategy: Option<String>,
}

// The flags that set the revision and the epoch at which the restored store continues.
#[derive(Debug, Args)]
pub(crate) struct BumpRevisionArgs {
    /// Increase the revision by this amount, so that clients never see a revision twice. Only a file in etcd's format needs it
    #[arg(
        long,
        env = "CONCUR_BUMP_REVISION",
        value_name = "COUNT",
        default_value = "0",
        hide_default_value = true,
        requires = "mark_compacted"
    )]
    bump_revision: u64,
    /// Mark all revisions before the bumped revision as compacted, which cancels old watches
    #[arg(long, env = "CONCUR_MARK_COMPACTED", requires = "bump_revision")]
    mark_compacted: bool,
    /// Start in this epoch or a later one, so that locks' fencing tokens exceed those of the old cluster
    #[arg(long, env = "CONCUR_MIN_EPOCH", value_parser = clap::value_parser!(u64).range(..1 << 54), value_name = "EPOCH")]
    min_epoch: Option<u64>,
}

impl BumpRevisionArgs {
    pub(crate) fn file_options(&self) -> FileOptions {
        FileOptions { raise: self.bump_revision, epoch_min: self.min_epoch.unwrap_or(0), ..FileOptions::default() }
    }
}

// The flags that change the residency and access rules of the restored namespaces.
#[derive(Debug, Args)]
struct RuleOverrideArgs {
    /// Replace a region's name in the residency rules; pass the same flags for every member
    #[arg(long, value_delimiter = ',', value_parser = parse_renaming, value_name = "OLD=NEW,…")]
    rename_region: Vec<(String, String)>,
    /// Remove the residency rule of these namespaces, so that they may be in any region
    #[arg(long, value_delimiter = ',', value_name = "NAMESPACE,…")]
    lift_residency_rule: Vec<String>,
    #[command(flatten)]
    password_args: RootPasswordArgs,
}

impl RuleOverrideArgs {
    fn residency_overrides(&self) -> RuleOverrides {
        let mut overrides = RuleOverrides::default();
        overrides.renamed_regions.extend(self.rename_region.iter().cloned());
        overrides.lifted_namespaces.extend(self.lift_residency_rule.iter().cloned());
        overrides
    }

    fn to_overrides(&self) -> CliResult<RuleOverrides> {
        let mut overrides = self.residency_overrides();
        overrides.root_password = self.password_args.read()?.map(RootPassword::new);
        Ok(overrides)
    }
}

/// The flags of `concur recover` for the data directory of a stopped node.
#[derive(Debug, Args)]
pub(crate) struct OfflineRecoveryArgs {
    /// Instead, make one stopped node the only member in each of its namespaces; the last resort without a directory
    #[arg(long)]
    pub(crate) force_new_cluster: bool,
    /// Data directory of the stopped node
    #[arg(long, env = "CONCUR_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// Recover even if a namespace has a quorum on other nodes; they will exit, and their latest writes are lost
    #[arg(long)]
    ignore_quorum: bool,
    /// Recover even if this node's state has diverged from the other members'
    #[arg(long)]
    accept_divergence: bool,
    /// Recover a node that lacks the protected primary namespace, which leaves the new cluster open
    #[arg(long)]
    accept_open: bool,
    /// An exported audit log, in which to look for erasures that this node has missed
    #[arg(long, env = "CONCUR_AUDIT_LOG", value_name = "FILE")]
    audit_log: Option<PathBuf>,
    /// Recover nothing, but show the namespaces that it would lose, and the erasures that it would undo
    #[arg(long, value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    password_args: RootPasswordArgs,
}

impl SnapshotCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Save(save) => save.run(),
            Self::Status(status) => status.run(),
            Self::Restore(restore) => restore.run(),
        }
    }
}

impl SnapshotStatusArgs {
    fn run(self) -> CliResult {
        let size_bytes = std::fs::metadata(&self.file).map_err(|error| read_failure(&self.file, &error))?.len();
        let options = FileOptions { skip_hash: self.skip_hash_check, ..FileOptions::default() };
        let contents =
            concur_backup::inspect_file(&self.file, options).map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))?;
        let file = self.file.display();
        match &contents {
            SnapshotInfo::Concur(summary) => self.output.print(&concur_json(summary, &self.file, size_bytes), |_| {
                let namespace = summary.namespace().map(|name| format!("   {}", name.escape_debug())).unwrap_or_default();
                format!("{file} is intact{namespace}   {}\n{}", concur_headline(summary, size_bytes), concur_details(summary))
            }),
            SnapshotInfo::Etcd(summary) => self.output.print(&summary::etcd_json(summary, &self.file, size_bytes), |_| {
                format!("{file} is intact   {}\n{}", summary::etcd_headline(summary, size_bytes), summary::etcd_details(summary))
            }),
        }
    }
}

impl RestoreArgs {
    fn run(self) -> CliResult {
        let file_options = FileOptions { skip_hash: self.skip_hash_check, ..self.bump_args.file_options() };
        if ![0, self.files.len()].contains(&self.namespace.len()) {
            return Err(Failure::new(ExitStatus::UsageError, "--namespace needs one name for each file"));
        }
        let mut overrides = self.rule_args.to_overrides()?;
        overrides.namespaces.extend(self.files.iter().cloned().zip(self.namespace.iter().cloned()));
        let member = self.new_member.restore_with(self.new_member.build_system()?, |system, name, data_dir| {
            let restored = system.restore_snapshots(name, data_dir, &self.files, file_options, &overrides)?;
            restored.warnings.iter().for_each(|warning| print_message(MessageKind::Warning, warning));
            Ok(restored.namespaces)
        })?;
        if overrides.root_password.is_some() {
            member
                .namespaces
                .iter()
                .filter_map(RestoredNamespace::kept_password_warning)
                .for_each(|text| print_message(MessageKind::Warning, &text));
        }
        print_message(MessageKind::Note, "a snapshot has no audit log, so any later erasures are unknown, and their keys return");
        print_message(MessageKind::Note, ONLINE_RESTORE_HINT);
        self.output.print(&member.to_json(), |_| member.to_text() + concur_backup::EFFECT_ON_APPLICATIONS + RESTORE_NEXT_STEPS)
    }
}

const ONLINE_RESTORE_HINT: &str = "this changes no running cluster; `concur restore` brings a backup back into one";

const RESTORE_NEXT_STEPS: &str = "next: restore every other member from the same files, then start all of them with the same members, by `concur serve` or `concur zookeeper`\n\
    note: the members then take a later epoch from the clock, so that locks' fencing tokens increase; if a clock is or was wrong, restore with --min-epoch\n";

/// A member whose data directory has been created.
pub(crate) struct RestoredMember {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// The number of members in the system.
    pub(crate) member_count: usize,
    namespaces: Vec<RestoredNamespace>,
}

impl RestoredMember {
    pub(crate) fn to_json(&self) -> Value {
        json!({
            "name": self.name,
            "data_dir": self.data_dir.display().to_string(),
            "namespaces": self.namespaces.iter().map(restored_json).collect::<Vec<_>>(),
        })
    }

    pub(crate) fn to_text(&self) -> String {
        restored_text(&self.name, &self.data_dir, &self.namespaces)
    }
}

impl NewMemberArgs {
    /// Creates the member's data directory from snapshot files.
    pub(crate) fn restore(&self, files: &[PathBuf], file_options: FileOptions) -> CliResult<RestoredMember> {
        self.restore_with(self.build_system()?, |system, name, data_dir| {
            Ok(system.restore_snapshots(name, data_dir, files, file_options, &RuleOverrides::default())?.namespaces)
        })
    }

    /// Calls `restore` with the system, the member's name and its data directory.
    fn restore_with(
        &self,
        system: System,
        restore: impl FnOnce(&System, &str, Option<PathBuf>) -> Result<Vec<RestoredNamespace>, RunError>,
    ) -> CliResult<RestoredMember> {
        let name = self.name_in(&system)?;
        let namespaces = restore(&system, &name, self.data_dir.clone()).map_err(offline_failure)?;
        let data_dir = self.data_dir.clone().unwrap_or_else(|| system.data_dir_of(&name));
        Ok(RestoredMember { name, data_dir, member_count: system.members.len(), namespaces })
    }

    fn name_in(&self, system: &System) -> CliResult<String> {
        match (&self.name, &system.members[..]) {
            (Some(name), _) | (None, [Member { name, .. }]) => Ok(name.clone()),
            (None, _) => Err(Failure::new(ExitStatus::UsageError, "the system has several members: specify the one to create with --name")),
        }
    }

    /// Builds the system of the restored cluster.
    fn build_system(&self) -> CliResult<System> {
        let mut system = match &self.config {
            Some(file) => serve::system_from_file(file)?,
            None => {
                let mut members = serve::parse_initial_cluster(&self.initial_cluster)?;
                if members.is_empty() {
                    let peer = self.initial_advertise_peer_urls.as_deref().unwrap_or("127.0.0.1:2380");
                    members.push(Member::new(self.name.as_deref().unwrap_or("default"), peer, ""));
                }
                let decision_making = serve::parse_strategy(self.strategy.as_deref())?;
                System { quorum_size: members.len(), members, decision_making, data_dir: PathBuf::new(), ..System::default() }
            }
        };
        if let Some(token) = &self.initial_cluster_token {
            system.cluster_token.clone_from(token);
        }
        Ok(system)
    }
}

const DATA_LOSS_WARNING: &str = "\
this turns one node into a new cluster, without a quorum. Use it only if the quorum is lost permanently:
- acknowledged writes that this node never received are lost, and there is no way to tell which
- lost members that restart on their old data and cannot reach this node may continue the old cluster, causing a split brain
If you can restore a quorum, or the data directory of one lost member, do that instead: then nothing is lost. If several nodes survived,
run this on a copy of each, and use the one with the highest epoch, then the highest revision. Back up the data directory first";

impl OfflineRecoveryArgs {
    pub(crate) fn run(self, yes: bool, output: &OutputArgs) -> CliResult {
        let data_dir = self.data_dir.ok_or_else(|| Failure::new(ExitStatus::UsageError, "--force-new-cluster needs --data-dir"))?;
        if !yes && !self.dry_run {
            let next_step = "--dry-run lists the erasures that it would undo. Then add --yes";
            let message = format!("nothing was changed, because --yes is missing: {DATA_LOSS_WARNING}.\n{next_step}");
            return Err(Failure::new(ExitStatus::UsageError, message));
        }
        print_message(MessageKind::Note, DATA_LOSS_WARNING);
        let mut options = RecoveryOptions::default();
        options.accept_divergence = self.accept_divergence;
        options.accept_open = self.accept_open;
        options.audit_log = self.audit_log;
        options.dry_run = self.dry_run;
        (options.ignore_quorum, options.root_password) = (self.ignore_quorum, self.password_args.read()?.map(RootPassword::new));
        let report = crate::program_registry::get().recover(&data_dir, &options).map_err(offline_failure)?;
        let recovered = report.groups;
        let residency_warnings = recovered.iter().filter_map(|recovered| summary::residency_warning(&data_dir, recovered));
        for warning in residency_warnings.chain(report.warnings.iter().cloned()) {
            print_message(MessageKind::Warning, &warning);
        }
        let undated_note = "any erasures that only the lost nodes had recorded are unknown, and their keys return";
        print_message(MessageKind::Note, report.unknown_erasures.as_deref().unwrap_or(undated_note));
        if self.dry_run {
            let value = json!({ "data_dir": data_dir.display().to_string(), "dry_run": true, "warnings": report.warnings });
            return output.print(&value, |_| "dry run; nothing was recovered\n".into());
        }

        let value = json!({
            "data_dir": data_dir.display().to_string(),
            "namespaces": recovered.iter().map(|recovered| recovery_json(&data_dir, recovered)).collect::<Vec<_>>(),
        });
        output.print(&value, |_| recovery_text(&data_dir, &recovered))
    }
}

pub(crate) fn offline_failure(error: RunError) -> Failure {
    let exit_status = match &error {
        RunError::Offline(OfflineError::Node(error)) if error.is_etcd_directory() => ExitStatus::InvalidInput,
        RunError::Offline(OfflineError::Node(_)) | RunError::Node { .. } | RunError::Io { .. } => ExitStatus::Failure,
        _ => ExitStatus::InvalidInput,
    };
    Failure::new(exit_status, error.message())
}

fn read_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(ExitStatus::InvalidInput, format!("cannot read {}: {error}", path.display()))
}
