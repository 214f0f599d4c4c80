//! Reverts against real stores, with transactions across shards, wrong clocks, restarts and erasures. The workload continues between a
//! revert's calls, and a model judges every write.

mod world;

use crate::support::bytes;
use bytes::Bytes;
use concur_kv::revert::{AtomicPlanner, ChangeSelector, PerKeyPlanner, RevertAction, RevertPart, RevertSummary};
use concur_kv::{Author, HistoryBound, HistoryError, HistoryPage, HistoryQuery, Revision};
use std::collections::{BTreeMap, BTreeSet};
use world::{ACCOUNT_COUNT, INITIAL_BALANCE, Part, SHARD_COUNT, USERS, Version, World, shard_of, store_id, written_key, written_value};

const SEED_COUNT: u64 = 400;
const SHARD_NAMES: [&str; SHARD_COUNT] = ["s0", "s1", "s2"];
const FIRST_KEY: &str = "app/";

/// A revert with its revisions resolved, as a client runs it.
struct Revert {
    seed: u64,
    world: World,
    range_end: Bytes,
    user: Option<&'static str>,
    /// By shard, the revision to return to and the last selected one.
    bounds: Vec<(Revision, Revision)>,
    failed_guard_count: usize,
}

impl Revert {
    /// Runs the workload, and chooses what to undo; `None` if a wrong clock has made that time ambiguous.
    fn start(seed: u64) -> Option<Self> {
        let mut world = World::new(seed);
        world.run(20);
        let since = HistoryBound::TimeMs(world.now_ms);
        let step_count = 3 + world.rng.below(20);
        world.run(step_count);
        let until = if world.rng.chance(300_000) { HistoryBound::TimeMs(world.now_ms) } else { HistoryBound::Latest };
        world.run(3);

        // The narrower range has half of the accounts.
        let range_end = bytes(if world.rng.chance(700_000) { "bank0" } else { "bank/3" });
        let user = world.rng.chance(500_000).then_some(USERS[0]);
        let mut revert = Self { seed, world, range_end, user, bounds: Vec::new(), failed_guard_count: 0 };
        for shard in 0..SHARD_COUNT {
            let bounds = (revert.resolve(shard, since)?, revert.resolve(shard, until)?);
            revert.bounds.push(bounds);
        }
        Some(revert)
    }

    fn resolve(&mut self, shard: usize, bound: HistoryBound) -> Option<Revision> {
        let query =
            HistoryQuery { key: bytes(FIRST_KEY), range_end: self.range_end.clone(), from: bound, to: bound, ..HistoryQuery::default() };
        match self.world.read_history(shard, &query) {
            Ok(page) => Some(page.to),
            Err(HistoryError::AmbiguousTime { .. }) => None,
            Err(error) => panic!("seed {}: {error}", self.seed),
        }
    }

    fn selector(&self, shard: usize) -> ChangeSelector {
        ChangeSelector { until: self.bounds[shard].1, author: self.user.map(|user| Author::User(user.into())) }
    }

    fn query(&mut self, shard: usize, key: Bytes) -> HistoryQuery {
        let from = HistoryBound::Revision(self.bounds[shard].0);
        let limit = 1 + self.world.rng.below(12) as u32;
        HistoryQuery { key, range_end: self.range_end.clone(), from, changed_only: true, limit, ..HistoryQuery::default() }
    }

    /// Reads a page, and moves the query on to the next.
    fn read_page(&mut self, shard: usize, query: &mut HistoryQuery) -> HistoryPage {
        let page = self.world.read_history(shard, query).unwrap();
        query.cursor = page.cursor.clone();
        let step_count = u64::from(self.world.rng.chance(100_000));
        self.world.run(step_count);
        page
    }

    fn read_pages(&mut self, shard: usize, mut query: HistoryQuery) -> Vec<HistoryPage> {
        let mut pages = vec![self.read_page(shard, &mut query)];
        while !query.cursor.is_empty() {
            pages.push(self.read_page(shard, &mut query));
        }
        pages
    }

