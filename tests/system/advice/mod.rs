//! Measurements and `concur advise`, on nodes whose distances `--distance` emulates.

mod measurements;
mod situations;

use crate::cluster;
use concur_testkit::Cluster;

/// Starts one member in each region. `round_trips_ms` has a row for each member, and `sections` completes the configuration file.
fn start_cluster<const N: usize>(regions: [&str; N], round_trips_ms: [[u64; N]; N], sections: &str) -> Cluster {
    let mut cluster = cluster("advice", N).with_config(sections).with_regions(&regions);
    for (i, row) in round_trips_ms.iter().enumerate() {
        let distances: Vec<String> = (0..N).filter(|other| *other != i).map(|other| format!("n{other}={}ms", row[other])).collect();
        cluster.start_with(i, &["--bcrypt-cost", "4", "--distance", &distances.join(",")]);
    }
    cluster
}
