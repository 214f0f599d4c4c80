//! The history of keys, and the times and authors of watch events, on the wire.

use super::*;
use crate::test_server::bytes;
use concur::{DecisionMaking, Order};
use concur_base::Wire;
use concur_kv::{Access, Answer, AuthCommand, Author, Command, HistoryQuery, Permission, Query, Reply};
use concur_proto::concur::history::v1 as history;
use concur_proto::concur::v1 as native;
use concur_proto::metadata::{ERROR_CAUSE, NOT_APPLIED};
use history::bound::Position;
use history::histories_client::HistoriesClient;
use history::revision_info::AuthorKind;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use tonic::{Code, Streaming};

const REVISION_INFO: &str = "concur-optional-revision-info";

impl TestCluster {
    /// One node, whose `default` records times.
    async fn with_timeline(namespaces: Vec<Namespace>) -> Self {
        let cluster = Self::start(1, namespaces, "").await;
        retry(async || {
            cluster.put(0, anonymous(""), "probe", "").await.unwrap();
            cluster.history(anonymous(""), history_of("probe")).await.unwrap().revisions.pop().ok_or("the timeline has not started")
        })
        .await;
        cluster
    }

    async fn history(&self, caller: Caller<'_>, request: history::HistoryRequest) -> Result<history::HistoryResponse, Status> {
        Ok(HistoriesClient::new(self.channel(0)).history(caller.request(request)).await?.into_inner())
    }

    async fn execute_as_node(&self, command: Command) {
        self.cluster.members()[0].store("default").unwrap().execute(command.by_node()).await.unwrap();
    }

    /// Watches the keys from `a` to `l` through etcd's API, and decodes the extended events. Returns once the watch exists.
    async fn watch_from(&self, caller: Caller<'_>, start_revision: i64, wants_info: bool) -> Streaming<history::WatchResponse> {
        let create = pb::WatchCreateRequest { key: bytes("a"), range_end: bytes("l"), start_revision, ..Default::default() };
        let message = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut request = caller.request(tokio_stream::once(message));
        if wants_info {
            request.metadata_mut().insert(REVISION_INFO, "true".parse().unwrap());
        }

        let mut client = tonic::client::Grpc::new(self.channel(0));
        client.ready().await.unwrap();
        let codec = tonic_prost::ProstCodec::<pb::WatchRequest, history::WatchResponse>::default();
        let mut responses = client.streaming(request, "/etcdserverpb.Watch/Watch".parse().unwrap(), codec).await.unwrap().into_inner();
        let created = next(&mut responses).await;
        assert!(created.created && !created.canceled, "{created:?}");
        responses
    }

    /// The line of a JSON watch with the first event of `k`.
    async fn json_event(&self, headers: String) -> String {
        let body = r#"{"create_request":{"key":"aw==","start_revision":1}}"#;
        let address = self.address(0);
        let request = format!("POST /v3/watch HTTP/1.1\r\nhost: {address}\r\n{headers}content-length: {}\r\n\r\n{body}", body.len());
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();

        let find_event = || BufReader::new(stream).lines().map(Result::unwrap).find(|line| line.contains("events")).unwrap();
        tokio::task::spawn_blocking(find_event).await.unwrap()
    }

    /// The author of the first version of `k`, according to a native read and to a native watch.
    async fn native_authors(&self, caller: Caller<'_>) -> [Author; 2] {
        let mut client = ConcurClient::new(self.channel(0));
        let query = Query::History(Box::new(HistoryQuery { key: bytes("k"), ..HistoryQuery::default() })).to_bytes();
        let reply = client.read(caller.request(native::ReadRequest { query, ..Default::default() })).await.unwrap().into_inner();
        let Ok(Reply::Read(Answer::History(page))) = Reply::from_bytes(&reply.answer) else { panic!("{reply:?}") };

        let create = native::WatchCreate { key: bytes("k"), revision: 1, ..Default::default() };
        let message = native::WatchRequest { request: Some(native::watch_request::Request::Create(create)) };
        let mut replies = client.watch(caller.request(tokio_stream::once(message))).await.unwrap().into_inner();
        loop {
            if let Some(event) = next(&mut replies).await.events.first() {
                return [page.revisions[0].author.clone(), concur_kv::RevisionInfo::from_bytes(&event.revision_info).unwrap().author];
            }
        }
    }
}

async fn next<T>(stream: &mut Streaming<T>) -> T {
    tokio::time::timeout(TIMEOUT, stream.message()).await.expect("a message arrives").unwrap().expect("the stream stays open")
}

fn history_of(key: &str) -> history::HistoryRequest {
    history::HistoryRequest { key: bytes(key), ..Default::default() }
}

fn bound(position: Position) -> Option<history::Bound> {
    Some(history::Bound { position: Some(position) })
}

