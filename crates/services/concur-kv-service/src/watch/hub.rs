//! `WatchHub` dispatches a store's changes to its watchers. It tracks the streams, their watchers, and each watcher's progress.
//!
//! Lagging watchers are served in *slices*: bounded amounts of work, between which the driver handles other events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use concur_kv::keyspace::growth::GrowthPhase;
use concur_kv::{Account, Kv, KvError, Record, Revision};
use concur_node::requests::{Outcome, RequestLog, WATCH_REPORT_INTERVAL, WatchMeter};

use super::change_cache::{ChangeBuilder, ChangeCache, RevisionDetail};
use super::index::{WatchedRange, WatcherIndex};
use super::response::{Change, CreateError, NO_WATCH, Response, ResponseKind, StreamEndReason};
use super::{ResponseSender, StreamId, WatchAction, WatchRequest, WatchSpec, WatchStats};
use crate::serving_state::ServingState;

/// The limits of a [`WatchHub`].
#[derive(Debug, Clone)]
pub struct WatchLimits {
    /// The maximum number of streams.
    pub streams_max: usize,
    /// The maximum number of watchers over all streams.
    pub watchers_max: usize,
    /// The maximum number of responses to a stream's own requests that may wait for capacity in its queue. At a quarter of this the
    /// stream's requests are paused; above it the stream is ended.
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
    pub leaderless_timeout: Duration,
}

impl Default for WatchLimits {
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
            leaderless_timeout: Duration::from_secs(3),
        }
    }
}

/// The minimum interval between periodic progress notifications.
const NOTIFY_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The maximum size of the previous values that one revision may send to a watcher. A deletion can remove more than fits in memory.
const PREVIOUS_BYTES_MAX: usize = 256 << 20;

/// The limit on the size of all watchers' keys. Beyond it, only a watcher whose keys have at most [`SHORT_KEY_BYTES`] is created.
const KEY_BYTES_MAX: usize = 64 << 20;
const SHORT_KEY_BYTES: usize = 256;

/// The maximum number of pairs of a change and a watcher in one dispatch. If there are more, watchers are served from the history.
const DISPATCH_PAIRS_MAX: usize = 4 << 20;

/// The maximum number of watchers that one tick examines for a report.
const REPORTS_PER_TICK_MAX: usize = 1024;

/// A watcher's id within the hub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct WatcherKey(pub(super) u64);

/// All watches of one namespace.
#[derive(Debug)]
pub struct WatchHub {
    limits: WatchLimits,
    serving_state: Arc<ServingState>,
    stats: Arc<WatchStats>,
    /// All changes up to this revision have been dispatched to the watchers that have caught up.
    revision: Revision,
    streams: BTreeMap<StreamId, Stream>,
    watchers: BTreeMap<WatcherKey, Watcher>,
    /// The size of the watchers' keys.
    key_bytes: usize,
    /// The watchers that have caught up.
    index: WatcherIndex,
    lagging_watchers: BTreeSet<WatcherKey>,
    /// The lagging watchers whose stream may have capacity.
    runnable_watchers: BTreeSet<WatcherKey>,
    /// The runnable watcher that was served last.
    last_served: WatcherKey,
    next_key: u64,
    leaderless_since: Option<Instant>,
    /// Whether the last slice ended before all runnable watchers were served.
    has_pending_work: bool,
    pub(crate) request_log: Arc<RequestLog>,
    /// When the last round of reports ended, and the watcher with which the current one continues.
    reported_at: Option<Instant>,
    next_reported: WatcherKey,
}

#[derive(Debug)]
struct Stream {
    sender: ResponseSender,
    needs_leader: bool,
    watchers_by_id: BTreeMap<i64, WatcherKey>,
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
    /// The user, if the watcher gets the time and the author of each change.
    info_recipient: Option<Box<Account>>,
    /// The first unsent revision. For a watcher that has caught up, it is meaningful only if it is in the future.
    next_revision: Revision,
    /// When the watcher was first seen idle; `None` if events were sent since the last check.
    idle_since: Option<Instant>,
    meter: Option<Box<WatchMeter>>,
}

impl Stream {
    fn has_capacity(&self) -> bool {
        self.control_responses.is_empty() && self.sender.has_capacity()
    }
}

