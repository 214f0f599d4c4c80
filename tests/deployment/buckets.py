#!/usr/bin/env python3
"""Tests backups against a real S3 server and the real `age`, on a private network.

usage: WEED=PROGRAM buckets.py CONCUR MIB     (MIB is the size of the store whose memory is measured)
"""

import base64
import json
import os
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster, StartMode  # noqa: E402
from object_storage import ObjectStorage  # noqa: E402
from proxy import Proxy  # noqa: E402
from testkit import Checks, encode, free_port, in_background, isolate_network  # noqa: E402

REGIONS = {"eu": "frankfurt", "us": "virginia"}
ERROR_SECONDS_MAX = 20
MEMORY_MIB_MAX = 150
checks = Checks()


def check_jurisdictions(cluster: Cluster, storage: ObjectStorage) -> None:
    """Loses all disks. Each node returns with only its own jurisdiction's identity."""
    cluster.retry("keyspace create bank")
    for area, region in REGIONS.items():
        cluster.retry(f"region add {region}")
        cluster.run(f"keyspace add-route bank {area}/ --shards 1 --replicas 1 --jurisdiction {area}")
        cluster.retry(f"put {area}/account balance --keyspace bank")
    cluster.run("namespace create config --kind tree --replicas 1 --jurisdiction eu")
    cluster.retry("tree create /id broker -n config")

    def save(area: str, other: str) -> dict:
        flags = f"--region {REGIONS[area]} --recipients {area}.pub --shared-recipients {other}.pub --share-cuts s3://backup-cuts/prod"
        return json.loads(cluster.run(f"backup save s3://backups-{area}/prod --keep 2 {flags} -o json", **storage.variables(area)))

    eu, us = (job.result() for job in [in_background(save, "eu", "us"), in_background(save, "us", "eu")])
    cluster.lose_disk()

    proxy = Proxy(f"127.0.0.1:{storage.ports['s3']}")
    for name, node in cluster.nodes.items():
        area, own = ("eu", eu) if node.region == REGIONS["eu"] else ("us", us)
        proxy.reset()
        for number, backup in enumerate([eu, us]):
            fetch = f"backup fetch {backup['directory']} {name}-{number} --region {node.region} --identity {area}.key"
            cluster.run(fetch, AWS_ENDPOINT_URL=f"http://{proxy.address}")
        fetched = {entry["name"] for entry in eu["namespaces"] + us["namespaces"] if proxy.times(entry["file"].encode())}
        checks.expect_eq(f"the snapshots that {name} fetches", {entry["name"] for entry in own["namespaces"]}, fetched)
        node.flags = ["--restore", f"{cluster.directory}/{name}-0,{cluster.directory}/{name}-1"]
    checks.expect_eq("the numbers of foreign namespaces", [1, 2], [len(backup["skipped"]) for backup in (eu, us)])
    expect_error(cluster, f"backup verify {eu['directory']} --identity us.key", "identity")

    cluster.start()
    for area in REGIONS:
        checks.expect_contains("the keyspace", "balance", cluster.retry(f"get {area}/account --keyspace bank"))
    checks.expect_contains("the tree", "broker", cluster.retry("tree get /id -n config"))
    expect_error(cluster, "get eu/account --keyspace bank", "user", CONCUR_USER="")


def check_series(cluster: Cluster, storage: ObjectStorage) -> None:
    """Saves without permission to read, prunes, and decrypts without Concur."""
    save = "backup save s3://backups-eu/series --recipients eu.pub -o json"
    outputs = [cluster.run(save, **storage.variables("writer")) for _ in range(2)] + [cluster.run(f"{save} --keep 2")]
    urls = [json.loads(output)["directory"] for output in outputs]
    checks.expect_eq("the kept backups", urls[1:], [backup["name"] for backup in cluster.query("backup list s3://backups-eu/series")])
    expect_error(cluster, f"backup verify {urls[1]}", "denied", **storage.variables("writer"))

    (cluster.directory / "plain").mkdir()
    for name in set(storage.names(urls[1])) - {"started.json", "index.json"}:
        script = f"age -d -i eu.key | gunzip > plain/{name.removesuffix('.gz.age')}"
        subprocess.run(script, shell=True, input=storage.request("GET", f"{urls[1]}/{name}"), cwd=cluster.directory, check=True)
    cluster.run("backup verify plain")


