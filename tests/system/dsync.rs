//! Tests of `--log-dsync`. Only a power failure shows whether a disk honours the flag; `cargo xtask full power` covers that.

use crate::cluster;
use concur_testkit::http;

#[tokio::test]
async fn dsync_log_keeps_acknowledged_writes_and_reports_sync_time() {
    let mut cluster = cluster("dsync", 1).with_env("CONCUR_LOG_DSYNC", "true").start_all();
    let value = "v".repeat(100_000);
    // Write enough to fill several segments.
    for key in 0..40 {
        cluster.put(0, &key.to_string(), &value).await;
    }
    let metrics = http::get(cluster.client_address(0), "/metrics");
    let sum_line = metrics.lines().find(|line| line.starts_with("etcd_disk_wal_fsync_duration_seconds_sum")).unwrap();
    assert!(
        sum_line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() > 40.0 * 2e-6,
        "the reported sync time is implausibly low: {sum_line}"
    );
    cluster.kill(0);
    cluster.start_and_wait([0]);
    cluster.put(0, "after", "").await;
    for key in 0..40 {
        assert!(cluster.get_serializable(0, &key.to_string()).await.as_ref() == Some(&value), "key {key} was lost in the restart");
    }
}
