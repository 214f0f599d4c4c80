"""`Fixture` owns one scenario's cluster, drivers and threads."""

import contextlib
import json
import random
import select
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from cluster import Json
from proxy import ProxiedCluster
from testkit import TIMEOUT_SECONDS, encode, wait_for

# The timeout of a call that must succeed.
TIMEOUT_MS = TIMEOUT_SECONDS * 1000


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    assert select.select([process.stdout], [], [], TIMEOUT_SECONDS)[0], f"{process.args!r} does not respond"
    return process.stdout.readline()


class ScenarioCluster(ProxiedCluster):
    """Its own requests bypass the proxies and the libraries under test."""

    def url(self, node: str) -> str:
        return f"{self.scheme}://{self.proxies[node].address}"

    def change(self, path: str, **body: object) -> None:
        """Makes an administrative change, and waits for its operation."""
        poll = {"name": self.call(f"concur/admin/{path}", body)["operation"]["name"], "wait_ms": 1000}
        wait_for(poll["name"], lambda: self.call("concur/admin/operation", poll)["state"] == "DONE")

    def create(self, name: str, *members: str) -> None:
        namespace_id = str(random.getrandbits(60))
        self.change("namespace/create", name=name, id=namespace_id, members=members)
        wait_for(name, lambda: all(self.call("concur/admin/locate", {"namespace": name}, node=node)["namespace_id"] == namespace_id for node in self.nodes))
        self.version(name, "ready")

    def put(self, namespace: str, key: str, value: str = "") -> int:
        return int(self.call("kv/put", {"key": encode(key), "value": encode(value)}, namespace)["header"]["revision"])

    def version(self, namespace: str, key: str) -> int:
        """How often a key has been written."""
        return sum(int(entry["version"]) for entry in self.call("kv/range", {"key": encode(key)}, namespace).get("kvs", []))


class Driver:
    """A process that makes calls through one language's library."""

    def __init__(self, language: str, process: subprocess.Popen[str]) -> None:
        self.language, self.process = language, process

    def send(self, op: str, **fields: object) -> None:
        print(json.dumps({"op": op, **fields}), file=self.process.stdin, flush=True)

    def receive(self) -> Json:
        line = read_line(self.process)
        assert line, f"the {self.language} driver has exited"
        return dict(json.loads(line))

    def attempt(self, op: str, **fields: object) -> Json:
        self.send(op, **fields)
        return self.receive()

    def expect(self, expected: Json, op: str, **fields: object) -> Json:
        """Makes a call whose reply must have these fields, and no other error."""
        reply = self.attempt(op, **fields)
        is_expected = all(reply.get(name) == value for name, value in {"error": None, **expected}.items())
        assert is_expected, f"{self.language}: {op} {fields} returned {reply}, expected {expected}"
        return reply

    def call(self, op: str, **fields: object) -> Json:
        return self.expect({}, op, **fields)


class Fixture(contextlib.ExitStack):
    cluster: ScenarioCluster

    def __init__(self, program: Path, commands: dict[str, list[str]], rounds: int) -> None:
        super().__init__()
        self.program, self.commands, self.rounds = program, commands, rounds
        self.languages = list(commands)

    def start_cluster(self, nodes: int | Mapping[str, str], **options: Any) -> ScenarioCluster:
        self.cluster = self.enter_context(ScenarioCluster(self.program, nodes, **options))
        self.cluster.start()
        return self.cluster

    def spawn(self, name: str, command: Sequence[str], directory: Path | None = None) -> subprocess.Popen[str]:
        with open((directory or self.cluster.directory) / f"{name}.log", "a") as log:
            process = self.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True))
        self.callback(process.kill)
        return process

    def start_driver(self, language: str, directory: Path | None = None) -> Driver:
        return Driver(language, self.spawn(language, self.commands[language], directory))

    def connect(self, language: str, namespace: str, *nodes: str, **options: object) -> Driver:
        driver = self.start_driver(language)
        driver.call("connect", namespace=namespace, **{"endpoints": [self.cluster.url(node) for node in nodes], "timeout_ms": TIMEOUT_MS, **options})
        return driver

    def connect_all(self, namespace: str, *nodes: str, **options: object) -> list[Driver]:
        return [self.connect(language, namespace, *nodes, **options) for language in self.languages]

    def expect_refusal(self, namespace: str, node: str, **options: object) -> None:
        """Checks that no language can write with these options. A library may connect lazily."""
        for driver in map(self.start_driver, self.languages):
            if "error" not in driver.attempt("connect", endpoints=[self.cluster.url(node)], namespace=namespace, timeout_ms=2000, **options):
                driver.expect({"error": "failed"}, "put", key="refused", value="")
