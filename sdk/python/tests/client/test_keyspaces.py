import functools
import itertools
import json
import os
import subprocess

import concurdb
import pytest
from client_support import ROOT, error_response, in_background, lead, run, run_function
from concurdb import Compare, Delete, Put, Range, Txn
from concurdb._client.messages import Span
from concurdb._client.routes import RouteMap

from testkit import TIMEOUT_SECONDS, wait_for

KEYS = sorted(f"{route}/{number}".encode() for route in ("eu", "us") for number in range(15))


@pytest.fixture(scope="module")
def writer(shared_node):
    with concurdb.connect(shared_node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        keyspace = cluster.create_keyspace("players")
        for prefix, shards in (("eu/", 3), ("us/", 2)):
            cluster.add_route("players", prefix, shards=shards, replicas=1)
        yield keyspace


@pytest.fixture
def players(writer, node, connect):
    writer.delete_range("\0", end="\0")
    writer.txn(success=[Put(key, "old") for key in KEYS])
    return connect(node.address).keyspace("players")


def keys(items):
    return [item.key for item in items]


def test_routing_matches_the_shared_vectors():
    def span(*texts):
        return Span(*(text.encode("latin-1") for text in texts))

    vectors = json.loads((ROOT / "tests/sdk/routing.json").read_text())
    routes = RouteMap({prefix.encode("latin-1"): shards for prefix, shards in vectors["routes"].items()})
    for whole, *rows in vectors["cases"]:
        assert routes.split(span(*whole)) == {shard: span(key, end) for shards, key, end in rows for shard in shards.split()}


def test_strong_range_takes_two_rounds_without_locks(players, writer, node):
    def count_requests(**options):
        node.reset()
        players.range(**options)
        return len(node.requests)

    def write_another_key(request):
        if b"revalidate" in request:
            writer.txn(success=[Put(f"eu/x{number}", "") for number in range(10)])

    players.range(prefix="eu/")
    assert count_requests(prefix="eu/") == 2
    assert count_requests(prefix="eu/", level="eventual") == 1
    assert count_requests(prefix="eu/{ada}/") == 1
    node.on_request = write_another_key
    assert players.range("eu/0", "eu/a").count == 15
    assert not node.times(b"lock")


@pytest.mark.parametrize("options", [{}, {"limit": 1}, {"keys_only": True}, {"count_only": True}])
def test_strong_range_is_repeated_with_locks_after_a_change(players, writer, node, options):
    def create_and_delete_key(request):
        if b"revalidate" in request:
            writer.put("eu/brief", "")
            writer.delete("eu/brief")

    node.on_request = create_and_delete_key
    assert players.range(prefix="eu/", **options).count == 15
    assert node.times(b'"lock"')


def test_ranges_are_ordered_and_limited(players):
    for reverse, limit, atomic in itertools.product([False, True], [0, 7, 30], [False, True]):
        result = players.range(prefix="", reverse=reverse, limit=limit, atomic=atomic)
        assert (keys(result), result.count, result.more) == (sorted(KEYS, reverse=reverse)[: limit or None], 30, limit == 7)
    for atomic in (False, True):
        result = players.range(prefix="eu/", count_only=True, limit=1, atomic=atomic)
        assert (result.items, result.count, result.more) == ([], 15, False)
        assert not players.range("eu/9", "eu/1", atomic=atomic)
        with pytest.raises(concurdb.Rejected, match="no route"):
            players.range(prefix="asia/", atomic=atomic)
    assert players.delete("eu/9").count == 1 and players.delete_range("eu/8", "us/1") == 2
    assert players.delete_range("eu/7", "us/10", per_shard=True) == 2


@pytest.mark.parametrize("kind", ["store", "keyspace"])
def test_store_and_keyspace_delete_and_page_alike(players, store, kind):
    target = store if kind == "store" else players
    target.txn(success=[Put(key, "old") for key in KEYS])
    pages = target.pages(prefix="", page_keys=4, reverse=True)
    items = next(pages)

    deleted = target.delete(prefix="eu/", previous=True)
    assert deleted.count == 15
    assert keys(deleted.previous) == KEYS[:15]
    for delete in (target.delete, target.delete_range):
        with pytest.raises(ValueError, match="not empty"):
            delete(prefix="")
    assert target.delete("us/0", end="us/10").count == 2
    assert target.delete_range(prefix="us/") == 13

    while page := next(pages, None):
        items += page
    assert keys(items) == KEYS[::-1]


@pytest.mark.parametrize("reverse", [False, True])
def test_pages_keep_their_revisions_through_writes_and_errors(players, writer, node, reverse):
    pages = players.pages(prefix="", page_keys=2, reverse=reverse)
    items = next(pages)
    writer.delete_range("\0", end="\0")
    node.on_request = lambda request: error_response(403, 7, "etcdserver: permission denied")
    with pytest.raises(concurdb.PermissionDenied):
        next(pages)
    node.reset()
    while page := next(pages, None):
        items += page
    assert keys(items) == sorted(KEYS, reverse=reverse)
    with players.watch(prefix="", cursor=pages.cursor, previous=True) as events:
        assert sorted(next(events).previous.key for _ in KEYS) == KEYS


def test_one_tag_needs_one_request(players, node):
    result = players.txn([Compare.version("eu/{a}1", "==", 0)], [Range(prefix="eu/{a}"), Put("eu/{a}1", ""), Put("eu/{a}2", "")])
    assert result and result.reads[0].count == 0 and players.range(prefix="eu/{a}").count == 2
    assert len(node.times(b"/v3/kv/")) == 2 and not node.times(b"admin/locate")


def test_transaction_merges_reads_and_attaches_a_lease(players):
    assert not players.txn([Compare.value("us/1", "==", "other")], [Delete("eu/1")])
    for leased, other in itertools.permutations(["eu/x", "us/x"]):
        with players.shard(leased).lease(60) as lease:
            result = players.txn(success=[Range("eu/1"), Range("eu/9", "us/1", limit=1), Put(leased, "", lease=lease.id), Put(other, "")])
            assert list(map(keys, result.reads)) == [[b"eu/1"], [b"eu/9"]]
        assert players.get(other) and not players.get(leased)


def test_oversized_read_in_one_shard_becomes_a_snapshot(players, node):
    node.on_request = lambda request: error_response(400, 11, "too large") if b"kv/txn" in request else None
    assert keys(players.range("eu/1", atomic=True)) == [b"eu/1"]


def test_function_chooses_the_home_of_its_lease(players):
    for leased, other in itertools.permutations(["eu/x", "us/x"]):
        with players.shard(leased).lease(60) as lease:
            run_function(players, lambda txn, leased=leased, other=other: (txn.put(other, ""), txn.put(leased, "", lease=lease.id)))
            assert players.range(prefix="", atomic=True).count == len(KEYS) + 2
        assert players.get(other) and not players.get(leased)


def test_range_beyond_one_route_notices_a_new_route(node, connect):
    cluster = connect(node.address)
    growing = cluster.create_keyspace(f"growing-{len(cluster.namespaces())}")
    cluster.add_route(growing.name, "a", shards=1, replicas=1)

    def function(txn):
        if not (found := txn.range(prefix="")):
            cluster.add_route(growing.name, "b", shards=1, replicas=1)
            growing.put("b", "")
        return found

    assert run_function(growing, function) == {b"b": b""}
    with pytest.raises(concurdb.Rejected, match="beyond one route"):
        run_function(growing, lambda txn: txn.put("a", str(txn.range(prefix=""))))


def test_deletion_reports_a_route_that_it_has_missed(node, connect):
    with concurdb.connect(node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as admin:
        name = admin.create_keyspace(f"missed-{len(admin.namespaces())}").name
        admin.add_route(name, "a", shards=1, replicas=1)

        def add_route(request):
            if b"kv/txn" in request:
                admin.add_route(name, "b", shards=1, replicas=1)

        node.on_request = add_route
        with pytest.raises(concurdb.OutcomeUnknown, match="was applied, but may have missed"):
            connect(node.address).keyspace(name).delete_range("\0", end="\0")


def test_invalid_calls_send_no_key(players, node, connect):
    for steps in ([Put("eu/1", ""), Range("eu/1")], [Txn()], [Range("eu/1", revision=1)], [Delete("eu/1", previous=True)], [Range("eu/1", limit=-1)]):
        with pytest.raises(ValueError):
            players.txn(success=steps)
    with pytest.raises(concurdb.Rejected, match="no route"):
        players.txn(success=[Put("eu/1", ""), Put("asia/1", "")])
    for cursor, error in (("a=0", ValueError), ("a=1,a=2", ValueError), ("other.000=1", concurdb.NamespaceReplaced)):
        with pytest.raises(error, match="cursor"):
            players.watch(prefix="", cursor=cursor)
    with pytest.raises(concurdb.NotFound):
        connect(node.address).keyspace("missing")
    assert len(node.requests) == len(node.times(b"keyspace/locate"))


def test_cursor_ahead_of_its_shard_is_rejected(players):
    shard, revision = players.shard("eu/1").name, players.put("eu/1", "").revision
    players.watch("eu/1", cursor=f"{shard}={revision + 1}").close()
    with pytest.raises(concurdb.NamespaceReplaced, match="another history"):
        players.watch("eu/1", cursor=f"{shard}={revision + 2}")
    with pytest.raises(concurdb.Rejected, match="no route"):
        players.watch(prefix="asia/")


def test_idle_cursor_advances_and_a_compacted_one_fails(players, writer):
    with players.watch(prefix="eu/idle") as events:
        first, shard, revision = events.cursor, writer.shard("eu/1"), [writer.put("eu/1", "").revision for _ in range(3)][-1]
        shard.compact(revision)
        wait_for("progress", lambda: f"{shard.name}={revision + 1}" in events.cursor)
        join = in_background(next, events, None)
    assert join() is None
    with pytest.raises(concurdb.Compacted):
        next(players.watch(prefix="eu/idle", cursor=first))


def store_moved_fence(address, shard, copy):
    """Leaves a shard as the source of a finished `keyspace copy` of release 0.1.2. The JSON API lacks that command."""
    # The header, no sender or store, `AdvanceFence` from token 0 to 1, the state `Moved`, and an empty transaction.
    command = bytes([1, 17, 0, 0, 0, 13, 0, 1, 1, 4, len(copy)]) + copy.encode() + bytes(3)
    request = bytes([0x0A, len(shard)]) + shard.encode() + bytes([0x22, len(command)]) + command
    curl = ["curl", "-sS", "--noproxy", "*", "--http2-prior-knowledge", "-H", "content-type: application/grpc", "--data-binary", "@-"]
    frame = len(request).to_bytes(5) + request
    reply = subprocess.run([*curl, f"http://{address}/concur.v1.Concur/Execute"], input=frame, capture_output=True, check=True)
    return copy.encode() in reply.stdout


@pytest.fixture(scope="module")
def copied(shared_node):
    with concurdb.connect(shared_node.target, timeout=TIMEOUT_SECONDS) as cluster:
        cluster.create_keyspace("copied")
        cluster.add_route("copied", "", shards=2, replicas=1)
        for shard in cluster.namespaces():
            if shard.name.startswith("copied."):
                wait_for("the fence", functools.partial(store_moved_fence, shared_node.target, shard.name, "copied copy"))
        yield cluster.keyspace("copied")


def test_copied_keyspace_is_read_only(copied):
    with pytest.raises(concurdb.ReadOnly):
        copied.put("k", "")
    with pytest.raises(concurdb.ReadOnly):
        copied.delete_range("\0", end="\0")
    with pytest.raises(concurdb.ReadOnly):
        copied.range(prefix="", atomic=True)
    for read in (lambda: copied.get("k", level="eventual"), lambda: copied.range("k", atomic=True), lambda: copied.watch(prefix="").next(60)):
        with pytest.raises(concurdb.ReadOnly, match="moved to the keyspace `copy`"):
            read()


def test_cache_of_a_shard_needs_a_prefix_within_that_shard(players):
    players.put("eu/{x}/name", "Ada")
    shard = players.shard("eu/{x}/")
    with shard.cache("eu/{x}/") as cache:
        assert cache.get("eu/{x}/name") == b"Ada"

    foreign = next(prefix for tag in "abcdef" if players.shard(prefix := f"eu/{{{tag}}}/").name != shard.name)
    for prefix in ("", "eu/", "eu/{x", foreign):
        with pytest.raises(concurdb.Rejected, match="other shards"):
            shard.cache(prefix)


def test_locks_elections_and_services_are_in_the_shard_of_their_name(players):
    for name in ("eu/{a}", "eu/{d}/report", "us/{100% é}"):
        with players.lock(name) as lock:
            assert players.check(lock.sequencer) and players.get(name).lease == lock.lease_id
        assert not players.check(lock.sequencer)

    with players.observe("eu/{cron}") as leaders, players.campaign("eu/{cron}", "one"):
        assert next(leaders) in (None, players.leader("eu/{cron}")) and players.leader("eu/{cron}").value == b"one"
    assert lead(players, "eu/{cron}", "two", lambda lock: run_function(players, lambda txn: txn.require(lock) or "done")) == "done"
    with players.register("eu/{search}", "one", "here"), players.discover("eu/{search}") as discovery:
        assert discovery.instances() == {"one": b"here"}


def test_name_that_could_span_shards_is_refused_before_any_lease(players, node):
    calls = [("lock",), ("campaign", ""), ("leader",), ("observe",), ("register", "one", ""), ("discover",)]
    for name in ("eu/billing", "eu/{billing", "eu/{}billing"):
        for target, (method, *arguments) in itertools.product([players, players.shard(name)], calls):
            with pytest.raises(concurdb.Rejected) as caught:
                getattr(target, method)(name, *arguments)
            assert str(caught.value) == f"the name `{name}` could span several shards; give it a tag, as in `eu/{{billing}}`"

    for call, message in [(lambda: players.lock("asia/{a}"), "no route"), (lambda: players.shard("us/1").lock("eu/{a}"), "does not belong")]:
        with pytest.raises(concurdb.Rejected, match=message):
            call()
    assert not node.times(b"concur/locks")


def test_route_with_one_shard_needs_no_tag(node, connect):
    cluster = connect(node.address)
    keyspace = cluster.create_keyspace("single")
    cluster.add_route("single", "eu/", shards=1, replicas=1)
    for target in (keyspace, keyspace.shard("eu/billing")):
        with target.lock("eu/billing") as lock:
            assert target.check(lock.sequencer)


def test_go_keyspaces(writer, copied, node):
    writer.delete_range("\0", end="\0")
    environment = {**os.environ, "CGO_ENABLED": "0", "CONCUR_TEST_KEYSPACE": node.address}
    run("go", "test", "-count=1", "-run=KeyspaceOnARealCluster", cwd=ROOT / "sdk/go", env=environment)
    assert writer.get("eu/go")
