//! Routing, and the requests that a shard refuses. The simulator checks ranges and watches.

use crate::support::{TestStore, delete};
use bytes::Bytes;
use concur_base::Wire;
use concur_kv::keyspace::{ForeignKey, KeyspaceMap, Route, ShardAssignment, WatchCursor, shard_index};
use concur_kv::{
    Access, Account, Answer, AuthCommand, Command, Compare, DeleteRange, Op, Permission, Put, Query, RangeQuery, Relation, Revision,
    Target, Txn,
};

#[test]
fn shard_is_the_crc32_of_the_first_tag() {
    for (key, crc) in [
        ("123456789", 0xcbf4_3926_u32),
        ("eu/{ada}/score", 0x8d70_8768),
        ("eu/{}/{ada}", 0x9d47_76d5),
        ("eu/{ada", 0x9293_e17c),
        ("eu/}{bob}{x}", 0xf5cb_b140),
        ("eu/{{ada}}", 0xef4b_a6fb),
    ] {
        assert_eq!(shard_index(key.as_bytes(), 251), crc % 251, "{key}");
    }
}

#[test]
fn grown_route_is_the_same_route_and_each_key_stays_with_a_child_of_its_shard() {
    let shards = |name: &str, count: usize| Vec::from_iter((0..count).map(|index| format!("{name}{index}")));
    let map_of = |route: Route| KeyspaceMap::new(vec![route]);
    let before = map_of(Route::new("eu/", shards("a", 3))).unwrap();
    let after = map_of(Route::new("eu/", shards("b", 12)).with_earlier_shards(vec![shards("a", 3)])).unwrap();

    for key in (0..100).map(|number| format!("eu/{number}")) {
        let parent = &before.split(key.as_bytes(), b"")[0];
        assert!(after.has_replaced(&parent.shard));
        assert_eq!(after.children(parent), after.split(key.as_bytes(), b""), "{key}");
    }
    assert!(!after.has_replaced("b0"));

    let added_again = map_of(Route::new("eu/", shards("b", 12))).unwrap();
    assert!(after.has_routes_of(&before, b"\0", b"\0"));
    assert!(!added_again.has_routes_of(&before, b"\0", b"\0"));
    assert!(!after.has_routes_of(&KeyspaceMap::default(), b"\0", b"\0"));

    for earlier in [shards("a", 0), shards("a", 5), shards("b", 3)] {
        assert!(map_of(Route::new("eu/", shards("b", 12)).with_earlier_shards(vec![earlier])).is_err());
    }
}

#[test]
fn split_sends_every_key_of_a_range_to_its_shard_and_no_other_key() {
    let keys: [&[u8]; 14] =
        [b"\0", b"a", b"eu", b"eu/", b"eu/a", b"eu/{a", b"eu/{a}", b"eu/{a}1", b"eu/{a~", b"eu/{b}", b"eu0", b"f", b"\xff", b"\xff\xff"];
    let contains =
        |start: &[u8], end: &[u8], key: &[u8]| if end.is_empty() { key == start } else { key >= start && (end == b"\0" || key < end) };
    for prefixes in [vec![&b""[..]], vec![b"\xff", b"eu/"]] {
        let route = |prefix: &&'static [u8]| Route::new(*prefix, (0..7).map(|index| format!("{prefix:?}{index}")).collect());
        let map = KeyspaceMap::new(prefixes.iter().map(route).collect()).unwrap();
        for (start, end) in keys.into_iter().flat_map(|start| keys.into_iter().chain([&b""[..]]).map(move |end| (start, end))) {
            for key in keys {
                let ranges = Vec::from_iter(map.split(start, end).into_iter().filter(|range| contains(&range.key, &range.range_end, key)));
                let shard = map.shard_of(key).filter(|_| contains(start, end, key));
                assert!(
                    shard.map_or(ranges.is_empty(), |shard| ranges.iter().any(|range| range.shard == shard)),
                    "{key:?} in {start:?}..{end:?}"
                );
            }
        }
        assert_eq!(map.split(b"eu/{a}", b"eu/{a~").len(), 1);
        assert!(map.covers(b"eu/", b"eu0") && map.covers(b"eu/", b"\0") == (prefixes.len() == 1));
    }
    assert!(KeyspaceMap::new(vec![Route::new("a", vec!["0".into()]), Route::new("ab", vec!["1".into()])]).is_err());
}

