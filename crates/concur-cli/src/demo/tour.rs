//! The demo's scripted tour: write, kill a node, restart it, and verify that no acknowledged write is lost.

use super::client::Client;
use super::nodes::Nodes;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::write;
use bytes::Bytes;
use concur::Strategy;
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
const WRITERS: usize = 4;
/// The pause between a writer's writes. The tour demonstrates durability, not throughput.
const WRITER_PAUSE: Duration = Duration::from_millis(2);
/// The number of writes to acknowledge in each phase: before the kill, while the node is down, and after its restart.
const WRITES_PER_PHASE: usize = 300;
const PREFIX: &str = "demo/";

/// All acknowledged keys and values.
type AcknowledgedWrites = Rc<RefCell<BTreeMap<Bytes, Bytes>>>;

struct Tour<'n> {
    nodes: &'n Rc<RefCell<Nodes>>,
    clients: Vec<Client>,
    passed: bool,
}

/// Runs the tour. Returns whether every check passed.
pub(super) async fn run(nodes: &Rc<RefCell<Nodes>>, strategy: Strategy) -> Outcome<bool> {
    let clients = nodes.borrow().nodes.iter().map(|node| Client::new(node.client_port, CALL_TIMEOUT)).collect();
    let mut tour = Tour { nodes, clients, passed: true };
    tour.report_nodes(strategy).await?;
    tour.put_and_get().await?;
    let acknowledged = AcknowledgedWrites::default();
    let writers = tour.spawn_writers(&acknowledged);
    tour.wait_for_writes(&acknowledged).await;
    let victim = tour.kill(strategy).await?;
    tour.put_after_failure(victim, strategy).await?;
    tour.wait_for_writes(&acknowledged).await;
    nodes.borrow_mut().spawn(victim)?;
    tour.wait_for_leader(victim).await?;
    tour.wait_for_writes(&acknowledged).await;
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    for writer in writers {
        // The writer was aborted, so the error is expected.
        drop(writer.await);
    }
    tour.verify(victim, &acknowledged).await?;
    Ok(tour.passed)
}

/// Prints commands to try on the running cluster.
pub(super) fn print_next_steps(nodes: &Nodes) {
    let port = nodes.nodes[0].client_port;
    let endpoint = if port == 2379 { String::new() } else { format!(" --endpoints 127.0.0.1:{port}") };
    let last = nodes.nodes.last().map_or("n3", |node| node.name.as_str());
    let text = format!(
        "  yours now:   etcdctl{endpoint} get hello   ·   concur get hello{endpoint}   ·   concur kill {last}      (Ctrl-C ends it)\n"
    );
    drop(write(text));
}

