//! The tour of `concur demo --zookeeper`. It speaks ZooKeeper's protocol: a session and its ephemeral node outlive their server.

use super::{CALL_TIMEOUT, STEP_TIMEOUT, Tour, WRITE_TIMEOUT, WRITER_COUNT, WRITER_PAUSE, WRITES_PER_PHASE};
use super::{format_millis, number_word};
use crate::demo::nodes::DemoCluster;
use crate::demo::zookeeper_client::{Session, is_leader};
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur::Strategy;
use concur_base::helpers::format_thousands;
use concur_zookeeper::codec::{EventKind, Request, Response, create_mode};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

const LOCK_PATH: &str = "/lock";
const JOBS_PATH: &str = "/jobs";
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The names of the sequential nodes whose creation was acknowledged.
type AcknowledgedNodes = Rc<RefCell<Vec<String>>>;

/// Runs the tour. Returns whether every check passed.
pub(in crate::demo) async fn run(nodes: &Rc<RefCell<DemoCluster>>, strategy: Strategy) -> CliResult<bool> {
    let (mut tour, ports) = (Tour::new(nodes), nodes.borrow().zookeeper_ports());
    for node_index in 0..ports.len() {
        tour.wait_for_leader(node_index).await?;
    }
    let description = format!("{} · majority of {}", strategy.traits.name, ports.len());
    tour.report_check(true, &format!("{} servers   {}      {description}", ports.len(), connect_string(&ports)))?;

    let mut holder = Session::new(ports.clone(), find_leader(&ports).await?, CALL_TIMEOUT);
    retry(&mut holder, &Request::Ping).await?;
    let started_at = Instant::now();
    holder.create("/hello", "world", create_mode::PERSISTENT).await.map_err(request_failure)?;
    tour.report_check(true, &format!("a client created /hello in {}", format_millis(started_at.elapsed())))?;
    holder.create(JOBS_PATH, "", create_mode::PERSISTENT).await.map_err(request_failure)?;
    holder.create(LOCK_PATH, "", create_mode::EPHEMERAL).await.map_err(request_failure)?;
    let killed_node = holder.server;
    let session = format!("session {:#x} at {}", holder.id(), tour.node_name(killed_node));
    tour.report_check(true, &format!("its {session} owns the ephemeral node {LOCK_PATH}"))?;

    let acknowledged = AcknowledgedNodes::default();
    let writers: Vec<_> = (0..WRITER_COUNT).map(|index| spawn_writer(&ports, index % ports.len(), &acknowledged)).collect();
    wait_for_writes(&mut holder, &acknowledged).await?;
    let is_leading = strategy.traits.has_leader && is_leader(ports[killed_node], CALL_TIMEOUT).await;
    tour.kill_node(killed_node, if is_leading { "the leader" } else { "a server" })?;
    check_session_moves(&mut tour, &mut holder).await?;
    wait_for_writes(&mut holder, &acknowledged).await?;
    tour.restart_node(killed_node).await?;
    wait_for_writes(&mut holder, &acknowledged).await?;
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    check_no_node_is_lost(&mut tour, &ports, &acknowledged.take()).await?;
    check_watch_fires(&mut tour, holder, Session::new(ports, killed_node, CALL_TIMEOUT)).await?;
    Ok(tour.all_checks_passed)
}

/// Commands to try on the running ensemble.
pub(in crate::demo) fn next_steps(nodes: &DemoCluster) -> String {
    let (port, last_name) = (nodes.zookeeper_ports()[0], nodes.nodes.last().map_or("", |node| node.name.as_str()));
    format!("zkCli.sh -server 127.0.0.1:{port} get /hello   ·   concur tree list -l /   ·   concur demo kill {last_name}")
}

async fn check_session_moves(tour: &mut Tour<'_>, holder: &mut Session) -> CliResult {
    let started_at = Instant::now();
    let response = retry(holder, &Request::Exists { path: LOCK_PATH.into(), watch: false }).await?;
    let is_owned = matches!(response, Response::Stat(stat) if stat.ephemeral_owner == holder.id());
    let (name, elapsed_ms) = (tour.node_name(holder.server), started_at.elapsed().as_millis().max(1));
    let verdict = if is_owned { "still owns" } else { "no longer owns" };
    tour.report_check(is_owned, &format!("the session moved to {name} in {elapsed_ms} ms, and {verdict} {LOCK_PATH}"))
}

