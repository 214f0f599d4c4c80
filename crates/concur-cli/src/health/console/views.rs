//! The views that show an [`Overview`]: the cluster, its namespaces, latency and load.

use super::html::{Html, Selection, bar, command, element, link, prose, table, text};
use super::overview::{Namespace, Node, Overview, Requests, WINDOW, per_second};
use crate::audit::evidence::rule_text;
use crate::keyspace::tables::{prefix_text, route_state, shard_filter};
use concur_base::helpers::pluralise;
use concur_charts::console::{ClusterMap, ClusterSite, NodeMarker};
use concur_charts::{Palette, Picture, Unit};
use concur_directory::RouteView;
use concur_directory::shard_names::keyspace_of_shard;
use concur_measure::{Latencies, NodeMeasurements};
use std::collections::{BTreeMap, BTreeSet};

const PAGE_ROWS: usize = 25;
const PROBLEMS_MAX: usize = 5;
const CLIENT_REGIONS_MAX: usize = 16;

pub(super) fn find(name: &str) -> Option<fn(&Overview, &Selection) -> String> {
    Some(match name {
        "cluster" => cluster,
        "namespaces" => namespaces,
        "latency" => latency,
        "load" => load,
        _ => return None,
    })
}

fn cluster(overview: &Overview, selection: &Selection) -> String {
    let (nodes, map) = (matching_nodes(overview, selection), cluster_map(overview));
    let up_count = overview.nodes.iter().filter(|node| node.is_up).count();
    let serving_count = overview.namespaces.iter().filter(|namespace| namespace.is_available()).count();
    let heading = format!(
        "{up_count} of {} up, {serving_count} of {} available",
        pluralise(overview.nodes.len(), "node"),
        pluralise(overview.namespaces.len(), "namespace")
    );
    let row = |node: &&Node| {
        let hosted = node.measured.map(|measured| format!("{}, leads {}", measured.namespaces.len(), node.led_count));
        let round_trips = node.measured.iter().flat_map(|measured| &measured.round_trips);
        let is_up = |peer: &str| overview.nodes.iter().any(|other| other.name == peer && other.is_up);
        let nearest = round_trips.filter(|(peer, _)| is_up(peer)).min_by_key(|(_, trip)| trip.median_us);
        let nearest = nearest.map(|(peer, trip)| format!("{peer}, {}", Unit::Milliseconds.text(trip.median_us as f64 / 1e3)));
        // During a fault, the verdict has the only next step.
        let may_retire = !overview.listing.has_error() && serving_count == overview.namespaces.len();
        let action =
            if may_retire { vec![element("span", "muted", "to retire it: "), command("node drain", node.name)] } else { Vec::new() };
        let [hosted, nearest] = [hosted, nearest].map(|cell| text(cell.unwrap_or_default()));
        vec![link("namespaces", node.name), node_state(node), text(node.region), hosted, nearest, action.into_iter().collect()]
    };
    let (page, pager) = selection.page(&nodes, PAGE_ROWS);
    let [wide, narrow] = [1100, 368].map(|width| map.draw(width, &Palette::default()));
    format!(
        "{}{}<figure><div class=\"large\">{wide}</div><div class=\"small\">{narrow}</div><figcaption>Dots are nodes, a ring \
         marks a leader, and a cross an unreachable node. Lines show measured round trips.</figcaption></figure><div>{pager}</div>{}",
        element("h1", "", heading),
        problems(overview),
        table(&["Node", "State", "Region", "Namespaces", "Nearest peer", "Action"], page.iter().map(row))
    )
}

fn problems(overview: &Overview) -> String {
    let mut lines = Vec::from_iter(overview.listing_error.clone());
    let verdict = &overview.listing.verdict;
    if !verdict.issues.is_empty() {
        lines.push(verdict.headline.clone());
    }
    for issue in &verdict.issues {
        lines.push(format!("{}. {}", issue.lines.join("; "), issue.next_step.as_deref().unwrap_or_default()));
    }

    let rest = lines.len().saturating_sub(PROBLEMS_MAX);
    let rest = (rest > 0).then(|| format!("and {rest} more, which `concur status` lists"));
    let items: String = lines.iter().take(PROBLEMS_MAX).chain(&rest).map(|line| format!("<li>{}</li>", prose(line))).collect();
    let class = if items.is_empty() || overview.listing.has_error() { "problems" } else { "problems warnings" };
    format!("<ul class=\"{class}\">{items}</ul>")
}

