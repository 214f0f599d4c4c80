//! The search in regions and zones that the scenario does not name.

use crate::verdicts::{RAFT, assert_verdict_contains};
use concur::{Scenario, System};
use concur_lab::{Search, SearchResult, SearchSpace, rank_candidates};

const SHOP: &str = "clients = { virginia = 3, ireland = 2, tokyo = 1 }\n";

fn search(text: &str) -> SearchResult {
    Search::new(&Scenario::from_toml(text).unwrap()).unwrap().seeds(1).crossovers(false).run().unwrap().result()
}

/// The regions of the best candidate by the closed forms.
fn best_regions(text: &str) -> Vec<String> {
    let scenario = Scenario::from_toml(text).unwrap();
    let search = Search::new(&scenario).unwrap();
    let search = search.rank().unwrap();
    search.space().design(&search.provisional().unwrap().0.candidate).regions
}

#[test]
fn neighbours_are_recommended_and_the_named_regions_reported() {
    let result = search(&format!("{SHOP}{RAFT}"));
    let named = result.ranking.iter().find(|ranked| ranked.name == "Raft (named regions)").unwrap();
    assert_eq!(named.system.regions, ["virginia", "ireland", "tokyo"]);
    assert!(result.recommendations[0].objective_value < 0.6 * result.within_named_regions.unwrap().objective_value);
    assert!(System::from_toml(&result.system_toml).unwrap().members.iter().any(|member| member.region == "ohio"));
}

#[test]
fn files_with_members_or_links_keep_their_regions() {
    let members = "members = [{ name = 'a', region = 'virginia', peer = '127.0.0.1:2380' }]";
    for own in [members, "link = [{ between = ['virginia', 'ireland'], round_trip = '75 ms' }]"] {
        let result = search(&format!("{SHOP}{RAFT}{own}"));
        assert!(!format!("{}{}", result.system_toml, result.commands).contains("ohio"), "{own}");
        assert_verdict_contains(&result, "ohio");
        let other = result.ranking.iter().find(|ranked| ranked.name == "Raft (other regions)").unwrap();
        assert_eq!((other.system.regions.contains(&"ohio".into()), other.outcome.as_str()), (true, "outside the file's regions"));
    }
}

#[test]
fn added_regions_obey_the_provider_the_jurisdiction_and_the_goals() {
    let google = best_regions(&format!("{RAFT}clients = {{ 'gcp:frankfurt' = 1 }}\ngoals = {{ regions_lost = 1 }}"));
    assert!(google[1] != google[0] && google.iter().all(|name| concur_regions::find(name).unwrap().provider == "gcp"), "{google:?}");
    assert_eq!(best_regions(&format!("{RAFT}clients = {{ us-east-1a = 1 }}")), ["us-east-1a", "us-east-1b", "us-east-1c"]);
    assert_eq!(best_regions(&format!("{RAFT}clients = {{ ohio = 1 }}\ngoals = {{ write_latency = '5 ms' }}")), ["ohio"; 3]);
    assert_eq!(best_regions("clients = { paris = 1 }\ngoals = { regions_lost = 3 }\ncandidates = { strategies = 'raft' }").len(), 7);

    let result = search(&format!("{RAFT}clients = {{ london = 1 }}\nnamespace = [{{ name = 'a', jurisdiction = 'EU' }}]"));
    assert!(result.recommendations[1].regions.iter().all(|name| concur_regions::find(name).unwrap().is_in("EU")));
}

#[test]
fn added_regions_impose_no_goal() {
    assert_eq!(best_regions(&format!("{RAFT}clients = {{ virginia = 1 }}")), ["virginia"; 3]);
    let result = search(&format!("{RAFT}clients = {{ ohio = 1 }}\nbaseline = {{ regions = ['ohio', 'ohio', 'ohio'] }}"));
    assert!(result.commands.is_empty(), "{:#?}", result.verdict);
}

#[test]
fn named_regions_serve_a_workload_that_the_links_to_others_cannot() {
    let load = "workload = { rate = 500, value_bytes = 10000 }\nlink = [{ bandwidth = '10 Mbit/s' }]";
    let text = format!("{RAFT}clients = {{ us-east-1a = 1 }}\n{load}");
    assert_eq!(best_regions(&text)[1], "us-east-1b");
    assert_eq!(search(&text).recommendations[0].regions, ["us-east-1a"; 3]);
}

#[test]
fn added_regions_stay_out_of_a_declared_jurisdiction() {
    let own_rule = "regions = { us-west-1 = { jurisdiction = 'CA' } }\nnamespace = [{ name = 'a', jurisdiction = 'CA' }]";
    let scenario = Scenario::from_toml(&format!("{RAFT}clients = {{ virginia = 3, Canada = 1 }}\n{own_rule}")).unwrap();
    let names = Search::new(&scenario).unwrap().space().places.names.clone();
    assert_eq!(Vec::from_iter(names.iter().filter(|name| scenario.system.is_in_jurisdiction(name, "CA"))), ["us-west-1"]);
}

#[test]
fn search_leaves_the_best_compact_placement_for_one_near_most_clients() {
    let clients = "clients = { eu-south-1 = 6, me-central-1 = 3, me-west-1 = 2, ca-central-1 = 1 }";
    let regions = best_regions(&format!("{clients}\ncandidates = {{ strategies = 'raft', replicas = 3 }}"));
    assert!(regions.iter().any(|region| region == "eu-south-1"), "{regions:?}");
}

#[test]
#[ignore = "cargo xtask full lab"]
fn local_search_is_close_to_the_enumeration_of_a_provider() {
    let is_public = |id: &&str| !["cn-", "us-gov-", "eusc-"].iter().any(|prefix| id.starts_with(prefix));
    let ids: Vec<&str> =
        concur_regions::all().iter().filter(|region| region.provider == "aws").map(|region| region.id).filter(is_public).collect();
    let mut rng = concur_base::Rng::new(1);
    for strategy in ["raft", "raft-direct", "epaxos"].repeat(10) {
        let mut scenario = Scenario::from_toml(&format!("candidates = {{ strategies = '{strategy}', replicas = 3 }}")).unwrap();
        scenario.clients = [6.0, 3.0, 2.0, 1.0].map(|weight| (ids[rng.below(ids.len() as u64) as usize].into(), weight)).into();
        let found = Search::new(&scenario).unwrap().rank().unwrap().provisional().unwrap().0.score();

        scenario.candidates.regions = ids.iter().map(ToString::to_string).collect();
        let best = rank_candidates(&SearchSpace::new(&scenario).unwrap()).0[0].score();
        println!("{strategy}: {found:.1} found, and {best:.1} is the best");
        assert!(found * 0.9 <= best, "{:?}", scenario.clients);
    }
}

#[test]
fn callback_may_borrow_for_less_time_than_the_scenario() {
    fn count_regions(search: Search<'_>) -> usize {
        let label = String::from("local");
        search.on_progress(|_| println!("{label}")).space().regions.len()
    }
    let scenario = concur::Scenario::from_toml("clients = { ohio = 1, paris = 1 }").unwrap();
    assert_eq!(count_regions(Search::new(&scenario).unwrap()), 2);
}
