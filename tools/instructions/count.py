#!/usr/bin/env python3
"""Counts a server's instructions per operation with callgrind, and compares them with baseline.json. CONCUR_TEST_WRITE=1 rewrites that file.

A slow run would normally see more ticks, smaller engine commits and other batches than a fast one. Here the server's clock advances by a fixed step
per batch of requests, its random seeds are fixed, and a batch is sent only when all threads sleep. The machine's load therefore hardly matters.
They cover every thread of a single durable member, but neither the kernel nor replication. Another compiler, or a C library that copies
without AVX2, needs a new baseline: record it before the change that you want to measure.
"""

import argparse
import json
import mmap
import os
import platform
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path += [str(HERE.parent / "testkit"), str(HERE.parents[1] / "tests/compat/zookeeper")]

from clients import GrpcClient, ZooKeeperClient, field  # noqa: E402
from wire import OPEN_ACL, Call, Op  # noqa: E402

from testkit import Member, wait_for  # noqa: E402

TOLERANCE = 0.03
# A measurement spans two seconds of the server's time, so that it holds whole periods of the server's timers.
BATCH_COUNT, STEP_NS = 80, 25_000_000
BATCH_LEN = 32
# Four batches fill one tick. With more, the keys in an engine commit would depend on when the election ended.
KEY_BATCHES = [[f"/key-{index * 4 + batch:04}".encode() for index in range(BATCH_LEN)] for batch in range(4)]
VALUE = bytes(range(256))
WATCHER_COUNT = 8


class Server:
    """A member under callgrind, with a stepped clock."""

    def __init__(self, directory: Path, profiles: Path | None) -> None:
        self.directory, self.profiles, self.member = directory, profiles, Member("n1", str(directory / "data"))
        self.port = int(self.member.client.split(":")[1])
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", directory / "preload.so", HERE / "preload.c"], check=True)
        with open(directory / "clock", "w+b") as file:
            file.truncate(8)
            self.clock = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
        # Ahead of the kernel's clocks. A thread would spin on a deadline that has passed only for the kernel.
        self.clock[0] = 4 * 10**18
        self.launcher = ["env", f"LD_PRELOAD={directory}/preload.so", f"STEPPED_CLOCK={directory}/clock", "valgrind", "-q", "--tool=callgrind"]
        self.launcher += [f"--callgrind-out-file={directory}/profile", f"--vgdb-prefix={directory}/vgdb"]

    @property
    def pid(self) -> int:
        if self.member.process is None or not self.member.is_running():
            sys.exit(f"FAILED: the server exited\n{self.member.log_tail()}")
        return self.member.process.pid

    def is_idle(self) -> bool:
        """Whether all threads sleep. The states are not read atomically, so no thread may have run between two readings."""

        def read_threads() -> list[str]:
            return [path.read_text() for path in Path(f"/proc/{self.pid}/task").glob("*/status")]

        with suppress(FileNotFoundError, ProcessLookupError):
            threads = read_threads()
            return all("State:\tS" in thread for thread in threads) and threads == read_threads()
        return False

    def step(self) -> None:
        wait_for("the server to become idle", self.is_idle)
        self.clock[0] += STEP_NS

    def wait_until_readable(self, connection: socket.socket) -> None:
        def is_readable() -> bool:
            # An idle server that owes a response waits for a timer.
            if not select.select([connection], [], [], 0.2)[0] and self.is_idle() and not select.select([connection], [], [], 0)[0]:
                self.step()
            return bool(select.select([connection], [], [], 0)[0])

        wait_for("a response", is_readable)

    def wait_until_serving(self, probe: Callable[[], object]) -> None:
        def is_serving() -> bool:
            self.step()
            with suppress(ConnectionError):
                probe()
                return True
            return False

        wait_for("the server to serve", is_serving)

    def connect(self, method: str) -> GrpcClient:
        return GrpcClient(self.port, method, self.wait_until_readable)

    def count(self, name: str, send_batch: Callable[[list[bytes]], object]) -> int:
        """Returns the instructions per request, after a warm-up."""
        for batch_count, command in (BATCH_COUNT // 2, "zero"), (BATCH_COUNT, "dump"):
            for batch in range(batch_count):
                self.step()
                send_batch(KEY_BATCHES[batch % len(KEY_BATCHES)])
            wait_for("the server to become idle", self.is_idle)
            subprocess.run(["vgdb", f"--vgdb-prefix={self.directory}/vgdb", f"--pid={self.pid}", command], check=True, capture_output=True, timeout=180)
        profile = max(self.directory.glob("profile.*"))
        if self.profiles:
            self.profiles.mkdir(parents=True, exist_ok=True)
            shutil.copy(profile, self.profiles / f"{name}.callgrind")
        return int(profile.read_text().rpartition("\ntotals:")[2]) // (BATCH_COUNT * BATCH_LEN)


@contextmanager
def temporary_server(profiles: Path | None) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="concur-instructions-") as directory:
        server = Server(Path(directory), profiles)
        try:
            yield server
        finally:
            server.member.stop(signal.SIGKILL)


