#!/usr/bin/env python3
"""Upgrades a protected cluster from the last release, under that release's writers and with the settings of its backup timer.

usage: backup_timer.py OLD NEW OLD_SOURCES     (two `concur` binaries, and the old one's source tree)

The timer runs with both programs at every stage. No write may fail or be lost, no run of the timer may fail, and the series must keep
exactly its newest backups. The backup from before the upgrade must then restore the whole cluster.
"""

import itertools
import os
import re
import sys
import threading
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster, StartMode

REGIONS = {"n1": "frankfurt", "n2": "paris", "n3": "ireland"}
TARGETS = ("--namespace default", "--namespace orders", "--keyspace players")
PREFIX = "eu/"
PASSWORD = "secret"
SETUP_COMMANDS = (
    "namespace create orders --jurisdiction eu",
    "keyspace create players",
    f"keyspace add-route players {PREFIX} --shards 2 --jurisdiction eu",
    "operator add nightly:moon --role backup",
    "put saved before-the-upgrade --namespace orders",
)


class Writer:
    """Writes numbered keys in the background, each only once."""

    def __init__(self, target: str, prefix: str, put: Callable[[str], object], is_finished: threading.Event) -> None:
        self.target = target
        self.prefix = prefix
        self.acknowledged: set[str] = set()
        self.errors: list[str] = []
        self.result = testkit.in_background(self._write, put, is_finished)

    def await_progress(self) -> None:
        count = len(self.acknowledged)
        testkit.wait_for(f"writes with {self.target}", lambda: len(self.acknowledged) > count)

    def _write(self, put: Callable[[str], object], is_finished: threading.Event) -> None:
        for number in itertools.count():
            if is_finished.wait(0.2):
                return
            key = f"{self.prefix}{number}"
            try:
                put(key)
                self.acknowledged.add(key)
            except Exception as error:
                self.errors.append(str(error))


class Timer:
    """Runs the service's command with the released file of variables, as an operator has filled it in."""

    def __init__(self, cluster: Cluster, sources: Path) -> None:
        self.cluster = cluster
        self.folder = cluster.directory / "series"
        self.saved: list[Path] = []

        released = (sources / "packaging/debian/backup-environment").read_text()
        self.variables = dict(re.findall(r"(?m)^(CONCUR_\w+)=(.*)$", released))
        self.variables.update(CONCUR_BACKUP_OUT=str(self.folder), CONCUR_BACKUP_MAX_AGE="30d", CONCUR_BACKUP_REGION="frankfurt", CONCUR_USER="nightly:moon")

    def run(self, program: str) -> None:
        self.cluster.run("backup save", program=program, **self.variables)
        self.saved.append(self.list_series()[-1])

    def list_series(self) -> list[Path]:
        return sorted(self.folder.glob("concur-backup-*"))


def start_writers(cluster: Cluster, old: str, sources: Path, is_finished: threading.Event) -> list[Writer]:
    writers = []
    for target in TARGETS:
        writers.append(Writer(target, f"{PREFIX}cli/", lambda key, target=target: cluster.run(f"put {key} value {target}", program=old), is_finished))

    sys.path.insert(0, str(sources / "sdk/python/src"))
    import concurdb

    profile = cluster.directory / "client.toml"
    urls = [f"https://{endpoint}" for endpoint in cluster.endpoints]
    profile.write_text(f'endpoints = {urls}\nca_file = "ca.pem"\nuser = "root"\npassword_file = "root-password"\n')
    keyspace = cluster.enter_context(concurdb.connect(concurdb.Profile.load(profile))).keyspace("players")
    writers.append(Writer("--keyspace players", f"{PREFIX}python/", lambda key: keyspace.put(key, "value"), is_finished))
    return writers


def main(old: str, new: str, sources: Path) -> None:
    checks = testkit.Checks()
    is_finished = threading.Event()
    with Cluster(new, REGIONS, StartMode.NODES, has_tls=True, root_password=PASSWORD, flags=["--bcrypt-cost", "4"]) as cluster:
        cluster.start(program=old)
        for command in SETUP_COMMANDS:
            cluster.retry(command, program=old)
        cluster.run("backup save before-upgrade --region frankfurt", program=old)

        timer = Timer(cluster, sources)
        writers = start_writers(cluster, old, sources, is_finished)
        cluster.callback(is_finished.set)

        def run_stage(description: str) -> None:
            print(description, flush=True)
            for writer in writers:
                writer.await_progress()
            for program in (old, new):
                timer.run(program)

        run_stage("no node is upgraded")
        for name in REGIONS:
            cluster.restart(name, program=new)
            run_stage(f"{name} is upgraded")

        def lowest_level() -> int:
            return min(group["feature_level"] for node in cluster.query("status") for group in node["groups"])

        testkit.wait_for("every namespace to raise its feature level", lambda: lowest_level() > 8)
        run_stage("the feature level is raised")

        is_finished.set()
        for writer in writers:
            writer.result.result()
            stored = set(cluster.retry(f"get {writer.prefix} --prefix --keys-only {writer.target}").split())
            checks.expect_eq(f"lost keys of {len(writer.acknowledged)} in {writer.prefix} with {writer.target}", set(), writer.acknowledged - stored)
            checks.expect_eq(f"failed writes in {writer.prefix} with {writer.target}", [], writer.errors)
        print(f"{sum(len(writer.acknowledged) for writer in writers)} writes were acknowledged")

        kept_count = int(timer.variables["CONCUR_BACKUP_KEEP"])
        checks.expect_eq("the series has its newest backups", timer.saved[-kept_count:], timer.list_series())
        for backup in timer.list_series():
            cluster.run(f"backup verify {backup}")

        cluster.run("put saved after-the-upgrade --namespace orders")
        cluster.run("restore --all --from before-upgrade --yes")
        checks.expect_eq("the restored value", "before-the-upgrade", cluster.retry("get saved --value-only --namespace orders"))
        checks.finish()


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(os.path.realpath(sys.argv[1]), os.path.realpath(sys.argv[2]), Path(sys.argv[3]))
