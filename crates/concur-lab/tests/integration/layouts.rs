//! The layouts that the lab proposes, each against its outcome: in the planner, in the simulator, or in the search that follows it.

use crate::verdicts::{RAFT, parse_restricted, rejection, search};
use concur::apply::Observed;
use concur::directory::{NamespaceView, RegionRule};
use concur::{Design, Scenario, System};
use concur_lab::{Evaluation, Search, SearchResult, SizedKeyspace, Trial};
use std::collections::BTreeMap;
use std::sync::LazyLock;

const CLIENTS: &str = "clients = { virginia = 3, ireland = 2, tokyo = 1 }\n";
const HEAVY: &str = "workload = { rate = 100000, reads = 0.5, value_bytes = 1000 }\n";

/// Large values fill a machine at a low rate, which simulates quickly.
const BULKY: &str = "workload = { rate = 4500, value_bytes = '16 KiB' }\n";

const TODAY: &str = "baseline = { strategy = 'raft', regions = ['virginia', 'ireland', 'tokyo'] }\n";

static SHOP: LazyLock<SearchResult> = LazyLock::new(|| search(&format!("{CLIENTS}{RAFT}{HEAVY}{TODAY}")));

/// The shards as the planner places them, and the region of each node.
fn planned_shards(result: &SearchResult, keyspace: &SizedKeyspace) -> (Vec<NamespaceView>, BTreeMap<String, String>) {
    let view = Observed::of(&System::from_toml(&result.cluster_toml).unwrap()).unwrap().view;
    let routes = &view.keyspaces.iter().find(|other| other.name == keyspace.name).unwrap().routes;
    let route = routes.iter().find(|route| route.prefix == keyspace.prefix.as_bytes()).unwrap();
    let shards = view.namespaces.into_iter().filter(|shard| route.shards.contains(&shard.name)).collect();
    (shards, view.nodes.into_iter().map(|node| (node.name, node.region)).collect())
}

/// Checks that each shard has the recommended regions. Returns the share of the shards that each node holds.
#[track_caller]
fn planned_shares(result: &SearchResult, keyspace: &SizedKeyspace) -> BTreeMap<String, f64> {
    let recommendation = result.recommendations.iter().find(|recommendation| recommendation.namespace == keyspace.namespace).unwrap();
    let mut recommended_regions = Vec::from_iter(&recommendation.regions);
    recommended_regions.sort_unstable();
    let (shards, regions) = planned_shards(result, keyspace);
    assert_eq!(shards.len(), keyspace.shards as usize);
    assert_eq!(regions.len(), result.cost.node_count, "the price covers every node");

    let mut shares = BTreeMap::new();
    for shard in &shards {
        let mut voter_regions = Vec::from_iter(shard.voters.iter().map(|voter| &regions[voter]));
        voter_regions.sort_unstable();
        assert_eq!(voter_regions, recommended_regions);
        assert_eq!(shard.strategy, recommendation.strategy);
        for voter in &shard.voters {
            *shares.entry(voter.clone()).or_default() += 1.0 / shards.len() as f64;
        }
    }
    shares
}

/// The numbers in a text that are followed by " ms".
fn milliseconds(text: &str) -> Vec<f64> {
    text.split(" ms").filter_map(|part| part.rsplit([' ', '"']).next()?.parse().ok()).collect()
}

fn suggestion<'r>(result: &'r SearchResult, fragment: &str) -> Option<&'r String> {
    result.suggestions.iter().find(|suggestion| suggestion.contains(fragment))
}

#[test]
fn busiest_node_carries_its_share_after_the_loss_of_a_neighbour() {
    let [keyspace] = &SHOP.keyspaces[..] else { panic!("{:?}", SHOP.keyspaces) };
    let recommendation = &SHOP.recommendations[0];
    let share = planned_shares(&SHOP, keyspace).into_values().fold(0.0, f64::max);
    assert!(share <= keyspace.busiest_share + 1e-9, "{share} {keyspace:?}");

    // One plain namespace on three machines, so that none of the lab's arithmetic for shards is involved.
    let simulate = |rate: f64| -> Trial {
        let mut scenario = parse_restricted(&format!("{CLIENTS}{RAFT}{HEAVY}"));
        scenario.workload.rate = Some(rate);
        scenario.baseline =
            Some(Design { regions: recommendation.regions.clone(), leader: recommendation.leader.clone(), ..Design::default() });
        Evaluation::new(&scenario).unwrap().simulate(7).unwrap()
    };
    let nodes_per_region = (keyspace.node_count / 3) as f64;
    for rate in [keyspace.rate * share, keyspace.rate / (nodes_per_region - 1.0)] {
        let trial = simulate(rate);
        assert!(trial.throughput > 0.9 * rate, "{} of {rate}", trial.throughput);
        assert!((trial.mean_ms / SHOP.rows[0].mean_ms - 1.0).abs() < 0.15, "{} and {} ms", trial.mean_ms, SHOP.rows[0].mean_ms);
    }
    assert!(simulate(keyspace.rate).throughput < 0.7 * keyspace.rate, "one namespace cannot carry the load");
}

#[test]
fn table_has_the_keyspace_and_the_price_of_its_nodes_and_traffic() {
    assert_eq!(SHOP.table.rows[1][0], "default-sharded§\n15 shards\n15 nodes");
    assert_eq!(SHOP.table.rows[1][1], "only virginia, ireland and tokyo");
    assert_eq!(SHOP.table.rows[0][4..6], ["no load"; 2]);
    assert!(!SHOP.warnings.concat().contains("etcd"), "{:?}", SHOP.warnings);
    assert_eq!(SHOP.table.notes.iter().filter(|note| note.contains("--keyspace default-sharded")).count(), 1);
    assert!(SHOP.table.total.contains("15 nodes"), "{}", SHOP.table.total);
    assert!(SHOP.table.notes.iter().any(|note| note.contains("It carries only about")), "{:?}", SHOP.table.notes);
    assert!(SHOP.commands.to_string().contains("the keyspace default-sharded"));

    let light = search(&format!("{CLIENTS}{RAFT}{}", HEAVY.replace("100000", "10000")));
    assert_eq!(light.keyspaces, []);
    assert_eq!(SHOP.cost.nodes, 5.0 * light.cost.nodes);
    assert!((8.0..12.0).contains(&(SHOP.cost.traffic / light.cost.traffic)), "{:?} {:?}", SHOP.cost, light.cost);
}

#[test]
#[ignore = "cargo xtask full lab"]
fn written_file_keeps_its_shards_as_the_load_grows() {
    let rerun = |text: &str| {
        let scenario = Scenario::from_toml(text).unwrap();
        let comparison = Search::new(&scenario).unwrap().seeds(1).crossovers(false).run()?;
        assert_eq!(System::from_toml(&comparison.edit_cluster_toml(text).unwrap()).unwrap(), comparison.cluster_system());
        Ok::<_, concur_lab::SearchError>(comparison.result())
    };
    let text = format!("{}\n[[keyspace]]\nname = 'other'\nroute = [{{ prefix = 'a/', shards = 2 }}]\n", SHOP.cluster_toml);
    assert_eq!(System::from_toml(&rerun(&text).unwrap().cluster_toml).unwrap(), System::from_toml(&text).unwrap());

    // Seven nodes in a region would leave one of them three of the fifteen shards.
    let grown = rerun(&text.replace("rate = 100000", "rate = 140000")).unwrap();
    let shares = planned_shares(&grown, &grown.keyspaces[0]);
    assert_eq!(grown.keyspaces[0].shards, 15);
    assert_eq!(grown.cost.node_count, 24);
    assert!(shares.values().all(|share| *share <= grown.keyspaces[0].busiest_share), "{shares:?}");

    let too_few = rerun(&text.replace("shards = 15", "shards = 4")).unwrap_err().to_string();
    assert!(too_few.contains("has 4 shards, and this load needs at least 5"), "{too_few}");
}

#[test]
#[ignore = "cargo xtask full lab"]
fn shards_stay_in_their_jurisdiction_and_share_no_capacity_with_another_keyspace() {
    let result = search(
        "
        clients = { ireland = 1, virginia = 1 }
        workload = { rate = 70000, value_bytes = 1000 }
        candidates = { strategies = 'raft', replicas = 3, regions = ['virginia', 'ireland', 'paris', 'frankfurt'] }
        namespace = [{ name = 'flags' }, { name = 'eu', jurisdiction = 'EU', workload = { rate = 60000, value_bytes = 1000 } }]
        ",
    );
    let [default, regulated] = &result.keyspaces[..] else { panic!("{:?}", result.keyspaces) };
    let (shards, _) = planned_shards(&result, regulated);
    assert!(shards.iter().all(|shard| shard.spec.regions == RegionRule::Jurisdiction("EU".into())), "{shards:?}");

    let mut loads = BTreeMap::<String, f64>::new();
    for keyspace in [default, regulated] {
        for (node, share) in planned_shares(&result, keyspace) {
            *loads.entry(node).or_default() += share / keyspace.busiest_share;
        }
    }
    assert!(loads.values().all(|load| *load < 1.0 + 1e-9), "{loads:?}");
}

#[test]
fn namespaces_with_their_own_clients_divide_the_rate() {
    let scenario = |rate: &str| {
        format!(
            "clients = {{ virginia = 1, frankfurt = 1 }}\n{RAFT}{}namespace = [
                {{ name = 'eu', jurisdiction = 'GDPR', clients = {{ frankfurt = 1 }} }},
                {{ name = 'us', jurisdiction = 'US', clients = {{ virginia = 1 }} }},
            ]",
            BULKY.replace("4500", rate)
        )
    };
    let result = search(&scenario("4000"));
    let rates = Vec::from_iter(result.keyspaces.iter().map(|keyspace| (keyspace.prefix.as_str(), keyspace.rate)));
    assert_eq!(rates, [("eu/", 2000.0), ("us/", 2000.0)]);
    for keyspace in &result.keyspaces {
        assert!(planned_shares(&result, keyspace).values().all(|share| *share <= keyspace.busiest_share + 1e-9), "{keyspace:?}");
    }
    let notes = result.table.notes.concat();
    assert!(notes.contains("4,000 operations a second in all: 2,000 for `eu` and 2,000 for `us`"), "{notes}");
    assert!(!result.warnings.concat().contains("Together"), "{:?}", result.warnings);

    let error = rejection(&scenario("40000"));
    assert!(error.contains("at most 32") && error.contains("40,000 operations a second in all: 20,000 for `eu`"), "{error}");
}

#[test]
fn parts_that_overload_a_machine_only_together_get_keyspaces_or_are_refused() {
    let scenario = |part_count: usize| {
        let parts = Vec::from_iter((0..part_count).map(|number| format!("{{ name = 'part{number}', clients = {{ ohio = 1 }} }}")));
        format!("clients = {{ ohio = 1 }}\n{RAFT}{BULKY}namespace = [{}]", parts.join(", "))
    };
    let whole = search(&scenario(0));
    let divided = search(&scenario(4));
    assert_eq!(Vec::from_iter(divided.keyspaces.iter().map(|keyspace| keyspace.rate)), [1125.0; 4]);
    assert!(!divided.warnings.concat().contains("Together"), "{:?}", divided.warnings);

    // No node gets more of the load than the busiest one does without the division.
    let mut node_rates = BTreeMap::<String, f64>::new();
    for keyspace in &divided.keyspaces {
        for (node, share) in planned_shares(&divided, keyspace) {
            *node_rates.entry(node).or_default() += share * keyspace.rate;
        }
    }
    let rate_max = whole.keyspaces[0].rate * whole.keyspaces[0].busiest_share;
    assert!(node_rates.values().all(|rate| *rate <= rate_max + 1e-6), "{node_rates:?} against {rate_max}");

    let error = rejection(&scenario(6));
    assert!(error.contains("together the namespaces need") && error.contains("share one keyspace"), "{error}");
}

#[test]
fn rule_alone_adds_no_load_and_the_verdict_says_so() {
    let scenario = format!("system.node_list = true\nclients = {{ ireland = 1 }}\n{RAFT}{BULKY}");
    let alone = search(&scenario);
    let result = search(&format!("{scenario}namespace = [{{ name = 'a', jurisdiction = 'EU' }}, {{ name = 'b', regions = ['ireland'] }}]"));
    assert_eq!(result.keyspaces, alone.keyspaces);
    assert_eq!(result.cost, alone.cost);
    assert!(result.table.notes.concat().contains("sizes nothing for `a` and `b`"), "{:?}", result.table.notes);
    let warning = "sized nothing for each of `a` and `b`, whose data must not go to another namespace or keyspace";
    assert!(result.warnings.concat().contains(warning), "{:?}", result.warnings);
}

#[test]
fn clients_that_get_no_share_of_the_rate_are_named() {
    let namespace = "namespace = [{ name = 'a', clients = { ireland = 1, paris = 1 } }]";
    let result = search(&format!("clients = {{ ireland = 1 }}\n{RAFT}{BULKY}{namespace}"));
    assert!(result.warnings.concat().contains("`[clients]` lacks paris, so the clients of `a` there"), "{:?}", result.warnings);
}

#[test]
fn region_beside_its_own_zone_is_not_a_third_region() {
    let result = search(
        "clients = { us-east-1a = 3, ireland = 1 }\nworkload.clients = 3\n\
         candidates = { replicas = 3, strategies = 'raft', regions = ['virginia', 'us-east-1a', 'ireland'] }",
    );
    let warnings = result.warnings.concat();
    assert!(warnings.contains("Add a third region") && !warnings.contains("regions_lost"), "{warnings}");
}

#[test]
fn node_list_keeps_its_nodes_and_the_rule_of_its_route() {
    let member = |(index, region): (usize, &&str)| {
        format!("{{ name = 'in-{region}', region = '{region}', peer = '127.0.0.1:2380{index}', client = '127.0.0.1:2379{index}' }}")
    };
    let members = Vec::from_iter(["ireland", "paris", "frankfurt", "virginia", "ohio"].iter().enumerate().map(member)).join(", ");
    let scenario = format!(
        "system.node_list = true\nmembers = [{members}]\nclients = {{ virginia = 3, ireland = 1 }}\n{RAFT}{BULKY}\
         keyspace = [{{ name = 'default-sharded', route = [{{ prefix = '', shards = 9, regions = ['ireland', 'paris', 'frankfurt'] }}] }}]"
    );
    let error = rejection(&scenario.replace("in-ireland", "ireland"));
    assert!(error.contains("also the name of a node"), "{error}");

    let result = search(&scenario);
    let written = System::from_toml(&result.cluster_toml).unwrap();
    assert_eq!(written.keyspaces[0].routes[0].regions, ["ireland", "paris", "frankfurt"]);
    assert_eq!(result.table.rows[1][1], "only ireland, paris and frankfurt");
    assert!(result.table.total.starts_with("The whole cluster has 11 nodes. The verdict needs only 9"), "{}", result.table.total);

    let warning = result.warnings.iter().find(|warning| warning.contains("the file's members")).unwrap();
    assert!(!warning.contains("removes"), "{warning}");
    assert!(written.members[5..].iter().all(|member| warning.contains(&member.name)), "{warning}");
}

#[test]
fn stated_shards_that_do_not_divide_evenly_get_only_the_nodes_that_the_verdict_names() {
    let scenario = format!("system.node_list = true\nclients = {{ ohio = 1 }}\n{RAFT}{}", BULKY.replace("4500", "4000"));
    let result = search(&format!("{scenario}keyspace = [{{ name = 'default-sharded', route = [{{ prefix = '', shards = 7 }}] }}]"));
    let keyspace = &result.keyspaces[0];
    assert!(keyspace.node_count < 21, "some nodes hold several shards: {keyspace:?}");
    assert_eq!(keyspace.node_count, result.cost.node_count);
    assert!(planned_shares(&result, keyspace).values().all(|share| *share <= keyspace.busiest_share + 1e-9), "{keyspace:?}");
    assert!(result.headline[0].ends_with(&format!("on {} nodes.", keyspace.node_count)), "{:?}", result.headline);
    assert!(result.cost.traffic.is_sign_positive());
}

#[test]
fn namespace_without_headroom_gets_a_warning_whose_rate_brings_shards() {
    let run = |rate: &str| search(&format!("clients = {{ ohio = 1 }}\n{RAFT}{}", BULKY.replace("4500", rate)));
    let busy = run("2500");
    assert_eq!(busy.keyspaces, []);
    assert!(busy.warnings.concat().contains("room to grow, such as 5000."), "{:?}", busy.warnings);

    let sharded = run("5000");
    assert_eq!(sharded.keyspaces.len(), 1);
    assert!(!sharded.warnings.concat().contains("headroom"), "{:?}", sharded.warnings);
}

#[test]
fn etcd_clients_are_warned_of_a_keyspace_whose_name_fits_the_limit() {
    let result = search(&format!(
        "clients = {{ ohio = 1 }}\n{RAFT}workload = {{ clients = 2, api = 'etcd' }}\n[[namespace]]\nname = '{}'\n{BULKY}",
        "n".repeat(60)
    ));
    let name = &result.keyspaces[0].name;
    assert_eq!(&System::from_toml(&result.cluster_toml).unwrap().keyspaces[0].name, name);
    assert!(result.warnings.concat().contains(&format!("etcd clients cannot use `{name}`")), "{:?}", result.warnings);
}

#[test]
fn load_that_shards_cannot_carry_is_refused_with_the_reason() {
    let cases = [
        ("workload = { rate = 200000, conflicts = 0.5 }", "shards do not help a hot key, and up to 50"),
        ("workload = { rate = 200000, api = 'zookeeper' }", "ZooKeeper's tree"),
        ("workload = { rate = 1000000 }", "a node list has at most 32"),
        ("workload = { rate = 200000 }\nlink = [{ bandwidth = '100 Mbit/s' }]", "a link between regions is saturated"),
        ("workload = { rate = 2000 }\nlimits = { pending_commands_max = 16 }", "the machines are not the limit"),
        ("namespace = [{ name = 'a', local_reads = '300 ms', workload = { rate = 200000 } }]", "the `local_reads` of `a`"),
    ];
    for (tables, reason) in cases {
        let error = rejection(&format!("{CLIENTS}{RAFT}{tables}"));
        assert!(error.contains("no candidate sustains") && error.contains(reason), "{tables}: {error}");
    }

    let fixed_members = rejection(&SHOP.system_toml);
    assert!(fixed_members.contains("a file with fixed members"), "{fixed_members}");
}

#[test]
#[ignore = "cargo xtask full lab"]
fn suggested_regional_namespaces_are_faster() {
    let run = |namespaces: &str| {
        let scenario = Scenario::from_toml(&format!("{CLIENTS}{RAFT}workload = {{ clients = 6 }}\n{namespaces}")).unwrap();
        Search::new(&scenario).unwrap().seeds(1).crossovers(false).run().unwrap().result()
    };
    let shared = run("");
    assert!(suggestion(&shared, "separate namespaces for virginia, for ireland and for tokyo").is_some(), "{:?}", shared.suggestions);

    let regions = ["virginia", "ireland", "tokyo"];
    let divided = run(&regions.map(|region| format!("[[namespace]]\nname = '{region}'\nclients = {{ \"{region}\" = 1 }}\n")).concat());
    let shared_ms = shared.recommendations[0].writes.unwrap().mean_ms;
    for recommendation in &divided.recommendations[1..] {
        assert!(recommendation.writes.unwrap().mean_ms < 0.75 * shared_ms, "{shared_ms} ms: {recommendation:?}");
    }
    assert_eq!(divided.suggestions, [""; 0]);
    assert_eq!(search(&format!("{RAFT}clients = {{ ireland = 1, paris = 1, frankfurt = 1 }}")).suggestions, [""; 0]);
}

#[test]
fn options_are_not_repeated_once_taken() {
    let scenario = "clients = { virginia = 5, ohio = 4, tokyo = 1 }\nworkload = { rate = 500, reads = 0.999 }\n\
        candidates = { strategies = 'raft', replicas = 3, regions = ['virginia', 'ohio', 'montreal', 'tokyo', 'osaka', 'seoul'] }\n";
    let run = |text: &str| Search::new(&Scenario::from_toml(text).unwrap()).unwrap().seeds(1).crossovers(false).run().unwrap().result();
    let shared = run(scenario);
    assert!(suggestion(&shared, "divided by region").is_some());
    let divided = run(&format!("{scenario}namespace = [{{ name = 'jp', clients = {{ tokyo = 1 }} }}]"));
    assert_eq!(suggestion(&divided, "divided by region"), None);

    let lease_ms = milliseconds(suggestion(&shared, "local_reads").unwrap())[0];
    let taken = run(&format!("{scenario}namespace = [{{ name = 'flags', local_reads = '{lease_ms} ms' }}]"));
    assert_eq!(suggestion(&taken, "local_reads"), None);
}

#[test]
fn suggested_lease_lasts_through_the_loss_of_a_region() {
    let result = search(
        "clients = { tokyo = 1, frankfurt = 1 }\ngoals = { regions_lost = 1 }\nworkload = { clients = 2, reads = 0.9999 }\n\
         candidates = { regions = ['tokyo', 'osaka', 'frankfurt', 'paris'], replicas = 4, strategies = 'multipaxos' }",
    );
    // Without Osaka, Tokyo renews its lease in Europe, which is over 200 ms away.
    let leases_ms = Vec::from_iter(result.suggestions.iter().flat_map(|text| milliseconds(text)));
    assert!(leases_ms.iter().all(|lease_ms| *lease_ms >= 300.0), "{:?}", result.suggestions);
    assert_eq!(result.recommendations[0].quorums.map(|(prepare, ..)| prepare), Some(2), "healthy reads must stay in Japan");
}

#[test]
fn local_reads_are_named_with_the_price_that_diff_shows_and_never_chosen() {
    let run = |workload: &str, key: &str| {
        search(&format!("{CLIENTS}{RAFT}workload = {{ clients = 3 }}\n[[namespace]]\nname = 'flags'\nworkload = {{ {workload} }}\n{key}"))
    };
    let result = run("rate = 500, reads = 0.999", "");
    let text = suggestion(&result, "In `flags`, `local_reads").unwrap();
    let [lease_ms] = milliseconds(text)[..] else { panic!("{text}") };
    assert!(!result.cluster_toml.contains("local_reads") && !result.system_toml.contains("local_reads"));

    let system = System::from_toml(&result.cluster_toml).unwrap();
    let mut leased = system.clone();
    leased.namespaces[0].local_reads = Some(std::time::Duration::from_millis(lease_ms as u64));
    let plan = concur::apply::plan(&leased, &Observed::of(&system).unwrap()).unwrap();
    assert_eq!(plan.warnings, [""; 0], "the lease is long enough");

    let mean_ms = |by_region: &BTreeMap<String, std::time::Duration>| {
        let regions = result.recommendations[1].by_region.iter();
        regions.map(|region| region.share * by_region[&region.region].as_secs_f64() * 1e3).sum::<f64>()
    };
    let (before, after) = (plan.latencies[0].before.as_ref().unwrap(), plan.latencies[0].after.as_ref().unwrap());
    assert!((mean_ms(&after.regions) - mean_ms(&before.regions) - 1.25 * lease_ms).abs() <= 1.0, "{text} {plan}");
    assert!(mean_ms(&after.strong_reads) < 0.9 * mean_ms(&before.strong_reads), "{text} {plan}");

    for workload in ["rate = 500, reads = 0.99", "rate = 1, reads = 0.5", "rate = 500, reads = 0.999, level = 'eventual'"] {
        assert_eq!(suggestion(&run(workload, ""), "local_reads"), None, "{workload}");
    }
    let stated = run("rate = 500, reads = 0.999", "local_reads = '300 ms'");
    assert_eq!(suggestion(&stated, "local_reads"), None);
    assert!(stated.explanations().iter().any(|(_, text)| text.contains("leave out its `local_reads`")), "{:?}", stated.warnings);
}
