//! Watches of the native API. One stream multiplexes watches on any namespaces that keep a history.
//!
//! Each watch is a stream of its namespace's [watch hub](concur_kv_service::watch), with a task that converts events to replies. A slow
//! client blocks those tasks and fills the hub's queues. The hub then serves it from the history.
//!
//! An idle watch gets replies without events, and a watch ends once its member can no longer confirm with a quorum that it is current.

use super::NativeFrontend;
use super::access::store_of;
use crate::summaries::API;
use crate::tree_access::tree_of;
use crate::tree_watch::TreeWatch;
use concur_access::Interruption;
use concur_base::{ErrorCause, GroupId, Level, ReadToken, Wire};
use concur_http::scheduling::{bulk_task, mark_bulk, request_task};
use concur_kv_grpc::{denial_status, kv_error_status};
use concur_kv_service::auth::Credentials;
use concur_kv_service::watch::{KeyChange, Subscription, WatchSpec, WatchUpdate};
use concur_node::GroupEntry;
use concur_node::handle::{Refused, TokenRefused, TokenRequest};
use concur_node::requests::WatchMeter;
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::v1 as pb;
use pb::watch_request::Request as RequestKind;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status, Streaming};

/// The maximum number of watches on one stream.
const WATCHES_MAX: usize = 1024;
/// The maximum number of replies queued for the client, across all watches of a stream.
const REPLIES_MAX: usize = 64;
/// How long a watch is idle before it reports its progress.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The response metadata with the longest time between two replies of a watch.
const PROGRESS_HEADER: &str = "concur-progress-ms";
/// How often a watch checks that its member is current, and the timeout of that check.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) type ReplySender = mpsc::Sender<Result<pb::WatchReply, Status>>;

/// Serves one watch stream.
pub(super) fn serve(
    frontend: NativeFrontend,
    credentials: Credentials,
    request: Request<Streaming<pb::WatchRequest>>,
) -> Response<ReceiverStream<Result<pb::WatchReply, Status>>> {
    let (metadata, _, requests) = request.into_parts();
    let (replies, stream) = mpsc::channel(REPLIES_MAX);
    let session = WatchSession { frontend, credentials, metadata, replies, tasks: JoinSet::new(), watches: BTreeMap::new() };
    tokio::spawn(request_task(session.run(requests)));
    mark_bulk();
    let mut response = Response::new(ReceiverStream::new(stream));
    response.metadata_mut().insert(PROGRESS_HEADER, (2 * PROGRESS_INTERVAL.as_millis() as u64).into());
    response
}

struct WatchSession {
    frontend: NativeFrontend,
    credentials: Credentials,
    metadata: MetadataMap,
    replies: ReplySender,
    /// Aborting these tasks ends the watches.
    tasks: JoinSet<()>,
    watches: BTreeMap<u64, AbortHandle>,
}

impl WatchSession {
    async fn run(mut self, mut requests: Streaming<pb::WatchRequest>) {
        loop {
            tokio::select! {
                request = requests.message() => match request {
                    Ok(Some(request)) => self.handle_request(request).await,
                    // The client has half-closed the stream, but its watches continue.
                    Ok(None) => break,
                    Err(_) => return,
                },
                () = self.replies.closed() => return,
                Some(_) = self.tasks.join_next() => self.watches.retain(|_, watch| !watch.is_finished()),
            }
        }
        tokio::select! {
            () = self.replies.closed() => {}
            () = async { while self.tasks.join_next().await.is_some() {} } => {}
        }
    }

    async fn handle_request(&mut self, request: pb::WatchRequest) {
        match request.request {
            Some(RequestKind::Create(create)) => {
                let id = create.id;
                if let Err(reason) = self.create_watch(create).await {
                    let _ = self.replies.send(Ok(end_reply(id, reason))).await;
                }
            }
            Some(RequestKind::Cancel(cancel)) => {
                if let Some(watch) = self.watches.remove(&cancel.id) {
                    watch.abort();
                    let _ = self.replies.send(Ok(end_reply(cancel.id, EndReason::Final("cancelled".into())))).await;
                }
            }
            None => {}
        }
    }

