"""`send_round` makes calls to many stores at once, with one request for the shards that a node serves.

A batch is only a first attempt. A call that it fails, or cannot carry, is sent singly, and so has the usual retries and errors.
"""

import asyncio
import contextlib
import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from .._error import ConcurError
from .http import Address, Response
from .parallel import in_parallel
from .read_tokens import TokenTracker, level_headers
from .router import BATCH_PATH, Context, Effect, Node, Reply, Request, Router, encode_body, first_attempt_seconds
from .runtime import TransportTimeout, now
from .shared_login import LOGINS_MAX
from .status import Code, Failure, Json

# The field of a batch for each path that it can carry. A `kv/txn` must only read.
_FIELDS = {"kv/range": "range", "kv/txn": "txn", "concur/history": "history"} | {
    f"concur/txn/{method}": method for method in ("begin", "prepare", "resolve", "reserve", "lock", "unlock", "release")
}
_CALLS_MAX, _REQUEST_BYTES_MAX = 256, 1 << 20
# How long a node that lacks batches is not sent another.
_UPGRADE_CHECK_SECONDS = 60


@dataclass(eq=False, slots=True)
class StoreCall[T]:
    """A call to a store that has not been sent yet."""

    tokens: TokenTracker
    path: str
    message: Json
    decode: Callable[[Reply], T]
    effect: Effect = Effect.NONE
    level: str = "strong"
    # In a batch, they also apply to the other calls.
    headers: str = ""
    # The revision of the earlier read that a range revalidates.
    revalidates: int | None = None
    # Only a transaction's call has one. Its driver holds a slot, so it takes none.
    deadline: float | None = None
    # Converts an error into a result or another error.
    decode_error: Callable[[ConcurError], T] | None = None
    # A large response is sent singly, because it then has the packed form and no limit.
    is_large: bool = False

    async def send(self, default_deadline: float | None = None) -> T:
        headers = self.headers if self.revalidates is None else f"{self.headers}grpc-metadata-concur-revalidate: {self.revalidates}\r\n"
        try:
            if self.deadline is None:
                reply = await self.tokens.call(self.path, self.message, self.effect, self.level, headers=headers, deadline=default_deadline)
            else:
                reply = await self.tokens.send(self.path, self.message, self.effect, self.deadline, self.level, headers=headers)
        except ConcurError as error:
            if self.decode_error is None:
                raise
            return self.decode_error(error)
        return self.decode(reply)


class _Entry(NamedTuple):
    call: StoreCall[Any]
    router: Router
    node: Node
    read_tokens: set[str]
    login_count: int


async def send_round[K, T](context: Context, calls: Mapping[K, StoreCall[T]], width: float = math.inf) -> dict[K, T]:
    """Returns each call's result. Like `in_parallel`, it makes up to `width` requests at once, and starts none after an error."""
    if len(calls) < 2:
        return {key: await call.send() for key, call in calls.items()}

    current = _Round(context, width)
    await current.send(list(calls.values()), may_log_in=True)
    return {key: current.results[call] for key, call in calls.items()}


