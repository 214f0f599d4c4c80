"""Mixes transactions with plain reads and compare-and-swap writes, through faults. Their dependencies must have no cycle, unless reads ignore locks."""

import asyncio
import random
import time

import concurdb
from concurdb import Compare, Put, Range, Txn
from deployment import MIXED_NAMESPACES, Deployment, parse_arguments, wait_for
from history import Operation, find_cycle

KEYS_PER_NAMESPACE, WRITER_COUNT, READER_COUNT = 4, 8, 3
TRANSACTIONS_PER_PHASE = 25
# Distant writers widen the interval in which a transaction has committed, but its participants have not applied it.
WRITER_DELAY_SECONDS = 0.03
POLL_SECONDS, OBSERVATION_SECONDS_MAX = 0.02, 2
CONTROL_RUNS_MAX = 10


def main():
    arguments = parse_arguments(__doc__, rounds=2)
    with Deployment(arguments.concur, 3, relays_peers=True, relays_clients=True) as deployment:
        deployment.network.delay_seconds = lambda sender, node: 0 if sender else WRITER_DELAY_SECONDS
        deployment.start_mixed_scope()
        faults = [lambda: deployment.crash(deployment.leader("paxos")), lambda: deployment.partition(deployment.leader("default"))]
        for number in range(arguments.rounds):
            cycle = Workload(deployment, f"round-{number}", ignores_locks=False).check(faults)
            assert not cycle, cycle
        cycles = (Workload(deployment, f"control-{number}", ignores_locks=True).check([]) for number in range(CONTROL_RUNS_MAX))
        cycle = next(filter(None, cycles), None)
        assert cycle, "the checker has accepted reads that ignore locks"
        print(f"ok: there is a cycle only when reads ignore locks: {cycle[:400]}")


def parse_list(items):
    return [int(element) for item in items for element in item.value.split()]


class Workload:
    def __init__(self, deployment, name, ignores_locks):
        self.deployment, self.name, self.ignores_locks = deployment, name, ignores_locks
        self.keys = [(namespace, f"{name}/{number}") for namespace in MIXED_NAMESPACES for number in range(KEYS_PER_NAMESPACE)]
        self.history, self.unobserved, self.transaction_count, self.is_stopping = [], [], 0, False

    def check(self, faults):
        asyncio.run(self.run(faults))
        self.deployment.wait_until_unlocked()
        final_lists = {key: parse_list(self.deployment.client.namespace(key[0]).range(key[1])) for key in self.keys}
        (self.deployment.directory / f"{self.name}.txt").write_text("\n".join(map(str, [*self.history, final_lists])))
        print(f"{self.name}: {len(self.history)} operations, of which {self.transaction_count} committed writes across namespaces")
        return find_cycle(self.history, final_lists)

    async def run(self, faults):
        clients = [self.run_client(self.deployment.endpoints, self.update) for _ in range(WRITER_COUNT)]
        clients += [self.run_client([node.client for node in self.deployment.nodes.values()], self.observe) for _ in range(READER_COUNT)]
        try:
            await asyncio.gather(asyncio.to_thread(self.inject, faults), *clients)
        finally:
            self.is_stopping = True

    def inject(self, faults):
        for fault in faults:
            self.wait_for_progress()
            fault()
        self.wait_for_progress()
        self.is_stopping = True

    def wait_for_progress(self):
        target = self.transaction_count + TRANSACTIONS_PER_PHASE
        wait_for("transactions to commit", lambda: self.is_stopping or self.transaction_count >= target)

    async def run_client(self, endpoints, step):
        async with concurdb.aio.connect(random.sample(endpoints, len(endpoints)), endpoints_only=True) as cluster:
            stores = {name: await cluster.namespace(name) for name in MIXED_NAMESPACES}
            while not self.is_stopping:
                await step(stores)

    async def record(self, call, compared):
        """Runs a call that appends to the compared lists, adds its reads to the operation, and returns whether it was applied."""
        self.history.append(operation := Operation(len(self.history), time.monotonic(), reads=dict(compared), appends=list(compared)))
        try:
            operation.is_applied, operation.ended_at = await call(operation), time.monotonic()
        except concurdb.Unavailable:
            operation.is_applied = False
        except concurdb.OutcomeUnknown:
            pass
        return operation.reads

    async def observe(self, stores):
        """Reads a running transaction's second key as soon as its first key, in the home, shows the commit."""
        await asyncio.sleep(POLL_SECONDS)
        if self.unobserved:
            operation = self.unobserved.pop()
            first, second = operation.appends
            while time.monotonic() < min(operation.ended_at, operation.started_at + OBSERVATION_SECONDS_MAX):
                if operation.id in (await self.read(stores, first)).get(first, []):
                    break
                await asyncio.sleep(POLL_SECONDS)
            await self.read(stores, second)

    async def read(self, stores, key):
        async def call(operation):
            store, level = stores[key[0]], "strong"
            # In total order, a causal read after a strong read of another key is as fresh as a strong one, but does not wait for locks.
            if self.ignores_locks and store.name != "per-key":
                await store.get("never-locked")
                level = "causal"
            operation.reads[key] = parse_list(await store.range(key[1], level=level))
            return True

        return await self.record(call, {})

    async def update(self, stores):
        """Appends to up to two keys, and reads others. Within one namespace, that is a plain transaction."""
        keys, compared = random.sample(self.keys, random.randint(1, 4)), {}
        for key in keys[: random.choice([0, 1, 2, 2])]:
            compared |= await self.read(stores, key)
        queries = {namespace: [key for key in keys if key[0] == namespace and key not in compared] for namespace, _ in keys}

        def build_part(namespace, element):
            lists = {key[1]: seen for key, seen in compared.items() if key[0] == namespace}
            puts = [Put(key, " ".join(map(str, [*seen, element]))) for key, seen in lists.items()]
            return Txn([Compare.version(key, "==", len(seen)) for key, seen in lists.items()], [Range(key[1]) for key in queries[namespace]] + puts)

        async def call(operation):
            parts = {stores[namespace]: build_part(namespace, operation.id) for namespace in queries}
            home = stores[keys[0][0]]
            if len(compared) == 2:
                self.unobserved.append(operation)
            if len(parts) == 1:
                result = await home.txn(parts[home].compare, parts[home].success)
                reads = {home.name: result.results}
            else:
                result = await concurdb.aio.transact(parts, home=home)
                reads = result.reads
                self.transaction_count += bool(result and compared)
            for namespace, results in reads.items():
                operation.reads |= {key: parse_list(items) for key, items in zip(queries[namespace], results, strict=False)}
            return result.succeeded

        await self.record(call, compared)


if __name__ == "__main__":
    main()
