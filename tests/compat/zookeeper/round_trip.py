#!/usr/bin/env python3
"""Moves 100,000 nodes from ZooKeeper to Concur and back, and compares their data, Stats, ACLs and counters after each step.

    round_trip.py CONCUR TOOLS_DIR
"""

import os
import random
import shutil
import subprocess
import sys

from ensemble import Ensemble, Server
from wire import EPHEMERAL, OPEN_ACL, SEQUENTIAL, Call, Connection, Long, Op, Session

from testkit import TIMEOUT_SECONDS, Checks, free_port, wait_for

PARENTS, CHILDREN = 200, 500
CONTAINER, WITH_TTL = 4, 5
CONFIG = ["extendedTypesEnabled=true", "maxSessionTimeout=3600000"]


def connect(server: Server) -> Connection:
    """The session outlasts the test, and so do its ephemeral nodes."""
    connection = Connection(server.client_port, TIMEOUT_SECONDS)
    connection.handshake(Session(timeout_ms=3_600_000))
    connection.call_all([Call(Op.AUTH, (0, "digest", "ann:secret")), Call(Op.SYNC, ("/",))])
    return connection


def write_nodes(server: Server, root: str, parent_count: int) -> None:
    connection, rng = connect(server), random.Random(1)
    connection.call_all([
        Call(Op.CREATE, (root, None, [(31, "auth", "")], 0)),
        Call(Op.CREATE, (f"{root}/caf\u00e9", bytes(1_000_000), OPEN_ACL, EPHEMERAL)),
        Call(Op.CREATE_CONTAINER, (f"{root}/container", b"", OPEN_ACL, CONTAINER)),
        Call(Op.CREATE_TTL, (f"{root}/ttl", b"", OPEN_ACL, WITH_TTL, Long(3_600_000))),
    ])
    for index in range(parent_count):
        parent, acl = f"{root}/{index}", [*OPEN_ACL, (1, "ip", f"10.0.{index}.0/24")]
        values = [rng.choice([None, rng.randbytes(rng.randrange(64))]) for _ in range(CHILDREN)]
        connection.call_all([
            Call(Op.CREATE, (parent, b"", OPEN_ACL, 0)),
            Call(Op.MULTI, tuple(Call(Op.CREATE, (f"{parent}/n-", value, acl, SEQUENTIAL)) for value in values)),
            Call(Op.DELETE, (f"{parent}/n-{CHILDREN - 1:010}", -1)),
            Call(Op.SET_DATA, (f"{parent}/n-{index:010}", b"changed", -1)),
            Call(Op.SET_ACL, (parent, acl, -1)),
        ])


def read_nodes(server: Server) -> dict[str, object]:
    """The data, Stat and ACL of every node but the one that lists the servers."""
    connection, paths = connect(server), ["/"]
    nodes: dict[str, object] = {}
    while paths:
        values = connection.call_all([Call(Op.GET_DATA, (path, False)) for path in paths])
        acls = connection.call_all([Call(Op.GET_ACL, (path,)) for path in paths])
        nodes |= {path: (value.body, acl.body) for path, value, acl in zip(paths, values, acls, strict=True)}
        parents = [path for path, value in zip(paths, values, strict=True) if value.body[1].child_count]
        paths = [f"{parent.rstrip('/')}/{name}" for parent in parents for name in list_children(connection, parent)]
    del nodes["/zookeeper/config"]
    return nodes


def list_children(connection: Connection, path: str) -> list[str]:
    return list(connection.call_all([Call(Op.GET_CHILDREN, (path, False))])[0].body[0])


def main(concur: str, tools: str) -> None:
    def run(*arguments: object) -> None:
        subprocess.run([concur, *map(str, arguments)], check=True, timeout=600)

    def compare(step: str, expected: dict[str, object], server: Server) -> None:
        actual = read_nodes(server)
        differences = sorted(path for path in expected.keys() | actual.keys() if expected.get(path) != actual.get(path))
        checks.expect_eq(f"the differences among {len(expected)} nodes after the {step}", [], differences[:10])

    os.environ |= {"CONCUR": "", "ZOOKEEPER_JARS": f"{tools}/server"}
    source, target, checks = Ensemble(CONFIG, size=1), Ensemble(CONFIG, ["-Dznode.container.checkIntervalMs=200"]), Checks()
    source.start()
    write_nodes(source[0], "/old", PARENTS)
    nodes = read_nodes(source[0])
    checks.expect("ZooKeeper has the nodes", len(nodes) > PARENTS * CHILDREN, f"{len(nodes)} nodes")
    source[0].stop()

    run("import", "zookeeper", source[0].directory / "zoo.cfg")
    native_address, snapshot = f"127.0.0.1:{free_port()}", source.directory / "tree.snapshot"
    os.environ["CONCUR"], source[0].arguments = concur, ["--native-address", native_address]
    source.start()
    compare("import", nodes, source[0])
    write_nodes(source[0], "/new", 2)
    nodes = read_nodes(source[0])
    run("snapshot", "save", snapshot, "-n", "zookeeper", "--endpoints", native_address, "--timeout", TIMEOUT_SECONDS)
    last_zxid = connect(source[0]).call_all([Call(Op.SYNC, ("/",))])[0].zxid
    source[0].stop()

    run("export", "zookeeper", snapshot, "--out", source.directory / "export")
    for server in target:
        shutil.copytree(source.directory / "export", server.directory / "data")
    os.environ["CONCUR"] = ""
    target.start()
    compare("export", nodes, target[0])
    connection = connect(target[1])
    for root in ("/old", "/new"):
        created = connection.call_all([Call(Op.CREATE, (f"{root}/0/n-", None, OPEN_ACL, SEQUENTIAL))])[0]
        checks.expect_eq("the next sequential node", f"{root}/0/n-{CHILDREN:010}", created.body[0])
        checks.expect("its zxid follows all of Concur's", created.zxid > last_zxid, f"{created.zxid:#x}")
    connection.call_all([Call(Op.CREATE, ("/new/container/a", None, OPEN_ACL, 0)), Call(Op.DELETE, ("/new/container/a", -1))])
    wait_for("ZooKeeper to delete the emptied container", lambda: "container" not in list_children(connection, "/new"))
    checks.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])
