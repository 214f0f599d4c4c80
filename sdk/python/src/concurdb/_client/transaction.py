"""`transact` coordinates a transaction across namespaces, with the two-phase commit of `txn.proto`."""

import contextlib
import itertools
import random
import secrets
import time
from collections.abc import Mapping
from dataclasses import dataclass, replace

from .._error import ConcurError
from .errors import Closed, Conflict, OutcomeUnknown, Rejected, Unavailable
from .messages import Put, Range, RangeResult, Txn
from .parallel import in_parallel
from .read_tokens import TRANSACTIONS_MAX
from .router import LOGINS_MAX, Effect
from .runtime import now
from .status import Code, Json
from .store import Store

_STORES_MAX = 256
_TICKET_REUSE_SECONDS = 10
_RESERVATION_DELAY_SECONDS = _UNAVAILABLE_BACKOFF_SECONDS = 0.1
# A reservation lasts two election timeouts. Renewing it at each retry would double the load of contention.
_RESERVATION_RENEWAL_SECONDS = 0.5
_CONFLICT_BACKOFF_SECONDS_MIN, _CONFLICT_BACKOFF_SECONDS_MAX = 0.002, 0.032
# A round may follow the deadline, to release locks. It never takes all the time, because other namespaces hold locks meanwhile.
_ROUND_SECONDS_MIN, _ROUND_SECONDS_MAX = 1.0, 4.0


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """The result of `transact`, which is true if it has committed. Namespaces appear by name.

    Attributes:
        failed_namespace: A namespace with a false condition. Nothing was applied then, and the other fields are empty.
        reads: The result of each `Range`. If the transaction writes, the home is absent when its reply was lost or too large.
        revisions: A revision that includes the part. A pending namespace may be absent.
        pending: The namespaces that have not confirmed their parts. Reads below `strong` may not see those yet.
    """

    failed_namespace: str | None
    reads: dict[str, list[RangeResult]]
    revisions: dict[str, int]
    pending: list[str]

    @property
    def succeeded(self) -> bool:
        return self.failed_namespace is None

    def __bool__(self) -> bool:
        return self.succeeded


async def transact(parts: Mapping[Store, Txn], *, home: Store | None = None) -> TransactionResult:
    """Applies all parts at one instant if all their conditions hold. It retries conflicts until the stores' timeout, then raises `Conflict`.

    Nothing was applied after any `ConcurError` except `OutcomeUnknown`. After that, or an interruption, all parts are applied or none.

    Args:
        parts: For stores of one scope, the conditions, and in `success` the reads and then the writes. Each uses its store's credentials.
            Parts for one shard of a keyspace are joined in their order, with all reads first.
        home: The store that decides; by default, the one with the lowest id. Choose the most distant. Only its part may touch leased keys.
    """
    if not isinstance(parts, Mapping) or not all(isinstance(store, Store) and isinstance(part, Txn) for store, part in parts.items()):
        raise TypeError("`parts` must map each Store to a Txn; use `concurdb.aio.transact` only with the stores of `concurdb.aio`")
    parts, home = _join_aliases(parts), home._resolve_alias() if isinstance(home, Store) else home
    if not 0 < len({store.name for store in parts}) == len(parts) <= _STORES_MAX:
        raise ValueError(f"a transaction needs 1 to {_STORES_MAX} parts, each for another namespace")
    if home is not None and home not in parts:
        raise ValueError("`home` must be one of the stores in `parts`")
    # All transactions take their slots in this order, so they cannot deadlock.
    stores = sorted(parts, key=lambda store: store.id)
    coordinator = _Coordinator(dict(parts), home or stores[0])
    with contextlib.ExitStack() as taken:
        for store in stores:
            slots = store._tokens.transaction_slots.get()
            if not await slots.acquire((coordinator.deadline - now()) * 0.75):
                raise Unavailable(f"the request timed out behind {TRANSACTIONS_MAX} concurrent transactions of {store.name!r}; make fewer at once")
            taken.callback(slots.release)
        return await coordinator.run()


def _join_aliases(parts: Mapping[Store, Txn]) -> dict[Store, Txn]:
    """Two keys may happen to have one shard. A refusal would make a program work or fail depending on its keys' hashes."""
    joined: dict[Store, Txn] = {}
    for alias, part in parts.items():
        store = alias._resolve_alias()
        joined[store] = _join_parts(joined[store], part) if store in joined else part
    return joined


