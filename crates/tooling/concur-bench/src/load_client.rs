//! `LoadClient` executes a run's operations in any protocol. This module also connects the clients and populates the key space.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use concur_client::{ClientError, Level, Options, Store};
use concur_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use tokio::task::JoinSet;
use tonic::Code;

use crate::BenchError;
use crate::grpc_client::{CallError, Endpoint, RpcMethod, SharedConnection, UnaryClient};
use crate::workload::{Operation, OperationGenerator, OperationKind, Workload, WorkloadSpec};
use crate::zookeeper_client::ZooKeeperClient;

/// The number of clients that populate the key space through etcd's API, with one put each in flight.
const POPULATE_CLIENT_COUNT: u64 = 64;
/// The number of sessions that populate a tree, with one multi each in flight.
const POPULATE_SESSION_COUNT: usize = 12;
const MULTI_NODES_MAX: usize = 100;
/// The total size of a multi's paths and values, well below ZooKeeper's default `jute.maxbuffer`.
const MULTI_BYTES_MAX: usize = 256 << 10;
/// The number of sessions that a thread opens at once. ZooKeeper's listen backlog is 50.
const CONCURRENT_HANDSHAKES_MAX: usize = 32;
const READY_KEY: &[u8] = b"bench-ready";

/// The protocol in which clients talk to the servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    /// etcd's v3 API.
    Etcd,
    /// Concur's own API, through `concur-client`.
    Native,
    /// ZooKeeper's protocol.
    ZooKeeper,
}

/// How clients reach the servers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Connector<'a> {
    pub(crate) protocol: ClientProtocol,
    pub(crate) endpoints: &'a [Endpoint],
    pub(crate) profile_options: Option<&'a Options>,
    pub(crate) client_region: Option<&'a str>,
    /// The number of connections that etcd clients share.
    pub(crate) connection_count: usize,
    pub(crate) timeout: Duration,
}

/// One client of a run.
pub(crate) enum LoadClient {
    Etcd(Box<UnaryClient>),
    Native(Store),
    ZooKeeper(Box<ZooKeeperClient>),
}

/// Whether a get found its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyLookup {
    Hit,
    Miss,
}

impl LoadClient {
    pub(crate) async fn execute(&mut self, operation: &Operation) -> Result<KeyLookup, CallError> {
        match self {
            LoadClient::Etcd(client) => execute_in_etcd(client, operation).await,
            LoadClient::Native(store) => execute_natively(store, operation).await.map_err(|error| to_call_error(&error)),
            LoadClient::ZooKeeper(client) => Ok(if client.execute(operation).await? { KeyLookup::Hit } else { KeyLookup::Miss }),
        }
    }

    /// Awaits `future`, and meanwhile keeps the client's session alive.
    pub(crate) async fn idle_until<T>(&mut self, future: impl Future<Output = T>) -> T {
        match self {
            LoadClient::Etcd(_) | LoadClient::Native(_) => future.await,
            LoadClient::ZooKeeper(client) => client.ping_until(future).await,
        }
    }
}

