#!/usr/bin/env python3
"""Checks that a switch to direct votes waits for the upgrade of every node, also outside the namespace.

usage: direct_votes.py OLD NEW     (two `concur` binaries)
"""
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster

if len(sys.argv) != 3:
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:])

with Cluster(old) as cluster:
    cluster.start()
    for name in ("n1", "n2"):
        cluster.restart(name, program=new)
    cluster.retry("namespace create orders --members n1,n2", program=new)

    result = cluster.attempt("strategy switch raft-direct -n orders", program=new)
    assert result.returncode != 0 and "upgrade and start every node" in result.stderr, result

    cluster.restart("n3", program=new)
    cluster.retry("strategy switch raft-direct -n orders", program=new)
    print("ok: the switch waited for the last node")
