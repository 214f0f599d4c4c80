//! Parses the command line. Each command has one documented spelling; the usual guesses work too, but are hidden.

pub(crate) mod suggestions;
#[cfg(test)]
mod tests;

use crate::Cli;
use crate::data::lock;
use crate::terminal::{former_variables, help};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, CommandFactory};
use std::ffi::OsString;

const KEYSPACE_VARIABLE: &str = "CONCUR_KEYSPACE";

/// Guesses at top-level commands, with their documented spellings. They are not hidden subcommands, which completion scripts would offer.
const OTHER_SPELLINGS: &[(&str, &str)] =
    &[("ls", "tree list"), ("delete", "del"), ("set", "put"), ("quorum", "quorums"), ("version", "--version")];

/// Verbs, and the synonyms that each of them accepts unless its noun has that word already.
const SYNONYMS: &[(&[&str], &[&str])] = &[
    (&["list"], &["ls"]),
    (&["add", "create", "grant", "save"], &["add", "create"]),
    (&["remove", "revoke"], &["remove", "delete", "del", "rm"]),
    (&["describe", "get", "show", "status", "timetolive"], &["describe", "get", "show"]),
    (&["set", "switch"], &["set", "update"]),
    (&["timetolive"], &["ttl"]),
];

/// The definition of all commands.
pub(crate) fn definition() -> Command {
    help::group_commands(Cli::command()).mut_subcommands(add_synonyms).mut_subcommands(crate::terminal::local_paths::require_local_paths)
}

/// Parses the arguments, of which the first is the program's name.
pub(crate) fn parse(arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Result<ArgMatches, clap::Error> {
    parse_with(&mut definition(), arguments.into_iter().map(Into::into).collect())
}

/// Like [`parse`], with a [`definition`] that the caller reuses, because building it takes longer than parsing.
pub(crate) fn parse_with(definition: &mut Command, mut arguments: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    if arguments.get(1..).is_some_and(|words| words == ["help", "--all"]) {
        arguments.splice(1.., ["--help".into()]);
        return help::list_all_commands(self::definition()).try_get_matches_from(arguments);
    }

    let is_command = |name: &str| arguments.get(1).is_some_and(|word| word == name);
    let has_word = |word: &str| arguments.iter().any(|argument| argument == word);
    // `concur lock list -- COMMAND` takes the lock named "list".
    let root = if is_command("lock") && has_word("--") {
        &mut self::definition().mut_subcommand("lock", |_| lock::LockArgs::augment_args(Command::new("lock")))
    } else {
        definition
    };
    let may_want_listing = (is_command("lock") || is_command("elect")) && !has_word("--");
    respell(root, &mut arguments);
    let matches = root.try_get_matches_from_mut(&arguments).map_err(|mut error| {
        if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand) {
            return complete_help(&arguments).unwrap_or(error);
        }
        let is_misuse = matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::MissingRequiredArgument);
        if is_misuse && find_command(root, &arguments).0 == ["keyspace", "copy"] && !arguments.iter().any(|word| word == "--cancel") {
            return clap::Error::raw(error.kind(), crate::keyspace::copy::WITHDRAWAL_MESSAGE);
        }
        // A PEM key begins with hyphens, so clap would quote it as an unknown flag.
        if error.get(ContextKind::InvalidArg).is_some_and(|flag| flag.to_string().contains("PRIVATE KEY-----")) {
            let message = match find_command(root, &arguments).0[..] {
                ["put"] | ["tree", _] => "a private key was given as an argument; pass it on standard input, or after `--`\n",
                _ => "a private key was given in place of a file's name; save it in a file, and name that file\n",
            };
            return clap::Error::raw(ErrorKind::InvalidValue, message);
        }
        if error.kind() == ErrorKind::UnknownArgument
            && error.get(ContextKind::InvalidArg).is_some_and(|flag| flag.to_string() == "--keyspace")
        {
            return keyspace_refusal(root, &arguments, "this command does not take --keyspace");
        }
        if error.kind() == ErrorKind::ArgumentConflict && std::env::var_os(KEYSPACE_VARIABLE).is_some() {
            let tip = format!("{KEYSPACE_VARIABLE} is set, and counts as --keyspace");
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        if !suggestions::suggest(arguments.clone()).is_empty() {
            // Words that merely look alike would distract from those suggestions.
            error.remove(ContextKind::SuggestedSubcommand);
        }
        suggestions::drop_destructive_spellings(&mut error);
        suggestions::translate_etcdctl_flag(find_command(root, &arguments).1, &mut error);
        if error.kind() == ErrorKind::UnknownArgument && matches!(find_command(root, &arguments).0[..], ["backup" | "snapshot", "restore"])
        {
            let tip = "this command writes a new data directory; `concur restore` brings a backup back into a running cluster";
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        if may_want_listing {
            let tip = "`concur lock list [NAME]` lists the holders and waiters of locks and elections";
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        error
    })?;

    let (path, command) = find_command(root, &arguments);
    let flags = std::iter::successors(Some(&matches), |it| Some(it.subcommand()?.1)).last().unwrap_or(&matches);
    former_variables::refuse(path.first().copied().unwrap_or_default(), command, flags, |name| std::env::var_os(name))?;
    refuse_empty_target(command, flags)?;

    // The command would silently act on the primary namespace, or on all.
    let namespace_source = find_variable(command, "CONCUR_NAMESPACE").map(|flag| flags.value_source(flag.get_id().as_str()));
    if matches!(namespace_source, Some(None | Some(ValueSource::DefaultValue)))
        && find_variable(command, KEYSPACE_VARIABLE).is_none()
        && std::env::var_os(KEYSPACE_VARIABLE).is_some()
    {
        return Err(keyspace_refusal(root, &arguments, &format!("{KEYSPACE_VARIABLE} is set, but this command does not take a keyspace")));
    }
    Ok(matches)
}

/// An empty shell variable must not send a command to the primary namespace.
fn refuse_empty_target(command: &Command, flags: &ArgMatches) -> Result<(), clap::Error> {
    for flag in command.get_arguments() {
        let Some(long @ ("namespace" | "keyspace")) = flag.get_long() else { continue };
        let id = flag.get_id().as_str();
        let is_empty = flags.get_raw(id).into_iter().flatten().any(|name| name.is_empty());
        let message = match (flags.value_source(id), flag.get_env()) {
            _ if !is_empty => continue,
            (Some(ValueSource::CommandLine), _) => format!("--{long} is empty; pass a name, or omit the flag\n"),
            (Some(ValueSource::EnvVariable), Some(variable)) => format!("{} is empty; set a name, or unset it\n", variable.display()),
            _ => continue,
        };
        return Err(clap::Error::raw(ErrorKind::InvalidValue, message));
    }
    Ok(())
}

/// The help that the arguments ask for, with its examples. Only now are they added, so that other commands start no later.
fn complete_help(arguments: &[OsString]) -> Option<clap::Error> {
    let is_summary = arguments.iter().find(|word| *word == "-h" || *word == "--help").is_some_and(|word| word == "-h");
    let root = help::add_examples(definition());
    let root = if is_summary { help::summarise(root) } else { root };
    root.try_get_matches_from(arguments).err()
}

/// The command that the leading arguments name, with its path.
fn find_command<'c>(root: &'c Command, arguments: &[OsString]) -> (Vec<&'c str>, &'c Command) {
    let (mut path, mut command) = (Vec::new(), root);
    while let Some(subcommand) = arguments.get(path.len() + 1).and_then(|word| command.find_subcommand(word)) {
        path.push(subcommand.get_name());
        command = subcommand;
    }
    (path, command)
}

fn find_variable<'c>(command: &'c Command, variable: &str) -> Option<&'c Arg> {
    command.get_arguments().find(|flag| flag.get_env().is_some_and(|name| name == variable))
}

