//! The events of an ordinary week: restarts, crashes, edited files, replaced machines and mistyped commands.

use crate::{cluster, concur};
use concur_testkit::{CERTIFICATES, CommandExt, StartMode, TIMEOUT, http, text};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

#[test]
fn stored_strategy_overrides_an_edited_file_and_an_edited_order_is_refused() {
    let describe = |settings: &str| format!("[[namespace]]\nname = \"orders\"\n{settings}\n");
    let mut cluster = cluster("edited-file", 3).with_config(&describe("")).with_start_mode(StartMode::NodeList).start_all();
    cluster.cli().run("put order book --namespace orders");
    cluster.cli_at(&[0]).run("node list --settled");
    // Until a new cluster's first reconfiguration, a node refuses every edit.
    cluster.process(0).wait_for_log("the membership or the strategy changed");

    cluster.process(0).terminate();
    cluster.set_config(&describe("decision_making = \"epaxos\"\norder = \"per-key\""));
    cluster.start_with_new_log(0);
    assert!(!cluster.process(0).wait_for_exit().success());
    assert!(cluster.log(0).contains("namespace orders has the order total, not per-key"), "{}", cluster.log(0));

    cluster.set_config(&describe("decision_making = \"epaxos\""));
    cluster.start_with_new_log(0);
    cluster.wait_until_ready([0]);
    // The next write needs the vote of n0.
    cluster.process(1).terminate();
    cluster.cli_at(&[0]).retry("put order pen --namespace orders");
    assert!(cluster.log(0).contains("the data directory, which takes precedence"), "{}", cluster.log(0));
}

#[test]
#[ignore = "cargo xtask full matrix"]
fn matrix_lost_voter_of_the_primary_namespace_is_replaced_under_custom_quorums() {
    let mut cluster = cluster("custom-quorums", 6).with_start_mode(StartMode::NodeList).start_all();
    cluster.cli().run("quorums set --prepare 4 --accept 2 --fast 4 --namespace default --allow tolerance:default");
    let voters = |members: serde_json::Value| -> Vec<String> {
        let voters = members.as_array().unwrap().iter().filter(|member| member["role"] == "voter");
        voters.map(|member| member["name"].as_str().unwrap().to_owned()).collect()
    };

    let lost = voters(cluster.cli().json("member list")).pop().unwrap();
    cluster.lose_disk(lost[1..].parse().unwrap());
    cluster.cli().retry(&format!("recover --lost {lost} --yes"));
    cluster.wait_for("five other voters", || {
        let voters = voters(cluster.cli().json("member list"));
        (voters.len() == 5 && !voters.contains(&lost)).then_some(())
    });
}

