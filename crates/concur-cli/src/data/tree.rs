//! `concur tree …`: the nodes of a tree namespace, over the native API.

mod list;
mod multi;

use crate::audit::evidence::timestamp;
use crate::connection::{ConnectArgs, block_on};
use crate::data::store::{LevelParser, warn_if_interrupted};
use crate::start::zookeeper::TREE_NAMESPACE;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, Table, escape_bytes, insert_bytes, unless_reader_leaves, write_stdout};
use crate::terminal::seconds::parse_seconds;
use bytes::Bytes;
use clap::{Args, Subcommand};
use concur_base::{Level, ReadToken};
use concur_client::admin::{self, Admin};
use concur_client::directory::DirectoryError;
use concur_client::tree::{Acl, Error, EventKind, Identity, NewNode, Outcome, Permissions, Read, Stat, Tree, TreeError};
use concur_client::{ErrorCause, ReadOptions, Stamped};
use serde_json::{Map, Value, json};
use std::ffi::OsString;
use std::io::{IsTerminal, Read as _};
use std::time::Duration;

/// ZooKeeper's letters for the permissions.
const PERMISSION_LETTERS: [(char, Permissions); 5] = [
    ('c', Permissions::CREATE),
    ('d', Permissions::DELETE),
    ('r', Permissions::READ),
    ('w', Permissions::WRITE),
    ('a', Permissions::ADMIN),
];

/// List, create, read, change, delete and watch the nodes of a tree
#[derive(Debug, Subcommand)]
pub(crate) enum TreeCommand {
    List(list::ListArgs),
    /// Create a node, and print its path
    Create(CreateArgs),
    /// Print a node's data
    Get(ReadArgs),
    /// Replace a node's data
    Set(SetArgs),
    /// Delete a node
    Remove(RemoveArgs),
    /// Print a node's metadata and ACL
    Stat(ReadArgs),
    Multi(multi::MultiArgs),
    /// Print each change of a node and its descendants, except hidden ones
    Watch(WatchArgs),
}

