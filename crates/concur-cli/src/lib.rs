//! The `concur` and `etcd` binaries. `etcd` starts a node from etcd's flags.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.
//!
//! Each family of subcommands has its own module, and a line in `help::GROUPS`. `syntax/tests.rs` enforces their conventions.
//! A command prints data to standard output, in the format that `-o` selects, and messages
//! to standard error. It exits with one of the codes in `exit::ExitStatus`. A flag's value comes from the command line, then its `CONCUR_*`
//! variable, then its default.
//!
//! The commands only parse arguments, send requests and print results; the libraries do the work.

mod advise;
mod apply;
mod auth;
mod backup_files;
mod backup_storage;
mod bench;
mod bundle;
mod cert;
mod check;
mod cluster;
mod config;
mod confirmation;
mod connection;
mod console;
mod csv_table;
mod defrag;
mod demo;
mod directory;
#[cfg(test)]
mod docs_tests;
mod etcd;
mod exit;
mod export;
mod flag_sources;
mod help;
mod import;
mod init;
mod insight;
mod keyspace_copy;
mod keyspace_tables;
mod kv;
mod lab;
mod lab_api;
mod learn;
mod lease;
mod local_paths;
mod lock;
mod log_writer;
mod logs;
mod loopback;
mod maintenance;
mod member;
mod operator;
mod output;
mod password;
mod program_registry;
mod recover;
mod serve;
mod shell;
mod signals;
mod snapshot;
mod store;
mod strategies;
mod syntax;
mod text_file;
mod tree;
mod txn;
mod undelete;
mod version;
mod watch;
mod zookeeper;

pub use backup_storage::enable_object_storage;

use clap::{FromArgMatches, Parser, Subcommand};
use exit::{CliResult, ExitStatus};
use std::process::ExitCode;

/// Both the simulator and the server make many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run and operate replicated systems with a choice of consensus protocols.
#[derive(Debug, Parser)]
#[command(name = "concur", version = version::VERSION, propagate_version = true, after_help = CONVENTIONS)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

const CONVENTIONS: &str = "\
`concur help COMMAND` describes a command, and `concur NOUN list` lists objects.
`-o json` prints a result as JSON, and `--out` names the path to write.
A flag that is absent takes the value of its CONCUR_* variable.

Exit codes: 0 ok, 1 failure, 2 unreachable or outcome unknown, 3 invalid input,
4 no quorum, 5 unhealthy, 6 differences remain, 64 usage error.";

#[derive(Debug, Subcommand)]
enum Command {
    Demo(demo::DemoArgs),
    Serve(Box<serve::ServeArgs>),
    Init(init::InitArgs),
    #[command(subcommand)]
    Bundle(bundle::BundleCommand),
    Zookeeper(zookeeper::ZookeeperArgs),
    Explain(config::ExplainArgs),
    Get(kv::GetArgs),
    Put(kv::PutArgs),
    Del(kv::DelArgs),
    Undelete(undelete::UndeleteArgs),
    Erase(directory::EraseArgs),
    Watch(watch::WatchArgs),
    Txn(Box<txn::TxnArgs>),
    #[command(subcommand)]
    Tree(Box<tree::TreeCommand>),
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    Lock(Box<lock::LockCommand>),
    Elect(lock::ElectArgs),
    /// Internal: ends the command of `concur lock` in time
    #[command(hide = true)]
    LockWatchdog,
    Compact(maintenance::CompactArgs),
    Defrag(defrag::DefragArgs),
    #[command(subcommand)]
    Alarm(maintenance::AlarmCommand),
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    #[command(subcommand)]
    User(auth::UserCommand),
    #[command(subcommand)]
    Role(auth::RoleCommand),
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    #[command(subcommand)]
    Cert(cert::CertCommand),
    Diff(apply::DiffArgs),
    Apply(apply::ApplyArgs),
    #[command(subcommand)]
    Member(member::MemberCommand),
    #[command(subcommand)]
    Strategy(member::StrategyCommand),
    #[command(subcommand)]
    Quorums(member::QuorumsCommand),
    #[command(subcommand)]
    Namespace(Box<directory::NamespaceCommand>),
    #[command(subcommand)]
    Keyspace(Box<directory::KeyspaceCommand>),
    #[command(subcommand)]
    Node(directory::NodeCommand),
    #[command(subcommand)]
    Region(directory::RegionCommand),
    Where(directory::WhereArgs),
    #[command(subcommand)]
    Audit(directory::AuditCommand),
    Status(cluster::StatusArgs),
    Usage(insight::UsageArgs),
    Requests(insight::RequestsArgs),
    Console(console::ConsoleArgs),
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    #[command(subcommand)]
    Backup(snapshot::BackupCommand),
    Recover(recover::RecoverArgs),
    #[command(subcommand)]
    Import(import::ImportCommand),
    #[command(subcommand)]
    Export(export::ExportCommand),
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Benchmark a Concur, etcd or ZooKeeper cluster
    Bench(Box<bench::BenchCommand>),
    Advise(advise::AdviseArgs),
    Lab(lab::LabArgs),
    /// For programs: answers one JSON request to the lab or the simulator
    #[command(hide = true)]
    LabApi,
    Viz(lab::VizArgs),
    Check(check::CheckArgs),
    Learn(learn::LearnArgs),
    Completions(shell::CompletionsArgs),
    Man(shell::ManArgs),
}

