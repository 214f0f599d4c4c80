//! A member's wall clock jumps forward and back while it runs. No lease may expire early or late. Nor may a crash lose a renewal.
//! A backup job's wrong clock removes no backup.
//!
//! An `LD_PRELOAD` library shifts the clock of that process alone, by an offset that it reads from a file.

use crate::cluster;
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::channel;
use concur_testkit::{Cluster, CommandExt, TIMEOUT, wait_until};
use pb::lease_client::LeaseClient;
use std::path::{Path, PathBuf};
use std::process::Command;

const HOUR_S: i64 = 3600;

const CLOCK_SHIM_SOURCE: &str = r#"
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t which, struct timespec *now) {
  int answer = syscall(SYS_clock_gettime, which, now);
  if (which == CLOCK_REALTIME || which == CLOCK_REALTIME_COARSE) {
    FILE *file = fopen(getenv("WALL_CLOCK_OFF_BY"), "r");
    long seconds = 0;
    if (file) {
      if (fscanf(file, "%ld", &seconds) != 1) seconds = 0;
      fclose(file);
    }
    now->tv_sec += seconds;
  }
  return answer;
}
"#;

/// Compiles the clock shim and returns the library's path.
fn build_clock_shim(dir: &Path) -> PathBuf {
    let (source, library) = (dir.join("clock.c"), dir.join("clock.so"));
    std::fs::write(&source, CLOCK_SHIM_SOURCE).unwrap();
    Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).assert_success();
    library
}

/// Grants a lease through a member and returns its ID.
async fn grant_lease(cluster: &Cluster, i: usize, ttl_s: i64) -> i64 {
    let mut leases = LeaseClient::new(channel(cluster.client_address(i)));
    cluster.retry(async || leases.lease_grant(pb::LeaseGrantRequest { ttl: ttl_s, id: 0 }).await).await.into_inner().id
}

/// Returns a lease's remaining TTL on a member in seconds, or `None` if it has expired.
async fn remaining_ttl(cluster: &Cluster, i: usize, id: i64) -> Option<i64> {
    let mut leases = LeaseClient::new(channel(cluster.client_address(i)));
    let response = leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: false }).await;
    let remaining_s = response.unwrap_or_else(|status| panic!("{status}\n{}", cluster.log_tails())).into_inner().ttl;
    (remaining_s >= 0).then_some(remaining_s)
}

#[tokio::test]
async fn lease_expiry_is_unaffected_by_wall_clock_jumps() {
    let mut cluster = cluster("clock", 3);
    let (library, offset_file) = (build_clock_shim(cluster.dir()), cluster.dir().join("by"));
    let set_offset = |offset_s: i64| {
        // Replace the file atomically, because the member reads it constantly.
        std::fs::write(offset_file.with_extension("new"), offset_s.to_string()).unwrap();
        std::fs::rename(offset_file.with_extension("new"), &offset_file).unwrap();
    };
    set_offset(0);
    cluster.set_env(0, "LD_PRELOAD", library);
    cluster.set_env(0, "WALL_CLOCK_OFF_BY", &offset_file);
    let cluster = cluster.start_all();
    cluster.put(0, "ready", "").await;
    for offset_s in [HOUR_S, -HOUR_S, 0] {
        let long_lease = grant_lease(&cluster, 1, HOUR_S / 2).await;
        let lease_before_jump = grant_lease(&cluster, 0, 2).await;
        set_offset(offset_s);
        // A proposal through this member carries its clock reading to the members whose clocks are correct.
        cluster.put(0, "set", &offset_s.to_string()).await;
        let lease_after_jump = grant_lease(&cluster, 0, 2).await;
        for short_lease in [lease_before_jump, lease_after_jump] {
            wait_until!(cluster, remaining_ttl(&cluster, 2, short_lease).await.is_none());
        }
        for i in 0..3 {
            let remaining_s = remaining_ttl(&cluster, i, long_lease).await.unwrap_or_default();
            let remaining_s_min = HOUR_S / 2 - 2 * i64::try_from(TIMEOUT.as_secs()).unwrap();
            assert!(
                (remaining_s_min..=HOUR_S / 2 + 1).contains(&remaining_s),
                "n{i}: a 30-minute lease has {remaining_s} s left with a clock offset of {offset_s} s"
            );
        }
    }
}

