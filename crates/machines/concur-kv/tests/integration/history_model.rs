//! Compares the timeline, erasures and the `History` query with a model that keeps every version. One member is in memory. The other has
//! a small cache, a lagging engine and a stored index, and restarts or loads snapshots.

use crate::history::{apply, read_pages};
use crate::support::engine::{TestEngine, assert_same_state};
use crate::support::*;
use bytes::Bytes;
use concur_base::{Change, Rng, StateMachine, Wire};
use concur_kv::purge::{ErasureCommand, ErasureRequest, Selection};
use concur_kv::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

const HOUR_MS: u64 = 3_600_000;

#[derive(Default)]
struct Model {
    keys: BTreeMap<Bytes, ModelKey>,
    /// The time and the author of each revision. The first entry is that of the timeline's start.
    timeline: BTreeMap<Revision, (u64, Author)>,
    /// The range and the revision of each erasure that waits for its purge, by number.
    queued: BTreeMap<u64, (Bytes, Bytes, Revision)>,
    erased_revision: Revision,
}

#[derive(Default)]
struct ModelKey {
    versions: Vec<KeyValue>,
    /// How many of the oldest versions are erased, and how many of those are purged.
    erased_count: usize,
    purged_count: usize,
    /// Whether the oldest remaining version was live at an erasure, and whether that erasure removed its predecessor.
    was_spared: bool,
    has_lost_predecessor: bool,
}

fn is_in_range(key: &[u8], start: &[u8], range_end: &[u8]) -> bool {
    match range_end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < range_end,
    }
}

fn live_at(versions: &[KeyValue], revision: Revision) -> Option<KeyValue> {
    versions.iter().rfind(|version| version.mod_revision <= revision).filter(|version| version.version > 0).cloned()
}

fn history_of(key: &Bytes, versions: &[KeyValue], from: Revision, to: Revision) -> KeyHistory {
    let changes = versions.iter().filter(|version| from < version.mod_revision && version.mod_revision <= to).cloned().collect();
    KeyHistory { key: key.clone(), base: live_at(versions, from), changes, has_erased_versions: false }
}

impl ModelKey {
    fn remaining(&self) -> &[KeyValue] {
        &self.versions[self.erased_count..]
    }

    /// The number of versions that an erasure at this revision removes.
    fn count_erased(&self, revision: Revision) -> usize {
        let count = self.versions.partition_point(|version| version.mod_revision <= revision);
        count - usize::from(live_at(&self.versions, revision).is_some())
    }
}

impl Model {
    fn record(&mut self, kv: &Kv, author: &Author, command_ms: u64) {
        for record in kv.applied() {
            self.keys.entry(Bytes::copy_from_slice(record.key())).or_default().versions.push(record.key_value());
        }
        while let Some((&last, &(last_ms, _))) = self.timeline.last_key_value()
            && last < kv.revision()
        {
            let time_ms = if command_ms + 10_000 < last_ms { command_ms } else { command_ms.max(last_ms) };
            self.timeline.insert(last.next(), (time_ms, author.clone()));
        }
    }

    fn queue(&mut self, number: u64, key: &Bytes, range_end: &Bytes, revision: Revision) {
        for (_, model_key) in self.keys.iter_mut().filter(|(name, _)| is_in_range(name, key, range_end)) {
            let erased_count = model_key.count_erased(revision);
            model_key.was_spared = erased_count < model_key.versions.len();
            if erased_count > model_key.erased_count {
                model_key.has_lost_predecessor = model_key.was_spared;
            }
            model_key.erased_count = erased_count;
        }
        self.queued.insert(number, (key.clone(), range_end.clone(), revision));
    }

    fn purge(&mut self, number: u64) {
        for (_, (key, range_end, revision)) in self.queued.extract_if(..=number, |_, _| true) {
            for (_, model_key) in self.keys.iter_mut().filter(|(name, _)| is_in_range(name, &key, &range_end)) {
                model_key.purged_count = model_key.count_erased(revision);
            }
            self.erased_revision = revision;
        }
    }

    /// The first and the last revision that a bound may mean.
    fn resolve(&self, bound: HistoryBound, kv: &Kv) -> Result<(Revision, Revision), HistoryError> {
        let oldest = kv.history_start().max(Revision::EMPTY);
        let revision = match bound {
            HistoryBound::Oldest => oldest,
            HistoryBound::Latest => kv.revision(),
            HistoryBound::Revision(revision) => revision,
            HistoryBound::TimeMs(time_ms) => {
                let times: Vec<_> = self.timeline.range(oldest..).map(|(&revision, &(time_ms, _))| (revision, time_ms)).collect();
                let (first_timed, oldest_ms) = times[0];
                if time_ms < oldest_ms && first_timed > Revision::EMPTY {
                    return Err(HistoryError::TooOld { oldest_ms });
                }
                let first = times.iter().take_while(|entry| entry.1 <= time_ms).last().map_or(first_timed, |entry| entry.0);
                let last = times.iter().rfind(|entry| entry.1 <= time_ms).map_or(first_timed, |entry| entry.0);
                return Ok((first, last));
            }
        };
        Ok((revision, revision))
    }

