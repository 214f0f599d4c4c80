#!/usr/bin/env python3
"""Takes the example scheduler through kills, a rolling upgrade, switches of strategy and two restores, on three processes.

Every fault strikes while jobs are queued, a timer is pending, and an effect has been performed but not acknowledged.
Its argument is the `concur` program, beside which `scheduler` and `examples/embedded-member` must be built.
"""

import contextlib
import http.server
import json
import subprocess
import sys
import threading
import time
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster, StartMode  # noqa: E402
from testkit import in_background, wait_for  # noqa: E402

TIMEOUT_SECONDS = 3


class Webhook(http.server.ThreadingHTTPServer):
    """The outside resource. It ignores duplicates by their id, and records every claim's token."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), WebhookHandler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.may_respond = threading.Event()
        self.results: dict[str, tuple[int, str]] = {}
        self.claims: list[tuple[str, tuple[int, ...]]] = []


class WebhookHandler(http.server.BaseHTTPRequestHandler):
    server: Webhook

    def do_GET(self) -> None:
        fields = dict(urllib.parse.parse_qsl(self.path.removeprefix("/?")))
        self.server.claims.append((fields["effect"], tuple(map(int, fields["token"].split(".")))))
        self.server.results.setdefault(fields["effect"], (int(fields["job"]), fields["state"]))

        self.server.may_respond.wait()
        with contextlib.suppress(ConnectionError):
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")


class SchedulerCluster(Cluster):
    def __init__(self, program: Path) -> None:
        self.webhook = Webhook()
        in_background(self.webhook.serve_forever)
        config = '[[namespace]]\nname = "jobs"\nmachine = "scheduler"'
        super().__init__(program, 3, StartMode.EMBEDDED, config=config, flags=["--webhook", self.webhook.address])
        self._write_config()
        self.environment["CONCUR_TIMEOUT"] = "30"
        self.scheduler = self.program.parent / "scheduler"

        # The reply to every acknowledged change, and the results that the webhook must have.
        self.changes: list[str] = []
        self.results: list[tuple[int, str]] = []

    def start_first_release(self, *names: str) -> None:
        for node in self._select(names):
            node.spawn(["env", "-C", str(self.directory), str(self.scheduler), "serve", node.name, self.webhook.address])
        self.wait_until_serving(*names)
        if not names:
            self.wait_until_settled()

    def jobs(self) -> dict[int, dict]:
        return {job["id"]: job for job in json.loads(self.retry("list", program=self.program.parent / "examples/embedded-member"))["jobs"]}

    def send(self, command: str) -> int:
        """Returns the id of the job that has changed."""
        self.changes.append(self.run(command, program=self.scheduler))
        return int(self.changes[-1].split()[1])

    def complete(self, job: int) -> None:
        assert self.send("claim 600") == job
        *older_claims, claim = (change.split()[-1] for change in self.changes if change.startswith(f"job {job} ") and "Running" in change)
        for older_claim in older_claims:
            assert self.attempt(f"finish {job} {older_claim}", program=self.scheduler).returncode, f"job {job} has two valid claims"
        self.send(f"finish {job} {claim}")
        self.results.append((job, "Done"))

    def await_expiry(self, job: int) -> None:
        wait_for(f"job {job} to expire", lambda: self.jobs().get(job, {}).get("state") != "Running", interval_seconds=0.1)

    def await_results(self) -> None:
        wait_for("every result to arrive once", lambda: sorted(self.webhook.results.values()) == sorted(self.results))

    @contextlib.contextmanager
    def work_in_flight(self, fault: str) -> Iterator[None]:
        first_claim = len(self.webhook.claims)
        self.webhook.may_respond.clear()
        reported, abandoned, queued = (self.send("submit task") for _ in range(3))
        self.complete(reported)
        self.await_results()
        claimed_at = time.monotonic()
        assert self.send(f"claim {TIMEOUT_SECONDS}") == abandoned

        yield

        self.webhook.may_respond.set()
        self.await_expiry(abandoned)
        assert time.monotonic() - claimed_at >= TIMEOUT_SECONDS, "the timer has fired early"
        self.complete(abandoned)
        self.complete(queued)
        self.await_results()
        wait_for("the follow-ups to remove all jobs", lambda: not self.jobs(), interval_seconds=0.5)

        self._check_tokens(first_claim)
        print(f"ok: {fault}; {len(self.results)} results in {len(self.webhook.claims)} claims", flush=True)

    def _check_tokens(self, first_new_claim: int) -> None:
        tokens = [token for _, token in self.webhook.claims]
        assert len(set(tokens)) == len(tokens), f"two claims share a token: {self.webhook.claims}"
        assert min(tokens[first_new_claim:]) > max(tokens[:first_new_claim], default=()), f"the tokens have fallen: {tokens}"
        for effect in self.webhook.results:
            own_tokens = [token for claimed, token in self.webhook.claims if claimed == effect]
            assert own_tokens == sorted(own_tokens), f"a later claim of {effect} has a lower token: {own_tokens}"


def check_kills(cluster: SchedulerCluster) -> None:
    with cluster.work_in_flight("the leader is killed"):
        leader = cluster.leader("jobs")
        cluster.kill(leader)
    cluster.start_first_release(leader)

    with cluster.work_in_flight("all members are killed"):
        cluster.kill()
        cluster.start_first_release()
    assert len(cluster.webhook.claims) > len(cluster.results), "no effect was repeated"


def check_missing_login(cluster: SchedulerCluster) -> None:
    cluster.add_user("", "root", "secret")
    cluster.call("auth/enable", {})
    wait_for("the deliverers to be refused", lambda: all("cannot deliver" in node.log_tail() for node in cluster.nodes.values()))
    cluster.run("submit task", program=cluster.scheduler, CONCUR_USER="root:secret")


def check_upgrade(cluster: SchedulerCluster) -> None:
    def trims_tasks() -> bool:
        job = cluster.send("submit ' task'")
        task = cluster.jobs()[job]["task"]
        cluster.complete(job)
        cluster.await_results()
        return task == "task"

    for name in cluster.nodes:
        assert not trims_tasks(), f"version 2 is active before {name} has it"
        with cluster.work_in_flight(f"{name} is upgraded"):
            cluster.restart(name)
    wait_for("version 2 to become active", trims_tasks)


def check_restore(cluster: SchedulerCluster, is_online: bool) -> None:
    backup = "online" if is_online else "offline"
    with cluster.work_in_flight(f"a backup is restored {backup}"):
        cluster.run(f"backup save {backup}")
        # The restore undoes this result. The job's second result is a new effect with the same sequence number.
        _, abandoned, _ = cluster.jobs()
        cluster.await_expiry(abandoned)
        cluster.complete(abandoned)
        cluster.await_results()

        if is_online:
            cluster.run(f"restore jobs --from {backup} --yes")
        else:
            cluster.restore_offline(f"backup restore {backup}")


def main() -> None:
    with SchedulerCluster(Path(sys.argv[1])) as cluster:
        cluster.start_first_release()
        assert not cluster.jobs()
        failing = cluster.send("submit task")
        watcher = subprocess.Popen([cluster.scheduler, "watch"], cwd=cluster.directory, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        cluster.callback(watcher.kill)
        assert watcher.stdout and watcher.stdout.readline().strip() == cluster.changes.pop()

        cluster.webhook.may_respond.set()
        for _ in range(3):
            cluster.await_expiry(cluster.send("claim 0"))
        cluster.results.append((failing, "Failed"))
        cluster.await_results()

        check_kills(cluster)
        check_upgrade(cluster)
        for strategy in ("epaxos", "zab"):
            with cluster.work_in_flight(f"the strategy becomes {strategy}"):
                cluster.run(f"strategy switch {strategy} --namespace jobs")
        expected_changes = list(cluster.changes)

        # The restore ends the subscription. Expiries and removals have no reply to compare.
        check_restore(cluster, is_online=True)
        events, error = watcher.communicate(timeout=60)
        changes = [line.strip() for line in events.splitlines() if line.split()[3] == "0" or line.split()[4] in ("Running", "Done")]
        assert changes[: len(expected_changes)] == expected_changes, f"the events have a gap or a repeat:\n{events}{error}"
        print(f"ok: {len(changes)} events, and then: {error}")
        check_restore(cluster, is_online=False)

    with SchedulerCluster(Path(sys.argv[1])) as cluster:
        cluster.start_first_release()
        check_missing_login(cluster)


if __name__ == "__main__":
    main()
