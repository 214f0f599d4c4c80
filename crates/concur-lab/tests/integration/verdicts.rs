//! The verdicts for ordinary scenarios, and the scenarios that the lab rejects.

use concur::{Order, Scenario, System};
use concur_charts::Picture;
use concur_lab::{Search, SearchError, SearchResult, add_topology};
use concur_simulator::latency::Topology;

pub(crate) const RAFT: &str = "candidates = { strategies = [\"raft\"], replicas = [3] }\n";
pub(crate) const THREE_REGIONS: &str = "clients = { virginia = 1, ireland = 1, oregon = 1 }\n";

/// Parses a scenario, and restricts the candidates to the regions that it names.
pub(crate) fn parse_restricted(text: &str) -> Scenario {
    let mut scenario = Scenario::from_toml(text).unwrap();
    if let Ok(space) = concur_lab::SearchSpace::new(&scenario) {
        scenario.candidates.regions = space.regions.iter().map(|&region| space.places.names[region].clone()).collect();
    }
    scenario
}

fn try_search(scenario: &Scenario) -> Result<SearchResult, SearchError> {
    Ok(Search::new(scenario)?.seeds(1).crossovers(false).run()?.result())
}

pub(crate) fn search(text: &str) -> SearchResult {
    try_search(&parse_restricted(text)).unwrap()
}

/// Searches with the regions that the lab adds by itself.
pub(crate) fn search_widely(text: &str) -> SearchResult {
    try_search(&Scenario::from_toml(text).unwrap()).unwrap()
}

pub(crate) fn rejection(text: &str) -> String {
    try_search(&parse_restricted(text)).unwrap_err().to_string()
}

#[track_caller]
pub(crate) fn assert_verdict_contains(result: &SearchResult, fragment: &str) {
    assert!(result.verdict.iter().any(|sentence| sentence.contains(fragment)), "{:#?}", result.verdict);
}

fn write_median_ms(text: &str) -> f64 {
    search(text).recommendations[0].writes.unwrap().median_ms
}

#[test]
fn two_region_warning_comes_first_and_suggests_a_third() {
    let verdict = search(&format!("{RAFT}clients = {{ eu-central-1 = 2, us-east-1 = 1 }}")).verdict;
    assert!(verdict[0].starts_with("Losing eu-central-1 stops the system") && verdict[0].contains("third region, eu-"), "{verdict:#?}");
    assert!(verdict[1].starts_with("Run Raft in eu-central-1 (2 replicas) and us-east-1, led from eu-central-1."), "{verdict:#?}");
}

#[test]
fn median_is_that_of_the_median_client() {
    let regions = "candidates = { regions = [\"virginia\", \"ohio\", \"montreal\"], strategies = \"raft\", replicas = 3 }\n";
    assert!(write_median_ms(&format!("{regions}clients = {{ virginia = 2, sydney = 3 }}")) > 150.0);
    assert!(write_median_ms(&format!("{regions}clients = {{ virginia = 3, sydney = 2 }}")) < 30.0);
}

#[test]
fn etcd_clients_get_a_named_strategy_and_a_preferred_leader() {
    let result = search(&format!("{THREE_REGIONS}candidates = {{ strategies = \"epaxos\", replicas = 3 }}"));
    let (system, etcd) = (System::from_toml(&result.system_toml).unwrap(), &result.recommendations[1]);
    assert_eq!((system.order, &*system.etcd_namespace, etcd.strategy, etcd.serves_etcd_api), (Order::PerKey, "etcd", "raft", true));
    assert_eq!(etcd.leader.as_ref(), system.lead.first());
    assert!(result.verdict.iter().any(|sentence| sentence.contains("the namespace `etcd`, with Raft")), "{:#?}", result.verdict);
    assert_verdict_contains(&result, "both APIs read and write it");
    for need in ["api = \"etcd\"", "needs = [\"watch\"]"] {
        let result = search(&format!(
            "{THREE_REGIONS}workload = {{ {need} }}\ncandidates = {{ strategies = [\"epaxos\", \"raft\"], replicas = 3 }}"
        ));
        assert!(matches!(&result.recommendations[..], [only] if only.order == "total" && only.serves_etcd_api));
    }
}

