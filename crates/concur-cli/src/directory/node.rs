//! `concur node`: the machines of a cluster, which the planner fills with namespaces.

use super::{DirectorySession, ListArgs, Progress, ProgressArgs, RequestArgs, or_dash, with_delays};
use crate::connection::{block_on, parse_timeout, validate_address};
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::output::Table;
use crate::serve::is_loopback;
use clap::{Args, Subcommand};
use concur_client::directory::{ClusterView, DirectoryRequest, NamespaceState, NamespaceView, NewNode, NodeState, NodeView};
use serde_json::{Value, json};
use std::time::Duration;

/// The number of other nodes that a new node's command lists. With the node itself, they make an odd number, which draws no warning.
const CONTACTS_MAX: usize = 2;

/// Add, list, drain and remove the nodes of a running cluster
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Add a node and print the command that starts it; for a draining node, end the drain
    Add(AddArgs),
    /// List the nodes with their regions and namespaces
    List(NodeListArgs),
    /// Move a node's namespaces to other nodes
    Drain(DrainArgs),
    /// Remove a node, which then stops
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Name of the node
    name: String,
    /// Peer URL of the node; without a scheme, it uses TLS if other nodes do
    #[arg(value_parser = validate_address)]
    peer_url: String,
    /// Client URL of the node [default: the peer URL with the port before]
    #[arg(long, env = "CONCUR_CLIENT_URL", value_parser = validate_address, value_name = "URL")]
    client_url: Option<String>,
    /// Region of the node (see `concur region list`)
    #[arg(long, env = "CONCUR_REGION", default_value = "", hide_default_value = true, value_name = "REGION")]
    region: String,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Debug, Args)]
pub(crate) struct NodeListArgs {
    /// First wait until every node has joined and no namespace is moving
    #[arg(long, env = "CONCUR_SETTLED")]
    settled: bool,
    /// Maximum time to wait, in seconds or with a unit
    #[arg(long, env = "CONCUR_WAIT_TIME", value_parser = parse_timeout, default_value = "10min", value_name = "DURATION")]
    wait_time: Duration,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Name of the node
    name: String,
    #[command(flatten)]
    progress: ProgressArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name of the node
    name: String,
    /// Remove it although it has namespaces, for example because it is lost; the planner replaces it in them first
    #[arg(long, env = "CONCUR_FORCE")]
    force: bool,
    #[command(flatten)]
    progress: ProgressArgs,
}

impl NodeCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Add(args) => block_on(args.run()),
            Self::List(args) => block_on(args.run()),
            Self::Drain(args) => block_on(args.run()),
            Self::Remove(args) => block_on(args.run()),
        }
    }
}

impl AddArgs {
    async fn run(self) -> CliResult {
        let derived_client = || default_client_address(concur_tls::host_port(&concur_tls::address(&self.peer_url)));
        let client_url = self.client_url.map_or_else(derived_client, Ok)?;
        let session = self.request.open().await?;
        let nodes = session.list().await?.nodes;
        let peer = with_cluster_scheme(&self.peer_url, nodes.iter().map(|node| &node.peer));
        let mut new_node = NewNode::new(&self.name, &peer);
        let clients = nodes.iter().map(|node| if node.client.is_empty() { &node.peer } else { &node.client });
        (new_node.client, new_node.region) = (with_cluster_scheme(&client_url, clients), self.region);
        let view = session.send(self.request.prepare(DirectoryRequest::add_node(new_node.clone()))).await?;
        let node = view.node(&self.name);
        let (mut value, command) = (node.map_or(Value::Null, node_json), start_command(&view, &new_node));
        value["command"] = command.clone().into();
        if node.is_some_and(|node| node.has_joined) {
            return self.request.print(&view, value, &format!("{} is active", self.name));
        }
        if !self.request.dry_run {
            let note = "Start it with an empty data directory. Add the flags that the other nodes have for TLS, tokens and timeouts:";
            print_message(MessageKind::Note, &format!("{} is added. {note}", self.name));
        }
        self.request.print(&view, value, &command)
    }
}