    /// The revisions of a query's bounds.
    fn resolve_bounds(&self, query: &HistoryQuery, kv: &Kv) -> Result<(Revision, Revision), HistoryError> {
        let (from_first, from_last) = self.resolve(query.from, kv)?;
        let to = self.resolve(query.to, kv)?;
        let from = (from_first.min(to.1), from_last.min(to.1));

        let oldest = kv.history_start().max(Revision::EMPTY);
        if from.0.min(to.0) < oldest {
            return Err(HistoryError::Compacted { oldest });
        }
        for (_, model_key) in self.keys.iter().filter(|(key, _)| is_in_range(key, &query.key, &query.range_end)) {
            for (first, last) in [from, to] {
                if model_key.remaining().iter().any(|version| first < version.mod_revision && version.mod_revision <= last) {
                    return Err(HistoryError::AmbiguousTime { first, last });
                }
            }
        }
        Ok((from.1, to.1))
    }

    /// Returns the query's error, if it has one.
    fn check_history(&self, kv: &Kv, query: &HistoryQuery) -> Option<HistoryError> {
        let result = read_pages(kv, query);
        let bounds = result.as_ref().map(|page| (page.from, page.to)).map_err(|error| *error);
        assert_eq!(bounds, self.resolve_bounds(query, kv), "{query:?}");
        let Ok(page) = result else { return bounds.err() };

        for (key, model_key) in self.keys.iter().filter(|(key, _)| is_in_range(key, &query.key, &query.range_end)) {
            let mut expected = history_of(key, model_key.remaining(), page.from, page.to);
            let is_incomplete = expected != history_of(key, &model_key.versions, page.from, page.to);
            if query.changed_only && expected.changes.is_empty() {
                expected.base = None;
            }

            let unlisted = KeyHistory { key: key.clone(), ..KeyHistory::default() };
            let actual = page.keys.iter().find(|history| history.key == key).unwrap_or(&unlisted);
            assert_eq!(*actual, KeyHistory { has_erased_versions: actual.has_erased_versions, ..expected }, "{query:?}");
            if actual.has_erased_versions {
                assert!(model_key.was_spared && model_key.remaining()[0].mod_revision > page.from, "{actual:?}");
            } else {
                assert!(!(is_incomplete && model_key.has_lost_predecessor), "the gap is silent: {actual:?}");
            }
        }
        assert!(page.keys.iter().all(|history| is_in_range(&history.key, &query.key, &query.range_end)));

        let last_erasure = self.queued.values().next_back().map_or(self.erased_revision, |erasure| erasure.2);
        assert_eq!(page.has_later_erasure, last_erasure > page.from);
        for change in page.keys.iter().flat_map(|history| &history.changes) {
            assert_eq!(page.revisions.iter().find(|info| info.revision == change.mod_revision), self.info(change.mod_revision).as_ref());
        }
        None
    }

    fn info(&self, revision: Revision) -> Option<RevisionInfo> {
        let (time_ms, author) = self.timeline.get(&revision).filter(|_| self.timeline.keys().next() != Some(&revision))?.clone();
        let count = |versions: &[KeyValue]| versions.iter().filter(|version| version.mod_revision == revision).count() as u64;
        let change_count = self.keys.values().map(|key| count(&key.versions[key.purged_count..])).sum();
        let has_erased_changes = self.keys.values().any(|key| count(&key.versions[..key.purged_count]) > 0);
        Some(RevisionInfo { revision, time_ms, author, transaction: None, prepared_for_ms: 0, change_count, has_erased_changes })
    }

    /// A watch and a read at a revision miss nothing that was ever written, or else fail as compacted.
    fn check_complete_or_compacted(&self, kv: &Kv, revision: Revision) {
        let read = kv.range(&RangeQuery { revision, ..range("k", "l") }).map(|answer| answer.kvs);
        let watch = kv.changes_between(revision, kv.revision());
        if revision < self.erased_revision.max(kv.history_start()) {
            assert_eq!(read, Err(KvError::Compacted));
            assert_eq!(watch.err(), Some(KvError::Compacted));
            return;
        }

        assert_eq!(read, Ok(self.keys.values().filter_map(|key| live_at(&key.versions, revision)).collect()));
        let mut events: Vec<_> = watch.unwrap().flat_map(|(_, records)| records.into_owned()).map(|record| record.key_value()).collect();
        events.sort_by(|a, b| a.key.cmp(&b.key));
        let versions = self.keys.values().flat_map(|key| &key.versions).filter(|version| version.mod_revision >= revision);
        assert_eq!(events, versions.cloned().collect::<Vec<_>>());
    }

