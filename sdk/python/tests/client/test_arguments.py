"""No part of a call's arguments is dropped, with threads or with asyncio."""

import asyncio
import inspect
import itertools
from datetime import timedelta

import concurdb
import pytest
from client_support import run_function, running_cluster
from concurdb import Compare, Put, Range, Txn
from concurdb._scenario import encode_scenario

from cluster import StartMode
from testkit import TIMEOUT_SECONDS

PAYER = "eu/{ada}"


@pytest.fixture(scope="module")
def bank(shared_node):
    with concurdb.connect(shared_node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        keyspace = cluster.create_keyspace("bank")
        cluster.add_route("bank", "eu/", shards=2, replicas=1)
        yield keyspace


async def resolve(result):
    return await result if inspect.isawaitable(result) else result


@pytest.mark.parametrize("api", [concurdb, concurdb.aio])
@pytest.mark.parametrize("is_same_shard", [False, True])
def test_transfer_applies_both_parts_or_neither(bank, shared_node, api, is_same_shard):
    keys = (f"eu/{number}" for number in itertools.count())
    payee = next(key for key in keys if (bank.shard(key).name == bank.shard(PAYER).name) == is_same_shard)
    bank.txn(success=[Put(PAYER, "100"), Put(payee, "101")])
    debit = Txn(iter([Compare.value(PAYER, "==", "100")]), iter([Range(PAYER), Put(PAYER, "70")]))

    async def transfer(balance):
        cluster = api.connect(iter([shared_node.target]), timeout=TIMEOUT_SECONDS, endpoints_only=True)
        try:
            keyspace = await resolve(cluster.keyspace("bank"))
            source, target, home = [await resolve(keyspace.shard(key)) for key in (PAYER, payee, payee)]
            return await resolve(api.transact({source: debit, target: Txn(success=[Range(payee), Put(payee, balance)])}, home=home))
        finally:
            await resolve(cluster.close())

    first, second = asyncio.run(transfer("131")), asyncio.run(transfer("161"))
    assert [read.items[0].value for reads in first.reads.values() for read in reads] == [b"100", b"101"]
    assert (first.succeeded, second.succeeded) == (True, False)
    assert (bank.get(PAYER).value, bank.get(payee).value) == (b"70", b"131")


def test_every_duration_may_be_a_timedelta(node, direct, connect):
    hour, instant = timedelta(hours=1), timedelta(milliseconds=1)
    cluster = connect(node.address, timeout=timedelta(seconds=TIMEOUT_SECONDS))
    store = cluster.create_namespace("timed", replicas=1, exist_ok=True, wait=hour)
    store.put("a", "", ttl=hour)
    run_function(store, lambda txn: txn.put("b", "", ttl=hour))
    assert all(3000 < entry.ttl <= 3600 for entry in run_function(store, lambda txn: txn.entries("a", "c")).values())

    with store.lease(hour) as lease, store.lock("lock", ttl=hour, lock_delay=hour, wait=hour) as lock:
        assert 3000 < lease.remaining <= 3600 and 3000 < lock.remaining <= 3600
        assert not lease.wait_lost(instant) and not lock.wait_lost(instant)
        with pytest.raises(concurdb.LockBusy):
            store.campaign("lock", "", ttl=hour, wait=instant)
    with pytest.raises(ValueError, match="whole seconds"):
        store.lease(timedelta(seconds=1.5))

    with store.cache("a", staleness_max=hour) as cache, store.register("search", "one", "", ttl=hour):
        assert not cache.wait_for(1 << 62, instant) and not cache.is_stale
        with store.discover("search", stale_after=hour) as discovery, store.watch("idle") as events:
            for wait in (lambda: discovery.changed({"one": b""}, instant), lambda: events.next(instant)):
                with pytest.raises(TimeoutError):
                    wait()
    store.erase("a", within=hour, dry_run=True).wait(hour)


def test_option_that_is_none_keeps_its_value(shared_node, connect):
    cluster = connect(shared_node.target, endpoints_only=True)
    cluster.create_namespace("led", replicas=1, lead=["n1"], exist_ok=True)
    cluster.update_namespace("led", lead=None, share=2)
    assert cluster.admin("namespace/get", name="led")["namespace"]["settings"]["lead"] == {"names": ["n1"]}


def test_update_replaces_a_survival_that_earlier_clients_cannot_see(connect):
    with running_cluster({"n1": "eu-west-1a", "n2": "eu-west-1b", "n3": "eu-west-1c"}, StartMode.NODES) as servers:
        cluster = connect(servers.proxies["n1"].address)
        cluster.create_namespace("zonal", replicas=3, survive="zone")
        assert cluster.admin("namespace/get", name="zonal")["namespace"]["newer_survive"] == "ZONE"
        cluster.update_namespace("zonal", survive="node")
        assert "newer_survive" not in cluster.admin("namespace/get", name="zonal")["namespace"]

        with pytest.raises(concurdb.Rejected, match="cannot survive the loss of a region"):
            cluster.update_namespace("zonal", survive="region")
        for change in [lambda: cluster.update_namespace("zonal", replicas=1), lambda: cluster.admin("member/weight", namespace="zonal", name="n1", weight=5)]:
            with pytest.raises(concurdb.Rejected, match="--allow tolerance:zonal") as refusal:
                change()
            assert refusal.value.reason == "MISSING_CONSENT"
        cluster.update_namespace("zonal", replicas=1, allow=["tolerance:zonal"], wait=60)
        assert len(cluster.admin("namespace/get", name="zonal")["namespace"]["voters"]) == 1


def test_scenario_keeps_the_clients_of_an_iterator():
    scenario = concurdb.Scenario(iter(["paris", "tokyo"]))
    assert [encode_scenario(scenario)["tables"]["clients"] for _ in range(2)] == [{"paris": 1, "tokyo": 1}] * 2


def test_raw_call_takes_bytes_and_refuses_text(shared_node, direct):
    with concurdb.connect(shared_node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        cluster.create_keyspace("raw")

        def add_route(prefix):
            reply = cluster.admin("keyspace/add-route", name="raw", prefix=prefix, shards=1, replicas=1, strategy="raft")
            cluster.wait(reply["operation"]["name"])

        add_route(b"eu1/")
        assert cluster.keyspace("raw").get("eu1/k") is None

        for call in (lambda: add_route("as1/"), lambda: direct.call("kv/txn", success=[{"request_range": {"key": "eu1/"}}])):
            with pytest.raises(TypeError, match="as bytes"):
                call()
