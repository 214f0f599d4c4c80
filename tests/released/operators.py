#!/usr/bin/env python3
"""Upgrades a protected cluster that has a directory, and a tenant outside the nodes of the primary namespace.

usage: operators.py OLD NEW     (two `concur` binaries)

The whole cluster stops once. The operator must get in through every node before and afterwards, and anonymous callers at no time.
Afterwards `concur status` must name the tenant's copy of the operator's password, and `concur operator convert` must remove it.
"""
import json
import os
import shutil
import sys
import threading
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster

if len(sys.argv) != 3:
    sys.exit(__doc__)
FORMER, PRESENT = "root:former", "root:present"

old, new = (os.path.realpath(program) for program in sys.argv[1:])
cluster = Cluster(old, {"n1": "virginia", "n2": "virginia", "n3": "virginia"}, flags=["--bcrypt-cost", "4"])
members, joiners = cluster.nodes, [cluster.add_node(name, "frankfurt") for name in ("n4", "n5")]
checks, is_finished = testkit.Checks(), threading.Event()
backup, snapshot = cluster.directory / "backup", cluster.directory / "snapshot"
guarded_commands = ("namespace list", "region add paris", "get key --level eventual", "get key -n acme --level eventual", f"snapshot save {snapshot} -n acme")


def concur(line, program=new, at="n1", user=FORMER):
    return cluster.attempt(line, at, program, CONCUR_USER=user)


def succeed(line, **options):
    """Waits through an outage, but fails on a refusal."""
    result = testkit.wait_for(f"{line} {options}", lambda: (result := concur(line, **options)).returncode not in (2, 4, 5) and result)
    checks.expect(f"{line} {options}", result.returncode == 0, result.stderr)
    return result.stdout


def call_anonymously():
    """Also reaches the nodes while they start, and while the feature level rises."""
    while True:
        for name in members:
            for line in guarded_commands:
                if is_finished.wait(0.1):
                    return
                checks.expect(f"anonymous `{line}` fails at {name}", concur(f"{line} --timeout 1", old, name, None).returncode != 0)


def await_anonymous_result(line, program, name):
    """Retries while the node is unreachable or has no quorum."""
    return testkit.wait_for(line, lambda: (result := concur(line, program, name, None)).returncode not in (2, 4) and result)


def check_access(step, program):
    print(step, flush=True)
    for name in members:
        for line in ("namespace list", "put key value", "user list -n acme", "put key value -n acme"):
            succeed(line, program=program, at=name)
        for line in guarded_commands:
            result = await_anonymous_result(line, program, name)
            checks.expect_contains(f"anonymous `{line}` is refused at {name}", "user name is empty", result.stderr)
    erase = "erase other -n acme" + (" --yes" if program == new else "")
    for line in ("status", "members -n acme", "put other value -n acme", erase):
        succeed(line, program=program)

    def save_backup():
        shutil.rmtree(backup, ignore_errors=True)
        return concur(f"backup save {backup} --region frankfurt", program).returncode == 0

    testkit.wait_for(f"a backup by {program}", save_backup)


with cluster:
    cluster.callback(is_finished.set)
    cluster.start("n1", "n2", "n3")
    for line in ("put key value", f"user add {FORMER}", "user grant-role root root", "auth enable"):
        succeed(line, program=old, user=None)
    testkit.wait_for("the directory to be founded", lambda: concur("region add frankfurt", old).returncode == 0)
    for node in joiners:
        succeed(f"node add {node.name} {node.peer_url} --client-url {node.client} --region {node.region}", program=old)
        cluster.launch(node.name)
    succeed("node list --settled", program=old)
    for line in ("namespace create acme --jurisdiction eu --replicas 2", "put key value -n acme"):
        succeed(line, program=old)
    threading.Thread(target=call_anonymously, daemon=True).start()
    check_access("before the upgrade", old)

    cluster.stop()
    cluster.launch(program=new)
    testkit.wait_for("the directory to hold operators", lambda: concur("operator add nightly:secret --role backup").returncode == 0)
    check_access("the feature level has risen", new)
    succeed("namespace create own --regions virginia --root-password tenant")
    succeed("namespace list", at="n4", user="nightly:secret")
    succeed(f"user passwd {PRESENT}")
    warnings = [line for line in succeed("status", user=PRESENT).splitlines() if "concur operator convert" in line]
    checks.expect("the status names the copied hash", any("acme" in line for line in warnings), str(warnings))
    succeed("get key -n acme")
    checks.expect_eq("the copy is converted", ["acme"], json.loads(succeed("operator convert -o json", user=PRESENT))["converted"])
    checks.expect_contains("the former password has ended", "invalid user ID or password", concur("get key -n acme").stderr)
    succeed("get key -n acme", user=PRESENT)
    succeed("user list -n own", user="root:tenant")
    testkit.wait_for("the warning to end", lambda: "concur operator convert" not in succeed("status", user=PRESENT))
    checks.finish()
