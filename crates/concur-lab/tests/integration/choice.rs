//! The choice between the simplest, the fastest and the cheapest system, and its explanation.

use crate::verdicts::{RAFT, parse_restricted, rejection, search};
use concur::{Scenario, System};
use concur_lab::{DepartureKind, Pick, PickLabel, Recommendation, Search, SearchResult};

#[track_caller]
fn pick(result: &SearchResult, label: PickLabel) -> &Pick {
    let picks = Vec::from_iter(result.picks.iter().filter(|pick| pick.labels.contains(&label)));
    assert_eq!(picks.len(), 1, "{label:?}");
    picks[0]
}

/// What the ranking says of a pick.
#[track_caller]
pub(crate) fn outcome(result: &SearchResult, label: PickLabel) -> &str {
    let system = &pick(result, label).system;
    &result.ranking.iter().find(|ranked| ranked.system == *system).unwrap().outcome
}

/// Checks that the picks deserve their labels, and that every adopted departure pays against a system of the ranking.
#[track_caller]
fn assert_consistent(result: &SearchResult) {
    assert_eq!(pick(result, PickLabel::Recommended).system, result.recommendations[0]);
    for other in &result.picks {
        assert!(pick(result, PickLabel::Fastest).mean_ms <= other.mean_ms * 1.01 + 1.0, "{:#?}", result.picks);
        assert!(pick(result, PickLabel::Cheapest).monthly_cost.round() <= other.monthly_cost.round(), "{:#?}", result.picks);
        assert!(pick(result, PickLabel::Simplest).system.regions.len() <= other.system.regions.len(), "{:#?}", result.picks);
    }
    for departure in result.departures.iter().filter(|departure| departure.is_adopted) {
        assert!(departure.gain.is_none_or(|gain| gain > 0.1), "{departure:#?}");
        let is_ranked = |without: &Recommendation| result.ranking.iter().any(|ranked| ranked.system == *without);
        assert!(departure.without.as_ref().is_none_or(is_ranked), "{:#?}", result.ranking);
    }
}

#[test]
fn fourth_voter_is_not_recommended_for_being_close_to_the_fastest() {
    let result = search(
        "clients = { 'New York' = 3, Germany = 2 }\n\
         candidates = { strategies = ['raft', 'raft-direct'], regions = ['virginia', 'montreal', 'ohio', 'paris'] }",
    );
    assert_consistent(&result);
    let recommended = &result.recommendations[0];
    assert_eq!((recommended.regions.len(), recommended.quorums), (3, None), "{:#?}", result.ranking);
}

#[test]
fn leaderless_protocol_is_recommended_with_its_gain_over_raft() {
    let result = search(
        "clients = { virginia = 1, ireland = 1, oregon = 1 }\nworkload = { api = 'native', clients = 3 }\n\
         candidates = { strategies = ['raft', 'epaxos'] }",
    );
    assert_consistent(&result);
    assert_eq!(result.recommendations[0].strategy, "epaxos");
    assert_eq!(pick(&result, PickLabel::Simplest).system.strategy, "raft");

    let departure = &result.departures[0];
    let without = departure.without.as_ref().unwrap();
    assert_eq!((departure.kind, without.strategy), (DepartureKind::Protocol, "raft"));
    assert!(outcome(&result, PickLabel::Simplest).starts_with("row 1 gains"), "{:#?}", result.ranking);
}

#[test]
fn one_region_gets_plain_raft() {
    let result = search("clients = { ohio = 1 }\nworkload = { clients = 3 }\ncandidates = { strategies = ['raft', 'raft-direct'] }");
    assert_consistent(&result);
    assert_eq!((result.recommendations[0].strategy, result.recommendations[0].regions.len()), ("raft", 3));
}

#[test]
fn five_voters_that_tolerate_one_failure_are_only_the_fastest() {
    let result = search(
        "clients = { virginia = 1, ohio = 1, ireland = 1, tokyo = 1, sydney = 1 }\n\
         workload = { clients = 5, reads = 0.5, level = 'eventual' }\ncandidates = { strategies = 'raft', replicas = 5, observers = 0 }",
    );
    assert_consistent(&result);
    assert_eq!(pick(&result, PickLabel::Recommended).tolerated_failures, 2);
    assert_eq!(pick(&result, PickLabel::Fastest).tolerated_failures, 1);
    assert_eq!(outcome(&result, PickLabel::Fastest), "5 voters tolerate only 1 failure");
}

#[test]
fn simplest_system_has_no_observers() {
    let result = search(&format!(
        "{RAFT}clients = {{ virginia = 4, ohio = 3, oregon = 2, sydney = 1 }}\nworkload = {{ rate = 20, reads = 0.9, level = 'eventual' }}"
    ));
    assert_consistent(&result);
    assert_eq!(result.recommendations[0].observers, ["sydney"]);
    assert_eq!(result.picks[1].labels, [PickLabel::Simplest, PickLabel::Cheapest]);
    assert!(result.picks[1].system.observers.is_empty());
}

