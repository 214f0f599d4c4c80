//! etcd's API over a namespace that is ordered per key, and the quota of each namespace.

use super::*;
use crate::test_server::{bytes, delete, range_all, txn};
use concur::{DecisionMaking, Order};
use concur_proto::etcdserverpb::alarm_request::AlarmAction;
use concur_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use concur_proto::etcdserverpb::range_request::SortTarget;
use concur_proto::etcdserverpb::request_op::Request as Op;
use concur_proto::etcdserverpb::watch_client::WatchClient;
use concur_proto::v3electionpb::{CampaignRequest, election_client::ElectionClient};
use concur_proto::v3lockpb::{LockRequest, lock_client::LockClient};

const CARTS: Caller<'_> = Caller { namespace: "carts", token: "" };
const REFUSAL: &str = "this namespace is ordered per key";

fn carts() -> Namespace {
    Namespace { order: Order::PerKey, decision_making: Some(DecisionMaking::EPAXOS), ..Namespace::new("carts") }
}

#[tokio::test]
async fn per_key_namespace_serves_keys_and_refuses_what_needs_a_total_order() {
    let cluster = TestCluster::start(3, vec![carts()], "").await;
    for (i, key, revision) in [(0, "a", 1), (1, "a", 2), (2, "b", 1)] {
        assert_eq!(cluster.put(i, CARTS, key, "v").await.unwrap(), revision);
    }
    let mut kv = KvClient::new(cluster.channel(0));
    let all = kv.range(CARTS.request(range_all())).await.unwrap().into_inner();
    assert_eq!((all.kvs.iter().map(|kv| kv.mod_revision).collect::<Vec<_>>(), all.header.unwrap().revision), (vec![2, 1], 2));
    let mut stream = kv.range_stream(CARTS.request(range_all())).await.unwrap().into_inner();
    assert_eq!(stream.message().await.unwrap().unwrap().range_response.unwrap().kvs, all.kvs);
    let read_only = kv.txn(CARTS.request(txn(vec![Op::RequestRange(range("a")), Op::RequestRange(range("b"))]))).await.unwrap();
    assert_eq!(read_only.into_inner().header.unwrap().revision, 2);
    let is_unchanged = pb::Compare {
        key: bytes("a"),
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(2)),
        ..Default::default()
    };
    let swap = pb::TxnRequest { compare: vec![is_unchanged.clone()], ..txn(vec![Op::RequestPut(put("a", "swapped"))]) };
    for succeeds in [true, false] {
        assert_eq!(kv.txn(CARTS.request(swap.clone())).await.unwrap().into_inner().succeeded, succeeds);
    }
    assert_eq!(kv.delete_range(CARTS.request(delete("b"))).await.unwrap().into_inner().deleted, 1);
    assert_eq!(cluster.get(2, CARTS, "b").await.unwrap(), None);

    for refused_range in [
        pb::RangeRequest { revision: 1, ..range("a") },
        pb::RangeRequest { sort_target: SortTarget::Create as i32, ..range_all() },
        pb::RangeRequest { sort_target: SortTarget::Mod as i32, ..range_all() },
        pb::RangeRequest { max_create_revision: 1, ..range_all() },
        pb::RangeRequest { min_mod_revision: 1, ..range_all() },
    ] {
        assert_refused(kv.range(CARTS.request(refused_range.clone())).await, REFUSAL);
        let untaken_branch = pb::TxnRequest { failure: txn(vec![Op::RequestRange(refused_range)]).success, ..Default::default() };
        let nested = txn(vec![Op::RequestPut(put("never", "v")), Op::RequestTxn(untaken_branch)]);
        assert_refused(kv.txn(CARTS.request(nested)).await, REFUSAL);
    }
    assert_eq!(cluster.get(0, CARTS, "never").await.unwrap(), None);
    let compare = vec![pb::Compare { range_end: bytes("z"), ..is_unchanged }];
    assert_refused(kv.txn(CARTS.request(pb::TxnRequest { compare, ..Default::default() })).await, REFUSAL);
    assert_refused(kv.compact(CARTS.request(pb::CompactionRequest { revision: 1, physical: false })).await, REFUSAL);
    assert_refused(LockClient::new(cluster.channel(0)).lock(CARTS.request(LockRequest::default())).await, REFUSAL);
    assert_refused(ElectionClient::new(cluster.channel(0)).campaign(CARTS.request(CampaignRequest::default())).await, REFUSAL);
    let create = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest { key: bytes("a"), ..Default::default() });
    let requests = tokio_stream::once(pb::WatchRequest { request_union: Some(create) });
    let mut responses = WatchClient::new(cluster.channel(0)).watch(CARTS.request(requests)).await.unwrap().into_inner();
    let response = responses.message().await.unwrap().unwrap();
    assert!(response.canceled && response.cancel_reason.contains(REFUSAL), "{response:?}");

    let operator_token = cluster.protect(1, anonymous("")).await;
    let token = cluster.protect(1, Caller { token: &operator_token, ..CARTS }).await;
    assert_refused(kv.range(CARTS.request(range_all())).await, "user name is empty");
    assert_eq!(kv.range(Caller { token: &token, ..CARTS }.request(range_all())).await.unwrap().into_inner().count, 1);
    drop(responses);
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn full_namespaces_refuse_writes_until_space_is_reclaimed() {
    let quota_bytes = Some(256 << 10);
    let namespaces = vec![Namespace { quota_bytes, ..carts() }, Namespace { quota_bytes, ..Namespace::new("orders") }];
    let cluster = TestCluster::start(1, namespaces, "").await;
    let (mut kv, mut maintenance) = (KvClient::new(cluster.channel(0)), MaintenanceClient::new(cluster.channel(0)));
    for caller in [CARTS, anonymous("orders")] {
        let mut status = async || maintenance.status(caller.request(pb::StatusRequest {})).await.unwrap().into_inner();
        retry(async || Some(status().await.db_size_quota).filter(|&quota| quota == 256 << 10).ok_or("the quota is not set")).await;
        // Long keys leave large tombstones, which only a purge frees.
        let (mut keys, padding) = (0.., "k".repeat(32 << 10));
        let (key_suffix, value) = if caller.namespace == "carts" { (&*padding, "") } else { ("", &*padding) };
        let fill = async || cluster.put(0, caller, &format!("{}{key_suffix}", keys.next().unwrap()), value).await;
        await_error("database space exceeded", fill).await;
        cluster.put(0, anonymous(""), "default", "is unaffected").await.unwrap();

        let deletion = pb::DeleteRangeRequest { range_end: bytes("\0"), ..delete("\0") };
        let revision = kv.delete_range(caller.request(deletion)).await.unwrap().into_inner().header.unwrap().revision;
        if caller.namespace == "orders" {
            let compaction = pb::CompactionRequest { revision, physical: true };
            kv.compact(caller.request(compaction)).await.unwrap();
        }
        retry(async || Some(status().await.db_size_in_use).filter(|&bytes| bytes < 32 << 10).ok_or("no space is reclaimed")).await;
        let disarm = pb::AlarmRequest { action: AlarmAction::Deactivate as i32, member_id: 0, alarm: pb::AlarmType::Nospace as i32 };
        assert_eq!(maintenance.alarm(caller.request(disarm)).await.unwrap().into_inner().alarms.len(), 1);
        cluster.put(0, caller, "k", "v").await.unwrap();
    }
    cluster.cluster.stop().await.unwrap();
}
