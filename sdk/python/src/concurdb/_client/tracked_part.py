"""`TrackedPart` turns the reads and writes of a transaction function in one store into conditions and operations.

The function reads current data without locks. The conditions hold only if every read would still give the same result, so the function takes
effect as if it had run at the instant of its commit.
"""

import math
from dataclasses import dataclass

from .messages import Compare, Delete, Duration, Put, Range, RangeResult, Span, Txn, encode_data, to_seconds
from .participant import Ticket
from .status import Json

_TTL_SECONDS_MAX = 9_000_000_000
_PRIVATE_LEASE_TAG, _PRIVATE_LEASE_SHIFT = -(1 << 22), 40


@dataclass(frozen=True, slots=True)
class Entry:
    """A key's value, and its expiry. `lease` is 0 if it has none, and `ttl` is its remaining seconds or None."""

    value: bytes
    lease: int = 0
    ttl: int | None = None


class TrackedPart:
    def __init__(self, ticket: Ticket) -> None:
        """The ticket must be from before the first read."""
        self.ticket = ticket
        self.conditions: list[Compare] = []
        self._counts: list[Json] = []
        # None deletes the key.
        self.writes: dict[bytes, Entry | None] = {}
        # The function's view of the single keys that it has read or written. Only its own puts have a `ttl`.
        self.entries: dict[bytes, Entry | None] = {}

    def write(self, key: bytes, entry: Entry | None) -> None:
        self.writes[key] = self.entries[key] = entry

    def query(self, span: Span, limit: int, keys_only: bool = False) -> Range:
        """The read that finds the first `limit` keys despite the buffered deletions."""
        if limit:
            limit += sum(entry is None for entry in self._written_in(span).values())
        return Range(span.key, span.end or None, limit=limit, keys_only=keys_only)

    def record_key(self, key: bytes, result: RangeResult) -> None:
        item = result.items[0] if result else None
        self.conditions.append(Compare.mod_revision(key, "==", item.mod_revision if item else 0))
        self.entries.setdefault(key, Entry(item.value, item.lease) if item else None)

    def record_range(self, span: Span, result: RangeResult) -> dict[bytes, Entry]:
        """Returns the keys that the function sees. A range is unchanged if it has as many keys as before, and none is newer than the read."""
        if result.more:
            # The keys beyond a limit have not been read, and may change.
            span = Span(span.key, result.items[-1].key + b"\0")

        condition = Compare.mod_revision(span.key, "<", result.revision + 1)
        if self.ticket.is_per_key:
            # Revisions of different keys do not compare. The range's own condition is always true, and only carries the count.
            self.conditions += [Compare.mod_revision(item.key, "==", item.mod_revision) for item in result]
            condition = Compare.version(span.key, ">", -1)
        self._counts.append({"condition": len(self.conditions), "count": len(result)})
        self.conditions.append(Compare({**condition.message, "range_end": encode_data(span.end)}))

        visible = {item.key: Entry(item.value, item.lease) for item in result} | self._written_in(span)
        return {key: entry for key, entry in visible.items() if entry is not None}

    def to_txn(self) -> Txn:
        steps = [Put(key, entry.value, lease=entry.lease) if entry else Delete(key) for key, entry in self.writes.items()]
        return Txn(self.conditions, steps)

    def to_guard(self) -> Json:
        written = enumerate(self.writes.values())
        ttls = [{"operation": index, "ttl_s": entry.ttl} for index, entry in written if entry and entry.ttl]
        return {"ticket": self.ticket.text, "counts": self._counts, "ttls": ttls}

    def _written_in(self, span: Span) -> dict[bytes, Entry | None]:
        return {key: entry for key, entry in self.writes.items() if span.contains(key)}


def check_ttl(ttl: Duration | None, lease: int) -> int | None:
    """Returns the whole seconds of a put's `ttl`."""
    if ttl is None:
        return None
    if lease:
        raise ValueError("pass either a lease or a ttl")
    seconds = to_seconds(ttl)
    if not isinstance(seconds, int | float) or not 0 < seconds <= _TTL_SECONDS_MAX:
        raise ValueError(f"ttl is {ttl!r}, but must be a positive number of seconds, at most {_TTL_SECONDS_MAX}")
    return math.ceil(seconds)


def is_private_lease(lease: int) -> bool:
    """Whether the store has created the lease for one put with a `ttl`."""
    return lease >> _PRIVATE_LEASE_SHIFT == _PRIVATE_LEASE_TAG