impl Watcher {
    fn report(&mut self, log: &RequestLog, name: &'static str, revision: Revision, is_lagging: bool) {
        let Some(meter) = &mut self.meter else { return };
        meter.report(log, name, |record| {
            let (key, range_end) = self.range.bounds();
            record.add_operation("watch", key, &range_end);
            record.lag = Some(if is_lagging { (revision.next().0 - self.next_revision.0).try_into().unwrap_or(0) } else { 0 });
        });
    }

    /// The size of the previous values that these changes would carry.
    fn previous_bytes<'r>(&self, kv: &Kv, records: impl Iterator<Item = &'r Record>) -> usize {
        if self.prev_kv { records.map(|record| kv.previous_bytes(record)).sum() } else { 0 }
    }

    /// The permission to see names is checked for each delivery, so that it ends with the user's role.
    fn change_builder<'k>(&self, kv: &'k Kv) -> ChangeBuilder<'k> {
        let detail = match &self.info_recipient {
            None => RevisionDetail::None,
            Some(account) if kv.auth().may_see_authors(account) => RevisionDetail::Full,
            Some(_) => RevisionDetail::WithoutName,
        };
        ChangeBuilder::new(kv, self.prev_kv, detail)
    }

    fn accepts_change(&self, record: &Record) -> bool {
        record.revision() >= self.next_revision && !(if record.is_delete() { self.no_delete } else { self.no_put })
    }
}

