"""A transaction function that gets in its own way stops at once. Other calls inside it keep working."""

import asyncio
import inspect

import concurdb
import pytest
from client_support import in_background
from concurdb import Compare, Delete, Put, Txn

from testkit import TIMEOUT_SECONDS

pytestmark = pytest.mark.parametrize("api", [concurdb, concurdb.aio])


async def resolve(result):
    return await result if inspect.isawaitable(result) else result


class Caller:
    """Runs coroutine functions with either client, each in the thread or task of its `run`."""

    def __init__(self, api, endpoint):
        self.api, self._endpoint = api, endpoint

    def run(self, target, function):
        return target.run(function if self.api is concurdb.aio else lambda txn: complete(function(txn)))

    def main(self, function):
        """Passes the function its argument, the store, and another object for the same namespace."""

        async def main():
            cluster = self.api.connect(self._endpoint, timeout=TIMEOUT_SECONDS, endpoints_only=True)
            try:
                store, other = await resolve(cluster.namespace()), await resolve(cluster.namespace())
                return await resolve(self.run(store, lambda txn: function(txn, store, other)))
            finally:
                await resolve(cluster.close())

        return asyncio.run(main())


def complete(coroutine):
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value


@pytest.fixture
def caller(api, node, direct):
    direct.put("account/ada", "100")
    yield Caller(api, node.target)
    assert not direct.call("concur/txn/list")


PLAIN_WRITES = {
    "put": lambda store, other: store.put("account/ada", "70"),
    "other object": lambda store, other: other.put("account/ada", "70"),
    "into a range": lambda store, other: store.put("order/1", ""),
    "nested txn": lambda store, other: store.txn([Compare.version("none", ">", 0)], [], [Txn(success=[Put("order/1", "")])]),
}


@pytest.mark.parametrize("write", PLAIN_WRITES)
def test_plain_write_of_a_read_key_stops_after_two_runs(caller, direct, write):
    runs = []

    async def transfer(txn, store, other):
        runs.append(await resolve(txn.get("account/ada")))
        await resolve(txn.range(prefix="order/"))
        await resolve(PLAIN_WRITES[write](store, other))
        await resolve(txn.put("account/bob", "30"))

    with pytest.raises(concurdb.Conflict, match="own plain write") as failure:
        caller.main(transfer)
    assert failure.type is concurdb.OwnWriteConflict
    assert len(runs) == 2
    assert not direct.get("account/bob")


def test_only_consecutive_runs_count(caller, direct):
    writers = ["own", "other", "own", "other"]

    async def function(txn, store, _):
        await resolve(txn.get("account/ada"))
        await resolve(txn.put("done", ""))
        if writers and writers.pop(0) == "own":
            await resolve(store.put("account/ada", ""))
        elif writers:
            in_background(direct.put, "account/ada", "")()

    caller.main(function)
    assert not writers and direct.get("done")


def test_other_writers_and_harmless_plain_calls_do_not_count(caller, direct):
    runs = []

    async def function(txn, store, _):
        await resolve(store.put("before", ""))
        runs.append(await resolve(txn.get_many(["before", "absent", "account/ada"])))
        await resolve(store.put("log", ""))
        await resolve(store.delete("absent"))
        await resolve(store.txn([Compare.version("absent", ">", 0)], [Delete("account/ada")]))
        await resolve(txn.put("done", ""))
        if len(runs) < 4 and caller.api is concurdb.aio:
            await asyncio.create_task(store.put("account/ada", ""))
        elif len(runs) < 4:
            in_background(store.put, "account/ada", "")()

    caller.main(function)
    assert len(runs) == 4


def test_nested_run_fails_before_it_writes_a_key_that_was_read(caller, direct):
    async def outer(txn, store, _):
        await resolve(txn.get("account/ada"))
        await resolve(caller.run(store, lambda inner: resolve(inner.put("unrelated", ""))))
        await resolve(caller.run(store, lambda inner: resolve(inner.put("account/ada", "70"))))

    with pytest.raises(concurdb.Rejected, match="inside a transaction function"):
        caller.main(outer)
    assert direct.get("unrelated")
    assert direct.get("account/ada").value == b"100"


def test_nested_run_does_not_wait_for_the_outer_turn(caller, direct):
    async def outer(txn, store, _):
        await resolve(txn.put("done", ""))
        if await resolve(txn.get("account/ada")) == b"100":
            in_background(direct.put, "account/ada", "70")()
        else:
            await resolve(caller.run(store, lambda inner: resolve(inner.put("done", ""))))

    with pytest.raises(concurdb.Rejected, match="would wait for it"):
        caller.main(outer)
    assert not direct.get("done")
