"""Three nodes grow to nine under a bank's transfers through a keyspace. Checks the total, a watch, the balance, residency and a restore."""

import base64
import collections
import contextlib
import random
import secrets
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import concurdb
from concurdb import Compare, Put

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "transactions"))
from deployment import Deployment, parse_arguments, wait_for
from residency import contains, patterns
from transfers import ACCOUNT_COUNT, OPENING_BALANCE, account_key, check_balances, marker

REGIONS = {f"n{number + 1}": "ireland" if number < 6 else "virginia" for number in range(9)}
# The nodes that must share each route. `world` may live anywhere, but it begins in Ireland, and a move for balance must not slow it down.
ROUTE_NODES = {"eu": list(REGIONS)[:6], "us": list(REGIONS)[6:], "world": list(REGIONS)[:6]}
SETTLING_SECONDS_MAX = 900


def main():
    arguments = parse_arguments(__doc__, shards=18, clients=16)
    with Deployment(arguments.concur, dict(list(REGIONS.items())[:3])) as deployment:
        deployment.start()
        with Bank(deployment, arguments.shards) as bank:
            bank.add_route("eu", "--jurisdiction eu")
            bank.add_route("world", "")
            bank.start_clients(arguments.clients)
            bank.wait_for_progress()
            deployment.run("region add virginia")
            for name, region in list(REGIONS.items())[3:]:
                node = deployment.add_node(name, region)
                deployment.run(f"node add {name} {node.peer_url} --client-url http://{node.client} --region {region}", node="n1")
                deployment.launch(name)
            deployment.run("node list --settled")
            bank.add_route("us", "--jurisdiction us")
            wait_until_balanced(deployment, bank)
            bank.wait_for_progress()
            routes, saved_outcomes = read_routes(deployment), bank.outcomes.copy()
            cut = deployment.run("backup cut --keyspace bank")
            for side, region in (("eu", "ireland"), ("us", "virginia")):
                deployment.run(f"backup save {deployment.directory}/{side}-backup --region {region} --cut {cut}")
            bank.finish()
        deployment.kill()
        check_residency(deployment)
        check_restore(deployment, routes, saved_outcomes)


class Bank(contextlib.ExitStack):
    """Each transfer changes two or three accounts, and leaves a receipt beside each. A watch checks the version of every change."""

    def __init__(self, deployment, shard_count):
        super().__init__()
        self._deployment, self._shard_count, self._keyspace = deployment, shard_count, deployment.client.create_keyspace("bank")
        self._routes, self.outcomes, self._versions, self._audit_count = [], {}, {}, 0
        self._clients_stopped, self._watch_stopped = threading.Event(), threading.Event()
        self._pool = self.enter_context(ThreadPoolExecutor(1024))
        self.callback(self._clients_stopped.set)
        self.callback(self._watch_stopped.set)

    def add_route(self, route, flags):
        self._deployment.run(f"keyspace add-route bank {route}/ --shards {self._shard_count} {flags}")
        self._keyspace.txn(success=[Put(f"{route}/{account_key(route, number)}", str(OPENING_BALANCE)) for number in range(ACCOUNT_COUNT)])
        self._routes.append(route)

    def start_clients(self, count):
        accounts = self._keyspace.range(prefix="")
        self._versions = {account.key: account.version for account in accounts}
        self._watcher = self._pool.submit(self._watch, accounts.cursor)
        self._clients = [self._pool.submit(self._run_client) for _ in range(count)]

    def wait_for_progress(self):
        """Waits for more commits, and then for an audit."""

        def count_commits():
            self._raise_failures()
            return list(self.outcomes.values()).count("committed")

        target = count_commits() + 20
        wait_for("transfers to commit", lambda: count_commits() >= target)
        wait_for("an audit", lambda: audit(self._keyspace, self._routes))
        self._audit_count += 1

    def finish(self):
        self._clients_stopped.set()
        for client in self._clients:
            client.result()
        self._deployment.wait_until_unlocked()
        versions = check_ledger(self._keyspace, self.outcomes)
        wait_for("the watch to deliver every change", lambda: self._raise_failures() or self._versions == versions)
        print(f"transfers: {dict(collections.Counter(self.outcomes.values()))}")
        print(f"ok: {self._audit_count} audits have the right total, and the watch has followed {sum(versions.values())} versions without a gap or a repeat")

    def _raise_failures(self):
        for job in (self._watcher, *self._clients):
            if job.done():
                job.result()

    def _run_client(self):
        while not self._clients_stopped.is_set():
            accounts = random.sample([(route, number) for route in self._routes for number in range(ACCOUNT_COUNT)], random.randint(2, 3))
            receipt = f"{secrets.token_hex(8)}-{len(accounts)}"
            try:
                self.outcomes[receipt] = "committed" if self._transfer(accounts, receipt) else "condition-failed"
            except (concurdb.Unavailable, concurdb.OutcomeUnknown) as error:
                self.outcomes[receipt] = type(error).__name__

    def _transfer(self, accounts, receipt):
        credits, conditions, writes = [random.randint(1, 20) for _ in accounts[1:]], [], []
        for (route, number), amount in zip(accounts, [-sum(credits), *credits], strict=True):
            account = self._keyspace.get(key := f"{route}/{account_key(route, number)}")
            conditions.append(Compare.mod_revision(key, "==", account.mod_revision))
            writes += [Put(key, str(int(account.value) + amount)), Put(f"{route}/receipt/{{{key}}}/{receipt}", marker(route))]
        return self._keyspace.txn(conditions, writes)

    def _watch(self, cursor):
        """Also resumes from the cursor now and then, which may be within a revision."""
        while not self._watch_stopped.is_set():
            with contextlib.suppress(concurdb.Unavailable), self._keyspace.watch(prefix="", cursor=cursor) as events:
                resumes_at = time.monotonic() + 30
                while time.monotonic() < resumes_at and not self._watch_stopped.is_set():
                    with contextlib.suppress(TimeoutError):
                        event = events.next(timeout=1)
                        assert event.version == self._versions.get(event.key, 0) + 1, f"{event} follows version {self._versions.get(event.key)}"
                        self._versions[event.key], cursor = event.version, events.cursor


