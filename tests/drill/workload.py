"""`Workload` writes to every namespace and transfers between two jurisdictions. Its ledgers say what must survive."""

import contextlib
import itertools
import json
import math
import subprocess
import threading
import time
from collections.abc import Callable, Iterator

import concurdb
from concurdb import Put, Range, Txn

from cluster import StartMode
from drill_cluster import DrillCluster
from testkit import encode, in_background, wait_for

WRITE_INTERVAL_SECONDS = 1


class Ledger:
    """The acknowledged writes of a store."""

    def __init__(self, workload: Workload, name: str, prefix: str = "", jurisdiction: str = "") -> None:
        self.workload, self.name, self.prefix, self.jurisdiction = workload, name, prefix, jurisdiction
        self.marker = f"marked-value-of-{jurisdiction or 'anywhere'}"
        # The revision of each key, or infinity if the reply lacked it.
        self.revisions: dict[str, float] = {}
        self.token: object = None

    def write(self, key: str) -> None:
        self.revisions[key] = self.workload.store(self.name).put(self.prefix + key, self.marker).revision

    def write_at(self, node: str, key: str) -> None:
        """Writes as etcd's clients do, which do not ask whether the node is still a member."""
        cluster = self.workload.cluster
        if self.jurisdiction and node not in cluster.nodes_in(self.jurisdiction):
            return

        login = cluster.post(node, "concur/admin/login", {"name": "root", "password": cluster.root_password, "namespace": self.name})
        reply = cluster.post(node, "kv/put", {"key": encode(self.prefix + key), "value": encode(self.marker)}, self.name, login.get("token", ""))
        print(f"writing {key} to {self.name} at {node}: {reply.get('message', 'acknowledged')}")
        if "header" in reply:
            self.revisions[key] = int(reply["header"]["revision"])

    def read(self) -> set[str]:
        return self.intact_keys(self.workload.store(self.name).range(prefix=self.prefix))

    def intact_keys(self, items: concurdb.RangeResult) -> set[str]:
        return {item.key.decode().removeprefix(self.prefix) for item in items if item.value.decode() == self.marker}

    def next_token(self) -> object:
        with self.workload.store(self.name).lock(f"{self.prefix}{{lock}}", wait=30) as lock:
            return lock.token


class TreeLedger(Ledger):
    """A tree's zxids are both its revisions and its fencing tokens."""

    def write(self, key: str, node: str = "") -> None:
        self.revisions[key] = int(self._call(f"create /{key} {self.marker}", node)["stat"]["czxid"], 16)

    def write_at(self, node: str, key: str) -> None:
        with contextlib.suppress(subprocess.CalledProcessError):
            self.write(key, node)

    def read(self) -> set[str]:
        return {node["name"] for node in self._call("list /")["nodes"]}

    def next_token(self) -> object:
        return int(self._call("create /token- --sequential")["stat"]["czxid"], 16)

    def _call(self, command: str, node: str = "") -> dict:
        result = self.workload.cluster.attempt(f"tree {command} -n {self.name} -o json", node)
        result.check_returncode()
        return json.loads(result.stdout)


class MachineLedger(Ledger):
    """The jobs of an embedded scheduler. It has no revisions, so an announced loss may take only the jobs after the last backup."""

    def write(self, key: str, node: str = "") -> None:
        self._call(f"submit {key}", node)
        self.revisions[key] = math.inf

    def write_at(self, node: str, key: str) -> None:
        with contextlib.suppress(subprocess.CalledProcessError):
            self.write(key, node)

    def read(self) -> set[str]:
        return {job["task"] for job in json.loads(self._call("list"))["jobs"]}

    def next_token(self) -> object:
        cursor = json.loads(self._call("list"))["cursor"]
        return cursor["history"], cursor["sequence"]

    def begin_backup(self) -> None:
        self.revisions.update(dict.fromkeys(self.revisions, 0))

    def _call(self, command: str, node: str = "") -> str:
        cluster = self.workload.cluster
        result = cluster.attempt(command, node, cluster.program.parent / "examples/embedded-member")
        result.check_returncode()
        return result.stdout


