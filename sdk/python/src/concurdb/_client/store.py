"""`Store` is the interface of one key-value namespace."""

import copy
import math
import re
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from .lease import Lease
from .location import MemberRouter
from .lock import Lock, acquire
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
)
from .participant import Participant
from .read_tokens import TokenTracker
from .router import Effect, Request
from .status import Json
from .streams import Event, Leader, LeaderObserver, Stream, Watch, decode_leader
from .txn_function import Split, Transaction, run_function

T = TypeVar("T")


class Store:
    """A key-value namespace, for any number of tasks. Text is stored as UTF-8, results are bytes, and times are seconds."""

    def __init__(self, router: MemberRouter) -> None:
        self.name, self.id = router.namespace, router.namespace_id
        self._router, self._tokens = router, TokenTracker(router)
        self._context, self._participant = router.context, Participant(router, self._tokens)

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

    async def put(self, key: Data, value: Data, *, lease: int = 0, previous: bool = False) -> PutResult:
        """Writes a key. `lease` is a lease's id, and `previous` also returns the replaced key."""
        put = Put(key, value, lease=lease, previous=previous)
        return put.decode((await self._tokens.call("kv/put", put.encode(), Effect.WRITE)).message)

    async def delete(self, key: Data | None = None, end: Data | None = None, *, prefix: Data | None = None, previous: bool = False) -> DeleteResult:
        """Deletes keys, which are selected as in `range`."""
        delete = Delete(key, end, prefix=prefix, previous=previous)
        return delete.decode((await self._tokens.call("kv/deleterange", delete.encode(), Effect.WRITE)).message)

    async def run(self, function: Callable[[Transaction], Awaitable[T]]) -> T:
        """Runs a function as a serializable transaction, and returns its result. It may run several times, so it must have no other effects.

        Conflicts repeat it until the timeout, and then raise `Conflict`. It is never repeated after `OutcomeUnknown`.
        Its own exception discards its writes, and is raised if its reads were consistent. Otherwise it runs again.
        """
        return await run_function([self], function)

    async def txn(self, compare: Sequence[Compare] = (), success: Sequence[Operation] = (), failure: Sequence[Operation] = ()) -> TxnResult:
        """Runs `success` if all comparisons hold, and `failure` otherwise, atomically."""
        txn = Txn(compare, success, failure)
        return txn.decode((await self._tokens.call("kv/txn", txn.encode(), Effect.NONE if txn.is_read_only() else Effect.WRITE)).message)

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
        return await acquire(self._router, "acquire", {"name": encode_name(name), "mode": mode, "limit": limit or 0}, ttl, lock_delay, wait)

    async def check(self, sequencer: Data) -> bool:
        """Returns whether the acquisition with this sequencer still holds its lock."""
        return bool((await self._router.call(Request("concur/locks/check", {"sequencer": encode_name(sequencer)}))).message.get("held"))

    async def campaign(self, name: Data, value: Data, *, ttl: int = 15, lock_delay: int = 0, wait: float = math.inf) -> Lock:
        """Waits to become an election's leader. Releasing the lock resigns."""
        return await acquire(self._router, "campaign", {"name": encode_name(name), "value": encode_data(value)}, ttl, lock_delay, wait)

    async def leader(self, name: Data) -> Leader | None:
        """Returns an election's current leader."""
        return decode_leader((await self._router.call(Request("concur/locks/leader", {"name": encode_name(name)}))).message)

    async def observe(self, name: Data) -> Stream[Leader | None]:
        """Returns an election's current leader and its changes. Short tenures may be skipped."""
        return await LeaderObserver(self._router, encode_name(name))._connect()

    async def call(self, path: str, /, **fields: object) -> Json:
        """Makes another call of the JSON API at a member, such as `call("auth/role/add", name="app")`. It counts as a write."""
        return (await self._router.call(Request(check_path(path), fields, Effect.WRITE))).message

    def _create_alias(self) -> "Store":
        """Returns another object for this store. A dict keeps a part for each alias, but only the last part for one object."""
        return copy.copy(self)

    async def _split(self, spans: Sequence[Span], confirmed: bool = False) -> list[Split]:
        return [{self._participant: span} for span in spans]


def check_path(path: str) -> str:
    if not re.fullmatch("[a-z][a-z/-]*", path):
        raise ValueError(f"{path!r} is not a relative path of the JSON API")
    return path