    fn check_purged(&self, kv: &Kv) {
        for (key, value) in kv.state_entries() {
            if let Ok(PortableEntry::Version(PortableVersion { kv: version, .. })) = PortableEntry::read(&key, &value) {
                let model_key = &self.keys[&version.key];
                assert!(model_key.versions[model_key.purged_count..].contains(&version), "{version:?} is purged");
            }
        }
    }
}

/// A member that reads its stored state.
struct DiskMember {
    kv: Kv,
    state: Arc<TestEngine>,
    index: Arc<TestEngine>,
    pending_writes: VecDeque<(Arc<TestEngine>, Vec<Change>)>,
}

impl DiskMember {
    fn from_snapshot(source: &Kv, cache_bytes_max: usize) -> Self {
        let index = Arc::new(TestEngine::default());
        let state = Arc::new(TestEngine { index: Some(index.clone()), index_entries_min: 8, cache_bytes_max, ..TestEngine::default() });
        state.entries.lock().unwrap().extend(source.state_entries());

        let mut kv = Kv::new(Config::default());
        let mut loader = kv.loader();
        loader.stored_in(state.clone());
        loader.add(source.state_entries().collect()).unwrap();
        loader.finish(&mut kv).unwrap();
        Self { kv, state, index, pending_writes: VecDeque::new() }
    }

    fn write_behind(&mut self, rng: &mut Rng) {
        self.pending_writes.push_back((self.state.clone(), self.kv.changes()));
        self.pending_writes.push_back((self.index.clone(), self.kv.index_changes()));
        if rng.chance(300_000) {
            let write_count = rng.below(self.pending_writes.len() as u64 + 1) as usize;
            for (engine, changes) in self.pending_writes.drain(..write_count) {
                engine.write(changes);
            }
        }
    }

    /// The pending changes of the index are lost.
    fn restart(&mut self) {
        for (engine, changes) in self.pending_writes.drain(..).filter(|(engine, _)| engine.index.is_some()) {
            engine.write(changes);
        }
        self.kv = Kv::new(Config::default());
        self.kv.resume(self.state.clone()).unwrap();
    }
}

