#!/usr/bin/env python3
"""Upgrades a protected node list, and then manages it by one file, while clients write to two namespaces and a keyspace.

usage: apply.py OLD NEW     (two `concur` binaries)

The nodes are upgraded in turn. The cluster is exported, restarted with the exported file, and changed by an edit of that file.
Every acknowledged write must survive.
"""

import itertools
import json
import os
import sys
import threading
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster, StartMode

REGIONS = {"n1": "frankfurt", "n2": "paris", "n3": "ireland", "n4": "virginia"}
# The flags that select each writer's namespace or keyspace.
TARGETS = ("--namespace default", "--namespace orders", "--keyspace players")
TLS_FILES = {"cert-file": "node.pem", "key-file": "node.key", "peer-cert-file": "node.pem", "peer-key-file": "node.key", "peer-trusted-ca-file": "ca.pem"}
PREFIX = "eu/"
CONSENT = "--allow residency:orders=virginia"


class Writer:
    """Writes numbered keys in the background, and remembers the acknowledged ones."""

    def __init__(self, cluster: Cluster, target: str, is_finished: threading.Event) -> None:
        self.cluster = cluster
        self.target = target
        self.acknowledged: set[str] = set()
        self.result = testkit.in_background(self._write, is_finished)

    def await_progress(self) -> None:
        count = len(self.acknowledged)
        testkit.wait_for(f"writes with {self.target}", lambda: len(self.acknowledged) > count)

    def find_lost_keys(self) -> set[str]:
        self.result.result()
        stored = self.cluster.retry(f"get {PREFIX} --prefix --keys-only {self.target}").split()
        return self.acknowledged - set(stored)

    def _write(self, is_finished: threading.Event) -> None:
        for number in itertools.count():
            if is_finished.wait(0.2):
                return
            key = f"{PREFIX}{number}"
            if self.cluster.attempt(f"put {key} value {self.target}").returncode == 0:
                self.acknowledged.add(key)


def create_data(cluster: Cluster, old: str) -> None:
    cluster.retry("node list --settled", program=old)
    cluster.run("namespace create orders --regions frankfurt,paris,ireland --quota 1GiB", program=old)
    cluster.run("namespace create locks --kind tree --strategy multipaxos", program=old)
    cluster.run("keyspace create players", program=old)
    cluster.run(f"keyspace add-route players {PREFIX} --shards 2 --jurisdiction eu", program=old)


def restart_with_file(cluster: Cluster, name: str, file: Path) -> None:
    """The file replaces `--nodes`, the addresses and the region. An export names no certificate files, so flags do."""
    node = cluster.nodes[name]
    flags = [f"--{flag}={cluster.directory / path}" for flag, path in TLS_FILES.items()]
    cluster.stop(name)
    node.spawn([str(node.program), "serve", "--config", str(file), "--name", name, "--data-dir", node.data_dir, *flags, *cluster.flags])
    cluster.wait_until_serving(name)


def edit(text: str) -> str:
    """Switches `orders` to EPaxos, moves it from Ireland to Virginia, and adds a namespace and a route."""
    head, name, rest = text.partition('name = "orders"\n')
    keys, separator, tail = rest.partition("\n[")
    lines = [line for line in keys.splitlines() if not line.startswith("decision_making")]
    keys = "\n".join(['decision_making = "epaxos"', *lines]).replace("ireland", "virginia")
    additions = '\n[[keyspace.route]]\nprefix = "us/"\nshards = 1\n\n[[namespace]]\nname = "carts"\n'
    return f"{head}{name}{keys}\n{separator}{tail}{additions}"


def main(old: str, new: str) -> None:
    checks = testkit.Checks()
    is_finished = threading.Event()
    with Cluster(new, REGIONS, StartMode.NODES, has_tls=True, root_password="secret", flags=["--bcrypt-cost", "4"]) as cluster:
        cluster.callback(is_finished.set)
        cluster.start(program=old)
        create_data(cluster, old)
        writers = [Writer(cluster, target, is_finished) for target in TARGETS]

        def await_writes(step: str) -> None:
            print(step, flush=True)
            for writer in writers:
                writer.await_progress()

        for name in REGIONS:
            cluster.restart(name, program=new)
            await_writes(f"{name} is upgraded")

        file = cluster.directory / "system.toml"
        file.write_text(cluster.retry("config export") + "\n")
        checks.expect_contains("the export needs no step", "Nothing was changed", cluster.run(f"apply {file}"))
        for name in REGIONS:
            restart_with_file(cluster, name, file)
            await_writes(f"{name} runs with the exported file")
        cluster.retry(f"diff {file} --strict")

        file.write_text(edit(file.read_text()))
        checks.expect_contains("the move needs consent", CONSENT, cluster.attempt(f"apply {file} --yes").stderr)
        print(cluster.run(f"apply {file} --yes {CONSENT}"))
        await_writes("the edited file is applied")
        orders = json.loads(cluster.run("namespace describe orders -o json"))
        checks.expect_eq("the strategy of orders", "epaxos", orders["strategy"])
        checks.expect_eq("the voters of orders", ["n1", "n2", "n4"], orders["voters"])

        restart_with_file(cluster, "n4", file)
        await_writes("n4 runs with the edited file")
        cluster.retry(f"diff {file} --strict")

        is_finished.set()
        for writer in writers:
            checks.expect_eq(f"lost keys of {len(writer.acknowledged)} with {writer.target}", set(), writer.find_lost_keys())
        checks.finish()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(os.path.realpath(sys.argv[1]), os.path.realpath(sys.argv[2]))
