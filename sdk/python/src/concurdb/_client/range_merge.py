"""Merges the ranges of a keyspace's shards in key order: at once, or in `Pages`, which also serve one store."""

from bisect import bisect_right
from collections.abc import Mapping
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Self

from .messages import KeyValue, Range, RangeResult, Span
from .page_size import FIRST_PAGE_KEYS, ROUND_BYTES, next_page_keys, page_header
from .participant import Participant
from .rounds import send_round
from .router import Context
from .routes import Cursor, Position
from .status import Json

_key_of = attrgetter("key")
# A batch carries keys as JSON, which costs the client and the node far more than the packed form of a single call.
_BATCH_KEYS, _BATCH_BYTES = 4096, 512 << 10


@dataclass(frozen=True, slots=True)
class KeyspaceRangeResult(RangeResult):
    """A keyspace's keys. Shards share no revision, so `revision` is 0. A watch of the same keys continues from `cursor`."""

    cursor: str


def merge_results(query: Range, results: Mapping[Participant, RangeResult]) -> KeyspaceRangeResult:
    items = sorted((item for result in results.values() for item in result), key=_key_of, reverse=query.reverse)[: query.limit or None]
    count = sum(result.count for result in results.values())
    return KeyspaceRangeResult(items, count, len(items) < count and not query.count_only, 0, cursor_after(results))


def cursor_after(results: Mapping[Participant, RangeResult]) -> str:
    positions = {store.name: Position(result.revision + 1) for store, result in results.items()}
    return str(Cursor(positions, {store.name: store.tokens.history for store in results}))


def check_page_keys(page_keys: int | None) -> int | None:
    if page_keys is not None and page_keys < 1:
        raise ValueError(f"page_keys is {page_keys}, but must be at least 1")
    return page_keys


@dataclass(eq=False, slots=True)
class _Shard:
    store: Participant
    whole_span: Span
    # The keys that have not been read, or None at the end.
    unread_span: Span | None
    buffer: list[KeyValue]
    last_page: list[KeyValue]
    revision: int = 0


