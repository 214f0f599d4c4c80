//! `ServerPair` sends each call to both servers and compares the replies.
//!
//! Writes are sent one at a time, to both servers in parallel. Consecutive reads are sent concurrently. Watch events arrive asynchronously,
//! so [`Call::SyncWatches`] waits until both servers have delivered the same events. So does any call that could change which events are
//! delivered, such as a compaction or a watch cancellation.

use crate::call::Call;
use crate::normalisation::{ReplyPair, drops_tombstones_at_compaction, normalise, rejects_negative_start_revision};
use crate::server::{Reply, ServerHandle};
use crate::symbolic::Bindings;
use crate::watch_stream::{MARKER_KEY, MARKER_WATCH_ID, Notification, WatchStream};
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb::event::EventType;
use std::time::{Duration, Instant};

const CONCURRENT_READS_MAX: usize = 16;
/// How long both servers may take to deliver the same watch events, on the first run of a sequence.
pub(crate) const WATCH_SYNC_TIMEOUT: Duration = Duration::from_secs(12);
/// How long etcd may take to sync watchers that start in the past, which it does every 100 ms. An earlier compaction would cancel them.
const UNSYNCED_WATCHER_DELAY: Duration = Duration::from_millis(250);
/// How many progress requests are sent before giving up. etcd does not respond while a watcher lags.
const PROGRESS_ATTEMPTS_MAX: usize = 8;
/// The largest revision gap that is closed with padding writes.
const REVISION_PADDING_MAX: i64 = 100_000;

/// A call to which the servers replied differently.
#[derive(Debug, Clone)]
pub(crate) struct Difference {
    /// The call's index in the sequence.
    pub(crate) index: usize,
    pub(crate) reference: Reply,
    pub(crate) subject: Reply,
}

/// How many calls of each kind were compared.
pub(crate) type CallCounts = [u64; Call::KINDS.len()];

pub(crate) struct ServerPair {
    pub(crate) reference: ServerHandle,
    pub(crate) subject: ServerHandle,
    pub(crate) call_counts: CallCounts,
    pub(crate) watch_sync_timeout: Duration,
    etcd_version: String,
    sent_call_count: usize,
    /// Whether etcd may not have synced a watcher yet.
    has_unsynced_watcher: bool,
}

impl ServerPair {
    pub(crate) async fn new(reference: ServerHandle, subject: ServerHandle) -> Result<Self, String> {
        let etcd_version = reference.version().await.map_err(|status| format!("cannot read the version: {status}"))?;
        Ok(Self {
            reference,
            subject,
            call_counts: [0; Call::KINDS.len()],
            watch_sync_timeout: WATCH_SYNC_TIMEOUT,
            etcd_version,
            sent_call_count: 0,
            has_unsynced_watcher: false,
        })
    }

    /// Returns the reference etcd's version.
    pub(crate) fn etcd_version(&self) -> &str {
        &self.etcd_version
    }

    fn servers(&mut self) -> [&mut ServerHandle; 2] {
        [&mut self.reference, &mut self.subject]
    }

    /// Empties both stores, brings them to the same revision and compacts them there.
    pub(crate) async fn reset(&mut self) -> Result<(), String> {
        for server in self.servers() {
            server.streams.clear();
            server.bindings = Bindings::default();
            let leases = match server.send(&Call::Leases, 0).await {
                Reply::Leases(response) => response.leases,
                other => return Err(format!("cannot list leases: {other:?}")),
            };
            for lease in leases {
                server.send(&Call::RevokeLease(lease.id), 0).await;
            }
            let delete_all = pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
            server.send(&Call::Delete(delete_all), 0).await;
        }
        let (reference, subject) = self.revisions().await?;
        if reference.abs_diff(subject) > REVISION_PADDING_MAX as u64 {
            return Err(format!("etcd is at revision {reference} and Concur at {subject}: too far apart to equalise"));
        }
        let padding_put = Call::Put(pb::PutRequest { key: MARKER_KEY.into(), ..Default::default() });
        for _ in reference..subject {
            self.reference.send(&padding_put, 0).await;
        }
        for _ in subject..reference {
            self.subject.send(&padding_put, 0).await;
        }
        // Write the padding key on both servers, so that both delete it and no older state remains readable.
        let padding_delete = Call::Delete(pb::DeleteRangeRequest { key: MARKER_KEY.into(), ..Default::default() });
        for server in self.servers() {
            server.send(&padding_put, 0).await;
            server.send(&padding_delete, 0).await;
        }
        let (reference, subject) = self.revisions().await?;
        if reference != subject {
            return Err(format!("etcd is at revision {reference} and Concur at {subject} after padding"));
        }
        for server in self.servers() {
            server.bindings = Bindings { current_revision: reference, compacted_revision: reference, assigned_leases: Vec::new() };
            server.send(&Call::Compact(pb::CompactionRequest { revision: reference, physical: true }), 0).await;
            server.record_write();
        }
        Ok(())
    }

