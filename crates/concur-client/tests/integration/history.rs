//! Lists changes, reads at a past point and reverts, in a store and in a keyspace.

use crate::keyspace_logins::{PASSWORD, ProtectedNode};
use bytes::Bytes;
use concur_client::kv::{Author, HistoryError, HistoryFilter, Put, RangeQuery, Revision, Txn};
use concur_client::{Change, ClientError, KeyValueStore, Keyspace, Level, Login, Options, RevertAction, Watch};
use std::time::{Duration, SystemTime};

async fn list(store: &impl KeyValueStore, filter: HistoryFilter) -> Result<Vec<Change>, ClientError> {
    let mut pages = store.history(filter);
    let mut changes = Vec::new();
    while let Some(page) = pages.next().await? {
        changes.extend(page);
    }
    Ok(changes)
}

async fn put_all(store: &impl KeyValueStore, keys: &[String], value: &str) {
    for chunk in keys.chunks(128) {
        assert!(store.txn(Txn::default().then(chunk.iter().map(|key| Put::new(key, value)))).await.unwrap().succeeded);
    }
}

async fn values(store: &impl KeyValueStore, prefix: &str) -> Vec<Bytes> {
    store.get_prefix(prefix).await.unwrap().into_iter().map(|entry| entry.value).collect()
}

fn open_players(node: &ProtectedNode, user: &str) -> Keyspace {
    Keyspace::open("players", Options { login: Some(Login::new(user, PASSWORD)), ..node.options("") }).unwrap()
}

#[tokio::test]
async fn store_lists_reads_and_reverts_more_keys_than_a_transaction_holds() {
    let node = ProtectedNode::start().await;
    let store = node.store_as("", "root");
    let keys = Vec::from_iter((0..4200).map(|number| format!("app/{number:04}")));
    put_all(&store, &keys, "good").await;
    let before = store.get_prefix("app/").count_only().await.unwrap().revision;
    put_all(&store, &keys, "bad").await;
    store.put("app/new", "bad").await.unwrap();

    let damage = HistoryFilter::prefix("app/").since(before);
    let changes = list(&store, damage.clone()).await.unwrap();
    assert_eq!(changes.len(), keys.len() + 1);
    assert!(changes[..keys.len()].iter().all(|change| change.previous == "good" && change.time.is_some()));
    assert_eq!(changes[0].author, Author::Operator("root".into()));

    let last_two = store.get_prefix("app/").at(before).descending().limit(2).await.unwrap();
    assert_eq!(last_two.count, 4200);
    assert_eq!(Vec::from_iter(last_two.iter().map(|entry| &entry.key[..])), [b"app/4199", b"app/4198"]);
    assert_eq!(store.get("app/new").at(before).await.unwrap(), None);
    assert_eq!(store.get("app/new").at(SystemTime::now()).await.unwrap().unwrap().value, "bad");

    let one_key = HistoryFilter::key("app/new");
    let reversed = one_key.clone().since(before.next()).until(before);
    let future = one_key.clone().since(SystemTime::now() + Duration::from_hours(1));
    for filter in [damage.clone(), HistoryFilter::prefix("").since(before), one_key, reversed, future] {
        assert!(matches!(store.plan_revert(filter.clone()).await, Err(ClientError::Refused(_))), "{filter:?}");
    }
    let tomorrow = SystemTime::now() + Duration::from_hours(24);
    assert!(matches!(store.get("app/new").at(tomorrow).await, Err(ClientError::Refused(_))));
    let plan = store.plan_revert_per_key(damage).await.unwrap();
    assert_eq!(plan.summary().write_count(), 4201);
    store.put("app/0000", "after the plan").await.unwrap();
    let summary = plan.apply().await.unwrap();
    assert_eq!(summary.count(RevertAction::Restore), 4199);
    assert_eq!(summary.count(RevertAction::Delete), 1);
    assert_eq!(summary.count(RevertAction::KeepWrittenSince), 1);

    let cache = store.cache("app/", Default::default()).await.unwrap();
    assert_eq!(cache.entries().unwrap().value.values().filter(|value| *value == "good").count(), 4199);

    store.execute(concur_client::kv::Command::Compact { revision: before.next() }).await.unwrap();
    let refusal = store.get("app/0001").at(before).await.unwrap_err();
    assert!(matches!(refusal, ClientError::History { error: HistoryError::Compacted { .. }, .. }), "{refusal}");
    node.stop().await;
}

#[tokio::test]
async fn keyspace_reverts_one_author_in_whole_transactions() {
    let node = ProtectedNode::start().await;
    node.create_keyspace("players").await;
    let (ada, root) = (open_players(&node, "ada"), open_players(&node, "root"));
    // These tags are in different shards.
    let pair = |name: &str| [format!("{name}/{{a}}"), format!("{name}/{{d}}")];
    for name in ["k/1", "k/2", "k/3"] {
        put_all(&root, &pair(name), "good").await;
    }
    let before = root.get_prefix("k/").await.unwrap().cursor;
    let mut watcher = root.watch(Watch::prefix("k/").after(&before)).await.unwrap();

    put_all(&ada, &pair("k/1"), "bad").await;
    let (first, second) = (watcher.next().await.unwrap().unwrap(), watcher.next().await.unwrap().unwrap());
    assert_eq!(first.author, Author::User("ada".into()));
    assert!(first.time.is_some() && first.transaction.is_some(), "{first:?}");
    assert_eq!(first.transaction, second.transaction);
    put_all(&ada, &pair("k/2"), "bad").await;
    put_all(&ada, &["k/3/{a}".into(), "outside/{d}".into()], "bad").await;

    for point in [SystemTime::now().into(), concur_client::kv::HistoryPoint::Revision(Revision(2))] {
        assert!(matches!(root.get_prefix("k/").at(point).await, Err(ClientError::Refused(_))));
    }
    assert_eq!(root.get_prefix("k/").at(SystemTime::now()).level(Level::Eventual).await.unwrap().count, 6);
    assert!(root.get_prefix("k/").at(before.clone()).await.unwrap().iter().all(|entry| entry.value == "good"));

    let plan = root.plan_revert(HistoryFilter::prefix("k/").since(before).by(first.author)).await.unwrap();
    assert_eq!(plan.summary().count(RevertAction::Restore), 4);
    root.put("k/2/{d}", "fixed").await.unwrap();
    let summary = plan.apply().await.unwrap();
    for action in [RevertAction::KeepWrittenSince, RevertAction::KeepWithTransaction, RevertAction::KeepWiderTransaction] {
        assert_eq!(summary.count(action), 1, "{action:?}");
    }
    assert_eq!(values(&root, "k/").await, ["good", "good", "bad", "fixed", "bad", "good"]);
    node.stop().await;
}

#[tokio::test]
async fn pages_keep_their_size_while_the_requests_grow() {
    let node = ProtectedNode::start().await;
    node.create_keyspace("players").await;
    let players = open_players(&node, "ada");
    let keys = Vec::from_iter((0..300).map(|number| format!("k/{number:03}")));
    put_all(&players, &keys, "").await;

    let mut pages = players.pages(Level::Strong, RangeQuery::prefix("k/"), 7).await.unwrap();
    let mut read_keys = Vec::new();
    while let Some(page) = pages.next().await.unwrap() {
        assert!((1..=7).contains(&page.len()));
        read_keys.extend(page.into_iter().map(|entry| entry.key));
    }
    assert_eq!(read_keys, keys);
    node.stop().await;
}