/// The address of a URL. One without a scheme keeps the scheme under which the cluster knows it, or else uses TLS if any of `known` does.
fn with_cluster_scheme<'a>(url: &str, mut known: impl Iterator<Item = &'a String> + Clone) -> String {
    let address = concur_tls::address(url);
    match known.clone().find(|known| concur_tls::host_port(known) == address) {
        _ if url.contains("://") => address,
        Some(known) => known.clone(),
        None if known.any(|known| concur_tls::is_tls(known)) => format!("https://{address}"),
        None => address,
    }
}

/// The client address that goes with a peer address, as 2379 goes with 2380.
pub(crate) fn default_client_address(peer: &str) -> CliResult<String> {
    let previous_port = |port: &str| port.parse::<u16>().ok()?.checked_sub(1).filter(|port| *port > 0);
    let address = peer.rsplit_once(':').and_then(|(host, port)| Some(format!("{host}:{}", previous_port(port)?)));
    address.ok_or_else(|| Failure::new(ExitStatus::UsageError, format!("cannot derive a client address from {peer}: pass --client-url")))
}

/// The command that starts a new node.
pub(crate) fn start_command(view: &ClusterView, NewNode { name, peer, client, region, .. }: &NewNode) -> String {
    let mut contacts: Vec<&NodeView> = view.nodes.iter().filter(|node| node.name != *name && node.has_joined).collect();
    contacts.sort_by_key(|node| (!node.is_reachable, node.state != NodeState::Active, !node.is_directory_voter));
    let members: Vec<_> = contacts.iter().take(CONTACTS_MAX).map(|node| (&node.name, &node.peer)).chain([(name, peer)]).collect();
    let initial_cluster: Vec<String> = members.iter().map(|(name, peer)| format!("{name}={}", concur_tls::url(peer))).collect();
    let is_exposed = |address: &String| !concur_tls::is_tls(address) && !is_loopback(address);
    let insecure = if members.iter().map(|(_, peer)| *peer).chain([client]).any(is_exposed) { " --insecure" } else { "" };
    let [name, client_url, initial_cluster] = [name, &concur_tls::url(client), &initial_cluster.join(",")].map(|word| shell_quote(word));
    let region = if region.is_empty() { String::new() } else { format!(" --region {}", shell_quote(region)) };
    format!(
        "concur serve --name {name}{region} --listen-client-urls {client_url} --initial-cluster {initial_cluster} \
         --initial-cluster-state existing{insecure}"
    )
}

