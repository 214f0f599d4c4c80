//! Queries between nodes on an in-process network.

use crate::started::wait_until_started;
use concur::{Network, PeerManagement, System};
use concur_client::admin::etcd::Target;
use concur_client::admin::{Admin, Goal};
use concur_client::directory::{DirectoryRequest, NewNamespace};
use concur_client::{Options, Store};
use concur_proto::concur::admin::v1::NodeHealth;
use concur_proto::concur::txn::v1::transactions_client::TransactionsClient;
use concur_proto::concur::txn::v1::{Age, BeginRequest, Outcome, PrepareRequest};
use concur_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};
use concur_testkit::TIMEOUT;

#[tokio::test]
async fn abandoned_part_is_resolved_by_a_home_on_another_member() {
    let system = System { network: Network::InProcess, peer_management: PeerManagement::Dynamic, ..System::default() };
    let cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let options = |index: usize| Options { timeout: TIMEOUT, ..Options::in_process(cluster.members()[index].endpoint()) };
    let create = async |name, index| {
        let (admin, mut namespace) = (Admin::open(options(index)).unwrap(), NewNamespace::new(name));
        namespace.members = vec![cluster.members()[index].name().into()];
        admin.send(DirectoryRequest::create_namespace(namespace)).await.unwrap();
        let view = admin.send(DirectoryRequest::set_txn_scope(name, Some("bank".into()))).await.unwrap();
        admin.wait_for(Goal::TxnScopeApplied(name), view, Some(TIMEOUT)).await.unwrap();
        TransactionsClient::new(admin.connect(Target::Namespace(name)).await.unwrap().channel())
    };
    let mut home = create("us", 0).await;
    let mut participant = create("eu", 1).await;

    let ticket = home.begin(BeginRequest::default()).await.unwrap().into_inner().ticket;
    let put = request_op::Request::RequestPut(PutRequest { key: "k".into(), ..PutRequest::default() });
    let part = TxnRequest { success: vec![RequestOp { request: Some(put) }], ..TxnRequest::default() };
    let age = Age { started_ms: 1, nonce: 1 };
    let request = PrepareRequest { id: format!("{ticket}-{:032x}", 1), age: Some(age), part: Some(part), ..PrepareRequest::default() };
    assert_eq!(participant.prepare(request).await.unwrap().into_inner().outcome(), Outcome::Prepared);

    // A strong read waits for the part's lock.
    let store = Store::open(Options { namespace: "eu".into(), ..options(1) }).unwrap();
    assert!(store.get("k").await.unwrap().is_none());

    let nodes = Admin::open(options(0)).unwrap().health().await.unwrap().nodes;
    assert!(nodes.len() == 3 && nodes.iter().all(|node| node.health() != NodeHealth::Unknown), "{nodes:?}");
    cluster.stop().await.unwrap();
}
