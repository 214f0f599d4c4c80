//! An auditor's search for marked keys, values and users in the files, logs, metrics and peer traffic of six nodes on two continents.
//!
//! `cargo xtask full residency` runs it for every strategy, by setting `CONCUR_TEST_STRATEGY`.

use super::protection::{ROOT, enable_auth};
use super::workload::Workload;
use super::{Fleet, names};
use crate::{SHORT_TIMEOUTS, cluster, concur};
use concur_testkit::{CommandExt, Tap, free_address, http, text};
use serde_json::{Value, json};
use std::path::Path;

const REGIONS: [&str; 6] = ["virginia", "ohio", "oregon", "frankfurt", "paris", "ireland"];
const US: [usize; 3] = [0, 1, 2];
const EU: [usize; 3] = [3, 4, 5];
const KEPT_MARKS: [&str; 3] = ["MARK-kept-key", "MARK-kept-value", "MARK-user"];
const ERASED_MARKS: [&str; 3] = ["MARK-erased-key", "MARK-erased-old", "MARK-erased-new"];

/// A fleet whose peer addresses belong to taps.
struct TappedFleet {
    fleet: Fleet,
    listen_addresses: Vec<String>,
    taps: Vec<Tap>,
}

impl TappedFleet {
    fn start() -> Self {
        let cluster = cluster("auditor", REGIONS.len()).with_regions(&REGIONS).with_env("CONCUR_LOG", "debug");
        let cluster = cluster.with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]);
        let listen_addresses: Vec<String> = REGIONS.iter().map(|_| free_address()).collect();
        let taps = listen_addresses.iter().enumerate().map(|(i, target)| Tap::start(cluster.peer_address(i), target)).collect();
        let mut tapped = Self { fleet: Fleet::of(cluster), listen_addresses, taps };
        US.into_iter().for_each(|i| tapped.start_node(i, "new"));
        REGIONS.iter().for_each(|region| drop(tapped.fleet.retry(&format!("region add {region}"))));
        for i in EU {
            let (peer, client) = (tapped.fleet.cluster.peer_address(i), tapped.fleet.cluster.client_address(i));
            tapped.fleet.run(&format!("node add n{i} {peer} --client-url {client} --region {}", REGIONS[i]));
            tapped.start_node(i, "existing");
        }
        tapped.fleet.run("node list --settled");
        tapped
    }

    fn start_node(&mut self, i: usize, state: &str) {
        let cluster = &mut self.fleet.cluster;
        cluster.set_initial_members(US.into_iter().chain((!US.contains(&i)).then_some(i)));
        cluster.start_with(i, &["--listen-peer-urls", &self.listen_addresses[i], "--initial-cluster-state", state]);
    }

    fn restart(&mut self, i: usize) {
        self.fleet.cluster.kill(i);
        self.start_node(i, "existing");
    }

    /// Runs a command as `root`.
    #[track_caller]
    fn run(&self, arguments: &str) -> String {
        self.fleet.run(&format!("{arguments} {ROOT}"))
    }

    fn whereabouts(&self) -> Value {
        self.fleet.json(&format!("where -n patients {ROOT}"))[0].clone()
    }

    /// All bytes that a node has received from its peers. A connection's first address is its dialer's.
    fn received_by(&self, i: usize) -> Vec<u8> {
        let dialer_of = |bytes: &[u8]| {
            let hello = text(&bytes[..bytes.len().min(1024)]);
            (0..REGIONS.len())
                .filter_map(|node| Some((hello.find(self.fleet.cluster.peer_address(node))?, node)))
                .min()
                .map(|(_, node)| node)
        };
        let replies = self.taps.iter().flat_map(Tap::connections).filter(|it| dialer_of(&it.inbound).is_none_or(|dialer| dialer == i));
        self.taps[i].connections().into_iter().flat_map(|it| it.inbound).chain(replies.flat_map(|it| it.outbound)).collect()
    }

    #[track_caller]
    fn assert_files_have(&self, nodes: [usize; 3], marks: &[&str]) {
        for i in nodes {
            let directory = self.fleet.cluster.data_dir(i);
            self.fleet
                .cluster
                .wait_for(&format!("{marks:?} in the files of n{i}"), || is_superset(&marks_under(&directory), marks).then_some(()));
        }
    }

    #[track_caller]
    fn assert_files_lack(&self, nodes: [usize; 3], marks: &[&str]) {
        for i in nodes {
            let found = marks_under(&self.fleet.cluster.data_dir(i));
            assert!(!marks.iter().any(|mark| found.contains(mark)), "the files of n{i} have {found:?}");
        }
    }

    #[track_caller]
    fn assert_logs_and_metrics_have_no_marks(&self) {
        for i in 0..REGIONS.len() {
            let metrics = http::get(self.fleet.cluster.client_address(i), "/metrics");
            assert!(metrics.contains("concur_"), "{metrics}");
            assert_eq!(marks_in((self.fleet.cluster.log(i) + &metrics).as_bytes()), [""; 0], "the log or the metrics of n{i}");
        }
    }
}

