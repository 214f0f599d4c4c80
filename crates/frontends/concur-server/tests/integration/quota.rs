//! The quota in a node's settings takes effect only through the log.

use concur::{Member, System};
use concur_testkit::{TempDir, free_address};

const SMALL_QUOTA_BYTES: u64 = 100_000;

fn system(size: usize, dir: &TempDir) -> System {
    let members = (1..=size).map(|number| Member::new(format!("n{number}"), free_address(), "")).collect();
    let mut system = System { members, quorum_size: size, data_dir: dir.file("data").into(), ..System::default() };
    system.timeouts.stop = std::time::Duration::from_secs(2);
    system
}

fn with_small_quota(mut system: System) -> System {
    system.limits.quota_bytes = SMALL_QUOTA_BYTES;
    system
}

fn large_value() -> String {
    "v".repeat(2 * SMALL_QUOTA_BYTES as usize)
}

#[tokio::test]
async fn follower_with_a_lower_quota_applies_the_first_write() {
    let dir = TempDir::new("quota");
    let system = system(3, &dir);
    let (n1, n2) = (system.node("n1").await.unwrap(), system.node("n2").await.unwrap());
    n1.ready().await.unwrap();
    n1.store("default").unwrap().put("k", large_value()).await.unwrap();

    let n3 = with_small_quota(system).node("n3").await.unwrap();
    n3.ready().await.unwrap();
    let value = n3.store("default").unwrap().get("k").await.unwrap();
    assert_eq!(value.map(|entry| entry.value.len()), Some(large_value().len()));
    for result in futures_util::future::join_all([n1, n2, n3].map(|member| member.stop())).await {
        result.unwrap();
    }
}

#[tokio::test]
async fn late_follower_does_not_impose_its_quota() {
    let dir = TempDir::new("quota");
    let system = system(3, &dir);
    let (n1, n2) = (system.node("n1").await.unwrap(), system.node("n2").await.unwrap());
    n1.ready().await.unwrap();
    n1.store("default").unwrap().put("k", large_value()).await.unwrap();

    let n3 = with_small_quota(system).node("n3").await.unwrap();
    n3.store("default").unwrap().put("early", large_value()).await.unwrap();
    for result in futures_util::future::join_all([n1, n2, n3].map(|member| member.stop())).await {
        result.unwrap();
    }
}

#[tokio::test]
async fn quota_of_the_leader_limits_the_first_write() {
    let dir = TempDir::new("quota");
    let leader = with_small_quota(system(1, &dir)).node("n1").await.unwrap();
    leader.ready().await.unwrap();
    let error = leader.store("default").unwrap().put("k", large_value()).await.unwrap_err();
    assert!(error.to_string().contains("space exceeded"), "{error}");
    leader.stop().await.unwrap();
}

#[tokio::test]
async fn members_agree_on_a_write_that_precedes_the_first_election() {
    let dir = TempDir::new("quota");
    let system = system(2, &dir);
    let n1 = system.node("n1").await.unwrap();
    let (store, value, small_system) = (n1.store("default").unwrap(), large_value(), with_small_quota(system));
    let (result, n2) = tokio::join!(store.put("k", &value), small_system.node("n2"));

    let members = [n1, n2.unwrap()];
    for member in &members {
        assert_eq!(member.store("default").unwrap().get("k").await.unwrap().is_some(), result.is_ok(), "{result:?}");
    }
    for result in futures_util::future::join_all(members.map(|member| member.stop())).await {
        result.unwrap();
    }
}
