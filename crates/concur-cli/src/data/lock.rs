//! `concur lock` and `concur elect`: run a command while holding a lock.

mod direct_exec;
mod job_control;
mod list;
mod supervisor;
mod watchdog;

pub(crate) use watchdog::run as run_watchdog;

use crate::connection::{ConnectArgs, block_on, parse_timeout};
use crate::data::store::{NamespaceArgs, format_lease_id};
use crate::start::signals::{FORWARDED, Signals};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, from_exit_code, print_message};
use crate::terminal::output::{OutputArgs, escape_bytes, insert_bytes, own_variable, unless_reader_leaves};
use crate::terminal::seconds::parse_seconds;
use clap::{Args, Subcommand};
use concur_client::{Leader, Lock, LockError, LockMode, LockOptions, Sequencer, Store, admin};
use serde_json::{Map, Value, json};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::num::NonZeroU32;
use std::time::Duration;

/// The exit code if the wait time has passed.
const BUSY_CODE: i32 = 75;
/// The exit code if the lock may have been lost while the command ran.
const LOST_CODE: i32 = 76;
/// The exit codes if the command cannot be executed or does not exist, as in a shell.
const NOT_EXECUTABLE_CODE: i32 = 126;
const NOT_FOUND_CODE: i32 = 127;
/// How long an interrupted waiter gives its lease's revocation, which runs in the background.
const WITHDRAWAL_TIME: Duration = Duration::from_millis(500);

const COMMAND_HELP: &str = "The command gets CONCUR_LOCK_TOKEN and CONCUR_LOCK_SEQUENCER, but no password. Its process group gets \
    SIGTERM when --ttl passes without a renewal, and \
    SIGKILL before --lock-delay has passed too, or at once if the lease is revoked or a key is deleted.\n\
    The exit code is the command's, or 75 if --wait-time passed, or 76 if the lock may have been lost.";

/// Run a command while holding a lock, or list holders and waiters
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, disable_help_subcommand = true)]
#[command(override_usage = "concur lock [OPTIONS] <NAME> -- <COMMAND>...\n       \
                            concur lock [OPTIONS] --check <SEQUENCER>\n       \
                            concur lock list [OPTIONS] [NAME]")]
pub(crate) struct LockCommand {
    #[command(subcommand)]
    verb: Option<LockVerb>,
    #[command(flatten)]
    args: LockArgs,
}

#[derive(Debug, Subcommand)]
enum LockVerb {
    List(list::ListArgs),
}

/// Run a command while holding a lock
#[derive(Debug, Args)]
#[command(after_help = COMMAND_HELP)]
#[command(mut_arg("format", |flag| own_variable("CONCUR_LOCK_OUTPUT")(flag).help("Output format of --check")))]
pub(crate) struct LockArgs {
    /// Name of the lock
    #[arg(required_unless_present = "check", requires = "command")]
    name: Option<String>,
    /// Share the lock with other shared holders
    #[arg(long, conflicts_with = "limit")]
    shared: bool,
    /// Allow this many holders
    #[arg(long, value_name = "COUNT")]
    limit: Option<NonZeroU32>,
    /// Only check a sequencer; exit with 1 unless it holds its lock
    #[arg(long, value_name = "SEQUENCER", conflicts_with_all = ["name", "command"])]
    check: Option<Sequencer>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    holder: HolderArgs,
}

/// Run a command while leading an election
///
/// `concur lock list NAME` lists the leader and the other candidates.
#[derive(Debug, Args)]
#[command(after_help = COMMAND_HELP)]
#[command(mut_arg("format", |flag| own_variable("CONCUR_ELECT_OUTPUT")(flag).help("Output format of --observe")))]
pub(crate) struct ElectArgs {
    /// Name of the election
    name: String,
    /// Value that observers see, such as the leader's address
    #[arg(long, env = "CONCUR_ELECT_VALUE", default_value = "", hide_default_value = true)]
    value: String,
    /// Only print the leader's value at each change, or "(no leader)"
    #[arg(long, conflicts_with = "command", required_unless_present = "command")]
    observe: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    holder: HolderArgs,
}

#[derive(Debug, Args)]
struct HolderArgs {
    /// How long the lock is held without a renewal
    #[arg(long, env = "CONCUR_LOCK_TTL", value_parser = parse_timeout, default_value = "10s", value_name = "DURATION")]
    ttl: Duration,
    /// How much longer it stays taken, so that the command can stop
    #[arg(long, env = "CONCUR_LOCK_DELAY", value_parser = parse_duration, default_value = "5s", value_name = "DURATION")]
    lock_delay: Duration,
    /// How long to wait; 0 only tries [default: no limit]
    #[arg(long, env = "CONCUR_LOCK_WAIT_TIME", value_parser = parse_duration, value_name = "DURATION")]
    wait_time: Option<Duration>,
    #[command(flatten)]
    namespace: NamespaceArgs,
    /// Keyspace, in place of a namespace; the name needs a {tag}, unless its route has one shard
    // It has no variable. A script that sets CONCUR_KEYSPACE for its keys must keep the lock that its other copies take.
    #[arg(long, conflicts_with = "namespace", value_name = "NAME")]
    keyspace: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
    /// The command and its arguments
    #[arg(last = true)]
    command: Vec<OsString>,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_seconds(text).ok_or_else(|| "expected seconds or a duration with a unit: 0, 500ms, 2min".into())
}

