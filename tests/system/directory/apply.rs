//! `concur diff`, `concur apply` and `concur config export`, and the calls of `Admin` behind them.

use super::names;
use super::workload::Workload;
use crate::{SHORT_TIMEOUTS, cluster};
use concur::System;
use concur_client::admin::{Admin, ApplyOptions, ErrorKind, Notice};
use concur_client::directory::{DirectoryRequest, RegionRule};
use concur_client::{Login, Options};
use concur_testkit::{Cluster, CommandExt, ROOT_PASSWORD, StartMode, assert_fails_with, text};
use std::fs;
use std::process::Command;
use std::sync::Arc;
use tokio::sync::Notify;

const REGIONS: [&str; 4] = ["frankfurt", "paris", "ireland", "virginia"];
const VIEWER: &str = "--user ci:secret";
const ADMIN: &str = "--user deploy:secret";

/// The tables that the operator adds to the exported file.
const SHOP: &str = r#"
[[namespace]]
name = "orders"
decision_making = "raft"
regions = ["frankfurt", "paris", "ireland"]
share = 2

[[namespace]]
name = "locks"
kind = "tree"
replicas = 1

[[keyspace]]
name = "players"

[[keyspace.route]]
prefix = "eu/"
shards = 2
jurisdiction = "eu"
replicas = 1
"#;

fn node_list(label: &str, size: usize) -> Cluster {
    let cluster = cluster(label, size).with_start_mode(StartMode::NodeList).with_regions(&REGIONS[..size]);
    cluster.with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"])
}

fn write_file(cluster: &Cluster, text: &str) {
    fs::write(cluster.dir().file("desired.toml"), text).unwrap();
}

fn open_admin(cluster: &Cluster, login: Option<Login>) -> Admin {
    let options = Options { login, timeout: concur_testkit::TIMEOUT, ..Options::new(cluster.client_addresses()) };
    Admin::open(options).unwrap()
}

/// The number of changes that `deploy` has made in the directory, and the epoch of `orders`.
fn count_changes(cluster: &Cluster) -> (usize, u64) {
    let entry_count = cluster.cli().run("audit list -o json").matches("deploy").count();
    (entry_count, cluster.cli().json("namespace describe orders")["epoch"].as_u64().unwrap())
}

#[track_caller]
fn assert_differs(command: &mut Command, fragment: &str) {
    let output = command.output().unwrap();
    assert_fails_with(&output, 6, &[]);
    assert!(text(&output.stdout).contains(fragment), "{}", text(&output.stdout));
}

