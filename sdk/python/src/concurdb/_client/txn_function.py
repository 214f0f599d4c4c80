"""`run_function` repeats a transaction function until it commits. `Transaction` is the function's argument."""

import contextlib
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from .errors import OwnWriteConflict, Rejected
from .function_run import FunctionRun, Source
from .function_scope import FunctionScope
from .lock import Lock
from .messages import Data, Duration, Range, Span, select_removed_span, select_span, to_bytes
from .participant import Participant
from .status import Code
from .tracked_part import Entry, check_ttl, is_private_lease
from .txn_driver import OPERATIONS_MAX, Driver

# Each visible key, with its store.
_Found = dict[bytes, tuple[Participant, Entry]]


class Transaction:
    """A store or a keyspace, during one run of a transaction function. Writes are buffered until it returns, and its reads see them."""

    def __init__(self, run: FunctionRun, source: Source) -> None:
        self._run, self._source = run, source

    async def get(self, key: Data) -> bytes | None:
        """Returns a key's value, or None if it is absent."""
        return (await self.get_many([key]))[0]

    async def get_many(self, keys: Iterable[Data]) -> list[bytes | None]:
        """Reads several keys, with one request for up to 128 keys of one store."""
        if isinstance(keys, Data):
            raise TypeError(f"keys must be a list, such as [{keys!r}]")
        listed = [select_span(key, None, None).key for key in keys]
        found = await self._read_keys(listed)
        return [found[key][1].value if key in found else None for key in listed]

    async def range(self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, limit: int = 0) -> dict[bytes, bytes]:
        """Returns the keys from `key` up to but excluding `end`, or those with a `prefix`, in order and with their values."""
        found = await self._read_span(select_span(key, end, prefix), limit)
        return {key: entry.value for key, (_, entry) in found.items()}

    async def entry(self, key: Data) -> Entry | None:
        """Like `get`, but also returns the key's lease and its remaining lifetime."""
        return next(iter((await self.entries(key)).values()), None)

    async def entries(
        self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, limit: int = 0
    ) -> dict[bytes, Entry]:
        """Like `range`, but also returns each key's lease and lifetime. That takes one request for each lease."""
        return await self._add_ttls(await self._read_span(select_span(key, end, prefix), limit))

    def put(self, key: Data, value: Data, *, lease: int = 0, ttl: Duration | None = None) -> Coroutine[Any, Any, None]:
        """Writes a key, which expires `ttl` seconds after the commit, or with the `lease` of this id.

        Keys with a `ttl` may be in any number of stores, but keys with a lease in only one.
        """
        entry = Entry(to_bytes(value), lease, check_ttl(ttl, lease))
        return self._begin_write(partial(self._write, {to_bytes(key): entry}))

    def delete(
        self, key: Data | None = None, *, end: Data | None = None, prefix: Data | None = None
    ) -> Coroutine[Any, Any, int | None]:
        """Deletes a key without reading it, or a range as `delete_range` does."""
        span = select_removed_span(key, end, prefix)
        if span.end:
            return self.delete_range(*span)
        return self._begin_write(partial(self._write, {span.key: None}))

    def delete_range(
        self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None
    ) -> Coroutine[Any, Any, int]:
        """Reads and deletes up to 4,096 keys, which are selected as in `Store.delete`. Returns their number."""
        return self._begin_write(partial(self._delete_span, select_removed_span(key, end, prefix)))

    def move(self, source: Data, target: Data, *, convert_leases: bool = False) -> Coroutine[Any, Any, int]:
        """Gives the keys with the prefix `source` the prefix `target`, and returns their number.

        Keys with a `ttl` keep their remaining lifetime. The source's history stays, until an `erase` with
        `history_only` purges it.

        Args:
            convert_leases: Turns an ordinary lease into a `ttl` of its remaining time, which nobody can renew.

        Raises:
            Rejected: The target has keys, or the source has more than 4,096, or one with an ordinary lease.
        """
        source, target = to_bytes(source), to_bytes(target)
        if source.startswith(target) or target.startswith(source):
            raise ValueError("the prefixes of a move overlap; neither may begin with the other")
        return self._begin_write(partial(self._move, source, target, convert_leases))

    def require(self, lock: Lock) -> Coroutine[Any, Any, None]:
        """Commits only while this lock or leadership is held. Otherwise `run` raises `LockLost`, and writes nothing.

        The lock must be in the function's store or keyspace, or in a store of the same scope.
        """
        if not isinstance(lock, Lock):
            raise TypeError(f"pass the result of this client's `lock` or `campaign`, not {type(lock).__name__}")
        # This takes effect at once, so that a missing `await` cannot commit without the guard.
        self._run.require(lock)
        return _return_none()

    async def _read_keys(self, keys: list[bytes]) -> _Found:
        run = self._run
        located = await self._locate(keys)
        unread = [(store, key) for key, store in located.items() if key not in run.parts[store].entries]
        results = await run.read([(store, Range(key)) for store, key in unread])

        with run.recording():
            for (store, key), result in zip(unread, results, strict=True):
                run.parts[store].record_key(key, result)
        return {key: (store, entry) for key, store in located.items() if (entry := run.parts[store].entries[key])}

    async def _read_span(self, whole: Span, limit: int, keys_only: bool = False) -> _Found:
        if limit < 0:
            raise ValueError(f"limit is {limit}, but must be at least 0")
        if not whole.end:
            return await self._read_keys([whole.key])

        run = self._run
        [split] = await run.open(self._source, [whole])
        results = await run.read([(store, run.parts[store].query(span, limit, keys_only)) for store, span in split.items()])

        found: _Found = {}
        with run.recording():
            for (store, span), result in zip(split.items(), results, strict=True):
                found |= {key: (store, entry) for key, entry in run.parts[store].record_range(span, result).items()}
            if any(span != whole for span in split.values()):
                run.wide_ranges.append((self._source, whole, split))
        return {key: found[key] for key in sorted(found)[: limit or None]}

    async def _add_ttls(self, found: _Found) -> dict[bytes, Entry]:
        ttls = await self._run.read_ttls({(store, entry.lease) for store, entry in found.values() if entry.lease})
        return {key: replace(entry, ttl=ttls.get((store, entry.lease), entry.ttl)) for key, (store, entry) in found.items()}

    async def _locate(self, keys: list[bytes]) -> dict[bytes, Participant]:
        splits = await self._run.open(self._source, [Span(key, b"") for key in keys])
        return {key: store for key, [store] in zip(keys, splits, strict=True)}

    def _begin_write[T](self, write: Callable[[], Awaitable[T]]) -> Coroutine[Any, Any, T]:
        """Counts the write before it is awaited, so that a missing `await` cannot commit half of a transaction."""
        self._count_unfinished_writes(1)
        return self._finish_write(write)

    async def _finish_write[T](self, write: Callable[[], Awaitable[T]]) -> T:
        try:
            result = await write()
        except Rejected:
            # Nothing was buffered, so the function may handle this and go on.
            self._count_unfinished_writes(-1)
            raise
        self._count_unfinished_writes(-1)
        return result

    def _count_unfinished_writes(self, change: int) -> None:
        with self._run.recording():
            self._run.unfinished_write_count += change

    async def _write(self, writes: dict[bytes, Entry | None]) -> None:
        run, located = self._run, await self._locate(list(writes))
        with run.recording():
            for key, store in located.items():
                run.parts[store].write(key, writes[key])
                run.first_written = run.first_written or store

    async def _delete_span(self, span: Span) -> int:
        found = await self._read_span(span, OPERATIONS_MAX + 1, keys_only=True)
        _check_key_count("delete", len(found))
        await self._write(dict.fromkeys(found))
        return len(found)

    async def _move(self, source: bytes, target: bytes, convert_leases: bool) -> int:
        if await self._read_span(select_span(None, None, target), 1, keys_only=True):
            raise Rejected("the target prefix is not empty; delete its keys, or choose another", Code.FAILED_PRECONDITION)

        found = await self._read_span(select_span(None, None, source), OPERATIONS_MAX + 1)
        _check_key_count("move", len(found))
        has_ordinary_lease = any(entry.lease and not is_private_lease(entry.lease) for _, entry in found.values())
        if has_ordinary_lease and not convert_leases:
            raise Rejected(
                "a key of the source has an ordinary lease, which cannot move; delete that key, or pass "
                "convert_leases=True to give it the lease's remaining time",
                Code.FAILED_PRECONDITION,
            )

        writes: dict[bytes, Entry | None] = {}
        for key, entry in (await self._add_ttls(found)).items():
            writes[target + key.removeprefix(source)] = Entry(entry.value, ttl=entry.ttl)
            writes[key] = None
        await self._write(writes)
        return len(found)


