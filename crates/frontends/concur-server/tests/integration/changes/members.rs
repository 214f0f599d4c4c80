//! Tests of etcd's changes to membership and maintenance.

use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::cluster_client::ClusterClient;
use concur_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::Code;

use crate::test_server::{ServerOptions, TestServer, assert_error, put};

pub(crate) async fn status_reports_versions_quota_and_alarms() {
    let server = TestServer::start().await;
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    let status = maintenance.status(pb::StatusRequest {}).await.expect("the status request succeeds").into_inner();
    assert!(status.version.starts_with("3.7."), "{status:?}");
    assert_eq!(status.storage_version, "3.7.0");
    assert!(status.db_size_in_use <= status.db_size, "{status:?}");
    assert_eq!((status.db_size_quota, status.is_learner), (2 << 30, false));
    assert!(status.errors.is_empty(), "{status:?}");
    let downgrade = status.downgrade_info.expect("the status has downgrade info");
    assert_eq!((downgrade.enabled, downgrade.target_version.as_str()), (false, ""));
    let alarm = |action| pb::AlarmRequest { action, member_id: 5, alarm: 1 };
    maintenance.alarm(alarm(1)).await.expect("the alarm is raised");
    let status = maintenance.status(pb::StatusRequest {}).await.expect("the status request succeeds").into_inner();
    assert_eq!(status.errors.len(), 1);
    assert!(status.errors[0].contains("alarm:NOSPACE"), "{status:?}");
}

pub(crate) async fn status_reports_the_configured_quota() {
    let server = TestServer::start_with(ServerOptions { quota_bytes: 123_456_789, ..ServerOptions::default() }).await;
    let status = MaintenanceClient::new(server.channel().await)
        .status(pb::StatusRequest {})
        .await
        .expect("the status request succeeds")
        .into_inner();
    assert_eq!(status.db_size_quota, 123_456_789);
}

pub(crate) async fn member_list_supports_both_read_modes() {
    let server = TestServer::start().await;
    let mut members = ClusterClient::new(server.channel().await);
    for linearizable in [true, false] {
        let list = members.member_list(pb::MemberListRequest { linearizable }).await.expect("the members are listed").into_inner();
        assert_eq!((list.members.len(), list.members[0].is_learner), (1, false));
        assert_eq!(list.header.expect("the response has a header").revision, 0);
    }
}

pub(crate) async fn unknown_members_and_bad_urls_are_rejected() {
    let server = TestServer::start().await;
    let mut members = ClusterClient::new(server.channel().await);
    let not_found = "etcdserver: member not found";
    assert_error(members.member_promote(pb::MemberPromoteRequest { id: 99 }).await, Code::NotFound, not_found);
    assert_error(members.member_remove(pb::MemberRemoveRequest { id: 99 }).await, Code::NotFound, not_found);
    let peer_ur_ls = vec!["http://127.0.0.1:1".to_owned()];
    assert_error(members.member_update(pb::MemberUpdateRequest { id: 99, peer_ur_ls }).await, Code::NotFound, not_found);
    let add_request = |peer_ur_ls| pb::MemberAddRequest { peer_ur_ls, is_learner: true };
    let invalid_urls = "etcdserver: given member URLs are invalid";
    for urls in [vec![], vec!["127.0.0.1:1".to_owned()], vec!["http://127.0.0.1".to_owned()], vec!["ftp://127.0.0.1:1".to_owned()]] {
        assert_error(members.member_add(add_request(urls)).await, Code::InvalidArgument, invalid_urls);
    }
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    let transfer = maintenance.move_leader(pb::MoveLeaderRequest { target_id: 99 }).await;
    assert_error(transfer, Code::FailedPrecondition, "etcdserver: bad leader transferee");
}

pub(crate) async fn alarm_without_a_type_is_ignored() {
    let server = TestServer::start().await;
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    for action in [1, 2] {
        let response =
            maintenance.alarm(pb::AlarmRequest { action, member_id: 5, alarm: 0 }).await.expect("the alarm request succeeds").into_inner();
        assert!(response.alarms.is_empty());
    }
    let alarm_list = maintenance.alarm(pb::AlarmRequest::default()).await.expect("the alarms are listed").into_inner();
    assert!(alarm_list.alarms.is_empty());
    server.kv().await.put(put("a", "")).await.expect("the put succeeds");
}

pub(crate) async fn health_exclusion_covers_every_members_alarm() {
    let server = TestServer::start().await;
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    for member_id in [5, 6, 0] {
        maintenance.alarm(pb::AlarmRequest { action: 1, member_id, alarm: 1 }).await.expect("the alarm is raised");
    }
    let alarm_list = maintenance.alarm(pb::AlarmRequest::default()).await.expect("the alarms are listed").into_inner();
    let mut active_alarms: Vec<_> = alarm_list.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect();
    active_alarms.sort_unstable();
    assert_eq!(active_alarms, [(0, 1), (5, 1), (6, 1)]);
    let (status, body) = server.get("/health").await;
    assert_eq!((status, body.trim()), (503, r#"{"health":"false","reason":"ALARM NOSPACE"}"#));
    assert_eq!(server.get("/health?exclude=NOSPACE").await.0, 200);
    assert_eq!(server.get("/health?exclude=CORRUPT").await.0, 503);
    assert_eq!(server.get("/readyz").await.0, 200, "a full store can serve");
}

pub(crate) async fn downgrade_target_is_validated() {
    let server = TestServer::start().await;
    let mut maintenance = MaintenanceClient::new(server.channel().await);
    let mut downgrade = async |action, version: &str| maintenance.downgrade(pb::DowngradeRequest { action, version: version.into() }).await;
    for version in ["", "3", "x.y", "3.6.0.1"] {
        assert_error(downgrade(0, version).await, Code::InvalidArgument, "etcdserver: wrong downgrade target version format");
    }
    for version in ["3.7.0", "3.5.0", "3.8.0", "2.6.0"] {
        assert_error(downgrade(0, version).await, Code::InvalidArgument, "etcdserver: invalid downgrade target version");
    }
    assert_eq!(downgrade(0, "3.6.0").await.expect("the downgrade target is valid").into_inner().version, "3.7");
    assert_eq!(downgrade(2, "").await.expect("cancelling succeeds without a downgrade in progress").into_inner().version, "3.7");
}
