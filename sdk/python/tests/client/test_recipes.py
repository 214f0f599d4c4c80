"""Caches, service discovery, a leader's loop, and how streams report an outage."""

import asyncio
import contextlib
import gc
import os
import re

import concurdb
import pytest
from client_support import error_response, in_background, lead, running_cluster
from concurdb import Put

from testkit import TIMEOUT_SECONDS, wait_for

NO_LEADER = error_response(503, 14, "etcdserver: no leader", "grpc-metadata-concur-not-applied: true")
DENIED = error_response(403, 7, "etcdserver: permission denied")


@contextlib.contextmanager
def outage(node, store):
    """Calls give up sooner meanwhile. A call that may have the earlier timeout passes, and a new watch fails at its next call."""

    def refuse(request):
        return None if re.search(rb"grpc-timeout: \d{4}|/v3/watch", request) else NO_LEADER

    context = store._inner._context
    timeout, context.timeout = context.timeout, 0.2
    node.on_request = refuse
    node.cut_connections()
    try:
        yield
    finally:
        context.timeout = timeout
        node.reset()


def test_cache_loads_all_pages_and_follows_changes(store, direct, monkeypatch):
    monkeypatch.setattr("concurdb._client.range_merge.FIRST_PAGE_KEYS", 2)
    direct.txn(success=[Put(key, "1") for key in ("p/a", "p/b", "p/c", "q")])
    with store.cache("p/", staleness_max=600) as cache:
        assert cache.entries() == {b"p/a": b"1", b"p/b": b"1", b"p/c": b"1"}

        revision = direct.txn(success=[Put("p/0", "2"), concurdb.Delete("p/b")]).revision
        assert cache.wait_for(revision, TIMEOUT_SECONDS)
        assert list(cache.entries()) == [b"p/0", b"p/a", b"p/c"]
        assert cache.get("p/b") is None
        assert not cache.wait_for(revision + 1, 0)
        with pytest.raises(ValueError, match="outside the cached prefix"):
            cache.get("q")

    with pytest.raises(concurdb.Closed):
        cache.get("p/a")


def test_cache_is_stale_in_an_outage_and_reloads_after_a_compaction(store, node, direct):
    direct.put("p/a", "old")
    strict, degrading = (store.cache("p/", staleness_max=0.2, degrade=degrade) for degrade in (False, True))
    with outage(node, store):
        wait_for("staleness", lambda: all(cache.is_stale and cache.last_error for cache in (strict, degrading)))
        with pytest.raises(concurdb.Stale):
            strict.get("p/a")
        direct.put("p/a", "new")
        direct.compact([direct.put("q", "") for _ in range(2)][-1].revision)
        assert degrading.get("p/a") == b"old"

    wait_for("the new value", lambda: degrading.get("p/a") == b"new")
    wait_for("freshness", lambda: not strict.is_stale and not strict.last_error)


@pytest.mark.parametrize("change", [Put("p/a", "new"), concurdb.Delete("p/a")], ids=["put", "delete"])
def test_cache_with_a_silent_watch_is_not_confirmed(node, direct, monkeypatch, change):
    monkeypatch.setattr("concurdb._client.cache._LAG_SECONDS_MAX", 0.1)
    direct.put("p/a", "old")
    with concurdb.connect(node.address, timeout=TIMEOUT_SECONDS) as cluster:
        cache = cluster.namespace().cache("p/", staleness_max=0.2, degrade=True)
        node.on_reply = lambda request, reply: b"1\r\n \r\n" if b'"events"' in reply else reply
        assert cache.wait_for(direct.txn(success=[change]).revision, TIMEOUT_SECONDS)
        assert cache.entries() == {item.key: item.value for item in direct.range(prefix="p/")}


