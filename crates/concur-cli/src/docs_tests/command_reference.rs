//! Generates `docs/reference/commands.md` from the definitions of the commands.
//!
//! Most commands share ten flags, which a general-purpose generator would repeat for each. This one describes shared flags once. A flag is
//! shared only where its whole description is the same, including its default and its variable.

use crate::terminal::former_variables::usual_variable;
use crate::terminal::help;
use clap::{Arg, Command};

const INTRODUCTION: &str = "\
# Commands

<!-- `cargo xtask bless` generates this page from the program's help. -->

`concur COMMAND --help` adds examples and details. A noun's `list` command lists its objects, and so does its plural, as in `concur nodes`. The usual synonyms work too, such as `ls`, `create` for `add`, and `delete` or `rm` for `remove`.

Each flag of `serve` and `zookeeper`, each connection flag and `--output` can also be set by a variable with its name, such as `CONCUR_DATA_DIR` for `--data-dir`. `--help` shows the [variables](configuration.md#environment-variables) of other flags.
[Configuration](configuration.md) has the formats of values, and the [exit codes](configuration.md#exit-codes).
";
const CONNECTION_NOTE: &str = "\
Every command takes these flags, unless it is marked as *standalone*. A [client profile](configuration.md#client-profiles) replaces the \
flags for the endpoints, the login and TLS with one file.";
const OUTPUT_NOTE: &str = "\
Every command takes this flag, unless it says otherwise. `-o json` prints a result as JSON, or a stream as JSON lines; messages go to \
standard error.";

/// A command refers to an earlier one for several flags with this many words. Fewer are easier to read in place.
const SHARED_WORDS_MIN: usize = 14;
/// The commands whose long description repeats a guide, so that the page has only their summary.
const COMMANDS_WITH_GUIDES: &[&str] = &[
    "concur init",
    "concur bundle create",
    "concur bundle install",
    "concur auth strict",
    "concur cert rotate-ca",
    "concur cert issue",
    "concur import etcd",
    "concur import zookeeper",
    "concur export zookeeper",
    "concur lab",
];

#[derive(Clone, PartialEq)]
struct Row {
    /// The flag in backticks, or empty for a positional argument.
    name: String,
    text: String,
}

struct Reference {
    page: String,
    connection_flags: Vec<Row>,
    output_flag: Row,
    /// The link to each command so far, and the flags that it describes.
    lists: Vec<(String, Vec<Row>)>,
}

pub(super) fn render(root: Command) -> String {
    let mut root = root.disable_help_subcommand(true);
    root.build();

    // These commands have no flags of their own.
    let flags_of = |noun, verb| rows(root.find_subcommand(noun).unwrap().find_subcommand(verb).unwrap());
    let connection_flags = flags_of("config", "export");
    let [output_flag] = <[Row; 1]>::try_from(flags_of("strategy", "list")).ok().expect("only --output");

    let mut page = format!("{INTRODUCTION}{}", index(&root));
    page += &format!("\n## Connection flags\n\n{CONNECTION_NOTE}\n{}", list(&connection_flags));
    page += &format!("\n## Output\n\n{OUTPUT_NOTE}\n\n{}", output_flag.text);
    let mut reference = Reference { page, connection_flags, output_flag, lists: Vec::new() };
    help::command_names().for_each(|name| reference.add_command(root.find_subcommand(name).unwrap(), "##", &[]));
    reference.page
}

impl Reference {
    /// `inherited` are the flags that the command's noun has described.
    fn add_command(&mut self, command: &Command, heading: &str, inherited: &[Row]) {
        let name = command.get_bin_name().unwrap();
        let long_about = command.get_long_about().filter(|_| !COMMANDS_WITH_GUIDES.contains(&name));
        let about = long_about.or(command.get_about()).expect("every command has help").to_string();
        let paragraphs: Vec<String> = about.split("\n\n").map(sentence).collect();
        self.page += &format!("\n{heading} {name}\n\n{}", paragraphs.join(" "));

        let mut verb_flags = Vec::new();
        if command.is_subcommand_required_set() {
            verb_flags = self.flags_of_all_verbs(command);
            self.page += if verb_flags.is_empty() { "\n" } else { " These flags apply to each subcommand.\n" };
            self.add_rows(command, verb_flags.clone());
        } else {
            let mut rows = self.remove_common_flags(command);
            rows.retain(|row| !inherited.contains(row));
            self.add_usage(command);
            self.add_rows(command, rows);
        }
        subcommands(command).for_each(|verb| self.add_command(verb, "###", &verb_flags));
    }

    fn flags_of_all_verbs(&self, noun: &Command) -> Vec<Row> {
        let verbs: Vec<Vec<Row>> = subcommands(noun).map(rows).collect();
        let is_own_flag = |row: &Row| !row.name.is_empty() && !self.connection_flags.contains(row) && *row != self.output_flag;
        let is_shared = |row: &Row| verbs.len() > 1 && verbs.iter().all(|rows| rows.contains(row));
        verbs[0].iter().filter(|row| is_own_flag(row) && is_shared(row)).cloned().collect()
    }

    /// Returns a command's own arguments, and ends its description with the common flags that it lacks.
    fn remove_common_flags(&mut self, command: &Command) -> Vec<Row> {
        let mut rows = rows(command);
        if self.connection_flags.iter().all(|flag| rows.contains(flag)) {
            rows.retain(|row| !self.connection_flags.contains(row));
        } else {
            self.page += " *Standalone.*";
        }
        if rows.iter().all(|row| row.name != self.output_flag.name) {
            self.page += " It has no `--output`.";
        }
        self.page += "\n";
        rows.retain(|row| *row != self.output_flag);
        rows
    }

    /// The list of arguments shows their order, so the usage line matters only if it has required flags or `--`.
    fn add_usage(&mut self, command: &Command) {
        let usage = command.clone().render_usage().to_string();
        let usage = usage.lines().next().unwrap().trim_start_matches("Usage: ").replace(" [OPTIONS]", "");
        let parts = usage.contains("--").then_some(usage).into_iter().chain(command.get_after_help().map(ToString::to_string));
        let text = Vec::from_iter(parts).join("\n\n");
        if !text.is_empty() {
            self.page += &format!("\n```text\n{text}\n```\n");
        }
    }

    fn add_rows(&mut self, command: &Command, mut rows: Vec<Row>) {
        let mut references = Vec::new();
        while let Some((link, shared)) = self.largest_shared_group(&rows) {
            references.push(Row { name: String::new(), text: format!("- {}: see {link}.\n", join_names(&shared)) });
            rows.retain(|row| !shared.contains(row));
        }

        self.page += &list(&[&rows[..], &references[..]].concat());
        self.lists.push((link(command), rows));
    }

    /// The earlier command that describes the most of these flags, and those flags.
    fn largest_shared_group(&self, rows: &[Row]) -> Option<(&str, Vec<Row>)> {
        let word_count = |rows: &[Row]| rows.iter().map(|row| row.text.split(' ').count()).sum::<usize>();
        let groups = self.lists.iter().rev().map(|(link, described)| {
            let shared = rows.iter().filter(|row| !row.name.is_empty() && described.contains(row));
            (link.as_str(), Vec::from_iter(shared.cloned()))
        });
        let groups = groups.filter(|(_, shared)| shared.len() > 1);
        groups.max_by_key(|(_, shared)| word_count(shared)).filter(|(_, shared)| word_count(shared) >= SHARED_WORDS_MIN)
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn link(command: &Command) -> String {
    let name = command.get_bin_name().unwrap();
    format!("[`{}`](#{})", name.trim_start_matches("concur "), name.replace(' ', "-"))
}

fn index(root: &Command) -> String {
    let mut table = String::from("\n| task | commands |\n| --- | --- |\n");
    for (task, commands) in help::GROUPS {
        let links = Vec::from_iter(commands.iter().map(|(name, _)| link(root.find_subcommand(name).unwrap())));
        table += &format!("| {task} | {} |\n", links.join(", "));
    }
    table
}

fn join_names(rows: &[Row]) -> String {
    Vec::from_iter(rows.iter().map(|row| row.name.as_str())).join(", ")
}

fn list(rows: &[Row]) -> String {
    let items: String = rows.iter().map(|row| row.text.as_str()).collect();
    if items.is_empty() { items } else { format!("\n{items}") }
}

fn rows(command: &Command) -> Vec<Row> {
    let flags = command.get_arguments().filter(|argument| argument.get_long().is_some_and(|long| !["help", "version"].contains(&long)));
    command.get_positionals().chain(flags).filter(|argument| !argument.is_hide_set()).map(row).collect()
}

fn row(argument: &Arg) -> Row {
    let help = argument.get_long_help().or(argument.get_help()).unwrap_or_else(|| panic!("{argument} has no help")).to_string();
    let (help, stated_default) = help.split_once(" [default: ").map_or((&*help, None), |(help, rest)| (help, rest.rsplit_once(']')));
    // The page on configuration has the formats of values.
    let help = help.replace(", in seconds or with a unit", "").replace(", in bytes or with a unit", "");
    let mut sentences = vec![sentence(&help.replace("\n\n", ". "))];
    let mut add_list = |label: &str, values: Vec<String>| {
        sentences.extend((!values.is_empty()).then(|| format!("{label}: `{}`.", values.join("`, `"))));
    };
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        add_list("Values", values.iter().filter(|value| !value.is_hide_set()).map(|value| value.get_name().to_owned()).collect());
        let defaults = argument.get_default_values().iter().filter(|_| !argument.is_hide_default_value_set());
        add_list("Default", defaults.map(|value| value.to_string_lossy().into_owned()).collect());
    }
    add_list("Alias", argument.get_visible_aliases().unwrap_or_default().iter().map(|alias| format!("--{alias}")).collect());
    sentences.extend(stated_default.map(|(default, rest)| sentence(&format!("Default: {default}{rest}"))));
    let usual_variable = usual_variable(argument.get_long().unwrap_or_default());
    sentences.extend(argument.get_env().filter(|name| **name != *usual_variable).map(|name| format!("Variable: `{}`.", name.display())));

    let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let label = format!("{short}`{argument}`").replace(['<', '>'], "");
    let name = argument.get_long().map(|long| format!("`--{long}`")).unwrap_or_default();
    Row { name, text: format!("- {label}: {}\n", sentences.join(" ")) }
}

fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}
