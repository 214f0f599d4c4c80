#!/usr/bin/env python3
"""Runs the commands with default timeouts, while the nodes of a protected cluster and the operator are all 300 ms from each other.

Unlike `serve --distance`, the relays also delay handshakes and single calls between nodes. No command is retried.
"""

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster  # noqa: E402
from commands import check_commands, check_membership, run_all  # noqa: E402
from network import Network  # noqa: E402

ROUND_TRIP_SECONDS = 0.3
# These need quorums of distant voters, which most namespaces of `check_commands` do not have.
REPLICATED = """
    namespace create wide --members n1,n2,n3 --root-password other
    namespace set wide --txn-scope shop --quota 1GiB
    txn --then 'wide: put key value' --then 'orders: put key value'
    backup cut --ttl 1 => shop
    member move-leader n2 -n wide
    quorums set --prepare 3 --accept 2 -n wide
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
    member remove n3 -n wide --wait
    namespace set wide --members n1,n2,n5
    namespace describe wide => n5
    erase key -n wide
    alarm disarm -n wide
    backup save second
    namespace restore wide --from second --yes
    namespace release wide --yes
    audit export --out audit.jsonl
    audit report --out audit.html
    operator set nightly --role viewer
    operator remove nightly
    keyspace set more --share 2
    keyspace remove-route more '' --yes
    node drain n5 --dry-run
    node list => n5
"""


def check_recovery(cluster: Cluster) -> None:
    """Commands outlast the loss of a leader, and the cluster that of a quorum."""
    cluster.run("member move-leader n1")
    cluster.kill("n1")
    run_all(cluster, "put plain value\n namespace list => wide\n member list => n5")

    cluster.kill("n5")
    run_all(cluster, "recover --lost n1,n5 --yes\n get plain => value")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur")
    flags = ["--bcrypt-cost", "4", "--log-segment-bytes", "1MiB"]

    with Cluster(parser.parse_args().concur, 4, has_tls=True, root_password="secret", flags=flags) as cluster:
        network = Network(cluster, relays_clients=True, round_trip_seconds=ROUND_TRIP_SECONDS)
        cluster.start()
        check_commands(cluster)
        network.attach(cluster.add_node("n5"))
        check_membership(cluster)
        run_all(cluster, REPLICATED)
        check_recovery(cluster)


if __name__ == "__main__":
    main()
