"""`Network` relays the connections to nodes. It can isolate a node, add distance, and search the bytes that each node receives."""

import asyncio
import contextlib
import threading

# A peer's greeting names its own address before any other. Other connections, such as single calls between nodes, have no known sender.
GREETING_BYTES_MAX = 4096
PATTERN_BYTES_MAX = 64


class Network:
    def __init__(self):
        # The isolated node's peer traffic is held back, and arrives late. Clients still reach it.
        self.isolated = None
        # The one-way delay between a sender, which is None for a client, and a node.
        self.delay_seconds = lambda sender, node: 0
        self._peer_addresses = {}
        # `sightings` collects (receiver, is_peer, pattern).
        self.patterns, self.sightings = [], set()
        self._loop, self._relays = asyncio.new_event_loop(), set()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def listen(self, port, node, target, is_peer):
        """Relays a port to a node's address, and returns the address that the node must advertise."""

        async def relay(*caller):
            # The event loop holds only weak references to its tasks.
            self._relays.add(task := asyncio.current_task())
            with contextlib.suppress(OSError), contextlib.closing(caller[1]):
                await self._relay(caller, await asyncio.open_connection("127.0.0.1", int(target.rpartition(":")[2])), node, is_peer)
            self._relays.remove(task)

        asyncio.run_coroutine_threadsafe(asyncio.start_server(relay, "127.0.0.1", port), self._loop).result()
        address = f"127.0.0.1:{port}"
        if is_peer:
            self._peer_addresses[address.encode()] = node
        return address

    async def _relay(self, caller, callee, node, is_peer):
        sender, greeting = None, b""

        async def copy(reader, writer, is_inbound):
            nonlocal sender, greeting
            window, due_at = b"", 0
            with contextlib.suppress(OSError), contextlib.closing(writer):
                while data := await reader.read(65536):
                    if is_peer and is_inbound and not sender and len(greeting) < GREETING_BYTES_MAX:
                        greeting += data
                        named = [address for address, name in self._peer_addresses.items() if name != node and address in greeting]
                        sender = self._peer_addresses.get(min(named, key=greeting.find, default=None))
                    if is_inbound or is_peer:
                        window = window[-PATTERN_BYTES_MAX:] + data
                        self.sightings.update((node if is_inbound else sender, is_peer, pattern) for pattern in self.patterns if pattern in window)
                    while is_peer and self.isolated and self.isolated in (sender, node):
                        await asyncio.sleep(0.05)
                    if delay := self.delay_seconds(sender, node) if sender or not is_peer else 0:
                        due_at = self._loop.time() + delay
                        self._loop.call_at(due_at, lambda data=data: writer.is_closing() or writer.write(data))
                    else:
                        writer.write(data)
                    await writer.drain()
                await asyncio.sleep(due_at - self._loop.time())

        await asyncio.gather(copy(caller[0], callee[1], True), copy(callee[0], caller[1], False))
