//! The hub itself: streams, their watchers, and how far each has been served.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use concur_kv::{Kv, KvError, Record, Revision};

use super::index::{Index, Interest};
use super::response::{Change, Ended, Kind, NO_WATCH, NotCreated, Response};
use super::{Ask, Counts, Create, Outlet, StreamId, WatchRequest};
use crate::handle::Pulse;

/// Bounds of a hub.
#[derive(Debug, Clone)]
pub struct HubLimits {
    /// Streams.
    pub streams_max: usize,
    /// Watchers, over all streams.
    pub watchers_max: usize,
    /// Answers to a stream's own requests that wait for room in its queue; at a quarter of it the stream is asked to pause, and
    /// one that goes on is ended.
    pub answers_max: usize,
    /// How many changes one slice of serving lagging watchers examines.
    pub slice_changes_max: usize,
    /// Revisions that one step may bring; if it brings more (a snapshot was installed), watchers are served from the history.
    pub step_revisions_max: i64,
    /// About how large a response is that holds several revisions.
    pub response_bytes: usize,
    /// How large a response of one revision may be before it is sent in fragments to watchers that accept them.
    pub fragment_bytes: usize,
    /// The interval of progress notifications for idle watchers that asked for them.
    pub notify_interval: Duration,
    /// How long no leader may be known before streams that need one end.
    pub leaderless_time_max: Duration,
}

impl Default for HubLimits {
    fn default() -> Self {
        Self {
            streams_max: 100_000,
            watchers_max: 1_000_000,
            answers_max: 32 << 10,
            slice_changes_max: 4096,
            step_revisions_max: 16 << 10,
            response_bytes: 1 << 20,
            fragment_bytes: 2 << 20,
            notify_interval: Duration::from_secs(10 * 60),
            leaderless_time_max: Duration::from_secs(3),
        }
    }
}

/// The least interval between unasked notifications.
const NOTIFY_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The most bytes of previous values that one revision may send to a watcher. A delete can remove more than fits into memory.
const PREVIOUS_BYTES_MAX: usize = 256 << 20;

/// A watcher's name in the hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct WatcherKey(pub(super) u64);

/// All watches of one namespace.
#[derive(Debug)]
pub struct Hub {
    limits: HubLimits,
    pulse: Arc<Pulse>,
    counts: Arc<Counts>,
    /// Everything up to here was handed to the watchers that have caught up.
    revision: Revision,
    streams: BTreeMap<StreamId, Stream>,
    watchers: BTreeMap<WatcherKey, Watcher>,
    /// The watchers that have caught up.
    index: Index,
    behind: BTreeSet<WatcherKey>,
    /// The lagging watchers whose stream may have room.
    runnable: BTreeSet<WatcherKey>,
    /// Of these, the one served last.
    served_last: WatcherKey,
    next_key: u64,
    leaderless_since: Option<Instant>,
    /// Whether the last slice ended before everything that has room was served.
    unfinished: bool,
}

#[derive(Debug)]
struct Stream {
    outlet: Outlet,
    needs_leader: bool,
    ids: BTreeMap<i64, WatcherKey>,
    next_id: i64,
    /// Answers that found no room. While there are any, nothing else is pushed.
    answers: VecDeque<Response>,
    /// A progress request waits for its answer.
    progress: bool,
}

#[derive(Debug)]
struct Watcher {
    stream: StreamId,
    id: i64,
    interest: Interest,
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
    fragment: bool,
    notify: bool,
    /// The first revision not sent. For a watcher that has caught up, only meaningful if it lies in the future.
    next: Revision,
    /// Whether anything was sent since the last look for notifications, and when that was.
    heard: Option<Instant>,
}

/// A change, made at most once in each form.
struct Forms<'a> {
    record: &'a Record,
    plain: Option<Arc<Change>>,
    with_previous: Option<Arc<Change>>,
}

impl<'a> Forms<'a> {
    fn new(record: &'a Record) -> Self {
        Self { record, plain: None, with_previous: None }
    }

    fn form(&mut self, kv: &Kv, previous: bool) -> Arc<Change> {
        let record = self.record;
        if previous {
            self.with_previous.get_or_insert_with(|| Change::new(record, kv.previous(record))).clone()
        } else {
            self.plain.get_or_insert_with(|| Change::new(record, None)).clone()
        }
    }
}

impl Stream {
    fn has_room(&self) -> bool {
        self.answers.is_empty() && self.outlet.has_room()
    }
}

