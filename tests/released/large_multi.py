#!/usr/bin/env python3
"""Restarts members that have a memory limit from a log with a multi whose ACLs expand to 2 GB.

usage: large_multi.py OLD NEW     (two `concur` binaries)

OLD runs out of memory on the multi, which stays in its log. NEW must start from those directories under the same limit, and apply the multi as
OLD applies a shorter one. It must reject the same request when a client sends it again.
"""

import os
import signal
import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path += [str(REPOSITORY / "tools/testkit"), str(REPOSITORY / "tests/compat/zookeeper")]
from wire import Call, Connection, Op, Session  # noqa: E402

from cluster import Cluster, Node  # noqa: E402
from testkit import Checks, wait_for  # noqa: E402

DATA_SEGMENT_KIB = 400_000
REPETITIONS = 2000
INVALID_ACL = -114

if len(sys.argv) != 3:
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:])
checks = Checks()


def connect(node: Node) -> Connection | None:
    try:
        connection = Connection(node.zookeeper_port, 60)
        connection.handshake(Session(timeout_ms=30_000))
        return connection
    except OSError:
        return None


def open_session(node: Node) -> Connection:
    """A ZooKeeper session with thirty long identities."""
    connection = wait_for("a ZooKeeper session", lambda: connect(node))
    connection.call_all([Call(Op.AUTH, (0, "digest", f"{user:04000}:secret")) for user in range(30)])
    return connection


def read_result(session: Connection, parent: str) -> tuple[int, bool, list[tuple[int, str, str]]]:
    """The number of changes to the children, whether they share the parent's zxid, and the ACL of the remaining child."""
    stat, acl = (reply.body[0] for reply in session.call_all([Call(Op.EXISTS, (parent, False)), Call(Op.GET_ACL, (f"{parent}/a",))]))
    return stat.cversion, stat.czxid == stat.pzxid, acl


def multi(parent: str, repetitions: int) -> Call:
    """Creates a parent, creates and deletes its child repeatedly, and then creates the child again."""
    acl = [(permissions, "auth", "") for permissions in range(24, 32)]
    create_parent, create_child = (Call(Op.CREATE, (path, b"", acl, 0)) for path in (parent, f"{parent}/a"))
    return Call(Op.MULTI, (create_parent, *[create_child, Call(Op.DELETE, (f"{parent}/a", -1))] * repetitions, create_child))


with Cluster(old) as cluster:
    nodes = list(cluster.nodes.values())
    cluster.launcher = ["sh", "-c", f'ulimit -c 0; ulimit -d {DATA_SEGMENT_KIB}; exec "$@"', "sh"]
    for node in nodes:
        node.flags += ["--listen-zookeeper", f"tree=127.0.0.1:{node.zookeeper_port}"]
    cluster.start()
    cluster.retry("namespace create tree --kind tree")
    session = open_session(nodes[0])
    session.call_all([multi("/short", 2)])
    change_count, has_one_zxid, expanded_acl = read_result(session, "/short")
    checks.expect("the old program applies a short multi", change_count == 5 and has_one_zxid and len(str(expanded_acl)) > 900_000)
    session.send([multi("/long", REPETITIONS)])
    wait_for("the old program to run out of memory", lambda: not all(node.is_running() for node in nodes))
    for node in nodes:
        node.stop(signal.SIGKILL)

    cluster.start(program=new)
    for node in nodes:
        session = open_session(node)
        checks.expect(f"{node.name} has applied the logged multi", read_result(session, "/long") == (2 * REPETITIONS + 1, True, expanded_acl))
        [reply] = session.call_all([multi("/again", REPETITIONS)])
        checks.expect_eq(f"{node.name} rejects another", (INVALID_ACL,), reply.body[0][2])
    checks.finish()
