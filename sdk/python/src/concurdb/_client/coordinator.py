"""`Coordinator` is the client's side of a transaction, as rounds of calls, without I/O.

It is a port of `concur_kv::cross_txn::Coordinator`, whose traces it replays from `tests/sdk/coordinator.txt`. It leaves locks behind only if
the transaction writes, and its commit may have reached a home that does not answer.
"""

import enum
import random
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass, field, replace

from .._error import ConcurError
from .errors import Rejected
from .messages import Range, Txn
from .status import Code, Json

_UNAVAILABLE_BACKOFF_MS = _RESERVATION_DELAY_MS = 100
# A reservation lasts for two election timeouts.
_RENEWAL_INTERVAL_MS, _TURN_WAIT_MS_MAX = 500, 1000
_BACKOFF_DOUBLINGS_MAX = 5
# Later retries also back off, in case the member that grants turns is behind.
_PROMPT_RETRIES_MAX = 2
_RESOLVE_ROUNDS_MAX = 3


class Mode(enum.Enum):
    # A store lacks snapshots and turns.
    LEGACY = enum.auto()
    PLAIN = enum.auto()
    # After a conflict or a false condition, the coordinator waits for its turn and stops, so that a function can run again.
    FUNCTION = enum.auto()


class Outcome(enum.Enum):
    OK = enum.auto()
    CONDITION_FAILED = enum.auto()
    CONFLICT = enum.auto()
    ABORTED = enum.auto()
    UNKNOWN = enum.auto()
    REFUSED = enum.auto()
    UNAVAILABLE = enum.auto()
    # No copy of a commit can have had an effect.
    UNSENT = enum.auto()


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of a call, or of the transaction, and the index of the part that caused it."""

    outcome: Outcome
    part: int
    message: Json = field(default_factory=dict)
    error: ConcurError | None = None


@dataclass(eq=False, slots=True)
class Call:
    """A call under `concur/txn/`. The driver adds the id, the age and the part to its fields, and sets the answer if one arrives."""

    method: str
    part: int
    fields: Json = field(default_factory=dict)
    answer: Answer | None = None


class NewAttempt:
    """The following calls need a new id. The transaction holds no lock, so the driver may also stop here."""


# The calls of a list are parallel, and a number is a pause in milliseconds.
Step = list[Call] | float | NewAttempt
type Steps[T] = Generator[Step, None, T]


class Coordinator:
    """The driver performs each of `steps`, and then updates `elapsed_ms`. It is safe to abandon a round, whose calls then count as lost."""

    def __init__(self, parts: Sequence[Txn], home: int, mode: Mode, timeout_ms: int, has_turn: bool) -> None:
        self.home, self.mode, self.timeout_ms, self.elapsed_ms = home, mode, timeout_ms, 0
        self.is_read_only = all(part.is_read_only() for part in parts)
        self.is_snapshot = self.is_read_only and mode is not Mode.LEGACY
        self._has_reads = [any(isinstance(step, Range) for step in part.success) for part in parts]
        self._indexes = range(len(parts))
        self.is_cancelled, self._retry_count, self._renews_at_ms = False, 0, 0
        self._has_awaited_turn = False
        # Skips the first attempt, which would conflict.
        self.starts_in_queue = False

        # The stores that may hold a reservation. If any remain at the end, the function has its turn.
        self.reserved = set(self._indexes if has_turn else ())
        # The stores that may hold this attempt's locks. After a commit, those that have not confirmed it.
        self.holders: list[int] = []
        # The fields of each store's replies in this attempt.
        self.messages: list[Json] = []
        self.result = Answer(Outcome.UNKNOWN, home)
        self.steps = self._run()

    def cancel(self) -> None:
        """Makes the remaining steps only release locks, and complete a commit that has been sent."""
        self.is_cancelled, self.timeout_ms = True, 0

    def _run(self) -> Steps[None]:
        while True:
            yield NewAttempt()
            skips_attempt = self.is_cancelled or (self.starts_in_queue and self._retry_count == 0)
            self.result = Answer(Outcome.CONFLICT, self.home) if skips_attempt else (yield from self._attempt())
            if self._is_late() or not (self.result.outcome is Outcome.UNAVAILABLE or self._should_queue(self.result)):
                break

            self._retry_count += 1
            failure = (yield from self._queue()) if self._should_queue(self.result) else self.result
            if not failure and self.mode is Mode.FUNCTION:
                return
            if failure and failure.outcome is Outcome.UNAVAILABLE:
                failure = yield from self._await_store(failure)
            if failure:
                self.result = failure
                break
        yield from _send(self._take_releases())

    def _attempt(self) -> Steps[Answer]:
        method = "lock" if self.is_snapshot else "prepare"
        answers = yield from _send([Call(method, part) for part in self._indexes if self.is_snapshot or part != self.home])
        self.messages = [{} for _ in self._indexes]
        # After a rejection, an earlier copy of the call may still hold the lock.
        declined = (Outcome.CONDITION_FAILED, Outcome.CONFLICT)
        self.holders = [answer.part for answer in answers if len(self._indexes) > 1 and answer.outcome not in declined]

        failure = _most_serious(map(self._record_vote, answers))
        if failure or self.is_cancelled:
            # Without a commit the attempt cannot take effect, so the home need not know.
            result = failure or Answer(Outcome.CONFLICT, self.home)
        elif self.is_snapshot:
            return (yield from self._unlock())
        else:
            result = yield from self._decide([answer.message["vote"] for answer in answers])

        if result.outcome is not Outcome.UNKNOWN:
            yield from self._resolve(result)
        return result

    def _record_vote(self, answer: Answer) -> Answer:
        self.messages[answer.part] |= answer.message
        has_history = "revision" in answer.message
        return answer if has_history else self._require_reads(answer)

    def _require_reads(self, answer: Answer) -> Answer:
        if answer.outcome is not Outcome.OK or answer.message.get("reads") or not self._has_reads[answer.part]:
            return answer
        return Answer(Outcome.REFUSED, answer.part, error=Rejected("the reads exceed the size limit; read fewer keys", Code.RESOURCE_EXHAUSTED))

    def _unlock(self) -> Steps[Answer]:
        unlocks = [Call("unlock", part, {"vote": self.messages[part]["vote"]}) for part in self.holders]
        answers = yield from _send(unlocks + self._take_releases())
        self.holders = []
        return _most_serious(answers[: len(unlocks)]) or Answer(Outcome.OK, self.home)

    def _decide(self, votes: list[str]) -> Steps[Answer]:
        [decision] = yield from _send([Call("commit", self.home, {"votes": votes})])
        failure = decision if decision.outcome is Outcome.REFUSED else replace(decision, outcome=Outcome.UNAVAILABLE)
        if decision.outcome in (Outcome.UNAVAILABLE, Outcome.REFUSED) and not self.is_read_only:
            # Another copy of the commit may still succeed.
            decision = yield from self._abort()

        match decision.outcome:
            case Outcome.OK:
                self.messages[self.home] = decision.message
                if self.mode is not Mode.LEGACY:
                    self.reserved.discard(self.home)
                return self._require_reads(decision) if self.is_read_only else decision
            case Outcome.UNKNOWN if self.is_read_only:
                # The ticket is invalid, so a retry would fail too.
                self.cancel()
            case Outcome.UNKNOWN | Outcome.CONDITION_FAILED | Outcome.CONFLICT:
                return decision
        return failure

    def _abort(self) -> Steps[Answer]:
        while True:
            [answer] = yield from _send([Call("abort", self.home)])
            if answer.outcome not in (Outcome.UNAVAILABLE, Outcome.REFUSED):
                return answer
            if answer.outcome is Outcome.REFUSED or self._is_late():
                return replace(answer, outcome=Outcome.UNKNOWN)
            yield _UNAVAILABLE_BACKOFF_MS

    def _resolve(self, result: Answer) -> Steps[None]:
        has_committed = result.outcome is Outcome.OK
        fields = {"votes": result.message.get("votes", [])} if has_committed else {}
        for _ in range(_RESOLVE_ROUNDS_MAX):
            calls = [Call("unlock" if self.is_snapshot else "resolve", part, fields) for part in self.holders]
            answers = yield from _send(calls if self._should_queue(result) else calls + self._take_releases())

            self.holders = []
            for answer in answers[: len(calls)]:
                if answer.outcome is Outcome.OK:
                    self.messages[answer.part] |= answer.message
                elif answer.outcome is Outcome.UNAVAILABLE or has_committed:
                    self.holders.append(answer.part)
            if self._is_late():
                break

    def _queue(self) -> Steps[Answer | None]:
        """Returns None at the transaction's turn. A rejection counts as a turn, so that the next attempt reports it."""
        conflict = Answer(Outcome.CONFLICT, self.result.part)
        if self.mode is not Mode.LEGACY and self._retry_count > _PROMPT_RETRIES_MAX:
            yield self._backoff_ms()

        while True:
            if self._needs_reservation():
                self.reserved, self._renews_at_ms = set(self._indexes), self.elapsed_ms + _RENEWAL_INTERVAL_MS
                answers = yield from _send([Call("reserve", part) for part in self._indexes])
                if failure := conflict if self._is_late() else _find(answers, Outcome.CONFLICT) or _find(answers, Outcome.UNAVAILABLE):
                    return failure
            if self.mode is Mode.LEGACY:
                yield self._backoff_ms()
                return None

            self._has_awaited_turn = True
            wait_ms = min(_TURN_WAIT_MS_MAX if self.reserved else _RESERVATION_DELAY_MS, max(self.timeout_ms - self.elapsed_ms, 0))
            fields = {"wait_ms": wait_ms, "checks_conditions": self.mode is Mode.PLAIN}
            answers = yield from _send([Call("await", part, fields) for part in self._indexes])
            failure = _find(answers, Outcome.CONDITION_FAILED) or (conflict if self._is_late() else _find(answers, Outcome.UNAVAILABLE))
            if failure or not _find(answers, Outcome.CONFLICT):
                return failure

    def _needs_reservation(self) -> bool:
        """A first conflict reserves nothing unless a function runs again, because the winner usually makes a condition false."""
        has_waited = self._has_awaited_turn or (self.mode is Mode.LEGACY and self.elapsed_ms >= _RESERVATION_DELAY_MS)
        return (has_waited or self.mode is Mode.FUNCTION) and self.elapsed_ms >= self._renews_at_ms

    def _await_store(self, failure: Answer) -> Steps[Answer | None]:
        """Returns None once the store answers. A release serves as the probe, because it needs a quorum and leaves nothing behind."""
        while not self._is_late():
            yield _UNAVAILABLE_BACKOFF_MS
            self.reserved.discard(failure.part)
            answer, *_ = yield from _send([Call("release", failure.part), *self._take_releases()])
            if answer.outcome is not Outcome.UNAVAILABLE and not self._is_late():
                return None
        return failure

    def _take_releases(self) -> list[Call]:
        releases = [Call("release", part) for part in sorted(self.reserved)]
        self.reserved, self._renews_at_ms = set(), 0
        return releases

    def _should_queue(self, result: Answer) -> bool:
        return result.outcome is Outcome.CONFLICT or (self.mode is Mode.FUNCTION and result.outcome is Outcome.CONDITION_FAILED)

    def _backoff_ms(self) -> float:
        return random.uniform(0, 1 << min(self._retry_count, _BACKOFF_DOUBLINGS_MAX))

    def _is_late(self) -> bool:
        return self.elapsed_ms >= self.timeout_ms


def _send(calls: list[Call]) -> Steps[list[Answer]]:
    if calls:
        yield calls
    return [call.answer or Answer(Outcome.UNAVAILABLE, call.part) for call in calls]


def _find(answers: list[Answer], outcome: Outcome) -> Answer | None:
    return next((answer for answer in answers if answer.outcome is outcome), None)


def _most_serious(answers: Iterable[Answer]) -> Answer | None:
    """The first final failure, or else the first outage, or else a conflict."""
    failures = [answer for answer in answers if answer.outcome is not Outcome.OK]
    return min(failures, key=lambda failure: (failure.outcome is Outcome.CONFLICT, failure.outcome is Outcome.UNAVAILABLE), default=None)
