//! Tests of per-key ordering, in which writes to different keys commute.

use crate::support::*;
use concur_base::{Footprint, StateMachine, Wire};
use concur_kv::*;

fn footprint_of(store: &TestStore, command: &Command) -> Footprint {
    StateMachine::footprint(&store.0, &command.to_bytes())
}

#[test]
fn per_key_revisions_count_changes_of_each_key() {
    let mut store = TestStore::per_key();
    assert_eq!(store.set("a", "1"), 1);
    assert_eq!(store.set("b", "1"), 1);
    assert_eq!(store.set("a", "2"), 2);
    let kv = store.0.get(b"a").unwrap();
    assert_eq!((kv.create_revision.0, kv.mod_revision.0, kv.version), (1, 2, 2));
    assert_eq!(store.format_range(range("a", "\0")), "a=2 b=1");
    assert_eq!(store.0.revision(), Revision(0), "there is no global revision");
}

#[test]
fn per_key_versions_never_repeat_even_after_a_delete() {
    let mut store = TestStore::per_key();
    store.set("a", "1");
    store.delete(delete("a", ""));
    assert_eq!(store.format_range(range("a", "\0")), "");
    assert_eq!(store.set("a", "2"), 3);
    let kv = store.0.get(b"a").unwrap();
    assert_eq!((kv.create_revision.0, kv.version), (3, 1));
    store.delete(delete("a", ""));
    assert_eq!(store.run(Command::Forget), Reply::Done { revision: Revision(0) });
    assert_eq!(store.0.used_bytes(), 0);
    assert_eq!(store.set("a", "3"), 5, "a recreated key starts above the purged revisions");
    assert_eq!(store.set("new", ""), 5);
}

#[test]
fn per_key_order_rejects_requests_for_a_global_revision() {
    let mut store = TestStore::per_key();
    store.set("a", "1");
    assert_eq!(store.compact(1), Reply::Refused(KvError::OrderedPerKey));
    assert_eq!(store.0.range(&RangeQuery { revision: Revision(1), ..range("a", "") }), Err(KvError::OrderedPerKey));
    assert!(matches!(store.0.history(Revision(1), Revision(1)).map(|_| ()), Err(KvError::OrderedPerKey)));
    assert_eq!(store.0.hash_at(Revision(1)), Err(KvError::OrderedPerKey));
    assert!(store.0.hash_at(Revision(0)).is_ok());
    assert_eq!(TestStore::new().expect_rejected(Command::Forget), KvError::OrderedTotally);
}

#[test]
fn footprints_conflict_only_on_shared_keys() {
    let (total_store, per_key_store) = (TestStore::new(), TestStore::per_key());
    let put_a = Command::Put(put("a", "1"));
    let put_b = Command::Put(put("b", "1"));
    let delete_all = Command::DeleteRange(delete("\0", "\0"));
    let read_ab = Command::Read(Query::Range(range("a", "c")));
    let key_exists = compare("x", Relation::Equal, Target::Version(1));
    let txn = Command::Txn(Txn { compare: vec![key_exists], failure: vec![Op::Put(put("y", ""))], ..Txn::default() });
    let grant = Command::LeaseGrant { id: LeaseId(1), ttl_s: 10 };
    for (a, b, should_conflict) in [
        (&put_a, &put_a, true),
        (&put_a, &put_b, false),
        (&put_a, &delete_all, true),
        (&put_a, &read_ab, true),
        (&read_ab, &read_ab, false),
        (&txn, &put_a, false),
        (&txn, &Command::Put(put("x", "")), true),
        (&txn, &Command::Put(put("y", "")), true),
        (&txn, &Command::Read(Query::Range(range("x", ""))), false),
        (&txn, &Command::Read(Query::Range(range("y", ""))), true),
        (&grant, &put_a, true),
        (&grant, &read_ab, true),
    ] {
        assert_eq!(footprint_of(&per_key_store, a).interferes(&footprint_of(&per_key_store, b)), should_conflict, "{a:?} {b:?}");
    }
    assert!(footprint_of(&total_store, &put_a).interferes(&footprint_of(&total_store, &put_b)), "all writes share the global revision");
    assert!(footprint_of(&total_store, &put_a).interferes(&footprint_of(&total_store, &read_ab)));
    assert!(!footprint_of(&total_store, &read_ab).interferes(&footprint_of(&total_store, &read_ab)));
}

/// Randomly swaps adjacent commands that do not conflict, and applies both orders.
#[test]
fn commands_without_conflicts_commute() {
    let mut swap_count = 0;
    for seed in 0..200 {
        let mut generator = CommandGenerator { key_count: 12, ..CommandGenerator::new(seed) };
        let mut original_store = TestStore::per_key();
        let mut commands = vec![];
        for n in 0..120 {
            let command = generator.command(&original_store.0, n * 100);
            commands.push((n, command.clone(), original_store.run_at(n * 100, command)));
        }
        let mut order: Vec<usize> = (0..commands.len()).collect();
        let footprints: Vec<Footprint> = commands.iter().map(|(_, command, _)| footprint_of(&original_store, command)).collect();
        for _ in 0..4000 {
            let i = generator.rng.below(order.len() as u64 - 1) as usize;
            if !footprints[order[i]].interferes(&footprints[order[i + 1]]) {
                order.swap(i, i + 1);
                swap_count += 1;
            }
        }
        let mut reordered_store = TestStore::per_key();
        for index in order {
            let (n, command, reply) = &commands[index];
            assert_eq!(&reordered_store.run_at(n * 100, command.clone()), reply, "seed {seed}: {command:?}");
        }
        assert_eq!(reordered_store.0.digest(), original_store.0.digest(), "seed {seed}");
        assert!(reordered_store.0.state_entries().eq(original_store.0.state_entries()), "seed {seed}");
    }
    assert!(swap_count > 1000);
}

#[test]
fn per_key_quota_is_enforced_only_by_alarm() {
    let mut store = TestStore(Kv::new(Config { ordering: Ordering::PerKey, quota_bytes: 100, ..Config::default() }));
    store.set("a", "0123456789");
    store.set("b", "0123456789");
    assert!(store.0.is_over_quota());
    assert_eq!(store.set("c", ""), 1);
    store.run(Command::AlarmArm { alarm: Alarm { member: 1, kind: AlarmKind::NoSpace } });
    assert_eq!(store.expect_rejected(Command::Put(put("d", ""))), KvError::NoSpace);
}

#[test]
fn per_key_order_supports_leases() {
    let mut store = TestStore::per_key();
    store.grant_lease(7, 10, 0);
    store.put(Put { lease: LeaseId(7), ..put("a", "") });
    store.put(Put { lease: LeaseId(7), ..put("b", "") });
    store.set("c", "");
    let leases = store.0.expired(10_000, 10);
    store.run_at(10_000, Command::LeaseExpire { leases });
    assert_eq!(store.format_range(range("a", "\0")), "c=");
    assert_eq!(store.0.applied().len(), 2);
}