#[test]
fn zookeeper_clients_get_a_tree_and_local_reads() {
    let baseline = "baseline = { regions = ['virginia', 'ireland', 'oregon'] }";
    let result = search(&format!("{THREE_REGIONS}{RAFT}workload = {{ api = 'zookeeper', reads = 0.5 }}\n{baseline}"));
    let tree = System::from_toml(&result.system_toml).unwrap().namespaces.remove(0);
    assert_eq!((tree.kind, tree.zookeeper_port), (concur::NamespaceKind::Tree, Some(2181)));
    assert!(result.recommendations[1].reads.unwrap().median_ms < 5.0);
    assert!(result.commands.to_string().contains("create zookeeper --kind tree --zookeeper-port 2181"), "{}", result.commands);
    let store = "namespace = [{ name = 'a', clients = { oregon = 1 }, workload = { api = 'zookeeper' } }]";
    assert!(rejection(&format!("{THREE_REGIONS}{RAFT}{store}")).contains("need a tree"));
}

#[test]
fn etcd_clients_may_choose_per_key_order() {
    let candidates = "candidates = { strategies = \"epaxos\", replicas = 3 }";
    let result = search(&format!("{THREE_REGIONS}workload = {{ api = \"etcd\" }}\n{candidates}\nsystem = {{ order = \"per-key\" }}"));
    assert!(matches!(&result.recommendations[..], [only] if only.order == "per-key" && only.serves_etcd_api), "{:#?}", result.verdict);
}

#[test]
fn each_namespace_gets_its_own_strategy_within_its_jurisdiction() {
    let result = search(
        r#"
        clients = { virginia = 5, oregon = 3, frankfurt = 1 }
        candidates = { regions = ["virginia", "ohio", "montreal", "oregon", "frankfurt", "ireland", "paris"], strategies = ["raft", "epaxos"] }
        members = [{ name = "fra", region = "eu-central-1", peer = "127.0.0.1:2380" }]
        [[namespace]]
        name = "customers"
        jurisdiction = "EU"
        [[namespace]]
        name = "carts"
        clients = { virginia = 1, ohio = 1, montreal = 1 }
        workload = { api = "native" }
        [[namespace]]
        name = "stock"
        workload = { conflicts = "80 %" }
        "#,
    );
    let recommendation_of = |name: &str| result.recommendations.iter().find(|recommendation| recommendation.namespace == name).unwrap();
    let mut regions = recommendation_of("customers").regions.clone();
    regions.sort();
    assert_eq!(regions, ["eu-central-1", "ireland", "paris"]);
    assert!(recommendation_of("customers").jurisdiction_cost_ms.unwrap() > 20.0);
    assert_eq!(
        (recommendation_of("carts").strategy, recommendation_of("carts").order, recommendation_of("stock").strategy),
        ("epaxos", "per-key", "raft")
    );
    let system = System::from_toml(&result.system_toml).unwrap();
    assert!(system.members.iter().any(|member| member.name == "fra" && member.peer == "127.0.0.1:2380"));
    assert_eq!(Scenario::from_toml(&result.system_toml).unwrap().namespaces.len(), 2);
    assert_eq!(serde_json::to_value(&result).unwrap()["recommendations"][0]["namespace"], "default");
}

#[test]
fn unreachable_goal_reports_the_best_reachable_value() {
    let with_goal = |ms: &str| format!("{THREE_REGIONS}{RAFT}goals = {{ write_latency = \"{ms} ms\" }}");
    let text = rejection(&with_goal("10"));
    let best: u32 = text.split_once("the best reachable is ").unwrap().1.split_once(' ').unwrap().0.parse().unwrap();
    assert!(System::from_toml(&search(&with_goal(&best.to_string())).system_toml).unwrap().validate().unwrap().warnings.is_empty());
    assert!(rejection(&with_goal(&(best - 1).to_string())).contains("C082"));
    assert!(rejection(&format!("{THREE_REGIONS}goals = {{ regions_lost = 2 }}")).contains("the best reachable is 1"));
    assert!(rejection("clients = { ohio = 1 }\nnamespace = [{ name = \"a\", jurisdiction = \"EU\" }]").contains("`eu-central-1`"));
}

