"""Applications in every language keep running while an operator repairs their cluster. No driver is restarted.

Each application has four parts: puts on a store, a cache, a leader's loop and a registration.
"""

import itertools
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from cluster import Cluster, Json, StartMode
from fixture import Driver, Fixture
from testkit import encode, free_port, wait_for

NAMESPACES = ("default", "orders")
PARTS = ("store", "cache", "leader", "registration")
PASSWORD = "secret"
# The libraries' default.
CALL_TIMEOUT_MS = 10_000
OUTAGE_SECONDS = 120
# How long after the cluster each part must work again. A leader may also have to wait until its former lock has expired.
RETURN_SECONDS_MAX = 10
POLL_SECONDS = 0.2


def applications_start_lazily_and_follow_a_restore(fixture: Fixture) -> None:
    """The short form, which asserts no time."""
    timeline = Timeline(fixture, node_count=1, ttl_seconds=3, return_seconds_max=math.inf)
    timeline.start_while_the_cluster_is_down()
    timeline.restore(NAMESPACES)


def applications_come_back_by_themselves(fixture: Fixture) -> None:
    timeline = Timeline(fixture, node_count=3, ttl_seconds=5, return_seconds_max=RETURN_SECONDS_MAX)
    timeline.start_while_the_cluster_is_down()
    timeline.outlast_an_outage()
    timeline.recover_from_one_disk()
    for namespace in NAMESPACES:
        timeline.restore([namespace])


def applications_follow_the_restore_of_a_cluster(fixture: Fixture) -> None:
    timeline = Timeline(fixture, node_count=1, ttl_seconds=3, return_seconds_max=math.inf)
    timeline.start_while_the_cluster_is_down()
    backup = timeline.restore(NAMESPACES)
    timeline.restore_the_cluster(backup, is_online=False)
    timeline.restore_the_cluster(backup, is_online=True)


@dataclass(eq=False)
class Application:
    cluster: Cluster
    driver: Driver
    namespace: str
    # What the next break must end: the terms so far, and the registration's leases.
    former_term_count: int = 0
    former_leases: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.driver.language} on {self.namespace}"

    def key(self, suffix: str) -> str:
        return encode(self.driver.language + suffix)

    def state(self) -> Json:
        state = self.driver.call("application")
        assert not state["ended"], f"{self}: a task has ended for good: {state['ended']}"
        tokens = state["tokens"] or []
        assert all(earlier < later for earlier, later in itertools.pairwise(tokens)), f"{self}: a fencing token has not risen: {tokens}"
        return {**state, "tokens": tokens}

    def set_marker(self, value: str) -> None:
        self.cluster.call("kv/put", {"key": self.key("/config/marker"), "value": encode(value)}, self.namespace)

    def registered_lease(self) -> str | None:
        entries = self.cluster.call("kv/range", {"key": self.key("/service#service/one")}, self.namespace).get("kvs")
        return str(entries[0]["lease"]) if entries and entries[0]["value"] == encode("here") else None

    def delete_registration(self) -> None:
        self.cluster.call("kv/deleterange", {"key": self.key("/service#service/one")}, self.namespace)

    def prepare_for_a_break(self) -> None:
        self.former_term_count = len(self.state()["tokens"])
        self.former_leases += (wait_for(f"the registration of {self}", self.registered_lease),)

    def has_lost_its_former_leases(self) -> bool:
        replies = [self.cluster.call("lease/timetolive", {"ID": lease}, self.namespace) for lease in self.former_leases]
        return all(int(reply.get("TTL", 0)) < 0 for reply in replies)

    def is_working(self, part: str, earlier: Json, marker: str) -> bool:
        """Whether a part has worked since the `earlier` state."""
        if part == "registration":
            return self.registered_lease() not in (None, *self.former_leases)

        state = self.state()
        if part == "store":
            return bool(state["puts"] > earlier["puts"])
        if part == "cache":
            return bool(state["cached"] == marker)
        has_new_term = len(state["tokens"]) > self.former_term_count
        return has_new_term and state["guarded_writes"] > earlier["guarded_writes"]


