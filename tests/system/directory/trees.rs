//! Trees as namespaces, reached over ZooKeeper's protocol.

use super::Fleet;
use crate::zookeeper_client::{Client, four_letter_word};
use crate::{SHORT_TIMEOUTS, cluster};
use bytes::Bytes;
use concur_testkit::{CERTIFICATES, CommandExt, free_address, http, text, wait_until};
use concur_tls::{Dialer, TlsOptions, TlsPolicy};
use concur_tree::{Acl, Identity, Permissions};
use concur_zookeeper::codec::create_mode::{EPHEMERAL, PERSISTENT};
use concur_zookeeper::codec::{Create, EventKind, Request, Response, code};
use std::net::{TcpListener, TcpStream};

const TREE: &str = "[[namespace]]\nname = \"app\"\nkind = \"tree\"\n";

fn port_of(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

#[tokio::test]
async fn created_tree_keeps_its_sessions_through_a_crash_a_switch_and_a_move() {
    let mut fleet = Fleet::in_regions("tree-life", &["frankfurt", "paris", "virginia"], "");
    let addresses = [(); 3].map(|()| free_address());
    for (i, address) in addresses.iter().enumerate() {
        fleet.cluster.set_env(i, "CONCUR_LISTEN_ZOOKEEPER", format!("app={address}"));
        fleet.cluster.start(i);
    }
    fleet.retry("status");
    fleet.command("namespace create app --kind tree --order per-key --strategy epaxos").assert_fails_with(3, &["ordered totally"]);
    fleet.command("namespace create app --zookeeper-port 2181").assert_fails_with(3, &["--kind tree"]);
    fleet.run("namespace create app --kind tree --members n0,n2");
    assert_eq!(fleet.json("namespace describe app")["kind"], "tree");
    fleet.command("namespace set app --etcd-port 2479").assert_fails_with(3, &["need a store"]);

    let (mut owner, mut watcher) = (Client::connect(&addresses[2], None).await, Client::connect(&addresses[0], None).await);
    assert!(TcpStream::connect(&addresses[1]).is_err(), "n1 is not a member");
    watcher.call(Request::Exists { path: "/lock".into(), watch: true }).await;
    owner.create("/lock", "mine", EPHEMERAL).await;
    assert_eq!(watcher.get("/lock").await, Ok("mine".into()));
    assert_eq!(watcher.connection.events.iter().map(|event| event.kind).collect::<Vec<_>>(), [EventKind::Created]);

    fleet.cluster.kill(2);
    fleet.cluster.start(2);
    let mut owner = Client::connect(&addresses[2], Some(&owner.connection.session)).await;
    fleet.retry("strategy switch epaxos --namespace app");
    assert_eq!(owner.get("/lock").await, Ok("mine".into()));

    fleet.retry("namespace move app --jurisdiction eu --replicas 2 --allow tolerance:app");
    assert_eq!(fleet.voters("app"), ["n0", "n1"]);
    wait_until!(fleet.cluster, TcpStream::connect(&addresses[2]).is_err());
    let session = owner.connection.session.clone();
    owner.assert_closed().await;
    let mut owner = Client::connect(&addresses[1], Some(&session)).await;
    assert_eq!((owner.connection.session.session, owner.get("/lock").await), (session.session, Ok("mine".into())));
    fleet.command("namespace set app --members n0,n2").assert_fails_with(3, &["outside the allowed regions"]);

    fleet.run("namespace remove app --yes");
    owner.assert_closed().await;
    wait_until!(fleet.cluster, addresses.iter().all(|address| TcpStream::connect(address).is_err()));
}

#[test]
fn node_without_the_tree_requires_its_super_user() {
    let mut fleet = Fleet::in_regions("tree-guard", &["frankfurt", "paris"], "");
    for i in 0..2 {
        // The digest of `super:pw`.
        fleet.cluster.set_env(i, "CONCUR_ZOOKEEPER_SUPER_DIGEST", "super:0bX78nEegDzJM3ju0iLBEJdWzjg=");
        fleet.cluster.start(i);
    }
    fleet.retry("status");
    fleet.run("namespace create app --kind tree --members n1 --digest super:pw");
    // This read brings n0's copy of the directory up to date.
    let at_n0 = |words: &str| fleet.command(&format!("{words} --endpoints {}", fleet.endpoints()[0]));
    fleet.assert_success(&mut at_n0("namespace list --digest super:pw"));
    at_n0("namespace set app --members n0 --allow tolerance:app").assert_fails_with(1, &["needs the super user"]);
}

#[tokio::test]
async fn restore_and_recovery_raise_the_zxid_and_expire_sessions() {
    let (mut fleet, address) = (Fleet::of(cluster("tree-backup", 1).with_args(&SHORT_TIMEOUTS).start_all()), free_address());
    fleet.retry(&format!("namespace create app --kind tree --replicas 1 --zookeeper-port {}", port_of(&address)));
    fleet
        .command(&format!("namespace create other --replicas 1 --etcd-port {}", port_of(&address)))
        .assert_fails_with(1, &["already used"]);
    fleet.run("namespace create keys --replicas 1 --strategy epaxos --order per-key");
    let mut client = Client::connect(&address, None).await;
    client.create("/saved", "1", PERSISTENT).await;
    let backup = fleet.cluster.dir().file("backup");
    let notes = text(&fleet.assert_success(&mut fleet.command(&format!("backup save {backup}"))).stderr);
    assert!(!notes.contains("quorum"), "{notes}");
    let mut last_zxid = client.create("/lost", "2", PERSISTENT).await;

    let (data_dir, members) = (fleet.cluster.data_dir(0), fleet.cluster.initial_cluster());
    let restore = format!("backup restore {backup} --name n0 --initial-cluster {members} --data-dir {}", data_dir.display());
    for (command, path) in
        [(restore, "/restored"), (format!("recover --force-new-cluster --yes --data-dir {}", data_dir.display()), "/recovered")]
    {
        fleet.cluster.kill(0);
        if path == "/restored" {
            std::fs::remove_dir_all(&data_dir).unwrap();
        }
        assert!(fleet.run(&command).contains("zxid 0x"));
        fleet.cluster.start(0);
        assert_eq!(
            Client::connect(&address, Some(&client.connection.session)).await.connection.session.timeout_ms,
            0,
            "the session has expired"
        );
        client = Client::connect(&address, None).await;
        let zxid = client.create(path, "3", PERSISTENT).await;
        assert!(zxid >> 32 > last_zxid >> 32, "{zxid:#x} follows {last_zxid:#x}");
        assert_eq!((client.get("/saved").await, client.get("/lost").await.is_ok()), (Ok("1".into()), false));
        last_zxid = zxid;
    }
    assert_eq!(client.get("/restored").await, Ok("3".into()));
}

#[tokio::test]
async fn configured_tree_waits_for_its_port_applies_backpressure_and_keeps_its_kind() {
    let address = free_address();
    let occupant = TcpListener::bind(&address).unwrap();
    let config = format!("[limits]\npending_commands_max = 64\n{TREE}zookeeper_port = {}\n", port_of(&address));
    let mut cluster = cluster("tree-file", 1).with_config(&config).with_args(&SHORT_TIMEOUTS).start_all();
    cluster.process(0).wait_for_log("the ZooKeeper port of the namespace `app` is closed");
    drop(occupant);
    let mut client = Client::connect(&address, None).await;
    assert_eq!(four_letter_word(&address, "ruok").await, "imok");

    // The writes exceed the replica's queue, and the replies exceed the connection's.
    let data = Bytes::from(vec![7; 1_000_000]);
    client.create("/large", data.clone(), PERSISTENT).await;
    client.create("/small", "", PERSISTENT).await;
    let writes: Vec<_> = (0..300).map(|version| Request::SetData { path: "/small".into(), data: None, version }).collect();
    assert!(client.pipeline(&writes).await.iter().all(|(header, _)| header.error == code::OK));
    let replies = client.pipeline(&vec![Request::GetData { path: "/large".into(), watch: false }; 100]).await;
    assert!(replies.iter().all(|(_, response)| matches!(response, Response::Data { data: Some(read), .. } if *read == data)));
    assert!(http::get(cluster.client_address(0), "/metrics").contains("concur_zookeeper_connections{namespace=\"app\""));
    client.send(&(1_u32 << 20).to_be_bytes()).await;
    client.assert_closed().await;

    let client = Client::connect(&address, None).await;
    cluster.process(0).terminate();
    client.assert_closed().await;
    let path = cluster.dir().join("system.toml");
    let config = std::fs::read_to_string(&path).unwrap().replace("\"tree\"", "\"store\"");
    std::fs::write(&path, &config).unwrap();
    cluster.command(0).assert_fails_with(3, &["C054"]);
    std::fs::write(&path, config.replace("zookeeper_port", "etcd_port")).unwrap();
    cluster.command(0).assert_fails_with(3, &["is of the kind `tree`, not `store`"]);
}

#[tokio::test]
async fn client_certificate_is_an_x509_identity() {
    let (plain, secure, file) = (free_address(), format!("https://{}", free_address()), |name: &str| format!("{CERTIFICATES}/{name}"));
    let (certificate, key, listen) = (file("tls.crt"), file("tls.key"), format!("app={plain},app={secure}"));
    let flags = ["--cert-file", &certificate, "--key-file", &key, "--trusted-ca-file", &certificate, "--listen-zookeeper", &listen];
    let _cluster =
        cluster("tree-tls", 1).with_config(TREE).with_args(&SHORT_TIMEOUTS).with_args(&flags).with_args(&["--insecure"]).start_all();
    let (cert_file, key_file) = (certificate.clone().into(), key.into());
    let options = TlsOptions { cert_file, key_file, trusted_ca_file: certificate.into(), ..TlsOptions::default() };
    let mut client = Client::connect_with(&Dialer::new(options, TlsPolicy::default(), false).unwrap(), &secure, None).await;

    let acl = vec![Acl { permissions: Permissions::ALL, identity: Identity::new("x509", "CN=etcd") }];
    client.call(Request::Create(Create { path: "/secret".into(), data: Some("1".into()), acl, flags: PERSISTENT })).await;
    assert_eq!(client.get("/secret").await, Ok("1".into()));
    assert_eq!(Client::connect(&plain, None).await.get("/secret").await, Err(code::NO_AUTH));
}
