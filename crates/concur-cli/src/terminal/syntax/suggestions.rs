//! Suggests the commands that a failed command line may have meant. A suggestion never runs, so it is no spelling that must keep working.

use super::{definition, find_command, find_plural, respell};
use crate::placement::strategies;
use crate::terminal::exit::{ExitStatus, MessageKind, print_message};
use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;
use std::process::ExitCode;

/// Leading words that other tools use, and the commands that do the same. `STRATEGY` stands for any strategy.
pub(super) const EQUIVALENTS: &[(&[&str], &[&str])] = &[
    (&["start", "run", "server", "up"], &["serve", "demo"]),
    (&["ls", "list", "keys", "scan"], &["get --prefix ''", "namespace list"]),
    (&["rm", "remove", "unset", "deleteall"], &["del KEY", "tree remove /PATH"]),
    (&["health", "ping", "info", "endpoint", "cluster", "cluster-info", "leader"], &["status"]),
    (&["ns", "use", "select"], &["namespace list", "get KEY --namespace NAME"]),
    (&["plan", "drift"], &["diff FILE"]),
    (&["compaction"], &["compact"]),
    (&["check perf", "check datascale"], &["bench"]),
    (&["make-mirror"], &["namespace set NAME --observers NODE", "backup save DIR"]),
    (&["keyspace restore"], &["restore --keyspace NAME --from BACKUP"]),
    (
        &["namespace restore", "restore namespace", "restore backup", "restore snapshot", "restore keyspace"],
        &["restore NAME --from BACKUP"],
    ),
    (&["defragment", "vacuum"], &["defrag"]),
    (&["expire", "ttl"], &["lease grant 60"]),
    (&["subscribe", "monitor"], &["watch KEY"]),
    (&["dashboard", "ui", "top"], &["console"]),
    (&["log", "logs", "events"], &["audit list"]),
    (&["simulate", "test"], &["check", "lab"]),
    (&["protocol", "protocols"], &["strategy list"]),
    (&["strategy STRATEGY"], &["explain STRATEGY", "strategy switch STRATEGY"]),
    (
        &["STRATEGY", "lab STRATEGY", "man STRATEGY"],
        &["explain STRATEGY", "learn STRATEGY", "demo --strategy STRATEGY", "check --strategy STRATEGY"],
    ),
];

/// etcdctl's flags, and the flags that do the same.
const ETCDCTL_FLAGS: &[(&[&str], &str)] = &[
    (&["-w", "--write-out"], "output"),
    (&["--command-timeout", "--dial-timeout"], "timeout"),
    (&["--password"], "user"),
    (&["--rev"], "revision"),
    (&["--consistency"], "level"),
    (&["--prev-kv"], "previous"),
    (&["--print-value-only"], "value-only"),
    (&["--learner"], "observer"),
    (&["-l", "--listen"], "observe"),
    (&["--new-user-password", "--interactive"], "password-stdin"),
];

/// The commands, and their aliases, that a similar spelling must not suggest. A reader may follow a tip without a second thought.
const DESTRUCTIVE_WORDS: &[&str] = &[
    "break",
    "compact",
    "del",
    "delete",
    "disable",
    "erase",
    "prune",
    "purge",
    "rebuild",
    "recover",
    "release",
    "remove",
    "replace",
    "reset-root",
    "resolve",
    "restore",
    "revert",
    "revoke",
    "rm",
];

/// Removes the destructive commands from the similar spellings that an error lists.
pub(super) fn drop_destructive_spellings(error: &mut clap::Error) {
    // An empty list of tips would print an empty line.
    if matches!(error.get(ContextKind::Suggested), Some(ContextValue::StyledStrs(tips)) if tips.is_empty()) {
        error.remove(ContextKind::Suggested);
    }
    let Some(ContextValue::Strings(mut names)) = error.remove(ContextKind::SuggestedSubcommand) else { return };
    names.retain(|name| !DESTRUCTIVE_WORDS.contains(&name.as_str()));
    if !names.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
    }
}

