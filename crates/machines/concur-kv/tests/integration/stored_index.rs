//! Tests that starting from the stored index equals a full load, and that an invalid index is never used.

use crate::support::engine::{TestEngine, assert_same_state};
use crate::support::*;
use bytes::Bytes;
use concur_base::{Change, Rng, StateMachine};
use concur_kv::*;
use std::collections::VecDeque;
use std::sync::Arc;

/// A store with an engine that stores its index.
struct Node {
    kv: Kv,
    state_engine: Arc<TestEngine>,
    index_engine: Arc<TestEngine>,
}

impl Node {
    fn new(index_entries_min: u64, cache_bytes_max: usize) -> Self {
        let (mut kv, index_engine) = (Kv::new(Config::default()), Arc::new(TestEngine::default()));
        let state_engine =
            Arc::new(TestEngine { index: Some(index_engine.clone()), index_entries_min, cache_bytes_max, ..TestEngine::default() });
        kv.stored_in(state_engine.clone());
        Self { kv, state_engine, index_engine }
    }

    fn with_keys(keys: u64, value: &str) -> Self {
        let mut node = Self::new(50, 0);
        (0..keys).for_each(|key| node.apply_command(Command::Put(put(&format!("k{}", key * 7919 % keys), value))));
        node
    }

    fn apply_command(&mut self, command: Command) {
        self.kv.execute(&command, 0);
        self.state_engine.write(self.kv.changes());
        self.index_engine.write(self.kv.index_changes());
    }

    /// Lets the index catch up.
    fn run_until_idle(&mut self) {
        (0..100).for_each(|_| self.apply_command(no_op()));
        assert_eq!(self.kv.index_changes(), []);
    }

    fn part_keys(&self) -> Vec<Bytes> {
        self.index_engine.entries.lock().unwrap().keys().cloned().collect()
    }

    fn resume(&mut self) {
        self.kv = Kv::new(Config::default());
        self.kv.resume(self.state_engine.clone()).unwrap();
    }

    /// Restarts the store and compares it with a full load of the stored state, which it returns.
    fn restart(&mut self) -> Kv {
        self.resume();
        let reference =
            Kv::from_state_entries(Config::default(), &mut self.state_engine.entries.lock().unwrap().clone().into_iter()).unwrap();
        assert_eq!((self.kv.digest(), self.kv.answer(&Query::Status)), (reference.digest(), reference.answer(&Query::Status)));
        assert!(self.kv.cached_bytes() <= self.state_engine.cache_bytes_max);
        assert_same_state(&self.kv, &reference);
        reference
    }

    fn take_scanned_bytes(&self) -> usize {
        std::mem::take(&mut self.state_engine.scanned_bytes.lock().unwrap())
    }
}

/// Applies commands alongside an in-memory reference store, with random crashes. Returns how many restarts used the index.
fn run_with_crashes(seed: u64, node: &mut Node, steps: u64, mut next_command: impl FnMut(&Kv, u64) -> Command) -> u64 {
    let (mut rng, mut reference, mut pending_writes, mut index_start_count) = (Rng::new(!seed), node.restart(), VecDeque::new(), 0);
    for now_ms in (0..steps).map(|step| step * 300) {
        let command = next_command(&reference, now_ms);
        assert_eq!(node.kv.execute(&command, now_ms), reference.execute(&command, now_ms), "seed {seed}: {command:?}");
        assert_eq!(node.kv.digest(), reference.digest(), "seed {seed}: {command:?}");
        pending_writes.extend(rng.chance(800_000).then(|| (node.state_engine.clone(), node.kv.changes())));
        pending_writes.extend(rng.chance(500_000).then(|| (node.index_engine.clone(), node.kv.index_changes())));
        if rng.chance(300_000) {
            pending_writes.drain(..rng.below(pending_writes.len() as u64 + 1) as usize).for_each(|(engine, changes)| engine.write(changes));
        }
        if rng.chance(50_000) {
            // The index may also lag the stored state.
            let state_writes = pending_writes.drain(..).filter(|(engine, _)| engine.index.is_some());
            state_writes.take(rng.below(8) as usize).for_each(|(engine, changes)| engine.write(changes));
            reference = node.restart();
            let has_complete_round = node.part_keys().iter().any(|key| key.ends_with(&[1]));
            assert_eq!(node.kv.started_from_index(), Ok(has_complete_round), "seed {seed}");
            index_start_count += u64::from(has_complete_round);
        }
    }
    index_start_count
}

