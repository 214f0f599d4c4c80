#!/usr/bin/env python3
"""Runs the commands through HAProxy and nginx, against protected clusters whose nodes they cannot reach otherwise.

No command is retried, except to await the cluster. The commands use the Rust client, so this tests it too.
"""

import argparse
import os
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from balancer import Advertised, BalancedCluster, Balancer  # noqa: E402
from cluster import Cluster  # noqa: E402
from proxy import Proxy  # noqa: E402
from testkit import encode, in_background, wait_for  # noqa: E402

PASSWORD = "password-of-the-tenant"
TENANT = f"-n orders --user root:{PASSWORD}"
# `orders` is on two of the four nodes, and `carts` and the tree on one each.
SETUP = f"""
    namespace create orders --members n3,n4 --root-password {PASSWORD}
    namespace create carts --members n2
    namespace create zookeeper --kind tree --members n4
    namespace set orders --txn-scope shop
    namespace set carts --txn-scope shop
    keyspace create players
    keyspace add-route players '' --shards 3 --replicas 1
"""
# The text after `=>` must be in the output.
DATA = f"""
    put plain value
    get plain => value
    watch plain --revision 1 --count 1 => value
    txn --if 'value plain = value' --then 'del plain'
    put order book {TENANT}
    get order {TENANT} => book
    lock name {TENANT} -- echo held => held
    lock list {TENANT}
    elect name --value me {TENANT} -- echo elected => elected
    txn --if 'orders: value order = book' --then 'orders: put order lamp' --then 'carts: put cart pen'
    get cart -n carts => pen
    txn list -n carts
    put ada 1 --keyspace players
    txn --keyspace players --then 'put bob 2' --then 'put eve 3'
    get '' --prefix --keyspace players => eve
    tree create /node data
    tree get /node => data
    user add clerk:secret {TENANT}
    role list {TENANT}
    user add player:secret --keyspace players
    auth status {TENANT}
    compact {TENANT}
    put secret value {TENANT}
    erase secret --yes {TENANT}
    where {TENANT} => n3
    status {TENANT} => n4
"""
ADMINISTRATION = f"""
    status => n4
    alarm list
    recover
    region add paris
    operator add nightly:secret --role backup
    operator list => nightly
    keyspace show players
    audit list => orders
    advise --window 2s
    snapshot save orders.snapshot {TENANT}
    snapshot save default.db --format etcd
    backup save backup --user nightly:secret
    backup list => carts
    del cart -n carts
    restore carts --from backup --as copy
    get cart -n copy => pen
    namespace recover copy --ignore-quorum --yes
    namespace release copy --yes
    namespace remove copy --yes --force
    keyspace create more
    keyspace add-route more '' --shards 2 --replicas 1
    keyspace copy players more --cancel
    keyspace remove players --yes
    strategy switch zab {TENANT}
    quorums show {TENANT}
    member weigh n3 2 -n orders --allow tolerance:orders
    member list {TENANT} => n4
"""


def run_all(cluster: Cluster, lines: str) -> None:
    for line in lines.strip().splitlines():
        command, _, expected = line.partition(" => ")
        output = cluster.run(command)
        assert expected in output, f"{line}\n{output}"


def check_commands(cluster: Cluster) -> None:
    run_all(cluster, SETUP)
    run_all(cluster, DATA)
    lease = cluster.query(f"lease grant 600 {TENANT}")["id"]
    for command in ("keep-alive --once", "timetolive", "revoke"):
        cluster.run(f"lease {command} {lease} {TENANT}")

    # The upload must exceed every buffer on its way.
    for number in range(4):
        cluster.call("kv/put", {"key": encode(f"large{number}"), "value": encode(os.urandom(500_000).hex())}, "carts", "n2")
    run_all(cluster, ADMINISTRATION)


