//! The `concur` and `etcd` binaries. `etcd` starts a node from etcd's flags.
//!
//! This crate is internal: only the items that public crates such as `concur` re-export are stable.
//!
//! Each family of subcommands has its own module, a line in `help::GROUPS`, and examples in `terminal/help/examples.txt`.
//! `syntax/tests.rs` enforces their conventions.
//! A command prints data to standard output, in the format that `-o` selects, and messages
//! to standard error. It exits with one of the codes in `exit::ExitStatus`. A flag's value comes from the command line, then its `CONCUR_*`
//! variable if it has one, then its default.
//!
//! The commands only parse arguments, send requests and print results; the libraries do the work.

mod access;
mod apply;
mod audit;
mod backup;
mod bench;
mod config;
mod connection;
mod data;
mod demo;
mod deploy;
#[cfg(test)]
mod docs_tests;
mod erasure;
mod health;
mod keyspace;
mod lab;
mod loopback;
mod placement;
mod program_registry;
mod recovery;
mod restore;
mod start;
mod terminal;
mod version;

pub use backup::storage::enable_object_storage;

use clap::{FromArgMatches, Parser, Subcommand};
use std::process::ExitCode;
use terminal::exit::{CliResult, ExitStatus};

/// Both the simulator and the server make many small, short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run and operate replicated systems with a choice of consensus protocols.
#[derive(Debug, Parser)]
#[command(name = "concur", version = version::VERSION, propagate_version = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Demo(demo::DemoArgs),
    Serve(Box<start::serve::ServeArgs>),
    Init(deploy::init::InitArgs),
    Rollout(deploy::rollout::RolloutArgs),
    #[command(subcommand)]
    Bundle(deploy::bundle::BundleCommand),
    Zookeeper(start::zookeeper::ZookeeperArgs),
    Explain(config::ExplainArgs),
    Get(data::kv::GetArgs),
    Put(data::kv::PutArgs),
    Del(data::kv::DelArgs),
    Undelete(data::undelete::UndeleteArgs),
    History(Box<data::history::HistoryArgs>),
    Revert(Box<data::revert::RevertArgs>),
    Erase(erasure::erase::EraseArgs),
    Watch(data::watch::WatchArgs),
    Txn(Box<data::txn::TxnArgs>),
    #[command(subcommand)]
    Tree(Box<data::tree::TreeCommand>),
    #[command(subcommand)]
    Lease(data::lease::LeaseCommand),
    Lock(Box<data::lock::LockCommand>),
    Elect(data::lock::ElectArgs),
    /// Internal: ends the command of `concur lock` in time
    #[command(hide = true)]
    LockWatchdog,
    Compact(data::maintenance::CompactArgs),
    Defrag(data::defrag::DefragArgs),
    #[command(subcommand)]
    Alarm(data::maintenance::AlarmCommand),
    #[command(subcommand)]
    Operator(access::operator::OperatorCommand),
    #[command(subcommand)]
    User(access::auth::UserCommand),
    #[command(subcommand)]
    Role(access::auth::RoleCommand),
    #[command(subcommand)]
    Auth(access::auth::AuthCommand),
    #[command(subcommand)]
    Cert(deploy::cert::CertCommand),
    Diff(apply::DiffArgs),
    Apply(apply::ApplyArgs),
    #[command(subcommand)]
    Member(placement::member::MemberCommand),
    #[command(subcommand)]
    Strategy(placement::member::StrategyCommand),
    #[command(subcommand)]
    Quorums(placement::member::QuorumsCommand),
    #[command(subcommand)]
    Namespace(Box<placement::namespace::NamespaceCommand>),
    #[command(subcommand)]
    Keyspace(Box<keyspace::KeyspaceCommand>),
    #[command(subcommand)]
    Node(placement::node::NodeCommand),
    #[command(subcommand)]
    Region(placement::region::RegionCommand),
    Where(audit::holders::WhereArgs),
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    Status(health::status::StatusArgs),
    Usage(health::insight::UsageArgs),
    Requests(health::insight::RequestsArgs),
    Console(health::console::ConsoleArgs),
    #[command(subcommand)]
    Snapshot(backup::snapshot::SnapshotCommand),
    #[command(subcommand)]
    Backup(backup::snapshot::BackupCommand),
    Restore(Box<restore::RestoreArgs>),
    Recover(recovery::recover::RecoverArgs),
    #[command(subcommand)]
    Import(restore::import::ImportCommand),
    #[command(subcommand)]
    Export(restore::export::ExportCommand),
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Benchmark a Concur, etcd or ZooKeeper cluster
    ///
    /// The suites that measure Concur itself run in a checkout, with `cargo xtask bench`.
    Bench(Box<bench::BenchCommand>),
    Advise(lab::advise::AdviseArgs),
    Lab(lab::LabArgs),
    /// For programs: answers one JSON request to the lab or the simulator
    #[command(hide = true)]
    LabApi,
    Viz(lab::VizArgs),
    Check(lab::check::CheckArgs),
    Learn(lab::learn::LearnArgs),
    Completions(terminal::shell::CompletionsArgs),
    Man(terminal::shell::ManArgs),
}