#[tokio::test]
async fn readers_see_times_and_only_root_sees_names() {
    let cluster = TestCluster::with_timeline(Vec::new()).await;
    let permission = Permission { access: Access::ReadWrite, key: "a".into(), range_end: "l".into() };
    for command in [
        AuthCommand::UserAdd { name: "ada".into(), password: bcrypt::hash("pw", 4).unwrap().into(), no_password: false },
        AuthCommand::RoleAdd { name: "app".into() },
        AuthCommand::RoleGrantPermission { name: "app".into(), permission: Some(permission) },
        AuthCommand::UserGrantRole { name: "ada".into(), role: "app".into() },
    ] {
        cluster.execute_as_node(Command::Auth(command)).await;
    }
    let root_token = cluster.protect(0, anonymous("")).await;
    let ada_token = retry(async || cluster.log_in(0, "default", "ada:pw").await).await;
    let root = Caller { namespace: "default", token: &root_token };
    let ada = Caller { namespace: "default", token: &ada_token };

    // These watchers share one dispatch, and must not share the name.
    let mut watches = [cluster.watch_from(root, 0, true).await, cluster.watch_from(ada, 0, true).await];
    let mut plain_watch = cluster.watch_from(root, 0, false).await;
    let revision = cluster.put(0, ada, "k", "v").await.unwrap();
    assert_eq!(next(&mut plain_watch).await.events[0].revision_info, None);

    for ((caller, name), watch) in [(root, "ada"), (ada, "")].into_iter().zip(&mut watches) {
        let page = cluster.history(caller, history_of("k")).await.unwrap();
        let info = &page.revisions[0];
        assert_eq!(page.keys[0].changes[0].value, "v");
        assert_eq!(page.shows_names, !name.is_empty());
        assert_eq!(info.revision, revision);
        assert_eq!(info.author_kind(), if name.is_empty() { AuthorKind::Unknown } else { AuthorKind::User });
        assert_eq!(info.author, name);
        assert!(info.time_ms > 0);

        assert_eq!(next(watch).await.events[0].revision_info.as_ref(), Some(info));
        let mut lagging_watch = cluster.watch_from(caller, revision, true).await;
        assert_eq!(next(&mut lagging_watch).await.events[0].revision_info.as_ref(), Some(info));
        for author in cluster.native_authors(caller).await {
            assert_eq!(author.name().unwrap_or_default(), name);
        }

        let login = format!("authorization: {}\r\n", caller.token);
        let json_page = cluster.post(0, "/v3/concur/history", &login, json!({"key": "aw=="})).await;
        for text in [json_page, cluster.json_event(format!("{login}{REVISION_INFO}: true\r\n")).await] {
            assert!(text.contains(&format!(r#""time_ms":"{}""#, info.time_ms)), "{text}");
            assert_eq!(text.contains(r#""author":"ada""#), !name.is_empty(), "{text}");
        }
        assert!(!cluster.json_event(login).await.contains("revision_info"));
    }
    assert_refused(cluster.history(ada, history_of("probe")).await, "permission denied");
    assert_refused(cluster.history(anonymous(""), history_of("k")).await, "user name is empty");
}

#[tokio::test]
async fn history_is_paged_and_its_refusals_have_causes() {
    let carts = Namespace { order: Order::PerKey, decision_making: Some(DecisionMaking::EPAXOS), ..Namespace::new("carts") };
    let cluster = TestCluster::with_timeline(vec![carts]).await;
    let mut revisions = Vec::new();
    for value in ["1", "2", "3"] {
        revisions.push(cluster.put(0, anonymous(""), "k", value).await.unwrap());
    }

    let mut request = history::HistoryRequest { limit: 2, ..history_of("k") };
    let mut listed_revisions = Vec::new();
    loop {
        let page = cluster.history(anonymous(""), request.clone()).await.unwrap();
        assert!(page.revisions.len() <= 2);
        listed_revisions.extend(page.keys.iter().flat_map(|key| &key.changes).map(|change| change.mod_revision));
        if page.cursor.is_empty() {
            break;
        }
        request.cursor = page.cursor;
    }
    assert_eq!(listed_revisions, revisions);

    let compaction = pb::CompactionRequest { revision: revisions[2], physical: false };
    KvClient::new(cluster.channel(0)).compact(compaction).await.unwrap();
    let since = |position| history::HistoryRequest { from: bound(position), ..history_of("k") };
    for position in [Position::Revision(revisions[0]), Position::TimeMs(1)] {
        let status = cluster.history(anonymous(""), since(position)).await.unwrap_err();
        assert_eq!(status.metadata().get(ERROR_CAUSE).unwrap(), "compacted", "{status:?}");
        assert!(status.metadata().contains_key(NOT_APPLIED));
    }
    for request in [
        since(Position::Revision(0)),
        history::HistoryRequest { transactions: vec!["7".into()], ..history_of("") },
        history::HistoryRequest { cursor: bytes("damaged"), ..history_of("k") },
        history_of(""),
    ] {
        assert_eq!(cluster.history(anonymous(""), request).await.unwrap_err().code(), Code::InvalidArgument);
    }
    assert_refused(cluster.history(anonymous("carts"), history_of("k")).await, "ordered per key");
}

#[tokio::test]
async fn only_a_current_watcher_passes_an_erasure() {
    let cluster = TestCluster::with_timeline(Vec::new()).await;
    let first_revision = cluster.put(0, anonymous(""), "kept", "old").await.unwrap();
    cluster.put(0, anonymous(""), "erased", "SECRET").await.unwrap();
    let mut current_watch = cluster.watch_from(anonymous(""), 0, true).await;
    cluster.execute_as_node(Command::Erase { key: bytes("erased"), range_end: bytes("") }).await;
    cluster.put(0, anonymous(""), "kept", "new").await.unwrap();

    let deletion = next(&mut current_watch).await.events.remove(0);
    assert_eq!(deletion.r#type(), concur_proto::mvccpb::event::EventType::Delete);
    assert_eq!(deletion.kv.as_ref().unwrap().key, "erased");

    let response = next(&mut cluster.watch_from(anonymous(""), first_revision, false).await).await;
    assert!(response.canceled && response.events.is_empty(), "{response:?}");
    assert!(response.compact_revision >= deletion.kv.unwrap().mod_revision);

    let kept = cluster.history(anonymous(""), history_of("kept")).await.unwrap();
    assert_eq!(Vec::from_iter(kept.keys[0].changes.iter().map(|change| &change.value[..])), [b"old", b"new"]);
    assert!(kept.has_later_erasure);
    assert_eq!(cluster.history(anonymous(""), history_of("erased")).await.unwrap().keys, []);
}