#[test]
fn start_from_the_index_equals_a_full_load() {
    let mut index_start_count = 0;
    for seed in 0..150 {
        let mut generator = CommandGenerator { key_count: [1, 6, 40, 300][seed as usize % 4], ..CommandGenerator::new(seed) };
        index_start_count += run_with_crashes(seed, &mut Node::new(2 + seed % 5 * 4, seed as usize % 3 * 400), 400, |kv, now_ms| {
            match generator.rng.below(10) {
                0 => {
                    let key = format!("k{}{}", "\0".repeat(generator.rng.below(30) as usize), "x".repeat(generator.rng.below(2) as usize));
                    Command::Put(put(&key, &"v".repeat(generator.rng.below(2) as usize * 2500)))
                }
                _ => generator.command(kv, now_ms),
            }
        });
    }
    assert!(index_start_count > 2000, "{index_start_count}");
}

#[test]
fn start_during_overlapping_compactions_equals_a_full_load() {
    for seed in 0..3 {
        let (mut node, mut generator) = (Node::new(2000, 5000), CommandGenerator::new(seed));
        for _ in 0..110 {
            let first_key = generator.rng.below(1000);
            node.apply_command(Command::Txn(txn_of(
                (first_key..first_key + 100).map(|key| Op::Put(put(&format!("k{key}"), "v"))).collect(),
            )));
            node.apply_command(Command::DeleteRange(delete(&format!("k{first_key}"), &format!("k{}", first_key + 30))));
        }
        let mut overlap_count = 0;
        let index_start_count = run_with_crashes(seed, &mut node, 150, |kv, now_ms| {
            let should_compact = now_ms % 15_000 == 0;
            overlap_count += u64::from(should_compact && kv.is_compacting());
            if should_compact { Command::Compact { revision: kv.revision() } } else { Command::Put(generator.put()) }
        });
        assert!(index_start_count > 0 && overlap_count > 0, "seed {seed}");
    }
}

#[test]
fn start_reads_about_a_tenth_of_the_values() {
    let key_patterns: [fn(u64) -> u64; 4] = [|n| n, |n| 9999 - n, |n| n * 7919 % 1000, |_| 0];
    for pattern in key_patterns {
        let mut node = Node::new(50, 0);
        for n in 1..=2000 {
            node.apply_command(Command::Put(put(&format!("k{:04}", pattern(n)), &"v".repeat(985))));
            if n % 500 == 0 {
                node.resume();
                assert!(node.take_scanned_bytes() as u64 / 1000 <= n / 8);
                assert!(node.part_keys().len() as u64 <= n / 4 + 3);
            }
        }
    }
}

#[test]
fn small_store_has_no_index() {
    assert!(Node::with_keys(49, "v").part_keys().is_empty());
    let mut node = Node::with_keys(100, "v");
    node.apply_command(Command::DeleteRange(delete("k", "l")));
    node.apply_command(Command::Put(put("a", "v")));
    assert!(!node.part_keys().is_empty());
    node.apply_command(Command::Compact { revision: node.kv.revision() });
    assert!(node.part_keys().is_empty());
}

#[test]
fn dropped_index_is_rebuilt_while_idle() {
    let mut node = Node::with_keys(200, "v");
    node.index_engine.entries.lock().unwrap().clear();
    node.run_until_idle();
    node.restart();
    assert_eq!(node.kv.started_from_index(), Ok(true));
    assert_eq!(node.kv.index_changes(), []);
}

#[test]
fn keys_longer_than_a_part_are_indexed() {
    let mut node = Node::new(4, 0);
    (0..12).for_each(|n| node.apply_command(Command::Put(put(&(n % 5).to_string().repeat(1 + n % 3 * 300_000), "v"))));
    node.restart();
    assert_eq!(node.kv.started_from_index(), Ok(true));
}