def put_request(key: bytes) -> bytes:
    return field(1, key) + field(2, VALUE)


def transaction_request(key: bytes) -> bytes:
    """If the key's version is greater than 0, puts the key and reads it."""
    return field(1, field(1, 1) + field(3, key) + field(4, 0)) + field(2, field(2, put_request(key))) + field(2, field(1, field(1, key)))


def expect_values(responses: bytes) -> None:
    if responses.count(VALUE) != BATCH_LEN:
        sys.exit(f"FAILED: {BATCH_LEN} requests returned {responses.count(VALUE)} values")


def count_store(server: Server, concur: str) -> dict[str, int]:
    server.member.start([*server.launcher, concur, "serve"])
    server.wait_until_serving(lambda: server.connect("KV/Put").call([put_request(b"ready")]))
    puts, gets, transactions = map(server.connect, ["KV/Put", "KV/Range", "KV/Txn"])
    watchers: list[GrpcClient] = []

    def put(keys: list[bytes]) -> None:
        puts.call([put_request(key) for key in keys])
        for watcher in watchers:
            events = b""
            while events.count(VALUE) < len(keys):
                events += watcher.receive_data()

    counts = {
        "put": server.count("put", put),
        "get": server.count("get", lambda keys: expect_values(gets.call([field(1, key) for key in keys]))),
        "transaction": server.count("transaction", lambda keys: expect_values(transactions.call([transaction_request(key) for key in keys]))),
    }
    for _ in range(WATCHER_COUNT):
        watchers.append(server.connect("Watch/Watch"))
        watchers[-1].call([field(1, field(1, b"/") + field(2, b"0"))], flags=0)
    return counts | {"watch-event": (server.count("watch-event", put) - counts["put"]) // WATCHER_COUNT}


def count_tree(server: Server, concur: str) -> dict[str, int]:
    config = server.directory / "zoo.cfg"
    config.write_text(f"dataDir={server.member.data_dir}\ntickTime=2000\nclientPort={server.port}\nclientPortAddress=127.0.0.1\n")
    server.member.spawn([*server.launcher, concur, "zookeeper", str(config)])
    server.wait_until_serving(lambda: ZooKeeperClient(server.port, server.wait_until_readable).close())
    client = ZooKeeperClient(server.port, server.wait_until_readable)
    for keys in KEY_BATCHES:
        client.call_all([Call(Op.CREATE, (key, VALUE, OPEN_ACL, 0)) for key in keys])
    return {"zookeeper-set": server.count("zookeeper-set", lambda keys: client.call_all([Call(Op.SET_DATA, (key, VALUE, -1)) for key in keys]))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur", type=os.path.abspath, help="the concur program, built with the profile dist")
    parser.add_argument("--baseline", type=Path, default=HERE / "baseline.json", help="the file of expected counts")
    parser.add_argument("--profiles", type=Path, help="a directory in which to keep the profiles, for callgrind_annotate")
    options = parser.parse_args()
    baselines = json.loads(options.baseline.read_text()) if options.baseline.exists() else {}
    architecture, should_write = platform.machine(), os.environ.get("CONCUR_TEST_WRITE") == "1"
    if architecture not in baselines and not should_write:
        sys.exit(f"FAILED: {options.baseline} has no counts for {architecture}; record them with CONCUR_TEST_WRITE=1")
    counts: dict[str, int] = {}
    for count in count_store, count_tree:
        with temporary_server(options.profiles) as server:
            counts |= count(server, options.concur)
    compiler = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    measured = {"rustc": compiler, **counts}
    baseline = measured | baselines.get(architecture, {}) if should_write else baselines[architecture]
    changes = {name: instructions / baseline[name] - 1 for name, instructions in counts.items()}
    print(f"{'':14}{'baseline':>10}{'now':>10}\n{'rustc':14}{baseline['rustc']:>10}{compiler:>10}")
    for name, change in changes.items():
        print(f"{name:14}{baseline[name]:10,}{counts[name]:10,}{change:+9.1%}")
    if should_write:
        options.baseline.write_text(json.dumps(baselines | {architecture: measured}, indent=2) + "\n")
    # A gain fails too: unless it is recorded, it hides the next loss.
    elif changed := [name for name, change in changes.items() if abs(change) > TOLERANCE]:
        sys.exit(f"FAILED: {', '.join(changed)} changed by more than {TOLERANCE:.0%}; if that is intended, record it with CONCUR_TEST_WRITE=1")


if __name__ == "__main__":
    main()
