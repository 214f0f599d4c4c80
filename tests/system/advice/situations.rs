//! `concur advise` under running clients: its verdicts, their effect, and the autopilot.

use super::start_cluster;
use crate::concur;
use concur_client::{Options, Store};
use concur_testkit::{Cluster, CommandExt, Process};
use serde_json::Value;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const REGIONS: [&str; 3] = ["virginia", "ireland", "tokyo"];
const ROUND_TRIPS_MS: [[u64; 3]; 3] = [[0, 100, 240], [100, 0, 200], [240, 200, 0]];
/// How long the clients run after a change before they are measured.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// How long the first setup is measured, and how long each later one.
const WINDOW: Duration = Duration::from_secs(30);
const MEASURING_TIME: Duration = Duration::from_secs(10);
const PER_KEY_EPAXOS: &str = "decision_making = \"epaxos\"\norder = \"per-key\"\n";
/// Setups whose measured latencies differ by less are equally good.
const TIE_SHARE: f64 = 0.05;

/// An acknowledged write: the member, the key, its start and its latency.
type Acknowledgement = (usize, String, Instant, Duration);

/// Closed-loop writers on the namespace `orders`.
struct Clients {
    acknowledgements: Arc<Mutex<Vec<Acknowledgement>>>,
    /// Dropping it stops the writers. They have their own thread, because the tests block on commands.
    stop: oneshot::Sender<()>,
}

impl Clients {
    /// Starts one writer at each listed member. Every write has a new key, unless all use the hot one.
    fn start(cluster: &Cluster, members: &[usize], has_hot_key: bool) -> Self {
        let (acknowledgements, (stop, stopped)) = (Arc::<Mutex<Vec<_>>>::default(), oneshot::channel());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for (client, &member) in members.iter().enumerate() {
            let _context = runtime.enter();
            let (store, acknowledgements) = (open_store(cluster, member), acknowledgements.clone());
            runtime.spawn(async move {
                for number in 0..u64::MAX {
                    let (key, started_at) = (if has_hot_key { "hot".into() } else { format!("{client}/{number}") }, Instant::now());
                    if store.put(key.clone(), "value").await.is_ok() {
                        acknowledgements.lock().unwrap().push((member, key, started_at, started_at.elapsed()));
                    }
                }
            });
        }
        std::thread::spawn(move || runtime.block_on(stopped));
        Self { acknowledgements, stop }
    }

    /// The number of writes and their mean latency in ms at each member, for `duration` after [`SETTLING_TIME`].
    async fn measure(&self, member_count: usize, duration: Duration) -> Vec<(f64, f64)> {
        let start = Instant::now() + SETTLING_TIME;
        tokio::time::sleep_until((start + duration).into()).await;
        let acknowledgements = self.acknowledgements.lock().unwrap();
        let at_member = |member: usize| {
            let own = acknowledgements.iter().filter(|(at, _, started_at, _)| *at == member && *started_at >= start);
            let (count, total_ms) =
                own.fold((0.0, 0.0), |(count, total), (.., latency)| (count + 1.0, total + latency.as_secs_f64() * 1e3));
            (count, if count > 0.0 { total_ms / count } else { duration.as_secs_f64() * 1e3 })
        };
        (0..member_count).map(at_member).collect()
    }

    /// Stops the writers, and checks that each key has at least as many versions as acknowledged writes.
    async fn assert_nothing_lost(self, cluster: &Cluster) {
        drop(self.stop);
        let acknowledgements = self.acknowledgements.lock().unwrap().clone();
        let store = open_store(cluster, 0);
        let stored = cluster.retry(async || store.get_prefix("").await).await.kvs;
        let mut versions: std::collections::BTreeMap<_, _> = stored.iter().map(|kv| (&kv.key[..], kv.version)).collect();
        for (_, key, ..) in &acknowledgements {
            let version = versions.entry(key.as_bytes()).or_default();
            *version -= 1;
            assert!(*version >= 0, "an acknowledged write to {key} is lost");
        }
    }
}

fn open_store(cluster: &Cluster, member: usize) -> Store {
    Store::open(Options { namespace: "orders".into(), prefer_nearest: false, ..Options::new([cluster.client_address(member)]) }).unwrap()
}