def _join_parts(first: Txn, second: Txn) -> Txn:
    first_reads, second_reads = (list(itertools.takewhile(lambda step: isinstance(step, Range), part.success)) for part in (first, second))
    writes = [*first.success[len(first_reads) :], *second.success[len(second_reads) :]]
    return Txn([*first.compare, *second.compare], [*first_reads, *second_reads, *writes], [*first.failure, *second.failure])


class _Coordinator:
    def __init__(self, parts: dict[Store, Txn], home: Store) -> None:
        self._parts, self._home, self._context = parts, home, home._router.context
        self._encoded = {store: part.encode() for store, part in parts.items()}
        self._is_read_only = all(part.is_read_only() for part in parts.values())
        self._age = {"started_ms": max(int(time.time() * 1000), 1), "nonce": str(secrets.randbits(64))}
        self._has_reserved = False
        self.deadline = now() + min(store._router.context.timeout for store in parts)

    async def run(self) -> TransactionResult:
        # A password hash can take longer than the other namespaces keep their locks.
        await in_parallel(self._context, self._log_in, [store for store in self._parts if store._router.needs_login()], LOGINS_MAX)
        try:
            result = await self._retry()
        except ConcurError:
            self._home._ticket = None
            await self._release()
            raise
        await self._release()
        return result

    async def _log_in(self, store: Store) -> None:
        try:
            await store._router.log_in(0, self.deadline)
        except ConcurError as error:
            raise _with_namespace(store, error) from None

    async def _retry(self) -> TransactionResult:
        reserves_at, backoff_seconds = now() + _RESERVATION_DELAY_SECONDS, _CONFLICT_BACKOFF_SECONDS_MIN
        while True:
            try:
                return await self._attempt(f"{await self._get_ticket()}-{secrets.token_hex(16)}")
            except Conflict:
                if now() >= self.deadline:
                    raise
                if now() >= reserves_at:
                    if not await self._reserve():
                        raise
                    reserves_at = now() + _RESERVATION_RENEWAL_SECONDS
                await self._context.sleep(random.uniform(0, backoff_seconds))
                backoff_seconds = min(2 * backoff_seconds, _CONFLICT_BACKOFF_SECONDS_MAX)
            except Unavailable:
                if now() >= self.deadline:
                    raise
                await self._context.sleep(_UNAVAILABLE_BACKOFF_SECONDS)

    async def _get_ticket(self) -> str:
        if (cached := self._home._ticket) and now() - cached[1] < _TICKET_REUSE_SECONDS:
            return cached[0]
        if isinstance(reply := await self._call(self._home, "begin", {}), ConcurError):
            raise reply
        return str(reply["ticket"])

    async def _attempt(self, txn_id: str) -> TransactionResult:
        home = self._home
        requests = {store: {"id": txn_id, "age": self._age, "part": part} for store, part in self._encoded.items() if store is not home}
        replies = await self._call_all("prepare", requests)
        prepared = {store: reply for store, reply in replies.items() if isinstance(reply, dict) and reply.get("outcome") == "PREPARED"}
        holders = [store for store, reply in replies.items() if store in prepared or isinstance(reply, Unavailable)]
        failures = [_failure(store, reply) for store, reply in replies.items() if store not in prepared]
        for store, reply in prepared.items():
            if self._decode_reads(store, reply) is None:
                failures.append(_oversized_reads(store))
        # Without a commit the attempt cannot take effect, so the home need not know of its failure.
        if not failures:
            decision = await self._decide(txn_id, [reply["vote"] for reply in prepared.values()])
            if isinstance(decision, dict) and decision["outcome"] == "COMMITTED":
                resolved = await self._call_all("resolve", dict.fromkeys(holders, {"id": txn_id, "votes": decision.get("votes", [])}))
                return self._committed_result({**prepared, home: decision}, {**resolved, home: decision})
            failures.append(_failure(home, decision))
        await self._call_all("resolve", dict.fromkeys(holders, {"id": txn_id}))
        failure = min(failures, key=lambda failure: (isinstance(failure, Unavailable), isinstance(failure, Conflict)))
        if isinstance(failure, ConcurError):
            raise failure
        return failure

    async def _decide(self, txn_id: str, votes: list[str]) -> Json | ConcurError:
        """Returns the home's decision, or the cause of its abort. Without either, the parts stay locked until the cluster resolves them."""
        reply = first_reply = await self._call(self._home, "commit", {"id": txn_id, "part": self._encoded[self._home], "votes": votes})
        # Even after a rejection, another copy of the commit may still succeed.
        while isinstance(reply, ConcurError):
            reply = await self._call(self._home, "abort", {"id": txn_id})
            if not isinstance(reply, Unavailable) or now() >= self.deadline:
                break
            await self._context.sleep(_UNAVAILABLE_BACKOFF_SECONDS)
        if isinstance(reply, dict):
            if reply.get("outcome") == "COMMITTED" and self._is_read_only and self._decode_reads(self._home, reply) is None:
                return first_reply if isinstance(first_reply, ConcurError) else _oversized_reads(self._home)
            if reply.get("outcome") in ("COMMITTED", "CONDITION_FAILED", "CONFLICT"):
                return reply
            if reply.get("outcome") == "ABORTED":
                return first_reply
            reply, self._home._ticket = Unavailable(f"namespace {self._home.name} no longer knows the outcome"), None
        if self._is_read_only:
            return reply
        raise OutcomeUnknown(f"the transaction {txn_id} is applied completely or not at all: {reply}")

    def _committed_result(self, evaluated: dict[Store, Json], applied: dict[Store, Json | ConcurError]) -> TransactionResult:
        reads = {store.name: results for store in self._parts if (results := self._decode_reads(store, evaluated[store])) is not None}
        revisions = {store.name: int(reply.get("revision", 0)) for store, reply in applied.items() if isinstance(reply, dict)}
        pending = [store.name for store, reply in applied.items() if isinstance(reply, ConcurError) or reply["unconfirmed"]]
        return TransactionResult(None, reads, revisions, pending)

    def _decode_reads(self, store: Store, reply: Json) -> list[RangeResult] | None:
        queries, responses = [step for step in self._parts[store].success if isinstance(step, Range)], reply.get("reads", [])
        return list(map(Range.decode, queries, responses)) if len(queries) == len(responses) else None

    async def _reserve(self) -> bool:
        """Returns False if an overdue transaction holds the keys."""
        self._has_reserved = True
        replies = await self._call_all("reserve", {store: {"age": self._age, "part": _without_values(part).encode()} for store, part in self._parts.items()})
        return all(isinstance(reply, ConcurError) or reply.get("reserved") for reply in replies.values())

    async def _release(self) -> None:
        if self._has_reserved:
            await self._call_all("release", dict.fromkeys(self._parts, {"age": self._age}))

    async def _call_all(self, method: str, requests: Mapping[Store, Json]) -> dict[Store, Json | ConcurError]:
        replies: dict[Store, Json | ConcurError] = dict.fromkeys(requests, Closed("the client is closed"))

        async def call(store: Store) -> None:
            replies[store] = await self._call(store, method, requests[store])

        # An exception would claim that nothing was applied.
        with contextlib.suppress(Closed):
            await in_parallel(self._context, call, requests)
        return replies.copy()

    async def _call(self, store: Store, method: str, request: Json) -> Json | ConcurError:
        deadline = now() + min(max(self.deadline - now(), _ROUND_SECONDS_MIN), _ROUND_SECONDS_MAX)
        # Every call may be repeated, but a repeated commit returns no reads, as if they were too large.
        effect = Effect.WRITE if method == "commit" and self._is_read_only else Effect.NONE
        try:
            reply = await store._tokens.send(f"concur/txn/{method}", request, effect, deadline)
        except OutcomeUnknown:
            return Unavailable(f"namespace {store.name}: the reply with the reads was lost")
        except ConcurError as error:
            return _with_namespace(store, error)
        if ticket := reply.message.get("ticket"):
            store._ticket = ticket, reply.sent_at
        return {**reply.message, "unconfirmed": reply.response.metadata(b"unconfirmed")}


def _with_namespace(store: Store, error: ConcurError) -> ConcurError:
    error.args = (f"namespace {store.name}: {error}",)
    return error


def _oversized_reads(store: Store) -> Rejected:
    return Rejected(f"namespace {store.name}: the reads exceed the size limit; read fewer keys", Code.RESOURCE_EXHAUSTED)


def _failure(store: Store, reply: Json | ConcurError) -> TransactionResult | ConcurError:
    if isinstance(reply, ConcurError):
        return reply
    if reply.get("outcome") == "CONDITION_FAILED":
        return TransactionResult(store.name, {}, {}, [])
    if reply.get("outcome") == "CONFLICT":
        return Conflict(f"namespace {store.name}: other transactions hold the keys; retry, or see `concur txn list`")
    return Unavailable(f"namespace {store.name}: the transaction was aborted, because it took too long")


def _without_values(part: Txn) -> Txn:
    return replace(part, success=[replace(step, value=b"") if isinstance(step, Put) else step for step in part.success])
