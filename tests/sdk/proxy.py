"""`Proxy` stands before a node's client port. It records requests, and can drop replies."""

import base64
import contextlib
import socket
import threading

from testkit import free_port


def contains(data: bytes | bytearray, text: str) -> bool:
    """Whether requests contain a key or a password, in gRPC or in JSON."""
    return text.encode() in data or base64.b64encode(text.encode()) in data


class Proxy:
    def __init__(self, target: str) -> None:
        port = free_port()
        self.address = f"127.0.0.1:{port}"
        # A connection gets no more replies once it has carried this key.
        self.muting_key: str | None = None
        self._target_port = int(target.rpartition(":")[2])
        self._requests: list[bytearray] = []
        self._sockets: set[socket.socket] = set()
        threading.Thread(target=self._accept, args=[socket.create_server(("127.0.0.1", port))], daemon=True).start()

    def has_seen(self, text: str) -> bool:
        return any(contains(data, text) for data in self._requests)

    def count(self, password: str) -> int:
        return sum(data.count(password.encode()) for data in self._requests)

    def cut_connections(self) -> None:
        for connection in self._sockets.copy():
            _shut_down(connection)

    def _accept(self, listener: socket.socket) -> None:
        while True:
            threading.Thread(target=self._relay_requests, args=[listener.accept()[0]], daemon=True).start()

    def _relay_requests(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", self._target_port)) as node:
            for end in (client, node):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            requests, muted = bytearray(), threading.Event()
            self._requests.append(requests)
            self._sockets.add(client)
            replies = threading.Thread(target=_relay_replies, args=[node, client, muted], daemon=True)
            replies.start()
            with contextlib.suppress(OSError):
                while data := client.recv(65536):
                    requests += data
                    if (key := self.muting_key) and contains(requests, key):
                        muted.set()
                    node.sendall(data)
            self._sockets.discard(client)
            _shut_down(node)
            replies.join()


def _relay_replies(node: socket.socket, client: socket.socket, muted: threading.Event) -> None:
    with contextlib.suppress(OSError):
        while data := node.recv(65536):
            if not muted.is_set():
                client.sendall(data)
    _shut_down(client)


def _shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
