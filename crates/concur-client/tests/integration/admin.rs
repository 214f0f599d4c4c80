//! The parts of the operator's client that the tests of the command line cannot see.

use crate::started::wait_until_started;
use concur::membership::ChangeError;
use concur::{Cluster, PeerManagement, System};
use concur_client::Options;
use concur_client::admin::{Admin, ErrorKind, Goal, Manifest, Newcomer, Reconfiguration, Result};
use concur_client::directory::{DirectoryRequest, KeyspaceChange, NewNode, NewRoute, Placement, Survival};
use concur_testkit::TIMEOUT;
use std::time::Duration;

/// Starts a cluster of one member, and returns it with an operator's client.
pub(crate) async fn start_sole_member() -> (Cluster, Admin) {
    let mut system = System { quorum_size: 1, peer_management: PeerManagement::Dynamic, ..System::default() };
    system.timeouts.request = TIMEOUT;
    let cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;

    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    let admin = Admin::open(Options { timeout: TIMEOUT, ..Options::new([endpoint]) }).unwrap();
    (cluster, admin)
}

/// Creates the keyspace `players` with two shards, and returns their names.
pub(crate) async fn create_keyspace(admin: &Admin) -> Vec<String> {
    let mut route = NewRoute::new("", 2);
    route.placement = Placement::Planned { replicas: 1, survive: Survival::Node };
    admin.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::Create)).await.unwrap();
    let view = admin.send(DirectoryRequest::change_keyspace("players", KeyspaceChange::AddRoute(route))).await.unwrap();

    let view = admin.wait_for(Goal::KeyspaceReady("players"), view, Some(TIMEOUT)).await.unwrap();
    view.keyspace("players").unwrap().routes[0].shards.clone()
}

#[tokio::test]
async fn rejections_are_typed_and_a_manifest_is_read_as_saved() {
    assert_eq!(Admin::open(Options::new([""; 0])).unwrap_err().kind(), ErrorKind::InvalidInput);
    let cluster = System { quorum_size: 1, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    let admin = Admin::open(Options { timeout: TIMEOUT, ..Options::new([endpoint]) }).unwrap();

    let error = admin.reconfigure(&Reconfiguration::Remove("n9".into()), &Default::default()).await.unwrap_err();
    assert_eq!((error.kind(), error.downcast_ref()), (ErrorKind::InvalidInput, Some(&ChangeError::NoMember { who: "n9".into() })));

    let directory = tempfile::tempdir().unwrap();
    let manifest = admin.save_backup(&directory, &Default::default()).await.unwrap();
    assert_eq!(Manifest::read(directory.path()).unwrap().0, manifest);
    for (valid, invalid, reason) in [("\"version\": 1", "\"version\": 2", "version is 2"), ("0000-", "../", "this entry is invalid")] {
        std::fs::write(directory.path().join(Manifest::FILE_NAME), manifest.to_string().replace(valid, invalid)).unwrap();
        assert!(Manifest::read(directory.path()).unwrap_err().to_string().contains(reason), "{reason}");
    }
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn invalid_addresses_are_rejected() {
    let cluster = System { quorum_size: 1, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let endpoint = cluster.members()[0].client_addresses()[0].to_string();
    let admin = Admin::open(Options { timeout: TIMEOUT, ..Options::new([endpoint]) }).unwrap();

    let add = |peer: &str| Reconfiguration::AddLearner(Newcomer { name: "n9".into(), peer: peer.into(), ..Newcomer::default() });
    for peer in ["127.0.0.1", "127.0.0.1:65536", "tcp://127.0.0.1:2"] {
        assert_eq!(admin.reconfigure(&add(peer), &Default::default()).await.unwrap_err().kind(), ErrorKind::InvalidInput, "{peer}");
        assert_eq!(admin.add_node(NewNode::new("n9", peer), true).await.unwrap_err().kind(), ErrorKind::InvalidInput, "{peer}");
    }
    cluster.stop().await.unwrap();
}

#[expect(dead_code, reason = "compiling it is the test")]
fn operations_can_be_spawned(admin: Admin, change: Reconfiguration) {
    tokio::spawn(async move {
        admin.reconfigure(&change, &Default::default()).await?;
        admin.reconfigure_in_epoch(&change, "", 0, &[]).await?;
        admin.save_snapshot("", &Default::default()).await?;
        admin.save_backup("", &Default::default()).await?;
        admin.wait_for(Goal::Settled, admin.erase("", "", &Default::default()).await?.view, None).await?;
        admin.connect(concur_client::admin::etcd::Target::Primary).await?;
        concur_client::admin::etcd::EtcdWatch::new(&admin, Default::default()).next().await?;
        admin.add_node(NewNode::new("", ""), true).await?;
        admin.list().await?;
        admin.run_backup(concur_client::admin::BackupDestination::Directory("".into()), &Default::default()).await?.check()?;
        admin.users(None).add_user("", None).await?;
        admin.keyspace_users("").await?.roles_of("").await?.check()?;
        admin.disarm_alarms(None).await?;
        concur_client::admin::StoreClient::from(admin.store("").await?).put(Default::default()).await?;
        admin.audit_entries().await?;
        admin.configuration("").await?;
        Result::<_>::Ok((admin.measure(Duration::ZERO, None).await?, admin.status().await?, admin.members("").await?))
    });
}