impl Watcher {
    /// The size of the previous values that these changes would carry.
    fn previous_bytes<'r>(&self, kv: &Kv, records: impl Iterator<Item = &'r Record>) -> usize {
        if self.prev_kv { records.map(|record| kv.previous_bytes(record)).sum() } else { 0 }
    }

    fn wants(&self, record: &Record) -> bool {
        record.revision() >= self.next && !(if record.is_delete() { self.no_delete } else { self.no_put })
    }
}

impl Hub {
    /// A hub for a state that stands at `revision`.
    pub fn new(limits: HubLimits, pulse: Arc<Pulse>, counts: Arc<Counts>, revision: Revision) -> Self {
        Self {
            limits,
            pulse,
            counts,
            revision,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            index: Index::default(),
            behind: BTreeSet::new(),
            runnable: BTreeSet::new(),
            served_last: WatcherKey(0),
            next_key: 0,
            leaderless_since: None,
            unfinished: false,
        }
    }

    /// Does what a stream asks.
    pub fn handle(&mut self, request: WatchRequest, kv: &Kv) {
        let WatchRequest { stream, ask } = request;
        match ask {
            Ask::Open { outlet, needs_leader } => self.open(stream, outlet, needs_leader),
            Ask::Create(create) => self.create(stream, create, kv),
            Ask::Cancel(id) => self.cancel(stream, id),
            Ask::Progress => self.progress_asked(stream),
            Ask::Room => self.room(stream, kv),
            Ask::Close => self.close_stream(stream),
            Ask::Fail(why) => self.end_stream(stream, why),
        }
    }

    /// Hands out what was applied since the last call, and serves a slice of the lagging watchers.
    pub fn advance(&mut self, kv: &Kv) {
        let (from, to) = (self.revision.next(), kv.revision());
        if to >= from {
            if to.0 - from.0 >= self.limits.step_revisions_max || from < kv.compacted() {
                self.leave_all_behind();
            } else if !self.index.is_empty() {
                self.hand_out(kv, from, to);
            }
            self.revision = to;
        }
        self.catch_up(kv);
    }

    /// Looks at the time: notifications, streams that need a leader, streams that are gone.
    pub fn tick(&mut self, kv: &Kv, now: Instant) {
        let gone: Vec<StreamId> = self.streams.iter().filter(|(_, s)| s.outlet.is_closed()).map(|(&id, _)| id).collect();
        gone.into_iter().for_each(|stream| self.close_stream(stream));
        let leaderless = if self.pulse.leader() == 0 { Some(*self.leaderless_since.get_or_insert(now)) } else { None };
        self.leaderless_since = leaderless;
        let orphaned = leaderless.is_some_and(|since| now.saturating_duration_since(since) >= self.limits.leaderless_time_max);
        self.pulse.set_orphaned(orphaned);
        if orphaned {
            let orphans: Vec<StreamId> = self.streams.iter().filter(|(_, s)| s.needs_leader).map(|(&id, _)| id).collect();
            orphans.into_iter().for_each(|stream| self.end_stream(stream, Ended::NoLeader));
        }
        let waiting: Vec<StreamId> = self.streams.iter().filter(|(_, s)| !s.answers.is_empty() || s.progress).map(|(&id, _)| id).collect();
        waiting.into_iter().for_each(|stream| self.flush(stream));
        self.notify(now);
        self.runnable.clone_from(&self.behind);
        self.advance(kv);
    }

    /// Whether [`Hub::advance`] has more to do at once: the lagging watchers have room, and the last slice was too small.
    pub fn is_unfinished(&self) -> bool {
        self.unfinished
    }

    /// Ends every stream, as the node stops.
    pub fn close(&mut self) {
        let all: Vec<StreamId> = self.streams.keys().copied().collect();
        all.into_iter().for_each(|stream| self.end_stream(stream, Ended::Stopped));
    }

    fn open(&mut self, stream: StreamId, outlet: Outlet, needs_leader: bool) {
        if self.streams.len() >= self.limits.streams_max {
            outlet.end(Ended::TooMany);
            return;
        }
        let opened = Stream { outlet, needs_leader, ids: BTreeMap::new(), next_id: 0, answers: VecDeque::new(), progress: false };
        if self.streams.insert(stream, opened).is_none() {
            self.counts.streams.add(1);
        }
    }