async def run_function[T](sources: Sequence[Source], function: Callable[..., Awaitable[T]]) -> T:
    async with Driver([source._context for source in sources], is_function=True) as driver:
        leased_store, had_overwritten_reads = None, False
        while True:
            run = FunctionRun(driver, leased_store)
            scope = FunctionScope(run.parts, {store: part.txn for store, part in driver.reserved.items()})
            try:
                async with driver.keeping_turn():
                    with contextlib.closing(run), scope.entered():
                        result = await function(*(Transaction(run, source) for source in sources))
            except Exception:
                # Inconsistent reads may have caused the error.
                run.discard_writes()
                if await run.commit():
                    raise
            else:
                if await run.commit():
                    return result

            if scope.has_overwritten_reads and had_overwritten_reads:
                raise OwnWriteConflict(
                    "the function's own plain write has changed a key that it had read, in two attempts in a row, "
                    "and both writes stay applied; write through the function's argument instead, as in `txn.put`"
                )
            leased_store, had_overwritten_reads = run.leased_store, scope.has_overwritten_reads


def _check_key_count(verb: str, key_count: int) -> None:
    if key_count > OPERATIONS_MAX:
        message = f"a function can {verb} at most {OPERATIONS_MAX} keys at once, and the range has more; split it"
        raise Rejected(message, Code.INVALID_ARGUMENT)


async def _return_none() -> None:
    """Lets `require` be awaited like the other methods."""
