//! The files for a namespace whose rule leaves it two regions, checked with the cluster's validation and its planner.

use crate::node_lists::deploy;
use crate::verdicts::{RAFT, search_widely};
use concur::apply::Observed;
use concur::directory::{NamespaceView, Placement, Survival};
use concur::{RoundTrips, System};
use concur_lab::SearchResult;

const JAPAN: &str = "namespace = [{ name = 'orders', jurisdiction = 'JP' }]\nworkload.clients = 2\n";

fn has_tie_break(namespace: &NamespaceView) -> bool {
    matches!(namespace.spec.placement, Placement::Planned { survive: Survival::EitherRegion, .. })
}

/// Checks that cluster.toml deploys `orders` as recommended and with a tie-break, and that the verdict names its third site.
#[track_caller]
fn assert_survives_either_region(result: &SearchResult) {
    let view = deploy(result);
    assert!(has_tie_break(view.namespace("orders").unwrap()), "{}", result.cluster_toml);
    assert!(result.commands.to_string().contains("--replicas 4 --survive either-region"), "{}", result.commands);
    System::from_toml(&result.system_toml).unwrap();

    let [default, orders] = &result.recommendations[..] else { panic!("{:?}", result.recommendations) };
    let third_site = default.regions.iter().find(|region| !orders.regions.contains(region)).unwrap();
    let note = result.table.notes.iter().find(|note| note.contains("third site")).unwrap();
    assert!(note.contains(third_site) && note.contains("password hashes"), "{note}");
    assert!(!result.warnings.concat().contains("Losing"), "{:?}", result.warnings);
}

#[test]
fn jurisdiction_with_two_regions_gets_four_voters_and_a_third_site() {
    for (clients, settings) in [("Japan = 1", ""), ("tokyo = 3, virginia = 1", "goals.regions_lost = 1")] {
        let result = search_widely(&format!("clients = {{ {clients} }}\n{RAFT}{JAPAN}{settings}"));
        assert_survives_either_region(&result);

        // Three of the four voters commit a write, so even the leader's clients wait for the other region.
        let round_trip = RoundTrips::new(&[]).between("tokyo", "osaka").unwrap().time;
        assert!(result.recommendations[1].writes.unwrap().median_ms >= round_trip.as_secs_f64() * 1e3);
    }
}

#[test]
fn distant_third_site_raises_the_clusters_timeouts_and_has_links() {
    let result = search_widely(&format!(
        "system.node_list = true\nclients = {{ Lagos = 2, Accra = 1 }}\nworkload.clients = 2\n{RAFT}\
         regions = {{ Lagos = {{}}, Accra = {{}}, sydney = {{}} }}\nnamespace = [{{ name = 'orders', regions = ['Lagos', 'Accra'] }}]\n\
         link = [{{ between = ['Lagos', 'Accra'], round_trip = '9 ms' }}]"
    ));
    let system = System::from_toml(&result.cluster_toml).unwrap();
    assert!(has_tie_break(Observed::of(&system).unwrap().view.namespace("orders").unwrap()), "{}", result.cluster_toml);

    let known_to_nodes = RoundTrips::new(&system.links);
    for city in ["Lagos", "Accra"] {
        let round_trip = known_to_nodes.between(city, "sydney").expect(&result.cluster_toml).time;
        assert!(system.timeouts.election >= round_trip * 10, "{}", result.cluster_toml);
    }

    // A takeover begins after three election timeouts, and the namespace's own distances allow shorter ones than the cluster's.
    let pause = result.table.rows[1].last().unwrap();
    let shortest_s: f64 = pause.split_once(" s to ").unwrap().0.parse().unwrap();
    assert!((3.0..2.0 * system.timeouts.election.as_secs_f64()).contains(&shortest_s) && pause.ends_with("(estimate)"), "{pause}");
}

#[test]
fn running_cluster_gains_the_nodes_that_the_tie_break_needs() {
    let member = |(index, region): (usize, &&str)| {
        format!("{{ name = 'db{index}', region = '{region}', peer = '127.0.0.1:2380{index}', client = '127.0.0.1:2379{index}' }}")
    };
    let members = Vec::from_iter(["tokyo", "tokyo", "osaka", "seoul", "sao-paulo"].iter().enumerate().map(member)).join(", ");
    let result = search_widely(&format!("system.node_list = true\nmembers = [{members}]\nclients.tokyo = 1\n{RAFT}{JAPAN}"));
    assert_survives_either_region(&result);
    assert!(result.cluster_notes.concat().contains("needs a new node in osaka"), "{:?}", result.cluster_notes);

    // No namespace needs the node in Brazil, but it stays in the cluster.
    let longest = RoundTrips::new(&[]).between("seoul", "sao-paulo").unwrap().time;
    assert!(System::from_toml(&result.cluster_toml).unwrap().timeouts.election >= longest * 10, "{}", result.cluster_toml);
}

#[test]
fn scenario_that_excludes_a_tie_break_gets_none() {
    let settings = ["strategies = 'raft'\nsurvive = 'zone'", "strategies = 'epaxos'", "strategies = 'raft'\nregions = ['tokyo', 'osaka']"];
    for setting in settings {
        let result = search_widely(&format!("clients = {{ tokyo = 1, osaka = 1 }}\n{JAPAN}[candidates]\nreplicas = 3\n{setting}"));
        let view = Observed::of(&System::from_toml(&result.cluster_toml).unwrap()).unwrap().view;
        assert!(!has_tie_break(view.namespace("orders").unwrap()), "{setting}");
    }
}

#[test]
#[ignore = "cargo xtask full lab"]
fn keyspace_has_a_route_for_each_jurisdiction() {
    let result = search_widely(&format!(
        "clients = {{ tokyo = 3, frankfurt = 1, paris = 1, ireland = 1 }}\n{RAFT}workload = {{ rate = 4000, value_bytes = '16 KiB' }}\nnamespace = [
            {{ name = 'eu', jurisdiction = 'EU', clients = {{ frankfurt = 1, paris = 1, ireland = 1 }} }},
            {{ name = 'jp', jurisdiction = 'JP', clients = {{ tokyo = 1 }} }},
        ]"
    ));
    let system = System::from_toml(&result.cluster_toml).unwrap();
    let [keyspace] = &system.keyspaces[..] else { panic!("{}", result.cluster_toml) };
    let routes = Vec::from_iter(keyspace.routes.iter().map(|route| (route.prefix.as_str(), route.jurisdiction.as_str(), route.survive)));
    assert_eq!(routes, [("eu/", "EU", Survival::Region), ("jp/", "JP", Survival::EitherRegion)]);

    let view = Observed::of(&system).unwrap().view;
    let region_of = |node: &String| view.nodes.iter().find(|other| other.name == *node).unwrap().region.clone();
    for (route, recommendation) in view.keyspaces[0].routes.iter().zip(&result.recommendations[1..]) {
        let mut recommended = recommendation.regions.clone();
        recommended.sort_unstable();
        for shard in &route.shards {
            let mut planned = Vec::from_iter(view.namespace(shard).unwrap().voters.iter().map(region_of));
            planned.sort_unstable();
            assert_eq!(planned, recommended, "{shard}");
        }
    }
}
