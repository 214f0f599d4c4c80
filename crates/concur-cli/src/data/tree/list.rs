//! `concur tree list`, and the walk over a subtree. A walk reads page by page, so it is not a snapshot.

use super::{LevelArgs, TreeArgs, TreeClient, parse_path, stat_json, unexpected_reply};
use crate::audit::evidence::timestamp;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::Table;
use clap::Args;
use concur_client::tree::{ListEntry, ListOptions, NodeKind, Outcome, TreeError};
use serde_json::{Value, json};

/// List the children of a node in a tree
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Path of the node
    #[arg(default_value = "/", value_parser = parse_path)]
    path: String,
    /// List all descendants, with their paths
    #[arg(long, short = 'R')]
    recursive: bool,
    /// Include hidden nodes
    #[arg(long, short)]
    all: bool,
    /// Also show each node's kind, version, size, number of children and time of modification
    #[arg(long, short, env = "CONCUR_LONG")]
    long: bool,
    /// Maximum number of nodes to list
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Begin with the first child whose name follows this one
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    after: String,
    #[command(flatten)]
    level_args: LevelArgs,
    #[command(flatten)]
    tree_args: TreeArgs,
}

impl ListArgs {
    pub(super) async fn run(self) -> CliResult {
        let client = self.tree_args.open().await?;
        let mut walk = Walk::new(&client, &self.path, &self.level_args).recursive(self.recursive).including_hidden(self.all);
        walk.stack[0].next_after = Some(self.after.clone());
        let (mut nodes, mut has_more) = (Vec::new(), false);
        while !has_more && let Some(node) = walk.next().await? {
            has_more = self.limit.is_some_and(|limit| nodes.len() >= limit as usize);
            nodes.extend((!has_more).then_some(node));
        }
        let is_text =
            matches!(self.tree_args.output.format, crate::terminal::output::Format::Table | crate::terminal::output::Format::Wide);
        let nodes_json: Vec<Value> = nodes.iter().filter(|_| !is_text).map(entry_json).collect();
        let value = json!({ "nodes": nodes_json, "more": has_more, "stamp": walk.last_stamp });
        self.tree_args.output.print(&value, |is_wide| self.to_text(&nodes, is_wide || self.long))?;
        if has_more {
            self.tree_args.output.note_limit("nodes");
        }
        walk.finish()
    }

    fn to_text(&self, nodes: &[(String, ListEntry)], is_long: bool) -> String {
        let label = |(path, entry): &(String, ListEntry)| if self.recursive { path.clone() } else { entry.name.clone() };
        if !is_long {
            return nodes.iter().map(|node| label(node) + "\n").collect();
        }
        let mut table = Table::new(&["KIND", "VERSION", "BYTES", "CHILDREN", "MODIFIED", if self.recursive { "PATH" } else { "NAME" }]);
        for node @ (_, ListEntry { kind, is_hidden, stat, .. }) in nodes {
            let kind = format!("{}{}", kind_name(*kind), if *is_hidden { ",hidden" } else { "" });
            let modified = timestamp(stat.mtime_ms).unwrap_or_else(|| "-".into());
            table.add_row([
                kind,
                stat.version.to_string(),
                stat.data_length.to_string(),
                stat.child_count.to_string(),
                modified,
                label(node),
            ]);
        }
        table.render()
    }
}

fn entry_json((path, ListEntry { name, kind, is_hidden, stat }): &(String, ListEntry)) -> Value {
    let ttl_ms = if let NodeKind::Ttl { ttl_ms } = kind { Some(ttl_ms) } else { None };
    json!({ "name": name, "path": path, "kind": kind_name(*kind), "ttl_ms": ttl_ms, "hidden": is_hidden, "stat": stat_json(stat) })
}

fn kind_name(kind: NodeKind) -> &'static str {
    match kind {
        NodeKind::Persistent => "persistent",
        NodeKind::Ephemeral => "ephemeral",
        NodeKind::Container => "container",
        NodeKind::Ttl { .. } => "ttl",
    }
}

/// Yields the children of a node, or all its descendants with each parent before its children.
pub(super) struct Walk<'c> {
    client: &'c TreeClient,
    level_args: &'c LevelArgs,
    is_recursive: bool,
    includes_hidden: bool,
    /// The nodes whose children are being listed, from the root down.
    stack: Vec<Listing>,
    has_skipped_nodes: bool,
    last_stamp: Value,
}

struct Listing {
    path: String,
    entries: std::vec::IntoIter<ListEntry>,
    /// Where the next page begins, if there is one.
    next_after: Option<String>,
}

impl Listing {
    fn new(path: &str) -> Self {
        Self { path: path.into(), entries: Vec::new().into_iter(), next_after: Some(String::new()) }
    }
}

impl<'c> Walk<'c> {
    pub(super) fn new(client: &'c TreeClient, root: &str, level_args: &'c LevelArgs) -> Self {
        let stack = vec![Listing::new(root)];
        Self { client, level_args, is_recursive: false, includes_hidden: false, stack, has_skipped_nodes: false, last_stamp: Value::Null }
    }

    pub(super) fn recursive(self, is_recursive: bool) -> Self {
        Self { is_recursive, ..self }
    }

    pub(super) fn including_hidden(self, includes_hidden: bool) -> Self {
        Self { includes_hidden, ..self }
    }

    /// The next node and its path. A descendant that cannot be listed causes a warning, and one that has vanished none.
    pub(super) async fn next(&mut self) -> CliResult<Option<(String, ListEntry)>> {
        loop {
            let is_root = self.stack.len() == 1;
            let Some(listing) = self.stack.last_mut() else { return Ok(None) };
            if let Some(entry) = listing.entries.next() {
                let path = format!("{}/{}", listing.path.trim_end_matches('/'), entry.name);
                self.stack.extend((self.is_recursive && entry.stat.child_count > 0).then(|| Listing::new(&path)));
                return Ok(Some((path, entry)));
            }
            let Some(after) = listing.next_after.take() else {
                self.stack.pop();
                continue;
            };
            let read = ListOptions { after, includes_hidden: self.includes_hidden, ..ListOptions::default() }.to_read(&listing.path);
            match self.client.try_read(read, self.level_args).await {
                Err(error) if !is_root && error.tree_error() == Some(TreeError::NoNode) => {}
                Err(error) if !is_root && error.tree_error() == Some(TreeError::NoAuth) => {
                    print_message(MessageKind::Warning, &format!("{}: {error}", listing.path));
                    self.has_skipped_nodes = true;
                }
                result => {
                    let response = self.client.check(&listing.path, result).await?;
                    self.last_stamp = self.client.stamp_json(&response);
                    let page = Outcome::into_page(response.value).ok_or_else(unexpected_reply)?;
                    (listing.entries, listing.next_after) = (page.entries.into_iter(), page.next_after);
                }
            }
        }
    }

    /// Fails if some descendants could not be listed.
    pub(super) fn finish(self) -> CliResult {
        if self.has_skipped_nodes {
            Err(Failure::new(ExitStatus::Failure, "some nodes cannot be listed; pass --digest USER"))
        } else {
            Ok(())
        }
    }
}
