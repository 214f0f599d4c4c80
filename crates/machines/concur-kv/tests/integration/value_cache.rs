//! Tests that a store with a small value cache behaves exactly like an in-memory store, however far its engine lags.

use crate::support::engine::{TestEngine, assert_same_state};
use crate::support::*;
use concur_base::{Change, StateLost, StateMachine};
use concur_kv::*;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// Copies a store as a snapshot install does: the engine receives each chunk after the loader.
fn install_copy(kv: &Kv, cache_bytes_max: usize) -> (Kv, Arc<TestEngine>) {
    let (mut copy, engine) = (Kv::new(kv.config()), Arc::new(TestEngine { cache_bytes_max, ..TestEngine::default() }));
    let mut loader = copy.loader();
    loader.stored_in(engine.clone());
    for chunk in kv.state_entries().collect::<Vec<_>>().chunks(3) {
        loader.add(chunk.to_vec()).unwrap();
        engine.entries.lock().unwrap().extend(chunk.to_vec());
    }
    loader.finish(&mut copy).unwrap();
    copy.stored_in(engine.clone());
    assert!(copy.cached_bytes() <= cache_bytes_max);
    (copy, engine)
}

fn filled_store(keys: usize, value: &str) -> Kv {
    let mut kv = Kv::new(Config::default());
    (0..keys).for_each(|key| drop(kv.execute(&Command::Put(put(&format!("k{key:05}"), value)), 0)));
    kv
}

#[test]
fn replies_and_history_do_not_depend_on_caching() {
    for seed in 0..120 {
        let ordering = if seed % 3 == 0 { Ordering::PerKey } else { Ordering::Total };
        let (mut generator, mut in_memory_store) = (CommandGenerator::new(seed), Kv::new(Config { ordering, ..Config::default() }));
        for round in 0..4 {
            let ((mut disk_backed_store, engine), mut pending_changes) = (install_copy(&in_memory_store, round * 150), VecDeque::new());
            for step in 0..100 {
                let now_ms = (round as u64 * 100 + step) * 1000;
                let command = generator.command(&in_memory_store, now_ms);
                assert_eq!(
                    disk_backed_store.execute(&command, now_ms),
                    in_memory_store.execute(&command, now_ms),
                    "seed {seed}: {command:?}"
                );
                assert_eq!(disk_backed_store.digest(), in_memory_store.digest(), "seed {seed}: {command:?}");
                pending_changes.push_back(disk_backed_store.changes());
                if generator.rng.chance(200_000) {
                    pending_changes
                        .drain(..generator.rng.below(pending_changes.len() as u64 + 1) as usize)
                        .for_each(|changes| engine.write(changes));
                    assert_same_state(&disk_backed_store, &in_memory_store);
                }
            }
        }
    }
}

#[test]
fn overlapping_compactions_keep_recreated_keys() {
    let mut in_memory_store = filled_store(3000, &"v".repeat(100));
    in_memory_store.execute(&Command::DeleteRange(delete("k", "l")), 0);
    for key in ["k00000", "a", "b"] {
        in_memory_store.execute(&Command::Put(put(key, "again")), 0);
    }
    let (mut disk_backed_store, _engine) = install_copy(&in_memory_store, 0);
    assert_same_state(&disk_backed_store, &in_memory_store);
    let compact = |revision| Command::Compact { revision: Revision(revision) };
    for kv in [&mut in_memory_store, &mut disk_backed_store] {
        // The second compaction stops in the middle of the tombstones.
        kv.execute(&compact(3003), 0);
        kv.execute(&compact(3004), 0);
    }
    let mut stores = [install_copy(&in_memory_store, 0).0, in_memory_store, disk_backed_store];
    while stores[0].is_compacting() {
        stores.iter_mut().for_each(|kv| drop(kv.execute(&compact(3005), 0)));
        assert!(stores.iter().all(|kv| kv.digest() == stores[0].digest()));
    }
    for kv in &stores {
        assert_eq!((kv.compacted(), kv.get(b"k00000").map(|key_value| key_value.value)), (Revision(3005), Some(bytes("again"))));
    }
}

