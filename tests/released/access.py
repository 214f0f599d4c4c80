#!/usr/bin/env python3
"""Upgrades protected clusters of the last release, whose other namespaces are open, and closes them.

usage: access.py OLD NEW     (two `concur` binaries)

No client may be locked out until the operator says so, and the status must name what is still open. The same holds for a cluster without a
directory, and for a cluster that starts from the old one's backup.
"""

import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster, StartMode

PASSWORD = "secret"
FLAGS = ["--bcrypt-cost", "4"]
NAMESPACES = """
[[namespace]]
name = "orders"
[[namespace]]
name = "kafka"
kind = "tree"
"""
READS = {"orders": "get card --namespace orders", "kafka": "tree get /card --namespace kafka"}
ROOT = f"root:{PASSWORD}"


def protect(cluster: Cluster, old: str) -> None:
    for command in ("put card 4111 --namespace orders", "tree create /card 4111 --namespace kafka"):
        cluster.retry(command, program=old)
    for command in (f"user add {ROOT}", "user grant-role root root", "auth enable"):
        cluster.run(command, program=old)
    cluster.root_password = PASSWORD
    cluster.environment["CONCUR_USER"] = ROOT


def open_namespaces(cluster: Cluster) -> set[str]:
    """The namespaces that a client without a login reads, which must be the same at every node."""
    results = []
    for node in cluster.nodes:
        for read in READS.values():
            cluster.retry(read, node=node)
        results.append({name for name, read in READS.items() if cluster.attempt(read, node=node, CONCUR_USER="").returncode == 0})
    assert all(result == results[0] for result in results), results
    return results[0]


def assert_open(cluster: Cluster, names: set[str]) -> None:
    """Waits until the status names exactly these namespaces as still open, and checks that it is right."""

    def is_named() -> bool:
        status = cluster.attempt("status").stdout
        return {name for name in READS if f"`{name}` is still open" in status} == names

    testkit.wait_for(f"the status to name {names}", is_named, interval_seconds=0.3)
    assert open_namespaces(cluster) == names


def upgrade(cluster: Cluster, new: str) -> None:
    for name in cluster.nodes:
        cluster.restart(name, program=new)
        assert open_namespaces(cluster) == set(READS), name
    assert_open(cluster, set(READS))


def check_cluster_with_directory(old: str, new: str) -> None:
    with Cluster(new, 3, StartMode.NODES, flags=FLAGS) as cluster:
        cluster.start(program=old)
        cluster.retry("namespace create orders", program=old)
        cluster.retry("namespace create kafka --kind tree", program=old)
        protect(cluster, old)
        cluster.retry("backup save before-upgrade", program=old)
        cluster.root_password = ""

        upgrade(cluster, new)
        assert cluster.query("auth strict")["grace_seconds"] == 24 * 3600
        cluster.retry("namespace create later --kind tree")
        assert cluster.attempt("tree ls / --namespace later", CONCUR_USER="").returncode != 0
        cluster.run("backup save after-upgrade")

        cluster.run("namespace set orders --open false")
        assert_open(cluster, {"kafka"})
        cluster.run("auth strict on --yes")
        assert_open(cluster, set())
        cluster.run("backup save after-closing")

        for backup, names in (("before-upgrade", set(READS)), ("after-upgrade", set(READS)), ("after-closing", set())):
            cluster.lose_disk()
            cluster.launch(flags=["--restore", str(cluster.directory / backup)])
            cluster.wait_until_serving()
            assert_open(cluster, names)


def check_cluster_without_directory(old: str, new: str) -> None:
    with Cluster(new, 3, StartMode.FILE, flags=FLAGS, config=NAMESPACES) as cluster:
        cluster.start(program=old)
        protect(cluster, old)

        upgrade(cluster, new)
        assert cluster.query("auth strict")["grace_seconds"] is None
        cluster.restart()
        assert_open(cluster, set(READS))

        # This founds a directory, which takes over the other exemption.
        cluster.retry("namespace set kafka --open false")
        assert_open(cluster, {"orders"})


def check_old_backup_job(old: str, new: str) -> None:
    """The old program's manifest cannot say that the cluster was closed."""
    with Cluster(new, 1, StartMode.FILE, flags=FLAGS, config=NAMESPACES) as cluster:
        cluster.start()
        protect(cluster, new)
        cluster.retry("backup save by-old-job", program=old)
        cluster.restore_offline("backup restore by-old-job")
        assert_open(cluster, set())


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    for check in (check_cluster_with_directory, check_cluster_without_directory, check_old_backup_job):
        check(os.path.realpath(sys.argv[1]), os.path.realpath(sys.argv[2]))
        print(f"{check.__name__}: ok", flush=True)
