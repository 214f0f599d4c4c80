"""Large transactions, expiry, moves, guards and erasure, across the shards of a keyspace."""

import re
from datetime import UTC, datetime, timedelta

import concurdb
import pytest
from client_support import error_response, run_function, running_cluster
from concurdb import Entry, Put

from testkit import TIMEOUT_SECONDS, wait_for

LOCK = "us/{billing}"
DENIED = error_response(403, 7, "etcdserver: permission denied")


@pytest.fixture(scope="module")
def writer(shared_node):
    with concurdb.connect(shared_node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        keyspace = cluster.create_keyspace("users")
        for prefix, shards in (("eu/", 2), ("us/", 1)):
            cluster.add_route("users", prefix, shards=shards, replicas=1)
        yield keyspace


@pytest.fixture
def users(writer, node, connect):
    writer.delete("\0", end="\0", per_shard=True)
    return connect(node.address).keyspace("users")


def keys(keyspace, prefix=""):
    return [item.key.decode() for item in keyspace.range(prefix=prefix)]


@pytest.mark.parametrize("count", [150, pytest.param(2000, marks=pytest.mark.slow)])
def test_move_takes_all_keys_and_their_lifetimes(users, count):
    assert users.txn(success=[Put(f"us/{{bob}}/{number}", "book") for number in range(count)])
    users.put("us/{bob}/session", "", ttl=600)

    assert run_function(users, lambda txn: txn.move("us/{bob}/", "eu/{bob}/")) == count + 1
    assert not keys(users, "us/")
    entries = run_function(users, lambda txn: txn.entries(prefix="eu/{bob}/"))
    assert 0 < entries.pop(b"eu/{bob}/session").ttl <= 600
    assert list(entries.values()) == [Entry(b"book")] * count


def test_refused_move_buffers_nothing(users, monkeypatch):
    def move(txn):
        with pytest.raises(ValueError, match="overlap"):
            txn.move("us/{bob}/", "us/{bob}/old/")
        with pytest.raises(concurdb.Rejected, match="not empty"):
            txn.move("us/{bob}/", "eu/{ada}/")
        with pytest.raises(concurdb.Rejected, match="ordinary lease"):
            txn.move("us/{bob}/", "eu/{bob}/")
        with monkeypatch.context() as patch, pytest.raises(concurdb.Rejected, match="at most 1 keys"):
            patch.setattr("concurdb._client.txn_function.OPERATIONS_MAX", 1)
            txn.move("us/{bob}/", "eu/{bob}/", convert_leases=True)

    with users.shard("us/{bob}").lease(600) as lease:
        users.txn(success=[Put("us/{bob}/a", ""), Put("us/{bob}/b", "", lease=lease.id), Put("eu/{ada}/a", "")])
        run_function(users, move)
        assert keys(users) == ["eu/{ada}/a", "us/{bob}/a", "us/{bob}/b"]
        run_function(users, lambda txn: txn.move("us/{bob}/", "eu/{bob}/", convert_leases=True))
    assert 0 < run_function(users, lambda txn: txn.entry("eu/{bob}/b")).ttl <= 600


def test_keys_expire_in_every_shard_unless_overwritten(users):
    def function(txn):
        for key in ("eu/{a}", "eu/{d}", "us/{a}"):
            txn.put(key, "", ttl=0.5)
        assert txn.entry("us/{a}") == Entry(b"", ttl=1)

    assert users.shard("eu/{a}").name != users.shard("eu/{d}").name
    first = users.put("us/{b}", "first", ttl=600)
    second = users.put("us/{b}", "second", ttl=1, previous=True)
    assert second.previous.mod_revision == first.revision
    users.put("us/{b}", "kept")
    run_function(users, function)
    wait_for("the expiry", lambda: keys(users) == ["us/{b}"])


def test_earlier_release_gets_no_ttl_and_no_large_part(users, node):
    node.on_reply = lambda request, reply: re.sub(rb'"feature_level":\d', b'"feature_level":6', reply)
    for function in (lambda txn: txn.put("eu/1", "", ttl=60), lambda txn: [txn.delete(f"us/{n}") for n in range(129)]):
        with pytest.raises(concurdb.Rejected, match="feature level 7"):
            run_function(users, function)
    assert node.times(b"txn/") == node.times(b"txn/begin")


def test_function_deletes_a_range_and_sees_that(users):
    def function(txn):
        txn.put("eu/new", "")
        counts = [txn.delete(prefix="eu/"), txn.delete_range(prefix="eu/")]
        txn.put("eu/2", "again")
        return counts, txn.get("eu/1"), txn.range(prefix="eu/")

    users.txn(success=[Put(key, "old") for key in ("eu/1", "eu/2", "us/1")])
    assert run_function(users, function) == ([3, 0], None, {b"eu/2": b"again"})
    assert keys(users) == ["eu/2", "us/1"]


def test_guard_fences_a_write_in_another_shard(users):
    with users.shard(LOCK).campaign(LOCK, "worker-1") as leader:
        assert users.txn(leader.guard, [Put("eu/{ada}/invoice", "1")])
    assert not users.txn(leader.guard, [Put("eu/{ada}/invoice", "2")])
    assert users.get("eu/{ada}/invoice").value == b"1"


@pytest.mark.parametrize("key", ["eu/{ada}/invoice", "us/{bob}/invoice"])
def test_lock_that_is_lost_during_the_function_ends_it(users, writer, monkeypatch, key):
    runs = []

    def bill(txn):
        txn.require(lock)
        txn.put(key, str(len(runs)))
        runs.append(txn)
        if len(runs) > 1:
            writer.shard(LOCK).call("concur/locks/session/close", lease=lock.lease_id)

    async def never_notice(_):
        """Only the guard reveals the loss."""

    monkeypatch.setattr("concurdb._client.lock.Lock._monitor", never_notice)
    lock = users.shard(LOCK).lock(LOCK, ttl=600)
    run_function(users, bill)
    with pytest.raises(concurdb.LockLost):
        run_function(users, bill)

    assert len(runs) == 2
    assert users.get(key).value == b"0"
    assert not lock.held
    assert not writer.shard(LOCK).call("concur/txn/list")


def test_required_locks_share_one_namespace_through_any_object(users, node, connect):
    others = connect(node.address).keyspace("users")
    with others.shard(LOCK).lock(LOCK) as lock, users.shard("eu/{a}").lock("eu/{a}") as distant:
        run_function(users, lambda txn: (txn.require(lock), txn.put("us/1", "")))
        with pytest.raises(concurdb.Rejected, match="only one namespace"):
            run_function(users, lambda txn: (txn.require(lock), txn.require(distant), txn.put("us/2", "")))
        with pytest.raises(TypeError, match="`lock` or `campaign`"):
            run_function(users, lambda txn: txn.require(lock.guard))
    assert keys(users) == ["us/1"]


def test_erasure_deletes_at_once_and_keeps_history_until_later(users):
    users.txn(success=[Put(key, "") for key in ("eu/{a}", "eu/{d}", "us/{a}")])
    revision = users.get("eu/{a}").mod_revision
    assert users.erase(prefix="eu/", dry_run=True).count == 2
    users.erase(prefix="us/", within=86_400, history_only=True)

    erasure = users.erase(prefix="eu/", within=timedelta(days=1))
    assert erasure.count == 2
    assert erasure.deadline > datetime.now(UTC) + timedelta(hours=23)
    assert keys(users) == ["us/{a}"]
    assert users.shard("eu/{a}").range("eu/{a}", revision=revision)
    with pytest.raises(concurdb.OperationPending):
        erasure.wait(0)


def test_erasure_that_misses_a_shard_is_repeated_under_its_receipt(users, node):
    users.txn(success=[Put(key, "") for key in ("eu/{a}", "eu/{d}")])
    receipt, shard = concurdb.new_receipt(), users.shard("eu/{a}").name.encode()
    node.on_request = lambda request: DENIED if b"admin/erase" in request and shard in request else None
    with pytest.raises(concurdb.OutcomeUnknown, match=receipt):
        users.erase(prefix="eu/", within=86_400, receipt=receipt)

    node.reset()
    erasure = users.erase(prefix="eu/", within=86_400, receipt=receipt)
    assert (erasure.receipt, erasure.count) == (receipt, 2)
    users.erase("eu/{a}", within=86_400, all_shards=True)
    assert len(node.times(b"admin/erase")) == 4
    with pytest.raises(concurdb.NothingErased):
        users.erase(prefix="eu/absent", within=86_400)


def test_invalid_arguments_send_nothing(users, node):
    node.reset()
    for options in ({"prefix": ""}, {"key": ""}, {"key": "eu/1", "within": -1}, {"key": "eu/1", "within": "1d"}, {"key": "eu/1", "receipt": "7"}):
        with pytest.raises(ValueError):
            users.erase(**options)
    for options in ({"ttl": 0}, {"ttl": float("nan")}, {"ttl": "1"}, {"ttl": 1, "lease": 1}):
        with pytest.raises(ValueError, match="ttl"):
            run_function(users, lambda txn, options=options: txn.put("eu/1", "", **options))
    assert not node.requests


@pytest.mark.slow
def test_only_the_root_of_a_namespace_erases_and_waits():
    with running_cluster(1, root_password="root") as servers:
        with concurdb.connect(servers.endpoints, user="root", password="root", timeout=TIMEOUT_SECONDS) as cluster:
            cluster.create_namespace("tenant", replicas=1).put("k", "")
        servers.add_user("tenant", "owner", "secret")
        servers.call("auth/user/add", {"name": "clerk", "password": "secret"}, "tenant")

        with concurdb.connect(servers.endpoints, user="clerk", password="secret", timeout=600) as cluster:
            with pytest.raises(concurdb.PermissionDenied):
                cluster.namespace("tenant").erase("k")
        with concurdb.connect(servers.endpoints, user="owner", password="secret", timeout=TIMEOUT_SECONDS) as cluster:
            erasure = cluster.namespace("tenant").erase("k")
            erasure.wait(TIMEOUT_SECONDS)
        assert erasure.count == 1


@pytest.mark.slow
def test_stranger_cannot_erase_in_a_namespace_without_users():
    with running_cluster(1) as servers:
        servers.run("namespace create open --replicas 1")
        servers.add_user("", "root", "root")
        servers.call("auth/enable", {})
        with concurdb.connect(servers.endpoints, user="clerk", password="secret", timeout=TIMEOUT_SECONDS) as cluster:
            with pytest.raises(concurdb.PermissionDenied, match="needs an operator"):
                cluster.namespace("open").erase("k")
