//! The workload of the partition tests: etcd clients on every member that record their attempts and the responses.

use super::model::{Change, History, Outcome};
use crate::registers::{CallResult, with_timeout};
use bytes::Bytes;
use concur_base::Rng;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use concur_proto::etcdserverpb::request_op::Request;
use concur_proto::etcdserverpb::response_op::Response;
use concur_proto::etcdserverpb::watch_request::RequestUnion;
use concur_proto::mvccpb::KeyValue;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

pub(crate) type SharedHistory = Rc<RefCell<History>>;

const KEY_COUNT: u64 = 12;
const LEASE_TTL: Duration = Duration::from_secs(2);

fn header_revision(header: Option<&pb::ResponseHeader>) -> i64 {
    header.expect("a response has a header").revision
}

pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) channels: Vec<Channel>,
    pub(crate) history: SharedHistory,
    pub(crate) rng: Rng,
    /// A counter that makes every written value unique.
    pub(crate) call_count: u64,
    /// The key that was read last, and its modification revision.
    pub(crate) last_read: (Bytes, i64),
}

impl Client {
    /// Issues calls forever. A failed call has an unknown outcome, and the next call goes to another member.
    pub(crate) async fn run(mut self) {
        let mut member = self.id as usize % self.channels.len();
        loop {
            self.call_count += 1;
            let key = Bytes::from(format!("k/{}", self.rng.below(KEY_COUNT)));
            let channel = self.channels[member].clone();
            let result = match self.rng.below(100) {
                0..40 => self.put(channel, key).await,
                40..55 => self.delete(channel, key).await,
                55..80 => self.txn(channel, key).await,
                80..97 => self.get(channel, key).await,
                _ => self.put_with_lease(channel).await,
            };
            if result.is_err() {
                member = (member + 1) % self.channels.len();
            }
            tokio::task::yield_now().await;
        }
    }

    fn known_revision(&self) -> i64 {
        self.history.borrow().known_revision
    }

    fn unique_value(&self) -> Bytes {
        Bytes::from(format!("{}/{}", self.id, self.call_count))
    }

    fn record_attempt(&self, changes: &[Change]) {
        self.history.borrow_mut().attempted_writes.extend(changes.iter().cloned());
    }

    async fn put(&mut self, channel: Channel, key: Bytes) -> CallResult<()> {
        let (known_revision, value) = (self.known_revision(), self.unique_value());
        let changes = vec![(key.clone(), Some(value.clone()))];
        self.record_attempt(&changes);
        let request = pb::PutRequest { key: key.clone(), value, prev_kv: true, ..pb::PutRequest::default() };
        let reply = with_timeout(pb::kv_client::KvClient::new(channel).put(request)).await?.into_inner();
        let outcome = Outcome::Write { changes, previous_entry: Some((key, reply.prev_kv)), comparison: None };
        self.history.borrow_mut().record_response(known_revision, header_revision(reply.header.as_ref()), outcome);
        Ok(())
    }

    async fn delete(&mut self, channel: Channel, key: Bytes) -> CallResult<()> {
        let known_revision = self.known_revision();
        let request = pb::DeleteRangeRequest { key: key.clone(), prev_kv: true, ..pb::DeleteRangeRequest::default() };
        *self.history.borrow_mut().pending_deletes.entry(key.clone()).or_default() += 1;
        let reply = with_timeout(pb::kv_client::KvClient::new(channel).delete_range(request)).await?.into_inner();
        let mut history = self.history.borrow_mut();
        *history.pending_deletes.get_mut(&key).expect("the delete was recorded as pending") -= 1;
        let outcome = if reply.deleted == 0 {
            Outcome::Read { key, entry: None, expected_revision: None }
        } else {
            let previous_entry = Some((key.clone(), reply.prev_kvs.into_iter().next()));
            Outcome::Write { changes: vec![(key, None)], previous_entry, comparison: None }
        };
        history.record_response(known_revision, header_revision(reply.header.as_ref()), outcome);
        Ok(())
    }

