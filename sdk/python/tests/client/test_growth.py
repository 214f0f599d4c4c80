"""Clients follow a route's growth. A client with outdated routes gets them from the proxy, so that many tests share one growth."""

import contextlib
import itertools
import json
import queue
from dataclasses import dataclass
from datetime import UTC, datetime

import concurdb
import pytest
from client_support import ROOT, error_response, in_background, lead, run_function, running_cluster
from concurdb import Compare, Put, Range
from concurdb._client.messages import Span
from concurdb._client.routes import RouteMap, parse_cursor

from testkit import TIMEOUT_SECONDS, wait_for

KEYS = sorted(f"eu/old/{number}".encode() for number in range(16))
_numbers = itertools.count()


def create(admin, shard_count):
    keyspace = admin.create_keyspace(f"growing-{next(_numbers)}")
    admin.add_route(keyspace.name, "eu/", shards=shard_count, replicas=1)
    return keyspace


def read_route(admin, name):
    return next(keyspace for keyspace in admin.admin("cluster")["keyspaces"] if keyspace["name"] == name)["routes"][0]


def grow(admin, name, shard_count):
    admin.admin("keyspace/set-shards", name=name, prefix=b"eu/", shards=shard_count, allow=[f"clients:{name}"])
    wait_for("the children to open", lambda: read_route(admin, name)["ready_count"] == shard_count)


def remove_parents(admin, name):
    """An erasure with a near deadline spares the test the ten minutes."""
    admin.keyspace(name).put("eu/erased", "")
    admin.keyspace(name).erase("eu/erased", within=60)
    wait_for("the parents' removal", lambda: not read_route(admin, name).get("growth"))


def take(events, count):
    return sorted(events.next(TIMEOUT_SECONDS).key for _ in range(count))


@dataclass
class Growth:
    """A keyspace that has grown from two shards to four, and what a client could keep from before."""

    name: str
    routes_response: bytes
    # From before and after the writes of `KEYS`.
    early_cursor: str
    final_cursor: str
    time: datetime


