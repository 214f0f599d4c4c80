"""One edit of the file turns three nodes and 4 shards into nine nodes and 16 shards, while nodes and `concur apply` are killed.

An application in each language runs a bank, a watch and a leader's loop throughout. It may see only a lost lock or an unknown outcome.
Backups from before, during and after the growth must restore. For a debug build on a small machine, pass `--nodes 4 --shards 8 --mib 2`.
"""

import collections
import json
import os
import random
import subprocess
import sys
import time
from pathlib import Path

import concurdb
from concurdb import FencingToken, Put

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "transactions"))
from deployment import FAULT_SECONDS, Cluster, StartMode, parse_arguments, wait_for

from testkit import in_background

HERE = Path(__file__).resolve().parent
OLD_NODE_COUNT = 3
OLD_SHARD_COUNT = 4
ACCOUNT_COUNT = 64
OPENING_BALANCE = 1000
PASSWORD = "secret"
APPLY = "apply cluster.toml --yes --allow clients:bank"
# Each batch of filler is 1 MiB.
BATCH_KEYS, FILLER_BYTES = 64, 16 << 10
GROWTH_SECONDS_MAX = 900


def main():
    arguments = parse_arguments(__doc__, nodes=9, shards=16, mib=128)
    with BankCluster(arguments.concur) as cluster:
        cluster.open_bank(arguments.mib)
        applications = Applications(cluster)
        applications.wait_for_progress()
        backups = {"before": save_backup(cluster, applications, "before")}

        cluster.edit_file(arguments.nodes, arguments.shards)
        cluster.roll_out_nodes(applications)
        backups["during"] = grow_under_faults(cluster, applications, arguments.shards)
        check_placement(cluster, arguments.shards)

        applications.wait_for_progress()
        backups["after"] = save_backup(cluster, applications, "after")
        applications.finish()
        check_ledger(cluster, applications.committed_receipts(), arguments.mib)

        shard_counts = {"before": [OLD_SHARD_COUNT], "during": [OLD_SHARD_COUNT, arguments.shards], "after": [arguments.shards]}
        for backup, receipts in backups.items():
            cluster.restore(backup)
            check_ledger(cluster, receipts, arguments.mib)
            shard_count = len(cluster.read_route()["shards"])
            assert shard_count in shard_counts[backup], f"the backup from {backup} the growth has {shard_count} shards"
            print(f"ok: the backup from {backup} the growth restores {shard_count} shards, with each of its {len(receipts)} earlier transfers")


class BankCluster(Cluster):
    """A protected cluster that starts from one file, with the keyspace `bank`."""

    def __init__(self, program):
        super().__init__(program, OLD_NODE_COUNT, StartMode.FILE, has_tls=True, root_password=PASSWORD)
        self.flags += ["--root-password-file", f"{self.directory}/root-password", "--strict-access=5min", "--bcrypt-cost=4"]
        self._must_enable_auth = False
        self.environment |= {"CONCUR_TIMEOUT": "60", "CONCUR_WAIT_TIME": str(GROWTH_SECONDS_MAX)}
        self.edit_file(OLD_NODE_COUNT, OLD_SHARD_COUNT)

    def edit_file(self, node_count, shard_count):
        for number in range(len(self.nodes), node_count):
            # The file lists every node.
            self.add_node(f"n{number + 1}").is_founder = True
        self.config = f'[system]\nnode_list = true\n[[keyspace]]\nname = "bank"\n[[keyspace.route]]\nprefix = "eu/"\nshards = {shard_count}\n'

    def connect(self):
        return concurdb.connect(self.endpoints, user="root", password=PASSWORD, tls=self.tls, timeout=60)

    def open_bank(self, filler_mib):
        self.start()
        self.run(APPLY)
        for command in ("role add app", "role grant-permission app readwrite eu/ --prefix", f"user add app:{PASSWORD}", "user grant-role app app"):
            self.run(f"{command} --keyspace bank")

        with self.connect() as client:
            keyspace, value = client.keyspace("bank"), random.randbytes(FILLER_BYTES)
            keyspace.txn(success=[Put(f"eu/account/{number}", f"{OPENING_BALANCE}:1") for number in range(ACCOUNT_COUNT)])
            for batch in range(filler_mib):
                keyspace.txn(success=[Put(f"eu/filler/{{{batch}}}/{index}", value) for index in range(BATCH_KEYS)])

    def roll_out_nodes(self, applications):
        """Starts the new nodes, and restarts the others with the longer list, as a rollout does."""
        names = list(self.nodes)
        self.start(*names[OLD_NODE_COUNT:])
        for name in names[:OLD_NODE_COUNT]:
            self.restart(name)
            applications.check()
        self.run("node list --settled")

    def spawn(self, name, command, **options):
        """Starts a process that writes to NAME.out and NAME.log, and ends with the cluster."""
        with open(self.directory / f"{name}.out", "a") as output, open(self.directory / f"{name}.log", "a") as log:
            process = self.enter_context(subprocess.Popen(command, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=output, stderr=log, **options))
        self.callback(process.kill)
        return process

    def spawn_apply(self):
        return self.spawn("apply", [self.program, *APPLY.split()], env={"CONCUR_ENDPOINTS": ",".join(self.endpoints), **self.environment})

    def read_route(self):
        return self.call("concur/admin/cluster", {})["keyspaces"][0]["routes"][0]

    def restore(self, backup):
        self.lose_disk()
        self.launch(flags=["--restore", f"{self.directory}/{backup}"])
        self.wait_until_serving()