    async fn create_watch(&mut self, create: pb::WatchCreate) -> Result<(), EndReason> {
        if self.watches.contains_key(&create.id) {
            return Err(EndReason::Final("the stream already has a watch with this id".into()));
        }
        if self.watches.len() >= WATCHES_MAX {
            return Err(EndReason::Final(format!("too many watches: the limit is {WATCHES_MAX} per stream")));
        }
        let group = self.find_group(&create).await?;
        crate::check_namespace_header(&self.metadata, &group)?;
        if create.subtree != tree_of(&group).is_some() {
            let problem = if create.subtree { "is not a tree; use `concur watch`" } else { "is a tree; use `concur tree watch`" };
            return Err(EndReason::Final(format!("the namespace `{}` {problem}", group.name)));
        }
        let login = self.credentials.token.as_deref().and_then(concur_tree::native::parse_digest_token);
        let interruption =
            self.frontend.shared.access.follow_access(&group, &self.credentials, login.as_deref()).await.map_err(denial_status)?;
        if let Some(tree) = tree_of(&group) {
            let identities = self.frontend.identify_in_tree(&group, tree, &self.credentials).await?;
            let watch = TreeWatch::new(&create, &group, tree.clone(), identities, self.frontend.shared.request_timeout)?;
            self.spawn_watch(create.id, group, interruption, watch.run(self.replies.clone()));
            return Ok(());
        }
        let Some(store) = store_of(&group) else {
            return Err(EndReason::Final(format!(
                "the namespace `{}` is a custom state machine, and does not support watches",
                group.name
            )));
        };
        let start_revision = i64::try_from(create.revision).map_err(|_| EndReason::Final("the start revision is out of range".into()))?;
        let account = self.frontend.shared.access.identify(&group, &self.credentials).await.map_err(denial_status)?;
        let pb::WatchCreate { id, key, range_end, previous, .. } = create;
        concur_kv_grpc::check_shard(&self.frontend.shared.access.namespaces, &group, |shard| shard.check_range(&key, &range_end))?;
        let meter = Some(Box::new(WatchMeter::new(API, concur_access::user_name(&account))));
        // A stopping node's last progress notification lets an idle watch resume after a recent compaction.
        let request = WatchSpec {
            key,
            range_end,
            start_revision,
            prev_kv: previous,
            progress_notify: true,
            revision_info: true,
            account,
            meter,
            ..WatchSpec::default()
        };
        let subscription =
            Subscription::open(store, request, true).await.map_err(|rejection| EndReason::RetryElsewhere(rejection.to_string()))?;
        self.spawn_watch(id, group.clone(), interruption, forward_events(id, group.id, subscription, self.replies.clone()));
        Ok(())
    }

    fn spawn_watch(
        &mut self,
        id: u64,
        group: Arc<GroupEntry>,
        interruption: Interruption,
        send_events: impl Future<Output = ()> + Send + 'static,
    ) {
        let replies = self.replies.clone();
        let task = async move {
            let status = tokio::select! {
                // No event may follow a revocation.
                biased;
                denial = interruption => denial_status(denial),
                () = wait_until_stale(&group) => {
                    ErrorCause::NoQuorum.attach(Status::unavailable("this member has no quorum, or has left the namespace"))
                }
                () = send_events => return,
            };
            let _ = replies.send(Ok(end_reply(id, status.into()))).await;
        };
        self.watches.insert(id, self.tasks.spawn(bulk_task(task)));
    }

