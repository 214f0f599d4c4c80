//! The CLI's client commands against a cluster: their output, and their exit codes as members are lost.

use concur::{Cluster, Leadership, Namespace, Optimistic, Order, System, Timeouts};
use concur_testkit::{TIMEOUT, text};
use std::time::{Duration, Instant};

async fn start_cluster() -> Cluster {
    let heartbeat = Duration::from_millis(50);
    let orders = Namespace { order: Order::PerKey, decision_making: Some(Optimistic::EPaxos.into()), ..Namespace::new("orders") };
    let system = System {
        quorum_size: 3,
        decision_making: Leadership::Raft.into(),
        namespaces: vec![orders],
        timeouts: Timeouts { heartbeat, election: 8 * heartbeat, ..Timeouts::default() },
        ..System::default()
    };
    system.concur().await.unwrap()
}

/// A command's output and exit code.
struct CommandOutput {
    stdout: String,
    stderr: String,
    code: i32,
}

struct Cli {
    endpoints: String,
}

impl Cli {
    fn for_cluster(cluster: &Cluster) -> Self {
        let endpoints = cluster.members().iter().map(|member| member.client_addresses()[0].to_string());
        Self { endpoints: endpoints.collect::<Vec<_>>().join(",") }
    }

    fn run(&self, arguments: &[&str]) -> CommandOutput {
        let output = crate::concur().args(arguments).env("CONCUR_ENDPOINTS", &self.endpoints).output().unwrap();
        CommandOutput { stdout: text(&output.stdout), stderr: text(&output.stderr), code: output.status.code().unwrap() }
    }

    /// Runs a command, asserts that it succeeds, and returns its stdout.
    fn run_ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert_eq!(output.code, 0, "{arguments:?}: {}", output.stderr);
        output.stdout
    }

    /// Repeats a command until it exits with `code`.
    fn run_until_exit_code(&self, code: i32, arguments: &[&str]) -> CommandOutput {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let output = self.run(arguments);
            if output.code == code {
                return output;
            }
            assert!(
                Instant::now() < deadline,
                "{arguments:?} exited with {} instead of {code}: {}{}",
                output.code,
                output.stdout,
                output.stderr
            );
        }
    }
}

