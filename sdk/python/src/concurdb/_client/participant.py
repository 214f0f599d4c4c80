"""`Participant` makes the calls of transactions to one store, and caches its ticket."""

import math
from dataclasses import dataclass, replace

from .._error import ConcurError
from .coordinator import Answer, Call, Outcome
from .errors import NamespaceReplaced, OutcomeUnknown, Rejected, Unavailable
from .location import MemberRouter
from .messages import Range, RangeResult, Txn, decode_range, select_span
from .page_size import ROUND_BYTES, next_page_keys, page_header
from .read_tokens import TokenTracker, decode_history
from .rounds import StoreCall
from .router import Effect, Reply
from .runtime import PerProcess, now
from .status import Code, Json
from .write_claims import WriteClaims

_SNAPSHOT_LEVEL, _RESPONSE_LIMIT_LEVEL = 6, 7
# Larger values are better read singly, because a member streams those answers.
_BATCH_LIMIT_HEADER = f"grpc-metadata-concur-response-bytes-max: {1 << 20}\r\n"
_TICKET_REUSE_SECONDS = 10
# A snapshot is read in pages only if it is large, which may be because its values are.
_FIRST_PAGE_KEYS = 16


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

    def begin_call(self, is_function: bool, deadline: float) -> StoreCall[Ticket]:
        """A function needs no scope, but it needs guards, which earlier releases would ignore."""

        def outdated_error() -> ConcurError:
            return Rejected(f"`run` needs feature level {_SNAPSHOT_LEVEL}; upgrade every member first", Code.FAILED_PRECONDITION, "NOT_READY")

        def decode(reply: Reply) -> Ticket:
            message, feature_level = reply.message, reply.message.get("feature_level", 0)
            if is_function and feature_level < _SNAPSHOT_LEVEL:
                raise self.with_name(outdated_error())
            self.ticket = ticket = Ticket(message["ticket"], feature_level, message.get("per_key", False), "scope" in message, reply.sent_at)
            return ticket

        def decode_error(error: ConcurError) -> Ticket:
            self.ticket = None
            needs_scope = isinstance(error, Rejected) and error.reason == "NOT_READY"
            raise self.with_name(outdated_error() if is_function and needs_scope else error) from None

        return StoreCall(self.tokens, "concur/txn/begin", {"any_namespace": is_function}, decode, deadline=deadline, decode_error=decode_error)

    def step_call(self, call: Call, request: Json, effect: Effect, deadline: float) -> StoreCall[Answer]:
        """It also sets the answer of `call`, which an interrupted round needs."""

        def decode(reply: Reply) -> Answer:
            call.answer = self._decode_answer(call, reply)
            return call.answer

        def decode_error(error: ConcurError) -> Answer:
            # Later transactions then fail before they lock anything elsewhere.
            self.ticket = None
            call.answer = _decode_error(call, error)
            return call.answer

        return StoreCall(self.tokens, f"concur/txn/{call.method}", request, decode, effect, deadline=deadline, decode_error=decode_error)

    def _decode_answer(self, call: Call, reply: Reply) -> Answer:
        outcome = _decode_outcome(call.method, reply.message)
        if outcome is Outcome.UNKNOWN:
            self.ticket = None
        elif (ticket := self.ticket) and ticket.has_snapshots and "ticket" in reply.message:
            self.ticket = replace(ticket, text=reply.message["ticket"], requested_at=reply.sent_at)
        return Answer(outcome, call.part, {**reply.message, "unconfirmed": reply.response.metadata(b"unconfirmed")})

    def range_call(self, request: Json, level: str = "strong", headers: str = "") -> StoreCall[RangeResult]:
        return StoreCall(self.tokens, "kv/range", request, self._decode_range, level=level, headers=headers)

    def ranges_call(self, queries: list[Range]) -> StoreCall[list[RangeResult] | None]:
        """Makes strong reads at one instant. Its result is None if the store refuses several reads, as it does if their answer is large."""

        def decode(reply: Reply) -> list[RangeResult]:
            if len(queries) == 1:
                return [self._decode_range(reply)]
            responses = zip(queries, self.check_history(reply)["responses"], strict=True)
            return [query.decode(response["response_range"]) for query, response in responses]

        def decode_error(error: ConcurError) -> None:
            if not isinstance(error, Rejected):
                raise error

        if len(queries) == 1:
            return StoreCall(self.tokens, "kv/range", queries[0].encode(), decode)
        return StoreCall(self.tokens, "kv/txn", Txn(success=queries).encode(), decode, headers=_BATCH_LIMIT_HEADER, decode_error=decode_error)

    def _decode_range(self, reply: Reply) -> RangeResult:
        return decode_range(self.check_history(reply))

    def check_history(self, reply: Reply) -> Json:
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
        page = await self._read_page(query)
        items, count = list(page), page.count

        while page.more and page.items and len(items) < limit:
            page_keys = next_page_keys(page.items, ROUND_BYTES)
            query = replace(query, end=items[-1].key) if query.reverse else replace(query, key=items[-1].key + b"\0")
            try:
                page = await self._read_page(replace(query, limit=min(page_keys, limit - len(items))))
            except Rejected:
                # Large values after small ones can exceed the size limit.
                page = await self._read_page(replace(query, limit=min(_FIRST_PAGE_KEYS, limit - len(items))))
            items += page
        return RangeResult(items, count, page.more, revision)

    async def _read_page(self, query: Range) -> RangeResult:
        return await self.range_call(query.encode(), headers=page_header(ROUND_BYTES)).send()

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
