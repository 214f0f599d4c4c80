"""The scenarios for keyspaces."""

import re
from functools import partial

from cluster import Json
from fixture import Driver, Fixture, ScenarioCluster
from testkit import encode, wait_for


def keyspace_routes_merges_and_resumes(fixture: Fixture) -> None:
    """Each route has its own node, so a proxy shows where a key or a bound went."""
    cluster = fixture.start_cluster({"n1": "tokyo", "n2": "ireland", "n3": "virginia"}, root_password="root-password")
    cluster.call("concur/admin/keyspace/create", {"name": "players"})
    add_route(cluster, "eu/", "ireland")
    drivers = fixture.connect_all("", "n1", keyspace="players", user="root", password="root-password")
    for driver in drivers:
        driver.expect({"error": "failed"}, "keyspace_put", key="us/early", value="")
        driver.call("keyspace_put", key="eu/first", value="")
    assert not any(proxy.has_seen("us/early") for proxy in cluster.proxies.values())
    assert cluster.proxies["n2"].count("root-password") < 3 * len(drivers), "a client has logged in to shards that it has not used"
    for driver in drivers:
        driver.call("keyspace_watch", prefix="")

    add_route(cluster, "us/", "virginia")
    names = ["", "é", "{ada}/1", "{ada}/2", "{ada}/3", "{}/{ada}", "{ada", "}{bob}{x}", "{{ada}}", *"abcdef"]
    keys = sorted(f"{route}/{name}" for route in ("eu", "us") for name in names)
    # The shards refuse foreign keys, so this also compares each client's routing with the server's.
    for version, driver in enumerate(drivers):
        for has_succeeded in (True, False):
            driver.expect({"succeeded": has_succeeded}, "keyspace_swap", keys=keys, version=version, value=str(version))
    cluster.call("auth/user/changepw", {"name": "root", "password": "root-password"})
    cluster.kill("n2")
    cluster.start("n2")
    check_watches(drivers, keys)

    keys = sorted([*keys, "eu/first"])
    for driver in drivers:
        driver.expect({"value": str(len(drivers) - 1)}, "keyspace_get", key="us/é")
        for is_atomic in (False, True):
            for start, end in [("a", "z"), ("eu/bound", "us/bound"), ("eu/{ada}", "eu/{ada~")]:
                driver.expect({"keys": [key for key in keys if start <= key < end]}, "keyspace_range", key=start, end=end, atomic=is_atomic)
    for driver in drivers:
        driver.call("keyspace_swap", keys=["eu/~1", "eu/~2", "eu/~3"], version=0, value="")
        driver.expect({"count": 3}, "keyspace_delete", prefix="eu/~")
    for route, node in (("eu", "n2"), ("us", "n3")):
        for text in (f"{route}/bound", f"{route}/{{ada}}/1"):
            assert [name for name, proxy in cluster.proxies.items() if proxy.has_seen(text)] == [node], text
    assert not cluster.proxies["n1"].has_seen("root-password")


def keyspace_follows_new_and_replaced_routes(fixture: Fixture) -> None:
    cluster = fixture.start_cluster({"n1": "ireland"}, root_password="root-password")
    cluster.call("concur/admin/keyspace/create", {"name": "players"})

    def admit_alice() -> None:
        for shard in cluster.call("concur/keyspace/locate", {"keyspace": "players"})["routes"][-1]["shards"]:
            cluster.add_user(shard["namespace"], "alice", "alice-password")

    add_route(cluster, "a/", "ireland")
    admit_alice()
    drivers = fixture.connect_all("", "n1", keyspace="players", user="alice", password="alice-password")
    for driver in drivers:
        driver.call("keyspace_watch", prefix="")
        driver.send("keyspace_next")
    # The watches meet the new route before it has their user.
    login_count = cluster.proxies["n1"].count("alice-password")
    add_route(cluster, "b/", "ireland")
    wait_for("refused logins", lambda: cluster.proxies["n1"].count("alice-password") > login_count + 3 * len(drivers))
    admit_alice()
    fixture.connect(driver.language, "", "n1", keyspace="players", user="root", password="root-password").call("keyspace_put", key="b/1", value="")
    for driver in drivers:
        assert (event := driver.receive()).get("key") == "b/1", (driver.language, event)

    cluster.change("keyspace/remove-route", name="players", prefix=encode("b/"))
    add_route(cluster, "b/", "ireland")
    admit_alice()
    for driver in drivers:
        driver.expect({"error": "failed"}, "keyspace_next")
        assert [driver.attempt("keyspace_get", key="b/1") for _ in range(3)][-1].get("value", "error") is None, driver.language


