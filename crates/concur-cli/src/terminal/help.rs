//! The help screens. The first screen has the main commands, and `concur help --all` has all, grouped by task. The command reference and the
//! manual page follow that order. A command's `-h` has its examples and common flags, and its `--help` has everything.

use clap::{Arg, Command};

/// One command line on each line. A command's examples also choose the flags of its summary.
pub(crate) const EXAMPLES: &str = include_str!("help/examples.txt");
/// How many examples a noun takes from its verbs.
const NOUN_EXAMPLES_MAX: usize = 3;

/// The flags that every summary shows, if its command has them.
const COMMON_FLAGS: &[&str] = &["namespace", "yes", "dry-run", "client-profile", "endpoints", "output"];
/// A summary shows all other flags too if there are no more than this.
const OTHER_FLAGS_MAX: usize = 7;

/// The commands of the first screen, which must fit in 24 lines.
const MAIN_COMMANDS: &[(&str, &[&str])] = &[
    ("Try", &["demo", "lab"]),
    ("Deploy", &["init", "rollout", "serve"]),
    ("Use", &["get", "put", "del", "watch", "lock"]),
    ("Operate", &["status", "namespace", "apply"]),
    ("Protect", &["backup", "restore", "recover"]),
];

const NEXT_STEPS: &str = "\
`concur help --all` lists the other commands.
`concur COMMAND -h` shows examples and common flags, and `--help` every flag.";

const CONVENTIONS: &str = "\
`concur help COMMAND` describes a command, and `concur NOUN list` lists objects.
`-o json` prints a result as JSON, and `--out` names the path to write.
A flag that is absent takes the value of its CONCUR_* variable.

Exit codes: 0 ok, 1 failure, 2 unreachable or outcome unknown, 3 invalid input,
4 no quorum, 5 unhealthy, 6 differences remain, 64 usage error.";

/// Each task, with the names of its commands and summaries that fit in 80 columns.
pub(crate) const GROUPS: &[(&str, &[(&str, &str)])] = &[
    (
        "Run a cluster",
        &[
            ("demo", "Run a local cluster, and see it survive a failure"),
            ("init", "Write the files of a new, protected cluster"),
            ("rollout", "Start or change a cluster's machines to match its file"),
            ("bundle", "Write a node's bundle, and install it on its machine"),
            ("serve", "Run a node"),
            ("zookeeper", "Run a node from ZooKeeper's zoo.cfg"),
            ("config", "Validate or export a configuration file, and list the settings"),
        ],
    ),
    (
        "Read and write",
        &[
            ("get", "Read a key, or a range of keys"),
            ("put", "Write a key"),
            ("del", "Delete a key, or a range of keys"),
            ("watch", "Print each change of a key or a range"),
            ("txn", "Run a transaction"),
            ("tree", "List, read, write and watch the nodes of a tree"),
        ],
    ),
    (
        "Inspect and undo changes",
        &[
            ("history", "List who changed a key or a range, and when"),
            ("revert", "Return keys to an earlier time, keeping others' later writes"),
            ("undelete", "Restore deleted keys from the history"),
        ],
    ),
    (
        "Coordinate",
        &[
            ("lease", "Grant, renew and revoke leases"),
            ("lock", "Run a command under a lock, or list holders and waiters"),
            ("elect", "Run a command while leading an election"),
        ],
    ),
    (
        "Monitor and maintain",
        &[
            ("status", "Show the health of the nodes and namespaces"),
            ("usage", "Show which prefixes fill a namespace"),
            ("requests", "Show live calls, slow calls or the top clients"),
            ("console", "Serve a live page that shows the cluster"),
            ("alarm", "List and disarm a namespace's alarms"),
            ("compact", "Discard old versions to free space"),
            ("defrag", "Return unused disk space"),
        ],
    ),
    (
        "Change the cluster",
        &[
            ("diff", "Show how the cluster differs from a configuration file"),
            ("apply", "Change the running cluster to match a configuration file"),
            ("node", "Add, drain and remove nodes"),
            ("region", "Add regions, and set their jurisdictions"),
            ("namespace", "Create, change, move and remove namespaces"),
            ("keyspace", "Spread keys over many namespaces, by prefix and hash"),
            ("member", "List and change a namespace's members and leader"),
            ("strategy", "List the consensus protocols, and switch between them"),
            ("quorums", "Show and change which voters form a quorum"),
        ],
    ),
    (
        "Control access",
        &[
            ("operator", "Manage the operators of the whole cluster"),
            ("auth", "Enable and disable a namespace's authentication"),
            ("user", "Manage a namespace's users"),
            ("role", "Manage a namespace's roles"),
            ("cert", "List and renew the nodes' certificates, and rotate their CA"),
        ],
    ),
    (
        "Back up and recover",
        &[
            ("backup", "Save, list and verify backups of all namespaces"),
            ("restore", "Bring a backup back into the running cluster"),
            ("snapshot", "Save and verify the snapshot of one namespace"),
            ("recover", "Bring a cluster back after it has lost nodes"),
            ("import", "Import the data of etcd or ZooKeeper"),
            ("export", "Export a tree to ZooKeeper"),
        ],
    ),
    (
        "Audit and erase",
        &[
            ("where", "List the nodes and backups that have held a namespace"),
            ("audit", "List, export and verify the audit log"),
            ("erase", "Remove keys and their history from every node's files"),
        ],
    ),
    (
        "Measure and compare",
        &[
            ("advise", "Say what would lower a running cluster's latency"),
            ("bench", "Benchmark Concur, etcd or ZooKeeper"),
            ("lab", "Find the best protocol and placement for a workload"),
            ("viz", "Draw one figure of the lab's report"),
            ("check", "Test a strategy in the simulator"),
        ],
    ),
    (
        "Get help",
        &[
            ("explain", "Explain an error or warning code, or a strategy"),
            ("learn", "Write interactive lessons on the protocols"),
            ("man", "Print or write the manual pages"),
            ("completions", "Print a shell completion script"),
        ],
    ),
];

