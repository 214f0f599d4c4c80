#!/usr/bin/env python3
"""Runs the commands of docs/failures.md, as written, on nine nodes in three regions with TLS, authentication and two jurisdictions.

usage: drill.py CONCUR [DISASTER...]     (disk, namespace, directory, region, everything; by default all, in that order)

Clients write to every namespace throughout. After each disaster, and again once the lost nodes have returned, the drill checks that no
acknowledged write is lost beyond what the manual allows, that values are only in their jurisdiction, and that fencing tokens increase.
A failed drill keeps its files.
"""

import itertools
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(REPOSITORY / "tools/testkit"))
import testkit  # noqa: E402

REGIONS = {"virginia": ["n1", "n2", "n3"], "frankfurt": ["n4", "n5", "n6"], "paris": ["n7", "n8", "n9"]}
NODES = [node for nodes in REGIONS.values() for node in nodes]
ALLOWED_NODES = {"default": NODES, "billing": REGIONS["virginia"], "orders": REGIONS["frankfurt"] + REGIONS["paris"]}
WRITE_INTERVAL_SECONDS = 0.5
CERTIFICATES = """
key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
openssl req -x509 $key -keyout ca.key -out ca.pem -subj /CN=ca
openssl req $key -keyout node.key -subj /CN=node |
  openssl x509 -req -CA ca.pem -CAkey ca.key -CAcreateserial -out node.pem -extfile <(echo subjectAltName=IP:127.0.0.1)
"""


