"""Locks in a namespace with `survive = "either-region"`: the least TTL survives a takeover, and a shorter one is refused."""

import os
import subprocess
import time

from cluster import StartMode
from fixture import Fixture, ScenarioCluster
from testkit import wait_for

NODES = {"east1": "tokyo", "east2": "tokyo", "west1": "osaka", "west2": "osaka", "third": "seoul"}
# With the default timeouts. It is also the TTL of the guides.
TTL_SECONDS_MIN = 10
REFUSAL = f"at least {TTL_SECONDS_MIN} s"
# The holders of one language renew at different times, so that the region fails just before the renewal of one of them.
HOLDER_COUNT = 4


def short_locks_are_refused_between_two_regions(fixture: Fixture) -> None:
    cluster = start_two_regions(fixture)
    check_refusals(fixture)

    for driver in fixture.connect_all("orders", "west1"):
        driver.call("lock", name=driver.language, ttl_s=TTL_SECONDS_MIN)
    for driver in fixture.connect_all("default", "west1"):
        driver.call("lock", name=driver.language, ttl_s=TTL_SECONDS_MIN - 1)
    assert cluster.call("lease/grant", {"TTL": 5}, "orders")["TTL"] == "5"
    assert cluster.call("concur/locks/session/open", {"ttl_s": 5}, "orders")["lease_ttl_s"] == "5"


def locks_survive_a_takeover(fixture: Fixture) -> None:
    """The region of `lead` freezes, which gives the longest takeover. The holders have chosen their members before that."""
    cluster = start_two_regions(fixture)
    rounds = [fixture.connect_all("orders", *NODES) for _ in range(HOLDER_COUNT)]
    leaders = fixture.connect_all("orders", *NODES, lazy=True)
    for driver in leaders:
        driver.call("start_application", name=driver.language, ttl_s=TTL_SECONDS_MIN)

    commands: list[subprocess.Popen[str]] = []
    for number, drivers in enumerate(rounds):
        for driver in drivers:
            driver.call("lock", name=f"locks/{driver.language}-{number}", ttl_s=TTL_SECONDS_MIN)
        arguments = ["lock", f"locks/command-{number}", "--namespace=orders", f"--endpoints={','.join(cluster.endpoints)}", "--", "cat"]
        commands.append(fixture.spawn("command", [os.fspath(fixture.program), *arguments]))
        time.sleep(TTL_SECONDS_MIN / 3 / HOLDER_COUNT)
    wait_for("the commands", lambda: all(cluster.version("orders", f"locks/command-{number}") for number in range(HOLDER_COUNT)))
    wait_for("the leaders", lambda: all(driver.call("application")["tokens"] for driver in leaders))

    cluster.freeze("east1", "east2")
    frozen_at = time.monotonic()
    cluster.call("kv/put", {"key": "aw=="}, "orders", node="west1")
    print(f"the takeover took {time.monotonic() - frozen_at:.1f} s")
    time.sleep(max(frozen_at + TTL_SECONDS_MIN + 2 - time.monotonic(), 0))

    lost = [f"{driver.language}-{number}" for number, drivers in enumerate(rounds) for driver in drivers if not driver.call("held")["held"]]
    lost += [f"command-{number}" for number, command in enumerate(commands) if command.poll() is not None]
    lost += [f"{driver.language}-leader" for driver in leaders if len(driver.call("application")["tokens"]) > 1]
    assert not lost, f"these locks were lost: {lost}"
    check_refusals(fixture)


def start_two_regions(fixture: Fixture) -> ScenarioCluster:
    cluster = fixture.start_cluster(NODES, mode=StartMode.NODES)
    cluster.run("namespace create orders --regions tokyo,osaka --survive either-region --lead tokyo")

    def is_protected() -> bool:
        result = cluster.attempt("status -o json")
        return result.returncode == 0 and "tie_break_unready" not in result.stdout

    wait_for("the namespace to be protected", is_protected, interval_seconds=0.2)
    return cluster


def check_refusals(fixture: Fixture) -> None:
    cluster, ttl_seconds = fixture.cluster, TTL_SECONDS_MIN - 1
    for driver in fixture.connect_all("orders", "west1", "west2"):
        message = driver.expect({"error": "failed"}, "lock", name="short", ttl_s=ttl_seconds)["message"]
        assert REFUSAL in message, f"{driver.language}: {message}"

    # A lock-delay does not count, because the holder stops working before it.
    for command in ("lock short", "lock short --limit 2", "elect short"):
        result = cluster.attempt(f"{command} --namespace orders --ttl {ttl_seconds}s --lock-delay 60s -- true", node="west1")
        assert result.returncode != 0 and REFUSAL in result.stderr, f"{command}: {result.stderr}"
    refusal = cluster.post("west1", "concur/locks/session/open", {"ttl_s": ttl_seconds, "lock_delay_s": 60}, "orders")
    assert REFUSAL in refusal.get("message", ""), refusal
