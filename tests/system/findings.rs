//! Each fault has the same finding in `concur status`, the admin API and the console, and the expected probes and alerts.

mod disk_loss;
mod surroundings;
mod two_regions;
mod verdicts;

use crate::console::Console;
use crate::divergence::{alter_values, start_counters};
use crate::{SHORT_TIMEOUTS, cluster, repository_path};
use concur_directory::health::Cause;
use concur_testkit::{Cluster, CommandExt, StartMode, http, text};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;

/// What an operator sees. Faults affect n2, so n0 always responds.
struct Symptoms {
    causes: &'static [&'static str],
    exit_code: i32,
    alerts: &'static [&'static str],
    /// The nodes that respond, each with the result of `/readyz/node`.
    readiness: &'static [bool],
}

const HEALTHY: Symptoms = Symptoms { causes: &[], exit_code: 0, alerts: &[], readiness: &[true; 3] };

macro_rules! test_faults {
    ($($name:ident: $inject:expr => $causes:expr, $exit_code:expr, $alerts:expr, $readiness:expr;)*) => {$(
        #[test]
        #[ignore = "cargo xtask full findings"]
        fn $name() {
            let (mut cluster, inject): (_, fn(&mut Cluster)) = (start(stringify!($name)), $inject);
            inject(&mut cluster);
            check(&cluster, &Symptoms { causes: &$causes, exit_code: $exit_code, alerts: &$alerts, readiness: &$readiness });
        }
    )*};
}

test_faults! {
    healthy_built_in_kinds: create_built_in_kinds => [], 0, [], [true; 3];
    dead_node: |cluster| cluster.kill(2) => ["node_unreachable"], 5, ["ConcurMemberDown"], [true; 2];
    frozen_node: |cluster| cluster.pause(2) => ["node_unreachable"], 5, ["ConcurMemberDown"], [true; 2];
    cut_off_node: cut_off => ["node_cut_off", "report_missing"], 5, ["ConcurNoLeader"], [true, true, false];
    full_node: fill_disk => ["disk_full"], 5, ["ConcurStorageError"], [true; 3];
    lost_data_directory: |cluster| std::fs::rename(cluster.data_dir(2), cluster.dir().join("moved")).unwrap()
        => ["disk_lost"], 5, ["ConcurNoLeader", "ConcurStorageError"], [true, true, false];
    diverged_node: diverge => ["diverged"], 5, ["ConcurDivergence"], [true, true, false];
    expired_certificate: |cluster| issue_certificate(cluster, 2, 2001) => ["certificate_expired"], 5, ["ConcurCertificateExpired"], [true; 3];
    lost_quorum: |cluster| (1..3).for_each(|i| cluster.kill(i))
        => ["no_quorum", "node_unreachable"], 4, ["ConcurMemberDown", "ConcurNoLeader", "ConcurNoQuorum"], [false];
}

#[tokio::test]
#[ignore = "cargo xtask full findings"]
async fn healthy_custom_machine() {
    let (cluster, _members) = start_counters("healthy-machine", [0; 3]).await;
    check(&cluster, &HEALTHY);
}

#[test]
fn manual_lists_every_cause_with_its_severity() {
    let manual = std::fs::read_to_string(repository_path("docs/reference/monitoring.md")).unwrap();
    for cause in Cause::ALL {
        let (name, severity) = (format!("`{}`", cause.as_str()), format!("| {:?} |", cause.severity()).to_lowercase());
        assert!(manual.lines().any(|line| line.contains(&name) && line.contains(&severity)), "no row has {name} and {severity}");
    }
}

/// Three nodes, each of which has a self-signed peer certificate that all trust.
fn start(label: &str) -> Cluster {
    let mut cluster = cluster(label, 3).with_start_mode(StartMode::NodeList).with_args(&SHORT_TIMEOUTS);
    (0..3).for_each(|i| issue_certificate(&cluster, i, 2200));
    let trusted: String = (0..3).map(|i| std::fs::read_to_string(cluster.dir().join(format!("n{i}.crt"))).unwrap()).collect();
    std::fs::write(cluster.dir().join("trusted.pem"), trusted).unwrap();

    (0..3).for_each(|i| start_node(&mut cluster, i));
    cluster.cli_at(&[2]).retry("put key original");
    (0..3).for_each(|i| cluster.wait_for_probe(i, " 200 "));
    cluster
}

fn start_node(cluster: &mut Cluster, i: usize) {
    let [certificate, key, trusted] = [&format!("n{i}.crt"), &format!("n{i}.key"), "trusted.pem"].map(|name| cluster.dir().file(name));
    let flags = ["--peer-cert-file", &certificate, "--peer-key-file", &key, "--peer-trusted-ca-file", &trusted];
    // A write beyond the file size limit must fail instead of killing the process.
    cluster.spawn(i, &mut cluster.command_with(i, &flags).with_shell_setup("trap '' XFSZ"));
}

fn issue_certificate(cluster: &Cluster, i: usize, expiry_year: i32) {
    let (mut parameters, key) = (rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap(), rcgen::KeyPair::generate().unwrap());
    parameters.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    std::fs::write(cluster.dir().join(format!("n{i}.key")), key.serialize_pem()).unwrap();
    std::fs::write(cluster.dir().join(format!("n{i}.crt")), parameters.self_signed(&key).unwrap().pem()).unwrap();
}

