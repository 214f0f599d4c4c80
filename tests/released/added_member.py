#!/usr/bin/env python3
"""Checks that a namespace raises its feature level although one of its members was already connected when it was added.

usage: added_member.py OLD NEW     (two `concur` binaries)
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


def level():
    replicas = [replica for node in cluster.call("concur/admin/status", {}, node="n1")["nodes"] for replica in node.get("replicas", [])]
    return max(replica["feature_level"] for replica in replicas if replica["namespace"] == "orders")


with Cluster(old) as cluster:
    cluster.start()
    for name in ("n1", "n2"):
        cluster.restart(name, program=new)
    cluster.retry("namespace create orders --members n1,n3", program=new)
    # An observer cannot propose the new level itself.
    cluster.retry("namespace set orders --observers n2", program=new)
    old_level = level()
    cluster.retry("namespace set orders --members n1 --allow tolerance:orders", program=new)
    testkit.wait_for("a higher feature level", lambda: level() > old_level)
    print(f"ok: the feature level rose from {old_level} to {level()}")