impl Command {
    fn run(self) -> CliResult {
        match self {
            Self::Demo(command) => command.run(),
            Self::Serve(command) => start::logs::validate_filter().and_then(|()| command.run()),
            Self::Init(command) => command.run(),
            Self::Rollout(command) => command.run(),
            Self::Bundle(command) => command.run(),
            Self::Zookeeper(command) => command.run(),
            Self::Explain(command) => command.run(),
            Self::Get(command) => command.run(),
            Self::Put(command) => command.run(),
            Self::Del(command) => command.run(),
            Self::Undelete(command) => command.run(),
            Self::History(command) => command.run(),
            Self::Revert(command) => command.run(),
            Self::Erase(command) => command.run(),
            Self::Watch(command) => command.run(),
            Self::Txn(command) => command.run(),
            Self::Tree(command) => command.run(),
            Self::Lease(command) => command.run(),
            Self::Lock(command) => command.run(),
            Self::Elect(command) => command.run(),
            Self::LockWatchdog => data::lock::run_watchdog(),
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
            Self::Restore(command) => command.run(),
            Self::Recover(command) => command.run(),
            Self::Import(command) => command.run(),
            Self::Export(command) => command.run(),
            Self::Config(command) => command.run(&terminal::syntax::definition()),
            Self::Bench(command) => command.run(),
            Self::Advise(command) => command.run(),
            Self::Lab(command) => command.run(),
            Self::LabApi => lab::api::run(),
            Self::Viz(command) => command.run(),
            Self::Check(command) => command.run(),
            Self::Learn(command) => command.run(),
            Self::Completions(command) => command.run(terminal::syntax::definition()),
            Self::Man(command) => command.run(terminal::help::add_examples(terminal::syntax::definition())),
        }
    }
}

/// Runs `concur` with the arguments of this process.
pub fn concur() -> ExitCode {
    let matches = terminal::syntax::parse(std::env::args_os());
    let exit_code = match matches.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches)) {
        Ok(cli) => cli.command.run().map_or_else(|failure| failure.print_and_exit_code(), |()| ExitStatus::Ok.to_exit_code()),
        Err(error) => {
            // clap reports --help and --version as errors too, but prints them to standard output.
            let status = if error.use_stderr() { ExitStatus::UsageError } else { ExitStatus::Ok };
            drop(error.print());
            status.to_exit_code()
        }
    };
    terminal::syntax::suggestions::print_tip(std::env::args_os().collect(), exit_code);
    start::log_writer::flush();
    exit_code
}

/// Runs `concur` with the arguments of this process, and with a program's own protocols and state machines beside the built-in ones.
pub fn main_with(registry: concur::Registry) -> ExitCode {
    match program_registry::install(registry) {
        Ok(()) => concur(),
        Err(error) => start::serve::run_failure(error).print_and_exit_code(),
    }
}

/// Runs `etcd` with the arguments of this process.
pub fn etcd() -> ExitCode {
    let exit_code = start::etcd::main();
    start::log_writer::flush();
    exit_code
}
