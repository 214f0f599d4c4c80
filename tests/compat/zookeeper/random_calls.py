"""Generates the differential fuzzer's calls. It follows the replies loosely, so that most calls name a node that exists."""

import base64
import hashlib
import random
from typing import Any

from wire import CREATES, OPEN_ACL, Acl, Call, Long, Op, Reply, Stat

SUPER_CREDENTIAL = "super:secret"
CREDENTIALS = ["alice:one", "bob:two", "alice:wrong", "nopassword", "a:b:c", ":"]
# ZooKeeper checks a quota against the applied state only, so the outcome of pipelined writes beneath one depends on timing.
QUOTA_ROOT = "/limited"
QUOTA_PATHS = [QUOTA_ROOT, f"{QUOTA_ROOT}/a"]
NODE_COUNT_TARGET = 40

NAMES = ["a", "b", "c", "ab", "é中", "a b", "..."]
INVALID_PATHS = ["", "a", "a/b", "//", "//a", "/zookeeper/", "/.", "/..", " ", "/ "]
INVALID_SUFFIXES = ["/", "//b", "/.", "/..", "/./a", "/\0", "/\x01", "/\x7f", "/\x9f", "/\ue000", "/\ufff0", "/\U0001f600"]
INVALID_IDENTITIES = [("world", "nobody"), ("digest", "nocolon"), ("digest", "a:b:c"), ("digest", "a:"), ("unknown", "x"), ("", ""), ("super", "")]
INVALID_IDENTITIES += [("ip", text) for text in ("host", "1.2.3", "1.2.3.256", "1.2.3.4/33", "1.2.3.4/", "1.2.3.4/-1", "")]

# fmt: off
WEIGHTS = {
    Op.CREATE: 7, Op.CREATE2: 6, Op.CREATE_CONTAINER: 2, Op.CREATE_TTL: 2, Op.DELETE: 10, Op.SET_DATA: 9, Op.SET_ACL: 4, Op.MULTI: 8,
    Op.EXISTS: 7, Op.GET_DATA: 7, Op.GET_ACL: 3, Op.GET_CHILDREN: 4, Op.GET_CHILDREN2: 4, Op.MULTI_READ: 2, Op.GET_EPHEMERALS: 1,
    Op.GET_ALL_CHILDREN_NUMBER: 1, Op.ADD_WATCH: 2, Op.CHECK_WATCHES: 3, Op.REMOVE_WATCHES: 3, Op.SYNC: 0.5, Op.PING: 0.5,
    Op.WHO_AM_I: 0.5, Op.RECONFIG: 0.1, Op.SET_WATCHES: 0.2, Op.SET_WATCHES2: 0.2,
}
# fmt: on


def digest(credential: str) -> str:
    return f"{credential.split(':')[0]}:{base64.b64encode(hashlib.sha1(credential.encode()).digest()).decode()}"


IDENTITIES = [("world", "anyone"), ("world", "anyone"), ("auth", ""), ("auth", "ignored"), *[("digest", digest(text)) for text in CREDENTIALS[:2]]]
IDENTITIES += [("ip", text) for text in ("127.0.0.1", "127.0.0.0/8", "127.0.0.2/31", "127.0.0.2", "0.0.0.0/0", "::1")]