#[test]
fn overload_and_oversized_scenarios_are_rejected_with_their_limit() {
    assert!(
        rejection(&format!("{THREE_REGIONS}{RAFT}workload = {{ rate = 1000000000 }}")).contains("no candidate sustains more than about")
    );
    let slow_link = "link = [{ bandwidth = \"1 kbit/s\" }]\nworkload = { clients = 1000000, value_bytes = \"1 MiB\" }";
    assert!(rejection(&format!("{THREE_REGIONS}{RAFT}{slow_link}")).contains("no candidate sustains more than about"));
    let clients = |count: usize| concur_regions::all()[..count].iter().map(|region| format!("{} = 1\n", region.id)).collect::<String>();
    assert!(rejection(&format!("[clients]\n{}", clients(41))).contains("the limit is 40"));
    assert!(rejection(&format!("[candidates]\nreplicas = 9\n[clients]\n{}", clients(30))).contains("the limit is 400,000"));
    assert!(rejection("[clients]\n\"a\\u001B[2J\" = 1").contains("C017"));
    assert!(rejection("[clients]\nvirginia = 1\nfrankfrut = 1").contains("did you mean `frankfurt`?"));
}

#[test]
fn bandwidth_bounds_the_rate_and_adds_to_the_latency() {
    // 100 Mbit/s carry 125 values of 100 kB a second.
    let scenario = |rate: u32| {
        format!("{THREE_REGIONS}{RAFT}link = [{{ bandwidth = \"100 Mbit/s\" }}]\nworkload = {{ rate = {rate}, value_bytes = 100000 }}")
    };
    let text = rejection(&scenario(1_000));
    let capacity: f64 = text.split_once("more than about ").unwrap().1.split_once(' ').unwrap().0.parse().unwrap();
    assert!((90.0..=260.0).contains(&capacity), "{text}");
    assert!(write_median_ms(&scenario(20)) > write_median_ms(&format!("{THREE_REGIONS}{RAFT}workload = {{ rate = 20 }}")) + 8.0);
}

#[test]
fn conflicting_clients_slow_a_leaderless_protocol() {
    let p99_ms = |workload: &str| {
        let text = format!("{THREE_REGIONS}candidates = {{ strategies = \"epaxos\", replicas = 3 }}\nworkload = {{ {workload} }}");
        search(&text).recommendations[0].writes.unwrap().p99_ms
    };
    assert!(p99_ms("conflicting_clients = \"50 %\"") > 1.3 * p99_ms(""));
}

#[test]
fn all_six_read_levels_are_simulated() {
    let levels = [("strong", false), ("bounded=1ms", false), ("bounded=2s", true), ("causal", true), ("monotonic", true)];
    for (level, is_local) in levels.into_iter().chain([("read-your-writes", true), ("eventual", true)]) {
        let reads =
            search(&format!("{THREE_REGIONS}{RAFT}workload = {{ reads = 0.5, level = \"{level}\" }}")).recommendations[0].reads.unwrap();
        assert_eq!(reads.median_ms < 5.0, is_local, "{level}: {reads:?}");
    }
}

#[test]
fn own_round_trips_replace_the_catalog_and_estimates_are_marked() {
    let mut scenario =
        Scenario::from_toml(&format!("{RAFT}clients = {{ Frankfurt = 1, eu-central-1 = 1, seoul = 1, basement = 1 }}")).unwrap();
    add_topology(&mut scenario, &Topology::parse("site,frankfurt,Seoul,Basement\nfrankfurt,0,8,4\nSeoul,12,0,6\nBasement,0,0,0").unwrap());
    let round_trips_ms: Vec<u128> = scenario.system.links.iter().map(|link| link.round_trip.as_millis()).collect();
    assert_eq!(round_trips_ms, [10, 4, 6]);
    let result = try_search(&scenario).unwrap();
    let shares: Vec<f64> = result.recommendations[0].by_region.iter().map(|region| region.share).collect();
    assert_eq!(shares, [0.5, 0.25, 0.25]);
    // By the catalog, Seoul would be over 100 ms away.
    assert!(
        result.recommendations[0].writes.unwrap().p99_ms < 50.0 && !result.verdict.concat().contains("Round trips"),
        "{:#?}",
        result.verdict
    );
    System::from_toml(&result.system_toml).unwrap();
    let sources = search(&format!("{RAFT}clients = {{ frankfurt = 1, tokyo = 1, seoul = 1 }}")).verdict.pop().unwrap();
    assert!(sources.contains("measured in June 2020") && sources.contains("%) for seoul"), "{sources}");
}

