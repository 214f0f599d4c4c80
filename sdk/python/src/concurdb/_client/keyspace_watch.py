"""`KeyspaceWatch` merges the watches of a keyspace's shards. Each has its own thread or task, so one shard's outage delays no other."""

import contextlib
import math
import os
import weakref
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Self

from .errors import NamespaceReplaced, PermissionDenied, Unauthenticated, Unavailable
from .events import ShardEvent, in_shard
from .messages import Duration, Span, encode_range
from .parallel import in_parallel
from .routes import Cursor, Position
from .runtime import Signal, now
from .shards import Shards
from .status import Code
from .streams import Stream, Watch

# How often a watch that reaches beyond one route looks for new routes.
_ROUTE_CHECK_SECONDS = 5.0
# A new route gets its users only after it has started.
_NEW_ROUTE_REFUSALS_MAX = 24
_CLOSE_CHECK_SECONDS = 1.0


@dataclass(slots=True)
class _Source:
    watch: Watch
    # The shard is not read until the reader has taken this event, which bounds the memory.
    last_event: ShardEvent | None
    taken: Signal


class KeyspaceWatch(Stream[ShardEvent]):
    """A stream of each change once, in order within each shard. After an error, resume from `cursor` with a new watch."""

    def __init__(self, shards: Shards, span: Span, previous: bool) -> None:
        super().__init__()
        self._pid, self._feed = os.getpid(), _Feed(self, shards, span, previous)

    @property
    def cursor(self) -> str:
        """The position after the last event that was returned, for a watch of the same keys in any language."""
        return str(Cursor(self._feed.positions.copy(), self._feed.histories))

    async def next(self, timeout: Duration = math.inf) -> ShardEvent:
        if self._pid != os.getpid():
            raise RuntimeError("the watch belongs to the parent process; start another from its `cursor`")
        event = await super().next(timeout)
        self._feed.acknowledge(event)
        return event

    async def _start(self, cursor: Cursor | None) -> Self:
        await self._feed.start(cursor)
        return self

    async def _advance(self, deadline: float) -> None:
        await self._feed.wait(deadline)

    def _disconnect(self) -> None:
        self._feed.disconnect()

    def _describe_outage(self) -> str:
        outages = {name: source.watch._describe_outage() for name, source in self._feed._sources.copy().items()}
        return next((f"shard {name}: {outage}" for name, outage in sorted(outages.items()) if outage), "")


class _Feed:
    """The background jobs of a watch. They refer to it only weakly, and end a few seconds after the program has dropped it."""

    def __init__(self, reader: KeyspaceWatch, shards: Shards, span: Span, previous: bool) -> None:
        self._reader, self._items = weakref.ref(reader), reader._items
        self._shards, self._context, self._span, self._previous = shards, shards.context, span, previous
        self._sources: dict[str, _Source] = {}
        self.positions: dict[str, Position] = {}
        self.histories: dict[str, int | None] = {}
        self._error: Exception | None = None
        self._arrived, self._stopped = Signal(self._context.runtime), Signal(self._context.runtime)

    def acknowledge(self, event: ShardEvent) -> None:
        source, (revision, count) = self._sources[event.shard], self.positions[event.shard]
        if event is source.last_event:
            self.positions[event.shard] = Position(event.revision + 1)
            source.taken.set()
        else:
            self.positions[event.shard] = Position(event.revision, count + 1 if event.revision == revision else 1)

    async def start(self, cursor: Cursor | None) -> None:
        positions, histories = cursor or Cursor({}, {})
        if positions.keys() - self._shards.routes.shards and (missing := positions.keys() - (await self._shards.refresh()).shards):
            raise NamespaceReplaced(f"the cursor's shard {min(missing)!r} is not in the keyspace; read the keys again", Code.NOT_FOUND, "NAMESPACE_REPLACED")
        [spans] = await self._shards.split([self._span])
        self.positions = {name: position for name, position in positions.items() if name in spans}
        self.histories = dict(histories)
        try:
            await self._add_shards(spans, 0 if cursor is None else 1)
        except BaseException:
            self.disconnect()
            raise
        if not self._shards.routes.covers(self._span):
            self._context.runtime.spawn(self._repeat(self._check_routes))

    async def _add_shards(self, spans: dict[str, Span], default_revision: int) -> None:
        stores = await self._shards.open(spans.keys() - self._sources.keys())

        async def add(name: str) -> None:
            revision, count = self.positions.get(name, Position(default_revision))
            key, end = spans[name]
            is_ahead = revision > 1 and (await stores[name].range(key, key + b"\0" if end else None, count_only=True)).revision < revision - 1
            if is_ahead or len({self.histories.get(name), stores[name]._participant.tokens.history} - {None}) > 1:
                raise NamespaceReplaced(f"the cursor is from another history of the shard {name!r}; read the keys again", Code.NOT_FOUND, "NAMESPACE_REPLACED")
            selection = {**encode_range(key, end, None), "prev_kv": self._previous}
            watch = await Watch(stores[name]._router, stores[name]._participant.tokens, selection, revision)._connect()
            if (history := stores[name]._participant.tokens.history) is not None:
                self.histories[name] = history
            self.positions[name], self._sources[name] = Position(watch._next_revision, count), _Source(watch, None, Signal(self._context.runtime))
            self._context.runtime.spawn(self._repeat(partial(self._forward, name)))

        await in_parallel(self._context, add, stores)

    async def _repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        try:
            while not self._stopped.is_set and self._reader() is not None:
                self._context.require_open()
                await step()
        except Exception as error:
            self._error = self._error or error
        finally:
            self.disconnect()

    async def _check_routes(self) -> None:
        refusal_count = 0
        while not await self._stopped.wait(_ROUTE_CHECK_SECONDS):
            try:
                with contextlib.suppress(Unavailable):
                    return await self._add_shards((await self._shards.refresh()).split(self._span), 1)
            except (Unauthenticated, PermissionDenied):
                if (refusal_count := refusal_count + 1) == _NEW_ROUTE_REFUSALS_MAX:
                    raise

    async def _forward(self, name: str) -> None:
        source = self._sources[name]
        if source.last_event and not await source.taken.wait(_CLOSE_CHECK_SECONDS):
            return
        watch, position = source.watch, self.positions[name]
        await watch._advance(math.inf)
        events = [in_shard(event, name) for index, event in enumerate(watch._items) if (event.revision, index) >= position]
        watch._items.clear()
        if events:
            source.last_event, source.taken = events[-1], Signal(self._context.runtime)
            self._items.extend(events)
            self._arrived.set()
        else:
            self.positions[name] = max(position, Position(watch._next_revision))

    async def wait(self, deadline: float) -> None:
        self._arrived = Signal(self._context.runtime)
        self._context.require_open()
        if self._error:
            raise self._error
        if not self._items and not self._stopped.is_set:
            await self._arrived.wait(min(deadline - now(), _CLOSE_CHECK_SECONDS))

    def disconnect(self) -> None:
        self._stopped.set()
        self._arrived.set()
        for source in self._sources.copy().values():
            source.watch._disconnect()
