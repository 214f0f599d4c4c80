"""`TokenTracker` sends key-value calls with the read tokens of earlier ones.

Tokens are opaque, and only a member can merge them. A response's token covers those of its request and replaces them, so the client keeps
at most one for each concurrent call.
"""

import re

from .errors import NamespaceReplaced, PermissionDenied, Rejected, Unavailable
from .messages import decode_revision
from .router import REQUIRE_LEADER, Effect, Reply, Request, Router
from .runtime import PerProcess, now
from .status import Json

# Bounds a store's connections, and its tokens: a member accepts 100 headers.
_CALLS_MAX, TRANSACTIONS_MAX = 64, 16
_TOKEN_CHARACTERS_MAX = 32 << 10
_LEVEL = re.compile(r"strong|causal|monotonic|read-your-writes|eventual|bounded=[0-9a-z.]+")


class TokenTracker:
    def __init__(self, router: Router) -> None:
        self._router = router
        self._slots = PerProcess(lambda: router.context.runtime.semaphore(_CALLS_MAX))
        # Transactions across namespaces have their own, because all other calls may be waiting for their locks.
        self.transaction_slots = PerProcess(lambda: router.context.runtime.semaphore(TRANSACTIONS_MAX))
        self._tokens: set[str] = set()
        # A strong read replaces a token from before a restore silently. The first token is always sent, so that the next call fails.
        self._first_token = ""

    async def call(self, path: str, message: Json, effect: Effect, level: str = "strong", other_token: str = "") -> Reply:
        if not _LEVEL.fullmatch(level):
            raise ValueError(f"the level is {level!r}, but must be strong, bounded=DURATION, causal, monotonic, read-your-writes or eventual")
        slots, timeout = self._slots.get(), self._router.context.timeout
        deadline = now() + timeout
        # A write that is sent just before its deadline would have an unknown outcome.
        if not await slots.acquire(timeout * 0.75):
            raise Unavailable(f"the request timed out behind {_CALLS_MAX} concurrent calls of this store; make fewer at once")
        try:
            return await self.send(path, message, effect, deadline, level, other_token)
        finally:
            slots.release()

    async def send(self, path: str, message: Json, effect: Effect, deadline: float, level: str = "strong", other_token: str = "") -> Reply:
        """For a caller that holds a slot."""
        sent, is_local = self._tokens.copy(), level != "strong"
        headers = "\r\nconcur-token: ".join([f"concur-level: {level}", *({*sent, self._first_token, other_token} - {""})])
        headers += "\r\n" if is_local else f"\r\n{REQUIRE_LEADER}"
        reply = await self._router.call(Request(path, message, effect, headers, is_local), deadline)
        if token := reply.response.metadata(b"token"):
            self._first_token = self._first_token or token
            # In this order, another thread never sees a set that covers less.
            self._tokens.add(token)
            self._tokens.difference_update(sent - {token})
        return reply

    async def synchronize(self) -> int:
        """Returns a revision that covers all tokens. An empty transaction needs no permission and no quorum."""
        return decode_revision((await self.call("kv/txn", {}, Effect.NONE, "causal")).message)

    async def export(self) -> str:
        tokens = self._tokens.copy()
        return "".join(tokens) if len(tokens) < 2 else await self._combine("")

    async def merge(self, text: str) -> None:
        """Adds another client's tokens, which are separated by commas. A bad one is refused here, and affects no other call."""
        if not re.fullmatch(f"[0-9a-fA-F,]{{0,{_TOKEN_CHARACTERS_MAX}}}", text):
            raise ValueError("the read token is damaged; pass it on unmodified")
        if not self._first_token:
            await self.synchronize()
        try:
            for token in filter(None, text.split(",")):
                await self._combine(token)
        except NamespaceReplaced as error:
            await self.synchronize()
            raise Rejected("the read token belongs to another cluster, or is from before a restore", error.code) from None

    async def _combine(self, other_token: str) -> str:
        try:
            # Unlike a transaction, this read does not wait for the member to catch up.
            reply = await self.call("kv/range", {"key": "AA==", "count_only": True}, Effect.NONE, "eventual", other_token)
        except PermissionDenied:
            reply = await self.call("kv/txn", {}, Effect.NONE, "causal", other_token)
        return reply.response.metadata(b"token")
