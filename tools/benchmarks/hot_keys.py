#!/usr/bin/env python3
"""Measures transfers among four hot keys on three members of Concur and of etcd, for docs/reference/benchmarks.md. Needs Go and etcdctl."""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from urllib.request import urlopen

from render import HERE, REPOSITORY
from tables import Json

sys.path.insert(0, str(REPOSITORY / "tools/testkit"))
from cluster import Cluster
from testkit import Member

CLIENT_COUNTS = (1, 4, 16, 32)


def count_commands(system: str, members: Sequence[Member]) -> float:
    """Concur counts a command at the member that answers it, and etcd at every member."""
    metric = "etcd_server_proposals_committed_total" if system == "etcd" else "concur_acknowledged_commands_total"
    counts: list[float] = []
    for member in members:
        with urlopen(f"{member.url(member.client)}/metrics", timeout=60) as response:
            counts += map(float, re.findall(rf"^{metric}\b.* (\S+)$", response.read().decode(), re.MULTILINE))
    return max(counts) if system == "etcd" else sum(counts)


def measure(generator: Path, system: str, members: Sequence[Member], method: str, seconds: float) -> Iterator[Json]:
    for client_count in CLIENT_COUNTS:
        before = count_commands(system, members)
        flags = [f"-method={method}", f"-clients={client_count}", f"-duration={seconds}s"]
        result = json.loads(subprocess.check_output([generator, *flags, *(member.url(member.client) for member in members)], timeout=seconds + 120))

        commits = result["commits"]
        cost = (count_commands(system, members) - before) / (sum(commits) + result["untimed_commits"])
        figures = {"rate": round(sum(commits) / seconds, 2), "commands_per_commit": round(cost, 2), "fewest_commits": min(commits)}
        print(system, method, client_count, figures, file=sys.stderr)
        yield {"system": system, "method": method, "clients": client_count, **figures}


def measure_all(options: argparse.Namespace) -> Iterator[Json]:
    with Cluster(options.concur) as cluster:
        generator = cluster.directory / "generator"
        subprocess.run(["go", "build", "-o", generator, HERE / "hot_keys.go"], cwd=REPOSITORY / "sdk/go", env={**os.environ, "CGO_ENABLED": "0"}, check=True)

        cluster.start()
        cluster.retry("keyspace create bank")
        cluster.retry("keyspace add-route bank hot/ --shards 4")
        for method in ["run", "run-separate", "run-shards", "loop-shards", "stm"] * options.rounds:
            yield from measure(generator, "Concur", list(cluster.nodes.values()), method, options.seconds)
        cluster.stop()

        members = [Member(name, f"{cluster.directory}/{name}") for name in ("e1", "e2", "e3")]
        for member in members:
            member.start([options.etcd], members)
            cluster.callback(member.stop, signal.SIGKILL)
        for member in members:
            member.wait_until_serving()
        for _ in range(options.rounds):
            yield from measure(generator, "etcd", members, "stm", options.seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur", help="the concur program")
    parser.add_argument("etcd", help="the etcd program")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3, help="the duration of each measurement")
    parser.add_argument("--note", default="", help="a sentence for the page, if the build is not the shipped one or the machine is busy")
    parser.add_argument("--out", type=Path, help="the file for the JSON report")
    options = parser.parse_args()

    programs = {"Concur": options.concur, "etcd": options.etcd}
    report = {
        "command": f"python3 tools/benchmarks/hot_keys.py CONCUR ETCD --rounds {options.rounds} --seconds {options.seconds:g}",
        "versions": {system: subprocess.check_output([path, "--version"], text=True).splitlines()[0].split()[-1] for system, path in programs.items()},
        "note": options.note,
        "runs": list(measure_all(options)),
    }
    if options.out:
        options.out.write_text(json.dumps(report, separators=(",", ":")) + "\n")


if __name__ == "__main__":
    main()