    /// Starts a sequence on stores that have never been written.
    pub(crate) async fn begin_on_fresh_stores(&mut self) -> Result<(), String> {
        let (reference, subject) = self.revisions().await?;
        if (reference, subject) != (1, 1) {
            return Err(format!("the stores are not fresh: they are at revisions {reference} and {subject}"));
        }
        for server in self.servers() {
            server.streams.clear();
            server.bindings = Bindings { current_revision: 1, compacted_revision: -1, assigned_leases: Vec::new() };
        }
        Ok(())
    }

    async fn revisions(&self) -> Result<(i64, i64), String> {
        let to_message = |status: tonic::Status| format!("cannot read the revision: {status}");
        Ok((self.reference.revision().await.map_err(to_message)?, self.subject.revision().await.map_err(to_message)?))
    }

    /// Runs a sequence on both servers and returns the first difference.
    pub(crate) async fn run(&mut self, calls: &[Call]) -> Option<Difference> {
        let mut index = 0;
        while index < calls.len() {
            let read_count = calls[index..].iter().take(CONCURRENT_READS_MAX).take_while(|call| call.is_read_only()).count();
            let (call_count, difference) = match read_count {
                0 => (1, self.run_call(index, &calls[index]).await),
                read_count => (read_count, self.run_concurrent_reads(index, &calls[index..index + read_count]).await),
            };
            if difference.is_some() {
                return difference;
            }
            index += call_count;
        }
        self.sync_watches(calls.len()).await
    }

    async fn run_concurrent_reads(&mut self, index: usize, calls: &[Call]) -> Option<Difference> {
        let mut pending_replies = Vec::new();
        for call in calls {
            self.sent_call_count += 1;
            let reference = tokio::spawn(self.reference.send(call, self.sent_call_count));
            pending_replies.push((reference, tokio::spawn(self.subject.send(call, self.sent_call_count))));
        }
        let mut difference = None;
        for (offset, ((reference, subject), call)) in pending_replies.into_iter().zip(calls).enumerate() {
            let (reference, subject) = (reference.await.expect("the call does not panic"), subject.await.expect("the call does not panic"));
            let call_difference = self.compare(index + offset, call, reference, subject);
            difference = difference.or(call_difference);
        }
        difference
    }

    async fn run_call(&mut self, index: usize, call: &Call) -> Option<Difference> {
        match call {
            Call::Watch(stream, create_request) => self.watch(index, *stream, create_request).await,
            Call::CancelWatch(stream, id) => self.cancel(index, *stream, *id).await,
            Call::RequestProgress(stream) => self.progress(index, *stream).await,
            Call::SyncWatches => {
                self.call_counts[call.kind_index()] += 1;
                self.sync_watches(index).await
            }
            Call::Compact(_) => self.compact(index, call).await,
            _ => self.run_unary(index, call).await,
        }
    }

    async fn compact(&mut self, index: usize, call: &Call) -> Option<Difference> {
        if std::mem::take(&mut self.has_unsynced_watcher) {
            tokio::time::sleep(UNSYNCED_WATCHER_DELAY).await;
        }
        match self.sync_watches(index).await {
            None => self.run_unary(index, call).await,
            difference => difference,
        }
    }

    async fn run_unary(&mut self, index: usize, call: &Call) -> Option<Difference> {
        self.sent_call_count += 1;
        let (reference, subject) = (self.reference.send(call, self.sent_call_count), self.subject.send(call, self.sent_call_count));
        let (reference, subject) = tokio::join!(reference, subject);
        for (server, reply) in [(&mut self.reference, &reference), (&mut self.subject, &subject)] {
            if !matches!(reply, Reply::Rejected(..) | Reply::Violation(_)) {
                server.record_write();
            }
        }
        let compacted_revision = match call {
            Call::Compact(compact) => Some(self.reference.bindings.resolve(compact.revision)),
            _ => None,
        };
        let difference = self.compare(index, call, reference.clone(), subject.clone());
        if let (Some(compacted_revision), Reply::Compact(_)) = (compacted_revision, &reference) {
            self.servers().into_iter().for_each(|server| server.bindings.compacted_revision = compacted_revision);
        }
        if let (Call::GrantLease(grant), Reply::Grant(a), Reply::Grant(b)) = (call, &reference, &subject)
            && grant.id == 0
        {
            self.reference.bindings.assigned_leases.push(a.id);
            self.subject.bindings.assigned_leases.push(b.id);
        }
        difference
    }

