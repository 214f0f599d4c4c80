"""`Keyspace` is the interface of keys that are spread over many namespaces."""

import contextlib
import functools
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, Concatenate

from .._error import ConcurError
from .discovery import Discovery, Registration
from .erasure import PARALLEL_ERASURES_MAX, Erasure, conclude_erasure, detect_omitted_within, encode_options, send_erasure
from .errors import OutcomeUnknown, Rejected
from .events import ShardEvent
from .function_run import Split
from .function_scope import record_writes
from .history import History, read_at
from .keyspace_watch import KeyspaceWatch
from .lineage import outlast_outages, start_job
from .location import split_error
from .lock import Lock
from .messages import (
    Compare,
    Data,
    Delete,
    DeleteResult,
    Duration,
    KeyValue,
    Operation,
    Put,
    PutResult,
    Range,
    RangeResult,
    Span,
    Txn,
    select_removed_span,
    select_span,
    step_span,
)
from .named_keys import NamedKeys
from .range_merge import KeyspaceRangeResult, Pages, check_page_keys, merge_results
from .routes import parse_cursor
from .shards import Shards
from .status import Code
from .store import Store
from .streams import Leader, Stream
from .transaction import TransactionResult, transact, transact_parts
from .txn_driver import PLAIN_OPERATIONS_MAX
from .txn_function import Transaction, run_function


@dataclass(frozen=True, slots=True)
class KeyspaceTxnResult:
    """The result of `Keyspace.txn`, which is true if all conditions held.

    Attributes:
        reads: The result of each `Range`. It is None if a condition was false, or if the transaction writes and a reply was lost or too large.
        pending: The shards that have not confirmed their parts. Reads below `strong` may not see those yet.
    """

    succeeded: bool
    reads: list[KeyspaceRangeResult] | None
    pending: list[str]

    def __bool__(self) -> bool:
        return self.succeeded


