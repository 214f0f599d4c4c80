//! The lab keeps the execution, volume and quorums that a scenario states, and searches the others.

use crate::verdicts::{assert_verdict_contains, parse_restricted};
use concur::{Execution, Fanout, Network, Quorums, Scenario, System};
use concur_base::Ordering;
use concur_lab::{Comparison, Conditions, Search, SearchResult, SearchSpace, build_load, rank_candidates};

const THREE_REGIONS: &str = "clients = { virginia = 3, ohio = 2, ireland = 1 }\n";
const FIVE_REGIONS: &str = "clients = { virginia = 5, ohio = 4, montreal = 3, oregon = 2, ireland = 1 }\n";
/// Traffic between regions is much of the cost.
const LARGE_VALUES: &str = "workload = { rate = 20, value_bytes = 100000 }\n";

/// A scenario whose candidates have the first strategy with a leader.
fn with_leader(replicas: usize, text: &str) -> Scenario {
    let strategy = concur::strategies().iter().find(|strategy| strategy.traits.has_leader).unwrap().traits.name;
    parse_restricted(&format!("candidates = {{ strategies = \"{strategy}\", replicas = {replicas} }}\n{text}"))
}

fn search(scenario: &Scenario) -> Search<'_> {
    Search::new(scenario).unwrap().seeds(1).crossovers(false)
}

/// The result, and the system in its file, which must be valid.
fn outputs(comparison: &Comparison<'_>) -> (SearchResult, System) {
    let result = comparison.result();
    let system = System::from_toml(&result.system_toml).unwrap();
    assert_eq!(system, comparison.system());
    (result, system)
}

fn volume_of(system: &System) -> Fanout {
    let Network::Stream { volume, .. } = system.network else { panic!("{:?}", system.network) };
    volume
}

#[test]
fn everywhere_is_kept_and_moves_the_spare_voter_closer() {
    let regions = "clients = { virginia = 4, ohio = 4, ireland = 2 }\nregions = { montreal = {} }\n";
    let scenarios = ["on-commit", "everywhere"].map(|name| with_leader(3, &format!("{regions}system = {{ execution = \"{name}\" }}")));
    let comparison = search(&scenarios[1]).run().unwrap();
    let (result, system) = outputs(&comparison);
    assert_eq!((system.execution, volume_of(&system)), (Execution::Everywhere, Fanout::Broadcast));
    assert_eq!(result.recommendations[0].execution, "everywhere");
    assert!(!result.recommendations[0].regions.contains(&"ireland".into()), "{:#?}", result.verdict);
    let (row, on_commit_ms) = (&result.rows[0], search(&scenarios[0]).provisional().unwrap().0.now_ms);
    assert!(row.predicted_mean_ms > on_commit_ms + 10.0, "{row:?}");
    for (simulated_ms, predicted_ms) in [(row.mean_ms, row.predicted_mean_ms), (row.after_ms, row.predicted_after_ms)] {
        assert!((1.0..1.25).contains(&(simulated_ms / predicted_ms)), "{row:?}");
    }
    assert_verdict_contains(&result, "has applied it (`everywhere`)");
    assert!(comparison.inputs().entries.iter().any(|(_, text)| text.contains("`everywhere`")));
    assert!(comparison.read_levels().unwrap().regions.iter().all(|region| region.stale_ms == 0.0));
}

#[test]
fn latency_goal_includes_the_wait_for_every_member() {
    let goal = format!("{THREE_REGIONS}goals = {{ write_latency = \"120 ms\" }}\n");
    assert!(search(&with_leader(3, &goal)).provisional().is_ok());
    let error = search(&with_leader(3, &format!("{goal}system = {{ execution = \"everywhere\" }}"))).provisional().unwrap_err();
    assert!(error.to_string().contains("writes on every member within 120 ms"), "{error}");
}

#[test]
fn each_namespace_keeps_its_own_settings() {
    let namespaces = r#"
        network = { volume = "thrifty" }
        system = { quorum_size = 5 }
        namespace = [
            { name = "plain" },
            { name = "revocations", volume = "broadcast", execution = "everywhere" },
            { name = "reports", quorums = { prepare = 4, accept = 4 } },
        ]"#;
    let scenario = with_leader(3, &format!("{FIVE_REGIONS}{namespaces}"));
    let (result, system) = outputs(&search(&scenario).run().unwrap());
    let [default, plain, revocations, reports] = &result.recommendations[..] else { panic!("{:#?}", result.verdict) };
    assert_eq!([default, plain, revocations, reports].map(|namespace| namespace.volume), ["thrifty", "thrifty", "broadcast", "thrifty"]);
    assert_eq!((volume_of(&system), system.members.len(), reports.quorums), (Fanout::Thrifty, 5, Some((4, 4, 4))));
    for (written, stated) in system.namespaces.iter().zip(&scenario.system.namespaces) {
        assert_eq!((written.volume, written.execution), (stated.volume, stated.execution));
        assert!(stated.quorums.is_none() || written.quorums == stated.quorums);
    }
    let [plain_ms, revocations_ms, reports_ms] = [plain, revocations, reports].map(|namespace| namespace.writes.unwrap().median_ms);
    assert!(revocations_ms > plain_ms + 20.0 && reports_ms > plain_ms + 20.0, "{:#?}", result.verdict);
}

