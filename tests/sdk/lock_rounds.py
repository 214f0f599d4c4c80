"""In each round, every library, etcd's Go mutex, the CLI and etcdctl take one lock once. A fault strikes while all but one wait."""

import itertools
import random
import threading
from collections.abc import Callable
from concurrent.futures import as_completed
from functools import partial

from fixture import Driver, Fixture, ScenarioCluster, read_line
from testkit import TIMEOUT_SECONDS, encode, in_background, wait_for

# Longer than any fault, so that no holder loses its lock.
TTL_SECONDS = 30

# The work under the lock. It receives the fencing token, if the client has one.
Section = Callable[[list[int] | None], None]


def locks_exclude_each_other(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(3)
    contenders = {driver.language: partial(hold_with_driver, driver, "lock") for driver in fixture.connect_all("default", *cluster.nodes)}
    contenders |= {"cli": partial(hold_with_cli, fixture), "etcdctl": partial(hold_with_etcdctl, fixture)}
    if "go" in fixture.languages:
        contenders["go-mutex"] = partial(hold_with_driver, fixture.connect("go", "default", *cluster.nodes), "mutex")
    faults = itertools.cycle([kill_leader, ScenarioCluster.cut_connections, compact, switch_strategy, pause_leader])
    holders: list[str] = []
    tokens: list[list[int]] = []
    retries: list[str] = []
    has_begun = threading.Event()

    def section(name: str, token: list[int] | None) -> None:
        holders.append(name)
        assert holders == [name], f"{holders} hold the lock together"
        if token:
            assert not tokens or token > tokens[-1], f"{name} has the token {token} after {tokens[-1]}"
            tokens.append(token)
        if not has_begun.is_set():
            has_begun.set()
            queue = {"key": encode("report/"), "range_end": encode("report0"), "count_only": True}
            wait_for("a full queue", lambda: int(cluster.call("kv/range", queue).get("count", 0)) >= len(contenders))
            next(faults)(cluster)
        cluster.put("default", "holder", name)
        holders.remove(name)

    def contend(name: str) -> None:
        for _ in range(10):
            if contenders[name](partial(section, name)):
                return
            retries.append(name)
        raise AssertionError(f"{name} cannot acquire the lock")

    names = list(contenders)
    for number in range(fixture.rounds):
        has_begun.clear()
        random.Random(number).shuffle(names)
        # With a head start, the slower programs also hold the lock during faults.
        first = in_background(contend, names[0])
        assert has_begun.wait(TIMEOUT_SECONDS), f"{names[0]} has not acquired the lock"
        for task in as_completed([first, *(in_background(contend, name) for name in names[1:])]):
            task.result()
    print(f"  {fixture.rounds} rounds of {', '.join(contenders)}; repeated acquisitions: {sorted(retries)}")


def hold_with_driver(driver: Driver, op: str, section: Section) -> bool:
    reply = driver.attempt(op, name="report", ttl_s=TTL_SECONDS)
    if "error" not in reply:
        section(reply.get("token"))
        driver.expect({"held": True}, "held")
        # If a fault has hit the release, the lease expires.
        driver.attempt("unlock")
    return "error" not in reply


def hold_with_cli(fixture: Fixture, section: Section) -> bool:
    process = fixture.spawn("cli", [str(fixture.program), *lock_arguments(fixture.cluster), "--", "sh", "-c", 'echo "$CONCUR_LOCK_TOKEN"; cat'])
    if line := read_line(process):
        section([int(part) for part in line.split(".")])
    process.communicate(timeout=TIMEOUT_SECONDS)
    return bool(line)


def hold_with_etcdctl(fixture: Fixture, section: Section) -> bool:
    process = fixture.spawn("etcdctl", ["etcdctl", *lock_arguments(fixture.cluster)])
    if line := read_line(process):
        section(None)
        process.terminate()
    process.communicate(timeout=TIMEOUT_SECONDS)
    return bool(line)


def lock_arguments(cluster: ScenarioCluster) -> list[str]:
    return ["lock", "report", "--ttl", str(TTL_SECONDS), "--endpoints", ",".join(map(cluster.url, cluster.nodes))]


def kill_leader(cluster: ScenarioCluster) -> None:
    leader = cluster.leader("default")
    cluster.kill(leader)
    cluster.start(leader)


def pause_leader(cluster: ScenarioCluster) -> None:
    """Pauses the leader until the others commit without it."""
    leader = cluster.leader("default")
    cluster.freeze(leader)
    cluster.call("kv/put", {"key": encode("progress")}, node=min(cluster.nodes.keys() - {leader}))
    cluster.thaw(leader)


def compact(cluster: ScenarioCluster) -> None:
    cluster.call("kv/compaction", {"revision": cluster.put("default", "progress")})


def switch_strategy(cluster: ScenarioCluster) -> None:
    successors = {"raft": "epaxos", "epaxos": "multipaxos", "multipaxos": "raft"}
    cluster.call("concur/admin/strategy/switch", {"strategy": successors[cluster.call("concur/admin/member/list", {})["strategy"]]})
