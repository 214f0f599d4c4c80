//! Tests of the views on a synthetic cluster of the largest supported size, and of polling.

use super::advice::AdviceSummary;
use super::history::History;
use super::html::{Selection, command_line};
use super::overview::{ListedNamespace, ListedNode, Listing, Namespace, Overview};
use super::residency::{self, AuditSummary};
use super::sources::{Reading, Source};
use super::{advice, server, views};
use crate::loopback;
use concur_base::MemberState;
use concur_client::directory::AuditEntry;
use concur_directory::FailureDomains;
use concur_directory::health::{self, Cause};
use concur_lab::advice::{Scope, advise};
use concur_measure::ClusterMeasurements;
use concur_measure::{MemberView, NamespaceMeasurements, NodeMeasurements, RoundTrip, UnreachableNode};
use concur_proto::concur::admin::v1::{Finding, NamespaceHealth, Severity, StatusResponse};
use serde_json::{Value, json};
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

const VIEWS: [&str; 4] = ["cluster", "namespaces", "latency", "load"];
const REGIONS: [&str; 8] = ["virginia", "oregon", "ireland", "frankfurt", "paris", "tokyo", "singapore", "sydney"];

/// 64 nodes, of which the last is down, and 1,000 namespaces. Every name and message ends in `suffix`.
fn large_cluster(suffix: &str) -> (ClusterMeasurements, Listing) {
    let (name, region) = (|i: usize| format!("n{}{suffix}", i % 64), |i: usize| format!("{}{suffix}", REGIONS[i % 8]));
    let round_trip_us = |i: usize, peer: usize| 300 + 21_000 * (i % 8).abs_diff(peer % 8) as u64;
    let round_trip = |i: usize, peer: usize| RoundTrip { min_us: round_trip_us(i, peer), median_us: round_trip_us(i, peer) };
    let node = |i: usize| NodeMeasurements {
        name: name(i),
        region: region(i),
        window_ms: 10_000,
        round_trips: (0..64).filter(|peer| *peer != i).map(|peer| (name(peer), round_trip(i, peer))).collect(),
        thread_busy_percent: vec![i as u64 * 7 % 100],
        requests: 900 * i as u64,
        ..NodeMeasurements::default()
    };
    let (mut nodes, mut listing): (Vec<_>, Listing) = ((0..64).map(node).collect(), Listing::default());
    listing.nodes = (0..64).map(|i| ListedNode { name: name(i), region: region(i), state: "up" }).collect();
    let strategy = crate::start::serve::parse_strategy(None).unwrap().0.traits.name;
    for i in 0..1000 {
        let member = |i| MemberView { name: name(i), role: MemberState::Voter, is_connected: true, ..MemberView::default() };
        let mut view = NamespaceMeasurements { name: format!("tenant-{i:03}{suffix}"), window_ms: 10_000, ..Default::default() };
        (view.strategy, view.leader, view.members) =
            (if i == 63 { format!("custom{suffix}") } else { strategy.into() }, name(i), (i..i + 3).map(member).collect());
        (view.role, view.alarms) = (MemberState::Voter, (i == 500).then(|| "NOSPACE".into()).into_iter().collect());
        (i..i + 2).for_each(|holder| nodes[holder % 64].namespaces.push(view.clone()));
        // The clients use the last voter, but the first leads.
        let latency = Duration::from_micros(round_trip_us(i + 2, i) + round_trip_us(i, i + 1));
        (0..30).for_each(|_| view.traffic.row(b"").writes.record(latency));
        nodes[(i + 2) % 64].namespaces.push(view.clone());
        let moves = (i % 100 == 0).then(|| format!("to {}", name(i + 9))).into_iter().collect();
        let placement = format!("3 replicas, in any region{suffix}");
        let health = if i % 64 == 63 { NamespaceHealth::NoQuorum } else { NamespaceHealth::Available };
        listing.namespaces.insert(view.name, ListedNamespace { state: "ready", health, placement, moves, ..Default::default() });
    }
    for (cause, node, namespace, message) in [
        ("quota_exceeded", String::new(), format!("tenant-500{suffix}"), "run `concur alarm disarm --namespace tenant-500`"),
        ("disk_full", name(40), String::new(), "the disk is full"),
    ] {
        let (cause, message) = (format!("{cause}{suffix}"), format!("{message}{suffix}"));
        listing.findings.push(Finding { cause, severity: Severity::Error as i32, node, namespace, message, remedy: None });
        let health = StatusResponse { findings: listing.findings.clone(), ..Default::default() };
        listing.verdict = concur_client::admin::Verdict::of(&health, 100);
    }
    listing.findings.push(health::Finding::new(Cause::NodeUnreachable, "unreachable").at_node(&name(63)).into());
    nodes[1].namespaces[0].traffic.failed = 50;
    nodes.pop();
    (
        ClusterMeasurements { nodes, unreachable: vec![UnreachableNode { name: name(63), region: region(63) }], ..Default::default() },
        listing,
    )
}