#[test]
fn backup_job_with_a_wrong_clock_removes_nothing_and_takes_the_nodes_date() {
    let cluster = cluster("backup-clock", 1).start_all();
    let (library, offset_file) = (build_clock_shim(cluster.dir()), cluster.dir().join("by"));
    let save = "backup save series --keep 1 --max-age 30d";
    cluster.cli().retry("put key value");
    cluster.cli().retry(save);

    for (offset_s, direction) in [(40 * 24 * HOUR_S, "ahead of"), (-40 * 24 * HOUR_S, "behind")] {
        std::fs::write(&offset_file, offset_s.to_string()).unwrap();
        let mut job = cluster.cli().command(save);
        job.env("LD_PRELOAD", &library).env("WALL_CLOCK_OFF_BY", &offset_file);
        job.assert_fails_with(1, &["older ones remain", direction]);
    }

    // The order of the dates, in which they are listed, is that of the runs, and so is the order of the names.
    let backups = cluster.cli().json("backup list series");
    let backups = backups.as_array().unwrap();
    assert_eq!(Vec::from_iter(backups.iter().map(|backup| &backup["state"])), ["complete"; 3]);
    assert!(backups.is_sorted_by_key(|backup| backup["name"].as_str()), "{backups:?}");
    assert_eq!(cluster.cli().json(save)["removed"].as_array().unwrap().len(), 3);
}

#[test]
fn node_with_a_wrong_clock_does_not_date_a_backup() {
    let mut cluster = cluster("node-clock", 3);
    let library = build_clock_shim(cluster.dir());
    let offset_file = cluster.dir().join("by");
    std::fs::write(&offset_file, (40 * 24 * HOUR_S).to_string()).unwrap();
    cluster.set_env(0, "LD_PRELOAD", library);
    cluster.set_env(0, "WALL_CLOCK_OFF_BY", offset_file);
    let cluster = cluster.start_all();

    // The cluster has no directory, so only its groups name the other nodes.
    let cli = cluster.cli_at(&[0]);
    cli.retry("put key value");
    cli.run("backup save series --keep 2");
    assert_eq!(cli.json("backup list series")[0]["state"], "complete");
}

/// The engine stores ticks and renewals late, so a restart must find them in the log.
#[tokio::test]
async fn renewal_and_elapsed_time_survive_a_crash() {
    let mut cluster = cluster("lease-crash", 1).start_all();
    let (renewed_lease, idle_lease) = (grant_lease(&cluster, 0, HOUR_S).await, grant_lease(&cluster, 0, HOUR_S).await);
    // The reported time includes the last second, which a node has not recorded yet.
    wait_until!(cluster, remaining_ttl(&cluster, 0, idle_lease).await < Some(HOUR_S - 3));
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id: renewed_lease });
    let mut responses = LeaseClient::new(channel(cluster.client_address(0))).lease_keep_alive(request).await.unwrap().into_inner();
    assert_eq!(responses.message().await.unwrap().unwrap().ttl, HOUR_S);
    cluster.kill(0);
    cluster.start_and_wait([0]);
    cluster.put(0, "ready", "").await;
    assert!(remaining_ttl(&cluster, 0, idle_lease).await < Some(HOUR_S - 1));
    // Leases are listed by deadline.
    let leases = LeaseClient::new(channel(cluster.client_address(0))).lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner();
    assert!(leases.leases.iter().map(|lease| lease.id).eq([idle_lease, renewed_lease]));
}

#[tokio::test]
#[ignore = "takes a minute"]
async fn matrix_time_since_a_sparse_tick_survives_a_crash() {
    let mut cluster = cluster("skip-crash", 1).start_all();
    let lease = grant_lease(&cluster, 0, HOUR_S).await;
    // Skips double with the uptime, so one of the two crashes comes long after a tick.
    for uptime_s in [20, 28] {
        let remaining_s = remaining_ttl(&cluster, 0, lease).await.unwrap();
        for passed_s in 1..=uptime_s {
            wait_until!(cluster, remaining_ttl(&cluster, 0, lease).await <= Some(remaining_s - passed_s));
        }

        cluster.kill(0);
        cluster.start(0);
        cluster.put(0, "ready", "").await;
        assert!(remaining_ttl(&cluster, 0, lease).await.is_some_and(|after_s| after_s <= remaining_s - uptime_s + 2));
    }
}
