//! The watch hub: streams, their watchers, and each watcher's progress.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use concur_kv::{Kv, KvError, Record, Revision};

use super::index::{WatchedRange, WatcherIndex};
use super::response::{Change, CreateError, NO_WATCH, Response, ResponseKind, StreamEndReason};
use super::{ResponseSender, StreamId, WatchAction, WatchRequest, WatchSpec, WatchStats};
use crate::serving_state::ServingState;

/// The limits of a hub.
#[derive(Debug, Clone)]
pub struct HubLimits {
    /// The maximum number of streams.
    pub streams_max: usize,
    /// The maximum number of watchers over all streams.
    pub watchers_max: usize,
    /// The maximum number of responses to a stream's own requests that may wait for capacity in its queue. At a quarter of this the stream
    /// is asked to pause; above it the stream is ended.
    pub control_responses_max: usize,
    /// The maximum number of changes examined in one slice of serving lagging watchers.
    pub slice_changes_max: usize,
    /// The maximum number of revisions dispatched after one step. If there are more, as after a snapshot is installed, watchers are served
    /// from the history.
    pub step_revisions_max: i64,
    /// The approximate size of a response that holds several revisions.
    pub response_bytes: usize,
    /// The size above which a single revision's response is fragmented, for watchers that accept fragments.
    pub fragment_bytes: usize,
    /// The interval of progress notifications for idle watchers that requested them.
    pub notify_interval: Duration,
    /// How long the group may be without a leader before streams that require one are ended.
    pub leaderless_time_max: Duration,
}

impl Default for HubLimits {
    fn default() -> Self {
        Self {
            streams_max: 100_000,
            watchers_max: 1_000_000,
            control_responses_max: 32 << 10,
            slice_changes_max: 4096,
            step_revisions_max: 16 << 10,
            response_bytes: 1 << 20,
            fragment_bytes: 2 << 20,
            notify_interval: Duration::from_secs(10 * 60),
            leaderless_time_max: Duration::from_secs(3),
        }
    }
}

/// The minimum interval between periodic progress notifications.
const NOTIFY_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The maximum size of the previous values that one revision may send to a watcher. A deletion can remove more than fits in memory.
const PREVIOUS_BYTES_MAX: usize = 256 << 20;

/// A watcher's id within the hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct WatcherKey(pub(super) u64);

/// All watches of one namespace.
#[derive(Debug)]
pub struct Hub {
    limits: HubLimits,
    serving_state: Arc<ServingState>,
    stats: Arc<WatchStats>,
    /// All changes up to this revision have been dispatched to the watchers that have caught up.
    revision: Revision,
    streams: BTreeMap<StreamId, Stream>,
    watchers: BTreeMap<WatcherKey, Watcher>,
    /// The watchers that have caught up.
    index: WatcherIndex,
    lagging: BTreeSet<WatcherKey>,
    /// The lagging watchers whose stream may have capacity.
    runnable: BTreeSet<WatcherKey>,
    /// The runnable watcher that was served last.
    last_served: WatcherKey,
    next_key: u64,
    leaderless_since: Option<Instant>,
    /// Whether the last slice ended before all runnable watchers were served.
    has_pending_work: bool,
}

#[derive(Debug)]
struct Stream {
    sender: ResponseSender,
    needs_leader: bool,
    ids: BTreeMap<i64, WatcherKey>,
    next_id: i64,
    /// Responses to requests that did not fit in the queue. While there are any, nothing else is pushed.
    control_responses: VecDeque<Response>,
    /// A progress request is waiting for its response.
    is_progress_requested: bool,
}

#[derive(Debug)]
struct Watcher {
    stream: StreamId,
    id: i64,
    range: WatchedRange,
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// The first unsent revision. For a watcher that has caught up, it is meaningful only if it is in the future.
    next_revision: Revision,
    /// When the watcher was first seen idle; `None` if events were sent since the last check.
    idle_since: Option<Instant>,
}

