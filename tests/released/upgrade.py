#!/usr/bin/env python3
"""Performs a rolling upgrade of three members while clients write, watch and renew leases.

usage: upgrade.py OLD NEW [STRATEGY [grpc]]     (two `concur` binaries)

Checks that every acknowledged write survives, a watcher receives every write in order, a renewed lease stays alive, an abandoned lease expires,
and all members have the same hash. The ids must not change, no counter may decrease, and a member with an empty directory must be able to rejoin.
A created store and a tree must keep their data, and the directory must accept changes while releases are mixed.
No comparison of digests may find a difference. The first member is downgraded once before the feature level is raised. Needs etcdctl.
With `grpc`, all members run from a file that sets `network.protocol = "grpc"`, and the new binary must use only gRPC.
"""
import base64
import itertools
import json
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster, StartMode

if len(sys.argv) not in (3, 4, 5) or sys.argv[4:] not in ([], ["grpc"]):
    sys.exit(__doc__)

old, new = (os.path.realpath(program) for program in sys.argv[1:3])
strategy = sys.argv[3] if len(sys.argv) > 3 else "raft"
uses_grpc_file = len(sys.argv) > 4
mode = StartMode.FILE if uses_grpc_file else StartMode.ETCD_FLAGS
cluster = Cluster(old, 3, mode, strategy=strategy, config='[network]\nprotocol = "grpc"')
members, endpoints = cluster.nodes, ",".join(cluster.endpoints)
checks, sampling_lock = testkit.Checks(), threading.Lock()
expect, wait_for = checks.expect, testkit.wait_for


def launch(name, program):
    with sampling_lock:
        cluster.launch(name, program=program)


def start(name, program):
    launch(name, program)
    cluster.wait_until_serving(name)


def ctl(*args):
    return testkit.etcdctl(endpoints, *args)