#[test]
fn edited_export_changes_a_protected_cluster_under_writers() {
    let cluster = node_list("apply-protected", 4).with_root_password().start_all();
    let cli = cluster.cli();
    cli.retry("operator add ci:secret --role viewer");
    cli.run("operator add deploy:secret --role admin");
    cli.run("node list --settled");
    cli.command("ls").assert_fails_with(1, &["the cluster has none", "--keys-only"]);

    // A viewer exports and compares, but only an admin applies.
    let exported = cli.run(&format!("config export {VIEWER}"));
    assert!(!exported.contains(ROOT_PASSWORD), "{exported}");
    write_file(&cluster, &format!("{exported}{SHOP}"));
    assert_differs(&mut cli.command(&format!("diff desired.toml {VIEWER}")), "orders");
    cli.command(&format!("apply desired.toml --yes {VIEWER}")).assert_fails_with(1, &["permission denied"]);
    cli.command(&format!("apply desired.toml {ADMIN}")).assert_fails_with(64, &["--yes"]);
    cli.command("apply desired.toml --yes").env("CONCUR_DRY_RUN", "true").assert_fails_with(64, &["CONCUR_DRY_RUN"]);
    let preview = cli.run(&format!("apply desired.toml --yes --dry-run {ADMIN}"));
    assert!(preview.contains("orders") && preview.ends_with("steps would be applied, and nothing was changed.\n"), "{preview}");
    assert_eq!(cli.json("namespace list").as_array().unwrap().len(), 1);

    let output = cluster.assert_success(&mut cli.command(&format!("apply desired.toml --yes {ADMIN}")));
    assert!(text(&output.stderr).contains("step 2 of "), "{}", text(&output.stderr));
    assert!(text(&output.stdout).ends_with("the cluster matches desired.toml.\n"), "{}", text(&output.stdout));
    cli.run("put eu/ada 1 --keyspace players");
    for target in ["", "--keyspace players"] {
        assert_eq!(cli.run(&format!("put eu/session 1 --ttl 1h {target}")), "expires in 3600 seconds\n");
        assert_ne!(cli.json(&format!("get eu/session {target}"))["kvs"][0]["lease"], "");
    }
    cli.run("put eu/brief 1 --ttl 1 --keyspace players");
    cluster.wait_for("the expiry", || (cli.run("get eu/brief --count-only --keyspace players") == "0\n").then_some(()));
    cli.command("ls").assert_fails_with(1, &["choose a tree with --namespace: locks"]);

    // The operator also changes a namespace that has its own users.
    cli.run("user add shop:tenant -n orders");
    cli.run("user grant-role shop root -n orders");
    let options =
        Options { login: Some(Login::new("shop", "tenant")), timeout: concur_testkit::TIMEOUT, ..Options::new(cluster.client_addresses()) };
    let workload = Workload::with_options(options, "orders", false);

    let moved = format!("{exported}{}", SHOP.replace("raft", "epaxos").replace("ireland", "virginia"));
    let changes_before = count_changes(&cluster);
    assert_refusals(&cluster, &moved);
    assert_eq!(count_changes(&cluster), changes_before);

    write_file(&cluster, &moved);
    let apply_line = format!("apply desired.toml --yes --allow residency:orders=virginia {ADMIN}");
    let result = cli.json(&apply_line);
    assert_eq!(result["applied"]["has_differences"], true, "{result}");
    assert_eq!(result["remaining"]["has_differences"], false, "{result}");
    workload.finish();
    let orders = cli.json("namespace describe orders");
    assert_eq!(orders["strategy"], "epaxos");
    assert_eq!(names(&orders["voters"]), ["n0", "n1", "n3"]);

    let changes_after = count_changes(&cluster);
    assert!(changes_after.0 > changes_before.0, "the audit log names the operator");
    assert!(cli.run(&apply_line).starts_with("Nothing was changed"));
    assert_eq!(count_changes(&cluster), changes_after);

    write_file(&cluster, &cli.run("config export"));
    let file = fs::File::open(cluster.dir().file("desired.toml")).unwrap();
    cluster.assert_success(cli.command(&format!("diff - --strict {VIEWER}")).stdin(file));

    // Omitted namespaces stay, and only a restart changes a timeout.
    write_file(&cluster, &exported);
    cli.run("diff desired.toml");
    assert_differs(&mut cli.command("diff desired.toml --strict"), "players");
    assert_differs(&mut cli.command("diff desired.toml --strict"), "Nothing to apply; the file omits 3 parts of the cluster.");
    assert_differs(&mut cli.command("diff desired.toml --strict -o json"), "\"has_differences\": true");
    let mut slower = System::from_toml(&exported).unwrap();
    slower.set("timeouts.election", "\"2 s\"").unwrap();
    write_file(&cluster, &slower.to_toml());
    assert_differs(&mut cli.command("apply desired.toml --dry-run"), "timeouts.election");
    assert_differs(&mut cli.command("apply desired.toml"), "timeouts.election");
}

/// Checks the ways in which a file that moves `orders` to Virginia is refused.
fn assert_refusals(cluster: &Cluster, moved: &str) {
    let apply = |flags: &str| cluster.cli().command(&format!("apply desired.toml --yes {ADMIN} {flags}"));
    let consent = "--allow residency:orders=virginia";

    write_file(cluster, moved);
    apply("").assert_fails_with(1, &[consent]);
    apply("").env("CONCUR_ALLOW", "residency:orders=virginia").assert_fails_with(64, &["CONCUR_ALLOW is set"]);
    apply("--allow residency:orders=ohio").assert_fails_with(1, &[consent]);
    apply("--allow residence:orders=virginia").assert_fails_with(64, &["residency"]);

    let deployment = cluster.dir().file("deployment");
    std::fs::create_dir(&deployment).unwrap();
    std::fs::write(format!("{deployment}/system.toml"), moved).unwrap();
    for verb in ["apply", "diff"] {
        cluster.cli().command(&format!("{verb} {deployment}")).assert_fails_with(3, &["is a directory", "deployment/system.toml"]);
    }

    write_file(cluster, "# Nothing\n");
    apply(consent).assert_fails_with(3, &["is empty"]);

    // Every failure is a JSON document too, and a valid file's warnings are shown.
    let output = apply("-o json").output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report["error"].as_str().unwrap().contains("is empty") && report["plan"].is_null(), "{report}");
    write_file(cluster, &format!("{moved}\n[[namespace]]\nname = 'carts'\ndecision_making = 'raft'\norder = 'per-key'\n"));
    apply("").assert_fails_with(1, &["warning: Raft orders", "C051"]);
    cluster.cli().command("diff desired.toml").assert_fails_with(6, &["warning: Raft orders", "C051"]);

    // The first error is in the file alone, and the second only on this cluster.
    for (valid, invalid) in [("share = 2", "share = \"two\""), ("shards = 2", "shards = 3")] {
        let line_number = moved.lines().position(|line| line == valid).unwrap() + 1;
        write_file(cluster, &moved.replace(valid, invalid));
        apply(consent).assert_fails_with(3, &[&format!(" at {line_number}:")]);
    }
}