struct Run {
    generator: CommandGenerator,
    model: Model,
    reference: Kv,
    member: DiskMember,
    now_ms: u64,
    erasure_count: u64,
    coverage: BTreeSet<&'static str>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let reference = Kv::new(Config::default());
        Self {
            generator: CommandGenerator { key_count: [3, 9, 30][seed as usize % 3], ..CommandGenerator::new(seed) },
            model: Model::default(),
            member: DiskMember::from_snapshot(&reference, seed as usize % 4 * 2000),
            reference,
            now_ms: 1000 * HOUR_MS,
            erasure_count: 0,
            coverage: BTreeSet::new(),
        }
    }

    /// Applies a command on both members, at the time of a clock that may be wrong. Returns that time.
    fn apply(&mut self, command: &Bytes, author: &Author) -> u64 {
        let rng = &mut self.generator.rng;
        self.now_ms += rng.below(120_000);
        let time_ms = match rng.below(100) {
            0 => self.now_ms + 500 * HOUR_MS,
            1 => self.now_ms - HOUR_MS / 2,
            _ => self.now_ms - rng.below(8000),
        };

        assert_eq!(apply(&mut self.member.kv, command, time_ms), apply(&mut self.reference, command, time_ms));
        self.member.write_behind(rng);
        self.model.record(&self.reference, author, time_ms);
        time_ms
    }

    fn start_timeline(&mut self) {
        let time_ms = self.apply(&SetHistory { period_ms: Some(26 * HOUR_MS) }.encode(), &Author::Node);
        self.model.timeline.insert(self.reference.revision(), (time_ms, Author::Unknown));
    }

    fn apply_ordinary_command(&mut self) {
        let command = match self.generator.command(&self.reference, self.now_ms) {
            Command::Compact { .. } => {
                let revision = 1 + self.generator.rng.below(self.reference.revision().0 as u64);
                Command::Compact { revision: Revision(revision as i64) }
            }
            // Large values leave outlines.
            Command::Put(put) if put.value.ends_with(b"77") => Command::Put(Put { value: bytes(&"v".repeat(5000)), ..put }),
            command => command,
        };
        let account = match self.generator.rng.below(4) {
            0 => Account::Nobody,
            1 => Account::Operator { name: "ada".into(), revision: AuthRevision::FIRST },
            number => Account::User { name: format!("user{number}"), revision: AuthRevision::FIRST },
        };
        let author = if let Command::LeaseExpire { .. } = command { Author::Expiry } else { Author::from(&account) };

        let old_start = self.reference.history_start();
        self.apply(&command.to_bytes_as(&account), &author);
        if self.reference.history_start() > old_start && !matches!(command, Command::Compact { .. }) {
            self.coverage.insert("history yields");
        }
    }

    fn apply_erasure_command(&mut self) {
        let DeleteRange { key, range_end, .. } = self.generator.delete();
        let old_start = self.reference.history_start();
        match self.generator.rng.below(6) {
            0 => {
                self.apply(&Command::Erase { key: key.clone(), range_end: range_end.clone() }.to_bytes(), &Author::Erasure);
                self.model.queue(u64::MAX, &key, &range_end, self.reference.revision());
                self.model.purge(u64::MAX);
            }
            1 | 2 => {
                let number = self.erasure_count.saturating_sub(self.generator.rng.below(2));
                self.apply(&ErasureCommand::Purge(number).encode(), &Author::Erasure);
                self.model.purge(number);
            }
            choice => {
                let recent_revision = Revision(self.reference.revision().0 - 5);
                let selection = [Selection::All, Selection::HistoryOnly, Selection::WrittenUpTo(recent_revision)][choice as usize - 3];
                self.erasure_count += 1;
                let request = ErasureRequest { id: self.erasure_count, key, range_end, selection, ..ErasureRequest::default() };
                self.apply(&ErasureCommand::Queue(Account::Node, request.clone()).encode(), &Author::Erasure);
                self.model.queue(self.erasure_count, &request.key, &request.range_end, self.reference.revision());
            }
        }
        assert_eq!(self.reference.history_start(), old_start, "an erasure compacts nothing");
        self.model.check_purged(&self.member.kv);
    }

    fn random_revision(&mut self) -> Revision {
        let first = (self.reference.history_start().0 - 3).max(1);
        Revision(first + self.generator.rng.below((self.reference.revision().0 - first + 1) as u64) as i64)
    }

    fn random_bound(&mut self) -> HistoryBound {
        let revision = self.random_revision();
        match self.generator.rng.below(6) {
            0 => HistoryBound::Oldest,
            1 => HistoryBound::Latest,
            2 | 3 => HistoryBound::Revision(revision),
            _ => {
                let time_ms = self.model.timeline.get(&revision).map_or(0, |(time_ms, _)| *time_ms);
                HistoryBound::TimeMs(time_ms.saturating_sub(self.generator.rng.below(2)))
            }
        }
    }

    fn check(&mut self) {
        assert_eq!(self.member.kv.digest(), self.reference.digest());
        assert_eq!(self.member.kv.used_bytes(), self.reference.used_bytes());
        assert_eq!(self.member.kv.old_versions(), self.reference.old_versions());

        let DeleteRange { key, range_end, prev_kv: changed_only } = self.generator.delete();
        let limit = [0, 1, 7][self.generator.rng.below(3) as usize];
        let from = self.random_bound();
        let query = HistoryQuery { key, range_end, from, to: self.random_bound(), changed_only, limit, ..HistoryQuery::default() };
        self.coverage.insert(match self.model.check_history(&self.member.kv, &query) {
            None => "history",
            Some(HistoryError::AmbiguousTime { .. }) => "ambiguous time",
            Some(_) => "too old",
        });

        let revision = self.random_revision();
        self.model.check_complete_or_compacted(&self.member.kv, revision);
    }

    fn step(&mut self) {
        match self.generator.rng.below(100) {
            0 => self.member = DiskMember::from_snapshot(&self.reference, self.member.state.cache_bytes_max),
            1 | 2 => {
                self.member.restart();
                assert!(self.member.state.entries.lock().unwrap().clone().into_iter().eq(self.reference.state_entries()));
                assert_same_state(&self.member.kv, &self.reference);
                if self.member.kv.started_from_index() == Ok(true) && self.model.erased_revision > self.reference.history_start() {
                    self.coverage.insert("start from an index with gaps");
                }
            }
            3..=8 => self.apply_erasure_command(),
            9..=30 => self.check(),
            _ => self.apply_ordinary_command(),
        }
    }
}

#[test]
fn history_equals_a_model_without_the_compacted_and_erased_versions() {
    let mut coverage = BTreeSet::new();
    for seed in 0..24 {
        println!("seed {seed}");
        let mut run = Run::new(seed);
        for _ in 0..seed % 2 * 30 {
            run.apply_ordinary_command();
        }
        run.start_timeline();

        for _ in 0..600 {
            run.step();
        }
        coverage.append(&mut run.coverage);
    }
    assert_eq!(Vec::from_iter(coverage), ["ambiguous time", "history", "history yields", "start from an index with gaps", "too old"]);
}
