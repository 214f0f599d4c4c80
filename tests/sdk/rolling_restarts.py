"""The recommended cluster is restarted node by node, while clients in every language write, watch, and hold and await locks."""

import threading
import time
from base64 import b64decode

from cluster import Cluster, Json, StartMode
from fixture import TIMEOUT_MS, Driver, Fixture
from testkit import encode, in_background, wait_for

LOCK_ROUNDS_PER_ROLLOUT = 5
LOCK_TTL_SECONDS = 30


def rolling_restarts_fail_no_call_under_raft(fixture: Fixture) -> None:
    check_rolling_restarts(fixture, "raft")


def rolling_restarts_fail_no_call_under_epaxos(fixture: Fixture) -> None:
    check_rolling_restarts(fixture, "epaxos")


def check_rolling_restarts(fixture: Fixture, strategy: str) -> None:
    # A proxy would accept connections for a node that is down.
    cluster = Cluster(fixture.program, 3, StartMode.NODES, strategy=strategy, has_tls=True, root_password="secret", flags=["--bcrypt-cost=4"])
    fixture.enter_context(cluster).start()

    def connect(language: str, **options: object) -> Driver:
        driver = fixture.start_driver(language, cluster.directory)
        security = {"user": "root", "password": "secret", "ca_file": f"{cluster.directory}/ca.pem"}
        endpoints = [f"https://{address}" for address in cluster.endpoints]
        driver.call("connect", endpoints=endpoints, namespace="default", timeout_ms=TIMEOUT_MS, **security, **options)
        return driver

    holders = [connect(language) for language in fixture.languages]
    waiters = [connect(language) for language in fixture.languages]
    for holder, waiter in zip(holders, waiters, strict=True):
        holder.call("watch", prefix="idle/", revision=0)
        holder.call("lock", name=f"locks/{holder.language}", ttl_s=LOCK_TTL_SECONDS)
        waiter.send("lock", name=f"locks/{holder.language}", ttl_s=LOCK_TTL_SECONDS)
    wait_for("the waiters", lambda: len(lock_queue(cluster)) == 2 * len(holders))
    queue = lock_queue(cluster)

    writers = {holder.language: holder for holder in holders}
    if "go" in fixture.languages:
        writers["etcd"] = connect("go", plain=True)
    is_done = threading.Event()
    fixture.callback(is_done.set)
    results = {name: in_background(write_until, driver, name, is_done) for name, driver in writers.items()}

    # The idle watches cannot resume from the revision of their creation.
    cluster.retry("compact")
    # The command passes over a slow node, whose last progress notification could precede the compaction. A strong read lets it catch up.
    for node in cluster.nodes:
        cluster.call("kv/range", {"key": encode("idle/key")}, node=node)

    for _ in range(max(fixture.rounds // LOCK_ROUNDS_PER_ROLLOUT, 1)):
        for node in cluster.nodes:
            cluster.restart(node)
    is_done.set()

    for name, result in results.items():
        durations, failures = result.result()
        put_count = len(durations)
        print(f"{strategy}: {len(failures)} of {put_count} puts failed with the {name} client, and the slowest took {max(durations):.2f} s")
        assert not failures, f"{name}: {failures[0]}"
        writers[name].expect({"version": put_count}, "get", key=name, level="strong")

    assert lock_queue(cluster) == queue, f"a claim has lost its place: {lock_queue(cluster).items() ^ queue.items()}"
    cluster.retry("put idle/key value")
    for holder, waiter in zip(holders, waiters, strict=True):
        holder.expect({"key": "idle/key"}, "next")
        holder.expect({"held": True}, "held")
        holder.call("unlock")
        assert "token" in (reply := waiter.receive()), f"{waiter.language}: {reply}"


def lock_queue(cluster: Cluster) -> dict[bytes, str]:
    """The revision at which each claim joined. The lock's own key and the marks of repeated requests are no claims."""
    entries = cluster.call("kv/range", {"key": encode("locks/"), "range_end": encode("locks0")}).get("kvs", [])
    revisions = {b64decode(entry["key"]): entry["create_revision"] for entry in entries}
    return {key: revision for key, revision in revisions.items() if key.count(b"/") > 1 and not key.endswith(b".repeated")}


def write_until(driver: Driver, key: str, is_done: threading.Event) -> tuple[list[float], list[Json]]:
    """Returns the duration of each put, and the failures."""
    durations, failures = [], []
    while not is_done.wait(0.005):
        started_at = time.monotonic()
        if "error" in (reply := driver.attempt("put", key=key, value="")):
            failures.append(reply)
        durations.append(time.monotonic() - started_at)
    return durations, failures
