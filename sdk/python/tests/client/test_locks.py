"""Leases, locks and elections, their deadlines, and forks."""

import asyncio
import multiprocessing
import threading

import concurdb
import pytest
from client_support import error_response, in_background
from concurdb._client import lease as lease_module

from testkit import TIMEOUT_SECONDS, wait_for


def wait_for_queue(store, length):
    wait_for(f"a queue of {length}", lambda: len({item.lease for item in store.range(prefix="lock/")}) == length)


def test_lease_is_renewed_only_on_request(store):
    with store.lease(6) as kept:
        expiring = store.lease(7, keep_alive=False)
        store.put("kept", "", lease=kept.id)
        store.put("expiring", "", lease=expiring.id)
        assert expiring.renew() and next(store.watch("expiring")).value is None
        assert kept.held and store.get("kept").lease == kept.id and not expiring.renew()
    assert not kept.held and store.get("kept") is None


@pytest.mark.parametrize(("options", "count"), [({}, 1), ({"limit": 2}, 2), ({"shared": True}, 3)])
def test_lock_admits_its_number_of_holders(store, options, count):
    locks = [store.lock("lock", wait=0, **options) for _ in range(count)]
    for wait in (0, 0.1):
        with pytest.raises(concurdb.LockBusy):
            store.lock("lock", wait=wait, limit=options.get("limit"))
    for lock in locks:
        assert store.check(lock.sequencer)
        lock.release()
        assert not store.check(lock.sequencer)
    assert store.range(prefix="").count == 0
    assert concurdb.FencingToken.parse(str(store.lock("lock").token)) > locks[-1].token


def test_lock_is_entered_once_and_only_while_held(store, direct):
    with store.lock("used") as used:
        with pytest.raises(RuntimeError, match="already entered"):
            in_background(used.__enter__)()
        assert direct.check(used.sequencer)

    released, broken, in_jeopardy = (store.lock(name, ttl=600, lock_delay=600) for name in "abc")
    released.release()
    direct.delete("b")
    assert broken.wait_lost(TIMEOUT_SECONDS)
    in_jeopardy._lease._renewed_at -= 600
    for lock in (used, released, broken, in_jeopardy):
        with pytest.raises(concurdb.LockLost), lock:
            pytest.fail("the body has started")
        assert not direct.check(lock.sequencer)


def test_bytes_and_text_name_the_same_lock(store):
    with store.campaign(b"lock", "a") as leadership, store.observe(b"lock") as leaders:
        for name in ("lock", b"lock"):
            with pytest.raises(concurdb.LockBusy):
                store.lock(name, wait=0)
        assert next(leaders).value == store.leader(b"lock").value == b"a" and store.check(leadership.sequencer.encode())


def test_lock_counts_from_the_sending_of_its_renewal(store, node, monkeypatch):
    lock = store.lock("lock", ttl=600, lock_delay=300)
    clock, skipped = lease_module.now, [0]
    for module in ("lease", "http", "router"):
        monkeypatch.setattr(f"concurdb._client.{module}.now", lambda: clock() + sum(skipped))

    def renew(reply_delay):
        node.on_reply = lambda request, reply: (b"keepalive" in request and skipped.append(reply_delay)) or reply
        lease = lock._inner._lease
        return (concurdb.Lease(lease) if isinstance(lock, concurdb.Lock) else type(lock)(lease, lock._loop)).renew()

    skipped.append(100)
    assert renew(1.5) and 500 < lock.remaining <= 598.5
    skipped.append(598.5)
    assert (lock.held, lock.state) == (False, "jeopardy")
    assert renew(0) and lock.state == "held"
    skipped.append(899)
    assert not renew(1.5) and lock.state == "lost"


def test_cut_off_holder_stops_before_its_successor_starts(store, node, direct):
    with pytest.raises(concurdb.LockLost), store.lock("lock", ttl=3) as lock:
        node.on_request = lambda _: b""
        node.on_reply = lambda *_: b""
        successor = direct.lock("lock")
        assert not lock.held and successor.token > lock.token
        node.reset()
    assert direct.check(successor.sequencer)