/// One site for each region or zone. Nodes without one are sites of their own, unless there are too many to label.
fn cluster_map(overview: &Overview) -> ClusterMap {
    let (mut map, mut site_of) = (ClusterMap::default(), BTreeMap::new());
    let mut nodes: Vec<&Node> = overview.nodes.iter().collect();
    nodes.sort_by_key(|node| (node.region, node.name));
    for node in nodes {
        let name = match node.region {
            "" if overview.nodes.len() <= 12 => node.name,
            "" => "no region",
            region => region,
        };
        if map.sites.last().is_none_or(|site| site.name != name) {
            let position = overview.listing.domains.cloud_region(node.region).map(|region| (region.latitude, region.longitude));
            map.sites.push(ClusterSite { name: name.into(), position, nodes: Vec::new() });
        }
        let marker = match (node.is_up, node.led_count) {
            (false, _) => NodeMarker::Unreachable,
            (_, 0) => NodeMarker::Follower,
            _ => NodeMarker::Leader,
        };
        let site = map.sites.len() - 1;
        map.sites[site].nodes.push((node.name.into(), marker));
        site_of.insert(node.name, (site, marker));
    }
    let mut shortest_us = BTreeMap::<(usize, usize), u64>::new();
    for node in overview.nodes.iter().filter_map(|node| node.measured) {
        for (peer, trip) in &node.round_trips {
            if let (Some(&(from, _)), Some(&(to, marker))) = (site_of.get(node.name.as_str()), site_of.get(peer.as_str()))
                && marker != NodeMarker::Unreachable
            {
                shortest_us.entry((from.min(to), from.max(to))).and_modify(|us| *us = trip.median_us.min(*us)).or_insert(trip.median_us);
            }
        }
    }
    map.round_trips = shortest_us.into_iter().map(|((from, to), us)| (from, to, us as f64 / 1e3)).collect();
    map
}

fn namespaces(overview: &Overview, selection: &Selection) -> String {
    let row = |namespace: &&Namespace| {
        let listed = namespace.listed;
        let state = state_element(namespace.is_unavailable, namespace.problem.is_some(), namespace.state());
        let notes = namespace.problem.iter().chain(listed.iter().flat_map(|listed| &listed.moves));
        let notes = notes.map(|note| element("small", "", note.replace('`', "")));
        let placement = element("small", "", listed.map_or("", |listed| &listed.placement));
        vec![
            link("latency", namespace.name),
            std::iter::once(state).chain(notes).collect(),
            text(namespace.strategy),
            text(namespace.leader),
            [text(namespace.voters.join(", ")), placement].into_iter().collect(),
            request_rate(namespace.requests_per_s(), namespace.failures_per_s()),
            command("namespace describe", namespace.name),
        ]
    };
    let (mut namespaces, mut is_listed) = (matching_namespaces(overview, selection), shard_filter());
    // Without the directory's listing, no route stands for the shards.
    namespaces.retain(|it| {
        selection.is_filtered() || overview.listing.keyspaces.is_empty() || is_listed(keyspace_of_shard(it.name), it.problem.is_some())
    });
    let (page, pager) = selection.page(&namespaces, PAGE_ROWS);
    let problem_count = overview.namespaces.iter().filter(|namespace| namespace.problem.is_some()).count();
    format!(
        "{}<p>{}</p><div class=\"routes\">{}</div><div>{pager}</div>{}",
        element("h1", "", format!("{}, {problem_count} with a problem", pluralise(overview.namespaces.len(), "namespace"))),
        prose("`concur namespace create NAME` adds one, and `concur namespace set NAME --lead REGION` moves its leader."),
        routes_table(overview, selection),
        table(&["Namespace", "State and moves", "Strategy", "Leader", "Voters", "Requests", "Details"], page.iter().map(row))
    )
}

/// A route's shards, taken together.
struct RouteSummary<'a> {
    keyspace: &'a str,
    route: &'a RouteView,
    shards: Vec<&'a Namespace<'a>>,
    state: String,
    is_unavailable: bool,
    has_problem: bool,
}

