#!/usr/bin/env python3
"""Upgrades a cluster in which an old release has put two of a namespace's three voters outside its jurisdiction.

usage: jurisdiction.py OLD NEW     (two `concur` binaries)

Checks that the namespace serves after a stop of the whole cluster, also while a voter is absent, that the two voters are reported and keep their
data, that no further member can be added outside, that a lost disk outside is not filled again, and that both can be replaced.
"""
import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster, StartMode

if len(sys.argv) != 3:
    sys.exit(__doc__)
MARK = "MARKED-VALUE"
INSIDE, OUTSIDE = ("n1", "n2", "n3"), ("n4", "n5")
CONFIG = '[regions.eu]\njurisdiction = "EU"\n[[namespace]]\nname = "patients"\nmembers = ["n1"]\njurisdiction = "EU"'

old, new = (os.path.realpath(program) for program in sys.argv[1:])
cluster = Cluster(old, dict.fromkeys(INSIDE, "eu"), StartMode.FILE, config=CONFIG)
# The members outside have no file and name no region, because the old release has no flag for it.
members = cluster.nodes | {name: cluster.add_node(name) for name in OUTSIDE}
checks, wait_for, written = testkit.Checks(), testkit.wait_for, []


def concur(*args, program=new, at="n1"):
    return cluster.attempt(shlex.join(args), at, program)


def patients(*args, **options):
    return concur(*args, "--namespace", "patients", **options)


def succeed(*args, **options):
    return wait_for(" ".join(args), lambda: (result := patients(*args, **options)).returncode == 0 and result).stdout


def voters():
    return sorted(member["name"] for member in json.loads(succeed("members", "-o", "json")) if member["role"] == "voter")


def write_and_read(step, holders):
    """Writes a key, and waits until each holder's own copy has it."""
    program = members["n1"].program
    written.append(f"key-{len(written):02}")
    succeed("put", written[-1], MARK, program=program)
    local_read = ("get", written[-1], "--level", "eventual")
    for name in holders:
        wait_for(f"{name} to get the write {step}", lambda name=name: MARK in patients(*local_read, program=program, at=name).stdout)


def has_mark(name):
    return subprocess.run(["grep", "-rqa", MARK, members[name].data_dir]).returncode == 0


def expect_report(step, text):
    for name in OUTSIDE:
        checks.expect(f"{name} is reported {step}", f"excludes {name}, which is in the region us (allowed regions: eu); {name} keeps its copy" in text, text)


def expect_refusal(step):
    result = patients("member", "add", "n6", "127.0.0.1:1", "--region", "us", "--wait", "false")
    checks.expect(f"a member outside is refused {step}", result.returncode != 0 and "jurisdiction" in result.stderr, result.stderr)


with cluster:
    cluster.start(*INSIDE)
    write_and_read("of the old release", ["n1"])
    for name in OUTSIDE:
        addition = ("member", "add", name, members[name].peer, "--client-url", members[name].client, "--region", "us", "--wait", "false")
        succeed(*addition, program=old)
        wait_for(f"default to add {name}", lambda addition=addition: concur(*addition, "--namespace", "default", program=old).returncode == 0)
        cluster.start(name)
        wait_for(f"{name} to vote", lambda name=name: name in voters())
    write_and_read("outside the jurisdiction", OUTSIDE)

    # The level cannot rise while a member is absent.
    cluster.stop()
    cluster.start(*INSIDE, "n4", program=new)
    write_and_read("while n5 is absent", ["n1", "n4"])
    expect_report("below feature level 4", succeed("members"))
    expect_refusal("below feature level 4")
    cluster.start("n5", program=new)

    wait_for("the directory to be founded", lambda: concur("region", "add", "basement").returncode == 0)
    expect_report("by `concur members`", succeed("members"))
    expect_report("by `concur status`", concur("status").stdout)
    expect_refusal("at feature level 4")
    write_and_read("after the upgrade", OUTSIDE)
    checks.expect_eq("the upgrade removes no voter", ["n1", *OUTSIDE], voters())
    for name in OUTSIDE:
        checks.expect_eq(f"{name} has every key", len(written), succeed("get", "key-", "--prefix", "--level", "eventual", at=name).count(MARK))

    cluster.lose_disk("n5")
    cluster.launch("n5")
    rebuild = concur("member", "replace", "n5", "--wait-time", "60")
    checks.expect("rebuilding a member outside ends with the reason", rebuild.returncode != 0 and "n5 gets no data" in rebuild.stderr, rebuild.stderr)
    write_and_read("without n5", ["n4"])

    for leaver, successor in (("n5", "n2"), ("n4", "n3")):
        result = patients("member", "replace", leaver, successor, members[successor].peer, "--region", "eu", "--wait-time", "60")
        checks.expect(f"{successor} replaces {leaver}", result.returncode == 0, result.stderr)
    write_and_read("after the replacements", INSIDE)
    checks.expect_eq("all voters are inside", list(INSIDE), voters())
    checks.expect("no member is reported", "warning" not in succeed("members"))
    checks.expect_eq("no write is lost", len(written), succeed("get", "key-", "--prefix").count(MARK))
    checks.expect("the new disk of n5 never had the data", has_mark("n2") and not has_mark("n5"))
    # A replaced member may have exited.
    for name in OUTSIDE:
        members[name].stop()
    checks.finish()