/// The audit log of 1,000 namespaces that must stay in the EU. The last has a copy in Tokyo, and the first has had 64 holders.
fn large_audit_log(suffix: &str) -> Reading<AuditSummary> {
    let mut entries = Vec::new();
    let mut add = |i: usize, mut entry: Value| {
        (entry["time_ms"], entry["operator"]) = (json!(1_767_225_600_000 + 60_000 * entries.len() as u64), json!(format!("root{suffix}")));
        let name = if i == 1 { "999".into() } else { format!("tenant-{i:03}{suffix}") };
        (entry["namespace"], entry["namespace_id"]) = (json!(name), json!(format!("{:016x}", i + 1)));
        entries.push(serde_json::from_value::<AuditEntry>(entry).unwrap());
    };
    let region = |i: usize| format!("{}{suffix}", REGIONS[i]);
    (2..5).for_each(|i| add(0, json!({ "event": "region_set", "region": region(i), "jurisdictions": [format!("eu{suffix}")] })));
    for i in 0..1000 {
        add(i, json!({ "event": "namespace_added", "origin": "created" }));
        add(i, json!({ "event": "rule_set", "rule": { "jurisdiction": format!("eu{suffix}") } }));
        for holder in 0..if i == 0 { 64 } else { 3 } {
            let (node, region) = (format!("n{holder}{suffix}"), region(if (i, holder) == (999, 2) { 5 } else { 2 + holder % 3 }));
            add(i, json!({ "event": "holder_added", "node": node, "region": region, "cause": "placed" }));
            if holder >= 3 {
                ["holder_left", "copy_deleted", "copy_scrubbed"].iter().for_each(|event| add(i, json!({ "event": event, "node": node })));
            }
        }
    }
    add(999, json!({ "event": "keys_erased", "erasure": "0000000000000001", "key_count": 1, "revision": 7 }));
    reading(AuditSummary::of(entries, true, FailureDomains::default()), suffix)
}

fn large_advice(measurements: &ClusterMeasurements, suffix: &str) -> Reading<AdviceSummary> {
    reading(AdviceSummary::default().followed_by(advise(measurements, Scope::LEADERS)), suffix)
}

fn at(second: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(second)
}

/// The survey of one namespace, with one write from `region`.
fn small_survey<'a>(epoch: u64, leader: &'a str, voters: &'a str, region: &'a str) -> [Namespace<'a>; 1] {
    let mut namespace = Namespace { name: "orders", epoch, leader, voters: voters.split(' ').collect(), ..Namespace::default() };
    namespace.clients.entry(region).or_default().writes.record(Duration::from_millis(70));
    [namespace]
}

fn reading<T>(value: T, error: &str) -> Reading<T> {
    Reading { value: Some(Rc::new(value)), age: None, error: (!error.is_empty()).then(|| error.into()) }
}

fn render(overview: &Overview, view: &str, query: &str) -> String {
    views::find(view).unwrap()(overview, &Selection::parse(query))
}