def test_holder_notices_a_broken_lock(store, direct):
    lock = store.lock("lock", ttl=6000)
    assert not lock.wait_lost(0.01)
    direct.delete("lock")
    assert lock.wait_lost(TIMEOUT_SECONDS)


def test_waiter_keeps_its_place_when_its_member_is_suspected(store, node, direct):
    holder = direct.lock("lock")
    first = in_background(store.lock, "lock")
    wait_for_queue(direct, 2)
    second = in_background(direct.lock, "lock")
    wait_for_queue(direct, 3)
    replies = iter([error_response(503, 14, "etcdserver: no leader")])
    node.on_request = lambda request: next(replies, None) if b"kv/range" in request else None
    store.get("k")
    wait_for("a repeated call", lambda: any(item.key.endswith(b".repeated") for item in direct.range(prefix="lock/")))
    holder.release()
    first().release()
    assert second().token > first().token


def test_waiter_whose_lease_ends_queues_again(store, direct):
    holder, waiter = direct.lock("lock"), in_background(store.lock, "lock", ttl=6)
    wait_for_queue(direct, 2)
    [revoked] = {item.lease for item in direct.range(prefix="lock/")} - {holder.lease_id}
    direct.call("lease/revoke", ID=revoked)
    holder.release()
    assert waiter().lease_id != revoked and direct.check(waiter().sequencer)


def test_cancelling_and_closing_leave_the_queue(node, direct):
    async def main():
        async with concurdb.aio.connect(node.address, timeout=TIMEOUT_SECONDS) as cluster:
            store = await cluster.namespace()
            await store.lock("lock", ttl=6000)
            cancelled, closed = (asyncio.create_task(store.lock("lock", ttl=6000)) for _ in range(2))
            await asyncio.to_thread(wait_for_queue, direct, 3)
            cancelled.cancel()
            await asyncio.to_thread(wait_for_queue, direct, 2)
        with pytest.raises(concurdb.Closed):
            await closed

    asyncio.run(main())
    wait_for_queue(direct, 0)


def test_observer_follows_an_election(store, node):
    leaders = store.observe("scheduler")
    assert next(leaders) is None
    with store.campaign("scheduler", "a") as leadership:
        assert next(leaders).value == b"a"
        node.cut_connections()
        leadership.proclaim("b")
        assert next(leaders) == store.leader("scheduler") and store.leader("scheduler").value == b"b"
    assert next(leaders) is None
    with pytest.raises(concurdb.LockLost):
        leadership.proclaim("c")


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_shares_no_connection_and_no_lease(node, direct):
    def child():
        assert not lock.held and not lease.renew()
        with pytest.raises(concurdb.LockLost), lock:
            pytest.fail("the child has entered its parent's lock")
        with lease, store.lock("own"):
            for _ in range(50):
                assert store.get("child").value == b"child"
        assert store.put("k", "").revision == next(events).revision
        cluster.close()

    with concurdb.connect(node.address, timeout=TIMEOUT_SECONDS) as cluster:
        store = cluster.namespace()
        store.txn(success=[concurdb.Put(name, name) for name in ("parent", "child")])
        lock, lease, events = store.lock("lock"), store.lease(60), store.watch("k")
        process = multiprocessing.get_context("fork").Process(target=child, daemon=True)
        process.start()
        while process.is_alive():
            assert store.get("parent").value == b"parent"
        assert process.exitcode == 0 and store.check(lock.sequencer) and lease.renew()
        assert store.put("k", "").revision == [next(events) for _ in range(2)][1].revision
        assert len(node.times(b"create_request")) == 2, "the child has disturbed its parent's stream"
    wait_for("the threads to end", lambda: all(thread.name != "concurdb" for thread in threading.enumerate()))
