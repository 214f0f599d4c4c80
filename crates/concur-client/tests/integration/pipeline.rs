//! Pipelined calls behave like unary ones.

use crate::auth::{authenticate, enable_auth, start_cluster, with_token};
use crate::started::wait_until_started;
use bytes::Bytes;
use concur::{Cluster, Namespace, System, Timeouts};
use concur_base::{Frontier, GroupId, Position, ReadToken, Wire};
use concur_client::admin::Admin;
use concur_client::kv::{Put, Query, RangeQuery};
use concur_client::{ClientError, Level, Login, Options, Store, Watch};
use concur_proto::concur::v1 as pb;
use concur_proto::concur::v1::pipeline_client::PipelineClient;
use concur_proto::concur::v1::pipeline_reply::Event;
use concur_proto::concur::v1::pipeline_request::Action;
use concur_proto::etcdserverpb::{AuthRoleDeleteRequest, auth_client::AuthClient};
use concur_testkit::TIMEOUT;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Waker};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Status};

const DATA: u8 = 0;
const HEADERS: u8 = 1;

/// An HTTP/2 proxy in front of the first member.
#[derive(Default)]
struct Proxy {
    connections: AtomicUsize,
    requests: AtomicUsize,
    /// If not 0, the next message is lost, and its stream ends with this gRPC status.
    next_code: AtomicUsize,
    /// Whether it responds to a pipeline as an earlier release does.
    refuses_pipelines: bool,
    pipelines: AtomicUsize,
}

impl Proxy {
    async fn start(self, cluster: &Cluster, options: Options) -> (Arc<Self>, Store) {
        let (proxy, listener) = (Arc::new(self), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let (endpoints, member) = (vec![listener.local_addr().unwrap().to_string()], cluster.members()[0].client_addresses()[0]);
        let store = Store::open(Options { endpoints, timeout: TIMEOUT, attempt_time_max: TIMEOUT, prefer_nearest: false, ..options });
        let result = (proxy.clone(), store.unwrap());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await
                && let Ok(member) = TcpStream::connect(member).await
            {
                client.set_nodelay(true).and(member.set_nodelay(true)).unwrap();
                let ((from_client, to_client), (from_member, to_member)) = (client.into_split(), member.into_split());
                tokio::spawn(proxy.clone().relay(from_client, to_member, true));
                tokio::spawn(proxy.clone().relay(from_member, to_client, false));
            }
        });
        result
    }

    async fn relay(self: Arc<Self>, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, is_request: bool) -> std::io::Result<()> {
        let (mut preface, mut head, mut ended_stream) = (vec![0; if is_request { 24 } else { 0 }], [0; 9], Vec::new());
        from.read_exact(&mut preface).await?;
        to.write_all(&preface).await?;
        self.connections.fetch_add(is_request.into(), SeqCst);
        loop {
            from.read_exact(&mut head).await?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            from.read_exact(&mut payload).await?;
            self.requests.fetch_add(usize::from(is_request && head[3] == HEADERS), SeqCst);
            if head[5..] == ended_stream {
                continue;
            }
            if !is_request && head[3] == DATA {
                // The first replies, about the node and its membership, are empty too.
                let is_greeting = payload == [0; 5] && self.requests.load(SeqCst) > 2;
                self.pipelines.fetch_add(is_greeting.into(), SeqCst);
                let code =
                    if is_greeting && self.refuses_pipelines { Code::Unimplemented as usize } else { self.next_code.swap(0, SeqCst) };
                if code != 0 {
                    let code = code.to_string();
                    payload = [&b"\0\x0bgrpc-status"[..], &[code.len() as u8], code.as_bytes()].concat();
                    // The flags end the headers and the stream.
                    (head[3], head[4], ended_stream) = (HEADERS, 5, head[5..].to_vec());
                }
            }
            to.write_all(&[&(payload.len() as u32).to_be_bytes()[1..], &head[3..], &payload].concat()).await?;
        }
    }

    /// Reads until a read needs no request of its own.
    async fn wait_for_pipeline(&self, store: &Store) {
        for _ in 0..2000 {
            let requests = self.requests.load(SeqCst);
            store.get("a").level(Level::Eventual).await.unwrap();
            if self.requests.load(SeqCst) == requests {
                return;
            }
        }
        panic!("the client opened no pipeline");
    }
}

async fn start_member() -> Cluster {
    start_member_with(Timeouts { request: 2 * TIMEOUT, stop: Duration::from_secs(2), ..Timeouts::default() }).await
}

