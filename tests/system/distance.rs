//! Linearizability between distant members, where followers read from a quorum and may learn of a commit before their leader does.
//!
//! `CONCUR_RELEASED_BINARY` is the last release, and `CONCUR_KILL_ROUNDS` sets the number of faults in each phase.

use crate::registers::{Api, Workload};
use crate::{binary, cluster, concur};
use concur_testkit::{Cluster, Server, env_number};
use tokio::task::LocalSet;

/// The last two members form a quorum long before the first, which is the preferred leader, hears from them.
const DISTANCES: [&str; 3] = ["n1=80ms,n2=90ms", "n0=80ms,n2=20ms", "n0=90ms,n1=20ms"];
const PROGRESS_WRITES: u64 = 30;

fn distant_cluster(strategy: &str) -> Cluster {
    let mut cluster =
        cluster("distance", DISTANCES.len()).with_config(&format!("[system]\ndecision_making = \"{strategy}\"\nlead = [\"n0\"]\n"));
    for (member, distances) in DISTANCES.into_iter().enumerate() {
        cluster.set_args(member, &["--distance", distances]);
    }
    cluster
}

/// Kills and pauses each member in turn.
async fn inject_faults(cluster: &mut Cluster, workload: &Workload) {
    for round in 0..env_number("CONCUR_KILL_ROUNDS", 6) as usize {
        let member = (round + 1) % cluster.size();
        let [fail, restore] = if round % 2 == 0 { [Cluster::kill, Cluster::start] } else { [Cluster::pause, Cluster::resume] };
        for step in [fail, restore] {
            workload.wait_for_writes(cluster, PROGRESS_WRITES).await;
            step(cluster, member);
        }
    }
}

/// The clients continue meanwhile.
async fn try_switch(cluster: &Cluster, strategy: &str) -> Result<(), String> {
    let mut command = concur();
    command.args(["strategy", "switch", strategy, "--endpoints", &cluster.endpoints(&[1])]);
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}

async fn check_with_direct_votes(mut cluster: Cluster, mut workload: Workload, protocol: &str) {
    cluster.retry(async || try_switch(&cluster, &format!("{protocol}-direct")).await).await;
    inject_faults(&mut cluster, &workload).await;
    cluster.retry(async || try_switch(&cluster, protocol).await).await;
    inject_faults(&mut cluster, &workload).await;

    workload.stop_clients().await;
    workload.assert_no_lost_writes(&cluster, 0..cluster.size()).await;
    println!("{protocol}: {}", workload.summary());
}

#[tokio::test]
#[ignore = "cargo xtask full distance"]
async fn distant_members_are_linearizable_before_during_and_after_an_upgrade() {
    let released = Server::Concur(std::env::var_os("CONCUR_RELEASED_BINARY").expect("CONCUR_RELEASED_BINARY is set").into());
    for strategy in concur::all_strategies().iter().filter(|strategy| strategy.has_direct_votes()) {
        let mut cluster = distant_cluster(strategy.protocol_name());
        (0..cluster.size()).for_each(|member| cluster.set_server(member, released.clone()));
        LocalSet::new().run_until(check_upgrade(cluster.spawn_all(), strategy.protocol_name())).await;
    }
}

async fn check_upgrade(mut cluster: Cluster, protocol: &str) {
    let workload = Workload::start(&cluster, Api::Etcd, 100).await;
    // A new follower meets an old leader, and then a new leader an old follower.
    for member in [1, 0] {
        upgrade(&mut cluster, member);
        inject_faults(&mut cluster, &workload).await;
    }

    upgrade(&mut cluster, 2);
    check_with_direct_votes(cluster, workload, protocol).await;
}

fn upgrade(cluster: &mut Cluster, member: usize) {
    cluster.kill(member);
    cluster.set_server(member, Server::Concur(binary().into()));
    cluster.start(member);
    cluster.wait_until_ready([member]);
}
