//! The read levels between strong and eventual, against an in-process cluster over real sockets.

use crate::started::wait_until_started;
use bytes::Bytes;
use concur::{Cluster, Leadership, Namespace, Optimistic, Order, ReadOptions, System};
use concur_base::{Epoch, Frontier, GroupId, Position};
use concur_client::{Client, ClientError, Level, Options, ReadToken, Store};
use concur_proto::etcdserverpb::kv_client::KvClient;
use concur_proto::etcdserverpb::{PutRequest, RangeRequest};
use concur_testkit::TIMEOUT;
use std::time::Duration;
use tonic::{Code, Request, Response};

async fn start_cluster() -> Cluster {
    let orders = Namespace { order: Order::PerKey, decision_making: Some(Optimistic::EPaxos.into()), ..Namespace::new("orders") };
    let mut system = System { quorum_size: 3, decision_making: Leadership::Raft.into(), namespaces: vec![orders], ..System::default() };
    system.timeouts.request = TIMEOUT;
    let cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;
    cluster
}

/// A client that uses only one member.
fn store_at(cluster: &Cluster, member: usize, namespace: &str) -> Store {
    let endpoint = cluster.members()[member].client_addresses()[0].to_string();
    let options = Options { namespace: namespace.into(), timeout: TIMEOUT, ..Options::new([endpoint]) };
    Store::open(options).unwrap()
}

