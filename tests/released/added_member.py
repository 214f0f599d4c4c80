#!/usr/bin/env python3
"""Checks that a namespace raises its feature level although one of its members was already connected when it was added.

usage: added_member.py OLD NEW     (two `concur` binaries)
"""
import json
import os
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit

if len(sys.argv) != 3:
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:])
scratch = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
members = [testkit.Member(name, os.path.join(scratch.name, name)) for name in ("n1", "n2", "n3")]


def run(command):
    testkit.wait_for(command, lambda: subprocess.run([new, *command.split(), "--endpoints", members[0].client]).returncode == 0)


def level():
    request = urllib.request.Request(f"http://{members[0].client}/v3/concur/admin/status", b"{}", {"content-type": "application/json"})
    with urllib.request.urlopen(request) as response:
        replicas = [replica for node in json.load(response)["nodes"] for replica in node.get("replicas", [])]
    return max(replica["feature_level"] for replica in replicas if replica["namespace"] == "orders")


for member in members:
    member.start([old, "serve"], members)
for member in members:
    member.wait_until_serving()
for member in members[:2]:
    member.stop()
    member.start([new, "serve"], members)
    member.wait_until_serving()
run("namespace create orders --members n1,n3")
# An observer cannot propose the new level itself.
run("namespace set orders --observers n2")
old_level = level()
run("namespace set orders --members n1")
testkit.wait_for("a higher feature level", lambda: level() > old_level)
print(f"ok: the feature level rose from {old_level} to {level()}")
