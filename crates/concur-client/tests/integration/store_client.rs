//! `StoreClient` and the calls for leases and alarms, through both APIs.

use crate::admin::start_sole_member;
use concur_client::admin::etcd::Target;
use concur_client::admin::{Admin, ErrorKind, StoreClient};
use concur_client::kv::{Alarm, AlarmKind, Command, DeleteRange, LeaseId, Put, RangeQuery, Revision, SortOrder};
use concur_client::{Level, ReadToken};
use concur_proto::etcdserverpb as pb;
use std::time::Duration;

async fn clients_of_both_apis(admin: &Admin) -> [StoreClient; 2] {
    [admin.connect(Target::Primary).await.unwrap().into(), admin.store("default").await.unwrap().into()]
}

#[tokio::test]
async fn both_apis_read_write_and_compact_alike() {
    let (cluster, admin) = start_sole_member().await;
    let range = RangeQuery { key: "a".into(), range_end: "z".into(), ..RangeQuery::default() };
    for store in clients_of_both_apis(&admin).await {
        store.put(Put { key: "a".into(), value: "1".into(), ..Put::default() }).await.unwrap();
        let (put, metadata) = store.put(Put { key: "b".into(), value: "2".into(), ..Put::default() }).await.unwrap();
        assert_eq!(metadata.revision, put.revision);
        assert_ne!(metadata.term.is_some(), metadata.stamp.is_some());
        assert_eq!(store.member_name(&metadata).await, "n1");

        let token: ReadToken = metadata.token.parse().unwrap();
        let last_key = RangeQuery { sort_order: SortOrder::Descend, limit: 1, ..range.clone() };
        let (answer, metadata) = store.range(Some(Level::Causal), &token, last_key).await.unwrap();
        assert_eq!(answer.kvs[0].key, "b");
        assert_eq!(answer.count, 2);
        assert_eq!(metadata.level, Level::Causal);

        let (deletion, _) = store.delete_range(DeleteRange { key: "a".into(), range_end: "z".into(), prev_kv: true }).await.unwrap();
        assert_eq!(deletion.prev_kvs.len(), 2);
        assert_eq!(store.undelete("a".into(), "".into(), deletion.revision).await.unwrap().restored, 1);

        let current = Revision(deletion.revision.0 + 1);
        assert_eq!(store.compact(None).await.unwrap(), Some(current));
        assert_eq!(store.compact(None).await.unwrap(), Some(current), "a repetition is no error");
        assert_eq!(store.compact(Some(current)).await.unwrap_err().kind(), ErrorKind::InvalidInput);
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn revoked_lease_is_absent_from_every_call() {
    let (cluster, admin) = start_sole_member().await;
    let connection = admin.connect(Target::Primary).await.unwrap();
    let id = LeaseId(7);
    assert_eq!(connection.grant_lease(Some(id), 600).await.unwrap().id, id.0);

    let put = pb::request_op::Request::RequestPut(pb::PutRequest { key: "k".into(), lease: id.0, ..Default::default() });
    let txn = pb::TxnRequest { success: vec![pb::RequestOp { request: Some(put) }], ..Default::default() };
    assert!(connection.txn(txn).await.unwrap().0.succeeded);
    assert_eq!(connection.leases().await.unwrap(), [id]);
    assert_eq!(connection.renew_lease(id).await.unwrap(), Some(Duration::from_secs(600)));
    assert_eq!(connection.lease_time_to_live(id, true).await.unwrap().unwrap().keys, ["k"]);

    connection.revoke_lease(id).await.unwrap();
    assert!(connection.leases().await.unwrap().is_empty());
    assert_eq!(connection.renew_lease(id).await.unwrap(), None);
    assert_eq!(connection.lease_time_to_live(id, true).await.unwrap(), None);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn alarm_of_several_members_is_listed_once_and_disarmed() {
    let (cluster, admin) = start_sole_member().await;
    let store = admin.store("default").await.unwrap();
    for namespace in [None, Some("default")] {
        for member in [1, 2] {
            store.execute(Command::AlarmArm { alarm: Alarm { member, kind: AlarmKind::NoSpace } }).await.unwrap();
        }
        assert_eq!(admin.alarms(namespace).await.unwrap().disarmable, ["NOSPACE"]);
        assert_eq!(admin.disarm_alarms(namespace).await.unwrap().disarmable, ["NOSPACE"]);

        let alarms = admin.alarms(namespace).await.unwrap();
        assert!(alarms.disarmable.is_empty() && alarms.divergence.is_empty(), "{alarms:?}");
    }
    cluster.stop().await.unwrap();
}