def test_cache_fails_for_good_beyond_its_size_or_without_permission(store, node, direct):
    cache = store.cache("p/", bytes_max=1000)
    revision = direct.put("p/a", "x" * 1000).revision
    for call in (lambda: cache.wait_for(revision + 1), cache.entries, lambda: store.cache("p/", bytes_max=1000)):
        with pytest.raises(ValueError, match="bytes_max is 1000"):
            call()

    cache = store.cache("p/", staleness_max=0.2)
    node.on_request = lambda request: DENIED
    with pytest.raises(concurdb.PermissionDenied):
        cache.wait_for(revision + 1)


def test_dropped_copy_stops_and_a_forked_child_cannot_read_one(direct):
    copies = [direct.cache("p/"), direct.discover("search")]
    if (child := os.fork()) == 0:
        try:
            copies[0].entries()
        except RuntimeError:
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0

    signals = [copy._copy.stopped for copy in copies]
    copies.clear()
    gc.collect()
    wait_for("the jobs to end", lambda: all(signal.is_set for signal in signals))


def test_registration_returns_after_losing_its_key_or_its_lease(store, direct):
    key = "a%23b#service/host-7"
    discovery = store.discover("a#b")
    with store.register("a#b", "host-7", "address", ttl=600):
        assert discovery.changed({}) == {"host-7": b"address"}
        lease = direct.delete(key, previous=True).previous[0].lease
        assert wait_for("the key", lambda: direct.get(key)).lease == lease

        direct.call("concur/locks/session/close", lease=lease)
        assert wait_for("the key", lambda: direct.get(key)).lease != lease
        with direct.register("a#b", "host-7", "other"):
            wait_for("the replacement", lambda: discovery.instances() == {"host-7": b"other"})
        wait_for("the return", lambda: discovery.instances() == {"host-7": b"address"})

    assert not direct.get(key)
    wait_for("the departure", lambda: not discovery.instances())
    with pytest.raises(TimeoutError):
        discovery.changed({}, 0)


@pytest.mark.slow
def test_service_survives_an_outage_beyond_its_ttl(store, node, direct):
    registration = store.register("search", "host-7", "address", ttl=2)
    discovery = store.discover("search", stale_after=0.5)
    with outage(node, store):
        wait_for("the failures", lambda: discovery.is_stale and discovery.last_error and registration.last_error)
        wait_for("the expiry", lambda: not direct.range(prefix="search#"))
        assert discovery.instances() == {"host-7": b"address"}

    wait_for("the return", lambda: direct.range(prefix="search#") and not registration.last_error)
    wait_for("freshness", lambda: not discovery.is_stale)


def test_service_polls_a_namespace_that_is_ordered_per_key(node, connect):
    store = connect(node.address).create_namespace("keys", strategy="epaxos", per_key=True, replicas=1, exist_ok=True)
    discovery = store.discover("search")
    with store.register("search", "host-7", "address"):
        assert discovery.changed({}) == {"host-7": b"address"}
    with pytest.raises(concurdb.Rejected):
        store.cache("search")


@pytest.mark.slow
def test_cache_and_service_outlast_an_offline_restore(connect):
    with running_cluster(1) as servers:
        store = connect(servers.endpoints).namespace()
        servers.run("snapshot save snapshot")
        cache, discovery = store.cache("", degrade=True), store.discover("search", stale_after=1)
        registration = store.register("search", "host-7", "address")
        assert cache.wait_for([store.put("lost", "") for _ in range(20)][-1].revision, TIMEOUT_SECONDS)
        servers.restore_offline("snapshot restore snapshot")

        restored = connect(servers.endpoints).namespace()
        restored.put("new", "value")
        wait_for("the reload", lambda: cache.get("new") == b"value")
        assert cache.get("lost") is None and cache.revision < 20
        with registration, restored.register("search", "host-8", "address"):
            wait_for("both instances", lambda: restored.range(prefix="search#").count == len(discovery.instances()) == 2)


def test_leader_campaigns_again_with_a_higher_token(store, direct):
    tokens = []

    def work(lock):
        tokens.append(lock.token)
        if len(tokens) == 3:
            return direct.leader("election").value
        direct.call("concur/locks/session/close", lease=lock.lease_id)
        return lock.proclaim("late") if len(tokens) == 1 else lock.wait_lost()

    assert lead(store, "election", "host-7", work) == b"host-7"
    assert tokens == sorted(set(tokens))
    assert direct.leader("election") is None


