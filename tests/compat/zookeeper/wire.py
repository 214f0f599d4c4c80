"""A blocking client of ZooKeeper's wire protocol. It shares no code with Concur, and sends invalid requests as they are."""

import socket
import struct
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

Acl = tuple[int, str, str]

OPEN_ACL: list[Acl] = [(31, "world", "anyone")]
EVENT_XID, PING_XID, AUTH_XID, SET_WATCHES_XID = -1, -2, -4, -8
EPHEMERAL, SEQUENTIAL = 1, 2


class Op(IntEnum):
    CREATE = 1
    DELETE = 2
    EXISTS = 3
    GET_DATA = 4
    SET_DATA = 5
    GET_ACL = 6
    SET_ACL = 7
    GET_CHILDREN = 8
    SYNC = 9
    PING = 11
    GET_CHILDREN2 = 12
    CHECK = 13
    MULTI = 14
    CREATE2 = 15
    RECONFIG = 16
    CHECK_WATCHES = 17
    REMOVE_WATCHES = 18
    CREATE_CONTAINER = 19
    CREATE_TTL = 21
    MULTI_READ = 22
    UNKNOWN = 77
    AUTH = 100
    SET_WATCHES = 101
    SASL = 102
    GET_EPHEMERALS = 103
    GET_ALL_CHILDREN_NUMBER = 104
    SET_WATCHES2 = 105
    ADD_WATCH = 106
    WHO_AM_I = 107
    CLOSE_SESSION = -11


CREATES = (Op.CREATE, Op.CREATE2, Op.CREATE_CONTAINER, Op.CREATE_TTL)
RESERVED_XIDS = {Op.PING: PING_XID, Op.AUTH: AUTH_XID, Op.SET_WATCHES: SET_WATCHES_XID, Op.SET_WATCHES2: SET_WATCHES_XID}


class Long(int):
    """An integer that is encoded in 64 bits."""


class Call(NamedTuple):
    """A request. The fields of a multi are its calls."""

    op: Op
    fields: tuple[Any, ...] = ()
    missing_bytes: int = 0

    def __repr__(self) -> str:
        return f"{self.op.name}{self.fields}" + (f" without its last {self.missing_bytes} bytes" if self.missing_bytes else "")

    def encode(self) -> bytes:
        if self.op in (Op.MULTI, Op.MULTI_READ):
            body = b"".join(encode((call.op, False, -1)) + call.encode() for call in self.fields) + encode((-1, True, -1))
        else:
            body = encode(self.fields)
        return body[: len(body) - self.missing_bytes]


class Stat(NamedTuple):
    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    cversion: int
    aversion: int
    ephemeral_owner: int
    data_length: int
    child_count: int
    pzxid: int


class Event(NamedTuple):
    zxid: int
    kind: int
    state: int
    path: str


class Reply(NamedTuple):
    """The body of a multi is a tuple of (type, error, body)."""

    zxid: int
    error: int
    body: tuple[Any, ...]


class Session(NamedTuple):
    id: int = 0
    password: bytes = bytes(16)
    timeout_ms: int = 0


class ProtocolError(Exception):
    """The server sent a frame that no client would accept."""


def encode(value: Any) -> bytes:
    """Jute's encoding: a tuple is a record, a list is a vector, and None is a null string, buffer or vector."""
    if isinstance(value, str):
        value = value.encode()
    if isinstance(value, bytes):
        return struct.pack(">i", len(value)) + value
    if isinstance(value, tuple):
        return b"".join(map(encode, value))
    if isinstance(value, list):
        return struct.pack(">i", len(value)) + b"".join(map(encode, value))
    return struct.pack(">?" if isinstance(value, bool) else ">q" if isinstance(value, Long) else ">i", -1 if value is None else value)