#[tokio::test]
async fn shared_token_makes_writes_visible_at_another_member() {
    let cluster = start_cluster().await;
    for namespace in ["default", "orders"] {
        let (writer, reader) = (store_at(&cluster, 0, namespace), store_at(&cluster, 2, namespace));
        for round in 0..50 {
            let value = format!("{round}");
            writer.put("k", value.clone()).await.unwrap();
            let token: ReadToken = writer.client().token().to_string().parse().unwrap();
            reader.client().merge_token(&token).unwrap();
            let response = reader.get("k").level(Level::Causal).stamped().await.unwrap();
            assert_eq!((&response.value.unwrap().value[..], response.stamp.level), (value.as_bytes(), Level::Causal), "{namespace}");
        }
        // With the writer's token, its writes are visible at every member.
        let other_client = store_at(&cluster, 1, namespace);
        other_client.client().merge_token(&writer.client().token()).unwrap();
        assert!(other_client.get("k").level(Level::Monotonic).await.unwrap().is_some(), "{namespace}");
        writer.put("k", "last").await.unwrap();
        let own_write = writer.get("k").level(Level::ReadYourWrites).await.unwrap().unwrap();
        assert_eq!(&own_write.value[..], b"last", "{namespace}");
        let bounded_response = reader.get("k").level(Level::Bounded(Duration::from_secs(3600))).stamped().await.unwrap();
        assert!(bounded_response.value.is_some(), "{namespace}");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn token_of_another_history_is_rejected_until_reset() {
    let cluster = start_cluster().await;
    let store = store_at(&cluster, 0, "default");
    store.put("k", "v").await.unwrap();
    let mut foreign_token = ReadToken::default();
    let position = Position { cluster: 1, group: GroupId(1), history: Epoch(0), applied: Frontier::slots(Epoch(1), 1) };
    foreign_token.record(position, false);
    assert!(store.client().merge_token(&foreign_token).is_err(), "tokens of two clusters must not merge");
    let fresh_client = store_at(&cluster, 0, "default");
    fresh_client.client().merge_token(&foreign_token).unwrap();
    let error = fresh_client.get("k").level(Level::Causal).await.unwrap_err();
    assert!(matches!(&error, ClientError::Refused(message) if message.to_string().contains("another history")), "{error}");
    fresh_client.put("k", "w").await.expect("a write does not depend on the token");
    assert!(fresh_client.get("k").level(Level::Causal).await.is_err(), "reads still depend on the token");
    fresh_client.client().reset_token();
    assert!(fresh_client.get("k").level(Level::Causal).await.is_ok());
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn degraded_reads_are_opt_in_and_reported() {
    let cluster = start_cluster().await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    let client = Client::open(Options { timeout: Duration::from_secs(2), ..Options::new([endpoint.clone()]) }).unwrap();
    let store = store_at(&cluster, 0, "default");
    store.put("k", "v").await.unwrap();
    // Build a token with a position that no member will ever reach.
    let current_token = store.client().token();
    client.merge_token(&current_token).unwrap();
    let mut unreachable_token = current_token;
    let status = cluster.members()[0].handle("default").unwrap().status().await.unwrap();
    let applied = Frontier::slots(Epoch(status.epoch), 1 << 40);
    let cluster_id = store.client().status().await[0].1.as_ref().unwrap().cluster;
    unreachable_token.record(Position { cluster: cluster_id, group: status.group, history: Epoch(0), applied }, false);
    client.merge_token(&unreachable_token).unwrap();
    let query = || concur_base::Wire::to_bytes(&concur_client::kv::Query::Range(Default::default()));
    assert!(client.read(Level::Causal, query()).await.is_err());

    // The member degrades after three quarters of an attempt. On a busy machine, the last quarter of a short one may not suffice.
    let mut timeout = Duration::from_secs(4);
    let served_level = loop {
        let patient_client = Client::open(Options { timeout, attempt_time_max: timeout, ..Options::new([&endpoint]) }).unwrap();
        patient_client.merge_token(&unreachable_token).unwrap();
        match patient_client.read_with(ReadOptions { level: Some(Level::Causal), degrade: true }, query()).await {
            Err(ClientError::NotDone(_)) if timeout < TIMEOUT / 2 => timeout *= 2,
            result => break result.unwrap().stamp.level,
        }
    };
    assert_eq!(served_level, Level::Eventual);
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn etcd_clients_select_levels_by_metadata() {
    let cluster = start_cluster().await;
    let connect = async |member: usize| {
        let address = cluster.members()[member].client_addresses()[0];
        KvClient::connect(format!("http://{address}")).await.unwrap()
    };
    let (mut writer, mut reader) = (connect(0).await, connect(2).await);
    let metadata_value = |metadata: &tonic::metadata::MetadataMap, name| metadata.get(name).unwrap().to_str().unwrap().to_owned();
    let mut token = String::new();
    for round in 0..30 {
        let value = Bytes::from(format!("{round}"));
        let mut put = Request::new(PutRequest { key: "k".into(), value: value.clone(), ..Default::default() });
        put.metadata_mut().insert("concur-token", token.parse().unwrap());
        token = metadata_value(writer.put(put).await.unwrap().metadata(), "concur-token");
        let mut get = Request::new(RangeRequest { key: "k".into(), ..Default::default() });
        get.metadata_mut().insert("concur-token", token.parse().unwrap());
        get.metadata_mut().insert("concur-level", "causal".parse().unwrap());
        let response: Response<_> = reader.range(get).await.unwrap();
        assert_eq!(
            (response.get_ref().kvs[0].value.clone(), metadata_value(response.metadata(), "concur-level")),
            (value, "causal".into())
        );
        token = metadata_value(response.metadata(), "concur-token");
    }
    for (token, served_level) in [(None, "strong"), (Some(""), "causal")] {
        let mut get = Request::new(RangeRequest { key: "k".into(), ..Default::default() });
        get.metadata_mut().insert("concur-level", "causal".parse().unwrap());
        if let Some(token) = token {
            get.metadata_mut().insert("concur-token", token.parse().unwrap());
        }
        assert_eq!(metadata_value(reader.range(get).await.unwrap().metadata(), "concur-level"), served_level);
    }
    for (name, value) in [("concur-token", "cut"), ("concur-level", "weak")] {
        let mut get = Request::new(RangeRequest { key: "k".into(), ..Default::default() });
        get.metadata_mut().insert(name, value.parse().unwrap());
        assert_eq!(reader.range(get).await.unwrap_err().code(), Code::InvalidArgument);
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn namespace_level_applies_only_to_reads_without_a_level() {
    let table = |level: Level| format!("[[namespace]]\nname = \"{}\"\nreads = \"{level}\"\n", level.name());
    let config_toml = format!("[system]\nquorum_size = 3\n{}", Level::ALL.map(table).concat());
    let system = System { etcd_namespace: "eventual".into(), ..System::from_toml(&config_toml).unwrap() };
    assert_eq!(System::from_toml(&system.to_toml()).unwrap().namespaces, system.namespaces);
    assert!(System::from_toml(&config_toml.replace("bounded=", "bounded=x")).unwrap_err().to_string().contains("read-your-writes"));
    let cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;
    for level in Level::ALL {
        let store = store_at(&cluster, 0, level.name());
        store.put("k", "v").await.unwrap();
        assert_eq!(store.get("k").namespace_level().stamped().await.unwrap().stamp.level, level);
        assert_eq!(store.get("k").stamped().await.unwrap().stamp.level, Level::Strong);
        let embedded_store = cluster.members()[0].store(level.name()).unwrap();
        let response = embedded_store.get("k").namespace_level().stamped().await.unwrap();
        assert_eq!((response.value.unwrap().value, response.stamp.level), ("v".into(), level));
    }

    cluster.members()[1..].iter().for_each(concur::RunningMember::request_stop);
    let embedded_store = cluster.members()[0].store("eventual").unwrap();
    let started_at = std::time::Instant::now();
    while embedded_store.get("k").await.is_ok() {
        assert!(started_at.elapsed() < TIMEOUT, "`get` needs a quorum");
    }
    assert!(store_at(&cluster, 0, "eventual").get("k").namespace_level().await.unwrap().is_some());
    let mut etcd = KvClient::connect(format!("http://{}", cluster.members()[0].client_addresses()[0])).await.unwrap();
    let range = RangeRequest { key: "k".into(), ..Default::default() };
    let (linearizable_result, degraded_result) = tokio::join!(etcd.range(range), embedded_store.get_prefix("k").degrade());
    assert!(linearizable_result.is_err());
    let listing = degraded_result.unwrap();
    assert_eq!((&listing.kvs[0].value[..], listing.level), (&b"v"[..], Level::Eventual));
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn library_reads_at_every_level_with_a_token_from_another_member() {
    let cluster = start_cluster().await;
    for namespace in ["default", "orders"] {
        let [writer, reader] = [0, 2].map(|member| cluster.members()[member].store(namespace).unwrap());
        for level in Level::ALL {
            writer.put("k", level.name()).await.unwrap();
            if level == Level::Monotonic {
                writer.get("k").level(level).await.unwrap();
            }
            reader.merge_token(&writer.token()).unwrap();
            let response = reader.get("k").level(level).stamped().await.unwrap();
            assert_eq!(response.stamp.level, level);
            assert!(!level.uses_token() || response.value.as_ref().unwrap().value == level.name(), "{namespace}: {response:?}");
        }

        let mut foreign_token = ReadToken::default();
        foreign_token.record(Position { cluster: 1, group: GroupId(1), history: Epoch(0), applied: Frontier::slots(Epoch(1), 1) }, false);
        assert!(reader.merge_token(&foreign_token).is_err());
        let new_reader = cluster.members()[2].store(namespace).unwrap();
        new_reader.merge_token(&foreign_token).unwrap();
        let error = new_reader.get("k").level(Level::Causal).degrade().await.unwrap_err();
        assert_eq!(error.error_cause(), concur_client::ErrorCause::HistoryMismatch, "{error}");
        new_reader.put("k", "writes continue").await.unwrap();
    }
    cluster.stop().await.unwrap();
}
