#!/usr/bin/env python3
"""Sends small but expensive requests to members that have a memory limit.

usage: large_requests.py OLD NEW     (two `concur` binaries)

OLD runs out of memory on a transaction with a huge response, which stays in its log. NEW must start from those directories under the same
limit and survive the same request. Then NEW deletes a million keys while `/livez` is probed.
"""

import base64
import json
import os
import signal
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit

ADDRESS_SPACE_KIB = 500_000
KEYS = 1_000_000
# A Kubernetes liveness probe times out after one second by default.
LIVEZ_SECONDS_MAX = 1.0

if len(sys.argv) != 3:
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:])
scratch, checks = tempfile.TemporaryDirectory(ignore_cleanup_errors=True), testkit.Checks()
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def call(member: testkit.Member, path: str, request: dict[str, Any] | None = None) -> str:
    """Returns the response's body, or the error."""
    try:
        with opener.open(f"http://{member.client}{path}", None if request is None else json.dumps(request).encode(), 60) as response:
            return str(response.read(1000).decode())
    except urllib.error.HTTPError as error:
        return error.read().decode()
    except OSError as error:
        return str(error)


def put(key: str, value: str) -> dict[str, Any]:
    return {"request_put": {"key": encode(key), "value": encode(value)}}


def check_huge_response() -> None:
    members = [testkit.Member(name, os.path.join(scratch.name, name)) for name in ("n1", "n2", "n3")]

    def start(program: str) -> None:
        for member in members:
            member.start(["sh", "-c", f'ulimit -c 0; ulimit -v {ADDRESS_SPACE_KIB}; exec "$@"', "sh", program, "serve"], members)
        for member in members:
            member.wait_until_serving()

    def transaction(value: str) -> str:
        ranges = [{"request_range": {"key": encode("f/"), "range_end": encode("f0")}}] * 100
        return call(members[0], "/v3/kv/txn", {"success": [put("written", value), *ranges]})

    start(old)
    for n in range(16):
        checks.expect_contains("a value is written", "succeeded", call(members[0], "/v3/kv/txn", {"success": [put(f"f/{n}", "v" * 1_000_000)]}))
    transaction("by the old program")
    testkit.wait_for("the old program to run out of memory", lambda: not all(member.is_running() for member in members))
    for member in members:
        member.stop(signal.SIGKILL)
    start(new)
    checks.expect_contains("the logged request is applied", "by the old program", testkit.etcdctl(members[1].client, "get", "written") or "")
    checks.expect_contains("the error says that the write was applied", "the write was applied", transaction("by the new program"))
    for member in members:
        checks.expect_contains(f"{member.name} has the write", "by the new program", testkit.etcdctl(member.client, "get", "written") or "")
    # Stop the members only after all reads, because each read needs a quorum.
    for member in members:
        member.stop()


def check_mass_deletion() -> None:
    member = testkit.Member("alone", os.path.join(scratch.name, "alone"))
    # Under this name, the binary accepts etcd's flags.
    etcd = os.path.join(scratch.name, "etcd")
    os.symlink(new, etcd)
    member.start([etcd, "--max-txn-ops", "4000"])
    member.wait_until_serving()
    for first in range(0, KEYS, 4000):
        call(member, "/v3/kv/txn", {"success": [put(f"/pods/{n:09}", "v" * 100) for n in range(first, first + 4000)]})
    replies: list[str] = []
    deletion = threading.Thread(target=lambda: replies.append(call(member, "/v3/kv/deleterange", {"key": encode("/"), "range_end": encode("0")})))
    deletion.start()
    slowest, until = 0.0, time.monotonic() + 5
    while deletion.is_alive() or time.monotonic() < until:
        started = time.monotonic()
        call(member, "/livez")
        slowest = max(slowest, time.monotonic() - started)
        time.sleep(0.02)
    checks.expect_contains("all keys are deleted", f'"deleted":"{KEYS}"', replies[0])
    print(f"the slowest /livez during the deletion took {slowest:.2f} s")
    checks.expect("/livez responds during the deletion", slowest < LIVEZ_SECONDS_MAX)


check_huge_response()
check_mass_deletion()
checks.finish()