async fn start_member_with(timeouts: Timeouts) -> Cluster {
    let cluster =
        System { quorum_size: 1, timeouts, namespaces: vec![Namespace::new("orders")], ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    cluster
}

/// Each of 32 tasks writes a key of its own, and reads every write back.
async fn write_concurrently(store: &Store, rounds: i64) {
    let task = |task: u8| {
        let (store, key) = (store.clone(), format!("key{task}"));
        async move {
            for version in 1..=rounds {
                store.put(key.clone(), vec![task; 2000]).await.unwrap();
                let entry = store.get(key.clone()).level(Level::Causal).await.unwrap().unwrap();
                assert_eq!((entry.version, entry.value), (version, vec![task; 2000].into()));
            }
        }
    };
    JoinSet::from_iter((0..32).map(task)).join_all().await;
}

#[tokio::test]
async fn calls_share_successive_streams() {
    let cluster = start_member().await;
    let (proxy, store) = Proxy::default().start(&cluster, Options::default()).await;
    write_concurrently(&store, 20).await;
    assert!(proxy.pipelines.load(SeqCst) >= 2 && proxy.requests.load(SeqCst) < 640, "{:?} requests for 1280 calls", proxy.requests);
    store.client().reset_token();
    assert_eq!(store.get("a").namespace_level().stamped().await.unwrap().stamp.level, Level::Strong);
    assert!(store.client().namespace_id().is_some());
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn namespaces_share_a_connection() {
    let cluster = start_member().await;
    let (proxy, store) = Proxy::default().start(&cluster, Options::default()).await;
    let endpoints = [store.client().status().await.remove(0).0];
    let admin =
        Admin::open(Options { timeout: TIMEOUT, attempt_time_max: TIMEOUT, prefer_nearest: false, ..Options::new(endpoints) }).unwrap();
    let (default, orders) = (admin.store("default").await.unwrap(), admin.store("orders").await.unwrap());
    proxy.wait_for_pipeline(&default).await;
    let connections = proxy.connections.load(SeqCst);
    tokio::join!(write_concurrently(&default, 2), write_concurrently(&orders, 2));
    assert_eq!(proxy.connections.load(SeqCst), connections);
    assert_ne!(default.client().namespace_id(), orders.client().namespace_id());
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn stream_does_not_depend_on_the_runtime_of_a_caller() {
    let cluster = start_member().await;
    let (proxy, store) = Proxy::default().start(&cluster, Options { retries_max: 0, ..Options::default() }).await;
    let (runtime, clone) = (tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(), store.clone());
    let open_stream = move || {
        runtime.block_on(proxy.wait_for_pipeline(&clone));
        runtime
    };
    let idle_runtime = tokio::task::spawn_blocking(open_stream).await.unwrap();
    let result = store.get("a").stamped().await;
    idle_runtime.shutdown_background();
    result.unwrap();
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn commands_keep_their_order_between_streams_and_unary_calls() {
    let cluster = start_member().await;
    let (proxy, store) = Proxy::default().start(&cluster, Options { retries_max: 0, ..Options::default() }).await;
    let (mut revision, mut puts) = (store.put("a", "").await.unwrap().revision, VecDeque::new());
    for index in 0..632 {
        if index < 600 {
            // This runtime starts its tasks in order.
            let (store, value) = (store.clone(), vec![0; if index == 550 { 17_000 } else { 3000 }]);
            puts.push_back(tokio::spawn(async move { store.put("a", value).await.unwrap() }));
        }
        if index >= 32 {
            let next = puts.pop_front().unwrap().await.unwrap().revision;
            assert!(std::mem::replace(&mut revision, next) < next, "put {} overtook another", index - 32);
        }
    }
    assert!(proxy.pipelines.load(SeqCst) >= 2);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn unpolled_and_dropped_commands_behind_a_barrier_delay_no_other() {
    let cluster = start_member().await;
    let (proxy, store) = Proxy::default().start(&cluster, Options { retries_max: 0, ..Options::default() }).await;
    let revision = store.put("a", "").await.unwrap().revision;
    proxy.wait_for_pipeline(&store).await;
    let mut puts = Vec::from([1, 17_000, 1, 1].map(|size| store.put("a", vec![0; size]).into_future()));
    for put in &mut puts {
        assert!(put.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    drop(puts.remove(2));
    assert_eq!(store.put("a", "").await.unwrap().revision.0, revision.0 + 4);
    for (offset, put) in (1..).zip(puts) {
        assert_eq!(put.await.unwrap().revision.0, revision.0 + offset);
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn calls_stay_unary_if_the_pipeline_is_refused() {
    let cluster = start_member().await;
    let options = Options { retries_max: 0, ..Options::default() };
    let (proxy, store) = Proxy { refuses_pipelines: true, ..Proxy::default() }.start(&cluster, options).await;
    write_concurrently(&store, 4).await;
    assert_eq!(proxy.pipelines.load(SeqCst), 1);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn lost_replies_are_unknown_and_their_retries_apply_once() {
    let cluster = start_member().await;
    for code in [Code::Aborted, Code::Unimplemented, Code::DataLoss] {
        let (proxy, store) = Proxy::default().start(&cluster, Options { retries_max: 0, ..Options::default() }).await;
        store.put("a", "").await.unwrap();
        proxy.wait_for_pipeline(&store).await;
        proxy.next_code.store(code as usize, SeqCst);
        let result = store.put("a", "").await;
        assert!(matches!(result, Err(ClientError::Unknown(_))), "{code}: {result:?}");
    }
    let (proxy, store) = Proxy::default().start(&cluster, Options::default()).await;
    store.put("a", "").await.unwrap();
    proxy.wait_for_pipeline(&store).await;
    proxy.next_code.store(Code::Unavailable as usize, SeqCst);
    write_concurrently(&store, 2).await;
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn size_limits_apply_to_each_call() {
    let cluster = start_member().await;
    let (proxy, store) = Proxy::default().start(&cluster, Options { answer_bytes_max: 500_000, ..Options::default() }).await;
    let value = Bytes::from_iter((0..600_000).map(|index| (index % 251) as u8));
    proxy.wait_for_pipeline(&store).await;
    store.put("fits", value.slice(..400_000)).await.unwrap();
    store.put("exceeds", value.clone()).await.unwrap();
    let (exceeds, fits) = tokio::join!(store.get("exceeds").stamped(), store.get("fits").stamped());
    assert!(matches!(exceeds, Err(ClientError::Refused(_))) && fits.unwrap().value.unwrap().value == value[..400_000]);
    let write = store.put("exceeds", "").with_previous().await;
    assert!(matches!(write, Err(ClientError::Unknown(_))));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn auth_changes_apply_to_an_open_stream() {
    let (cluster, channels) = start_cluster(System::default()).await;
    let (proxy, store) = Proxy::default().start(&cluster, Options::default()).await;
    store.put("a", "").await.unwrap();
    proxy.wait_for_pipeline(&store).await;
    enable_auth(&channels).await;
    assert!(store.put("a", "").await.unwrap_err().is_unauthenticated());
    let (root_token, alice_token) = (authenticate(&channels[0], "root").await, authenticate(&channels[0], "alice").await);
    for token in ["", "expired.1"] {
        store.client().set_auth_token(&alice_token).unwrap();
        proxy.wait_for_pipeline(&store).await;
        store.client().set_auth_token(token).unwrap();
        let error = store.put("a", "").await.unwrap_err();
        assert!(error.is_unauthenticated() && !error.is_transient(), "{error}");
    }
    let (proxy, store) =
        Proxy::default().start(&cluster, Options { login: Some(Login::new("alice", "secret")), ..Options::default() }).await;
    proxy.wait_for_pipeline(&store).await;
    store.client().set_auth_token("expired.1").unwrap();
    store.get("a").await.unwrap();
    AuthClient::new(channels[0].clone()).role_delete(with_token(AuthRoleDeleteRequest { role: "r".into() }, &root_token)).await.unwrap();
    assert!(store.get("a").await.unwrap_err().is_permission_denied());
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn busy_pipeline_ends_when_its_member_stops() {
    let cluster = start_member_with(Timeouts { stop: 5 * TIMEOUT, ..Timeouts::default() }).await;
    let (proxy, store) = Proxy::default().start(&cluster, Options { retries_max: 0, ..Options::default() }).await;
    proxy.wait_for_pipeline(&store).await;
    tokio::spawn(async move { while store.get("a").level(Level::Eventual).await.is_ok() {} });
    timeout(TIMEOUT, cluster.stop()).await.unwrap().unwrap();
}

#[tokio::test]
async fn many_watches_get_a_further_connection() {
    let cluster = start_member().await;
    let ((proxy, store), mut watchers) = (Proxy::default().start(&cluster, Options::default()).await, Vec::new());
    for index in 0..66 {
        watchers.push(store.watch(Watch::prefix("a")).await.unwrap());
        assert_eq!(proxy.connections.load(SeqCst), 1 + index / 64);
    }
    // The unread events exceed the default window of a connection.
    store.put("a", vec![0; 100_000]).await.unwrap();
    for watcher in watchers.iter_mut().rev() {
        assert_eq!(watcher.next_batch().await.unwrap().unwrap().len(), 1);
    }
    drop(watchers);
    cluster.stop().await.unwrap();
}

fn read(key: &'static str) -> pb::ReadRequest {
    pb::ReadRequest { query: Query::Range(RangeQuery { key: key.into(), ..RangeQuery::default() }).to_bytes(), ..Default::default() }
}

fn request(id: u64, action: Action) -> pb::PipelineRequest {
    pb::PipelineRequest { id, metadata: None, action: Some(action) }
}

/// Sends a whole stream, and returns the last event of each call, in the order of their arrival.
async fn exchange(cluster: &Cluster, requests: Vec<pb::PipelineRequest>) -> Result<Vec<(u64, Event)>, Status> {
    let mut client = PipelineClient::new(concur_testkit::grpc::channel(&cluster.members()[0].client_addresses()[0].to_string()));
    let (mut replies, mut events) = (client.run(tokio_stream::iter(requests)).await?.into_inner(), Vec::new());
    while let Some(reply) = timeout(TIMEOUT, replies.message()).await.unwrap()? {
        events.extend(reply.event.filter(|event| !matches!(event, Event::Fragment(_))).map(|event| (reply.id, event)));
    }
    Ok(events)
}

#[tokio::test]
async fn slow_calls_are_overtaken_cancelled_and_bounded() {
    let cluster = start_member().await;
    let (_, store) = Proxy::default().start(&cluster, Options::default()).await;
    let epoch = concur_base::Epoch(store.execute(Put::new("large", vec![0; 1 << 20])).await.unwrap().stamp.epoch);
    // This read waits for a position that the member never reaches.
    let (_, cluster_id) = <(u8, u64)>::get(&mut concur_base::Reader::new(store.client().token().to_bytes())).unwrap();
    let (mut token, group) = (ReadToken::default(), GroupId(store.client().namespace_id().unwrap()));
    token.record(Position { cluster: cluster_id, group, history: Default::default(), applied: Frontier::slots(epoch, 1 << 40) }, false);
    let slow =
        |deadline_ms| Action::Read(pb::ReadRequest { level: pb::Level::Causal as i32, token: token.to_bytes(), deadline_ms, ..read("a") });

    let calls = [(1, slow(0)), (2, Action::Read(read("large"))), (3, Action::Read(read("a"))), (1, Action::Cancel(true))];
    let mut events = exchange(&cluster, calls.map(|(id, action)| request(id, action)).into()).await.unwrap();
    // Both overtake the slow read. The large reply may have been sent before the small read is served.
    events.sort_by_key(|(id, _)| *id);
    assert!(matches!(events[..], [(2, Event::Result(_)), (3, Event::Result(_))]));
    let events = exchange(&cluster, vec![request(1, slow(1))]).await.unwrap();
    assert!(matches!(&events[..], [(1, Event::Error(error))] if error.code == Code::Unavailable as i32), "{events:?}");
    let cause = pb::MetadataEntry { name: concur_proto::metadata::ERROR_CAUSE.into(), value: "timed_out".into() };
    assert!(matches!(&events[0].1, Event::Error(error) if error.metadata.as_ref().unwrap().entries.contains(&cause)), "{events:?}");

    let limit = concur_http::ServeLimits::default().streams_max.into();
    let calls = (0..=limit).map(|id| request(id, slow(0))).chain((0..limit).map(|id| request(id, Action::Cancel(true))));
    assert_eq!(exchange(&cluster, calls.collect()).await.unwrap(), [(limit, Event::Declined(true))]);

    let entries = vec![pb::MetadataEntry { name: "no name".into(), value: Bytes::new() }];
    for invalid in [
        request(1, slow(0)),
        request(2, Action::Read(pb::ReadRequest { query: vec![0; 40_000].into(), ..Default::default() })),
        pb::PipelineRequest { metadata: Some(pb::CallMetadata { entries }), ..request(2, slow(0)) },
    ] {
        assert_eq!(exchange(&cluster, vec![request(1, slow(0)), invalid]).await.unwrap_err().code(), Code::InvalidArgument);
    }
    cluster.stop().await.unwrap();
}
