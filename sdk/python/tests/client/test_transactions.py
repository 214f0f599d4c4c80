import asyncio
import contextlib
import os
import signal
import threading

import concurdb
import pytest
from client_support import ROOT, OnLoop, error_response, in_background, run, run_function, running_cluster
from concurdb import Compare, Delete, Put, Range, Txn

from testkit import TIMEOUT_SECONDS, wait_for

NAMES = ["eu", "us", "asia"]
WRITE, READ = Txn(success=[Put("k", "new")]), Txn(success=[Range("k")])
DENIED = error_response(403, 7, "etcdserver: permission denied")


@pytest.fixture(scope="module")
def bank(shared_node):
    with concurdb.connect(shared_node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        stores = [cluster.create_namespace(name, replicas=1, strategy="epaxos" if name == "asia" else "raft", per_key=name == "asia") for name in NAMES]
        for name in NAMES:
            cluster.set_txn_scope(name, "bank")
        yield stores


@pytest.fixture
def stores(bank, node, connect):
    for store in bank:
        store.delete("\0", end="\0")
    return list(map(connect(node.address).namespace, NAMES))


def transact(parts, home=None):
    if not isinstance(first := next(iter(parts)), OnLoop):
        return concurdb.transact(parts, home=home)
    call = concurdb.aio.transact({store._inner: part for store, part in parts.items()}, home=home and home._inner)
    return asyncio.run_coroutine_threadsafe(call, first._loop).result()


def versions(stores):
    return [sum(item.version for item in store.range("k")) for store in stores]


def replying(body):
    return b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body)


def test_all_parts_are_applied_or_none(stores):
    eu, us, asia = stores
    result = transact(dict.fromkeys(stores, WRITE))
    assert result and not result.pending and all(store.read_token() for store in stores)
    assert [result.revisions[store.name] for store in (eu, us)] == [store.get("k", level="causal").mod_revision for store in (eu, us)]
    for home in stores:
        result = transact({eu: WRITE, us: Txn([Compare.version("k", "==", 0)]), asia: WRITE}, home)
        assert not result and result.failed_namespace == "us"
    result = transact(dict.fromkeys(stores, Txn(success=[Range("k"), Delete("k")])))
    assert [result.reads[name][0].items[0].version for name in NAMES] == [1, 1, 1]
    assert versions(stores) == [0, 0, 0]


def test_contending_transactions_all_commit_in_one_order(stores):
    joins = [in_background(transact, dict.fromkeys(stores, Txn(success=[Put("k", str(n))])), stores[n % 3]) for n in range(9)]
    assert all(join() for join in joins)
    assert versions(stores) == [9] * 3 and len({store.get("k").value for store in stores}) == 1


@pytest.mark.parametrize("method", [b"prepare", b"commit", b"resolve"])
def test_lost_reply_applies_nothing_twice(node, stores, method):
    node.on_reply = lambda request, reply: b"" if b"txn/" + method in request and len(node.times(b"txn/" + method)) == 1 else reply
    assert transact(dict.fromkeys(stores[:2], WRITE))
    assert len(node.times(b"txn/" + method)) > 1 and versions(stores) == [1, 1, 0]


@pytest.mark.parametrize("method", [b"begin", b"prepare", b"commit", b"resolve"])
def test_step_is_repeated_if_its_replica_stops_before_responding(node, stores, method):
    stopped = error_response(500, 2, "concur: the request was executed, but its response could not be completed: etcdserver: server stopped")
    node.on_reply = lambda request, reply: stopped if b"txn/" + method in request and len(node.times(b"txn/" + method)) == 1 else reply
    assert transact(dict.fromkeys(stores[:2], WRITE))
    assert len(node.times(b"txn/" + method)) > 1 and versions(stores) == [1, 1, 0]


def hide_feature_level(node):
    node.on_reply = lambda request, reply: reply.replace(b"feature_level", b"ignored_field")


def test_earlier_release_gets_no_new_call(node, stores):
    hide_feature_level(node)
    assert transact(dict.fromkeys(stores, WRITE)) and list(transact(dict.fromkeys(stores, READ)).reads) == NAMES
    with pytest.raises(concurdb.Rejected, match="upgrade"):
        run_function(stores[0], lambda txn: txn.put("k", ""))
    assert not node.times(b"txn/lock") and not node.times(b"guard")