fn command(cluster: &Cluster, line: &str) -> Command {
    cluster.cli_at(&[0]).command(&format!("{line} --namespace orders"))
}

/// Gives the namespace a strategy and a leader.
fn set_up(cluster: &Cluster, strategy: &str, leader: Option<&str>) {
    let present = || {
        command(cluster, "advise --window 2s -o json").output().ok().and_then(|output| serde_json::from_slice::<Value>(&output.stdout).ok())
    };
    cluster.wait_for("the setup", || {
        let present = present()?["namespaces"][0]["present"].clone();
        let line = match leader {
            _ if present["strategy"].as_str()? != strategy => format!("strategy switch {strategy}"),
            Some(leader) if present["leader"] != leader => format!("member move-leader {leader}"),
            _ => return Some(()),
        };
        command(cluster, &line).output().unwrap();
        None
    });
}

#[tokio::test]
async fn misplaced_leader_is_reported_and_moves_only_with_apply() {
    let cluster = start_distant_cluster(REGIONS, ROUND_TRIPS_MS, "");
    set_up(&cluster, "raft", Some("n2"));
    assert_eq!(command(&cluster, "advise").json_output()["namespaces"][0]["verdict"], "too-few-requests");
    let clients = Clients::start(&cluster, &[0; 12], false);
    let advise = |line: &str| command(&cluster, line).json_output();
    let advice = cluster
        .wait_for("advice", || Some(advise("advise --window 8s")["namespaces"][0].clone()).filter(|advice| advice["verdict"] == "change"));
    assert_eq!(advice["alternatives"][0]["commands"], serde_json::json!(["concur member move-leader n0 --namespace orders"]));
    assert_advice_is_written(&cluster);
    assert_eq!(advise("advise")["namespaces"][0]["present"]["leader"], "n2");
    // The operator's choice outlasts this epoch, and would override `lead`.
    cluster.cli_at(&[0]).retry("region add paris");
    command(&cluster, "quorums set --prepare 2 --accept 2 --fast 2 --allow tolerance:default").json_output();
    let apply = || advise("advise --window 8s --apply --verify-time 4s")["applied"].get(0).cloned();
    assert_eq!(cluster.wait_for("applied advice", apply)["namespace"], "orders");
    assert_eq!(advise("advise")["namespaces"][0]["present"]["leader"], "n0");
    clients.assert_nothing_lost(&cluster).await;
}

/// Checks that `--write` puts the leader n0 into a copy of the cluster's file, once.
fn assert_advice_is_written(cluster: &Cluster) {
    let file = cluster.dir().file("advised.toml");
    let text = format!("# Production\n{}", std::fs::read_to_string(cluster.config_path()).unwrap());
    std::fs::write(&file, &text).unwrap();

    for is_changed in [true, false] {
        let write = || command(cluster, &format!("advise --window 8s --write {file}")).json_output()["written"].clone();
        let outcome = cluster.wait_for("written advice", || Some(write()).filter(|outcome| outcome["namespaces"][0] == "orders"));
        assert_eq!(outcome["changed"], is_changed);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), text.replace("name = \"orders\"\n", "name = \"orders\"\nlead = [\"n0\"]\n"));
    }
}

/// Starts a cluster at twice the distances. Its members share a few processors, whose delays then matter half as much.
fn start_distant_cluster<const N: usize>(regions: [&str; N], round_trips_ms: [[u64; N]; N], namespace_keys: &str) -> Cluster {
    let sections = format!("[timeouts]\nheartbeat = \"200 ms\"\nelection = \"4 s\"\n[[namespace]]\nname = \"orders\"\n{namespace_keys}");
    start_cluster(regions, round_trips_ms.map(|row| row.map(|ms| 2 * ms)), &sections)
}