class Application:
    """Checks each line that an application prints."""

    def __init__(self, cluster, name, command):
        self.name = name
        endpoints = ",".join(f"https://{endpoint}" for endpoint in cluster.endpoints)
        self.process = cluster.spawn(name, [*command, name, endpoints, "ca.pem", "app", PASSWORD, "bank", str(ACCOUNT_COUNT)])
        self._output, self._unfinished_line = cluster.enter_context((cluster.directory / f"{name}.out").open()), ""
        self.counts = collections.Counter()
        self.versions, self.committed_receipts = {}, set()
        self._token = FencingToken(0, 0)

    def check(self):
        *lines, self._unfinished_line = (self._unfinished_line + self._output.read()).split("\n")
        for line in lines:
            self._check_event(json.loads(line))
        assert self.process.poll() is None, f"{self.name} has exited"

    def _check_event(self, event):
        match event:
            case {"key": key, "version": version}:
                assert version == self.versions.get(key, version - 1) + 1, f"{self.name}: the watch has {event} after version {self.versions[key]}"
                self.versions[key] = version
                self.counts["changes"] += 1
            case {"transfer": number, "outcome": outcome}:
                if outcome == "committed":
                    self.committed_receipts.add(f"eu/receipt/{self.name}/{number}".encode())
                self.counts[outcome] += 1
            case {"sum": total, "count": count}:
                assert total == count * OPENING_BALANCE and count == ACCOUNT_COUNT, f"{self.name} has read {event}"
                self.counts["sums"] += 1
            case {"token": token}:
                assert FencingToken(*token) > self._token, f"{self.name}: the token {token} follows {self._token}"
                self._token = FencingToken(*token)
                self.counts["terms"] += 1
            case {"fence": token, "previous": previous}:
                assert FencingToken(*token) >= FencingToken.parse(previous or "0.0"), f"{self.name} has written with the token {token} after {previous}"
                self.counts["guarded writes"] += 1
            case _:
                raise AssertionError(f"{self.name}: {event}")


class Applications:
    def __init__(self, cluster):
        self._cluster = cluster
        go_program = cluster.directory / "go-application"
        build = ["go", "build", "-o", go_program, HERE / "application.go"]
        subprocess.run(build, cwd=HERE.parents[1] / "sdk/go", env={**os.environ, "CGO_ENABLED": "0"}, check=True)

        commands = {"rust": [cluster.program.parent / "examples/growth-application"], "python": [sys.executable, HERE / "application.py"], "go": [go_program]}
        self._applications = [Application(cluster, name, command) for name, command in commands.items()]

    def check(self):
        for application in self._applications:
            application.check()

    def committed_receipts(self):
        return set().union(*(application.committed_receipts for application in self._applications))

    def wait_for_progress(self):
        """Waits until each application has committed transfers, read the sum, and led."""
        self.check()
        for application, earlier in [(application, application.counts.copy()) for application in self._applications]:
            for kind in ("committed", "sums", "terms", "guarded writes"):
                self._wait_for(f"more {kind} of {application.name}", lambda a=application, k=kind, e=earlier: a.counts[k] > e[k])

    def finish(self):
        with self._cluster.connect() as client:
            versions = {item.key.decode(): item.version for item in client.keyspace("bank").range(prefix="eu/account/")}
        for application in self._applications:
            self._wait_for(f"the watch of {application.name}", lambda a=application: all(a.versions[key] >= versions[key] for key in versions))

        for application in self._applications:
            application.process.kill()
            print(f"ok: {application.name} has run throughout: {dict(application.counts)}")

    def _wait_for(self, description, is_reached):
        wait_for(description, lambda: self.check() or is_reached(), interval_seconds=0.2)


