"""`Store` is the interface of one key-value namespace."""

import copy
import math
import re
from collections.abc import Awaitable, Callable, Sequence
from datetime import timedelta
from typing import TypeVar

from .cache import Cache
from .discovery import Discovery, Registration, service_prefix
from .erasure import Erasure, encode_options, erase, select_erased_span
from .errors import Rejected
from .expiring_put import put_with_ttl
from .function_run import Split
from .function_scope import record_txn, record_writes
from .lease import Lease
from .location import MemberRouter
from .lock import Lock, acquire, lead
from .messages import (
    Compare,
    Data,
    Delete,
    DeleteResult,
    KeyValue,
    Operation,
    Put,
    PutResult,
    Range,
    RangeResult,
    Span,
    Txn,
    TxnResult,
    decode_key_value,
    encode_data,
    encode_name,
    encode_range,
    select_span,
    step_span,
    to_bytes,
)
from .participant import Participant
from .range_merge import PAGE_KEYS, Pages, check_page_keys
from .raw_fields import warn_of_text
from .read_tokens import TokenTracker
from .router import Effect, Request
from .routes import RouteMap
from .status import Code, Json
from .streams import Event, Leader, LeaderObserver, Stream, Watch, decode_leader
from .tracked_part import check_ttl
from .txn_function import Transaction, run_function

T = TypeVar("T")


