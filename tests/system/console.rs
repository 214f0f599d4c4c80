//! `concur console` over HTTP: who may read it, and what it shows of a real cluster. `tests/browser/check_console.py` tests the page.

use crate::{SHORT_TIMEOUTS, cluster, concur};
use concur_testkit::{CommandExt, ROOT_PASSWORD, StartMode, http};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

pub(crate) struct Console {
    process: Child,
    address: String,
    token: String,
}

impl Console {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::start_command("console", arguments)
    }

    fn start_command(command: &str, arguments: &[&str]) -> Self {
        let (mut process, mut url) = (concur().arg(command).args(arguments).stdout(Stdio::piped()).spawn().unwrap(), String::new());
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut url).unwrap();
        let (address, token) = url.trim().trim_start_matches("http://").split_once("/#token=").expect("the console prints its URL");
        Self { process, address: address.into(), token: token.into() }
    }

    fn send(&self, request_line: &str, headers: &[&str]) -> String {
        let (mut socket, mut response) = (TcpStream::connect(&self.address).unwrap(), String::new());
        // The server may reset a connection whose request is too large.
        drop(socket.write_all(format!("{request_line} HTTP/1.0\r\n{}\r\n\r\n", headers.join("\r\n")).as_bytes()));
        drop(socket.read_to_string(&mut response));
        response
    }

    fn view(&self, name: &str) -> Value {
        let headers = [format!("Host: {}", self.address), format!("concur-console-token: {}", self.token)];
        let response = self.send(&format!("GET /views/{name}"), &[&headers[0], &headers[1]]);
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    pub(crate) fn shows(&self, view: &str, text: &str) -> Option<()> {
        let view = self.view(view);
        (view["html"].as_str().unwrap().contains(text) && view["error"].is_null()).then_some(())
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[test]
fn only_the_consoles_own_page_with_the_token_reads_the_cluster() {
    let cluster = cluster("console-access", 1).with_args(&SHORT_TIMEOUTS).start_all();
    let endpoint = cluster.client_address(0);
    let put = || concur().args(["put", "secret", "secret", "--endpoints", endpoint]).output().unwrap().status.success().then_some(());
    cluster.wait_for("a write", put);
    let console = Console::start(&["--endpoints", endpoint]);
    for view in ["cluster", "namespaces", "latency", "load", "residency", "advice"] {
        cluster.wait_for(view, || put().and(console.shows(view, "<td")));
        assert!(!console.view(view).to_string().contains("secret"), "{view}");
    }

    let (host, token) = (format!("Host: {}", console.address), format!("concur-console-token: {}", console.token));
    let (wrong_token, padding) = (format!("concur-console-token: {}", "0".repeat(32)), format!("Padding: {}", "x".repeat(100_000)));
    let cases: [(&str, &[&str], &str); 9] = [
        ("GET", &[&host], " 401 "),
        ("GET", &[&host, &wrong_token], " 401 "),
        ("GET", &[&host, &token[..token.len() - 1]], " 401 "),
        ("GET", &[&token], " 403 "),
        ("GET", &["Host: other.invalid", &token], " 403 "),
        ("GET", &[&host, &token, "Origin: http://127.0.0.1:1"], " 403 "),
        ("GET", &[&host, &token, "Origin: null"], " 403 "),
        ("POST", &[&host, &token], " 405 "),
        ("GET", &[&host, &token, &padding], ""),
    ];
    for (method, headers, status) in cases {
        let response = console.send(&format!("{method} /views/namespaces"), headers);
        assert!(response.contains(status) && !response.contains("raft") && !response.contains("access-control"), "{response}");
    }
    let page = console.send("GET /", &[&host]);
    assert!(page.contains("default-src 'none'") && !page.contains(&console.token) && !page.contains("set-cookie"), "{page}");

    let _idle_connections: Vec<_> = (0..100).map(|_| TcpStream::connect(&console.address).unwrap()).collect();
    assert!(console.shows("namespaces", "raft").is_some());
    assert!(http::get(endpoint, "/").contains("concur console"));
}

#[test]
fn playground_runs_only_for_its_own_page_with_the_token() {
    let playground = Console::start_command("learn", &["--serve"]);
    let host = format!("Host: {}", playground.address);
    let token = format!("concur-console-token: {}", playground.token);
    let election = "GET /run?strategy=raft&action=1.crash.0";
    let cases: [(&str, &[&str], &str, &str); 6] = [
        ("GET /playground.js", &[&host], " 200 ", "text/javascript"),
        (election, &[&host, &token], " 200 ", "becomes leader"),
        (election, &[&host], " 401 ", "token"),
        (election, &[&host, &token, "Origin: null"], " 403 ", "concur learn --serve"),
        ("GET /replay?strategy=raft&action=1.crash.3", &[&host, &token], " 400 ", "there is no replica 3"),
        ("GET /views/cluster", &[&host, &token], " 404 ", "no such page"),
    ];
    for (request_line, headers, status, text) in cases {
        let response = playground.send(request_line, headers);
        assert!(response.lines().next().unwrap().contains(status) && response.contains(text), "{request_line}: {response}");
    }
}

#[test]
fn console_logs_in_again_and_recovers_from_a_lost_cluster() {
    let cluster = cluster("console-recovery", 1).with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]);
    let mut cluster = cluster.start_all().with_auth_enabled();
    cluster.cli().anonymous().command("console").assert_fails_with(1, &["--user"]);
    let console =
        Console::start(&["--endpoints", cluster.client_address(0), "--user", &format!("root:{ROOT_PASSWORD}"), "--timeout", "10s"]);
    cluster.wait_for("the first view", || console.shows("cluster", "1 of 1 node up"));

    cluster.kill(0);
    let lost = cluster.wait_for("the loss", || Some(console.view("cluster")).filter(|view| view["error"].is_string()));
    assert!(lost["html"].as_str().unwrap().contains("n0") && lost["age_ms"].is_u64(), "{lost}");
    cluster.start_and_wait([0]);
    // Enabling auth again ends all earlier tokens.
    cluster.cli().run("auth disable");
    cluster.cli().anonymous().run("auth enable");
    cluster.cli().run("namespace create later --replicas 1");
    cluster.wait_for("the recovery", || console.shows("namespaces", "1 replica, in any region"));
}

