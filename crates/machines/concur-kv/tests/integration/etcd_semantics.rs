//! Tests of the edge cases in etcd's semantics.

use crate::support::*;
use bytes::Bytes;
use concur_kv::*;

const EMPTY: &str = "";

#[test]
fn empty_store_is_at_revision_1_and_a_write_adds_1() {
    let mut store = TestStore::new();
    assert_eq!(store.0.revision(), Revision(1));
    assert_eq!(store.set("a", "1"), 2);
    assert_eq!(store.set("a", "1"), 3);
    assert_eq!(store.range(range("a", "")).revision, Revision(3));
}

#[test]
fn transaction_adds_1_revision_and_numbers_its_changes() {
    let mut store = TestStore::new();
    store.set("old", "");
    let reply = store.txn(txn_of(vec![Op::Put(put("a", "")), Op::DeleteRange(delete("old", "")), Op::Put(put("b", ""))]));
    assert_eq!(reply.revision, Revision(3));
    assert_eq!(store.history(3), "3:+a 3:-old 3:+b");
    assert_eq!(store.range(range("a", "c")).kvs.iter().map(|kv| kv.mod_revision.0).collect::<Vec<_>>(), [3, 3]);
}

#[test]
fn delete_without_a_match_adds_no_revision() {
    let mut store = TestStore::new();
    store.set("a", "1");
    assert_eq!(store.delete(delete("b", "z")), DeleteReply { revision: Revision(2), ..DeleteReply::default() });
    assert_eq!(store.txn(txn_of(vec![Op::DeleteRange(delete("b", ""))])).revision, Revision(2));
    assert_eq!(store.txn(txn_of(vec![Op::Range(range("a", ""))])).revision, Revision(2));
    let deleted = store.delete(DeleteRange { prev_kv: true, ..delete("a", "\0") });
    assert_eq!((deleted.revision, deleted.deleted, deleted.prev_kvs.len()), (Revision(3), 1, 1));
    assert_eq!(store.delete(delete("a", "")).revision, Revision(3), "a tombstone is not deleted again");
}

#[test]
fn key_version_restarts_after_a_delete() {
    let mut store = TestStore::new();
    store.set("a", "1");
    store.set("a", "2");
    let kv = store.0.get(b"a").unwrap();
    assert_eq!((kv.create_revision.0, kv.mod_revision.0, kv.version), (2, 3, 2));
    store.delete(delete("a", ""));
    store.set("a", "3");
    let kv = store.0.get(b"a").unwrap();
    assert_eq!((kv.create_revision.0, kv.mod_revision.0, kv.version), (5, 5, 1));
}

#[test]
fn delete_and_put_in_one_transaction_recreates_the_key() {
    let mut store = TestStore::new();
    store.set("a", "1");
    // An open-ended delete is exempt from the duplicate key check, so it can be combined with a put.
    store.txn(txn_of(vec![Op::DeleteRange(delete("\0", "\0")), Op::Put(put("a", "2"))]));
    let kv = store.0.get(b"a").unwrap();
    assert_eq!((kv.create_revision.0, kv.mod_revision.0, kv.version), (3, 3, 1));
    assert_eq!(store.history(3), "3:-a 3:+a");
    assert_eq!(store.format_range(RangeQuery { revision: Revision(2), ..range("a", "") }), "a=1");
    let keep_value_put = Put { ignore_value: true, ..put("a", "") };
    store.txn(txn_of(vec![Op::DeleteRange(delete("\0", "\0")), Op::Put(keep_value_put)]));
    assert_eq!(store.format_range(range("a", "")), "a=", "the old value was already deleted");
}

#[test]
fn read_at_an_old_revision_reports_the_current_one() {
    let mut store = TestStore::new();
    store.set("a", "1");
    store.set("a", "2");
    let answer = store.range(RangeQuery { revision: Revision(2), ..range("a", "") });
    assert_eq!((answer.revision, &answer.kvs[0].value[..]), (Revision(3), &b"1"[..]));
    assert_eq!(store.0.range(&RangeQuery { revision: Revision(4), ..range("a", "") }), Err(KvError::FutureRevision));
    assert_eq!(store.format_range(RangeQuery { revision: Revision(1), ..range("a", "") }), EMPTY);
}