/// The flags that all commands on a tree share.
#[derive(Debug, Args)]
struct TreeArgs {
    /// Namespace of the tree
    #[arg(long, short = 'n', env = "CONCUR_NAMESPACE", default_value = TREE_NAMESPACE, value_name = "NAME")]
    namespace: String,
    #[command(flatten)]
    connect_args: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// The flags that choose the consistency of reads.
#[derive(Debug, Args)]
struct LevelArgs {
    /// Read consistency level [default: the namespace's `reads` setting]
    #[arg(long, value_parser = LevelParser)]
    level: Option<Level>,
    /// Read token from an earlier read or write, as printed by `-o json`
    #[arg(long, env = "CONCUR_SEEN", default_value = "", hide_default_value = true, value_name = "TOKEN")]
    token: ReadToken,
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Path of the node
    #[arg(value_parser = parse_path_prefix)]
    path: String,
    /// Data of the node; `-` reads standard input [default: empty]
    #[arg(allow_negative_numbers = true)]
    data: Option<OsString>,
    /// Append a sequence number to the name
    #[arg(long, short)]
    sequential: bool,
    /// Omit the node from native listings and watches; ZooKeeper's clients still see it
    #[arg(long)]
    hidden: bool,
    /// Delete the node after its last child
    #[arg(long, conflicts_with = "ttl")]
    container: bool,
    /// Delete the node once it has no children and has not changed for this long, in seconds or with a unit
    #[arg(long, value_parser = parse_ttl, value_name = "DURATION")]
    ttl: Option<Duration>,
    /// Create missing ancestors, with the same ACL
    #[arg(long, short, env = "CONCUR_PARENTS")]
    parents: bool,
    /// Access control list; the permissions are letters of `cdrwa` [default: the parent's]
    #[arg(long, env = "CONCUR_ACL", hide_env_values = true, value_parser = parse_acl, value_name = "SCHEME:ID:PERMISSIONS")]
    acl: Vec<Acl>,
    #[command(flatten)]
    tree_args: TreeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    /// Path of the node
    #[arg(value_parser = parse_path)]
    path: String,
    #[command(flatten)]
    level_args: LevelArgs,
    #[command(flatten)]
    tree_args: TreeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// Path of the node
    #[arg(value_parser = parse_path)]
    path: String,
    /// New data; `-` reads standard input
    #[arg(allow_negative_numbers = true)]
    data: OsString,
    /// Fail unless the node has this version
    #[arg(long, value_name = "VERSION")]
    if_version: Option<i32>,
    #[command(flatten)]
    tree_args: TreeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Path of the node
    #[arg(value_parser = parse_removed_path)]
    path: String,
    /// Fail unless the node has this version
    #[arg(long, value_name = "VERSION", conflicts_with = "recursive")]
    if_version: Option<i32>,
    /// First delete all descendants, hidden ones too; this is not atomic
    #[arg(long, short = 'R', short_alias = 'r')]
    recursive: bool,
    #[command(flatten)]
    tree_args: TreeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Path of the node, which need not exist
    #[arg(value_parser = parse_path)]
    path: String,
    /// Exit after this many changes
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    tree_args: TreeArgs,
}

impl TreeCommand {
    pub(crate) fn run(self) -> CliResult {
        block_on(async {
            match self {
                Self::List(args) => args.run().await,
                Self::Create(args) => args.run().await,
                Self::Get(args) => args.get().await,
                Self::Set(args) => args.run().await,
                Self::Remove(args) => args.run().await,
                Self::Stat(args) => args.stat().await,
                Self::Multi(args) => args.run().await,
                Self::Watch(args) => args.run().await,
            }
        })
    }
}

impl CreateArgs {
    async fn run(self) -> CliResult {
        let mut node = NewNode::new(&self.path, self.data.as_ref().map_or(Ok(Bytes::new()), read_data)?).acl(self.acl.clone());
        node = if self.sequential { node.sequential() } else { node };
        node = if self.hidden { node.hidden() } else { node };
        node = if self.container { node.container() } else { node };
        node = if let Some(ttl) = self.ttl { node.ttl(ttl) } else { node };
        let client = self.tree_args.open().await?;
        for (end, _) in self.path.match_indices('/').skip(1).filter(|_| self.parents) {
            let ancestor = &self.path[..end];
            match client.tree.create(NewNode::new(ancestor, "").acl(self.acl.clone())).await {
                // An ancestor may exist below a node in which the client may not create it.
                Err(error) if matches!(error.tree_error(), Some(TreeError::NodeExists | TreeError::NoAuth)) => {}
                result => drop(client.check(ancestor, result).await?),
            }
        }
        let created = match client.tree.create(node).await {
            Err(error) if self.ttl.is_some() && error.tree_error() == Some(TreeError::Unimplemented) => {
                return Err(Failure::new(ExitStatus::Failure, "the tree does not allow TTL nodes; set extendedTypesEnabled=true"));
            }
            Err(error) if self.acl.is_empty() && error.tree_error() == Some(TreeError::NoAuth) => {
                let remedy = "pass --digest USER, or --acl if you may create the node but not read its parent's whole ACL";
                return Err(Failure::new(ExitStatus::Failure, format!("{}: {error}; {remedy}", self.path)));
            }
            result => client.check(&self.path, result).await?,
        };
        let value = client.node_json(&created.value.path, &created.value.stat, &created);
        self.tree_args.output.print(&value.into(), |_| format!("{}\n", created.value.path))
    }
}

impl ReadArgs {
    async fn get(self) -> CliResult {
        let client = self.tree_args.open().await?;
        let response = client.read(&self.path, Read::GetData { path: self.path.clone() }, &self.level_args).await?;
        let Outcome::Data { data, stat } = &response.value else { return Err(unexpected_reply()) };
        let bytes = data.as_deref().unwrap_or_default();
        if self.tree_args.output.format == crate::terminal::output::Format::Table && !std::io::stdout().is_terminal() {
            return write_stdout(bytes);
        }
        let mut value = client.node_json(&self.path, stat, &response);
        match data {
            Some(data) => insert_bytes(&mut value, "data", data),
            None => drop(value.insert("data".into(), Value::Null)),
        }
        let lines = || bytes.strip_suffix(b"\n").unwrap_or(bytes).split(|byte| *byte == b'\n').map(|line| escape_bytes(line) + "\n");
        self.tree_args.output.print(&value.into(), |is_wide| lines().chain(is_wide.then(|| stat_table(stat).render())).collect())
    }