/// Replaces the single list of commands with the first screen, because clap has no headings for subcommands.
pub(crate) fn group_commands(root: Command) -> Command {
    let (header, literal) = (*root.get_styles().get_header(), *root.get_styles().get_literal());
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n\n");
    for (task, names) in MAIN_COMMANDS {
        for (index, name) in names.iter().enumerate() {
            let task = if index == 0 { task } else { "" };
            let summary = summaries().find(|(listed, _)| listed == name).map_or("", |(_, summary)| summary);
            template += &format!("{header}{task}{header:#}{:width$}{literal}{name:<11}{literal:#}{summary}\n", "", width = 9 - task.len());
        }
    }
    template += &format!("\n{NEXT_STEPS}");

    root.help_template(template).after_help(CONVENTIONS).mut_subcommands(|command| {
        let position = command_names().position(|name| name == command.get_name());
        command.display_order(position.unwrap_or(usize::MAX))
    })
}

/// Makes the top-level help list every command.
pub(crate) fn list_all_commands(root: Command) -> Command {
    let (header, literal) = (*root.get_styles().get_header(), *root.get_styles().get_literal());
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (task, commands) in GROUPS {
        template += &format!("\n{header}{task}:{header:#}\n");
        template.extend(commands.iter().map(|(name, summary)| format!("  {literal}{name:<12}{literal:#} {summary}\n")));
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

/// Ends each command's help with its examples.
pub(crate) fn add_examples(root: Command) -> Command {
    change_commands(root, "concur", &|command, examples| {
        if examples.is_empty() {
            return command;
        }
        let header = *command.get_styles().get_header();
        let notes = command.get_after_help().map(|notes| format!("{notes}\n\n")).unwrap_or_default();
        command.after_help(format!("{notes}{header}Examples:{header:#}\n  {}", examples.join("\n  ")))
    })
}

/// Reduces each command's help to the summary for `-h`. clap has no way to hide the variables only there.
pub(crate) fn summarise(root: Command) -> Command {
    change_commands(root, "concur", &|command, examples| {
        let is_common = |flag: &Arg| flag.get_long().is_none_or(|long| COMMON_FLAGS.contains(&long)) || flag.is_required_set();
        let is_listed = |flag: &&Arg| !flag.is_hide_set() && !flag.is_hide_short_help_set();
        let other_count = command.get_arguments().filter(is_listed).filter(|flag| !is_common(flag)).count();

        command.mut_args(|flag| {
            let spelling = format!("--{}", flag.get_long().unwrap_or_default());
            let is_in_example = examples.iter().any(|example| example.split(' ').any(|word| word == spelling));
            let is_shown = is_common(&flag) || is_in_example || (other_count <= OTHER_FLAGS_MAX && !flag.is_hide_short_help_set());
            flag.hide_short_help(!is_shown).hide_env(true)
        })
    })
}

/// Calls `change` with each command below `parent`, and with its examples.
fn change_commands(parent: Command, parent_path: &str, change: &impl Fn(Command, &[&str]) -> Command) -> Command {
    parent.mut_subcommands(|command| {
        let path = format!("{parent_path} {}", command.get_name());
        let examples = find_examples(&command, &path);
        change(change_commands(command, &path, change), &examples)
    })
}

/// A command's own examples. A noun that needs a verb has the first example of each of its first verbs.
fn find_examples(command: &Command, path: &str) -> Vec<&'static str> {
    let (mut own, mut of_verbs, mut verbs) = (Vec::new(), Vec::new(), Vec::new());
    for example in EXAMPLES.lines() {
        let Some(rest) = example.strip_prefix(path).filter(|rest| rest.is_empty() || rest.starts_with(' ')) else { continue };
        match rest.split_whitespace().next().filter(|word| command.find_subcommand(word).is_some()) {
            None => own.push(example),
            Some(verb) if verbs.len() < NOUN_EXAMPLES_MAX && !verbs.contains(&verb) => {
                verbs.push(verb);
                of_verbs.push(example);
            }
            Some(_) => {}
        }
    }
    if own.is_empty() { of_verbs } else { own }
}

fn summaries() -> impl Iterator<Item = (&'static str, &'static str)> {
    GROUPS.iter().flat_map(|(_, commands)| commands.iter().copied())
}

pub(crate) fn command_names() -> impl Iterator<Item = &'static str> {
    summaries().map(|(name, _)| name)
}