impl WatchHub {
    /// The numbers of watchers, for the namespace's metrics.
    pub(crate) fn gauges(&self) -> [(&'static str, u64); 2] {
        [("watchers", self.watchers.len() as u64), ("lagging_watchers", self.lagging_watchers.len() as u64)]
    }

    /// Creates a hub for a store at `revision`.
    pub fn new(limits: WatchLimits, serving_state: Arc<ServingState>, stats: Arc<WatchStats>, revision: Revision) -> Self {
        Self {
            limits,
            serving_state,
            stats,
            revision,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            key_bytes: 0,
            index: WatcherIndex::default(),
            lagging_watchers: BTreeSet::new(),
            runnable_watchers: BTreeSet::new(),
            last_served: WatcherKey(0),
            next_key: 0,
            leaderless_since: None,
            has_pending_work: false,
            request_log: Arc::default(),
            reported_at: None,
            next_reported: WatcherKey(0),
        }
    }

    /// Handles a stream's request.
    pub fn handle_request(&mut self, request: WatchRequest, kv: &Kv) {
        let WatchRequest { stream, action } = request;
        match action {
            WatchAction::Open { sender, needs_leader } => self.open_stream(stream, sender, needs_leader),
            WatchAction::Create(spec) => self.create_watch(stream, spec, kv),
            WatchAction::Cancel(id) => self.cancel_watch(stream, id),
            WatchAction::RequestProgress => self.handle_progress_request(stream),
            WatchAction::QueueDrained => self.handle_drained(stream, kv),
            WatchAction::Close => self.close_stream(stream),
            WatchAction::Fail(reason) => self.end_stream(stream, reason),
        }
    }

    /// Dispatches the changes applied since the last call, and serves one slice of the lagging watchers.
    pub fn advance(&mut self, kv: &Kv) {
        let (from, to) = (self.revision.next(), kv.revision());
        if to >= from {
            let is_compacted = from < kv.compacted() && kv.erased_changes(from).is_none();
            if to.0 - from.0 >= self.limits.step_revisions_max || is_compacted {
                self.mark_all_lagging();
            } else if !self.index.is_empty() {
                self.dispatch_changes(kv, from, to);
            }
            self.revision = to;
        }
        self.serve_lagging_watchers(kv);

        if let Err(error) = kv.check_not_moved() {
            // A lagging watcher first gets its remaining changes.
            let caught_up = Vec::from_iter(self.watchers.keys().copied().filter(|key| !self.lagging_watchers.contains(key)));
            caught_up.into_iter().for_each(|key| self.end_watch(key, ResponseKind::Aborted(error.to_string())));
        }
        if !self.watchers.is_empty() && matches!(kv.growth_phase(), GrowthPhase::Sealed { .. }) {
            self.end_completed_streams();
        }
    }

    /// Runs periodic work: sends progress notifications, ends streams that require a missing leader, and removes closed streams.
    pub fn tick(&mut self, kv: &Kv, now: Instant) {
        let closed_streams: Vec<StreamId> = self.streams.iter().filter(|(_, state)| state.sender.is_closed()).map(|(&id, _)| id).collect();
        closed_streams.into_iter().for_each(|stream| self.close_stream(stream));
        let leaderless_since = if self.serving_state.leader() == 0 { Some(*self.leaderless_since.get_or_insert(now)) } else { None };
        self.leaderless_since = leaderless_since;
        let is_leader_lost = leaderless_since.is_some_and(|since| now.saturating_duration_since(since) >= self.limits.leaderless_timeout);
        self.serving_state.set_leader_lost(is_leader_lost);
        if is_leader_lost {
            let leader_streams: Vec<StreamId> = self.streams.iter().filter(|(_, state)| state.needs_leader).map(|(&id, _)| id).collect();
            leader_streams.into_iter().for_each(|stream| self.end_stream(stream, StreamEndReason::NoLeader));
        }
        let streams_to_flush: Vec<StreamId> = self
            .streams
            .iter()
            .filter(|(_, state)| !state.control_responses.is_empty() || state.is_progress_requested)
            .map(|(&id, _)| id)
            .collect();
        streams_to_flush.into_iter().for_each(|stream| self.flush_stream(stream));
        self.send_progress_notifications(now);
        self.report_watchers(now);
        self.runnable_watchers.clone_from(&self.lagging_watchers);
        self.advance(kv);
    }

    /// Whether any stream is open.
    pub fn has_streams(&self) -> bool {
        !self.streams.is_empty()
    }

    /// Whether [`WatchHub::advance`] should be called again immediately, because the last slice did not serve all runnable watchers.
    pub fn has_pending_work(&self) -> bool {
        self.has_pending_work
    }

    /// Ends all streams when the node shuts down.
    pub fn close(&mut self) {
        let stream_ids: Vec<StreamId> = self.streams.keys().copied().collect();
        stream_ids.into_iter().for_each(|stream| self.end_stream(stream, StreamEndReason::Stopped));
    }

    /// Ends all streams of a diverged store. The state that replaces it may have a lower revision.
    pub(crate) fn reset(&mut self, revision: Revision) {
        self.close();
        self.revision = revision;
    }

    fn open_stream(&mut self, stream: StreamId, sender: ResponseSender, needs_leader: bool) {
        if self.streams.len() >= self.limits.streams_max {
            sender.end(StreamEndReason::Overloaded);
            return;
        }
        let new_stream = Stream {
            sender,
            needs_leader,
            watchers_by_id: BTreeMap::new(),
            next_id: 0,
            control_responses: VecDeque::new(),
            is_progress_requested: false,
        };
        if self.streams.insert(stream, new_stream).is_none() {
            self.stats.streams.add(1);
        }
    }

    fn create_watch(&mut self, stream: StreamId, mut spec: WatchSpec, kv: &Kv) {
        // The present lies in the children, which may have changed since they opened.
        if spec.start_revision == 0 && kv.growth_phase().is_sealed() {
            return self.end_stream(stream, StreamEndReason::ShardSplit);
        }

        let Some(state) = self.streams.get_mut(&stream) else { return };
        let key = if spec.key.is_empty() { &[0][..] } else { &spec.key };
        let permission = kv.auth().check_read(&spec.account, key, &spec.range_end);
        let auth_error = spec.auth_error.map(CreateError::Unauthenticated).or_else(|| permission.err().map(CreateError::PermissionDenied));
        let key_bytes = spec.key.len() + spec.range_end.len();
        // A slice of the request would keep the connection's whole buffer alive.
        let watched_range = WatchedRange::new(spec.key.to_vec().into(), spec.range_end.to_vec().into()).ok_or(CreateError::EmptyRange);
        let watched_range = if spec.start_revision < 0 {
            Err(CreateError::InvalidRevision)
        } else if let Some(auth_error) = auth_error {
            Err(auth_error)
        } else if kv.config().ordering == concur_kv::Ordering::PerKey {
            Err(CreateError::NoHistory(KvError::OrderedPerKey))
        } else if watched_range.is_err() {
            watched_range
        } else if spec.id != 0 && state.watchers_by_id.contains_key(&spec.id) {
            Err(CreateError::DuplicateId)
        } else if self.watchers.len() >= self.limits.watchers_max
            || (key_bytes > SHORT_KEY_BYTES && self.key_bytes + key_bytes > KEY_BYTES_MAX)
        {
            Err(CreateError::TooManyWatches)
        } else {
            watched_range
        };
        if let Some(meter) = &mut spec.meter {
            meter.report(&self.request_log, "watch_create", |record| {
                record.add_operation("watch", &spec.key, &spec.range_end);
                record.outcome = if watched_range.is_ok() { Outcome::Ok } else { Outcome::Failed("refused".into()) };
            });
        }
        let range = match watched_range {
            Ok(watched_range) => watched_range,
            Err(reason) => return self.respond(stream, NO_WATCH, ResponseKind::CreateFailed(reason)),
        };
        let id = if spec.id != 0 { spec.id } else { state.allocate_id() };
        let key = WatcherKey(self.next_key);
        self.next_key += 1;
        state.watchers_by_id.insert(id, key);
        let next_revision = if spec.start_revision == 0 { self.revision.next() } else { Revision(spec.start_revision) };
        let WatchSpec { no_put, no_delete, prev_kv, fragment, progress_notify, meter, .. } = spec;
        let info_recipient = spec.revision_info.then(|| Box::new(spec.account));
        let watcher = Watcher {
            stream,
            id,
            range,
            no_put,
            no_delete,
            prev_kv,
            fragment,
            progress_notify,
            info_recipient,
            next_revision,
            idle_since: None,
            meter,
        };
        self.stats.watchers.add(1);
        self.key_bytes += watcher.range.size_bytes();
        if next_revision > self.revision {
            self.index.insert(&watcher.range, key);
        } else {
            self.lagging_watchers.insert(key);
            self.runnable_watchers.insert(key);
            self.stats.lagging_watchers.add(1);
        }
        self.watchers.insert(key, watcher);
        // The response may release a pending progress response, so this watcher must already count as lagging.
        self.respond(stream, id, ResponseKind::Created);
        self.serve_lagging_watchers(kv);
    }

    fn cancel_watch(&mut self, stream: StreamId, id: i64) {
        let Some(key) = self.streams.get_mut(&stream).and_then(|state| state.watchers_by_id.remove(&id)) else { return };
        self.remove_watcher(key);
        self.respond(stream, id, ResponseKind::Cancelled);
    }

    fn handle_progress_request(&mut self, stream: StreamId) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.is_progress_requested = !state.watchers_by_id.is_empty();
            self.flush_stream(stream);
        }
    }

    fn handle_drained(&mut self, stream: StreamId, kv: &Kv) {
        self.flush_stream(stream);
        if let Some(state) = self.streams.get(&stream) {
            self.runnable_watchers.extend(state.watchers_by_id.values().filter(|key| self.lagging_watchers.contains(key)));
        }
        self.serve_lagging_watchers(kv);
    }

    fn close_stream(&mut self, stream: StreamId) {
        if let Some(state) = self.streams.remove(&stream) {
            self.stats.streams.add(-1);
            state.watchers_by_id.into_values().for_each(|key| self.remove_watcher(key));
        }
    }

    fn end_stream(&mut self, stream: StreamId, reason: StreamEndReason) {
        if let Some(state) = self.streams.get(&stream) {
            state.sender.end(reason);
        }
        self.close_stream(stream);
    }

    /// Ends the streams whose watchers have all changes of a sealed store, and first tells each watcher the final revision.
    fn end_completed_streams(&mut self) {
        let progress = self.progress_response();
        let mut completed_streams = Vec::new();
        for (&stream, state) in &self.streams {
            let keys = || state.watchers_by_id.values();
            if state.watchers_by_id.is_empty() || keys().any(|key| self.lagging_watchers.contains(key)) || !state.has_capacity() {
                continue;
            }
            for watcher in keys().map(|key| &self.watchers[key]).filter(|watcher| watcher.next_revision <= self.revision.next()) {
                state.sender.push(Response { watch_id: watcher.id, ..progress.clone() });
            }
            completed_streams.push(stream);
        }

        for stream in completed_streams {
            self.end_stream(stream, StreamEndReason::ShardSplit);
        }
    }

    fn remove_watcher(&mut self, key: WatcherKey) {
        if let Some(mut watcher) = self.watchers.remove(&key) {
            watcher.report(&self.request_log, "watch_end", self.revision, self.lagging_watchers.contains(&key));
            self.stats.watchers.add(-1);
            self.key_bytes -= watcher.range.size_bytes();
            self.runnable_watchers.remove(&key);
            if self.lagging_watchers.remove(&key) {
                self.stats.lagging_watchers.add(-1);
            } else {
                self.index.remove(&watcher.range, key);
            }
        }
    }

    /// A progress response, which also serves as the base of other responses.
    fn progress_response(&self) -> Response {
        let kind = ResponseKind::Changes { changes: Vec::new(), has_more_fragments: false };
        Response { watch_id: NO_WATCH, revision: self.revision, term: self.serving_state.term(), kind }
    }

    /// Sends the response to a request, after any that are already waiting.
    fn respond(&mut self, stream: StreamId, watch_id: i64, kind: ResponseKind) {
        let response = Response { watch_id, kind, ..self.progress_response() };
        let Some(state) = self.streams.get_mut(&stream) else { return };
        state.control_responses.push_back(response);
        if state.control_responses.len() > self.limits.control_responses_max {
            return self.end_stream(stream, StreamEndReason::Overloaded);
        }
        self.flush_stream(stream);
    }

    /// Sends the responses that were waiting for capacity, then a progress response if one is due.
    fn flush_stream(&mut self, stream: StreamId) {
        let progress = self.progress_response();
        let Some(state) = self.streams.get_mut(&stream) else { return };
        while !state.control_responses.is_empty() && state.sender.has_capacity() {
            state.sender.push(state.control_responses.pop_front().expect("the queue is not empty"));
        }
        state.sender.set_backlog(state.control_responses.len() > self.limits.control_responses_max / 4);
        if state.is_progress_requested && state.has_capacity() {
            let (lagging_watchers, watchers, next_revision) = (&self.lagging_watchers, &self.watchers, self.revision.next());
            let is_synced = |key: &WatcherKey| {
                !lagging_watchers.contains(key) && watchers.get(key).is_none_or(|watcher| watcher.next_revision <= next_revision)
            };
            if state.watchers_by_id.values().all(is_synced) {
                state.sender.push(progress);
                state.is_progress_requested = false;
            }
        }
    }

    /// Dispatches the changes of a revision range to the matching watchers.
    fn dispatch_changes(&mut self, kv: &Kv, from: Revision, to: Revision) {
        let erased_changes = kv.erased_changes(from).map(|records| (from, records.into()));
        let history_start = if erased_changes.is_some() { from.next() } else { from };
        let Ok(history) = kv.changes_between(history_start, to) else { return self.mark_all_lagging() };
        let history: Vec<_> = erased_changes.into_iter().chain(history).collect();
        let mut positions_by_watcher: BTreeMap<WatcherKey, Vec<usize>> = BTreeMap::new();
        let (mut changes, mut pair_count) = (Vec::new(), 0);
        for record in history.iter().flat_map(|(_, records)| records.iter()) {
            let (position, mut is_watched) = (changes.len(), false);
            self.index.for_each_watcher(record.key(), |key| {
                positions_by_watcher.entry(key).or_default().push(position);
                is_watched = true;
                pair_count += 1;
            });
            pair_count += self.index.lookup_cost();
            if pair_count > DISPATCH_PAIRS_MAX {
                return self.mark_all_lagging();
            }
            if is_watched {
                changes.push(ChangeCache::new(record));
            }
        }
        let header = Response { revision: to, ..self.progress_response() };
        for (key, positions) in positions_by_watcher {
            let Some(watcher) = self.watchers.get_mut(&key) else { continue };
            let matching_changes =
                positions.into_iter().filter(|&position| watcher.accepts_change(changes[position].record)).collect::<Vec<_>>();
            let (Some(&first), Some(state)) = (matching_changes.first(), self.streams.get(&watcher.stream)) else { continue };
            let first_unsent_revision = if watcher.previous_bytes(kv, matching_changes.iter().map(|&position| changes[position].record))
                > 4 * self.limits.response_bytes
            {
                // Serve this watcher from the history, one response at a time.
                self.runnable_watchers.insert(key);
                Some(changes[first].record.revision())
            } else {
                let mut builder = watcher.change_builder(kv);
                let selected_changes = matching_changes.into_iter().map(|position| changes[position].get(&mut builder)).collect();
                send_events(state, watcher, &header, selected_changes, &self.limits, &self.stats)
            };
            if let Some(next_revision) = first_unsent_revision {
                watcher.next_revision = next_revision;
                self.index.remove(&watcher.range, key);
                self.lagging_watchers.insert(key);
                self.stats.lagging_watchers.add(1);
            }
        }
    }

    /// Marks all watchers as lagging, so that they are served from the history from now on.
    fn mark_all_lagging(&mut self) {
        let next_revision = self.revision.next();
        for (&key, watcher) in &mut self.watchers {
            if self.lagging_watchers.insert(key) {
                watcher.next_revision = watcher.next_revision.max(next_revision);
                self.runnable_watchers.insert(key);
                self.stats.lagging_watchers.add(1);
            }
        }
        self.index = WatcherIndex::default();
    }

    /// Serves one slice of the lagging watchers, beginning after the one served last.
    fn serve_lagging_watchers(&mut self, kv: &Kv) {
        let mut remaining_budget = self.limits.slice_changes_max;
        self.has_pending_work = false;
        if self.runnable_watchers.is_empty() {
            return;
        }
        let lower_bound = std::ops::Bound::Excluded(self.last_served);
        let watcher_keys: Vec<WatcherKey> = self
            .runnable_watchers
            .range((lower_bound, std::ops::Bound::Unbounded))
            .chain(self.runnable_watchers.range(..=self.last_served))
            .take(self.limits.slice_changes_max)
            .copied()
            .collect();
        for key in watcher_keys {
            if remaining_budget == 0 {
                self.has_pending_work = true;
                return;
            }
            remaining_budget = remaining_budget.saturating_sub(self.serve_lagging_watcher(kv, key, remaining_budget).max(1));
        }
    }

    /// Serves one watcher from the history, as far as its queue and the slice allow. Returns the number of changes examined.
    fn serve_lagging_watcher(&mut self, kv: &Kv, key: WatcherKey, changes_max: usize) -> usize {
        let header = self.progress_response();
        let Some(watcher) = self.watchers.get_mut(&key) else { return 0 };
        let Some(state) = self.streams.get(&watcher.stream).filter(|state| state.has_capacity()) else {
            self.runnable_watchers.remove(&key);
            return 0;
        };
        self.last_served = key;
        if watcher.next_revision < kv.compacted() {
            self.end_watch(key, ResponseKind::Compacted(kv.compacted()));
            return 1;
        }
        let (mut examined_count, mut bytes, mut selected_changes) = (0, 0, Vec::new());
        let mut next_revision = self.revision.next();
        let Ok(history) = kv.changes_between(watcher.next_revision, self.revision) else { return 1 };
        let mut builder = watcher.change_builder(kv);
        for (revision, records) in history {
            if examined_count >= changes_max || bytes >= self.limits.response_bytes {
                next_revision = revision;
                break;
            }
            // A large value takes as long to read from disk as many small ones.
            examined_count += records.iter().map(|record| 1 + record.as_ref().len() / 4096).sum::<usize>();
            let matching_changes =
                records.iter().filter(|candidate| watcher.range.covers(candidate.key()) && watcher.accepts_change(candidate));
            if watcher.previous_bytes(kv, matching_changes.clone()) > PREVIOUS_BYTES_MAX {
                if selected_changes.is_empty() {
                    let (revision, limit) = (revision.0, PREVIOUS_BYTES_MAX >> 20);
                    let reason = format!("the previous values of revision {revision} exceed {limit} MiB: watch from there without prev_kv");
                    self.end_watch(key, ResponseKind::Aborted(reason));
                    return examined_count;
                }
                next_revision = revision;
                break;
            }
            for record in matching_changes {
                let change = builder.build(record);
                bytes += change.size_bytes();
                selected_changes.push(change);
            }
        }
        if !selected_changes.is_empty() {
            next_revision = send_events(state, watcher, &header, selected_changes, &self.limits, &self.stats).unwrap_or(next_revision);
        }
        watcher.next_revision = next_revision.max(watcher.next_revision);
        if watcher.next_revision > self.revision {
            self.lagging_watchers.remove(&key);
            self.runnable_watchers.remove(&key);
            self.stats.lagging_watchers.add(-1);
            self.index.insert(&watcher.range, key);
            let stream = watcher.stream;
            self.flush_stream(stream);
        } else {
            self.has_pending_work = true;
        }
        examined_count
    }

    fn end_watch(&mut self, key: WatcherKey, reason: ResponseKind) {
        let Some(watcher) = self.watchers.get(&key) else { return };
        let (stream, id) = (watcher.stream, watcher.id);
        if let Some(state) = self.streams.get_mut(&stream) {
            state.watchers_by_id.remove(&id);
        }
        self.remove_watcher(key);
        self.respond(stream, id, reason);
    }

    /// Reports the watchers that have sent events or lag. Without a subscriber, this only resets their counts.
    fn report_watchers(&mut self, now: Instant) {
        if self.reported_at.is_some_and(|time| now < time + WATCH_REPORT_INTERVAL) {
            return;
        }
        let mut watchers = self.watchers.range_mut(self.next_reported..);
        for (key, watcher) in watchers.by_ref().take(REPORTS_PER_TICK_MAX) {
            let is_lagging = self.lagging_watchers.contains(key);
            if is_lagging || watcher.meter.as_ref().is_some_and(|meter| meter.sent_bytes > 0) {
                watcher.report(&self.request_log, "watch_progress", self.revision, is_lagging);
            }
        }

        match watchers.next() {
            Some((key, _)) => self.next_reported = *key,
            None => (self.next_reported, self.reported_at) = (WatcherKey(0), Some(now)),
        }
    }

    /// Sends a last progress notification to each watcher that requested them. An idle one could otherwise resume only from a revision
    /// that may be compacted.
    pub(crate) fn send_final_progress(&mut self) {
        for (key, watcher) in self.watchers.iter().filter(|(_, watcher)| watcher.progress_notify) {
            let is_current = watcher.next_revision <= self.revision.next() && !self.lagging_watchers.contains(key);
            if is_current && let Some(state) = self.streams.get(&watcher.stream).filter(|state| state.has_capacity()) {
                state.sender.push(Response { watch_id: watcher.id, ..self.progress_response() });
            }
        }
    }

    /// Sends a progress notification to each watcher that requested them and has been idle for an interval.
    fn send_progress_notifications(&mut self, now: Instant) {
        let interval = self.limits.notify_interval.max(NOTIFY_INTERVAL_MIN);
        let (progress, next_revision) = (self.progress_response(), self.revision.next());
        for (key, watcher) in self.watchers.iter_mut().filter(|(_, watcher)| watcher.progress_notify) {
            let Some(idle_since) = watcher.idle_since else {
                watcher.idle_since = Some(now);
                continue;
            };
            if now.saturating_duration_since(idle_since) < interval
                || watcher.next_revision > next_revision
                || self.lagging_watchers.contains(key)
            {
                continue;
            }
            if let Some(state) = self.streams.get(&watcher.stream).filter(|state| state.has_capacity()) {
                state.sender.push(Response { watch_id: watcher.id, ..progress.clone() });
                watcher.idle_since = Some(now);
            }
        }
    }
}

