//! The history in a protected cluster: its authors, and which restores keep it.

use crate::keyspace_logins::{PASSWORD, ProtectedNode};
use crate::member_clients::wait_until;
use concur_client::admin::{
    Credential, EraseWithinOptions, ErasedKeys, OperatorRole, RepetitionOptions, RestoreOptions, RestoreReport, SavedBackup,
};
use concur_client::directory::{DirectoryRequest, NamespaceUpdate, NewNamespace};
use concur_client::{Level, Store};
use concur_directory::{HISTORY_MS_MAX, RequestInternals};
use concur_kv::{Access, Answer, Author, HistoryPage, HistoryQuery, Permission, Query};
use std::time::Duration;

async fn history_of(store: &Store) -> HistoryPage {
    let query = HistoryQuery { key: "\0".into(), range_end: "\0".into(), ..HistoryQuery::default() };
    match store.query(Level::Strong, Query::History(Box::new(query))).await.unwrap().value {
        Answer::History(page) => *page,
        answer => panic!("{answer:?}"),
    }
}

/// The values that the history has, by key and then by revision.
async fn values_of(store: &Store) -> Vec<String> {
    let page = history_of(store).await;
    let versions = page.keys.iter().flat_map(|key| key.base.iter().chain(&key.changes)).filter(|version| version.version > 0);
    versions.map(|version| concur_testkit::text(&version.value)).collect()
}

async fn authors_of(store: &Store) -> Vec<Author> {
    history_of(store).await.revisions.into_iter().map(|revision| revision.author).collect()
}

async fn create_store(node: &ProtectedNode, name: &str) -> Store {
    let mut namespace = NewNamespace::new(name);
    namespace.members = vec!["n1".into()];
    node.admin.send(DirectoryRequest::create_namespace(namespace)).await.unwrap();
    wait_until("the store has started", async || node.admin.send(DirectoryRequest::list()).await.unwrap().is_settled(name)).await;
    node.store_as(name, "root")
}

async fn restore(node: &ProtectedNode, saved_name: &str, name: &str) -> RestoreReport {
    let options = RestoreOptions {
        namespace: Some(saved_name.into()),
        new_name: Some(name.into()),
        replace: true,
        revive_erased: [name.into()].into(),
        ..RestoreOptions::default()
    };
    let report = node.admin.restore(&[SavedBackup::open(&node.directory.join("monday")).unwrap()], &options).await.unwrap();
    assert!(report.failed.is_empty(), "{report:?}");
    report
}

#[tokio::test]
async fn operator_is_the_author_under_a_name_that_no_user_can_take() {
    let node = ProtectedNode::start().await;
    let store = create_store(&node, "orders").await;
    node.admin.add_operator("olga", OperatorRole::Admin, Credential::Password(PASSWORD)).await.unwrap();
    let users = node.admin.users(Some("orders"));
    users.add_role("app").await.unwrap();
    users.grant_permission("app", Permission { access: Access::ReadWrite, key: "\0".into(), range_end: "\0".into() }).await.unwrap();
    users.add_user("operator:olga", Some(PASSWORD)).await.unwrap();
    users.grant_role("operator:olga", "app").await.unwrap();

    let impostor = node.store_as("orders", "operator:olga");
    node.store_as("orders", "olga").put("key", "1").await.unwrap();
    impostor.put("key", "2").await.unwrap();
    let olga = Author::Operator("olga".into());
    assert_eq!(authors_of(&store).await, [olga.clone(), Author::User("operator:olga".into())]);
    assert_eq!(authors_of(&impostor).await, [Author::Unknown, Author::Unknown], "a reader sees no names");

    let mut update = NamespaceUpdate::default();
    update.settings.open = Some(true);
    node.admin.send(DirectoryRequest::update_namespace("orders", update).reviewed()).await.unwrap();
    wait_until("auth is disabled", async || users.disable_auth().await.is_ok()).await;
    node.store_as("orders", "olga").put("key", "3").await.unwrap();
    assert_eq!(authors_of(&store).await.last(), Some(&olga), "an open store records the operator too");
    let anonymous = Store::open(node.options("orders")).unwrap();
    assert!(authors_of(&anonymous).await.iter().all(|author| author.name().is_none()));
    node.stop().await;
}