#[test]
fn negative_revision_is_current_except_in_a_transaction() {
    let mut store = TestStore::new();
    for _ in 0..5 {
        store.set("a", "1");
    }
    store.compact(3);
    let negative_query = RangeQuery { revision: Revision(-1), ..range("a", "") };
    assert_eq!(store.format_range(negative_query.clone()), "a=1");
    assert_eq!(store.expect_rejected(Command::Txn(txn_of(vec![Op::Range(negative_query.clone())]))), KvError::Compacted);
    assert_eq!(store.0.read_txn(&txn_of(vec![Op::Range(negative_query)])), Err(KvError::Compacted));
}

#[test]
fn compaction_keeps_its_revision_and_later_ones_readable() {
    let mut store = TestStore::new();
    store.set("a", "2");
    store.set("a", "3");
    store.set("b", "4");
    store.set("a", "5");
    assert_eq!(store.compact(6), Reply::Refused(KvError::FutureRevision));
    assert_eq!(store.compact(4), Reply::Done { revision: Revision(5) });
    assert_eq!(store.compact(4), Reply::Refused(KvError::Compacted));
    assert_eq!(store.compact(3), Reply::Refused(KvError::Compacted));
    let query_at = |revision| RangeQuery { revision: Revision(revision), ..range("a", "\0") };
    assert_eq!(store.0.range(&query_at(3)), Err(KvError::Compacted));
    assert_eq!(store.format_range(query_at(4)), "a=3 b=4", "the compacted revision can be read");
    assert_eq!(store.format_range(query_at(5)), "a=5 b=4");
    assert_eq!(store.0.revision(), Revision(5), "compaction adds no revision");
    assert_eq!(store.history(4), "4:+b 5:+a");
    assert!(matches!(store.0.history(Revision(3), Revision(9)).map(|_| ()), Err(KvError::Compacted)));
}

#[test]
fn tombstone_is_kept_at_the_compacted_revision_only() {
    let mut store = TestStore::new();
    store.set("a", "");
    store.delete(delete("a", "")); // 3
    store.set("b", ""); // 4
    store.compact(3);
    assert_eq!(store.history(3), "3:-a 4:+b", "a watch from 3 sees the delete");
    store.compact(4);
    assert_eq!(store.history(4), "4:+b");
    let status = store.0.status();
    assert_eq!(status.keys, 1);
    let entries: Vec<_> = store.0.state_entries().collect();
    assert_eq!(entries.len(), 2, "the summary and b: {entries:?}");
}

#[test]
fn compaction_keeps_every_change_of_the_compacted_revision() {
    let mut store = TestStore::new();
    store.set("a", "1");
    store.txn(txn_of(vec![Op::DeleteRange(delete("\0", "\0")), Op::Put(put("a", "2"))]));
    store.compact(3);
    assert_eq!(store.history(3), "3:-a 3:+a");
    assert_eq!(store.format_range(range("a", "")), "a=2", "etcd 3.7 loses this key and exits");
    let entries: Vec<_> = store.0.state_entries().collect();
    let loaded_store = TestStore(Kv::from_state_entries(Config::default(), &mut entries.into_iter()).unwrap());
    assert_eq!(loaded_store.history(3), "3:-a 3:+a");
    store.set("b", "");
    store.compact(4);
    assert_eq!(store.0.state_entries().count(), 3, "the summary, a and b");
}

#[test]
fn compacting_an_empty_store_matches_etcd() {
    let mut store = TestStore::new();
    assert_eq!(store.compact(2), Reply::Refused(KvError::FutureRevision));
    assert_eq!(store.compact(-1), Reply::Refused(KvError::Compacted));
    assert_eq!(store.compact(0), Reply::Done { revision: Revision(1) });
    assert_eq!(store.compact(1), Reply::Done { revision: Revision(1) });
    assert_eq!(store.compact(1), Reply::Refused(KvError::Compacted));
    assert_eq!(store.set("a", ""), 2);
    assert_eq!(store.history(1), "2:+a");
}