class _Round:
    def __init__(self, context: Context, width: float) -> None:
        self._context, self._width, self._started_at = context, width, now()
        self.results: dict[StoreCall[Any], Any] = {}

    async def send(self, calls: Sequence[StoreCall[Any]], may_log_in: bool) -> None:
        groups = await self._group_by_node(calls)

        async def send_group(index: int) -> None:
            group = groups[index]
            await (self._send_batch(group, may_log_in) if isinstance(group, list) else self._send_singly(group))

        await in_parallel(self._context, send_group, range(len(groups)), self._width)

    async def _group_by_node(self, calls: Sequence[StoreCall[Any]]) -> list[list[_Entry] | StoreCall[Any]]:
        groups: list[list[_Entry] | StoreCall[Any]] = []
        by_node = defaultdict[tuple[Context, Address, str, bool], list[_Entry]](list)
        for call in calls:
            if entry := await self._create_entry(call):
                # A call without a login must not get that of its batch.
                by_node[entry.router.context, entry.node.address, call.level, bool(entry.router.token)].append(entry)
            else:
                groups.append(call)

        for entries in by_node.values():
            for batch in itertools.batched(entries, _CALLS_MAX, strict=False):
                groups.append(list(batch) if len(batch) > 1 else batch[0].call)
        return groups

    async def _create_entry(self, call: StoreCall[Any]) -> _Entry | None:
        router = call.tokens.router
        if call.path not in _FIELDS or call.effect is Effect.WRITE or call.is_large:
            return None

        node = await router.choose_batch_node(call.tokens.is_local(call.path, call.level), self._deadline_of(call))
        if node is None or self._started_at - router.context.lacks_batches_at.get(node.address, -math.inf) < _UPGRADE_CHECK_SECONDS:
            return None
        read_tokens = call.tokens.for_one_request()
        return None if read_tokens is None else _Entry(call, router, node, read_tokens, router.login_count)

    async def _send_singly(self, call: StoreCall[Any]) -> None:
        self.results[call] = await call.send(self._deadline_of(call))

    async def _send_batch(self, entries: list[_Entry], may_log_in: bool) -> None:
        try:
            failures = await self._attempt_batch(entries)
        except Failure as failure:
            failures = {entry.call: failure for entry in entries}
            self._record_batch_failure(entries[0], failure)
        if not failures:
            return

        failed = [entry for entry in entries if entry.call in failures]
        for entry in failed:
            if failures[entry.call].is_transient:
                entry.router.record_failure(entry.node, failures[entry.call])
        if pushback_seconds := max(failure.pushback_seconds for failure in failures.values()):
            await self._context.sleep(min(pushback_seconds, (self._deadline_of(failed[0].call) - now()) / 3))

        refused = [entry for entry in failed if failures[entry.call].needs_login and entry.router.context.credentials]
        if may_log_in and len(refused) == len(failed) and await self._log_in(refused):
            await self.send([entry.call for entry in refused], may_log_in=False)
        else:
            await in_parallel(self._context, self._send_singly, failures, self._width)

    async def _attempt_batch(self, entries: list[_Entry]) -> dict[StoreCall[Any], Failure]:
        """Stores the results of the calls that succeed, and returns the others' failures."""
        first = entries[0]
        headers = level_headers(first.call.level) + "".join({entry.call.headers for entry in entries})
        request = Request(BATCH_PATH, _encode_batch(entries), headers=headers)
        body = encode_body(request.message)
        if len(body) > _REQUEST_BYTES_MAX:
            raise Failure("the batch is too large", Code.OUT_OF_RANGE)

        deadline = min(self._deadline_of(entry.call) for entry in entries)
        # The slot bounds the client's connections.
        slots = first.call.tokens.slots.get() if first.call.deadline is None else None
        if slots and not await slots.acquire((deadline - now()) * 0.75):
            raise Failure("the batch has found no slot", Code.RESOURCE_EXHAUSTED)
        started_at = now()
        try:
            reply = await first.router.attempt(first.node, request, body, first_attempt_seconds(deadline), deadline)
        except asyncio.CancelledError:
            first.router.record_cancellation(first.node, started_at)
            raise
        finally:
            if slots:
                slots.release()

        results = reply.message.get("results", ())
        if len(results) != len(entries):
            raise Failure("the response to a batch is incomplete")
        failures = {}
        for entry, result in zip(entries, results, strict=True):
            if failure := self._accept(entry, result, reply):
                failures[entry.call] = failure
        return failures

    def _accept(self, entry: _Entry, result: Json, batch_reply: Reply) -> Failure | None:
        call, response = entry.call, Response()
        response.headers = {b"grpc-metadata-" + name.encode(): value.encode() for name, value in result.get("metadata", {}).items()}
        if "error" in result:
            return Failure.from_object({"message": "", **result["error"]}, response)

        reply = Reply(result[_FIELDS[call.path]], response, batch_reply.sent_at, batch_reply.connection)
        entry.router.record_reply(entry.node)
        call.tokens.record_reply(call.path, entry.read_tokens, reply)
        self.results[call] = call.decode(reply)
        return None

    def _record_batch_failure(self, first: _Entry, failure: Failure) -> None:
        context = first.router.context
        if failure.lacks_path or failure.is_foreign:
            context.lacks_batches_at[first.node.address] = now()
        if isinstance(failure.__cause__, TransportTimeout):
            # A NAT that has forgotten this connection has probably forgotten the others too.
            context.pool.get().close_idle()

    async def _log_in(self, entries: list[_Entry]) -> bool:
        """Replaces expired tokens. After an error, the single calls report it."""

        async def log_in(index: int) -> None:
            entry = entries[index]
            await entry.router.log_in(entry.login_count, self._deadline_of(entry.call))

        with contextlib.suppress(ConcurError):
            await in_parallel(self._context, log_in, range(len(entries)), LOGINS_MAX)
            return True
        return False

    def _deadline_of(self, call: StoreCall[Any]) -> float:
        return call.deadline or self._started_at + call.tokens.router.context.timeout


def _encode_batch(entries: list[_Entry]) -> Json:
    requests: list[Json] = []
    # Calls that share a message object also share its encoding.
    indices: dict[int, int] = {}
    calls = []
    for call, router, _, read_tokens, _ in entries:
        index = indices.setdefault(id(call.message), len(requests))
        if index == len(requests):
            requests.append({_FIELDS[call.path]: call.message})

        fields = {"request": index, "namespace": router.namespace, "namespace_id": router.namespace_id, "read_tokens": call.tokens.to_send(read_tokens)}
        if call.revalidates is not None:
            fields["revalidate"] = call.revalidates
        if router.token != entries[0].router.token:
            fields["auth_token"] = router.token
        calls.append(fields)
    return {"requests": requests, "calls": calls}
