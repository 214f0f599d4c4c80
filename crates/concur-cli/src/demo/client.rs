//! A minimal etcd API client for the tour.

use bytes::Bytes;
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest, StatusResponse};
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// A client of one node. It reconnects automatically.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    kv: KvClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
    timeout: Duration,
}

impl Client {
    /// Creates a client of the node on `port`, with a `timeout` for each call. Must be called within a runtime.
    pub(crate) fn new(port: u16, timeout: Duration) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("the URI is valid for any port");
        let channel = endpoint.tcp_nodelay(true).connect_timeout(timeout).connect_lazy();
        let message_bytes_max = 64 << 20;
        let kv = KvClient::new(channel.clone()).max_decoding_message_size(message_bytes_max);
        Self { kv, maintenance: MaintenanceClient::new(channel), timeout }
    }

    /// Writes a key and returns the revision.
    pub(crate) async fn put(&mut self, key: &str, value: &str) -> Result<i64, Status> {
        let request = PutRequest { key: to_bytes(key), value: to_bytes(value), ..PutRequest::default() };
        let response = with_timeout(self.timeout, self.kv.put(request)).await?;
        Ok(response.into_inner().header.map_or(0, |header| header.revision))
    }

    /// Reads one key, linearizably.
    pub(crate) async fn get(&mut self, key: &str) -> Result<Option<Bytes>, Status> {
        let request = RangeRequest { key: to_bytes(key), ..RangeRequest::default() };
        let response = with_timeout(self.timeout, self.kv.range(request)).await?;
        Ok(response.into_inner().kvs.into_iter().next().map(|kv| kv.value))
    }

    /// Reads all keys under a prefix, from this node's local state.
    pub(crate) async fn scan_prefix(&mut self, prefix: &str) -> Result<BTreeMap<Bytes, Bytes>, Status> {
        let range_end = concur_base::helpers::prefix_end(prefix.as_bytes()).into();
        let request = RangeRequest { key: to_bytes(prefix), range_end, serializable: true, ..RangeRequest::default() };
        let response = with_timeout(self.timeout * 5, self.kv.range(request)).await?;
        Ok(response.into_inner().kvs.into_iter().map(|kv| (kv.key, kv.value)).collect())
    }

    /// Returns the node's status.
    pub(crate) async fn status(&mut self) -> Result<StatusResponse, Status> {
        Ok(with_timeout(self.timeout, self.maintenance.status(StatusRequest {})).await?.into_inner())
    }
}

async fn with_timeout<T>(timeout: Duration, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out")))
}

fn to_bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
