//! The JSON routes of a typed machine.

use crate::started::wait_until_started;
use crate::typed_services::enable_auth;
use concur::typed::{Context, Events, JsonRoutes, Machine, Map, Maps, encode_command};
use concur::{Cluster, Member, Namespace, System};
use concur_testkit::{TempDir, free_address};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize)]
enum Command {
    Add { amount: u64, note: Option<String> },
    Nest(Vec<Command>),
    ListPairs,
    OfNextVersion,
}

#[derive(Serialize, Deserialize)]
enum Reply {
    Total {
        total: u64,
        caller: Option<String>,
    },
    /// JSON cannot have such keys.
    Pairs(BTreeMap<(u8, u8), u8>),
}

#[derive(Default)]
struct Till {
    total: Map<(), u64>,
    amounts: Events<u64>,
}

impl Machine for Till {
    type Command = Command;
    type Reply = Reply;
    type Query = ();
    type Answer = u64;

    fn introduced_in(command: &Command) -> u32 {
        if matches!(command, Command::OfNextVersion) { 2 } else { 1 }
    }

    fn maps(&mut self, maps: &mut Maps<'_>) {
        maps.add("total", &mut self.total);
        maps.add_events("amounts", &mut self.amounts);
    }

    fn apply(&mut self, command: Command, context: &Context) -> Reply {
        let Command::Add { amount, .. } = command else { return Reply::Pairs([((1, 2), 3)].into()) };
        self.total.insert((), self.query(()) + amount);
        self.amounts.push(amount);
        Reply::Total { total: self.query(()), caller: context.caller().map(String::from) }
    }

    fn query(&self, (): ()) -> u64 {
        self.total.get(&()).unwrap_or(0)
    }
}

const ADD_TWO: &str = r#"{"Add":{"amount":2}}"#;

fn routes() -> JsonRoutes<Till> {
    JsonRoutes::new().events::<u64>("amounts")
}

/// One member, with the routes in `till` and without them in `closed`.
struct Service {
    system: System,
    _cluster: Cluster,
    _directory: TempDir,
}

impl Service {
    async fn start() -> Self {
        let directory = TempDir::new("till");
        let mut system = System {
            quorum_size: 1,
            members: vec![Member::new("n1", free_address(), free_address())],
            namespaces: vec![Namespace::machine("till", "till"), Namespace::machine("closed", "closed")],
            data_dir: directory.to_path_buf(),
            ..System::default()
        };
        system.timeouts.request = concur_testkit::TIMEOUT;

        let cluster = system.cluster().machine_with_json("till", routes()).machine::<Till>("closed").start().await.unwrap();
        wait_until_started(&cluster).await;
        Self { system, _cluster: cluster, _directory: directory }
    }

    /// Returns the HTTP status and the body of a call below `/v3/concur/`.
    fn post(&self, path: &str, headers: &str, body: &str) -> (u16, Value) {
        let response =
            concur_testkit::http::post_with_headers(&self.system.members[0].client, &format!("/v3/concur/{path}"), headers, body);
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), serde_json::from_str(body).unwrap())
    }

    #[track_caller]
    fn call(&self, call: &str, body: &str) -> Value {
        let (status, response) = self.post(&format!("machine/till/{call}"), "", body);
        assert_eq!(status, 200, "{response}");
        response
    }

    #[track_caller]
    fn assert_refused(&self, path: &str, headers: &str, body: &str, reason: &str) {
        let (_, error) = self.post(&format!("machine/{path}"), headers, body);
        assert_eq!(error["not_applied"], true, "{error}");
        assert!(error["message"].as_str().unwrap().contains(reason), "{error}");
    }
}

