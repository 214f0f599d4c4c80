//! Access to a namespace over the native API.

use super::{Stamp, Stamped};
use crate::connection::{ConnectArgs, RESPONSE_BYTES_MAX};
use crate::exit::{Exit, Failure, Outcome};
use bytes::Bytes;
use concur_client::kv::{Alarm, Answer, Command, DeleteRange, KeyValue as Pair, KvError, LeaseId, Put, Query, RangeQuery, Revision};
use concur_client::{Change, ClientError, Options, ReadOptions, Watch, Watcher};
use concur_core::{Freshness, ReadToken};
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb::event::EventType;
use concur_proto::mvccpb::{Event, KeyValue};

const UNEXPECTED_RESPONSE: ClientError = ClientError::Malformed("it belongs to another request");

/// A client of one namespace, which uses any member that responds.
#[derive(Debug, Clone)]
pub(crate) struct NativeStore {
    store: concur_client::Store,
    namespace: String,
}

impl NativeStore {
    pub(crate) async fn open(connect_args: &ConnectArgs, namespace: &str) -> Outcome<Self> {
        let options = Options {
            namespace: namespace.to_owned(),
            token: connect_args.auth_token().await?,
            timeout: connect_args.timeout,
            answer_bytes_max: RESPONSE_BYTES_MAX,
            dialer: connect_args.dialer()?,
            ..Options::new(connect_args.endpoints())
        };
        let store = concur_client::Store::open(options).map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?;
        Ok(Self { store, namespace: namespace.to_owned() })
    }

    pub(super) async fn range(
        &self,
        level: Option<Freshness>,
        token: &ReadToken,
        range: pb::RangeRequest,
    ) -> Outcome<Stamped<pb::RangeResponse>> {
        self.store.client().merge_token(token).map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?;
        let query = RangeQuery {
            key: range.key,
            range_end: range.range_end,
            limit: range.limit,
            revision: Revision(range.revision),
            keys_only: range.keys_only,
            count_only: range.count_only,
            ..RangeQuery::default()
        };
        let (response, level) = self.to_outcome(self.store.range_with(ReadOptions { level, degrade: false }, query).await).await?;
        let (range, revision) = (response.value.clone(), response.value.revision);
        let kvs = range.kvs.into_iter().map(to_key_value).collect();
        let value = pb::RangeResponse { header: None, kvs, more: range.more, count: range.count as i64 };
        Ok(Stamped { value, stamp: self.stamp(level, response.stamp, revision) })
    }

    pub(super) async fn put(&self, put: pb::PutRequest) -> Outcome<Stamped<pb::PutResponse>> {
        let put = Put { key: put.key, value: put.value, lease: LeaseId(put.lease), prev_kv: put.prev_kv, ..Put::default() };
        let response = self.to_outcome(self.store.put_with(put).await).await?;
        let value = pb::PutResponse { header: None, prev_kv: response.value.prev_kv.map(to_key_value) };
        Ok(Stamped { value, stamp: self.stamp(Freshness::Strong, response.stamp, response.value.revision) })
    }

    pub(super) async fn delete(&self, delete: pb::DeleteRangeRequest) -> Outcome<Stamped<pb::DeleteRangeResponse>> {
        let delete = DeleteRange { key: delete.key, range_end: delete.range_end, prev_kv: delete.prev_kv };
        let response = self.to_outcome(self.store.delete_range(delete).await).await?;
        let prev_kvs = response.value.prev_kvs.into_iter().map(to_key_value).collect();
        let value = pb::DeleteRangeResponse { header: None, deleted: response.value.deleted as i64, prev_kvs };
        Ok(Stamped { value, stamp: self.stamp(Freshness::Strong, response.stamp, response.value.revision) })
    }

    /// Compacts up to `revision`, or up to the current revision. Returns that revision, or `None` for a per-key namespace.
    pub(crate) async fn compact(&self, revision: Option<i64>) -> Outcome<Option<i64>> {
        let target = match revision {
            Some(revision) => Revision(revision),
            None => match self.to_outcome(self.store.query(Freshness::Strong, Query::Alarms).await).await?.value {
                Answer::Alarms { revision, .. } => revision,
                _ => return self.to_outcome(Err(UNEXPECTED_RESPONSE)).await,
            },
        };
        match self.store.execute(Command::Compact { revision: target }).await {
            Err(ClientError::Store(KvError::OrderedPerKey)) if revision.is_none() => {
                self.to_outcome(self.store.execute(Command::Forget).await).await.map(|_| None)
            }
            Err(ClientError::Store(KvError::Compacted)) if revision.is_none() => Ok(Some(target.0)),
            response => self.to_outcome(response).await.map(|_| Some(target.0)),
        }
    }

