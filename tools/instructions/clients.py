"""Clients that send a batch of requests in one write, so that a server receives the same bytes at once in every run."""

import socket
import struct
from collections.abc import Callable, Sequence

from wire import Connection, Session

# Returns once the socket is readable.
Wait = Callable[[socket.socket], None]

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE, WINDOW_BYTES = 4, 1 << 30
FIRST_DYNAMIC_INDEX = 62


def field(number: int, value: bytes | int) -> bytes:
    """A field of a Protocol Buffers message. Integers and lengths are below 2^14."""
    integer, wire_type, payload = (value, 0, b"") if isinstance(value, int) else (len(value), 2, value)
    return bytes([number << 3 | wire_type, *([integer] if integer < 128 else [integer & 127 | 128, integer >> 7])]) + payload


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def read_exactly(connection: socket.socket, length: int, wait: Wait) -> bytes:
    data = b""
    while len(data) < length:
        wait(connection)
        if not (chunk := connection.recv(length - len(data))):
            raise ConnectionError("the server closed the connection")
        data += chunk
    return data


class GrpcClient:
    """A connection for one method of etcd's API. A batch must fit the server's flow-control window."""

    def __init__(self, port: int, method: str, wait: Wait) -> None:
        self.socket, self.method, self.wait = socket.create_connection(("127.0.0.1", port)), method, wait
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.next_stream = 1
        self.unanswered: set[int] = set()
        settings = frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES)))

    def call(self, requests: Sequence[bytes], flags: int = END_STREAM) -> bytes:
        """Opens a stream for each request, and returns the data that arrives until each has some."""
        frames = b""
        for request in requests:
            frames += frame(HEADERS, END_HEADERS, self.next_stream, self.encode_headers())
            frames += frame(DATA, flags, self.next_stream, struct.pack(">BI", 0, len(request)) + request)
            self.unanswered.add(self.next_stream)
            self.next_stream += 2
        self.socket.sendall(frames)
        responses = b""
        while self.unanswered:
            responses += self.receive_data()
        return responses

    def encode_headers(self) -> bytes:
        """As in gRPC's libraries, the first request fills the HPACK table, and later ones refer to it."""
        headers = [":method POST", ":scheme http", f":path /etcdserverpb.{self.method}", ":authority localhost", "content-type application/grpc", "te trailers"]
        if self.next_stream > 1:
            return bytes(0x80 | FIRST_DYNAMIC_INDEX + index for index in reversed(range(len(headers))))
        return b"".join(b"\x40" + b"".join(bytes([len(word)]) + word.encode() for word in header.split()) for header in headers)

    def receive_data(self) -> bytes:
        while True:
            length_and_kind, flags, stream = struct.unpack(">IBI", read_exactly(self.socket, 9, self.wait))
            kind, payload = length_and_kind & 255, read_exactly(self.socket, length_and_kind >> 8, self.wait)
            if kind == DATA:
                self.unanswered.discard(stream)
                return payload
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
            elif kind == GOAWAY or (stream in self.unanswered and (kind == RST_STREAM or flags & END_STREAM)):
                raise ConnectionError(f"the server rejected a call of {self.method}")


class ZooKeeperClient(Connection):
    def __init__(self, port: int, wait: Wait) -> None:
        super().__init__(port, 60)
        self.wait = wait
        self.handshake(Session(timeout_ms=40_000))

    def read_exactly(self, length: int) -> bytes:
        return read_exactly(self.socket, length, self.wait)