/// Builds a change at most once with its previous value and once without.
struct ChangeCache<'a> {
    record: &'a Record,
    plain: Option<Arc<Change>>,
    with_previous: Option<Arc<Change>>,
}

impl<'a> ChangeCache<'a> {
    fn new(record: &'a Record) -> Self {
        Self { record, plain: None, with_previous: None }
    }

    fn get(&mut self, kv: &Kv, previous: bool) -> Arc<Change> {
        let record = self.record;
        if previous {
            self.with_previous.get_or_insert_with(|| Change::new(record, kv.previous(record))).clone()
        } else {
            self.plain.get_or_insert_with(|| Change::new(record, None)).clone()
        }
    }
}

impl Stream {
    fn has_capacity(&self) -> bool {
        self.control_responses.is_empty() && self.sender.has_capacity()
    }
}

impl Watcher {
    /// The size of the previous values that these changes would carry.
    fn previous_bytes<'r>(&self, kv: &Kv, records: impl Iterator<Item = &'r Record>) -> usize {
        if self.prev_kv { records.map(|record| kv.previous_bytes(record)).sum() } else { 0 }
    }

    fn wants(&self, record: &Record) -> bool {
        record.revision() >= self.next_revision && !(if record.is_delete() { self.no_delete } else { self.no_put })
    }
}

impl Hub {
    /// Creates a hub for a store at `revision`.
    pub fn new(limits: HubLimits, serving_state: Arc<ServingState>, stats: Arc<WatchStats>, revision: Revision) -> Self {
        Self {
            limits,
            serving_state,
            stats,
            revision,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            index: WatcherIndex::default(),
            lagging: BTreeSet::new(),
            runnable: BTreeSet::new(),
            last_served: WatcherKey(0),
            next_key: 0,
            leaderless_since: None,
            has_pending_work: false,
        }
    }

    /// Handles a stream's request.
    pub fn handle(&mut self, request: WatchRequest, kv: &Kv) {
        let WatchRequest { stream, action } = request;
        match action {
            WatchAction::Open { sender, needs_leader } => self.open(stream, sender, needs_leader),
            WatchAction::Create(create) => self.create(stream, create, kv),
            WatchAction::Cancel(id) => self.cancel(stream, id),
            WatchAction::Progress => self.handle_progress_request(stream),
            WatchAction::Drained => self.handle_drained(stream, kv),
            WatchAction::Close => self.close_stream(stream),
            WatchAction::Fail(reason) => self.end_stream(stream, reason),
        }
    }

    /// Dispatches the changes applied since the last call, and serves one slice of the lagging watchers.
    pub fn advance(&mut self, kv: &Kv) {
        let (from, to) = (self.revision.next(), kv.revision());
        if to >= from {
            if to.0 - from.0 >= self.limits.step_revisions_max || from < kv.compacted() {
                self.mark_all_lagging();
            } else if !self.index.is_empty() {
                self.dispatch(kv, from, to);
            }
            self.revision = to;
        }
        self.catch_up(kv);
    }

    /// Runs periodic work: sends progress notifications, ends streams that require a missing leader, and removes closed streams.
    pub fn tick(&mut self, kv: &Kv, now: Instant) {
        let closed: Vec<StreamId> = self.streams.iter().filter(|(_, s)| s.sender.is_closed()).map(|(&id, _)| id).collect();
        closed.into_iter().for_each(|stream| self.close_stream(stream));
        let leaderless = if self.serving_state.leader() == 0 { Some(*self.leaderless_since.get_or_insert(now)) } else { None };
        self.leaderless_since = leaderless;
        let is_leader_lost = leaderless.is_some_and(|since| now.saturating_duration_since(since) >= self.limits.leaderless_time_max);
        self.serving_state.set_leader_lost(is_leader_lost);
        if is_leader_lost {
            let leader_streams: Vec<StreamId> = self.streams.iter().filter(|(_, s)| s.needs_leader).map(|(&id, _)| id).collect();
            leader_streams.into_iter().for_each(|stream| self.end_stream(stream, StreamEndReason::NoLeader));
        }
        let waiting: Vec<StreamId> =
            self.streams.iter().filter(|(_, s)| !s.control_responses.is_empty() || s.is_progress_requested).map(|(&id, _)| id).collect();
        waiting.into_iter().for_each(|stream| self.flush(stream));
        self.send_progress_notifications(now);
        self.runnable.clone_from(&self.lagging);
        self.advance(kv);
    }

