"""Measures a route on three nodes: the time to create it, also when that is interrupted, and the memory after each shard has stored and served data."""

import collections
import contextlib
import itertools
import random
import re
import subprocess
import sys
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import concurdb

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "transactions"))
from deployment import Deployment, parse_arguments, wait_for

BATCH_KEYS = 16
CLIENT_COUNT = 6


def main():
    arguments = parse_arguments(__doc__, shards=64, shard_mib=64, value_kib=16)
    add_route = f"keyspace add-route players p/ --shards {arguments.shards}"
    with Deployment(arguments.concur, 3) as deployment:
        measure_resumption(deployment, add_route, arguments.shards)
    with Deployment(arguments.concur, 3) as deployment:
        deployment.start()
        keyspace, started_at = deployment.client.create_keyspace("players"), time.monotonic()
        deployment.run(add_route)
        print(f"created {arguments.shards} shards in {time.monotonic() - started_at:.1f} s")
        measure_memory(deployment, keyspace, arguments)


def measure_resumption(deployment, add_route, shard_count):
    """Kills the command and all nodes as soon as the route is listed."""
    deployment.start()
    keyspace = deployment.client.create_keyspace("players")

    def list_routes():
        return deployment.client.admin("cluster")["keyspaces"][0]["routes"]

    with subprocess.Popen([deployment.program, *add_route.split(), "--endpoints", deployment.endpoints[0]]) as command:
        try:
            [interrupted] = wait_for("the route", list_routes)
        finally:
            command.kill()
    deployment.kill()
    deployment.start(settles=False)
    started_at = time.monotonic()
    deployment.run(add_route)
    print(f"killed with {interrupted['ready_count']} of {shard_count} shards ready; repeating the command took {time.monotonic() - started_at:.1f} s")
    assert [(route["shards"], route["ready_count"]) for route in list_routes()] == [(interrupted["shards"], shard_count)]
    assert {namespace.name for namespace in deployment.client.namespaces()} == {"default", *interrupted["shards"]}
    for prefix in shard_prefixes(shard_count):
        keyspace.put(prefix, "")
    assert keyspace.range(prefix="p/").count == shard_count


def measure_memory(deployment, keyspace, arguments):
    value, batch_count = random.randbytes(arguments.value_kib << 10), max(arguments.shard_mib * 1024 // arguments.value_kib // BATCH_KEYS, 1)
    prefixes = shard_prefixes(arguments.shards)
    batches = [f"{prefix}{number}/" for number in range(batch_count) for prefix in prefixes]
    # Every node serves all data, which fills every cache.
    readers = [deployment.enter_context(concurdb.connect(node, timeout=60, endpoints_only=True)).keyspace("players") for node in deployment.endpoints]

    def try_write(batch):
        with contextlib.suppress(concurdb.OutcomeUnknown, concurdb.Unavailable):
            keyspace.txn([concurdb.Compare.version(f"{batch}0", "==", 0)], [concurdb.Put(f"{batch}{index}", value) for index in range(BATCH_KEYS)])
            return True

    def read(batch):
        for reader in readers:
            assert [item.value for item in reader.range(prefix=batch)] == [value] * BATCH_KEYS, batch

    print_memory(deployment, "while empty")
    with ThreadPoolExecutor(CLIENT_COUNT) as pool:
        for verb, step in [("storing", lambda batch: wait_for(batch, lambda: try_write(batch))), ("serving", read)]:
            started_at = time.monotonic()
            list(pool.map(step, batches))
            print_memory(deployment, f"after {verb} {arguments.shard_mib} MiB per shard in {time.monotonic() - started_at:.0f} s")


def shard_prefixes(shard_count):
    """A tagged prefix for each shard."""
    tags = (next(tag for tag in itertools.count() if zlib.crc32(b"%d" % tag) % shard_count == index) for index in range(shard_count))
    return [f"p/{{{tag}}}/" for tag in tags]


def print_memory(deployment, phase):
    mib = collections.defaultdict(list)
    for node in deployment.nodes.values():
        for name, kib in re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{node.process.pid}/status").read_text()):
            mib[name].append(int(kib) >> 10)
    print(f"MiB per node {phase}: resident {mib['VmRSS']}, anonymous {mib['RssAnon']}, peak {mib['VmHWM']}")


if __name__ == "__main__":
    main()
