"""`run_function` repeats a transaction function until it commits. `Transaction` is the function's argument."""

import contextlib
import os
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from typing import Any, Protocol, TypeVar

from .._error import ConcurError
from .coordinator import Outcome
from .errors import Conflict, Rejected
from .messages import Data, Delete, Put, Range, RangeResult, Span, select_span, to_bytes
from .parallel import in_parallel
from .participant import Participant
from .router import Context
from .runtime import now
from .status import Code
from .tracked_part import TrackedPart
from .txn_driver import STORES_MAX, Driver, Part

T = TypeVar("T")
Split = dict[Participant, Span]

_OPERATIONS_MAX = 128
_PARALLEL_READS_MAX = 32


class Source(Protocol):
    """A store or a keyspace."""

    _context: Context

    async def _split(self, spans: Sequence[Span], confirmed: bool = False) -> list[Split]: ...


class Transaction:
    """A store or a keyspace, during one run of a transaction function. Writes are buffered until it returns, and its reads see them."""

    def __init__(self, run: "_Run", source: Source) -> None:
        self._run, self._source = run, source

    async def get(self, key: Data) -> bytes | None:
        """Returns a key's value, or None if it is absent."""
        return (await self.get_many([key]))[0]

    async def get_many(self, keys: Iterable[Data]) -> list[bytes | None]:
        """Reads several keys in parallel."""
        if isinstance(keys, Data):
            raise TypeError(f"keys must be a list, such as [{keys!r}]")
        run = self._run
        splits = await run.open(self._source, [select_span(key, None, None) for key in keys])
        located = [(store, span.key) for split in splits for store, span in split.items()]

        unread = [(store, key) for store, key in dict.fromkeys(located) if key not in run.parts[store].values]
        results = await run.read([(store, Range(key)) for store, key in unread])
        with run.recording():
            for (store, key), result in zip(unread, results, strict=True):
                run.parts[store].record_key(key, result)
        return [run.parts[store].values[key] for store, key in located]

    async def range(self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, limit: int = 0) -> dict[bytes, bytes]:
        """Returns the keys from `key` up to but excluding `end`, or those with a `prefix`, in order and with their values."""
        run, whole = self._run, select_span(key, end, prefix)
        if limit < 0:
            raise ValueError(f"limit is {limit}, but must be at least 0")
        if not whole.end:
            return {} if (value := await self.get(whole.key)) is None else {whole.key: value}

        [split] = await run.open(self._source, [whole])
        results = await run.read([(store, run.parts[store].query(span, limit)) for store, span in split.items()])
        visible: dict[bytes, bytes] = {}
        with run.recording():
            for (store, span), result in zip(split.items(), results, strict=True):
                visible |= run.parts[store].record_range(span, result)
            if any(span != whole for span in split.values()):
                run.wide_ranges.append((self._source, whole, split))
        return dict(sorted(visible.items())[: limit or None])

    def put(self, key: Data, value: Data, *, lease: int = 0) -> Coroutine[Any, Any, None]:
        """Writes a key. `lease` is the id of a lease of its store."""
        key = to_bytes(key)
        return self._begin_write(key, Put(key, to_bytes(value), lease=lease))

    def delete(self, key: Data) -> Coroutine[Any, Any, None]:
        """Deletes a key."""
        key = to_bytes(key)
        return self._begin_write(key, Delete(key))

    def _begin_write(self, key: bytes, write: Put | Delete) -> Coroutine[Any, Any, None]:
        """Counts the write before it is awaited, so that a missing `await` cannot commit half of a transaction."""
        with self._run.recording():
            self._run.unfinished_write_count += 1
        return self._write(key, write)

    async def _write(self, key: bytes, write: Put | Delete) -> None:
        [[store]] = await self._run.open(self._source, [Span(key, b"")])
        with self._run.recording():
            self._run.parts[store].write(key, write)
            self._run.unfinished_write_count -= 1
            self._run.first_written = self._run.first_written or store


async def run_function(sources: Sequence[Source], function: Callable[..., Awaitable[T]]) -> T:
    async with Driver([source._context for source in sources], is_function=True) as driver:
        leased_store = None
        while True:
            run = _Run(driver, leased_store)
            try:
                async with driver.keeping_turn():
                    with contextlib.closing(run):
                        result = await function(*(Transaction(run, source) for source in sources))
            except Exception:
                # Inconsistent reads may have caused the error.
                for part in run.parts.values():
                    part.writes.clear()
                run.unfinished_write_count = 0
                if await run.commit():
                    raise
            else:
                if await run.commit():
                    return result
            leased_store = run.leased_store


