//! A minimal client of ZooKeeper's protocol for the load generator.
//!
//! A client has its own connection and session, and one request in flight, so an operation costs one write and one read. After a broken
//! connection or a timeout, the next call opens a new session.
//!
//! TLS, authentication, watches and retries are not supported. Every failed call is counted.

use std::io::ErrorKind;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use concur_tree::{Acl, TreeError};
use concur_zookeeper::codec::{ConnectRequest, Create, MultiResult, Request, Response, code, create_mode, opcode};

use crate::grpc_client::{CallError, Endpoint};
use crate::workload::{Operation, OperationKind};
use crate::zookeeper_connection::ZooKeeperConnection;

/// The session timeout that a client asks for.
const SESSION_TIMEOUT_MS: i32 = 30_000;
const PASSWORD_BYTES: usize = 16;
const ANY_VERSION: i32 = -1;

/// A client with its own session.
pub(crate) struct ZooKeeperClient {
    endpoint: Endpoint,
    timeout: Duration,
    connection: Option<ZooKeeperConnection>,
}

impl ZooKeeperClient {
    pub(crate) fn new(endpoint: Endpoint, timeout: Duration) -> ZooKeeperClient {
        ZooKeeperClient { endpoint, timeout, connection: None }
    }

    /// Opens a session, and waits until its server has applied all earlier writes.
    pub(crate) async fn connect(&mut self) -> Result<(), CallError> {
        self.call(&Request::Sync { path: "/".into() }).await.map(drop)
    }

