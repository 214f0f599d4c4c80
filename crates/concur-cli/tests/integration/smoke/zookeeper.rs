//! ZooKeeper's wire protocol, on servers that start from `zoo.cfg`.

use super::PROGRAM;
use concur_bench::ZooKeeperConnection;
use concur_testkit::{Cluster, Server, StartMode, TIMEOUT, TempDir};
use concur_tree::{Acl, TreeError};
use concur_zookeeper::codec::{ConnectRequest, Create, Request, Response};
use tokio::net::TcpStream;
use tokio::time::timeout;

const PATH: &str = "/hello";
const PERSISTENT: i32 = 0;
const EPHEMERAL: i32 = 1;

#[tokio::test]
async fn node_is_read_through_another_server() {
    let cluster = start_ensemble("smoke-znode", 3);
    let mut writer = connect(&cluster, 0).await;
    call(&mut writer, create_request(PERSISTENT)).await.unwrap();

    let mut reader = connect(&cluster, 1).await;
    let response = read_node(&mut reader).await;
    assert!(matches!(&response, Ok(Response::Data { data: Some(data), .. }) if data == "world"), "{response:?}");
}

#[tokio::test]
async fn ephemeral_node_ends_with_its_session() {
    let cluster = start_ensemble("smoke-ephemeral", 1);
    let mut owner = connect(&cluster, 0).await;
    let mut reader = connect(&cluster, 0).await;
    call(&mut owner, create_request(EPHEMERAL)).await.unwrap();
    read_node(&mut reader).await.unwrap();

    call(&mut owner, Request::CloseSession).await.unwrap();

    assert_eq!(read_node(&mut reader).await.unwrap_err(), TreeError::NoNode.code());
}

fn start_ensemble(label: &str, size: usize) -> Cluster {
    let mut cluster = Cluster::new(Server::Concur(PROGRAM.into()), TempDir::new(label), size).with_start_mode(StartMode::ZooCfg);
    cluster.set_config(&format!("maxSessionTimeout={}\n", TIMEOUT.as_millis()));
    cluster.start_all()
}

async fn connect(cluster: &Cluster, member: usize) -> ZooKeeperConnection {
    let stream = TcpStream::connect(cluster.zookeeper_address(member)).await.unwrap();
    let handshake = ConnectRequest { timeout_ms: TIMEOUT.as_millis().try_into().unwrap(), ..ConnectRequest::default() };
    timeout(TIMEOUT, ZooKeeperConnection::open(stream, &handshake)).await.unwrap().unwrap()
}

/// Returns the response, or ZooKeeper's error code.
async fn call(connection: &mut ZooKeeperConnection, request: Request) -> Result<Response, i32> {
    let (header, response) = timeout(TIMEOUT, connection.call(&request)).await.unwrap().unwrap();
    if header.error == 0 { Ok(response) } else { Err(header.error) }
}

fn create_request(flags: i32) -> Request {
    Request::Create(Create { path: PATH.into(), data: Some("world".into()), acl: Acl::open(), flags })
}

/// ZooKeeper's reads may be stale, unless a sync precedes them.
async fn read_node(connection: &mut ZooKeeperConnection) -> Result<Response, i32> {
    call(connection, Request::Sync { path: "/".into() }).await?;
    call(connection, Request::GetData { path: PATH.into(), watch: false }).await
}