    /// The group of a new watch, or the one in which a resumed watch began.
    async fn find_group(&self, create: &pb::WatchCreate) -> Result<Arc<GroupEntry>, EndReason> {
        let (name, resumed_id) = (&create.namespace, Some(GroupId(create.namespace_id)).filter(|id| id.0 != 0));
        let directory = resumed_id.and_then(|_| self.frontend.shared.directory.local_copy());
        if resumed_id.zip(directory.as_ref()).is_some_and(|(id, directory)| directory.removed_ids.contains(&id)) {
            return Err(EndReason::Final(format!(
                "the namespace `{name}` was removed during the watch, or replaced; \
                 read the keys again, and start a new watch"
            )));
        }
        let group = self.frontend.find_group(name).await?;
        if resumed_id.is_none_or(|id| id == group.id) {
            return Ok(group);
        }
        let reason = format!("the watch began in another namespace named `{name}`; read the keys again, and start a new watch");
        // With a directory, this node's namespace may be the removed one.
        Err(if directory.is_some() { EndReason::RetryElsewhere(reason) } else { EndReason::Final(reason) })
    }
}

/// Why a watch ended.
pub(crate) enum EndReason {
    /// The watch ended for the given reason, and a retry would not help.
    Final(String),
    /// The watch ended on this node; another node may serve it.
    RetryElsewhere(String),
    /// The watch ended as a call with this status would.
    Rejected(Box<Status>),
}

impl From<Status> for EndReason {
    fn from(status: Status) -> Self {
        Self::Rejected(Box::new(status))
    }
}

pub(crate) fn end_reply(id: u64, end_reason: EndReason) -> pb::WatchReply {
    let (ended, elsewhere, metadata) = match end_reason {
        EndReason::Final(reason) => (reason, false, None),
        EndReason::RetryElsewhere(reason) => (reason, true, None),
        EndReason::Rejected(status) => {
            let elsewhere = matches!(status.code(), Code::FailedPrecondition | Code::Unavailable | Code::ResourceExhausted);
            (status.message().to_owned(), elsewhere, Some(status.metadata().into()))
        }
    };
    pb::WatchReply { id, ended, elsewhere, metadata, ..Default::default() }
}

/// Returns once this member cannot serve a bounded read. A known leader is not enough: an observer may follow a voter that is cut off.
/// All watches of a namespace share one quorum round per interval.
async fn wait_until_stale(group: &GroupEntry) {
    loop {
        tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        if group.sleeps_with_quorum() {
            continue;
        }

        let request = TokenRequest::Wait { level: Level::Bounded(QUORUM_CHECK_INTERVAL) };
        let result = group.any_handle().with_token(ReadToken::default(), request, QUORUM_CHECK_INTERVAL).await;
        if matches!(result, Err(TokenRefused::Refused(Refused::Expired | Refused::Unknown | Refused::Stopping))) {
            return;
        }
    }
}

/// Converts a watch's events to replies until either side ends.
async fn forward_events(id: u64, group: GroupId, mut subscription: Subscription, replies: ReplySender) {
    while let Some(update) = subscription.next_or_progress(PROGRESS_INTERVAL).await {
        let reply = match update {
            WatchUpdate::Changes(changes, revision) => {
                let events = changes.into_iter().map(event_to_proto).collect();
                pb::WatchReply { id, revision, events, namespace_id: group.0, ..Default::default() }
            }
            WatchUpdate::Compacted(oldest_revision) => pb::WatchReply {
                compacted: oldest_revision,
                ..end_reply(id, EndReason::Final("the history at the start revision is compacted".into()))
            },
            WatchUpdate::Denied(error) => pb::WatchReply { elsewhere: false, ..end_reply(id, kv_error_status(error).into()) },
            WatchUpdate::Ended(reason) => end_reply(id, EndReason::Final(reason)),
            WatchUpdate::Unavailable(reason) => end_reply(id, EndReason::RetryElsewhere(reason)),
        };
        let is_last = !reply.ended.is_empty();
        if replies.send(Ok(reply)).await.is_err() || is_last {
            return;
        }
    }
}

fn event_to_proto(change: KeyChange) -> pb::WatchEvent {
    let kind = if change.value.is_some() { pb::watch_event::Kind::Put } else { pb::watch_event::Kind::Delete };
    let KeyChange { key, value, revision, previous, is_previous_compacted, revision_info } = change;
    let revision_info = revision_info.map(|info| info.to_bytes()).unwrap_or_default();
    pb::WatchEvent { kind: kind as i32, key, value: value.unwrap_or_default(), revision, previous, is_previous_compacted, revision_info }
}
