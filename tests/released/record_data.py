#!/usr/bin/env python3
"""Writes the folders of a release's data that `tests/system/released_data` opens, from `strict-access/` to `keyspace-copy/` in README.md.

usage: record_data.py CONCUR SCHEDULER OUTPUT     (the release's two binaries, and its directory in `data/`)

It keeps the folders that exist. Needs age, faketime, OpenSSL 3, GNU cp and tar, xz and the loopback ports 19411 to 19513.
"""
import json
import os
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster, StartMode
from testkit import encode, wait_for

STRICT_ACCESS_BASE_PORT = 19410
SCHEDULER_BASE_PORT = 19430
DEADLINES_BASE_PORT = 19450
DEPLOYMENT_PEER_PORT = 19472
REGIONS_BASE_PORT = 19480
KEYSPACE_COPY_BASE_PORT = 19500
# Nothing listens here, so the result of a job stays in the outbox.
WEBHOOK = "127.0.0.1:19439"
# The members must stop within this time, and the test waits for the rest of it.
SHORT_TIMER_SECONDS = 5
LONG_TIMER_SECONDS = 3600
# The nodes must stop within this time too.
SHORT_TTL_SECONDS = 5
LONG_TTL_SECONDS = 3600
# Deadlines and certificates follow the wall clock. With this offset, the data is already old on the day of its release.
CLOCK_OFFSET = "-3650d"
CERTIFICATE_DAYS = 365_000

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

# Osaka's zones are stated, and the catalog knows Tokyo's.
ZONES = {"n1": "hall-a", "n2": "hall-b", "n3": "seoul", "n4": "ap-northeast-1a", "n5": "ap-northeast-1c"}
REGIONS_COMMANDS = [
    "region add hall-a --zone-of osaka",
    "region add hall-b --zone-of osaka",
    "namespace create orders --regions hall-a,hall-b,ap-northeast-1a,ap-northeast-1c --survive either-region",
    "put order/1 in-both-regions -n orders",
    "namespace create flags --members n1,n2,n3",
    "put checkout on -n flags",
    "namespace create carts --regions hall-a,hall-b,seoul --survive zone",
    "put cart/1 tea -n carts",
]