#[tokio::test]
async fn interrupted_and_racing_applies_converge_within_their_consent() {
    let mut cluster = node_list("apply-interrupted", 3);
    for i in 0..3 {
        cluster.start(i);
    }
    let admin = open_admin(&cluster, None);

    // The nodes are still bootstrapping.
    let any_system = System { node_list: true, ..System::default() };
    let observed = admin.observe_when_ready(&any_system, Some(concur_testkit::TIMEOUT)).await.unwrap();
    let exported = observed.to_system().to_toml();
    let with_orders = |keys: &str| System::from_toml(&format!("{exported}\n[[namespace]]\nname = 'orders'\n{keys}")).unwrap();
    admin.apply(&with_orders("replicas = 1"), &ApplyOptions::default()).await.unwrap();

    let keys = "decision_making = 'multipaxos'\nshare = 3\ntxn_scope = 'shop'\n";
    let desired = with_orders(&format!("{keys}regions = ['frankfurt', 'paris', 'ireland']"));
    let step_count = admin.diff(&desired).await.unwrap().steps().count();
    assert!(step_count >= 4, "{step_count}");
    let interruption_count = apply_with_interruptions(&admin, &desired).await;
    assert!((1..step_count).contains(&interruption_count), "{interruption_count} of {step_count}");
    assert!(!admin.diff(&desired).await.unwrap().has_differences(true));

    // Both plans narrow the rule. Once the second is applied, the first would widen it.
    let options = ApplyOptions { allow: vec!["tolerance:orders".parse().unwrap()], ..ApplyOptions::default() };
    let first_plan = admin.diff(&with_orders(&format!("{keys}replicas = 1\nregions = ['frankfurt', 'paris']"))).await.unwrap();
    admin.apply(&with_orders(&format!("{keys}replicas = 1\nregions = ['frankfurt']")), &options).await.unwrap();
    let error = admin.apply_plan(&first_plan, &options).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Failed, "{error}");
    assert!(error.downcast_ref::<concur::apply::Error>().is_some(), "{error}");

    let view = admin.send(DirectoryRequest::list()).await.unwrap();
    assert_eq!(view.namespace("orders").unwrap().spec.regions, RegionRule::Regions(["frankfurt".to_owned()].into()));
}

/// Drops each apply when it begins its second step, and repeats it until it ends. Returns the number of interruptions.
async fn apply_with_interruptions(admin: &Admin, desired: &System) -> usize {
    let options = ApplyOptions { wait_time: Some(concur_testkit::TIMEOUT), ..ApplyOptions::default() };
    let mut interruption_count = 0;
    loop {
        let second_step = Arc::new(Notify::new());
        let notifier = second_step.clone();
        let interrupted_admin = admin.clone().with_listener(move |notice| {
            if matches!(notice, Notice::Note(line) if line.starts_with("step 2 of")) {
                notifier.notify_one();
            }
        });

        tokio::select! {
            biased;
            () = second_step.notified() => interruption_count += 1,
            result = interrupted_admin.apply(desired, &options) => {
                assert!(!result.unwrap().has_differences(true));
                return interruption_count;
            }
        }
    }
}

#[tokio::test]
async fn cluster_from_a_member_file_is_compared_without_a_directory_and_then_changed() {
    let sections = "[[namespace]]\nname = 'far'\nmembers = ['n1']\n";
    let cluster = cluster("apply-members", 2).with_config(sections).with_args(&SHORT_TIMEOUTS).start_all();
    let cli = cluster.cli_at(&[0]);
    cluster.cli().retry("put key value -n far");

    // The endpoint does not host `far`.
    let exported = cli.retry("config export");
    assert!(exported.contains("name = \"far\""), "{exported}");
    write_file(&cluster, &exported);
    cli.run("diff desired.toml --strict");
    assert!(!open_admin(&cluster, None).list().await.unwrap().has_directory);

    write_file(&cluster, &format!("{exported}\n[[namespace]]\nname = 'near'\nmembers = ['n0']\n"));
    cli.run("apply desired.toml --yes");
    assert_eq!(names(&cli.json("namespace describe near")["voters"]), ["n0"]);
    cli.run("diff desired.toml --strict");

    // The directory orders the quorums, and the leader of `default` changes them.
    write_file(&cluster, &format!("{exported}\n[quorums]\nprepare = 2\naccept = 1\n"));
    assert_differs(&mut cli.command("diff desired.toml"), "1 to write and 2 to elect");
    cli.run("apply desired.toml --yes");
    cli.run("diff desired.toml");
}

#[test]
fn static_cluster_that_has_a_directory_refuses_an_order_of_quorums() {
    let mut cluster = cluster("apply-static", 2).with_config("").with_args(&SHORT_TIMEOUTS).start_all();
    cluster.cli().run("region add paris");
    cluster.set_config("[system]\npeer_management = 'static'\n");
    (0..2).for_each(|i| cluster.start(i));
    let cli = cluster.cli();
    cli.retry("put key value");

    write_file(&cluster, &format!("{}\n[quorums]\nprepare = 2\naccept = 1\n", cli.retry("config export")));
    cli.command("apply desired.toml --yes").assert_fails_with(3, &["membership is static"]);
}