/// If an error is about one of etcdctl's flags, makes its tip name the command's equivalent.
pub(super) fn translate_etcdctl_flag(command: &Command, error: &mut clap::Error) {
    let unknown_flag = error.get(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument).map(ToString::to_string);
    let Some(unknown_flag) = unknown_flag else { return };
    let Some((_, long)) = ETCDCTL_FLAGS.iter().find(|(flags, _)| flags.contains(&unknown_flag.as_str())) else { return };

    // etcdctl also takes its flags before the command.
    let takes_flag = |command: &Command| command.get_arguments().any(|flag| flag.get_long() == Some(long));
    let place = match () {
        () if takes_flag(command) => "",
        () if command.get_subcommands().any(takes_flag) => ", and follows the command",
        () => return,
    };
    let value = match *long {
        "level" => "; `--consistency s` is `--level eventual`, and `l` is `--level strong`",
        "output" => "; its formats are table, wide, json and yaml",
        "password-stdin" => "; it takes no value, and reads the password from standard input",
        "user" => "; write `--user NAME`, which asks for the password",
        _ => "",
    };
    let tip = format!("etcdctl's {unknown_flag} is --{long} here{place}{value}");
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

/// Prints the suggestions after a command has ended. A valid command that has failed for another reason gets none.
pub(crate) fn print_tip(arguments: Vec<OsString>, exit_code: ExitCode) {
    let is_wrong_input = [ExitStatus::UsageError, ExitStatus::InvalidInput].map(ExitStatus::to_exit_code).contains(&exit_code);
    // kubectl's `delete namespace orders` succeeds, as the deletion of a range of keys.
    let is_range_deletion =
        matches!(&arguments[..], [_, verb, _, end, ..] if verb == "delete" && !end.as_encoded_bytes().starts_with(b"-"));
    if is_wrong_input || is_range_deletion {
        let commands: Vec<String> = suggest(arguments).iter().map(|command| format!("`concur {command}`")).collect();
        if !commands.is_empty() {
            print_message(MessageKind::Note, &format!("tip: did you mean {}?", commands.join(" or ")));
        }
    }
}

pub(super) fn suggest(arguments: Vec<OsString>) -> Vec<String> {
    let (root, mut documented) = (definition(), arguments.clone());
    respell(&root, &mut documented);
    let (path, command) = find_command(&root, &documented);
    let next_word = documented.get(path.len() + 1).and_then(|word| word.to_str()).filter(|word| !word.starts_with('-'));
    let words: Vec<&str> = arguments.iter().skip(1).map_while(|word| word.to_str()).skip_while(|word| *word == "help").collect();

    // `restore backup` must not lead to `backup restore`, which restores nothing in a running cluster.
    if let Some(command) = put_noun_first(&root, &words).filter(|_| words[0] != "restore") {
        vec![command]
    } else if let Some(commands) = find_equivalents(&words) {
        commands
    } else if words.first().is_some_and(|word| word.starts_with('-')) {
        Vec::from_iter(words.iter().find_map(|word| root.find_subcommand(word)).map(|command| format!("{command} [OPTIONS]")))
    } else if path.is_empty() {
        let nouns = root.get_subcommands().filter(|noun| noun.get_subcommands().any(|verb| Some(verb.get_name()) == next_word));
        nouns.filter_map(|noun| Some(format!("{noun} {}", next_word?))).collect()
    } else {
        Vec::from_iter(next_word.and_then(|word| turn_into_flag(command, word)).map(|flag| format!("{} {flag}", path.join(" "))))
    }
}

/// Reorders kubectl's `VERB NOUN`.
fn put_noun_first(root: &Command, words: &[&str]) -> Option<String> {
    let [verb, noun, ..] = *words else { return None };
    let plural = find_plural(root, noun);
    let noun = plural.or(root.find_subcommand(noun))?;
    let verb = noun.find_subcommand(if plural.is_some() && verb == "get" { "list" } else { verb })?;
    Some(format!("{noun} {verb}"))
}

fn find_equivalents(words: &[&str]) -> Option<Vec<String>> {
    let strategy = words.iter().find_map(|word| strategies::find(word)).map_or("STRATEGY", |strategy| strategy.traits.name);
    let line = format!("{} ", words.join(" ").to_lowercase());
    let starts_line = |guess: &&str| line.starts_with(&format!("{} ", guess.replace("STRATEGY", strategy)));
    let (_, commands) = EQUIVALENTS.iter().find(|(guesses, _)| guesses.iter().any(starts_line))?;
    Some(commands.iter().map(|command| command.replace("STRATEGY", strategy)).collect())
}

/// The flag that a word stands for, or whose value it is, after a command that takes only flags.
fn turn_into_flag(command: &Command, word: &str) -> Option<String> {
    let has_flag = |name: &str| command.get_arguments().any(|flag| flag.get_long() == Some(name));
    let flag = match () {
        () if command.get_positionals().next().is_some() => return None,
        () if has_flag(word) => return Some(format!("--{word}")),
        () if strategies::find(word).is_some() => "strategy",
        () if command.has_subcommands() => return None,
        () if word.ends_with(".toml") => "config",
        () if ["where", "list"].contains(&command.get_name()) => "namespace",
        () => return None,
    };
    has_flag(flag).then(|| format!("--{flag} {word}"))
}