#[tokio::test]
async fn cli_handles_keys_leases_and_transactions() {
    let cluster = start_cluster().await;
    let cli = Cli::for_cluster(&cluster);
    cli.run_until_exit_code(0, &["put", "warm", "up", "--timeout", "1s"]);
    let first_revision: i64 = cli.run_ok(&["put", "hello", "world"]).trim().strip_prefix("revision ").unwrap().parse().unwrap();
    assert_eq!(cli.run_ok(&["get", "hello"]), "KEY    VALUE\nhello  world\n");
    assert_eq!(cli.run_ok(&["get", "hello", "--value-only"]), "world");
    let wide_output = cli.run_ok(&["get", "hello", "-o", "wide"]);
    assert!(wide_output.contains("strong, revision ") && wide_output.contains("served by n"), "{wide_output}");
    let eventual_output = cli.run_ok(&["get", "hello", "--level", "eventual", "-o", "json"]);
    assert!(eventual_output.contains("\"level\": \"eventual\""), "{eventual_output}");
    cli.run_ok(&["put", "hello", "again", "--previous"]);
    let start_revision = first_revision.to_string();
    let events = cli.run_ok(&["watch", "hello", "--revision", &start_revision, "--count", "2", "--previous", "-o", "json"]);
    let lines: Vec<&str> = events.lines().collect();
    assert!(lines.len() == 2 && lines[1].contains("\"value\":\"again\"") && lines[1].contains("\"previous\":\"world\""), "{events}");
    let native_events =
        cli.run_ok(&["watch", "hello", "--revision", &start_revision, "--count", "2", "--previous", "-o", "json", "-n", "default"]);
    assert_eq!(native_events, events);

    assert_eq!(cli.run_ok(&["lease", "grant", "60", "--id", "77"]), "0000000000000077  60 seconds\n");
    cli.run_ok(&["put", "leased", "v", "--lease", "77"]);
    assert!(cli.run_ok(&["lease", "timetolive", "77", "--keys"]).ends_with("leased\n"));
    assert_eq!(cli.run_ok(&["lease", "keep-alive", "77", "--once"]), "0000000000000077  60 seconds\n");
    assert_eq!(cli.run_ok(&["lease", "list"]), "LEASE\n0000000000000077\n");
    cli.run_ok(&["lease", "revoke", "77"]);
    let missing_key_output = cli.run(&["get", "leased"]);
    assert_eq!(
        (missing_key_output.code, missing_key_output.stdout.as_str(), missing_key_output.stderr.as_str()),
        (1, "", "error: key leased does not exist\n")
    );
    assert_eq!(cli.run(&["lease", "keep-alive", "77", "--once"]).code, 1);

    let txn = ["txn", "--if", "version lock = 0", "--then", "put lock \"held by a\"", "--else", "get lock"];
    assert!(cli.run_ok(&txn).starts_with("the conditions hold\n"));
    let repetition = cli.run(&txn);
    assert_eq!(repetition.code, 7);
    assert_eq!(repetition.stdout, "the conditions do not hold\ngot lock  held by a\n");
    assert_eq!(cli.run_ok(&["get", "--prefix", "", "--count-only"]), "3\n");
    assert_eq!(cli.run_ok(&["del", "h", "--prefix"]), "deleted 1\n");
    assert_eq!(cli.run(&["put", "", "v"]).code, 3);
    assert_eq!(cli.run(&["get", "k", "--revision", "1000000"]).code, 3);

    cli.run_ok(&["put", "order", "1", "-n", "orders"]);
    let order_output = cli.run_ok(&["get", "order", "-n", "orders", "-o", "wide"]);
    assert!(order_output.contains("namespace orders"), "{order_output}");
    assert_eq!(cli.run(&["put", "order", "1", "-n", "nowhere"]).code, 3);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn cli_changes_membership_and_strategy() {
    let cluster = start_cluster().await;
    let cli = Cli::for_cluster(&cluster);
    cli.run_until_exit_code(0, &["put", "warm", "up", "--timeout", "1s"]);
    let assert_rejected = |code: i32, expected_text: &str, arguments: &[&str]| {
        let output = cli.run(arguments);
        assert!(
            output.code == code && output.stderr.contains(expected_text),
            "{arguments:?} exited with {}: {}",
            output.code,
            output.stderr
        );
    };
    let list_members = || cli.run_ok(&["members", "-o", "json"]);

    cli.run_until_exit_code(0, &["member", "weigh", "n1", "2", "--allow", "tolerance:default"]);
    assert!(list_members().contains("\"weight\": 2"), "{}", list_members());
    assert_rejected(1, "nothing would change", &["member", "weigh", "n1", "2"]);
    assert_rejected(3, "counts every vote as one", &["strategy", "switch", "epaxos"]);
    cli.run_until_exit_code(0, &["member", "weigh", "n1", "1"]);

    cli.run_until_exit_code(0, &["member", "move-leader", "n2"]);
    cli.run_until_exit_code(0, &["member", "move-leader", "n3"]);
    assert!(cli.run_ok(&["strategy", "switch", "epaxos"]).starts_with("the strategy is epaxos"));
    assert_rejected(1, "leadership cannot be transferred", &["member", "move-leader", "n1"]);
    cli.run_until_exit_code(0, &["strategy", "switch", "raft"]);

    cli.run_until_exit_code(0, &["member", "add", "n4", "127.0.0.1:1", "--observer"]);
    assert!(list_members().contains("\"observer\""), "{}", list_members());
    assert_rejected(1, "has not connected yet", &["member", "promote", "n4"]);
    assert_rejected(1, "is already used by n4", &["member", "add", "n5", "127.0.0.1:1", "--observer"]);
    cli.run_until_exit_code(0, &["member", "move", "n4", "127.0.0.1:2"]);
    cli.run_until_exit_code(0, &["member", "remove", "n4"]);
    assert_rejected(3, "there is no member n4", &["member", "remove", "n4"]);
    cli.run_until_exit_code(0, &["member", "replace", "n3"]);
    assert_eq!(list_members().matches("\"voter\"").count(), 3, "{}", list_members());
    // The other namespace has its own membership.
    cli.run_until_exit_code(0, &["member", "add", "n4", "127.0.0.1:1", "--observer", "--namespace", "orders"]);
    assert_eq!(cli.run_ok(&["get", "warm", "--value-only"]), "up");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn exit_codes_distinguish_member_loss_quorum_loss_and_unreachable_cluster() {
    let cluster = start_cluster().await;
    let cli = Cli::for_cluster(&cluster);
    cli.run_until_exit_code(0, &["put", "k", "v", "--timeout", "1s"]);
    cli.run_ok(&["put", "k", "v", "-n", "orders"]);
    let status = cli.run_until_exit_code(0, &["status"]).stdout;
    let (nodes, namespaces) = status.split_once("\n\n").unwrap();
    assert_eq!((nodes.lines().count(), nodes.matches("leader").count()), (4, 1), "{status}");
    assert!(namespaces.contains("orders"), "{status}");
    assert_eq!(cli.run_ok(&["members"]).matches("voter").count(), 3);

    cluster.node("n3").unwrap().request_stop();
    let unhealthy_output = cli.run_until_exit_code(5, &["status"]);
    assert!(unhealthy_output.stdout.contains("unreachable"), "{}", unhealthy_output.stdout);
    cli.run_until_exit_code(0, &["put", "k", "still", "--timeout", "2s"]);
    cli.run_until_exit_code(0, &["put", "k", "still", "--timeout", "2s", "-n", "orders"]);

    cluster.node("n2").unwrap().request_stop();
    // On a busy machine, the timeout may end before the write is sent.
    let is_unknown = || cli.run_until_exit_code(4, &["put", "k", "lost", "--timeout", "1s"]).stderr.contains("is not known");
    concur_testkit::wait_for(|| "a write of unknown outcome".into(), || is_unknown().then_some(()));
    cli.run_until_exit_code(4, &["get", "k", "--timeout", "1s"]);
    cli.run_until_exit_code(4, &["get", "k", "--timeout", "1s", "-n", "orders"]);
    cli.run_until_exit_code(4, &["status"]);
    // The surviving member may not know that the last write committed, and one more write may have committed while the second member was
    // leaving.
    let value = cli.run_ok(&["get", "k", "--level", "eventual", "--value-only"]);
    assert!(["v", "still", "lost"].contains(&value.as_str()), "{value}");
    let value = cli.run_ok(&["get", "k", "--level", "eventual", "--value-only", "-n", "orders"]);
    assert!(["v", "still"].contains(&value.as_str()), "{value}");

    cluster.stop().await.unwrap();
    for command in [
        &["put", "k", "v", "--timeout", "500ms"][..],
        &["status", "--timeout", "500ms"],
        &["get", "k", "-n", "orders", "--timeout", "500ms"],
    ] {
        assert_eq!(cli.run(command).code, 2, "{command:?}");
    }
}

#[tokio::test]
async fn get_defaults_to_the_read_level_of_the_namespace() {
    let pages = Namespace { reads: concur::Level::Eventual, ..Namespace::new("pages") };
    let forms = Namespace { reads: concur::Level::Causal, ..Namespace::new("forms") };
    let cluster = System { quorum_size: 3, namespaces: vec![pages, forms], ..System::default() }.concur().await.unwrap();
    let cli = Cli::for_cluster(&cluster);
    cli.run_until_exit_code(0, &["put", "k", "v", "-n", "pages"]);
    assert!(cli.run_ok(&["get", "k", "-n", "pages", "-o", "wide", "--level", "strong"]).contains("strong, revision "));
    assert!(cli.run_ok(&["get", "k", "-n", "pages", "-o", "wide"]).contains("eventual, revision "));

    // A command keeps no token, unless it is given one.
    cli.run_until_exit_code(0, &["put", "k", "v", "-n", "forms"]);
    for flags in [&["-n", "forms"][..], &["-n", "pages", "--level", "monotonic"], &["--level", "read-your-writes"]] {
        let output = cli.run_ok(&[&["get", "k", "--count-only", "-o", "wide"], flags].concat());
        assert!(output.contains("strong, revision "), "{flags:?}: {output}");
    }
    let reply: serde_json::Value = serde_json::from_str(&cli.run_ok(&["put", "k", "v", "-n", "forms", "-o", "json"])).unwrap();
    let token = reply["stamp"]["token"].as_str().unwrap();
    assert!(cli.run_ok(&["get", "k", "-n", "forms", "-o", "wide", "--token", token]).contains("causal, revision "));
    cluster.stop().await.unwrap();
}