@pytest.fixture(scope="module")
def admin(shared_node):
    with concurdb.connect(shared_node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        yield cluster


def record_growth(admin, servers):
    keyspace = create(admin, 2)
    early_cursor = keyspace.range(prefix="eu/").cursor
    keyspace.txn(success=[Put(key, "old") for key in KEYS])

    body = json.dumps(servers.call("concur/keyspace/locate", {"keyspace": keyspace.name}))
    response = f"HTTP/1.1 200 OK\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode()
    growth = Growth(keyspace.name, response, early_cursor, keyspace.range(prefix="eu/").cursor, datetime.now(UTC))
    grow(admin, keyspace.name, 4)
    return growth


@pytest.fixture(scope="module")
def with_parents(admin, shared_cluster):
    return record_growth(admin, shared_cluster)


@pytest.fixture(scope="module")
def without_parents(admin, shared_cluster):
    growth = record_growth(admin, shared_cluster)
    remove_parents(admin, growth.name)
    return growth


@pytest.fixture(params=["with_parents", pytest.param("without_parents", marks=pytest.mark.slow)])
def growth(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def open_outdated(node, connect):
    """Opens a keyspace whose first look-ups return the parents."""

    def open_outdated(growth, lookup_count=1):
        responses = [growth.routes_response] * lookup_count
        node.on_request = lambda request: responses.pop() if responses and b"keyspace/locate" in request else None
        return connect(node.address).keyspace(growth.name)

    return open_outdated


def test_inheritance_matches_the_shared_vectors():
    vectors = json.loads((ROOT / "tests/sdk/inheritance.json").read_text())
    generations = {prefix.encode(): listed for prefix, listed in vectors["routes"].items()}
    routes = RouteMap({prefix: listed[-1] for prefix, listed in generations.items()}, former={prefix: listed[:-1] for prefix, listed in generations.items()})
    for case in vectors["cases"]:
        span = Span(*map(str.encode, case["range"]))
        assert sorted(routes.split_by_cursor(span, parse_cursor(case["cursor"]).positions)) == case["start"]
        for parent, children, _ in case["steps"]:
            assert sorted(routes.split_over_children(span, parent)) == children


def test_reads_with_outdated_routes_are_repeated(growth, open_outdated):
    assert open_outdated(growth).get(KEYS[0]).value == b"old"
    assert open_outdated(growth).get(KEYS[0], level="eventual").value == b"old"
    assert open_outdated(growth).range(prefix="eu/old/", count_only=True).count == len(KEYS)
    for atomic in (False, True):
        assert [item.key for item in open_outdated(growth).range(prefix="eu/old/", atomic=atomic)] == KEYS
    assert [item.key for page in open_outdated(growth).pages(prefix="eu/old/", page_keys=2) for item in page] == KEYS
    assert len(run_function(open_outdated(growth), lambda txn: txn.range(prefix="eu/old/"))) == len(KEYS)


def test_writes_with_outdated_routes_are_applied_once(growth, open_outdated, admin):
    prefix = f"eu/new{next(_numbers)}/"
    spread = [f"{prefix}{number}" for number in range(8)]
    open_outdated(growth).put(f"{prefix}put", "")
    open_outdated(growth).put(f"{prefix}ttl", "", ttl=3600)
    assert open_outdated(growth).txn([Compare.version(f"{prefix}txn", "==", 0)], [Put(f"{prefix}txn", "")])
    assert open_outdated(growth).txn(success=iter([Range(KEYS[0]), *(Put(key, "") for key in spread[:4])])).reads[0].count == 1
    run_function(open_outdated(growth), lambda txn: [txn.put(key, txn.get(KEYS[1])) for key in spread[4:]])
    assert [item.version for item in admin.keyspace(growth.name).range(prefix=prefix)] == [1] * 11

    assert open_outdated(growth).delete(f"{prefix}put").count == 1
    assert open_outdated(growth).delete_range(spread[0], spread[4]) == 4
    assert open_outdated(growth).delete_range(prefix=prefix, per_shard=True) == 6


def test_recipes_start_with_outdated_routes(growth, open_outdated):
    name = f"eu/{{{next(_numbers)}}}"
    with open_outdated(growth).campaign(name, "one", wait=0) as lock:
        assert open_outdated(growth).check(lock.sequencer)
        assert open_outdated(growth).leader(name).value == b"one"
        with open_outdated(growth).observe(name) as leaders:
            assert next(leaders).value == b"one"
    assert lead(open_outdated(growth), name, "two", lambda lock: "done") == "done"

    with open_outdated(growth).register(name, "one", "here"), open_outdated(growth).discover(name) as discovery:
        assert discovery.instances() == {"one": b"here"}


def test_shard_of_outdated_routes_fails_and_is_replaced(with_parents, open_outdated):
    keyspace = open_outdated(with_parents)
    parent = keyspace.shard(KEYS[0])
    with pytest.raises(concurdb.NamespaceReplaced) as caught:
        parent.put(KEYS[0], "lost")
    assert caught.value.cause == "shard_split"
    assert keyspace.shard(KEYS[0]).get(KEYS[0]).value == b"old"

    # No routes help a function that keeps using the parent.
    with pytest.raises(concurdb.NamespaceReplaced):
        run_function(keyspace, lambda txn: parent.get(KEYS[0]))


def test_call_waits_for_a_node_that_has_the_outdated_routes(with_parents, open_outdated, node):
    assert open_outdated(with_parents, lookup_count=3).get(KEYS[0]).value == b"old"
    assert len(node.times(b"keyspace/locate")) == 4


def test_write_waits_for_a_closed_child(with_parents, node, connect, admin):
    keyspace = connect(node.address).keyspace(with_parents.name)
    refusal = error_response(503, 14, "not open yet", "grpc-metadata-concur-not-applied: true", "grpc-metadata-concur-error-cause: unavailable")
    refusals = [refusal] * 3
    node.on_request = lambda request: refusals.pop() if refusals and b"kv/put" in request else None

    key = f"eu/closed{next(_numbers)}"
    keyspace.put(key, "")
    assert not refusals and keyspace.get(key).version == 1


def test_write_with_a_lost_reply_is_not_repeated_in_a_child(with_parents, open_outdated, node):
    keyspace = open_outdated(with_parents)
    node.on_reply = lambda request, reply: b"" if b"kv/put" in request else reply
    with pytest.raises(concurdb.OutcomeUnknown):
        keyspace.put("eu/lost", "")
    assert len(node.times(b"kv/put")) == 1


def test_history_begins_at_the_growth(growth, open_outdated):
    with pytest.raises(concurdb.Compacted):
        open_outdated(growth).get_at(growth.time, KEYS[0])
    with pytest.raises(concurdb.Compacted):
        open_outdated(growth).history(prefix="eu/", since=growth.time)
    assert not list(open_outdated(growth).history(prefix="eu/old/"))


def test_watch_from_now_skips_the_childrens_earlier_changes(growth, open_outdated, admin):
    prefix = f"eu/now{next(_numbers)}/"
    admin.keyspace(growth.name).put(f"{prefix}earlier", "")
    with open_outdated(growth).watch(prefix=prefix) as events:
        admin.keyspace(growth.name).put(f"{prefix}later", "")
        assert take(events, 1) == [f"{prefix}later".encode()]
        assert not set(parse_cursor(events.cursor).positions) & set(parse_cursor(growth.final_cursor).positions)


def test_lagging_cursor_reads_the_parents_first(with_parents, open_outdated, node, connect):
    for keyspace in (open_outdated(with_parents), connect(node.address).keyspace(with_parents.name)):
        with keyspace.watch(prefix="eu/old/", cursor=with_parents.early_cursor) as events:
            assert take(events, len(KEYS)) == KEYS
            wait_for("the children's positions", lambda: len(parse_cursor(events.cursor).positions) == 4)


def test_cursor_at_the_parents_end_continues_in_the_children(growth, open_outdated, admin):
    prefix = f"eu/resumed{next(_numbers)}/"
    keys = [f"{prefix}{number}".encode() for number in range(8)]
    admin.keyspace(growth.name).txn(success=[Put(key, "") for key in keys])
    with open_outdated(growth).watch(prefix=prefix, cursor=growth.final_cursor) as events:
        assert take(events, len(keys)) == keys


def test_cursor_beyond_the_parents_end_is_refused(growth, open_outdated, admin):
    """A restore of the parent leaves such a cursor. The children have reached its revisions, with other changes."""
    for _ in range(2):
        admin.keyspace(growth.name).txn(success=[Put(f"eu/filler{number}", "") for number in range(16)])
    cursor = ",".join(f"{name}={position.revision + 1}" for name, position in parse_cursor(growth.final_cursor).positions.items())
    with pytest.raises(concurdb.NamespaceReplaced, match="another history"):
        open_outdated(growth).watch(prefix="eu/", cursor=cursor).next(TIMEOUT_SECONDS)


@pytest.mark.slow
def test_lagging_cursor_fails_after_the_parents_removal(without_parents, open_outdated):
    with pytest.raises(concurdb.Compacted):
        open_outdated(without_parents).watch(prefix="eu/", cursor=without_parents.early_cursor).next(TIMEOUT_SECONDS)


@pytest.mark.slow
def test_running_jobs_continue_through_two_growths(admin, node, connect):
    writer = create(admin, 1)
    keyspace, sleeper = (connect(node.address).keyspace(writer.name) for _ in range(2))
    writer.txn(success=[Put(key, "old") for key in KEYS])
    assert sleeper.range(prefix="eu/").count == len(KEYS)
    terms, commands = queue.SimpleQueue(), queue.SimpleQueue()

    def serve(lock):
        terms.put(lock.token)
        while commands.get(timeout=TIMEOUT_SECONDS) == "write":
            run_function(keyspace, lambda txn: txn.require(lock) or txn.put("eu/work", ""))

    with contextlib.ExitStack() as jobs:
        events = jobs.enter_context(keyspace.watch(prefix="eu/old/"))
        cache = jobs.enter_context(keyspace.shard("eu/{a}").cache("eu/{a}/"))
        untagged = jobs.enter_context(keyspace.shard("eu/").cache("eu/old/"))
        jobs.enter_context(keyspace.register("eu/{search}", "one", "here", ttl=3600))
        discovery = jobs.enter_context(keyspace.discover("eu/{search}"))
        leaders = jobs.enter_context(keyspace.observe("eu/{cron}"))
        pages = keyspace.pages(prefix="eu/old/", page_keys=4)
        # Only a revocation in the child lets the next term begin within this TTL.
        resign = in_background(lead, keyspace, "eu/{cron}", "one", serve, ttl=3600)
        token = terms.get(timeout=TIMEOUT_SECONDS)

        for shard_count in (2, 4):
            lease = writer.get("eu/{search}#service/one").lease
            writer.txn(success=[Put(key, "parent") for key in KEYS])
            grow(admin, writer.name, shard_count)
            writer.txn(success=[Put(key, "child") for key in KEYS] + [Put("eu/{a}/count", str(shard_count))])

            changes = [events.next(TIMEOUT_SECONDS) for _ in range(2 * len(KEYS))]
            for key in KEYS:
                assert [change.value for change in changes if change.key == key] == [b"parent", b"child"]
            wait_for("the cache", lambda count=shard_count: not cache.is_stale and cache.get("eu/{a}/count") == b"%d" % count)
            wait_for("a new registration", lambda lease=lease: writer.get("eu/{search}#service/one").lease != lease)
            with writer.register("eu/{search}", str(shard_count), ""):
                wait_for("the discovery", lambda count=shard_count: discovery.instances().keys() == {"one", str(count)})

            commands.put("write")
            former_token, token = token, terms.get(timeout=TIMEOUT_SECONDS)
            assert token > former_token and not writer.get("eu/work")
            leader = writer.leader("eu/{cron}")
            wait_for("the observer", lambda leader=leader: leaders.next(TIMEOUT_SECONDS) == leader)

            if shard_count == 2:
                assert [item.value for page in pages for item in page] == [b"old"] * len(KEYS)
                remove_parents(admin, writer.name)

        commands.put("resign")
        resign()
        assert sleeper.range(prefix="eu/old/").count == len(KEYS)
        with pytest.raises(concurdb.Rejected, match="give them a tag"):
            untagged.wait_for(1 << 62, TIMEOUT_SECONDS)


@pytest.mark.slow
def test_transaction_whose_home_was_removed_is_repeated(admin, node, connect, monkeypatch):
    """With a recent ticket, the client first asks the other shard, which does not know the home."""
    monkeypatch.setattr("concurdb._client.participant._TICKET_REUSE_SECONDS", TIMEOUT_SECONDS)
    monkeypatch.setattr("concurdb._client.location._REFRESH_SECONDS", TIMEOUT_SECONDS)
    writer = create(admin, 1)
    admin.add_route(writer.name, "us/", shards=1, replicas=1)
    sleeper = connect(node.address).keyspace(writer.name)
    puts = [Put("eu/a", ""), Put("us/a", "")]
    sleeper.txn(success=puts)

    grow(admin, writer.name, 2)
    remove_parents(admin, writer.name)
    assert sleeper.txn(success=puts)
    assert [item.version for item in writer.range(prefix="")] == [2, 2]


@pytest.mark.slow
def test_function_that_spans_the_growth_sees_its_own_writes(admin, node, connect):
    keyspace = connect(node.address).keyspace(create(admin, 1).name)
    seen = []

    def function(txn):
        txn.put("eu/a", "written")
        if not seen:
            seen.append("growth")
            grow(admin, keyspace.name, 2)
            keyspace.get("eu/b")
        seen.append(txn.get("eu/a"))

    run_function(keyspace, function)
    assert seen == ["growth", b"written"] and keyspace.get("eu/a").version == 1


@pytest.mark.slow
def test_user_logs_in_again_at_the_children(connect):
    with running_cluster(1, root_password="secret") as servers, concurdb.connect(servers.endpoints, user="root", password="secret") as admin:
        servers.run("keyspace create players")
        servers.run("keyspace add-route players eu/ --shards 2 --replicas 1")
        servers.run("user add app:hunter --keyspace players")
        servers.run("user grant-role app root --keyspace players")
        keyspace = connect(servers.endpoints, user="app", password="hunter").keyspace("players")

        with keyspace.watch(prefix="eu/") as events:
            grow(admin, "players", 4)
            keyspace.txn(success=[Put(key, "") for key in KEYS])
            assert take(events, len(KEYS)) == KEYS
