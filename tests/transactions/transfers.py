"""The bank's load. Each transfer changes an account in two or three namespaces, and leaves a receipt in each.

`Transfers` runs this file in several processes, which print one line for each transfer that has ended.
"""

import asyncio
import collections
import itertools
import os
import random
import secrets
import sys

import concurdb
from concurdb import Compare, Put, Range, Txn
from deployment import wait_for

ACCOUNT_COUNT, OPENING_BALANCE = 50, 100
CLIENTS_PER_PROCESS = 8


def marker(namespace):
    """The text in a namespace's account keys and receipt values."""
    return f"confidential-{namespace}-customer"


def account_key(namespace, number):
    return f"account/{marker(namespace)}/{number}"


def check_balances(balances, stores):
    count = ACCOUNT_COUNT * len(stores)
    assert (len(balances), sum(balances)) == (count, count * OPENING_BALANCE), f"{len(balances)} accounts have a total of {sum(balances)}"


def audit(stores):
    result = concurdb.transact(dict.fromkeys(stores, Txn(success=[Range(prefix="account/")])), home=random.choice(stores))
    check_balances([int(account.value) for [accounts] in result.reads.values() for account in accounts], stores)


def check_ledger(stores, outcomes):
    """Checks idle stores: the total is right, and each transfer is whole or absent, as its client was told."""
    check_balances([int(account.value) for store in stores for account in store.range(prefix="account/")], stores)
    holders = collections.defaultdict(set)
    for store in stores:
        for receipt in store.range(prefix="receipt/"):
            assert receipt.version == 1, f"{receipt} was applied twice in {store.name}"
            holders[receipt.key.decode()].add(store.name)
    for receipt, names in holders.items():
        assert names == set(receipt.split("/")[2:]), f"{receipt} is only in {names}"
    for receipt, outcome in outcomes.items():
        assert outcome == "OutcomeUnknown" or (receipt in holders) == (outcome == "committed"), f"{receipt} was wrongly reported as {outcome}"


class Transfers:
    def __init__(self, deployment, stores, process_count=4):
        self._deployment, self._stores, self._journal = deployment, stores, deployment.directory / "transfers.txt"
        for store in stores:
            store.txn(success=[Put(account_key(store.name, number), str(OPENING_BALANCE)) for number in range(ACCOUNT_COUNT)])
        self._processes = [self._spawn() for _ in range(process_count)]

    def outcomes(self):
        return dict(line.split() for line in self._journal.read_text().split("\n")[:-1])

    def wait_for_progress(self, count=20):
        """Waits for this many more commits in each namespace."""
        with self._journal.open() as journal:
            journal.read()
            commits = collections.Counter()

            def has_progressed():
                assert all(process.poll() is None for process in self._processes), "a client has failed"
                commits.update(name for line in journal if line.endswith(" committed\n") for name in line.split()[0].split("/")[2:])
                return all(commits[store.name] >= count for store in self._stores)

            wait_for("transfers to commit", has_progressed)

    def crash_clients(self):
        print(f"kill -9 {CLIENTS_PER_PROCESS} clients")
        self._processes.pop(0).kill()
        self._processes.append(self._spawn())

    def finish(self):
        """Kills all clients in the middle of their transfers, and checks what the cluster makes of those."""
        self.wait_for_progress()
        for process in self._processes:
            process.kill()
            process.wait()
        self._deployment.wait_until_unlocked()
        check_ledger(self._stores, self.outcomes())
        print(f"transfers: {dict(collections.Counter(self.outcomes().values()))}")

    def _spawn(self):
        command = [sys.executable, __file__, ",".join(self._deployment.endpoints), *(store.name for store in self._stores)]
        return self._deployment.spawn(command, self._journal)


async def transfer(stores, receipt):
    credits, parts = [random.randint(1, 20) for _ in stores[1:]], {}
    for store, amount in zip(stores, [-sum(credits), *credits], strict=True):
        account = await store.get(account_key(store.name, random.randrange(ACCOUNT_COUNT)))
        writes = [Put(account.key, str(int(account.value) + amount)), Put(receipt, marker(store.name))]
        parts[store] = Txn([Compare.mod_revision(account.key, "==", account.mod_revision)], writes)
    return await concurdb.aio.transact(parts, home=stores[0])


async def run_client(endpoints, names):
    cluster = concurdb.aio.connect(random.sample(endpoints, len(endpoints)))
    all_stores, client_id = [await cluster.namespace(name) for name in names], secrets.token_hex(6)
    for number in itertools.count():
        stores = random.sample(all_stores, random.randint(2, len(names)))
        receipt = "/".join(["receipt", f"{client_id}-{number}", *(store.name for store in stores)])
        try:
            outcome = "committed" if await transfer(stores, receipt) else "condition-failed"
        except (concurdb.Unavailable, concurdb.OutcomeUnknown) as error:
            outcome = type(error).__name__
        os.write(sys.stdout.fileno(), f"{receipt} {outcome}\n".encode())


async def run_clients(endpoints, *names):
    await asyncio.gather(*(run_client(endpoints.split(","), names) for _ in range(CLIENTS_PER_PROCESS)))


if __name__ == "__main__":
    asyncio.run(run_clients(*sys.argv[1:]))