    fn run_atomically(&mut self) -> RevertSummary {
        loop {
            let mut planner = AtomicPlanner::default();
            for (shard, name) in SHARD_NAMES.into_iter().enumerate() {
                let query = self.query(shard, bytes(FIRST_KEY));
                for page in self.read_pages(shard, query) {
                    planner.add_page(name, &page, &self.selector(shard)).unwrap();
                }
            }
            let lookup = HistoryQuery { transactions: planner.transactions(), limit: 3, ..HistoryQuery::default() };
            for (shard, name) in SHARD_NAMES.into_iter().enumerate().filter(|_| lookup.is_lookup()) {
                for page in self.read_pages(shard, lookup.clone()) {
                    planner.add_lookup(name, &page);
                }
            }

            let plan = planner.finish().unwrap();
            let parts = SHARD_NAMES.into_iter().enumerate().filter_map(|(shard, name)| Some((shard, plan.parts.get(name)?)));
            if self.commit(parts.collect(), true) {
                return plan.summary;
            }
        }
    }

    fn run_per_key(&mut self) -> RevertSummary {
        let mut summary = RevertSummary::default();
        for shard in 0..SHARD_COUNT {
            let mut next_key = Some(bytes(FIRST_KEY));
            while let Some(key) = next_key.clone() {
                let mut planner = PerKeyPlanner::new(self.selector(shard));
                let mut query = self.query(shard, key);
                let batch = std::iter::repeat_with(|| planner.add_page(&self.read_page(shard, &mut query))).flatten().next().unwrap();
                if batch.part.is_empty() || self.commit(vec![(shard, &batch.part)], false) {
                    summary.merge(batch.summary);
                    next_key = batch.next_key;
                }
            }
        }
        summary
    }

    /// Lets the workload run, commits the parts, and checks their writes against the model as it was just before.
    fn commit(&mut self, parts: Vec<(usize, &RevertPart)>, is_atomic: bool) -> bool {
        if parts.is_empty() {
            return true;
        }
        let step_count = self.world.rng.below(3);
        self.world.run(step_count);
        self.world.resolve_all();
        let versions = self.world.versions.clone();

        let to_part = |(shard, part): (usize, &RevertPart)| {
            let (txn, guard) = part.to_guarded_txn(store_id(shard));
            Part { shard, txn, guard }
        };
        let parts = Vec::from_iter(parts.into_iter().map(to_part));
        let ops = parts.iter().flat_map(|part| &part.txn.success);
        let writes: BTreeMap<_, _> = ops.map(|op| (written_key(op).clone(), written_value(op))).collect();
        if !self.world.commit("operator", parts) {
            self.failed_guard_count += 1;
            return false;
        }

        let undone_transactions = self.check_writes(&versions, &writes);
        if is_atomic {
            self.check_transactions(&versions, &writes, undone_transactions);
        }
        true
    }

    /// Each write must restore a version that is not erased, and undo only selected changes. Returns their transactions.
    fn check_writes(&self, versions: &BTreeMap<Bytes, Vec<Version>>, writes: &BTreeMap<Bytes, Option<Bytes>>) -> BTreeSet<u64> {
        let seed = self.seed;
        let mut undone_transactions = BTreeSet::new();
        for (key, value) in writes {
            let history = &versions[key];
            let Some(restored) = history.iter().rposition(|version| version.value == *value) else {
                panic!("seed {seed}: {key:?} becomes {value:?}, which is not in its unerased history {history:?}");
            };
            assert!(history[restored..].iter().all(|version| !version.has_lease), "seed {seed}: {key:?} has had a lease: {history:?}");
            for undone in &history[restored + 1..] {
                assert!(self.is_selected(key, undone), "seed {seed}: the revert of {key:?} overwrites the kept change {undone:?}");
                undone_transactions.insert(undone.transaction);
            }
        }
        undone_transactions
    }

    /// Every key of an undone transaction must return to a value from before that transaction.
    fn check_transactions(&self, versions: &BTreeMap<Bytes, Vec<Version>>, writes: &BTreeMap<Bytes, Option<Bytes>>, undone: BTreeSet<u64>) {
        for transaction in undone {
            // A key that the revert does not write may have been erased or written since the plan, which then found it unchanged.
            let written_keys = self.world.written_keys[&transaction].iter();
            for key in written_keys.filter(|key| writes.contains_key(*key) || !key.starts_with(b"app/")) {
                let history = &versions[key];
                let value = writes.get(key).unwrap_or(&history[history.len() - 1].value);
                let position = history.iter().position(|version| version.transaction == transaction);
                let is_undone = position.is_some_and(|position| history[..position].iter().any(|version| version.value == *value));
                assert!(is_undone, "seed {}: transaction {transaction} is split at {key:?}: {history:?}", self.seed);
            }
        }
    }

