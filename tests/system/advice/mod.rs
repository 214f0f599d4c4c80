//! Measurements and `concur advise`, on nodes whose distances `--distance` emulates.
//!
//! `CONCUR_ADVICE_BINARY` replaces the servers' debug build. The advisor remains that of this build.

mod measurements;
mod situations;

use crate::{BINARY, cluster};
use concur_testkit::{Cluster, clean_command};

/// Starts one member in each region. `round_trips_ms` has a row for each member, and `sections` completes the configuration file.
fn start_cluster<const N: usize>(regions: [&str; N], round_trips_ms: [[u64; N]; N], sections: &str) -> Cluster {
    let mut cluster = cluster("advice", N);
    let member = |i: usize| {
        let (peer, client, region) = (cluster.peer_address(i), cluster.client_address(i), regions[i]);
        format!("[[members]]\nname = \"n{i}\"\npeer = \"{peer}\"\nclient = \"{client}\"\nregion = \"{region}\"\n")
    };
    let file = cluster.dir().join("system.toml");
    std::fs::write(&file, (0..N).map(member).collect::<String>() + sections).unwrap();
    for (i, row) in round_trips_ms.iter().enumerate() {
        let distances: Vec<String> = (0..N).filter(|other| *other != i).map(|other| format!("n{other}={}ms", row[other])).collect();
        let mut command = clean_command(std::env::var("CONCUR_ADVICE_BINARY").unwrap_or(BINARY.into()), "concur");
        command.args(["serve", "--log-segment-bytes", "1MiB", "--bcrypt-cost", "4", "--name", &format!("n{i}"), "--data-dir"]);
        cluster.spawn(i, command.arg(cluster.data_dir(i)).arg("--config").arg(&file).args(["--distance", &distances.join(",")]));
    }
    cluster
}
