"""Past changes, reads at a time, and the times and authors of events."""

from datetime import UTC, datetime, timedelta

import concurdb
import pytest
from concurdb import Put

from testkit import TIMEOUT_SECONDS, wait_for

KEYS = [f"k{number:02}".encode() for number in range(12)]


@pytest.fixture(scope="module")
def writer(shared_node):
    with concurdb.connect(shared_node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        keyspace = cluster.create_keyspace("players")
        cluster.add_route("players", "", shards=3, replicas=1)
        yield keyspace


def mark_time():
    """Returns a time after all earlier writes, and before all later ones. The node has this machine's clock."""
    time = datetime.now(UTC) + timedelta(milliseconds=1)
    wait_for("a later millisecond", lambda: datetime.now(UTC) > time + timedelta(milliseconds=1))
    return time


@pytest.mark.parametrize("page_versions", [1, 4096])
def test_history_has_the_changes_of_a_period(store, monkeypatch, page_versions):
    monkeypatch.setattr("concurdb._client.history._ROUND_VERSIONS", page_versions)
    monkeypatch.setattr("concurdb._client.history._PAGE_VERSIONS_MIN", 1)
    store.txn(success=[Put("p/a", "1"), Put("p/unchanged", "1")])
    since = mark_time()
    store.put("p/b", "1")
    store.put("p/a", "2")
    store.delete("p/a")
    store.put("p/a", "3")
    until = mark_time()
    store.put("p/b", "2")

    events = list(store.history(prefix="p/", since=since, until=until))
    changes = [(event.key, event.previous and event.previous.value, event.value) for event in events]
    assert changes == [(b"p/a", b"1", b"2"), (b"p/a", b"2", None), (b"p/a", None, b"3"), (b"p/b", None, b"1")]
    assert all(since < event.time <= until and event.author_kind == "anonymous" for event in events)

    assert [(item.key, item.value) for item in store.range_at(since, prefix="p/")] == [(b"p/a", b"1"), (b"p/unchanged", b"1")]
    assert store.get_at(until.astimezone().replace(tzinfo=None), "p/b").value == b"1"
    assert store.get_at(since, "p/b") is None


def test_erasure_spares_the_history_of_other_keys(store):
    store.txn(success=[Put("ada", "1"), Put("bob", "1"), Put("eve", "1")])
    time = mark_time()
    store.txn(success=[Put("bob", "2"), Put("eve", "2")])
    store.erase("ada", within=0)
    store.erase("eve", within=0, history_only=True)

    assert store.get_at(time, "bob").value == b"1"
    assert store.get_at(time, "ada") is None
    with pytest.raises(concurdb.Compacted, match="erased"):
        store.get_at(time, "eve")


def test_time_before_the_history_is_refused(store):
    store.put("k", "1")
    time = mark_time()
    store.compact([store.put("k", "2") for _ in range(2)][-1].revision)
    for read in (lambda: store.get_at(time, "k"), lambda: store.history("k", since=time)):
        with pytest.raises(concurdb.Compacted):
            read()


def test_invalid_times_are_not_sent(store, node):
    node.reset()
    time = datetime.now(UTC)
    with pytest.raises(TypeError, match="datetime"):
        store.get_at(time.timestamp(), "k")
    with pytest.raises(ValueError, match="1970"):
        store.get_at(datetime(1969, 1, 1, tzinfo=UTC), "k")
    with pytest.raises(ValueError, match="after until"):
        store.history("k", since=time, until=time - timedelta(seconds=1))
    future = time + timedelta(hours=1)
    for read in (lambda: store.get_at(future, "k"), lambda: store.history("k", since=future)):
        with pytest.raises(ValueError, match="in the future"):
            read()
    assert not node.times(b"concur/history")
    assert not list(store.history("never-written", until=future))


def test_keyspace_events_name_their_transaction_and_a_time_needs_per_shard(writer, node, connect):
    players = connect(node.address).keyspace("players")
    writer.txn(success=[Put(key, "old") for key in KEYS])
    time = mark_time()
    with players.watch(prefix="k") as watch:
        writer.txn(success=[Put(key, "new") for key in KEYS])
        watched = [watch.next(TIMEOUT_SECONDS) for _ in KEYS]

    def describe(events):
        return sorted((event.key, event.shard, event.revision, event.time, event.transaction) for event in events)

    assert describe(players.history(prefix="k", since=time)) == describe(watched)
    assert len({event.transaction for event in watched}) == 1
    assert all(event.transaction and event.time > time for event in watched)

    with pytest.raises(ValueError, match="per_shard"):
        players.range_at(time, prefix="k")
    assert [(item.key, item.value) for item in players.range_at(time, prefix="k", per_shard=True)] == [(key, b"old") for key in KEYS]
    assert players.get_at(time, KEYS[0]).value == b"old"
