"""One of three members is cut off from its peers or hangs, or a NAT forgets all connections. Every client must keep reading, as its reference says."""

import time
from collections.abc import Callable

from cluster import StartMode
from fixture import TIMEOUT_MS, Driver, Fixture, ScenarioCluster
from network import Network
from testkit import in_background

# Go chooses a member at random for each call.
READ_COUNT = 30
# The slowest client leaves a bad node after 3.5 s.
READ_SECONDS_MAX = 5
LOCK_TTL_SECONDS = 10


def clients_leave_bad_nodes(fixture: Fixture) -> None:
    check_bad_nodes(fixture, is_timed=False)


def clients_leave_bad_nodes_in_time(fixture: Fixture) -> None:
    check_bad_nodes(fixture, is_timed=True)


def check_bad_nodes(fixture: Fixture, is_timed: bool) -> None:
    # A member that ended a stalled read by itself would hide a client that stays.
    config = f'[timeouts]\nrequest = "{2 * TIMEOUT_MS} ms"'
    cluster = fixture.cluster = fixture.enter_context(ScenarioCluster(fixture.program, 3, StartMode.NODES, config=config))
    network = Network(cluster)
    cluster.start()

    def check_fault(fault: str, inject: Callable[[str], None]) -> None:
        leader = cluster.leader("default")
        followers = [node for node in cluster.nodes if node != leader]
        drivers = fixture.connect_all("default", *followers, leader)
        for driver in drivers:
            if is_timed:
                driver.call("watch", prefix=fault, revision=0)
                driver.call("lock", name=f"locks/{fault}/{driver.language}", ttl_s=LOCK_TTL_SECONDS)
            read_repeatedly(driver, "before")

        inject(followers[0])
        injected_at = time.monotonic()
        readers = {driver.language: in_background(read_repeatedly, driver, f"{fault}/{driver.language}") for driver in drivers}
        durations = {language: reader.result() for language, reader in readers.items()}
        for driver in drivers:
            driver.call("put", key="after", value="")
        if not is_timed:
            return

        print(f"{fault}: the slowest reads took", ", ".join(f"{seconds:.1f} s in {language}" for language, seconds in durations.items()))
        assert max(durations.values()) <= READ_SECONDS_MAX, f"{fault}: {durations}"
        drivers[0].call("put", key=fault, value="")
        for driver in drivers:
            driver.expect({"key": fault}, "next")
        time.sleep(max(injected_at + LOCK_TTL_SECONDS + 1 - time.monotonic(), 0))
        for driver in drivers:
            driver.expect({"held": True}, "held")

    check_fault("forgotten", lambda _: cluster.forget_connections())
    for language in fixture.languages:
        attempt_count = sum(proxy.count_dropped(f"forgotten/{language}") for proxy in cluster.proxies.values())
        assert attempt_count <= 1, f"{language} has tried {attempt_count} forgotten connections in turn"

    check_fault("cut-off", network.isolate)
    network.blocked_links = set()
    cluster.wait_until_serving()

    check_fault("hung", cluster.freeze)


def read_repeatedly(driver: Driver, key: str) -> float:
    """Returns the duration of the slowest read."""
    durations = []
    for _ in range(READ_COUNT):
        started_at = time.monotonic()
        driver.call("get", key=key, level="strong")
        durations.append(time.monotonic() - started_at)
    return max(durations)