    fn create(&mut self, stream: StreamId, create: Create, kv: &Kv) {
        let Some(open) = self.streams.get_mut(&stream) else { return };
        let key = if create.key.is_empty() { &[0][..] } else { &create.key };
        let verdict = kv.auth().check_read(&create.asker, key, &create.range_end);
        let denied = create.refused.map(NotCreated::Unknown).or_else(|| verdict.err().map(NotCreated::Denied));
        let interest = Interest::of(create.key, create.range_end).ok_or(NotCreated::Empty);
        let interest = if create.start < 0 {
            Err(NotCreated::NoRevision)
        } else if let Some(denied) = denied {
            Err(denied)
        } else if kv.config().ordering == concur_kv::Ordering::PerKey {
            Err(NotCreated::NoHistory(KvError::OrderedPerKey))
        } else if interest.is_err() {
            interest
        } else if create.id != 0 && open.ids.contains_key(&create.id) {
            Err(NotCreated::Duplicate)
        } else if self.watchers.len() >= self.limits.watchers_max {
            Err(NotCreated::TooMany)
        } else {
            interest
        };
        let interest = match interest {
            Ok(interest) => interest,
            Err(why) => return self.answer(stream, NO_WATCH, Kind::NotCreated(why)),
        };
        let id = if create.id != 0 { create.id } else { open.free_id() };
        let key = WatcherKey(self.next_key);
        self.next_key += 1;
        open.ids.insert(id, key);
        let next = if create.start == 0 { self.revision.next() } else { Revision(create.start) };
        let Create { no_put, no_delete, prev_kv, fragment, notify, .. } = create;
        let watcher = Watcher { stream, id, interest, no_put, no_delete, prev_kv, fragment, notify, next, heard: None };
        self.counts.watchers.add(1);
        if next > self.revision {
            self.index.insert(&watcher.interest, key);
        } else {
            self.behind.insert(key);
            self.runnable.insert(key);
            self.counts.behind.add(1);
        }
        self.watchers.insert(key, watcher);
        // The answer may release a pending progress response, so this watcher must already count as lagging.
        self.answer(stream, id, Kind::Created);
        self.catch_up(kv);
    }

    fn cancel(&mut self, stream: StreamId, id: i64) {
        let Some(key) = self.streams.get_mut(&stream).and_then(|open| open.ids.remove(&id)) else { return };
        self.forget(key);
        self.answer(stream, id, Kind::Cancelled);
    }

    fn progress_asked(&mut self, stream: StreamId) {
        if let Some(open) = self.streams.get_mut(&stream) {
            open.progress = !open.ids.is_empty();
            self.flush(stream);
        }
    }

    fn room(&mut self, stream: StreamId, kv: &Kv) {
        self.flush(stream);
        if let Some(open) = self.streams.get(&stream) {
            self.runnable.extend(open.ids.values().filter(|key| self.behind.contains(key)));
        }
        self.catch_up(kv);
    }

    fn close_stream(&mut self, stream: StreamId) {
        if let Some(open) = self.streams.remove(&stream) {
            self.counts.streams.add(-1);
            open.ids.into_values().for_each(|key| self.forget(key));
        }
    }

    fn end_stream(&mut self, stream: StreamId, why: Ended) {
        if let Some(open) = self.streams.get(&stream) {
            open.outlet.end(why);
        }
        self.close_stream(stream);
    }

    fn forget(&mut self, key: WatcherKey) {
        if let Some(watcher) = self.watchers.remove(&key) {
            self.counts.watchers.add(-1);
            self.runnable.remove(&key);
            if self.behind.remove(&key) {
                self.counts.behind.add(-1);
            } else {
                self.index.remove(&watcher.interest, key);
            }
        }
    }

    /// A progress response, which also serves as the base of other responses.
    fn progress(&self) -> Response {
        let kind = Kind::Changes { changes: Vec::new(), more: false };
        Response { watch: NO_WATCH, revision: self.revision, term: self.pulse.term(), kind }
    }

    /// Sends the answer to a request, after those that wait.
    fn answer(&mut self, stream: StreamId, watch: i64, kind: Kind) {
        let response = Response { watch, kind, ..self.progress() };
        let Some(open) = self.streams.get_mut(&stream) else { return };
        open.answers.push_back(response);
        if open.answers.len() > self.limits.answers_max {
            return self.end_stream(stream, Ended::TooMany);
        }
        self.flush(stream);
    }

