//! Generates `docs/reference/commands.md` from the definitions of the commands.
//!
//! Most commands share ten flags, which a general-purpose generator would repeat for each. This one describes shared flags once.

use crate::terminal::help;
use clap::{Arg, Command};

const INTRODUCTION: &str = "\
# Commands

<!-- `cargo xtask bless` generates this page from the program's help. -->

A noun's `list` command lists its objects, and so does its plural, as in `concur nodes`. The usual synonyms work too, such as `ls`, `create` for `add`, and `delete` or `rm` for `remove`.
`-o json` prints a result as JSON, or a stream as JSON lines; messages go to standard error. `--out` names the file or directory to write.

Each flag can also be set by a variable, such as `CONCUR_DATA_DIR` for `--data-dir`; a flag's description names any other variable.
[Configuration](configuration.md) has the formats of values, and the [exit codes](configuration.md#exit-codes).
";
const PROFILE_NOTE: &str =
    "\nA [client profile](configuration.md#client-profiles) replaces the flags for the endpoints, the login and TLS with one file.\n";
/// A command refers to an earlier one if they share this many flags. Fewer are easier to read in place.
const SHARED_FLAGS_MIN: usize = 5;

#[derive(Clone, PartialEq)]
struct Row {
    name: String,
    text: String,
}

struct Reference {
    page: String,
    /// The sets of flags that the top of the page describes, each with its link.
    common_flags: [(&'static str, Vec<Row>); 2],
    /// The link to each command so far, and the rows of its table.
    tables: Vec<(String, Vec<Row>)>,
}

pub(super) fn render(root: Command) -> String {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    let (output, connection): (Vec<_>, Vec<_>) =
        rows(root.find_subcommand("status").unwrap()).into_iter().partition(|row| row.name == "`--output`");
    let page =
        format!("{INTRODUCTION}{}\n## Connection flags\n{PROFILE_NOTE}{}\n## Output\n{}", index(&root), table(&connection), table(&output));
    let common_flags = [("the [connection flags](#connection-flags)", connection), ("[`--output`](#output)", output)];
    let mut reference = Reference { page, common_flags, tables: Vec::new() };
    help::command_names().for_each(|name| reference.add_command(root.find_subcommand(name).unwrap(), "##"));
    reference.page
}

impl Reference {
    fn add_command(&mut self, command: &Command, heading: &str) {
        let about = command.get_long_about().or(command.get_about()).expect("every command has help").to_string();
        let paragraphs: Vec<String> = about.split("\n\n").map(sentence).collect();
        self.page += &format!("\n{heading} {}\n\n{}\n", command.get_bin_name().unwrap(), paragraphs.join("\n\n"));
        if !command.is_subcommand_required_set() {
            let usage = command.clone().render_usage().to_string();
            let notes = command.get_after_help().map(|notes| format!("\n\n{notes}")).unwrap_or_default();
            self.page += &format!("\n```text\n{}{notes}\n```\n", usage.lines().next().unwrap().trim_start_matches("Usage: "));
            self.add_arguments(command);
        }
        subcommands(command).for_each(|command| self.add_command(command, "###"));
    }

    fn add_arguments(&mut self, command: &Command) {
        let (mut rows, mut references) = (rows(command), Vec::new());
        for (link, flags) in &self.common_flags {
            if flags.iter().all(|flag| rows.contains(flag)) {
                rows.retain(|row| !flags.contains(row));
                references.push((*link).to_owned());
            }
        }
        for (link, earlier_rows) in &self.tables {
            let is_shared = |row: &Row| row.name.starts_with("`--") && earlier_rows.contains(row);
            let names: Vec<&str> = rows.iter().filter(|row| is_shared(row)).map(|row| row.name.as_str()).collect();
            if names.len() >= SHARED_FLAGS_MIN {
                references.push(format!("these flags of {link}: {}", names.join(", ")));
                rows.retain(|row| !is_shared(row));
            }
        }
        if !rows.is_empty() {
            self.page += &table(&rows);
        }
        if let Some(last) = references.pop() {
            let conjunction = if references.is_empty() { "" } else { " and " };
            self.page += &format!("\nTakes {}{conjunction}{last}.\n", references.join(", "));
        }
        self.tables.push((link(command), rows));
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
    let mut table = String::from("\n| task | command | purpose |\n| --- | --- | --- |\n");
    for (task, commands) in help::GROUPS {
        for (index, (name, summary)) in commands.iter().enumerate() {
            table += &format!("| {} | {} | {summary} |\n", if index == 0 { task } else { "" }, link(root.find_subcommand(name).unwrap()));
        }
    }
    table
}

fn table(rows: &[Row]) -> String {
    rows.iter().fold("\n| argument | description |\n| --- | --- |\n".to_owned(), |table, row| table + &row.text)
}

fn rows(command: &Command) -> Vec<Row> {
    let flags = command.get_arguments().filter(|argument| argument.get_long().is_some_and(|long| !["help", "version"].contains(&long)));
    command.get_positionals().chain(flags).filter(|argument| !argument.is_hide_set()).map(row).collect()
}

fn row(argument: &Arg) -> Row {
    let help = argument.get_long_help().or(argument.get_help()).unwrap_or_else(|| panic!("{argument} has no help")).to_string();
    let (help, stated_default) = help.split_once(" [default: ").map_or((&*help, None), |(help, rest)| (help, rest.rsplit_once(']')));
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
    let usual_variable = format!("CONCUR_{}", argument.get_long().unwrap_or_default().to_uppercase().replace('-', "_"));
    sentences.extend(argument.get_env().filter(|name| **name != *usual_variable).map(|name| format!("Variable: `{}`.", name.display())));

    let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let cells = [format!("{short}`{argument}`").replace(['<', '>'], ""), sentences.join(" ")].map(|cell| cell.replace('|', "\\|"));
    Row { name: argument.get_long().map(|long| format!("`--{long}`")).unwrap_or_default(), text: format!("| {} |\n", cells.join(" | ")) }
}

fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}
