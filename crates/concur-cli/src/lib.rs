//! The programs `concur` and `etcd`. The second starts a node with etcd's flags.
//!
//! Internal: only what the public crates, such as `concur`, re-export from here is stable.
//!
//! There is one tree of commands, with a module for each family. A command prints its data on standard output, in the form that `-o` chooses, and
//! everything else on standard error, and ends with one of the codes of `exit::Exit`. A flag's value comes from the command
//! line, else from its `CONCUR_*` variable, else from its default.
//!
//! What is not here: the work itself. The commands ask and print; the libraries do the rest.

mod check;
mod cluster;
mod config;
mod demo;
mod etcd;
mod exit;
mod import;
mod kv;
mod lab;
mod learn;
mod lease;
mod logs;
mod maintenance;
#[cfg(test)]
mod manual;
mod member;
mod output;
mod reach;
mod serve;
mod shell;
mod snapshot;
mod store;
mod strategies;
mod table;
mod text;
mod txn;
mod version;
mod watch;

use clap::{CommandFactory, Parser, Subcommand};
use exit::{Exit, Outcome};
use std::process::ExitCode;

/// The simulator and the server both make and drop small things all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Run and use replicated systems, with the consensus protocol that fits.
#[derive(Debug, Parser)]
#[command(name = "concur", version = version::VERSION, propagate_version = true, after_help = EXIT_CODES)]
pub(crate) struct Program {
    #[command(subcommand)]
    command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 ok, 1 failure, 2 unreachable or unknown, 3 invalid input, 4 no quorum, 5 unhealthy, 64 wrong usage.\n\
                          Each flag can also be set by its CONCUR_* variable; the command line takes precedence.";

#[derive(Debug, Subcommand)]
enum Command {
    Demo(demo::Demo),
    Kill(demo::Kill),
    Start(demo::Start),
    Serve(Box<serve::Serve>),
    Validate(config::Validate),
    Explain(config::Explain),
    Strategies(strategies::Strategies),
    Get(kv::Get),
    Put(kv::Put),
    Del(kv::Del),
    Watch(watch::Watch),
    Txn(txn::Txn),
    #[command(subcommand)]
    Lease(lease::Lease),
    Compact(maintenance::Compact),
    #[command(subcommand)]
    Alarm(maintenance::Alarm),
    Members(cluster::Members),
    #[command(subcommand)]
    Member(member::Member),
    #[command(subcommand)]
    Strategy(member::Strategy),
    Status(cluster::Status),
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    Recover(snapshot::Recover),
    #[command(subcommand)]
    Import(import::Import),
    #[command(subcommand)]
    Config(config::Config),
    /// Put load on a cluster, Concur's or etcd's, and measure it
    Bench(Box<concur_bench::BenchArgs>),
    Lab(lab::Lab),
    Viz(lab::Viz),
    Check(check::Check),
    Learn(learn::Learn),
    Completions(shell::Completions),
    Man(shell::Man),
}

impl Command {
    fn run(self) -> Outcome {
        match self {
            Self::Demo(command) => command.run(),
            Self::Kill(command) => command.run(),
            Self::Start(command) => command.run(),
            Self::Serve(command) => logs::check().and_then(|()| command.run()),
            Self::Validate(command) => command.run(),
            Self::Explain(command) => command.run(),
            Self::Strategies(command) => command.run(),
            Self::Get(command) => command.run(),
            Self::Put(command) => command.run(),
            Self::Del(command) => command.run(),
            Self::Watch(command) => command.run(),
            Self::Txn(command) => command.run(),
            Self::Lease(command) => command.run(),
            Self::Compact(command) => command.run(),
            Self::Alarm(command) => command.run(),
            Self::Members(command) => command.run(),
            Self::Member(command) => command.run(),
            Self::Strategy(command) => command.run(),
            Self::Status(command) => command.run(),
            Self::Snapshot(command) => command.run(),
            Self::Recover(command) => command.run(),
            Self::Import(command) => command.run(),
            Self::Config(command) => command.run(&Program::command()),
            Self::Bench(args) => exit::done(concur_bench::run(*args)),
            Self::Lab(command) => command.run(),
            Self::Viz(command) => command.run(),
            Self::Check(command) => command.run(),
            Self::Learn(command) => command.run(),
            Self::Completions(command) => command.run(Program::command()),
            Self::Man(command) => command.run(Program::command()),
        }
    }
}

/// Runs `concur` with the arguments of this process.
pub fn concur() -> ExitCode {
    match Program::try_parse() {
        Ok(program) => program.command.run().map_or_else(|failure| failure.report(), |()| Exit::Ok.code()),
        Err(message) => {
            // Help and versions are asked for; the rest is wrong usage.
            let exit = if message.use_stderr() { Exit::Usage } else { Exit::Ok };
            drop(message.print());
            exit.code()
        }
    }
}

/// Runs `etcd` with the arguments of this process.
pub fn etcd() -> ExitCode {
    etcd::main()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn without_variable(command: &clap::Command, path: &str, found: &mut Vec<String>) {
        let path = format!("{path} {}", command.get_name());
        for argument in command.get_arguments() {
            let is_flag = argument.get_long().is_some_and(|long| !["help", "version"].contains(&long));
            let named = argument.get_env().is_some_and(|name| name.to_string_lossy().starts_with("CONCUR_"));
            if is_flag && !named {
                found.push(format!("{path} --{}", argument.get_id()));
            }
        }
        command.get_subcommands().for_each(|command| without_variable(command, &path, found));
    }

    #[test]
    fn every_flag_has_a_variable() {
        let mut found = Vec::new();
        without_variable(&Program::command(), "", &mut found);
        assert!(found.is_empty(), "{found:?}");
    }

    #[test]
    fn the_tree_of_commands_is_sound() {
        Program::command().debug_assert();
    }
}
