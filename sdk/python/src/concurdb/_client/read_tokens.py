"""`TokenTracker` sends key-value calls with the read tokens of earlier ones.

Tokens are opaque, and only a member can merge them. A response's token covers those of its request and replaces them, so the client keeps
at most one for each concurrent call. If they do not fit in one request, further requests first *fold* them into one.
Omitting some would let a write overtake an earlier one in a namespace that is ordered per key.
"""

import math
import re
from collections.abc import Awaitable, Callable, Iterable
from functools import partial

from .errors import NamespaceReplaced, ReadOnly, Rejected, Unavailable
from .messages import decode_revision
from .packed_range import ACCEPT_PACKED_RANGE
from .parallel import in_parallel
from .router import REQUIRE_LEADER, Effect, Reply, Request, Router
from .runtime import PerProcess, now
from .status import Json

# Bounds a store's connections, and its tokens: a member accepts 100 headers.
_CALLS_MAX, TRANSACTIONS_MAX = 64, 16
_TOKEN_CHARACTERS_MAX = 32 << 10
# A member accepts 32 KiB of headers, and HAProxy half as much.
_BATCH_CHARACTERS_MAX = 14 << 10
_LEVEL = re.compile(r"strong|causal|monotonic|read-your-writes|eventual|bounded=[0-9a-z.]+")


class TokenTracker:
    def __init__(self, router: Router) -> None:
        self.router = router
        self.slots = PerProcess(lambda: router.context.runtime.semaphore(_CALLS_MAX))
        # Transactions across namespaces have their own, because all other calls may be waiting for their locks.
        self.transaction_slots = PerProcess(lambda: router.context.runtime.semaphore(TRANSACTIONS_MAX))
        self._tokens: set[str] = set()
        # A strong read replaces a token from before a restore silently. The first token is always sent, so that the next call fails.
        self._first_token = ""
        # The history in which the store was first used, if its members name it.
        self.history: int | None = None
        self._fold_mutex = PerProcess(lambda: router.context.runtime.semaphore(1))
        # The result of the last fold, which covers the calls that had ended at its start.
        self._folded, self._fold_started_at = "", -math.inf

    async def call(
        self, path: str, message: Json, effect: Effect, level: str = "strong", other_token: str = "", headers: str = "", deadline: float | None = None
    ) -> Reply:
        slots, started_at = self.slots.get(), now()
        deadline = deadline or started_at + self.router.context.timeout
        # A write that is sent just before its deadline would have an unknown outcome.
        if not await slots.acquire(max(deadline - started_at, 0) * 0.75):
            raise Unavailable(f"the request timed out behind {_CALLS_MAX} concurrent calls of this store; make fewer at once")
        try:
            return await self.send(path, message, effect, deadline, level, other_token, headers)
        finally:
            slots.release()

    async def send(
        self, path: str, message: Json, effect: Effect, deadline: float, level: str = "strong", other_token: str = "", headers: str = ""
    ) -> Reply:
        """For a caller that holds a slot."""
        tokens, started_at = self._tokens.copy(), now()
        batch_size = _batch_size({*tokens, other_token})
        if len(tokens) > batch_size:
            mutex = self._fold_mutex.get()
            if not await mutex.acquire((deadline - started_at) * 0.75):
                raise Unavailable("the request timed out while this store merged its read tokens; make fewer calls at once")
            try:
                if batch_size == 0:
                    # Two such tokens could never be merged, so the calls take turns.
                    return await self._send_with({await self._fold(deadline)}, path, message, effect, deadline, level, headers, other_token)
                if self._fold_started_at <= started_at:
                    self._fold_started_at, self._folded = now(), await self._fold(deadline)
                tokens = {self._folded}
            finally:
                mutex.release()
        return await self._send_with(tokens, path, message, effect, deadline, level, headers, other_token)

    async def _send_with(
        self, sent: set[str], path: str, message: Json, effect: Effect, deadline: float, level: str, headers: str = "", other_token: str = ""
    ) -> Reply:
        sent = {*sent, other_token}
        headers += level_headers(level) + "".join([f"concur-token: {token}\r\n" for token in self.to_send(sent)])
        if path == "kv/range":
            headers += ACCEPT_PACKED_RANGE
        request = Request(path, message, effect, headers, self.is_local(path, level), has_foreign_token=bool(other_token))
        reply = await self.router.call(request, deadline)
        self.record_reply(path, sent, reply)
        return reply

    def for_one_request(self) -> set[str] | None:
        """Returns the present tokens, unless they must be folded first."""
        tokens = self._tokens.copy()
        return tokens if not tokens or len(tokens) <= _batch_size(tokens) else None

    def to_send(self, tokens: set[str]) -> list[str]:
        # An empty token tells the member that this client keeps one, so that its first causal read need not be strong.
        return list({*tokens, self._first_token} - {""}) or [""]

    def is_local(self, path: str, level: str) -> bool:
        """Whether the nearest member can serve a call alone."""
        return level != "strong" or (path == "kv/range" and self.router.has_local_reads)

    def record_reply(self, path: str, sent: set[str], reply: Reply) -> None:
        if path == "kv/range":
            self.router.has_local_reads = bool(reply.response.metadata(b"local-reads"))
        if token := reply.response.metadata(b"token"):
            self._first_token = self._first_token or token
            # In this order, another thread never sees a set that covers less.
            self._tokens.add(token)
            self._tokens.difference_update(sent - {token})
        if self.history is None:
            self.history = decode_history(reply)

    async def synchronize(self) -> int:
        """Returns a revision that covers all tokens. An empty transaction needs no permission and no quorum."""
        return decode_revision((await self.call("kv/txn", {}, Effect.NONE, "causal")).message)

    async def export(self) -> str:
        tokens = self._tokens.copy()
        return "".join(tokens) if len(tokens) < 2 else await _combine(self.call)

    async def merge(self, text: str) -> None:
        """Adds another client's tokens, which are separated by commas. A bad one is refused here, and affects no other call."""
        if not re.fullmatch(f"[0-9a-fA-F,]{{0,{_TOKEN_CHARACTERS_MAX}}}", text):
            raise ValueError("the read token is damaged; pass it on unmodified")
        if not self._first_token:
            await self.synchronize()
        try:
            for token in filter(None, text.split(",")):
                await _combine(partial(self.call, other_token=token))
        except NamespaceReplaced as error:
            await self.synchronize()
            raise Rejected("the read token belongs to another cluster, or is from before a restore", error.code) from None

    async def _fold(self, deadline: float) -> str:
        async def combine(batch: tuple[str, ...]) -> str:
            return batch[0] if len(batch) == 1 else await _combine(partial(self._send_with, set(batch), deadline=deadline))

        tokens = tuple(self._tokens)
        while len(tokens) > 1:
            size = max(_batch_size(tokens), 2)
            batches = [tokens[start : start + size] for start in range(0, len(tokens), size)]
            combined = await in_parallel(self.router.context, combine, batches)
            tokens = tuple(set(combined.values()))
        return "".join(tokens)