#[test]
fn json_command_has_the_encoding_of_a_rust_command() {
    let expected = encode_command::<Till>(&Command::Add { amount: 2, note: None });
    for json in [ADD_TWO, "\u{feff}{\"Add\": {\"note\": null, \"amount\": 2}}\r\n"] {
        assert_eq!(routes().encode_command(json.as_bytes()).unwrap(), expected);
    }
    assert_eq!(routes().encode_command(br#""OfNextVersion""#).unwrap(), encode_command::<Till>(&Command::OfNextVersion));
}

#[tokio::test]
async fn repeated_command_of_a_session_is_applied_once() {
    let service = Service::start().await;
    let start = service.call("events", r#"{"name":"amounts"}"#);
    let session = service.call("session", "")["session"].as_str().unwrap().to_owned();

    for (number, total) in [(1, 2), (1, 2), (2, 4), (1, 2)] {
        let reply = service.call(&format!("execute?session={session}&number={number}"), ADD_TWO);
        assert_eq!(reply, json!({"reply": {"Total": {"total": total, "caller": null}}}));
    }
    assert_eq!(service.call("query", ""), json!({"answer": 4}));
    assert_eq!(service.post("machine/till/query", "concur-level: bounded=2s\r\n", "null").0, 200);

    let page = service.call("events", &json!({"name": "amounts", "cursor": start["cursor"]}).to_string());
    assert_eq!(page["events"], json!([2, 2]));

    let numbers = Vec::from_iter(page["cursor"].as_str().unwrap().split('.').map(|number| number.parse::<u64>().unwrap()));
    assert_eq!(numbers[2], 2);
    let cursor_of_an_answer = json!({"group": numbers[0], "history": numbers[1], "sequence": 1});
    assert_eq!(service.call("events", &json!({"name": "amounts", "cursor": cursor_of_an_answer}).to_string())["events"], json!([2]));

    let (status, error) = service.post("machine/till/execute?session=1&number=1", "", ADD_TWO);
    assert_eq!(status, 409, "an unknown session: {error}");
}

#[tokio::test]
async fn bad_request_is_refused_with_its_reason() {
    let service = Service::start().await;
    let too_deep = r#"{"Nest":["#.repeat(1000);
    for (path, body, reason) in [
        ("closed/execute", ADD_TWO, "no JSON routes"),
        ("default/execute", ADD_TWO, "no JSON routes"),
        ("absent/execute", ADD_TWO, "there is no namespace"),
        ("till/run", ADD_TWO, "NAMESPACE/CALL"),
        ("till/execute?sesion=1&number=1", ADD_TWO, "go together"),
        ("till/execute?session=1", ADD_TWO, "go together"),
        ("till/execute", "{", "cannot decode"),
        ("till/execute", r#""Subtract""#, "unknown variant `Subtract`"),
        ("till/execute", r#"{"Add":{"amount":2,"currency":"EUR"}}"#, "ignore the field \"currency\""),
        ("till/execute", too_deep.as_str(), "60 levels"),
        ("till/events", r#"{"name":"amounts","cursor":"1.2"}"#, "damaged"),
        ("till/events", r#"{"name":"secrets"}"#, "but not \"secrets\""),
    ] {
        service.assert_refused(path, "", body, reason);
    }
    service.assert_refused("till/query", "concur-level: quick\r\n", "", "concur-level");
    service.assert_refused("till/execute", "concur-tokn: 00\r\n", ADD_TWO, "concur-tokn");
    service.assert_refused("till/execute", "Origin: http://page.test\r\n", ADD_TWO, "--cors");
    service.assert_refused("till/execute", "concur-namespace-id: 1\r\n", ADD_TWO, "till");

    let (status, response) = service.post("machine/till/execute", "", r#""OfNextVersion""#);
    assert_eq!(status, 422);
    assert_eq!(response["rejection"]["InactiveVersion"]["required"], 2);
    assert_eq!(service.call("query", ""), json!({"answer": 0}));

    let (_, error) = service.post("machine/till/execute", "", r#""ListPairs""#);
    assert_eq!(error["not_applied"], false, "{error}");
    assert!(error["message"].as_str().unwrap().contains("was applied"), "{error}");
}

#[tokio::test]
async fn large_request_is_served_up_to_the_limit() {
    let service = Service::start().await;
    let command = json!({"Add": {"amount": 1, "note": "x".repeat(100_000)}});
    assert_eq!(service.call("execute", &command.to_string())["reply"]["Total"]["total"], 1);

    // The member refuses the announced length, so the test need not send the body.
    let length = service.system.limits.request_bytes_max + 1;
    let mut socket = std::net::TcpStream::connect(&service.system.members[0].client).unwrap();
    let head = format!("POST /v3/concur/machine/till/execute HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
    std::io::Write::write_all(&mut socket, head.as_bytes()).unwrap();
    socket.set_read_timeout(Some(concur_testkit::TIMEOUT)).unwrap();
    let mut status_line = [0; 12];
    std::io::Read::read_exact(&mut socket, &mut status_line).unwrap();
    assert_eq!(&status_line, b"HTTP/1.0 400");
}

#[tokio::test]
async fn caller_needs_the_permissions_of_a_native_client() {
    let service = Service::start().await;
    enable_auth(&service.system, "default", "till/execute").await;
    for path in ["till/session", "till/execute", "till/query", "till/events"] {
        service.assert_refused(path, "", r#""Subtract""#, "user name is empty");
    }

    let (_, login) = service.post("admin/login", "", r#"{"name":"alice","password":"secret","namespace":"till"}"#);
    let as_alice = format!("Authorization: {}\r\n", login["token"].as_str().unwrap());
    let (_, response) = service.post("machine/till/execute", &as_alice, ADD_TWO);
    assert_eq!(response["reply"]["Total"]["caller"], "alice", "{response}");

    service.assert_refused("till/query", &as_alice, "", "`till/query`");
    service.assert_refused("till/events", &as_alice, r#"{"name":"amounts"}"#, "`till/events/amounts`");
}
