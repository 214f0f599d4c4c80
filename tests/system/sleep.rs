//! A sleeping namespace notices hung members without a request.

use crate::{SHORT_TIMEOUTS, cluster};
use concur_testkit::{Cluster, Process, http};
use std::time::{Duration, Instant};

/// Longer than the interval between any member's periodic messages.
const SILENCE: Duration = Duration::from_millis(1200);

fn metric(cluster: &Cluster, i: usize, name: &str) -> Option<u64> {
    let (text, series) = (http::get(cluster.client_address(i), "/metrics"), format!("concur_{name}{{namespace=\"idle\""));
    text.lines().find(|line| line.starts_with(&series))?.rsplit(' ').next()?.parse().ok()
}

fn wait_for_sleep(cluster: &Cluster, i: usize, silence: Duration) {
    let (mut message_count, mut changed_at) = (None, Instant::now());
    cluster.wait_for("the namespace to sleep", || {
        if std::mem::replace(&mut message_count, metric(cluster, i, "sent_messages_total")) != message_count {
            changed_at = Instant::now();
        }
        (changed_at.elapsed() > silence && metric(cluster, i, "has_leader") == Some(1)).then_some(())
    });
}

#[test]
fn sleeping_namespace_reports_a_lost_quorum_and_sleeps_again_without_a_hung_member() {
    let mut cluster = cluster("sleep", 3).with_config("[[namespace]]\nname = \"idle\"\n").with_args(&SHORT_TIMEOUTS).start_all();
    wait_for_sleep(&cluster, 0, SILENCE);

    cluster.pause(1);
    cluster.pause(2);
    for name in ["has_quorum", "has_leader"] {
        cluster.wait_for("the loss to show", || (metric(&cluster, 0, name) == Some(0)).then_some(()));
    }

    cluster.resume(1);
    wait_for_sleep(&cluster, 0, SILENCE);
    cluster.cli_at(&[0]).retry("put key value --namespace idle");
}

/// There are more of them than a node wakes in one tick.
#[test]
#[ignore = "`cargo xtask full matrix` runs it"]
fn matrix_all_sleeping_namespaces_replace_a_lost_leader_without_a_request() {
    let names = Vec::from_iter((1..30).map(|index| format!("idle{index}")).chain(["idle".into()]));
    let config: String = names.iter().map(|name| format!("[[namespace]]\nname = \"{name}\"\n")).collect();
    let mut cluster = cluster("sleep-many", 3).with_config(&config).start_all();
    wait_for_sleep(&cluster, 0, SILENCE);
    let count_series = |cluster: &Cluster, i: usize, name: &str| {
        let (metrics, series) = (http::get(cluster.client_address(i), "/metrics"), format!("concur_{name}{{namespace=\"idle"));
        metrics.lines().filter(|line| line.starts_with(&series) && line.ends_with(" 1")).count()
    };

    cluster.pause(1);
    cluster.pause(2);
    cluster.wait_for("the loss to show", || (count_series(&cluster, 0, "has_leader") == 0).then_some(()));
    cluster.resume(1);
    for name in ["has_leader", "has_quorum"] {
        cluster.wait_for("all elections", || (count_series(&cluster, 0, name) == names.len()).then_some(()));
    }
}

#[test]
#[ignore = "`cargo xtask full matrix` runs it"]
fn matrix_watched_namespace_sleeps_and_its_watch_notices_a_lost_quorum() {
    let mut cluster = cluster("sleep-watch", 3).with_config("[[namespace]]\nname = \"idle\"\n").start_all();
    cluster.cli().run("put first value --namespace idle");
    let mut command = cluster.cli_at(&[0]).command("watch first --revision 1 --namespace idle --timeout 3s");
    let mut watch = Process::start_with_output(&mut command, &cluster.dir().join("watch.log"));
    watch.wait_for_log("first");
    // A watch checks its member every three seconds.
    wait_for_sleep(&cluster, 0, Duration::from_secs(7));

    cluster.pause(1);
    cluster.pause(2);
    watch.wait_for_log("the watch is interrupted");
}