class Workload:
    def __init__(self, cluster: DrillCluster) -> None:
        self.cluster = cluster
        login = {"user": "root", "password": cluster.root_password} if cluster.root_password else {}
        self._client = concurdb.connect([node.url(node.client) for node in cluster.nodes.values()], tls=cluster.tls, **login)
        self._stores: dict[str, concurdb.Store] = {}
        self._numbers = itertools.count()
        # The transfers that an announced loss may have torn, by the shard that may lack them.
        self._tearable: set[tuple[str, str]] = set()
        self._transfers: list[str] = []

        ledgers = [TreeLedger(self, "zookeeper") if cluster.mode == StartMode.ZOO_CFG else Ledger(self, "default")]
        self.shards: list[Ledger] = []
        if cluster.has_regions:
            for region in sorted({node.region for node in cluster.nodes.values()}):
                cluster.retry(f"region add {region}")
            cluster.retry(f"namespace create config --kind tree --jurisdiction eu --strategy {cluster.strategy}")
            cluster.run("keyspace create bank")
            self.shards = [self._add_route(jurisdiction) for jurisdiction in ("eu", "us")]
            ledgers += [TreeLedger(self, "config", jurisdiction="eu"), *self.shards]
        if cluster.mode == StartMode.EMBEDDED:
            cluster.retry(f"namespace create jobs --machine scheduler --strategy {cluster.strategy}")
            ledgers.append(MachineLedger(self, "jobs"))
        self.ledgers = {ledger.name: ledger for ledger in ledgers}

        self._writes = [ledger.write for ledger in ledgers] + ([self._transfer] if self.shards else [])
        # Each writer holds its lock during a write.
        self._locks = [threading.Lock() for _ in self._writes]
        self._writers = [in_background(self._repeat, write, lock) for write, lock in zip(self._writes, self._locks, strict=True)]

    def store(self, name: str) -> concurdb.Store:
        return self._stores.get(name) or self._stores.setdefault(name, self._client.namespace(name))

    def next_key(self) -> str:
        return f"key-{next(self._numbers)}"

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        with contextlib.ExitStack() as locks:
            for lock in self._locks:
                locks.enter_context(lock)
            yield

    def accept_loss(self, name: str, revision: int, may_tear: bool) -> None:
        """Gives up the writes so far that are beyond an announced position."""
        ledger = self.ledgers[name]
        for key, written_at in list(ledger.revisions.items()):
            if written_at > revision:
                print(f"giving up {key} of {name}, at revision {written_at}")
                del ledger.revisions[key]
        if may_tear:
            self._tearable.update((name, key) for key in self._transfers)

    def was_transfer_applied(self, stored_key: str) -> bool:
        """Reads past the locks of a transaction in doubt."""
        key = stored_key.partition("/")[2]
        return self._retry(lambda: any(self.store(shard.name).get(shard.prefix + key, level="eventual") for shard in self.shards))

    def write_everywhere(self) -> None:
        for write in self._writes:
            self._retry(lambda write=write: write(self.next_key()))

    def check(self) -> None:
        self.write_everywhere()
        for writer in self._writers:
            assert not writer.done(), f"a writer has failed: {writer.exception()!r}"
        for ledger in self.ledgers.values():
            self._check_ledger(ledger)
        if self.shards:
            self._check_transfers()
            self._check_residency()

    def _check_ledger(self, ledger: Ledger) -> None:
        expected = dict(ledger.revisions)
        missing = {key: expected[key] for key in expected.keys() - self._retry(ledger.read)}
        assert not missing, f"{ledger.name} has lost acknowledged writes, with these revisions: {missing}"

        token = self._retry(ledger.next_token)
        assert ledger.token is None or token > ledger.token, f"the fencing token of {ledger.name} went from {ledger.token} to {token}"
        ledger.token = token
        print(f"ok: {ledger.name} has its {len(expected)} writes, and the token {token}")

    def _check_transfers(self) -> None:
        reads = self._retry(lambda: self._transact(lambda shard: Range(prefix=shard.prefix))).reads
        parts = {shard.name: shard.intact_keys(reads[shard.name][0]) for shard in self.shards}

        applied = set.union(*parts.values()) & set(self._transfers)
        torn = {(name, key) for name, keys in parts.items() for key in applied - keys}
        assert torn <= self._tearable, f"transfers were torn in silence, and lack these parts: {torn - self._tearable}"
        print(f"ok: {len(applied)} transfers, of which {len(torn)} were torn as announced")

    def _check_residency(self) -> None:
        for shard in self.shards:
            search = subprocess.run(f"grep -rlF {shard.marker} n[1-9].*", shell=True, cwd=self.cluster.directory, capture_output=True, text=True)
            holders = {path.split(".")[0] for path in search.stdout.splitlines()}
            assert holders and holders <= set(self.cluster.nodes_in(shard.jurisdiction)), f"{shard.marker} is on {sorted(holders)}"

    def _add_route(self, jurisdiction: str) -> Ledger:
        prefix, replicas = f"{jurisdiction}/", min(3, len(self.cluster.nodes_in(jurisdiction)))
        placement = f"--jurisdiction {jurisdiction} --replicas {replicas} --strategy {self.cluster.strategy}"
        self.cluster.run(f"keyspace add-route bank {prefix} --shards 1 {placement}")
        return Ledger(self, self._retry(lambda: self._client.keyspace("bank").shard(prefix).name), prefix, jurisdiction)

    def _transfer(self, key: str) -> None:
        self._transfers.append(key)
        result = self._transact(lambda shard: Put(shard.prefix + key, shard.marker))
        for shard in self.shards:
            shard.revisions[key] = result.revisions.get(shard.name, math.inf)

    def _transact(self, operation: Callable[[Ledger], Put | Range]) -> concurdb.TransactionResult:
        parts = {self.store(shard.name): Txn(success=[operation(shard)]) for shard in self.shards}
        return concurdb.transact(parts, home=list(parts)[len(self._transfers) % len(parts)])

    def _repeat(self, write: Callable[[str], None], lock: threading.Lock) -> None:
        while True:
            with lock:
                self._attempt(lambda: write(self.next_key()))
            time.sleep(WRITE_INTERVAL_SECONDS)

    def _retry[T](self, call: Callable[[], T]) -> T:
        return wait_for("a client's call to succeed", lambda: self._attempt(call, logs_error=True), interval_seconds=1)[0]

    def _attempt[T](self, call: Callable[[], T], logs_error: bool = False) -> list[T]:
        try:
            return [call()]
        except (concurdb.ConcurError, subprocess.CalledProcessError) as error:
            if isinstance(error, concurdb.Rejected):
                # The namespace may have been replaced.
                self._stores.clear()
            if logs_error:
                print(f"retrying after: {getattr(error, 'stderr', error)}")
            return []