    /// Executes an operation. Returns false if a get found no node.
    pub(crate) async fn execute(&mut self, operation: &Operation) -> Result<bool, CallError> {
        let request = match operation.kind {
            OperationKind::Put => set_request(operation),
            OperationKind::Create => create_request(node_path(&operation.key), &operation.value, create_mode::PERSISTENT_SEQUENTIAL),
            OperationKind::Get | OperationKind::GetSerializable => Request::GetData { path: node_path(&operation.key), watch: false },
        };
        match self.call(&request).await {
            Err(error) if error == rejection(TreeError::NoNode) && request.opcode() == opcode::GET_DATA => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Creates the missing ancestors of a key's node.
    pub(crate) async fn create_ancestors(&mut self, key: &[u8]) -> Result<(), CallError> {
        let path = node_path(key);
        for (end, _) in path.match_indices('/').skip(1) {
            self.create_if_missing(&create_request(path[..end].to_owned(), &Bytes::new(), create_mode::PERSISTENT)).await?;
        }
        Ok(())
    }

    /// Creates or overwrites the nodes of `puts`. It takes one multi if none of them exists, and two if all do.
    pub(crate) async fn populate(&mut self, puts: &[Operation]) -> Result<(), CallError> {
        let create = |put: &Operation| create_request(node_path(&put.key), &put.value, create_mode::PERSISTENT);
        match self.call_multi(puts.iter().map(create)).await {
            Err(error) if error == rejection(TreeError::NodeExists) => {}
            result => return result,
        }
        match self.call_multi(puts.iter().map(set_request)).await {
            Err(error) if error == rejection(TreeError::NoNode) => {}
            result => return result,
        }
        for put in puts {
            self.create_if_missing(&create(put)).await?;
        }
        self.call_multi(puts.iter().map(set_request)).await
    }

    /// Awaits `future`, and meanwhile keeps the session alive.
    pub(crate) async fn ping_until<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        while let Some(connection) = &self.connection {
            let ping_interval = Duration::from_millis(connection.session.timeout_ms.unsigned_abs().into()) / 3;
            match tokio::time::timeout(ping_interval, &mut future).await {
                Ok(output) => return output,
                // After a failure, the next operation opens a new session.
                Err(_) => drop(self.call(&Request::Ping).await),
            }
        }
        future.await
    }

    async fn create_if_missing(&mut self, request: &Request) -> Result<(), CallError> {
        match self.call(request).await {
            Err(error) if error != rejection(TreeError::NodeExists) => Err(error),
            _ => Ok(()),
        }
    }

    async fn call_multi(&mut self, requests: impl Iterator<Item = Request>) -> Result<(), CallError> {
        let reply = self.call(&Request::Multi(requests.collect())).await?;
        let Response::Multi(results) = reply else { return Err(CallError::MalformedResponse) };
        results.iter().try_for_each(|result| match *result {
            MultiResult::Error(error) if error != code::OK => Err(CallError::ZooKeeperCode(error)),
            _ => Ok(()),
        })
    }

    /// Sends one request and returns its reply.
    async fn call(&mut self, request: &Request) -> Result<Response, CallError> {
        let exchange = async {
            let connection = match self.connection.take() {
                Some(connection) => connection,
                None => open_session(&self.endpoint).await?,
            };
            self.connection.insert(connection).call(request).await.map_err(|error| match error.kind() {
                ErrorKind::InvalidData => CallError::MalformedResponse,
                _ => CallError::ConnectionBroken,
            })
        };
        let result = tokio::time::timeout(self.timeout, exchange).await.unwrap_or(Err(CallError::Timeout));
        let (header, response) = result.inspect_err(|_| self.close())?;
        if header.error == code::OK { Ok(response) } else { Err(CallError::ZooKeeperCode(header.error)) }
    }

    fn close(&mut self) {
        self.connection.take().into_iter().for_each(ZooKeeperConnection::close);
    }
}

impl Drop for ZooKeeperClient {
    fn drop(&mut self) {
        self.close();
    }
}

async fn open_session(endpoint: &Endpoint) -> Result<ZooKeeperConnection, CallError> {
    let password = Bytes::from_static(&[0; PASSWORD_BYTES]);
    let handshake = ConnectRequest { timeout_ms: SESSION_TIMEOUT_MS, password, read_only: Some(false), ..ConnectRequest::default() };
    let connection = ZooKeeperConnection::open(endpoint.connect().await?, &handshake).await;
    connection.ok().filter(|connection| connection.session.timeout_ms > 0).ok_or(CallError::ConnectFailed)
}

/// Returns the path of a key's node.
pub(crate) fn node_path(key: &[u8]) -> String {
    ["/", &*String::from_utf8_lossy(key.strip_prefix(b"/").unwrap_or(key))].concat()
}

fn set_request(put: &Operation) -> Request {
    Request::SetData { path: node_path(&put.key), data: Some(put.value.clone()), version: ANY_VERSION }
}

fn create_request(path: String, data: &Bytes, flags: i32) -> Request {
    Request::Create(Create { path, data: Some(data.clone()), acl: Acl::open(), flags })
}

fn rejection(error: TreeError) -> CallError {
    CallError::ZooKeeperCode(error.code())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parse;
    use concur_tree::Stat;
    use concur_zookeeper::codec::{ConnectResponse, ReplyHeader};
    use std::collections::BTreeMap;
    use std::io::{Read, Write};
    use std::sync::{Arc, Mutex};

    /// The size of each node's data.
    type Nodes = BTreeMap<String, usize>;

    fn apply(nodes: &mut Nodes, request: &Request) -> Result<Response, TreeError> {
        let size = |data: &Option<Bytes>| data.as_ref().map_or(0, Bytes::len);
        match request {
            Request::Create(Create { path, data, flags, .. }) => {
                let path = if *flags == create_mode::PERSISTENT { path.clone() } else { format!("{path}-{}", nodes.len()) };
                match path.rsplit_once('/').unwrap().0 {
                    parent if !parent.is_empty() && !nodes.contains_key(parent) => Err(TreeError::NoNode),
                    _ if nodes.contains_key(&path) => Err(TreeError::NodeExists),
                    _ => {
                        nodes.insert(path.clone(), size(data));
                        Ok(Response::Path(path))
                    }
                }
            }
            Request::SetData { path, data, .. } => {
                *nodes.get_mut(path).ok_or(TreeError::NoNode)? = size(data);
                Ok(Response::Stat(Stat::default()))
            }
            Request::GetData { path, .. } => {
                let data = vec![0; *nodes.get(path).ok_or(TreeError::NoNode)?];
                Ok(Response::Data { data: Some(data.into()), stat: Stat::default() })
            }
            Request::Multi(requests) => {
                let mut changed = nodes.clone();
                let result = |request: &Request| match apply(&mut changed, request) {
                    Ok(response) => MultiResult::Success { opcode: request.opcode(), response },
                    Err(error) => MultiResult::Error(error.code()),
                };
                let results: Vec<_> = requests.iter().map(result).collect();
                if results.iter().all(|result| matches!(result, MultiResult::Success { .. })) {
                    *nodes = changed;
                }
                Ok(Response::Multi(results))
            }
            Request::Sync { path } => Ok(Response::Path(path.clone())),
            _ => Ok(Response::Empty),
        }
    }

    fn serve(mut socket: std::net::TcpStream, nodes: &Mutex<Nodes>) -> std::io::Result<()> {
        let mut has_session = false;
        loop {
            let mut prefix = [0; 4];
            socket.read_exact(&mut prefix)?;
            let mut frame = vec![0; u32::from_be_bytes(prefix) as usize];
            socket.read_exact(&mut frame)?;
            if !std::mem::replace(&mut has_session, true) {
                let timeout_ms = ConnectRequest::decode(&frame.into()).unwrap().timeout_ms;
                socket.write_all(&ConnectResponse { timeout_ms, session: 1, ..ConnectResponse::default() }.encode())?;
                continue;
            }
            let (xid, request) = Request::decode(&frame.into()).unwrap();
            let result = apply(&mut nodes.lock().unwrap(), &request);
            let error = result.as_ref().map_or_else(|error| error.code(), |_| code::OK);
            socket.write_all(&result.unwrap_or(Response::Empty).encode(ReplyHeader { xid, zxid: 1, error }))?;
        }
    }

    #[test]
    fn workloads_populate_set_get_and_create_nodes() {
        let (listener, nodes) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Mutex::new(Nodes::new())));
        let (address, server_nodes) = (listener.local_addr().unwrap(), nodes.clone());
        std::thread::spawn(move || {
            for socket in listener.incoming() {
                let nodes = server_nodes.clone();
                std::thread::spawn(move || serve(socket?, &nodes));
            }
        });
        let measure = |flags: &str| {
            let line = format!("--zookeeper --endpoints {address} --key-prefix a/b/ --warm-up 0s -n 20 {flags}");
            crate::measure(&parse(&line).unwrap()).unwrap()
        };
        let count_of_size = |size| nodes.lock().unwrap().values().filter(|&&actual| actual == size).count();