def test_lost_reads_are_repeated_only_without_writes(node, stores):
    eu, us, _ = stores
    hide_feature_level(node)
    transact({eu: READ, us: READ})
    for part, names in [(READ, ["eu", "us"]), (WRITE, ["eu"])]:
        node.reset()
        node.on_reply = lambda request, reply: b"" if b"txn/commit" in request and len(node.times(b"txn/commit")) <= 4 else reply
        assert list(transact({eu: part, us: READ}, us).reads) == names


def test_oversized_reads_are_rejected_at_once(node, stores):
    hide_feature_level(node)
    node.on_request = lambda request: replying(b'{"outcome":"COMMITTED"}') if b"txn/commit" in request else None
    with pytest.raises(concurdb.Rejected, match="size limit"):
        transact(dict.fromkeys(stores, READ))
    assert len(node.times(b"txn/commit")) == 1 and not any(store.call("concur/txn/list") for store in stores)


def test_rejected_commit_may_have_succeeded(node, stores):
    node.on_reply = lambda request, reply: DENIED if b"txn/commit" in request else reply
    assert transact(dict.fromkeys(stores, WRITE))
    assert node.times(b"txn/abort") and versions(stores) == [1, 1, 1]


@pytest.mark.parametrize("response", [DENIED, replying(b"{}")], ids=["refused", "forgotten"])
def test_unknown_outcome_leaves_the_parts_to_the_cluster(node, stores, response):
    node.on_reply = lambda request, reply: response if b"txn/commit" in request or b"txn/abort" in request else reply
    with pytest.raises(concurdb.OutcomeUnknown):
        transact(dict.fromkeys(stores, WRITE))
    assert not node.times(b"txn/resolve") and versions(stores) == [1, 1, 1]


def test_unresolved_part_is_pending(node, stores):
    eu, us, _ = stores
    node.on_request = lambda request: DENIED if b"txn/resolve" in request else None
    assert transact({eu: WRITE, us: WRITE}, us).pending == ["eu"]
    assert versions(stores) == [1, 1, 0]


def test_overdue_lock_is_a_conflict(node, stores):
    node.on_request = lambda request: replying(b'{"outcome":"CONFLICT"}') if b"txn/prepare" in request or b"txn/reserve" in request else None
    with pytest.raises(concurdb.Conflict):
        transact(dict.fromkeys(stores, WRITE))
    assert len(node.times(b"txn/reserve")) == len(node.times(b"txn/release")) == 3


def test_invalid_transaction_leaves_no_lock(node, stores, connect):
    eu, us, asia = stores
    cluster = connect(node.address)
    for store, part in [(us, Txn(failure=[Put("k", "")])), (us, Txn(success=[Put("k", ""), Range("k")])), (cluster.namespace(), WRITE)]:
        for home in (eu, store):
            with pytest.raises(concurdb.Rejected, match=f"namespace {store.name}"):
                transact({eu: WRITE, asia: WRITE, store: part}, home)
            assert not asia.call("concur/txn/list")
    for parts, home in [({eu: WRITE}, us), ({eu: WRITE, cluster.namespace("eu"): READ}, None), ({eu: Put("k", "")}, None)]:
        with pytest.raises((ValueError, TypeError), match="parts"):
            transact(parts, home)
    assert versions(stores) == [0, 0, 0]


def test_unsent_commit_leaves_no_lock(node, stores, connect):
    cluster = connect(node.address)
    eu, us = map(cluster.namespace, NAMES[:2])
    # Only the transaction must time out.
    cluster._inner._context.timeout = 1
    no_leader = error_response(503, 14, "etcdserver: no leader", "grpc-metadata-concur-not-applied: true")
    node.on_request = lambda request: no_leader if b"txn/commit" in request else None
    with pytest.raises(concurdb.Unavailable):
        transact({eu: WRITE, us: WRITE}, us)
    assert not node.times(b"txn/abort") and bool(node.times(b"txn/resolve")) == bool(node.times(b"txn/prepare"))