fn create_built_in_kinds(cluster: &mut Cluster) {
    cluster.cli().retry("namespace create keys --order per-key --strategy epaxos");
    cluster.cli().run("namespace create nodes --kind tree --members n0,n1");
    cluster.cli().run("keyspace create shop");
    cluster.cli().run("keyspace add-route shop orders/ --shards 2");
}

fn cut_off(cluster: &mut Cluster) {
    cluster.kill(2);
    issue_certificate(cluster, 2, 2200);
    start_node(cluster, 2);
}

fn fill_disk(cluster: &mut Cluster) {
    cluster.process(2).limit_file_size(Some(6 << 20));
    let put = format!("put large {}", "v".repeat(120_000));
    cluster.wait_for("a full disk", || {
        cluster.cli_at(&[0]).retry(&put);
        cluster.log(2).contains("too little space").then_some(())
    });
}

fn diverge(cluster: &mut Cluster) {
    cluster.process(2).terminate();
    alter_values(&cluster.data_dir(2));
    start_node(cluster, 2);
}

fn check(cluster: &Cluster, expected: &Symptoms) {
    let causes = BTreeSet::from_iter(expected.causes.iter().map(|&cause| cause.to_owned()));
    cluster.cli_at(&[2, 0, 1]).retry_until("status -o json --timeout 5s", |output| {
        field_of_findings(&output.stdout, "cause") == causes && output.status.code() == Some(expected.exit_code)
    });

    let console = Console::start(&["--endpoints", &cluster.endpoints(&[2, 0, 1])]);
    if !causes.is_empty() {
        cluster.wait_for("the same verdict in the console", || {
            let verdict = verdicts::read(cluster.cli_at(&[2, 0, 1]).command("status --timeout 5s"))?;
            // The page marks up commands, and escapes quotes.
            verdict.lines().try_for_each(|line| console.shows("cluster", line.trim().split(['\'', '`', '"']).next().unwrap()).map(drop))
        });
    }
    if causes.is_empty() {
        cluster.wait_for("the listing", || console.shows("namespaces", "in any region"));
        cluster.wait_for("no finding", || console.shows("cluster", "<ul class=\"problems\"></ul>"));
    }

    // Only a client reaches a node that its peers cannot dial.
    let causes_at_n0 = match expected.causes {
        ["node_cut_off", ..] => BTreeSet::from(["tls_failed".into()]),
        ["certificate_expired"] => BTreeSet::from(["report_missing".into()]),
        _ => causes,
    };
    cluster.wait_for("the findings of the admin API", || {
        let response = http::post(cluster.client_address(0), "/v3/concur/admin/status", "{}");
        (field_of_findings(format!("[{}]", response.split_once("\r\n\r\n").unwrap().1).as_bytes(), "cause") == causes_at_n0).then_some(())
    });

    for (i, &is_ready) in expected.readiness.iter().enumerate() {
        cluster.wait_for_probe(i, if is_ready { " 200 " } else { " 503 " });
    }
    check_alerts(cluster, expected);
}

/// One field of the findings in an array of JSON objects.
fn field_of_findings(json: &[u8], field: &str) -> BTreeSet<String> {
    let objects: Vec<Value> = serde_json::from_slice(json).unwrap_or_default();
    let findings = objects.iter().filter_map(|object| object["findings"].as_array()).flatten();
    findings.map(|finding| finding[field].as_str().unwrap().to_owned()).collect()
}

/// Evaluates the shipped rules as if the present metrics lasted for four minutes.
fn check_alerts(cluster: &Cluster, expected: &Symptoms) {
    let mut series = Vec::new();
    for i in 0..3 {
        let page = (i < expected.readiness.len()).then(|| http::get(cluster.client_address(i), "/metrics"));
        let samples = page.iter().flat_map(|page| page.lines()).filter(|line| line.starts_with("concur_"));
        for sample in samples.chain([if page.is_some() { "up 1" } else { "up 0" }]) {
            assert!(!(expected.causes.is_empty() && sample.starts_with("concur_finding")), "{sample}");
            let (metric, value) = sample.rsplit_once(' ').unwrap();
            let (name, labels) = metric.split_once('{').unwrap_or((metric, "}"));
            let metric = format!("{name}{{job=\"concur\",instance=\"n{i}\",{labels}");
            series.push(json!({ "series": metric, "values": format!("{value}+0x5") }));
        }
    }

    let firing = Vec::from_iter(expected.alerts.iter().map(|name| json!({ "labels": format!("{{alertname=\"{name}\"}}"), "value": 1 })));
    let query = json!({ "expr": "group by (alertname) (ALERTS{alertstate=\"firing\"})", "eval_time": "4m", "exp_samples": firing });
    let test = json!({ "interval": "1m", "input_series": series, "promql_expr_test": [query] });
    let (rules, file) = (repository_path("packaging/monitoring/alerts.yml"), cluster.dir().file("alerts.json"));
    std::fs::write(&file, json!({ "rule_files": [rules], "tests": [test] }).to_string()).unwrap();

    let output = Command::new(std::env::var("PROMTOOL").unwrap()).args(["test", "rules", &file]).output().unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}