fn marks_in(bytes: &[u8]) -> Vec<&'static str> {
    let text = String::from_utf8_lossy(bytes);
    KEPT_MARKS.into_iter().chain(ERASED_MARKS).filter(|mark| text.contains(mark)).collect()
}

/// The marks in all files under a path. A running node may delete files meanwhile.
fn marks_under(path: &Path) -> Vec<&'static str> {
    KEPT_MARKS.into_iter().chain(ERASED_MARKS).filter(|mark| crate::files_contain(path, mark)).collect()
}

fn is_superset(found: &[&str], marks: &[&str]) -> bool {
    marks.iter().all(|mark| found.contains(mark))
}

#[tokio::test]
#[ignore = "takes half a minute; run by `cargo xtask full residency`"]
async fn marks_stay_inside_until_they_are_erased_or_moved() {
    let mut nodes = TappedFleet::start();
    let strategy = std::env::var("CONCUR_TEST_STRATEGY").unwrap_or_else(|_| "raft".into());
    enable_auth(&nodes.fleet).await;
    nodes.run(&format!("namespace create patients --jurisdiction eu --strategy {strategy}"));
    let all_marks = [KEPT_MARKS, ERASED_MARKS].concat();
    write_marks_through_failures(&mut nodes);
    nodes.assert_files_have(EU, &all_marks[..3]);
    assert!(is_superset(&marks_under(&nodes.fleet.cluster.data_dir(5)), &all_marks));
    assert!(is_superset(&marks_in(&EU.map(|i| nodes.received_by(i)).concat()), &all_marks));
    back_up_and_restore(&nodes);
    erase_while_a_holder_is_down(&mut nodes);

    nodes.assert_files_lack(US, &all_marks);
    US.into_iter().for_each(|i| assert_eq!(marks_in(&nodes.received_by(i)), [""; 0], "the traffic to n{i}"));
    move_through_crashes(&mut nodes);
    nodes.assert_files_lack(EU, &all_marks);
    nodes.assert_files_have(US, &KEPT_MARKS);
    nodes.assert_files_lack(US, &ERASED_MARKS);
    nodes.assert_logs_and_metrics_have_no_marks();
    check_evidence(&nodes);
}

/// Every command goes to the nodes outside first.
fn write_marks_through_failures(nodes: &mut TappedFleet) {
    nodes.run("put MARK-erased-key MARK-erased-old -n patients");
    nodes.fleet.cluster.kill(3);
    nodes.run("put MARK-erased-key MARK-erased-new -n patients");
    nodes.run("put MARK-kept-key MARK-kept-value -n patients");
    nodes.run("user add MARK-user --no-password -n patients");
    nodes.fleet.command("get MARK-kept-key -n patients --user MARK-user:wrong").assert_fails_with(3, &["authentication failed"]);
    nodes.start_node(3, "existing");
    nodes.fleet.command(&format!("namespace set patients --members n0,n3,n4 {ROOT}")).assert_fails_with(3, &["n0", "jurisdiction eu"]);
    nodes.fleet.command(&format!("namespace set patients --observers n0 {ROOT}")).assert_fails_with(3, &["n0", "jurisdiction eu"]);

    nodes.fleet.cluster.lose_disk(4);
    nodes.start_node(4, "existing");
    nodes.fleet.retry(&format!("member replace n4 {ROOT}"));
}