#[test]
fn compaction_does_not_read_large_values() {
    let mut in_memory_store = Kv::new(Config::default());
    let (mut disk_backed_store, engine) = install_copy(&in_memory_store, 0);
    let puts = (0..300).map(|n| Command::Put(put(&format!("k{}", n % 7), &"v".repeat(if n % 4 == 0 { 50_000 } else { 5 }))));
    for command in puts.chain([98, 99, 100, 101, 290].map(|revision| Command::Compact { revision: Revision(revision) })) {
        assert_eq!(disk_backed_store.execute(&command, 0), in_memory_store.execute(&command, 0));
        assert_eq!(disk_backed_store.digest(), in_memory_store.digest());
        engine.write(disk_backed_store.changes());
    }
    assert!((1..50_000).contains(&*engine.scanned_bytes.lock().unwrap()));
    assert_same_state(&disk_backed_store, &in_memory_store);
}

#[test]
fn idle_store_evicts_records_once_they_are_stored() {
    let (mut kv, engine) = install_copy(&filled_store(1, "v"), 2 << 20);
    (0..50).for_each(|key| drop(kv.execute(&Command::Put(put(&key.to_string(), &"v".repeat(100_000))), 0)));
    let changes = kv.changes();
    kv.trim_cache();
    assert!(kv.cached_bytes() > 5_000_000);
    engine.write(changes);
    kv.trim_cache();
    assert!((3 << 19..=2 << 20).contains(&kv.cached_bytes()));
    assert_eq!(kv.get(b"0").unwrap().value.len(), 100_000);
}

/// Writes values of 1,000 bytes, which the engine stores at once.
fn store_values(kv: &mut Kv, engine: &TestEngine, keys: impl Iterator<Item = String>) {
    for key in keys {
        kv.execute(&Command::Put(put(&key, &"v".repeat(1000))), 0);
        engine.write(kv.changes());
    }
}

#[test]
fn superseded_versions_do_not_evict_live_values() {
    let (mut kv, engine) = install_copy(&filled_store(0, ""), 400_000);
    store_values(&mut kv, &engine, (0..200).map(|number| format!("k{number}")));
    store_values(&mut kv, &engine, (0..1000).map(|_| "hot".into()));
    assert!(kv.cached_bytes() < 300_000);

    engine.entries.lock().unwrap().clear();
    assert_eq!(kv.range(&range("k", "l")).unwrap().kvs.len(), 200);
}

#[test]
fn values_that_were_read_outlast_later_writes_and_listings() {
    for ordering in [Ordering::Total, Ordering::PerKey] {
        let (mut kv, engine) = install_copy(&Kv::new(Config { ordering, ..Config::default() }), 100_000);
        let read_some = |kv: &Kv| [range("k000", ""), range("k010", "k020")].map(|query| kv.range(&query).unwrap().kvs);
        store_values(&mut kv, &engine, (0..300).map(|number| format!("k{number:03}")));
        for number in 100..300 {
            assert!(kv.get(format!("k{number}").as_bytes()).is_some() && kv.cached_bytes() <= 100_000);
        }

        for round in 0..20 {
            read_some(&kv);
            store_values(&mut kv, &engine, (0..20).map(|number| format!("m{round}-{number}")));
        }
        let listing = kv.range(&range("k", "n")).unwrap().kvs;

        engine.entries.lock().unwrap().clear();
        assert_eq!(read_some(&kv), [&listing[..1], &listing[10..20]]);
    }
}

#[test]
fn large_range_defers_reading_values() {
    let in_memory_store = filled_store(300, &"v".repeat(1000));
    let (disk_backed_store, engine) = install_copy(&in_memory_store, 10_000);
    let LazyRange { mut answer, stored: deferred_values } =
        disk_backed_store.lazy_range_as(&Account::Nobody, &range("k", "l"), None).unwrap();
    assert!(deferred_values.len() > 200);
    for (index, value) in &deferred_values {
        assert_eq!((answer.kvs[*index].value.len(), value.bytes()), (0, 1000));
        answer.kvs[*index].value = value.read().unwrap().unwrap();
    }
    assert_eq!(answer, in_memory_store.range(&range("k", "l")).unwrap());
    engine.entries.lock().unwrap().clear();
    assert_eq!(deferred_values[0].1.read(), Ok(None));
}