def _following_growth[**P, T](method: Callable[Concatenate[Keyspace, P], Awaitable[T]]) -> Callable[Concatenate[Keyspace, P], Coroutine[Any, Any, T]]:
    """Repeats a method that a parent has refused."""

    @functools.wraps(method)
    async def call(self: Keyspace, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._shards.follow_growth(lambda: method(self, *args, **kwargs))

    return call


class Keyspace:
    """A keyspace, for any number of threads or tasks. Arguments are as in `Store`. A key or range without a route is `Rejected`, and is not sent.

    A lock, an election or a service is in the shard of its name, which needs a `{tag}` if its route has several shards.
    Calls, watches and background jobs follow a route's growth. Locks and leases are lost in it.
    """

    def __init__(self, shards: Shards) -> None:
        self.name, self._shards, self._context = shards.keyspace, shards, shards.context

    async def shard(self, key: Data) -> Store:
        """Returns a key's shard, for leases, caches and transactions with a `failure`. Pass it only keys with the same route and `{tag}`.

        Once its route has grown, the store raises `NamespaceReplaced`, and this returns another. Its caches continue by themselves.
        A lazy client waits for the cluster.
        """
        return await start_job(self._context, lambda: self._follow_shard(key))

    @_following_growth
    async def get(self, key: Data, *, level: str = "strong") -> KeyValue | None:
        """Reads a key. Its revisions are its shard's."""
        return await (await self._open_shard(key)).get(key, level=level)

    @_following_growth
    async def put(self, key: Data, value: Data, *, lease: int = 0, ttl: Duration | None = None, previous: bool = False) -> PutResult:
        """Writes a key. A lease must be one of its shard."""
        return await (await self._open_shard(key)).put(key, value, lease=lease, ttl=ttl, previous=previous)

    @_following_growth
    async def delete(
        self,
        key: Data | None = None,
        *,
        end: Data | None = None,
        prefix: Data | None = None,
        previous: bool = False,
        per_shard: bool = False,
    ) -> DeleteResult:
        """Deletes a key, or a range in one transaction. Shards share no revision, so a range's is 0.

        With `per_shard`, each shard deletes any number of keys at its own instant. Repeat that after an error.
        """
        span = select_removed_span(key, end, prefix)
        if not span.end:
            return await (await self._open_shard(span.key)).delete(span.key, previous=previous)
        if (result := await self._delete_span(span, previous, per_shard)) is None:
            raise OutcomeUnknown("the keys are deleted, but the reply that lists them was lost or too large")
        return result

    @_following_growth
    async def delete_range(self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, per_shard: bool = False) -> int | None:
        """Like `delete`, but returns only the number of keys, or None if they are deleted but a reply was lost."""
        result = await self._delete_span(select_removed_span(key, end, prefix), False, per_shard)
        return result.count if result else None

    @detect_omitted_within
    async def erase(
        self,
        key: Data | None = None,
        *,
        end: Data | None = None,
        prefix: Data | None = None,
        within: float | timedelta = 0,
        history_only: bool = False,
        dry_run: bool = False,
        receipt: str | None = None,
        all_shards: bool = False,
    ) -> Erasure:
        """Erases keys in each shard that may have them, under one receipt. `Store.erase` describes the arguments.

        `all_shards` includes every shard of the keys' routes. Their logs may have a key as the bound of a range.
        """
        span, options = select_removed_span(key, end, prefix), encode_options(within, history_only, dry_run, receipt)

        async def split() -> dict[str, Span]:
            [spans] = await self._shards.split([span], confirmed=True)
            return self._shards.routes.split_over_all_shards(span) if all_shards else spans

        results, errors = await self._shards.call_each(split, lambda store, keys: send_erasure(store._participant, keys, options), PARALLEL_ERASURES_MAX)
        return conclude_erasure(results, errors, options)

    @_following_growth
    async def range(
        self,
        key: Data | None = None,
        end: Data | None = None,
        *,
        prefix: Data | None = None,
        limit: int = 0,
        reverse: bool = False,
        keys_only: bool = False,
        count_only: bool = False,
        level: str = "strong",
        atomic: bool = False,
    ) -> KeyspaceRangeResult:
        """Reads keys in order. A `strong` read is a snapshot. At a weaker level, each shard is read at its own instant.

        Across shards, a second round of requests confirms a `strong` read. If the range has changed meanwhile, the read is repeated with
        locks, as in `txn`. An `atomic` read takes those locks at once.
        """
        query = Range(key, end, prefix=prefix, limit=limit, reverse=reverse, keys_only=keys_only, count_only=count_only)
        _check_operations([query])
        if atomic:
            if level != "strong":
                raise ValueError(f"the level is {level!r}, but an atomic range is always strong")
            return await self._read_with_locks(query)

        whole_span = step_span(query)
        [spans] = await self._shards.split([whole_span])
        # Without pages, every shard would send as many keys as the limit.
        pages = await self._read_first_page(query, spans, level, page_keys=None if limit else 0)
        # A route that was added meanwhile may have half of a transaction.
        if level == "strong" and not (await pages._is_snapshot() and await self._shards.split([whole_span], confirmed=True) == [spans]):
            return await self._read_with_locks(query)

        items: list[KeyValue] = []
        async for page in pages:
            items += page
            if 0 < limit <= len(items):
                break
        return KeyspaceRangeResult(items[: limit or None], pages.count, 0 < limit < pages.count and not count_only, 0, pages.cursor)

    @_following_growth
    async def pages(
        self,
        key: Data | None = None,
        end: Data | None = None,
        *,
        prefix: Data | None = None,
        page_keys: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        level: str = "strong",
    ) -> Pages:
        """Reads a range of any size in order, in each shard at its own instant.

        The pages grow to some megabytes. With `page_keys`, each request asks a shard for that many keys, so a page can be larger.
        """
        query = Range(key, end, prefix=prefix, reverse=reverse, keys_only=keys_only)
        [spans] = await self._shards.split([step_span(query)])
        return await self._read_first_page(query, spans, level, check_page_keys(page_keys))

    @_following_growth
    async def history(
        self,
        key: Data | None = None,
        end: Data | None = None,
        *,
        prefix: Data | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        keys_only: bool = False,
    ) -> History[ShardEvent]:
        """Returns past changes, like `Store.history`. Each shard resolves the times by itself."""
        [split] = await self._split([select_span(key, end, prefix)], confirmed=True)
        return await History._open(self._context, split, since, until, keys_only, ShardEvent)

    @_following_growth
    async def get_at(self, time: datetime, key: Data) -> KeyValue | None:
        """Reads a key as it was at a time, like `Store.get_at`."""
        return await (await self._open_shard(key)).get_at(time, key)

    @_following_growth
    async def range_at(
        self,
        time: datetime,
        key: Data | None = None,
        end: Data | None = None,
        *,
        prefix: Data | None = None,
        keys_only: bool = False,
        per_shard: bool = False,
    ) -> RangeResult:
        """Reads keys as they were at a time, like `Store.range_at`.

        Keys in several shards need `per_shard`. Each shard then resolves the time by itself, so the result may have half of a transaction.
        """
        [split] = await self._split([select_span(key, end, prefix)], confirmed=True)
        if len(split) > 1 and not per_shard:
            raise ValueError(
                f"the keys are in {len(split)} shards, which share no instant in the past; pass per_shard=True, which may show half of a transaction"
            )
        return await read_at(self._context, split, time, keys_only)

    @_following_growth
    async def run[T](self, function: Callable[[Transaction], Awaitable[T]]) -> T:
        """Runs a function as a serializable transaction, like `Store.run`. If it writes, each range that it reads must lie within one route."""
        return await run_function([self], function)

    async def txn(self, compare: Sequence[Compare] = (), success: Sequence[Range | Put | Delete] = ()) -> KeyspaceTxnResult:
        """Runs the reads and then the writes at one instant, if all comparisons hold.

        Across shards it has the cost and errors of `transact`. Leased keys, such as those of a lock's `guard`, may be in only one shard.
        """
        # An iterator among the arguments would be empty in a repetition.
        return await self._run_txn(Txn(compare, success))

    @_following_growth
    async def _run_txn(self, txn: Txn) -> KeyspaceTxnResult:
        steps = _check_operations(txn.success)
        whole_spans = [step_span(step) for step in steps] + [_condition_span(condition) for condition in txn.compare]
        splits = await self._shards.split(whole_spans, confirmed=True)
        conditions, operations = defaultdict[str, list[Compare]](list), defaultdict[str, list[Operation]](list)
        home = next((min(spans) for step, spans in zip(steps, splits, strict=False) if isinstance(step, Put)), None)
        for condition, [name] in zip(txn.compare, splits[len(steps) :], strict=True):
            conditions[name].append(condition)
        for step, spans in zip(steps, splits, strict=False):
            for name, span in spans.items():
                operations[name].append(step if isinstance(step, Put) else replace(step, key=span.key, end=span.end or None, prefix=None))
        stores = await self._shards.open({*conditions, *operations})
        parts = {store: Txn(conditions[name], operations[name]) for name, store in stores.items()}
        needs_coordinator = len(parts) > 1 or max(len(txn.compare), len(steps)) > PLAIN_OPERATIONS_MAX
        if needs_coordinator:
            result = await transact_parts(parts, stores[home] if home else None, follows_leases=True)
        else:
            result = await _run_in_one_shard(parts)
        # A route that was added meanwhile may have half of another transaction.
        if result and not txn.is_read_only():
            await self._check_written_routes(whole_spans, splits)
        elif await self._shards.split(whole_spans, confirmed=True) != splits:
            return await self._run_txn(txn)
        if not result or len(result.reads) < len(parts):
            return KeyspaceTxnResult(result.succeeded, None, result.pending)
        queries = [(step, spans) for step, spans in zip(steps, splits, strict=False) if isinstance(step, Range)]
        reads = [merge_results(query, {stores[name]._participant: result.reads[name].pop(0) for name in spans}) for query, spans in queries]
        return KeyspaceTxnResult(True, reads, result.pending)

    @_following_growth
    async def watch(
        self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, cursor: str | None = None, previous: bool = False
    ) -> KeyspaceWatch:
        """Returns every change from now, or from the `cursor` of a range or watch of the same keys. It includes routes that are added later."""
        if not (span := select_span(key, end, prefix)).key:
            raise ValueError('pass a key that is not empty, or prefix="" for all keys')
        return await KeyspaceWatch(self._shards, span, previous)._start(None if cursor is None else parse_cursor(cursor.strip()))

    @_following_growth
    async def lock(
        self, name: Data, *, ttl: Duration = 15, lock_delay: Duration = 0, wait: Duration = math.inf, shared: bool = False, limit: int | None = None
    ) -> Lock:
        """Acquires a lock, like `Store.lock`."""
        shard = await self._select_shard(NamedKeys.of_lock(name))
        return await shard.lock(name, ttl=ttl, lock_delay=lock_delay, wait=wait, shared=shared, limit=limit)

    @_following_growth
    async def check(self, sequencer: Data) -> bool:
        """Returns whether the acquisition with this sequencer still holds its lock."""
        return await (await self._select_shard(NamedKeys.of_sequencer(sequencer))).check(sequencer)

    @_following_growth
    async def campaign(self, name: Data, value: Data, *, ttl: Duration = 15, lock_delay: Duration = 0, wait: Duration = math.inf) -> Lock:
        """Waits to become an election's leader, like `Store.campaign`."""
        shard = await self._select_shard(NamedKeys.of_lock(name))
        return await shard.campaign(name, value, ttl=ttl, lock_delay=lock_delay, wait=wait)

    async def lead[T](self, name: Data, value: Data, function: Callable[[Lock], Awaitable[T]], *, ttl: Duration = 15, lock_delay: Duration = 0) -> T:
        """Calls a function whenever this client leads an election, like `Store.lead`."""
        shard = await outlast_outages(self._context, lambda: self._select_shard(NamedKeys.of_lock(name)))
        return await shard.lead(name, value, function, ttl=ttl, lock_delay=lock_delay)

    @_following_growth
    async def leader(self, name: Data) -> Leader | None:
        """Returns an election's current leader."""
        return await (await self._select_shard(NamedKeys.of_lock(name))).leader(name)

    @_following_growth
    async def observe(self, name: Data) -> Stream[Leader | None]:
        """Returns an election's current leader and its changes, like `Store.observe`."""
        return await (await self._select_shard(NamedKeys.of_lock(name))).observe(name)

    @_following_growth
    async def register(self, service: str, instance: str, value: Data, *, ttl: Duration = 15) -> Registration:
        """Lists an instance of a service, like `Store.register`."""
        shard = await start_job(self._context, lambda: self._select_shard(NamedKeys.of_service(service)))
        return await shard.register(service, instance, value, ttl=ttl)

    @_following_growth
    async def discover(self, service: str, *, stale_after: Duration = 30) -> Discovery:
        """Follows a service's instances, like `Store.discover`."""
        shard = await start_job(self._context, lambda: self._select_shard(NamedKeys.of_service(service)))
        return await shard.discover(service, stale_after=stale_after)

    async def _select_shard(self, keys: NamedKeys) -> Store:
        await self._shards.split(keys.spans)
        if keys.find_shard(self._shards.routes) is None:
            message = f"the name `{keys.name}` is not within one route of the keyspace {self.name!r}; begin it with a route's prefix"
            raise Rejected(message, Code.INVALID_ARGUMENT)
        return await self._follow_shard(keys.spans[0].key)

    @_following_growth
    async def _follow_shard(self, key: Data) -> Store:
        lineage = self._shards.lineage((await self._open_shard(key)).name)
        await lineage.follow()

        routes = self._shards.routes
        if lineage.name in routes.former_shards:
            raise split_error(lineage.name)
        return Store(lineage, routes)

    async def _delete_span(self, span: Span, previous: bool, per_shard: bool) -> DeleteResult | None:
        if not per_shard:
            key, end = span.key, span.end or None
            reads = (await self.txn(success=[Range(key, end, count_only=not previous), Delete(key, end=end)])).reads
            return DeleteResult(0, reads[0].count, reads[0].items) if reads else None

        async def split() -> dict[str, Span]:
            return (await self._shards.split([span], confirmed=True))[0]

        results, errors = await self._shards.call_each(split, lambda store, keys: store.delete(keys.key, end=keys.end, previous=previous))
        if errors:
            raise OutcomeUnknown(f"some shards may have deleted their keys: {errors[0]}") from errors[0]

        for store, keys, result in results:
            if result.count:
                record_writes(store, [Delete(keys.key, end=keys.end)])
        deleted = sorted((item for result in results for item in result.value.previous), key=lambda item: item.key)
        return DeleteResult(0, sum(result.value.count for result in results), deleted)

    async def _check_written_routes(self, spans: Sequence[Span], splits: list[dict[str, Span]]) -> None:
        with contextlib.suppress(ConcurError):
            current = await self._shards.split(spans, confirmed=True)
            # Children take over the writes of their parents.
            origins = self._shards.routes.origins
            if list(map(origins, current)) == list(map(origins, splits)):
                return
        raise OutcomeUnknown("the write was applied, but may have missed the keys of a route that was added meanwhile")

    async def _split(self, spans: Sequence[Span], confirmed: bool = False) -> list[Split]:
        splits = await self._shards.split(spans, confirmed=confirmed)
        stores = await self._shards.open({name for split in splits for name in split})
        return [{stores[name]._participant: span for name, span in split.items()} for split in splits]

    async def _open_shard(self, key: Data) -> Store:
        [[name]] = await self._shards.split([select_span(key, None, None)])
        return (await self._shards.open([name]))[name]

    async def _read_with_locks(self, query: Range) -> KeyspaceRangeResult:
        [result] = (await self.txn(success=[query])).reads or []
        return result

    async def _read_first_page(self, query: Range, spans: dict[str, Span], level: str, page_keys: int | None) -> Pages:
        stores = await self._shards.open(spans)
        return await Pages._open(self._context, query, {stores[name]._participant: span for name, span in spans.items()}, level, page_keys)


async def _run_in_one_shard(parts: dict[Store, Txn]) -> TransactionResult:
    reads = {}
    for store, part in parts.items():
        try:
            result = await store.txn(part.compare, part.success)
        except Rejected as error:
            if error.code != Code.OUT_OF_RANGE or not part.is_read_only():
                raise
            # The reads are too large for one response.
            return await transact(parts)

        if not result:
            return TransactionResult(store.name, {}, {}, [])
        reads[store.name] = [read for read in result.results if isinstance(read, RangeResult)]
    return TransactionResult(None, reads, {}, [])


def _check_operations(operations: Sequence[Operation]) -> list[Range | Put | Delete]:
    """The rules for parts also apply within one shard. Otherwise a program would work or fail depending on its keys' hashes."""
    steps: list[Range | Put | Delete] = []
    for step in operations:
        is_after_write = bool(steps) and not isinstance(steps[-1], Range)
        if isinstance(step, Txn) or (step.revision or is_after_write if isinstance(step, Range) else step.previous):
            raise ValueError("a keyspace's transaction has reads and then writes, without nesting, `revision` or `previous`; use `shard(key).txn` for those")
        if isinstance(step, Range) and step.limit < 0:
            raise ValueError(f"limit is {step.limit}, but must be at least 0")
        steps.append(step)
    return steps


def _condition_span(condition: Compare) -> Span:
    if (span := condition._span()).end:
        raise ValueError("a condition of a keyspace's transaction must name a single key")
    return span
