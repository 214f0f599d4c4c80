"""`Network` relays the connections to a cluster's nodes. It can block links, add distance, and search the bytes that each node receives."""

import asyncio
import contextlib
from collections.abc import Callable

from cluster import Cluster, Node
from testkit import free_port, in_background

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]
GREETING_BYTES_MAX = 4096
PATTERN_BYTES_MAX = 64


class Network:
    """Create it before the nodes start. The caller's name is None for a client, for a single call between nodes, and under TLS."""

    def __init__(self, cluster: Cluster, relays_clients: bool = False, round_trip_seconds: float = 0) -> None:
        """`round_trip_seconds` applies to every connection, whoever calls, and also to its TCP handshake."""
        self._relays_clients, self._round_trip_seconds = relays_clients, round_trip_seconds
        # The bytes of these (sender, receiver) pairs wait and arrive late, as TCP's do in a partition.
        self.blocked_links: set[tuple[str | None, str | None]] = set()
        # The one-way delay of a connection, by its caller and its node.
        self.delay_seconds: Callable[[str | None, str], float] = lambda caller, node: 0
        self.patterns: list[bytes] = []
        # The receiver, whether a peer was the sender, and the pattern.
        self.sightings: set[tuple[str | None, bool, bytes]] = set()
        self._cluster, self._loop = cluster, asyncio.new_event_loop()
        # The event loop holds only weak references to its tasks.
        self._relays: set[object] = set()
        in_background(self._loop.run_forever)

        for node in cluster.nodes.values():
            self.attach(node)

    def attach(self, node: Node) -> None:
        node.advertised_peer = self._listen(node.name, node.peer, is_peer=True)
        if self._relays_clients:
            node.advertised_client = self._listen(node.name, node.client, is_peer=False)

    def isolate(self, name: str) -> None:
        """Blocks a node's links to its peers. Clients still reach it."""
        self.blocked_links = {link for other in [*self._cluster.nodes, None] for link in [(name, other), (other, name)]}

    def _listen(self, node: str, target: str, is_peer: bool) -> str:
        async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._relays.add(task := asyncio.current_task())
            with contextlib.suppress(OSError), contextlib.closing(writer):
                await asyncio.sleep(self._round_trip_seconds)
                node_reader, node_writer = await asyncio.open_connection("127.0.0.1", int(target.rpartition(":")[2]))
                await self._relay((reader, writer), (node_reader, node_writer), node, is_peer)
            self._relays.remove(task)

        port = free_port()
        asyncio.run_coroutine_threadsafe(asyncio.start_server(relay, "127.0.0.1", port), self._loop).result()
        return f"127.0.0.1:{port}"

    async def _relay(self, inbound: Stream, outbound: Stream, node: str, is_peer: bool) -> None:
        caller: str | None = None
        greeting = bytearray()

        async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_inbound: bool) -> None:
            nonlocal caller
            window, delay = b"", 0.0
            with contextlib.suppress(OSError), contextlib.closing(writer):
                while data := await reader.read(65536):
                    if is_peer and is_inbound and not caller and len(greeting) < GREETING_BYTES_MAX:
                        greeting.extend(data)
                        caller = self._find_caller(greeting, node)
                    sender, receiver = (caller, node) if is_inbound else (node, caller)
                    if is_inbound or is_peer:
                        window = window[-PATTERN_BYTES_MAX:] + data
                        self.sightings.update((receiver, is_peer, pattern) for pattern in self.patterns if pattern in window)

                    while is_peer and (sender, receiver) in self.blocked_links:
                        await asyncio.sleep(0.05)
                    link_delay = self.delay_seconds(caller, node) if caller or not is_peer else 0
                    if delay := link_delay + self._round_trip_seconds / 2:
                        self._loop.call_later(delay, _deliver, writer, data)
                    else:
                        writer.write(data)
                    await writer.drain()
                await asyncio.sleep(delay)

        await asyncio.gather(copy(inbound[0], outbound[1], True), copy(outbound[0], inbound[1], False))

    def _find_caller(self, greeting: bytearray, node: str) -> str | None:
        """A peer's greeting names its own address before any other."""
        offsets = {name: greeting.find(peer.advertised_peer.encode()) for name, peer in self._cluster.nodes.items() if name != node}
        return min((name for name in offsets if offsets[name] >= 0), key=offsets.__getitem__, default=None)


def _deliver(writer: asyncio.StreamWriter, data: bytes) -> None:
    if not writer.is_closing():
        writer.write(data)
