//! Erasures with a deadline on real nodes.

use super::*;
use concur_client::admin::{Admin, EraseOptions, EraseWithinOptions, ErrorKind, Notice, QueuedErasure};
use concur_client::{Login, Options};
use concur_directory::History;
use concur_kv::{AuthCommand, Command};
use std::path::Path;

fn has_secret(path: &Path) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| has_secret(&entry.path())),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains("SECRET"),
    }
}

fn within(namespace: &str, within: Duration) -> EraseWithinOptions {
    let mut options = EraseWithinOptions::new(within);
    options.namespace = Some(namespace.into());
    options
}

impl TestCluster {
    /// A client of all nodes, with the password `pw` or that of `root`.
    fn admin_as(&self, user: Option<&str>) -> Admin {
        let endpoints = self.system.members.iter().map(|member| member.client.clone()).collect();
        let login = user.map(|user| Login::new(user, if user == "root" { "secret" } else { "pw" }));
        Admin::open(Options { endpoints, login, timeout: TIMEOUT, ..Options::default() }).unwrap()
    }
}

/// Starts a cluster, erases a secret with this deadline, and stops the leader. Also returns the leader's index.
async fn erase_and_stop_leader(time_max: Duration) -> (TestCluster, QueuedErasure, usize) {
    let cluster = TestCluster::start(3, Vec::new(), "").await;
    cluster.create("shop", &["n1", "n2", "n3"]).await;
    retry(async || cluster.put(0, anonymous("shop"), "SECRET/1", "SECRET").await).await;
    cluster.put(0, anonymous("shop"), "other", "kept").await.unwrap();
    let status = cluster.status(0, anonymous("")).await.unwrap();
    let shop = status.groups.iter().find(|group| group.namespace == "shop").unwrap();
    let mut leader = 0;
    while cluster.status(leader, anonymous("")).await.unwrap().node != shop.leader {
        leader += 1;
    }

    let admin = cluster.admin_as(None);
    let erasure = admin.erase_within("SECRET/", "SECRET0", &within("shop", time_max)).await.unwrap();
    assert_eq!(erasure.key_count, 1);
    cluster.stop_node(leader).await;
    cluster.cluster.members()[leader].stopped().await;
    (cluster, erasure, leader)
}

