"""`FunctionRun` is one run of a transaction function: its reads, its buffered writes, and their commit."""

import contextlib
import os
import threading
from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

from .._error import ConcurError
from .coordinator import Outcome
from .errors import SPLIT_CAUSE, Conflict, NamespaceReplaced, Rejected
from .function_scope import check_nested_function
from .location import split_error
from .lock import Lock
from .messages import RangeResult, Span
from .parallel import in_parallel
from .participant import Participant
from .read_batch import PARALLEL_READS_MAX, Read, read_all
from .router import Context
from .runtime import now
from .status import Code
from .tracked_part import TrackedPart
from .txn_driver import STORES_MAX, Driver, Part

Split = dict[Participant, Span]


class Source(Protocol):
    """A store or a keyspace."""

    _context: Context

    async def _split(self, spans: Sequence[Span], confirmed: bool = False) -> list[Split]: ...


class FunctionRun:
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
        self._locks: list[Lock] = []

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
            self._refuse_children(tickets)

        with self.recording():
            for store, ticket in tickets.items():
                self.parts.setdefault(store, TrackedPart(ticket))
        return splits

    async def read(self, reads: list[Read]) -> list[RangeResult]:
        tickets = {store: self.parts[store].ticket for store, _ in reads}
        with self._operation():
            results, request_count = await read_all(self._driver.context, reads, tickets)
        with self.recording():
            self._read_count += request_count
        return results

    async def read_ttls(self, leases: set[tuple[Participant, int]]) -> dict[tuple[Participant, int], int]:
        with self._operation():
            return await in_parallel(self._driver.context, lambda lease: Participant.read_ttl(*lease), leases, PARALLEL_READS_MAX)

    def require(self, lock: Lock) -> None:
        with self.recording():
            if self._locks and not lock._store.is_same_namespace(self._locks[0]._store):
                raise Rejected("a function can require locks in only one namespace or shard", Code.INVALID_ARGUMENT)
            if lock.state == "lost":
                raise lock._lost_error()
            if lock not in self._locks:
                self._locks.append(lock)

    def discard_writes(self) -> None:
        for part in self.parts.values():
            part.writes.clear()
        self.unfinished_write_count = 0

    async def commit(self) -> bool:
        """Returns False if the function must run again."""
        if self._failure:
            raise self._failure
        if self.unfinished_write_count:
            raise RuntimeError("the transaction function has not awaited a `put`, `delete` or `move`; nothing was written")

        try:
            return await self._commit()
        except NamespaceReplaced as error:
            # A lock does not move with its keys.
            if error.cause == SPLIT_CAUSE and self._locks and self._locks[0]._store.name == error.namespace:
                raise self._locks[0]._lost_error() from error
            raise

    def _refuse_children(self, added: Iterable[Participant]) -> None:
        """Ends a run that uses both a parent and its child, because it would not see its own writes."""
        for store in added:
            ancestors = shards.routes.ancestry(store.name)[:-1] if (shards := store.router.shards) else []
            for parent in list(self.parts):
                if parent.name in ancestors:
                    raise split_error(parent.name)

    async def _commit(self) -> bool:
        lock_store = await self._add_guards()
        parts = [Part(store, txn, part.to_guard()) for store, part in self.parts.items() if (txn := part.to_txn()).compare or txn.success]
        has_writes = any(part.txn.success for part in parts)
        if len(parts) > STORES_MAX:
            raise Rejected(f"the function uses {len(parts)} namespaces, but the limit is {STORES_MAX}; use fewer keys", Code.INVALID_ARGUMENT)
        if has_writes and self.wide_ranges:
            raise Rejected("a function that writes cannot read a range beyond one route; read each route's prefix separately", Code.INVALID_ARGUMENT)

        needs_commit = has_writes or lock_store or (parts and self._read_count > 1)
        if needs_commit and not await self._commit_parts(parts, lock_store):
            return False

        has_current_routes = all([await source._split([span], confirmed=True) == [split] for source, span, split in self.wide_ranges])
        if not has_current_routes and now() >= self._driver.deadline:
            raise Conflict("the keyspace's routes changed during the transaction; retry")
        return has_current_routes

    async def _add_guards(self) -> Participant | None:
        """Returns the locks' store. The function may have that namespace through another object."""
        if not self._locks:
            return None
        store = self._locks[0]._store
        for used in self.parts:
            # The lock may be from after a break that the function's store has yet to report.
            if used.name == store.name and used.router.is_replaced:
                raise used.router.replacement_error()
        store = next(filter(store.is_same_namespace, self.parts), store)
        if store not in self.parts:
            self.parts[store] = TrackedPart((await self._driver.begin([store]))[store])
        self.parts[store].conditions += [condition for lock in self._locks for condition in lock.guard]
        return store

    async def _commit_parts(self, parts: list[Part], lock_store: Participant | None) -> bool:
        if self._pid != os.getpid():
            raise RuntimeError("a forked child cannot commit its parent's transaction")
        for part in parts:
            check_nested_function(part.store, part.txn)
        if await self._driver.await_local_turn(parts):
            return False

        stores = [part.store for part in parts]
        preferred_homes = (lock_store, self.leased_store, self.first_written)
        home = next((store for store in preferred_homes if store and store in stores), stores[0])

        commit = await self._driver.commit(parts, home)
        if (leased_store := commit.find_leased_store()) and not lock_store:
            self.leased_store = leased_store
            commit = await self._driver.commit(parts, leased_store)
        if commit.find_leased_store():
            raise commit.to_error(
                "a function that writes may touch leased keys, which include a required lock, in only one "
                "namespace or shard; put expiring keys with `ttl`"
            )

        outcome = commit.coordinator.result.outcome
        if outcome in (Outcome.CONDITION_FAILED, Outcome.CONFLICT):
            for lock in self._locks:
                await lock._check_guard()

        has_committed = outcome is Outcome.OK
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