/// Applies the advice, and measures it and every other leader and strategy. Then checks, in this order, that no write is lost, that the gain
/// is within a fifth of the prediction, and that the advice measures best. Returns the advice.
async fn check_advice(cluster: &Cluster, situation: &str, clients: Clients) -> Value {
    let before = clients.measure(cluster.size(), WINDOW).await;
    // Like the advisor, this weights each member by its writes before the change.
    let mean_ms = |latencies: &[(f64, f64)]| {
        before.iter().zip(latencies).map(|((count, _), (_, ms))| count * ms).sum::<f64>()
            / before.iter().map(|(count, _)| count).sum::<f64>()
    };
    let (report, window_s, verify_s) = (cluster.dir().file("report.html"), WINDOW.as_secs(), MEASURING_TIME.as_secs());
    let result = command(cluster, &format!("advise --window {window_s}s --apply --verify-time {verify_s}s --out {report}")).json_output();
    let (advice, applied) = (&result["namespaces"][0], &result["applied"][0]);
    let advised_ms = mean_ms(&clients.measure(cluster.size(), MEASURING_TIME).await);
    println!("{situation}: {}; the clients measure {:.0} ms, then {advised_ms:.0} ms; {applied}", advice["summary"], mean_ms(&before));
    let leaders: Vec<String> = (0..cluster.size()).map(|i| format!("n{i}")).collect();
    let leaderless =
        concur::strategies().iter().filter(|strategy| !strategy.traits.has_leader).map(|strategy| (strategy.traits.name, None));
    let mut rivals = Vec::new();
    for (strategy, leader) in leaders.iter().map(|leader| ("raft", Some(leader.as_str()))).chain(leaderless) {
        let is_this =
            |alternative: &&Value| alternative["setup"]["strategy"] == strategy && alternative["setup"]["leader"].as_str() == leader;
        let predicted_ms = advice["alternatives"].as_array().unwrap().iter().find(is_this).and_then(|it| it["predicted_ms"].as_f64());
        if applied.is_object() && is_this(&&advice["alternatives"][0]) {
            continue;
        }
        set_up(cluster, strategy, leader);
        let ms = mean_ms(&clients.measure(cluster.size(), MEASURING_TIME).await);
        println!("{situation}: {strategy} {leader:?} measures {ms:.0} ms; predicted: {predicted_ms:.0?}");
        rivals.push((strategy, leader, ms));
    }
    set_up(cluster, "raft", None);
    clients.assert_nothing_lost(cluster).await;
    println!("{situation}: no acknowledged write is lost");

    assert_eq!(advice["verdict"], "change", "{advice:#}");
    assert!(std::fs::read_to_string(&report).unwrap().contains("measured after"));
    for gain_ms in [mean_ms(&before) - advised_ms, applied["measured_gain_ms"].as_f64().unwrap()] {
        assert!((gain_ms / applied["predicted_gain_ms"].as_f64().unwrap() - 1.0).abs() <= 0.2, "a gain of {gain_ms:.0} ms: {result:#}");
    }
    for (strategy, leader, ms) in rivals {
        assert!(advised_ms <= ms * (1.0 + TIE_SHARE), "{strategy} with the leader {leader:?} is better: {advice:#}");
    }
    advice.clone()
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full advice"]
async fn misplaced_leader_gets_the_best_advice() {
    let cluster = start_distant_cluster(REGIONS, ROUND_TRIPS_MS, "");
    set_up(&cluster, "raft", Some("n2"));
    let advice = check_advice(&cluster, "misplaced leader", Clients::start(&cluster, &[0, 0, 0, 0, 1], false)).await;
    assert_eq!(advice["alternatives"][0]["description"], "move the leader to n0");
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full advice"]
async fn writers_on_their_own_keys_get_the_best_advice() {
    // No two members are close, so the gain far exceeds the variation in the processors' delays.
    let cluster = start_distant_cluster(REGIONS, [[0, 200, 240], [200, 0, 200], [240, 200, 0]], PER_KEY_EPAXOS);
    set_up(&cluster, "raft", Some("n1"));
    let advice = check_advice(&cluster, "own keys", Clients::start(&cluster, &[0, 1, 2], false)).await;
    // Both reach every member's nearest quorum in one round trip.
    let description = advice["alternatives"][0]["description"].as_str();
    assert!(matches!(description, Some("switch to epaxos" | "switch to raft-direct, led by n1")), "{advice:#}");
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full advice"]
async fn hot_key_gets_the_best_advice() {
    let round_trips_ms =
        [[0, 80, 80, 140, 140], [80, 0, 150, 200, 210], [80, 150, 0, 210, 200], [140, 200, 210, 0, 260], [140, 210, 200, 260, 0]];
    let cluster = start_distant_cluster(["virginia", "oregon", "ireland", "tokyo", "sao-paulo"], round_trips_ms, PER_KEY_EPAXOS);
    set_up(&cluster, "epaxos", None);
    let advice = check_advice(&cluster, "hot key", Clients::start(&cluster, &[0, 1, 2, 3, 4], true)).await;
    assert_eq!(
        (&advice["alternatives"][0]["description"], &advice["findings"][0]["kind"]),
        (&"switch to raft-direct, led by n0".into(), &"hot-key".into())
    );
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full advice"]
async fn advice_on_quorums_and_placement_is_applied() {
    let round_trips_ms = [[0, 100, 240, 20], [100, 0, 200, 110], [240, 200, 0, 230], [20, 110, 230, 0]];
    let cases = [(None, "use quorums of 2 to write and 3 to elect, led by n0"), (Some("n0,n1,n2"), "move to n0, n2, n3, led by n0")];
    for (members, description) in cases {
        let cluster = start_distant_cluster(["virginia", "ireland", "tokyo", "ohio"], round_trips_ms, "");
        let voter_count = || {
            let output = command(&cluster, "advise -o json").output().ok()?;
            Some(serde_json::from_slice::<Value>(&output.stdout).ok()?["namespaces"][0]["present"]["voters"].as_array()?.len())
        };
        cluster.wait_for("four voters", voter_count);
        if let Some(members) = members {
            // This founds the directory, which may take longer than the command waits.
            let arguments = ["namespace", "set", "orders", "--members", members, "--endpoints", cluster.client_address(0)];
            cluster.wait_for("the placement", || concur().args(arguments).output().ok().filter(|output| output.status.success()));
            cluster.wait_for("three voters", || voter_count().filter(|count| *count == 3));
        }
        set_up(&cluster, "raft", Some("n0"));
        let clients = Clients::start(&cluster, &[0], false);
        clients.measure(1, MEASURING_TIME).await;
        let result = command(&cluster, "advise --window 10s --apply --verify-time 10s").json_output();
        let (advice, applied) = (&result["namespaces"][0], &result["applied"][0]);
        println!("{}; {applied}", advice["summary"]);
        clients.assert_nothing_lost(&cluster).await;
        assert_eq!(advice["alternatives"][0]["description"], description, "{result:#}");
        let [measured_ms, predicted_ms] = ["measured_gain_ms", "predicted_gain_ms"].map(|key| applied[key].as_f64().unwrap_or(f64::NAN));
        assert!((measured_ms / predicted_ms - 1.0).abs() <= 0.2, "{result:#}");
    }
}

#[tokio::test]
#[ignore = "measures latency: cargo xtask full advice"]
async fn autopilot_moves_a_misplaced_leader_once_and_then_changes_nothing() {
    let cluster = start_cluster(REGIONS, ROUND_TRIPS_MS, "[system]\nlead = [\"tokyo\"]\n[[namespace]]\nname = \"orders\"\n");
    cluster.wait_for("the preferred leader", || {
        let output = command(&cluster, "advise -o json").output().ok()?;
        (serde_json::from_slice::<Value>(&output.stdout).ok()?["namespaces"][0]["present"]["leader"] == "n2").then_some(())
    });
    let clients = Clients::start(&cluster, &[0, 0, 0, 0, 0, 1], false);
    // The move founds the directory, whose election and first commits take about 5 s at these round trips.
    let watch = command(&cluster, "advise --watch --apply --window 5s --leader-interval 30s --timeout 30s");
    let watch = Process::start(&mut watch.with_shell_setup("exec 1>&2"), &cluster.dir().join("watch.log"));
    cluster.wait_for("steady windows", || (watch.log().matches("nothing to gain").count() >= 8).then_some(()));
    let log = watch.log();
    println!("{log}");
    clients.assert_nothing_lost(&cluster).await;
    assert_eq!(["moved the leader", "moved the leader to n0", "kept the move"].map(|action| log.matches(action).count()), [1; 3]);
}
