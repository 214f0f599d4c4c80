#!/usr/bin/env python3
"""Generates the test fixtures in crates/concur-cli/tests/data/etcd with etcd.

usage: make_data_directories.py ETCD_BUILD_DIR

`killed` is a single member that was killed right after its last write, so its log is ahead of its database. `e1`, `e2` and `e3` form one
cluster: e3 was stopped cleanly before the last write, and the others after it. Preallocated space is trimmed from the files. Needs etcdctl.
"""
import os
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "tools/testkit"))
import testkit

here = os.path.dirname(os.path.realpath(__file__))
tools = os.path.realpath(sys.argv[1])
subprocess.run([os.path.join(here, "build.sh"), tools], check=True)
data = os.path.join(here, "../../../crates/concur-cli/tests/data/etcd")
scratch = tempfile.mkdtemp()
members = {name: testkit.Member(name, os.path.join(scratch, name)) for name in ("killed", "e1", "e2", "e3")}


def start(name, cluster):
    members[name].start([os.path.join(tools, "etcd")], [members[name] for name in cluster])
    return members[name]


def ctl(name, *args):
    testkit.wait_for(f"{name} to respond", lambda: testkit.etcdctl(members[name].client, *args) is not None)


def save_fixture(name):
    """Copies a data directory without its preallocated space."""
    source, target = os.path.join(scratch, name, "member"), os.path.join(data, name, "member")
    shutil.rmtree(os.path.join(data, name), ignore_errors=True)
    os.makedirs(os.path.join(target, "snap"))
    os.makedirs(os.path.join(target, "wal"))
    with open(os.path.join(source, "snap/db"), "rb") as file:
        database = file.read()
    pages = max(struct.unpack_from("<Q", database, offset + 16 + 40)[0] for offset in (0, 4096))
    with open(os.path.join(target, "snap/db"), "wb") as file:
        file.write(database[: pages * 4096])
    for log in os.listdir(os.path.join(source, "wal")):
        if log.endswith(".wal"):
            with open(os.path.join(source, "wal", log), "rb") as file:
                records = file.read().rstrip(b"\0")
            # Restore the last record's padding.
            with open(os.path.join(target, "wal", log), "wb") as file:
                file.write(records + bytes(-len(records) % 8 + 8))


killed = start("killed", ["killed"])
ctl("killed", "put", "a", "1")
time.sleep(1)
ctl("killed", "put", "b", "2")
ctl("killed", "put", "c", "3")
killed.stop(signal.SIGKILL)
save_fixture("killed")

cluster = ["e1", "e2", "e3"]
running = {name: start(name, cluster) for name in cluster}
ctl("e1", "put", "a", "1")
ctl("e3", "get", "a")
running["e3"].stop()
ctl("e1", "put", "b", "2")
ctl("e2", "get", "b")
running["e1"].stop()
running["e2"].stop()
for name in cluster:
    save_fixture(name)
shutil.rmtree(scratch)
