//! Observers, separately placed namespaces, and availability zones.

use crate::verdicts::{assert_verdict_contains, rejection, search};
use concur::{Design, Scenario, System};
use concur_lab::{Conditions, SearchSpace, build_load};
use concur_simulator::load::{Clients, Cost, Load, run};
use std::time::Duration;

const READERS: &str = "clients = { virginia = 4, ohio = 3, oregon = 2, sydney = 1 }\nworkload = { reads = 0.9, level = 'eventual' }\n";
const RAFT: &str = "[candidates]\nstrategies = 'raft'\nreplicas = 3\n";

#[test]
fn observers_serve_weak_reads_in_regions_without_a_voter() {
    let result = search(&format!("{READERS}{RAFT}"));
    let (recommendation, system) = (&result.recommendations[0], System::from_toml(&result.system_toml).unwrap());
    assert_eq!((&recommendation.observers[..], &system.observers[..]), (&["sydney".to_owned()][..], &["n4-sydney".to_owned()][..]));
    assert!(recommendation.by_region.iter().all(|region| region.reads.unwrap().median_ms < 5.0), "{recommendation:#?}");
    let row = &result.rows[0];
    assert!(row.mean_ms < row.predicted_mean_ms + 3.0 && row.after_ms < row.predicted_after_ms + 5.0, "{row:?}");
    assert_verdict_contains(&result, "plus an observer in sydney");
    let restrictions = ["observers = 0", "regions = ['virginia', 'ohio', 'oregon']"];
    for restriction in restrictions {
        assert!(search(&format!("{READERS}{RAFT}{restriction}")).recommendations[0].observers.is_empty(), "{restriction}");
    }
}

#[test]
fn read_heavy_global_service_is_told_about_everywhere() {
    let strong = search(&format!("{}{RAFT}", READERS.replace("eventual", "strong")));
    assert_verdict_contains(&strong, "With `execution = \"everywhere\"`");

    let result = search(&format!("{}{RAFT}[system]\nexecution = 'everywhere'", READERS.replace("0.9", "0.95")));
    let row = &result.rows[0];
    assert_eq!(result.recommendations[0].observers, ["sydney"]);
    assert!(row.mean_ms < strong.rows[0].mean_ms / 2.0 && (row.mean_ms / row.predicted_mean_ms - 1.0).abs() < 0.15, "{row:?}");
}

#[test]
fn successor_of_the_leader_is_near_the_clients() {
    // The clients in virginia outlive its members.
    let regions = "regions = ['virginia', 'ohio', 'ireland']";
    let result = search(&format!("clients = {{ virginia = 3, ireland = 1 }}\n{RAFT}{regions}"));
    assert_eq!(System::from_toml(&result.system_toml).unwrap().lead, ["virginia", "ohio", "ireland"]);
    assert!(result.commands.to_string().contains("--lead virginia,ohio"), "{}", result.commands);
}

#[test]
fn loss_of_an_unnamed_zone_is_scored() {
    let baseline = "baseline = { regions = ['virginia', 'virginia', 'ireland'] }";
    let today = search(&format!("clients = {{ virginia = 1 }}\n{baseline}\n{RAFT}survive = 'zone'")).baseline.unwrap();
    // Without one voter in virginia, each write waits 70 ms for ireland.
    assert!(!today.is_kept && today.row.predicted_after_ms > 70.0 && today.row.score > 70.0 / 4.0, "{today:?}");
}

#[test]
fn closed_form_matches_a_write_through_an_observer() {
    let scenario = Scenario::from_toml(READERS).unwrap();
    for (strategy, leader) in [("raft", "virginia"), ("raft", "oregon"), ("epaxos", "")] {
        let design = Design {
            strategy: concur::find(strategy).unwrap().into(),
            regions: ["virginia", "ohio", "oregon"].map(String::from).into(),
            leader: Some(leader.into()),
            observers: vec!["sydney".into()],
            ..Design::default()
        };
        let (space, candidate) = SearchSpace::new(&scenario).unwrap().resolve(&design).unwrap();
        let (sydney, load) = (space.places.find("sydney").unwrap(), build_load(&space, &candidate, &Conditions::of(&space), 1));
        let load = Load { clients: vec![Clients::at(sydney, 1)], cost: Cost::default(), jitter: Duration::ZERO, answers_max: 3, ..load };
        let (measured_ms, predicted_ms) =
            (run(&load).unwrap().answers[2].took.as_secs_f64() * 1e3, space.write_ms(&candidate, sydney, &[]));
        assert!((measured_ms / predicted_ms - 1.0).abs() < 0.02, "{design:?}: {measured_ms} and {predicted_ms}");
    }
}