@pytest.mark.parametrize("method", [b"prepare", b"commit", b"resolve"])
@pytest.mark.parametrize("interruption", [KeyboardInterrupt, asyncio.CancelledError])
def test_interrupted_transaction_releases_its_locks(node, bank, method, interruption):
    ended, earlier = threading.Event(), versions(bank[:2])

    def interrupt_at_call(interrupt):
        def hold(request):
            if b"txn/" + method in request and len(node.times(b"txn/" + method)) == 1:
                interrupt()
                ended.wait(TIMEOUT_SECONDS)
                return b""

        node.on_request = hold

    async def main():
        task = asyncio.current_task()
        interrupt_at_call(lambda: task.get_loop().call_soon_threadsafe(task.cancel))
        async with concurdb.aio.connect(node.address, timeout=TIMEOUT_SECONDS) as cluster:
            await concurdb.aio.transact({await cluster.namespace(name): WRITE for name in NAMES[:2]})

    with pytest.raises(interruption), concurdb.connect(node.address, timeout=TIMEOUT_SECONDS) as cluster:
        if interruption is asyncio.CancelledError:
            asyncio.run(main())
        signal.signal(signal.SIGUSR1, signal.default_int_handler)
        interrupt_at_call(lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1))
        concurdb.transact({cluster.namespace(name): WRITE for name in NAMES[:2]})
    ended.set()
    has_committed = method == b"resolve"
    assert len(node.times(b"txn/resolve")) > has_committed and versions(bank[:2]) == [version + has_committed for version in earlier]


def test_large_snapshot_is_read_from_the_history(node, stores, bank):
    eu, us, _ = stores
    eu.txn(success=[Put(f"k{number}", "x" * 1000) for number in range(100)])
    options = [{}, {"reverse": True, "limit": 30}, {"count_only": True}]
    expected = [eu.range(prefix="k", **option) for option in options]

    def delete_before_pages(request):
        if b"kv/range" in request:
            bank[0].delete(prefix="k")
        return error_response(400, 11, "too large") if b'"limit":128' in request else None

    node.on_request = delete_before_pages
    assert transact({eu: Txn(success=[Range(prefix="k", **option) for option in options]), us: READ}).reads["eu"] == expected
    assert not bank[0].get("k0") and node.times(b'"limit":128')


def test_function_sees_its_own_writes_without_a_scope(store):
    def function(txn):
        txn.delete("a")
        txn.put("d", txn.get("b"))
        return txn.get_many(["a", "d", "d", "e"]), txn.range(prefix="", limit=2), txn.range("c", "e")

    store.txn(success=[Put(key, key) for key in "abc"])
    assert run_function(store, function) == ([None, b"b", b"b", None], {b"b": b"b", b"c": b"c"}, {b"c": b"c", b"d": b"b"})
    assert [item.key for item in store.range(prefix="")] == [b"b", b"c", b"d"]


@pytest.mark.parametrize("index", [0, 2], ids=["total", "per-key"])
def test_function_runs_again_after_each_change_of_its_reads(stores, bank, index):
    stores[index].txn(success=[Put(f"r{number}", "") for number in (1, 2, 3)])
    beyond_limit = Put("r9", "")
    changes = [Put("absent", ""), Put("r1", "new"), Put("r0", ""), Delete("r0"), beyond_limit]

    def function(source, target):
        source.get("absent")
        target.put("k", b" ".join(source.range(prefix="r", limit=2)))
        in_background(bank[index].txn, success=[changes.pop(0)])()

    run_function([stores[index], stores[1]], function)
    assert not changes and versions(stores) == [0, 1, 0] and not any(store.call("concur/txn/list") for store in stores)


def test_function_error_is_raised_only_after_consistent_reads(stores, bank):
    def function(eu, us):
        if not (first := eu.get("k")):
            concurdb.transact(dict.fromkeys(bank, WRITE))
        eu.delete("k")
        raise KeyError("consistent" if first == us.get("k") else "torn")

    with pytest.raises(KeyError, match="consistent"):
        run_function(stores[:2], function)
    assert versions(stores) == [1, 1, 1] and not any(store.call("concur/txn/list") for store in stores)


def test_function_stops_after_a_failed_read_or_an_unknown_outcome(node, stores):
    def function(txn):
        with contextlib.suppress(concurdb.Rejected):
            txn.get("k")
        txn.put("k", "")

    for path, error, version in [(b"kv/range", concurdb.PermissionDenied, 0), (b"txn/", concurdb.OutcomeUnknown, 1)]:
        node.on_reply = lambda request, reply, path=path: DENIED if path in request and b"txn/begin" not in request else reply
        with pytest.raises(error):
            run_function(stores[0], function)
        node.reset()
        assert versions(stores[:1]) == [version]


def test_slow_function_keeps_its_turn(node, store, direct):
    def function(txn):
        if txn.get("k") is None:
            direct.put("k", "")
        else:
            wait_for("two renewals", lambda: len(node.times(b"txn/reserve")) >= 3)
        txn.delete("k")

    run_function(store, function)
    assert not direct.get("k") and not direct.call("concur/txn/list")