#[test]
fn batch_read_equals_single_reads() {
    let mut kv = filled_store(0, "");
    for number in 0..900 {
        kv.execute(&Command::Put(put(&format!("k{:05}", number * 7 % 600), &number.to_string().repeat(number % 300))), 0);
    }
    let mut handles = Vec::new();
    for removal_interval in [5, 7] {
        let (store, engine) = install_copy(&kv, 0);
        assert_eq!(store.range(&range("k", "l")), kv.range(&range("k", "l")));
        handles.extend(store.lazy_range_as(&Account::Nobody, &range("k", "l"), None).unwrap().stored);
        engine.write(kv.state_entries().step_by(removal_interval).map(|(key, _)| Change { key, value: None }).collect());
    }
    for (count, step) in [(300, 1), (usize::MAX, 1), (usize::MAX, 3), (usize::MAX, 17)] {
        let batch: Vec<_> = handles.iter().chain(&handles[..9]).take(count).step_by(step).map(|(_, value)| value).collect();
        let expected: Vec<_> = batch.iter().map(|value| value.read().unwrap()).collect();
        assert!(expected.contains(&None) && expected.iter().any(Option::is_some));
        assert_eq!(StoredValue::read_batch(&batch).unwrap(), expected);
    }
}

#[test]
fn range_seeks_past_the_large_values_of_other_keys() {
    let mut kv = filled_store(0, "");
    for number in 0..20 {
        kv.execute(&Command::Put(put(&format!("k{number}"), "v")), 0);
        kv.execute(&Command::Put(put("other", &"v".repeat(100_000))), 0);
    }
    let (store, engine) = install_copy(&kv, 0);
    *engine.scanned_bytes.lock().unwrap() = 0;
    assert_eq!(store.range(&range("k", "l")), kv.range(&range("k", "l")));
    assert!(*engine.scanned_bytes.lock().unwrap() < 200_000);
}

#[test]
fn range_seeks_past_the_transactions_of_other_keys() {
    let mut kv = filled_store(0, "");
    for prefix in ["k1", "x", "y", "k0", "z", "k2"] {
        let success = (0..100).map(|number| Op::Put(put(&format!("{prefix}{number:02}"), &"v".repeat(200)))).collect();
        kv.execute(&Command::Txn(Txn { success, ..Txn::default() }), 0);
    }
    let (store, engine) = install_copy(&kv, 0);
    *engine.scanned_bytes.lock().unwrap() = 0;
    assert_eq!(store.range(&range("k", "l")), kv.range(&range("k", "l")));
    assert!((300 * 200..300 * 220).contains(&*engine.scanned_bytes.lock().unwrap()));
}

#[test]
fn missing_or_corrupt_value_stops_the_store() {
    let reads: [fn(&mut Kv); 5] = [
        |kv| drop(kv.range(&range("k", "l"))),
        |kv| drop(kv.get(b"k00003")),
        |kv| drop(kv.execute(&Command::Put(Put { prev_kv: true, ..put("k00003", "w") }), 0)),
        |kv| kv.changes_between(Revision(2), Revision(9)).unwrap().for_each(drop),
        |kv| drop(kv.execute(&Command::Compact { revision: Revision(9) }, 0)),
    ];
    for (read, is_missing) in reads.into_iter().flat_map(|read| [(read, true), (read, false)]) {
        let (mut disk_backed_store, engine) = install_copy(&filled_store(10, "v"), 0);
        let (key, value) = disk_backed_store.state_entries().find(|(_, value)| value.ends_with(b"k00003v")).unwrap();
        engine.write(vec![Change { key, value: (!is_missing).then(|| [&value[..value.len() - 1], b"x"].concat().into()) }]);
        assert!(catch_unwind(AssertUnwindSafe(|| read(&mut disk_backed_store))).unwrap_err().is::<StateLost>());
    }
}