async fn check_no_node_is_lost(tour: &mut Tour<'_>, ports: &[u16], acknowledged: &[String]) -> CliResult {
    // A sequence number that was handed out twice counts as a lost node.
    let (expected, mut present_count_min) = (BTreeSet::from_iter(acknowledged), acknowledged.len());
    for port in ports {
        let mut reader = Session::new(vec![*port], 0, CALL_TIMEOUT);
        retry(&mut reader, &Request::Sync { path: JOBS_PATH.into() }).await?;
        let response = retry(&mut reader, &Request::GetChildren { path: JOBS_PATH.into(), watch: false }).await?;
        let names = if let Response::Names(names) = response { names } else { Vec::new() };
        present_count_min = present_count_min.min(names.iter().filter(|name| expected.contains(name)).count());
    }
    let has_passed = present_count_min == acknowledged.len();
    let verdict = if has_passed { "every acknowledged node is there" } else { "acknowledged nodes are missing" };
    let counts = format!("{} of {}", format_thousands(present_count_min), format_thousands(acknowledged.len()));
    tour.report_check(has_passed, &format!("{verdict} on all {} ({counts})", number_word(ports.len())))
}

async fn check_watch_fires(tour: &mut Tour<'_>, mut holder: Session, mut watcher: Session) -> CliResult {
    retry(&mut watcher, &Request::Exists { path: LOCK_PATH.into(), watch: true }).await?;
    holder.call(&Request::CloseSession).await.map_err(request_failure)?;
    // An event precedes the reply to any later request.
    retry(&mut watcher, &Request::Sync { path: LOCK_PATH.into() }).await?;
    let has_fired = watcher.events.iter().any(|event| event.kind == EventKind::Deleted && event.path == LOCK_PATH);
    let verdict = if has_fired { "saw" } else { "missed" };
    tour.report_check(has_fired, &format!("the session closed; a watch on {} {verdict} {LOCK_PATH} go", tour.node_name(watcher.server)))
}

/// Spawns a client that creates sequential nodes continuously.
fn spawn_writer(ports: &[u16], first_server: usize, acknowledged: &AcknowledgedNodes) -> tokio::task::JoinHandle<()> {
    let (mut session, acknowledged) = (Session::new(ports.to_vec(), first_server, WRITE_TIMEOUT), acknowledged.clone());
    tokio::task::spawn_local(async move {
        loop {
            // A create that was not acknowledged may or may not be applied.
            if let Ok(path) = session.create(&format!("{JOBS_PATH}/job-"), "", create_mode::PERSISTENT_SEQUENTIAL).await {
                acknowledged.borrow_mut().extend(path.rsplit('/').next().map(String::from));
            }
            tokio::time::sleep(WRITER_PAUSE).await;
        }
    })
}

/// Waits for one phase's writes, and keeps the holder's session alive meanwhile.
async fn wait_for_writes(holder: &mut Session, acknowledged: &AcknowledgedNodes) -> CliResult {
    let (target_count, deadline) = (acknowledged.borrow().len() + WRITES_PER_PHASE, Instant::now() + STEP_TIMEOUT);
    while acknowledged.borrow().len() < target_count {
        if Instant::now() > deadline {
            return Err(Failure::new(ExitStatus::Failure, "the ensemble does not acknowledge writes"));
        }
        retry(holder, &Request::Ping).await?;
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

/// The index of the server that reports the mode `leader`. One does so with a leaderless strategy too.
async fn find_leader(ports: &[u16]) -> CliResult<usize> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    for (index, port) in ports.iter().enumerate().cycle().take_while(|_| Instant::now() < deadline) {
        if is_leader(*port, CALL_TIMEOUT).await {
            return Ok(index);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err(Failure::new(ExitStatus::Failure, "no server reports that it leads"))
}

/// Repeats a request without side effects until it succeeds.
async fn retry(session: &mut Session, request: &Request) -> CliResult<Response> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        match session.call(request).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result.map_err(request_failure),
        }
    }
}

fn request_failure(error: std::io::Error) -> Failure {
    Failure::new(ExitStatus::Failure, format!("a request of the tour failed: {error}"))
}

fn connect_string(ports: &[u16]) -> String {
    ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",")
}