def check_membership(cluster: Cluster) -> None:
    node = cluster.nodes.get("n5") or cluster.add_node("n5")
    replacement = f"member replace n4 n5 {node.peer_url} --client-url {node.url(node.advertised_client)}"
    replacing = in_background(cluster.run, replacement)
    wait_for("n5 to be added", lambda: replacing.done() or "n5" in cluster.run("member list"))
    cluster.launch("n5")
    replacing.result()
    cluster.wait_for_exit("n4")
    run_all(cluster, f"member list {TENANT} => n5\n get order {TENANT} => lamp")


def check_failures(cluster: BalancedCluster) -> None:
    """A watch outlasts a restart of the balancer. A bad node only delays commands, and a missing one is explained."""
    revision = cluster.query(f"put marker before {TENANT}")["revision"]
    words = [cluster.program, *f"watch marker --revision {revision} --count 2 {TENANT}".split()]
    environment = {"CONCUR_ENDPOINTS": cluster.address, **cluster.environment}
    with subprocess.Popen(words, cwd=cluster.directory, env=environment, stdout=subprocess.PIPE, text=True) as watch:
        try:
            # A command that has yet to connect fails at once while the balancer is down.
            assert in_background(watch.stdout.readline).result(timeout=60)
            cluster.balance([node.client for node in cluster.nodes.values()])
            cluster.run(f"put marker after {TENANT}")
            assert watch.wait(timeout=60) == 0 and "after" in watch.stdout.read()
        finally:
            watch.kill()

    # A balancer that chooses per request would send a share of every client's requests to the hung node.
    (cluster.kill if cluster.balancer == Balancer.PER_REQUEST else cluster.freeze)("n1")
    cluster.retry("put plain value")
    for _ in cluster.nodes:
        run_all(cluster, f"get plain => value\n get order {TENANT} => lamp")

    cluster.balance([cluster.nodes["n2"].client])
    refusal = cluster.attempt(f"get order {TENANT} --timeout 5")
    assert refusal.returncode == 2 and cluster.address in refusal.stderr, refusal


def check_credentials(cluster: BalancedCluster) -> None:
    """Only members receive a tenant's password and keys, or else the command warns."""
    cluster.run(f"namespace create orders --members n3,n4 --root-password {PASSWORD}")
    taps = {name: Proxy(node.client) for name, node in cluster.nodes.items()}
    cluster.balance([tap.address for tap in taps.values()])

    for command in ("put private-key value", "lock private-key-lock -- true", "user list", "snapshot save file", "where", "status"):
        verb, separator, program = command.partition(" -- ")
        result = cluster.attempt(f"{verb} {TENANT}{separator}{program}")
        assert result.returncode == 0 and ("for each request" in result.stderr) == (cluster.balancer == Balancer.PER_REQUEST), result

    receivers = {name for name, tap in taps.items() if tap.has_seen(PASSWORD) or tap.has_seen("private-key")}
    assert cluster.balancer == Balancer.PER_REQUEST or (receivers and receivers <= {"n3", "n4"}), receivers

    # A member that only this client does not reach needs no recovery.
    cluster.balance([cluster.nodes["n3"].client])
    status = cluster.attempt(f"status {TENANT}")
    assert "n4" in status.stdout and "concur recover" not in status.stdout + status.stderr, status


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur")
    parser.add_argument("--balancer", type=Balancer, nargs="+", default=list(Balancer))
    parser.add_argument("--advertised", type=Advertised, nargs="+", default=list(Advertised))
    arguments = parser.parse_args()

    for balancer in arguments.balancer:
        runs = [(advertised, True, [check_commands, check_membership, check_failures]) for advertised in arguments.advertised]
        for advertised, has_tls, checks in [*runs, (Advertised.REFUSED, False, [check_credentials])]:
            network = {"balancer": balancer, "advertised": advertised, "has_tls": has_tls}
            with BalancedCluster(arguments.concur, 4, root_password="secret", **network) as cluster:
                cluster.environment["CONCUR_TIMEOUT"] = "20"
                cluster.start()
                for check in checks:
                    check(cluster)
                    print(f"ok {balancer} {advertised} {check.__name__}", flush=True)


if __name__ == "__main__":
    main()
