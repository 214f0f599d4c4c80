//! The errors of an embedded program name a remedy in Rust.

use concur::directory::DirectoryRequest;
use concur::membership::Change;
use concur::{DecisionMaking, Member, Network, NodeList, Remedy, ServeOptions, System};
use concur_testkit::{TIMEOUT, TempDir};

/// Asserts that an error holds a remedy, and displays it in its last line.
macro_rules! assert_remedy {
    ($error:expr, $remedy:expr) => {{
        let error = $error;
        assert_eq!(error.remedy(), Some($remedy), "{error}");
        assert!(error.to_string().ends_with(&format!("\n  in Rust: {}", $remedy)), "{error}");
    }};
}

#[tokio::test]
async fn errors_of_validation_starts_and_changes_name_rust_items() {
    assert_remedy!(System::in_regions(["basement"]).validate().unwrap_err(), Remedy::DescribeRegion);

    // The list is refused before anything is bound or dialled.
    let address = concur_testkit::free_address();
    let alone = System { quorum_size: 1, members: vec![Member::new("n1", address.clone(), "")], ..System::default() };
    let list = NodeList { nodes: [("n1".into(), address)].into(), ..NodeList::default() };
    let options = ServeOptions { node_list: Some(list), ..ServeOptions::default() };
    let listed_twice = System { node_list: true, ..alone }.find_listed_node(Some("n1"), &options);
    assert_remedy!(listed_twice.unwrap_err(), Remedy::EditNodeList);

    let dir = TempDir::new("remedies");
    let system = System { quorum_size: 1, network: Network::InProcess, data_dir: dir.join("data"), ..System::default() };
    let cluster = system.concur().await.unwrap();
    crate::started::wait_until_started(&cluster).await;
    let member = &cluster.members()[0];
    let removal = member.directory().send(DirectoryRequest::remove_namespace("orders", false)).await;
    assert_remedy!(removal.unwrap_err(), Remedy::ListNamespaces);
    let switch = member.handle("default").unwrap().reconfigure(Change::Switch { strategy: "guess".into() }, TIMEOUT).await;
    assert_remedy!(switch.unwrap_err(), Remedy::ListStrategies);
    cluster.stop().await.unwrap();

    let edited = System { decision_making: DecisionMaking::ZAB, ..system };
    let error = edited.concur().await.unwrap_err();
    assert!(!error.message().contains("in Rust"), "{error}");
    assert_remedy!(error, Remedy::ChangeRunningCluster);
}