#[test]
fn another_namespace_does_not_change_the_default_one() {
    let alone = format!(
        "clients = {{ virginia = 6, ohio = 3 }}\n{RAFT}regions = ['virginia', 'ohio', 'montreal', 'frankfurt', 'paris', 'ireland']\n"
    );
    let result = search(&format!("{alone}[[namespace]]\nname = 'patients'\njurisdiction = 'EU'\nclients = {{ paris = 1 }}"));
    assert_eq!(result.recommendations[0].regions, ["virginia", "ohio", "montreal"]);
    let report = System::from_toml(&result.system_toml).unwrap().validate().unwrap();
    assert_eq!((report.warnings, report.prediction.voters), (Vec::new(), 3));
    assert!(report.prediction.namespaces["patients"].leader.as_ref().unwrap().ends_with("paris"));
}

#[test]
fn surviving_a_zone_allows_one_region() {
    let scenario = format!("clients = {{ virginia = 9, ireland = 1, oregon = 1 }}\n{RAFT}");
    assert_verdict_contains(&search(&scenario), "three zones of virginia.");
    let result = search(&format!("{scenario}survive = 'zone'"));
    assert_eq!(result.recommendations[0].regions, ["virginia"; 3]);
    assert!(result.verdict[0].contains("survives the loss of any one availability zone"), "{:#?}", result.verdict);
}

#[test]
fn five_voters_may_pair_up_in_the_nearest_regions() {
    let regions = "regions = ['virginia', 'ohio', 'ireland', 'tokyo', 'sydney']";
    let result = search(&format!(
        "clients = {{ virginia = 1 }}\nquorums = {{ prepare = 3, accept = 3 }}\n[candidates]\nstrategies = 'raft'\nreplicas = 5\n{regions}"
    ));
    assert!(result.rows[0].mean_ms < 20.0 && result.recommendations[0].critical_regions.is_empty(), "{:#?}", result.verdict);
    assert_verdict_contains(&result, "over separate availability zones");
}

#[test]
fn named_zones_fail_with_their_region() {
    let zones = "us-east-1a = 3, us-east-1b = 3, us-east-1c = 3";
    let result = search(&format!("clients = {{ {zones}, us-east-2a = 1, europe-west3-b = 1 }}\n{RAFT}"));
    assert_eq!(result.recommendations[0].regions.iter().filter(|zone| zone.starts_with("us-east-1")).count(), 1);
    System::from_toml(&result.system_toml).unwrap();
    assert_verdict_contains(&search(&format!("clients = {{ {zones} }}\n{RAFT}")), "any one availability zone");
    let only_zones = format!("clients = {{ {zones} }}\n{RAFT}regions = ['us-east-1a', 'us-east-1b', 'us-east-1c']\n");
    assert!(rejection(&format!("{only_zones}[[failure]]\nlose = 'virginia'")).contains("C082"));
    let three_regions = format!("clients = {{ {zones}, ohio = 1, oregon = 1, us-west-2a = 1 }}\ngoals = {{ regions_lost = 2 }}");
    assert!(rejection(&three_regions).contains("C082"));
    assert!(rejection(&format!("clients = {{ {zones} }}\n{RAFT}survive = 'region'")).contains("C082"));
}

#[test]
fn commands_keep_regions_apart_and_leave_unstated_read_levels_alone() {
    let regions = "clients = { 'dc 1' = 1, 'dc/1' = 1 }\nlink = [{ between = ['dc 1', 'dc/1'], round_trip = '40 ms' }]";
    let commands = search(&format!("{regions}\nnamespace = [{{ name = 'a' }}]\n{RAFT}")).commands;
    assert_eq!(commands.regions, ["concur region add dc-1", "concur region add dc-1-2"]);
    assert!(!commands.to_string().contains("--reads"), "{commands}");
    assert!(commands.to_string().contains("concur namespace set default --voters dc-1,"), "{commands}");
}
