//! A store that starts from its stored index equals one that reads its whole image, and a wrong index is never used.

use crate::support::engine::{Engine, assert_same};
use crate::support::*;
use bytes::Bytes;
use concur_core::{Change, Rng, StateMachine};
use concur_kv::*;
use std::collections::VecDeque;
use std::sync::Arc;

/// A store on an engine that keeps its index.
struct Node {
    kv: Kv,
    image: Arc<Engine>,
    index: Arc<Engine>,
}

impl Node {
    fn new(index_entries_min: u64, cache_bytes_max: usize) -> Self {
        let (mut kv, index) = (Kv::new(Config::default()), Arc::new(Engine::default()));
        let image = Arc::new(Engine { index: Some(index.clone()), index_entries_min, cache_bytes_max, ..Engine::default() });
        kv.stored_in(image.clone());
        Self { kv, image, index }
    }

    fn filled(keys: u64, value: &str) -> Self {
        let mut node = Self::new(50, 0);
        (0..keys).for_each(|key| node.run(Command::Put(put(&format!("k{}", key * 7919 % keys), value))));
        node
    }

    fn run(&mut self, command: Command) {
        self.kv.execute(&command, 0);
        self.image.write(self.kv.changes());
        self.index.write(self.kv.index_changes());
    }

    /// Lets the index catch up.
    fn rest(&mut self) {
        (0..100).for_each(|_| self.run(idle()));
        assert_eq!(self.kv.index_changes(), []);
    }

    fn keys(&self) -> Vec<Bytes> {
        self.index.entries.lock().unwrap().keys().cloned().collect()
    }

    fn resume(&mut self) {
        self.kv = Kv::new(Config::default());
        self.kv.resume(self.image.clone()).unwrap();
    }

    /// Resumes, and returns the same store as a load of the whole image makes it.
    fn restart(&mut self) -> Kv {
        self.resume();
        let whole = Kv::from_image(Config::default(), &mut self.image.entries.lock().unwrap().clone().into_iter()).unwrap();
        assert_eq!((self.kv.digest(), self.kv.answer(&Query::Status)), (whole.digest(), whole.answer(&Query::Status)));
        assert!(self.kv.cached_bytes() <= self.image.cache_bytes_max);
        assert_same(&self.kv, &whole);
        whole
    }

    fn scanned_bytes(&self) -> usize {
        std::mem::take(&mut self.image.scanned_bytes.lock().unwrap())
    }
}

/// Applies commands beside a store that has all in memory, and crashes now and then. Returns how many starts used the index.
fn crash_often(seed: u64, node: &mut Node, steps: u64, mut draw: impl FnMut(&Kv, u64) -> Command) -> u64 {
    let (mut rng, mut whole, mut lag, mut used) = (Rng::new(!seed), node.restart(), VecDeque::new(), 0);
    for now_ms in (0..steps).map(|step| step * 300) {
        let command = draw(&whole, now_ms);
        assert_eq!(node.kv.execute(&command, now_ms), whole.execute(&command, now_ms), "seed {seed}: {command:?}");
        assert_eq!(node.kv.digest(), whole.digest(), "seed {seed}: {command:?}");
        lag.extend(rng.chance(800_000).then(|| (node.image.clone(), node.kv.changes())));
        lag.extend(rng.chance(500_000).then(|| (node.index.clone(), node.kv.index_changes())));
        if rng.chance(300_000) {
            lag.drain(..rng.below(lag.len() as u64 + 1) as usize).for_each(|(map, changes)| map.write(changes));
        }
        if rng.chance(50_000) {
            // The index may lag the image, too.
            let images = lag.drain(..).filter(|(map, _)| map.index.is_some());
            images.take(rng.below(8) as usize).for_each(|(map, changes)| map.write(changes));
            whole = node.restart();
            let has_a_round = node.keys().iter().any(|key| key.ends_with(&[1]));
            assert_eq!(node.kv.started_from_index(), Ok(has_a_round), "seed {seed}");
            used += u64::from(has_a_round);
        }
    }
    used
}

#[test]
fn start_from_the_index_equals_a_full_load() {
    let mut used = 0;
    for seed in 0..150 {
        let mut random = Generator { keys: [1, 6, 40, 300][seed as usize % 4], ..Generator::new(seed) };
        used +=
            crash_often(seed, &mut Node::new(2 + seed % 5 * 4, seed as usize % 3 * 400), 400, |kv, now_ms| match random.rng.below(10) {
                0 => {
                    let key = format!("k{}{}", "\0".repeat(random.rng.below(30) as usize), "x".repeat(random.rng.below(2) as usize));
                    Command::Put(put(&key, &"v".repeat(random.rng.below(2) as usize * 2500)))
                }
                _ => random.command(kv, now_ms),
            });
    }
    assert!(used > 2000, "{used}");
}