    fn is_selected(&self, key: &Bytes, version: &Version) -> bool {
        let (since, until) = self.bounds[shard_of(key)];
        let is_in_range = (&bytes(FIRST_KEY)..&self.range_end).contains(&key);
        is_in_range && since < version.revision && version.revision <= until && self.user.is_none_or(|user| user == version.user)
    }

    /// A key whose last change is selected must have a reason: an erasure, a lease, or a transaction with other keys.
    fn check_nothing_is_left(&mut self, is_atomic: bool) {
        self.world.resolve_all();
        for (key, history) in self.world.versions.iter().filter(|(key, _)| !self.world.erased_keys.contains(*key)) {
            let base = history.iter().rposition(|version| !self.is_selected(key, version)).unwrap();
            let has_lease = history[base..].iter().any(|version| version.has_lease);
            let is_shared = |version: &Version| is_atomic && self.world.written_keys[&version.transaction].len() > 1;
            if !has_lease && !history[base + 1..].iter().any(is_shared) {
                assert_eq!(history[history.len() - 1].value, history[base].value, "seed {}: {key:?} is left: {history:?}", self.seed);
            }
        }
    }
}

#[test]
fn atomic_revert_keeps_the_total_and_every_kept_change() {
    let mut total = RevertSummary::default();
    let mut failed_guard_count = 0;
    for mut revert in (0..SEED_COUNT).filter_map(Revert::start) {
        total.merge(revert.run_atomically());
        revert.check_nothing_is_left(true);
        assert_eq!(revert.world.total(), ACCOUNT_COUNT as i64 * INITIAL_BALANCE, "seed {}", revert.seed);
        failed_guard_count += revert.failed_guard_count;
    }
    assert_eq!(total.actions().count(), 7, "the seeds must reach every action: {total:?}");
    assert!(total.examples(RevertAction::Restore).any(|key| key.starts_with(b"bank/")), "some transfer must be undone");
    assert!(failed_guard_count > 0);
}

#[test]
fn late_part_is_kept_if_another_part_of_its_transaction_may_be_compacted() {
    for (is_compacted_before, action) in [(false, RevertAction::KeepWiderTransaction), (true, RevertAction::Delete)] {
        let mut world = World::new(0);
        let keys = [bytes("app/0"), bytes("app/1")];
        let home = shard_of(&keys[0]);
        let compact_home = |world: &mut World| {
            let filler = world.put(bytes("log/0"), 0);
            world.write("teller", vec![filler]);
            world.compact(home);
        };
        if is_compacted_before {
            compact_home(&mut world);
            world.now_ms += 60_000;
        }
        let writes = keys.iter().map(|key| world.put(key.clone(), 0)).collect();
        world.write("deployer", writes);
        if !is_compacted_before {
            compact_home(&mut world);
        }

        world.now_ms += 60_000;
        world.resolve_all();
        world.restart(shard_of(&keys[1]));
        let mut revert = Revert { seed: 0, world, range_end: bytes("app0"), user: None, bounds: Vec::new(), failed_guard_count: 0 };
        for shard in 0..SHARD_COUNT {
            let bounds = [HistoryBound::Oldest, HistoryBound::Latest].map(|bound| revert.resolve(shard, bound).unwrap());
            revert.bounds.push(bounds.into());
        }
        assert!(revert.run_atomically().examples(action).any(|key| *key == keys[1]), "{action:?}");
    }
}

#[test]
fn revert_per_key_undoes_every_selected_change_and_no_other() {
    let mut total = RevertSummary::default();
    for mut revert in (0..SEED_COUNT).filter_map(Revert::start) {
        total.merge(revert.run_per_key());
        revert.check_nothing_is_left(false);
    }
    assert_eq!(total.actions().count(), 5, "the seeds must reach every action that needs no transaction: {total:?}");
}