    /// Whether any stream is open.
    pub fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    /// Whether [`Hub::advance`] should be called again immediately, because the last slice did not serve all runnable watchers.
    pub fn has_pending_work(&self) -> bool {
        self.has_pending_work
    }

    /// Ends all streams when the node shuts down.
    pub fn close(&mut self) {
        let all: Vec<StreamId> = self.streams.keys().copied().collect();
        all.into_iter().for_each(|stream| self.end_stream(stream, StreamEndReason::Stopped));
    }

    fn open(&mut self, stream: StreamId, sender: ResponseSender, needs_leader: bool) {
        if self.streams.len() >= self.limits.streams_max {
            sender.end(StreamEndReason::TooMany);
            return;
        }
        let new_stream = Stream {
            sender,
            needs_leader,
            ids: BTreeMap::new(),
            next_id: 0,
            control_responses: VecDeque::new(),
            is_progress_requested: false,
        };
        if self.streams.insert(stream, new_stream).is_none() {
            self.stats.streams.add(1);
        }
    }

    fn create(&mut self, stream: StreamId, create: WatchSpec, kv: &Kv) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        let key = if create.key.is_empty() { &[0][..] } else { &create.key };
        let permission = kv.auth().check_read(&create.caller, key, &create.range_end);
        let denied = create.auth_error.map(CreateError::Unauthenticated).or_else(|| permission.err().map(CreateError::Denied));
        let interest = WatchedRange::new(create.key, create.range_end).ok_or(CreateError::EmptyRange);
        let interest = if create.start < 0 {
            Err(CreateError::NoRevision)
        } else if let Some(denied) = denied {
            Err(denied)
        } else if kv.config().ordering == concur_kv::Ordering::PerKey {
            Err(CreateError::NoHistory(KvError::OrderedPerKey))
        } else if interest.is_err() {
            interest
        } else if create.id != 0 && state.ids.contains_key(&create.id) {
            Err(CreateError::DuplicateId)
        } else if self.watchers.len() >= self.limits.watchers_max {
            Err(CreateError::TooMany)
        } else {
            interest
        };
        let range = match interest {
            Ok(interest) => interest,
            Err(reason) => return self.respond(stream, NO_WATCH, ResponseKind::CreateFailed(reason)),
        };
        let id = if create.id != 0 { create.id } else { state.allocate_id() };
        let key = WatcherKey(self.next_key);
        self.next_key += 1;
        state.ids.insert(id, key);
        let next_revision = if create.start == 0 { self.revision.next() } else { Revision(create.start) };
        let WatchSpec { no_put, no_delete, prev_kv, fragment, progress_notify, .. } = create;
        let watcher = Watcher { stream, id, range, no_put, no_delete, prev_kv, fragment, progress_notify, next_revision, idle_since: None };
        self.stats.watchers.add(1);
        if next_revision > self.revision {
            self.index.insert(&watcher.range, key);
        } else {
            self.lagging.insert(key);
            self.runnable.insert(key);
            self.stats.lagging.add(1);
        }
        self.watchers.insert(key, watcher);
        // The response may release a pending progress response, so this watcher must already count as lagging.
        self.respond(stream, id, ResponseKind::Created);
        self.catch_up(kv);
    }

    fn cancel(&mut self, stream: StreamId, id: i64) {
        let Some(key) = self.streams.get_mut(&stream).and_then(|state| state.ids.remove(&id)) else { return };
        self.remove_watcher(key);
        self.respond(stream, id, ResponseKind::Cancelled);
    }

    fn handle_progress_request(&mut self, stream: StreamId) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.is_progress_requested = !state.ids.is_empty();
            self.flush(stream);
        }
    }

    fn handle_drained(&mut self, stream: StreamId, kv: &Kv) {
        self.flush(stream);
        if let Some(state) = self.streams.get(&stream) {
            self.runnable.extend(state.ids.values().filter(|key| self.lagging.contains(key)));
        }
        self.catch_up(kv);
    }

    fn close_stream(&mut self, stream: StreamId) {
        if let Some(state) = self.streams.remove(&stream) {
            self.stats.streams.add(-1);
            state.ids.into_values().for_each(|key| self.remove_watcher(key));
        }
    }

    fn end_stream(&mut self, stream: StreamId, reason: StreamEndReason) {
        if let Some(state) = self.streams.get(&stream) {
            state.sender.end(reason);
        }
        self.close_stream(stream);
    }

    fn remove_watcher(&mut self, key: WatcherKey) {
        if let Some(watcher) = self.watchers.remove(&key) {
            self.stats.watchers.add(-1);
            self.runnable.remove(&key);
            if self.lagging.remove(&key) {
                self.stats.lagging.add(-1);
            } else {
                self.index.remove(&watcher.range, key);
            }
        }
    }

    /// A progress response, which also serves as the base of other responses.
    fn progress_response(&self) -> Response {
        let kind = ResponseKind::Changes { changes: Vec::new(), more: false };
        Response { watch: NO_WATCH, revision: self.revision, term: self.serving_state.term(), kind }
    }

    /// Sends the response to a request, after any that are already waiting.
    fn respond(&mut self, stream: StreamId, watch: i64, kind: ResponseKind) {
        let response = Response { watch, kind, ..self.progress_response() };
        let Some(state) = self.streams.get_mut(&stream) else { return };
        state.control_responses.push_back(response);
        if state.control_responses.len() > self.limits.control_responses_max {
            return self.end_stream(stream, StreamEndReason::TooMany);
        }
        self.flush(stream);
    }

    /// Sends the responses that were waiting for capacity, then a progress response if one is due.
    fn flush(&mut self, stream: StreamId) {
        let progress = self.progress_response();
        let Some(state) = self.streams.get_mut(&stream) else { return };
        while !state.control_responses.is_empty() && state.sender.has_capacity() {
            state.sender.push(state.control_responses.pop_front().expect("the queue is not empty"));
        }
        state.sender.set_backlog(state.control_responses.len() > self.limits.control_responses_max / 4);
        if state.is_progress_requested && state.has_capacity() {
            let (behind, watchers, next) = (&self.lagging, &self.watchers, self.revision.next());
            let is_synced =
                |key: &WatcherKey| !behind.contains(key) && watchers.get(key).is_none_or(|watcher| watcher.next_revision <= next);
            if state.ids.values().all(is_synced) {
                state.sender.push(progress);
                state.is_progress_requested = false;
            }
        }
    }

    /// Dispatches the changes of a revision range to the matching watchers.
    fn dispatch(&mut self, kv: &Kv, from: Revision, to: Revision) {
        let Ok(history) = kv.changes_between(from, to) else { return self.mark_all_lagging() };
        let history: Vec<_> = history.collect();
        let mut affected: BTreeMap<WatcherKey, Vec<usize>> = BTreeMap::new();
        let mut changes = Vec::new();
        for record in history.iter().flat_map(|(_, records)| records.iter()) {
            let (position, mut is_watched) = (changes.len(), false);
            self.index.visit(record.key(), |key| {
                affected.entry(key).or_default().push(position);
                is_watched = true;
            });
            if is_watched {
                changes.push(ChangeCache::new(record));
            }
        }
        let header = Response { revision: to, ..self.progress_response() };
        for (key, positions) in affected {
            let Some(watcher) = self.watchers.get_mut(&key) else { continue };
            let wanted = positions.into_iter().filter(|&position| watcher.wants(changes[position].record)).collect::<Vec<_>>();
            let (Some(&first), Some(state)) = (wanted.first(), self.streams.get(&watcher.stream)) else { continue };
            let unsent =
                if watcher.previous_bytes(kv, wanted.iter().map(|&position| changes[position].record)) > 4 * self.limits.response_bytes {
                    // Serve this watcher from the history, one response at a time.
                    self.runnable.insert(key);
                    Some(changes[first].record.revision())
                } else {
                    let selected = wanted.into_iter().map(|position| changes[position].get(kv, watcher.prev_kv)).collect();
                    send_events(state, watcher, &header, selected, &self.limits, &self.stats)
                };
            if let Some(next) = unsent {
                watcher.next_revision = next;
                self.index.remove(&watcher.range, key);
                self.lagging.insert(key);
                self.stats.lagging.add(1);
            }
        }
    }

    /// Marks all watchers as lagging, so that they are served from the history from now on.
    fn mark_all_lagging(&mut self) {
        let next = self.revision.next();
        for (&key, watcher) in &mut self.watchers {
            if self.lagging.insert(key) {
                watcher.next_revision = watcher.next_revision.max(next);
                self.runnable.insert(key);
                self.stats.lagging.add(1);
            }
        }
        self.index = WatcherIndex::default();
    }

    /// Serves one slice of the lagging watchers, beginning after the one served last.
    fn catch_up(&mut self, kv: &Kv) {
        let mut remaining = self.limits.slice_changes_max;
        self.has_pending_work = false;
        if self.runnable.is_empty() {
            return;
        }
        let after = std::ops::Bound::Excluded(self.last_served);
        let round: Vec<WatcherKey> = self
            .runnable
            .range((after, std::ops::Bound::Unbounded))
            .chain(self.runnable.range(..=self.last_served))
            .take(self.limits.slice_changes_max)
            .copied()
            .collect();
        for key in round {
            if remaining == 0 {
                self.has_pending_work = true;
                return;
            }
            remaining = remaining.saturating_sub(self.serve_lagging(kv, key, remaining).max(1));
        }
    }

    /// Serves one watcher from the history, as far as its queue and the slice allow. Returns the number of changes examined.
    fn serve_lagging(&mut self, kv: &Kv, key: WatcherKey, slice: usize) -> usize {
        let header = self.progress_response();
        let Some(watcher) = self.watchers.get_mut(&key) else { return 0 };
        let Some(state) = self.streams.get(&watcher.stream).filter(|state| state.has_capacity()) else {
            self.runnable.remove(&key);
            return 0;
        };
        self.last_served = key;
        if watcher.next_revision < kv.compacted() {
            self.end_watch(key, ResponseKind::Compacted(kv.compacted()));
            return 1;
        }
        let (mut examined, mut bytes, mut selected) = (0, 0, Vec::new());
        let mut next = self.revision.next();
        let Ok(history) = kv.changes_between(watcher.next_revision, self.revision) else { return 1 };
        for (revision, records) in history {
            if examined >= slice || bytes >= self.limits.response_bytes {
                next = revision;
                break;
            }
            // A large value takes as long to read from disk as many small ones.
            examined += records.iter().map(|record| 1 + record.as_ref().len() / 4096).sum::<usize>();
            let wanted = records.iter().filter(|r| watcher.range.covers(r.key()) && watcher.wants(r));
            if watcher.previous_bytes(kv, wanted.clone()) > PREVIOUS_BYTES_MAX {
                if selected.is_empty() {
                    let (revision, limit) = (revision.0, PREVIOUS_BYTES_MAX >> 20);
                    let reason = format!("the previous values of revision {revision} exceed {limit} MiB: watch from there without prev_kv");
                    self.end_watch(key, ResponseKind::Aborted(reason));
                    return examined;
                }
                next = revision;
                break;
            }
            for record in wanted {
                let change = ChangeCache::new(record).get(kv, watcher.prev_kv);
                bytes += change.size();
                selected.push(change);
            }
        }
        if !selected.is_empty() {
            next = send_events(state, watcher, &header, selected, &self.limits, &self.stats).unwrap_or(next);
        }
        watcher.next_revision = next.max(watcher.next_revision);
        if watcher.next_revision > self.revision {
            self.lagging.remove(&key);
            self.runnable.remove(&key);
            self.stats.lagging.add(-1);
            self.index.insert(&watcher.range, key);
            let stream = watcher.stream;
            self.flush(stream);
        } else {
            self.has_pending_work = true;
        }
        examined
    }

    fn end_watch(&mut self, key: WatcherKey, reason: ResponseKind) {
        let Some(watcher) = self.watchers.get(&key) else { return };
        let (stream, id) = (watcher.stream, watcher.id);
        if let Some(state) = self.streams.get_mut(&stream) {
            state.ids.remove(&id);
        }
        self.remove_watcher(key);
        self.respond(stream, id, reason);
    }

    /// Sends a progress notification to each watcher that requested them and has been idle for an interval.
    fn send_progress_notifications(&mut self, now: Instant) {
        let interval = self.limits.notify_interval.max(NOTIFY_INTERVAL_MIN);
        let (progress, next) = (self.progress_response(), self.revision.next());
        for (key, watcher) in self.watchers.iter_mut().filter(|(_, watcher)| watcher.progress_notify) {
            let Some(idle_since) = watcher.idle_since else {
                watcher.idle_since = Some(now);
                continue;
            };
            if now.saturating_duration_since(idle_since) < interval || watcher.next_revision > next || self.lagging.contains(key) {
                continue;
            }
            if let Some(state) = self.streams.get(&watcher.stream).filter(|state| state.has_capacity()) {
                state.sender.push(Response { watch: watcher.id, ..progress.clone() });
                watcher.idle_since = Some(now);
            }
        }
    }
}