class Timeline:
    """The manual's protected cluster, with one application for each language and namespace."""

    def __init__(self, fixture: Fixture, node_count: int, ttl_seconds: int, return_seconds_max: float) -> None:
        self._fixture, self._ttl_seconds, self._return_seconds_max = fixture, ttl_seconds, return_seconds_max
        self._applications: list[Application] = []
        self._backup_numbers = itertools.count()

        # A proxy would accept connections for a node that is down.
        cluster = Cluster(fixture.program, node_count, StartMode.NODES, has_tls=True, root_password=PASSWORD, flags=["--bcrypt-cost=4"])
        self._cluster = fixture.enter_context(cluster)
        cluster.start()
        cluster.retry(f"namespace create orders --replicas {node_count}")

    def start_while_the_cluster_is_down(self) -> None:
        cluster = self._cluster
        cluster.kill()
        endpoints = [f"https://{address}" for address in cluster.endpoints]
        security = {"user": "root", "password": PASSWORD, "ca_file": f"{cluster.directory}/ca.pem"}

        for namespace, language in itertools.product(NAMESPACES, self._fixture.languages):
            driver = self._fixture.start_driver(language, cluster.directory)
            driver.call("connect", endpoints=endpoints, namespace=namespace, timeout_ms=CALL_TIMEOUT_MS, lazy=True, **security)
            driver.call("start_application", name=language, ttl_s=self._ttl_seconds)
            self._applications.append(Application(cluster, driver, namespace))

        if self._return_seconds_max < math.inf:
            self._await_all("a put to time out", self._applications, lambda application: application.state()["put_errors"] > 0)
        cluster.launch()
        self._check_return("the first start", self._applications)

    def outlast_an_outage(self) -> None:
        self._cluster.kill()
        time.sleep(OUTAGE_SECONDS)
        self._cluster.launch()

        # No lease expires while the cluster is down, so the key alone would not show that its registration runs.
        for application in self._applications:
            application.delete_registration()
        self._check_return(f"an outage of {OUTAGE_SECONDS} s", self._applications)
        self._cluster.wait_until_settled()

    def recover_from_one_disk(self) -> None:
        for application in self._applications:
            application.prepare_for_a_break()
        self._cluster.lose_disk("n2", "n3")
        self._cluster.retry("recover --lost n2,n3 --yes")

        self._check_return("a recovery", self._applications)
        self._check_registrations_outlive_their_leases(self._applications)
        self._cluster.start("n2", "n3")
        self._cluster.wait_until_settled()

    def restore(self, namespaces: Sequence[str]) -> str:
        """Returns the backup."""
        applications = [application for application in self._applications if application.namespace in namespaces]
        backup = f"backup-{next(self._backup_numbers)}"
        for application in applications:
            application.set_marker("saved")
            application.prepare_for_a_break()
        self._cluster.retry(f"backup save {backup}")

        self._check_caches_follow(applications, "lost")
        for namespace in namespaces:
            self._cluster.run(f"restore {namespace} --from {backup} --yes")

        self._check_return(f"a restore of {' and '.join(namespaces)}", applications, restored_marker="saved")
        self._check_caches_follow(applications, "new")
        self._check_registrations_outlive_their_leases(applications)
        return backup

    def restore_the_cluster(self, backup: str, is_online: bool) -> None:
        """The backup lacks the ids that the applications know."""
        cluster = self._cluster
        for application in self._applications:
            application.prepare_for_a_break()
        cluster.lose_disk()

        if is_online:
            # Another client port keeps the applications away from the empty cluster.
            [node] = cluster.nodes.values()
            usual_addresses = node.client, node.advertised_client
            node.client = node.advertised_client = f"127.0.0.1:{free_port()}"
            cluster.start()
            cluster.run(f"restore --all --from {backup} --yes")
            cluster.stop()
            node.client, node.advertised_client = usual_addresses
            cluster.launch()
        else:
            cluster.launch(flags=["--restore", f"{cluster.directory}/{backup}"])

        event = "a restore into an empty cluster" if is_online else "a start from an older backup"
        self._check_return(event, self._applications, restored_marker="saved")
        self._check_caches_follow(self._applications, "new")

    def _check_return(self, event: str, applications: list[Application], restored_marker: str = "") -> None:
        """Measures each part from the moment at which its namespace has acknowledged a write."""
        serving_since: dict[str, float] = {}
        for application in applications:
            if restored_marker:
                self._cluster.call("kv/put", {"key": encode("probe")}, application.namespace)
            else:
                application.set_marker(event)
            serving_since.setdefault(application.namespace, time.monotonic())
        earlier_states = {application: application.state() for application in applications}
        delays: dict[Application, dict[str, float]] = {application: {} for application in applications}

        def has_returned(application: Application) -> bool:
            for part in PARTS:
                if part not in delays[application] and application.is_working(part, earlier_states[application], restored_marker or event):
                    delays[application][part] = time.monotonic() - serving_since[application.namespace]
            return len(delays[application]) == len(PARTS)

        try:
            self._await_all(f"the return after {event}", applications, has_returned)
        finally:
            for application, seconds in delays.items():
                times = ", ".join(f"{part} {delay:.1f} s" for part, delay in sorted(seconds.items()))
                print(f"after {event}, {application}: {times}", flush=True)

        for application, seconds in delays.items():
            for part, delay in seconds.items():
                limit = self._return_seconds_max + (self._ttl_seconds if part == "leader" else 0)
                assert delay <= limit, f"after {event}, the {part} of {application} took {delay:.1f} s, but the limit is {limit} s"

    def _check_caches_follow(self, applications: list[Application], marker: str) -> None:
        for application in applications:
            application.set_marker(marker)
        self._await_all(f"the cached value {marker!r}", applications, lambda application: application.state()["cached"] == marker)

    def _check_registrations_outlive_their_leases(self, applications: list[Application]) -> None:
        self._await_all("the former leases to expire", applications, Application.has_lost_its_former_leases)
        self._await_all("the registration", applications, lambda application: application.registered_lease() is not None)

    def _await_all(self, description: str, applications: list[Application], condition: Callable[[Application], bool]) -> None:
        """Polls all applications in turn, so that a slow one does not add to the times of the others."""
        pending = list(applications)

        def is_done() -> bool:
            pending[:] = [application for application in pending if not condition(application)]
            return not pending

        try:
            wait_for(description, is_done, POLL_SECONDS)
        except SystemExit:
            for application in pending:
                print(f"{application} is still waiting for {description}: {application.driver.attempt('application')}")
            raise