fn back_up_and_restore(nodes: &TappedFleet) {
    let [outside, inside, restored, config] =
        ["outside", "inside", "restored", "restored.toml"].map(|name| nodes.fleet.cluster.dir().file(name));
    let output = nodes.fleet.command(&format!("backup save {outside} --region virginia {ROOT}")).output().unwrap();
    assert!((text(&output.stdout) + &text(&output.stderr)).contains("patients"), "{output:?}");
    assert_eq!(marks_under(outside.as_ref()), [""; 0]);
    nodes.run(&format!("backup save {inside} --region paris"));
    assert!(is_superset(&marks_under(inside.as_ref()), &KEPT_MARKS));
    let restore = |region: &str| {
        std::fs::write(&config, format!("[[members]]\nname = \"r\"\npeer = \"127.0.0.1:1\"\nregion = \"{region}\"\n")).unwrap();
        let arguments = format!("backup restore {inside} --name r --config {config} --data-dir {restored}/{region}");
        let output = nodes.fleet.command(&arguments).output().unwrap();
        (marks_under(&Path::new(&restored).join(region)), text(&output.stderr))
    };
    let (marks, message) = restore("virginia");
    assert!(marks.is_empty() && message.contains("patients"), "{marks:?} {message}");
    let (marks, message) = restore("paris");
    assert!(is_superset(&marks, &KEPT_MARKS), "{message}");
}

fn erase_while_a_holder_is_down(nodes: &mut TappedFleet) {
    nodes.fleet.cluster.kill(5);
    nodes
        .fleet
        .command(&format!("erase MARK-erased --yes -n patients {ROOT} --cluster-user root:wrong"))
        .assert_fails_with(3, &["primary namespace"]);
    let output = nodes.fleet.command(&format!("erase MARK-erased --yes --prefix -n patients {ROOT}")).output().unwrap();
    let receipt = text(&output.stdout);
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    for fragment in ["1 key of patients", "n3, n4", "n5 is unreachable", "without a scrub: n4", "earlier backups: 1 in paris"] {
        assert!(receipt.contains(fragment), "{receipt}");
    }
    nodes.start_node(5, "existing");
    nodes
        .fleet
        .cluster
        .wait_for("the erasure to complete", || (nodes.whereabouts()["erasures"][0]["files_scrubbed"] == true).then_some(()));
    nodes.assert_files_lack(EU, &ERASED_MARKS);
    nodes.assert_files_have(EU, &KEPT_MARKS);
}

fn move_through_crashes(nodes: &mut TappedFleet) {
    let consents = US.map(|i| format!("--allow residency:patients={}", REGIONS[i])).join(" ");
    nodes.run(&format!("namespace move patients --jurisdiction us --wait false {consents}"));
    nodes.restart(0);
    nodes.fleet.cluster.kill(3);
    let describe = || nodes.fleet.json(&format!("namespace describe patients {ROOT}"));
    nodes.fleet.cluster.wait_for("n3 to be the last holder outside", || {
        Some(describe()).filter(|namespace| namespace["outside"] == json!(["n3"]) && names(&namespace["voters"]) == ["n0", "n1", "n2"])
    });
    assert_eq!(describe()["state"], "moving");
    nodes.fleet.command(&format!("namespace move patients --jurisdiction us --wait-time 1us {ROOT}")).assert_fails_with(2, &["patients"]);
    nodes.start_node(3, "existing");
    assert!(nodes.run("namespace move patients --jurisdiction us").contains("patients is ready"));
    assert!(nodes.run("get MARK-kept-key -n patients").contains("MARK-kept-value"));
}