#[test]
fn table_has_every_candidate_and_no_formula() {
    let scenario = Scenario::from_toml("clients = { \"=1+1\" = 1 }\ncandidates = { strategies = [\"raft\", \"multipaxos\"] }").unwrap();
    let csv = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap().csv();
    let [simulated, ranked] = [",raft,3,", ",multipaxos,5,"].map(|name| csv.lines().find(|row| row.contains(name)).expect(&csv));
    assert!(simulated.contains(",raft,3,'=1+1") && ranked.ends_with(",,,,,,,,,broadcast,on-commit,"), "{csv}");
}

#[test]
fn figures_agree_with_the_verdict_and_with_each_other() {
    let scenario = parse_restricted(&format!("{THREE_REGIONS}{RAFT}failure = [{{ lose = \"virginia\" }}]"));
    let comparison = Search::new(&scenario).unwrap().seeds(1).run().unwrap();
    let writes = comparison.recommendations()[0].writes.unwrap();
    let [median, p99] = [writes.median_ms, writes.p99_ms].map(|ms| concur_charts::Unit::Milliseconds.text(ms));
    assert_eq!(comparison.tail_latency().answer(), format!("With Raft, the median is {median} and the p99 is {p99}."));
    let (fault, losses) = (comparison.fault_timeline().unwrap(), comparison.loss_matrix());
    let pause_ms = losses.losses.iter().find(|loss| loss.name == "virginia").unwrap().outcomes[0].pause_ms;
    assert!(pause_ms > 0.0 && (pause_ms - fault.pause_s(&fault.lines[0]) * 1e3).abs() < 1e-6);
    let diagram_summary = comparison.sequence_diagram().unwrap().answer();
    assert!(diagram_summary.contains("messages in a row"), "{diagram_summary}");
    assert!(concur_charts::svg(&comparison.load_curve()).contains("median doubles at"));
}

#[test]
fn correlated_regions_removed_members_and_combined_load_are_reported() {
    let assert_verdict_contains = |text: &str, fragment: &str| assert_verdict_contains(&search(&format!("{RAFT}{text}")), fragment);
    assert_verdict_contains(
        "clients = { frankfurt = 1, \"gcp:frankfurt\" = 1, \"azure:frankfurt\" = 1 }",
        "One disaster can stop the system",
    );
    assert_verdict_contains(
        &format!("{THREE_REGIONS}members = [{{ name = \"far\", region = \"sydney\", peer = \"127.0.0.1:1\" }}]"),
        "removes `far` and adds `n1-",
    );
    assert_verdict_contains(
        &format!("{THREE_REGIONS}workload = {{ rate = 30000 }}\nnamespace = [{{ name = \"a\", workload = {{ rate = 30000 }} }}]"),
        "Together the namespaces need",
    );
}

#[test]
fn percentages_are_shares_beside_weights() {
    let scenario = Scenario::from_toml("clients = { a = \"50 %\", b = 3, c = 1 }").unwrap();
    assert_eq!(scenario.clients.iter().map(|(_, share)| *share).collect::<Vec<_>>(), [0.5, 0.375, 0.125]);
}

#[test]
fn fatal_loss_is_not_shown_as_a_pause() {
    let scenario = parse_restricted(&format!("{RAFT}clients = {{ ireland = 2, virginia = 1 }}"));
    let answer = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap().fault_timeline().unwrap().answer();
    assert_eq!(answer, "When ireland is lost, Raft stops for the duration of the fault.");
}