class Pages:
    """An iterator of lists of keys, for one reader. Each shard stays at the revision of its first page. A step that fails can be repeated.

    Attributes:
        count: The number of keys in all pages.
        cursor: The position from which a keyspace's watch of the same keys continues.
        revision: The revision of a store's pages. With several shards it is 0.
    """

    def __init__(self, context: Context, query: Range, spans: Mapping[Participant, Span], level: str, page_keys: int | None) -> None:
        self._context, self._query, self._level, self._page_keys = context, query, level, page_keys
        self._shards = [_Shard(store, span, span, [], []) for store, span in spans.items()]
        self._taken_count = 0
        self.count, self.cursor, self.revision = 0, "", 0

    @classmethod
    async def _open(cls, context: Context, query: Range, spans: Mapping[Participant, Span], level: str, page_keys: int | None) -> Self:
        """Without `page_keys` the pages grow, and with 0 there is only one. The query's limit is that of all pages, but only keeps them small."""
        pages = cls(context, query, spans, level, page_keys)
        results = await (pages._read_whole() if page_keys == 0 else pages._read_pages(pages._shards))
        pages.count, pages.cursor = sum(result.count for result in results.values()), cursor_after(results)
        pages.revision = pages._shards[0].revision if len(spans) == 1 else 0
        # Another member may serve a later page, and must have the first page's revision.
        pages._level = level if level == "strong" else "causal"
        return pages

    async def _is_snapshot(self) -> bool:
        """Returns whether the shards' revisions show the range at one instant. `concur_kv::keyspace` has the argument."""
        if len(self._shards) < 2:
            return True

        # A member that ignores the revalidation then sends no keys.
        requests = {span: Range(span.key, span.end or None, count_only=True).encode() for span in {shard.whole_span for shard in self._shards}}
        calls = {}
        for shard in self._shards:
            calls[shard.store] = call = shard.store.range_call(requests[shard.whole_span])
            call.revalidates = shard.revision
        results = await send_round(self._context, calls)
        return all(results[shard.store].revision == shard.revision for shard in self._shards)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[KeyValue]:
        # Refilling only the empty buffers would cost a round for each shard.
        await self._read_pages([shard for shard in self._shards if shard.unread_span and len(shard.buffer) < len(shard.last_page)])
        if not (page := self._take_page()):
            raise StopAsyncIteration
        return page

    async def _read_whole(self) -> dict[Participant, RangeResult]:
        """A shard with many keys is read again by itself. Continuing at its first revision could meet a compaction."""
        results, shard_count = {}, len(self._shards)
        if shard_count > 1:
            limit = max(_BATCH_KEYS // shard_count, FIRST_PAGE_KEYS)
            results = await self._read(dict.fromkeys(self._shards, limit), page_header(_BATCH_BYTES // shard_count), is_large=False)

        incomplete = [shard for shard in self._shards if shard.unread_span]
        for shard in incomplete:
            shard.unread_span, shard.buffer, shard.revision = shard.whole_span, [], 0
        return results | await self._read(dict.fromkeys(incomplete, 0), "", is_large=True)

    async def _read_pages(self, shards: list[_Shard]) -> dict[Participant, RangeResult]:
        if self._page_keys:
            return await self._read(dict.fromkeys(shards, self._page_keys), "", is_large=self._page_keys > FIRST_PAGE_KEYS)

        is_batch = len(shards) > 1 and not shards[0].revision
        bytes_max = (_BATCH_BYTES if is_batch else ROUND_BYTES) // max(len(shards), 1)
        limits = {shard: self._choose_limit(shard, bytes_max) for shard in shards}
        return await self._read(limits, page_header(bytes_max), is_large=not is_batch)

    async def _read(self, limits: Mapping[_Shard, int], headers: str, is_large: bool) -> dict[Participant, RangeResult]:
        # Shards mostly have the same first request.
        requests: dict[tuple[Span, int, int], Json] = {}
        calls = {}
        for shard, limit in limits.items():
            span = shard.unread_span
            assert span is not None
            if (request := requests.get((span, limit, shard.revision))) is None:
                query = replace(self._query, key=span.key, end=span.end or None, prefix=None, limit=limit, revision=shard.revision)
                request = requests[span, limit, shard.revision] = query.encode()
            calls[shard.store] = call = shard.store.range_call(request, self._level, headers)
            call.is_large = is_large

        results = await send_round(self._context, calls)
        for shard in limits:
            self._accept(shard, results[shard.store])
        return results

    def _choose_limit(self, shard: _Shard, bytes_max: int) -> int:
        limit = next_page_keys(shard.last_page, bytes_max) if shard.last_page else FIRST_PAGE_KEYS
        return min(limit, max(self._query.limit - self._taken_count, 1)) if self._query.limit else limit

    def _accept(self, shard: _Shard, result: RangeResult) -> None:
        span, shard.unread_span = shard.unread_span, None
        shard.buffer += result.items
        shard.last_page, shard.revision = result.items, shard.revision or result.revision
        if span and result.more and result.items:
            last_key = result.items[-1].key
            shard.unread_span = Span(span.key, last_key) if self._query.reverse else Span(last_key + b"\0", span.end)

    def _take_page(self) -> list[KeyValue]:
        """Takes the keys that no unread key can precede."""
        reverse, page = self._query.reverse, []
        bound = (max if reverse else min)((shard.buffer[-1].key for shard in self._shards if shard.unread_span), default=None)

        def is_beyond_bound(item: KeyValue) -> bool:
            return bound is not None and (item.key < bound if reverse else item.key > bound)

        for shard in self._shards:
            ready_count = bisect_right(shard.buffer, False, key=is_beyond_bound)
            page += shard.buffer[:ready_count]
            del shard.buffer[:ready_count]
        self._taken_count += len(page)
        return sorted(page, key=_key_of, reverse=reverse)
