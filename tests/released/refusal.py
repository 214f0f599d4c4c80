#!/usr/bin/env python3
"""Starts the new program beside running nodes that are older than 0.1.2, and then follows the remedy of their refusal.

usage: refusal.py OLD NEW     (two `concur` binaries)

Both sides must log the remedy, and the old nodes must keep serving. An empty node must see their cluster, and found no second one.
After a stop of all nodes, the new program must serve every write.
"""
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster, StartMode
from testkit import Checks, wait_for

if len(sys.argv) != 3:
    sys.exit(__doc__)
REMEDY = "upgrade every node to 0.1.2 first, or stop all nodes"

old, new = (os.path.realpath(program) for program in sys.argv[1:])
checks = Checks()


def wait_for_remedy(cluster: Cluster, name: str) -> None:
    wait_for(f"{name} to log the remedy", lambda: REMEDY in Path(cluster.nodes[name].log).read_text())


def check_rolling_upgrade(cluster: Cluster) -> None:
    cluster.stop("n1")
    cluster.launch("n1", program=new)
    for name in cluster.nodes:
        wait_for_remedy(cluster, name)
    cluster.retry("put during refusal", node="n2", program=old)
    checks.expect("the upgraded node has no quorum", cluster.attempt("get before --timeout 1s", "n1", new).returncode != 0)

    cluster.stop()
    cluster.start(program=new)
    checks.expect_eq("no write is lost", ["upgrade", "refusal"], [cluster.retry(f"get {key} --value-only", program=new) for key in ("before", "during")])


def check_empty_nodes(cluster: Cluster) -> None:
    cluster.lose_disk("n1", "n2")
    cluster.launch("n1", "n2", program=new)
    for name in ("n1", "n2"):
        checks.expect(f"the empty node {name} accepts no write", cluster.attempt("put second cluster --timeout 5s", name, new).returncode != 0)


for check in (check_rolling_upgrade, check_empty_nodes):
    with Cluster(old, 3, StartMode.NODES) as old_cluster:
        old_cluster.start()
        old_cluster.retry("put before upgrade")
        check(old_cluster)
checks.finish()