#[test]
fn large_compaction_is_visible_at_once_and_frees_incrementally() {
    let mut store = TestStore::new();
    for n in 0..20_000 {
        store.set(&format!("k{}", n % 10), "v");
    }
    let used_bytes_before = store.0.used_bytes();
    store.compact(20_001);
    let after_compact = store.0.used_bytes();
    assert!(after_compact < used_bytes_before, "some versions are removed at once");
    assert!(after_compact > used_bytes_before / 2, "most versions are removed later");
    assert_eq!(store.0.range(&RangeQuery { revision: Revision(20_000), ..range("k0", "") }), Err(KvError::Compacted));
    assert_eq!(store.range(range("k", "l")).count, 10);
    let steps = (0..).take_while(|_| {
        store.0.changes();
        store.run(no_op());
        let removed_count = store.0.changes().len();
        assert!(removed_count <= 34, "one command removed {removed_count} versions");
        removed_count > 0
    });
    assert!(steps.count() > 400);
    assert!(store.0.used_bytes() < 10 * 100);
    assert_eq!(store.range(range("k", "l")).count, 10);
}

#[test]
fn range_end_selects_single_key_interval_or_open_range() {
    let mut store = TestStore::new();
    for key in ["a", "b", "ba", "c"] {
        store.set(key, "");
    }
    assert_eq!(store.format_range(range("b", "")), "b=");
    assert_eq!(store.format_range(range("b", "c")), "b= ba=");
    assert_eq!(store.format_range(range("b", "\0")), "b= ba= c=");
    assert_eq!(store.format_range(range("\0", "\0")), "a= b= ba= c=");
    assert_eq!(store.format_range(range("c", "b")), EMPTY);
    assert_eq!(store.format_range(range("b", "b")), EMPTY);
    assert_eq!(store.0.range(&range("", "b")), Err(KvError::EmptyKey));
    assert_eq!(store.0.range(&range("", "\0")), Err(KvError::EmptyKey));
}

#[test]
fn count_ignores_the_limit_and_the_revision_filters() {
    let mut store = TestStore::new();
    for key in ["a", "b", "c", "d"] {
        store.set(key, "");
    }
    let limited_answer = store.range(RangeQuery { limit: 2, ..range("a", "\0") });
    assert_eq!((limited_answer.kvs.len(), limited_answer.more, limited_answer.count), (2, true, 4));
    let exact_answer = store.range(RangeQuery { limit: 4, ..range("a", "\0") });
    assert_eq!((exact_answer.kvs.len(), exact_answer.more, exact_answer.count), (4, false, 4));
    let filtered_answer = store.range(RangeQuery { min_mod_revision: Revision(4), ..range("a", "\0") });
    assert_eq!((filtered_answer.kvs.len(), filtered_answer.more, filtered_answer.count), (2, false, 4));
    let count_answer = store.range(RangeQuery { count_only: true, limit: 1, ..range("a", "\0") });
    assert_eq!((count_answer.kvs.len(), count_answer.more, count_answer.count), (0, false, 4));
}

#[test]
fn range_limit_applies_after_sorting_and_filtering() {
    let mut store = TestStore::new();
    for (key, value) in [("a", "3"), ("b", "1"), ("c", "2"), ("b", "0")] {
        store.set(key, value);
    }
    let sorted_keys = |sort_target, sort_order, limit| {
        let answer = store.range(RangeQuery { sort_target, sort_order, limit, ..range("a", "\0") });
        answer.kvs.iter().map(|kv| kv.key[0] as char).collect::<String>() + if answer.more { "+" } else { "" }
    };
    assert_eq!(sorted_keys(SortTarget::Key, SortOrder::Descend, 2), "cb+");
    assert_eq!(sorted_keys(SortTarget::Value, SortOrder::Ascend, 2), "bc+");
    assert_eq!(sorted_keys(SortTarget::Value, SortOrder::None, 1), "b+", "another target without an order is ascending");
    assert_eq!(sorted_keys(SortTarget::Value, SortOrder::None, 0), "bca");
    assert_eq!(sorted_keys(SortTarget::Mod, SortOrder::Descend, 1), "b+");
    assert_eq!(sorted_keys(SortTarget::Create, SortOrder::Descend, 0), "cba");
    assert_eq!(sorted_keys(SortTarget::Version, SortOrder::Descend, 1), "b+");
    let filtered_query = RangeQuery { min_mod_revision: Revision(4), limit: 1, ..range("a", "\0") };
    let answer = store.range(filtered_query);
    assert_eq!((&answer.kvs[0].key[..], answer.more), (&b"b"[..], true));
}