class Decoder:
    def __init__(self, frame: bytes) -> None:
        self.frame, self.offset = frame, 0

    def unpack(self, layout: str) -> tuple[Any, ...]:
        values = struct.unpack_from(layout, self.frame, self.offset)
        self.offset += struct.calcsize(layout)
        return values

    def integer(self) -> int:
        return int(self.unpack(">i")[0])

    def buffer(self) -> bytes | None:
        length = self.integer()
        return None if length < 0 else bytes(self.unpack(f"{length}s")[0])

    def text(self) -> str:
        data = self.buffer()
        return "<null>" if data is None else data.decode(errors="surrogatepass")

    def stat(self) -> Stat:
        return Stat(*self.unpack(">qqqqiiiqiiq"))

    def vector[T](self, item: Callable[[], T]) -> list[T]:
        return [item() for _ in range(self.integer())]

    def body(self, op: int) -> tuple[Any, ...]:
        """The body of a successful reply. Sets are sorted, because they have no defined order."""
        match op:
            case Op.CREATE | Op.SYNC:
                return (self.text(),)
            case Op.CREATE2 | Op.CREATE_CONTAINER | Op.CREATE_TTL:
                return self.text(), self.stat()
            case Op.EXISTS | Op.SET_DATA | Op.SET_ACL:
                return (self.stat(),)
            case Op.GET_DATA | Op.RECONFIG:
                return self.buffer(), self.stat()
            case Op.GET_ACL:
                return self.vector(lambda: (self.integer(), self.text(), self.text())), self.stat()
            case Op.GET_CHILDREN | Op.GET_EPHEMERALS:
                return (sorted(self.vector(self.text)),)
            case Op.GET_CHILDREN2:
                return sorted(self.vector(self.text)), self.stat()
            case Op.GET_ALL_CHILDREN_NUMBER | Op.ADD_WATCH | -1:
                return (self.integer(),)
            case Op.WHO_AM_I:
                return (sorted(self.vector(lambda: (self.text(), self.text()))),)
            case Op.SASL:
                return (self.buffer(),)
            case Op.MULTI | Op.MULTI_READ:
                results = []
                while not (header := self.unpack(">i?i"))[1]:
                    results.append((header[0], header[2], self.body(header[0])))
                return tuple(results)
        return ()


class Connection:
    """A connection to a loopback port. Its methods raise OSError once it is closed or silent."""

    def __init__(self, port: int, timeout_seconds: float) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_seconds)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.last_xid = 0
        self.pending: list[tuple[int, Op]] = []

    def handshake(self, session: Session, last_zxid: int = 0) -> Session:
        """Opens or resumes a session. The id of an expired session is 0."""
        self.socket.sendall(encode(encode((0, Long(last_zxid), session.timeout_ms, Long(session.id), session.password, False))))
        decoder = Decoder(self.read_frame())
        _, timeout_ms, session_id = decoder.unpack(">iiq")
        return Session(session_id, decoder.buffer() or b"", timeout_ms)

    def send(self, calls: Sequence[Call]) -> None:
        frames = []
        for call in calls:
            self.last_xid += 1
            self.pending.append((RESERVED_XIDS.get(call.op, self.last_xid), call.op))
            frames.append(encode(encode(self.pending[-1]) + call.encode()))
        self.socket.sendall(b"".join(frames))

    def receive(self) -> Event | Reply:
        """The next event, or the reply to the oldest pending call."""
        decoder = Decoder(self.read_frame())
        xid, zxid, error = decoder.unpack(">iqi")
        message: Event | Reply
        if xid == EVENT_XID:
            message = Event(zxid, decoder.integer(), decoder.integer(), decoder.text())
        elif self.pending and self.pending[0][0] == xid:
            op = self.pending.pop(0)[1]
            message = Reply(zxid, error, () if error else decoder.body(op))
        else:
            raise ProtocolError(f"a reply has xid {xid} and error {error}, but the oldest pending calls are {self.pending[:3]}")
        if not error and decoder.offset != len(decoder.frame):
            raise ProtocolError(f"{message} is followed by {decoder.frame[decoder.offset :]!r}")
        return message

    def call_all(self, calls: Sequence[Call]) -> list[Reply]:
        """Sends calls that must succeed, on a connection without watches."""
        replies: list[Reply] = []
        for start in range(0, len(calls), 500):
            self.send(calls[start : start + 500])
            while self.pending:
                reply = self.receive()
                if not isinstance(reply, Reply) or reply.error:
                    raise ProtocolError(f"{calls[len(replies)]} got {reply}")
                replies.append(reply)
        return replies

    def read_frame(self) -> bytes:
        return self.read_exactly(int.from_bytes(self.read_exactly(4), "big"))

    def read_exactly(self, length: int) -> bytes:
        data = self.input.read(length)
        if len(data) < length:
            raise ConnectionResetError("the server closed the connection")
        return data

    def close(self) -> None:
        self.input.close()
        self.socket.close()
