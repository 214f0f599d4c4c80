//! `FlagSources` tells a command which of its flags came from the environment.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use std::collections::BTreeMap;

/// The source of each flag's value, by field name. Flatten it before the other fields, because parsing a field consumes its source.
#[derive(Debug, Clone)]
pub(crate) struct FlagSources(BTreeMap<String, ValueSource>);

impl FlagSources {
    pub(crate) fn is_from_environment(&self, field: &str) -> bool {
        self.0.get(field) == Some(&ValueSource::EnvVariable)
    }

    pub(crate) fn is_from_command_line(&self, field: &str) -> bool {
        self.0.get(field) == Some(&ValueSource::CommandLine)
    }

    /// Forgets the source of a field whose value the program has replaced.
    pub(crate) fn remove(&mut self, field: &str) {
        self.0.remove(field);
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
