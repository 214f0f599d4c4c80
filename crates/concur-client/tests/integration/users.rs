//! `Users`, on a namespace and on a keyspace.

use crate::admin::{create_keyspace, start_sole_member};
use concur_client::admin::ErrorKind;
use concur_client::kv::{Access, Permission};

#[tokio::test]
async fn namespace_and_keyspace_answer_each_verb_alike() {
    let (cluster, admin) = start_sole_member().await;
    create_keyspace(&admin).await;
    let permission = Permission { access: Access::Write, key: "a".into(), range_end: "b".into() };

    for (users, shard_count) in [(admin.users(None), None), (admin.keyspace_users("players").await.unwrap(), Some(2))] {
        let update = users.add_role("app").await.unwrap();
        assert_eq!(update.shards.map(|shards| shards.shard_count), shard_count);
        assert_eq!(users.add_role("app").await.unwrap_err().kind(), ErrorKind::Failed);
        users.grant_permission("app", permission.clone()).await.unwrap();
        users.add_user("alice", None).await.unwrap();
        users.grant_role("alice", "app").await.unwrap();

        let names = users.user_names().await.unwrap();
        names.check().unwrap();
        assert_eq!(names.value, ["alice"]);
        assert_eq!(users.role_names().await.unwrap().value, ["app"]);
        assert_eq!(users.roles_of("alice").await.unwrap().value, ["app"]);
        assert_eq!(users.permissions_of("app").await.unwrap().value, std::slice::from_ref(&permission));
        assert!(users.enable_auth().await.is_err(), "there is no `root`");
        assert!(!users.is_auth_enabled().await.unwrap().value);

        users.revoke_permission("app", permission.key.clone(), permission.range_end.clone()).await.unwrap();
        users.revoke_role("alice", "app").await.unwrap();
        assert!(users.permissions_of("app").await.unwrap().value.is_empty());
        assert!(users.roles_of("alice").await.unwrap().value.is_empty());

        users.remove_user("alice").await.unwrap();
        users.remove_role("app").await.unwrap();
        assert_eq!(users.roles_of("alice").await.unwrap_err().kind(), ErrorKind::Failed);
        assert_eq!(users.permissions_of("app").await.unwrap_err().kind(), ErrorKind::Failed);
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn difference_between_shards_is_reported_until_the_change_is_repeated() {
    let (cluster, admin) = start_sole_member().await;
    let shards = create_keyspace(&admin).await;
    let users = admin.keyspace_users("players").await.unwrap();
    admin.users(Some(&shards[0])).add_user("alice", None).await.unwrap();

    let report = users.user_names().await.unwrap();
    assert_eq!(report.value, ["alice"]);
    assert_eq!(report.differences, [format!("the user alice is only in {}", shards[0])]);
    assert_eq!(report.check().unwrap_err().kind(), ErrorKind::Unhealthy);
    assert_eq!(users.roles_of("bob").await.unwrap_err().kind(), ErrorKind::Unhealthy);

    let update = users.add_user("alice", None).await.unwrap();
    assert_eq!(update.shards.unwrap().unchanged, shards[..1]);
    users.user_names().await.unwrap().check().unwrap();
    cluster.stop().await.unwrap();
}