def test_errors_of_an_outage_end_only_the_term(store):
    errors = [concurdb.Unavailable(), concurdb.OutcomeUnknown(), concurdb.NamespaceReplaced("restored"), concurdb.Disconnected()]
    tokens = []

    def work(lock):
        tokens.append(lock.token)
        if errors:
            raise errors.pop()
        return "done"

    assert lead(store, "election", "host-7", work) == "done"
    assert len(tokens) == 5 and tokens == sorted(set(tokens))


@pytest.mark.parametrize("error", [KeyError(), concurdb.OwnWriteConflict(), concurdb.PermissionDenied(""), concurdb.LockLost("another lock")], ids=repr)
def test_leader_resigns_and_raises_its_own_error(store, direct, error):
    def work(lock):
        raise error

    with pytest.raises(type(error)):
        lead(store, "election", "host-7", work)
    assert direct.leader("election") is None


def test_candidate_waits_through_an_outage(store, node):
    with outage(node, store):
        result = in_background(lead, store, "election", "host-7", lambda lock: lock.held)
        wait_for("several timeouts", lambda: node.requests and node.requests[-1][0] - node.requests[0][0] > 0.5)
    assert result()


def test_cancellation_resigns_and_deregisters(node, direct):
    async def cancel_once_listed(call, is_listed):
        task = asyncio.create_task(call)
        await asyncio.to_thread(wait_for, "the key", is_listed)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert not is_listed()

    async def main():
        async with concurdb.aio.connect(node.address, timeout=TIMEOUT_SECONDS) as cluster:
            store = await cluster.namespace()
            await cancel_once_listed(store.lead("election", "", lambda lock: lock.wait_lost(), ttl=600), lambda: direct.leader("election"))
            # The reply to the put never arrives.
            node.muting_key = "search#service/host-7"
            await cancel_once_listed(store.register("search", "host-7", "", ttl=600), lambda: direct.range(prefix="search#"))

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["watch", "observe", pytest.param("keyspace", marks=pytest.mark.slow)])
def test_stream_tells_idleness_from_an_outage(store, node, connect, kind):
    if kind == "keyspace":
        cluster = connect(node.address)
        store = cluster.create_keyspace("players")
        cluster.add_route("players", "", shards=1, replicas=1)
    stream = store.observe("election") if kind == "observe" else store.watch("idle")
    if kind == "observe":
        assert stream.next() is None

    def read():
        with pytest.raises(TimeoutError) as timeout:
            stream.next(0.01)
        return timeout.type

    assert read() is TimeoutError and stream.is_connected
    with outage(node, store):
        wait_for("the outage", lambda: read() is concurdb.Disconnected)
        assert not stream.is_connected
    wait_for("idleness", lambda: read() is TimeoutError and stream.is_connected)


@pytest.mark.filterwarnings("error::UserWarning")
def test_default_temporary_cluster_starts_without_a_warning():
    with concurdb.testing.TemporaryCluster(timeout=TIMEOUT_SECONDS) as servers, servers.connect(timeout=TIMEOUT_SECONDS) as cluster:
        cluster.namespace().put("k", "")


@pytest.mark.slow
def test_temporary_cluster_is_cleared_between_tests():
    with concurdb.testing.TemporaryCluster(timeout=TIMEOUT_SECONDS) as servers, servers.connect(timeout=TIMEOUT_SECONDS) as cluster:
        store, players = cluster.namespace(), cluster.create_keyspace("players")
        cluster.add_route("players", "eu/", shards=2, replicas=1)
        players.put("eu/1", "")
        store.put("k", "")
        lease = store.lease(600)

        servers.clear()
        assert not store.get("k")
        assert not players.get("eu/1")
        assert not lease.renew()
