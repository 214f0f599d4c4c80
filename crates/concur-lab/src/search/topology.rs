//! Adds a user's table of round trips to a scenario. A provider's table has more sites than a search can combine, so only some join.

use crate::model::client_places::RESTRICTED_PREFIXES;
use crate::model::region_table::{REGIONS_MAX, normalize_site_name};
use crate::search::namespaces::{allows_region, has_rule};
use concur::{Link, RoundTripSource, RoundTrips, Scenario};
use concur_regions::canonical_name;
use concur_simulator::latency::Topology;
use std::collections::BTreeSet;

/// The most sites that join, unless the scenario names more. Five voters have about 15,000 placements in them.
const SITES_MAX: usize = 20;
/// The fewest sites that survive the loss of one.
const SITES_MIN: usize = 3;

/// Adds a table of round trips to a scenario, in place of its links between the same regions. Where the two directions differ, their mean
/// counts. A zero stands for a direction that was not measured.
///
/// The sites that the scenario names become its regions. Unless it lists its candidates' regions, so do those nearest to its clients and
/// within its residency rules, up to 20 in all.
pub fn add_topology(scenario: &mut Scenario, topology: &Topology) {
    let (sites, mut links) = name_sites(scenario, topology);
    let sites = choose_sites(scenario, sites, &links);
    links.retain(|link| sites.contains(&link.between.0) && sites.contains(&link.between.1));
    for site in sites {
        scenario.system.regions.entry(site).or_default();
    }

    let table = RoundTrips::new(&links);
    let is_in_table =
        |link: &Link| table.between(&link.between.0, &link.between.1).is_some_and(|known| known.source == RoundTripSource::Configured);
    scenario.system.links.retain(|link| !is_in_table(link));
    scenario.system.links.extend(links);
}

/// The table's sites and links, with the scenario's spellings. A site may have one name in the rows, and another in the columns.
fn name_sites(scenario: &Scenario, topology: &Topology) -> (Vec<String>, Vec<Link>) {
    // The catalog takes a name with an unknown word for a known region, so that region's own measurements come first.
    let mut order = Vec::from_iter(0..topology.sites.len());
    order.sort_by_cached_key(|&site| concur_regions::ignored_word(&topology.sites[site]).is_some());

    let identity = |name: &str| normalize_site_name(canonical_name(name)).to_lowercase();
    let all_names = scenario.region_names().chain(order.iter().map(|&site| &topology.sites[site]));
    let spellings = Vec::from_iter(all_names.map(|name| (identity(name), name)));
    let spell = |site: &String| {
        let wanted = identity(site);
        spellings.iter().find(|(other, _)| *other == wanted).map_or(site, |(_, name)| *name).clone()
    };
    let names = Vec::from_iter(topology.sites.iter().map(spell));

    let mut sites = Vec::new();
    let mut links = Vec::new();
    let mut linked_pairs = BTreeSet::new();
    for (position, &a) in order.iter().enumerate() {
        if !sites.contains(&names[a]) {
            sites.push(names[a].clone());
        }
        for &b in &order[position..] {
            let (from, to) = (&names[a], &names[b]);
            let (outbound, inbound) = (topology.rtt[a][b], topology.rtt[b][a]);
            let round_trip = if outbound.min(inbound).is_zero() { outbound.max(inbound) } else { (outbound + inbound) / 2 };
            if !round_trip.is_zero() && (a == b || from != to) && linked_pairs.insert((from.min(to), from.max(to))) {
                links.push(Link { between: (from.clone(), to.clone()), round_trip });
            }
        }
    }
    (sites, links)
}

fn choose_sites(scenario: &Scenario, sites: Vec<String>, links: &[Link]) -> Vec<String> {
    let named = Vec::from_iter(scenario.region_names());
    let mut chosen = Vec::from_iter(sites.iter().filter(|site| named.contains(site)).cloned());
    if scenario.clients.is_empty() {
        // Every region then has clients.
        return if sites.len() <= REGIONS_MAX || chosen.is_empty() { sites } else { chosen };
    }
    if !scenario.candidates.regions.is_empty() {
        return chosen;
    }

    let all_links = [links, &scenario.system.links].concat();
    let round_trips = RoundTrips::new(&all_links).with_places();
    let is_restricted = |site: &str| RESTRICTED_PREFIXES.iter().any(|prefix| canonical_name(site).starts_with(prefix));
    for site in order_by_need(scenario, &sites, &round_trips) {
        let is_wanted = chosen.len() < SITES_MAX && !chosen.contains(site) && (sites.len() <= SITES_MAX || !is_restricted(site));
        if is_wanted && named.iter().copied().chain(&chosen).all(|other| round_trips.between(site, other).is_some()) {
            chosen.push(site.clone());
        }
    }

    // If gaps leave too few sites, the search names the missing round trips.
    if chosen.len() < SITES_MIN && sites.len() <= SITES_MAX { sites } else { chosen }
}

/// The nearest site of each place with clients and of each residency rule, then the second nearest of each, and so on.
fn order_by_need<'a>(scenario: &Scenario, sites: &'a [String], round_trips: &RoundTrips<'_>) -> Vec<&'a String> {
    let by_distance = |clients: &[(String, f64)]| {
        let distance = |site: &str, (place, weight): &(String, f64)| {
            round_trips.between(place, site).map_or(0.0, |round_trip| round_trip.time.as_micros() as f64 * weight)
        };
        let mut sorted = Vec::from_iter(sites);
        sorted.sort_by_cached_key(|site| clients.iter().map(|client| distance(site, client)).sum::<f64>() as u128);
        sorted
    };

    let mut queues = Vec::new();
    for namespace in scenario.system.namespaces.iter().filter(|namespace| has_rule(namespace)) {
        let mut queue = by_distance(&scenario.clients);
        queue.retain(|site| allows_region(&scenario.system, namespace, site));
        queues.push(queue);
    }
    let mut clients = Vec::from_iter(scenario.clients.iter().chain(scenario.namespaces.iter().flat_map(|namespace| &namespace.clients)));
    clients.sort_by(|a, b| b.1.total_cmp(&a.1));
    queues.extend(clients.into_iter().map(|client| by_distance(std::slice::from_ref(client))));

    (0..sites.len()).flat_map(|rank| queues.iter().filter_map(move |queue| queue.get(rank).copied())).collect()
}
