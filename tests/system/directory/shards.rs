//! The shards of a keyspace, as clients without routing see them.

use super::{Fleet, names};
use concur_kv::keyspace::{KeyspaceMap, Route, ShardRange, WatchCursor};
use concur_testkit::{CommandExt, http};
use serde_json::{Value, json};

const REFUSAL: &str = "outside this shard";

fn call(fleet: &Fleet, namespace: &str, path: &str, request: Value) -> Value {
    let header = format!("concur-namespace: {namespace}\r\n");
    let response = http::post_with_headers(fleet.cluster.client_address(0), &format!("/v3/{path}"), &header, &request.to_string());
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

fn change(fleet: &Fleet, verb: &str, request: Value) {
    let order = || call(fleet, "default", &format!("concur/admin/keyspace/{verb}"), request.clone()).pointer("/operation/name").cloned();
    let poll = json!({"name": fleet.cluster.wait_for(verb, order), "wait_ms": 1000});
    fleet.cluster.wait_for(verb, || (call(fleet, "default", "concur/admin/operation", poll.clone())["state"] == "DONE").then_some(()));
}

fn locate_shard(fleet: &Fleet) -> Option<String> {
    Some(
        call(fleet, "default", "concur/keyspace/locate", json!({"keyspace": "players"}))["routes"][0]["shards"][0]["namespace"]
            .as_str()?
            .into(),
    )
}

/// A cluster with the route `eu/`, and the name of its only shard.
fn start_with_route() -> (Fleet, String) {
    let fleet = Fleet::start("shards", 3, [0, 1, 2]);
    change(&fleet, "create", json!({"name": "players"}));
    change(&fleet, "add-route", json!({"name": "players", "prefix": "ZXUv", "shards": 1}));
    let shard = locate_shard(&fleet).unwrap();
    fleet.retry(&format!("put eu/ada saved -n {shard}"));
    (fleet, shard)
}

#[test]
fn routing_matches_the_vectors_of_the_other_languages() {
    let vectors: Value = serde_json::from_str(include_str!("../../sdk/routing.json")).unwrap();
    let bytes = |text: &str| Vec::from_iter(text.chars().map(|character| character as u8));
    let routes = vectors["routes"].as_object().unwrap().iter().map(|(prefix, shards)| Route::new(bytes(prefix), names(shards)));
    let map = KeyspaceMap::new(routes.collect()).unwrap();
    for case in vectors["cases"].as_array().unwrap() {
        let rows = Vec::from_iter(case.as_array().unwrap().iter().map(names));
        let expected = rows[1..].iter().flat_map(|row| {
            row[0].split(' ').map(|shard| ShardRange { shard: shard.into(), key: bytes(&row[1]).into(), range_end: bytes(&row[2]).into() })
        });
        assert_eq!(map.split(&bytes(&rows[0][0]), &bytes(&rows[0][1])), Vec::from_iter(expected), "{case}");
    }
}

#[test]
fn cursors_are_inherited_as_in_the_vectors_of_the_other_languages() {
    let vectors: Value = serde_json::from_str(include_str!("../../sdk/inheritance.json")).unwrap();
    let to_route = |(prefix, generations): (&String, &Value)| {
        let mut earlier_shards = Vec::from_iter(generations.as_array().unwrap().iter().map(names));
        Route::new(prefix.clone(), earlier_shards.pop().unwrap()).with_earlier_shards(earlier_shards)
    };
    let map = KeyspaceMap::new(vectors["routes"].as_object().unwrap().iter().map(to_route).collect()).unwrap();
    let shards_of = |shares: &[ShardRange]| Vec::from_iter(shares.iter().map(|share| share.shard.clone()));

    for case in vectors["cases"].as_array().unwrap() {
        let range = names(&case["range"]);
        let mut cursor: WatchCursor = case["cursor"].as_str().unwrap().parse().unwrap();
        let mut shares = map.split_for_cursor(range[0].as_bytes(), range[1].as_bytes(), &cursor);
        assert_eq!(shards_of(&shares), names(&case["start"]), "{}", case["name"]);

        for step in case["steps"].as_array().unwrap() {
            let parent = shares.iter().find(|share| share.shard == step[0]).unwrap();
            let children = map.children(parent);
            assert_eq!(shards_of(&children), names(&step[1]), "{step}");

            cursor.inherit(&parent.shard, children.iter().map(|child| child.shard.as_str()));
            assert_eq!(cursor.to_string(), step[2], "{step}");
            shares.extend(children);
        }
    }
}

#[test]
fn every_frontend_refuses_a_foreign_key() {
    // The key is `us/bob`.
    let ((fleet, shard), key) = (start_with_route(), "dXMvYm9i");
    let lease = fleet.cluster.wait_for("a lease", || call(&fleet, &shard, "lease/grant", json!({"TTL": 600})).get("ID").cloned());
    let (part, age) = (json!({"success": [{"request_put": {"key": key}}]}), json!({"started_ms": 1}));
    for (path, request) in [
        ("kv/put", json!({"key": key})),
        ("kv/range", json!({"key": "ZXUv", "range_end": key})),
        ("kv/deleterange", json!({"key": key})),
        ("kv/txn", json!({"compare": [{"key": key}]})),
        ("kv/txn", json!({"failure": [{"request_txn": part}]})),
        ("lock/lock", json!({"name": key, "lease": lease})),
        ("election/campaign", json!({"name": key, "lease": lease})),
        ("election/leader", json!({"name": key})),
        ("auth/role/grant", json!({"name": "role", "perm": {"key": key}})),
        ("concur/locks/acquire", json!({"name": "us/bob", "lease": lease})),
        ("concur/txn/prepare", json!({"id": "9-0-0-0", "age": age, "part": part})),
        ("concur/txn/commit", json!({"id": "9-0-0-0", "part": part})),
        ("concur/txn/lock", json!({"id": "9-0-0-0", "age": age, "part": part})),
        ("concur/txn/await", json!({"age": age, "part": part})),
        ("concur/txn/reserve", json!({"age": age, "part": part})),
    ] {
        let response = call(&fleet, &shard, path, request);
        assert!(response.to_string().contains(REFUSAL), "{path}: {response}");
    }
    fleet.command("namespace create other --txn-scope keyspace.players").assert_fails_with(3, &["reserved for shards"]);
    assert!(!fleet.run("namespace list").contains("other"));
    for command in ["put us/bob 1", "get us/bob", "del us/bob", "watch us/bob", "erase us/bob --yes"] {
        let output = fleet.command(&format!("{command} -n {shard}")).output().unwrap();
        assert!(!output.status.success() && concur_testkit::text(&output.stderr).contains(REFUSAL), "{command}: {output:?}");
    }
}

#[test]
#[ignore = "run by `cargo xtask full matrix`"]
fn matrix_only_a_shards_own_snapshot_restores_its_route() {
    let (fleet, shard) = start_with_route();
    let backup = fleet.cluster.dir().file("backup");
    fleet.run(&format!("backup save {backup}"));
    fleet.command(&format!("restore default --from {backup} --as {shard} --yes")).assert_fails_with(3, &["shard"]);
    change(&fleet, "remove-route", json!({"name": "players", "prefix": "ZXUv"}));
    change(&fleet, "remove", json!({"name": "players"}));

    fleet.run(&format!("restore {shard} --from {backup} --as copy"));
    fleet.retry("put us/bob 1 -n copy");
    assert_eq!(locate_shard(&fleet), None);
    fleet.run(&format!("restore {shard} --from {backup}"));
    assert_eq!(fleet.cluster.wait_for("the route", || locate_shard(&fleet)), shard);
    assert_eq!(fleet.run(&format!("get eu/ada --value-only -n {shard}")).trim(), "saved");
}
