//! Refuses the variables that a command would otherwise ignore.
//!
//! A variable may be left over from another command, so a flag that selects data, gives consent or makes a dry run has none. A script that
//! sets one expects its effect, so the command fails instead of doing something else. Names that match no flag of the command are no
//! error, because Kubernetes sets `CONCUR_PORT` and the like.

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use std::ffi::OsString;

/// A node must start in any environment.
const SERVERS: &[&str] = &["serve", "zookeeper", "lock-watchdog"];
/// These name the target of other commands, so they may stay set for a whole shell.
const TARGET_VARIABLES: &[&str] = &["CONCUR_NAMESPACE", "CONCUR_KEYSPACE"];
const DRY_RUN_VARIABLE: &str = "CONCUR_DRY_RUN";

/// The refused variables that are not named after their flags: a command's first word, the flag, and the variable.
const IRREGULAR_VARIABLES: &[(&str, &str, &str)] = &[
    ("audit", "limit", "CONCUR_AUDIT_LIMIT"),
    ("backup", "gone", "CONCUR_BACKUP_GONE"),
    ("backup", "limit", "CONCUR_AUDIT_LIMIT"),
    ("bundle", "restore", "CONCUR_BUNDLE_RESTORE"),
    ("elect", "observe", "CONCUR_ELECT_OBSERVE"),
    ("erase", "complete", "CONCUR_ERASE_COMPLETE"),
    ("erase", "from", "CONCUR_ERASE_FROM"),
    ("erase", "unconditional", "CONCUR_ERASE_UNCONDITIONAL"),
    ("erase", "unlisted", "CONCUR_ERASE_UNLISTED"),
    ("keyspace", "cancel", "CONCUR_COPY_CANCEL"),
    ("keyspace", "finish", "CONCUR_COPY_FINISH"),
    ("lease", "id", "CONCUR_LEASE"),
    ("lease", "namespace", "CONCUR_LEASE_NAMESPACE"),
    ("lock", "check", "CONCUR_LOCK_CHECK"),
    ("lock", "limit", "CONCUR_LOCK_LIMIT"),
    ("lock", "limit", "CONCUR_LOCK_LIST_LIMIT"),
    ("lock", "shared", "CONCUR_LOCK_SHARED"),
    ("put", "ttl", "CONCUR_PUT_TTL"),
    ("restore", "as", "CONCUR_RESTORE_AS"),
    ("restore", "from", "CONCUR_RESTORE_FROM"),
    ("snapshot", "namespace", "CONCUR_RESTORE_NAMESPACE"),
    ("tree", "all", "CONCUR_SHOW_HIDDEN"),
    ("tree", "recursive", "CONCUR_DELETE_RECURSIVE"),
    ("tree", "ttl", "CONCUR_NODE_TTL"),
    ("txn", "abort", "CONCUR_TXN_ABORT"),
    ("txn", "commit", "CONCUR_TXN_COMMIT"),
    ("txn", "namespace", "CONCUR_TXN_NAMESPACE"),
];

/// Fails if a variable is set in place of a flag that does not read it. `noun` is the command's first word.
pub(super) fn refuse(
    noun: &str,
    command: &Command,
    matches: &ArgMatches,
    read_variable: impl Fn(&str) -> Option<OsString>,
) -> Result<(), clap::Error> {
    if SERVERS.contains(&noun) {
        return Ok(());
    }
    let is_on = |variable: &str| read_variable(variable).is_some_and(|value| !["", "false", "0"].iter().any(|off| value == *off));
    let refusal = |message: String| Err(clap::Error::raw(ErrorKind::ArgumentConflict, format!("nothing was changed: {message}\n")));

    for flag in command.get_arguments() {
        let Some(long) = flag.get_long().filter(|long| !["help", "version"].contains(long)) else { continue };
        if matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine) {
            continue;
        }
        let is_set = |variable: &String| if flag.get_action().takes_values() { read_variable(variable).is_some() } else { is_on(variable) };
        if let Some(variable) = ignored_variables(noun, flag, long).find(is_set) {
            return refusal(format!("{variable} is set, but this command does not read it; pass --{long}, or unset it"));
        }
    }

    let has_dry_run = command.get_arguments().any(|flag| flag.get_long() == Some("dry-run"));
    if !has_dry_run && is_on(DRY_RUN_VARIABLE) {
        return refusal(format!("{DRY_RUN_VARIABLE} is set, but this command has no dry run; unset it"));
    }
    Ok(())
}

/// The variable that is named after a flag.
pub(crate) fn usual_variable(long_flag: &str) -> String {
    format!("CONCUR_{}", long_flag.to_uppercase().replace('-', "_"))
}

fn ignored_variables<'a>(noun: &'a str, flag: &Arg, long: &'a str) -> impl Iterator<Item = String> + 'a {
    let usual = Some(usual_variable(long)).filter(|variable| flag.get_env().is_none() && !TARGET_VARIABLES.contains(&variable.as_str()));
    let irregular = IRREGULAR_VARIABLES.iter().filter(move |(its_noun, its_flag, _)| *its_noun == noun && *its_flag == long);
    usual.into_iter().chain(irregular.map(|(_, _, variable)| (*variable).to_owned()))
}
