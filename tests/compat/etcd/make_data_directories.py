#!/usr/bin/env python3
"""Makes the data directories of a real etcd that the tests read: crates/concur-cli/tests/data/etcd.

usage: make_data_directories.py DIRECTORY-OF-THE-BUILT-ETCD

`killed` is one member that was killed right after its last write, so that its log goes further than its database. `e1`, `e2` and `e3` are
one cluster: e3 was stopped cleanly before the last write, the others after it. What etcd reserves behind its data is cut off. Needs etcdctl.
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


def ctl(name, *words):
    testkit.wait_for(f"{name} to answer", lambda: testkit.etcdctl(members[name].client, *words) is not None)


def keep(name):
    """Copies a directory without what is reserved in its files."""
    source, target = os.path.join(scratch, name, "member"), os.path.join(data, name, "member")
    shutil.rmtree(os.path.join(data, name), ignore_errors=True)
    os.makedirs(os.path.join(target, "snap"))
    os.makedirs(os.path.join(target, "wal"))
    with open(os.path.join(source, "snap/db"), "rb") as file:
        database = file.read()
    pages = max(struct.unpack_from("<Q", database, at + 16 + 40)[0] for at in (0, 4096))
    with open(os.path.join(target, "snap/db"), "wb") as file:
        file.write(database[: pages * 4096])
    for log in os.listdir(os.path.join(source, "wal")):
        if log.endswith(".wal"):
            with open(os.path.join(source, "wal", log), "rb") as file:
                records = file.read().rstrip(b"\0")
            # A record ends with its padding.
            with open(os.path.join(target, "wal", log), "wb") as file:
                file.write(records + bytes(-len(records) % 8 + 8))


one = start("killed", ["killed"])
ctl("killed", "put", "a", "1")
time.sleep(1)
ctl("killed", "put", "b", "2")
ctl("killed", "put", "c", "3")
one.stop(signal.SIGKILL)
keep("killed")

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
    keep(name)
shutil.rmtree(scratch)