#[tokio::test]
async fn next_leader_purges_and_the_running_nodes_scrub() {
    // On a busy machine, the leader may meet a short deadline itself before it has stopped.
    let mut time_max = Duration::from_secs(2);
    let (cluster, erasure, leader) = loop {
        let (cluster, erasure, leader) = erase_and_stop_leader(time_max).await;
        if has_secret(&cluster.system.data_dir_of(&cluster.system.members[leader].name)) {
            break (cluster, erasure, leader);
        }
        assert!(time_max < TIMEOUT, "the leader has scrubbed its files before the deadline");
        time_max *= 2;
    };

    let admin = cluster.admin_as(None);
    let receipt = retry(async || {
        let history = History::replay(admin.audit_entries().await.map_err(|error| error.to_string())?.0);
        let receipt = history.namespaces.into_values().flat_map(|namespace| namespace.erasures).next().unwrap();
        if receipt.scrubbed.len() == 2 { Ok(receipt) } else { Err(format!("{receipt:?}")) }
    })
    .await;
    assert_eq!(receipt.id, erasure.id);
    assert_eq!(Vec::from_iter(receipt.awaited), [format!("n{}", leader + 1)]);
    assert!(erasure.wait_reason().await.unwrap().is_some());

    let status = admin.receipt(erasure.id).await.unwrap();
    assert!(!status.is_complete, "the stopped leader still has the keys");
    assert_eq!(Vec::from_iter(status.remaining.iter().map(|copy| copy.name.clone())), [format!("n{}", leader + 1)]);
    assert_eq!(admin.open_receipts().await.unwrap(), [status]);

    for (index, member) in cluster.system.members.iter().enumerate() {
        assert_eq!(has_secret(&Path::new(&cluster.system.data_dir).join(&member.name)), index == leader, "{}", member.name);
    }
    assert_eq!(cluster.get((leader + 1) % 3, anonymous("shop"), "other").await.unwrap().unwrap(), "kept");
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn erasure_without_a_deadline_warns_that_it_discards_the_history() {
    let cluster = TestCluster::start(1, Vec::new(), "").await;
    cluster.create("shop", &["n1"]).await;
    let (sender, warnings) = std::sync::mpsc::channel();
    let admin = cluster.admin_as(None).with_listener(move |notice| {
        if let Notice::Warning(warning) = notice {
            sender.send(warning.to_owned()).unwrap();
        }
    });

    for key in ["first", "key"] {
        retry(async || cluster.put(0, anonymous("shop"), key, "value").await).await;
    }
    admin.erase_within("first", "", &within("shop", Duration::ZERO)).await.unwrap();
    assert_eq!(warnings.try_recv().ok(), None);
    admin.erase("key", "", &EraseOptions { namespace: Some("shop".into()), ..EraseOptions::default() }).await.unwrap();
    assert!(warnings.try_recv().unwrap().contains("lagging watches of shop fail"));
    cluster.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn only_an_admin_or_the_namespaces_root_may_erase() {
    let cluster = TestCluster::start(1, Vec::new(), "").await;
    cluster.create("open", &["n1"]).await;
    cluster.protect_with_directory().await;
    cluster.create("shop", &["n1"]).await;
    for namespace in ["open", "shop"] {
        let store = retry(async || cluster.cluster.members()[0].store(namespace).ok_or("not started")).await;
        let add =
            |name: &str| AuthCommand::UserAdd { name: name.into(), password: bcrypt::hash("pw", 4).unwrap().into(), no_password: false };
        for command in [add("ann"), add("boss"), AuthCommand::UserGrantRole { name: "boss".into(), role: "root".into() }] {
            store.execute(Command::Auth(command).by_node()).await.unwrap();
        }
        let put = concur_kv::Put { key: "SECRET".into(), ..Default::default() };
        store.execute(Command::Put(put).by_node()).await.unwrap();

        let (ann, options) = (cluster.admin_as(Some("ann")), within(namespace, Duration::ZERO));
        let plain_options = EraseOptions { namespace: Some(namespace.into()), ..EraseOptions::default() };
        for error in
            [ann.erase_within("SECRET", "", &options).await.unwrap_err(), ann.erase("SECRET", "", &plain_options).await.unwrap_err()]
        {
            assert!(error.to_string().contains("permission denied"), "{namespace}: {error}");
        }
        assert!(cluster.admin_as(None).erase_within("SECRET", "", &options).await.is_err());
    }

    for (user, namespace) in [("boss", "shop"), ("root", "open")] {
        let (admin, mut options) = (cluster.admin_as(Some(user)), within(namespace, Duration::ZERO));
        let erasure = admin.erase_within("SECRET", "", &options).await.unwrap();
        assert_eq!(erasure.key_count, 1, "{namespace}");
        tokio::time::timeout(TIMEOUT, erasure.wait()).await.unwrap().unwrap();

        let reader = admin.for_namespace(namespace).await.unwrap();
        assert!(reader.receipt(erasure.id).await.unwrap().is_complete, "{namespace}");
        assert!(reader.open_receipts().await.unwrap().is_empty(), "{namespace}");
        assert_eq!(reader.receipt(7).await.unwrap_err().kind(), ErrorKind::InvalidInput);

        // The store has released it, so only the audit log knows the id.
        options.id = Some(erasure.id);
        assert_eq!(admin.erase_within("SECRET", "", &options).await.unwrap().key_count, 1);
        assert!(admin.erase_within("other", "", &options).await.unwrap_err().to_string().contains("an earlier erasure"));
    }
    assert!(!has_secret(Path::new(&cluster.system.data_dir)));
    cluster.cluster.stop().await.unwrap();
}
