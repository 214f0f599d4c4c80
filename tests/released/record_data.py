#!/usr/bin/env python3
"""Writes a release's `strict-access/` and `scheduler/`, which `tests/system/released_data` opens.

usage: record_data.py CONCUR SCHEDULER OUTPUT     (the release's two binaries, and its directory in `data/`)

Needs age, GNU cp and tar, xz and the loopback ports 19411 to 19443.
"""
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster, StartMode

STRICT_ACCESS_BASE_PORT = 19410
SCHEDULER_BASE_PORT = 19430
# Nothing listens here, so the result of a job stays in the outbox.
WEBHOOK = "127.0.0.1:19439"
# The members must stop within this time, and the test waits for the rest of it.
SHORT_TIMER_SECONDS = 5
LONG_TIMER_SECONDS = 3600

STRICT_ACCESS_COMMANDS = [
    "put hello world",
    "namespace create orders",
    "put order/1 tea -n orders",
    "put order/2 coffee -n orders",
    "namespace create app --kind tree",
    "tree create /config blue -n app",
    "role add app",
    "role grant-permission app readwrite app/connect",
    "user add ann:pw",
    "user grant-role ann app",
    "user add bob:pw",
    "operator add nightly:moon --role backup",
    "auth strict on --grace 1h",
]


def record_strict_access(concur, output):
    output.mkdir()
    flags = ["--bcrypt-cost", "4", "--log-segment-bytes", "1MiB", "--heartbeat-interval", "1000", "--election-timeout", "5000"]
    with Cluster(concur, 3, StartMode.NODES, root_password="secret", flags=flags) as cluster:
        set_fixed_ports(cluster, STRICT_ACCESS_BASE_PORT)
        cluster.start()
        for command in STRICT_ACCESS_COMMANDS:
            cluster.retry(command)

        subprocess.run("age-keygen | tee key.txt | age-keygen -y > recipients.txt", shell=True, cwd=cluster.directory, check=True)
        cluster.run("backup save backups --recipients recipients.txt")
        pack(cluster.directory, ["backups", "key.txt"], output / "encrypted-backup.txz")

        stop_and_pack(cluster, output / "nodes.txz")


def record_scheduler(scheduler, output):
    output.mkdir()
    with Cluster(scheduler, 3, StartMode.FILE, config='[[namespace]]\nname = "jobs"\nmachine = "scheduler"') as cluster:
        set_fixed_ports(cluster, SCHEDULER_BASE_PORT)
        cluster._write_config()
        for node in cluster.nodes.values():
            node.spawn(["env", "-C", cluster.directory, scheduler, "serve", node.name, WEBHOOK])
        cluster.wait_until_serving()

        changes = [cluster.run(f"submit {task}") for task in ("finished", "long-timer", "short-timer", "unclaimed")]
        changes.append(cluster.run(f"claim {LONG_TIMER_SECONDS}"))
        claim = changes[-1].split()[-1]
        for command in (f"finish 1 {claim}", f"claim {LONG_TIMER_SECONDS}", f"claim {SHORT_TIMER_SECONDS}"):
            changes.append(cluster.run(command))

        stop_and_pack(cluster, output / "nodes.txz")
        (output / "changes.expected").write_text("\n".join(changes) + "\n")


def set_fixed_ports(cluster, base_port):
    for number, node in enumerate(cluster.nodes.values(), start=1):
        node.client = node.advertised_client = f"127.0.0.1:{base_port + number}"
        node.peer = node.advertised_peer = f"127.0.0.1:{base_port + 10 + number}"


def stop_and_pack(cluster, archive):
    cluster.kill("n1")
    cluster.stop("n2", "n3")

    nodes = cluster.directory / "nodes"
    nodes.mkdir()
    for node in cluster.nodes.values():
        # Without holes, the tests would spend most of their time decompressing zeros.
        subprocess.run(["cp", "-a", "--sparse=always", node.data_dir, nodes / node.name], check=True)
    pack(cluster.directory, ["nodes"], archive)


def pack(directory, names, archive):
    subprocess.run(["tar", "--sparse", "--sort=name", "--owner=0", "--group=0", "-cJf", archive, *names], cwd=directory, check=True)


if len(sys.argv) != 4:
    sys.exit(__doc__)
concur_binary, scheduler_binary, release = (Path(argument).resolve() for argument in sys.argv[1:])
record_strict_access(concur_binary, release / "strict-access")
record_scheduler(scheduler_binary, release / "scheduler")
