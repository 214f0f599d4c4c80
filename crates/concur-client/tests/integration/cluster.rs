//! The client against an in-process cluster, over real sockets.

use crate::started::wait_until_started;
use concur::{Cluster, Leadership, Namespace, Optimistic, Order, System, Timeouts};
use concur_base::Wire;
use concur_client::kv::{Command, Compare, KvError, LeaseId, Put, Relation, Reply, Revision, Target, Txn};
use concur_client::{ClientError, Level, Options, Store, Watch};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{ExecuteRequest, OpenSessionRequest};
use concur_testkit::TIMEOUT;
use std::time::Duration;

async fn start_cluster() -> Cluster {
    let heartbeat = Duration::from_millis(50);
    let orders = Namespace { order: Order::PerKey, decision_making: Some(Optimistic::EPaxos.into()), ..Namespace::new("orders") };
    let system = System {
        quorum_size: 3,
        decision_making: Leadership::Raft.into(),
        namespaces: vec![orders],
        timeouts: Timeouts { heartbeat, election: 8 * heartbeat, request: TIMEOUT, ..Timeouts::default() },
        ..System::default()
    };
    let cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;
    cluster
}

fn endpoints(cluster: &Cluster) -> Vec<String> {
    cluster.members().iter().map(|member| member.client_addresses()[0].to_string()).collect()
}

fn options(endpoints: Vec<String>) -> Options {
    Options { timeout: TIMEOUT, attempt_time_max: Duration::from_secs(1), ..Options::new(endpoints) }
}

