"""`Participant` makes the calls of transactions to one store, and caches its ticket."""

import math
from dataclasses import dataclass, replace

from .._error import ConcurError
from .coordinator import Answer, Call, Outcome
from .errors import NamespaceReplaced, OutcomeUnknown, Rejected, Unavailable
from .location import MemberRouter
from .messages import Range, RangeResult, Txn, select_span
from .read_tokens import TokenTracker, decode_history
from .router import Effect, Reply
from .runtime import PerProcess, now
from .status import Code, Json
from .write_claims import WriteClaims

_SNAPSHOT_LEVEL, _RESPONSE_LIMIT_LEVEL = 6, 7
# Larger values are better read singly, because a member streams those answers.
_BATCH_LIMIT_HEADER = f"grpc-metadata-concur-response-bytes-max: {1 << 20}\r\n"
_TICKET_REUSE_SECONDS = 10
_FIRST_PAGE_KEYS, _PAGE_KEYS_MAX, _PAGE_GROWTH_MAX, _PAGE_BYTES = 16, 10_000, 4, 1 << 20


@dataclass(frozen=True, slots=True)
class Ticket:
    text: str
    feature_level: int
    is_per_key: bool
    is_in_scope: bool
    requested_at: float

    @property
    def has_snapshots(self) -> bool:
        return self.feature_level >= _SNAPSHOT_LEVEL

    @property
    def has_response_limits(self) -> bool:
        return self.feature_level >= _RESPONSE_LIMIT_LEVEL


