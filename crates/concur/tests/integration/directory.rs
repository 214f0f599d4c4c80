//! The directory of an embedded cluster.

use crate::started::wait_until_started;
use concur::directory::{AdminError, DirectoryError, DirectoryRequest, NamespaceUpdate, NewNamespace};
use concur::{Network, PeerManagement, System};
use concur_testkit::{POLL_INTERVAL, TIMEOUT};

async fn wait_for<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.expect("the condition holds in time")
}

#[tokio::test]
async fn node_list_bootstraps_only_the_default_namespace_and_stores_its_settings() {
    let member = |name: &str| concur::Member::new(name, concur_testkit::free_address(), concur_testkit::free_address());
    let system = System {
        node_list: true,
        members: vec![member("a"), member("b"), member("c")],
        lead: vec!["b".into()],
        reads: Some(concur::Level::Causal),
        namespaces: vec![concur::Namespace::new("orders")],
        ..System::default()
    };
    let mut cluster = system.cluster().temporary().start().await.unwrap();
    assert!(!system.data_dir_of("a").exists(), "temporary data stays out of the working directory");
    let mut observer = cluster.members()[0].observe("orders").expect("a declared namespace can be observed before it exists");

    let directory = cluster.members()[0].directory();
    let view = wait_for(async || {
        let view = directory.send(DirectoryRequest::list()).await.ok()?;
        view.namespace("default")?.is_on_every_node.then_some(view)
    })
    .await;
    let settings = &view.namespace("default").unwrap().spec.settings;
    assert_eq!(settings.lead, Some(vec!["b".into()]));
    assert_eq!(settings.reads.as_deref(), Some("causal"));
    assert!(view.namespace("orders").is_none());

    wait_for(async || cluster.members()[0].observe("undeclared").is_none().then_some(())).await;
    wait_until_started(&cluster).await;
    directory.send(DirectoryRequest::create_namespace(NewNamespace::new("orders"))).await.unwrap();
    wait_for(async || observer.next().await.filter(|view| view.leader.is_some())).await;

    cluster.restart_member("c").await.unwrap();
    cluster.members()[2].ready().await.unwrap();
    cluster.stop().await.unwrap();
}

#[tokio::test]
async fn namespace_is_created_moved_and_removed() {
    let system = System { network: Network::InProcess, peer_management: PeerManagement::Dynamic, ..System::default() };
    let cluster = system.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let [first, middle, last] = cluster.members() else { panic!("the default system has three members") };
    let directory = middle.directory();
    let rejection = directory.send(DirectoryRequest::create_namespace(NewNamespace::new("a/b"))).await;
    assert!(matches!(rejection, Err(AdminError::Rejected(DirectoryError::Invalid(_)))), "{rejection:?}");

    let mut orders = NewNamespace::new("orders");
    orders.members = vec![first.name().into()];
    directory.send(DirectoryRequest::create_namespace(orders.clone())).await.unwrap();
    wait_for(async || first.store("orders")).await.put("key", "value").await.unwrap();
    let mut observer = first.observe("orders").unwrap();
    wait_for(async || observer.next().await.filter(|view| view.is_leader)).await;

    let mut update = NamespaceUpdate::default();
    update.members = Some(vec![last.name().into()]);
    directory
        .send(DirectoryRequest::update_namespace("orders", update).allow(&[concur::apply::Consent::Tolerance("orders".into())]))
        .await
        .unwrap();
    wait_for(async || first.store("orders").is_none().then_some(())).await;
    let view = observer.next().await.unwrap();
    assert!(view.state == concur_base::MemberState::Removed && view.leader.is_none() && view.configuration.members.is_empty());
    assert_eq!(wait_for(async || last.store("orders")).await.get("key").await.unwrap().unwrap().value, "value");

    directory.send(DirectoryRequest::remove_namespace("orders", false)).await.unwrap();
    wait_for(async || directory.send(DirectoryRequest::list()).await.ok().filter(|view| view.namespace("orders").is_none())).await;
    assert!(last.store("orders").is_none());

    directory.send(DirectoryRequest::create_namespace(orders)).await.unwrap();
    wait_for(async || observer.next().await.filter(|view| view.is_leader)).await;
    cluster.stop().await.unwrap();
}