#[test]
fn sort_target_without_order_sorts_the_limited_keys() {
    let mut store = TestStore::new();
    for (key, value) in [("a", "4"), ("b", "3"), ("c", "2"), ("d", "1")] {
        store.set(key, value);
    }
    let sorted_keys = |limit, sort_order| {
        let answer = store.range(RangeQuery { sort_target: SortTarget::Value, sort_order, limit, ..range("a", "\0") });
        answer.kvs.iter().map(|kv| kv.key[0] as char).collect::<String>() + if answer.more { "+" } else { "" }
    };
    assert_eq!(sorted_keys(1, SortOrder::None), "b+", "sorts only a and b");
    assert_eq!(sorted_keys(2, SortOrder::None), "cb+", "sorts only a, b and c");
    assert_eq!(sorted_keys(2, SortOrder::Ascend), "dc+");
}

#[test]
fn keys_only_omits_values_even_if_sorted_by_value() {
    let mut store = TestStore::new();
    store.set("a", "2");
    store.set("b", "1");
    assert_eq!(store.format_range(RangeQuery { keys_only: true, sort_target: SortTarget::Value, ..range("a", "\0") }), "b= a=");
}

#[test]
fn keys_only_omits_leases_unless_sorted_by_value() {
    let mut store = TestStore::new();
    store.run(Command::LeaseGrant { id: LeaseId(7), ttl_s: 60 });
    store.run(Command::Put(Put { key: "a".into(), lease: LeaseId(7), ..Put::default() }));
    let lease = |keys_only, sort_target| store.range(RangeQuery { keys_only, sort_target, ..range("a", "") }).kvs[0].lease;
    assert_eq!([lease(false, SortTarget::Key), lease(true, SortTarget::Key)], [LeaseId(7), LeaseId::NONE]);
    assert_eq!([lease(true, SortTarget::Mod), lease(true, SortTarget::Value)], [LeaseId::NONE, LeaseId(7)]);
}

#[test]
fn transaction_reads_its_own_writes() {
    let mut store = TestStore::new();
    store.set("a", "1");
    let reply = store.txn(txn_of(vec![
        Op::Range(range("a", "\0")),
        Op::Put(put("b", "2")),
        Op::Range(range("a", "\0")),
        Op::DeleteRange(delete("a", "")),
        Op::Range(range("a", "\0")),
        Op::Range(RangeQuery { revision: Revision(2), ..range("a", "\0") }),
    ]));
    let result_at = |i: usize| match &reply.replies[i] {
        OpReply::Range(answer) => (answer.revision.0, answer.kvs.iter().map(|kv| kv.key[0] as char).collect::<String>()),
        reply => panic!("{reply:?}"),
    };
    assert_eq!(result_at(0), (2, "a".into()));
    assert_eq!(result_at(2), (3, "ab".into()));
    assert_eq!(result_at(4), (3, "b".into()));
    assert_eq!(result_at(5), (3, "a".into()));
}

#[test]
fn transaction_evaluates_all_compares_first() {
    let mut store = TestStore::new();
    let key_exists = |key: &str| compare(key, Relation::NotEqual, Target::Create(Revision(0)));
    let inner = Txn { compare: vec![key_exists("a")], success: vec![Op::Put(put("seen", ""))], failure: vec![Op::Put(put("unseen", ""))] };
    let reply = store.txn(txn_of(vec![Op::Put(put("a", "")), Op::Txn(inner)]));
    assert_eq!(store.format_range(range("a", "\0")), "a= unseen=");
    let OpReply::Txn(inner) = &reply.replies[1] else { panic!() };
    assert_eq!((inner.succeeded, inner.revision), (false, Revision(0)));
}

