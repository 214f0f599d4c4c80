//! `--log-dsync`. Whether a disk honours the flag shows only when the power fails, as it does in `cargo xtask full power`.

use crate::cluster;
use concur_testkit::http;

#[tokio::test]
async fn dsync_log_keeps_acknowledged_writes_and_times_them() {
    let mut cluster = cluster("dsync", 1).with_env("CONCUR_LOG_DSYNC", "true").started();
    let value = "v".repeat(100_000);
    // Several segments.
    for key in 0..40 {
        cluster.put(0, &key.to_string(), &value).await;
    }
    let metrics = http::get(cluster.client(0), "/metrics");
    let sum = metrics.lines().find(|line| line.starts_with("etcd_disk_wal_fsync_duration_seconds_sum")).unwrap();
    assert!(sum.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 40.0 * 2e-6, "no write is that quick: {sum}");
    cluster.kill(0);
    cluster.start(0);
    cluster.put(0, "after", "").await;
    for key in 0..40 {
        assert!(cluster.get_serializable(0, &key.to_string()).await.as_ref() == Some(&value), "{key} is lost");
    }
}