/// Those with a problem come first.
fn route_summaries<'a>(overview: &'a Overview) -> Vec<RouteSummary<'a>> {
    let (by_name, mut summaries) = (BTreeMap::from_iter(overview.namespaces.iter().map(|it| (it.name, it))), Vec::new());
    for (keyspace, route) in overview.listing.keyspaces.iter().flat_map(|it| it.routes.iter().map(|route| (it.name.as_str(), route))) {
        let shards = Vec::from_iter(route.shards.iter().filter_map(|shard| by_name.get(shard.as_str()).copied()));
        let is_unavailable = !route.is_removing && shards.iter().filter(|shard| !shard.is_unavailable).count() < route.shards.len();
        let has_problem = is_unavailable || shards.iter().any(|shard| shard.problem.is_some());
        let state = route_state(route, |shard| by_name.get(shard).map(|shard| shard.state()));
        summaries.push(RouteSummary { keyspace, route, shards, state, is_unavailable, has_problem });
    }
    summaries.sort_by_key(|it| (!it.is_unavailable, !it.has_problem));
    summaries
}

fn routes_table(overview: &Overview, selection: &Selection) -> Html {
    let row = |it: RouteSummary| {
        let total_per_s: f64 = it.shards.iter().map(|shard| shard.requests_per_s()).sum();
        let failures_per_s: f64 = it.shards.iter().map(|shard| shard.failures_per_s()).sum();
        let busiest = it.shards.iter().max_by(|a, b| a.requests_per_s().total_cmp(&b.requests_per_s())).filter(|_| total_per_s > 0.0);
        let busiest = busiest.map(|shard| format!("{:.0}% at {}", 100.0 * shard.requests_per_s() / total_per_s, shard.name));
        let node_count = BTreeSet::from_iter(it.shards.iter().flat_map(|shard| &shard.voters)).len();
        vec![
            link("namespaces", it.keyspace),
            text(prefix_text(&it.route.prefix)),
            state_element(it.is_unavailable, it.has_problem, &it.state),
            text(format!("{}, in {}", pluralise(node_count, "node"), rule_text(&it.route.regions))),
            [request_rate(total_per_s, failures_per_s), element("small", "", busiest.unwrap_or_default())].into_iter().collect(),
            command("keyspace show", it.keyspace),
        ]
    };
    let routes = route_summaries(overview).into_iter().filter(|it| selection.matches([it.keyspace]));
    table(&["Keyspace", "Prefix", "Shards", "Placement", "Requests", "Details"], routes.map(row))
}

/// The rate of successful requests, and that of failed ones if there are any.
fn request_rate(served_per_s: f64, failed_per_s: f64) -> Html {
    let failures = (failed_per_s > 0.0).then(|| element("small", "bad", format!("{} fail", Unit::PerSecond.text(failed_per_s))));
    std::iter::once(text(Unit::PerSecond.text(served_per_s))).chain(failures).collect()
}

fn state_element(is_unavailable: bool, has_problem: bool, state: &str) -> Html {
    match (is_unavailable, has_problem) {
        (true, _) => element("b", "bad", state),
        (_, true) => element("b", "warn", state),
        _ => element("span", "good", state),
    }
}

