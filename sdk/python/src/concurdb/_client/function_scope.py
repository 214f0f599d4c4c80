"""`FunctionScope` notices when a transaction function gets in its own way.

A plain write of a key that the function has read makes it run again, and so write again. Another
transaction that it starts would wait for the function's own turn. Only calls in the function's own
thread or task count, because any other may be an independent writer.
"""

import asyncio
import contextlib
import contextvars
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence

from .errors import Rejected
from .messages import Delete, DeleteResult, Operation, Put, Span, Txn, TxnResult, step_span
from .participant import Participant
from .status import Code
from .tracked_part import TrackedPart

_scopes = contextvars.ContextVar[tuple["FunctionScope", ...]]("concurdb_function_scopes", default=())


class FunctionScope:
    """One run of a function. `turn` has the parts that are reserved for it."""

    def __init__(self, parts: Mapping[Participant, TrackedPart], turn: Mapping[Participant, Txn]) -> None:
        self._parts, self._turn, self._owner = parts, turn, _current_caller()
        self.has_overwritten_reads = False

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        outer_scopes = _scopes.get()
        _scopes.set((*outer_scopes, self))
        try:
            yield
        finally:
            # The garbage collector may close a coroutine in another context.
            if self in _scopes.get():
                _scopes.set(outer_scopes)

    def has_read(self, store: Participant, steps: Sequence[Operation]) -> bool:
        """Whether the function has read a key that these steps write."""
        parts = [part for other, part in list(self._parts.items()) if other.is_same_namespace(store)]
        read_spans = [condition._span() for part in parts for condition in part.conditions]
        return _overlap(_written_spans(steps), read_spans)

    def has_reserved(self, store: Participant, txn: Txn) -> bool:
        """Whether this part must wait for the function's turn to end."""
        return any(
            _overlap(_written_spans(txn.success), _used_spans(reserved))
            or _overlap(_written_spans(reserved.success), _used_spans(txn))
            for other, reserved in self._turn.items()
            if other.is_same_namespace(store)
        )


def record_writes(store: Participant, steps: Sequence[Operation]) -> None:
    """Records applied writes, which are no part of any function that is running in the caller."""
    for scope in _own_scopes():
        scope.has_overwritten_reads |= scope.has_read(store, steps)


def record_txn(store: Participant, txn: Txn, result: TxnResult) -> None:
    if not _scopes.get():
        return
    for step, outcome in zip(txn.success if result else txn.failure, result.results, strict=True):
        if isinstance(step, Txn) and isinstance(outcome, TxnResult):
            record_txn(store, step, outcome)
        elif not isinstance(outcome, DeleteResult) or outcome.count:
            record_writes(store, [step])


def check_nested_function(store: Participant, txn: Txn) -> None:
    """Refuses the part of an inner function that would make an outer one run again."""
    if any(scope.has_read(store, txn.success) for scope in _own_scopes()):
        raise _nesting_error()


def check_nested_commit(store: Participant, txn: Txn) -> None:
    """Refuses a part that would wait for the function that has started it."""
    if any(scope.has_reserved(store, txn) for scope in _own_scopes()):
        raise _nesting_error()


def is_inside_function() -> bool:
    return bool(_own_scopes())


def _nesting_error() -> Rejected:
    return Rejected(
        "a transaction inside a transaction function uses that function's keys, and would wait for it; "
        "use the function's argument instead",
        Code.FAILED_PRECONDITION,
    )


def _own_scopes() -> list[FunctionScope]:
    """A task or a thread may inherit the context of the function that has started it."""
    return [scope for scope in _scopes.get() if scope._owner == _current_caller()]


def _current_caller() -> tuple[int, object]:
    try:
        return threading.get_ident(), asyncio.current_task()
    except RuntimeError:
        return threading.get_ident(), None


def _written_spans(steps: Iterable[Operation]) -> list[Span]:
    return [step_span(step) for step in steps if isinstance(step, Put | Delete)]


def _used_spans(txn: Txn) -> list[Span]:
    compared = [condition._span() for condition in txn.compare]
    return compared + [step_span(step) for step in txn.success if not isinstance(step, Txn)]


def _overlap(first: list[Span], second: list[Span]) -> bool:
    """Either list may have thousands of single keys, but has few ranges."""
    first_ranges, second_ranges = ([span for span in spans if span.end] for spans in (first, second))
    return (
        not (set(first) - set(first_ranges)).isdisjoint(second)
        or any(wide.overlaps(span) for wide in first_ranges for span in second)
        or any(wide.overlaps(span) for wide in second_ranges for span in first)
    )