#[test]
fn rejected_transaction_changes_nothing() {
    let mut store = TestStore::new();
    store.set("a", "");
    let read_at = |revision| Op::Range(RangeQuery { revision: Revision(revision), ..range("a", "") });
    for (failing_op, error) in [
        (read_at(3), KvError::FutureRevision),
        (Op::Put(Put { lease: LeaseId(9), ..put("c", "") }), KvError::LeaseNotFound),
        (Op::Put(Put { ignore_value: true, ..put("c", "") }), KvError::KeyNotFound),
        (Op::Put(Put { ignore_lease: true, ..put("c", "") }), KvError::KeyNotFound),
        (Op::Put(put("b", "")), KvError::DuplicateKey),
    ] {
        assert_eq!(store.expect_rejected(Command::Txn(txn_of(vec![Op::Put(put("b", "")), failing_op]))), error);
    }
    // The store does not check the branch that is not taken.
    let unused_branch_txn = Txn { failure: vec![read_at(99)], ..txn_of(vec![]) };
    assert!(store.txn(unused_branch_txn).succeeded);
}

#[test]
fn missing_key_compares_as_zero_but_has_no_value() {
    let mut store = TestStore::new();
    store.set("a", "");
    let mut evaluate = |key: &str, range_end: &str, relation, target| {
        let compare = Compare { range_end: bytes(range_end), ..compare(key, relation, target) };
        store.txn(Txn { compare: vec![compare], ..Txn::default() }).succeeded
    };
    use Relation::*;
    for zero in [Target::Version(0), Target::Create(Revision(0)), Target::Mod(Revision(0)), Target::Lease(LeaseId(0))] {
        assert!(evaluate("x", "", Equal, zero.clone()));
        assert!(!evaluate("x", "", NotEqual, zero.clone()));
        assert!(evaluate("x", "z", Equal, zero), "an empty range also compares as zero");
    }
    assert!(evaluate("x", "", Less, Target::Version(1)));
    for relation in [Equal, NotEqual, Less, Greater] {
        assert!(!evaluate("x", "", relation, Target::Value(Bytes::new())), "{relation:?}");
    }
    assert!(evaluate("a", "", Equal, Target::Value(Bytes::new())));
    assert!(evaluate("a", "", NotEqual, Target::Value(bytes("b"))));
}

#[test]
fn range_compare_must_hold_for_every_key() {
    let mut store = TestStore::new();
    store.set("a", "");
    store.set("b", "");
    store.set("b", "");
    let mut evaluate = |relation, target| {
        let compare = Compare { range_end: bytes("\0"), ..compare("a", relation, target) };
        store.txn(Txn { compare: vec![compare], ..Txn::default() }).succeeded
    };
    assert!(evaluate(Relation::Greater, Target::Version(0)));
    assert!(!evaluate(Relation::Greater, Target::Version(1)));
    assert!(evaluate(Relation::Less, Target::Create(Revision(4))));
}

#[test]
fn put_honours_prev_kv_ignore_value_and_ignore_lease() {
    let mut store = TestStore::new();
    store.grant_lease(7, 60, 0);
    let first = store.put(Put { prev_kv: true, lease: LeaseId(7), ..put("a", "1") });
    assert_eq!(first.prev_kv, None);
    let second = store.put(Put { prev_kv: true, ignore_lease: true, ..put("a", "2") });
    assert_eq!(&second.prev_kv.unwrap().value[..], b"1");
    store.put(Put { ignore_value: true, lease: LeaseId(7), ..put("a", "") });
    let kv = store.0.get(b"a").unwrap();
    assert_eq!((&kv.value[..], kv.lease, kv.version), (&b"2"[..], LeaseId(7), 3));
    assert_eq!(store.expect_rejected(Command::Put(Put { ignore_value: true, ..put("b", "") })), KvError::KeyNotFound);
}

#[test]
fn put_without_a_lease_detaches_the_key() {
    let mut store = TestStore::new();
    store.grant_lease(7, 60, 0);
    store.grant_lease(8, 60, 0);
    let keys = |store: &TestStore, id| store.0.lease_time_to_live(LeaseId(id), true, 0).keys;
    store.put(Put { lease: LeaseId(7), ..put("a", "") });
    assert_eq!(keys(&store, 7), ["a"]);
    store.put(Put { lease: LeaseId(8), ..put("a", "") });
    assert_eq!((keys(&store, 7).len(), keys(&store, 8).len()), (0, 1));
    store.set("a", "");
    assert_eq!(keys(&store, 8).len(), 0);
    store.run(Command::LeaseRevoke { id: LeaseId(8) });
    assert_eq!(store.format_range(range("a", "")), "a=", "the key was detached from the lease");
}

