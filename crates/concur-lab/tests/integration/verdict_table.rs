//! The verdict's table says what the written files do, marks what the user did not ask for, and says each thing once.

use crate::choice::outcome;
use crate::node_lists::deploy;
use crate::verdicts::{RAFT, THREE_REGIONS, search, search_widely};
use concur::System;
use concur::directory::{Placement, Survival};
use concur_lab::{PickLabel, SearchResult};
use std::collections::BTreeSet;

const FEW_CLIENTS: &str = "workload = { clients = 2 }\n";

#[track_caller]
fn cell<'a>(result: &'a SearchResult, namespace: &str, column: &str) -> &'a str {
    let row = result.table.rows.iter().find(|row| row[0] == namespace).unwrap();
    &row[result.table.columns.iter().position(|header| header.starts_with(column)).unwrap()]
}

#[track_caller]
fn assert_said_once(sentences: &[String], fragment: &str) {
    assert_eq!(sentences.concat().matches(fragment).count(), 1, "{fragment}: {sentences:#?}");
}

#[test]
fn every_namespace_has_a_row_with_its_rule_and_all_its_nodes() {
    let result = search_widely(&format!(
        "clients = {{ Germany = 1, 'New York' = 1 }}\n{RAFT}\
         workload = {{ clients = 2, reads = 0.5, needs = ['see-own-edits'] }}\n\
         namespace = [
            {{ name = 'eu', jurisdiction = 'GDPR', clients = {{ Germany = 1 }} }},
            {{ name = 'us', jurisdiction = 'US', clients = {{ 'New York' = 1 }} }},
            {{ name = 'brazil', jurisdiction = 'BR' }},
         ]"
    ));
    let rules = ["default", "eu", "us", "brazil"].map(|namespace| cell(&result, namespace, "rule"));
    assert_eq!(rules, ["anywhere", "EEA (GDPR)", "US", "BR"]);
    assert_said_once(&result.table.notes, "not legal advice");
    assert_said_once(&result.table.notes, "read every namespace at `read-your-writes`");

    // Every node holds `default`, also those that only another namespace needs.
    let nodes = System::from_toml(&result.system_toml).unwrap().members;
    let default_answer = result.answers[1].answer.split(". ").next().unwrap();
    for node in &nodes {
        assert!(cell(&result, "default", "voters").contains(&node.region), "{}: {:#?}", node.region, result.table);
        assert!(default_answer.contains(&node.region), "{}: {default_answer}", node.region);
    }
    assert!(result.table.total.contains(&format!("{} nodes", nodes.len())), "{}", result.table.total);
    assert!(result.answers[1].answer.contains("`brazil` must stay within BR"), "{:?}", result.answers);
}

#[test]
fn only_regions_that_the_scenario_does_not_name_are_marked() {
    for (clients, named) in [
        ("us-east-1 = 10, us-east-2 = 3, us-west-2 = 7", &["us-east-1", "us-east-2", "us-west-2"][..]),
        ("Lagos = 1, virginia = 1", &["virginia"]),
    ] {
        let result = search_widely(&format!("clients = {{ {clients} }}\n{RAFT}workload = {{ api = 'etcd', rate = 300, reads = 0.8 }}"));
        let voters = &result.recommendations[0].regions;
        assert!(voters.iter().any(|region| !named.contains(&region.as_str())), "{voters:?}");

        for region in voters {
            let is_marked = cell(&result, "default", "voters").contains(&format!("{region}*"));
            assert_eq!(is_marked, !named.contains(&region.as_str()), "{:#?}", result.table);
        }
        assert_said_once(&result.table.notes, "* The lab added");
    }

    let restricted = search(&format!("{THREE_REGIONS}{RAFT}{FEW_CLIENTS}"));
    assert!(!format!("{:?}", restricted.table).contains(['*', '†', '‡']), "{:#?}", restricted.table);
}

#[test]
fn per_key_order_is_marked_and_etcd_clients_learn_their_namespace_in_each_file() {
    let result = search(&format!("{THREE_REGIONS}{FEW_CLIENTS}candidates = {{ strategies = 'epaxos', replicas = 3 }}"));
    assert_eq!(cell(&result, "default", "protocol"), "EPaxos\nper-key order†");
    assert_said_once(&result.table.notes, "† Under per-key order, `default` has no watches");

    let served = System::from_toml(&result.system_toml).unwrap().etcd_namespace;
    let port = System::from_toml(&result.cluster_toml).unwrap().namespaces[0].etcd_port.unwrap();
    assert_eq!(cell(&result, &served, "protocol"), "Raft");
    assert_said_once(&result.table.notes, &format!("With system.toml, etcd's clients and `concur put` get `{served}`, which runs `raft`."));
    assert_said_once(&result.table.notes, &format!("`default` on the client port, and `{served}` on port {port}."));
}

#[test]
fn one_region_is_marked_and_gets_one_warning_and_advice_on_zones() {
    let result = search(&format!("clients = {{ ohio = 1 }}\n{RAFT}{FEW_CLIENTS}namespace = [{{ name = 'a' }}, {{ name = 'b' }}]"));
    assert!(result.table.rows.iter().all(|row| row.contains(&"ohio ×3 ‡".into())), "{:#?}", result.table);
    assert!(cell(&result, "default", "pause").ends_with('s'), "{:#?}", result.table);
    assert_said_once(&result.table.notes, "separate availability zones");
    assert_eq!(result.warnings.len(), 1, "{:#?}", result.warnings);
    assert_said_once(&result.warnings, "Losing ohio stops every namespace");
}