    async fn stat(self) -> CliResult {
        let client = self.tree_args.open().await?;
        let response = client.read(&self.path, Read::GetAcl { path: self.path.clone() }, &self.level_args).await?;
        let Outcome::Acl { acl, stat } = &response.value else { return Err(unexpected_reply()) };
        let acl: Vec<String> = acl.iter().map(format_acl).collect();
        let mut value = client.node_json(&self.path, stat, &response);
        value.insert("acl".into(), json!(acl));
        let mut table = stat_table(stat);
        acl.iter().for_each(|entry| table.add_row(["acl".into(), escape_bytes(entry.as_bytes())]));
        self.tree_args.output.print(&value.into(), |_| table.render())
    }
}

impl SetArgs {
    async fn run(self) -> CliResult {
        let (data, client) = (read_data(&self.data)?, self.tree_args.open().await?);
        let stat = client.check(&self.path, client.tree.set(&self.path, data, self.if_version).await).await?;
        let value = client.node_json(&self.path, &stat.value, &stat);
        self.tree_args.output.print(&value.into(), |_| format!("version {}\n", stat.value.version))
    }
}

impl RemoveArgs {
    async fn run(self) -> CliResult {
        if self.path == "/" {
            return Err(Failure::new(ExitStatus::InvalidInput, "the root cannot be deleted; name one of its children"));
        }
        // It would otherwise delete every quota, and only then fail.
        if self.recursive && self.path == "/zookeeper" {
            return Err(Failure::new(ExitStatus::InvalidInput, "/zookeeper is reserved and cannot be deleted"));
        }
        let (client, mut paths) = (self.tree_args.open().await?, Vec::new());
        if self.recursive {
            let level_args = LevelArgs { level: Some(Level::Strong), token: ReadToken::default() };
            let mut walk = list::Walk::new(&client, &self.path, &level_args).recursive(true).including_hidden(true);
            while let Some((path, _)) = walk.next().await? {
                paths.push(path);
            }
            walk.finish()?;
        }
        let mut deleted_count = 0;
        for path in paths.iter().rev().chain([&self.path]) {
            match client.tree.delete(path, self.if_version).await {
                // A container or an ephemeral node may go by itself.
                Err(error) if !paths.is_empty() && error.tree_error() == Some(TreeError::NoNode) => {}
                result => match client.check(path, result).await {
                    Ok(_) => deleted_count += 1,
                    Err(failure) if deleted_count > 0 => {
                        return Err(failure.with_context(&format!("deleted {deleted_count}, and then failed")));
                    }
                    Err(failure) => return Err(failure),
                },
            }
        }
        self.tree_args.output.print(&json!({ "deleted": deleted_count }), |_| format!("deleted {deleted_count}\n"))
    }
}

impl WatchArgs {
    async fn run(self) -> CliResult {
        let client = self.tree_args.open().await?;
        let (mut watcher, mut printed_count) = (client.check(&self.path, client.tree.watch(&self.path).await).await?, 0);
        loop {
            let mut events = unless_reader_leaves(watcher.next()).await?;
            if warn_if_interrupted(&events) {
                events = unless_reader_leaves(watcher.next_retrying()).await?;
            }
            for event in client.tree.client().diagnose(events).await? {
                let kind = match event.kind {
                    EventKind::Created => "created",
                    EventKind::Deleted => "deleted",
                    _ => "changed",
                };
                let value = json!({ "event": kind, "path": event.path, "zxid": format_id(event.zxid.0) });
                self.tree_args.output.print_stream_item(&value, |_| format!("{kind} {}\n", event.path))?;
                printed_count += 1;
                if self.count == Some(printed_count) {
                    return Ok(());
                }
            }
        }
    }
}

/// A tree's client, whose errors become exit codes.
struct TreeClient {
    tree: Tree,
    namespace: String,
    admin: Admin,
}

impl TreeArgs {
    async fn open(&self) -> CliResult<TreeClient> {
        let admin = self.connect_args.admin()?;
        match admin.store(&self.namespace).await {
            Ok(store) => Ok(TreeClient { tree: store.client().clone().into(), namespace: self.namespace.clone(), admin }),
            Err(error) => Err(explain_missing_tree(&admin, &self.namespace, error).await),
        }
    }
}

/// Rewords the error about a missing default tree, whose name the user may never have seen.
async fn explain_missing_tree(admin: &Admin, namespace: &str, error: admin::Error) -> Failure {
    let is_missing =
        error.error_cause() == ErrorCause::UnknownNamespace || matches!(error.downcast_ref(), Some(DirectoryError::NotFound(_)));
    let failure = Failure::from(error);
    if !is_missing || namespace != TREE_NAMESPACE {
        return failure;
    }
    let Ok(view) = admin.list().await else { return failure };

    let trees = view.namespaces.iter().filter(|namespace| namespace.kind == concur_tree::KIND);
    let names = concur_directory::shard_names::join_namespaces(trees.map(|tree| tree.name.as_str()));
    failure.with_message(if names.is_empty() {
        "this command is for trees, and the cluster has none; `concur get --all-keys --keys-only` lists the keys of its store".into()
    } else {
        format!("choose a tree with --namespace: {names}")
    })
}

impl TreeClient {
    async fn read(&self, path: &str, read: Read, level_args: &LevelArgs) -> CliResult<Stamped<Outcome>> {
        self.check(path, self.try_read(read, level_args).await).await
    }