def audit(keyspace, routes):
    with contextlib.suppress(concurdb.Unavailable):
        reads = keyspace.txn(success=[concurdb.Range(prefix=f"{route}/account/") for route in routes]).reads
        check_balances([int(account.value) for accounts in reads for account in accounts], routes)
        return True


def check_ledger(keyspace, outcomes):
    """Checks that each transfer in an idle bank is whole or absent, as its client was told. Returns each key's version."""
    wait_for("an audit", lambda: audit(keyspace, ROUTE_NODES))
    versions, receipts = {item.key: item.version for page in keyspace.pages(prefix="", page_keys=16) for item in page}, collections.Counter()
    assert list(versions) == sorted(versions)
    for key, version in versions.items():
        if b"/receipt/" in key:
            assert version == 1, f"{key} was applied twice"
            receipts[key.decode().rpartition("/")[2]] += 1
    for receipt, count in receipts.items():
        assert receipt.endswith(f"-{count}"), f"{receipt} has {count} parts"
    for receipt, outcome in outcomes.items():
        assert outcome == "OutcomeUnknown" or (receipt in receipts) == (outcome == "committed"), f"{receipt} was wrongly reported as {outcome}"
    return versions


def read_routes(deployment):
    """Each route's shards and jurisdiction, once they are ready."""
    listed = [route for keyspace in deployment.client.admin("cluster")["keyspaces"] for route in keyspace["routes"]]
    ready = [route for route in listed if route["ready_count"] == len(route["shards"])]
    return {base64.b64decode(route["prefix"]).decode().rstrip("/"): (route["shards"], route.get("jurisdiction")) for route in ready}


def wait_until_balanced(deployment, bank):
    """Each of a route's nodes must get its share of the voters and of the leaders, rounded up or down, and no other node may get any."""
    routes, started_at = read_routes(deployment), time.monotonic()
    assert routes.keys() == ROUTE_NODES.keys(), routes
    is_balanced, printed_lines = False, []
    while not is_balanced:
        bank.wait_for_progress()
        replicas = {node["name"]: node.get("replicas", []) for node in deployment.client.admin("status")["nodes"]}
        is_balanced, lines = True, []
        for route, (shards, _) in routes.items():
            held = {node: [replica for replica in replicas[node] if replica["namespace"] in shards] for node in ROUTE_NODES[route]}
            voters = [sum(bool(replica.get("is_voter")) for replica in own) for own in held.values()]
            leaders = [sum(replica.get("leader") == node for replica in own) for node, own in held.items()]
            is_balanced &= all(sum(counts) == total and max(counts) - min(counts) <= 1 for counts, total in [(voters, 3 * len(shards)), (leaders, len(shards))])
            lines.append(f"  {route}: voters per node {voters}, leaders {leaders}")
        if lines != printed_lines:
            print(f"after {time.monotonic() - started_at:.0f} s", *lines, sep="\n")
        printed_lines = lines
        assert is_balanced or time.monotonic() - started_at < SETTLING_SECONDS_MAX, "the routes stay unbalanced"
    print("ok: each node has its share of every route's voters and leaders")


def check_residency(deployment):
    for side in ("eu", "us"):
        holders = {path.stem for path in deployment.directory.iterdir() if contains(path, patterns(side))}
        # Finding the marker where it belongs shows that the search works.
        assert f"{side}-backup" in holders and len(holders) > 3 and holders <= {*ROUTE_NODES[side], f"{side}-backup"}, f"{holders} store keys of {side}"
    print("ok: each route's marker is only in the files of its own nodes and backup")


def check_restore(deployment, routes, outcomes):
    deployment.restore_offline("backup restore eu-backup us-backup", settles=False)

    def has_routes():
        time.sleep(0.5)
        with contextlib.suppress(concurdb.ConcurError):
            return read_routes(deployment) == routes

    wait_for("the restored routes", has_routes)
    check_ledger(deployment.client.keyspace("bank"), outcomes)
    print("ok: the restored cluster has the same routes, the right total and every transfer from before the backup")
    deployment.kill()
    check_residency(deployment)


if __name__ == "__main__":
    main()