    fn compare(&mut self, index: usize, call: &Call, mut reference: Reply, mut subject: Reply) -> Option<Difference> {
        self.call_counts[call.kind_index()] += 1;
        if let Some(revision) = header_revision(&reference) {
            self.servers().into_iter().for_each(|server| server.bindings.current_revision = server.bindings.current_revision.max(revision));
        }
        let reference_reply = (&mut reference, &self.reference.bindings);
        normalise(ReplyPair {
            etcd_version: &self.etcd_version,
            call,
            reference: reference_reply,
            subject: (&mut subject, &self.subject.bindings),
        });
        (reference != subject || matches!(reference, Reply::Violation(_))).then_some(Difference { index, reference, subject })
    }

    async fn open_stream(&mut self, stream: u8) -> Result<(), String> {
        for server in [&mut self.reference, &mut self.subject] {
            if !server.streams.contains_key(&stream) {
                let watch_stream = WatchStream::open(server.channel(stream.into())).await?;
                server.streams.insert(stream, watch_stream);
            }
        }
        Ok(())
    }

    async fn watch(&mut self, index: usize, stream: u8, create_request: &pb::WatchCreateRequest) -> Option<Difference> {
        self.call_counts[Call::Watch(stream, create_request.clone()).kind_index()] += 1;
        let difference = self.sync_watches(index).await;
        if difference.is_some() {
            return difference;
        }
        if let Err(reason) = self.open_stream(stream).await {
            return Some(Difference { index, reference: Reply::Violation(reason.clone()), subject: Reply::Violation(reason) });
        }
        let allows_negative_start = rejects_negative_start_revision(&self.etcd_version);
        self.has_unsynced_watcher |= create_request.start_revision != 0;
        for server in self.servers() {
            // The stream's member may lag behind the member that received the last write. A linearizable read makes it catch up.
            let range = pb::RangeRequest { key: vec![0].into(), count_only: true, ..Default::default() };
            server.send(&Call::Range(range), stream.into()).await;
            // An uncompacted store reports -1 as its compacted revision, so an offset from it may also be negative.
            let revision_min = if allows_negative_start { i64::MIN } else { 0 };
            let create_request = pb::WatchCreateRequest {
                start_revision: server.bindings.resolve(create_request.start_revision).max(revision_min),
                ..create_request.clone()
            };
            let ServerHandle { streams, bindings, .. } = server;
            streams.get_mut(&stream).expect("the stream is open").create(create_request, bindings).await;
        }
        None
    }

    async fn cancel(&mut self, index: usize, stream: u8, id: i64) -> Option<Difference> {
        self.call_counts[Call::CancelWatch(stream, id).kind_index()] += 1;
        let difference = self.sync_watches(index).await;
        if difference.is_some() {
            return difference;
        }
        for server in self.servers() {
            if let Some(stream) = server.streams.get_mut(&stream) {
                stream.cancel(id).await;
            }
        }
        self.sync_watches(index).await
    }

    /// Writes the marker key and waits until every stream has received its event.
    async fn write_marker(&mut self) -> Result<(), String> {
        let put = Call::Put(pb::PutRequest { key: MARKER_KEY.into(), ..Default::default() });
        self.sent_call_count += 1;
        for server in [&mut self.reference, &mut self.subject] {
            let revision = match server.send(&put, self.sent_call_count).await {
                Reply::Put(response) => response.header.map_or(0, |header| header.revision),
                other => return Err(format!("cannot write the marker: {other:?}")),
            };
            server.bindings.current_revision = revision;
            server.record_write();
            let ServerHandle { streams, bindings, .. } = server;
            for stream in streams.values_mut() {
                stream.wait_for_marker(revision, bindings).await;
            }
        }
        Ok(())
    }

