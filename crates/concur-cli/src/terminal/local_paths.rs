//! Makes every path argument refuse URLs. `s3://bucket/key` would otherwise name a local directory `s3:`.

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Arg, Command};
use concur_backup::files::check_local_path;
use std::any::TypeId;
use std::path::PathBuf;

/// A node must find its data wherever an earlier release has put it.
const NODE_COMMANDS: [&str; 2] = ["serve", "zookeeper"];

/// Adds the check to a top-level command and its subcommands.
pub(crate) fn require_local_paths(command: Command) -> Command {
    if NODE_COMMANDS.contains(&command.get_name()) { command } else { check_all_arguments(command) }
}

fn check_all_arguments(command: Command) -> Command {
    command.mut_args(check_argument).mut_subcommands(check_all_arguments)
}

fn check_argument(argument: Arg) -> Arg {
    if argument.get_value_parser().type_id() != TypeId::of::<PathBuf>() {
        return argument;
    }
    argument.value_parser(PathBufValueParser::new().try_map(|path| check_local_path(&path).map(|()| path)))
}
