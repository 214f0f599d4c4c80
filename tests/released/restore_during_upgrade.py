#!/usr/bin/env python3
"""Checks that a namespace that is restored on the only upgraded node gets its other voters, and rises once they are upgraded too.

usage: restore_during_upgrade.py OLD NEW     (two `concur` binaries)
"""
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster

if len(sys.argv) != 3:
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:])


def voter_levels():
    replicas = [replica for node in cluster.call("concur/admin/status", {}, node="n1")["nodes"] for replica in node.get("replicas", [])]
    return [replica["feature_level"] for replica in replicas if replica["namespace"] == "orders" and replica["is_voter"]]


with Cluster(old) as cluster:
    cluster.start()
    cluster.retry("namespace create orders")
    cluster.retry("backup save saved")
    old_level = max(voter_levels())

    cluster.restart("n1", program=new)
    cluster.retry("status", program=new)
    cluster.retry("restore orders --from saved --yes", program=new)
    assert any(namespace.get("source_node") == "n1" for namespace in cluster.call("concur/admin/cluster", {}, node="n1")["namespaces"])
    testkit.wait_for("three voters", lambda: voter_levels() == [old_level] * 3)

    for name in ("n2", "n3"):
        cluster.restart(name, program=new)
    testkit.wait_for("a higher feature level", lambda: max(voter_levels()) > old_level)
    print("ok: the restored namespace waited for the upgrade")