    /// Waits until both servers have delivered the same watch events, then clears them.
    async fn sync_watches(&mut self, index: usize) -> Option<Difference> {
        if self.reference.streams.is_empty() {
            return None;
        }
        if let Err(reason) = self.write_marker().await {
            return Some(Difference { index, reference: Reply::Violation(reason.clone()), subject: Reply::Violation(reason) });
        }
        let deadline = Instant::now() + self.watch_sync_timeout;
        loop {
            for ServerHandle { streams, bindings, .. } in self.servers() {
                streams.values_mut().for_each(|stream| stream.drain(bindings));
            }
            let drops_tombstones = drops_tombstones_at_compaction(&self.etcd_version);
            let (reference, subject) =
                (received_events(&self.reference, drops_tombstones), received_events(&self.subject, drops_tombstones));
            let has_violation = reference.iter().chain(&subject).any(|notification| matches!(notification, Notification::Violation(_)));
            if has_violation || (reference != subject && Instant::now() >= deadline) {
                return Some(Difference { index, reference: Reply::Watch(reference, None), subject: Reply::Watch(subject, None) });
            }
            if reference == subject {
                for stream in self.servers().into_iter().flat_map(|server| server.streams.values_mut()) {
                    stream.clear_notifications().await;
                }
                return None;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Syncs the watches, then requests progress until both servers respond or the attempts run out.
    async fn progress(&mut self, index: usize, stream: u8) -> Option<Difference> {
        self.call_counts[Call::RequestProgress(stream).kind_index()] += 1;
        let difference = self.sync_watches(index).await;
        if difference.is_some() || !self.reference.streams.contains_key(&stream) {
            return difference;
        }
        let mut has_responded = [false; 2];
        for _ in 0..PROGRESS_ATTEMPTS_MAX {
            let mut response_counts_before = [0; 2];
            for (server_index, server) in self.servers().into_iter().enumerate() {
                let stream = server.streams.get_mut(&stream).expect("the stream is open");
                response_counts_before[server_index] = stream.progress_response_count;
                stream.request_progress().await;
            }
            let difference = self.sync_watches(index).await;
            if difference.is_some() {
                return difference;
            }
            // The marker write may overtake the request, so if etcd has responded, wait for Concur to respond too.
            let deadline = Instant::now() + self.watch_sync_timeout;
            loop {
                for (server_index, ServerHandle { streams, bindings, .. }) in self.servers().into_iter().enumerate() {
                    let stream = streams.get_mut(&stream).expect("the stream is open");
                    stream.drain(bindings);
                    has_responded[server_index] |= stream.progress_response_count > response_counts_before[server_index];
                }
                if !has_responded[0] || has_responded[1] || Instant::now() >= deadline {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            if has_responded[0] || !has_responded[1] {
                break;
            }
            tokio::time::sleep(Duration::from_millis(120)).await;
        }
        let notification = |has_responded| Reply::Watch(Vec::new(), Some(has_responded));
        (has_responded[0] != has_responded[1]).then(|| Difference {
            index,
            reference: notification(has_responded[0]),
            subject: notification(has_responded[1]),
        })
    }
}

/// Returns the notifications of all of a server's streams, without the markers. If `drops_tombstones` is set, deletes up to the compacted
/// revision are omitted.
fn received_events(server: &ServerHandle, drops_tombstones: bool) -> Vec<Notification> {
    let may_be_missing = |notification: &Notification| match notification {
        Notification::Event { event, .. } => {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            drops_tombstones && event.r#type() == EventType::Delete && revision <= server.bindings.compacted_revision
        }
        _ => false,
    };
    let by_watcher = server.streams.values().flat_map(WatchStream::notifications_by_watcher);
    by_watcher
        .filter(|notification| !matches!(notification, Notification::Created { id: MARKER_WATCH_ID, .. }) && !may_be_missing(notification))
        .collect()
}

/// Returns the revision in a reply's header.
fn header_revision(reply: &Reply) -> Option<i64> {
    let header = match reply {
        Reply::Range(response) => response.header.as_ref(),
        Reply::Put(response) => response.header.as_ref(),
        Reply::Delete(response) => response.header.as_ref(),
        Reply::Txn(response) => response.header.as_ref(),
        Reply::Compact(response) => response.header.as_ref(),
        Reply::Grant(response) => response.header.as_ref(),
        Reply::Revoke(response) => response.header.as_ref(),
        Reply::TimeToLive(response) => response.header.as_ref(),
        Reply::KeepAlive(response) => response.header.as_ref(),
        Reply::Leases(response) => response.header.as_ref(),
        Reply::Watch(..) | Reply::Rejected(..) | Reply::Violation(_) => None,
    };
    header.map(|header| header.revision)
}