impl Stream {
    fn allocate_id(&mut self) -> i64 {
        while self.watchers_by_id.contains_key(&self.next_id) {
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
    selected_changes: Vec<Arc<Change>>,
    limits: &WatchLimits,
    stats: &WatchStats,
) -> Option<Revision> {
    let mut selected_changes = selected_changes.into_iter().peekable();
    while let Some(first) = selected_changes.peek() {
        if !state.has_capacity() {
            return Some(first.revision());
        }
        let (mut changes, mut bytes, mut last_revision) = (Vec::new(), 0, first.revision());
        while let Some(change) = selected_changes.next_if(|change| change.revision() == last_revision || bytes < limits.response_bytes) {
            bytes += change.size_bytes();
            last_revision = change.revision();
            changes.push(change);
        }
        stats.events_sent.fetch_add(changes.len() as u64, std::sync::atomic::Ordering::Relaxed);
        watcher.idle_since = None;
        watcher.meter.iter_mut().for_each(|meter| meter.sent_bytes += bytes);
        let header = Response { watch_id: watcher.id, ..header.clone() };
        if watcher.fragment && bytes > limits.fragment_bytes {
            push_fragments(state, &header, changes, limits.fragment_bytes);
        } else {
            state.sender.push(Response { kind: ResponseKind::Changes { changes, has_more_fragments: false }, ..header });
        }
    }
    None
}

/// Pushes one response as fragments. All but the last have `has_more_fragments` set.
fn push_fragments(state: &Stream, header: &Response, changes: Vec<Arc<Change>>, fragment_bytes: usize) {
    let mut remaining_changes = changes.into_iter().peekable();
    while remaining_changes.peek().is_some() {
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while let Some(change) = remaining_changes.next_if(|change| changes.is_empty() || bytes + change.size_bytes() <= fragment_bytes) {
            bytes += change.size_bytes();
            changes.push(change);
        }
        state.sender.push(Response {
            kind: ResponseKind::Changes { changes, has_more_fragments: remaining_changes.peek().is_some() },
            ..header.clone()
        });
    }
}
