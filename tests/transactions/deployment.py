"""`Deployment` is a cluster with a client and the namespaces of the transaction tests."""

import argparse
import contextlib
import os
import random
import shlex
import subprocess
import sys
import time
from pathlib import Path

import concurdb

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster, StartMode
from network import Network
from testkit import wait_for

# `default` runs Raft, and is the namespace that etcdctl reaches.
MIXED_NAMESPACES = ["default", "paxos", "per-key"]
TWO_REGIONS = {"eu1": "ireland", "eu2": "ireland", "eu3": "ireland", "us1": "virginia", "us2": "virginia", "us3": "virginia"}
# Longer than the two election timeouts after which the cluster takes over a transaction.
FAULT_SECONDS = 4


def parse_arguments(description, paths=(), **counts):
    parser = argparse.ArgumentParser(description=description)
    for name in ("concur", *paths):
        parser.add_argument(name, type=os.path.abspath)
    for name, default in counts.items():
        parser.add_argument(f"--{name.replace('_', '-')}", type=int, default=default, help=f"{default} by default")
    sys.stdout.reconfigure(line_buffering=True)
    random.seed(seed := os.environ.get("CONCUR_SEED", "1"))
    print(f"CONCUR_SEED={seed} python3 {shlex.join(sys.argv)}", file=sys.stderr)
    return parser.parse_args()


class Deployment(Cluster):
    def __init__(self, program, nodes, relays_peers=False, relays_clients=False):
        super().__init__(program, nodes, StartMode.FILE)
        self.network = Network(self, relays_clients) if relays_peers else None
        self.environment["CONCUR_TIMEOUT"] = "60"
        self.client = self.enter_context(concurdb.connect(self.endpoints, timeout=60))

    def start_mixed_scope(self):
        self.start()
        self.run("namespace create paxos --members n1,n2,n3 --strategy multipaxos --txn-scope bank")
        self.run("namespace create per-key --members n1,n2,n3 --strategy epaxos --order per-key --txn-scope bank")
        self.run("namespace set default --txn-scope bank")
        return [self.client.namespace(name) for name in MIXED_NAMESPACES]

    def start_regional_scope(self):
        self.start()
        self.run("namespace create eu --jurisdiction eu --replicas 3 --txn-scope bank")
        self.run("namespace create us --jurisdiction us --replicas 3 --strategy multipaxos --txn-scope bank")
        return [self.client.namespace(name) for name in ("eu", "us")]

    def crash(self, *names):
        print(f"kill -9 {', '.join(names or self.nodes)}")
        self.kill(*names)
        time.sleep(FAULT_SECONDS)
        self.start(*names)

    def partition(self, name):
        print(f"isolating {name}")
        self.network.isolate(name)
        with concurdb.connect(self.nodes[name].client, timeout=FAULT_SECONDS, endpoints_only=True) as client, contextlib.suppress(concurdb.Unavailable):
            client.namespace().get("ready")
            raise AssertionError(f"{name} has served a strong read although it is isolated")
        self.network.blocked_links = set()

    def wait_until_unlocked(self):
        wait_for("all parts to be resolved", lambda: not any(self.query("txn list").values()))

    def spawn(self, command, output):
        """Starts a client that appends its output to a file, and ends with the deployment."""
        with open(output, "a") as file:
            process = self.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file))
        self.callback(process.kill)
        return process