#[test]
fn headline_and_answer_give_the_latencies_of_a_declared_namespace() {
    let result = search(
        "clients = { virginia = 1 }\nworkload = { clients = 3 }\nnamespace = [{ name = 'customers', jurisdiction = 'EU' }]\n\
         candidates = { strategies = 'raft', replicas = 3, regions = ['virginia', 'ohio', 'paris', 'frankfurt', 'ireland'] }",
    );
    let median = format!("writes take {:.0} ms", result.recommendations[1].writes.unwrap().median_ms);
    assert!(result.headline[1].starts_with("For `customers`, run Raft in"), "{:?}", result.headline);
    assert!(result.headline[1].contains(&median), "{:?}", result.headline);
    assert!(result.answers[2].answer.starts_with(&format!("In `customers`, {median}")), "{:?}", result.answers);
}

#[test]
fn result_near_saturation_states_its_spread() {
    // 100 Mbit/s carry 125 values of 100 kB a second.
    let search = |rate: u32| {
        let load = format!("link = [{{ bandwidth = '100 Mbit/s' }}]\nworkload = {{ rate = {rate}, value_bytes = 100000 }}");
        let scenario = parse_restricted(&format!("{RAFT}clients = {{ virginia = 1, ireland = 0 }}\n{load}"));
        Search::new(&scenario).unwrap().keep_volume().seeds(2).crossovers(false).run().unwrap().result()
    };
    let busy = search(100);
    let spread = busy.recommendations[0].spread.unwrap();
    assert!((spread.min..=spread.max).contains(&busy.recommendations[0].objective_value), "{spread:?}");
    assert!(
        busy.warnings.iter().any(|warning| warning.starts_with("Near saturation") && warning.ends_with("2 seeds.")),
        "{:?}",
        busy.warnings
    );
    assert!(!search(5).warnings.concat().contains("seeds"));
}

#[test]
fn each_recommendation_has_its_own_data_directory() {
    let data_dir = |result: &SearchResult| System::from_toml(&result.system_toml).unwrap().data_dir;
    let first = search(&format!("{RAFT}clients = {{ ohio = 1 }}"));
    assert_ne!(data_dir(&first), data_dir(&search(&format!("{RAFT}clients = {{ paris = 1 }}"))));
    assert_ne!(data_dir(&first), data_dir(&search(&first.system_toml.replace("\"raft\"", "\"zab\""))));
    assert_eq!(data_dir(&search(&format!("{RAFT}clients = {{ ohio = 1 }}\nsystem = {{ data_dir = 'mine' }}"))).to_str(), Some("mine"));
}

#[test]
fn real_machines_and_node_lists_keep_their_data_directory() {
    let data_dir = |toml: &str| System::from_toml(toml).unwrap().data_dir;
    let scenario = format!("{RAFT}clients = {{ ohio = 1 }}\n");
    let members = [1, 2, 3].map(|number| format!("{{ name = 'n{number}', region = 'ohio', peer = '192.0.2.{number}:2380' }}")).join(", ");
    let deployed = search(&format!("{scenario}security = {{ insecure = true }}\nmembers = [{members}]"));
    assert_eq!(data_dir(&deployed.system_toml).to_str(), Some("concur-data"));

    let first = search(&scenario);
    let second = search(&first.system_toml.replace("\"raft\"", "\"zab\""));
    assert_eq!(data_dir(&first.cluster_toml), data_dir(&second.cluster_toml));
}

#[test]
fn spare_voters_stay_on_the_continent_of_the_clients() {
    let scenario = Scenario::from_toml("clients = { virginia = 3, ohio = 1, oregon = 1 }\ncandidates = { strategies = 'raft' }").unwrap();
    let search = Search::new(&scenario).unwrap().rank().unwrap();
    for name in &search.space().places.names {
        assert!(["US", "CA", "MX"].contains(&concur_regions::find(name).unwrap().country), "{name}");
    }
}

#[test]
fn continent_as_a_client_gets_one_error_with_examples() {
    let error = rejection("clients = { Europe = 2, virginia = 1, tokyo = 1 }");
    assert_eq!(error.matches("C081").count(), 1, "{error}");
    assert!(error.contains("Germany") && !error.contains("[[link]]"), "{error}");
}

#[test]
fn sites_of_hetzner_get_their_neighbours() {
    let scenario = Scenario::from_toml(&format!("{RAFT}clients = {{ fsn1 = 1 }}\ngoals = {{ regions_lost = 1 }}")).unwrap();
    let search = Search::new(&scenario).unwrap().rank().unwrap();
    assert_eq!(search.space().design(&search.provisional().unwrap().0.candidate).regions, ["fsn1", "hel1", "nbg1"]);
}

#[test]
fn city_of_another_provider_is_named_in_a_warning() {
    let scenario = Scenario::from_toml(&format!("{RAFT}clients = {{ fsn1 = 1, nbg1 = 1, Warsaw = 8 }}")).unwrap();
    let result = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap().result();
    assert!(result.warnings.concat().contains("Warsaw at gcp"), "{:?} {:?}", result.headline, result.warnings);
}
