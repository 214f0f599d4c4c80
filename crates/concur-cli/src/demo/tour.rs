//! The demo's scripted tour: write, kill a node, restart it, and verify that no acknowledged write is lost.
//!
//! A step that a user can repeat against the running cluster is printed as its command. The other steps are printed as prose.

pub(super) mod bank;
mod clients;
pub(super) mod global;
pub(super) mod zookeeper;

use super::client::Client;
use super::nodes::DemoCluster;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output::write_stdout;
use bytes::Bytes;
use concur::Strategy;
use concur_base::helpers::format_thousands;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The time after which a step counts as failed.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a writer switches to another node.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const WRITER_COUNT: usize = 4;
/// The pause between a writer's writes. The tour demonstrates durability, not throughput.
const WRITER_PAUSE: Duration = Duration::from_millis(2);
/// The number of writes to acknowledge in each phase: before the kill, while the node is down, and after its restart.
const WRITES_PER_PHASE: usize = 300;
const KEY_PREFIX: &str = "demo/";

/// All acknowledged keys and values.
type AcknowledgedWrites = Rc<RefCell<BTreeMap<Bytes, Bytes>>>;

struct Tour<'n> {
    nodes: &'n Rc<RefCell<DemoCluster>>,
    clients: Vec<Client>,
    all_checks_passed: bool,
}

/// Runs the tour. Returns whether every check passed.
pub(super) async fn run(nodes: &Rc<RefCell<DemoCluster>>, strategy: Strategy) -> CliResult<bool> {
    let mut tour = Tour::new(nodes);
    tour.report_nodes(strategy).await?;
    tour.put_and_get().await?;
    let acknowledged_writes = AcknowledgedWrites::default();
    let writers = tour.spawn_writers(0..WRITER_COUNT, &acknowledged_writes);
    tour.wait_for_writes(&acknowledged_writes).await;
    let killed_node = tour.kill_leader(strategy).await?;
    let survivors: Vec<usize> = (0..tour.clients.len()).filter(|&i| i != killed_node).collect();
    tour.put_after_failure(&survivors, strategy).await?;
    tour.wait_for_writes(&acknowledged_writes).await;
    tour.restart_node(killed_node).await?;
    tour.wait_for_writes(&acknowledged_writes).await;
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    for writer in writers {
        // The writer was aborted, so the error is expected.
        drop(writer.await);
    }
    tour.verify_no_write_is_lost(&acknowledged_writes).await?;
    Ok(tour.all_checks_passed)
}

/// Commands to try on the running cluster.
pub(super) fn next_steps(nodes: &DemoCluster) -> String {
    let port = nodes.nodes[0].client_port;
    let endpoint = if port == 2379 { String::new() } else { format!(" --endpoints 127.0.0.1:{port}") };
    let last_node_name = nodes.nodes.last().map_or("n3", |node| node.name.as_str());
    format!("etcdctl{endpoint} get hello   ·   concur get hello   ·   concur demo kill {last_node_name}")
}

impl<'n> Tour<'n> {
    fn new(nodes: &'n Rc<RefCell<DemoCluster>>) -> Self {
        let clients = nodes.borrow().nodes.iter().map(|node| Client::new(node.client_port, CALL_TIMEOUT)).collect();
        Self { nodes, clients, all_checks_passed: true }
    }

    fn report_check(&mut self, has_passed: bool, text: &str) -> CliResult {
        self.all_checks_passed &= has_passed;
        print_marked(if has_passed { "✓" } else { "✗" }, if has_passed { "32" } else { "31" }, text)
    }

    fn node_name(&self, i: usize) -> String {
        self.nodes.borrow().nodes[i].name.clone()
    }

    async fn report_nodes(&mut self, strategy: Strategy) -> CliResult {
        let count = self.clients.len();
        for i in 0..count {
            self.wait_for_leader(i).await?;
        }
        let format_node = |(i, node): (usize, &super::nodes::DemoNode)| match i {
            0 => format!("{} 127.0.0.1:{}", node.name, node.client_port),
            _ => format!("{} :{}", node.name, node.client_port),
        };
        let addresses = self.nodes.borrow().nodes.iter().enumerate().map(format_node).collect::<Vec<_>>().join("   ");
        self.report_check(true, &format!("{count} nodes   {addresses}      {} · majority of {count}", strategy.traits.name))
    }