class BackgroundClient:
    """An etcdctl process that runs until the test ends, and its output."""

    def __init__(self, *args):
        self.lines = []
        command = ["etcdctl", "--endpoints", endpoints, *args]
        self.process = subprocess.Popen(command, env={**os.environ, "ETCDCTL_API": "3"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        cluster.callback(self.process.kill)
        threading.Thread(target=lambda: [self.lines.append(line.strip()) for line in self.process.stdout], daemon=True).start()


class Writer(threading.Thread):
    """Writes numbered keys, and retries each until it is acknowledged."""

    def __init__(self, number):
        super().__init__(daemon=True)
        self.prefix, self.written, self.stopping = f"w/{number}/", 0, False

    def key(self, number):
        return f"{self.prefix}{number:06}"

    def run(self):
        while not self.stopping:
            if ctl("put", self.key(self.written), str(self.written)):
                self.written += 1


class Load:
    """Concurrent writers."""

    def __init__(self, writers):
        self.writers = [Writer(number) for number in range(writers)]
        for writer in self.writers:
            writer.start()

    def wait_for_progress(self, description):
        before = [writer.written for writer in self.writers]
        wait_for(description, lambda: all(writer.written > count + 5 for writer, count in zip(self.writers, before, strict=True)))

    def stop(self):
        """Stops the writers, and returns each writer's acknowledged keys in order."""
        for writer in self.writers:
            writer.stopping = True
        for writer in self.writers:
            writer.join()
        return {writer.prefix: [writer.key(number) for number in range(writer.written)] for writer in self.writers}


def status(name):
    text = testkit.etcdctl(members[name].client, "endpoint", "status", "-w", "json", timeout=1)
    return json.loads(text)[0]["Status"] if text else None


def ids():
    headers = [wait_for(f"the status of {name}", lambda name=name: status(name))["header"] for name in members]
    return [(header["cluster_id"], header["member_id"]) for header in headers]


class CounterSampler(threading.Thread):
    """Samples each member's counters. The new binary must never report less than a member's earlier maximum; the old binary may."""

    def __init__(self):
        super().__init__(daemon=True)
        self.highest, self.decreases, self.stopped = {}, [], threading.Event()
        self.start()

    def run(self):
        while not self.stopped.wait(0.1):
            for name in members:
                with sampling_lock:
                    self.sample(name)

    def sample(self, name):
        if not members[name].is_running() or not (sample := status(name)):
            return
        counters = {counter: sample.get(counter, 0) for counter in ("raftTerm", "raftIndex", "raftAppliedIndex")}
        for counter, value in {**counters, "revision": sample["header"]["revision"]}.items():
            highest = self.highest[name, counter] = max(value, self.highest.get((name, counter), 0))
            if value < highest and members[name].program == new:
                self.decreases.append(f"{counter} of {name}: {value} after {highest}")


def feature_levels():
    """The feature level that each member reports."""
    status = cluster.attempt("status -o json", program=new).stdout
    try:
        return [member.get("feature_level") or 0 for member in json.loads(status)]
    except ValueError:
        return []


def newest_level(program):
    """The feature level of a cluster that `program` bootstraps."""
    with Cluster(program, 1) as alone:
        alone.start()
        return json.loads(alone.attempt("status -o json", program=new).stdout)[0].get("feature_level") or 0


def hashes():
    outputs = [testkit.etcdctl(member.client, "endpoint", "hashkv", "-w", "json") for member in members.values()]
    return {json.loads(text)[0]["HashKV"]["hash"] for text in outputs} if all(outputs) else set()


def has_compared_digests(member, namespace):
    series = f'concur_digest_comparisons_total{{namespace="{namespace}"'
    return any(line.startswith(series) and not line.endswith(" 0") for line in cluster.request(member.name, "GET", "/metrics")[1].splitlines())


def check_no_divergence():
    warnings = [line for member in members.values() for line in Path(member.log).read_text().splitlines() if "divergence in namespace" in line]
    expect("no member reports a divergence", not warnings, "; ".join(warnings[:3]))


def create_namespaces(program, prefix):
    cluster.retry(f"namespace create {prefix}-store --strategy {strategy}", program=program)
    cluster.retry(f"put key {prefix} -n {prefix}-store", program=program)
    cluster.retry(f"namespace create {prefix}-tree --kind tree", program=program)
    cluster.retry(f"tree set / {prefix} -n {prefix}-tree", program=program)


def check_namespaces(program, prefix):
    values = [cluster.retry(command, program=program) for command in (f"get key --value-only -n {prefix}-store", f"tree get / -n {prefix}-tree")]
    checks.expect_eq(f"the {prefix} namespaces keep their data", [prefix] * 2, values)


def order_move_to_old_node():
    """A namespace on upgraded nodes raises its level early. If it then moved to an old node, that node would lose its links."""
    cluster.retry("namespace create ahead --members n1", program=new)
    wait_for("the namespace to raise its level", lambda: 'namespace="ahead" epoch=1' in Path(members["n1"].log).read_text())
    # After a restart, n1 does not know the release of a node that is down.
    members["n2"].stop()
    members["n1"].stop(signal.SIGKILL)
    start("n1", new)
    cluster.retry("namespace set ahead --members n1,n2,n3 --wait false", program=new)
    wait_for("the move to be deferred", lambda: "may not support" in Path(members["n1"].log).read_text())
    start("n2", old)


def watched_events(lines):
    """The revision and the key of each event."""
    events = [event["kv"] for line in list(lines) if line.startswith("{") for event in json.loads(line)["Events"] or []]
    return [(event["mod_revision"], base64.b64decode(event["key"]).decode()) for event in events]


def grant_lease(seconds):
    return ctl("lease", "grant", str(seconds)).split()[1]


with cluster:
    old_level, new_level = newest_level(old), newest_level(new)
    cluster.start()
    ctl("put", "ready", "yes")
    create_namespaces(old, "old")
    initial_ids, counters = ids(), CounterSampler()
    renewed_lease, abandoned_lease = grant_lease(5), grant_lease(5)
    ctl("put", "lock", "kept", f"--lease={renewed_lease}")
    keep_alive, watcher = BackgroundClient("lease", "keep-alive", renewed_lease), BackgroundClient("watch", "w/", "--prefix", "--rev=1", "-w", "json")
    load = Load(4)
    # The old binary rejects new watches during a leadership transfer.
    wait_for("the watch to start", lambda: watched_events(watcher.lines))

    # Upgrade and downgrade n1, which is possible until the feature level is raised.
    for program in (new, old):
        members["n1"].stop()
        start("n1", program)
        if program == new:
            create_namespaces(new, "mixed")
    for name in members:
        members[name].stop(signal.SIGKILL if name == "n2" else signal.SIGTERM)
        load.wait_for_progress(f"writes while {name} is down")
        start(name, new)
        if name == "n1" and old_level < new_level:
            order_move_to_old_node()
    wait_for("the feature level to be raised", lambda: feature_levels() == [new_level] * 3)
    if old_level < new_level:
        wait_for("the move to end after the upgrade", lambda: len(cluster.query("namespace describe ahead", program=new)["voters"]) == 3)
    load.wait_for_progress("writes after the level was raised")
    wait_for("the abandoned lease to expire", lambda: abandoned_lease not in (ctl("lease", "list") or abandoned_lease))
    expect("the renewed lease is alive", "kept" in (ctl("get", "lock") or "") and keep_alive.process.poll() is None, " ".join(keep_alive.lines[-2:]))

    expected = load.stop()
    check_namespaces(new, "old")
    check_namespaces(old, "mixed")
    for prefix, keys in expected.items():
        stored = (ctl("get", prefix, "--prefix", "--keys-only") or "").split()
        expect("all acknowledged writes survive", stored == keys, f"{len(stored)} of {len(keys)}")
        # A write whose response was lost is retried, and its first attempt may commit later, so the watcher may see a key twice.
        wait_for("the watcher to receive the last write", lambda keys=keys: keys[-1] in dict(watched_events(watcher.lines)).values())
        received = [key for _, key in watched_events(watcher.lines) if key.startswith(prefix)]
        is_complete_and_ordered = list(dict.fromkeys(received)) == keys
        expect("the watcher received every write in order", is_complete_and_ordered, f"{len(set(received))} of {len(keys)}")
    gaps = [(a, b) for (a, _), (b, _) in itertools.pairwise(watched_events(watcher.lines)) if b != a + 1]
    expect("the watcher received each revision once", not gaps, str(gaps[:3]))
    expect("the watch is still open", watcher.process.poll() is None, " ".join(watcher.lines[-2:]))
    wait_for("equal hashes", lambda: len(hashes()) == 1)
    expect("all members have the same hash", len(hashes()) == 1)

    namespaces = ["default", "old-store", "old-tree", "mixed-store", "mixed-tree"]
    wait_for("a comparison of digests in each namespace", lambda: all(has_compared_digests(member, name) for member in members.values() for name in namespaces))
    check_no_divergence()

    if uses_grpc_file:
        logs = [Path(member.log).read_text() for member in members.values()]
        expect("the new binary uses only gRPC", all('transport="grpc"' in log and 'transport="tcp"' not in log for log in logs))

    counters.stopped.set()
    counters.join()
    expect("no counter decreased", not counters.decreases, "; ".join(counters.decreases[:3]))
    checks.expect_eq("the cluster and member ids are unchanged", initial_ids, ids())

    # n2 loses its directory, and restarts with its original flags.
    cluster.lose_disk("n2")
    launch("n2", new)
    cluster.retry("member replace n2 --timeout 60s --wait-time 60s", node="n1", program=new)
    cluster.wait_until_serving("n2")
    wait_for("equal hashes after the rebuild", lambda: len(hashes()) == 1)
    checks.expect_eq("the rebuilt member keeps its id", initial_ids, ids())

    # The old binary rejects an unknown feature level. If the level is unchanged, the downgrade works.
    n3 = members["n3"]
    n3.stop()
    launch("n3", old)
    if old_level < new_level:
        wait_for("the old binary to be rejected", lambda: not n3.is_running() or testkit.etcdctl(n3.client, "get", "ready", timeout=1) is None)
    else:
        cluster.wait_until_serving("n3")
    n3.stop(signal.SIGKILL)
    start("n3", new)
    wait_for("equal hashes after the downgrade attempt", lambda: len(hashes()) == 1)
    check_no_divergence()
    print(f"{strategy}: feature level {old_level} to {new_level}, {sum(map(len, expected.values()))} writes acknowledged")
    checks.finish()
