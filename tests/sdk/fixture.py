"""`Fixture` owns one scenario's cluster, drivers and threads."""

import contextlib
import json
import select
import subprocess
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from pathlib import Path

from cluster import Cluster, Json
from testkit import TIMEOUT_SECONDS


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    assert select.select([process.stdout], [], [], TIMEOUT_SECONDS)[0], f"{process.args!r} does not respond"
    return process.stdout.readline()


def in_background(function: Callable[..., None], *arguments: object) -> Future[None]:
    """Unlike an executor's, this thread does not keep a failed run alive."""
    future: Future[None] = Future()

    def run() -> None:
        try:
            function(*arguments)
            future.set_result(None)
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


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
    cluster: Cluster

    def __init__(self, program: Path, directory: Path, commands: dict[str, list[str]], rounds: int) -> None:
        super().__init__()
        self.program, self.directory, self.commands, self.rounds = program, directory, commands, rounds
        self.languages = list(commands)

    def start_cluster(self, size: int, *flags: str, ca_file: Path | None = None, regions: Sequence[str] = ()) -> Cluster:
        self.cluster = Cluster(self.program, self.directory, size, flags, ca_file, regions)
        self.callback(self.cluster.kill, *self.cluster.nodes)
        self.cluster.start(*self.cluster.nodes)
        return self.cluster

    def spawn(self, name: str, command: Sequence[str]) -> subprocess.Popen[str]:
        with open(self.directory / f"{name}.log", "a") as log:
            process = self.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True))
        self.callback(process.kill)
        return process

    def start_driver(self, language: str) -> Driver:
        return Driver(language, self.spawn(language, self.commands[language]))

    def connect(self, language: str, namespace: str, *nodes: str, **options: object) -> Driver:
        driver = self.start_driver(language)
        driver.call("connect", namespace=namespace, **{"endpoints": [self.cluster.url(node) for node in nodes], "timeout_ms": 60_000, **options})
        return driver

    def connect_all(self, namespace: str, *nodes: str, **options: object) -> list[Driver]:
        return [self.connect(language, namespace, *nodes, **options) for language in self.languages]

    def expect_refusal(self, namespace: str, node: str, **options: object) -> None:
        """Checks that no language can write with these options. A library may connect lazily."""
        for driver in map(self.start_driver, self.languages):
            if "error" not in driver.attempt("connect", endpoints=[self.cluster.url(node)], namespace=namespace, timeout_ms=2000, **options):
                driver.expect({"error": "failed"}, "put", key="refused", value="")
