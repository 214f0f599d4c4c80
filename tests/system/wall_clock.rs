//! A member's wall clock is set forward and back while it runs: no lease ends before its time, and none outlives it.
//!
//! The clock is set for the process alone, by a library that is loaded before the system's and adds what a file says.

use crate::cluster;
use concur_proto::etcdserverpb as pb;
use concur_testkit::grpc::channel;
use concur_testkit::{Cluster, CommandExt, TIMEOUT, wait_until};
use pb::lease_client::LeaseClient;
use std::path::{Path, PathBuf};
use std::process::Command;

const HOUR_S: i64 = 3600;

const CLOCK: &str = r#"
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

/// Builds the clock, and answers with its library.
fn build_clock(dir: &Path) -> PathBuf {
    let (source, library) = (dir.join("clock.c"), dir.join("clock.so"));
    std::fs::write(&source, CLOCK).unwrap();
    Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).success();
    library
}

/// Grants a lease through a member; the answer is its number.
async fn grant(cluster: &Cluster, i: usize, seconds: i64) -> i64 {
    let mut leases = LeaseClient::new(channel(cluster.client(i)));
    cluster.retry(async || leases.lease_grant(pb::LeaseGrantRequest { ttl: seconds, id: 0 }).await).await.into_inner().id
}

/// How many seconds a lease has left at a member; nothing is left of one that has ended.
async fn left(cluster: &Cluster, i: usize, id: i64) -> Option<i64> {
    let mut leases = LeaseClient::new(channel(cluster.client(i)));
    let answer = leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: false }).await;
    let left = answer.unwrap_or_else(|status| panic!("{status}\n{}", cluster.log_tails())).into_inner().ttl;
    (left >= 0).then_some(left)
}

#[tokio::test]
async fn leases_last_as_long_as_they_should_whatever_a_wall_clock_says() {
    let mut cluster = cluster("clock", 3);
    let (library, by) = (build_clock(cluster.dir()), cluster.dir().join("by"));
    let set = |seconds: i64| {
        // Whole at every moment: the members read it all the time.
        std::fs::write(by.with_extension("new"), seconds.to_string()).unwrap();
        std::fs::rename(by.with_extension("new"), &by).unwrap();
    };
    set(0);
    cluster.set_env(0, "LD_PRELOAD", library);
    cluster.set_env(0, "WALL_CLOCK_OFF_BY", &by);
    let cluster = cluster.started();
    cluster.put(0, "ready", "").await;
    for seconds in [HOUR_S, -HOUR_S, 0] {
        let long = grant(&cluster, 1, HOUR_S / 2).await;
        let before = grant(&cluster, 0, 2).await;
        set(seconds);
        // What is proposed through the member carries its clock, also to those whose clock is right.
        cluster.put(0, "set", &seconds.to_string()).await;
        let after = grant(&cluster, 0, 2).await;
        for short in [before, after] {
            wait_until!(cluster, left(&cluster, 2, short).await.is_none());
        }
        for i in 0..3 {
            let left = left(&cluster, i, long).await.unwrap_or_default();
            let least = HOUR_S / 2 - 2 * i64::try_from(TIMEOUT.as_secs()).unwrap();
            assert!(
                (least..=HOUR_S / 2 + 1).contains(&left),
                "n{i}: {left} s are left of half an hour, the clock being off by {seconds} s"
            );
        }
    }
}