#[test]
fn stated_sizes_select_the_replica_count_and_the_strategies_that_allow_them() {
    let strategy = concur::strategies().iter().find(|strategy| strategy.traits.has_leader && !strategy.prepares_meet).unwrap().traits.name;
    let text = format!(
        "{THREE_REGIONS}system = {{ quorum_size = 6, decision_making = \"{strategy}\" }}\nquorums = {{ prepare = 3, accept = 4 }}\n"
    );
    let scenario = parse_restricted(&text);
    let (result, system) = outputs(&search(&scenario).run().unwrap());
    assert_eq!((system.quorums, system.members.len(), system.decision_making.0.protocol_name()), (scenario.system.quorums, 6, strategy));
    assert!(system.decision_making.0.has_direct_votes(), "half of the clients are far from the leader");
    assert!(result.rows.iter().all(|row| row.quorum_rule() == scenario.system.quorums));
    let error = search(&scenario).replicas([3]).provisional().unwrap_err();
    assert!(error.to_string().contains("cannot use them with 3 replicas"), "{error}");
}

#[test]
fn stated_quorums_by_region_are_kept_and_inherited() {
    let member = |(index, region)| format!("{{ name = \"n{index}\", region = \"{region}\", peer = \"127.0.0.1:{}\" }}", 2380 + index);
    let members: Vec<String> = ["virginia", "virginia", "ohio", "ohio", "ireland"].into_iter().enumerate().map(member).collect();
    let text =
        format!("{THREE_REGIONS}members = [{}]\nquorums = {{ by = \"region\" }}\nnamespace = [{{ name = \"a\" }}]", members.join(", "));
    let (result, system) = outputs(&search(&parse_restricted(&text)).run().unwrap());
    assert!(result.recommendations.iter().all(|namespace| namespace.quorums_by_region && namespace.regions.len() == 5));
    assert_eq!((system.quorums, system.namespaces[0].quorums), (Quorums::ByRegion, Some(Quorums::ByRegion)));
    assert_verdict_contains(&result, "These quorums tolerate 1 failed replica; majorities would tolerate 2.");
}

#[test]
fn quorums_by_region_are_recommended_where_only_they_meet_the_goal() {
    // Two of the five regions hold four of the seven replicas.
    let scenario = with_leader(7, &format!("{FIVE_REGIONS}goals = {{ regions_lost = 2 }}"));
    let comparison = search(&scenario).run().unwrap();
    let (result, system) = outputs(&comparison);
    assert_eq!((system.quorums, system.goals.regions_lost), (Quorums::ByRegion, 2));
    assert_verdict_contains(&result, "with quorums by region. It survives the loss of any 2 regions");
    assert!(build_load(comparison.space(), &comparison.best().ranked.candidate, &Conditions::of(comparison.space()), 1).quorums_by_region);
    assert!(comparison.map().sites.iter().all(|site| site.quorum.len() == 3));
    assert!(comparison.csv().lines().nth(1).unwrap().contains(",region,"));
    let row = &serde_json::to_value(&result).unwrap()["rows"][0];
    assert!(row["param_quorums"].is_null() && row["param_quorums_by_region"] == true, "{row}");
    assert!(comparison.report("A report").unwrap().sections.iter().all(|section| !section.picture.question().is_empty()));
    assert!(search(&scenario).keep_quorums().provisional().unwrap_err().to_string().contains("C082"));
}

#[test]
fn majorities_win_a_tie_with_quorums_by_region() {
    let scenario = with_leader(5, THREE_REGIONS);
    let comparison = search(&scenario).run().unwrap();
    assert!(comparison.csv().contains(",region,"));
    assert!(comparison.rows().iter().all(|row| row.quorum_rule() == Quorums::Majority));
}

