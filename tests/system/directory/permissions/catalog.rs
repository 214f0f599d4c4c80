//! Lists everything that a client port serves, and builds the requests for it.

use super::table::{Row, parse_calls, read_rows};
use super::transport::{Route, methods};
use super::{SECRET, STORE, TREE};
use crate::repository_path;
use bytes::Bytes;
use concur::membership::Change;
use concur_base::{Epoch, GroupId, Reader, Wire};
use concur_client::kv::{Command, DeleteRange, LeaseId, Op, Put, Query, RangeQuery, Revision, Txn};
use concur_directory::AdminRequest;
use concur_kv::cross_txn::{CrossCommand, StoreId};
use concur_kv::{Account, AuthCommand, HistoryQuery};
use concur_tree::native::encode_request;
use concur_tree::{Operation, Read, Write};
use prost_reflect::{DynamicMessage, MethodDescriptor, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// The files whose `match` arms route plain HTTP requests to a store, and to a node without one.
const STORE_ROUTERS: &[&str] = &["crates/frontends/concur-etcd-api/src/admin_http.rs"];
const NODE_ROUTERS: &[&str] = &["crates/runtime/concur-node/src/monitor.rs", "crates/runtime/concur-node/src/monitor/probes.rs"];

/// One request on one route.
#[derive(Clone)]
pub(super) struct Case {
    pub(super) call: String,
    pub(super) row: Row,
    pub(super) route: Route,
    pub(super) namespace: &'static str,
    /// The error with which the request fails after it is authorised.
    pub(super) expected_error: Option<String>,
}

/// The cases for a store and the tree. Panics unless the table lists exactly the calls that the server has.
pub(super) fn cases(store: &'static str, variables: &[(&str, String)]) -> Vec<Case> {
    let (rows, payloads, mut cases) = (read_rows(), payloads(), Vec::new());
    let row_of = |call: &str| *rows.get(call).unwrap_or_else(|| panic!("docs/reference/permissions.md has no row for {call}"));
    let mut text = std::fs::read_to_string(repository_path("tests/system/directory/permissions/requests.txt")).unwrap();
    text = variables.iter().fold(text.replace(STORE, store), |text, (name, value)| text.replace(name, value));
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| Vec::from_iter(line.split(" | ")));
    let lines: Vec<_> = lines.map(|cells| (BTreeSet::from_iter(parse_calls(cells[0])), cells[1], cells.get(2).copied())).collect();

    for (name, method) in methods() {
        let prefix = format!("{name}.");
        let mut calls = BTreeSet::from_iter(payloads.keys().cloned().chain(alarm_actions(method)).filter(|call| call.starts_with(&prefix)));
        calls.extend(calls.is_empty().then(|| name.clone()));
        calls.extend(lines.iter().flat_map(|(calls, ..)| calls).filter(|call| call.starts_with(&prefix) && !call.ends_with('*')).cloned());
        for call in calls {
            let wildcard = format!("{}.*", call.rsplit_once('.').unwrap().0);
            let own_lines = lines.iter().filter(|(calls, ..)| calls.contains(&call) || calls.contains(&wildcard));
            let mut requests = Vec::from_iter(own_lines.map(|(_, json, error)| (*json, *error)));
            requests.extend(requests.is_empty().then_some(("{}", None)));
            for (json, error) in requests {
                let namespace = if json.contains(TREE) { TREE } else { store };
                let mut message = parse_request(method, json, namespace);
                if let Some((field, payload)) = payloads.get(&call) {
                    message.set_field_by_name(field, Value::Bytes(payload.clone()));
                }
                for route in Route::all_of(method, &message) {
                    cases.push(Case { call: call.clone(), row: row_of(&call), route, namespace, expected_error: error.map(String::from) });
                }
            }
        }
    }
    for (files, names_namespace) in [(STORE_ROUTERS, true), (NODE_ROUTERS, false)] {
        for path in path_literals(files) {
            let (call, route) = (format!("GET.{path}"), Route::plain(path, names_namespace));
            cases.push(Case { row: row_of(&call), call, route, namespace: store, expected_error: None });
        }
    }
    for call in rows.keys() {
        assert!(cases.iter().any(|case| case.call == *call), "docs/reference/permissions.md lists {call}, which the server does not have");
    }
    cases
}

pub(super) fn parse_request(method: &MethodDescriptor, json: &str, namespace: &str) -> DynamicMessage {
    let message = DynamicMessage::deserialize(method.input(), &mut serde_json::Deserializer::from_str(json));
    let mut message = message.unwrap_or_else(|error| panic!("{} {json}: {error}", method.full_name()));
    if let Some(field) = method.input().get_field_by_name("namespace") {
        message.set_field(&field, Value::String(namespace.into()));
    }
    message
}

