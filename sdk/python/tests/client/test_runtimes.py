"""Cancellation, signal handlers, several event loops, green threads, and the interpreter's exit."""

import asyncio
import gc
import itertools
import sys

import concurdb
import pytest
from client_support import BINARY, in_background, run

from cluster import Cluster
from testkit import TIMEOUT_SECONDS, wait_for

AT_EXIT = f"""
import atexit, sys, threading, concurdb
cluster = concurdb.connect(sys.argv[1], timeout={TIMEOUT_SECONDS})
store = cluster.namespace()
store.lock("lock", ttl=6000)
store._inner._router._refreshed_at -= 60

@atexit.register
def clean_up():
    threading.stack_size(1 << 60)
    with cluster, store.lock("last", ttl=6000):
        store.put("done", "")
"""
GREEN_THREADS = f"""
import ssl, sys, threading, concurdb
cluster = concurdb.connect(sys.argv[1], timeout={TIMEOUT_SECONDS}, tls=ssl.create_default_context(cafile=sys.argv[2]))
store = cluster.namespace()
store.put("count", "")

def count():
    with store.lock("lock", ttl=6000):
        store.put("count", store.get("count").value + b"x" * 100_000)

reader = threading.Thread(target=list, args=[store.watch("idle")])
counters = [threading.Thread(target=count) for _ in range(3)]
for thread in (reader, *counters):
    thread.start()
for thread in counters:
    thread.join()
assert len(store.get("count").value) == 300_000
cluster.close()
reader.join()
"""


def interrupt(call, position, handler):
    """Runs `handler` at the start of the call's nth function, as a signal would. Returns False if the call has fewer."""
    positions = itertools.count()

    def trace(*_):
        if next(positions) == position:
            handler()

    # Python ignores the exceptions of finalizers.
    gc.disable()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(None)
        gc.enable()
    return next(positions) > position


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_signal_handler_may_call_the_client_or_raise_anywhere(direct, monkeypatch):
    def raise_timeout():
        raise TimeoutError("alarm")

    monkeypatch.setattr("concurdb._client.location._REFRESH_SECONDS", 6000)
    for position in itertools.count():
        interrupt(lambda: direct.get("k"), position, lambda: direct.get("other"))
        try:
            assert not interrupt(lambda: direct.get("k"), position, raise_timeout), f"the exception at {position} was swallowed"
            break
        except TimeoutError:
            assert direct.get("k") is None
    assert position > 30


@pytest.mark.parametrize("cancel_count", [1, 20])
@pytest.mark.parametrize("step", ["exit", "release", "close"])
def test_clean_up_survives_cancellation(node, direct, step, cancel_count):
    async def main():
        async with concurdb.aio.connect(node.address, timeout=TIMEOUT_SECONDS) as cluster:
            lock = await (await cluster.namespace()).lock("lock", ttl=6000)
            node.on_request = lambda request: next(dropped, None) if b"session/close" in request else None
            task = asyncio.create_task({"exit": lambda: lock.__aexit__(None), "release": lock.release, "close": cluster.close}[step]())
            await asyncio.to_thread(wait_for, "the revocation", lambda: node.times(b"session/close"))
            for _ in range(cancel_count):
                task.cancel()
                await asyncio.sleep(0)

            with pytest.raises(asyncio.CancelledError):
                await task
            await asyncio.to_thread(direct.lock, "lock", wait=TIMEOUT_SECONDS)

    dropped = iter([b""])
    asyncio.run(main())


def test_client_serves_several_event_loops(node, direct):
    async def write():
        await asyncio.gather(*[store.put("k", "") for _ in range(80)])

    cluster = concurdb.aio.connect(node.address, timeout=TIMEOUT_SECONDS)
    store = asyncio.run(cluster.namespace())
    lock = asyncio.run(store.lock("lock", ttl=6000))
    asyncio.run(write())
    for join in [in_background(asyncio.run, write()) for _ in range(2)]:
        join()
    asyncio.run(cluster.close())
    assert direct.get("k").version == 240 and not direct.check(lock.sequencer)


def test_client_works_at_exit_without_threads(node, direct):
    run(sys.executable, "-c", AT_EXIT, node.address, timeout=TIMEOUT_SECONDS)
    assert [item.key for item in direct.range(prefix="")] == [b"done"]


@pytest.mark.slow
@pytest.mark.parametrize("patch", ["import eventlet; eventlet.monkey_patch()", "from gevent import monkey; monkey.patch_all()"], ids=["eventlet", "gevent"])
def test_green_threads_share_a_store(patch):
    with Cluster(BINARY, 1, has_tls=True) as servers:
        servers.start()
        run(sys.executable, "-c", patch + GREEN_THREADS, *servers.endpoints, servers.directory / "ca.pem", timeout=TIMEOUT_SECONDS)