    /// Sends answers that waited for room, then progress if it is due.
    fn flush(&mut self, stream: StreamId) {
        let progress = self.progress();
        let Some(open) = self.streams.get_mut(&stream) else { return };
        while !open.answers.is_empty() && open.outlet.has_room() {
            open.outlet.push(open.answers.pop_front().expect("it is not empty"));
        }
        open.outlet.set_backlog(open.answers.len() > self.limits.answers_max / 4);
        if open.progress && open.has_room() {
            let (behind, watchers, next) = (&self.behind, &self.watchers, self.revision.next());
            let in_step = |key: &WatcherKey| !behind.contains(key) && watchers.get(key).is_none_or(|watcher| watcher.next <= next);
            if open.ids.values().all(in_step) {
                open.outlet.push(progress);
                open.progress = false;
            }
        }
    }

    /// Hands the changes of some revisions to the watchers that they concern.
    fn hand_out(&mut self, kv: &Kv, from: Revision, to: Revision) {
        let Ok(history) = kv.changes_between(from, to) else { return self.leave_all_behind() };
        let history: Vec<_> = history.collect();
        let mut concerned: BTreeMap<WatcherKey, Vec<usize>> = BTreeMap::new();
        let mut changes = Vec::new();
        for record in history.iter().flat_map(|(_, records)| records.iter()) {
            let (place, mut is_watched) = (changes.len(), false);
            self.index.visit(record.key(), |key| {
                concerned.entry(key).or_default().push(place);
                is_watched = true;
            });
            if is_watched {
                changes.push(Forms::new(record));
            }
        }
        let head = Response { revision: to, ..self.progress() };
        for (key, places) in concerned {
            let Some(watcher) = self.watchers.get_mut(&key) else { continue };
            let wanted = places.into_iter().filter(|&place| watcher.wants(changes[place].record)).collect::<Vec<_>>();
            let (Some(&first), Some(open)) = (wanted.first(), self.streams.get(&watcher.stream)) else { continue };
            let unsent = if watcher.previous_bytes(kv, wanted.iter().map(|&place| changes[place].record)) > 4 * self.limits.response_bytes {
                // The history serves it a response at a time.
                self.runnable.insert(key);
                Some(changes[first].record.revision())
            } else {
                let chosen = wanted.into_iter().map(|place| changes[place].form(kv, watcher.prev_kv)).collect();
                send(open, watcher, &head, chosen, &self.limits, &self.counts)
            };
            if let Some(next) = unsent {
                watcher.next = next;
                self.index.remove(&watcher.interest, key);
                self.behind.insert(key);
                self.counts.behind.add(1);
            }
        }
    }

    /// Marks as lagging every watcher that had caught up and does not wait for a future revision: the history serves them from here on.
    fn leave_all_behind(&mut self) {
        let next = self.revision.next();
        for (&key, watcher) in &mut self.watchers {
            if self.behind.insert(key) {
                watcher.next = watcher.next.max(next);
                self.runnable.insert(key);
                self.counts.behind.add(1);
            }
        }
        self.index = Index::default();
    }

    /// Serves one slice of the lagging watchers, beginning after the one served last.
    fn catch_up(&mut self, kv: &Kv) {
        let mut left = self.limits.slice_changes_max;
        self.unfinished = false;
        if self.runnable.is_empty() {
            return;
        }
        let after = std::ops::Bound::Excluded(self.served_last);
        let turn: Vec<WatcherKey> = self
            .runnable
            .range((after, std::ops::Bound::Unbounded))
            .chain(self.runnable.range(..=self.served_last))
            .take(self.limits.slice_changes_max)
            .copied()
            .collect();
        for key in turn {
            if left == 0 {
                self.unfinished = true;
                return;
            }
            left = left.saturating_sub(self.serve_behind(kv, key, left).max(1));
        }
    }

