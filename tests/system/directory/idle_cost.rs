//! Measures what idle namespaces cost a node. No result is asserted.

use super::Fleet;
use crate::cluster;
use std::time::Duration;

const NAMESPACES: usize = 256;
const MEASURED_TIME: Duration = Duration::from_secs(20);

/// Prints each node's share of a core and its resident memory.
fn measure(fleet: &mut Fleet, label: &str) {
    let cpu_ns = |fleet: &mut Fleet, i: usize| -> u64 {
        let threads = fleet.cluster.process(i).thread_files("schedstat");
        threads.iter().map(|line| line.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    let before = fleet.founders.map(|i| cpu_ns(fleet, i));
    std::thread::sleep(MEASURED_TIME);
    for i in fleet.founders {
        let percent = 100.0 * cpu_ns(fleet, i).saturating_sub(before[i]) as f64 / MEASURED_TIME.as_nanos() as f64;
        println!("{label}: n{i} uses {percent:.1}% of a core and {} MiB", fleet.cluster.process(i).resident_mib());
    }
}

#[test]
#[ignore = "takes minutes; `cargo xtask full namespaces` runs it"]
fn idle_namespaces_are_measured() {
    // With the default timeouts.
    let mut fleet = Fleet::of(cluster("directory-idle", 3).start_all());
    fleet.run("region add home");
    measure(&mut fleet, "1 namespace");
    (1..NAMESPACES).for_each(|index| drop(fleet.run(&format!("namespace create idle{index} --wait false"))));
    fleet.run("node list --settled");
    measure(&mut fleet, &format!("{NAMESPACES} namespaces"));
    fleet.retry("status");
}
