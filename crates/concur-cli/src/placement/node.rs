//! `concur node`: the machines of a cluster, which the planner fills with namespaces.

use crate::connection::{block_on, parse_timeout, validate_address};
use crate::terminal::directory_args::{ConsentArgs, ListArgs, ProgressArgs, RequestArgs};
use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use crate::terminal::output::{Table, or_dash};
use clap::{Args, Subcommand};
use concur_client::admin::{Admin, Goal};
use concur_client::directory::{ClusterView, DirectoryRequest, NewNode, NodeState, NodeView};
use serde_json::{Value, json};
use std::time::Duration;

/// Add, list, drain and remove the nodes of a running cluster
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// Add a node and print the command that starts it; for a draining or leaving node, withdraw that order
    Add(AddArgs),
    /// List the nodes with their regions and namespaces
    List(NodeListArgs),
    /// Move a node's namespaces to other nodes
    Drain(DrainArgs),
    /// Remove a node, which then stops
    Remove(RemoveArgs),
    /// Withdraw a node's drain or pending removal
    #[command(aliases = ["undrain", "uncordon"])]
    Cancel(CancelArgs),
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
    /// First wait until the cluster has started, every node has joined, no namespace is moving, and the directory has its voters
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
    consent: ConsentArgs,
    #[command(flatten)]
    progress: ProgressArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name of the node
    name: String,
    /// Remove it although it has namespaces, for example because it is lost; the planner replaces it in them first
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    progress: ProgressArgs,
}

#[derive(Debug, Args)]
pub(crate) struct CancelArgs {
    /// Name of the node
    name: String,
    #[command(flatten)]
    request: RequestArgs,
}

impl NodeCommand {
    pub(crate) fn run(self) -> CliResult {
        match self {
            Self::Add(args) => block_on(args.run()),
            Self::List(args) => block_on(args.run()),
            Self::Drain(args) => block_on(args.run()),
            Self::Cancel(args) => block_on(args.run()),
            Self::Remove(args) => block_on(args.run()),
        }
    }
}

impl AddArgs {
    async fn run(self) -> CliResult {
        let mut new_node = NewNode::new(&self.name, self.peer_url);
        (new_node.client, new_node.region) = (self.client_url.unwrap_or_default(), self.region);
        let (view, command) = self.request.admin()?.add_node(new_node, self.request.dry_run).await?;
        let node = view.node(&self.name);
        let mut value = node.map_or(Value::Null, node_json);
        value["command"] = command.clone().into();
        if let Some(node) = node.filter(|node| node.has_joined) {
            return self.request.print(&view, value, &format!("{} is {}", self.name, state_text(node)));
        }
        if !self.request.dry_run {
            let note = "Start it with an empty data directory. Add the flags that the other nodes have for TLS, tokens and timeouts:";
            print_message(MessageKind::Note, &format!("{} is added. {note}", self.name));
        }
        self.request.print(&view, value, &command)
    }
}

impl NodeListArgs {
    async fn run(self) -> CliResult {
        let view = if self.settled {
            self.list.connect_args.admin()?.wait_until_settled(Some(self.wait_time)).await?
        } else {
            self.list.fetch().await?
        };
        self.list.output.print(&view.nodes.iter().map(node_json).collect(), |is_wide| {
            let mut table = Table::new(&["NAME", "STATE", "REGION", "PEER", "CLIENT", "DIRECTORY", "NAMESPACES"]);
            for node in &view.nodes {
                let state = state_text(node);
                let role = match node.is_directory_voter {
                    true => "voter",
                    false if view.has_directory => "observer",
                    false => "",
                };
                let namespaces = if is_wide { node.namespaces.join(",") } else { node.namespaces.len().to_string() };
                table.add_row([&*node.name, &state, &node.region, &node.peer, &node.client, role, &namespaces].map(or_dash));
            }
            table.render()
        })?;
        // Scripts search the table for names and roles, so the reasons go to standard error.
        view.node_waits().iter().for_each(|line| print_message(MessageKind::Note, line));
        Ok(())
    }
}

impl DrainArgs {
    async fn run(self) -> CliResult {
        let Self { name, consent, progress } = self;
        let admin = progress.request.admin()?;
        let view = admin.send(progress.request.prepare(DirectoryRequest::drain_node(&name).allow(&consent.allow))).await?;
        let view = follow_evacuation(&admin, view, &name, &progress).await?;
        let text = if progress.waits() { format!("{name} is drained") } else { format!("{name} is draining") };
        progress.request.print(&view, view.node(&name).map_or(json!({ "name": name }), node_json), &text)
    }
}

impl RemoveArgs {
    async fn run(self) -> CliResult {
        let Self { name, force, consent, progress } = self;
        let admin = progress.request.admin()?;
        let view = admin.send(progress.request.prepare(DirectoryRequest::remove_node(&name, force).allow(&consent.allow))).await?;
        let view = follow_evacuation(&admin, view, &name, &progress).await?;
        let state = if view.node(&name).is_some() { "leaving" } else { "removed" };
        progress.request.print(&view, json!({ "name": name, "state": state }), &format!("{name} is {state}"))
    }
}

impl CancelArgs {
    async fn run(self) -> CliResult {
        let Self { name, request } = self;
        let view = request.admin()?.send(request.prepare(DirectoryRequest::cancel_node_change(&name))).await?;
        let node = view.node(&name).ok_or_else(|| Failure::new(ExitStatus::Failure, format!("another command has removed {name}")))?;
        request.print(&view, node_json(node), &format!("{name} is {}", state_text(node)))
    }
}

async fn follow_evacuation(admin: &Admin, view: ClusterView, name: &str, args: &ProgressArgs) -> CliResult<ClusterView> {
    if !args.waits() && !args.request.dry_run {
        view.stranded_namespaces(name).iter().for_each(|line| print_message(MessageKind::Warning, line));
    }
    let is_unreachable = |view: &ClusterView| view.node(name).map(|node| node.has_joined && !node.is_reachable);
    let was_unreachable = is_unreachable(&view);
    let view = args.follow(admin, view, Goal::NodeEvacuated(name)).await?;
    if args.waits() && is_unreachable(&view).or(was_unreachable) == Some(true) {
        print_message(MessageKind::Warning, &format!("{name} was unreachable, so its disk may still have its data"));
    }
    Ok(view)
}

fn state_text(node: &NodeView) -> String {
    let remarks = [(node.is_learner, ", learner"), (node.has_joined && !node.is_reachable, ", unreachable")];
    remarks.into_iter().filter(|(applies, _)| *applies).fold(state_name(node).to_owned(), |text, (_, remark)| text + remark)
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
        "learner": node.is_learner,
        "waiting": node.waiting,
        "withdrawal": node.withdrawal,
    })
}
