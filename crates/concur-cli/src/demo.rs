//! `concur demo`: runs a cluster of local processes, kills one and shows the recovery.
//!
//! The *tour* is the scripted sequence of writes, kill and restart. Every line of it reports a measurement or a check. A failed check is
//! marked, and with `--once` it sets the exit code. The nodes are child processes that run `concur serve` in a temporary directory. Each
//! exits when its standard input closes, so none outlives this process, however it ends. If a demo is killed, the next one removes its
//! directory.

mod client;
pub(crate) mod control;
mod geography;
mod nodes;
mod tour;
mod zookeeper_client;

use crate::start::serve::{TransportArg, parse_strategy};
use crate::start::signals::Signals;
use crate::terminal::exit::{CliResult, ExitStatus, Failure, print_notice};
use crate::terminal::output::write_stdout;
use clap::Args;
use concur_client::{Options, admin::Admin};
use nodes::{DemoCluster, DemoMode};
use rustix::process::Signal;
use std::cell::RefCell;
use std::rc::Rc;
use tokio::signal::unix::{SignalKind, signal};

/// Run a demo cluster, kill a node, and check that no acknowledged write is lost
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DemoArgs {
    #[command(subcommand)]
    control: Option<control::ControlCommand>,
    /// Strategy to run (see `concur strategy list`)
    #[arg(long, env = "CONCUR_STRATEGY", value_name = "NAME")]
    strategy: Option<String>,
    /// Transport between the nodes
    #[arg(long, env = "CONCUR_PEER_TRANSPORT", value_enum, default_value = "tcp", value_name = "TRANSPORT")]
    peer_transport: TransportArg,
    /// Number of nodes
    #[arg(long, env = "CONCUR_NODES", default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=9), value_name = "COUNT")]
    nodes: u8,
    /// Emulate three regions: show the console, follow advice, and lose a region
    #[arg(long, env = "CONCUR_GLOBAL", conflicts_with_all = ["strategy", "nodes"])]
    global: bool,
    /// Run a ZooKeeper ensemble: a session and its ephemeral node outlive their server
    #[arg(long, env = "CONCUR_ZOOKEEPER", conflicts_with_all = ["global", "peer_transport"])]
    zookeeper: bool,
    /// Transfer money between an EU and a US namespace, kill a client and a leader, and check the total
    #[arg(long, env = "CONCUR_BANK", conflicts_with_all = ["global", "zookeeper", "strategy", "nodes"])]
    bank: bool,
    /// Be the client that the bank's tour kills
    #[arg(long, env = "CONCUR_BANK_CLIENT", hide = true, value_name = "ENDPOINTS")]
    bank_client: Option<String>,
    /// Exit after the tour; the exit code is 0 only if every check passed
    #[arg(long, env = "CONCUR_ONCE")]
    once: bool,
}

impl DemoArgs {
    pub(crate) fn run(self) -> CliResult {
        if let Some(control) = self.control {
            return control.run();
        }
        if let Some(endpoints) = &self.bank_client {
            return crate::connection::block_on(tour::bank::run_client(endpoints));
        }
        let strategy = parse_strategy(self.strategy.as_deref())?.0;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot start the async runtime: {error}")))?;
        let local_set = tokio::task::LocalSet::new();
        local_set.block_on(&runtime, async {
            nodes::remove_stale_directories();
            let (mode, node_count) = match () {
                () if self.global => (DemoMode::Global, geography::NODE_REGIONS.len()),
                () if self.bank => (DemoMode::Bank, geography::BANK_REGIONS.len()),
                () if self.zookeeper => (DemoMode::Zookeeper, usize::from(self.nodes)),
                () => (DemoMode::Local, usize::from(self.nodes)),
            };
            let nodes = Rc::new(RefCell::new(DemoCluster::start(strategy, self.peer_transport, node_count, mode)?));
            let result = tokio::select! {
                result = self.run_tour(&nodes, strategy) => result,
                name = shutdown_signal() => {
                    if self.once { Err(Failure::new(ExitStatus::Failure, format!("interrupted by {name} before the tour finished"))) } else { Ok(()) }
                }
            };
            nodes::stop(&nodes).await;
            result
        })
    }

    async fn run_tour(&self, nodes: &Rc<RefCell<DemoCluster>>, strategy: concur::Strategy) -> CliResult {
        let control_server = tokio::task::spawn_local(control::serve(nodes.clone())?);
        let all_checks_passed = if self.global {
            crate::version::note_if_unoptimised();
            let admin = Admin::open(Options::new(nodes.borrow().endpoints().split(',')))?.with_listener(print_notice);
            tour::global::run(nodes, strategy, &crate::health::console::start(([127, 0, 0, 1], 0).into(), &admin, false).await?).await?
        } else if self.bank {
            tour::bank::run(nodes).await?
        } else if self.zookeeper {
            tour::zookeeper::run(nodes, strategy).await?
        } else {
            tour::run(nodes, strategy).await?
        };
        if self.once {
            control_server.abort();
            return if all_checks_passed {
                Ok(())
            } else {
                Err(Failure::new(ExitStatus::Failure, "a check failed; see the line marked ✗"))
            };
        }
        let commands = match () {
            () if self.zookeeper => tour::zookeeper::next_steps(&nodes.borrow()),
            () if self.bank => tour::bank::NEXT_STEPS.into(),
            () => tour::next_steps(&nodes.borrow()),
        };
        let path_step = path_step().unwrap_or_default();
        let endpoints_step = endpoints_step(&nodes.borrow().endpoints()).unwrap_or_default();
        drop(write_stdout(format!("  try it now:   {path_step}{endpoints_step}{commands}      (Ctrl-C stops the demo)\n")));
        std::future::pending().await
    }
}

/// The command that lets a shell find `concur`, unless it does already. Under `cargo run`, the program may not be installed yet.
fn path_step() -> Option<String> {
    let is_installed = std::env::split_paths(&std::env::var_os("PATH")?).any(|directory| directory.join("concur").is_file());
    let program = std::env::current_exe().ok().filter(|_| !is_installed)?;
    Some(format!("export PATH=\"{}:$PATH\"\n                ", program.parent()?.display()))
}

/// The command that points a shell at the demo, unless commands reach it by default.
fn endpoints_step(endpoints: &str) -> Option<String> {
    let has_default_address = endpoints.split(',').next() == Some(crate::connection::DEFAULT_ENDPOINT);
    let has_other_target = ["CONCUR_ENDPOINTS", "CONCUR_CLIENT_PROFILE"].into_iter().any(|name| std::env::var_os(name).is_some());
    (!has_default_address || has_other_target).then(|| format!("export CONCUR_ENDPOINTS={endpoints}\n                "))
}

/// Waits for SIGINT, SIGTERM or, unless under `nohup`, SIGHUP, and returns the signal's name.
async fn shutdown_signal() -> &'static str {
    let signals = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()), Signals::listen(&[Signal::HUP]));
    let (Ok(mut interrupt), Ok(mut terminate), Ok(mut hangup)) = signals else { return std::future::pending().await };
    tokio::select! {
        _ = interrupt.recv() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
        _ = hangup.next() => "SIGHUP",
    }
}
