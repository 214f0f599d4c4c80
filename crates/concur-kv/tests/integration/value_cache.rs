//! Tests that a store with a small value cache behaves exactly like an in-memory store, however far its engine lags.

use crate::support::engine::{TestEngine, assert_same};
use crate::support::*;
use concur_core::{Change, StateLost, StateMachine};
use concur_kv::*;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// Copies a store as a snapshot install does: the engine receives each part after the loader.
fn install_copy(kv: &Kv, cache_bytes_max: usize) -> (Kv, Arc<TestEngine>) {
    let (mut copy, engine) = (Kv::new(kv.config()), Arc::new(TestEngine { cache_bytes_max, ..TestEngine::default() }));
    let mut loader = copy.loader();
    loader.stored_in(engine.clone());
    for part in kv.state_entries().collect::<Vec<_>>().chunks(3) {
        loader.add(part.to_vec()).unwrap();
        engine.entries.lock().unwrap().extend(part.to_vec());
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
        let (mut generator, mut hot) = (CommandGenerator::new(seed), Kv::new(Config { ordering, ..Config::default() }));
        for round in 0..4 {
            let ((mut cold, engine), mut unwritten) = (install_copy(&hot, round * 150), VecDeque::new());
            for step in 0..100 {
                let now_ms = (round as u64 * 100 + step) * 1000;
                let command = generator.command(&hot, now_ms);
                assert_eq!(cold.execute(&command, now_ms), hot.execute(&command, now_ms), "seed {seed}: {command:?}");
                assert_eq!(cold.digest(), hot.digest(), "seed {seed}: {command:?}");
                unwritten.push_back(cold.changes());
                if generator.rng.chance(200_000) {
                    unwritten.drain(..generator.rng.below(unwritten.len() as u64 + 1) as usize).for_each(|changes| engine.write(changes));
                    assert_same(&cold, &hot);
                }
            }
        }
    }
}

#[test]
fn overlapping_compactions_keep_recreated_keys() {
    let mut hot = filled_store(3000, &"v".repeat(100));
    hot.execute(&Command::DeleteRange(delete("k", "l")), 0);
    for key in ["k00000", "a", "b"] {
        hot.execute(&Command::Put(put(key, "again")), 0);
    }
    let (mut cold, _engine) = install_copy(&hot, 0);
    assert_same(&cold, &hot);
    let compact = |revision| Command::Compact { revision: Revision(revision) };
    for kv in [&mut hot, &mut cold] {
        // The second compaction stops in the middle of the tombstones.
        kv.execute(&compact(3003), 0);
        kv.execute(&compact(3004), 0);
    }
    let mut stores = [install_copy(&hot, 0).0, hot, cold];
    while stores[0].is_compacting() {
        stores.iter_mut().for_each(|kv| drop(kv.execute(&compact(3005), 0)));
        assert!(stores.iter().all(|kv| kv.digest() == stores[0].digest()));
    }
    for kv in &stores {
        assert_eq!((kv.compacted(), kv.get(b"k00000").map(|found| found.value)), (Revision(3005), Some(bytes("again"))));
    }
}

#[test]
fn compaction_does_not_read_large_values() {
    let mut hot = Kv::new(Config::default());
    let (mut cold, engine) = install_copy(&hot, 0);
    let puts = (0..300).map(|n| Command::Put(put(&format!("k{}", n % 7), &"v".repeat(if n % 4 == 0 { 50_000 } else { 5 }))));
    for command in puts.chain([98, 99, 100, 101, 290].map(|revision| Command::Compact { revision: Revision(revision) })) {
        assert_eq!(cold.execute(&command, 0), hot.execute(&command, 0));
        assert_eq!(cold.digest(), hot.digest());
        engine.write(cold.changes());
    }
    assert!((1..50_000).contains(&*engine.scanned_bytes.lock().unwrap()));
    assert_same(&cold, &hot);
}

#[test]
fn large_range_defers_reading_values() {
    let hot = filled_store(300, &"v".repeat(1000));
    let (cold, engine) = install_copy(&hot, 10_000);
    let LazyRange { mut answer, stored } = cold.lazy_range_as(&Account::Nobody, &range("k", "l"), None).unwrap();
    assert!(stored.len() > 200);
    for (at, value) in &stored {
        assert_eq!((answer.kvs[*at].value.len(), value.bytes()), (0, 1000));
        answer.kvs[*at].value = value.read().unwrap().unwrap();
    }
    assert_eq!(answer, hot.range(&range("k", "l")).unwrap());
    engine.entries.lock().unwrap().clear();
    assert_eq!(stored[0].1.read(), Ok(None));
}

#[test]
fn missing_or_corrupt_value_stops_the_store() {
    let reads: [fn(&mut Kv); 4] = [
        |kv| drop(kv.get(b"k00003")),
        |kv| drop(kv.execute(&Command::Put(Put { prev_kv: true, ..put("k00003", "w") }), 0)),
        |kv| kv.changes_between(Revision(2), Revision(9)).unwrap().for_each(drop),
        |kv| drop(kv.execute(&Command::Compact { revision: Revision(9) }, 0)),
    ];
    for (read, missing) in reads.into_iter().flat_map(|read| [(read, true), (read, false)]) {
        let (mut cold, engine) = install_copy(&filled_store(10, "v"), 0);
        let (key, value) = cold.state_entries().find(|(_, value)| value.ends_with(b"k00003v")).unwrap();
        engine.write(vec![Change { key, value: (!missing).then(|| [&value[..value.len() - 1], b"x"].concat().into()) }]);
        assert!(catch_unwind(AssertUnwindSafe(|| read(&mut cold))).unwrap_err().is::<StateLost>());
    }
}