def level_headers(level: str) -> str:
    if level == "strong":
        # A local read still needs a quorum within its lease, so a member that is cut off must refuse it.
        return f"concur-level: strong\r\n{REQUIRE_LEADER}"
    if not _LEVEL.fullmatch(level):
        raise ValueError(f"the level is {level!r}, but must be strong, bounded=DURATION, causal, monotonic, read-your-writes or eventual")
    return f"concur-level: {level}\r\n"


def decode_history(reply: Reply) -> int | None:
    return int(text) if (text := reply.response.metadata(b"history")) else None


async def read_history(router: Router, deadline: float | None = None) -> int | None:
    """Returns the namespace's present history, if its members name it. An empty transaction needs no permission and no quorum."""
    try:
        return decode_history(await router.call(Request("kv/txn", {}, headers="concur-level: eventual\r\n"), deadline))
    except ReadOnly:
        # A shard whose keys have moved refuses every read.
        return None


def _batch_size(tokens: Iterable[str]) -> int:
    """How many such tokens fit in one request."""
    longest = max(map(len, tokens))
    return min(_BATCH_CHARACTERS_MAX // max(longest, 1), _CALLS_MAX + TRANSACTIONS_MAX)


async def _combine(send: Callable[..., Awaitable[Reply]]) -> str:
    """Returns one token that covers those that `send` attaches."""
    try:
        # Unlike a transaction, this read does not wait for the member to catch up.
        reply = await send("kv/range", {"key": "AA==", "count_only": True}, Effect.NONE, level="eventual")
    except Rejected:
        # The user may lack the permission for that key, and a shard may not own it.
        reply = await send("kv/txn", {}, Effect.NONE, level="causal")
    return reply.response.metadata(b"token")
