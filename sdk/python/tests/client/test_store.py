"""Keys, transactions, read tokens and retries."""

import asyncio
import itertools

import concurdb
import pytest
from client_support import error_response, in_background
from concurdb import Compare, Delete, Put, Range, Txn

from testkit import TIMEOUT_SECONDS, free_port, wait_for

NOT_APPLIED = "grpc-metadata-concur-not-applied: true"


def test_fenced_write_reaches_a_watch(store):
    with store.watch(prefix="order/") as events, store.lock("report") as lock:
        result = store.txn(lock.guard, [Put("order/1", "é")])
        event = next(events)
    assert (event.key, event.value, event.revision) == (b"order/1", "é".encode(), result.revision)
    assert not store.txn(lock.guard, [Delete("order/1")])
    for level in ["strong", "bounded=2s", "causal", "monotonic", "read-your-writes", "eventual"]:
        assert store.get("order/1", level=level).mod_revision == result.revision


def test_both_clients_have_the_same_methods():
    for name in concurdb.aio.__all__:
        blocking, asynchronous = ({item for item in dir(getattr(module, name)) if item[0] != "_"} for module in (concurdb, concurdb.aio))
        assert blocking == asynchronous


def test_ranges_select_binary_keys(store):
    keys = [b"\0", b"a", b"a\xff", b"a\xff\xff", b"b", b"\xff\xff"]
    revisions = [store.put(key, b"").revision for key in keys]
    for prefix in [b"", b"a", b"a\xff", b"\xff", b"c"]:
        assert [item.key for item in store.range(prefix=prefix)] == [key for key in keys if key.startswith(prefix)]
    page = store.range("", "b", limit=1, reverse=True)
    assert (page.items[0].key, page.count, page.more) == (keys[3], 4, True)
    assert store.range(prefix="", revision=revisions[1], count_only=True).count == 2
    assert store.put("a", "new", previous=True).previous.value == b""
    assert store.range("a", keys_only=True).items[0].value == b""
    assert [item.key for item in store.delete(prefix="a", previous=True).previous] == keys[1:4]
    assert store.get("a") is None
    store.compact(revisions[-1])
    with pytest.raises(concurdb.Compacted):
        store.txn(success=[Put("k", ""), Range("a", revision=revisions[0])])


def test_transaction_returns_the_results_of_its_branch(store):
    revision = store.put("k", "v").revision
    true = [Compare.value("k", "!=", ""), Compare.version("absent", "==", 0), Compare.mod_revision("k", ">", 0), Compare.lease("k", "==", 0)]
    nested = Txn([Compare.create_revision("k", "<", revision)], [Put("a", "")], [Range("k"), Put("b", "")])
    inner, deleted = store.txn(true, iter([nested, Delete("k")])).results
    assert (inner.succeeded, inner.results[0].items[0].value, deleted.count) == (False, b"v", 1)
    assert [item.key for item in store.range(prefix="")] == [b"b"]


def test_large_values_pass_or_are_rejected(connect, node):
    store, value = connect(node.target, endpoints_only=True).namespace(), bytes(range(256)) * 4096
    with store.watch("large") as events:
        store.put("large", value)
        assert store.get("large").value == next(events).value == value
    for factor in (2, 16):
        with pytest.raises(concurdb.Rejected):
            store.put("large", value * factor)


def test_bad_input_is_refused(store, connect, node):
    for endpoints in ["", [], "a:b", "ftp://a", "u:p@a", "https://a,http://b"]:
        with pytest.raises(ValueError):
            connect(endpoints)
    for error, call in [
        (ValueError, lambda: store.delete()),
        (ValueError, lambda: store.delete("k", prefix="")),
        (ValueError, lambda: store.delete(prefix="")),
        (ValueError, lambda: store.delete_range("", "z")),
        (ValueError, lambda: store.erase("", end="z", within=60)),
        (ValueError, lambda: store.txn(success=[Delete(prefix="")])),
        (ValueError, lambda: store.run(lambda txn: txn.delete(prefix=""))),
        (TypeError, lambda: store.delete("a", "z")),
        (TypeError, lambda: store.put("k", 3)),
        (ValueError, lambda: store.get("k", level="strong\r\nx: y")),
        (ValueError, lambda: store.merge_token("01\r\n23")),
        (TypeError, lambda: store.put("k", "v", lease="7")),
        (TypeError, lambda: connect(node.address).admin("erase", key="user")),
        (TypeError, lambda: connect(node.address).update_namespace("default", lead="n1")),
        (ValueError, lambda: store.lease(2.5)),
        (ValueError, lambda: store.lock("k", wait=None)),
        (ValueError, lambda: store.watch("")),
        (ValueError, lambda: store.watch("k", revision=-1)),
        (TypeError, lambda: store.txn([Put("k", "")])),
        (TypeError, lambda: store.txn([], [Compare.version("k", "==", 0)])),
        (concurdb.Rejected, lambda: store.merge_token("0123")),
        (concurdb.Rejected, lambda: store.put("", "v")),
        (concurdb.Rejected, lambda: store.lock("k", limit=0)),
        (concurdb.NotFound, lambda: store.put("k", "v", lease=7)),
        (concurdb.NotFound, lambda: connect(node.address).namespace("missing")),
        (concurdb.Unavailable, lambda: connect(f"127.0.0.1:{free_port()}", timeout=0.2).namespace()),
    ]:
        with pytest.raises(error):
            call()
    assert store.range(prefix="", level="causal").count == 0