class CallGenerator:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.versions = {"/": 0}
        self.recent_paths = ["/"]
        self.last_zxid = 0
        self.root = "/"
        self.watched_paths: list[str] = []

    def observe(self, call: Call, reply: Reply) -> None:
        self.last_zxid = max(self.last_zxid, reply.zxid)
        if call.op == Op.MULTI:
            for inner, (kind, _, body) in zip(call.fields, reply.body, strict=False):
                self.observe(inner, Reply(reply.zxid, -1 if kind == -1 else 0, body))
        elif reply.error == 0 and call.op in CREATES and not reply.body[0].startswith("/zookeeper"):
            self.versions[reply.body[0]] = 0
        elif reply.error == 0 and call.op == Op.DELETE or reply.error == -101 and call.op in (Op.DELETE, Op.GET_DATA, Op.SET_DATA):
            self.versions.pop(call.fields[0], None)
        elif reply.body and isinstance(reply.body[-1], Stat) and call.fields[0] in self.versions:
            self.versions[call.fields[0]] = reply.body[-1].version

    def burst(self) -> list[Call]:
        """Calls to pipeline. setACL comes last, once per path: until it is applied, ZooKeeper checks later writes against the old ACL."""
        calls = [self.call() for _ in range(self.rng.choice([1, 5, 20, 60, 200, 400]))]
        acl_calls = {call.fields[0]: call for call in calls if call.op == Op.SET_ACL}
        return [call for call in calls if call.op != Op.SET_ACL] + list(acl_calls.values())

    def closing_burst(self) -> list[Call]:
        ops = self.rng.choices([Op.CREATE, Op.DELETE, Op.SET_DATA, Op.EXISTS, Op.GET_CHILDREN], k=self.rng.randint(0, 8))
        return [*map(self.call_of, ops), Call(Op.CLOSE_SESSION)]

    def call(self) -> Call:
        op = self.rng.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
        if op in CREATES and len(self.versions) > NODE_COUNT_TARGET and self.chance(0.6):
            op = Op.DELETE
        call = self.call_of(op)
        return call._replace(missing_bytes=1) if call.fields and self.chance(0.003) else call

    def call_of(self, op: Op) -> Call:
        return Call(op, self.fields_of(op))

    def fields_of(self, op: Op) -> tuple[Any, ...]:
        rng = self.rng
        match op:
            case Op.CREATE | Op.CREATE2 | Op.CREATE_CONTAINER | Op.CREATE_TTL:
                usual_flags = {Op.CREATE_CONTAINER: [4], Op.CREATE_TTL: [5, 6]}.get(op, [0, 0, 0, 1, 1, 2, 3])
                path, flags = self.path(new_share=0.9), rng.randint(-1, 8) if self.chance(0.04) else rng.choice(usual_flags)
                if op == Op.CREATE_CONTAINER and flags in (1, 3):
                    # ZooKeeper treats this container as ephemeral until it is applied, so no pipelined call may name it.
                    path += f"{rng.getrandbits(32):x}"
                fields = (path, self.data(), self.acl(0.15), flags)
                # Concur rejects createTTL without a TTL flag. ZooKeeper does so only if the time is not negative.
                ttl_ms = rng.choice([0, -1 if flags in (5, 6) else 1, 1 << 40, (1 << 40) - 1]) if self.chance(0.1) else 86_400_000
                return (*fields, Long(ttl_ms)) if op == Op.CREATE_TTL else fields
            case Op.DELETE | Op.CHECK:
                return (path := self.path(), self.version(path))
            case Op.SET_DATA:
                return (path := self.path(), self.data(), self.version(path))
            case Op.SET_ACL:
                return self.path(), self.acl(0.4), rng.choice([-1, -1, -1, 0, 1, -2])
            case Op.MULTI:
                ops = [*CREATES, Op.CREATE, Op.DELETE, Op.DELETE, Op.SET_DATA, Op.SET_DATA, Op.SET_DATA, Op.CHECK, Op.CHECK]
                return self.inner_calls(ops + [Op.GET_DATA] * self.chance(0.02))
            case Op.MULTI_READ:
                return self.inner_calls([Op.GET_DATA, Op.GET_CHILDREN] + [Op.SET_DATA] * self.chance(0.02))
            case Op.EXISTS | Op.GET_DATA | Op.GET_CHILDREN | Op.GET_CHILDREN2:
                return self.note_watch(self.path(new_share=0.4 if op == Op.EXISTS else 0.1)), self.chance(0.6)
            case Op.GET_ACL | Op.GET_ALL_CHILDREN_NUMBER | Op.SYNC:
                return (self.path(),)
            case Op.GET_EPHEMERALS:
                return (self.path()[: rng.randint(0, 6)],)
            case Op.ADD_WATCH:
                return self.note_watch(self.path(new_share=0.2)), rng.choice([-1, 2]) if self.chance(0.03) else rng.randint(0, 1)
            case Op.CHECK_WATCHES | Op.REMOVE_WATCHES:
                return self.watched_path(), rng.choice([0, 6]) if self.chance(0.03) else rng.randint(1, 5)
            case Op.SET_WATCHES | Op.SET_WATCHES2:
                return self.set_watches_fields(op, self.last_zxid - rng.randint(0, 30))
            case Op.RECONFIG:
                return None, "9", None, Long(-1)
        return ()

    def set_watches_fields(self, op: Op, zxid: int) -> tuple[Any, ...]:
        sizes = [4, 4, 4] if op == Op.SET_WATCHES else [4, 4, 4, 2, 1]
        return Long(max(zxid, 1)), *([self.watched_path() for _ in range(self.rng.randint(0, size))] for size in sizes)

    def inner_calls(self, ops: list[Op]) -> tuple[Call, ...]:
        calls = [self.call_of(self.rng.choice(ops)) for _ in range(self.rng.choice([0, 1, 2, 2, 2, 3, 3, 4, 6]))]
        # ZooKeeper throws while it decodes these. Concur reports an invalid ACL, which takes a zxid, so the runs would diverge.
        return tuple(call for call in calls if not (call.op in (Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER) and call.fields[2] is None))

    def auth(self) -> Call:
        scheme, credential = self.rng.choice([("digest", text) for text in CREDENTIALS[:2] + CREDENTIALS] + [("ip", ""), ("digest", SUPER_CREDENTIAL)])
        return Call(Op.SASL, (b"",)) if self.chance(0.1) else Call(Op.AUTH, (0, scheme, credential))

    def fatal_call(self) -> Call:
        """A call after which the server closes the connection."""
        failing_auth = Call(Op.AUTH, (0, self.rng.choice(["unknown", "world", "auth", ""]), "x"))
        return self.rng.choice([failing_auth, Call(Op.UNKNOWN), Call(Op.CHECK, ("/", -1))])

    def quota_bursts(self) -> list[list[Call]]:
        """Removes a quota, and usually sets another, as zkCli does."""
        directory, count, size = "/zookeeper/quota" + self.rng.choice(QUOTA_PATHS), self.rng.randint(0, 4), self.rng.randint(0, 30)
        limits = [f"count={count},bytes={size}", f"count=-1,bytes=-1=;countHardLimit={count}", f"count={count},bytes=-1=;byteHardLimit={size}"]
        nodes = [(f"{directory}/zookeeper_limits", self.rng.choice(limits)), (f"{directory}/zookeeper_stats", "count=0,bytes=0")]
        bursts = [[Call(Op.DELETE, (path, -1)) for path, _ in nodes]]
        if self.chance(0.8):
            nodes = [(QUOTA_ROOT, ""), *[(f"/zookeeper/quota{path}", "") for path in QUOTA_PATHS], *nodes]
            bursts.append([Call(Op.CREATE, (path, data, OPEN_ACL, 0)) for path, data in nodes])
        return bursts

    def quota_usage_calls(self) -> list[Call]:
        return [Call(Op.GET_DATA, (f"/zookeeper/quota{path}/zookeeper_stats", False)) for path in QUOTA_PATHS]

    def path(self, new_share: float = 0.1) -> str:
        is_limited = self.root == QUOTA_ROOT
        paths = self.recent_paths if self.chance(0.3) else list(self.versions)
        path = self.rng.choice([path for path in paths if path.startswith(QUOTA_ROOT) == is_limited] or [self.root])
        if self.chance(new_share):
            path = f"{path.rstrip('/') if path.count('/') < 4 else self.root.rstrip('/')}/{self.rng.choice(NAMES)}"
        if self.chance(0.03):
            return self.rng.choice(INVALID_PATHS) if self.chance(0.3) else path.rstrip("/") + self.rng.choice(INVALID_SUFFIXES)
        self.recent_paths = [*self.recent_paths[-2:], path]
        return path

    def note_watch(self, path: str) -> str:
        self.watched_paths.append(path)
        del self.watched_paths[:-12]
        return path

    def watched_path(self) -> str:
        return self.rng.choice(self.watched_paths) if self.watched_paths and self.chance(0.85) else self.path()

    def data(self) -> bytes | None:
        return self.rng.choice([None, b"", self.rng.randbytes(3), self.rng.randbytes(self.rng.randint(1, 30))])

    def version(self, path: str) -> int:
        known = self.versions.get(path, 0)
        return self.rng.choice([-1] * 8 + [known] * 5 + [known + 1, -2])

    def acl(self, unusual_share: float) -> list[Acl] | None:
        if not self.chance(unusual_share):
            return OPEN_ACL
        if self.chance(0.06):
            return self.rng.choice([None, []])
        identities = [self.rng.choice(INVALID_IDENTITIES if self.chance(0.06) else IDENTITIES) for _ in range(self.rng.randint(1, 3))]
        return [(self.rng.choice([31, 31, self.rng.randint(0, 31), self.rng.randint(-1, 64)]), *identity) for identity in identities]

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability
