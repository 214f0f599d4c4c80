//! Checks the lab's predictions against real processes, with `--distance` injecting the delays between their regions.
//!
//! The lab's costs are those of an optimised build, which `CONCUR_TEST_BINARY` names. A step of the debug build takes several times as long.

mod gallery;
mod pause;
mod shards;

use crate::{binary, concur};
use concur::{RoundTrips, Scenario, System};
use concur_client::admin::Admin;
use concur_client::directory::{ClusterView, DirectoryRequest, RegionRule};
use concur_client::{Level, Options, Store};
use concur_directory::QuorumChoice;
use concur_lab::Search;
use concur_proto::etcdserverpb::PutRequest;
use concur_sim::load::{self, Bench, Cost, Load};
use concur_testkit::grpc::kv_client;
use concur_testkit::{Cluster, CommandExt, Server, StartMode, TempDir};
use serde_json::Value;
use std::time::{Duration, Instant};

/// The largest allowed relative error of the measurement against the prediction.
const TOLERANCE: f64 = 0.15;
/// A local read takes about a millisecond, so its error is absolute.
const LOCAL_READ_TOLERANCE_MS: f64 = 2.0;
/// The round trip that the lab assumes between a client and a member in the same region.
const LOCAL_ROUND_TRIP: Duration = Duration::from_micros(500);
/// The mean delay that the lab's jitter adds to a round trip. `--distance` adds none.
const ROUND_TRIP_JITTER: Duration = Duration::from_millis(1);
/// A member's share of one core. Five members and the load generator must fit on two cores.
const CPU_PERCENT: u32 = 15;
/// The ratio of two single measurements varies by about as much as the tolerance.
const CAPACITY_ROUNDS: usize = 10;
/// The least work that the lab keeps in flight to find a peak. With less, the batches of several members do not fill.
const BACKLOG: Duration = Duration::from_millis(160);
/// The clients of the run that estimates this machine's throughput, and the fewest of any run.
const CLIENTS_MIN: usize = 1024;
const WARM_UP_WRITES: usize = 10;
const MEASURED_WRITES: usize = 41;

fn cluster(size: usize) -> Cluster {
    Cluster::new(Server::Concur(binary().into()), TempDir::new("lab"), size)
}

/// The median time by which a timer fires late, which is about a millisecond. `--distance` uses one timer in each direction.
async fn measure_timer_lateness() -> Duration {
    let mut samples = Vec::new();
    for step in 0..50 {
        let deadline = Instant::now() + Duration::from_micros(5_000 + 20 * step);
        tokio::time::sleep_until(deadline.into()).await;
        samples.push(deadline.elapsed());
    }
    samples.sort_unstable();
    samples[samples.len() / 2]
}

/// Starts the recommended system on free ports.
fn start_recommended_system(cluster: &mut Cluster, mut system: System) {
    for (i, member) in system.members.iter_mut().enumerate() {
        (member.peer, member.client) = (cluster.peer_address(i).into(), cluster.client_address(i).into());
    }
    (0..cluster.size()).for_each(|i| cluster.set_start_mode(i, StartMode::ConfigFile));
    std::fs::write(cluster.config_path(), system.to_toml()).unwrap();
    for (i, member) in system.members.iter().enumerate() {
        let other_members = system.members.iter().filter(|other| other.name != member.name);
        let emulated_rtts =
            other_members.map(|other| format!("{}={}us", other.name, round_trip(&system, &member.region, &other.region).as_micros()));
        cluster.start_with(i, &["--name", &member.name, "--distance", &emulated_rtts.collect::<Vec<_>>().join(",")]);
    }
}

fn round_trip(system: &System, a: &str, b: &str) -> Duration {
    RoundTrips::new(&system.links).with_places().between(a, b).map(|round_trip| round_trip.time).unwrap_or_default()
}

/// The mean round trip between a client and its member in the lab. `--distance` delays only peer traffic, so a measurement lacks this.
fn client_round_trip(system: &System, region: &Value) -> Duration {
    let [client, member] = ["region", "nearest_replica"].map(|key| region[key].as_str().unwrap());
    round_trip(system, client, member).max(LOCAL_ROUND_TRIP) + ROUND_TRIP_JITTER
}

/// The median latency of one client's writes, through the API that serves the recommendation's namespace.
async fn median_write_latency(address: String, namespace: String, is_etcd: bool, key: String, client_round_trip: Duration) -> Duration {
    let (mut etcd, native_store) = (kv_client(&address), Store::open(Options { namespace, ..Options::new([address.clone()]) }).unwrap());
    let mut latencies = Vec::new();
    for write in 0..WARM_UP_WRITES + MEASURED_WRITES {
        let (key, started_at) = (format!("{key}/{}", write % 16), Instant::now());
        if is_etcd {
            etcd.put(PutRequest { key: key.into(), value: vec![b'.'; 256].into(), ..PutRequest::default() }).await.unwrap();
        } else {
            native_store.put(key, vec![b'.'; 256]).await.unwrap();
        }
        latencies.push(started_at.elapsed());
        // Without this pause, a remote client would write more often than it can, and delay the local ones.
        tokio::time::sleep(client_round_trip).await;
    }
    latencies.drain(..WARM_UP_WRITES);
    latencies.sort_unstable();
    latencies[MEASURED_WRITES / 2]
}

/// The median latency of reads of a key that was written through this member.
async fn median_read_latency(address: &str, namespace: String, key: String, level: Level) -> Duration {
    let (store, mut latencies) =
        (Store::open(Options { namespace, prefer_nearest: false, ..Options::new([address]) }).unwrap(), Vec::new());
    for _ in 0..101 {
        let started_at = Instant::now();
        assert!(store.get(&key).level(level).await.unwrap().is_some());
        latencies.push(started_at.elapsed());
    }
    latencies.sort_unstable();
    latencies[latencies.len() / 2]
}

/// Waits until each region's nearest member serves writes, and the recommended member leads.
async fn wait_until_serving(cluster: &Cluster, system: &System, recommendation: &Value) {
    let member_in = |region: &Value| system.members.iter().position(|member| *region == member.region).unwrap();
    let namespace = recommendation["namespace"].as_str().unwrap().to_owned();
    for region in recommendation["by_region"].as_array().unwrap() {
        let address = cluster.client_address(member_in(&region["nearest_replica"]));
        cluster.cli().retry(&format!("put k v -n {namespace} --endpoints {address}"));
    }
    if !recommendation["leader"].is_null() {
        let leader = member_in(&recommendation["leader"]);
        let store = Store::open(Options { namespace: namespace.clone(), ..Options::new([cluster.client_address(leader)]) }).unwrap();
        let is_leader = async || {
            let status = store.client().status().await.remove(0).1.map_err(|error| error.to_string())?;
            let is_leader = status.groups.iter().any(|group| group.namespace == namespace && group.leader == status.node);
            if is_leader { Ok(()) } else { Err(format!("{} is not the leader yet", status.name)) }
        };
        cluster.retry(is_leader).await;
    }
}

async fn check_recommendation(cluster: &Cluster, system: &System, recommendation: &Value) {
    wait_until_serving(cluster, system, recommendation).await;

    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let member_in = |region: &Value| system.members.iter().position(|member| *region == member.region).unwrap();
    let (namespace, is_etcd) = (text(&recommendation["namespace"]), recommendation["serves_etcd_api"] == true);
    let regions = recommendation["by_region"].as_array().unwrap();
    let client = |region: &Value| {
        let address = cluster.client_address(member_in(&region["nearest_replica"])).to_owned();
        tokio::spawn(median_write_latency(address, namespace.clone(), is_etcd, text(&region["region"]), client_round_trip(system, region)))
    };

    // Every write takes at least one injected round trip, which late timers lengthen by more than the lab's jitter does.
    let injection_error = (2 * measure_timer_lateness().await).saturating_sub(ROUND_TRIP_JITTER);
    println!("subtracting {injection_error:.1?} from writes, for late timers");

    let mut mispredictions = Vec::new();
    for (region, client) in regions.iter().zip(regions.iter().map(client).collect::<Vec<_>>()) {
        let client_round_trip = client_round_trip(system, region);
        let (predicted_ms, measured_ms) = (
            region["writes"]["median_ms"].as_f64().unwrap(),
            (client.await.unwrap().saturating_sub(injection_error) + client_round_trip).as_secs_f64() * 1e3,
        );
        let line = format!(
            "{namespace} ({}), {}: predicted {predicted_ms:.0} ms, measured {measured_ms:.0} ms",
            recommendation["strategy"], region["region"]
        );
        println!("{line}");
        mispredictions.extend(((measured_ms / predicted_ms - 1.0).abs() > TOLERANCE).then_some(line));
        if let Some(predicted_ms) = region["reads"]["median_ms"].as_f64() {
            let (address, key) = (cluster.client_address(member_in(&region["nearest_replica"])), text(&region["region"]) + "/0");
            let read_latency = median_read_latency(address, namespace.clone(), key, Level::Eventual).await;
            let measured_ms = (read_latency + client_round_trip).as_secs_f64() * 1e3;
            let line = format!("{namespace}, reads in {}: predicted {predicted_ms:.1} ms, measured {measured_ms:.1} ms", region["region"]);
            println!("{line}");
            mispredictions
                .extend(((measured_ms - predicted_ms).abs() > (TOLERANCE * predicted_ms).max(LOCAL_READ_TOLERANCE_MS)).then_some(line));
        }
    }
    assert!(mispredictions.is_empty(), "{mispredictions:#?}");
}

fn run_lab(cluster: &Cluster, scenario: &str) -> Value {
    std::fs::write(cluster.dir().join("scenario.toml"), scenario).unwrap();
    concur().args(["lab", "scenario.toml", "--seeds", "2"]).current_dir(&**cluster.dir()).json_output()
}

/// Returns the recommended system.
async fn check_scenario(scenario: &str) -> System {
    let mut cluster = cluster(9);
    let result = run_lab(&cluster, scenario);
    let system = System::from_toml(result["system_toml"].as_str().unwrap()).unwrap();
    start_recommended_system(&mut cluster, system.clone());
    for recommendation in result["recommendations"].as_array().unwrap() {
        check_recommendation(&cluster, &system, recommendation).await;
    }
    system
}

/// Checks that a namespace has exactly the recommended voters, strategy, order, quorums and rule.
#[track_caller]
fn assert_deployed(view: &ClusterView, recommendation: &Value) {
    let namespace = view.namespace(recommendation["namespace"].as_str().unwrap()).unwrap();
    let voters = view.nodes.iter().filter(|node| namespace.voters.contains(&node.name));
    let mut regions: Vec<String> = voters.map(|node| node.region.clone()).collect();
    let mut recommended_regions: Vec<String> = serde_json::from_value(recommendation["regions"].clone()).unwrap();
    regions.sort_unstable();
    recommended_regions.sort_unstable();

    let quorums = match serde_json::from_value(recommendation["quorums"].clone()).unwrap() {
        _ if recommendation["quorums_by_region"] == true => QuorumChoice::ByRegion,
        Some((prepare, accept, fast)) => QuorumChoice::Sizes { prepare, accept, fast },
        None => QuorumChoice::Majority,
    };
    let rule = recommendation["jurisdiction"].as_str().map_or(RegionRule::Anywhere, |name| RegionRule::Jurisdiction(name.into()));

    println!(
        "{}: {} in {regions:?}, quorums: {}, regions: {}",
        namespace.name, namespace.strategy, namespace.quorums, namespace.spec.regions
    );
    assert_eq!(regions, recommended_regions);
    assert_eq!(recommendation["strategy"], namespace.strategy);
    assert_eq!(namespace.is_per_key, recommendation["order"] == "per-key");
    assert_eq!(namespace.quorums, quorums);
    assert_eq!(namespace.spec.regions, rule);
}

