"""Merges the ranges of a keyspace's shards in key order: at once, or in `Pages`."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Self

from .messages import KeyValue, Range, RangeResult
from .parallel import in_parallel
from .router import Context
from .routes import Cursor, Position
from .store import Store


@dataclass(frozen=True, slots=True)
class KeyspaceRangeResult(RangeResult):
    """A keyspace's keys. Shards share no revision, so `revision` is 0. A watch of the same keys continues from `cursor`."""

    cursor: str


def merge_results(query: Range, results: Mapping[Store, RangeResult]) -> KeyspaceRangeResult:
    items = sorted((item for result in results.values() for item in result), key=lambda item: item.key, reverse=query.reverse)[: query.limit or None]
    count = sum(result.count for result in results.values())
    return KeyspaceRangeResult(items, count, len(items) < count and not query.count_only, 0, cursor_after(results))


def cursor_after(results: Mapping[Store, RangeResult]) -> str:
    positions = {store.name: Position(result.revision + 1) for store, result in results.items()}
    return str(Cursor(positions, {store.name: store._tokens.history for store in results}))


async def read_shards(context: Context, queries: Mapping[Store, Range], level: str) -> dict[Store, RangeResult]:
    return await in_parallel(context, lambda store: store._participant.read(queries[store], level), queries)


class Pages:
    """An iterator of lists of keys, for one reader. Each shard stays at the revision of its first page. A step that fails can be repeated.

    Attributes:
        count: The number of keys in all pages.
        cursor: The position from which a watch of the same keys continues.
    """

    def __init__(self, context: Context, query: Range, queries: dict[Store, Range], level: str, first_results: dict[Store, RangeResult]) -> None:
        # Another member may serve a later page, and must have the first page's revision.
        self._context, self._query, self._level = context, query, level if level == "strong" else "causal"
        # The next request of each shard that has more keys.
        self._queries = queries
        self._buffers: dict[Store, list[KeyValue]] = {store: [] for store in queries}
        self.count = sum(result.count for result in first_results.values())
        self.cursor = cursor_after(first_results)
        self._accept(first_results)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[KeyValue]:
        # Refilling only the empty buffers would cost a round for each shard.
        queries = {store: query for store, query in self._queries.items() if len(self._buffers[store]) < query.limit}
        self._accept(await read_shards(self._context, queries, self._level))
        if not (page := self._take_page()):
            raise StopAsyncIteration
        return page

    def _accept(self, results: dict[Store, RangeResult]) -> None:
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