def test_more_functions_than_slots_take_turns(node, stores, connect, monkeypatch):
    def increment(eu, us):
        eu.put("k", (us.get("k") or b"") + b"x")
        us.put("k", eu.get("k"))

    monkeypatch.setattr("concurdb._client.read_tokens.TRANSACTIONS_MAX", 3)
    stores = list(map(connect(node.address).namespace, NAMES[:2]))
    for join in [in_background(run_function, stores, increment) for _ in range(6)]:
        join()
    assert stores[0].get("k").value == b"x" * 6


def test_blocking_function_follows_python_conventions(direct):
    assert direct.run(lambda txn: threading.current_thread()) is threading.current_thread()
    with pytest.raises(StopIteration):
        direct.run(lambda txn: next(iter(txn.range(prefix=""))))
    with pytest.raises(TypeError, match="generator"):
        direct.run(lambda txn: (yield))
    with pytest.raises(RuntimeError, match="has ended"):
        direct.run(lambda txn: txn).put("k", "")
    with pytest.raises(concurdb.Rejected, match="4097 operations"):
        direct.run(lambda txn: [txn.delete(str(number)) for number in range(4097)])


@pytest.fixture(scope="module")
def protected_bank():
    """A node, and `root`'s stores. Each has a user of its own name, who may use only the key `k`."""
    with running_cluster(1, root_password="root") as servers:
        node = servers.proxies["n1"]
        with concurdb.connect(node.target, user="root", password="root", timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
            stores = [cluster.create_namespace(name, replicas=1) for name in NAMES[:2]]
            for store in stores:
                cluster.set_txn_scope(store.name, "bank")
                store.call("auth/role/add", name="teller")
                store.call("auth/role/grant", name="teller", perm={"permType": "READWRITE", "key": b"k"})
                store.call("auth/user/add", name=store.name, password="secret")
                store.call("auth/user/grant", user=store.name, role="teller")
            yield node, stores


def test_each_part_uses_its_own_credentials(protected_bank, connect):
    node, roots = protected_bank
    node.reset()
    for root in roots:
        root.delete("k")
    eu, us = (connect(node.address, user=name, password="secret").namespace(name) for name in NAMES[:2])
    with pytest.raises(concurdb.Unauthenticated, match="namespace us"):
        transact({eu: WRITE, connect(node.address, user="eu", password="secret").namespace("us"): WRITE}, eu)
    assert node.times(b"txn/") == node.times(b"txn/begin")
    for home in (eu, us):
        with pytest.raises(concurdb.PermissionDenied, match="namespace us"):
            transact({eu: WRITE, us: Txn(success=[Put("other", "")])}, home)
        assert not any(root.call("concur/txn/list") for root in roots)

    def end_tokens(request):
        if b"txn/commit" in request and len(node.times(b"txn/commit")) == 1:
            for root in roots:
                root.call("auth/user/changepw", name=root.name, password="secret")

    node.reset()
    node.on_request = end_tokens
    assert transact({eu: WRITE, us: WRITE}).pending == []
    assert len(node.times(b"admin/login")) >= 2 and versions(roots) == [1, 1]


def test_go_transactions(bank, node, protected_bank):
    environment = {**os.environ, "CGO_ENABLED": "0", "CONCUR_TEST_BANK": node.address, "CONCUR_TEST_PROTECTED_BANK": protected_bank[0].address}
    run("go", "test", "-count=1", "-run=OnARealCluster", cwd=ROOT / "sdk/go", env=environment)
    assert all(store.get("go") for store in bank)


def test_home_of_a_function_is_the_store_of_its_first_write(stores, node):
    for first, second in (stores[:2], stores[1::-1]):
        requests = []
        node.on_request = requests.append
        run_function([second, first], lambda second, first: (first.put("first", ""), second.put("second", "")))
        assert {b"Zmlyc3Q=" in request for request in requests if b"txn/commit" in request} == {True}


def test_write_that_is_not_awaited_commits_nothing(bank, shared_node):
    async def transfer(txn):
        await txn.put("debit", "")
        txn.put("credit", "").close()

    async def main():
        async with concurdb.aio.connect(shared_node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
            await (await cluster.namespace("eu")).run(transfer)

    with pytest.raises(RuntimeError, match="has not awaited"):
        asyncio.run(main())
    assert not bank[0].get("debit")