class _Run:
    def __init__(self, driver: Driver, leased_store: Participant | None) -> None:
        self._driver, self._mutex, self._pid = driver, threading.RLock(), os.getpid()
        self._is_open, self._read_count = True, 0
        self._failure: Exception | None = None
        self.parts: dict[Participant, TrackedPart] = {}
        # The ranges to which a new route would add keys.
        self.wide_ranges: list[tuple[Source, Span, Split]] = []
        # The store that must be the home, because it has leased keys.
        self.leased_store = leased_store
        self.first_written: Participant | None = None
        self.unfinished_write_count = 0

    def close(self) -> None:
        with self._mutex:
            self._is_open = False

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """The function may share its argument between threads."""
        with self._mutex, self._operation():
            yield

    async def open(self, source: Source, spans: Sequence[Span]) -> list[Split]:
        with self._operation():
            splits = await source._split(spans)
            tickets = await self._driver.begin({store for split in splits for store in split if store not in self.parts})

        with self.recording():
            for store, ticket in tickets.items():
                self.parts.setdefault(store, TrackedPart(ticket))
        return splits

    async def read(self, reads: list[tuple[Participant, Range]]) -> list[RangeResult]:
        with self.recording():
            self._read_count += len(reads)
        with self._operation():
            results = await in_parallel(self._driver.context, lambda read: Participant.read(*read), reads, _PARALLEL_READS_MAX)
        return list(results.values())

    async def commit(self) -> bool:
        """Returns False if the function must run again."""
        if self._failure:
            raise self._failure
        if self.unfinished_write_count:
            raise RuntimeError("the transaction function has not awaited a `put` or `delete`; nothing was written")

        parts = [Part(store, txn, part.guard) for store, part in self.parts.items() if (txn := part.to_txn()).compare or txn.success]
        has_writes = any(part.txn.success for part in parts)
        _check_limits(parts)
        if has_writes and self.wide_ranges:
            raise Rejected("a function that writes cannot read a range beyond one route; read each route's prefix separately", Code.INVALID_ARGUMENT)

        needs_commit = has_writes or (parts and self._read_count > 1)
        if needs_commit and not await self._commit_parts(parts):
            return False

        has_current_routes = all([await source._split([span], confirmed=True) == [split] for source, span, split in self.wide_ranges])
        if not has_current_routes and now() >= self._driver.deadline:
            raise Conflict("the keyspace's routes changed during the transaction; retry")
        return has_current_routes

    async def _commit_parts(self, parts: list[Part]) -> bool:
        if self._pid != os.getpid():
            raise RuntimeError("a forked child cannot commit its parent's transaction")
        stores = [part.store for part in parts]
        home = next((store for store in (self.leased_store, self.first_written) if store and store in stores), stores[0])

        commit = await self._driver.commit(parts, home)
        refusal = commit.coordinator.result
        if refusal.outcome is Outcome.REFUSED and refusal.error and refusal.error.cause == "leased_key":
            self.leased_store = stores[refusal.part]
            commit = await self._driver.commit(parts, self.leased_store)
            if (error := commit.coordinator.result.error) and error.cause == "leased_key":
                error.args = ("a function that writes may touch leased keys in only one namespace or shard",)

        has_committed = commit.coordinator.result.outcome is Outcome.OK
        if not has_committed and not self._driver.reserved:
            raise commit.to_error()
        return has_committed

    @contextlib.contextmanager
    def _operation(self) -> Iterator[None]:
        """After a failed operation nothing commits, even if the function catches the exception."""
        if not self._is_open:
            raise RuntimeError("this run of the transaction function has ended; use its argument only inside the function")
        try:
            yield
        except Exception as error:
            # The exception of a signal handler takes precedence.
            if not self._failure or not isinstance(error, ConcurError):
                self._failure = error
            raise


def _check_limits(parts: list[Part]) -> None:
    if len(parts) > STORES_MAX:
        raise Rejected(f"the function uses {len(parts)} namespaces, but the limit is {STORES_MAX}; use fewer keys", Code.INVALID_ARGUMENT)
    for store, txn, _ in parts:
        if max(len(txn.compare), len(txn.success)) > _OPERATIONS_MAX:
            counts = f"the function has {len(txn.compare)} reads and {len(txn.success)} writes, but the limit is {_OPERATIONS_MAX} of each"
            raise store.with_name(Rejected(f"{counts}; a range counts as one read, unless the namespace is ordered per key", Code.INVALID_ARGUMENT))