#[test]
fn start_during_overlapping_compactions_equals_a_full_load() {
    for seed in 0..3 {
        let (mut node, mut random) = (Node::new(2000, 5000), Generator::new(seed));
        for _ in 0..110 {
            let first = random.rng.below(1000);
            node.run(Command::Txn(then((first..first + 100).map(|key| Op::Put(put(&format!("k{key}"), "v"))).collect())));
            node.run(Command::DeleteRange(delete(&format!("k{first}"), &format!("k{}", first + 30))));
        }
        let mut overlaps = 0;
        let used = crash_often(seed, &mut node, 150, |kv, now_ms| {
            let compacts = now_ms % 15_000 == 0;
            overlaps += u64::from(compacts && kv.is_compacting());
            if compacts { Command::Compact { revision: kv.revision() } } else { Command::Put(random.put()) }
        });
        assert!(used > 0 && overlaps > 0, "seed {seed}");
    }
}

#[test]
fn start_reads_about_a_tenth_of_the_values() {
    let names: [fn(u64) -> u64; 4] = [|n| n, |n| 9999 - n, |n| n * 7919 % 1000, |_| 0];
    for name in names {
        let mut node = Node::new(50, 0);
        for n in 1..=2000 {
            node.run(Command::Put(put(&format!("k{:04}", name(n)), &"v".repeat(985))));
            if n % 500 == 0 {
                node.resume();
                assert!(node.scanned_bytes() as u64 / 1000 <= n / 8);
                assert!(node.keys().len() as u64 <= n / 4 + 3);
            }
        }
    }
}

#[test]
fn small_store_has_no_index() {
    assert!(Node::filled(49, "v").keys().is_empty());
    let mut node = Node::filled(100, "v");
    node.run(Command::DeleteRange(delete("k", "l")));
    node.run(Command::Put(put("a", "v")));
    assert!(!node.keys().is_empty());
    node.run(Command::Compact { revision: node.kv.revision() });
    assert!(node.keys().is_empty());
}

#[test]
fn dropped_index_is_built_again_while_the_store_is_idle() {
    let mut node = Node::filled(200, "v");
    node.index.entries.lock().unwrap().clear();
    node.rest();
    node.restart();
    assert_eq!(node.kv.started_from_index(), Ok(true));
    assert_eq!(node.kv.index_changes(), []);
}

#[test]
fn keys_longer_than_a_part_are_indexed() {
    let mut node = Node::new(4, 0);
    (0..12).for_each(|n| node.run(Command::Put(put(&(n % 5).to_string().repeat(1 + n % 3 * 300_000), "v"))));
    node.restart();
    assert_eq!(node.kv.started_from_index(), Ok(true));
}

#[test]
fn compaction_after_a_start_does_not_read_large_values() {
    for (entries_min, from_index) in [(20, true), (1000, false)] {
        let mut node = Node::new(entries_min, 0);
        (0..100).for_each(|n| node.run(Command::Put(put(&format!("k{}", n % 7), &"v".repeat(if n % 4 == 0 { 50_000 } else { 5 })))));
        node.restart();
        assert_eq!(node.kv.started_from_index(), Ok(from_index));
        node.scanned_bytes();
        node.run(Command::Compact { revision: Revision(95) });
        assert!(node.scanned_bytes() < 50_000);
    }
}

#[test]
fn wrong_index_is_refused_and_replaced() {
    for seed in 0..140 {
        let (mut node, mut rng) = (Node::filled(60, "v"), Rng::new(seed));
        node.index.entries.lock().unwrap().clear();
        node.rest();
        let mut parts = node.index.entries.lock().unwrap().clone();
        let (key, part) = parts.clone().into_iter().nth(rng.below(parts.len() as u64 - 1) as usize).unwrap();
        let at = rng.below(part.len() as u64) as usize;
        match seed % 7 {
            0 => drop(parts.pop_first()),
            1 => drop(parts.remove(&key)),
            2 => drop(parts.insert(key, part.slice(..at))),
            3 => drop(parts.insert(key, [&part[..at], &[!part[at]], &part[at + 1..]].concat().into())),
            4 => drop(parts.insert(vec![0xff; at].into(), part)),
            5 => drop(parts.last_entry().unwrap().insert(part)),
            _ => parts = Node::filled(60 + seed % 2 * 90, "other").index.entries.lock().unwrap().clone(),
        }
        node.index.entries.lock().unwrap().clone_from(&parts);
        node.restart();
        assert!(node.kv.started_from_index().is_err(), "seed {seed}");
        node.rest();
        node.restart();
        assert_eq!(node.kv.started_from_index(), Ok(true), "seed {seed}");
        assert!(node.keys().iter().all(|key| !parts.contains_key(key)), "seed {seed}");
    }
}

#[test]
fn image_that_lacks_a_revision_is_refused_with_an_index_too() {
    let node = Node::filled(100, "v");
    node.image.write(vec![Change { key: node.kv.image().nth(10).unwrap().0, value: None }]);
    assert!(Kv::new(Config::default()).resume(node.image).unwrap_err().to_string().contains("nothing at revision"));
}
