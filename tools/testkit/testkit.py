"""The testkit for Python scripts: ports, server processes, waiting and counted checks. `cluster.py` builds clusters on it.

Run as a program, it prints COUNT reserved ports and holds them until its standard output is closed. `testkit.sh` uses that.
"""

import atexit
import base64
import ctypes
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from pathlib import Path

CLONE_NEWNET = 0x40000000
CLONE_NEWNS = 0x20000
TIMEOUT_SECONDS = 180
# The same range and blocks as src/ports.rs, which describes the protocol.
PORTS, BLOCK_LEN = range(23_000, 32_000), 20


def _bind(kind: socket.SocketKind, port: int) -> socket.socket | None:
    bound = socket.socket(type=kind)
    if kind == socket.SOCK_STREAM:
        # A probe that a forked child still holds must not block the port. The UDP locks must stay exclusive.
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        bound.bind(("127.0.0.1", port))
    except OSError:
        bound.close()
        return None
    return bound


def _reserve_ports() -> Iterator[int]:
    locks = []
    for first in PORTS[::BLOCK_LEN]:
        if lock := _bind(socket.SOCK_DGRAM, first):
            locks.append(lock)
            for port in range(first, first + BLOCK_LEN):
                if probe := _bind(socket.SOCK_STREAM, port):
                    probe.close()
                    yield port
    sys.exit(f"no port in {PORTS} is free")


_ports, _ports_lock = _reserve_ports(), threading.Lock()

# By default these signals end a script without running its exit handlers, which stop its servers.
for _signal in (signal.SIGTERM, signal.SIGHUP):
    signal.signal(_signal, lambda number, _: sys.exit(128 + number))


def free_port() -> int:
    """Returns a loopback port that stays reserved until this process exits."""
    with _ports_lock:
        return next(_ports)


def isolate_mounts() -> None:
    """Hides the later mounts of this process and its children from all others."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0, "this test needs root, to create a mount namespace"
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)


def isolate_network() -> None:
    """Moves this thread, and its later threads and children, to a network that has only a loopback interface."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "this test needs root, to create a network namespace"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def wait_for[T](description: str, attempt: Callable[[], T | None], interval_seconds: float = 0.02) -> T:
    """Calls `attempt` until it returns a true value. Exits after the timeout."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (value := attempt()):
        if time.monotonic() > deadline:
            sys.exit(f"FAILED: timed out waiting for {description}")
        time.sleep(interval_seconds)
    return value


def in_background[T](function: Callable[..., T], *arguments: object, **options: object) -> Future[T]:
    """Unlike an executor's, this thread does not keep a failed run alive."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function(*arguments, **options))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def encode(text: str) -> str:
    """A key or a value in the JSON API."""
    return base64.b64encode(text.encode()).decode()


def issue_certificate(directory: Path, name: str, issuer: str = "") -> None:
    """Writes NAME.pem and NAME.key: for 127.0.0.1, or for a CA if there is no issuer."""
    request = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.pem -subj /CN={name}"
    leaf = f"-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -CA {issuer}.pem -CAkey {issuer}.key"
    subprocess.run(f"{request} {leaf if issuer else '-addext keyUsage=keyCertSign'}".split(), cwd=directory, check=True, capture_output=True)


class Member:
    """A member of Concur or etcd, with its own ports. It is killed when the script exits."""

    def __init__(self, name: str, data_dir: str, log: str | None = None, scheme: str = "http") -> None:
        self.name, self.data_dir, self.log, self.scheme = name, data_dir, log or f"{data_dir}.log", scheme
        self.client, self.peer = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        # These differ from the listeners behind a proxy.
        self.advertised_client, self.advertised_peer = self.client, self.peer
        # None once the member has been stopped, but not if it has exited by itself.
        self.process: subprocess.Popen[bytes] | None = None
        atexit.register(self.stop, signal.SIGKILL)

    def url(self, address: str) -> str:
        return f"{self.scheme}://{address}"

    @property
    def peer_url(self) -> str:
        return self.url(self.advertised_peer)

    def listener_flags(self) -> list[str]:
        client_flags = ["--listen-client-urls", self.url(self.client), "--advertise-client-urls", self.url(self.advertised_client)]
        return [*client_flags, "--listen-peer-urls", self.url(self.peer)]

    def etcd_flags(self, cluster: Sequence[Member]) -> list[str]:
        flags = ["--name", self.name, "--data-dir", self.data_dir, "--initial-cluster", initial_cluster(cluster)]
        return [*flags, *self.listener_flags(), "--initial-advertise-peer-urls", self.peer_url]

    def start(self, command: Sequence[str], cluster: Sequence[Member] = ()) -> None:
        """Runs `command` with etcd's flags for this member. Without `cluster`, it is the only member."""
        self.spawn([*command, *self.etcd_flags(cluster or [self])])

    def spawn(self, command: Sequence[str]) -> None:
        """Runs `command` as this member, without adding flags."""
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def is_running(self) -> bool:
        process = self.process
        return process is not None and process.poll() is None

    def stop(self, signum: signal.Signals = signal.SIGTERM) -> None:
        if self.process is not None and self.is_running():
            self.process.send_signal(signum)
            self.process.wait(TIMEOUT_SECONDS)
        self.process = None

    def wait_until_serving(self) -> None:
        """Waits until the member answers a linearizable read from etcdctl."""

        def is_serving() -> bool:
            if not self.is_running():
                sys.exit(f"FAILED: {self.name} exited\n{self.log_tail()}")
            return etcdctl(self.client, "get", "ready", timeout=2) is not None

        wait_for(f"{self.name} to serve", is_serving)

    def log_tail(self) -> str:
        log = Path(self.log)
        return "".join(log.read_text(errors="replace").splitlines(keepends=True)[-12:]) if log.exists() else ""


def initial_cluster(members: Sequence[Member]) -> str:
    return ",".join(f"{member.name}={member.peer_url}" for member in members)


def etcdctl(endpoints: str, *args: str, timeout: int = 10) -> str | None:
    """Returns etcdctl's output, or None if it fails."""
    command = ["etcdctl", "--endpoints", endpoints, "--command-timeout", f"{timeout}s", *args]
    result = subprocess.run(command, env={**os.environ, "ETCDCTL_API": "3"}, capture_output=True, text=True)
    return result.stdout if result.returncode == 0 else None


class Checks:
    """Counts checks, and prints those that fail."""

    def __init__(self) -> None:
        self.passed, self.failed = 0, 0

    def expect(self, name: str, condition: bool, details: str = "") -> None:
        if condition:
            self.passed += 1
        else:
            self.failed += 1
            print(f"FAILED {name} {details}")

    def expect_eq(self, name: str, expected: object, actual: object) -> None:
        self.expect(name, expected == actual, f"\n  expected: {str(expected)[:600]}\n  actual:   {str(actual)[:600]}")

    def expect_contains(self, name: str, substring: str, actual: str) -> None:
        self.expect(name, substring in actual, f"\n  expected substring: {substring}\n  actual:             {actual[:600]}")

    def finish(self) -> None:
        print(f"{self.passed} passed, {self.failed} failed")
        sys.exit(self.failed > 0)


if __name__ == "__main__":
    print("\n".join(str(free_port()) for _ in range(int(sys.argv[1]))), flush=True)
    closed = select.poll()
    closed.register(sys.stdout, select.POLLERR)
    closed.poll()