    /// Waits until a node reports a leader. With a leaderless strategy, a node reports one when it is in contact with a quorum.
    async fn wait_for_leader(&mut self, i: usize) -> CliResult {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            if self.clients[i].status().await.is_ok_and(|status| status.leader != 0) {
                return Ok(());
            }
            let has_exited = !self.nodes.borrow_mut().is_running(i);
            if has_exited || Instant::now() > deadline {
                let state = if has_exited { "has exited" } else { "is not ready" };
                let log_tail = self.nodes.borrow().log_tail(i);
                return Err(Failure::new(ExitStatus::Failure, format!("{} {state}; the end of its log:\n{log_tail}", self.node_name(i))));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn put_and_get(&mut self) -> CliResult {
        let started_at = Instant::now();
        let put = self.clients[0].put("hello", "world").await;
        let elapsed = format_millis(started_at.elapsed());
        match put {
            Ok(revision) => self.report_check(true, &command_line("put hello world", &format!("{elapsed}   revision {revision}")))?,
            Err(status) => self.report_check(false, &command_line("put hello world", status.message()))?,
        }
        let started_at = Instant::now();
        let result = self.clients[0].get("hello").await;
        let elapsed = format_millis(started_at.elapsed());
        match result {
            Ok(Some(value)) if value == "world" => {
                let name = self.node_name(0);
                self.report_check(true, &command_line("get hello", &format!("{elapsed}   world (strong, served by {name})")))
            }
            Ok(value) => self.report_check(false, &command_line("get hello", &format!("{value:?} instead of world"))),
            Err(status) => self.report_check(false, &command_line("get hello", status.message())),
        }
    }

    /// Spawns clients that write continuously, fail over between nodes and record the acknowledged writes.
    fn spawn_writers(
        &self,
        first_nodes: impl IntoIterator<Item = usize>,
        acknowledged_writes: &AcknowledgedWrites,
    ) -> Vec<tokio::task::JoinHandle<()>> {
        let ports: Vec<u16> = self.nodes.borrow().nodes.iter().map(|node| node.client_port).collect();
        let writer = |(writer_index, first_node): (usize, usize)| {
            let mut clients: Vec<Client> = ports.iter().map(|&port| Client::new(port, WRITE_TIMEOUT)).collect();
            let acknowledged_writes = acknowledged_writes.clone();
            tokio::task::spawn_local(async move {
                let mut node_index = first_node % clients.len();
                for sequence_number in 0..u64::MAX {
                    let (key, value) =
                        (format!("{KEY_PREFIX}{writer_index}/{sequence_number:08}"), format!("{writer_index}-{sequence_number}"));
                    match clients[node_index].put(&key, &value).await {
                        Ok(_) => drop(acknowledged_writes.borrow_mut().insert(key.into(), value.into())),
                        // The write was not acknowledged, so it may or may not be applied.
                        Err(_) => node_index = (node_index + 1) % clients.len(),
                    }
                    tokio::time::sleep(WRITER_PAUSE).await;
                }
            })
        };
        first_nodes.into_iter().enumerate().map(writer).collect()
    }

    async fn wait_for_writes(&self, acknowledged_writes: &AcknowledgedWrites) {
        let target_count = acknowledged_writes.borrow().len() + WRITES_PER_PHASE;
        let deadline = Instant::now() + STEP_TIMEOUT;
        while acknowledged_writes.borrow().len() < target_count && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Kills the leader, or the first node if there is no leader.
    async fn kill_leader(&mut self, strategy: Strategy) -> CliResult<usize> {
        let mut leader = None;
        for i in 0..self.clients.len() {
            if strategy.traits.has_leader
                && self.clients[i].status().await.is_ok_and(|s| s.leader != 0 && s.header.is_some_and(|h| h.member_id == s.leader))
            {
                leader = Some(i);
            }
        }
        let killed_node = leader.unwrap_or(0);
        self.kill_node(killed_node, if leader.is_some() { "the leader" } else { "a node" })?;
        Ok(killed_node)
    }

    fn kill_node(&self, i: usize, description: &str) -> CliResult {
        let name = self.node_name(i);
        let pid = self.nodes.borrow_mut().kill(i);
        let pid = pid.ok_or_else(|| Failure::new(ExitStatus::Failure, format!("{name} could not be killed")))?;
        print_marked("✗", "33", &command_line(&format!("demo kill {name}"), &format!("SIGKILL to {description} (pid {pid})")))
    }

    async fn restart_node(&mut self, i: usize) -> CliResult {
        self.nodes.borrow_mut().spawn(i)?;
        self.wait_for_leader(i).await?;
        self.report_check(true, &command_line(&format!("demo start {}", self.node_name(i)), "it has rejoined"))
    }

    /// Retries a write on the surviving nodes until one acknowledges it.
    async fn put_after_failure(&mut self, survivors: &[usize], strategy: Strategy) -> CliResult {
        let started_at = Instant::now();
        for i in survivors.iter().cycle() {
            let Err(status) = self.clients[*i].put("hello", "again").await else { break };
            if started_at.elapsed() > STEP_TIMEOUT {
                return self.report_check(false, &command_line("put hello again", status.message()));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let downtime_ms = started_at.elapsed().as_millis().max(1);
        let leader_text = if strategy.traits.has_leader { self.describe_leader(survivors).await } else { "leaderless".into() };
        self.report_check(true, &command_line("put hello again", &format!("writes were unavailable for {downtime_ms} ms · {leader_text}")))
    }

    async fn describe_leader(&mut self, nodes: &[usize]) -> String {
        for &i in nodes {
            if self.clients[i].status().await.is_ok_and(|s| s.header.is_some_and(|h| h.member_id == s.leader)) {
                return format!("{} is the leader", self.node_name(i));
            }
        }
        "the next leader is not known yet".into()
    }

    /// Checks that every node has every acknowledged write.
    async fn verify_no_write_is_lost(&mut self, acknowledged_writes: &AcknowledgedWrites) -> CliResult {
        let expected = acknowledged_writes.borrow().clone();
        let mut present_count_min = expected.len();
        let mut missing_note = String::new();
        for i in 0..self.clients.len() {
            let present_count = self.count_present(i, &expected).await;
            if present_count < expected.len() && missing_note.is_empty() {
                missing_note = format!("; {} lacks {}", self.node_name(i), expected.len() - present_count);
            }
            present_count_min = present_count_min.min(present_count);
        }
        let has_passed = present_count_min == expected.len() && !expected.is_empty();
        let count = self.clients.len();
        let counts = format!("{} of {}{missing_note}", format_thousands(present_count_min), format_thousands(expected.len()));
        let verdict = if has_passed { "every acknowledged write is there" } else { "acknowledged writes are missing" };
        self.report_check(has_passed, &format!("{verdict} on all {} ({counts})", number_word(count)))
    }

    /// Counts the acknowledged writes on a node, once it has caught up or the step has timed out.
    async fn count_present(&mut self, i: usize, expected: &BTreeMap<Bytes, Bytes>) -> usize {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let stored_entries = self.clients[i].scan_prefix(KEY_PREFIX).await.unwrap_or_default();
            let present_count = expected.iter().filter(|(key, value)| stored_entries.get(*key) == Some(value)).count();
            if present_count == expected.len() || Instant::now() > deadline {
                return present_count;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Formats a command and its result as two columns.
fn command_line(arguments: &str, result: &str) -> String {
    format!("concur {arguments:<15}   {result}")
}

fn print_marked(symbol: &str, colour: &str, text: &str) -> CliResult {
    let use_colour = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    write_stdout(if use_colour { format!("\x1b[{colour}m{symbol}\x1b[0m {text}\n") } else { format!("{symbol} {text}\n") })
}

fn format_millis(elapsed: Duration) -> String {
    format!("{:.1} ms", elapsed.as_secs_f64() * 1e3)
}

/// Spells out a number below ten.
fn number_word(number: usize) -> String {
    const WORDS: [&str; 10] = ["none", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    WORDS.get(number).map_or_else(|| number.to_string(), |word| (*word).to_owned())
}
