//! `ServerHandle` holds the connections, watch streams and bindings of one of the two compared servers.

use crate::call::Call;
use crate::symbolic::Bindings;
use crate::watch_stream::{Notification, WatchStream};
use concur_proto::etcdserverpb as pb;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A server's reply to a call.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    Range(pb::RangeResponse),
    Put(pb::PutResponse),
    Delete(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compact(pb::CompactionResponse),
    Grant(pb::LeaseGrantResponse),
    Revoke(pb::LeaseRevokeResponse),
    TimeToLive(pb::LeaseTimeToLiveResponse),
    KeepAlive(pb::LeaseKeepAliveResponse),
    Leases(pb::LeaseLeasesResponse),
    /// Watch notifications, and whether a progress request got a response.
    Watch(Vec<Notification>, Option<bool>),
    /// An error status: its code and message.
    Rejected(tonic::Code, String),
    /// A protocol violation or timeout, which always counts as a difference.
    Violation(String),
}

pub(crate) type ReplyFuture = Pin<Box<dyn Future<Output = Reply> + Send>>;

/// The client state for one server.
pub(crate) struct ServerHandle {
    pub(crate) bindings: Bindings,
    pub(crate) streams: BTreeMap<u8, WatchStream>,
    channels: Vec<Channel>,
    /// The member that acknowledged the last successful write, and has therefore applied it.
    last_applied_member: usize,
    /// The member to which the last write was sent.
    last_write_member: usize,
}

impl ServerHandle {
    /// Connects to all members.
    pub(crate) async fn connect(endpoints: &[String]) -> Result<Self, String> {
        let mut channels = Vec::new();
        for endpoint in endpoints {
            let parsed_endpoint = Endpoint::from_shared(endpoint.clone()).map_err(|error| format!("{endpoint}: {error}"))?;
            // Use flow-control windows large enough for the largest responses.
            let parsed_endpoint =
                parsed_endpoint.initial_connection_window_size(16 << 20).initial_stream_window_size(8 << 20).tcp_nodelay(true);
            channels.push(parsed_endpoint.connect().await.map_err(|error| format!("{endpoint}: {error:?}"))?);
        }
        Ok(Self { bindings: Bindings::default(), streams: BTreeMap::new(), channels, last_applied_member: 0, last_write_member: 0 })
    }

    /// Returns the version that the server reports.
    pub(crate) async fn version(&self) -> Result<String, Status> {
        let mut maintenance = MaintenanceClient::new(self.channels[0].clone());
        maintenance.status(pb::StatusRequest {}).await.map(|status| status.into_inner().version)
    }

    /// Returns the current revision.
    pub(crate) async fn revision(&self) -> Result<i64, Status> {
        let range = pb::RangeRequest { key: vec![0].into(), count_only: true, ..Default::default() };
        let reply = self.kv(0).range(range).await?.into_inner();
        Ok(reply.header.map_or(0, |header| header.revision))
    }

    /// Selects the member for a call, round-robin. A serializable read goes to the member that applied the last write.
    fn select_member(&self, call: &Call, index: usize) -> usize {
        if call.is_serializable() { self.last_applied_member } else { index % self.channels.len() }
    }

