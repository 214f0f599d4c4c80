//! The objective, today's system, the preference for simplicity, and key skew.

use crate::verdicts::{RAFT, THREE_REGIONS, assert_verdict_contains, parse_restricted, rejection, search};
use concur::{Scenario, System};
use concur_charts::{Line, Unit};
use concur_lab::{Axis, Search};

#[test]
fn objective_decides_the_leader() {
    let [median, worst, p99] = ["median", "worst-region", "p99"].map(|objective| {
        let candidates = format!("candidates = {{ strategies = 'raft', replicas = 3, objective = '{objective}' }}");
        search(&format!("clients = {{ ireland = 8, virginia = 1, oregon = 1 }}\n{candidates}")).recommendations.remove(0)
    });
    assert_eq!([&median, &worst, &p99].map(|it| it.leader.as_deref().unwrap()), ["ireland", "virginia", "virginia"]);
    assert_eq!((median.objective_value, p99.objective_value), (median.writes.unwrap().median_ms, p99.writes.unwrap().p99_ms));
}

#[test]
fn throughput_is_measured_at_saturation() {
    // 100 Mbit/s carry 125 values of 100 kB a second, and one client sends fewer than 15.
    let result = search(&format!(
        "{THREE_REGIONS}candidates = {{ strategies = 'raft', replicas = 3, objective = 'throughput' }}\nnetwork = {{ volume = 'thrifty' }}\n\
         link = [{{ bandwidth = '100 Mbit/s' }}]\nworkload = {{ clients = 1, value_bytes = 100000 }}"
    ));
    assert!((90.0..=260.0).contains(&result.recommendations[0].objective_value), "{:#?}", result.verdict);
}

#[test]
fn cost_counts_nodes_and_the_traffic_at_the_stated_rate() {
    let placement = "clients = { ohio = 1 }\nregions = { virginia = {}, montreal = {} }\nprices = { node_month = 100, gigabyte = 1 }";
    let result = search(&format!("{RAFT}{placement}\nworkload = {{ rate = 2, value_bytes = 2000 }}"));
    // Two copies of 4 kB a second are 21 GB a month.
    assert!(result.cost.nodes == 300.0 && (21.0..27.0).contains(&result.cost.traffic), "{:?}", result.cost);
    assert_eq!(result.cost.total, result.monthly_costs[0]);
}

#[test]
fn cheapest_system_has_only_the_nodes_that_its_p99_needs() {
    let scenario = |limit_ms: f64| {
        format!(
            "clients = {{ virginia = 1, ohio = 1, ireland = 1, tokyo = 1, sydney = 1 }}\nworkload = {{ rate = 50, reads = 1, level = 'eventual' }}\n\
             candidates = {{ strategies = 'raft', replicas = 3, objective = 'cost', p99_max = '{limit_ms} ms' }}"
        )
    };
    for (limit_ms, node_count) in [(150.0, 3), (30.0, 4)] {
        let result = search(&scenario(limit_ms));
        assert!(result.cost.node_count == node_count && result.rows[0].p99_ms <= limit_ms, "{:#?}", result.verdict);
    }
    assert!(rejection(&scenario(0.1)).contains("has a p99 within"));
}

#[test]
fn verdict_begins_with_the_baseline_and_ranks_it() {
    let with_baseline = |keys: &str| format!("{RAFT}clients = {{ virginia = 8, ohio = 1, tokyo = 1 }}\nbaseline = {{ {keys} }}");
    let result = search(&with_baseline("regions = ['tokyo', 'ohio', 'virginia']"));
    assert!(result.verdict[0].starts_with("The recommendation replaces today's Raft in"), "{:#?}", result.verdict);
    let today = result.ranking.iter().find(|ranked| ranked.name == "Raft (today)").unwrap();
    assert!(today.outcome.starts_with("row 1 gains"), "{today:#?}");
    assert!(result.baseline.is_some_and(|today| today.gain > 0.7 && today.recommended_value == result.rows[0].mean_ms));

    let result = search(&with_baseline("regions = ['virginia', 'ohio', 'tokyo']"));
    assert!(result.verdict[0].starts_with("Keep today's system"), "{:#?}", result.verdict);
    assert_eq!(result.commands.to_string(), "# The running cluster needs no change.\n");
    assert_eq!(result.baseline.unwrap().system, result.recommendations[0]);

    let result = search(&with_baseline("regions = ['virginia', 'virginia', 'ohio']"));
    assert!(result.verdict[0].ends_with("does not survive the loss of virginia."), "{:#?}", result.verdict);
    let today = result.ranking.iter().find(|ranked| ranked.name == "Raft (today)").unwrap();
    assert_eq!((today.score, today.outcome.as_str()), (None, "does not survive the loss of virginia"));

    let disjoint_quorums = "regions = ['ohio', 'ohio', 'ohio'], quorums = { accept = 1 }";
    for (keys, code) in [("regions = []", "C021"), ("regions = ['ohio'], leader = 'tokyo'", "C018"), (disjoint_quorums, "C020")] {
        assert!(rejection(&with_baseline(keys)).contains(code), "{keys}");
    }
}

