#!/usr/bin/env python3
"""Runs the commands of docs/failures.md, as written, on nine nodes in three regions with TLS, authentication and two jurisdictions.

Clients write to every namespace throughout. After each disaster, and again once the lost nodes have returned, the drill checks that no
acknowledged write is lost beyond what the manual allows, that values are only in their jurisdiction, and that fencing tokens increase.
A failed drill keeps its files.
"""

import argparse
import itertools
import os
import re
import shlex
import subprocess
import sys
import threading
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(REPOSITORY / "tools/testkit"))
import testkit  # noqa: E402
from cluster import Cluster, StartMode  # noqa: E402

REGIONS = {"virginia": ["n1", "n2", "n3"], "frankfurt": ["n4", "n5", "n6"], "paris": ["n7", "n8", "n9"]}
NODES = [node for nodes in REGIONS.values() for node in nodes]
ALLOWED_NODES = {"default": NODES, "billing": REGIONS["virginia"], "orders": REGIONS["frankfurt"] + REGIONS["paris"]}
WRITE_INTERVAL_SECONDS = 0.5


def require(condition: object, failure: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {failure}")


class DrillCluster(Cluster):
    """The nodes, and the shell of their operator."""

    def __init__(self, program: Path, mode: StartMode) -> None:
        super().__init__(program, {name: region for region, names in REGIONS.items() for name in names}, mode, has_tls=True)
        self.environment["CONCUR_WAIT_TIME"] = str(testkit.TIMEOUT_SECONDS)

    def lose(self, names: list[str]) -> None:
        """Clients stay away from these nodes until they follow the cluster again, as the manual says."""
        print(f"losing {', '.join(names)}")
        survivors = [node.client for node in self.nodes.values() if node.name not in names and node.is_running()]
        self.environment["CONCUR_ENDPOINTS"] = ",".join(survivors or self.endpoints)
        self.kill(*names)

    def use_all_nodes(self) -> None:
        self.environment.pop("CONCUR_ENDPOINTS")

    def run_block(self, heading: str, index: int = 0) -> None:
        """Runs a block of the manual. Every command must succeed at its first attempt, except that a preview must ask for --yes."""
        section = (REPOSITORY / "docs/failures.md").read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
        commands = re.findall(r"^\$ (.*)", re.findall(r"```console\n(.*?)```", section, re.DOTALL)[index], re.MULTILINE)
        for command in commands:
            print(f"$ {command}")
            words = shlex.split(command)
            if words[-1] == "&":
                # The manual starts its nodes from a file. The flags after the name apply to every mode.
                name, *flags = words[words.index("--name") + 1 : -1]
                self.launch(name, flags=flags)
            elif words[0] == "export":
                self.environment.update(word.partition("=")[::2] for word in words[1:])
            else:
                result = self.attempt(shlex.join(words[1:]), program=None if words[0] == "concur" else words[0], CONCUR_TIMEOUT="60")
                output = result.stdout + result.stderr
                print(output, end="")
                require("--yes" in output if f"{command} --yes" in commands else result.returncode == 0, f"exit code {result.returncode}")


class Workload:
    """Writes numbered keys with a marked value to one namespace."""

    def __init__(self, cluster: DrillCluster, namespace: str) -> None:
        self.cluster, self.namespace, self.marker = cluster, namespace, f"marked-value-of-{namespace}"
        self.acknowledged: list[str] = []
        self.expendable: set[str] = set()
        self.token: tuple[int, ...] = ()
        # Held during each write.
        self.lock = threading.Lock()
        threading.Thread(target=self.write, daemon=True).start()

    def write(self) -> None:
        for key in (f"key-{number}" for number in itertools.count()):
            with self.lock:
                if self.cluster.attempt(f"put {key} {self.marker} -n {self.namespace}").returncode == 0:
                    self.acknowledged.append(key)
            time.sleep(WRITE_INTERVAL_SECONDS)

    def read(self, flags: str = "") -> set[str]:
        return set(re.findall(rf"(key-\d+)\s+{self.marker}", self.cluster.retry(f"get key- --prefix -n {self.namespace} {flags}")))

    def await_write(self) -> None:
        count = len(self.acknowledged)
        testkit.wait_for(f"a write to {self.namespace}", lambda: len(self.acknowledged) > count + 1)

    def lose_quorum(self, victims: list[str], survivor: str) -> None:
        """Loses nodes. Only the writes that the survivor is not known to have may be lost with them."""
        kept = self.read(f"--endpoints {self.cluster.nodes[survivor].client}")
        require(kept, f"{survivor} has nothing of {self.namespace}")
        self.cluster.lose(victims)
        with self.lock:
            self.expendable.update(itertools.takewhile(lambda key: key not in kept, reversed(self.acknowledged)))

    def check(self) -> None:
        self.await_write()
        expected = set(self.acknowledged) - self.expendable
        missing = expected - self.read()
        require(not missing, f"{self.namespace} has lost the acknowledged writes {sorted(missing)}")
        token = tuple(map(int, self.cluster.retry(f"lock drill -n {self.namespace} -- printenv CONCUR_LOCK_TOKEN").split(".")))
        require(token > self.token, f"the fencing token of {self.namespace} went from {self.token} to {token}")
        self.token = token
        search = subprocess.run(f"grep -rlF {self.marker} n[1-9].*", shell=True, cwd=self.cluster.directory, capture_output=True, text=True)
        holders = {path.split(".")[0] for path in search.stdout.splitlines()}
        require(holders and holders <= set(ALLOWED_NODES[self.namespace]), f"the values of {self.namespace} are on {sorted(holders)}")
        print(f"ok: {self.namespace} has {len(expected)} writes, token {token}, and values on {', '.join(sorted(holders))}")


class Drill:
    """The disasters. Each starts from a healthy cluster."""

    def __init__(self, cluster: DrillCluster) -> None:
        self.cluster = cluster
        cluster.start()
        cluster.retry("status")
        cluster.run_block("Everything is lost", 1)
        # Under `--nodes`, every node holds `default`.
        if cluster.mode != StartMode.NODES:
            cluster.retry("namespace set default --members n2,n4,n7")
        cluster.retry("namespace create billing --jurisdiction us")
        cluster.retry("namespace create orders --jurisdiction eu")
        self.workloads = {namespace: Workload(cluster, namespace) for namespace in ALLOWED_NODES}
        self.settle()

    def check(self) -> None:
        for workload in self.workloads.values():
            workload.check()

    def settle(self) -> None:
        self.cluster.retry("node list --settled")
        self.cluster.retry("status")
        self.check()

    def bring_back(self, names: list[str]) -> None:
        self.check()
        self.cluster.launch(*names)
        testkit.wait_for("the lost nodes to return", lambda: all(node["reachable"] for node in self.cluster.query("node list")))
        self.cluster.run_block("Lost nodes return")
        self.cluster.retry("status")
        self.cluster.use_all_nodes()

    def disk(self) -> None:
        self.cluster.lose(["n2"])
        self.cluster.run_block("A disk is lost or damaged")
        self.cluster.use_all_nodes()

    def namespace(self) -> None:
        self.cluster.retry("namespace set default --members n1,n2,n3")
        survivor, *victims = self.cluster.query("namespace describe orders")["voters"]
        self.workloads["orders"].lose_quorum(victims, survivor)
        self.cluster.run_block("A namespace has lost its quorum")
        self.bring_back(victims)
        self.cluster.run_block("Lost nodes return", 1)

    def directory(self) -> None:
        voters = [node["name"] for node in self.cluster.query("node list") if node["directory_voter"]]
        victims = [next(name for name in names if name in voters) for names in REGIONS.values()]
        spared = [name for name in ALLOWED_NODES["orders"] if name not in victims]
        self.cluster.retry(f"namespace set orders --members {victims[2]},{spared[0]},{spared[2]}")
        self.cluster.retry(f"namespace set default --members {victims[0]},{victims[1]},{spared[3]}")
        self.workloads["default"].lose_quorum(victims, spared[3])
        for tenant in ["billing", "orders"]:
            self.workloads[tenant].await_write()
        self.cluster.run_block("The directory has lost its quorum")
        self.cluster.run_block("The directory has lost its quorum", 1)
        self.bring_back(victims)
        require("directory_recovered" in self.cluster.retry("audit list -o json"), "the audit log does not mark its gap")

    def region(self) -> None:
        victims = REGIONS["frankfurt"]
        self.cluster.retry("namespace set default --replicas 3 --survive region")
        self.cluster.retry("namespace set orders --members n4,n5,n7")
        self.cluster.retry("node list --settled")
        self.workloads["orders"].lose_quorum(victims, "n7")
        self.cluster.run_block("A region is lost")
        self.check()
        self.cluster.launch(*victims)
        self.cluster.wait_for_exit(*victims)

    def everything(self) -> None:
        cluster = self.cluster
        saved_counts = {workload: len(workload.acknowledged) for workload in self.workloads.values()}
        cluster.run_block("Everything is lost")
        self.check()
        cluster.lose(NODES)
        for workload, count in saved_counts.items():
            workload.lock.acquire()
            workload.expendable.update(workload.acknowledged[count:])
        for name in NODES:
            os.rename(cluster.nodes[name].data_dir, cluster.directory / f"{name}.lost")
        cluster.use_all_nodes()
        del cluster.environment["CONCUR_USER"]
        cluster.start()
        cluster.retry("status")
        cluster.run_block("Everything is lost", 1)
        cluster.run_block("Everything is lost", 2)
        for workload in saved_counts:
            workload.lock.release()
        self.settle()
        # A machine boots from its old disk.
        cluster.lose(["n1"])
        node = cluster.nodes["n1"]
        new_disk, node.data_dir = node.data_dir, f"{cluster.directory}/n1.lost"
        cluster.launch("n1")
        testkit.wait_for("the old disk to be refused", lambda: "different histories" in cluster.attempt("status").stdout)
        self.check()
        cluster.lose(["n1"])
        node.data_dir = new_disk
        cluster.launch("n1")


def main() -> None:
    disasters = {run.__name__: run for run in [Drill.disk, Drill.namespace, Drill.directory, Drill.region, Drill.everything]}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur", type=Path)
    parser.add_argument("disasters", nargs="*", help=f"by default all, in this order: {', '.join(disasters)}")
    parser.add_argument("--start", type=StartMode, choices=[StartMode.FILE, StartMode.NODES, StartMode.ETCD_FLAGS], default=StartMode.FILE)
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.disasters) - set(disasters):
        parser.error(f"unknown disasters: {', '.join(unknown)}")

    os.environ["CONCUR_BCRYPT_COST"] = "4"
    with DrillCluster(arguments.concur, arguments.start) as cluster:
        drill = Drill(cluster)
        for name, run in disasters.items():
            if name in (arguments.disasters or disasters):
                print(f"\n== {name}")
                run(drill)
                drill.settle()
        for workload in drill.workloads.values():
            workload.lock.acquire()
    print("the drill has passed")


if __name__ == "__main__":
    main()
