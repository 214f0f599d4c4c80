//! Tests of the views on a synthetic cluster of the largest supported size, and of polling.

use super::html::{Selection, command_line};
use super::overview::{ListedNamespace, Listing, Overview};
use super::sources::Source;
use super::{parse_loopback, server, views};
use crate::measurements::ClusterMeasurements;
use concur_measure::{MemberView, NamespaceMeasurements, NodeMeasurements, RoundTrip, UnreachableNode};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const VIEWS: [&str; 4] = ["cluster", "namespaces", "latency", "load"];
const REGIONS: [&str; 8] = ["virginia", "oregon", "ireland", "frankfurt", "paris", "tokyo", "singapore", "sydney"];

/// 64 nodes, of which the last is down, and 1,000 namespaces. Every name and message ends in `suffix`.
fn large_cluster(suffix: &str) -> (ClusterMeasurements, Listing) {
    let (name, region) = (|i: usize| format!("n{}{suffix}", i % 64), |i: usize| format!("{}{suffix}", REGIONS[i % 8]));
    let round_trip = |i: usize, peer: usize| RoundTrip { min_us: 0, median_us: 300 + 21_000 * (i % 8).abs_diff(peer % 8) as u64 };
    let node = |i: usize| NodeMeasurements {
        name: name(i),
        region: region(i),
        window_ms: 10_000,
        round_trips: (0..64).filter(|peer| *peer != i).map(|peer| (name(peer), round_trip(i, peer))).collect(),
        thread_busy_percent: vec![i as u64 * 7 % 100],
        requests: 900 * i as u64,
        errors: (i == 40).then(|| format!("the disk is full{suffix}")).into_iter().collect(),
        ..NodeMeasurements::default()
    };
    let (mut nodes, mut listing): (Vec<_>, _) = ((0..64).map(node).collect(), Listing::default());
    let strategy = crate::serve::parse_strategy(None).unwrap().0.traits.name;
    for i in 0..1000 {
        let member = |i| MemberView { name: name(i), role: "voter".into(), ..MemberView::default() };
        let mut view = NamespaceMeasurements { name: format!("tenant-{i:03}{suffix}"), window_ms: 10_000, ..Default::default() };
        (view.strategy, view.leader, view.members) =
            (if i == 63 { format!("custom{suffix}") } else { strategy.into() }, name(i), (i..i + 3).map(member).collect());
        view.traffic.row(b"").writes.record(Duration::from_millis(20 + i as u64 % 150));
        (i..i + 3).for_each(|holder| nodes[holder % 64].namespaces.push(view.clone()));
        let moves = (i % 100 == 0).then(|| format!("to {}", name(i + 9))).into_iter().collect();
        let placement = format!("3 replicas, in any region{suffix}");
        listing.namespaces.insert(view.name, ListedNamespace { state: "ready", placement, moves, ..Default::default() });
    }
    nodes.pop();
    (
        ClusterMeasurements { nodes, unreachable: vec![UnreachableNode { name: name(63), region: region(63) }], ..Default::default() },
        listing,
    )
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
    for (view, html) in VIEWS.map(|view| (view, render(&overview, view, ""))).into_iter().chain([("unmapped", unmapped)]) {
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
    assert!(render(&overview, "load", "filter=nowhere").contains("Nothing matches"));
}

#[test]
fn hostile_names_stay_text() {
    let suffix = "\"'><img src=x>`</svg>";
    let (measurements, listing) = large_cluster(suffix);
    let overview = Overview::new(&measurements, &listing, Some(suffix));
    for view in VIEWS {
        let html = render(&overview, view, "");
        assert!(html.contains("&lt;img") && !html.contains("<img") && !html.contains("\"'"), "{view}");
    }
}

#[test]
fn commands_quote_names_and_never_read_them_as_flags() {
    assert_eq!(command_line("node drain", "it's $(x)"), r"concur node drain 'it'\''s $(x)'");
    assert_eq!(command_line("node drain", "--force"), "concur node drain -- --force");
    assert_eq!(command_line("where --namespace", "-a"), "concur where --namespace=-a");
}

#[test]
fn only_loopback_addresses_are_accepted() {
    assert!(["127.0.0.1:0", "localhost:2390", "[::1]:1"].iter().all(|text| parse_loopback(text).is_ok()));
    assert!(["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "name:1", ""].iter().all(|text| parse_loopback(text).is_err()));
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