    async fn try_read(&self, read: Read, level_args: &LevelArgs) -> Result<Stamped<Outcome>, Error> {
        let merge_result = self.tree.client().merge_token(&level_args.token);
        merge_result.map_err(|error| concur_client::ClientError::Options(error.to_string()))?;

        let has_token = !level_args.token.is_empty();
        let level = if has_token { level_args.level } else { level_args.level.map(Level::without_token) };
        let response = self.tree.read_with(read.clone(), ReadOptions { level, degrade: false }).await?;
        // Only the member knows the namespace's own level.
        if !has_token && response.stamp.level.uses_token() {
            return self.tree.read_with(read, ReadOptions { level: Some(Level::Strong), degrade: false }).await;
        }
        Ok(response)
    }

    /// Converts the error of an operation on `path`.
    async fn check<T>(&self, path: &str, result: Result<T, Error>) -> CliResult<T> {
        let error = match result {
            Ok(value) => return Ok(value),
            Err(Error::Client(error)) => {
                return match self.tree.client().diagnose(Err(error)).await {
                    Ok(value) => Ok(value),
                    Err(error) => Err(explain_missing_tree(&self.admin, &self.namespace, error).await),
                };
            }
            Err(error) => error,
        };
        let (status, hint) = match error.tree_error() {
            Some(TreeError::BadArguments | TreeError::InvalidAcl) => (ExitStatus::InvalidInput, ""),
            Some(TreeError::NoAuth) => (ExitStatus::Failure, "; pass --digest USER"),
            Some(TreeError::QuotaExceeded) => (ExitStatus::Failure, "; delete nodes, or raise the quota of the namespace or the subtree"),
            _ => (ExitStatus::Failure, ""),
        };
        Err(Failure::new(status, format!("{path}: {error}{hint}")))
    }