    /// Serves one watcher from the history as far as its room and the slice allow. Returns how many changes were looked at.
    fn serve_behind(&mut self, kv: &Kv, key: WatcherKey, slice: usize) -> usize {
        let head = self.progress();
        let Some(watcher) = self.watchers.get_mut(&key) else { return 0 };
        let Some(open) = self.streams.get(&watcher.stream).filter(|open| open.has_room()) else {
            self.runnable.remove(&key);
            return 0;
        };
        self.served_last = key;
        if watcher.next < kv.compacted() {
            self.end_watch(key, Kind::Compacted(kv.compacted()));
            return 1;
        }
        let (mut looked, mut bytes, mut chosen) = (0, 0, Vec::new());
        let mut next = self.revision.next();
        let Ok(history) = kv.changes_between(watcher.next, self.revision) else { return 1 };
        for (revision, records) in history {
            if looked >= slice || bytes >= self.limits.response_bytes {
                next = revision;
                break;
            }
            // Large values take as long to read from the disk as many small ones.
            looked += records.iter().map(|record| 1 + record.as_ref().len() / 4096).sum::<usize>();
            let wanted = records.iter().filter(|r| watcher.interest.covers(r.key()) && watcher.wants(r));
            if watcher.previous_bytes(kv, wanted.clone()) > PREVIOUS_BYTES_MAX {
                if chosen.is_empty() {
                    let (revision, limit) = (revision.0, PREVIOUS_BYTES_MAX >> 20);
                    let why = format!("the previous values of revision {revision} exceed {limit} MiB: watch from there without prev_kv");
                    self.end_watch(key, Kind::Aborted(why));
                    return looked;
                }
                next = revision;
                break;
            }
            for record in wanted {
                let change = Forms::new(record).form(kv, watcher.prev_kv);
                bytes += change.size();
                chosen.push(change);
            }
        }
        if !chosen.is_empty() {
            next = send(open, watcher, &head, chosen, &self.limits, &self.counts).unwrap_or(next);
        }
        watcher.next = next.max(watcher.next);
        if watcher.next > self.revision {
            self.behind.remove(&key);
            self.runnable.remove(&key);
            self.counts.behind.add(-1);
            self.index.insert(&watcher.interest, key);
            let stream = watcher.stream;
            self.flush(stream);
        } else {
            self.unfinished = true;
        }
        looked
    }

    fn end_watch(&mut self, key: WatcherKey, why: Kind) {
        let Some(watcher) = self.watchers.get(&key) else { return };
        let (stream, id) = (watcher.stream, watcher.id);
        if let Some(open) = self.streams.get_mut(&stream) {
            open.ids.remove(&id);
        }
        self.forget(key);
        self.answer(stream, id, why);
    }

    /// Sends a progress notification to each watcher that asked for them and got nothing for an interval.
    fn notify(&mut self, now: Instant) {
        let interval = self.limits.notify_interval.max(NOTIFY_INTERVAL_MIN);
        let (progress, next) = (self.progress(), self.revision.next());
        for (key, watcher) in self.watchers.iter_mut().filter(|(_, watcher)| watcher.notify) {
            let Some(heard) = watcher.heard else {
                watcher.heard = Some(now);
                continue;
            };
            if now.saturating_duration_since(heard) < interval || watcher.next > next || self.behind.contains(key) {
                continue;
            }
            if let Some(open) = self.streams.get(&watcher.stream).filter(|open| open.has_room()) {
                open.outlet.push(Response { watch: watcher.id, ..progress.clone() });
                watcher.heard = Some(now);
            }
        }
    }
}

impl Stream {
    fn free_id(&mut self) -> i64 {
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }
}

/// Sends a watcher its events, whole revisions together. Returns the first revision that found no room.
fn send(
    open: &Stream,
    watcher: &mut Watcher,
    head: &Response,
    chosen: Vec<Arc<Change>>,
    limits: &HubLimits,
    counts: &Counts,
) -> Option<Revision> {
    let mut chosen = chosen.into_iter().peekable();
    while let Some(first) = chosen.peek() {
        if !open.has_room() {
            return Some(first.revision());
        }
        let (mut changes, mut bytes, mut last) = (Vec::new(), 0, first.revision());
        while let Some(change) = chosen.next_if(|change| change.revision() == last || bytes < limits.response_bytes) {
            bytes += change.size();
            last = change.revision();
            changes.push(change);
        }
        counts.told.fetch_add(changes.len() as u64, std::sync::atomic::Ordering::Relaxed);
        watcher.heard = None;
        let head = Response { watch: watcher.id, ..head.clone() };
        if watcher.fragment && bytes > limits.fragment_bytes {
            push_fragments(open, &head, changes, limits.fragment_bytes);
        } else {
            open.outlet.push(Response { kind: Kind::Changes { changes, more: false }, ..head });
        }
    }
    None
}

/// Pushes one response in parts; all but the last say that more follows.
fn push_fragments(open: &Stream, head: &Response, changes: Vec<Arc<Change>>, fragment_bytes: usize) {
    let mut left = changes.into_iter().peekable();
    while left.peek().is_some() {
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while let Some(change) = left.next_if(|change| changes.is_empty() || bytes + change.size() <= fragment_bytes) {
            bytes += change.size();
            changes.push(change);
        }
        open.outlet.push(Response { kind: Kind::Changes { changes, more: left.peek().is_some() }, ..head.clone() });
    }
}