/// `CONCUR_CONSOLE_PAGES` names a directory for the views as files, whose layout `cargo xtask full browser` checks.
#[test]
fn large_cluster_is_paged_and_filtered_with_problems_first() {
    let (measurements, listing) = large_cluster("");
    let overview = Overview::new(&measurements, &listing, None);
    let (unmapped, unmapped_listing) = large_cluster("-dc");
    let unmapped = render(&Overview::new(&unmapped, &unmapped_listing, None), "cluster", "");
    let (audit, advised) = (large_audit_log(""), large_advice(&measurements, ""));
    let render_residency = |query| residency::render(&audit, &Selection::parse(query));
    let render_advice = |query| advice::render(&advised, Some(&measurements), &Selection::parse(query));
    let others = [("unmapped", unmapped), ("residency", render_residency("")), ("advice", render_advice(""))];
    for (view, html) in VIEWS.map(|view| (view, render(&overview, view, ""))).into_iter().chain(others) {
        assert!(html.len() < 100_000 && html.contains("1–25 of"), "{view} has {} bytes", html.len());
        if let Some(directory) = std::env::var_os("CONCUR_CONSOLE_PAGES") {
            let page =
                server::PAGE.replace("<link rel=\"stylesheet\" href=\"/page.css\">", &format!("<style>{}</style>", server::stylesheet()));
            let page = page.replace("<script src=\"/page.js\" defer></script>", "").replace("</main>", &format!("{html}</main>"));
            std::fs::write(std::path::Path::new(&directory).join(format!("large-{view}.html")), page).unwrap();
        }
    }
    assert!(render(&overview, "cluster", "").contains("63 of 64 nodes up, 985 of 1000 namespaces available"));
    assert_eq!([overview.nodes[0].name, overview.nodes[1].name, overview.namespaces[0].name], ["n63", "n40", "tenant-063"]);
    assert!(render(&overview, "namespaces", "page=18446744073709551615").contains("976–1000 of 1000"));
    assert_eq!(render(&overview, "namespaces", "filter=TENANT%2D50&page=7").matches("scope=\"row\"").count(), 10);
    assert!(render(&overview, "latency", "filter=oregon").contains(" fail<"));
    assert!(render(&overview, "latency", "filter=sydney").contains("no figures from 1 node"));
    assert!(render(&overview, "load", "filter=nowhere").contains("Nothing matches"));
    assert!(render(&overview, "namespaces", "filter=tenant-500").contains("concur alarm disarm --namespace tenant-500"));

    let has_map_of = |query, name: &str| render_residency(query).split_once("<h2").unwrap().1.split_once("</h2>").unwrap().0.contains(name);
    assert!(render_residency("").contains("against its rule in 1 namespace<") && has_map_of("", "tenant-999"));
    assert!(has_map_of("filter=999", "999") && !has_map_of("filter=999", "tenant"), "an exact name goes before a violation");
    assert_eq!(render_residency("filter=tenant-000").matches("<dt").count(), 50);
    assert_eq!(render_advice("").matches("<b class=\"\">move the leader").count(), 25);
    assert!(render_advice("page=39").contains("976–1000 of 1000") && !render_advice("page=39").contains("<b "));
}

#[test]
fn states_come_from_the_findings_even_if_the_survey_is_newer() {
    let (mut measurements, listing) = large_cluster("");
    measurements.nodes.remove(0);
    measurements.unreachable.push(UnreachableNode { name: "n0".into(), region: REGIONS[0].into() });

    let html = render(&Overview::new(&measurements, &listing, None), "cluster", "");

    assert!(html.contains("63 of 64 nodes up") && !html.contains("n0: unreachable"));
}

#[test]
fn advice_ends_with_its_epoch() {
    let (mut measurements, _) = large_cluster("");
    let advised = large_advice(&measurements, "");
    let selection = Selection::parse("filter=tenant-000");
    let html = advice::render(&advised, Some(&measurements), &selection);
    assert!(html.contains("concur member move-leader") && html.contains("ireland would gain"), "{html}");

    measurements.nodes[0].namespaces[0].epoch += 1;
    let html = advice::render(&advised, Some(&measurements), &selection);
    assert!(!html.contains("concur member move-leader") && html.contains("has just changed"), "{html}");
}