    fn node_json<T>(&self, path: &str, stat: &Stat, response: &Stamped<T>) -> Map<String, Value> {
        let fields = [("path", json!(path)), ("stat", stat_json(stat)), ("stamp", self.stamp_json(response))];
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    fn stamp_json<T>(&self, Stamped { stamp, .. }: &Stamped<T>) -> Value {
        let (level, token) = (stamp.level.to_string(), self.tree.client().token().to_string());
        json!({ "level": level, "node": stamp.name, "namespace": stamp.namespace, "epoch": stamp.epoch, "token": token })
    }
}

/// Zxids and session ids are text, as in ZooKeeper's tools: they exceed the integers that JSON readers keep exact.
fn stat_json(stat: &Stat) -> Value {
    json!({
        "version": stat.version,
        "data_length": stat.data_length,
        "child_count": stat.child_count,
        "ephemeral_owner": Some(stat.ephemeral_owner).filter(|owner| *owner != 0).map(format_id),
        "ctime": timestamp(stat.ctime_ms),
        "mtime": timestamp(stat.mtime_ms),
        "czxid": format_id(stat.czxid.0),
        "mzxid": format_id(stat.mzxid.0),
        "pzxid": format_id(stat.pzxid.0),
        "cversion": stat.cversion,
        "aversion": stat.aversion,
    })
}

fn stat_table(stat: &Stat) -> Table {
    let mut table = Table::new(&["FIELD", "VALUE"]);
    for (name, value) in stat_json(stat).as_object().into_iter().flatten() {
        let text = if value.is_null() { "-".into() } else { value.as_str().map_or_else(|| value.to_string(), String::from) };
        table.add_row([name.clone(), text]);
    }
    table
}

fn format_id(id: u64) -> String {
    format!("{id:#x}")
}

fn unexpected_reply() -> Failure {
    Failure::new(ExitStatus::Failure, "the server's reply does not match the request")
}

fn read_data(argument: &OsString) -> CliResult<Bytes> {
    if argument != "-" {
        return Ok(argument.as_encoded_bytes().to_vec().into());
    }
    // The server rejects whatever is cut off here, because it exceeds every limit.
    let mut data = Vec::new();
    let read_result = std::io::stdin().take(concur::REQUEST_BYTES_MAX as u64 + 1).read_to_end(&mut data);
    read_result.map_err(|error| Failure::new(ExitStatus::InvalidInput, format!("cannot read standard input: {error}")))?;
    if data.is_empty() {
        return Err(Failure::new(ExitStatus::InvalidInput, "nothing was changed: standard input is empty; pass '' for empty data"));
    }
    Ok(data.into())
}

/// Parses a path. Like a shell's, it may end in a slash.
fn parse_path(text: &str) -> Result<String, String> {
    let path = text.strip_suffix('/').filter(|path| !path.is_empty()).unwrap_or(text);
    let rule = "expected an absolute path such as /app/config, without `//`, `.`, `..` and control characters";
    if let Some(character) = path.chars().find(|character| matches!(*character, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)) {
        return Err(format!("ZooKeeper's paths cannot contain U+{:04X}: it is for private use, or above U+FFEF", u32::from(character)));
    }
    concur_tree::validate_path(path).map(|()| path.to_owned()).map_err(|_| rule.into())
}

/// Parses a path without a final slash, because `/app/$name` must not mean `/app` when the variable is empty.
fn parse_removed_path(text: &str) -> Result<String, String> {
    let path = parse_path(text)?;
    if path == text { Ok(path) } else { Err(format!("the last name is empty; to delete {path} itself, omit the final slash")) }
}

/// Parses a path that may get a sequence number, so a final slash is kept.
fn parse_path_prefix(text: &str) -> Result<String, String> {
    parse_path(&format!("{text}0")).map(|_| text.to_owned())
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse_seconds(text).filter(|ttl| ttl.as_millis() > 0);
    ttl.ok_or_else(|| "expected seconds or a duration with a unit: 30, 500ms, 2h".into())
}

fn parse_acl(text: &str) -> Result<Acl, String> {
    let permission = |letter: char| PERMISSION_LETTERS.iter().find(|(known, _)| *known == letter).map(|(_, permission)| permission.0);
    let parse = || {
        let (scheme, (id, letters)) = text.split_once(':').and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once(':')?)))?;
        let bits = letters.chars().try_fold(0, |bits, letter| Some(bits | permission(letter)?))?;
        Some(Acl { permissions: Permissions(bits), identity: Identity::new(scheme, id) })
    };
    parse().ok_or_else(|| "expected SCHEME:ID:PERMISSIONS, such as world:anyone:r or auth::cdrwa".into())
}

fn format_acl(Acl { permissions, identity }: &Acl) -> String {
    let letters = PERMISSION_LETTERS.iter().filter(|(_, permission)| permissions.0 & permission.0 != 0).map(|(letter, _)| letter);
    format!("{}:{}:{}", identity.scheme, identity.id, letters.collect::<String>())
}