class Store:
    """A key-value namespace, for any number of tasks. Text is stored as UTF-8, results are bytes, and times are seconds."""

    def __init__(self, router: MemberRouter, routes: RouteMap | None = None) -> None:
        self.name, self.id = router.namespace, router.namespace_id
        self._router, self._tokens = router, TokenTracker(router)
        self._context, self._participant = router.context, Participant(router, self._tokens)
        # Present if the store is a shard of a keyspace.
        self._routes = routes

    async def get(self, key: Data, *, level: str = "strong") -> KeyValue | None:
        """Reads a key. The level is `strong`, `bounded=2s`, `causal`, `monotonic`, `read-your-writes` or `eventual`."""
        items = (await self._tokens.call("kv/range", {"key": encode_data(key)}, Effect.NONE, level)).message.get("kvs")
        return decode_key_value(items[0]) if items else None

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
        return query.decode((await self._tokens.call("kv/range", query.encode(), Effect.NONE, level)).message)

    async def pages(
        self,
        key: Data | None = None,
        end: Data | None = None,
        *,
        prefix: Data | None = None,
        page_keys: int = PAGE_KEYS,
        reverse: bool = False,
        keys_only: bool = False,
        level: str = "strong",
    ) -> Pages:
        """Reads a range of any size in order, `page_keys` keys at a time, at the first page's revision."""
        query = Range(key, end, prefix=prefix, limit=check_page_keys(page_keys), reverse=reverse, keys_only=keys_only)
        return await Pages._open(self._context, query, {self._participant: step_span(query)}, level)

    async def put(self, key: Data, value: Data, *, lease: int = 0, ttl: float | None = None, previous: bool = False) -> PutResult:
        """Writes a key, which expires after `ttl` seconds, or with the `lease` of this id. `previous` also returns the replaced key."""
        put = Put(key, value, lease=lease, previous=previous)
        if seconds := check_ttl(ttl, lease):
            return await put_with_ttl(self._participant, put, seconds)

        reply = await self._tokens.call("kv/put", put.encode(), Effect.WRITE)
        record_writes(self._participant, [put])
        return put.decode(reply.message)

    async def delete(self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, previous: bool = False) -> DeleteResult:
        """Deletes keys, which are selected as in `range`."""
        delete = Delete(key, end, prefix=prefix, previous=previous)
        result = delete.decode((await self._tokens.call("kv/deleterange", delete.encode(), Effect.WRITE)).message)
        if result.count:
            record_writes(self._participant, [delete])
        return result

    async def delete_range(self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None) -> int:
        """Like `delete`, but returns only the number of keys."""
        return (await self.delete(key, end, prefix=prefix)).count

    async def erase(
        self,
        key: Data | None = None,
        end: Data | None = None,
        *,
        prefix: Data | None = None,
        within: float | timedelta = 0,
        history_only: bool = False,
        dry_run: bool = False,
        receipt: str | None = None,
    ) -> Erasure:
        """Deletes keys now, and removes them from the history and from every node's files by a deadline.

        It needs an `admin` or the namespace's `root`. Stop the clients that write the keys first.

        Args:
            within: The seconds, or a `timedelta`, until the deadline. Erasures share their work, and other readers
                keep a quarter of this time as history. With 0, the store's whole history is discarded at once.
            history_only: Purges only earlier versions and deleted keys, as after a move, and deletes no key.
            dry_run: Only counts the keys.
            receipt: The receipt's id, from `new_receipt`. A prompt repetition with the same id erases nothing more.
        """
        span, options = select_erased_span(key, end, prefix), encode_options(within, history_only, dry_run, receipt)
        return await erase(self._context, {self._participant: span}, options)

    async def run(self, function: Callable[[Transaction], Awaitable[T]]) -> T:
        """Runs a function as a serializable transaction, and returns its result. It may run several times, so it must have no other effects.

        Conflicts repeat it until the timeout, and then raise `Conflict`. It is never repeated after `OutcomeUnknown`.
        Its own exception discards its writes, and is raised if its reads were consistent. Otherwise it runs again.

        Write only through the function's argument. If its plain writes change its own reads in two runs in a row,
        this raises `OwnWriteConflict`. A nested `run` that writes a key that it has read is `Rejected`.
        """
        return await run_function([self], function)

    async def txn(self, compare: Sequence[Compare] = (), success: Sequence[Operation] = (), failure: Sequence[Operation] = ()) -> TxnResult:
        """Runs `success` if all comparisons hold, and `failure` otherwise, atomically."""
        txn = Txn(compare, success, failure)
        result = txn.decode((await self._tokens.call("kv/txn", txn.encode(), Effect.NONE if txn.is_read_only() else Effect.WRITE)).message)
        record_txn(self._participant, txn, result)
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
        return await Watch(self._router, self._tokens, {**encode_range(key, end, prefix), "prev_kv": previous}, revision)._connect()

    async def cache(
        self, prefix: Data, *, staleness_max: float = 5, degrade: bool = False, bytes_max: int = 64 << 20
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
        if self._routes and not self._routes.is_within_shard(select_span(None, None, prefix), self.name):
            raise Rejected(
                "other shards may have keys with this prefix, so the cache would miss them; "
                "cache a prefix that includes this shard's route and `{tag}`",
                Code.INVALID_ARGUMENT,
            )

        # With its own read tokens, the cache notices a restore whatever this store does meanwhile.
        sibling = Store(self._router)._participant
        return await Cache._open(sibling, to_bytes(prefix), staleness_max, degrade, bytes_max)

    async def register(self, service: str, instance: str, value: Data, *, ttl: int = 15) -> Registration:
        """Lists an instance of a service, until `ttl` seconds after this process has died.

        It replaces an instance with the same id. If that one is alive, it returns once this one has left.
        """
        key = service_prefix(service) + to_bytes(instance)
        return await Registration(self, key, to_bytes(value), ttl)._start()

    async def discover(self, service: str, *, stale_after: float = 30) -> Discovery:
        """Follows a service's instances. They are stale once no read has confirmed them for `stale_after`."""
        return await Discovery._open(self, service, stale_after)

    async def read_token(self) -> str:
        """Returns a token that covers this object's reads and writes so far, for a client in any language."""
        return await self._tokens.export()

    async def merge_token(self, token: str) -> None:
        """Makes later `causal` reads include all that another client's token covers. A member validates the token."""
        await self._tokens.merge(token.strip())

    async def lease(self, ttl: int, *, keep_alive: bool = True) -> Lease:
        """Grants a lease. With `keep_alive`, it is renewed in the background, and revoked when the cluster is closed."""
        return await Lease._grant(self._router, ttl, keep_alive=keep_alive)

    async def lock(self, name: Data, *, ttl: int = 15, lock_delay: int = 0, wait: float = math.inf, shared: bool = False, limit: int | None = None) -> Lock:
        """Acquires an exclusive lock, a `shared` one, or one for `limit` holders. Raises `LockBusy` after `wait`; 0 only tries."""
        mode = "SHARED" if shared else "EXCLUSIVE" if limit is None else "COUNTED"
        return await acquire(self._participant, "acquire", {"name": encode_name(name), "mode": mode, "limit": limit or 0}, ttl, lock_delay, wait)

    async def check(self, sequencer: Data) -> bool:
        """Returns whether the acquisition with this sequencer still holds its lock."""
        return bool((await self._router.call(Request("concur/locks/check", {"sequencer": encode_name(sequencer)}))).message.get("held"))

    async def campaign(self, name: Data, value: Data, *, ttl: int = 15, lock_delay: int = 0, wait: float = math.inf) -> Lock:
        """Waits to become an election's leader. Releasing the lock resigns."""
        return await acquire(self._participant, "campaign", {"name": encode_name(name), "value": encode_data(value)}, ttl, lock_delay, wait)

    async def lead(
        self, name: Data, value: Data, function: Callable[[Lock], Awaitable[T]], *, ttl: int = 15, lock_delay: int = 0
    ) -> T:
        """Calls a function whenever this client leads an election, and campaigns again after each loss.

        Each call gets a new `Lock` with a higher fencing token. The function should return once `held` is false,
        or let its `LockLost` pass. If it returns while it leads, this resigns and returns its result. Any other
        exception also resigns, and is raised. Campaigns wait through outages.
        """
        return await lead(self._context, lambda: self.campaign(name, value, ttl=ttl, lock_delay=lock_delay), function)

    async def leader(self, name: Data) -> Leader | None:
        """Returns an election's current leader."""
        return decode_leader((await self._router.call(Request("concur/locks/leader", {"name": encode_name(name)}))).message)

    async def observe(self, name: Data) -> Stream[Leader | None]:
        """Returns an election's current leader and its changes. Short tenures may be skipped."""
        return await LeaderObserver(self._router, encode_name(name))._connect()

    async def call(self, path: str, /, **fields: object) -> Json:
        """Makes another call of the JSON API at a member, such as `call("auth/role/add", name="app")`. It counts as a write. Pass keys as bytes."""
        warn_of_text(fields)
        return (await self._router.call(Request(check_path(path), fields, Effect.WRITE))).message

    async def _reopen(self) -> "Store":
        """Opens the namespace that has replaced this one."""
        return Store(await MemberRouter.open(self._router._cluster, self.name))

    def _create_alias(self) -> "Store":
        """Returns another object for this store. A dict keeps a part for each alias, but only the last part for one object."""
        return copy.copy(self)

    async def _split(self, spans: Sequence[Span], confirmed: bool = False) -> list[Split]:
        return [{self._participant: span} for span in spans]


def check_path(path: str) -> str:
    if not re.fullmatch("[a-z][a-z/-]*", path):
        raise ValueError(f"{path!r} is not a relative path of the JSON API")
    return path
