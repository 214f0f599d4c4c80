#!/usr/bin/env python3
"""Runs the commands with default timeouts, while the nodes of a protected cluster and the operator are all 300 ms from each other.

Unlike `serve --distance`, the relays also delay handshakes and single calls between nodes. No command is retried.
"""

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster  # noqa: E402
from commands import PASSWORD, TENANT, check_commands, check_membership, run_all  # noqa: E402
from network import Network  # noqa: E402
from testkit import in_background  # noqa: E402

ROUND_TRIP_SECONDS = 0.3
# These need quorums of distant voters, which most namespaces of `check_commands` do not have.
REPLICATED = """
    namespace create wide --members n1,n2,n3 --root-password other
    namespace set wide --txn-scope shop --quota 1GiB
    namespace set default --txn-scope shop
    txn --then 'wide: put key value' --then 'default: put key value'
    backup cut --ttl 1 => shop
    member move-leader n2 -n wide
    quorums set --prepare 3 --accept 2 -n wide --allow tolerance:wide
    quorums set --by majority -n wide
    strategy switch paxos -n wide
    role add reader -n wide
    role grant-permission reader read key -n wide
    user add ann:secret -n wide
    user grant-role ann reader -n wide
    get key -n wide --user ann:secret => value
    lock name -n wide --user root:other -- echo held => held
    status => wide
    strategy switch raft -n wide
    member replace n3 -n wide => rebuilt
    member remove n3 -n wide --allow tolerance:wide --wait
    namespace set wide --members n1,n2,n4
    namespace describe wide => n4
    erase key --yes -n wide
    alarm disarm -n wide
    backup save backup
    restore wide --from backup --yes
    namespace release wide --yes
"""
DIRECTORY = f"""
    namespace create orders --members n3,n4 --root-password {PASSWORD}
    put order lamp {TENANT}
    audit export --out audit.jsonl
    audit report --out audit.html
    operator add nightly:secret --role backup
    operator set nightly --role viewer
    operator remove nightly
    keyspace create players
    keyspace add-route players '' --shards 2
    keyspace set players --share 2
    keyspace remove-route players '' --yes
    node list => n4
"""


def check_nodes(cluster: Cluster, network: Network) -> None:
    """A node is replaced, then the leader is lost, and then the quorum."""
    run_all(cluster, DIRECTORY)
    network.attach(cluster.add_node("n5"))
    check_membership(cluster)

    cluster.run("member move-leader n1")
    cluster.kill("n1")
    run_all(cluster, "put plain value\n namespace list => orders\n member list => n5")

    cluster.kill("n5")
    run_all(cluster, "recover --lost n1,n5 --yes\n get plain => value")


def run_check(program: str, check: Callable[[Cluster, Network], None]) -> None:
    flags = ["--bcrypt-cost", "4", "--log-segment-bytes", "1MiB"]
    with Cluster(program, 4, has_tls=True, root_password="secret", flags=flags) as cluster:
        network = Network(cluster, relays_clients=True, round_trip_seconds=ROUND_TRIP_SECONDS)
        cluster.start()
        check(cluster, network)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur")
    program = parser.parse_args().concur

    # The clusters mostly wait, so they run side by side.
    checks = [check_nodes, lambda cluster, _: run_all(cluster, REPLICATED), lambda cluster, _: check_commands(cluster)]
    for run in [in_background(run_check, program, check) for check in checks]:
        run.result()


if __name__ == "__main__":
    main()
