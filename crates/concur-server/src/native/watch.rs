//! Watches of the native API: several share one stream, of any namespaces that keep a history.
//!
//! Each watch is a stream of the namespace's [hub](crate::watch), whose events one task turns into replies. A client that reads
//! slowly holds up those tasks, and with them the hub's queues: the hub then serves it from the history.

use super::Native;
use crate::auth::Credentials;
use crate::watch::{Create, Events, KeyChange, Told};
use concur_proto::concur::v1 as pb;
use pb::watch_request::Request as Asked;
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Watches on one stream.
const WATCHES_MAX: usize = 1024;
/// Replies that wait for the client, over all watches of a stream.
const REPLIES_MAX: usize = 64;

type Replies = mpsc::Sender<Result<pb::WatchReply, Status>>;

/// Serves one stream of watches.
pub(super) fn serve(
    native: Native,
    shown: Credentials,
    requests: Streaming<pb::WatchRequest>,
) -> ReceiverStream<Result<pb::WatchReply, Status>> {
    let (replies, stream) = mpsc::channel(REPLIES_MAX);
    let watching = Watching { native, shown, replies, tasks: JoinSet::new(), watches: BTreeMap::new() };
    tokio::spawn(watching.run(requests));
    ReceiverStream::new(stream)
}

struct Watching {
    native: Native,
    shown: Credentials,
    replies: Replies,
    /// Aborting these tasks ends the watches.
    tasks: JoinSet<()>,
    watches: BTreeMap<u64, AbortHandle>,
}

impl Watching {
    async fn run(mut self, mut requests: Streaming<pb::WatchRequest>) {
        loop {
            tokio::select! {
                request = requests.message() => match request {
                    Ok(Some(request)) => self.ask(request).await,
                    // The client sends no more requests, but its watches go on.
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

    async fn ask(&mut self, request: pb::WatchRequest) {
        match request.request {
            Some(Asked::Create(create)) => {
                let id = create.id;
                if let Err(why) = self.create(create).await {
                    let _ = self.replies.send(Ok(ended(id, why))).await;
                }
            }
            Some(Asked::Cancel(cancel)) => {
                if let Some(watch) = self.watches.remove(&cancel.id) {
                    watch.abort();
                    let _ = self.replies.send(Ok(ended(cancel.id, End::For("cancelled".into())))).await;
                }
            }
            None => {}
        }
    }

    async fn create(&mut self, create: pb::WatchCreate) -> Result<(), End> {
        if self.watches.contains_key(&create.id) {
            return Err(End::For("a watch of this stream has this id already".into()));
        }
        if self.watches.len() >= WATCHES_MAX {
            return Err(End::For(format!("a stream has at most {WATCHES_MAX} watches")));
        }
        let (name, _) = self.native.namespace(&create.namespace).map_err(|status| match status.code() {
            tonic::Code::FailedPrecondition => End::Elsewhere(status.message().to_owned()),
            _ => End::For(status.message().to_owned()),
        })?;
        let Some(store) = self.native.shared.stores.get(name) else {
            return Err(End::For(format!("the namespace `{name}` has no watches")));
        };
        let start = i64::try_from(create.revision).map_err(|_| End::For("there is no such revision".into()))?;
        let asker = self.native.asker(name, &self.shown).await.map_err(|status| End::For(status.message().to_owned()))?;
        let pb::WatchCreate { id, key, range_end, previous, .. } = create;
        let asked = Create { key, range_end, start, prev_kv: previous, asker, ..Create::default() };
        let events = Events::open(store, asked, true).await.map_err(|refusal| End::Elsewhere(refusal.to_string()))?;
        self.watches.insert(id, self.tasks.spawn(forward(id, events, self.replies.clone())));
        Ok(())
    }
}

/// Why a watch ended.
enum End {
    /// For this reason.
    For(String),
    /// It ended on this node; another node may serve it.
    Elsewhere(String),
}

fn ended(id: u64, why: End) -> pb::WatchReply {
    let (reason, elsewhere) = match why {
        End::For(reason) => (reason, false),
        End::Elsewhere(reason) => (reason, true),
    };
    pb::WatchReply { id, ended: reason, elsewhere, ..Default::default() }
}

/// Turns a watch's events into replies until either side ends.
async fn forward(id: u64, mut events: Events, replies: Replies) {
    while let Some(told) = events.next().await {
        let reply = match told {
            Told::Changes(changes, revision) => {
                pb::WatchReply { id, revision, events: changes.into_iter().map(event).collect(), ..Default::default() }
            }
            Told::Compacted(compacted) => {
                pb::WatchReply { compacted, ..ended(id, End::For("the history from there on is compacted".into())) }
            }
            Told::Ended(reason) => ended(id, End::For(reason)),
            Told::Elsewhere(reason) => ended(id, End::Elsewhere(reason)),
        };
        let last = !reply.ended.is_empty();
        if replies.send(Ok(reply)).await.is_err() || last {
            return;
        }
    }
}

fn event(change: KeyChange) -> pb::WatchEvent {
    let kind = if change.value.is_some() { pb::watch_event::Kind::Put } else { pb::watch_event::Kind::Delete };
    let KeyChange { key, value, revision, previous } = change;
    pb::WatchEvent { kind: kind as i32, key, value: value.unwrap_or_default(), revision, previous }
}