impl Stream {
    fn allocate_id(&mut self) -> i64 {
        while self.ids.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }
}

/// Sends events to a watcher, keeping each revision together. Returns the first revision that did not fit in the queue.
fn send_events(
    state: &Stream,
    watcher: &mut Watcher,
    header: &Response,
    selected: Vec<Arc<Change>>,
    limits: &HubLimits,
    stats: &WatchStats,
) -> Option<Revision> {
    let mut selected = selected.into_iter().peekable();
    while let Some(first) = selected.peek() {
        if !state.has_capacity() {
            return Some(first.revision());
        }
        let (mut changes, mut bytes, mut last) = (Vec::new(), 0, first.revision());
        while let Some(change) = selected.next_if(|change| change.revision() == last || bytes < limits.response_bytes) {
            bytes += change.size();
            last = change.revision();
            changes.push(change);
        }
        stats.events_sent.fetch_add(changes.len() as u64, std::sync::atomic::Ordering::Relaxed);
        watcher.idle_since = None;
        let header = Response { watch: watcher.id, ..header.clone() };
        if watcher.fragment && bytes > limits.fragment_bytes {
            push_fragments(state, &header, changes, limits.fragment_bytes);
        } else {
            state.sender.push(Response { kind: ResponseKind::Changes { changes, more: false }, ..header });
        }
    }
    None
}

/// Pushes one response as fragments. All but the last have `more` set.
fn push_fragments(state: &Stream, header: &Response, changes: Vec<Arc<Change>>, fragment_bytes: usize) {
    let mut remaining = changes.into_iter().peekable();
    while remaining.peek().is_some() {
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while let Some(change) = remaining.next_if(|change| changes.is_empty() || bytes + change.size() <= fragment_bytes) {
            bytes += change.size();
            changes.push(change);
        }
        state.sender.push(Response { kind: ResponseKind::Changes { changes, more: remaining.peek().is_some() }, ..header.clone() });
    }
}