def check_bad_input(cluster: Cluster, storage: ObjectStorage) -> None:
    save = "backup save s3://backups-eu/bad --keep 2 --recipients eu.pub"
    restore = "restore default --from s3://backups-eu/bad/latest --yes --identity eu.key"
    older, url = (cluster.query(save)["directory"] for _ in range(2))
    cluster.run("put order book")
    audit_log, closed_address = cluster.run("audit export"), f"127.0.0.1:{free_port()}"

    for command in (save, restore):
        expect_error(cluster, command, "credentials", AWS_SECRET_ACCESS_KEY="wrong")
        expect_error(cluster, command, "refused", AWS_ENDPOINT_URL=f"http://{closed_address}")
        expect_error(cluster, command, "`age`", PATH=str(cluster.directory))
    expect_error(cluster, save.replace("eu.pub", "eu.key"), "recipient")
    expect_error(cluster, restore.replace("eu.key", "us.key"), "identity")
    checks.expect_eq("the backups after failed runs", 2, len(storage.names("s3://backups-eu/bad")))

    [name] = (name for name in storage.names(url) if "default" in name)
    intact, swapped = (storage.request("GET", f"{backup}/{name}") for backup in (url, older))
    for content in (intact[:-1], intact[:-1] + bytes([intact[-1] ^ 1]), swapped):
        storage.request("PUT", f"{url}/{name}", content)
        expect_error(cluster, f"backup verify {url}", name)
        expect_error(cluster, restore.replace("s3://backups-eu/bad/latest", url), name)
    checks.expect_eq("the audit log", audit_log, cluster.run("audit export"))
    checks.expect_contains("the later write", "book", cluster.run("get order"))


def check_memory(cluster: Cluster, _: ObjectStorage) -> None:
    """Random values do not compress, so the upload has many parts."""
    for number in range(int(sys.argv[2]) * 2):
        value = base64.b64encode(os.urandom(512 << 10)).decode()
        cluster.call("kv/put", {"key": encode(str(number)), "value": value})

    source = "s3://backups-eu/large/latest --identity eu.key"
    for command in ("backup save s3://backups-eu/large --recipients eu.pub", f"backup verify {source}", f"restore default --yes --from {source}"):
        started_at, variables = time.monotonic(), cluster.environment | {"CONCUR_ENDPOINTS": cluster.endpoints[0]}
        process = subprocess.Popen([cluster.program, *command.split()], cwd=cluster.directory, env=variables, stdout=subprocess.DEVNULL)
        _, status, usage = os.wait4(process.pid, 0)
        print(f"{command}: {time.monotonic() - started_at:.0f} s, {usage.ru_maxrss >> 10} MiB")
        checks.expect(f"{command} succeeds within {MEMORY_MIB_MAX} MiB", status == 0 and usage.ru_maxrss >> 10 < MEMORY_MIB_MAX)
    checks.expect_eq("the last value", value, cluster.call("kv/range", {"key": encode(str(number))})["kvs"][0]["value"])


def expect_error(cluster: Cluster, command: str, cause: str, **variables: str) -> None:
    started_at = time.monotonic()
    result = cluster.attempt(command, **variables)
    seconds = time.monotonic() - started_at
    print(f"{seconds:.1f} s: {result.stderr.strip()}")
    checks.expect(f"`{command}` fails soon, and names {cause}", result.returncode > 0 and cause in result.stderr.lower() and seconds < ERROR_SECONDS_MAX)


if len(sys.argv) != 3:
    sys.exit(__doc__)
isolate_network()
with ObjectStorage() as storage:
    protected = {"nodes": {"n1": "frankfurt", "n2": "frankfurt", "n3": "virginia"}, "has_tls": True, "root_password": "secret"}
    for check in (check_series, check_bad_input, check_jurisdictions, check_memory):
        with Cluster(sys.argv[1], mode=StartMode.NODES, **(protected if check is check_jurisdictions else {"nodes": 1})) as cluster:
            cluster.environment.update(storage.variables(), CONCUR_TIMEOUT="60")
            for name in ("eu.key", "eu.pub", "us.key", "us.pub"):
                (cluster.directory / name).symlink_to(storage.directory / name)
            cluster.start()
            check(cluster, storage)
checks.finish()
