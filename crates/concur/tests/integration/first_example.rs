//! The README's example, under the edits that a reader tries next.

use crate::started::wait_until_started;
use concur::{Cluster, ClusterError, DecisionMaking, System};
use concur_testkit::{POLL_INTERVAL, TIMEOUT, TempDir};
use std::error::Error;
use std::time::Instant;

pub(crate) const REGIONS: [&str; 3] = ["ireland", "tokyo", "virginia"];
const STRATEGIES: [DecisionMaking; 2] = [DecisionMaking::RAFT, DecisionMaking::EPAXOS];

/// Repeats a put, because one attempt may time out on an overloaded machine.
pub(crate) async fn put(store: &concur::Store, value: &str) {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = store.put("hello", value).await {
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn get(store: &concur::Store) -> Option<bytes::Bytes> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match store.get("hello").await {
            Ok(entry) => return entry.map(|entry| entry.value),
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The strategy of a namespace, after a read that has brought the member in Tokyo up to date.
pub(crate) async fn strategy_of(cluster: &Cluster, namespace: &str) -> &'static str {
    let member = cluster.member_at("tokyo").unwrap();
    get(&member.store(namespace).unwrap()).await;
    member.handle(namespace).unwrap().status().await.unwrap().strategy
}

async fn run_example(system: &System) -> Result<Cluster, Box<dyn Error>> {
    system.compare(STRATEGIES)?;
    let cluster = system.concur().await?;
    put(&cluster.store_at("tokyo")?, "world").await;
    cluster.switch(DecisionMaking::EPAXOS).await?;
    Ok(cluster)
}

/// What `main` prints if it returns the example's error.
async fn printed_error(system: &System) -> String {
    format!("{:?}", run_example(system).await.unwrap_err())
}

#[test]
fn manual_shows_the_table_that_the_example_prints() {
    let table = System::in_regions(REGIONS).compare(STRATEGIES).unwrap().to_string();
    assert!(include_str!("../../../../docs/build/embedding.md").contains(&table), "the guide lacks:\n{table}");

    let rows = Vec::from_iter(table.lines().take(4)).join("\n");
    assert!(include_str!("../../../../README.md").contains(&rows), "the README lacks:\n{rows}");
}

#[test]
fn comparison_names_a_preferred_leader_and_covers_every_strategy() {
    let system = System { lead: vec!["tokyo".into()], ..System::in_regions(REGIONS) };
    let comparison = system.compare(concur::all_strategies().iter().copied()).unwrap();
    let table = comparison.to_string();

    for (strategy, prediction) in &comparison.predictions {
        let traits = strategy.0.traits;
        let leader = if traits.has_leader { "tokyo" } else { "none" };
        assert!(table.lines().any(|line| line.split_whitespace().take(2).eq([traits.name, leader])), "{table}");
        assert_eq!(*prediction, System { decision_making: *strategy, ..system.clone() }.predict());
    }
    assert!(!table.contains("is assumed"), "{table}");
}

#[test]
fn comparison_says_why_it_has_no_latencies() {
    assert!(System::in_regions(["tokyo"]).compare(STRATEGIES).unwrap().to_string().contains("several regions"));
    assert!(System::in_regions(REGIONS).compare([DecisionMaking::RAFT; 0]).unwrap().to_string().contains("no strategy"));
}

#[test]
fn example_has_no_warning_until_its_members_have_addresses() {
    let mut system = System::in_regions(REGIONS);
    assert_eq!(system.validate().unwrap().warnings, []);

    system.members[0].peer = "127.0.0.1:2380".into();
    assert!(system.validate().unwrap().warnings.iter().any(|warning| warning.code == "C041"));
}

#[test]
fn cities_get_estimated_latencies_but_no_jurisdiction() {
    let system = System::in_regions(["New York", "London", "Lagos"]);
    let table = system.compare(STRATEGIES).unwrap().to_string();
    assert!(table.contains("new-york") && table.contains("estimated from distance"), "{table}");

    assert_eq!(system.members[0].region, "New York");
    assert!(!system.is_in_jurisdiction("New York", "US"));
    assert!(system.is_in_jurisdiction("London", "UK"), "London is a cloud region");
}

#[tokio::test]
async fn namespace_is_added_to_a_cluster_in_cities() {
    let mut system = System::in_regions(["New York", "London", "tokyo"]);
    let cluster = run_example(&system).await.unwrap();
    system.namespaces.push(concur::Namespace::new("orders"));
    cluster.apply(&system).await.unwrap();
    put(&cluster.member_at("New York").unwrap().store("orders").unwrap(), "tea").await;
}

#[tokio::test]
async fn example_runs_in_other_regions() {
    let lists: [&[&str]; 5] = [
        &["tokyo"],
        &["ireland", "tokyo"],
        &["ireland", "tokyo", "virginia", "oregon"],
        &["ireland", "tokyo", "virginia", "oregon", "sydney", "ohio", "frankfurt"],
        &["Europe (Frankfurt)", "ap-northeast-1", "ap-northeast-1"],
    ];
    for regions in lists {
        let cluster = run_example(&System::in_regions(regions)).await.unwrap();
        assert_eq!(cluster.members().len(), regions.len());
        assert_eq!(strategy_of(&cluster, "default").await, "epaxos", "{regions:?}");
        assert_eq!(get(&cluster.store_at(regions[0]).unwrap()).await, Some("world".into()), "{regions:?}");
    }
}

#[tokio::test]
async fn mistakes_print_as_text() {
    let misspelt = printed_error(&System::in_regions(["irland", "tokyo", "virginia"])).await;
    assert!(misspelt.starts_with("error[C014]") && misspelt.contains("did you mean `ireland`?"), "{misspelt}");

    let empty = printed_error(&System::in_regions([""; 0])).await;
    assert!(empty.starts_with("error[C021]") && empty.contains("no voters"), "{empty}");

    let elsewhere = printed_error(&System::in_regions(["ohio"])).await;
    assert_eq!(elsewhere, "no member is named `tokyo` or is in that region; the members are ohio");

    let miscounted = System { quorum_size: 5, ..System::in_regions(REGIONS) }.concur().await.unwrap_err();
    assert!(format!("{miscounted:?}").starts_with("error[C010]"), "{miscounted}");
}

#[tokio::test]
async fn switch_reaches_every_strategy_without_a_directory() {
    let cluster = run_example(&System::in_regions(REGIONS)).await.unwrap();
    for strategy in concur::all_strategies() {
        cluster.switch(*strategy).await.unwrap();
        assert_eq!(strategy_of(&cluster, "default").await, strategy.traits.name);
    }

    assert_eq!(get(&cluster.store_at("ireland").unwrap()).await, Some("world".into()));
    let listing = cluster.members()[0].directory().send(concur::directory::DirectoryRequest::list()).await.unwrap();
    assert!(!listing.has_directory);
}

#[tokio::test]
async fn second_run_keeps_the_data_and_the_strategy() {
    let dir = TempDir::new("second-run");
    let system = System { data_dir: dir.join("data"), ..System::in_regions(REGIONS) };
    drop(run_example(&system).await.unwrap());

    let cluster = system.concur().await.unwrap();
    assert_eq!(get(&cluster.store_at("virginia").unwrap()).await, Some("world".into()));
    assert_eq!(strategy_of(&cluster, "default").await, "epaxos");
    cluster.switch(DecisionMaking::EPAXOS).await.unwrap();
    cluster.stop().await.unwrap();

    let other_members = System { data_dir: dir.join("data"), ..System::in_regions(["ireland", "tokyo", "virginia", "oregon", "sydney"]) };
    let refusal = printed_error(&other_members).await;
    assert!(refusal.contains("oregon"), "{refusal}");

    // A mounted volume exists before it has data.
    for name in ["oregon", "sydney"] {
        std::fs::create_dir_all(dir.join("data").join(name)).unwrap();
    }
    assert_eq!(printed_error(&other_members).await, refusal);
}

#[tokio::test]
async fn stopped_members_are_left_out() {
    let mut cluster = System::in_regions(["ireland", "tokyo", "tokyo"]).concur().await.unwrap();
    wait_until_started(&cluster).await;

    cluster.stop_member("tokyo").await.unwrap();
    cluster.ready().await.unwrap();
    assert_eq!(cluster.member_at("tokyo").unwrap().name(), "tokyo-2");
    put(&cluster.store_at("tokyo").unwrap(), "world").await;

    cluster.stop_member("tokyo-2").await.unwrap();
    assert!(cluster.ready().await.unwrap_err().to_string().contains("has no quorum"));
    assert_eq!(cluster.store_at("tokyo").unwrap_err(), ClusterError::Stopped(vec!["tokyo".into(), "tokyo-2".into()]));

    cluster.stop_member("ireland").await.unwrap();
    assert!(cluster.ready().await.unwrap_err().to_string().contains("ireland, tokyo, tokyo-2"));
    assert!(matches!(cluster.switch(DecisionMaking::ZAB).await, Err(ClusterError::Stopped(_))));
}