#[test]
fn lease_revoke_deletes_its_keys_sorted_in_one_revision() {
    let mut store = TestStore::new();
    store.grant_lease(7, 60, 0);
    for key in ["c", "a", "b"] {
        store.put(Put { lease: LeaseId(7), ..put(key, "") });
    }
    assert_eq!(store.run(Command::LeaseRevoke { id: LeaseId(7) }), Reply::Done { revision: Revision(5) });
    assert_eq!(store.history(5), "5:-a 5:-b 5:-c");
    assert_eq!(store.expect_rejected(Command::LeaseRevoke { id: LeaseId(7) }), KvError::LeaseNotFound);
    store.grant_lease(9, 60, 0);
    assert_eq!(
        store.run(Command::LeaseRevoke { id: LeaseId(9) }),
        Reply::Done { revision: Revision(5) },
        "revoking a lease without keys adds no revision"
    );
}

#[test]
fn leases_are_granted_renewed_and_expire_by_logged_time() {
    let mut store = TestStore::new();
    assert!(matches!(store.grant_lease(7, 10, 1000), Reply::LeaseGranted { ttl_s: 10, .. }));
    assert_eq!(store.grant_lease(7, 10, 1000), Reply::Refused(KvError::LeaseExists));
    assert_eq!(store.grant_lease(0, 10, 1000), Reply::Refused(KvError::LeaseNotFound));
    assert_eq!(store.grant_lease(8, LEASE_TTL_MAX_S + 1, 1000), Reply::Refused(KvError::LeaseTtlTooLarge));
    store.put(Put { lease: LeaseId(7), ..put("a", "") });
    assert_eq!(store.0.lease_time_to_live(LeaseId(7), false, 2500).ttl_s, 8);
    assert_eq!(store.0.next_expiry_ms(), Some(11_000));
    let renew = |ids: &[i64]| Command::LeaseRenew { ids: ids.iter().map(|&id| LeaseId(id)).collect() };
    let renewed_ttls = |reply| match reply {
        Reply::LeasesRenewed { ttls_s, .. } => ttls_s,
        reply => panic!("{reply:?}"),
    };
    assert_eq!(renewed_ttls(store.run_at(5000, renew(&[7, 99]))), [10, 0], "an unknown lease has TTL 0");
    assert_eq!(store.0.expired(14_999, 10), []);
    let due_leases = store.0.expired(15_000, 10);
    assert_eq!(due_leases, [DueLease { id: LeaseId(7), renewals: 1 }]);
    assert_eq!(store.0.lease_time_to_live(LeaseId(7), false, 15_000).ttl_s, -1);
    assert_eq!(renewed_ttls(store.run_at(15_000, renew(&[7]))), [0], "a lease that is due is not renewed");
    assert_eq!(store.range(range("a", "")).count, 1);
    let expiry_reply = store.run_at(15_000, Command::LeaseExpire { leases: due_leases });
    assert_eq!(expiry_reply, Reply::LeasesExpired { revision: Revision(3), ids: vec![LeaseId(7)] });
    assert_eq!(store.range(range("a", "")).count, 0);
}

#[test]
fn lease_expiry_after_a_renewal_does_nothing() {
    let mut store = TestStore::new();
    store.grant_lease(7, 10, 0);
    let due_leases = store.0.expired(10_000, 10);
    store.run_at(9_999, Command::LeaseRenew { ids: vec![LeaseId(7)] });
    let late_expiry = Command::LeaseExpire { leases: due_leases.clone() };
    assert_eq!(store.run_at(30_000, late_expiry), Reply::LeasesExpired { revision: Revision(1), ids: vec![] });
    // An expiry proposed by a clock that is ahead of logged time does nothing either.
    let mut store = TestStore::new();
    store.grant_lease(7, 10, 0);
    assert_eq!(
        store.run_at(5_000, Command::LeaseExpire { leases: due_leases }),
        Reply::LeasesExpired { revision: Revision(1), ids: vec![] }
    );
}

