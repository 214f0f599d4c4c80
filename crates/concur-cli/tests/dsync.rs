//! `--log-dsync`. Whether a disk honours the flag shows only when the power fails, as it does in `.ci/power`.
#![cfg(target_os = "linux")]

mod common;

use common::cluster::{Cluster, runtime};
use common::{Scratch, page};

#[test]
fn dsync_log_keeps_acknowledged_writes_and_times_them() {
    let mut cluster = Cluster::start_in(Scratch::new("dsync"), vec![vec![("CONCUR_LOG_DSYNC", "true".into())]]);
    let value = "v".repeat(100_000);
    runtime().block_on(async {
        // Several segments.
        for key in 0..40 {
            cluster.put(0, &key.to_string(), &value).await;
        }
        let metrics = page(&cluster.clients[0], "/metrics");
        let sum = metrics.lines().find(|line| line.starts_with("etcd_disk_wal_fsync_duration_seconds_sum")).unwrap();
        assert!(sum.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 40.0 * 2e-6, "no write is that quick: {sum}");
        cluster.kill(0);
        cluster.spawn(0);
        cluster.put(0, "after", "").await;
        for key in 0..40 {
            assert!(cluster.peek(0, &key.to_string()).await == value, "{key} is lost");
        }
    });
}
