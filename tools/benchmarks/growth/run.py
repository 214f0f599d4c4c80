#!/usr/bin/env python3
"""Measures a route's growth from 4 to 16 shards on three nodes: the whole time, and the pause of each new shard's writes. Needs Go."""

import argparse
import json
import os
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "tools/testkit"))
from cluster import Cluster, Json, StartMode

HERE = Path(__file__).resolve().parent
OLD_SHARD_COUNT, SHARD_COUNT = 4, 16
WAIT_SECONDS_MAX = 800


def apply_shard_count(cluster: Cluster, shard_count: int) -> None:
    keyspace = f'[[keyspace]]\nname = "players"\n[[keyspace.route]]\nprefix = "p/"\nshards = {shard_count}\n'
    (cluster.directory / "system.toml").write_text((cluster.directory / "cluster.toml").read_text() + keyspace)
    cluster.run("apply system.toml --yes --allow clients:players", CONCUR_WAIT_TIME=str(WAIT_SECONDS_MAX))


def measure(program: str, megabytes: int) -> Json:
    with Cluster(program, 3, StartMode.FILE, config="[system]\nnode_list = true\n") as cluster:
        generator = cluster.directory / "generator"
        build = ["go", "build", "-o", str(generator), str(HERE / "generator.go")]
        subprocess.run(build, cwd=HERE.parents[2] / "sdk/go", env={**os.environ, "CGO_ENABLED": "0"}, check=True)
        cluster.start()
        apply_shard_count(cluster, OLD_SHARD_COUNT)

        command = [str(generator), f"-megabytes={megabytes}", f"-shards={SHARD_COUNT}", *cluster.endpoints]
        process = cluster.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        cluster.callback(process.kill)
        assert process.stdout and process.stdout.readline(), "the generator has failed"

        started_at = time.monotonic()
        apply_shard_count(cluster, SHARD_COUNT)
        seconds = time.monotonic() - started_at
        output, _ = process.communicate(timeout=WAIT_SECONDS_MAX)
        assert process.returncode == 0, "a put has failed"

    probes = [{name: round(value, 3) for name, value in probe.items()} for probe in json.loads(output)]
    result = {"megabytes": megabytes, "seconds": round(seconds, 1), "probes": probes}
    print(result, file=sys.stderr)
    return result


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur", help="the concur program")
    parser.add_argument("--megabytes", type=int, nargs="+", default=[100, 1000], help="the sizes of the route")
    parser.add_argument("--note", default="", help="a sentence for the page, if the build is not the shipped one or the machine is busy")
    parser.add_argument("--out", type=Path, help="the file for the JSON report")
    options = parser.parse_args()

    report = {
        "command": f"python3 tools/benchmarks/growth/run.py CONCUR --megabytes {' '.join(map(str, options.megabytes))}",
        "note": options.note,
        "runs": [measure(options.concur, megabytes) for megabytes in options.megabytes],
    }
    if options.out:
        options.out.write_text(json.dumps(report, separators=(",", ":")) + "\n")


if __name__ == "__main__":
    main()