fn alarm_actions(method: &MethodDescriptor) -> Vec<String> {
    let actions = method.parent_pool().get_enum_by_name("etcdserverpb.AlarmRequest.AlarmAction").unwrap();
    actions.values().map(|action| format!("Maintenance.Alarm.{}", action.name())).collect()
}

/// The string literals that are whole paths.
fn path_literals(files: &[&str]) -> BTreeSet<String> {
    let source: String = files.iter().map(|file| std::fs::read_to_string(repository_path(file)).unwrap()).collect();
    let paths = source.split("\"/").skip(1).map(|rest| rest.split('"').next().unwrap());
    paths.filter(|path| !path.ends_with('/')).map(|path| format!("/{path}")).collect()
}

/// For each kind of encoded request that a method carries: the field, and an example.
fn payloads() -> BTreeMap<String, (&'static str, Bytes)> {
    let range = RangeQuery { key: "k".into(), ..RangeQuery::default() };
    let (txn, read) = (Txn { success: vec![Op::Range(range.clone())], ..Txn::default() }, Query::Range(range));
    let put = Command::Put(Put { key: "k1".into(), ..Put::default() });
    let mut commands = variants([
        Command::As { asker: Account::Node, command: put.clone().into() },
        put,
        Command::DeleteRange(DeleteRange { key: "k1".into(), ..DeleteRange::default() }),
        Command::Txn(txn.clone()),
        Command::Read(read.clone()),
        Command::Compact { revision: Revision(1_000_000) },
        Command::LeaseGrant { id: LeaseId(7), ttl_s: 3600 },
        Command::SetQuota { quota_bytes: 1 << 30 },
        Command::Auth(AuthCommand::UserDelete { name: "absent".into() }),
        Command::Erase { key: "k1".into(), range_end: Bytes::new() },
    ]);
    let revalidation = Query::Revalidate { key: "k".into(), range_end: Bytes::new(), revision: Revision(1) };
    let history = Query::History(Box::new(HistoryQuery { key: "k".into(), ..HistoryQuery::default() }));
    let mut queries =
        variants([Query::As { asker: Account::Node, query: read.clone().into() }, read, revalidation, history, Query::Txn(txn)]);
    let login = AuthCommand::from_bytes(&variants::<AuthCommand>([])["Authenticate"]).unwrap();
    commands.insert("Authenticate".into(), Command::Auth(login).to_bytes());
    for (name, command) in variants::<CrossCommand>([]) {
        let store = StoreId { group: GroupId(0), history: Epoch(0) };
        commands.insert(format!("Txn{name}"), CrossCommand::from_bytes(&command).unwrap().encode(&Account::Node, store));
    }
    let write = Write::SetData { path: "/k".into(), data: Some(SECRET.into()), version: -1 };
    commands.insert("tree".into(), encode_request(&Operation::Write(write)));
    queries.insert("tree".into(), encode_request(&Operation::Read(Read::GetData { path: "/k".into() })));
    let erasure = AdminRequest::Erase { id: 2, name: STORE.into(), epoch: 0, key_count: 0, revision: 0 };

    let mut payloads = BTreeMap::new();
    for (method, field, examples) in [
        ("Concur.Execute", "command", commands),
        ("Concur.Read", "query", queries),
        ("Concur.Change", "change", variants::<Change>([])),
        ("Directory.Administer", "request", variants([erasure])),
    ] {
        payloads.extend(examples.into_iter().map(|(name, bytes)| (format!("{method}.{name}"), (field, bytes))));
    }
    payloads
}

/// An encoded value of each variant, by name. The decoder finds those without an example: it gets every tag, alone and after a format
/// byte, followed by zeros, or else by ones.
fn variants<T: Wire + Debug>(examples: impl IntoIterator<Item = T>) -> BTreeMap<String, Bytes> {
    let prefixes = (0..=u8::MAX).map(|tag| vec![tag]).chain((0..8).flat_map(|format| (0..=u8::MAX).map(move |tag| vec![format, tag])));
    let inputs = [0, 1].into_iter().flat_map(|filler| prefixes.clone().map(move |prefix| [prefix, vec![filler; 64]].concat()));
    let mut variants = BTreeMap::new();
    for value in examples.into_iter().chain(inputs.filter_map(|input| T::get(&mut Reader::new(input.into())).ok())) {
        let name: String = format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
        variants.entry(name).or_insert_with(|| value.to_bytes());
    }
    variants
}
