#!/usr/bin/env python3
"""Three members of one program are replaced by another program, one by one, while clients write, watch and keep leases alive: everything
acknowledged is there, each watcher hears each write once and in order, kept leases live, one that nobody keeps ends, and all members hold the same.

usage: upgrade.py OLD NEW [STRATEGY]     (two `concur` programs)

The ids stay, no counter falls, and a member with an empty directory can rejoin afterwards.
The first member that is replaced goes back to the old program once, while it still may. Needs etcdctl.
"""
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit

if len(sys.argv) not in (3, 4):
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:3])
strategy = sys.argv[3] if len(sys.argv) > 3 else "raft"
scratch = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
members = {name: testkit.Member(name, os.path.join(scratch.name, name)) for name in ("n1", "n2", "n3")}
everywhere = ",".join(member.client for member in members.values())
checks, clients = testkit.Checks(), []
claim, until = checks.holds, testkit.wait_for
programs, sampling = {}, threading.Lock()


def start(name, program):
    with sampling:
        programs[name] = program
    members[name].start([program, "serve", "--strategy", strategy], list(members.values()))


def ctl(*words):
    return testkit.etcdctl(everywhere, *words)


class Background:
    """A client that runs until the end, and what it prints."""

    def __init__(self, *words):
        self.lines = []
        command = ["etcdctl", "--endpoints", everywhere, *words]
        self.process = subprocess.Popen(command, env={**os.environ, "ETCDCTL_API": "3"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        clients.append(self.process)
        threading.Thread(target=lambda: [self.lines.append(line.strip()) for line in self.process.stdout], daemon=True).start()


class Writer(threading.Thread):
    """Writes each of its keys until that is acknowledged."""

    def __init__(self, number):
        super().__init__(daemon=True)
        self.prefix, self.written, self.ends = f"w/{number}/", 0, False

    def key(self, number):
        return f"{self.prefix}{number:06}"

    def run(self):
        while not self.ends:
            if ctl("put", self.key(self.written), str(self.written)):
                self.written += 1


class Load:
    """Writers side by side."""

    def __init__(self, writers):
        self.writers = [Writer(number) for number in range(writers)]
        for writer in self.writers:
            writer.start()

    def goes_on(self, what):
        before = [writer.written for writer in self.writers]
        until(what, lambda: all(writer.written > count + 5 for writer, count in zip(self.writers, before, strict=True)))

    def end(self):
        """What was written by each, in order."""
        for writer in self.writers:
            writer.ends = True
        for writer in self.writers:
            writer.join()
        return {writer.prefix: [writer.key(number) for number in range(writer.written)] for writer in self.writers}


def status(name):
    text = testkit.etcdctl(members[name].client, "endpoint", "status", "-w", "json", timeout=1)
    return json.loads(text)[0]["Status"] if text else None


def ids():
    headers = [until(f"the status of {name}", lambda name=name: status(name))["header"] for name in members]
    return [(header["cluster_id"], header["member_id"]) for header in headers]


class Counters(threading.Thread):
    """Samples each member's counters. The new program must show no less than that member ever did; the old one's may fall."""

    def __init__(self):
        super().__init__(daemon=True)
        self.highest, self.falls, self.ends = {}, [], threading.Event()
        self.start()

    def run(self):
        while not self.ends.wait(0.1):
            for name in members:
                with sampling:
                    self.sample(name)

    def sample(self, name):
        if not members[name].is_running() or not (found := status(name)):
            return
        counters = {counter: found.get(counter, 0) for counter in ("raftTerm", "raftIndex", "raftAppliedIndex")}
        for counter, value in {**counters, "revision": found["header"]["revision"]}.items():
            highest = self.highest[name, counter] = max(value, self.highest.get((name, counter), 0))
            if value < highest and programs[name] == new:
                self.falls.append(f"{counter} of {name}: {value} after {highest}")


def feature_levels():
    """The feature level that each member reports. The first release has none."""
    status = subprocess.run([new, "status", "--endpoints", everywhere, "-o", "json"], capture_output=True, text=True).stdout
    try:
        return [member.get("feature_level") or 0 for member in json.loads(status)]
    except ValueError:
        return []


def newest_level(program):
    """The feature level of a cluster that `program` founds."""
    member = testkit.Member("alone", tempfile.mkdtemp(dir=scratch.name))
    member.start([program, "serve"])
    member.wait_until_serving()
    status = subprocess.run([new, "status", "--endpoints", member.client, "-o", "json"], capture_output=True, text=True).stdout
    member.stop()
    return json.loads(status)[0].get("feature_level") or 0


def hashes():
    found = [testkit.etcdctl(member.client, "endpoint", "hashkv", "-w", "json") for member in members.values()]
    return {json.loads(text)[0]["HashKV"]["hash"] for text in found} if all(found) else set()


def lease(seconds):
    return ctl("lease", "grant", str(seconds)).split()[1]


try:
    old_level, new_level = newest_level(old), newest_level(new)
    for name in members:
        start(name, old)
    for member in members.values():
        member.wait_until_serving()
    ctl("put", "ready", "yes")
    first_ids, counters = ids(), Counters()
    kept, left = lease(5), lease(5)
    ctl("put", "lock", "kept", f"--lease={kept}")
    keeper, watcher = Background("lease", "keep-alive", kept), Background("watch", "w/", "--prefix", "--rev=1")
    load = Load(4)
    # The old program refuses a new watch while it hands over its lead.
    until("the watch begins", lambda: "PUT" in watcher.lines)

    # There and back, and there again: nothing was raised yet.
    for program in (new, old):
        members["n1"].stop()
        start("n1", program)
        members["n1"].wait_until_serving()
    for name in members:
        members[name].stop(signal.SIGKILL if name == "n2" else signal.SIGTERM)
        load.goes_on(f"writes while {name} is down")
        start(name, new)
        members[name].wait_until_serving()
    until("the feature level is raised", lambda: feature_levels() == [new_level] * 3)
    load.goes_on("writes after the level was raised")
    until("the lease that nobody keeps ends", lambda: left not in (ctl("lease", "list") or left))
    claim("the lease that is kept lives", "kept" in (ctl("get", "lock") or "") and keeper.process.poll() is None, " ".join(keeper.lines[-2:]))

    expected = load.end()
    for prefix, keys in expected.items():
        found = (ctl("get", prefix, "--prefix", "--keys-only") or "").split()
        claim("everything acknowledged is there", found == keys, f"{len(found)} of {len(keys)}")
        # A write whose answer was lost is written again: it is heard of twice, and each revision once.
        until("the watcher hears of the last write", lambda keys=keys: keys[-1] in watcher.lines)
        heard = [line for line in watcher.lines if line.startswith(prefix)]
        claim("the watcher heard of each write, in order", heard == sorted(heard) and sorted(set(heard)) == keys, f"{len(set(heard))} of {len(keys)}")
    claim("the watch went on", watcher.process.poll() is None, " ".join(watcher.lines[-2:]))
    until("all members hold the same", lambda: len(hashes()) == 1)
    claim("all members hold the same", len(hashes()) == 1)

    counters.ends.set()
    counters.join()
    claim("no counter fell", not counters.falls, "; ".join(counters.falls[:3]))
    checks.same("the ids of the cluster and its members stay", first_ids, ids())

    # n2 loses its directory, and starts with the flags that it always had.
    members["n2"].stop(signal.SIGKILL)
    shutil.rmtree(members["n2"].data_dir)
    start("n2", new)
    rebuild = [new, "member", "replace", "n2", "--endpoints", members["n1"].client, "--timeout", "60s"]
    until("n2 is rebuilt", lambda: subprocess.run(rebuild, capture_output=True).returncode == 0)
    members["n2"].wait_until_serving()
    until("all members hold the same after the rebuild", lambda: len(hashes()) == 1)
    checks.same("the rebuilt member has its id", first_ids, ids())

    # The old program refuses a feature level that it does not know. If the level is the same, it can take its place again.
    n3 = members["n3"]
    n3.stop()
    start("n3", old)
    if old_level < new_level:
        until("the old program is refused", lambda: not n3.is_running() or testkit.etcdctl(n3.client, "get", "ready", timeout=1) is None)
    else:
        n3.wait_until_serving()
    n3.stop(signal.SIGKILL)
    start("n3", new)
    n3.wait_until_serving()
    until("all members hold the same after that", lambda: len(hashes()) == 1)
    print(f"{strategy}: feature level {old_level} to {new_level}, {sum(map(len, expected.values()))} writes acknowledged")
finally:
    for process in clients:
        process.kill()
    if checks.failed or sys.exception():
        for member in members.values():
            if member.process:
                print(f"-- {member.name}\n{member.log_tail()}")
checks.finish()
