//! The sites that a scenario takes from a table of round trips.

use crate::verdicts::{RAFT, rejection};
use concur::{RoundTrips, Scenario};
use concur_lab::{Search, add_topology};
use concur_simulator::latency::Topology;
use std::time::Duration;

/// Sixty sites in a line, 4 ms apart. The second has no measurement to the first.
fn sites_in_a_line() -> Topology {
    let round_trip = |a: u64, b: u64| Duration::from_millis(if a + b == 1 { 0 } else { 4 * a.abs_diff(b) });
    let rtt = (0..60).map(|a| (0..60).map(|b| round_trip(a, b)).collect()).collect();
    Topology { sites: (0..60).map(|site| format!("dc{site}")).collect(), rtt }
}

fn with_table(text: &str, table: &Topology) -> Scenario {
    let mut scenario = Scenario::from_toml(text).unwrap();
    add_topology(&mut scenario, table);
    scenario
}

#[test]
fn large_table_gives_the_nearest_sites_that_have_all_round_trips() {
    let scenario = with_table(&format!("clients = {{ dc0 = 1 }}\nworkload.clients = 2\n{RAFT}"), &sites_in_a_line());
    assert_eq!(scenario.system.regions.len(), 20);

    let result = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap().result();
    let mut regions = result.recommendations[0].regions.clone();
    regions.sort();
    assert_eq!(regions, ["dc0", "dc2", "dc3"]);
    let written = concur::System::from_toml(&result.cluster_toml).unwrap();
    assert_eq!(RoundTrips::new(&written.links).between("dc0", "dc3").unwrap().time, Duration::from_millis(12));
}

#[test]
fn listed_candidates_and_distant_rules_select_their_sites() {
    let listed = with_table("clients = { dc0 = 1 }\ncandidates.regions = ['dc7', 'dc59']", &sites_in_a_line());
    assert_eq!(Vec::from_iter(listed.system.regions.keys()), ["dc0", "dc59", "dc7"]);

    let regions = concur_regions::all().iter().filter(|region| region.provider == "azure");
    let sites = Vec::from_iter(regions.map(|region| region.id.to_owned()));
    let unmeasured = Topology { rtt: vec![vec![Duration::ZERO; sites.len()]; sites.len()], sites };
    let ruled = with_table("clients = { Paris = 1 }\nnamespace = [{ name = 'a', jurisdiction = 'JP' }]", &unmeasured);
    assert!(["japaneast", "japanwest", "francecentral"].iter().all(|site| ruled.system.regions.contains_key(*site)), "{ruled:?}");
}

#[test]
fn names_in_the_rows_meet_codes_in_the_columns() {
    let table = "site,eu-west-1,Europe (Ireland),Europe (Paris)\neu-west-1,0,3,41\nEurope (Ireland),0,0,0\nEurope (Paris),0,0,0";
    let scenario = with_table("clients = { ireland = 1, paris = 1 }", &Topology::parse(table).unwrap());
    assert_eq!(Vec::from_iter(scenario.system.regions.keys()), ["ireland", "paris"]);
    assert_eq!(Vec::from_iter(scenario.system.links.iter().map(|link| link.round_trip.as_millis())), [41]);
}

#[test]
fn weights_that_are_all_zero_are_refused() {
    for text in ["clients = { ohio = 0, paris = 0 }", "clients.ohio = 1\nnamespace = [{ name = 'a', clients = { ohio = 0, paris = 0 } }]"] {
        assert!(rejection(text).contains("the weight of ohio and paris is 0"), "{text}");
    }
}