    /// Writes two keys if one of them is unchanged since it was last read, and otherwise reads that key.
    async fn txn(&mut self, channel: Channel, key: Bytes) -> CallResult<()> {
        let (known_revision, value, client_key) = (self.known_revision(), self.unique_value(), Bytes::from(format!("own/{}", self.id)));
        let (key, expected_revision) = if self.last_read.0.is_empty() { (key, 0) } else { std::mem::take(&mut self.last_read) };
        let put = |key: &Bytes| pb::PutRequest { key: key.clone(), value: value.clone(), ..pb::PutRequest::default() };
        let op = |request| pb::RequestOp { request: Some(request) };
        let compare = pb::Compare {
            key: key.clone(),
            result: CompareResult::Equal as i32,
            target: CompareTarget::Mod as i32,
            target_union: Some(TargetUnion::ModRevision(expected_revision)),
            ..pb::Compare::default()
        };
        let range = pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() };
        let request = pb::TxnRequest {
            compare: vec![compare],
            success: vec![op(Request::RequestPut(put(&key))), op(Request::RequestPut(put(&client_key)))],
            failure: vec![op(Request::RequestRange(range))],
        };
        let changes = vec![(key.clone(), Some(value.clone())), (client_key, Some(value.clone()))];
        self.record_attempt(&changes);
        let reply = with_timeout(pb::kv_client::KvClient::new(channel).txn(request)).await?.into_inner();
        let revision = header_revision(reply.header.as_ref());
        let outcome = if reply.succeeded {
            Outcome::Write { changes, previous_entry: None, comparison: Some((key, expected_revision)) }
        } else {
            let entry = match reply.responses.into_iter().next().and_then(|op| op.response) {
                Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
                _ => return Err("the failed transaction has no range response".into()),
            };
            self.last_read = (key.clone(), entry.as_ref().map_or(0, |kv: &KeyValue| kv.mod_revision));
            Outcome::Read { key, entry, expected_revision: Some(expected_revision) }
        };
        self.history.borrow_mut().record_response(known_revision, revision, outcome);
        Ok(())
    }

    async fn get(&mut self, channel: Channel, key: Bytes) -> CallResult<()> {
        let known_revision = self.known_revision();
        let request = pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() };
        let reply = with_timeout(pb::kv_client::KvClient::new(channel).range(request)).await?.into_inner();
        let entry = reply.kvs.into_iter().next();
        self.last_read = (key.clone(), entry.as_ref().map_or(0, |kv| kv.mod_revision));
        self.history.borrow_mut().record_response(
            known_revision,
            header_revision(reply.header.as_ref()),
            Outcome::Read { key, entry, expected_revision: None },
        );
        Ok(())
    }

    /// Writes a leased key, which must not be deleted before its TTL.
    async fn put_with_lease(&mut self, channel: Channel) -> CallResult<()> {
        let requested_at = Instant::now();
        let request = pb::LeaseGrantRequest { ttl: LEASE_TTL.as_secs() as i64, id: 0 };
        let lease = with_timeout(pb::lease_client::LeaseClient::new(channel.clone()).lease_grant(request)).await?.into_inner();
        let (known_revision, key, value) =
            (self.known_revision(), Bytes::from(format!("lease/{}/{}", self.id, self.call_count)), self.unique_value());
        let changes = vec![(key.clone(), Some(value.clone()))];
        self.record_attempt(&changes);
        self.history.borrow_mut().record_lease(&key, requested_at, LEASE_TTL);
        let request = pb::PutRequest { key, value, lease: lease.id, ..pb::PutRequest::default() };
        let reply = with_timeout(pb::kv_client::KvClient::new(channel).put(request)).await?.into_inner();
        let outcome = Outcome::Write { changes, previous_entry: None, comparison: None };
        self.history.borrow_mut().record_response(known_revision, header_revision(reply.header.as_ref()), outcome);
        Ok(())
    }
}

/// Watches all keys on one member, resuming after each disconnection.
pub(crate) async fn run_watcher(member: usize, channel: Channel, history: SharedHistory) {
    loop {
        let _ = watch_once(member, channel.clone(), &history).await;
        tokio::time::sleep(concur_testkit::POLL_INTERVAL).await;
    }
}

async fn watch_once(member: usize, channel: Channel, history: &SharedHistory) -> Result<(), tonic::Status> {
    let zero_byte = Bytes::from_static(b"\0");
    let start_revision = history.borrow().next_watch_revision(member);
    let create =
        pb::WatchCreateRequest { key: zero_byte.clone(), range_end: zero_byte, start_revision, ..pb::WatchCreateRequest::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    // Keep the request stream open.
    let requests = tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
    let mut client = pb::watch_client::WatchClient::new(channel).max_decoding_message_size(64 << 20);
    let mut responses = client.watch(requests).await?.into_inner();
    while let Some(outcome) = responses.message().await? {
        if outcome.canceled {
            history.borrow_mut().violations.push(format!("n{member} cancelled a watch from revision {start_revision}: {outcome:?}"));
            return Ok(());
        }
        history.borrow_mut().record_events(member, outcome.events);
    }
    Ok(())
}

/// Periodically compacts the revisions that every watch has delivered.
pub(crate) async fn run_compactor(channels: Vec<Channel>, history: SharedHistory, mut rng: Rng) {
    let mut compacted_revision = 1;
    loop {
        let delivered_revision = (0..channels.len()).map(|member| history.borrow().next_watch_revision(member)).min().unwrap_or(2) - 1;
        if delivered_revision > compacted_revision + 300 {
            let channel = channels[rng.below(channels.len() as u64) as usize].clone();
            let request = pb::CompactionRequest { revision: delivered_revision, physical: false };
            if with_timeout(pb::kv_client::KvClient::new(channel).compact(request)).await.is_ok() {
                compacted_revision = delivered_revision;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