impl LockCommand {
    pub(crate) fn run(self) -> CliResult {
        match self.verb {
            Some(LockVerb::List(list)) => block_on(list.run()),
            None => self.args.run(),
        }
    }
}

impl LockArgs {
    fn run(self) -> CliResult {
        block_on(async {
            if let Some(sequencer) = &self.check {
                let store = self.holder.open(sequencer.claim().name()).await?;
                let is_held = store.client().diagnose(store.check(sequencer).await).await?;
                self.output.print(&json!({ "held": is_held }), |_| String::new())?;
                return if is_held { Ok(()) } else { Err(Failure::new(ExitStatus::Failure, "the sequencer no longer holds its lock")) };
            }
            let mode = self.limit.map_or(if self.shared { LockMode::Shared } else { LockMode::Exclusive }, LockMode::Counted);
            let name = self.name.unwrap_or_default();
            let store = self.holder.open(name.as_bytes()).await?;
            self.holder.run(&store, &name, store.acquire(name.clone(), self.holder.options().with_mode(mode))).await
        })
    }
}

impl ElectArgs {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            let store = self.holder.open(self.name.as_bytes()).await?;
            if !self.observe {
                let campaign = store.campaign(self.name.clone(), self.value, self.holder.options());
                return self.holder.run(&store, &self.name, campaign).await;
            }
            let mut observer = store.observe(self.name.clone());
            let mut leader = store.client().diagnose(observer.next().await).await?;
            loop {
                let text = leader.as_ref().map_or("(no leader)".into(), |leader| escape_bytes(&leader.value));
                self.output.print_stream_item(&json!({ "leader": leader.as_ref().map(leader_json) }), |_| text + "\n")?;
                let mut result = unless_reader_leaves(observer.next()).await?;
                if let Some(error) = result.as_ref().err().filter(|error| error.is_transient()) {
                    print_message(MessageKind::Warning, &format!("cannot read the leader, which may have changed; retrying: {error}"));
                    result = unless_reader_leaves(observer.next_retrying()).await?;
                }
                leader = store.client().diagnose(result).await?;
            }
        })
    }
}

impl HolderArgs {
    /// The namespace, or the keyspace's shard for a lock's name.
    async fn open(&self, name: &[u8]) -> CliResult<Store> {
        let admin = self.connect.admin()?;
        match &self.keyspace {
            Some(keyspace) => Ok(admin.keyspace(keyspace)?.shard(name).await.map_err(admin::Error::from)?),
            None => Ok(admin.store(self.namespace.namespace.as_deref().unwrap_or_default()).await?),
        }
    }

    fn options(&self) -> LockOptions {
        let mut options = LockOptions::new(self.ttl).with_lock_delay(self.lock_delay);
        options.wait_time = self.wait_time;
        options
    }

    async fn run(&self, store: &Store, name: &str, acquisition: impl Future<Output = Result<Lock, LockError>>) -> CliResult {
        let io_failure = |error: std::io::Error| Failure::new(ExitStatus::Failure, format!("cannot run the command: {error}"));
        let mut signals = Signals::listen(&FORWARDED).map_err(io_failure)?;
        let result = tokio::select! {
            result = acquisition => Ok(result),
            signal = signals.next() => Err(signal),
        };
        let lock = match result {
            Ok(Ok(lock)) => lock,
            Ok(Err(LockError::Client(error))) if error.is_permission_denied() => {
                let failure = Failure::from(admin::Error::from(error));
                return Err(failure.with_context(&format!("the lock needs the key `{name}` and the prefix `{name}/`")));
            }
            Ok(Err(LockError::Client(error))) => return Ok(store.client().diagnose(Err(error)).await?),
            Ok(Err(error @ LockError::Busy)) => return fail(BUSY_CODE, &error.to_string()),
            Ok(Err(error)) => return Err(Failure::new(ExitStatus::InvalidInput, error.to_string())),
            Err(signal) => {
                tokio::time::sleep(WITHDRAWAL_TIME).await;
                return from_exit_code(128 + signal.as_raw());
            }
        };
        let mut outcome = supervisor::run(&self.command, &lock, self.lock_delay, &mut signals).await;
        // The command may have ended before the news of a loss arrived.
        if matches!(outcome, Ok(Some(_))) && store.check(lock.sequencer()).await == Ok(false) {
            outcome = Ok(None);
        }
        if let Err(error) = lock.release().await {
            print_message(MessageKind::Warning, &format!("cannot release the lock, so it ends with its lease: {error}"));
        }
        match outcome {
            Ok(Some(code)) => from_exit_code(code),
            Ok(None) => {
                let growth = if self.keyspace.is_some() { ", or its keyspace has grown" } else { "" };
                let message = format!("the lock may be lost: it was revoked, deleted or not renewed in time while the command ran{growth}");
                fail(LOST_CODE, &message)
            }
            Err(error) => {
                let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND_CODE } else { NOT_EXECUTABLE_CODE };
                fail(code, &format!("cannot run {}: {error}", self.command.first().cloned().unwrap_or_default().display()))
            }
        }
    }
}

fn leader_json(leader: &Leader) -> Value {
    let mut fields = Map::new();
    insert_bytes(&mut fields, "value", &leader.value);
    fields.insert("lease".into(), format_lease_id(leader.lease.0).into());
    fields.into()
}

fn fail(code: i32, message: &str) -> CliResult {
    print_message(MessageKind::Error, message);
    from_exit_code(code)
}
