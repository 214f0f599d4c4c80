"""`TrackedPart` turns the reads and writes of a transaction function in one store into conditions and operations.

The function reads current data without locks. The conditions hold only if every read would still give the same result, so the function takes
effect as if it had run at the instant of its commit.
"""

from .messages import UNBOUNDED, Compare, Delete, Put, Range, RangeResult, Span, Txn, encode_data, to_bytes
from .participant import Ticket
from .status import Json


class TrackedPart:
    def __init__(self, ticket: Ticket) -> None:
        """The ticket must be from before the first read."""
        self._is_per_key = ticket.is_per_key
        self.guard: Json = {"ticket": ticket.text, "counts": []}
        self._conditions: list[Compare] = []
        self.writes: dict[bytes, Put | Delete] = {}
        # The function's view of the single keys that it has read or written.
        self.values: dict[bytes, bytes | None] = {}

    def write(self, key: bytes, write: Put | Delete) -> None:
        self.writes[key], self.values[key] = write, to_bytes(write.value) if isinstance(write, Put) else None

    def query(self, span: Span, limit: int) -> Range:
        """The read that finds the first `limit` keys despite the buffered deletions."""
        if limit:
            limit += sum(value is None for value in self._written_in(span).values())
        return Range(span.key, span.end or None, limit=limit)

    def record_key(self, key: bytes, result: RangeResult) -> None:
        revision, value = (result.items[0].mod_revision, result.items[0].value) if result else (0, None)
        self._conditions.append(Compare.mod_revision(key, "==", revision))
        self.values.setdefault(key, value)

    def record_range(self, span: Span, result: RangeResult) -> dict[bytes, bytes]:
        """Returns the keys that the function sees. A range is unchanged if it has as many keys as before, and none is newer than the read."""
        if result.more:
            # The keys beyond a limit have not been read, and may change.
            span = Span(span.key, result.items[-1].key + b"\0")

        condition = Compare.mod_revision(span.key, "<", result.revision + 1)
        if self._is_per_key:
            # Revisions of different keys do not compare. The range's own condition is always true, and only carries the count.
            self._conditions += [Compare.mod_revision(item.key, "==", item.mod_revision) for item in result]
            condition = Compare.version(span.key, ">", -1)
        self.guard["counts"].append({"condition": len(self._conditions), "count": len(result)})
        self._conditions.append(Compare({**condition.message, "range_end": encode_data(span.end)}))

        visible = {item.key: item.value for item in result} | self._written_in(span)
        return {key: value for key, value in visible.items() if value is not None}

    def to_txn(self) -> Txn:
        return Txn(self._conditions, list(self.writes.values()))

    def _written_in(self, span: Span) -> dict[bytes, bytes | None]:
        return {key: self.values[key] for key in self.writes if span.key <= key and (key < span.end or span.end == UNBOUNDED)}