#[test]
fn leaderless_time_does_not_expire_leases() {
    let mut store = TestStore::new();
    store.grant_lease(7, 10, 0);
    store.run_at(60_000, Command::LeaseGrace { by_ms: 55_000 });
    assert_eq!(store.0.expired(60_000, 10), []);
    assert_eq!(store.0.lease_time_to_live(LeaseId(7), false, 60_000).ttl_s, 5);
    assert_eq!(store.0.expired(65_000, 10).len(), 1);
    assert_eq!(store.0.next_expiry_ms(), Some(65_000));
}

#[test]
fn leases_expire_in_bounded_steps() {
    let mut store = TestStore::new();
    for id in 1..=100_000 {
        store.grant_lease(id, 10, 0);
        if id % 100 == 0 {
            store.put(Put { lease: LeaseId(id), ..put(&format!("k{id}"), "") });
        }
    }
    let mut step_count = 0;
    loop {
        let leases = store.0.expired(10_000, 1000);
        if leases.is_empty() {
            break;
        }
        assert!(leases.len() <= 1000);
        step_count += 1;
        assert!(step_count <= 100);
        store.run_at(10_000, Command::LeaseExpire { leases });
    }
    assert_eq!((step_count, store.0.status().leases, store.0.status().keys), (100, 0, 0));
    assert_eq!(store.0.revision(), Revision(1 + 1000 + 1000), "a revision for each lease with keys");
}

#[test]
fn minimum_ttl_is_one_and_a_half_election_timeouts() {
    assert_eq!([0, 500, 1000, 1333, 1334, 5000].map(ttl_min_s), [1, 1, 2, 2, 3, 8]);
}

#[test]
fn exceeded_quota_rejects_writes_until_disarmed() {
    let mut store = TestStore(Kv::new(Config { quota_bytes: 2000, ..Config::default() }));
    let mut put_count = 0;
    while matches!(store.run(Command::Put(put("a", "0123456789"))), Reply::Put(_)) {
        put_count += 1;
    }
    assert!((10..30).contains(&put_count));
    let alarm = Alarm { member: 0, kind: AlarmKind::NoSpace };
    assert_eq!(store.0.alarms().collect::<Vec<_>>(), [alarm]);
    assert_eq!(store.expect_rejected(Command::Put(put("a", ""))), KvError::NoSpace);
    assert_eq!(store.expect_rejected(Command::Txn(Txn { failure: vec![Op::Put(put("b", ""))], ..Txn::default() })), KvError::NoSpace);
    assert_eq!(store.expect_rejected(Command::LeaseGrant { id: LeaseId(1), ttl_s: 9 }), KvError::NoSpace);
    assert!(store.txn(txn_of(vec![Op::Range(range("a", "")), Op::DeleteRange(delete("x", ""))])).succeeded);
    assert_eq!(store.delete(delete("a", "")).deleted, 1);
    let revision = store.0.revision();
    assert_eq!(store.compact(revision.0), Reply::Done { revision });
    assert!(!store.0.is_over_quota());
    assert_eq!(store.expect_rejected(Command::Put(put("a", ""))), KvError::NoSpace, "the alarm stays active until it is disarmed");
    assert_eq!(store.run(Command::AlarmDisarm { alarm }), Reply::Alarms { revision, alarms: vec![alarm] });
    assert_eq!(store.set("a", ""), revision.0 + 1);
}

#[test]
fn pending_compaction_does_not_count_towards_the_quota() {
    let mut store = TestStore(Kv::new(Config { quota_bytes: 1_000_000, ..Config::default() }));
    while matches!(store.run(Command::Put(put("a", "v"))), Reply::Put(_)) {}
    let revision = store.0.revision();
    assert!(revision.0 > 10_000);
    store.compact(revision.0);
    store.run(Command::AlarmDisarm { alarm: Alarm { member: 0, kind: AlarmKind::NoSpace } });
    assert_eq!(store.set("b", &"x".repeat(990_000)), revision.0 + 1);
}

