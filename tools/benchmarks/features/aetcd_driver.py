"""The features through aetcd, the baseline of Concur's Python client."""

from typing import Any

import aetcd
import grpc
from settings import PASSWORD, TIMEOUT_SECONDS, USER, Settings


class AetcdDriver:
    def __init__(self, settings: Settings, size: int) -> None:
        self.settings, self.size = settings, size
        self.value = b"v" * size
        # aetcd has no option for TLS.
        credentials = grpc.ssl_channel_credentials(settings.ca_file.read_bytes())
        aetcd.rpc.insecure_channel = lambda target, options: grpc.aio.secure_channel(target, credentials, options)
        self.client = self.connect()

    def connect(self) -> Any:
        host, port = self.settings.endpoints[0].split(":")
        # Without a pool of its own, a new client would share the connection of an earlier one.
        options = {"grpc.max_receive_message_length": -1, "grpc.use_local_subchannel_pool": 1}
        return aetcd.Client(host, int(port), USER, PASSWORD, TIMEOUT_SECONDS, options)

    async def login(self) -> None:
        async with self.connect() as client:
            await client.get(b"few/0")

    async def put(self) -> None:
        await self.client.put(b"out/value", self.value)

    async def get(self) -> None:
        assert len((await self.client.get(b"value")).value) == self.size

    async def short_range(self) -> None:
        assert list(await self.client.get_prefix(b"few/"))

    async def range(self) -> None:
        assert len(list(await self.client.get_prefix(b"keys/"))) == self.size

    # aetcd has no pages.
    pages = range

    async def txn(self) -> None:
        calls = self.client.transactions
        await self.client.transaction([calls.version(b"out/absent") == 0], [calls.put(b"out/%d" % number, b"value") for number in range(self.size)], [])

    async def function(self) -> None:
        calls, entry = self.client.transactions, await self.client.get(b"few/0")
        await self.client.transaction([calls.mod(b"few/0") == entry.mod_revision], [calls.put(b"out/copy", entry.value)], [])

    async def watch(self) -> None:
        await (await self.client.watch_prefix(b"few/")).cancel()

    async def watch_events(self) -> None:
        watch, event_count = await self.client.watch_prefix(b"keys/", start_revision=1), 0
        async for _ in watch:
            event_count += 1
            if event_count == self.size:
                break
        await watch.cancel()

    async def lease(self) -> None:
        await (await self.client.lease(60)).revoke()

    async def lock(self) -> None:
        async with self.client.lock(b"out/lock", ttl=60):
            pass

    async def cache(self) -> None:
        assert {entry.key: entry.value for entry in await self.client.get_prefix(b"keys/")}
        await self.watch()