#[test]
fn shard_finds_a_foreign_key_anywhere_in_a_command() {
    let shard = ShardAssignment { namespace: String::new(), prefix: "eu/".into(), index: 1, count: 7 };
    for (key, range_end, is_own) in [
        ("eu/ada", "", true),
        ("eu/{bob}", "", false),
        ("us/{ada}", "", false),
        ("eu/{bob}", "eu0", true),
        ("\0", "\0", true),
        ("eu/", "us/bob", false),
        ("ch/bob", "eu0", false),
    ] {
        let (is_in_route, key, range_end) = (is_own || key == "eu/{bob}", Bytes::from(key), Bytes::from(range_end));
        let range = RangeQuery { key: key.clone(), range_end: range_end.clone(), ..RangeQuery::default() };
        let delete = DeleteRange { key: key.clone(), range_end: range_end.clone(), prev_kv: false };
        let compare = Compare { key: key.clone(), range_end: range_end.clone(), relation: Relation::Equal, target: Target::Version(0) };
        let put = range_end.is_empty().then(|| Put { key: key.clone(), ..Put::default() });
        let ops = [Op::Range(range.clone()), Op::DeleteRange(delete.clone()), Op::Txn(Txn { compare: vec![compare], ..Txn::default() })];
        let nest = |op| Command::Txn(Txn { success: vec![Op::Txn(Txn { failure: vec![op], ..Txn::default() })], ..Txn::default() });
        let plain = [
            Command::Read(Query::Range(range)),
            Command::DeleteRange(delete),
            Command::Erase { key: key.clone(), range_end: range_end.clone() },
        ];
        for command in ops.into_iter().chain(put.clone().map(Op::Put)).map(nest).chain(plain).chain(put.map(Command::Put)) {
            assert_eq!(shard.check_command(&command.clone().by_node()).err(), (!is_own).then_some(ForeignKey), "{command:?}");
        }
        let grant =
            AuthCommand::RoleGrantPermission { name: "role".into(), permission: Some(Permission { access: Access::Read, key, range_end }) };
        assert_eq!(shard.check_command(&Command::Auth(grant)).is_ok(), is_in_route);
    }
}

#[test]
fn only_a_valid_cursor_parses() {
    for text in ["", "a=1", "a=1+00,b=2+010@7", "a=7+2,b=9223372036854775807"] {
        assert_eq!(text.parse::<WatchCursor>().unwrap().to_string(), text);
    }
    for text in ["7", "=1", "a=", "a=0", "a=-1", "a=1+", "a=1@7", "a=1+0@7", "a=1+1@7", "a=1,a=2", "a=1,,b=1"] {
        assert!(text.parse::<WatchCursor>().is_err(), "{text}");
    }
}

fn revalidation(revision: i64) -> Query {
    Query::Revalidate { key: "a/".into(), range_end: "a0".into(), revision: Revision(revision) }
}

fn is_confirmed(store: &TestStore, revision: i64) -> bool {
    let answer = store.0.serve_query_with_limit(&Account::Nobody, &revalidation(revision), usize::MAX).unwrap();
    let Answer::Range(answer) = answer else { panic!("{answer:?}") };
    answer.revision == Revision(revision)
}

#[test]
fn revalidation_confirms_a_read_only_while_its_range_is_unchanged() {
    let mut store = TestStore::new();
    let revision = store.set("a/1", "old");
    assert!(is_confirmed(&store, revision));
    assert!(!is_confirmed(&store, revision + 1), "the store has not reached that revision");
    store.set("b", "");
    assert!(is_confirmed(&store, revision), "only another key has changed");
    store.set("a/1", "old");
    assert!(!is_confirmed(&store, revision), "a key was written");

    let revision = store.set("b", "");
    store.delete(delete("a/1", ""));
    assert!(!is_confirmed(&store, revision), "a key was deleted");

    let revision = store.set("b", "");
    store.set("a/2", "");
    store.delete(delete("a/2", ""));
    assert!(!is_confirmed(&store, revision), "a key was created and deleted");
    let latest_revision = store.set("b", "");
    store.compact(latest_revision);
    assert!(!is_confirmed(&store, revision), "a compaction has removed the deletion");
}

#[test]
fn revalidation_sees_a_deletion_among_many_other_changes() {
    let mut store = TestStore::new();
    let revision = store.set("a/1", "old");
    for _ in 0..2000 {
        store.set("b", "");
    }
    assert!(is_confirmed(&store, revision), "only another key has changed");

    store.delete(delete("a/1", ""));
    assert!(!is_confirmed(&store, revision), "a key was deleted");
}

#[test]
fn revalidation_is_a_query_but_never_a_command() {
    assert_eq!(Query::from_bytes(&revalidation(7).to_bytes()).unwrap(), revalidation(7));
    assert!(Command::from_bytes(&Command::Read(revalidation(7)).to_bytes()).is_err());
}
