//! A program can observe its member's role and its end.

use crate::started::wait_until_started;
use concur::membership::Change;
use concur::{Corrupt, Footprint, GroupObserver, GroupView, Level, Network, Refused, StopReason, System};
use concur_base::StateLost;
use concur_kv::Kv;
use concur_testkit::TIMEOUT;
use tokio::time::timeout;

async fn wait_for(observer: &mut GroupObserver, condition: impl Fn(&GroupView) -> bool) -> GroupView {
    loop {
        let view = timeout(TIMEOUT, observer.next()).await.unwrap().unwrap();
        if condition(&view) {
            return view;
        }
    }
}

#[tokio::test]
async fn observer_sees_the_leader_the_members_and_the_quorum_change() {
    let cluster = System { network: Network::InProcess, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let view = wait_for(&mut cluster.members()[0].observe("default").unwrap(), |view| view.leader.is_some()).await;
    let leader = view.leader.unwrap();
    let id = view.configuration.member_by_name(&leader).unwrap().id;
    let others: Vec<_> = cluster.members().iter().filter(|member| member.name() != leader).collect();
    let mut observer = others[0].observe("default").unwrap();

    others[0].handle("default").unwrap().reconfigure(Change::Remove { id }, TIMEOUT).await.unwrap();
    let view = wait_for(&mut observer, |view| view.configuration.members.len() == 2 && view.leader.is_some() && view.has_quorum).await;
    assert_ne!(view.leader.as_ref(), Some(&leader));
    assert_eq!(view.is_leader, view.leader.as_deref() == Some(others[0].name()));
    assert_eq!(timeout(TIMEOUT, cluster.node(&leader).unwrap().stopped()).await, Ok(StopReason::Removed));

    others[1].request_stop();
    assert_eq!(others[1].stopped().await, StopReason::Requested);
    assert!(others[1].ready().await.is_err());
    wait_for(&mut observer, |view| !view.has_quorum).await;
    cluster.stop().await.unwrap();
    assert_eq!(observer.next().await, None);
}

#[tokio::test]
async fn panic_in_a_read_stops_the_member_only_if_the_state_is_lost() {
    let cluster = System { quorum_size: 1, network: Network::InProcess, ..System::default() }.concur().await.unwrap();
    wait_until_started(&cluster).await;
    let (member, handle) = (&cluster.members()[0], cluster.members()[0].handle("default").unwrap());
    let read = |closure: fn(&Kv)| handle.read_with(Level::Strong, Footprint::Everything, TIMEOUT, closure);
    assert_eq!(read(|_| panic!("a bug")).await.err(), Some(Refused::Unknown));
    read(|_| {}).await.unwrap();
    member.ready().await.unwrap();

    read(|_| StateLost(Corrupt::new("a bad sector")).stop()).await.unwrap_err();
    assert!(matches!(timeout(TIMEOUT, member.stopped()).await, Ok(StopReason::Failed(error)) if error.contains("a bad sector")));
    assert!(member.ready().await.unwrap_err().to_string().contains("a bad sector"));
    assert!(cluster.stop().await.is_err());
}
