import asyncio
import os

import concurdb
import pytest
from client_support import ROOT, OnLoop, error_response, in_background, run, running_cluster
from concurdb import Compare, Delete, Put, Range, Txn

NAMES = ["eu", "us", "asia"]
WRITE, READ = Txn(success=[Put("k", "new")]), Txn(success=[Range("k")])
DENIED = error_response(403, 7, "etcdserver: permission denied")


@pytest.fixture(scope="module")
def bank(shared_node):
    with concurdb.connect(shared_node.target, timeout=60, endpoints_only=True) as cluster:
        stores = [cluster.create_namespace(name, replicas=1, strategy="epaxos" if name == "asia" else "raft", per_key=name == "asia") for name in NAMES]
        for name in NAMES:
            cluster.set_txn_scope(name, "bank")
        yield stores


@pytest.fixture
def stores(bank, node, connect):
    for store in bank:
        store.delete(prefix="")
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


def test_lost_reads_are_repeated_only_without_writes(node, stores):
    eu, us, _ = stores
    for part, names in [(READ, ["eu", "us"]), (WRITE, ["eu"])]:
        node.reset()
        node.on_reply = lambda request, reply: b"" if b"txn/commit" in request and len(node.times(b"txn/commit")) <= 4 else reply
        assert list(transact({eu: part, us: READ}, us).reads) == names


def test_oversized_reads_are_rejected_at_once(node, stores):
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


@pytest.fixture(scope="module")
def protected_bank():
    """A node, and `root`'s stores. Each has a user of its own name, who may use only the key `k`."""
    with running_cluster(1, root_password="root") as servers:
        node = servers.proxies["n1"]
        with concurdb.connect(node.target, user="root", password="root", timeout=60, endpoints_only=True) as cluster:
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
    assert not node.times(b"txn/")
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