    pub(crate) fn kv(&self, member: usize) -> KvClient<Channel> {
        KvClient::new(self.channels[member].clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    fn lease(&self, member: usize) -> LeaseClient<Channel> {
        LeaseClient::new(self.channels[member].clone()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(crate) fn channel(&self, member: usize) -> Channel {
        self.channels[member % self.channels.len()].clone()
    }

    /// Records that the member to which the last write was sent has applied it.
    pub(crate) fn record_write(&mut self) {
        self.last_applied_member = self.last_write_member;
    }

    /// Sends a call that has a single reply. Watch calls are not supported.
    pub(crate) fn send(&mut self, call: &Call, index: usize) -> ReplyFuture {
        let member = self.select_member(call, index);
        if !call.is_read_only() {
            self.last_write_member = member;
        }
        let (mut kv, mut lease, bindings) = (self.kv(member), self.lease(member), &self.bindings);
        let future: ReplyFuture = match call {
            Call::Range(range) => {
                let range = bindings.resolve_range(range);
                Box::pin(async move { into_reply(kv.range(range).await, Reply::Range) })
            }
            Call::RangeStream(range) => {
                let range = bindings.resolve_range(range);
                Box::pin(async move { range_stream(&mut kv, range).await })
            }
            Call::Put(put) => {
                let put = bindings.resolve_put(put);
                Box::pin(async move { into_reply(kv.put(put).await, Reply::Put) })
            }
            Call::Delete(delete) => {
                let delete = delete.clone();
                Box::pin(async move { into_reply(kv.delete_range(delete).await, Reply::Delete) })
            }
            Call::Txn(txn) => {
                let txn = bindings.resolve_txn(txn);
                Box::pin(async move { into_reply(kv.txn(txn).await, Reply::Txn) })
            }
            Call::Compact(compact) => {
                let compact = pb::CompactionRequest { revision: bindings.resolve(compact.revision), ..*compact };
                Box::pin(async move { into_reply(kv.compact(compact).await, Reply::Compact) })
            }
            Call::GrantLease(grant) => {
                let grant = *grant;
                Box::pin(async move { into_reply(lease.lease_grant(grant).await, Reply::Grant) })
            }
            Call::GrantAndRevoke(grant) => {
                let grant = *grant;
                Box::pin(async move { grant_and_revoke(&mut lease, grant).await })
            }
            Call::RevokeLease(id) => {
                let id = bindings.resolve(*id);
                Box::pin(async move { into_reply(lease.lease_revoke(pb::LeaseRevokeRequest { id }).await, Reply::Revoke) })
            }
            Call::TimeToLive(request) => {
                let request = pb::LeaseTimeToLiveRequest { id: bindings.resolve(request.id), ..*request };
                Box::pin(async move { into_reply(lease.lease_time_to_live(request).await, Reply::TimeToLive) })
            }
            Call::KeepAlive(id) => {
                let id = bindings.resolve(*id);
                Box::pin(async move { keep_alive(&mut lease, id).await })
            }
            Call::Leases => Box::pin(async move { into_reply(lease.lease_leases(pb::LeaseLeasesRequest {}).await, Reply::Leases) }),
            Call::Watch(..) | Call::CancelWatch(..) | Call::RequestProgress(_) | Call::SyncWatches => {
                Box::pin(std::future::ready(Reply::Violation(format!("{call} is not a unary call"))))
            }
        };
        Box::pin(async move {
            let on_timeout = |_| Reply::Violation(format!("no response within {CALL_TIMEOUT:?}"));
            tokio::time::timeout(CALL_TIMEOUT, future).await.unwrap_or_else(on_timeout)
        })
    }
}

fn rejection_reply(status: &Status) -> Reply {
    Reply::Rejected(status.code(), status.message().to_owned())
}

fn into_reply<T>(result: Result<Response<T>, Status>, to_reply: fn(T) -> Reply) -> Reply {
    result.map_or_else(|status| rejection_reply(&status), |response| to_reply(response.into_inner()))
}

async fn keep_alive(lease: &mut LeaseClient<Channel>, id: i64) -> Reply {
    let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut stream = match lease.lease_keep_alive(requests).await {
        Ok(response) => response.into_inner(),
        Err(status) => return rejection_reply(&status),
    };
    let first_response = match stream.message().await {
        Ok(Some(first_response)) => first_response,
        Ok(None) => return Reply::Violation("a keep-alive got no response".into()),
        Err(status) => return rejection_reply(&status),
    };
    match stream.message().await {
        Ok(None) => Reply::KeepAlive(first_response),
        Ok(Some(second_response)) => Reply::Violation(format!("a keep-alive got a second response: {second_response:?}")),
        Err(status) => rejection_reply(&status),
    }
}

/// Grants a lease and revokes it. Returns the grant's reply, unless the revocation fails.
async fn grant_and_revoke(lease: &mut LeaseClient<Channel>, grant: pb::LeaseGrantRequest) -> Reply {
    let grant_response = match lease.lease_grant(grant).await {
        Ok(grant_response) => grant_response.into_inner(),
        Err(status) => return rejection_reply(&status),
    };
    match lease.lease_revoke(pb::LeaseRevokeRequest { id: grant_response.id }).await {
        // The lease is already revoked, so its server-assigned ID is never used again.
        Ok(_) if grant.id == 0 && grant_response.id > 0 => Reply::Grant(pb::LeaseGrantResponse { id: 0, ..grant_response }),
        Ok(_) => Reply::Grant(grant_response),
        Err(status) => rejection_reply(&status),
    }
}

/// Merges all chunks into one reply, as a client would, and validates their structure.
async fn range_stream(kv: &mut KvClient<Channel>, range: pb::RangeRequest) -> Reply {
    let mut stream = match kv.range_stream(range).await {
        Ok(response) => response.into_inner(),
        Err(status) => return rejection_reply(&status),
    };
    let (mut merged_response, mut has_ended) = (pb::RangeResponse::default(), false);
    loop {
        let chunk = match stream.message().await {
            Ok(Some(chunk)) => chunk.range_response.unwrap_or_default(),
            Ok(None) if has_ended => return Reply::Range(merged_response),
            Ok(None) => return Reply::Violation("a streamed range ended without its last chunk".into()),
            Err(status) => return rejection_reply(&status),
        };
        if has_ended {
            return Reply::Violation(format!("a chunk arrived after the last one: {chunk:?}"));
        }
        merged_response.kvs.extend(chunk.kvs);
        has_ended = chunk.header.is_some();
        if !has_ended && (chunk.more || chunk.count != 0) {
            return Reply::Violation("`more` or `count` is set before the last chunk".into());
        }
        (merged_response.header, merged_response.more, merged_response.count) = (chunk.header, chunk.more, chunk.count);
    }
}