fn shell_quote(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/=,".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

impl NodeListArgs {
    async fn run(self) -> CliResult {
        let mut view = self.list.fetch().await?;
        if self.settled {
            view = DirectorySession::open(&self.list.connect_args).await?.wait(view, Some(self.wait_time), settling_progress).await?;
        }
        self.list.output.print(&view.nodes.iter().map(node_json).collect(), |is_wide| {
            let mut table = Table::new(&["NAME", "STATE", "REGION", "PEER", "CLIENT", "DIRECTORY", "NAMESPACES"]);
            for node in &view.nodes {
                let state = format!("{}{}", state_name(node), if node.has_joined && !node.is_reachable { ", unreachable" } else { "" });
                let role = match node.is_directory_voter {
                    true => "voter",
                    false if view.has_directory => "observer",
                    false => "",
                };
                let namespaces = if is_wide { node.namespaces.join(",") } else { node.namespaces.len().to_string() };
                table.add_row([&*node.name, &state, &node.region, &node.peer, &node.client, role, &namespaces].map(or_dash));
            }
            table.render()
        })
    }
}

fn settling_progress(view: &ClusterView) -> Progress {
    let absent_nodes: Vec<&str> = view.nodes.iter().filter(|node| !node.has_joined).map(|node| node.name.as_str()).collect();
    let is_changing = |namespace: &&NamespaceView| matches!(namespace.state, NamespaceState::Creating | NamespaceState::Moving);
    match view.moves.len() + view.namespaces.iter().filter(is_changing).count() {
        _ if !absent_nodes.is_empty() => Progress::Pending(format!("waiting for {} to join", absent_nodes.join(", "))),
        0 => Progress::Done,
        count => Progress::Pending(with_delays(format!("moves left: {count}"), &view.namespaces)),
    }
}

impl DrainArgs {
    async fn run(self) -> CliResult {
        let Self { name, progress } = self;
        let session = progress.request.open().await?;
        let view = session.send(progress.request.prepare(DirectoryRequest::drain_node(&name))).await?;
        let view = follow_evacuation(&session, view, &name, &progress).await?;
        let text = if progress.waits() { format!("{name} is drained") } else { format!("{name} is draining") };
        progress.request.print(&view, view.node(&name).map_or(json!({ "name": name }), node_json), &text)
    }
}

impl RemoveArgs {
    async fn run(self) -> CliResult {
        let Self { name, force, progress } = self;
        let session = progress.request.open().await?;
        let view = session.send(progress.request.prepare(DirectoryRequest::remove_node(&name, force))).await?;
        let view = follow_evacuation(&session, view, &name, &progress).await?;
        let state = if view.node(&name).is_some() { "leaving" } else { "removed" };
        progress.request.print(&view, json!({ "name": name, "state": state }), &format!("{name} is {state}"))
    }
}

async fn follow_evacuation(session: &DirectorySession, view: ClusterView, name: &str, args: &ProgressArgs) -> CliResult<ClusterView> {
    if args.waits() {
        return await_evacuation(session, view, name, Some(args.wait_time)).await;
    }
    if !args.request.dry_run {
        stranded_namespaces(&view, name).iter().for_each(|line| print_message(MessageKind::Warning, line));
    }
    Ok(view)
}

/// Waits until a draining node has no copy left, or a leaving one has left. Fails once only namespaces with nowhere to go remain.
pub(crate) async fn await_evacuation(
    session: &DirectorySession,
    view: ClusterView,
    name: &str,
    wait_time: Option<Duration>,
) -> CliResult<ClusterView> {
    let progress_of = |view: &ClusterView| {
        let Some(node) = view.node(name) else { return Progress::Done };
        let (stranded, count) = (stranded_namespaces(view, name), node.namespaces.len());
        let has_copies = view.namespaces.iter().any(|namespace| namespace.leavers.contains(&node.name));
        match node.state {
            NodeState::Active => Progress::Blocked(format!("another command has ended the drain of {name}")),
            _ if count > stranded.len() => {
                let namespaces = node.namespaces.iter().filter_map(|namespace| view.namespace(namespace));
                Progress::Pending(with_delays(format!("namespaces left on {name}: {count}"), namespaces))
            }
            _ if count > 0 => Progress::Blocked(format!("{name} is not empty:\n{}", stranded.join("\n"))),
            _ if has_copies && node.is_reachable => Progress::Pending(format!("{name} is erasing its copies")),
            NodeState::Leaving => Progress::Pending(format!("{name} is leaving the directory")),
            _ => Progress::Done,
        }
    };
    session.wait(view, wait_time, progress_of).await
}

/// A line for each namespace of a node that no move takes elsewhere.
fn stranded_namespaces(view: &ClusterView, name: &str) -> Vec<String> {
    let namespaces = view.node(name).into_iter().flat_map(|node| &node.namespaces).filter_map(|namespace| view.namespace(namespace));
    let stays = |namespace: &&NamespaceView| {
        let is_leaving = namespace.state == NamespaceState::Moving && namespace.target.iter().all(|voter| voter != name);
        !is_leaving && !view.moves.iter().any(|planned_move| planned_move.id == namespace.id && planned_move.from.as_deref() == Some(name))
    };
    let describe = |namespace: &NamespaceView| {
        let learner_remedy = format!("it is a learner there: run `concur member remove {name} --namespace {}`", namespace.name);
        format!("namespace {} has nowhere to go: {}", namespace.name, namespace.blocked.as_ref().unwrap_or(&learner_remedy))
    };
    namespaces.filter(stays).map(describe).collect()
}

fn state_name(node: &NodeView) -> &'static str {
    if node.has_joined || node.state != NodeState::Active { node.state.as_str() } else { "joining" }
}

fn node_json(node: &NodeView) -> Value {
    json!({
        "name": node.name,
        "state": state_name(node),
        "reachable": node.is_reachable,
        "region": node.region,
        "peer": node.peer,
        "client": node.client,
        "directory_voter": node.is_directory_voter,
        "namespaces": node.namespaces,
    })
}