impl Tour<'_> {
    fn report_check(&mut self, passed: bool, text: &str) -> Outcome {
        self.passed &= passed;
        print_marked(if passed { "✓" } else { "✗" }, if passed { "32" } else { "31" }, text)
    }

    fn name(&self, i: usize) -> String {
        self.nodes.borrow().nodes[i].name.clone()
    }

    async fn report_nodes(&mut self, strategy: Strategy) -> Outcome {
        let count = self.clients.len();
        for i in 0..count {
            self.wait_for_leader(i).await?;
        }
        let format_node = |(i, node): (usize, &super::nodes::Node)| match i {
            0 => format!("{} 127.0.0.1:{}", node.name, node.client_port),
            _ => format!("{} :{}", node.name, node.client_port),
        };
        let addresses = self.nodes.borrow().nodes.iter().enumerate().map(format_node).collect::<Vec<_>>().join("   ");
        self.report_check(true, &format!("{count} nodes   {addresses}      {} · majority of {count}", strategy.traits.name))
    }

    /// Waits until a node reports a leader, or its stand-in in a leaderless strategy.
    async fn wait_for_leader(&mut self, i: usize) -> Outcome {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            if self.clients[i].status().await.is_ok_and(|status| status.leader != 0) {
                return Ok(());
            }
            let has_exited = !self.nodes.borrow_mut().is_running(i);
            if has_exited || Instant::now() > deadline {
                let state = if has_exited { "ended" } else { "is not ready" };
                let lines = self.nodes.borrow().log_tail(i);
                return Err(Failure::new(Exit::Failure, format!("{} {state}; the end of its log:\n{lines}", self.name(i))));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn put_and_get(&mut self) -> Outcome {
        let start = Instant::now();
        let put = self.clients[0].put("hello", "world").await;
        let elapsed = format_millis(start.elapsed());
        match put {
            Ok(revision) => self.report_check(true, &format!("put hello=world        {elapsed}   revision {revision}"))?,
            Err(status) => self.report_check(false, &format!("put hello=world: {}", status.message()))?,
        }
        let start = Instant::now();
        let result = self.clients[0].get("hello").await;
        let elapsed = format_millis(start.elapsed());
        match result {
            Ok(Some(value)) if value == "world" => {
                let name = self.name(0);
                self.report_check(true, &format!("get hello → world      {elapsed}   strong, served by {name}"))
            }
            Ok(value) => self.report_check(false, &format!("get hello → {value:?} instead of world")),
            Err(status) => self.report_check(false, &format!("get hello: {}", status.message())),
        }
    }

    /// Spawns clients that write continuously, fail over between nodes and record the acknowledged writes.
    fn spawn_writers(&self, acknowledged: &AcknowledgedWrites) -> Vec<tokio::task::JoinHandle<()>> {
        let ports: Vec<u16> = self.nodes.borrow().nodes.iter().map(|node| node.client_port).collect();
        let writer = |w: usize| {
            let mut clients: Vec<Client> = ports.iter().map(|&port| Client::new(port, WRITE_TIMEOUT)).collect();
            let acknowledged = acknowledged.clone();
            tokio::task::spawn_local(async move {
                let mut at = w % clients.len();
                for n in 0u64.. {
                    let (key, value) = (format!("{PREFIX}{w}/{n:08}"), format!("{w}-{n}"));
                    match clients[at].put(&key, &value).await {
                        Ok(_) => drop(acknowledged.borrow_mut().insert(key.into(), value.into())),
                        // The write was not acknowledged, so it may or may not be applied.
                        Err(_) => at = (at + 1) % clients.len(),
                    }
                    tokio::time::sleep(WRITER_PAUSE).await;
                }
            })
        };
        (0..WRITERS).map(writer).collect()
    }

    async fn wait_for_writes(&self, acknowledged: &AcknowledgedWrites) {
        let target = acknowledged.borrow().len() + WRITES_PER_PHASE;
        let deadline = Instant::now() + STEP_TIMEOUT;
        while acknowledged.borrow().len() < target && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Kills the leader, or the first node if there is no leader.
    async fn kill(&mut self, strategy: Strategy) -> Outcome<usize> {
        let mut leader = None;
        for i in 0..self.clients.len() {
            if strategy.traits.has_leader
                && self.clients[i].status().await.is_ok_and(|s| s.leader != 0 && s.header.is_some_and(|h| h.member_id == s.leader))
            {
                leader = Some(i);
            }
        }
        let victim = leader.unwrap_or(0);
        let name = self.name(victim);
        let Some(pid) = self.nodes.borrow_mut().kill(victim) else {
            return Err(Failure::new(Exit::Failure, format!("{name} could not be killed")));
        };
        let role = if leader.is_some() { "leader, " } else { "" };
        print_marked("✗", "33", &format!("kill -9 {name} ({role}pid {pid})"))?;
        Ok(victim)
    }

    /// Retries a write on the surviving nodes until one acknowledges it.
    async fn put_after_failure(&mut self, victim: usize, strategy: Strategy) -> Outcome {
        let start = Instant::now();
        let others: Vec<usize> = (0..self.clients.len()).filter(|&i| i != victim).collect();
        for i in others.iter().cycle() {
            let Err(status) = self.clients[*i].put("hello", "again").await else { break };
            if start.elapsed() > STEP_TIMEOUT {
                return self.report_check(false, &format!("put hello=again: {}", status.message()));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let downtime_ms = start.elapsed().as_millis().max(1);
        let next = if strategy.traits.has_leader { self.describe_leader(&others).await } else { "leaderless".into() };
        self.report_check(true, &format!("put hello=again        writes were unavailable for {downtime_ms} ms · {next}"))
    }

    async fn describe_leader(&mut self, nodes: &[usize]) -> String {
        for &i in nodes {
            if self.clients[i].status().await.is_ok_and(|s| s.header.is_some_and(|h| h.member_id == s.leader)) {
                return format!("{} leads", self.name(i));
            }
        }
        "the next leader is not known yet".into()
    }

    /// Checks that every node has every acknowledged write.
    async fn verify(&mut self, victim: usize, acknowledged: &AcknowledgedWrites) -> Outcome {
        let expected = acknowledged.borrow().clone();
        let mut present_min = expected.len();
        let mut missing = String::new();
        for i in 0..self.clients.len() {
            let found = self.count_present(i, &expected).await;
            if found < expected.len() && missing.is_empty() {
                missing = format!("; {} lacks {}", self.name(i), expected.len() - found);
            }
            present_min = present_min.min(found);
        }
        let passed = present_min == expected.len() && !expected.is_empty();
        let (name, count) = (self.name(victim), self.clients.len());
        let counts = format!("{} of {}{missing}", format_thousands(present_min), format_thousands(expected.len()));
        let claim = if passed { "every acknowledged write is there" } else { "acknowledged writes are missing" };
        self.report_check(passed, &format!("{name} restarted, caught up; {claim} on all {} ({counts})", number_word(count)))
    }

    /// Counts the acknowledged writes on a node, once it has caught up or the step has timed out.
    async fn count_present(&mut self, i: usize, expected: &BTreeMap<Bytes, Bytes>) -> usize {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let stored = self.clients[i].scan_prefix(PREFIX).await.unwrap_or_default();
            let found = expected.iter().filter(|(key, value)| stored.get(*key) == Some(value)).count();
            if found == expected.len() || Instant::now() > deadline {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn print_marked(sign: &str, colour: &str, text: &str) -> Outcome {
    let coloured = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    write(if coloured { format!("\x1b[{colour}m{sign}\x1b[0m {text}\n") } else { format!("{sign} {text}\n") })
}

fn format_millis(elapsed: Duration) -> String {
    format!("{:.1} ms", elapsed.as_secs_f64() * 1e3)
}

/// Spells out a number below ten.
fn number_word(n: usize) -> String {
    const WORDS: [&str; 10] = ["none", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    WORDS.get(n).map_or_else(|| n.to_string(), |word| (*word).to_owned())
}

/// Formats a number with thousands separators: `1,204`.
fn format_thousands(n: usize) -> String {
    let digits = n.to_string();
    let groups: Vec<&str> = digits.as_bytes().rchunks(3).rev().map(|chunk| std::str::from_utf8(chunk).unwrap_or("")).collect();
    groups.join(",")
}
