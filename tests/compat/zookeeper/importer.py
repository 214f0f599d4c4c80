#!/usr/bin/env python3
"""Writes to a ZooKeeper ensemble, imports its directories, and compares the nodes that the Java client sees before and after.

    importer.py CONCUR TOOLS_DIR [SERVER_JARS]

With SERVER_JARS, that release of ZooKeeper runs, and the writes are those that 3.4 supports.
"""

import os
import subprocess
import sys

from ensemble import HERE, Ensemble

from testkit import Checks

WRITES = 10_000


def main(concur: str, tools: str, server_jars: str = "") -> None:
    def run_client(address: str, writes: int) -> list[str]:
        command = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{tools}/server/*", str(HERE / "ImportWorkload.java"), address, str(writes)]
        result = subprocess.run(command + ["basic"] * bool(server_jars), capture_output=True, text=True, timeout=600, check=False)
        if result.returncode != 0:
            raise RuntimeError(result.stderr)
        return result.stdout.splitlines()

    os.environ |= {"CONCUR": "", "ZOOKEEPER_JARS": server_jars or f"{tools}/server"}
    properties = ["zookeeper.extendedTypesEnabled=true", "znode.container.checkIntervalMs=200", "zookeeper.snapCount=3000"]
    ensemble, checks = Ensemble(["maxSessionTimeout=600000"], arguments=[f"-D{text}" for text in properties]), Checks()
    for index, server in enumerate(ensemble):
        # Release 3.4 has no client address in its server lines.
        server.config_lines = [line.split(";")[0] for line in server.config_lines]
        server.config_lines += ["clientPortAddress=127.0.0.1", f"clientPort={server.client_port}", "preAllocSize=1024"]
        server.arguments += [f"-Dzookeeper.snapshot.compression.method={['', 'gz', 'snappy'][index]}"]
    ensemble.start()
    expected = run_client(ensemble[0].address, WRITES)
    checks.expect("the workload left nodes", len(expected) > 500, f"{len(expected)} nodes")
    for server in ensemble:
        server.stop()

    os.environ["CONCUR"] = concur
    sources = [f"--from={server.directory / 'data'}" for server in ensemble]
    for index, server in enumerate(ensemble):
        server.arguments = []
        # The order of the directories must not matter.
        command = [concur, "import", "zookeeper", str(server.directory / "zoo.cfg"), *sources[index:], *sources[:index]]
        subprocess.run(command, check=True, timeout=300)
    ensemble.start()
    actual = run_client(ensemble[2].address, 0)
    # Release 3.4 lacks /zookeeper/config, so the import gives /zookeeper another child.
    differences = [line for line in sorted(set(expected) ^ set(actual)) if not (server_jars and line.startswith("/zookeeper "))]
    checks.expect_eq(f"the differences among {len(expected)} nodes", [], differences[:10])
    checks.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])