#[test]
fn crashed_member_without_a_quorum_keeps_the_access_rules_that_it_acknowledged() {
    let mut cluster = cluster("crashed-access", 2).with_args(&["--bcrypt-cost", "4"]).start_all();
    for line in ["put secret value", "user add root:secret", "user grant-role root root", "auth enable"] {
        cluster.cli_at(&[0]).retry(line);
    }
    cluster.kill(0);
    cluster.kill(1);

    cluster.start(0);
    let response = cluster.wait_for("a response of the store", || {
        let response = http::try_request(cluster.client_address(0), "POST /v3/kv/range", r#"{"key":"c2VjcmV0","serializable":true}"#);
        (response.contains(" 200 ") || response.contains(" 400 ")).then_some(response)
    });
    assert!(response.contains("user name is empty"), "{response}");
}

#[test]
fn waiting_node_answers_status_but_attracts_no_writes() {
    let mut cluster = cluster("waiting", 3).with_start_mode(StartMode::NodeList);
    cluster.start(0);
    cluster
        .cli()
        .retry_until("status", |output| ["is not serving yet", "refused"].iter().all(|reason| text(&output.stderr).contains(reason)));

    let refusal = http::post(cluster.client_address(0), "/v3/kv/put", r#"{"key":"YQ=="}"#);
    assert!(refusal.contains("grpc-metadata-concur-not-applied: true") && refusal.contains(r#""code":14"#), "{refusal}");

    // gRPC's balancers send their preface and their settings, and then wait for the server's.
    let mut balancer = TcpStream::connect(cluster.client_address(0)).unwrap();
    balancer.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    balancer.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    assert_eq!(balancer.read(&mut [0]).unwrap_or(0), 0);
}

#[test]
fn stopping_node_refuses_the_request_that_crosses_the_end_of_an_idle_connection() {
    let mut cluster = cluster("idle-connection", 1).start_all();
    let [idle, mut crossing] = [(); 2].map(|()| {
        let mut connection = TcpStream::connect(cluster.client_address(0)).unwrap();
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        connection.write_all(b"GET /version HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        // The response ends with its JSON object.
        let mut byte = [0];
        while byte != *b"}" {
            connection.read_exact(&mut byte).unwrap();
        }
        connection
    });
    crossing.write_all(b"POST /v3/kv/put HTTP/1.1\r\n").unwrap();

    cluster.process(0).terminate();
    assert_eq!(std::io::read_to_string(idle).unwrap().trim(), "", "a pool would take this for its next response");
    let responses = std::io::read_to_string(crossing).unwrap();
    let (_, refusal) = responses.split_once("HTTP/1.1 408").expect(&responses);
    assert!(refusal.contains("grpc-metadata-concur-not-applied: true"), "{refusal}");
}

#[test]
fn each_missing_flag_is_named_and_failed_logins_are_logged() {
    let mut cluster = cluster("first-commands", 1).with_start_mode(StartMode::NodeList).with_tls().with_root_password().start_all();
    cluster.cli().run("put key value");
    let address = cluster.client_address(0).to_owned();
    let get = |endpoint: &str| {
        let mut get = concur();
        get.args(["get", "key", "--endpoints", endpoint]);
        get
    };

    get(&address).assert_fails_with(2, &["needs TLS", "--cacert"]);
    get(&address).args(["--cacert", &format!("{CERTIFICATES}/nobody.crt")]).assert_fails_with(2, &["not from a trusted CA", "--cacert"]);
    cluster.cli().anonymous().command("get key").assert_fails_with(3, &["pass --user"]);

    cluster.cli().command("get key --user hunter2:wrong").assert_fails_with(3, &["invalid user ID or password"]);
    cluster.process(0).wait_for_log("a login failed");
    assert!(!cluster.log(0).contains("hunter2"));
}

#[test]
fn status_warns_of_a_broken_configuration_file_until_it_is_corrected() {
    let mut cluster = cluster("broken-file", 1).with_config("[limits]\n").with_start_mode(StartMode::NodeList).start_all();
    let missing_ca = "[security.client]\ntrusted_ca_file = \"missing.pem\"\n";
    for (text, is_broken) in [("insecrue = true\n", true), ("", false), (missing_ca, true)] {
        std::fs::write(cluster.dir().join("n0.toml"), text).unwrap();
        cluster.wait_for("the check of the file", || {
            (cluster.cli().retry("status").contains("would not start again") == is_broken).then_some(())
        });
    }
    cluster.process(0).wait_for_log("insecrue");
}

#[test]
fn defrag_continues_past_a_node_that_is_down() {
    let mut cluster = cluster("defrag", 3).start_all();
    cluster.cli().run("put key value");
    cluster.process(0).terminate();

    let output = cluster.cli().command("defrag -o json").output().unwrap();
    concur_testkit::assert_fails_with(&output, 2, &["cannot defragment n0"]);
    let results: Vec<serde_json::Value> = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(results.iter().filter(|result| result["bytes"].as_u64() > Some(0)).count(), 2, "{results:?}");

    cluster.cli().command("defrag n7").assert_fails_with(3, &["there is no node"]);
    assert_eq!(cluster.cli().retry("get key --value-only").trim(), "value");
}

#[test]
fn hangup_reopens_a_rotated_log() {
    let mut cluster = crate::etcd_cluster("rotation", 1);
    let log = cluster.dir().file("node.log");
    cluster.start_with(0, &["--log-outputs", &format!("stderr,{log}")]);
    cluster.wait_until_ready([0]);

    std::fs::rename(&log, format!("{log}.1")).unwrap();
    cluster.process(0).signal(concur_testkit::Signal::HUP);
    cluster.wait_for("a new log", || std::fs::read_to_string(&log).ok().filter(|lines| lines.contains("received SIGHUP")));
}
