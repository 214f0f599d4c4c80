//! Access to a namespace over the native API.

use super::{Stamp, StampedResponse};
use crate::connection::ConnectArgs;
use crate::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use bytes::Bytes;
use concur_client::kv::{
    Alarm, Answer, Command, DeleteRange, KeyValue as NativeKeyValue, KvError, LeaseId, Put, Query, RangeQuery, Reply, Revision,
};
use concur_client::{Change, ClientError, ReadOptions, Watch, Watcher};
use concur_core::{Freshness, ReadToken};
use concur_proto::etcdserverpb as pb;
use concur_proto::mvccpb::event::EventType;
use concur_proto::mvccpb::{Event, KeyValue};

const UNEXPECTED_RESPONSE: ClientError = ClientError::Malformed("the response type does not match the request");

/// A client of one namespace, which uses any member that responds.
#[derive(Debug, Clone)]
pub(crate) struct NativeStore {
    store: concur_client::Store,
    namespace: String,
}

impl NativeStore {
    pub(crate) async fn open(connect_args: &ConnectArgs, namespace: &str) -> CliResult<Self> {
        let options = connect_args.client_options(namespace).await?;
        let token = options.token.clone();
        // Even an empty token prevents another login, which would need a quorum.
        let store = concur_client::Store::open(options).and_then(|store| store.client().set_auth_token(&token).map(|()| store));
        let store = store.map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))?;
        Ok(Self { store, namespace: namespace.to_owned() })
    }

    pub(super) async fn range(
        &self,
        level: Option<Freshness>,
        token: &ReadToken,
        range: pb::RangeRequest,
    ) -> CliResult<StampedResponse<pb::RangeResponse>> {
        self.store.client().merge_token(token).map_err(|error| Failure::new(ExitStatus::InvalidInput, error.to_string()))?;
        let query = RangeQuery {
            key: range.key,
            range_end: range.range_end,
            limit: range.limit,
            revision: Revision(range.revision),
            keys_only: range.keys_only,
            count_only: range.count_only,
            ..RangeQuery::default()
        };
        let (response, level) = self.map_client_error(self.store.range_with(ReadOptions { level, degrade: false }, query).await).await?;
        let (range, revision) = (response.value.clone(), response.value.revision);
        let kvs = range.kvs.into_iter().map(to_key_value).collect();
        let value = pb::RangeResponse { header: None, kvs, more: range.more, count: range.count as i64 };
        Ok(StampedResponse { response: value, stamp: self.convert_stamp(level, response.stamp, revision) })
    }

    pub(super) async fn put(&self, put: pb::PutRequest) -> CliResult<StampedResponse<pb::PutResponse>> {
        let put = Put { key: put.key, value: put.value, lease: LeaseId(put.lease), prev_kv: put.prev_kv, ..Put::default() };
        let (Reply::Put(reply), stamp) = self.execute(Command::Put(put)).await? else {
            return self.map_client_error(Err(UNEXPECTED_RESPONSE)).await;
        };
        let response = pb::PutResponse { header: None, prev_kv: reply.prev_kv.map(to_key_value) };
        Ok(StampedResponse { response, stamp: Stamp { revision: reply.revision.0, ..stamp } })
    }

    pub(super) async fn delete(&self, delete: pb::DeleteRangeRequest) -> CliResult<StampedResponse<pb::DeleteRangeResponse>> {
        let delete = DeleteRange { key: delete.key, range_end: delete.range_end, prev_kv: delete.prev_kv };
        let (Reply::DeleteRange(reply), stamp) = self.execute(Command::DeleteRange(delete)).await? else {
            return self.map_client_error(Err(UNEXPECTED_RESPONSE)).await;
        };
        let prev_kvs = reply.prev_kvs.into_iter().map(to_key_value).collect();
        let response = pb::DeleteRangeResponse { header: None, deleted: reply.deleted as i64, prev_kvs };
        Ok(StampedResponse { response, stamp: Stamp { revision: reply.revision.0, ..stamp } })
    }

    /// Applies a command. The caller fills in the stamp's revision.
    async fn execute(&self, command: Command) -> CliResult<(Reply, Stamp)> {
        let (reply, confirmation) = self.map_client_error(self.store.execute_confirmed(command).await).await?;
        let unconfirmed = confirmation.map(|confirmation| confirmation.unconfirmed);
        Ok((reply.value, Stamp { unconfirmed, ..self.convert_stamp(Freshness::Strong, reply.stamp, Revision::CURRENT) }))
    }

    /// Compacts up to `revision`, or up to the current revision. Returns that revision, or `None` for a per-key namespace.
    pub(crate) async fn compact(&self, revision: Option<i64>) -> CliResult<Option<i64>> {
        let target_revision = match revision {
            Some(revision) => Revision(revision),
            None => match self.map_client_error(self.store.query(Freshness::Strong, Query::Alarms).await).await?.value {
                Answer::Alarms { revision, .. } => revision,
                _ => return self.map_client_error(Err(UNEXPECTED_RESPONSE)).await,
            },
        };
        match self.store.execute(Command::Compact { revision: target_revision }).await {
            Err(ClientError::Store(KvError::OrderedPerKey)) if revision.is_none() => {
                self.map_client_error(self.store.execute(Command::Forget).await).await.map(|_| None)
            }
            Err(ClientError::Store(KvError::Compacted)) if revision.is_none() => Ok(Some(target_revision.0)),
            response => self.map_client_error(response).await.map(|_| Some(target_revision.0)),
        }
    }

    /// The number of keys in a range.
    pub(crate) async fn count(&self, key: Bytes, range_end: Bytes) -> CliResult<u64> {
        let range = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
        Ok(self.range(Some(Freshness::Strong), &ReadToken::default(), range).await?.response.count.unsigned_abs())
    }

    /// Removes a range of keys, and all history, from the namespace's state.
    pub(crate) async fn erase(&self, key: Bytes, range_end: Bytes) -> CliResult<concur_client::Erased> {
        self.map_client_error(self.store.erase_range(key, range_end).await).await
    }

    pub(crate) async fn list_alarms(&self) -> CliResult<Vec<Alarm>> {
        match self.map_client_error(self.store.query(Freshness::Strong, Query::Alarms).await).await?.value {
            Answer::Alarms { alarms, .. } => Ok(alarms),
            _ => self.map_client_error(Err(UNEXPECTED_RESPONSE)).await,
        }
    }

    pub(crate) async fn disarm_alarm(&self, alarm: Alarm) -> CliResult {
        self.map_client_error(self.store.execute(Command::AlarmDisarm { alarm }).await).await.map(drop)
    }

    pub(crate) async fn watch(self, key: Bytes, range_end: Bytes, revision: u64, previous: bool) -> CliResult<EventStream> {
        let watch = Watch { key, range_end, revision, previous };
        let watcher = self.map_client_error(self.store.watch(watch).await).await?;
        Ok(EventStream { store: self, watcher })
    }

    /// Converts a client error into a failure with the matching exit code.
    pub(crate) fn store(&self) -> &concur_client::Store {
        &self.store
    }

    pub(crate) async fn map_client_error<T>(&self, response: Result<T, ClientError>) -> CliResult<T> {
        let error = match response {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };
        let exit_status = match &error {
            error if error.was_applied() => ExitStatus::Unreachable,
            ClientError::Options(_) | ClientError::Refused(_) => ExitStatus::InvalidInput,
            ClientError::Store(rejection) if matches!(rejection.grpc_code(), 3 | 11 | 12) => ExitStatus::InvalidInput,
            ClientError::Store(_) | ClientError::Compacted { .. } | ClientError::Malformed(_) => ExitStatus::Failure,
            ClientError::NotDone(_) | ClientError::Unknown(_) if self.is_leaderless().await => ExitStatus::NoQuorum,
            ClientError::NotDone(_) | ClientError::Unknown(_) => ExitStatus::Unreachable,
        };
        Err(Failure::new(exit_status, error.to_string()))
    }

    fn convert_stamp(&self, level: Freshness, stamp: concur_client::Stamp, revision: Revision) -> Stamp {
        let mut extra_fields =
            vec![("namespace", stamp.namespace.into()), ("epoch", stamp.epoch.into()), ("position", stamp.position.into())];
        let token = self.store.client().token().to_string();
        for (name, text) in [("region", stamp.region), ("token", token)] {
            if !text.is_empty() {
                extra_fields.push((name, text.into()));
            }
        }
        Stamp { level, revision: revision.0, member: stamp.name, extra_fields, unconfirmed: None }
    }

    /// Whether some members respond, but none of them reports a leader or a quorum.
    async fn is_leaderless(&self) -> bool {
        let member_statuses = self.store.client().status().await;
        let groups = member_statuses.into_iter().filter_map(|(_, status)| status.ok()).flat_map(|status| status.groups);
        let mut leaders = groups.filter(|group| group.namespace == self.namespace).map(|group| group.leader).peekable();
        leaders.peek().is_some() && leaders.all(|leader| leader == 0)
    }
}

/// The events of a watch.
pub(crate) struct EventStream {
    store: NativeStore,
    watcher: Watcher,
}

impl EventStream {
    pub(crate) async fn next(&mut self) -> CliResult<Vec<Event>> {
        let mut changes = self.watcher.next().await;
        if warn_if_interrupted(&changes) {
            changes = self.watcher.next_retrying().await;
        }
        Ok(self.store.map_client_error(changes).await?.into_iter().map(to_event).collect())
    }
}

/// Whether a watch has failed only because of an outage. If so, prints a warning.
pub(crate) fn warn_if_interrupted<T>(result: &Result<T, ClientError>) -> bool {
    let Err(ClientError::NotDone(cause)) = result else { return false };
    print_message(MessageKind::Warning, &format!("the watch is interrupted, and resumes when a member can serve it: {cause}"));
    true
}

fn to_key_value(native_kv: NativeKeyValue) -> KeyValue {
    KeyValue {
        key: native_kv.key,
        value: native_kv.value,
        create_revision: native_kv.create_revision.0,
        mod_revision: native_kv.mod_revision.0,
        version: native_kv.version,
        lease: native_kv.lease.0,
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
