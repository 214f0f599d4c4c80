"""`Proxy` stands before a node's client port. It records requests, and can answer, delay or drop them and their replies."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable
from typing import Any

from cluster import Cluster
from testkit import TIMEOUT_SECONDS, encode, free_port, in_background


class ProxiedCluster(Cluster):
    """A cluster for tests of clients. Each node advertises its proxy, starts quickly, and hashes passwords cheaply."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.flags += ["--bcrypt-cost", "4", "--log-segment-bytes", "1MiB"]
        self.environment["CONCUR_TIMEOUT"] = str(TIMEOUT_SECONDS)
        self.proxies = {name: Proxy(node.client) for name, node in self.nodes.items()}
        for name, node in self.nodes.items():
            node.advertised_client = self.proxies[name].address

    def cut_connections(self) -> None:
        for proxy in self.proxies.values():
            proxy.cut_connections()

    def forget_connections(self) -> None:
        for proxy in self.proxies.values():
            proxy.forget_connections()


class Proxy:
    def __init__(self, target: str) -> None:
        port = free_port()
        self.address, self.target = f"127.0.0.1:{port}", target
        self.connections: set[socket.socket] = set()
        self._streams: list[bytearray] = []
        # The forgotten connections, and the requests that each has dropped.
        self._dropped: dict[socket.socket, bytearray] = {}
        self.reset()
        in_background(self._accept, socket.create_server(("127.0.0.1", port)))

    def reset(self) -> None:
        self.requests: list[tuple[float, bytes]] = []
        # May block, and returns the bytes that answer a request instead of the node, or None.
        self.on_request: Callable[[bytes], bytes | None] = lambda request: None
        # May block, and returns the bytes that replace a part of the node's reply. Without any, the connection is cut.
        self.on_reply: Callable[[bytes, bytes], bytes] = lambda request, reply: reply
        # A connection gets no more replies once it has carried this key.
        self.muting_key: str | None = None

    def times(self, text: bytes) -> list[float]:
        """The arrival times of the requests since `reset` that contain these bytes."""
        return [arrived_at for arrived_at, request in self.requests if text in request]

    def has_seen(self, text: str) -> bool:
        return any(_contains(stream, text) for stream in self._streams)

    def count(self, password: str) -> int:
        return sum(stream.count(password.encode()) for stream in self._streams)

    def cut_connections(self) -> None:
        for connection in self.connections.copy():
            _shut_down(connection)

    def forget_connections(self) -> None:
        """Drops all further bytes of the open connections without closing them, as a NAT does after an idle period. New ones work."""
        for connection in self.connections.copy():
            self._dropped.setdefault(connection, bytearray())

    def count_dropped(self, text: str) -> int:
        """The number of forgotten connections on which a client has sent this key."""
        return sum(_contains(stream, text) for stream in self._dropped.values())

    def _accept(self, listener: socket.socket) -> None:
        while True:
            in_background(self._relay, listener.accept()[0])

    def _relay(self, client: socket.socket) -> None:
        request, stream, is_muted = b"", bytearray(), threading.Event()

        def relay_replies() -> None:
            with contextlib.suppress(OSError):
                while (reply := node.recv(65536)) and (reply := self.on_reply(request, reply)):
                    if not is_muted.is_set() and client not in self._dropped:
                        client.sendall(reply)
            if client not in self._dropped:
                _shut_down(client)

        with client, socket.create_connection(("127.0.0.1", int(self.target.rpartition(":")[2]))) as node:
            for end in (client, node):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._streams.append(stream)
            self.connections.add(client)
            replies = in_background(relay_replies)

            with contextlib.suppress(OSError):
                while request := client.recv(65536):
                    if client in self._dropped:
                        self._dropped[client] += request
                        continue
                    self.requests.append((time.monotonic(), request))
                    stream += request
                    if (key := self.muting_key) and _contains(stream, key):
                        is_muted.set()
                    if (answer := self.on_request(request)) is None:
                        node.sendall(request)
                    else:
                        client.sendall(answer)

            self.connections.discard(client)
            _shut_down(node)
            replies.result()


def _contains(stream: bytearray, text: str) -> bool:
    """Whether requests contain a key or a password, in gRPC or in JSON."""
    return text.encode() in stream or encode(text).encode() in stream


def _shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
