//! `concur snapshot …` and `concur recover`: save a snapshot, restore a cluster from it, and the last resort after a loss of quorum.
//!
//! A snapshot is checked as it arrives, and gets its name once it is complete and durable. Restoring and recovering work on the files of a
//! stopped node.

mod save;
mod show;

use crate::exit::{Exit, Failure, Outcome, Tone, say};
use crate::output::Output;
use crate::reach::endpoint;
use crate::serve;
use clap::{Args, Subcommand};
use concur::offline::{self, FileOptions, Held, OfflineError, Restored};
use concur::{Member, RunError, System};
use save::Save;
use serde_json::{Value, json};
use show::{figures, forced_text, forced_value, namespace_of, rest, restored_text, restored_value, value};
use std::path::{Path, PathBuf};

/// Save snapshots, check them, and restore a cluster from them
#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Save a snapshot of a member's state
    Save(Save),
    /// Check a snapshot, and show what it contains
    Status(Status),
    /// Create the data directory of a new cluster's member from snapshots
    ///
    /// Snapshots of Concur and of etcd (`etcdctl snapshot save`) are both accepted. Restore every member of the new cluster from the same files,
    /// each with its own name and directory, and then start them with `concur serve` and the same members. The new cluster has its own
    /// cluster ID, so that members of the old one cannot join it by mistake.
    Restore(Restore),
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    /// The snapshot file
    file: PathBuf,
    /// Do not check the SHA-256 at the end of an etcd snapshot: a file copied from a data directory has none
    #[arg(long, env = "CONCUR_SKIP_HASH_CHECK")]
    skip_hash_check: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The snapshots, one for each namespace that does not start empty
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    founder: Founder,
    /// Do not check the SHA-256 at the end of an etcd snapshot: a file copied from a data directory has none
    #[arg(long, env = "CONCUR_SKIP_HASH_CHECK")]
    skip_hash_check: bool,
    #[command(flatten)]
    raised: Raised,
    #[command(flatten)]
    output: Output,
}

// Which member of which system is made, and where.
#[derive(Debug, Args)]
pub(crate) struct Founder {
    /// The member's data directory, which must be empty or not exist [default: NAME.concur]
    #[arg(long, env = "CONCUR_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
    /// The member's name
    #[arg(long, env = "CONCUR_NAME", value_name = "NAME")]
    name: Option<String>,
    /// The system's TOML file, the same as for `concur serve`
    #[arg(long, env = "CONCUR_CONFIG", value_name = "FILE", conflicts_with_all = ["initial_cluster", "initial_advertise_peer_urls"])]
    config: Option<PathBuf>,
    /// All members with their peer URLs
    #[arg(long, env = "CONCUR_INITIAL_CLUSTER", value_name = "NAME=URL,…", value_delimiter = ',')]
    initial_cluster: Vec<String>,
    /// The peer URL of a single member
    #[arg(long, env = "CONCUR_INITIAL_ADVERTISE_PEER_URLS", value_parser = endpoint, value_name = "URL")]
    initial_advertise_peer_urls: Option<String>,
    /// A token that distinguishes clusters with the same members
    #[arg(long, env = "CONCUR_INITIAL_CLUSTER_TOKEN", value_name = "TEXT")]
    initial_cluster_token: Option<String>,
    /// The strategy, one of those that `concur strategies` lists; with --config, the file names it
    #[arg(long, env = "CONCUR_STRATEGY", value_name = "NAME", conflicts_with = "config")]
    strategy: Option<String>,
}

// At which revision the store goes on.
#[derive(Debug, Args)]
pub(crate) struct Raised {
    /// Raise the revision by this number, so that clients never see a revision twice
    #[arg(
        long,
        env = "CONCUR_BUMP_REVISION",
        value_name = "COUNT",
        default_value = "0",
        hide_default_value = true,
        requires = "mark_compacted"
    )]
    pub(crate) bump_revision: u64,
    /// Mark all revisions before the raised one as compacted, so that old watches end
    #[arg(long, env = "CONCUR_MARK_COMPACTED", requires = "bump_revision")]
    mark_compacted: bool,
}

/// The last resort when a quorum is lost for good: make one node a new cluster
///
/// Works on the data directory of a stopped node. Writes that the lost members acknowledged and this node never received are lost.
#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// Make this node the only member in each of its namespaces
    #[arg(long, env = "CONCUR_FORCE_NEW_CLUSTER", required = true)]
    force_new_cluster: bool,
    /// The data directory of the node
    #[arg(long, env = "CONCUR_DATA_DIR", value_name = "DIRECTORY")]
    data_dir: PathBuf,
    /// Confirm that acknowledged writes may be lost
    #[arg(long, env = "CONCUR_YES")]
    yes: bool,
    #[command(flatten)]
    output: Output,
}

impl Snapshot {
    pub(crate) fn run(self) -> Outcome {
        match self {
            Self::Save(save) => save.run(),
            Self::Status(status) => status.run(),
            Self::Restore(restore) => restore.run(),
        }
    }
}