    pub(crate) async fn alarms(&self) -> Outcome<Vec<Alarm>> {
        match self.to_outcome(self.store.query(Freshness::Strong, Query::Alarms).await).await?.value {
            Answer::Alarms { alarms, .. } => Ok(alarms),
            _ => self.to_outcome(Err(UNEXPECTED_RESPONSE)).await,
        }
    }

    pub(crate) async fn disarm(&self, alarm: Alarm) -> Outcome {
        self.to_outcome(self.store.execute(Command::AlarmDisarm { alarm }).await).await.map(drop)
    }

    pub(crate) async fn watch(self, key: Bytes, range_end: Bytes, revision: u64, previous: bool) -> Outcome<EventStream> {
        let watch = Watch { key, range_end, revision, previous };
        let stream = self.to_outcome(self.store.watch(watch).await).await?;
        Ok(EventStream { native: self, stream })
    }

    /// Converts a client error into a failure with the matching exit code.
    async fn to_outcome<T>(&self, response: Result<T, ClientError>) -> Outcome<T> {
        let error = match response {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let exit = match &error {
            error if error.was_applied() => Exit::Unreachable,
            ClientError::Options(_) | ClientError::Refused(_) => Exit::Invalid,
            ClientError::Store(rejection) if matches!(rejection.grpc_code(), 3 | 11 | 12) => Exit::Invalid,
            ClientError::Store(_) | ClientError::Compacted { .. } | ClientError::Malformed(_) => Exit::Failure,
            ClientError::NotDone(_) | ClientError::Unknown(_) if self.is_leaderless().await => Exit::NoQuorum,
            ClientError::NotDone(_) | ClientError::Unknown(_) => Exit::Unreachable,
        };
        Err(Failure::new(exit, error.to_string()))
    }

    fn stamp(&self, level: Freshness, stamp: concur_client::Stamp, revision: Revision) -> Stamp {
        let mut extra_fields =
            vec![("namespace", stamp.namespace.into()), ("epoch", stamp.epoch.into()), ("position", stamp.position.into())];
        let token = self.store.client().token().to_string();
        for (name, text) in [("region", stamp.region), ("token", token)] {
            if !text.is_empty() {
                extra_fields.push((name, text.into()));
            }
        }
        Stamp { level, revision: revision.0, node: stamp.name, extra_fields }
    }

    /// Whether some members respond, but none of them reports a leader or a quorum.
    async fn is_leaderless(&self) -> bool {
        let all = self.store.client().status().await;
        let groups = all.into_iter().filter_map(|(_, status)| status.ok()).flat_map(|status| status.groups);
        let mut leaders = groups.filter(|group| group.namespace == self.namespace).map(|group| group.leader).peekable();
        leaders.peek().is_some() && leaders.all(|leader| leader == 0)
    }
}

/// The events of a watch.
pub(crate) struct EventStream {
    native: NativeStore,
    stream: Watcher,
}

impl EventStream {
    pub(crate) async fn next(&mut self) -> Outcome<Vec<Event>> {
        let changes = self.stream.next().await;
        Ok(self.native.to_outcome(changes).await?.into_iter().map(to_event).collect())
    }
}

fn to_key_value(pair: Pair) -> KeyValue {
    KeyValue {
        key: pair.key,
        value: pair.value,
        create_revision: pair.create_revision.0,
        mod_revision: pair.mod_revision.0,
        version: pair.version,
        lease: pair.lease.0,
    }
}

fn to_event(change: Change) -> Event {
    let kind = if change.value.is_some() { EventType::Put } else { EventType::Delete };
    let mod_revision = i64::try_from(change.revision).unwrap_or(i64::MAX);
    let previous = Some(change.previous).filter(|previous| !previous.is_empty());
    let kv = KeyValue { key: change.key.clone(), value: change.value.unwrap_or_default(), mod_revision, ..KeyValue::default() };
    let prev_kv = previous.map(|value| KeyValue { key: change.key, value, ..KeyValue::default() });
    Event { r#type: kind as i32, kv: Some(kv), prev_kv }
}