#[tokio::test]
async fn writes_are_readable_and_stamped_with_the_member() {
    let cluster = start_cluster().await;
    let store = Store::open(options(endpoints(&cluster))).unwrap();
    let put = store.execute(Put::new("a", "1")).await.unwrap();
    assert!(matches!(put.value, Reply::Put(reply) if reply.revision == Revision(2)));
    assert_eq!((put.stamp.level, put.stamp.namespace.as_str()), (Level::Strong, "default"));
    assert!(["n1", "n2", "n3"].contains(&put.stamp.name.as_str()));
    store.put("b", "2").await.unwrap();
    let entry = store.get("a").await.unwrap().unwrap();
    assert_eq!((&entry.value[..], entry.version), (&b"1"[..], 1));
    assert_eq!(store.range("a", "z").await.unwrap().count, 2);
    let txn = Txn::when([Compare::new("a", Relation::Equal, Target::Version(1))]).then([Put::new("c", "3")]);
    assert!(store.txn(txn).await.unwrap().succeeded);
    assert_eq!(store.delete_range("a", "z").with_previous().await.unwrap().prev_kvs.len(), 3);
    let eventual_listing = store.range("a", "z").level(Level::Eventual).await.unwrap();
    assert_eq!((eventual_listing.level, eventual_listing.kvs.len() <= 3), (Level::Eventual, true));
    assert_eq!(store.put("", "x").await.unwrap_err(), ClientError::Store(KvError::EmptyKey));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn per_key_namespace_is_served_at_every_member() {
    let cluster = start_cluster().await;
    let options_for = |i: usize| Options { namespace: "orders".into(), ..options(vec![endpoints(&cluster)[i].clone()]) };
    for i in 0..3 {
        let store = Store::open(options_for(i)).unwrap();
        store.put(format!("key{i}"), "v").await.unwrap();
        store.put("shared", format!("{i}")).await.unwrap();
    }
    let store = Store::open(options_for(0)).unwrap();
    assert_eq!(&store.get("shared").await.unwrap().unwrap().value[..], b"2");
    assert_eq!(store.get_prefix("key").await.unwrap().count, 3);
    let error = store.watch(Watch::key("shared")).await.unwrap_err();
    assert!(matches!(&error, ClientError::Refused(message) if message.to_string().contains("ordered per key")), "{error}");
    let unknown_namespace = Store::open(Options { namespace: "nowhere".into(), ..options_for(0) }).unwrap();
    let error = unknown_namespace.put("k", "v").await.unwrap_err();
    assert!(matches!(&error, ClientError::Refused(message) if message.to_string().contains("nowhere")), "{error}");
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn lease_is_kept_alive_until_the_cluster_stops() {
    let cluster = start_cluster().await;
    let store = Store::open(options(endpoints(&cluster))).unwrap();
    let kept_alive_lease = store.lease(Duration::from_secs(6)).await.unwrap();
    store.put("held", "").lease(kept_alive_lease.id()).await.unwrap();
    // A lease without keep-alive, which outlasts the first lease's initial TTL.
    let Reply::LeaseGranted { id, .. } = store.execute(Command::LeaseGrant { id: LeaseId(0), ttl_s: 8 }).await.unwrap().value else {
        panic!("the reply to a lease grant must be `LeaseGranted`")
    };
    assert_ne!(id, LeaseId(0));
    store.put("left", "").lease(id).await.unwrap();
    while store.get("left").await.unwrap().is_some() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(kept_alive_lease.is_held() && store.get("held").await.unwrap().is_some());
    kept_alive_lease.revoke().await.unwrap();
    assert!(store.get("held").await.unwrap().is_none());

    let lock = store.lock("lock", Duration::from_secs(6)).await.unwrap();
    assert!(lock.is_held());
    cluster.stop().await.unwrap();
    tokio::time::timeout(TIMEOUT, lock.lost()).await.expect("the lease is lost without renewals");
    assert!(!lock.is_held());
}

#[tokio::test]
async fn lock_is_exclusive_and_fencing_tokens_increase() {
    let cluster = start_cluster().await;
    for namespace in ["default", "orders"] {
        let lock_state = std::sync::Arc::new(std::sync::Mutex::new((false, Vec::new())));
        let mut clients = tokio::task::JoinSet::new();
        for _ in 0..4 {
            let store = Store::open(Options { namespace: namespace.into(), ..options(endpoints(&cluster)) }).unwrap();
            let lock_state = lock_state.clone();
            clients.spawn(async move {
                let lock = store.lock("lock", TIMEOUT).await.unwrap();
                {
                    let mut recorded_tokens = lock_state.lock().unwrap();
                    assert!(!std::mem::replace(&mut recorded_tokens.0, true), "two clients hold the lock");
                    recorded_tokens.1.push(lock.token());
                }
                // Give the other clients time to contend for the lock.
                store.get("lock").await.unwrap();
                lock_state.lock().unwrap().0 = false;
                lock.release().await.unwrap();
            });
        }
        while let Some(join_result) = clients.join_next().await {
            join_result.unwrap();
        }
        let recorded_tokens = lock_state.lock().unwrap().1.clone();
        assert!(recorded_tokens.len() == 4 && recorded_tokens.windows(2).all(|pair| pair[0] < pair[1]), "{namespace}: {recorded_tokens:?}");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn duplicate_command_is_applied_once() {
    let cluster = start_cluster().await;
    let mut members = Vec::new();
    for endpoint in endpoints(&cluster) {
        members.push(ConcurClient::connect(format!("http://{endpoint}")).await.unwrap());
    }
    let store = Store::open(options(endpoints(&cluster))).unwrap();
    store.put("ready", "").await.unwrap();
    let session = 77;
    members[0].open_session(OpenSessionRequest { session, ..Default::default() }).await.unwrap();
    let command = concur_client::kv::Command::Put(Put { key: "k".into(), ..Put::default() }).to_bytes();
    let mut replies = Vec::new();
    for member in &mut members {
        let request = ExecuteRequest { session, number: 5, command: command.clone(), ..Default::default() };
        replies.push(member.execute(request).await.unwrap().into_inner().reply);
    }
    assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
    assert_eq!(store.get("k").await.unwrap().unwrap().version, 1);
    let unknown_session_request = ExecuteRequest { session: 78, number: 1, command, ..Default::default() };
    assert_eq!(members[0].execute(unknown_session_request).await.unwrap_err().code(), tonic::Code::Aborted);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn clients_and_watches_fail_over_when_their_member_stops() {
    let cluster = start_cluster().await;
    let store = Store::open(options(endpoints(&cluster))).unwrap();
    store.put("k", "0").await.unwrap();
    let mut watcher = store.watch(Watch::key("k").starting_at(Revision(1)).with_previous()).await.unwrap();
    let (mut changes, mut write_count) = (watcher.next_batch().await.unwrap().unwrap(), 1);
    cluster.node("n1").unwrap().request_stop();
    while write_count < 30 {
        store.put("k", write_count.to_string()).await.unwrap();
        write_count += 1;
    }
    while changes.len() < write_count {
        changes.extend(watcher.next_batch().await.unwrap().unwrap());
    }
    let values: Vec<String> = changes.iter().map(|change| String::from_utf8(change.value.clone().unwrap().to_vec()).unwrap()).collect();
    assert_eq!(values, (0..write_count).map(|i| i.to_string()).collect::<Vec<_>>());
    assert_eq!(&changes[3].previous[..], b"2");
    assert_eq!(store.get("k").await.unwrap().unwrap().version, 30);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn refused_connection_reports_not_applied() {
    // A socket that never listens reserves the port and refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();

    // On a busy machine, a short timeout may end before the first attempt has.
    let mut timeout = Duration::from_millis(300);
    loop {
        let store = Store::open(Options { timeout, ..Options::new([address.clone()]) }).unwrap();
        let error = store.put("k", "v").await.unwrap_err();
        let ClientError::NotDone(failure) = &error else { panic!("{error}") };
        let last_error = failure.to_string();
        if last_error.contains(&address) {
            break;
        }
        assert!(timeout < TIMEOUT, "{error}");
        timeout *= 2;
    }

    assert!(matches!(Store::open(Options::new(["ftp://a:1"])), Err(ClientError::Options(_))));
    assert!(matches!(Store::open(Options::new(Vec::<String>::new())), Err(ClientError::Options(_))));
}