class Participant:
    def __init__(self, router: MemberRouter, tokens: TokenTracker) -> None:
        self.name, self.id, self.router, self.tokens = router.namespace, router.namespace_id, router, tokens
        self.ticket: Ticket | None = None
        # Whether one of the program's calls has failed because this history has ended.
        self.is_break_reported = False
        self.claims = PerProcess(lambda: WriteClaims(router.context.runtime))

    def cached_ticket(self, is_home: bool, is_function: bool) -> Ticket | None:
        """Only a home needs a recent ticket. A store without snapshots may have been upgraded."""
        if not (ticket := self.ticket) or not (ticket.has_snapshots if is_function else ticket.is_in_scope):
            return None
        seconds_max = _TICKET_REUSE_SECONDS if is_home or not ticket.has_snapshots else math.inf
        return ticket if now() - ticket.requested_at < seconds_max else None

    async def begin(self, is_function: bool, deadline: float) -> Ticket:
        """A function needs no scope, but it needs guards, which earlier releases would ignore."""
        outdated = Rejected(f"`run` needs feature level {_SNAPSHOT_LEVEL}; upgrade every member first", Code.FAILED_PRECONDITION, "NOT_READY")
        try:
            message, _, sent_at, _ = await self.tokens.send("concur/txn/begin", {"any_namespace": is_function}, Effect.NONE, deadline)
        except ConcurError as error:
            self.ticket = None
            needs_scope = isinstance(error, Rejected) and error.reason == "NOT_READY"
            raise self.with_name(outdated if is_function and needs_scope else error) from None

        feature_level = message.get("feature_level", 0)
        if is_function and feature_level < _SNAPSHOT_LEVEL:
            raise self.with_name(outdated)
        self.ticket = ticket = Ticket(message["ticket"], feature_level, message.get("per_key", False), "scope" in message, sent_at)
        return ticket

    async def call(self, call: Call, request: Json, effect: Effect, deadline: float) -> Answer:
        try:
            reply = await self.tokens.send(f"concur/txn/{call.method}", request, effect, deadline)
        except ConcurError as error:
            # Later transactions then fail before they lock anything elsewhere.
            self.ticket = None
            return _decode_error(call, error)

        outcome = _decode_outcome(call.method, reply.message)
        if outcome is Outcome.UNKNOWN:
            self.ticket = None
        elif (ticket := self.ticket) and ticket.has_snapshots and "ticket" in reply.message:
            self.ticket = replace(ticket, text=reply.message["ticket"], requested_at=reply.sent_at)
        return Answer(outcome, call.part, {**reply.message, "unconfirmed": reply.response.metadata(b"unconfirmed")})

    async def read(self, query: Range, level: str = "strong") -> RangeResult:
        return query.decode(await self.read_message(query.encode(), level))

    async def read_batch(self, queries: list[Range]) -> list[RangeResult]:
        """Makes strong reads at one instant. Raises `Rejected` if their answer is large."""
        reply = await self.tokens.call("kv/txn", Txn(success=queries).encode(), Effect.NONE, headers=_BATCH_LIMIT_HEADER)
        responses = zip(queries, self._check_history(reply)["responses"], strict=True)
        return [query.decode(response["response_range"]) for query, response in responses]

    async def revalidate(self, query: Range, revision: int) -> bool:
        """Returns whether the store confirms that no key of the range has been written or deleted since the revision."""
        # A member that ignores the header then sends no keys.
        request = replace(query, count_only=True).encode()
        reply = await self.tokens.call("kv/range", request, Effect.NONE, headers=f"grpc-metadata-concur-revalidate: {revision}\r\n")
        return query.decode(self._check_history(reply)).revision == revision

    async def read_message(self, request: Json, level: str = "strong") -> Json:
        return self._check_history(await self.tokens.call("kv/range", request, Effect.NONE, level))

    def _check_history(self, reply: Reply) -> Json:
        """Fails in another history than that of the earlier calls, because revisions repeat there."""
        if decode_history(reply) not in (None, self.tokens.history):
            self.router.is_replaced = True
            raise NamespaceReplaced(f"the namespace {self.name!r} was restored; read the keys again", Code.NOT_FOUND, "NAMESPACE_REPLACED")
        return reply.message

    async def read_ttl(self, lease: int) -> int:
        """A lease that has just ended counts as one second. Its keys are gone, so the reader runs again."""
        reply = await self.tokens.call("lease/timetolive", {"ID": lease}, Effect.NONE)
        return max(int(reply.message.get("TTL", 0)), 1)

    async def read_at(self, query: Range, revision: int) -> RangeResult:
        """Reads a range of any size from the history. Each page has its own timeout."""
        span, limit = select_span(query.key, query.end, query.prefix), query.limit if query.limit > 0 else 1 << 63
        query = replace(query, key=span.key, end=span.end or None, prefix=None, revision=revision, limit=min(limit, _FIRST_PAGE_KEYS))
        page = await self.read(query)
        items, count = list(page), page.count

        while page.more and page.items and len(items) < limit:
            page_bytes = sum(len(item.key) + len(item.value) for item in page)
            page_keys = min(max(len(page) * _PAGE_BYTES // page_bytes, 1), len(page) * _PAGE_GROWTH_MAX, _PAGE_KEYS_MAX)
            query = replace(query, end=items[-1].key) if query.reverse else replace(query, key=items[-1].key + b"\0")
            try:
                page = await self.read(replace(query, limit=min(page_keys, limit - len(items))))
            except Rejected:
                # Large values after small ones can exceed the size limit.
                page = await self.read(replace(query, limit=min(_FIRST_PAGE_KEYS, limit - len(items))))
            items += page
        return RangeResult(items, count, page.more, revision)

    def is_same_namespace(self, other: Participant) -> bool:
        """A program may open a namespace twice. Two clusters may have the same names and ids."""
        if (self.name, self.id) != (other.name, other.id):
            return False
        addresses = {node.address for node in self.router.nodes}
        return any(node.address in addresses for node in other.router.nodes)

    def with_name(self, error: ConcurError) -> ConcurError:
        error.args = (f"namespace {self.name}: {error}",)
        return error


def _decode_outcome(method: str, message: Json) -> Outcome:
    if method in ("resolve", "release") or message.get("outcome") in ("PREPARED", "COMMITTED"):
        return Outcome.OK
    if method in ("reserve", "unlock"):
        return Outcome.OK if message.get("reserved") or message.get("held") else Outcome.CONFLICT
    return Outcome[message.get("outcome", "UNKNOWN")]


def _decode_error(call: Call, error: ConcurError) -> Answer:
    if call.method == "commit" and isinstance(error, Unavailable):
        return Answer(Outcome.UNSENT, call.part, error=error)

    # The coordinator finds out what was applied, and then reports the error that the router has wrapped.
    if isinstance(error, OutcomeUnknown) and isinstance(error.__context__, ConcurError):
        error = error.__context__
    return Answer(Outcome.UNAVAILABLE if isinstance(error, Unavailable) else Outcome.REFUSED, call.part, error=error)
