"""`erase` deletes keys at once, and orders their history and the nodes' files purged by a deadline."""

import math
import re
import secrets
import warnings
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta

from .._error import ConcurError
from .errors import NothingErased, OutcomeUnknown
from .function_scope import record_writes
from .growth import ShardResult
from .messages import Delete, Duration, Span, to_seconds
from .operation import wait_for_operation
from .participant import Participant
from .raw_fields import caller_level
from .router import Effect, Request
from .runtime import now
from .status import Json, with_cause

_WITHIN_MAX = timedelta(days=366)
PARALLEL_ERASURES_MAX = 16
_HISTORY_WARNING = (
    "without `within`, `erase` makes the store's paged reads and lagging watches fail. "
    "Pass a deadline such as `within=86_400`, or `within=0` if you mean that"
)
# It omits the key, which may be personal data.
_NO_MATCH_MESSAGE = "no key matches the erasure, so none was deleted; check the key and the namespace, and whether it needs `prefix=`"


class _OmittedWithin(int):
    """The default of `within`. It equals 0, but differs from a 0 that the caller has chosen."""


def detect_omitted_within[F: Callable[..., object]](method: F) -> F:
    """Replaces a method's default `within=0` with an equal value that `encode_options` recognises."""
    assert method.__kwdefaults__ and method.__kwdefaults__["within"] == 0
    method.__kwdefaults__["within"] = _OmittedWithin()
    return method


class ErasureView:
    def __init__(self, receipt: str, count: int, deadline: datetime | None) -> None:
        self.receipt, self.count, self.deadline = receipt, count, deadline

    def __repr__(self) -> str:
        return f"Erasure(receipt={self.receipt!r}, count={self.count}, deadline={self.deadline!r})"


class Erasure(ErasureView):
    """An accepted erasure. The cluster completes it without this client.

    Attributes:
        receipt: Its id in the audit log, for `Cluster.receipt`. Keep it with the request that it
            answers, because the cluster does not record which keys were erased.
        count: The number of keys that existed.
        deadline: When no node's file should have the keys any more. It is None after a dry run.
    """

    def __init__(self, receipt: str, replies: Mapping[Participant, Json]) -> None:
        deadline_ms = max((int(reply.get("deadline_ms", 0)) for reply in replies.values()), default=0)
        deadline = datetime.fromtimestamp(deadline_ms / 1000, UTC) if deadline_ms else None
        super().__init__(receipt, sum(int(reply.get("key_count", 0)) for reply in replies.values()), deadline)
        self._operations = {store: reply.get("operation") for store, reply in replies.items()}

    async def wait(self, timeout: Duration = math.inf) -> None:
        """Waits until no node's file has the keys, or raises `OperationPending`. Backups may still have them."""
        deadline = now() + to_seconds(timeout)
        for store, operation in self._operations.items():
            if operation:
                await wait_for_operation(store.router, operation["name"], round(max(deadline - now(), 0), 1))


def encode_options(within: float | timedelta, history_only: bool, dry_run: bool, receipt: str | None) -> Json:
    seconds = within.total_seconds() if isinstance(within, timedelta) else within
    if not isinstance(seconds, int | float) or not 0 <= seconds <= _WITHIN_MAX.total_seconds():
        raise ValueError(f"within is {within!r}, but must be seconds or a timedelta, from 0 to {_WITHIN_MAX.days} days")
    if receipt is not None and not re.fullmatch("[89a-f][0-9a-f]{15}", receipt):
        raise ValueError(f"receipt is {receipt!r}, but must be 16 hexadecimal digits, as from `new_receipt`")
    if isinstance(within, _OmittedWithin) and not dry_run:
        warnings.warn(_HISTORY_WARNING, stacklevel=caller_level())

    erasure_id = int(receipt or new_receipt(), 16)
    return {"erasure_id": str(erasure_id), "within_ms": int(seconds * 1000), "history_only": history_only, "dry_run": dry_run}


def new_receipt() -> str:
    """Returns a random id for `erase`, which a program can store before it erases."""
    # With the highest bit set, every id has 16 digits.
    return f"{secrets.randbits(63) | 1 << 63:x}"


async def erase(store: Participant, span: Span, options: Json) -> Erasure:
    try:
        reply = await send_erasure(store, span, options)
    except ConcurError as error:
        return conclude_erasure([], [error], options)
    return conclude_erasure([ShardResult(store, span, reply)], [], options)


async def send_erasure(store: Participant, span: Span, options: Json) -> Json:
    """All shards get the same id, so one receipt covers them."""
    message = {**options, "namespace": store.name, "namespace_id": str(store.id), "key": span.key, "range_end": span.end}
    effect = Effect.NONE if options["dry_run"] else Effect.IDEMPOTENT
    return (await store.router.call(Request("concur/admin/erase/within", message, effect))).message


def conclude_erasure(results: list[ShardResult[Json]], errors: list[ConcurError], options: Json) -> Erasure:
    receipt = f"{int(options['erasure_id']):x}"
    if errors:
        may_be_applied = bool(results) or any(isinstance(error, OutcomeUnknown) for error in errors)
        raise _explain(errors[0], receipt, may_be_applied and not options["dry_run"])

    for store, span, reply in results:
        if int(reply.get("key_count", 0)) and not (options["dry_run"] or options["history_only"]):
            record_writes(store, [Delete(span.key, end=span.end or None)])

    replies = {store: reply for store, _, reply in results}
    if replies and all(reply.get("found_nothing") for reply in replies.values()):
        raise NothingErased(_NO_MATCH_MESSAGE, receipt)
    return Erasure(receipt, replies)


def _explain(error: ConcurError, receipt: str, may_be_applied: bool) -> ConcurError:
    if may_be_applied:
        message = f"the erasure may be incomplete; repeat it with receipt={receipt!r}: {error}"
        return with_cause(OutcomeUnknown(message), error)
    return error
