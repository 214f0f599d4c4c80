//! Tests of saving and loading the stored state.

use crate::support::*;
use bytes::Bytes;
use concur_base::{ApplyContext, StateMachine, Wire};
use concur_kv::*;
use std::collections::BTreeMap;

fn reload(kv: &Kv) -> Kv {
    let config = Config { ordering: kv.config().ordering, ..Config::default() };
    let entries: Vec<_> = kv.state_entries().collect();
    Kv::from_state_entries(config, &mut entries.into_iter()).unwrap()
}

fn apply_changes(stored_entries: &mut BTreeMap<Bytes, Bytes>, kv: &mut Kv) {
    for change in kv.changes() {
        match change.value {
            Some(value) => stored_entries.insert(change.key, value),
            None => stored_entries.remove(&change.key),
        };
    }
}

/// Checks every few steps that the changes so far add up to the stored state, and that a store loaded from it behaves like the original.
fn check_round_trips(seed: u64, ordering: Ordering, steps: u64) {
    let mut generator = CommandGenerator::new(seed);
    let mut kv = Kv::new(Config { ordering, ..Config::default() });
    let mut reloaded_store = Kv::new(Config { ordering, ..Config::default() });
    let mut stored_entries = BTreeMap::new();
    let mut now_ms = 0;
    for step in 0..steps {
        now_ms += generator.rng.below(2000);
        let command = generator.command(&kv, now_ms);
        let reply = kv.execute(&command, now_ms);
        assert_eq!(reloaded_store.execute(&command, now_ms), reply, "seed {seed}, step {step}: {command:?}");
        assert_eq!(reloaded_store.digest(), kv.digest(), "seed {seed}, step {step}: {command:?}");
        if generator.rng.below(10) == 0 {
            apply_changes(&mut stored_entries, &mut kv);
            let all_entries: Vec<_> = kv.state_entries().collect();
            assert!(all_entries.is_sorted(), "seed {seed}, step {step}");
            assert_eq!(stored_entries.clone().into_iter().collect::<Vec<_>>(), all_entries, "seed {seed}, step {step}");
            reloaded_store = reload(&kv);
            assert_eq!(reloaded_store.digest(), kv.digest(), "seed {seed}, step {step}");
            assert_eq!(reloaded_store.status(), kv.status(), "seed {seed}, step {step}");
            assert_eq!(reloaded_store.changes(), [], "a freshly loaded store has no changes");
            if ordering == Ordering::Total {
                let from = kv.compacted();
                let (a, b) = (kv.history(from, kv.revision()).unwrap(), reloaded_store.history(from, kv.revision()).unwrap());
                assert!(a.eq(b), "seed {seed}, step {step}");
                assert_eq!(kv.hash_at(Revision(0)), reloaded_store.hash_at(Revision(0)), "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn stored_state_round_trips_through_changes() {
    for seed in 0..60 {
        check_round_trips(seed, Ordering::Total, 300);
        check_round_trips(seed, Ordering::PerKey, 300);
    }
}

#[test]
fn loaded_store_continues_an_unfinished_compaction() {
    let mut kv = Kv::new(Config::default());
    let mut generator = CommandGenerator::new(7);
    for _ in 0..3500 {
        kv.execute(&Command::Put(Put { lease: LeaseId::NONE, ignore_value: false, ignore_lease: false, ..generator.put() }), 0);
        kv.execute(&Command::DeleteRange(generator.delete()), 0);
    }
    let revision = kv.revision();
    kv.execute(&Command::Compact { revision }, 0);
    let mut stored_entries: BTreeMap<_, _> = kv.state_entries().collect();
    kv.changes();
    let mut steps = 0;
    while kv.state_entries().count() > 20 {
        let mut reloaded_store = reload(&kv);
        for _ in 0..5 {
            let command = no_op();
            assert_eq!(reloaded_store.execute(&command, 0), kv.execute(&command, 0));
            assert_eq!(reloaded_store.digest(), kv.digest());
        }
        apply_changes(&mut stored_entries, &mut kv);
        kv = reloaded_store;
        steps += 1;
        assert!(steps < 1000);
    }
    assert!(steps > 10);
    assert_eq!(stored_entries, kv.state_entries().collect());
}

#[test]
fn inconsistent_stored_state_is_corrupt() {
    let mut store = TestStore::new();
    store.grant_lease(7, 60, 0);
    store.put(Put { lease: LeaseId(7), ..put("a", "1") });
    store.set("b", "2");
    let all_entries: Vec<_> = store.0.state_entries().collect();
    let load = |entries: Vec<(Bytes, Bytes)>| Kv::from_state_entries(Config::default(), &mut entries.into_iter()).map(|kv| kv.digest());
    assert_eq!(load(all_entries.clone()), Ok(store.0.digest()));
    assert_eq!(load(vec![]), Ok(TestStore::new().0.digest()));
    for missing_index in 0..all_entries.len() {
        let mut entries = all_entries.clone();
        entries.remove(missing_index);
        assert!(load(entries).is_err(), "without entry {missing_index}");
    }
    for (index, (_, value)) in all_entries.iter().enumerate() {
        for length in 0..value.len() {
            let mut entries = all_entries.clone();
            entries[index].1 = value.slice(..length);
            // A record with a truncated value is still well-formed.
            if load(entries).is_ok() {
                assert!(all_entries[index].0.starts_with(b"r"), "entry {index} truncated to {length}");
            }
        }
    }
    let mut entries = all_entries.clone();
    entries.swap(0, 1);
    assert!(load(entries).is_err());
    let mut entries = all_entries;
    entries.push((Bytes::from_static(b"z"), Bytes::new()));
    assert!(load(entries).is_err());
    let per_key = TestStore::per_key();
    assert!(load(per_key.0.state_entries().collect()).is_err(), "the ordering does not match");
}

#[test]
fn counters_that_would_overflow_are_corrupt() {
    let load = |ordering, entries: &[(&[u8], Vec<u8>)]| {
        let mut entries = entries.iter().map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Kv::from_state_entries(Config { ordering, ..Config::default() }, &mut entries)
    };
    let varint = |number: u64| number.to_bytes().to_vec();
    // Format, ordering, revision, compacted revision, no cursor, revision floor, quota, operation limit, pause, no alarms.
    let summary = |ordering: Ordering, revision: i64, floor: i64| {
        (&b"m"[..], ((1u8, ordering, revision), (revision, false, floor), (QUOTA_BYTES, 128u64, 0u16)).to_bytes().to_vec())
    };
    // Flags, revision, sub-revision, create revision, version, lease, key.
    let record = |revision, version| (&b"ka"[..], [vec![0], varint(revision), vec![0, 1], varint(version), vec![0, 1, b'a']].concat());
    let auth = |revision| (&b"am"[..], [vec![1, 0], varint(revision), vec![0]].concat());
    // A restore may bump the revision to 2^62.
    for (number, should_load) in [((1 << 62) + 1000, true), (i64::MAX, false), (-1, false)] {
        let (total, per_key, plain_summary) = (Ordering::Total, Ordering::PerKey, summary(Ordering::PerKey, 0, 0));
        assert_eq!(load(total, &[summary(total, number, 0)]).is_ok(), should_load, "revision {number}");
        assert_eq!(load(per_key, &[summary(per_key, 0, number)]).is_ok(), should_load, "floor {number}");
        assert_eq!(load(per_key, &[record(number as u64, 1), plain_summary.clone()]).is_ok(), should_load, "key's revision {number}");
        assert_eq!(load(per_key, &[record(1, number as u64), plain_summary.clone()]).is_ok(), should_load, "version {number}");
        assert_eq!(load(per_key, &[auth(number as u64), plain_summary]).is_ok(), should_load, "auth revision {number}");

        // An import rejects them too, rather than writing state that cannot be loaded.
        let Ok(PortableEntry::Summary(empty_summary)) = PortableEntry::read(b"m", &summary(total, 1, 0).1.into()) else {
            panic!("expected a summary")
        };
        assert_eq!(PortableEntry::Summary(PortableSummary { revision: Revision(number), ..empty_summary }).to_entry().is_ok(), should_load);
        let auth = PortableAuth::Summary { enabled: false, revision: AuthRevision(number as u64) };
        assert_eq!(PortableEntry::Auth(auth).to_entry().is_ok(), should_load);
    }

    let lease = (&b"l\x80\0\0\0\0\0\0\x07"[..], (60i64, 60_000u64, u64::MAX).to_bytes().to_vec());
    let mut kv = load(Ordering::Total, &[lease, summary(Ordering::Total, 1, 0)]).unwrap();
    let renew_reply = kv.execute(&Command::LeaseRenew { ids: vec![LeaseId(7)] }, 0);
    assert_eq!(renew_reply, Reply::LeasesRenewed { revision: Revision(1), ttls_s: vec![60] });
}

#[test]
fn failed_load_leaves_the_store_unchanged() {
    let mut store = TestStore::new();
    store.set("a", "1");
    let digest = store.0.digest();
    let invalid_input = (Bytes::from_static(b"x"), Bytes::new());
    assert!(store.0.load(&mut [invalid_input].into_iter()).is_err());
    assert_eq!(store.0.digest(), digest);
}

#[test]
fn malformed_requests_are_rejected_and_change_nothing() {
    let mut store = TestStore::new();
    store.set("a", "1");
    let digest = store.0.digest();
    for invalid_input in [&b""[..], b"\x01", b"\x01\xff", b"\x02\x00", b"\x01\x00\x00\x00\x01a\x01v!"] {
        let reply = store.0.apply(&Bytes::from_static(invalid_input), &ApplyContext { time_ms: 5 });
        assert_eq!(Reply::from_bytes(&reply), Ok(Reply::Refused(KvError::Malformed)), "{invalid_input:?}");
        let answer = store.0.query(invalid_input);
        assert_eq!(Reply::from_bytes(&answer), Ok(Reply::Read(Answer::Refused(KvError::Malformed))), "{invalid_input:?}");
        assert_eq!(StateMachine::footprint(&store.0, invalid_input), concur_base::Footprint::Everything);
    }
    assert_eq!(store.0.digest(), digest);
    let reply = store.0.apply(&Command::Put(put("a", "2")).to_bytes(), &ApplyContext { time_ms: 5 });
    assert_eq!(Reply::from_bytes(&reply), Ok(Reply::Put(PutReply { revision: Revision(3), prev_kv: None })));
    let answer = store.0.query(&Query::Range(range("a", "")).to_bytes());
    let Ok(Reply::Read(Answer::Range(answer))) = Reply::from_bytes(&answer) else { panic!("{answer:?}") };
    assert_eq!(&answer.kvs[0].value[..], b"2");
}
