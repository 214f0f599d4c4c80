#!/usr/bin/env python3
"""Saves a backup of many namespaces while each of three nodes has a tight CPU quota, and counts the elections during and after it.

It needs root, to create cgroups.
"""

import argparse
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster, StartMode  # noqa: E402
from testkit import TIMEOUT_SECONDS, Checks, wait_for  # noqa: E402

# A throttled node may lose a few leaderships. In a storm, each namespace has several elections.
ELECTIONS_PER_NAMESPACE_MAX = 0.1


def read_metric(cluster: Cluster, name: str) -> dict[str, float]:
    """Each namespace's highest value at any node."""
    values: dict[str, float] = {}
    for node in cluster.nodes:
        status, text = cluster.request(node, "GET", "/metrics")
        assert status == 200, f"{node} serves no metrics: {text}"
        for namespace, value in re.findall(rf'^{name}{{.*?namespace="(.*?)".*}} (\S+)$', text, re.MULTILINE):
            values[namespace] = max(float(value), values.get(namespace, 0))
    assert values, f"no node has the metric {name}"
    return values


def count_elections(cluster: Cluster) -> int:
    return round(sum(read_metric(cluster, "concur_leader_changes_total").values()))


def are_tenants_asleep(cluster: Cluster) -> bool:
    earlier_counts = read_metric(cluster, "concur_sent_messages_total")
    time.sleep(5)
    counts = read_metric(cluster, "concur_sent_messages_total")
    # The directory and the primary namespace stay awake.
    return sum(count != earlier_counts.get(namespace) for namespace, count in counts.items()) <= 2


def check_backup(cluster: Cluster, options: argparse.Namespace, checks: Checks) -> None:
    initial_count, started_at = count_elections(cluster), time.monotonic()
    backup = cluster.attempt("backup save backup")
    seconds, count_during = time.monotonic() - started_at, count_elections(cluster) - initial_count

    time.sleep(options.aftermath)
    total_count = count_elections(cluster) - initial_count
    print(f"{options.namespaces} namespaces at {options.percent}% of a core: the backup took {seconds:.0f} s", end=", ")
    print(f"with {count_during} elections, and {total_count - count_during} more in the next {options.aftermath} s")

    checks.expect("the backup succeeds", backup.returncode == 0, backup.stderr[-600:])
    checks.expect("the backup is valid", cluster.attempt("backup verify backup").returncode == 0)
    checks.expect("there is no storm of elections", total_count <= ELECTIONS_PER_NAMESPACE_MAX * options.namespaces)
    leaderless = [namespace for namespace, has_leader in read_metric(cluster, "concur_has_leader").items() if not has_leader]
    checks.expect_eq("the namespaces without a leader", [], leaderless)
    checks.expect("a namespace accepts a write", cluster.attempt("put key value --namespace tenant1 --timeout 30s").returncode == 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur")
    parser.add_argument("suites", help="the program of tools/bench-suites")
    parser.add_argument("--namespaces", type=int, default=200)
    parser.add_argument("--percent", type=int, default=3, help="each node's share of one core")
    parser.add_argument("--aftermath", type=int, default=60, help="the seconds for which elections are counted after the backup")
    options, checks = parser.parse_args(), Checks()

    with Cluster(options.concur, mode=StartMode.NODES, has_tls=True, root_password="secret") as cluster:
        cluster.start()
        with ThreadPoolExecutor(8) as executor:
            creations = [f"namespace create tenant{number} --timeout {TIMEOUT_SECONDS}" for number in range(1, options.namespaces)]
            list(executor.map(cluster.run, creations))
        wait_for("a healthy cluster", lambda: cluster.attempt("status").returncode == 0, interval_seconds=1)
        wait_for("the namespaces to fall asleep", lambda: are_tenants_asleep(cluster))

        pids = [str(node.process.pid) for node in cluster.nodes.values()]
        command = [options.suites, "throttle", f"--percent={options.percent}", *pids]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as throttle:
            try:
                assert throttle.stdout.readline(), "the quotas were not set"
                check_backup(cluster, options, checks)
            finally:
                # Only an empty cgroup can be removed.
                cluster.kill()
        checks.finish()


if __name__ == "__main__":
    main()
