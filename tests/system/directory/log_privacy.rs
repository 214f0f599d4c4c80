//! Logs, metrics and status pages contain no keys, values, user names or passwords.

use super::Fleet;
use concur_testkit::{http, text};

/// Every key, value, user, role and password begins with this.
const MARK: &str = "zq7secretmark";
const MARK_BASE64: &str = "enE3c2VjcmV0bWFy";
const MARK_HEX: &str = "7a7137736563726574";
/// The most verbose filter: a bare `trace` leaves the libraries at `info`.
const FILTER: &str = "trace,h2=trace,hyper=trace,hyper_util=trace,tonic=trace,tower=trace";

#[track_caller]
fn assert_no_mark(place: &str, text: &str) {
    let line = text.lines().find(|line| [MARK, MARK_BASE64, MARK_HEX].iter().any(|mark| line.contains(mark)));
    assert_eq!(line, None, "{place} contains a mark");
}

#[test]
fn marked_requests_leave_no_trace_in_logs_metrics_or_errors() {
    let cluster = crate::cluster("log-privacy", 3).with_args(&crate::SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]);
    let cluster = cluster.with_args(&["--warning-unary-request-duration", "1us"]);
    let fleet = &mut Fleet::of(cluster.with_env("CONCUR_LOG", FILTER).start_all());
    fleet.run("namespace create orders --members n0 --quota 4KiB");
    let (root, user) = (format!("--user root:{MARK}-root"), format!("--user {MARK}-user:{MARK}-password"));
    let at_outsider = format!("--endpoints {}", fleet.cluster.client_address(2));
    let fail = |fleet: &Fleet, arguments: String| assert!(!fleet.command(&arguments).output().unwrap().status.success(), "{arguments}");
    let large_value = MARK.repeat(500);

    fleet.run(&format!("put {MARK}-key {MARK}-value --namespace orders {at_outsider}"));
    fleet.command(&format!("put {MARK}-large {large_value} --namespace orders")).output().unwrap();
    fail(fleet, format!("put {MARK}-larger {large_value} --namespace orders"));
    fail(fleet, format!("put {MARK}-key {MARK}-value --lease 1234"));
    fail(fleet, format!("get {MARK}-key --revision 999999"));
    for arguments in [
        format!("user add root:{MARK}-root"),
        "user grant-role root root".into(),
        format!("user add {MARK}-user:{MARK}-password"),
        format!("role add {MARK}-role"),
        format!("role grant-permission {MARK}-role readwrite {MARK}-own"),
        format!("user grant-role {MARK}-user {MARK}-role"),
        "auth enable".into(),
        format!("put {MARK}-own {MARK}-value {user}"),
        format!("get {MARK}-own {user}"),
        format!("del {MARK}-own {user}"),
        format!("snapshot save {} {root}", fleet.cluster.dir().file("snapshot")),
    ] {
        fleet.retry(&arguments);
    }
    fail(fleet, format!("put {MARK}-foreign {MARK}-value {user}"));
    fail(fleet, format!("get {MARK}-own --user {MARK}-user:{MARK}-wrong"));
    fail(fleet, format!("get {MARK}-own --user {MARK}-nobody:{MARK}-wrong"));
    fail(fleet, format!("user add {MARK}-user:{MARK}-again {root}"));

    // A node that is no member gets a login and a write, and a member gets malformed requests.
    let requests = [
        (2, "orders", "auth/authenticate", format!(r#"{{"name":"{MARK}-user","password":"{MARK}-password"}}"#)),
        (2, "orders", "kv/put", format!(r#"{{"key":"{MARK_BASE64}","value":"{MARK_BASE64}"}}"#)),
        (0, "default", "kv/put", format!(r#"{{"key":"{MARK}!","lease":"{MARK}"}}"#)),
        (0, "default", "kv/put", format!(r#"{{"ignore_value":"{MARK}"}}"#)),
        (0, "default", "kv/range", format!(r#"{{"sort_order":"{MARK}"}}"#)),
        (0, "default", "kv/put", format!(r#"{{"key":{MARK}"#)),
    ];
    for (node, namespace, path, body) in requests {
        let response = post(fleet.cluster.client_address(node), namespace, path, &body);
        assert!(response.starts_with("HTTP/1.1 4") || response.starts_with("HTTP/1.1 5"), "{response}");
        assert_no_mark("an error", &response);
    }

    (1..3).for_each(|i| assert_no_mark("the metrics", &http::get(fleet.cluster.client_address(i), "/metrics")));
    // The exit code reports the alarm of the namespace that exceeds its quota.
    let status = fleet.command(&format!("status -o json {root}")).output().unwrap();
    assert!(text(&status.stdout).contains("orders"), "{status:?}");
    assert_no_mark("the status", &(text(&status.stdout) + &text(&status.stderr)));
    // A request that times out, and a restart that replays the log.
    (1..3).for_each(|i| fleet.cluster.kill(i));
    fail(fleet, format!("put {MARK}-own {MARK}-late {user} --timeout 300ms"));
    for page in ["/metrics", "/health", "/readyz?verbose", "/livez?verbose"] {
        assert_no_mark(page, &http::get(fleet.cluster.client_address(0), page));
    }
    fleet.cluster.start(1);
    fleet.retry(&format!("put {MARK}-own {MARK}-again {user}"));
    // A node writes its queued lines before it exits.
    (0..2).for_each(|i| fleet.cluster.process(i).terminate());
    assert!(fleet.cluster.log(0).contains("TRACE"), "the filter has no effect");
    assert!(fleet.cluster.log(0).lines().any(|line| line.contains("slow request") && line.contains("client=127.")));
    (0..3).for_each(|i| assert_no_mark(&format!("the log of n{i}"), &fleet.cluster.log(i)));
}

/// Posts JSON to a namespace's etcd gateway, and returns the whole response.
fn post(address: &str, namespace: &str, path: &str, body: &str) -> String {
    use std::io::{Read, Write};
    let (mut stream, mut response) = (std::net::TcpStream::connect(address).unwrap(), String::new());
    let headers = format!("Host: {address}\r\nConcur-Namespace: {namespace}\r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("POST /v3/{path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}
