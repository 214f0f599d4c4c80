//! Makes each kind of call as each kind of caller, to each kind of namespace, with and without quorums. `outcomes.txt` has the results.
//!
//! The statuses are released: clients match on their codes, causes and texts. No call changes a right, and many are invalid on purpose, so
//! that they end as soon as they are authorised.

mod calls;
mod fixture;

use concur_testkit::TIMEOUT;
use fixture::Fixture;
use futures_util::{StreamExt, stream};
use std::time::{Duration, Instant};

const TABLE: &str = include_str!("outcomes.txt");
/// Many calls wait for a quorum, but a node would shed too many at once.
const CONCURRENT_CALLS: usize = 48;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[tokio::test]
async fn every_caller_gets_the_recorded_outcome() {
    // The clusters spend most of their time waiting for quorums, so they run together.
    tokio::join!(check_open_cluster(), check_protected_cluster(), check_cut_off_node());
}

async fn check_open_cluster() {
    let mut fixture = Fixture::start().await;
    check_section(&fixture, "open").await;

    fixture.protect_store("store").await;
    fixture.await_reported_protection("store").await;
    fixture.log_in_tenants().await;
    check_section(&fixture, "open, with a protected store").await;

    fixture.stop("n3").await;
    check_section(&fixture, "open, the primary namespace has no quorum").await;

    fixture.stop("n1").await;
    check_section(&fixture, "open, only n2 runs").await;
    fixture.stop("n2").await;
}

async fn check_protected_cluster() {
    let mut fixture = Fixture::start_protected().await;
    check_section(&fixture, "protected").await;

    fixture.stop("n3").await;
    check_section(&fixture, "protected, the primary namespace has no quorum").await;

    fixture.stop("n2").await;
    check_section(&fixture, "protected, only n1 runs").await;
    fixture.stop("n1").await;
}

async fn check_cut_off_node() {
    let mut fixture = Fixture::start_protected().await;
    fixture.shorten_grace_period().await;

    fixture.stop("n3").await;
    fixture.stop("n2").await;
    check_section(&fixture, "protected, only n1 runs, and its grace period has ended").await;
    fixture.stop("n1").await;
}

/// One call of one caller.
#[derive(Debug, Clone, Copy)]
struct Cell {
    node: &'static str,
    call: &'static str,
    namespace: &'static str,
    caller: &'static str,
    /// The name of the expected outcome.
    outcome: &'static str,
}

async fn check_section(fixture: &Fixture, title: &str) {
    let deadline = Instant::now() + TIMEOUT;
    let results = stream::iter(parse_section(title)).map(|cell| check_cell(fixture, cell, deadline)).buffer_unordered(CONCURRENT_CALLS);
    let failures: Vec<String> = results.filter_map(async |result| result.err()).collect().await;
    assert!(failures.is_empty(), "in the section `{title}`:\n{}", failures.join("\n"));
}

/// Repeats a call until it has the expected outcome, because a node notices a new user or a lost quorum only after a while.
async fn check_cell(fixture: &Fixture, cell: Cell, deadline: Instant) -> Result<(), String> {
    loop {
        let description = fixture.call(cell).await;
        if outcome_name(&description) == Some(cell.outcome) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(format!("{cell:?} got {:?}: {description}", outcome_name(&description)));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn parse_section(title: &str) -> Vec<Cell> {
    let mut rows = section_lines(title).map(|line| Vec::from_iter(line.split_whitespace()));
    let header = rows.next().expect("the section exists");

    let mut cells = Vec::new();
    for row in rows {
        assert_eq!(row.len(), header.len(), "{row:?} needs one outcome for each caller");
        for (caller, outcome) in header.iter().zip(&row).skip(3) {
            if *outcome != "-" {
                cells.push(Cell { node: row[0], call: row[1], namespace: row[2], caller, outcome });
            }
        }
    }
    cells
}

fn outcome_name(description: &str) -> Option<&'static str> {
    let mut outcomes = section_lines("outcomes").filter_map(|line| line.split_once(' '));
    outcomes.find(|(_, known)| known.trim_start() == description).map(|(name, _)| name)
}

fn section_lines(title: &str) -> impl Iterator<Item = &'static str> {
    let heading = format!("[{title}]");
    TABLE.lines().skip_while(move |line| *line != heading).skip(1).take_while(|line| !line.is_empty())
}
