"""`Deployment` runs the nodes of one test, and injects its faults."""

import argparse
import contextlib
import json
import os
import random
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import concurdb

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from testkit import TIMEOUT_SECONDS, Member, free_port, wait_for

# `default` runs Raft, and is the namespace that etcdctl reaches.
MIXED_NAMESPACES = ["default", "paxos", "per-key"]
TWO_REGIONS = {"eu1": "ireland", "eu2": "ireland", "eu3": "ireland", "us1": "virginia", "us2": "virginia", "us3": "virginia"}
# Longer than the two election timeouts after which the cluster takes over a transaction.
FAULT_SECONDS = 4


def parse_arguments(description, needs_release=False, **counts):
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("concur", type=os.path.abspath)
    if needs_release:
        parser.add_argument("released_concur", type=os.path.abspath)
    for name, default in counts.items():
        parser.add_argument(f"--{name.replace('_', '-')}", type=int, default=default, help=f"{default} by default")
    sys.stdout.reconfigure(line_buffering=True)
    random.seed(os.environ.get("CONCUR_SEED", "1"))
    return parser.parse_args()


def member_table(name, region, peer, client):
    return f'[[members]]\nname = "{name}"\nregion = "{region}"\npeer = "{peer}"\nclient = "{client}"\n'


class Deployment(contextlib.ExitStack):
    """`nodes` is a count, or each node's region. A failed test keeps its files."""

    def __init__(self, program, nodes, network=None, relays_clients=False):
        super().__init__()
        self.program, self.network, self.directory = program, network, Path(tempfile.mkdtemp(prefix="concur-transactions-"))
        regions = nodes if isinstance(nodes, dict) else {f"n{number + 1}": "" for number in range(nodes)}
        self.nodes = {name: Member(name, str(self.directory / name)) for name in regions}
        self.config, self.endpoints, self._added_members = self.directory / "cluster.toml", [], ""
        with self.config.open("w") as config:
            for name, node in self.nodes.items():
                peer, client = node.peer_url.removeprefix("http://"), node.client
                if network:
                    peer = network.listen(free_port(), name, peer, is_peer=True)
                    client = network.listen(free_port(), name, client, is_peer=False) if relays_clients else client
                config.write(member_table(name, regions[name], peer, client))
                self.endpoints.append(client)
        self.push(self._clean_up)
        self.client = self.enter_context(concurdb.connect(self.endpoints, timeout=60))

    def start(self, *names):
        """Starts these nodes, or all, and waits until they serve."""
        nodes = [self.nodes[name] for name in names or self.nodes]
        for node in nodes:
            flags = ["--config", self.config, "--name", node.name, "--data-dir", node.data_dir]
            node.spawn([self.program, "serve", *flags, "--listen-peer-urls", node.peer_url, "--listen-client-urls", f"http://{node.client}"])
        for node in nodes:
            node.wait_until_serving()

    def add_node(self, name, region):
        node = self.nodes[name] = Member(name, str(self.directory / name))
        output = self.run(f"node add {name} {node.peer_url} --client-url http://{node.client} --region {region}")
        [command] = [line for line in output.splitlines() if line.startswith("concur serve")]
        node.spawn([self.program, *shlex.split(command)[1:], "--data-dir", node.data_dir])
        self._added_members += member_table(name, region, node.peer_url.removeprefix("http://"), node.client)

    def configure_added_nodes(self):
        """Makes the added nodes founders of the next cluster, for a restore."""
        self.config.write_text(self.config.read_text() + self._added_members)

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

    def kill(self, *names):
        for node in (self.nodes[name] for name in names or self.nodes):
            assert node.is_running(), f"{node.name} has exited\n{node.log_tail()}"
            node.stop(signal.SIGKILL)

    def crash(self, *names):
        print(f"kill -9 {', '.join(names or self.nodes)}")
        self.kill(*names)
        time.sleep(FAULT_SECONDS)
        self.start(*names)

    def partition(self, name):
        print(f"isolating {name}")
        self.network.isolated = name
        with concurdb.connect(self.nodes[name].client, timeout=FAULT_SECONDS, endpoints_only=True) as client, contextlib.suppress(concurdb.Unavailable):
            client.namespace().get("ready")
            raise AssertionError(f"{name} has served a strong read although it is isolated")
        self.network.isolated = None

    def leader(self, namespace):
        def find():
            replicas = [replica for node in self.client.admin("status")["nodes"] for replica in node.get("replicas", [])]
            return next((replica["leader"] for replica in replicas if replica["namespace"] == namespace and replica.get("leader")), None)

        return wait_for(f"the leader of {namespace}", find)

    def wait_until_unlocked(self):
        wait_for("all parts to be resolved", lambda: self.query("txn list") == {"parts": [], "failed": {}})

    def attempt(self, command):
        environment = {"CONCUR_ENDPOINTS": ",".join(self.endpoints), "CONCUR_TIMEOUT": "60"}
        return subprocess.run([self.program, *shlex.split(command)], env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)

    def run(self, command):
        result = self.attempt(command)
        assert result.returncode == 0, f"concur {command}\n{result.stdout}{result.stderr}"
        return result.stdout.strip()

    def query(self, command):
        return json.loads(self.run(f"{command} -o json"))

    def spawn(self, command, output):
        """Starts a client that appends its output to a file, and ends with the deployment."""
        with open(output, "a") as file:
            process = self.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file))
        self.callback(process.kill)
        return process

    def _clean_up(self, error_type, *_):
        exited = [name for name, node in self.nodes.items() if node.process and node.process.poll() not in (None, -signal.SIGKILL)]
        for node in self.nodes.values():
            node.stop(signal.SIGKILL)
        panicked = [log.stem for log in self.directory.glob("*.log") if b"panicked" in log.read_bytes()]
        if error_type or exited or panicked:
            print(f"the files are in {self.directory}; repeat with: CONCUR_SEED={os.environ.get('CONCUR_SEED', 1)} python3 {shlex.join(sys.argv)}")
        else:
            shutil.rmtree(self.directory)
        assert not exited and not panicked, f"exited: {exited}; panicked: {panicked}"
