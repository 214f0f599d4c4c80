"""`Store` is the interface of one key-value namespace."""

import contextlib
import copy
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from datetime import datetime, timedelta

from .cache import Cache
from .discovery import Discovery, Registration
from .erasure import Erasure, detect_omitted_within, encode_options, erase
from .errors import Rejected
from .events import Event
from .expiring_put import put_with_ttl
from .function_run import Split
from .function_scope import record_txn, record_writes
from .growth import KeyLineage
from .history import History, read_at
from .lease import Lease
from .lineage import Lineage, start_job
from .location import MemberRouter
from .lock import Lock, acquire, lead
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
    TxnResult,
    decode_range,
    encode_data,
    encode_name,
    encode_range,
    select_removed_span,
    select_span,
    step_span,
    to_bytes,
)
from .named_keys import NamedKeys, service_prefix
from .participant import Participant
from .range_merge import Pages, check_page_keys
from .raw_fields import refuse_text
from .read_tokens import TokenTracker
from .router import Effect, Request
from .routes import RouteMap
from .status import Code, Json
from .streams import Leader, LeaderObserver, Stream, Watch, decode_leader
from .tracked_part import check_ttl
from .txn_function import Transaction, run_function


class Store:
    """A key-value namespace, for any number of tasks. Text is stored as UTF-8, results are bytes, and times are seconds or a `timedelta`.

    After a recovery or a restore, one call raises `NamespaceReplaced`, or `OutcomeUnknown` if its write was sent.
    Calls in progress fail too, and later calls work.
    """

    def __init__(self, router: MemberRouter | Lineage, routes: RouteMap | None = None) -> None:
        # A single router belongs to one history.
        lineage = router if isinstance(router, Lineage) else Lineage.pinned(Participant(router, TokenTracker(router)))
        self.name, self._lineage, self._context = lineage.name, lineage, lineage.context
        # Present if the store is a shard of a keyspace.
        self._routes = routes

    @property
    def id(self) -> int:
        """The namespace's id, which a recovery or a restore may change. A lazy client knows it only after the store's first call."""
        return self._participant.id

    async def get(self, key: Data, *, level: str = "strong") -> KeyValue | None:
        """Reads a key. The level is `strong`, `bounded=2s`, `causal`, `monotonic`, `read-your-writes` or `eventual`."""
        async with self._lineage.call() as store:
            items = decode_range((await store.tokens.call("kv/range", {"key": encode_data(key)}, Effect.NONE, level)).message).items
        return items[0] if items else None

    async def range(
        self,
        key: Data | None = None,
        end: Data | None = None,
        *,
        prefix: Data | None = None,
        limit: int = 0,
        revision: int = 0,
        reverse: bool = False,
        keys_only: bool = False,
        count_only: bool = False,
        level: str = "strong",
    ) -> RangeResult:
        """Reads one key, the keys from `key` up to but excluding `end`, or those with a `prefix`: now, or at a past `revision`."""
        query = Range(key, end, prefix=prefix, limit=limit, revision=revision, reverse=reverse, keys_only=keys_only, count_only=count_only)
        async with self._lineage.call() as store:
            return query.decode((await store.tokens.call("kv/range", query.encode(), Effect.NONE, level)).message)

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
        """Reads a range of any size in order, at the first page's revision. The pages grow to some megabytes, unless `page_keys` fixes their size."""
        query = Range(key, end, prefix=prefix, reverse=reverse, keys_only=keys_only)
        async with self._lineage.call() as store:
            return await Pages._open(self._context, query, {store: step_span(query)}, level, check_page_keys(page_keys))

    async def history(
        self,
        key: Data | None = None,
        end: Data | None = None,
        *,
        prefix: Data | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        keys_only: bool = False,
    ) -> History[Event]:
        """Returns the changes after `since` and up to `until`, in key order and then oldest first. By default, that is all that the store keeps.

        A naive `datetime` is local time. It raises `Compacted` if the history starts after `since`.
        """
        span = select_span(key, end, prefix)
        async with self._lineage.call() as store:
            return await History._open(self._context, {store: span}, since, until, keys_only, Event)

    async def get_at(self, time: datetime, key: Data) -> KeyValue | None:
        """Reads a key as it was at a time, like `range_at`."""
        return next(iter(await self.range_at(time, key)), None)

    async def range_at(
        self, time: datetime, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, keys_only: bool = False
    ) -> RangeResult:
        """Reads keys as they were at a time. Raises `Compacted` if the history starts later, or if an erasure has removed a live key's version."""
        span = select_span(key, end, prefix)
        async with self._lineage.call() as store:
            return await read_at(self._context, {store: span}, time, keys_only)

    async def put(self, key: Data, value: Data, *, lease: int = 0, ttl: Duration | None = None, previous: bool = False) -> PutResult:
        """Writes a key, which expires after `ttl` seconds, or with the `lease` of this id. `previous` also returns the replaced key."""
        put = Put(key, value, lease=lease, previous=previous)
        seconds = check_ttl(ttl, lease)
        async with self._lineage.call() as store:
            if seconds:
                return await put_with_ttl(store, put, seconds)
            # The router has a faster way to encode a large value.
            reply = await store.tokens.call("kv/put", put._encode_without_value() | {"value": to_bytes(value)}, Effect.WRITE)

        record_writes(store, [put])
        return put.decode(reply.message)

    async def delete(self, key: Data | None = None, *, end: Data | None = None, prefix: Data | None = None, previous: bool = False) -> DeleteResult:
        """Deletes a key, the range from it up to `end`, or the keys with a `prefix`. Neither a key nor a prefix may be empty."""
        delete = Delete(key, end=end, prefix=prefix, previous=previous)
        async with self._lineage.call() as store:
            result = delete.decode((await store.tokens.call("kv/deleterange", delete.encode(), Effect.WRITE)).message)
        if result.count:
            record_writes(store, [delete])
        return result

    async def delete_range(self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None) -> int:
        """Like `delete`, but returns only the number of keys."""
        return (await self.delete(key, end=end, prefix=prefix)).count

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
    ) -> Erasure:
        """Deletes keys now, and removes them from the history and from every node's files by a deadline.

        It needs an `admin` or the namespace's `root`. Stop the clients that write the keys first.
        It raises `NothingErased` if no key matches, unless it is a dry run, a repetition or `history_only`.

        Args:
            within: The seconds, or a `timedelta`, until the deadline. Erasures share their work, and other readers
                may lag by a quarter of this time. With 0, the store's paged reads and lagging watches fail at once.
                The default does that too, with a warning.
            history_only: Purges only earlier versions and deleted keys, as after a move, and deletes no key.
            dry_run: Only counts the keys.
            receipt: The receipt's id, from `new_receipt`. A prompt repetition with the same id erases nothing more.
        """
        span, options = select_removed_span(key, end, prefix), encode_options(within, history_only, dry_run, receipt)
        async with self._lineage.call() as store:
            return await erase(store, span, options)

    async def run[T](self, function: Callable[[Transaction], Awaitable[T]]) -> T:
        """Runs a function as a serializable transaction, and returns its result. It may run several times, so it must have no other effects.

        Conflicts repeat it until the timeout, and then raise `Conflict`. It is never repeated after `OutcomeUnknown`.
        Its own exception discards its writes, and is raised if its reads were consistent. Otherwise it runs again.

        Write only through the function's argument. If its plain writes change its own reads in two runs in a row,
        this raises `OwnWriteConflict`. A nested `run` that writes a key that it has read is `Rejected`.
        """
        async with self._lineage.call() as store:
            return await run_function([Store._pin(store)], function)

    async def txn(self, compare: Sequence[Compare] = (), success: Sequence[Operation] = (), failure: Sequence[Operation] = ()) -> TxnResult:
        """Runs `success` if all comparisons hold, and `failure` otherwise, atomically."""
        txn = Txn(compare, success, failure)
        async with self._lineage.call() as store:
            result = txn.decode((await store.tokens.call("kv/txn", txn.encode(), Effect.NONE if txn.is_read_only() else Effect.WRITE)).message)
        record_txn(store, txn, result)
        return result

    async def compact(self, revision: int) -> None:
        """Discards the history before a revision."""
        await self.call("kv/compaction", revision=revision)

    async def watch(
        self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, revision: int = 0, previous: bool = False
    ) -> Stream[Event]:
        """Returns every change from `revision`, or from now, once and in order. Reading raises `Compacted` or `NamespaceReplaced` instead of skipping any."""
        if revision < 0:
            raise ValueError(f"revision is {revision}, but must be at least 0")
        if not key and end is None and prefix is None:
            raise ValueError('pass a key that is not empty, or prefix="" for all keys')
        async with self._lineage.call() as store:
            return await Watch(store.router, store.tokens, {**encode_range(key, end, prefix), "prev_kv": previous}, revision)._connect()

    async def cache(
        self, prefix: Data, *, staleness_max: Duration = 5, degrade: bool = False, bytes_max: int = 64 << 20
    ) -> Cache:
        """Loads the keys with a prefix, and keeps them current through a watch.

        Args:
            staleness_max: A read includes every write that was acknowledged this many seconds ago, or else
                raises `Stale`. Choose at least three times the latency of a strong read.
            degrade: Lets a stale cache serve its last keys. `is_stale` and `age` still tell.
            bytes_max: The limit for the keys, the values, and 128 bytes per key. A cache evicts nothing.

        Raises:
            Rejected: This is a keyspace's shard, and other shards may have keys with the prefix.
        """
        span = select_span(None, None, prefix)
        if self._routes and not self._routes.is_within_shard(span, self.name):
            raise Rejected(
                "other shards may have keys with this prefix, so the cache would miss them; "
                "cache a prefix that includes this shard's route and `{tag}`",
                Code.INVALID_ARGUMENT,
            )

        return await Cache._open(self._lineage_of([span]), to_bytes(prefix), staleness_max, degrade, bytes_max)

    async def register(self, service: str, instance: str, value: Data, *, ttl: Duration = 15) -> Registration:
        """Lists an instance of a service, until `ttl` seconds after this process has died.

        It replaces an instance with the same id. If that one is alive, it returns once this one has left.
        """
        key = service_prefix(service) + to_bytes(instance)

        async def start() -> Registration:
            async with self._starting_job() as store:
                return await Registration(store, key, to_bytes(value), ttl)._start(NamedKeys.of_service(service))

        with self._checking(NamedKeys.of_service(service)):
            return await start_job(self._context, start)

    async def discover(self, service: str, *, stale_after: Duration = 30) -> Discovery:
        """Follows a service's instances. They are stale once no read has confirmed them for `stale_after`."""

        async def start() -> Discovery:
            async with self._starting_job() as store:
                return await Discovery._open(store, service, stale_after)

        with self._checking(NamedKeys.of_service(service)):
            return await start_job(self._context, start)

    async def read_token(self) -> str:
        """Returns a token that covers this object's reads and writes so far, for a client in any language."""
        async with self._lineage.call() as store:
            return await store.tokens.export()

    async def merge_token(self, token: str) -> None:
        """Makes later `causal` reads include all that another client's token covers. A member validates the token."""
        async with self._lineage.call() as store:
            await store.tokens.merge(token.strip())

    async def lease(self, ttl: Duration, *, keep_alive: bool = True) -> Lease:
        """Grants a lease. With `keep_alive`, it is renewed in the background, and revoked when the cluster is closed."""
        async with self._lineage.call():
            # A lease of an ended history would be lost at once.
            latest = await self._lineage.latest()
            return await Lease._grant(latest.router, ttl, keep_alive=keep_alive)

    async def lock(
        self, name: Data, *, ttl: Duration = 15, lock_delay: Duration = 0, wait: Duration = math.inf, shared: bool = False, limit: int | None = None
    ) -> Lock:
        """Acquires an exclusive lock, a `shared` one, or one for `limit` holders. Raises `LockBusy` after `wait`; 0 only tries."""
        mode = "SHARED" if shared else "EXCLUSIVE" if limit is None else "COUNTED"
        return await self._acquire(name, "acquire", {"mode": mode, "limit": limit or 0}, ttl, lock_delay, wait)

    async def check(self, sequencer: Data) -> bool:
        """Returns whether the acquisition with this sequencer still holds its lock."""
        async with self._lineage.call() as store:
            return bool((await store.router.call(Request("concur/locks/check", {"sequencer": encode_name(sequencer)}))).message.get("held"))

    async def campaign(self, name: Data, value: Data, *, ttl: Duration = 15, lock_delay: Duration = 0, wait: Duration = math.inf) -> Lock:
        """Waits to become an election's leader. Releasing the lock resigns."""
        return await self._acquire(name, "campaign", {"value": encode_data(value)}, ttl, lock_delay, wait)

    async def lead[T](
        self, name: Data, value: Data, function: Callable[[Lock], Awaitable[T]], *, ttl: Duration = 15, lock_delay: Duration = 0
    ) -> T:
        """Calls a function whenever this client leads an election, and campaigns again after each loss.

        Each call gets a new `Lock` with a higher fencing token. The function should return once `held` is false.
        If it returns while it leads, this resigns and returns its result.

        The function may let the errors of an outage, a recovery or a restore pass, which end only its term:
        `Unavailable`, `OutcomeUnknown`, `NamespaceReplaced`, `Disconnected` and `LockLost`. Any other
        exception resigns, and is raised. So is the removal of the namespace. Campaigns wait through outages.
        """
        keys, claim = NamedKeys.of_lock(name), {"name": encode_name(name), "value": encode_data(value)}
        lineage = self._lineage_of(keys.spans)

        async def campaign() -> Lock:
            # The program does not see this call's errors, so they must not count as the report of a break.
            with self._checking(keys):
                return await acquire(lineage, "campaign", claim, ttl, lock_delay, math.inf)

        return await lead(lineage, campaign, function)

    async def leader(self, name: Data) -> Leader | None:
        """Returns an election's current leader."""
        with self._checking(NamedKeys.of_lock(name)):
            async with self._lineage.call() as store:
                return decode_leader((await store.router.call(Request("concur/locks/leader", {"name": encode_name(name)}))).message)

    async def observe(self, name: Data) -> Stream[Leader | None]:
        """Returns an election's current leader and its changes. Short tenures may be skipped."""
        with self._checking(keys := NamedKeys.of_lock(name)):
            async with self._lineage.call() as store:
                return await LeaderObserver(store.router, encode_name(name), self._lineage_of(keys.spans))._connect()

    async def call(self, path: str, /, **fields: object) -> Json:
        """Makes another call of the JSON API at a member, such as `call("auth/role/add", name="app")`. It counts as a write. Pass keys as bytes."""
        refuse_text(fields)
        async with self._lineage.call() as store:
            return (await store.router.call(Request(check_path(path), fields, Effect.WRITE))).message

    async def _acquire(self, name: Data, call: str, claim: Json, ttl: Duration, lock_delay: Duration, wait: Duration) -> Lock:
        with self._checking(keys := NamedKeys.of_lock(name)):
            async with self._lineage.call():
                return await acquire(self._lineage_of(keys.spans), call, {"name": encode_name(name), **claim}, ttl, lock_delay, wait)

    @contextlib.asynccontextmanager
    async def _starting_job(self) -> AsyncIterator[Store]:
        """Provides the store of a background job. The program sees none of its later errors, so they must not count as the report of a break."""
        async with self._lineage.call():
            latest = await self._lineage.latest()
            yield Store._pin(Participant(latest.router, latest.tokens))

    @contextlib.contextmanager
    def _checking(self, keys: NamedKeys) -> Iterator[None]:
        """Refuses a name that is not wholly in this shard, and adds its keys to a denial."""
        if self._routes and keys.find_shard(self._routes) != self.name:
            message = f"the name `{keys.name}` does not belong to the shard {self.name!r}; make this call on the keyspace"
            raise Rejected(message, Code.INVALID_ARGUMENT)
        with keys.explaining_denial():
            yield

    def _lineage_of(self, spans: Sequence[Span]) -> Lineage:
        """Returns the lineage for a job that uses only these keys, and so can follow them into a shard's child."""
        store = self._lineage.current
        shards = store.router.shards if store else None
        return KeyLineage(shards, self.name, spans) if shards else self._lineage

    @classmethod
    def _pin(cls, store: Participant) -> Store:
        """Returns a store whose calls all belong to this history."""
        return cls(Lineage.pinned(store))

    @property
    def _participant(self) -> Participant:
        if self._lineage.current is None:
            raise RuntimeError(f"the lazy store {self.name!r} has not connected yet; make a call first")
        return self._lineage.current

    @property
    def _router(self) -> MemberRouter:
        return self._participant.router

    async def _reopen(self, span: Span) -> Store:
        """Opens the shard that has these keys now, or else the namespace of this name, even if it is no successor. A service needs no earlier data."""
        if self._router.shards:
            return Store((await self._lineage_of([span]).latest()).router)
        return Store(await MemberRouter.open(self._router._cluster, self.name))

    def _create_alias(self) -> Store:
        """Returns another object for this store. A dict keeps a part for each alias, but only the last part for one object."""
        return copy.copy(self)

    async def _split(self, spans: Sequence[Span], confirmed: bool = False) -> list[Split]:
        return [{self._participant: span} for span in spans]


def check_path(path: str) -> str:
    if not re.fullmatch("[a-z][a-z/-]*", path):
        raise ValueError(f"{path!r} is not a relative path of the JSON API")
    return path