#[test]
fn every_ranked_candidate_is_valid_and_survives_the_required_losses() {
    for (replicas, regions_lost) in [(4, 1), (6, 1), (7, 2), (9, 2)] {
        let text = format!(
            "{FIVE_REGIONS}workload = {{ reads = 0.9 }}\ncandidates = {{ replicas = {replicas} }}\ngoals = {{ regions_lost = {regions_lost} }}"
        );
        let scenario = parse_restricted(&text);
        let space = SearchSpace::new(&scenario).unwrap();
        let mut candidates: Vec<_> = rank_candidates(&space).0.into_iter().map(|ranked| ranked.candidate).collect();
        for candidate in &candidates {
            let losses = (0..5).flat_map(|a| (0..5).map(move |b| [a, b]));
            assert!(losses.into_iter().all(|lost| candidate.survives(&lost[..regions_lost])), "{candidate:?}");
        }
        candidates.sort_by_key(|candidate| (candidate.name(), candidate.quorums));
        candidates.dedup_by_key(|candidate| (candidate.name(), candidate.quorums));
        assert!(!candidates.is_empty());
        for candidate in candidates {
            candidate.system(&space).validate().unwrap_or_else(|error| panic!("{candidate:?}: {error}"));
        }
    }
}

#[test]
fn strong_reads_get_a_small_prepare_quorum() {
    let text = format!("{FIVE_REGIONS}workload = {{ reads = 0.99, api = \"etcd\" }}\ncandidates = {{ replicas = 4 }}");
    let (result, system) = outputs(&search(&parse_restricted(&text)).run().unwrap());
    assert!(matches!(system.quorums, Quorums::Counts { prepare: 2, accept: 3, .. }), "{:#?}", result.verdict);
}

#[test]
fn thrifty_is_recommended_only_for_a_measured_gain() {
    let scenario = parse_restricted(&format!("{THREE_REGIONS}candidates = {{ replicas = 5 }}"));
    assert_eq!(volume_of(&search(&scenario).run().unwrap().system()), Fanout::Broadcast);

    let namespace = "namespace = [{ name = \"revocations\", execution = \"everywhere\" }]";
    // In a partial order, the decision repeats the value, so thrifty fan-out saves bytes.
    let strategy = concur::strategies().iter().find(|strategy| strategy.traits.order == Ordering::Partial).unwrap().traits.name;
    let candidates = format!("candidates = {{ strategies = \"{strategy}\", replicas = 5, objective = \"cost\" }}\n");
    let regions = "clients = { virginia = 1 }\nregions = { ohio = {}, ireland = {} }\n";
    let scenario = parse_restricted(&format!("{regions}{candidates}{LARGE_VALUES}{namespace}"));
    let (result, system) = outputs(&search(&scenario).run().unwrap());
    assert_verdict_contains(&result, "(`thrifty`), because `broadcast` had a worse score");
    assert_eq!((volume_of(&system), system.namespaces[0].volume), (Fanout::Thrifty, Some(Fanout::Broadcast)));
    let (broadcast, system) = outputs(&search(&scenario).keep_volume().run().unwrap());
    assert_eq!(volume_of(&system), Fanout::Broadcast);
    assert!(result.rows[0].score < broadcast.rows[0].score * 0.95);
}

#[test]
fn warning_and_commands_say_that_they_leave_out_local_reads() {
    for (setting, has_local_reads) in [(", local_reads = '300 ms'", true), ("", false)] {
        let namespace = format!("namespace = [{{ name = 'flags', clients = {{ ireland = 1 }}{setting} }}]");
        let scenario = with_leader(3, &format!("{THREE_REGIONS}{namespace}"));
        let comparison = search(&scenario).run().unwrap();

        let warnings = comparison.result().warnings.concat();
        assert_eq!(warnings.contains("leave out its `local_reads`"), has_local_reads, "{warnings}");
        let commands = comparison.commands().to_string();
        assert_eq!(commands.contains("no flag sets `local_reads`, so flags gets it"), has_local_reads, "{commands}");
    }
}

#[test]
fn thrifty_makes_local_reads_staler_outside_the_nearest_quorum() {
    let staleness_ms = |volume: &str, region: &str| {
        let scenario = with_leader(3, &format!("{THREE_REGIONS}network = {{ volume = \"{volume}\" }}"));
        let space = SearchSpace::new(&scenario).unwrap();
        space.staleness_ms(&rank_candidates(&space).0[0].candidate, space.places.find(region).unwrap())
    };
    assert_eq!(staleness_ms("thrifty", "ohio"), staleness_ms("broadcast", "ohio"));
    assert!(staleness_ms("thrifty", "ireland") >= staleness_ms("broadcast", "ireland") + 99.0);
}

#[test]
fn map_shows_the_quorum_whose_direct_votes_arrive_first() {
    let text = "candidates = { strategies = \"raft-direct\", replicas = 3 }\nclients = { virginia = 3, ireland = 2, tokyo = 2 }\n";
    let scenario = parse_restricted(&format!("{text}goals = {{ regions_lost = 1 }}"));
    let sites = search(&scenario).run().unwrap().map().sites;

    let tokyo = sites.iter().find(|site| site.name == "tokyo").unwrap();
    assert_eq!(tokyo.quorum.iter().map(|&index| &sites[index].name).collect::<Vec<_>>(), ["virginia", "tokyo"]);
}