#[tokio::test]
async fn only_a_name_that_the_cluster_never_had_keeps_the_history() {
    let node = ProtectedNode::start().await;
    let store = create_store(&node, "orders").await;
    create_store(&node, "former").await;
    for (key, value) in [("ada", "ada 1"), ("ada", "ada 2"), ("color", "red"), ("color", "blue"), ("eve", "eve 1")] {
        store.put(key, value).await.unwrap();
    }
    store.delete("eve").await.unwrap();
    let saved = history_of(&store).await;
    let manifest = node.admin.save_backup(&node.directory.join("monday"), &Default::default()).await.unwrap();
    assert_eq!(manifest.history_since_ms(Some("orders")), saved.oldest_ms);

    // The backup has the versions of two keys that are erased later. One of them is only in its history.
    let mut erasure = EraseWithinOptions::new(Duration::from_secs(3600));
    erasure.namespace = Some("orders".into());
    let receipt = node.admin.erase_within("ada", "", &erasure).await.unwrap().id;
    erasure.history_only = true;
    let history_receipt = node.admin.erase_within("eve", "", &erasure).await.unwrap().id;
    let erased = [ErasedKeys::new(receipt, "ada", ""), ErasedKeys::new(history_receipt, "eve", "")];

    let report = restore(&node, "orders", "copy").await;
    assert_eq!(report.restored[0].spec.settings.history_ms, Some(HISTORY_MS_MAX));
    let copy = node.store_as("copy", "root");
    let copied = history_of(&copy).await;
    assert_eq!(copied.revision, saved.revision);
    assert_eq!(copied.keys, saved.keys);
    assert_eq!(copied.revisions, saved.revisions);

    let report = node.admin.repeat_erasures(&erased, &RepetitionOptions::default()).await.unwrap();
    assert!(report.open_receipts.is_empty(), "{report:?}");
    assert_eq!(values_of(&copy).await, ["red", "blue"]);

    node.admin.send(DirectoryRequest::remove_namespace("former", false).reviewed()).await.unwrap();
    wait_until("the name is free", async || node.admin.send(DirectoryRequest::list()).await.unwrap().namespace("former").is_none()).await;
    for name in ["former", "copy"] {
        let report = restore(&node, "orders", name).await;
        let store = node.store_as(name, "root");
        assert!(history_of(&store).await.revision.0 > saved.revision.0 + 1000, "{name} must repeat no revision");
        assert_eq!(values_of(&store).await, ["ada 2", "blue"]);
        assert_eq!(report.warnings.concat().contains("lacks the backup's history"), name == "former", "{report:?}");
    }
    node.stop().await;
}

#[tokio::test]
async fn copy_of_a_shard_keeps_its_history() {
    let node = ProtectedNode::start().await;
    let shards = node.create_keyspace("players").await;
    let options = concur_client::Options { login: Some(concur_client::Login::new("ada", PASSWORD)), ..node.options("default") };
    let keyspace = concur_client::Keyspace::open("players", options).unwrap();
    for value in ["red", "blue"] {
        for key in 0..8 {
            keyspace.put(key.to_string(), value).await.unwrap();
        }
    }
    let saved = values_of(&node.store_as(&shards[0], "root")).await;
    assert!(saved.contains(&"red".into()), "the shard has an old version");
    node.admin.save_backup(&node.directory.join("monday"), &Default::default()).await.unwrap();

    restore(&node, &shards[0], "copy").await;
    assert_eq!(values_of(&node.store_as("copy", "root")).await, saved);
    node.stop().await;
}
