//! `FlagSources` tells a command which of its flags came from the environment.
//!
//! One variable sets a flag for every command that has it, so a variable that was exported for one command can reach another by accident.

use crate::terminal::confirmation::warn_and_confirm;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use std::collections::BTreeMap;

/// The last words of the commands that may destroy data or copies of it.
const DESTRUCTIVE_VERBS: &[&str] =
    &["apply", "compact", "del", "multi", "recover", "remove", "replace", "reset-root", "resolve", "restore", "revoke", "txn"];

/// Fails if `CONCUR_DRY_RUN` is set for a destructive command that has no dry run. Other commands ignore it, as they did when released.
///
/// `apply` and `restore` were released without a dry run, so their flag has no variable: a script must not succeed without having acted.
pub(crate) fn refuse_ignored_dry_run(matches: &ArgMatches) -> CliResult {
    let is_set = std::env::var_os("CONCUR_DRY_RUN").is_some_and(|value| !["", "false", "0"].iter().any(|off| value == *off));
    let Some((verb, flags)) = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand()).last() else {
        return Ok(());
    };

    let has_flag = |name: &str| flags.ids().any(|id| id == name);
    let prunes_backups = verb == "save" && has_flag("keep");
    let switches_access = verb == "strict" && has_flag("state");
    let is_dry_run = has_flag("dry_run") || matches!(flags.try_get_one("is_preview"), Ok(Some(true)));
    if !is_set || is_dry_run || !(prunes_backups || switches_access || DESTRUCTIVE_VERBS.contains(&verb)) {
        return Ok(());
    }

    let reason = if has_flag("is_preview") { "does not read it; pass --dry-run, or unset it" } else { "has no dry run; unset it" };
    Err(Failure::new(ExitStatus::UsageError, format!("nothing was changed: CONCUR_DRY_RUN is set, but this command {reason}")))
}

/// Warns if a variable that several commands share widens a deletion or a permission, or overrides a safety check.
pub(crate) fn warn_of_risky_variables(matches: &ArgMatches) -> CliResult {
    let Some((command, matches)) = matches.subcommand().filter(|(command, _)| !["get", "watch"].contains(command)) else { return Ok(()) };
    for field in ["prefix", "from_key", "force", "accept_loss"] {
        if matches!(matches.try_get_one(field), Ok(Some(true))) && matches.value_source(field) == Some(ValueSource::EnvVariable) {
            let (variable, flag) = (field.to_uppercase(), field.replace('_', "-"));
            let warning = format!("CONCUR_{variable} is set, so `{command}` runs with --{flag}; pass the flag, or unset the variable");
            warn_and_confirm(&warning)?;
        }
    }
    warn_of_risky_variables(matches)
}

/// Warns if `CONCUR_NAMESPACE` is set for a command that ignores it, and so would use the primary namespace.
pub(crate) fn warn_of_ignored_namespace(command: &str, namespace: Option<&str>) -> CliResult {
    if namespace.is_some() || std::env::var_os("CONCUR_NAMESPACE").is_none_or(|name| name.is_empty()) {
        return Ok(());
    }
    warn_and_confirm(&format!("CONCUR_NAMESPACE does not apply to `concur {command}`, which uses the primary namespace; pass --namespace"))
}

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

/// Whether data has the form `-x`, `--name` or `--name=value`.
pub(crate) fn looks_like_flag(word: &[u8]) -> bool {
    let name = word.strip_prefix(b"--").or(word.strip_prefix(b"-")).unwrap_or_default();
    name.first().is_some_and(u8::is_ascii_alphabetic) && !name.iter().take_while(|byte| **byte != b'=').any(u8::is_ascii_whitespace)
}
