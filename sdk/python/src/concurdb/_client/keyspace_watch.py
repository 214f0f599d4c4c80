"""`KeyspaceWatch` merges the watches of a keyspace's shards. Each has its own thread or task, so one shard's outage delays no other."""

import contextlib
import math
import os
import weakref
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Self

from .errors import SPLIT_CAUSE, Compacted, NamespaceReplaced, PermissionDenied, Unauthenticated, Unavailable
from .events import ShardEvent, in_shard
from .lease import RETRY_DELAY_SECONDS
from .location import REMOVED_CAUSE
from .messages import Duration, Span, encode_range
from .parallel import in_parallel
from .routes import Cursor, Position
from .runtime import Signal, now
from .shards import Shards
from .status import Code
from .store import Store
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
        outages = {name: source.watch._describe_outage() for name, source in self._feed._sources.copy().items()} | self._feed.outages.copy()
        return next((f"shard {name}: {outage}" for name, outage in sorted(outages.items()) if outage), "")


class _Feed:
    """The background jobs of a watch. They refer to it only weakly, and end a few seconds after the program has dropped it."""

    def __init__(self, reader: KeyspaceWatch, shards: Shards, span: Span, previous: bool) -> None:
        self._reader, self._items = weakref.ref(reader), reader._items
        self._shards, self._context, self._span, self._previous = shards, shards.context, span, previous
        self._sources: dict[str, _Source] = {}
        self.positions: dict[str, Position] = {}
        self.histories: dict[str, int | None] = {}
        self._ended_parents: set[str] = set()
        # Why a child has not been reached yet.
        self.outages: dict[str, str] = {}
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
        if missing := await self._shards.find_unknown(positions.keys()):
            raise NamespaceReplaced(f"the cursor's shard {min(missing)!r} is not in the keyspace; read the keys again", Code.NOT_FOUND, "NAMESPACE_REPLACED")
        [spans] = await self._shards.split([self._span])
        if cursor is not None:
            spans = self._shards.routes.split_by_cursor(self._span, positions)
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
        # This limits the concurrent logins. A removed parent is noticed below.
        with contextlib.suppress(NamespaceReplaced):
            await self._shards.open(spans)

        async def add(name: str) -> None:
            position = self.positions.get(name, Position(default_revision))
            try:
                await self._connect(name, spans[name], position, _is_ahead)
            except NamespaceReplaced as error:
                if position.revision == 0 or not await self._continue_in_children(name, position, error):
                    raise
            else:
                self._spawn_reader(name, spans[name])

        await in_parallel(self._context, add, spans)

    async def _connect(self, name: str, span: Span, position: Position, is_void: Callable[[Store, Span, int], Awaitable[bool]]) -> None:
        store = await self._open_shard(name)
        # Unlike a watch, this read fails in a parent, whose children may have later changes.
        revision = position.revision or await _read_revision(store, span, level="causal") + 1
        has_void_revision = position.revision > 1 and await is_void(store, span, revision)
        if has_void_revision or len({self.histories.get(name), store._participant.tokens.history} - {None}) > 1:
            raise NamespaceReplaced(f"the cursor is from another history of the shard {name!r}; read the keys again", Code.NOT_FOUND, "NAMESPACE_REPLACED")

        selection = {**encode_range(span.key, span.end, None), "prev_kv": self._previous}
        watch = await Watch(store._router, store._participant.tokens, selection, revision)._connect()
        if (history := store._participant.tokens.history) is not None:
            self.histories[name] = history
        self.positions[name] = Position(watch._next_revision, position.delivered_count)
        self._sources[name] = _Source(watch, None, Signal(self._context.runtime))

    async def _open_shard(self, name: str) -> Store:
        """It also opens a parent, which serves watches until it is removed."""
        return (await self._shards.follow_growth(lambda: self._shards.open([name])))[name]

    async def _continue_in_children(self, parent: str, position: Position, error: NamespaceReplaced) -> bool:
        """Returns False unless the shard is a parent that has no more changes, or was removed.

        The children inherit the position, unless the cursor had their own. They refuse it as compacted unless it follows the parent's last change.
        """
        if not await self._shards.is_growth(error) or not (error.cause == SPLIT_CAUSE or await self._is_removed(parent)):
            return False
        await self._shards.await_children(parent)
        spans = self._shards.routes.split_over_children(self._span, parent)
        children = {name: span for name, span in spans.items() if name not in self.positions and name not in self._ended_parents}

        # Another thread may read the cursor meanwhile. In it, a child's position takes precedence over its parent's.
        self.positions.update(dict.fromkeys(children, position))
        self._ended_parents.add(parent)
        self.positions.pop(parent, None)
        self._sources.pop(parent, None)
        for name, span in children.items():
            self._spawn_reader(name, span)
        return True

    async def _is_removed(self, name: str) -> bool:
        """Tells a parent's removal from its recovery, after which its positions are void."""
        try:
            await self._open_shard(name)
        except NamespaceReplaced as error:
            return error.cause == REMOVED_CAUSE
        return False

    def _spawn_reader(self, name: str, span: Span) -> None:
        self._context.runtime.spawn(self._repeat(partial(self._read_shard, name, span)))

    async def _repeat(self, step: Callable[[], Awaitable[bool]]) -> None:
        """Repeats a step until it returns True. Any other end of this job ends the whole watch."""
        is_finished = False
        try:
            while not is_finished and not self._stopped.is_set and self._reader() is not None:
                self._context.require_open()
                is_finished = await step()
        except Exception as error:
            self._error = self._error or error
        finally:
            if not is_finished:
                self.disconnect()

    async def _check_routes(self) -> bool:
        refusal_count = 0
        while not await self._stopped.wait(_ROUTE_CHECK_SECONDS):
            try:
                with contextlib.suppress(Unavailable):
                    routes = await self._shards.refresh()
                    watched = routes.origins(self.positions.copy())
                    await self._add_shards({name: span for name, span in routes.split_by_cursor(self._span, ()).items() if name not in watched}, 1)
                    break
            except (Unauthenticated, PermissionDenied):
                if (refusal_count := refusal_count + 1) == _NEW_ROUTE_REFUSALS_MAX:
                    raise
        return False

    async def _read_shard(self, name: str, span: Span) -> bool:
        """Returns True once the shard's children have taken its place."""
        try:
            try:
                await (self._forward(name) if name in self._sources else self._connect(name, span, self.positions[name], _is_after_opening))
            except NamespaceReplaced as error:
                if not await self._continue_in_children(name, self.positions[name], error):
                    raise
                self.outages.pop(name, None)
                return True
        except Unavailable as error:
            self.outages[name] = str(error)
            await self._stopped.wait(RETRY_DELAY_SECONDS)
        else:
            self.outages.pop(name, None)
        return False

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


async def _read_revision(store: Store, span: Span, level: str = "strong", revision: int = 0) -> int:
    """The read has one key. It stays a range if the span is one, because that key may belong to another shard."""
    return (await store.range(span.key, span.key + b"\0" if span.end else None, count_only=True, level=level, revision=revision)).revision


async def _is_ahead(store: Store, span: Span, revision: int) -> bool:
    """Whether a restore has taken the shard back before a position. A parent refuses the read, and leaves this check to its children."""
    try:
        return await _read_revision(store, span) < revision - 1
    except NamespaceReplaced as error:
        if error.cause != SPLIT_CAUSE:
            raise

    # The reply names the parent's history.
    await store._participant.tokens.synchronize()
    return False


async def _is_after_opening(child: Store, span: Span, revision: int) -> bool:
    """Whether an inherited position would skip some of a child's changes. It then is from before a restore of the parent."""
    with contextlib.suppress(Compacted):
        return await _is_ahead(child, span, revision) or await _read_revision(child, span, revision=revision - 1) > 0
    return False
