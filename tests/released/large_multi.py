#!/usr/bin/env python3
"""Restarts members that have a memory limit from a log with a multi whose ACLs expand to 2 GB.

usage: large_multi.py OLD NEW     (two `concur` binaries)

OLD runs out of memory on the multi, which stays in its log. NEW must start from those directories under the same limit, and apply the multi as
OLD applies a shorter one. It must reject the same request when a client sends it again.
"""

import os
import signal
import socket
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit

DATA_SEGMENT_KIB = 400_000
REPETITIONS = 2000
CREATE, DELETE, EXISTS, GET_ACL, MULTI, AUTH = 1, 2, 3, 6, 14, 100
INVALID_ACL = -114
STAT = struct.Struct(">qqqqiiiqiiq")

if len(sys.argv) != 3:
    sys.exit(__doc__)
old, new = (os.path.realpath(program) for program in sys.argv[1:])
scratch, checks = tempfile.TemporaryDirectory(ignore_cleanup_errors=True), testkit.Checks()
members = [testkit.Member(name, os.path.join(scratch.name, name)) for name in ("n1", "n2", "n3")]
ports = [testkit.free_port() for _ in members]


def number(value: int) -> bytes:
    return struct.pack(">i", value)


def sized(data: bytes) -> bytes:
    return number(len(data)) + data


class Session:
    """A ZooKeeper session with thirty long identities."""

    def __init__(self, port: int) -> None:
        testkit.wait_for("a ZooKeeper session", lambda: self.connect(port))
        for user in range(30):
            self.call(AUTH, number(0) + sized(b"digest") + sized(b"%04000d:secret" % user))

    def connect(self, port: int) -> bool:
        try:
            self.socket = socket.create_connection(("127.0.0.1", port), 60)
            self.reader = self.socket.makefile("rb")
            self.socket.sendall(sized(struct.pack(">iqiq", 0, 0, 30000, 0) + sized(bytes(16))))
            return bool(self.receive())
        except OSError:
            return False

    def send(self, opcode: int, body: bytes) -> None:
        self.socket.sendall(sized(number(1) + number(opcode) + body))

    def receive(self) -> bytes:
        return self.reader.read(int.from_bytes(self.reader.read(4), "big"))

    def call(self, opcode: int, body: bytes) -> bytes:
        """Returns the reply without its header."""
        self.send(opcode, body)
        return self.receive()[16:]

    def result(self, parent: bytes) -> tuple[int, bool, bytes]:
        """The number of changes to the children, whether they share the parent's zxid, and the ACL of the remaining child."""
        stat = STAT.unpack(self.call(EXISTS, sized(parent) + bytes(1)))
        return stat[5], stat[0] == stat[10], self.call(GET_ACL, sized(parent + b"/a"))[: -STAT.size]


def multi(parent: bytes, repetitions: int) -> bytes:
    """Creates a parent, creates and deletes its child repeatedly, and then creates the child again."""

    def header(opcode: int) -> bytes:
        return struct.pack(">i?i", opcode, opcode == -1, -1)

    def create(path: bytes) -> bytes:
        acl = number(8) + b"".join(number(permissions) + sized(b"auth") + sized(b"") for permissions in range(24, 32))
        return header(CREATE) + sized(path) + sized(b"") + acl + number(0)

    child = parent + b"/a"
    return create(parent) + (create(child) + header(DELETE) + sized(child) + number(-1)) * repetitions + create(child) + header(-1)


def start(program: str) -> None:
    limit = ["sh", "-c", f'ulimit -c 0; ulimit -d {DATA_SEGMENT_KIB}; exec "$@"', "sh"]
    for member, port in zip(members, ports, strict=True):
        member.start([*limit, program, "serve", "--listen-zookeeper", f"tree=127.0.0.1:{port}"], members)
    for member in members:
        member.wait_until_serving()


start(old)
create_tree = [old, "namespace", "create", "tree", "--kind", "tree", "--endpoints", members[0].client]
testkit.wait_for("the tree", lambda: subprocess.run(create_tree, capture_output=True).returncode == 0)
session = Session(ports[0])
session.call(MULTI, multi(b"/short", 2))
change_count, has_one_zxid, expanded_acl = session.result(b"/short")
checks.expect("the old program applies a short multi", change_count == 5 and has_one_zxid and len(expanded_acl) > 900_000)
session.send(MULTI, multi(b"/long", REPETITIONS))
testkit.wait_for("the old program to run out of memory", lambda: not all(member.is_running() for member in members))
for member in members:
    member.stop(signal.SIGKILL)

start(new)
for member, port in zip(members, ports, strict=True):
    session = Session(port)
    checks.expect(f"{member.name} has applied the logged multi", session.result(b"/long") == (2 * REPETITIONS + 1, True, expanded_acl))
    checks.expect(f"{member.name} rejects another", session.call(MULTI, multi(b"/again", REPETITIONS))[9:13] == number(INVALID_ACL))
checks.expect("all members run", all(member.is_running() for member in members))
checks.finish()