impl Command {
    fn run(self) -> CliResult {
        match self {
            Self::Demo(command) => command.run(),
            Self::Serve(command) => logs::validate_filter().and_then(|()| command.run()),
            Self::Init(command) => command.run(),
            Self::Bundle(command) => command.run(),
            Self::Zookeeper(command) => command.run(),
            Self::Explain(command) => command.run(),
            Self::Get(command) => command.run(),
            Self::Put(command) => command.run(),
            Self::Del(command) => command.run(),
            Self::Undelete(command) => command.run(),
            Self::Erase(command) => command.run(),
            Self::Watch(command) => command.run(),
            Self::Txn(command) => command.run(),
            Self::Tree(command) => command.run(),
            Self::Lease(command) => command.run(),
            Self::Lock(command) => command.run(),
            Self::Elect(command) => command.run(),
            Self::LockWatchdog => lock::run_watchdog(),
            Self::Compact(command) => command.run(),
            Self::Defrag(command) => command.run(),
            Self::Alarm(command) => command.run(),
            Self::Operator(command) => command.run(),
            Self::User(command) => command.run(),
            Self::Role(command) => command.run(),
            Self::Auth(command) => command.run(),
            Self::Cert(command) => command.run(),
            Self::Diff(command) => command.run(),
            Self::Apply(command) => command.run(),
            Self::Member(command) => command.run(),
            Self::Strategy(command) => command.run(),
            Self::Quorums(command) => command.run(),
            Self::Namespace(command) => command.run(),
            Self::Keyspace(command) => command.run(),
            Self::Node(command) => command.run(),
            Self::Region(command) => command.run(),
            Self::Where(command) => command.run(),
            Self::Audit(command) => command.run(),
            Self::Status(command) => command.run(),
            Self::Usage(command) => command.run(),
            Self::Requests(command) => command.run(),
            Self::Console(command) => command.run(),
            Self::Snapshot(command) => command.run(),
            Self::Backup(command) => command.run(),
            Self::Recover(command) => command.run(),
            Self::Import(command) => command.run(),
            Self::Export(command) => command.run(),
            Self::Config(command) => command.run(&syntax::definition()),
            Self::Bench(command) => command.run(),
            Self::Advise(command) => command.run(),
            Self::Lab(command) => command.run(),
            Self::LabApi => lab_api::run(),
            Self::Viz(command) => command.run(),
            Self::Check(command) => command.run(),
            Self::Learn(command) => command.run(),
            Self::Completions(command) => command.run(syntax::definition()),
            Self::Man(command) => command.run(syntax::definition()),
        }
    }
}

/// Runs `concur` with the arguments of this process.
pub fn concur() -> ExitCode {
    let matches = syntax::parse(std::env::args_os());
    let check_variables =
        |matches| flag_sources::refuse_ignored_dry_run(matches).and_then(|()| flag_sources::warn_of_risky_variables(matches));
    if let Ok(Err(failure)) = matches.as_ref().map(check_variables) {
        return failure.print_and_exit_code();
    }
    let exit_code = match matches.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches)) {
        Ok(cli) => cli.command.run().map_or_else(|failure| failure.print_and_exit_code(), |()| ExitStatus::Ok.to_exit_code()),
        Err(error) => {
            // clap reports --help and --version as errors too, but prints them to standard output.
            let status = if error.use_stderr() { ExitStatus::UsageError } else { ExitStatus::Ok };
            drop(error.print());
            status.to_exit_code()
        }
    };
    syntax::suggestions::print_tip(std::env::args_os().collect(), exit_code);
    log_writer::flush();
    exit_code
}

/// Runs `concur` with the arguments of this process, and with a program's own protocols and state machines beside the built-in ones.
pub fn main_with(registry: concur::Registry) -> ExitCode {
    match program_registry::install(registry) {
        Ok(()) => concur(),
        Err(error) => serve::run_failure(error).print_and_exit_code(),
    }
}

/// Runs `etcd` with the arguments of this process.
pub fn etcd() -> ExitCode {
    let exit_code = etcd::main();
    log_writer::flush();
    exit_code
}
