#!/usr/bin/env python3
"""Sends small but expensive requests to members that have a memory limit.

usage: large_requests.py OLD NEW     (two `concur` binaries)

OLD runs out of memory on a transaction with a huge response, which stays in its log. NEW must start from those directories under the same
limit and survive the same request. Then NEW deletes a million keys while `/livez` is probed.
"""

import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster
from testkit import encode

ADDRESS_SPACE_KIB = 500_000
KEYS = 1_000_000
# A Kubernetes liveness probe times out after one second by default.
LIVEZ_SECONDS_MAX = 1.0

if len(sys.argv) != 3:
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:])
checks = testkit.Checks()


def put(key: str, value: str) -> dict[str, Any]:
    return {"request_put": {"key": encode(key), "value": encode(value)}}


def check_huge_response(cluster: Cluster) -> None:
    def transaction(value: str) -> str:
        ranges = [{"request_range": {"key": encode("f/"), "range_end": encode("f0")}}] * 100
        return str(cluster.post("n1", "kv/txn", {"success": [put("written", value), *ranges]}).get("message"))

    cluster.launcher = ["sh", "-c", f'ulimit -c 0; ulimit -v {ADDRESS_SPACE_KIB}; exec "$@"', "sh"]
    cluster.start(program=old)
    for n in range(16):
        cluster.call("kv/txn", {"success": [put(f"f/{n}", "v" * 1_000_000)]})
    transaction("by the old program")
    testkit.wait_for("the old program to run out of memory", lambda: not all(node.is_running() for node in cluster.nodes.values()))
    for node in cluster.nodes.values():
        node.stop(signal.SIGKILL)
    cluster.start(program=new)
    checks.expect_contains("the logged request is applied", "by the old program", cluster.retry("get written", node="n2"))
    checks.expect_contains("the error says that the write was applied", "the write was applied", transaction("by the new program"))
    for name in cluster.nodes:
        checks.expect_contains(f"{name} has the write", "by the new program", cluster.retry("get written", node=name))


def check_mass_deletion(cluster: Cluster) -> None:
    # Under this name, the binary accepts etcd's flags.
    etcd = cluster.directory / "etcd"
    etcd.symlink_to(new)
    cluster.nodes["n1"].start([str(etcd), "--max-txn-ops", "4000"])
    cluster.wait_until_serving()
    for first in range(0, KEYS, 4000):
        cluster.call("kv/txn", {"success": [put(f"/pods/{n:09}", "v" * 100) for n in range(first, first + 4000)]})
    deletion = testkit.in_background(cluster.post, "n1", "kv/deleterange", {"key": encode("/"), "range_end": encode("0")})
    slowest, until = 0.0, time.monotonic() + 5
    while not deletion.done() or time.monotonic() < until:
        started = time.monotonic()
        cluster.request("n1", "GET", "/livez")
        slowest = max(slowest, time.monotonic() - started)
        time.sleep(0.02)
    checks.expect_eq("all keys are deleted", str(KEYS), deletion.result().get("deleted"))
    print(f"the slowest /livez during the deletion took {slowest:.2f} s")
    checks.expect("/livez responds during the deletion", slowest < LIVEZ_SECONDS_MAX)


for check, size in [(check_huge_response, 3), (check_mass_deletion, 1)]:
    with Cluster(new, size) as cluster:
        check(cluster)
checks.finish()