fn keyspace_refusal(root: &Command, arguments: &[OsString], reason: &str) -> clap::Error {
    let (path, command) = find_command(root, arguments);
    let remedy = match path[..] {
        _ if command.is_subcommand_required_set() => "flags follow the subcommand",
        ["keyspace", ..] => "the keyspace's name is its first argument",
        ["namespace" | "recover", ..] => {
            "use the same verb of `concur keyspace`, such as `concur keyspace set` or `concur keyspace recover`"
        }
        ["backup" | "snapshot", ..] => "use `concur backup save --keyspace` and `concur restore --keyspace`",
        _ if command.get_arguments().any(|flag| flag.get_long() == Some("namespace")) => {
            "pass one shard as --namespace, which `concur keyspace show` lists"
        }
        _ => "see `concur help keyspace`",
    };
    clap::Error::raw(ErrorKind::UnknownArgument, format!("{reason}: {remedy}\n"))
}

/// Gives the top-level command its documented spelling. A plural without a verb means `list`, as in `concur members`.
fn respell(root: &Command, arguments: &mut Vec<OsString>) {
    let index = if arguments.get(1).is_some_and(|word| word == "help") { 2 } else { 1 };
    let Some(word) = arguments.get(index).and_then(|word| word.to_str()) else { return };
    let words = match (OTHER_SPELLINGS.iter().find(|(other, _)| *other == word), find_plural(root, word)) {
        (Some((_, documented)), _) => documented.split(' ').collect(),
        (None, Some(noun)) if arguments.get(index + 1).is_some_and(|verb| noun.find_subcommand(verb).is_some()) => vec![noun.get_name()],
        (None, Some(noun)) => vec![noun.get_name(), "list"],
        (None, None) => return,
    };
    arguments.splice(index..=index, words.into_iter().map(OsString::from));
}

/// The noun of which `word` is the plural.
fn find_plural<'c>(root: &'c Command, word: &str) -> Option<&'c Command> {
    let singular = word.strip_suffix("ies").map(|stem| format!("{stem}y")).or_else(|| word.strip_suffix('s').map(String::from));
    root.find_subcommand(singular?).filter(|noun| noun.find_subcommand("list").is_some())
}

fn add_synonyms(mut noun: Command) -> Command {
    for (verbs, synonyms) in SYNONYMS {
        let unused: Vec<&str> = synonyms.iter().copied().filter(|synonym| noun.find_subcommand(synonym).is_none()).collect();
        if let Some(verb) = noun.get_subcommands_mut().find(|verb| verbs.contains(&verb.get_name())) {
            *verb = std::mem::take(verb).aliases(unused);
        }
    }
    noun
}
