//! `concur demo kill` and `concur demo start`: control a running demo through a Unix socket in its directory.

use super::nodes::{DemoCluster, demo_directories, is_alive};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::{OutputArgs, own_variable};
use clap::{Args, Subcommand};
use serde_json::json;
use std::cell::RefCell;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

const SOCKET_FILE: &str = "control";
const COMMAND_BYTES_MAX: u64 = 256;

#[derive(Debug, Subcommand)]
pub(super) enum ControlCommand {
    /// Kill a node of the running demo with SIGKILL
    Kill(NodeArgs),
    /// Restart a killed node of the running demo
    Start(NodeArgs),
}

#[derive(Debug, Args)]
#[command(mut_arg("format", own_variable("CONCUR_DEMO_OUTPUT")))]
pub(super) struct NodeArgs {
    /// Node name, such as n3
    node: String,
    #[command(flatten)]
    output: OutputArgs,
}

impl ControlCommand {
    pub(super) fn run(self) -> CliResult {
        match self {
            Self::Kill(args) => run_command("kill", args),
            Self::Start(args) => run_command("start", args),
        }
    }
}

/// Returns all client endpoints of the running demo whose first node has this one, so that commands survive the loss of that node.
pub(crate) fn endpoints_beside(first_endpoint: &str) -> Option<Vec<String>> {
    running_demos().find_map(|directory| {
        let reply = send_command(&directory, ENDPOINTS_COMMAND).ok()?;
        let endpoints = Vec::from_iter(reply.strip_prefix("ok ")?.trim_end().split(',').map(str::to_owned));
        (endpoints.first()? == first_endpoint).then_some(endpoints)
    })
}

const ENDPOINTS_COMMAND: &str = "endpoints of all";

/// Returns the directory of this user's most recently started demo that is still running.
fn find_running_demo() -> Option<PathBuf> {
    running_demos().max_by_key(|directory| std::fs::metadata(directory).and_then(|m| m.modified()).ok())
}

fn running_demos() -> impl Iterator<Item = PathBuf> {
    let uid = rustix::process::geteuid().as_raw();
    let is_owned = move |directory: &PathBuf| std::fs::metadata(directory).is_ok_and(|directory| directory.uid() == uid);
    demo_directories().filter(move |directory| is_owned(directory) && is_alive(directory))
}

/// Sends a command to the running demo and prints the result.
fn run_command(verb: &str, NodeArgs { node, output }: NodeArgs) -> CliResult {
    let Some(directory) = find_running_demo() else {
        return Err(Failure::new(ExitStatus::Unreachable, "no demo is running: start one with `concur demo`"));
    };
    let io_failure = |error: std::io::Error| Failure::new(ExitStatus::Unreachable, format!("the demo is not responding: {error}"));
    let reply = send_command(&directory, &format!("{verb} {node}")).map_err(io_failure)?;
    match reply.trim_end().split_once(' ') {
        Some(("ok", text)) => output.print(&json!({ "node": node, "done": text }), |_| format!("{text}\n")),
        Some((_, text)) => Err(Failure::new(ExitStatus::InvalidInput, text)),
        None => Err(Failure::new(ExitStatus::Unreachable, "the demo has exited")),
    }
}

/// Sends a command and waits for the reply.
fn send_command(directory: &Path, command: &str) -> std::io::Result<String> {
    let mut socket = UnixStream::connect(directory.join(SOCKET_FILE))?;
    socket.set_read_timeout(Some(Duration::from_secs(10)))?;
    socket.write_all(format!("{command}\n").as_bytes())?;
    let mut reply = String::new();
    BufReader::new(socket).read_line(&mut reply)?;
    Ok(reply)
}

/// Serves the control socket, one command per connection.
pub(super) fn serve(nodes: Rc<RefCell<DemoCluster>>) -> CliResult<impl Future<Output = ()>> {
    let path = nodes.borrow().directory.join(SOCKET_FILE);
    let listener =
        UnixListener::bind(&path).map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot use {}: {error}", path.display())))?;
    Ok(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (reader, mut writer) = socket.into_split();
            let mut line = String::new();
            let mut reader = tokio::io::BufReader::new(reader.take(COMMAND_BYTES_MAX));
            if !tokio::time::timeout(Duration::from_secs(5), reader.read_line(&mut line)).await.is_ok_and(|read| read.is_ok()) {
                continue;
            }
            let reply = match handle_command(&mut nodes.borrow_mut(), line.trim_end()) {
                Ok(text) => format!("ok {text}\n"),
                Err(text) => format!("no {text}\n"),
            };
            // The client may have disconnected.
            drop(writer.write_all(reply.as_bytes()).await);
        }
    })
}

fn handle_command(nodes: &mut DemoCluster, command: &str) -> Result<String, String> {
    if command == ENDPOINTS_COMMAND {
        return Ok(nodes.endpoints());
    }
    let (verb, name) = command.split_once(' ').ok_or("expected a command and a node name")?;
    let names = || nodes.nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ");
    let node_index = nodes.index_of(name).ok_or_else(|| format!("unknown node `{name}`: the nodes are {}", names()))?;
    match (verb, nodes.is_running(node_index)) {
        ("kill", true) => {
            let pid = nodes.kill(node_index).ok_or("the process could not be killed")?;
            Ok(format!("killed {name} (pid {pid})"))
        }
        ("kill", false) => Err(format!("{name} is not running: start it with `concur demo start {name}`")),
        ("start", true) => Err(format!("{name} is already running")),
        ("start", false) => match nodes.spawn(node_index) {
            Ok(()) => Ok(format!("started {name}")),
            Err(_) => Err(format!("{name} could not be started")),
        },
        _ => Err(format!("unknown command `{verb}`")),
    }
}