def save_backup(cluster, applications, name):
    """Returns the transfers that the backup must have."""
    applications.check()
    receipts = applications.committed_receipts()
    cluster.run(f"backup save {name}")
    return receipts


def grow_under_faults(cluster, applications, shard_count):
    """Kills a node while the parents copy, and another when they seal. Returns the transfers that the backup `during` must have."""
    started_at, first_apply = time.monotonic(), cluster.spawn_apply()
    wait_for("the growth to begin", lambda: first_apply.poll() is not None or cluster.read_route().get("growth"))
    assert first_apply.poll() is None, (cluster.directory / "apply.log").read_text()
    first_apply.kill()
    print("kill -9 concur apply")

    growth = cluster.read_route()["growth"]
    assert growth["stage"] == "STAGE_COPYING", "the copy has ended before the first fault; pass a larger --mib"
    applications.check()
    receipts = applications.committed_receipts()
    backup = in_background(cluster.run, "backup save during")
    crash(cluster, cluster.leader(random.choice(growth["parents"])), seconds=0)

    second_apply = cluster.spawn_apply()
    next_victim = cluster.leader(random.choice(growth["parents"]))
    while cluster.read_route()["growth"]["stage"] == "STAGE_COPYING":
        assert time.monotonic() - started_at < GROWTH_SECONDS_MAX, f"the copy has not finished: {cluster.read_route()}"
    crash(cluster, next_victim, FAULT_SECONDS)

    assert second_apply.wait() == 0, (cluster.directory / "apply.log").read_text()
    assert cluster.read_route()["ready_count"] == shard_count, f"`apply` has returned before every child was open: {cluster.read_route()}"
    print(f"ok: the route has {shard_count} open shards after {time.monotonic() - started_at:.0f} s")

    # The applications have only just found the children.
    crash(cluster, cluster.leader(random.choice(growth["children"])), FAULT_SECONDS)
    backup.result()
    return receipts


def crash(cluster, node, seconds):
    cluster.kill(node)
    phases = [progress.get("phase", "").removeprefix("PHASE_").lower() for progress in cluster.read_route()["growth"]["progress"]]
    print(f"kill -9 {node}; the parents are {', '.join(phases)}")
    time.sleep(seconds)
    cluster.start(node)


def check_placement(cluster, shard_count):
    shards = cluster.read_route()["shards"]
    nodes = cluster.call("concur/admin/status", {})["nodes"]
    counts = {node["name"]: sum(replica["namespace"] in shards for replica in node.get("replicas", [])) for node in nodes}
    assert len(shards) == shard_count and counts.keys() == cluster.nodes.keys() and all(counts.values()), counts
    print(f"ok: every node has new shards: {counts}")


def check_ledger(cluster, committed_receipts, filler_mib):
    """Checks that each transfer is whole and was applied once, and that none of the committed ones is missing."""
    with cluster.connect() as client:
        keyspace = client.keyspace("bank")
        accounts, receipts = keyspace.txn(success=[concurdb.Range(prefix="eu/account/"), concurdb.Range(prefix="eu/receipt/")]).reads
        assert keyspace.range(prefix="eu/filler/", count_only=True).count == filler_mib * BATCH_KEYS

    balances = [int(account.value.partition(b":")[0]) for account in accounts]
    assert len(balances) == ACCOUNT_COUNT and sum(balances) == ACCOUNT_COUNT * OPENING_BALANCE, balances
    assert all(account.value.endswith(b":%d" % account.version) for account in accounts), "a write of an account was lost or repeated"
    assert sum(account.version - 1 for account in accounts) == 2 * receipts.count, "a transfer is incomplete"
    assert all(receipt.version == 1 for receipt in receipts), "a transfer was committed twice"
    assert not (missing := committed_receipts - {receipt.key for receipt in receipts}), f"these transfers were lost: {missing}"


if __name__ == "__main__":
    main()