def keyspace_omits_no_route_at_an_outdated_node(fixture: Fixture) -> None:
    cluster = fixture.start_cluster({"n1": "virginia", "n2": "virginia", "n3": "ireland"})
    cluster.call("concur/admin/keyspace/create", {"name": "players"})
    add_route(cluster, "eu/", "ireland")
    cluster.run("put eu/ada 1 --keyspace players")
    cluster.stop("n3")
    add_route(cluster, "us/", "virginia")
    writers = fixture.connect_all("", "n1", "n3", keyspace="players", timeout_ms=8000)
    for driver in writers:
        wait_for("a write", partial(succeeds, driver, "keyspace_put", key="us/bob", value=""))

    cluster.kill("n1")
    cluster.kill("n2")
    cluster.launch("n3")
    wait_for("stale routes", lambda: cluster.call("concur/keyspace/locate", {"keyspace": "players"}, node="n3")["is_stale"])
    newcomers = fixture.connect_all("", "n3", keyspace="players", timeout_ms=8000)
    for driver in newcomers:
        wait_for("a read of one route", partial(succeeds, driver, "keyspace_range", key="eu/", end="eu0", atomic=True))

    # A writer remembers the route, and a newcomer cannot rule it out.
    for driver in writers + newcomers:
        driver.send("keyspace_range", key="a", end="z", atomic=driver in newcomers)
    for driver in writers + newcomers:
        assert "error" in (reply := driver.receive()), (driver.language, reply)


def keyspace_cursor_ends_with_its_history(fixture: Fixture) -> None:
    cluster = fixture.start_cluster({"n1": "ireland"})
    cluster.call("concur/admin/keyspace/create", {"name": "players"})
    cluster.change("keyspace/add-route", name="players", prefix=encode("eu/"), shards=2, replicas=1)
    cluster.run("backup save saved")

    # Each history reaches the same revisions, and the last two start from the same backup.
    former_cursors: list[str] = []
    for _ in range(3):
        if former_cursors:
            cluster.restore_offline("backup restore saved")
        drivers = fixture.connect_all("", "n1", keyspace="players")
        for driver in drivers:
            driver.call("keyspace_watch", prefix="eu/")
        for value in ("1", "2"):
            drivers[0].call("keyspace_put", key="eu/ada", value=value)
        [cursor] = {driver.call("keyspace_next")["cursor"] for driver in drivers}

        released_cursor = re.sub(r"\+[0-9@]+", "", cursor)
        for driver in drivers:
            for former in former_cursors:
                driver.expect({"error": "failed"}, "keyspace_watch", prefix="eu/", cursor=former)
            for valid in (cursor, released_cursor):
                driver.call("keyspace_watch", prefix="eu/", cursor=valid)
                driver.expect({"value": "2"}, "keyspace_next")
        former_cursors.append(cursor)


def succeeds(driver: Driver, op: str, **fields: object) -> bool:
    return "error" not in driver.attempt(op, **fields)


def add_route(cluster: ScenarioCluster, prefix: str, region: str) -> None:
    cluster.change("keyspace/add-route", name="players", prefix=encode(prefix), shards=3, replicas=1, regions=[region])


def check_watches(drivers: list[Driver], keys: list[str]) -> None:
    """Each watch has every change once. So has a chain of watches in which each language continues from another's cursor."""
    expected = [(key, str(version)) for key in keys for version in range(len(drivers))]

    def read_rest(driver: Driver, events: list[Json]) -> list[Json]:
        events = events + [driver.call("keyspace_next") for _ in expected[len(events) :]]
        assert sorted(((event["key"], event["value"]) for event in events), key=lambda pair: pair[0]) == expected, (driver.language, events)
        return events

    chain = [read_rest(driver, [])[0] for driver in drivers][:1]
    for driver in drivers * 2:
        driver.call("keyspace_watch", prefix="", cursor=chain[-1]["cursor"])
        chain.append(driver.call("keyspace_next"))
    read_rest(drivers[-1], chain)
