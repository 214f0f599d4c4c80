"""Measures one driver: CPU time and duration with a near client, and then round trips and connections with a distant one."""

import time
from collections import Counter
from pathlib import Path

from deployment import Deployment
from drivers import CommandDriver, Driver, process_cpu_seconds
from tables import Json

FAR_ROUND_TRIP_SECONDS = 0.2
# A quick feature is repeated for this long.
NEAR_SECONDS = 0.2
NEAR_SECONDS_MAX = 120
# After this time, the counts so far are reported as lower bounds.
FAR_SECONDS_MAX = 30


def measure_near(driver: Driver, deployment: Deployment, is_repeated: bool) -> Json:
    if not isinstance(driver, CommandDriver):
        # The client connects and logs in.
        driver.run(1, NEAR_SECONDS_MAX)

    totals = Counter[str]()
    total_count = 0
    while total_count == 0 or (is_repeated and totals["duration_ms"] < NEAR_SECONDS * 1e9):
        count = 1 if isinstance(driver, CommandDriver) else total_count + 1
        driver.prepare()
        totals.subtract(read_clocks(driver, deployment))
        driver.run(count, NEAR_SECONDS_MAX)
        totals.update(read_clocks(driver, deployment))
        total_count += count
    return {name: total_ns / total_count / 1e6 for name, total_ns in totals.items()}


def read_clocks(driver: Driver, deployment: Deployment) -> dict[str, int]:
    """Each clock in nanoseconds, under the name of the result that it yields."""
    return {
        "duration_ms": time.monotonic_ns(),
        "client_cpu_ms": round(driver.cpu_seconds() * 1e9),
        "server_cpu_ms": round(sum(map(process_cpu_seconds, deployment.pids)) * 1e9),
        "main_thread_cpu_ms": sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in deployment.pids),
    }


def measure_far(driver: Driver, deployment: Deployment) -> Json:
    """The driver must be prepared."""
    relay = deployment.relay
    # What the client does in the background after its last call is not a part of the next one.
    time.sleep(0.02)
    depth, connection_count, is_lower_bound = relay.depth, relay.connection_count, False

    relay.round_trip_seconds = FAR_ROUND_TRIP_SECONDS
    started_at = time.monotonic()
    try:
        driver.run(1, FAR_SECONDS_MAX)
    except TimeoutError:
        is_lower_bound = True
    finally:
        relay.round_trip_seconds = 0
    return {
        "round_trips": relay.depth - depth,
        "connections": relay.connection_count - connection_count,
        "far_duration_ms": (time.monotonic() - started_at) * 1000,
        "is_lower_bound": is_lower_bound,
    }
