//! `FlagSources` tells a command which of its flags came from the environment.
//!
//! One variable sets a flag for every command that has it, so a variable that was exported for one command can reach another by accident.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use std::collections::BTreeMap;

/// The source of each flag's value, by field name. Flatten it before the other fields, because parsing a field consumes its source.
#[derive(Debug)]
pub(crate) struct FlagSources(BTreeMap<String, ValueSource>);

impl FlagSources {
    pub(crate) fn is_from_environment(&self, field: &str) -> bool {
        self.0.get(field) == Some(&ValueSource::EnvVariable)
    }

    pub(crate) fn is_from_command_line(&self, field: &str) -> bool {
        self.0.get(field) == Some(&ValueSource::CommandLine)
    }
}

impl FromArgMatches for FlagSources {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.ids().filter_map(|id| Some((id.to_string(), matches.value_source(id.as_str())?))).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|sources| *self = sources)
    }
}

impl Args for FlagSources {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}