fn latency(overview: &Overview, selection: &Selection) -> String {
    let (mut totals, mut rows) = (BTreeMap::<&str, Requests>::new(), Vec::<(&str, &str, Requests)>::new());
    let mut positions = BTreeMap::new();
    for namespace in &overview.namespaces {
        let is_shown = |(region, _): &(&&str, _)| selection.matches([namespace.name, region]);
        for (region, requests) in namespace.clients.iter().filter(is_shown) {
            totals.entry(region).or_default().add(requests);
            let keyspace = keyspace_of_shard(namespace.name).filter(|_| !selection.is_filtered());
            let position = *positions.entry((keyspace.ok_or(namespace.name), region)).or_insert_with(|| {
                rows.push((keyspace.unwrap_or(namespace.name), region, Requests::default()));
                rows.len() - 1
            });
            rows[position].2.add(requests);
        }
    }
    // A region whose nodes are silent reports no requests, but must not vanish from the page.
    let silent_nodes = Vec::from_iter(overview.nodes.iter().filter(|node| node.measured.is_none() && selection.matches([node.region])));
    for node in &silent_nodes {
        totals.entry(node.region).or_default();
    }
    let mut totals: Vec<_> = totals.into_iter().collect();
    if totals.len() > CLIENT_REGIONS_MAX {
        totals.sort_by_key(|(_, it)| (it.failed_per_s == 0.0 && it.per_s > 0.0, std::cmp::Reverse(it.per_s as u64)));
        totals.truncate(CLIENT_REGIONS_MAX);
        totals.sort_by_key(|(region, _)| *region);
    }
    let longest_ms = rows.iter().map(|(.., it)| it.writes.mean_ms().max(it.reads.mean_ms())).fold(0.0, f64::max);
    let cell = |latencies: &Latencies| {
        let [mean, p99] = [latencies.mean_ms(), latencies.quantile_ms(0.99)].map(|ms| Unit::Milliseconds.text(ms));
        if latencies.count == 0 { Html::default() } else { bar(latencies.mean_ms() / longest_ms, &format!("{mean}, p99 {p99}")) }
    };
    let cells = |region: &str, it: &Requests| {
        let silent_count = silent_nodes.iter().filter(|node| node.region == region).count();
        let silence = (silent_count > 0).then(|| format!("no figures from {}", pluralise(silent_count, "node")));
        let silence = silence.map(|note| element("small", "bad", note));
        let requests = std::iter::once(request_rate(it.per_s, it.failed_per_s)).chain(silence).collect();
        vec![text(if region.is_empty() { "no region" } else { region }), requests, cell(&it.writes), cell(&it.reads)]
    };
    let (page, pager) = selection.page(&rows, PAGE_ROWS);
    let by_namespace = page.iter().map(|(name, region, requests)| [vec![text(name)], cells(region, requests)].concat());
    format!(
        "<h1>Latency by client region</h1><p>Means of the last {} seconds, measured at the members. Failed requests, and clients that name no region, count in \
         their member's.</p>{}<h2>{}</h2><div>{pager}</div>{}",
        WINDOW.as_secs(),
        table(&["Client region", "Requests", "Writes", "Reads"], totals.iter().map(|(region, total)| cells(region, total))),
        if rows.is_empty() { "No requests in this period" } else { "By namespace" },
        table(&["Namespace", "Client region", "Requests", "Writes", "Reads"], by_namespace)
    )
}

fn load(overview: &Overview, selection: &Selection) -> String {
    let row = |node: &&Node| {
        let mut cells = vec![link("namespaces", node.name), node_state(node)];
        if let Some(it) = node.measured {
            let busy_percent = it.thread_busy_percent.iter().max().copied().unwrap_or(0);
            cells.push(bar(busy_percent as f64 / 100.0, &format!("{busy_percent} %")));
            cells.extend([it.requests, it.refused, it.failed].map(|count| text(Unit::PerSecond.text(per_second(count, it.window_ms)))));
            cells.push(text(if it.syncs.count == 0 { String::new() } else { Unit::Milliseconds.text(it.syncs.mean_ms()) }));
        }
        cells.resize(7, Html::default());
        cells
    };
    let total = |count_of: fn(&NodeMeasurements) -> u64| {
        let measured = overview.nodes.iter().filter_map(|node| node.measured);
        Unit::PerSecond.text(measured.map(|node| per_second(count_of(node), node.window_ms)).sum())
    };
    let [served, refused, failed] = [total(|node| node.requests), total(|node| node.refused), total(|node| node.failed)];
    let nodes = matching_nodes(overview, selection);
    let (page, pager) = selection.page(&nodes, PAGE_ROWS);
    format!(
        "{}<p>Rates of the last {} seconds. {}</p><div>{pager}</div>{}",
        element("h1", "", format!("Requests: {served} served, {refused} refused, {failed} failed")),
        WINDOW.as_secs(),
        prose(
            "An overloaded node refuses requests; failed ones timed out or found no leader. `concur node add NAME PEER-URL` adds capacity."
        ),
        table(&["Node", "State", "Busiest thread", "Served", "Refused", "Failed", "Log sync"], page.iter().map(row))
    )
}

fn node_state(node: &Node) -> Html {
    match &node.problem {
        Some(problem) => element("b", if node.is_up { "warn" } else { "bad" }, problem),
        None => element("span", "good", node.state),
    }
}

fn matching_nodes<'a>(overview: &'a Overview, selection: &Selection) -> Vec<&'a Node<'a>> {
    overview.nodes.iter().filter(|node| selection.matches([node.name, node.region])).collect()
}

fn matching_namespaces<'a>(overview: &'a Overview, selection: &Selection) -> Vec<&'a Namespace<'a>> {
    overview.namespaces.iter().filter(|it| selection.matches([it.name, it.strategy].into_iter().chain(it.voters.iter().copied()))).collect()
}