#[test]
fn pause_is_not_stated_for_an_election_timeout_that_the_simulator_shortens() {
    let result = search(&format!("{THREE_REGIONS}{RAFT}{FEW_CLIENTS}timeouts = {{ election = '10min' }}"));
    assert_eq!(cell(&result, "default", "pause"), "not simulated");
}

#[test]
fn lower_tolerance_than_todays_is_a_warning_whose_remedy_works() {
    let clients = "clients = { virginia = 9, ohio = 1, montreal = 1, tokyo = 0, sydney = 0 }\n";
    let baseline = "baseline = { regions = ['tokyo', 'sydney', 'virginia', 'ohio', 'montreal'] }\n";
    let with_replicas =
        |counts| search(&format!("{clients}{FEW_CLIENTS}{baseline}candidates = {{ strategies = 'raft', replicas = {counts} }}"));

    let lower = with_replicas("[3, 5]");
    assert_said_once(&lower.warnings, "Today's system tolerates 2 failed replicas, but the recommendation tolerates 1.");
    assert_said_once(&lower.warnings, "`replicas = 5`");
    assert!(!with_replicas("5").warnings.concat().contains("Today's system"));

    let zones = search(&format!("{clients}{FEW_CLIENTS}{baseline}candidates = {{ strategies = 'raft', replicas = 3, survive = 'zone' }}"));
    assert_said_once(&zones.warnings, "Today's system survives the loss of any one region, but the recommendation does not.");
}

#[test]
fn voters_that_buy_no_tolerance_count_against_the_fastest_system() {
    let result = search(
        "clients = { virginia = 3, ireland = 2, tokyo = 1 }\nworkload = { clients = 6 }\n\
         candidates = { strategies = 'raft-direct', regions = ['virginia', 'ireland', 'tokyo', 'ohio', 'london'] }",
    );
    assert!(result.picks.iter().all(|pick| pick.tolerated_failures == 1), "{:#?}", result.picks);
    assert_eq!(outcome(&result, PickLabel::Fastest), "5 voters tolerate only 1 failure");
}

#[test]
fn fastest_is_no_slower_than_any_other_system_that_the_result_names() {
    // In the first, the best system within the named regions is faster than the recommendation, until a region fails.
    let named = "clients = { us-east-1 = 10, us-east-2 = 3, us-west-2 = 7 }\nworkload = { api = 'etcd', rate = 300, reads = 0.8 }";
    let near_tie = "clients = { ohio = 1 }\nworkload = { clients = 2 }";
    for (text, strategies) in [(named, "'raft'"), (near_tie, "['raft', 'raft-direct', 'multipaxos']")] {
        let result = search_widely(&format!("{text}\ncandidates = {{ strategies = {strategies}, replicas = 3 }}"));
        assert!(text != named || result.within_named_regions.as_ref().unwrap().objective_value < result.rows[0].mean_ms);

        let fastest = result.picks.iter().find(|pick| pick.labels.contains(&PickLabel::Fastest)).unwrap();
        let others = result.rows.iter().map(|row| row.mean_ms).chain(result.within_named_regions.iter().map(|other| other.objective_value));
        for other_ms in others {
            let [shown_fastest, shown_other] = [fastest.mean_ms, other_ms].map(|ms| concur_charts::Unit::Milliseconds.text(ms));
            assert!(fastest.mean_ms <= other_ms || shown_fastest == shown_other, "{text}: {shown_fastest} and {shown_other}");
        }
    }
}

#[test]
fn suggested_third_region_is_named_like_the_others() {
    for (clients, third) in [("virginia = 3, oregon = 1", "ohio"), ("us-east-1 = 3, us-west-2 = 1", "us-east-2")] {
        let result = search(&format!("clients = {{ {clients} }}\n{RAFT}{FEW_CLIENTS}"));
        let suggested = result.warnings[0].split_once("third region, ").unwrap().1.split_once(',').unwrap().0;
        assert_eq!(suggested, third);
    }
}

#[test]
fn users_in_japan_are_told_settings_that_keep_their_data_there() {
    let jurisdiction = "jurisdiction = \"JP\"";

    for (clients, goal) in [("Japan = 1", ""), ("Japan = 1", "survive = 'region'"), ("tokyo = 2, osaka = 1", "")] {
        let text = format!("clients = {{ {clients} }}\n{FEW_CLIENTS}[candidates]\nstrategies = 'raft'\nreplicas = 3\n{goal}\n");
        let first = search_widely(&text);
        assert_said_once(&first.warnings, &format!("`{jurisdiction}`"));

        let second = search_widely(&format!("{text}[[namespace]]\nname = 'orders'\n{jurisdiction}"));
        let placement = deploy(&second).namespace("orders").unwrap().spec.placement.clone();
        assert!(matches!(placement, Placement::Planned { survive: Survival::EitherRegion, .. }), "{clients}: {placement}");
        let regions = BTreeSet::from_iter(second.recommendations[1].regions.iter().map(|region| region.to_lowercase()));
        assert_eq!(Vec::from_iter(regions), ["osaka", "tokyo"]);
        assert!(!second.warnings.concat().contains("put it into"), "{:#?}", second.warnings);
    }
}
