#!/usr/bin/env python3
"""Checks that the calls of feature level 7 are refused while a member of a released cluster is absent, and work once it has returned.

The receipts of the upgraded cluster must then list the copies that the released program has made.

usage: personal_data.py OLD NEW     (two `concur` binaries)
"""
import json
import os
import secrets
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster
from testkit import encode, wait_for

if len(sys.argv) != 3:
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:])


def run(command: str) -> str:
    """Returns the error of a command, or nothing."""
    result = cluster.attempt(command, node="n1")
    return result.stderr if result.returncode != 0 else ""


def commit(prefix: str, key_count: int, ttl_s: int = 0) -> str:
    """Writes keys to `app` in one transaction. Returns its error, or nothing."""
    ticket = cluster.call("concur/txn/begin", {"any_namespace": True}, "app", "n1")["ticket"]
    puts = [{"request_put": {"key": encode(f"{prefix}{number}"), "value": encode("v")}} for number in range(key_count)]
    request = {
        "id": f"{ticket}-{secrets.token_hex(16)}",
        "age": {"started_ms": 1, "nonce": 1},
        "part": {"success": puts},
        "guard": {"ttls": [{"operation": 0, "ttl_s": ttl_s}] if ttl_s else []},
    }
    reply = cluster.post("n1", "concur/txn/commit", request, "app")
    return "" if reply.get("outcome") == "COMMITTED" else json.dumps(reply)


def count_keys(prefix: str) -> int:
    return int(cluster.retry(f"get '{prefix}' --prefix --count-only -n app"))


def state() -> tuple[str, str, list[Path]]:
    return cluster.retry("get '' --prefix -n app"), cluster.retry("audit export"), sorted((cluster.directory / "saved").iterdir())


def remaining_copies(erase_command: str) -> set[tuple[str, str]]:
    receipt = cluster.query(f"{erase_command} --within 1h")["id"]
    report = json.loads(cluster.attempt(f"audit receipt {receipt} -o json").stdout)
    return {(copy["kind"], copy["name"]) for copy in report["remaining"]}


NEW_CALLS = {
    "an erasure with a deadline": lambda: run("erase ada --yes --within 1h -n app"),
    "a put with a TTL": lambda: commit("session/", 1, ttl_s=3600),
    "a large transaction": lambda: commit("large/", 200),
    "the removal of a backup": lambda: run("backup remove saved --yes"),
}

with Cluster(new) as cluster:
    cluster.start(program=old)
    cluster.retry("namespace create app", program=old)
    for key in ("ada", "bob"):
        cluster.retry(f"put {key} v -n app", program=old)
    cluster.retry("backup save earlier", program=old)
    cluster.run("namespace restore app --from earlier --as drill", program=old)
    for keyspace in ("source", "target"):
        cluster.run(f"keyspace create {keyspace}", program=old)
        cluster.run(f"keyspace add-route {keyspace} '' --shards 1", program=old)
    cluster.run("keyspace copy source target --finish", program=old)

    cluster.stop()
    cluster.start("n1", "n2", program=new)
    cluster.retry("backup save saved")

    before = state()
    for name, call in NEW_CALLS.items():
        error = call()
        assert "feature level 7" in error, f"{name}: {error or 'it was not refused'}"
    assert state() == before, "a refused call has changed something"

    assert not commit("small/", 128)
    assert count_keys("small/") == 128

    cluster.start("n3", program=new)
    for name, call in NEW_CALLS.items():
        wait_for(f"{name} to succeed", lambda: not call(), interval_seconds=0.2)  # noqa: B023
    assert [count_keys(prefix) for prefix in ("ada", "session/", "large/")] == [0, 1, 200]
    assert not (cluster.directory / "saved").exists()

    assert ("unknown_source", "drill") in remaining_copies("erase small/ --yes --prefix -n app")
    cluster.run("audit source drill app")
    assert ("restored_copy", "drill") in remaining_copies("erase large/ --yes --prefix -n app")
    wait_for("the keyspace's source", lambda: ("keyspace_copy", "source") in remaining_copies("erase ada --yes --keyspace target --history-only"), 0.5)
    print("ok: the new calls waited for the absent member, and receipts list the released program's copies")