impl Status {
    fn run(self) -> Outcome {
        let bytes = std::fs::metadata(&self.file).map_err(|error| unreadable(&self.file, &error))?.len();
        let options = FileOptions { skip_hash: self.skip_hash_check, ..FileOptions::default() };
        let held = offline::look(&self.file, options).map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?;
        let file = self.file.display();
        match &held {
            Held::Concur(summary) => self.output.show(&value(summary, &self.file, bytes), |_| {
                let namespace = namespace_of(summary).map(|name| format!("   {name}")).unwrap_or_default();
                format!("{file} is intact{namespace}   {}\n{}", figures(summary, bytes), rest(summary))
            }),
            Held::Etcd(summary) => self.output.show(&show::etcd_value(summary, &self.file, bytes), |_| {
                format!("{file} is intact   {}\n{}", show::etcd_figures(summary, bytes), show::etcd_rest(summary))
            }),
        }
    }
}

impl Restore {
    fn run(self) -> Outcome {
        let taken = FileOptions { skip_hash: self.skip_hash_check, raise: self.raised.bump_revision };
        let made = self.founder.make(&self.files, taken)?;
        self.output.show(&made.value(), |_| made.text() + RESTORED_NEXT)
    }
}

const RESTORED_NEXT: &str =
    "next: restore every other member from the same files, then start all of them with `concur serve` and the same members\n";

/// A member that was made.
pub(crate) struct Made {
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    /// How many members the system has.
    pub(crate) members: usize,
    restored: Vec<Restored>,
}

impl Made {
    pub(crate) fn value(&self) -> Value {
        json!({
            "name": self.name,
            "data_dir": self.data_dir.display().to_string(),
            "namespaces": self.restored.iter().map(restored_value).collect::<Vec<_>>(),
        })
    }

    pub(crate) fn text(&self) -> String {
        restored_text(&self.name, &self.data_dir, &self.restored)
    }
}

impl Founder {
    /// Makes the member's data directory from files.
    pub(crate) fn make(&self, files: &[PathBuf], taken: FileOptions) -> Outcome<Made> {
        let system = self.system()?;
        let name = match (&self.name, &system.members[..]) {
            (Some(name), _) => name.clone(),
            (None, [only]) => only.name.clone(),
            (None, _) => return Err(Failure::new(Exit::Usage, "the system has several members: say with --name which one to create")),
        };
        let restored = system.restore(&name, self.data_dir.clone(), files, taken).map_err(failure)?;
        let data_dir = self.data_dir.clone().unwrap_or_else(|| system.data_dir_of(&name));
        Ok(Made { name, data_dir, members: system.members.len(), restored })
    }

    /// The system that is to go on from the files.
    fn system(&self) -> Outcome<System> {
        let mut system = match &self.config {
            Some(file) => serve::system_of_file(file)?,
            None => {
                let mut members = serve::members_of(&self.initial_cluster)?;
                if members.is_empty() {
                    let peer = self.initial_advertise_peer_urls.as_deref().unwrap_or("127.0.0.1:2380");
                    members.push(Member::new(self.name.as_deref().unwrap_or("default"), peer, ""));
                }
                let decision_making = serve::decision_making_of(self.strategy.as_deref())?;
                System { quorum_size: members.len(), members, decision_making, data_dir: PathBuf::new(), ..System::default() }
            }
        };
        if let Some(token) = &self.initial_cluster_token {
            system.cluster_token.clone_from(token);
        }
        Ok(system)
    }
}

const AT_STAKE: &str = "\
this makes one node a cluster of its own, without a quorum. Use it only if the quorum is lost permanently:
- writes that the lost members acknowledged and this node never received are lost, and nobody can tell which
- lost members that start again on their old data and cannot reach this one may continue the old cluster: two histories
If you can bring back a quorum, or the data directory of one lost member, do that instead: then nothing is lost. If several nodes survived,
run this on a copy of each, and use the one with the highest epoch, then the highest revision. Copy the data directory first";

impl Recover {
    pub(crate) fn run(self) -> Outcome {
        if !self.yes {
            let what = format!("nothing was changed, because --yes is missing: {AT_STAKE}. Then add --yes");
            return Err(Failure::new(Exit::Usage, what));
        }
        say(Tone::Note, AT_STAKE);
        let forced = offline::go_on_alone(&self.data_dir, concur::find).map_err(|error| failure(error.into()))?;
        let value = json!({
            "data_dir": self.data_dir.display().to_string(),
            "namespaces": forced.iter().map(|forced| forced_value(&self.data_dir, forced)).collect::<Vec<_>>(),
        });
        self.output.show(&value, |_| forced_text(&self.data_dir, &forced))
    }
}

fn failure(error: RunError) -> Failure {
    let exit = match &error {
        RunError::Offline(OfflineError::Node(error)) if error.is_etcd_directory() => Exit::Invalid,
        RunError::Offline(OfflineError::Node(_)) | RunError::Node { .. } | RunError::Io { .. } => Exit::Failure,
        RunError::Offline(_) | RunError::Invalid(_) | RunError::NoSuchMember { .. } | RunError::NoAddress { .. } => Exit::Invalid,
    };
    Failure::new(exit, error.to_string())
}

fn cannot(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Failure, format!("cannot {what} {}: {error}", path.display()))
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Invalid, format!("cannot read {}: {error}", path.display()))
}