#[test]
fn simpler_system_wins_within_the_error_of_the_model() {
    let result =
        search("clients = { virginia = 12, ireland = 1, oregon = 0 }\ncandidates = { strategies = ['raft', 'epaxos'], replicas = 3 }");
    assert!(result.rows[0].param_strategy == "raft" && result.rows[1].score < result.rows[0].score, "{:#?}", result.rows);
    assert!(result.ranking[1].outcome.starts_with("gains only"), "{:#?}", result.ranking);
}

#[test]
fn skewed_keys_slow_a_leaderless_protocol() {
    let [uniform_ms, skewed_ms] = [0.0, 1.2].map(|skew| {
        search(&format!(
            "{THREE_REGIONS}candidates = {{ strategies = 'epaxos', replicas = 3 }}\nworkload = {{ keys = 10000, skew = {skew} }}"
        ))
        .rows[0]
            .p99_ms
    });
    assert!(skewed_ms > 1.3 * uniform_ms, "{skewed_ms} and {uniform_ms}");
    assert!(rejection(&format!("{THREE_REGIONS}workload = {{ keys = 1000000000000 }}")).contains("C083"));
}

#[test]
fn verdict_and_file_have_the_same_timeouts() {
    let result = search(&format!("{RAFT}clients = {{ virginia = 1, ireland = 1, sydney = 1 }}"));
    let timeouts = System::from_toml(&result.system_toml).unwrap().timeouts;
    assert!(timeouts.election.as_secs() >= 2 && timeouts.request == timeouts.election * 3, "{timeouts:?}");
    assert_verdict_contains(&result, &format!("an election timeout of {} s", timeouts.election.as_secs_f64()));
}

#[test]
fn confirmed_crossover_is_marked_where_the_plotted_lines_cross() {
    let candidates = "candidates = { strategies = ['raft', 'epaxos'], replicas = 3 }";
    let scenario = parse_restricted(&format!("{THREE_REGIONS}{candidates}\nworkload = {{ clients = 6, api = 'native' }}"));
    let comparison = Search::new(&scenario).unwrap().seeds(1).run().unwrap();
    let (crossover, chart) = (&comparison.crossovers[0], comparison.first_crossover());
    assert_eq!(crossover.axis, Axis::Conflicts);

    let value_at_crossover = |line: &Line| {
        let [(x0, y0), (x1, y1)] = *line.points.windows(2).find(|pair| pair[1].0 >= crossover.at).unwrap() else { unreachable!() };
        y0 + (y1 - y0) * (crossover.at - x0) / (x1 - x0)
    };
    assert!((value_at_crossover(&chart.lines[0]) - value_at_crossover(&chart.lines[1])).abs() < 1e-6, "{crossover:?} {chart:#?}");

    let rate = Unit::Share.text(crossover.at);
    assert!(concur_charts::svg(&chart).contains(&format!("Raft is lowest from {rate}")));
}

#[test]
fn scenario_keys_round_trip() {
    let text = "candidates = { objective = 'p99', survive = 'zone', observers = 0, p99_max = '1 s' }\nprices = { gigabyte = 0.5 }\n\
                workload = { keys = 7, skew = 0.5, api = 'zookeeper', level = 'strong' }\n[baseline]\n\
                strategy = 'zab'\nregions = ['a', 'b', 'c']\nleader = 'b'\nobservers = ['d']\norder = 'total'\nquorums = { prepare = 3 }";
    let scenario = Scenario::from_toml(text).unwrap();
    assert_eq!(Scenario::from_toml(&scenario.to_toml()).unwrap(), scenario);
}

#[test]
fn cheapest_cluster_shares_the_nodes_of_a_jurisdiction() {
    let result = search(
        "clients = { virginia = 1, ohio = 1 }\nworkload = { rate = 50 }\nnamespace = [{ name = 'eu', jurisdiction = 'EU' }]\n\
         baseline = { strategy = 'raft', regions = ['virginia', 'ohio', 'ireland'] }\n\
         [candidates]\nstrategies = 'raft'\nreplicas = 3\nobjective = 'cost'\nregions = ['virginia', 'ohio', 'ireland', 'paris', 'frankfurt']",
    );
    assert_eq!(result.cost.node_count, 3, "{:#?}", result.verdict);
}
