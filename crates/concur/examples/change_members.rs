//! Adds a fourth member to a running cluster, removes another and switches the strategy, all without stopping the cluster.
//!
//! cargo run -p concur --example change_members

use concur::membership::{Change, Newcomer};
use concur::{DecisionMaking, Fanout, Member, PeerManagement, System, Transport};
use std::net::TcpListener;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    // Membership changes need a stream network, in which each member has its own address.
    let listeners: Vec<TcpListener> = (0..8).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let addresses: Vec<String> = listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect::<std::io::Result<_>>()?;
    drop(listeners);
    let members: Vec<Member> = (0..4).map(|i| Member::new(format!("n{}", i + 1), addresses[i].clone(), addresses[i + 4].clone())).collect();
    let system = System {
        members: members[..3].to_vec(),
        network: concur::Network::Stream { protocol: Transport::Tcp, volume: Fanout::Broadcast },
        peer_management: PeerManagement::Dynamic,
        decision_making: DecisionMaking::RAFT,
        data_dir: directory.path().into(),
        ..System::default()
    };
    let cluster = system.concur().await?;
    cluster.ready().await?;
    let store = cluster.members()[0].store("default").ok_or("n1 does not host the namespace `default`")?;
    let group = cluster.members()[0].handle("default").ok_or("n1 does not host the namespace `default`")?;
    store.put("before", "1").await?;

    // The new member starts as a learner and is promoted once it has caught up.
    let new_member =
        Newcomer { name: "n4".into(), peer: members[3].peer.clone(), client: members[3].client.clone(), ..Newcomer::default() };
    group.reconfigure(Change::Add { newcomer: new_member, votes: true }, TIMEOUT).await?;
    let fourth_member = System { members, ..system.clone() }.join("n4").await?;
    while !group.status().await?.configuration.member_by_name("n4").is_some_and(|member| member.role.votes()) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    println!("n4 is now a voter");

    let third_member_id = group.status().await?.configuration.member_by_name("n3").ok_or("n3 is not a member")?.id;
    group.reconfigure(Change::Remove { id: third_member_id }, TIMEOUT).await?;
    let configuration = group.reconfigure(Change::Switch { strategy: "mencius".into() }, TIMEOUT).await?;
    let names: Vec<&str> = configuration.members.iter().map(|member| member.name.as_str()).collect();
    println!("epoch {}: {} with {}", configuration.epoch.0, names.join(" "), configuration.strategy);
    assert_eq!(names, ["n1", "n2", "n4"]);

    store.put("after", "2").await?;
    let new_store = fourth_member.store("default").ok_or("n4 does not host the namespace `default`")?;
    assert_eq!(new_store.get("before").await?.ok_or("no such key")?.value, "1");
    assert_eq!(new_store.get("after").await?.ok_or("no such key")?.value, "2");
    fourth_member.stop().await?;
    cluster.stop().await?;
    Ok(())
}