@pytest.mark.parametrize(
    "reply",
    [b"", b"garbage", b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{", error_response(503, 14, "gateway"), error_response(429, 8, "gateway")],
    ids=["dropped", "garbage", "truncated", "503", "429"],
)
def test_unconfirmed_write_is_unknown_and_not_repeated(store, node, direct, reply):
    node.on_reply = lambda request, original: reply if b"kv/put" in request else original
    with pytest.raises(concurdb.OutcomeUnknown):
        store.put("k", "v")
    assert direct.get("k").version == len(node.times(b"kv/put")) == 1


def test_node_without_the_api_is_not_a_missing_namespace(connect, node):
    node.on_request = lambda _: error_response(404, 5, "Not Found")
    with pytest.raises(concurdb.Rejected, match="upgrade the node") as caught:
        connect(node.address).namespace()
    assert not isinstance(caught.value, concurdb.NotFound)


def test_read_and_unsent_write_are_repeated(store, node):
    replies = iter([b"", b"garbage"])
    node.on_reply = lambda _, original: next(replies, original)
    assert store.get("k") is None
    node.cut_connections()
    store.put("k", "v")
    assert store.get("k").version == 1


def test_overload_is_retried_after_the_pushback(store, node, connect):
    overload = error_response(429, 8, "etcdserver: too many requests", NOT_APPLIED, "grpc-retry-pushback-ms: 300")
    replies = iter([overload] * 2)
    node.on_request = lambda request: next(replies, None) if b"kv/put" in request else None
    store.put("k", "v")
    assert [later - earlier >= 0.3 for earlier, later in itertools.pairwise(node.times(b"kv/put"))] == [True, True]
    replies = itertools.repeat(overload.replace(b"300", b"9000"))

    # On a busy machine, a short timeout may end before the put has a response.
    def is_reported():
        with pytest.raises((concurdb.Overloaded, concurdb.Unavailable, concurdb.OutcomeUnknown)) as failure:
            connect(node.address, timeout=3).namespace().put("k", "v")
        return failure.type is concurdb.Overloaded

    wait_for("the overload to be reported", is_reported)
    assert store.get("k").version == 1


def test_threads_lose_no_update(store):
    def increment():
        for _ in range(10):
            while not store.txn([Compare.version("n", "==", (item := store.get("n")).version)], [Put("n", str(int(item.value) + 1))]):
                pass

    store.put("n", "0")
    for join in [in_background(increment) for _ in range(4)]:
        join()
    assert store.get("n").value == b"40"


def test_concurrent_calls_keep_connections_and_tokens_bounded(node, direct):
    async def main():
        async with concurdb.aio.connect(node.address, timeout=TIMEOUT_SECONDS) as cluster:
            store = await cluster.namespace()
            await asyncio.gather(*[store.put("k", "v") for _ in range(500)])
            assert len(node.connections) <= 65
            return await store.read_token()

    direct.merge_token(asyncio.run(main()))
    assert direct.get("k", level="causal").version == 500
    assert 1 < max(request.count(b"concur-token") for _, request in node.requests) <= 65
    wait_for("the connections to close", lambda: not node.connections)


@pytest.mark.parametrize(("characters_max", "tokens_max"), [(150, 5), (10, 2)])
def test_tokens_that_exceed_a_request_are_folded(store, node, direct, monkeypatch, characters_max, tokens_max):
    monkeypatch.setattr("concurdb._client.read_tokens._BATCH_CHARACTERS_MAX", characters_max)
    store.get("k")
    writers = [in_background(lambda: [store.put("k", "v") for _ in range(3)]) for _ in range(20)]
    for join in writers:
        join()

    direct.merge_token(store.read_token())
    assert direct.get("k", level="causal").version == 60
    assert max(request.count(b"concur-token") for _, request in node.requests) <= tokens_max