#[test]
fn compaction_after_a_start_does_not_read_large_values() {
    for (entries_min, starts_from_index) in [(20, true), (1000, false)] {
        let mut node = Node::new(entries_min, 0);
        (0..100)
            .for_each(|n| node.apply_command(Command::Put(put(&format!("k{}", n % 7), &"v".repeat(if n % 4 == 0 { 50_000 } else { 5 })))));
        node.restart();
        assert_eq!(node.kv.started_from_index(), Ok(starts_from_index));
        node.take_scanned_bytes();
        node.apply_command(Command::Compact { revision: Revision(95) });
        assert!(node.take_scanned_bytes() < 50_000);
    }
}

#[test]
fn invalid_index_is_rejected_and_replaced() {
    for seed in 0..140 {
        let (mut node, mut rng) = (Node::with_keys(60, "v"), Rng::new(seed));
        node.index_engine.entries.lock().unwrap().clear();
        node.run_until_idle();
        let mut parts = node.index_engine.entries.lock().unwrap().clone();
        let (key, part) = parts.clone().into_iter().nth(rng.below(parts.len() as u64 - 1) as usize).unwrap();
        let offset = rng.below(part.len() as u64) as usize;
        match seed % 7 {
            0 => drop(parts.pop_first()),
            1 => drop(parts.remove(&key)),
            2 => drop(parts.insert(key, part.slice(..offset))),
            3 => drop(parts.insert(key, [&part[..offset], &[!part[offset]], &part[offset + 1..]].concat().into())),
            4 => drop(parts.insert(vec![0xff; offset].into(), part)),
            5 => drop(parts.last_entry().unwrap().insert(part)),
            _ => parts = Node::with_keys(60 + seed % 2 * 90, "other").index_engine.entries.lock().unwrap().clone(),
        }
        node.index_engine.entries.lock().unwrap().clone_from(&parts);
        node.restart();
        assert!(node.kv.started_from_index().is_err(), "seed {seed}");
        node.run_until_idle();
        node.restart();
        assert_eq!(node.kv.started_from_index(), Ok(true), "seed {seed}");
        assert!(node.part_keys().iter().all(|key| !parts.contains_key(key)), "seed {seed}");
    }
}

#[test]
fn missing_revision_is_detected_with_an_index() {
    let node = Node::with_keys(100, "v");
    node.state_engine.write(vec![Change { key: node.kv.state_entries().nth(10).unwrap().0, value: None }]);
    assert!(Kv::new(Config::default()).resume(node.state_engine).unwrap_err().to_string().contains("no record at revision"));
}

#[test]
fn erasures_survive_crashes_with_and_without_the_index() {
    for seed in 0..30 {
        let mut generator = CommandGenerator { key_count: [1, 6, 40][seed as usize % 3], ..CommandGenerator::new(seed) };
        run_with_crashes(seed, &mut Node::new(2 + seed % 5 * 4, seed as usize % 2 * 400), 300, |kv, now_ms| {
            match generator.rng.below(20) {
                0 => {
                    let DeleteRange { key, range_end, .. } = generator.delete();
                    Command::Erase { key, range_end }
                }
                _ => generator.command(kv, now_ms),
            }
        });
    }
}

#[test]
fn erasure_removes_the_key_from_the_index() {
    let mut node = Node::with_keys(200, "v");
    let is_indexed =
        |node: &Node| node.index_engine.entries.lock().unwrap().values().any(|part| part.windows(6).any(|key| key == b"secret"));
    node.apply_command(Command::Put(put("a secret", "v")));
    (0..200).for_each(|_| node.apply_command(Command::Put(put("k0", "v"))));
    assert!(is_indexed(&node));
    node.apply_command(Command::Erase { key: bytes("a secret"), range_end: Bytes::new() });
    assert!(!is_indexed(&node));
    node.run_until_idle();
    node.restart();
    assert_eq!(node.kv.started_from_index(), Ok(true));
}

#[test]
fn index_that_a_scrub_dropped_is_written_again() {
    let mut node = Node::with_keys(200, "v");
    node.run_until_idle();
    node.index_engine.entries.lock().unwrap().clear();
    node.run_until_idle();
    node.restart();
    assert_eq!(node.kv.started_from_index(), Ok(true));
}
