#!/usr/bin/env python3
"""Measures the time and the peak memory with which one member's keys are saved and restored, and checks that the memory is bounded.

usage: backup_cost.py CONCUR KEYS [DIRECTORY]     (DIRECTORY has etcd, etcdctl and etcdutl, which are measured too)
"""
import base64
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit

VALUE_BYTES = 256
KEYS_PER_TXN = 125
# A million keys take about 280 MiB.
STREAMING_MIB_MAX = 96
# An offline restore also has the engine's cache and write buffers.
RESTORE_MIB_MAX = STREAMING_MIB_MAX + 80

if len(sys.argv) not in (3, 4):
    sys.exit(__doc__)
concur, key_count = os.path.realpath(sys.argv[1]), int(sys.argv[2])
tools = Path(sys.argv[3]).resolve() if len(sys.argv) == 4 else None
scratch = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
os.chdir(scratch.name)
checks = testkit.Checks()


def call(member, path, request):
    with urllib.request.urlopen(f"http://{member.client}/v3/kv/{path}", json.dumps(request).encode(), timeout=120) as response:
        return json.load(response)


def encode(data):
    return base64.b64encode(data).decode()


def start(member, server):
    member.start(server)
    member.wait_until_serving()
    return member


def fill(member):
    for first in range(0, key_count, KEYS_PER_TXN):
        keys = range(first, min(first + KEYS_PER_TXN, key_count))
        puts = [{"key": encode(b"key/%012d" % key), "value": encode(os.urandom(VALUE_BYTES))} for key in keys]
        call(member, "txn", {"success": [{"request_put": put} for put in puts]})
    return member


def measure(label, program, arguments, mib_max=None):
    """The peak is at least this script's own size, which the child has until it executes the program."""
    started_at = time.monotonic()
    with open("output", "w") as output:
        process = subprocess.Popen([program, *arguments.split()], stdout=output, stderr=output)
        _, status, usage = os.wait4(process.pid, 0)
    if status != 0:
        sys.exit(f"FAILED: {label}\n{Path('output').read_text()}")
    mib = usage.ru_maxrss >> 10
    print(f"| `{label}` | {time.monotonic() - started_at:.2f} s | {mib} MiB |", flush=True)
    if mib_max:
        checks.expect(f"{label} takes at most {mib_max} MiB", mib <= mib_max)


def check_and_stop(member, label, duration=""):
    peak_kib = Path(f"/proc/{member.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]
    print(f"| {label} | {duration} | {int(peak_kib) >> 10} MiB |", flush=True)
    response = call(member, "range", {"key": encode(b"key/"), "range_end": encode(b"key0"), "count_only": True})
    checks.expect_eq(f"the keys of {member.name}", key_count, int(response.get("count", 0)))
    member.stop()


def restore_offline(label, program, arguments, server, mib_max=None):
    member = testkit.Member("restored", tempfile.mkdtemp(dir=scratch.name) + "/data")
    flags = f"--name restored --initial-cluster restored={member.peer_url} --initial-advertise-peer-urls {member.peer_url}"
    measure(label, program, f"{arguments} {flags} --data-dir {member.data_dir}", mib_max)
    started_at = time.monotonic()
    start(member, server)
    check_and_stop(member, "its server's first start", f"{time.monotonic() - started_at:.2f} s")


print(f"| {key_count} keys with values of {VALUE_BYTES} bytes | time | peak memory |\n| --- | --- | --- |")
serve = [concur, "serve"]
source = fill(start(testkit.Member("source", "source"), serve))
measure("concur backup save", concur, f"backup save backup --endpoints {source.client} --timeout 60s", STREAMING_MIB_MAX)
check_and_stop(source, "its server")
measure("concur backup verify", concur, "backup verify backup")
restore_offline("concur backup restore", concur, "backup restore backup", serve, RESTORE_MIB_MAX)
empty = start(testkit.Member("empty", "empty"), serve)
measure("concur restore", concur, f"restore --all --from backup --yes --endpoints {empty.client}", STREAMING_MIB_MAX)
empty.wait_until_serving()
check_and_stop(empty, "its server")
if tools:
    etcd = [str(tools / "etcd")]
    source = fill(start(testkit.Member("etcd", "etcd"), etcd))
    measure("etcdctl snapshot save", tools / "etcdctl", f"snapshot save etcd.db --endpoints {source.client}")
    check_and_stop(source, "its server")
    measure("etcdutl snapshot status", tools / "etcdutl", "snapshot status etcd.db")
    restore_offline("etcdutl snapshot restore", tools / "etcdutl", "snapshot restore etcd.db", etcd)
checks.finish()