KEYSPACE_COPY_COMMANDS = [
    "keyspace create players",
    "keyspace add-route players p/ --shards 2",
    "keyspace create players2",
    "keyspace add-route players2 p/ --shards 3",
    *(f"put p/{number} copied --keyspace players" for number in range(1, 7)),
    "keyspace copy players players2",
    "put p/1 changed --keyspace players",
    "del p/2 --keyspace players",
    "put p/7 added --keyspace players",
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


def record_deadlines(concur, output):
    output.mkdir()
    flags = ["--log-segment-bytes", "1MiB"]
    with Cluster(concur, 3, StartMode.NODES, flags=flags) as cluster:
        clock = past_clock_variables()
        cluster.environment.update(clock)
        cluster.launcher = ["env", *(f"{name}={value}" for name, value in clock.items())]
        set_fixed_ports(cluster, DEADLINES_BASE_PORT)
        cluster.start()

        cluster.retry("namespace create patients")
        cluster.retry("put patient/1 kept-diagnosis -n patients")
        revision = cluster.query("put patient/2 erased-diagnosis -n patients")["revision"]
        receipt = cluster.query("erase patient/2 --yes --within 24h -n patients")["id"]
        (output / "receipt.json").write_text(cluster.attempt(f"audit receipt {receipt} -o json").stdout)
        assert cluster.run(f"get patient/2 --revision {revision} --value-only -n patients") == "erased-diagnosis"

        cluster.retry("namespace create sessions")
        cluster.retry("put permanent value -n sessions")
        put_with_ttl(cluster, "long", LONG_TTL_SECONDS)
        put_with_ttl(cluster, "short", SHORT_TTL_SECONDS)

        stop_and_pack(cluster, output / "nodes.txz")

        cluster.launch()
        has_short_key = cluster.retry("get short --count-only -n sessions") == "1"
        assert has_short_key, "the short TTL may have ended before the nodes stopped; repeat on an idle machine"


def put_with_ttl(cluster, key, ttl_seconds):
    """Only a transaction can give a key a TTL."""
    ticket = cluster.call("concur/txn/begin", {"any_namespace": True}, "sessions", "n1")["ticket"]
    request = {
        "id": f"{ticket}-{secrets.token_hex(16)}",
        "age": {"started_ms": 1, "nonce": 1},
        "part": {"success": [{"request_put": {"key": encode(key), "value": encode("value")}}]},
        "guard": {"ttls": [{"operation": 0, "ttl_s": ttl_seconds}]},
    }
    reply = cluster.post("n1", "concur/txn/commit", request, "sessions")
    assert reply.get("outcome") == "COMMITTED", json.dumps(reply)


def record_deployment(concur, output):
    output.mkdir()
    environment = {"PATH": os.environ["PATH"], "CONCUR_BCRYPT_COST": "4", "CONCUR_LOG_SEGMENT_BYTES": "1MiB", **past_clock_variables()}
    with tempfile.TemporaryDirectory() as scratch:
        options = {"cwd": scratch, "env": environment}

        def run(program, arguments):
            return subprocess.run([program, *arguments.split()], check=True, stdout=subprocess.PIPE, text=True, **options).stdout

        run(concur, f"init --out prod --hosts 127.0.0.1:{DEPLOYMENT_PEER_PORT}")

        # `init` has no option for the lifetimes. The certificates are signed again, and keep their keys, names and extensions.
        ca = Path(scratch, "prod/ca.pem")
        ca.write_text(run("openssl", f"x509 -in {ca} -key prod/secrets/ca.key -days {CERTIFICATE_DAYS}"))
        node = Path(scratch, "prod/secrets/nodes/n1.pem")
        run("openssl", f"x509 -in {node} -key {node} -x509toreq -copy_extensions copy -out request.pem")
        certificate = run("openssl", f"x509 -req -in request.pem -copy_extensions copy -CA {ca} -CAkey prod/secrets/ca.key -days {CERTIFICATE_DAYS}")
        node.write_text(certificate + run("openssl", f"pkey -in {node}"))
        run(concur, "bundle create prod --new-cluster")

        # With `--dir`, the installation touches neither /etc nor systemd.
        run(concur, "bundle install prod/bundles/n1.tar --dir prod/nodes/n1")
        with subprocess.Popen([concur, "serve", "--bundle", "prod/nodes/n1"], stderr=subprocess.DEVNULL, **options) as server:
            try:
                run(concur, "apply prod/system.toml --yes --client-profile prod/client.toml")
                run(concur, "put hello world --client-profile prod/client.toml")
            finally:
                server.terminate()
        assert server.returncode == 0

        Path(scratch, "sparse").mkdir()
        run("cp", "-a --sparse=always prod sparse/prod")
        pack(Path(scratch, "sparse"), ["prod"], output / "prod.txz")


def record_regions(concur, output):
    output.mkdir()
    with Cluster(concur, ZONES, StartMode.NODES, flags=["--log-segment-bytes", "1MiB"]) as cluster:
        set_fixed_ports(cluster, REGIONS_BASE_PORT)
        cluster.start()
        for command in REGIONS_COMMANDS:
            cluster.retry(command)

        # Only a file can ask for local reads.
        exported = cluster.retry("config export")
        (cluster.directory / "system.toml").write_text(exported.replace('name = "flags"', 'name = "flags"\nlocal_reads = "300 ms"'))
        cluster.run("apply system.toml --yes --allow clients:flags")

        wait_for("either region to be able to fail", lambda: "tie_break_unready" not in cluster.retry("status -o json"))

        cluster.kill("n4", "n5")
        cluster.retry("put order/2 only-in-osaka -n orders")
        wait_for("Osaka to serve alone", lambda: "region_lost" in cluster.attempt("status -o json").stdout)
        assert cluster.retry("get checkout --value-only -n flags") == "on"

        stop_and_pack(cluster, output / "nodes.txz")


def record_keyspace_copy(concur, output):
    output.mkdir()
    with Cluster(concur, 3, StartMode.NODES, flags=["--log-segment-bytes", "1MiB"]) as cluster:
        set_fixed_ports(cluster, KEYSPACE_COPY_BASE_PORT)
        cluster.start()
        for command in KEYSPACE_COPY_COMMANDS:
            cluster.retry(command)

        stop_and_pack(cluster, output / "nodes.txz")


def past_clock_variables():
    """The variables that set a program's wall clock back. The `faketime` command itself would not pass signals on to a node."""
    library = subprocess.check_output(["faketime", "-m", "-f", CLOCK_OFFSET, "printenv", "LD_PRELOAD"], text=True).strip()
    return {"LD_PRELOAD": library, "FAKETIME": CLOCK_OFFSET, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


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
recordings = [
    ("strict-access", record_strict_access, concur_binary),
    ("scheduler", record_scheduler, scheduler_binary),
    ("deadlines", record_deadlines, concur_binary),
    ("deployment", record_deployment, concur_binary),
    ("regions", record_regions, concur_binary),
    ("keyspace-copy", record_keyspace_copy, concur_binary),
]
for folder, record, binary in recordings:
    if not (release / folder).exists():
        record(binary, release / folder)