fn check_evidence(nodes: &TappedFleet) {
    let whereabouts = nodes.whereabouts();
    let holder = |holder: &Value| format!("{} {}", holder["node"].as_str().unwrap(), holder["state"].as_str().unwrap());
    let mut holders: Vec<String> = whereabouts["holders"].as_array().unwrap().iter().map(holder).collect();
    holders.sort();
    assert_eq!(holders, ["n0 member", "n1 member", "n2 member", "n3 scrubbed", "n4 lost", "n4 scrubbed", "n5 scrubbed"]);

    let (log, [file, page]) = (nodes.run("audit export"), ["audit.jsonl", "audit.html"].map(|name| nodes.fleet.cluster.dir().file(name)));
    assert_eq!(marks_in(log.as_bytes()), [""; 0]);
    let lines: Vec<&str> = log.lines().collect();
    let last_hash = serde_json::from_str::<Value>(lines[lines.len() - 1]).unwrap()["hash"].as_str().unwrap().to_owned();
    let verify = |contents: String| {
        std::fs::write(&file, contents).unwrap();
        concur().args(["audit", "verify", &file, "--since", &last_hash]).output().unwrap()
    };
    let reordered = [&lines[..3], &[lines[4], lines[3]], &lines[5..]].concat();
    for (contents, error) in [
        (log.replacen("\"frankfurt\"", "\"virginia\"", 1), "was changed"),
        ([&lines[..3], &lines[4..]].concat().join("\n"), "expected entry 4"),
        (reordered.join("\n"), "expected entry 4"),
        (lines[..lines.len() - 1].join("\n"), "cut short"),
    ] {
        concur_testkit::assert_fails_with(&verify(contents), 1, &[error]);
    }
    let intact = verify(format!("\u{feff}{}\r\n\r\n", lines.join("\r\n")));
    assert!(intact.status.success() && text(&intact.stdout).contains("a disk of n4 in paris left the cluster"), "{intact:?}");
    nodes.fleet.assert_success(concur().args(["audit", "report", &page, "--from", &file]));
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains("No copy was placed against its rule") && page.contains("Node n3 in frankfurt scrubbed its copy"), "{page}");
}

#[test]
fn erasure_survives_crashes_while_other_namespaces_write() {
    let mut fleet = Fleet::start("auditor-crashes", 3, US);
    fleet.run("put MARK-kept-key MARK-kept-value");
    fleet.run("namespace create other");
    let workload = Workload::start(fleet.endpoints(), "other", true);
    for i in US {
        fleet.run("put MARK-erased-key MARK-erased-old");
        assert!(fleet.run("erase MARK-erased-key --dry-run").contains("would delete 1 key"));
        fleet.run("erase MARK-erased-key --yes --wait false");
        fleet.cluster.kill(i);
        fleet.start_node(i);
        let is_complete = || fleet.json("where -n default")[0]["erasures"][i]["files_scrubbed"] == true;
        fleet.cluster.wait_for("the erasure to complete", || is_complete().then_some(()));
        for i in US {
            assert!(!crate::files_contain(&fleet.cluster.data_dir(i), "MARK-erased"), "n{i}");
        }
    }
    workload.finish();
    assert!(fleet.run("get MARK-kept-key").contains("MARK-kept-value"));
}

#[test]
fn observer_is_listed_serves_local_reads_and_leaves() {
    let fleet = Fleet::start("auditor-observer", 3, US);
    fleet.run("namespace create orders --members n0,n1");
    fleet.assert_success(fleet.command("txn -n orders").args(["--then", "put key MARK-kept-value"]));
    let output = fleet.command("namespace set orders --observers n1").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("warning: n1 is a voter of orders"), "{output:?}");
    assert_eq!(names(&fleet.json("namespace set orders --observers n2")["learners"]), ["n2"]);
    let read = format!("get key --level eventual -n orders --endpoints {} -o wide", fleet.cluster.client_address(2));
    fleet.cluster.wait_for(&read, || fleet.retry(&read).contains("served by n2").then_some(()));
    assert_eq!(fleet.json("namespace set orders --observers=")["learners"], json!([]));
    let state = || fleet.json("where -n orders")[0]["holders"][2]["state"].clone();
    fleet.cluster.wait_for("n2 to delete its copy", || (state() == "deleted").then_some(()));
    assert!(fleet.run("namespace remove orders --yes").contains("is removed, and scrubbed"));
    US.into_iter().for_each(|i| assert_eq!(marks_under(&fleet.cluster.data_dir(i)), [""; 0], "n{i}"));
}