#[test]
fn corrupt_alarm_rejects_writes_until_disarmed() {
    let mut store = TestStore::new();
    let alarm = Alarm { member: 3, kind: AlarmKind::Corrupt };
    assert!(matches!(store.run(Command::AlarmArm { alarm }), Reply::Alarms { .. }));
    assert_eq!(store.expect_rejected(Command::DeleteRange(delete("a", ""))), KvError::Corrupt);
    assert_eq!(store.expect_rejected(Command::Compact { revision: Revision(1) }), KvError::Corrupt);
    store.run(Command::AlarmDisarm { alarm });
    assert_eq!(store.set("a", ""), 2);
}

#[test]
fn history_has_every_change_once_with_its_previous_version() {
    let mut store = TestStore::new();
    store.set("a", "1");
    store.set("a", "2");
    store.delete(delete("a", ""));
    store.set("a", "3");
    assert_eq!(store.history(0), "2:+a 3:+a 4:-a 5:+a");
    assert_eq!(store.history(4), "4:-a 5:+a");
    assert_eq!(store.history(6), EMPTY, "a future revision has no changes");
    let records: Vec<Record> = store.0.history(Revision(2), Revision(5)).unwrap().flat_map(|c| c.records.to_vec()).collect();
    let previous_value =
        |store: &TestStore, i: usize| store.0.previous(&records[i]).map(|kv| String::from_utf8(kv.value.to_vec()).unwrap());
    assert_eq!([0, 1, 2, 3].map(|i| previous_value(&store, i)), [None, Some("1".into()), Some("2".into()), None]);
    let tombstone = records[2].key_value();
    assert_eq!(tombstone, KeyValue { key: bytes("a"), mod_revision: Revision(4), ..KeyValue::default() });
    store.compact(4);
    assert_eq!(previous_value(&store, 2), None, "the previous version is compacted");
}

#[test]
fn reads_and_applied_changes_share_the_stored_bytes() {
    let mut store = TestStore::new();
    store.set("a", "value");
    let (first, second) = (store.0.get(b"a").unwrap(), store.0.get(b"a").unwrap());
    assert_eq!(first.value.as_ptr(), second.value.as_ptr());
    store.run(Command::DeleteRange(delete("a", "")));
    assert_eq!(store.0.applied().iter().map(Record::is_delete).collect::<Vec<_>>(), [true]);
    store.run(Command::Read(Query::Status));
    assert_eq!(store.0.applied(), []);
}

#[test]
fn hash_at_a_revision_ignores_later_changes() {
    let mut store = TestStore::new();
    for n in 0..10_000 {
        store.set(&format!("k{}", n % 7), "v");
        if n % 49 == 0 {
            store.delete(delete("k3", "k4"));
        }
    }
    store.delete(delete("k3", ""));
    for _ in 0..100 {
        store.set("k4", "v");
    }
    let last_revision = store.0.revision().0;
    let hash = |store: &TestStore, revision| store.0.hash_at(Revision(revision)).map(|answer| answer.hash);
    let hash_at_500 = hash(&store, 500).unwrap();
    store.set("more", "");
    assert_eq!(hash(&store, 500), Ok(hash_at_500));
    assert_ne!(hash(&store, 501), Ok(hash_at_500));
    let hash_before_compaction = hash(&store, last_revision - 20).unwrap();
    store.compact(last_revision - 50);
    assert_eq!(hash(&store, last_revision - 51), Err(KvError::Compacted));
    assert_eq!(hash(&store, last_revision + 2), Err(KvError::FutureRevision));
    let hash_during_compaction = hash(&store, last_revision - 20).unwrap();
    assert_eq!(hash_during_compaction, hash_before_compaction);
    for _ in 0..1000 {
        store.run(no_op());
    }
    assert_eq!(hash(&store, last_revision - 20), Ok(hash_during_compaction));
    let history_hash_of = |store: &TestStore| store.0.hash_of_history_at(Revision(last_revision - 20)).map(|answer| answer.hash);
    let history_hash = history_hash_of(&store).unwrap();
    assert_ne!(history_hash, hash_during_compaction);
    store.compact(last_revision - 20);
    assert_ne!(history_hash_of(&store), Ok(history_hash));
}
