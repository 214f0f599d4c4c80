"""Merges the ranges of a keyspace's shards in key order: at once, or in `Pages`, which also serve one store."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Self

from .messages import KeyValue, Range, RangeResult, Span
from .parallel import in_parallel
from .participant import Participant
from .router import Context
from .routes import Cursor, Position

PAGE_KEYS = 256


@dataclass(frozen=True, slots=True)
class KeyspaceRangeResult(RangeResult):
    """A keyspace's keys. Shards share no revision, so `revision` is 0. A watch of the same keys continues from `cursor`."""

    cursor: str


def merge_results(query: Range, results: Mapping[Participant, RangeResult]) -> KeyspaceRangeResult:
    items = sorted((item for result in results.values() for item in result), key=lambda item: item.key, reverse=query.reverse)[: query.limit or None]
    count = sum(result.count for result in results.values())
    return KeyspaceRangeResult(items, count, len(items) < count and not query.count_only, 0, cursor_after(results))


def cursor_after(results: Mapping[Participant, RangeResult]) -> str:
    positions = {store.name: Position(result.revision + 1) for store, result in results.items()}
    return str(Cursor(positions, {store.name: store.tokens.history for store in results}))


def check_page_keys(page_keys: int) -> int:
    if page_keys < 1:
        raise ValueError(f"page_keys is {page_keys}, but must be at least 1")
    return page_keys


async def read_shards(context: Context, queries: Mapping[Participant, Range], level: str) -> dict[Participant, RangeResult]:
    return await in_parallel(context, lambda store: store.read(queries[store], level), queries)


class Pages:
    """An iterator of lists of keys, for one reader. Each shard stays at the revision of its first page. A step that fails can be repeated.

    Attributes:
        count: The number of keys in all pages.
        cursor: The position from which a keyspace's watch of the same keys continues.
        revision: The revision of a store's pages. With several shards it is 0.
    """

    def __init__(self, context: Context, query: Range, queries: dict[Participant, Range], level: str, first_results: dict[Participant, RangeResult]) -> None:
        # Another member may serve a later page, and must have the first page's revision.
        self._context, self._query, self._level = context, query, level if level == "strong" else "causal"
        # The next request of each shard that has more keys.
        self._queries = queries
        self._buffers: dict[Participant, list[KeyValue]] = {store: [] for store in queries}
        self.count = sum(result.count for result in first_results.values())
        self.cursor = cursor_after(first_results)
        self.revision = next(iter(first_results.values())).revision if len(first_results) == 1 else 0
        self._first_reads = {store: (queries[store], result.revision) for store, result in first_results.items()}
        self._accept(first_results)

    @classmethod
    async def _open(cls, context: Context, query: Range, spans: Mapping[Participant, Span], level: str) -> Self:
        queries = {store: replace(query, key=span.key, end=span.end or None, prefix=None) for store, span in spans.items()}
        return cls(context, query, queries, level, await read_shards(context, queries, level))

    async def _is_snapshot(self) -> bool:
        """Returns whether the shards' revisions show the range at one instant. `concur_kv::keyspace` has the argument."""
        if len(self._first_reads) < 2:
            return True
        verdicts = await in_parallel(self._context, lambda store: store.revalidate(*self._first_reads[store]), self._first_reads)
        return all(verdicts.values())

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[KeyValue]:
        # Refilling only the empty buffers would cost a round for each shard.
        queries = {store: query for store, query in self._queries.items() if len(self._buffers[store]) < query.limit}
        self._accept(await read_shards(self._context, queries, self._level))
        if not (page := self._take_page()):
            raise StopAsyncIteration
        return page

    def _accept(self, results: dict[Participant, RangeResult]) -> None:
        for store, result in results.items():
            query = self._queries.pop(store)
            self._buffers[store] += result.items
            if result.more and result.items:
                query, last = replace(query, revision=query.revision or result.revision), result.items[-1].key
                self._queries[store] = replace(query, end=last) if query.reverse else replace(query, key=last + b"\0")

    def _take_page(self) -> list[KeyValue]:
        """Takes the keys that no unread key can precede."""
        reverse, page = self._query.reverse, []
        bound = (max if reverse else min)((self._buffers[store][-1].key for store in self._queries), default=None)
        for buffer in self._buffers.values():
            ready = [item for item in buffer if bound is None or (item.key >= bound if reverse else item.key <= bound)]
            page += ready
            del buffer[: len(ready)]
        return sorted(page, key=lambda item: item.key, reverse=reverse)