/// Starts the lab's `cluster.toml` as a node list, applies it, and checks the namespaces, their leaders and their latencies.
async fn check_node_list(scenario: &str) {
    let mut cluster = cluster(12);
    let result = run_lab(&cluster, scenario);
    let mut system = System::from_toml(&std::fs::read_to_string(cluster.dir().join("lab/cluster.toml")).unwrap()).unwrap();
    for namespace in &mut system.namespaces {
        // The nodes share one host, so they cannot all bind this port.
        namespace.etcd_port = None;
    }
    start_recommended_system(&mut cluster, system.clone());

    let cli = cluster.cli_at(&[0]);
    let file = cluster.config_path().display().to_string();
    cli.retry("put k v");
    // The cluster starts with five voters and majorities, which survive more failures than the verdict's smaller write quorum.
    println!("{}", cli.run(&format!("apply {file} --yes --allow tolerance:default")));
    cli.run(&format!("diff {file} --strict"));

    let admin = Admin::open(Options::new([cluster.client_address(0)])).unwrap();
    let view = admin.send(DirectoryRequest::list()).await.unwrap();
    let recommendations = result["recommendations"].as_array().unwrap();
    for recommendation in recommendations {
        assert_deployed(&view, recommendation);
    }

    for mut recommendation in recommendations.iter().cloned() {
        // In a node list, the client port serves `default` to etcd's clients, whatever its order.
        recommendation["serves_etcd_api"] = (recommendation["namespace"] == "default").into();
        check_recommendation(&cluster, &system, &recommendation).await;
    }
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn shop_runs_as_recommended_on_a_node_list() {
    check_node_list("clients = { virginia = 3, ireland = 2, tokyo = 1 }\nworkload = { api = 'etcd' }").await;
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn regulated_namespace_runs_as_recommended_on_a_node_list() {
    let scenario = r#"
        clients = { "New York" = 3, Germany = 2 }
        namespace = [{ name = "customers", jurisdiction = "GDPR", workload = { reads = 0.9, needs = ["see-own-edits"] } }]
    "#;
    check_node_list(scenario).await;
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn default_scenario_matches_predicted_latency() {
    check_scenario("clients = { virginia = 3, oregon = 2, ireland = 2, tokyo = 1, sao-paulo = 1 }\nworkload = { clients = 5 }").await;
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn etcd_scenario_matches_predicted_latency() {
    check_scenario(
        "clients = { virginia = 3, oregon = 1, ireland = 1, tokyo = 1, sydney = 1 }\nworkload = { clients = 5, api = \"etcd\" }",
    )
    .await;
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn jurisdiction_scenario_matches_predicted_latency() {
    let scenario = r#"
        clients = { virginia = 2, oregon = 1, ireland = 1 }
        workload = { clients = 3, api = "native" }
        candidates = { regions = ["virginia", "oregon", "ireland", "stockholm", "milan"], strategies = ["raft", "epaxos"] }
        namespace = [{ name = "customers", jurisdiction = "EU", clients = { ireland = 1, stockholm = 1, virginia = 1 } }]
    "#;
    check_scenario(scenario).await;
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn observers_match_predicted_latency() {
    let scenario = r#"
        clients = { virginia = 3, oregon = 2, ireland = 2, sydney = 1, sao-paulo = 1 }
        workload = { clients = 5, api = "etcd", reads = 0.8, level = "eventual" }
        candidates = { strategies = "raft", replicas = 3, regions = ["virginia", "oregon", "ireland", "sydney", "sao-paulo"] }
    "#;
    assert_eq!(check_scenario(scenario).await.observers.len(), 2);
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn separate_namespaces_match_predicted_latency() {
    let scenario = r#"
        clients = { virginia = 3, ireland = 2, sao-paulo = 1 }
        workload = { clients = 3, api = "etcd" }
        candidates = { strategies = "raft", replicas = 3, regions = ["virginia", "ireland", "sao-paulo", "singapore", "tokyo", "sydney"] }
        namespace = [{ name = "asia", clients = { singapore = 3, tokyo = 1, sydney = 1 } }]
    "#;
    let system = check_scenario(scenario).await;
    assert_eq!(system.namespaces[0].members, system.observers, "the namespaces share no voter");
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn neighbouring_regions_match_predicted_latency() {
    let system = check_scenario("clients = { virginia = 3, ireland = 2, tokyo = 1 }\nworkload = { clients = 3, api = \"etcd\" }").await;
    assert!(system.members.iter().any(|member| !["virginia", "ireland", "tokyo"].contains(&member.region.as_str())));
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn cities_with_rare_writes_match_predicted_latency() {
    let scenario = r#"
        clients = { "New York" = 3, Lagos = 1, Berlin = 1 }
        workload = { clients = 3, api = "etcd", reads = 0.999, needs = ["stale-is-fine"] }
    "#;
    check_scenario(scenario).await;
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full lab"]
async fn cheapest_system_matches_predicted_latency() {
    let scenario = r#"
        clients = { virginia = 2, oregon = 1, frankfurt = 1 }
        workload = { clients = 3, api = "etcd" }
        candidates = { objective = "cost", p99_max = "150 ms" }
    "#;
    check_scenario(scenario).await;
}

/// The peak write throughput of Raft in one region, with the clients spread over the members.
fn predict_capacity(replicas: usize) -> f64 {
    let text = r#"
        clients = { ohio = 1 }
        candidates = { regions = ["ohio"], strategies = "raft", objective = "throughput" }
    "#;
    let scenario = Scenario::from_toml(text).unwrap();
    let search = Search::new(&scenario).unwrap().replicas([replicas]).keep_quorums().keep_volume();
    search.seeds(5).crossovers(false).run().unwrap().recommendations()[0].objective_value
}

/// The same on real processes, each with a CPU quota.
async fn measure_capacity(replicas: usize, clients: usize) -> f64 {
    let mut cluster = cluster(replicas).start_all();
    cluster.put(0, "k", "v").await;
    let pids: Vec<u32> = (0..replicas).map(|i| cluster.process(i).id()).collect();

    let mut bench = concur();
    bench.args(["bench", "--endpoints", &cluster.client_addresses().join(","), "--duration", "5s", "--clients", &clients.to_string()]);
    let report = concur_bench_suites::with_cpu_quotas(&pids, CPU_PERCENT, || {
        let report = bench.json_output();
        drop(cluster);
        report
    });
    report.unwrap()["throughput"].as_f64().unwrap()
}

/// Only the ratios are compared, because the absolute capacity depends on the machine.
#[tokio::test]
#[ignore = "measures throughput, as root: cargo xtask full lab"]
async fn capacity_by_replica_count_matches_equal_cpu_quotas() {
    let clients = ((measure_capacity(5, CLIENTS_MIN).await * BACKLOG.as_secs_f64()) as usize).max(CLIENTS_MIN);
    let mut rounds = Vec::new();
    for _ in 0..CAPACITY_ROUNDS {
        rounds.push([measure_capacity(3, clients).await, measure_capacity(1, clients).await, measure_capacity(5, clients).await]);
    }
    println!("writes/s of 3, 1 and 5 replicas, with {clients} clients: {rounds:.0?}");

    let total = |column: usize| rounds.iter().map(|round| round[column]).sum::<f64>();
    for (replicas, measured) in [(3, total(0) / total(1)), (5, total(2) / total(1))] {
        let predicted = predict_capacity(replicas) / predict_capacity(1);
        println!("{replicas} replicas against one: predicted {predicted:.2}, measured {measured:.2}");
        assert!((measured / predicted - 1.0).abs() <= TOLERANCE);
    }
}

/// A leader bundles batches only if the members are near and busy, and then the machine determines the throughput. So this fits the lab's
/// model to this machine first.
#[tokio::test]
#[ignore = "measures throughput: cargo xtask full lab"]
async fn fitted_model_matches_throughput_with_bundles() {
    let mut cluster = cluster(3).with_env("CONCUR_LOG", "info,concur_node::driver::replica_group=debug").start_all();
    cluster.put(0, "k", "v").await;
    let pids = [0, 1, 2].map(|i| cluster.process(i).id().to_string()).join(",");
    let measurements = [1, 8, 64, 256].map(|clients| {
        let mut bench = concur();
        bench.args(["bench", "--endpoints", &cluster.endpoints(&[0, 1, 2]), "--server-pids", &pids]);
        let report = bench.args(["--duration", "5s", "--clients", &clients.to_string()]).json_output();
        let fields = ["/throughput", "/latency/p50_us", "/servers/cpu_us_per_op", "/generator_cpu_us_per_op"];
        let [throughput, p50_us, servers_us, generator_us] = fields.map(|field| report.pointer(field).and_then(Value::as_f64).unwrap());
        Bench { clients, throughput, p50_us, servers_us, generator_us }
    });
    assert!((0..3).any(|i| cluster.log(i).contains("bundle wait timed out")), "no leader waited for a bundle");
    let (raft, cores) = (concur_decision::find("raft").unwrap(), std::thread::available_parallelism().unwrap().get());
    let cost = Cost::fit(&measurements, raft, cores).unwrap();
    for &Bench { clients, throughput, .. } in &measurements[2..] {
        let predicted = load::run(&Load::of_bench(raft, clients, cores, cost)).unwrap().throughput;
        println!("{clients} clients: predicted {predicted:.0} writes/s, measured {throughput:.0}");
        assert!((throughput / predicted - 1.0).abs() <= TOLERANCE, "{measurements:#?} {cost:?}");
    }
}