#[test]
fn console_outlives_its_only_endpoint() {
    let mut cluster = cluster("console-following", 3).with_start_mode(StartMode::NodeList).with_args(&SHORT_TIMEOUTS).start_all();
    let console = Console::start(&["--endpoints", cluster.client_address(0)]);
    cluster.wait_for("the first view", || console.shows("cluster", "3 of 3 nodes up"));

    cluster.kill(0);
    cluster.wait_for("the loss of a node", || console.shows("cluster", "2 of 3 nodes up"));
    cluster.wait_for("its namespace", || console.shows("namespaces", "its voter n0: unreachable"));
}

#[test]
fn keys_need_the_flag_and_the_role_and_a_removed_operator_gets_nothing() {
    let cluster = cluster("console-keys", 1).with_args(&SHORT_TIMEOUTS).with_args(&["--bcrypt-cost", "4"]).start_all().with_auth_enabled();
    cluster.cli().run("operator add ann:password --role admin");
    cluster.cli().run("operator add vic:password --role viewer");
    let start = |flags: &[&str]| Console::start(&[&["--endpoints", cluster.client_address(0)], flags].concat());
    let hiding = start(&["--user", "ann:password"]);
    let [showing, viewer] = ["ann:password", "vic:password"].map(|user| start(&["--show-keys", "--user", user]));

    let (usage, requests) = ("usage?filter=default", "requests?filter=default");
    let expected = [
        (&hiding, usage, "(prefix 1)"),
        (&hiding, requests, "\"Outcome\">ok<"),
        (&showing, usage, "&lt;secret&gt;/"),
        (&showing, requests, "&lt;secret&gt;/"),
        (&showing, requests, ">root<"),
        (&viewer, usage, "class=\"problems\""),
        (&viewer, requests, ">put<"),
    ];
    cluster.wait_for("all views", || {
        cluster.cli().run("put <secret>/key value");
        (expected.iter().filter_map(|(console, view, text)| console.shows(view, text)).count() == expected.len()).then_some(())
    });
    for json in [&hiding, &viewer].map(|console| format!("{}{}", console.view(usage), console.view(requests))) {
        assert!(!json.contains("secret") && !json.contains(">root<"), "{json}");
    }

    cluster.cli().run("operator remove ann");
    cluster.wait_for("empty views", || [usage, requests, "cluster"].iter().all(|view| showing.view(view)["html"] == "").then_some(()));
}
