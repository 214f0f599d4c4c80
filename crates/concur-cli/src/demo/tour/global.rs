//! The tour of `concur demo --global`: a badly placed leader, the advice that moves it, and the loss of a region.
//!
//! Checks cover availability and durability. Latencies depend on the machine, so a surprise in them is a remark, marked `!`.

use super::clients::Clients;
use super::{STEP_TIMEOUT, Tour, command_line, print_marked};
use crate::demo::geography::{NODE_REGIONS, REGIONS, region_of};
use crate::demo::nodes::{DemoCluster, own_command};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::write_stdout;
use concur::Strategy;
use serde_json::Value;
use std::cell::RefCell;
use std::fs::File;
use std::process::{Child, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The node to which each client connects. Most are in the first region, and the leader begins in the last.
const CLIENT_NODES: [usize; 9] = [0, 0, 0, 1, 1, 1, 2, 3, 4];
const WINDOW: Duration = Duration::from_secs(10);
/// How often the tour asks for advice before it moves the leader without.
const ADVICE_ATTEMPTS_MAX: usize = 4;
/// How long the lost region stays down, so that the console shows it.
const OUTAGE: Duration = Duration::from_secs(8);

/// A child process that is killed when the tour is interrupted.
pub(super) struct ChildGuard(pub(super) Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Runs the tour. Returns whether every check passed.
pub(in crate::demo) async fn run(nodes: &Rc<RefCell<DemoCluster>>, strategy: Strategy, console_url: &str) -> CliResult<bool> {
    let (mut tour, all_nodes) = (Tour::new(nodes), 0..NODE_REGIONS.len());
    for i in all_nodes.clone() {
        tour.wait_for_leader(i).await?;
    }
    let places = REGIONS.map(|region| format!("{} in {region}", tour.names_in(region))).join("   ");
    tour.report_check(true, &format!("{} nodes   {places}      {} · emulated distances", all_nodes.len(), strategy.traits.name))?;
    write_stdout(format!("  watch it in the console: {console_url}\n"))?;
    let far_node = all_nodes.end - 1;
    tour.run_concur(&format!("member move-leader {}", tour.node_name(far_node))).await?;
    let ports: Vec<u16> = nodes.borrow().nodes.iter().map(|node| node.client_port).collect();
    let clients = Clients::start(&ports, &CLIENT_NODES);
    let (near_count, leader_region) = (CLIENT_NODES.iter().filter(|&&i| NODE_REGIONS[i] == 0).count(), region_of(far_node));
    tour.report_check(
        true,
        &format!("{} clients write, {near_count} of them in {}, but the leader is in {leader_region}", CLIENT_NODES.len(), REGIONS[0]),
    )?;
    tokio::time::sleep(WINDOW).await;
    if !tour.follow_advice().await? {
        tour.move_leader_to_clients(&clients).await?;
    }

    // The console shows the result for a moment.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let (lost_nodes, survivors): (Vec<usize>, Vec<usize>) = all_nodes.partition(|&i| NODE_REGIONS[i] == 0);
    for &i in &lost_nodes {
        tour.kill_node(i, &format!("a node of {}, which is lost", REGIONS[0]))?;
    }
    tour.put_after_failure(&survivors, strategy).await?;
    tokio::time::sleep(OUTAGE).await;
    for &i in &lost_nodes {
        tour.restart_node(i).await?;
    }
    clients.stop_recording();
    tour.verify_no_write_is_lost(&clients.acknowledged_writes).await?;
    Ok(tour.all_checks_passed)
}

impl Tour<'_> {
    fn names_in(&self, region: &str) -> String {
        (0..NODE_REGIONS.len()).filter(|&i| region_of(i) == region).map(|i| self.node_name(i)).collect::<Vec<_>>().join(" ")
    }

    /// Prints the advice, applies it, and reports its measured effect. Returns false if a busy machine has spoiled every window.
    async fn follow_advice(&mut self) -> CliResult<bool> {
        let (seconds, mut has_advice, mut latest) = (WINDOW.as_secs(), false, Value::Null);
        for _ in 0..ADVICE_ATTEMPTS_MAX {
            if !has_advice {
                latest = self.run_concur(&format!("advise --window {seconds}s")).await?;
                has_advice = latest["namespaces"][0]["verdict"] == "change";
                if has_advice {
                    self.report_check(true, &command_line("advise", summary_of(&latest)))?;
                }
            }
            if has_advice {
                latest = self.run_concur(&format!("advise --window {seconds}s --apply --verify-time {seconds}s")).await?;
                if latest["applied"][0].is_object() {
                    let (is_faster, text) = describe_outcome(&latest["applied"][0]);
                    return print_latency(is_faster, &command_line("advise --apply", &text)).map(|()| true);
                }
            }
            tokio::time::sleep(WINDOW / 2).await;
        }
        let command = if has_advice { "advise --apply" } else { "advise" };
        print_latency(false, &command_line(command, summary_of(&latest))).map(|()| false)
    }

    /// Moves the leader to the region of most clients, and reports the effect as they measure it.
    async fn move_leader_to_clients(&mut self, clients: &Clients) -> CliResult {
        let (before_ms, command) = (clients.take_mean_ms(), format!("member move-leader {}", self.node_name(CLIENT_NODES[0])));
        self.run_concur(&command).await?;
        clients.take_mean_ms();
        tokio::time::sleep(WINDOW).await;
        let (is_faster, text) = match (before_ms, clients.take_mean_ms()) {
            (Some(before_ms), Some(after_ms)) => {
                (after_ms < before_ms, format!("writes take {after_ms:.0} ms, {}", describe_gain(before_ms - after_ms)))
            }
            _ => (false, "too few requests to measure the result".into()),
        };
        print_latency(is_faster, &command_line(&command, &text))
    }

    /// Runs a command against the demo's cluster, as a user would, and returns its JSON output. It repeats a command that fails.
    pub(super) async fn run_concur(&self, arguments: &str) -> CliResult<Value> {
        let failure = |reason: String| Failure::new(ExitStatus::Failure, format!("`concur {arguments}` failed: {}", reason.trim()));
        let (endpoints, directory) = (self.nodes.borrow().endpoints(), self.nodes.borrow().directory.clone());
        let (stdout, stderr, deadline) = (directory.join("command.out"), directory.join("command.err"), Instant::now() + STEP_TIMEOUT);
        let attempt = async || -> std::io::Result<bool> {
            let mut command = own_command()?;
            command.args(arguments.split(' ')).args(["--output", "json", "--endpoints", &endpoints]).stdin(Stdio::null());
            let mut child = ChildGuard(command.stdout(File::create(&stdout)?).stderr(File::create(&stderr)?).spawn()?);
            loop {
                match child.0.try_wait()? {
                    Some(status) => return Ok(status.success()),
                    None => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        };
        while !attempt().await.map_err(|error| failure(error.to_string()))? {
            if Instant::now() > deadline {
                return Err(failure(std::fs::read_to_string(&stderr).unwrap_or_default()));
            }
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        serde_json::from_slice(&std::fs::read(&stdout).unwrap_or_default()).map_err(|error| failure(error.to_string()))
    }
}

fn print_latency(is_expected: bool, text: &str) -> CliResult {
    if is_expected { print_marked("✓", "32", text) } else { print_marked("!", "33", &format!("{text} (is this machine busy?)")) }
}

fn summary_of(advice: &Value) -> &str {
    advice["namespaces"][0]["summary"].as_str().unwrap_or("no member has responded")
}

/// Whether an entry of `applied` measured faster, and a sentence on it.
fn describe_outcome(outcome: &Value) -> (bool, String) {
    match ["measured_ms", "measured_gain_ms", "predicted_ms"].map(|key| outcome[key].as_f64()) {
        [Some(after_ms), Some(gain_ms), Some(predicted_ms)] => (
            gain_ms > 0.0,
            format!("writes take {after_ms:.0} ms instead of {:.0} ms (predicted: {predicted_ms:.0} ms)", after_ms + gain_ms),
        ),
        _ => (false, "the result could not be measured".into()),
    }
}

fn describe_gain(gain_ms: f64) -> String {
    format!("{:.0} ms {}", gain_ms.abs(), if gain_ms > 0.0 { "faster" } else { "slower" })
}