#[test]
fn hostile_names_stay_text() {
    let suffix = "\"'><img src=x>`</svg>";
    let (measurements, listing) = large_cluster(suffix);
    let overview = Overview::new(&measurements, &listing, Some(suffix));
    let residency = residency::render(&large_audit_log(suffix), &Selection::default());
    let advice = advice::render(&large_advice(&measurements, suffix), None, &Selection::default());
    assert!(residency.contains("<svg") && residency.contains("root&") && advice.contains("concur member move-leader"));
    for (view, html) in
        VIEWS.map(|view| (view, render(&overview, view, ""))).into_iter().chain([("residency", residency), ("advice", advice)])
    {
        assert!(html.contains("&lt;img") && !html.contains("<img") && !html.contains("\"'"), "{view}");
    }
}

#[test]
fn history_tells_elections_from_moves_and_leaves_gaps() {
    let mut history = History::default();
    let surveys = [(0, 1, "a", "a b"), (10, 1, "", "a b"), (20, 1, "b", "b a"), (60, 2, "a", "a b"), (70, 3, "a", "a <img>")];
    for (second, epoch, leader, voters) in surveys {
        history.record(at(second), &small_survey(epoch, leader, voters, "<img>"), &[]);
    }

    let html = history.render(at(80));
    let rows = Vec::from_iter(html.split("scope=\"row\"").skip(1));
    let expected = [["10 s ago", ">move<", "become &lt;img&gt;, a"], ["20 s", ">move<", "a leads"], ["60 s", ">election<", "b leads"]];
    assert!(rows.len() == 3 && rows.iter().zip(expected).all(|(row, parts)| parts.iter().all(|part| row.contains(part))), "{rows:?}");
    assert_eq!(html.split_once("</svg>").unwrap().0.matches("<path").count(), 2);
    assert!(!html.contains("<img"));
}

#[test]
fn history_is_bounded_and_forgets_after_an_hour() {
    let mut history = History::default();
    for second in 0..1000 {
        let name = format!("name{second}");
        history.record(at(second), &small_survey(1, &name, "a b", &name), &[]);
    }
    let count_marks = |html: String| ["<circle", "<rect"].map(|tag| html.split_once("</svg>").unwrap().0.matches(tag).count());
    assert_eq!(count_marks(history.render(at(1000))), [16, 200]);

    history.record(at(4600), &small_survey(1, "", "a b", "later"), &[]);
    assert_eq!(count_marks(history.render(at(4600))), [1, 0]);
}

#[test]
fn commands_quote_names_and_never_read_them_as_flags() {
    assert_eq!(command_line("node drain", "it's $(x)"), r"concur node drain 'it'\''s $(x)'");
    assert_eq!(command_line("node drain", "--force"), "concur node drain -- --force");
    assert_eq!(command_line("where --namespace", "-a"), "concur where --namespace=-a");
}

#[test]
fn only_loopback_addresses_are_accepted() {
    assert!(["127.0.0.1:0", "localhost:2390", "[::1]:1"].iter().all(|text| loopback::parse_address(text).is_ok()));
    assert!(["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "name:1", ""].iter().all(|text| loopback::parse_address(text).is_err()));
}

#[tokio::test(start_paused = true)]
async fn readers_share_one_poll_which_stops_without_them() {
    let test = async {
        let fetch_count = Rc::new(Cell::new(0));
        let counter = fetch_count.clone();
        let source = Source::start(async move || Ok(counter.replace(counter.get() + 1)), |_| Duration::from_secs(1));
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(fetch_count.get(), 0);
        for _ in 0..250 {
            source.read();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(fetch_count.get(), 4);
    };
    tokio::task::LocalSet::new().run_until(test).await;
}

#[tokio::test(start_paused = true)]
async fn temporary_source_drops_its_request_without_readers() {
    let test = async {
        let (mut subscription, member) = tokio::sync::oneshot::channel::<()>();
        let fetch = async move || {
            subscription.closed().await;
            Ok(())
        };
        let source = Source::start_temporary(fetch, |_| Duration::ZERO);
        for _ in 0..60 {
            source.upgrade().unwrap().read();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(tokio::time::timeout(Duration::from_secs(5), member).await.is_ok() && source.upgrade().is_none());
    };
    tokio::task::LocalSet::new().run_until(test).await;
}