impl Connector<'_> {
    /// Connects the given clients. Connections are assigned to endpoints, and clients to connections, round-robin.
    pub(crate) async fn connect(self, client_indices: impl Iterator<Item = usize>) -> Result<Vec<(usize, LoadClient)>, BenchError> {
        if self.protocol == ClientProtocol::ZooKeeper {
            let sessions = self.open_sessions(client_indices).await?;
            return Ok(sessions.into_iter().map(|(index, client)| (index, LoadClient::ZooKeeper(Box::new(client)))).collect());
        }
        if self.protocol == ClientProtocol::Native {
            let store = self.open_store().await?;
            return Ok(client_indices.map(|index| (index, LoadClient::Native(store.clone()))).collect());
        }
        let connections: Vec<Arc<SharedConnection>> = (0..self.connection_count)
            .map(|connection_index| SharedConnection::new(self.endpoint(connection_index), self.timeout))
            .collect();
        let mut clients = Vec::new();
        for client_index in client_indices {
            let connection_index = client_index % connections.len();
            let mut client = UnaryClient::new(connections[connection_index].clone(), self.timeout).in_region(self.client_region);
            client.connect().await.map_err(|_| BenchError::ServerUnreachable(self.endpoint(connection_index)))?;
            clients.push((client_index, LoadClient::Etcd(Box::new(client))));
        }
        Ok(clients)
    }

    /// Writes every key once. For the create workload, it creates only the parent node.
    pub(crate) async fn populate(self, spec: &WorkloadSpec, seed: u64) -> Result<(), BenchError> {
        let generator = |client_index: usize| OperationGenerator::new(spec, seed, u64::MAX - 1 - client_index as u64);
        let failure = |error: CallError| BenchError::MeasurementFailed(format!("cannot populate the key space: {error}"));
        let mut tasks = JoinSet::<Result<(), CallError>>::new();
        if self.protocol != ClientProtocol::ZooKeeper {
            let client_count = POPULATE_CLIENT_COUNT.min(spec.key_count) as usize;
            let connector = Connector { connection_count: self.endpoints.len(), ..self };
            for (client_index, mut client) in connector.connect(0..client_count).await? {
                let (mut operations, keys) = (generator(client_index), (client_index as u64..spec.key_count).step_by(client_count));
                tasks.spawn(async move {
                    for key in keys {
                        client.execute(&operations.populate_operation(key)).await?;
                    }
                    Ok(())
                });
            }
        } else {
            let key_count = if spec.workload == Workload::Create { 0 } else { spec.key_count };
            let batch_len = (MULTI_BYTES_MAX / (spec.key(0).len() + spec.value_bytes)).clamp(1, MULTI_NODES_MAX);
            let mut sessions = self.open_sessions(0..POPULATE_SESSION_COUNT).await?;
            sessions[0].1.create_ancestors(&spec.key(0)).await.map_err(failure)?;
            for (client_index, mut client) in sessions {
                let mut operations = generator(client_index);
                let first_keys = ((client_index * batch_len) as u64..key_count).step_by(POPULATE_SESSION_COUNT * batch_len);
                tasks.spawn(async move {
                    for first_key in first_keys {
                        let puts: Vec<_> = (first_key..key_count).take(batch_len).map(|key| operations.populate_operation(key)).collect();
                        client.populate(&puts).await?;
                    }
                    Ok(())
                });
            }
        }
        while let Some(join_result) = tasks.join_next().await {
            join_result
                .map_err(|_| BenchError::MeasurementFailed("a client panicked while populating the key space".into()))?
                .map_err(failure)?;
        }
        Ok(())
    }

    /// Opens the native client, and checks that the servers answer it.
    async fn open_store(self) -> Result<Store, BenchError> {
        // A profile lists all nodes, of which some may be down.
        let required_endpoints = if self.profile_options.is_some() { &[] } else { self.endpoints };
        for endpoint in required_endpoints {
            let socket = tokio::time::timeout(self.timeout, endpoint.connect()).await;
            socket.ok().and_then(Result::ok).ok_or_else(|| BenchError::ServerUnreachable(endpoint.clone()))?;
        }
        let region = self.client_region.unwrap_or_default().into();
        let connection = self.profile_options.cloned().unwrap_or_else(|| Options::new(self.endpoints.iter().map(Endpoint::to_string)));
        let options = Options { timeout: self.timeout, region, ..connection };
        let store = Store::open(options).map_err(|error| BenchError::InvalidArgument(error.to_string()))?;
        match store.get(READY_KEY).await {
            Ok(_) => Ok(store),
            Err(error) => {
                Err(BenchError::MeasurementFailed(format!("--native needs a store of Concur, but the first read failed: {error}")))
            }
        }
    }

    async fn open_sessions(self, mut client_indices: impl Iterator<Item = usize>) -> Result<Vec<(usize, ZooKeeperClient)>, BenchError> {
        let (mut handshakes, mut clients) = (JoinSet::new(), Vec::new());
        loop {
            for client_index in client_indices.by_ref().take(CONCURRENT_HANDSHAKES_MAX - handshakes.len()) {
                let mut client = ZooKeeperClient::new(self.endpoint(client_index), self.timeout);
                handshakes.spawn(async move { (client_index, client.connect().await.map(|()| client)) });
            }
            let Some(join_result) = handshakes.join_next().await else { return Ok(clients) };
            let (client_index, result) =
                join_result.map_err(|_| BenchError::MeasurementFailed("a client panicked while connecting".into()))?;
            let refusal =
                |error: CallError| BenchError::SessionRefused { endpoint: self.endpoint(client_index), reason: error.to_string() };
            clients.push((client_index, result.map_err(refusal)?));
        }
    }

    fn endpoint(self, connection_index: usize) -> Endpoint {
        self.endpoints[connection_index % self.endpoints.len()].clone()
    }
}

/// Writes one key through an endpoint of etcd's API. A server that acknowledges the write is ready.
pub async fn check_ready(endpoint: &Endpoint, timeout: Duration) -> Result<(), CallError> {
    let mut client = UnaryClient::new(SharedConnection::new(endpoint.clone(), timeout), timeout);
    let operation = Operation { kind: OperationKind::Put, key: Bytes::from_static(READY_KEY), value: Bytes::new() };
    execute_in_etcd(&mut client, &operation).await.map(|_| ())
}

async fn execute_natively(store: &Store, operation: &Operation) -> Result<KeyLookup, ClientError> {
    if operation.kind.is_write() {
        return store.put(&operation.key, &operation.value).await.map(|_| KeyLookup::Hit);
    }
    let level = if operation.kind == OperationKind::GetSerializable { Level::Eventual } else { Level::Strong };
    Ok(if store.get(&operation.key).level(level).await?.is_some() { KeyLookup::Hit } else { KeyLookup::Miss })
}

/// Reports count the native client's errors under the nearest gRPC status.
fn to_call_error(error: &ClientError) -> CallError {
    match error {
        ClientError::NotDone(_) => CallError::Status(Code::Unavailable as u16),
        ClientError::Unknown(_) => CallError::Status(Code::Unknown as u16),
        ClientError::Malformed(_) => CallError::MalformedResponse,
        _ => CallError::Status(Code::FailedPrecondition as u16),
    }
}

async fn execute_in_etcd(client: &mut UnaryClient, operation: &Operation) -> Result<KeyLookup, CallError> {
    let (key, value) = (operation.key.clone(), operation.value.clone());
    if operation.kind.is_write() {
        let response: PutResponse = client.call(RpcMethod::Put, &PutRequest { key, value, ..PutRequest::default() }).await?;
        return response.header.map(|_| KeyLookup::Hit).ok_or(CallError::MalformedResponse);
    }
    let request = RangeRequest { key, serializable: operation.kind == OperationKind::GetSerializable, ..RangeRequest::default() };
    let response: RangeResponse = client.call(RpcMethod::Range, &request).await?;
    Ok(if response.kvs.is_empty() { KeyLookup::Miss } else { KeyLookup::Hit })
}