def require(condition: object, failure: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {failure}")


class Cluster:
    """The nodes, and the shell of their operator, in the current directory."""

    def __init__(self) -> None:
        self.members = {name: testkit.Member(name, f"{name}.concur") for name in NODES}
        # Clients stay away from these until they follow the cluster again, as the manual says.
        self.lost: set[str] = set()
        self.environment = {"PATH": os.environ["PATH"], "CONCUR_CACERT": "ca.pem"}
        subprocess.run(["bash", "-ec", CERTIFICATES], check=True, capture_output=True)
        files = 'cert_file = "node.pem"\nkey_file = "node.key"\n'
        config = f'[security.client]\n{files}[security.peer]\n{files}trusted_ca_file = "ca.pem"\nclient_cert_auth = true\n'
        for region, names in REGIONS.items():
            for member in (self.members[name] for name in names):
                config += f'[[members]]\nname = "{member.name}"\nregion = "{region}"\n'
                config += f'peer = "{member.peer_url.replace("http", "https")}"\nclient = "https://{member.client}"\n'
        Path("cluster.toml").write_text(config)

    def start(self, names: Iterable[str]) -> None:
        for name in names:
            self.members[name].spawn(["concur", "serve", "--config", "cluster.toml", "--name", name])

    def lose(self, names: list[str]) -> None:
        print(f"losing {', '.join(names)}")
        self.lost.update(names)
        for name in names:
            self.members[name].stop(signal.SIGKILL)

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        endpoints = ",".join(self.members[name].client for name in [name for name in NODES if name not in self.lost] or NODES)
        environment = {**self.environment, "CONCUR_ENDPOINTS": endpoints, "CONCUR_WAIT_TIME": str(testkit.TIMEOUT_SECONDS)}
        return subprocess.run(["bash", "-c", command], env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def retry(self, arguments: str) -> str:
        deadline = time.monotonic() + testkit.TIMEOUT_SECONDS
        while (result := self.attempt(f"concur {arguments}")).returncode != 0:
            require(time.monotonic() < deadline, f"concur {arguments}\n{result.stdout}{result.stderr}")
            time.sleep(WRITE_INTERVAL_SECONDS)
        return result.stdout

    def query(self, arguments: str) -> Any:
        return json.loads(self.retry(f"{arguments} -o json"))

    def run_block(self, heading: str, index: int = 0) -> None:
        """Runs a block of the manual. Every command must succeed at its first attempt, except that a preview must ask for --yes."""
        section = (REPOSITORY / "docs/failures.md").read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
        commands = re.findall(r"^\$ (.*)", re.findall(r"```console\n(.*?)```", section, re.DOTALL)[index], re.MULTILINE)
        for command in commands:
            print(f"$ {command}")
            words = shlex.split(command)
            if words[-1] == "&":
                self.members[words[words.index("--name") + 1]].spawn(words[:-1])
            elif words[0] == "export":
                self.environment.update(word.partition("=")[::2] for word in words[1:])
            else:
                result = self.attempt(command)
                output = result.stdout + result.stderr
                print(output, end="")
                require("--yes" in output if f"{command} --yes" in commands else result.returncode == 0, f"exit code {result.returncode}")


class Workload:
    """Writes numbered keys with a marked value to one namespace."""

    def __init__(self, cluster: Cluster, namespace: str) -> None:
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
                if self.cluster.attempt(f"concur put {key} {self.marker} -n {self.namespace}").returncode == 0:
                    self.acknowledged.append(key)
            time.sleep(WRITE_INTERVAL_SECONDS)

    def read(self, flags: str = "") -> set[str]:
        return set(re.findall(rf"(key-\d+)\s+{self.marker}", self.cluster.retry(f"get key- --prefix -n {self.namespace} {flags}")))

    def await_write(self) -> None:
        count = len(self.acknowledged)
        testkit.wait_for(f"a write to {self.namespace}", lambda: len(self.acknowledged) > count + 1)

    def lose_quorum(self, victims: list[str], survivor: str) -> None:
        """Loses nodes. Only the writes that the survivor is not known to have may be lost with them."""
        kept = self.read(f"--endpoints {self.cluster.members[survivor].client}")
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
        search = subprocess.run(["grep", "-rlF", self.marker, *map(str, Path().glob("n[1-9].*"))], capture_output=True, text=True)
        holders = {path.split(".")[0] for path in search.stdout.splitlines()}
        require(holders and holders <= set(ALLOWED_NODES[self.namespace]), f"the values of {self.namespace} are on {sorted(holders)}")
        print(f"ok: {self.namespace} has {len(expected)} writes, token {token}, and values on {', '.join(sorted(holders))}")


class Drill:
    """The disasters. Each starts from a healthy cluster."""

    def __init__(self) -> None:
        self.cluster = cluster = Cluster()
        cluster.start(NODES)
        cluster.retry("status")
        cluster.run_block("Everything is lost", 1)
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
        self.cluster.start(names)
        testkit.wait_for("the lost nodes to return", lambda: all(node["reachable"] for node in self.cluster.query("node list")))
        self.cluster.run_block("Lost nodes return")
        self.cluster.retry("status")
        self.cluster.lost.difference_update(names)

    def disk(self) -> None:
        self.cluster.lose(["n2"])
        self.cluster.run_block("A disk is lost or damaged")
        self.cluster.lost.clear()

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
        self.cluster.start(victims)
        testkit.wait_for("the removed nodes to exit", lambda: not any(self.cluster.members[name].is_running() for name in victims))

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
            os.rename(f"{name}.concur", f"{name}.lost")
        cluster.lost.clear()
        del cluster.environment["CONCUR_USER"]
        cluster.start(NODES)
        cluster.retry("status")
        cluster.run_block("Everything is lost", 1)
        cluster.run_block("Everything is lost", 2)
        for workload in saved_counts:
            workload.lock.release()
        self.settle()
        # A machine boots from its old disk.
        cluster.lose(["n1"])
        cluster.members["n1"].spawn(["concur", "serve", "--config", "cluster.toml", "--name", "n1", "--data-dir", "n1.lost"])
        testkit.wait_for("the old disk to be refused", lambda: "different histories" in cluster.attempt("concur status").stdout)
        self.check()
        cluster.lose(["n1"])
        cluster.start(["n1"])


def main() -> None:
    disasters = {run.__name__: run for run in [Drill.disk, Drill.namespace, Drill.directory, Drill.region, Drill.everything]}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(disasters):
        sys.exit(__doc__)
    os.environ.update(PATH=f"{Path(sys.argv[1]).absolute().parent}:{os.environ['PATH']}", CONCUR_BCRYPT_COST="4")
    scratch = tempfile.mkdtemp(prefix="concur-drill-")
    os.chdir(scratch)
    print(f"the nodes' files are in {scratch}")
    drill = Drill()
    for name, run in disasters.items():
        if name in (sys.argv[2:] or disasters):
            print(f"\n== {name}")
            run(drill)
            drill.settle()
    for member in drill.cluster.members.values():
        member.stop(signal.SIGKILL)
    shutil.rmtree(scratch)
    print("the drill has passed")


if __name__ == "__main__":
    main()
