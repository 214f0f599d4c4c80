"""A keyspace's watch that the program drops without closing it releases its threads or tasks, and its connections."""

import concurdb

from testkit import TIMEOUT_SECONDS, wait_for


def test_dropped_watch_ends_and_a_kept_one_continues(node, connect):
    with concurdb.connect(node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        cluster.create_keyspace("scores")
        cluster.add_route("scores", "eu/", shards=2, replicas=1)
    scores = connect(node.address).keyspace("scores")
    kept, dropped = scores.watch(prefix="eu/"), [scores.watch(prefix="") for _ in range(3)]
    # One connection for each shard of each watch. Nothing else opens or closes any meanwhile.
    remaining_count = len(node.connections) - 2 * len(dropped)

    dropped.clear()
    wait_for("the dropped watches to disconnect", lambda: len(node.connections) <= remaining_count)
    scores.put("eu/ada", "7")
    assert kept.next(60).key == b"eu/ada"