        assert_eq!(measure("-c 1 --no-fill").errors, BTreeMap::from([("no-node".to_owned(), 20)]));
        assert_eq!(measure("-c 1 --no-fill --workload get").missing, 20);
        let sets = measure("-c 1 --workload set --keys 150");
        assert_eq!((sets.operations, sets.errors_total(), count_of_size(256)), (20, 0, 150));
        let gets = measure("-c 5 --workload get --keys 250 --value-bytes 3000 --rate 5000");
        assert_eq!((gets.connections, gets.missing, gets.errors_total(), count_of_size(3000)), (5, 0, 0, 250));
        let creates = measure("-c 1 --workload create --value-bytes 7");
        assert_eq!((creates.operations, count_of_size(7)), (20, 20));
    }

    #[test]
    fn flags_of_the_other_protocol_are_refused_by_name() {
        let cases = [
            ("--zookeeper --connections 2", "--connections"),
            ("--zookeeper --client-region eu", "--client-region"),
            ("--zookeeper --workload get-serializable", "get-serializable"),
            ("--zookeeper --key-prefix a//", "--key-prefix"),
            ("--workload create", "--zookeeper"),
        ];
        for (flags, name) in cases {
            let error = crate::build_plan(&parse(flags).unwrap()).unwrap_err();
            assert!(error.exit_code() == 3 && error.to_string().contains(name), "{flags}: {error}");
        }
        assert_eq!(parse("--zookeeper").unwrap().endpoints, [Endpoint::loopback(2181)]);
    }
}
