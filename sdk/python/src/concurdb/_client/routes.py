"""`RouteMap` assigns a keyspace's keys to its shards. `tests/sdk/routing.json` has the vectors that all clients share."""

import itertools
import re
import zlib
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from .messages import UNBOUNDED, Span, prefix_end

_CURSOR_ENTRY = re.compile(r"([^=]+)=([1-9][0-9]{0,17})(?:\+0([0-9]{1,9})(?:@([0-9]{1,19}))?|\+([0-9]{1,9}))?")


class RouteMap:
    """`former` has the shards of each route before each of its growths, oldest first."""

    def __init__(
        self, routes: Mapping[bytes, Sequence[str]], version: tuple[int, int] = (0, 0), former: Mapping[bytes, Sequence[Sequence[str]]] | None = None
    ) -> None:
        self._routes, self.version = routes, version
        self.shards = {shard for shards in routes.values() for shard in shards}

        self._parents: dict[str, str] = {}
        for prefix, generations in (former or {}).items():
            for parents, children in itertools.pairwise([*generations, routes[prefix]]):
                self._parents.update(zip(children, itertools.cycle(parents)))
        self.former_shards = set(self._parents.values())
        self.all_shards = self.shards | self.former_shards

    def ancestry(self, shard: str) -> list[str]:
        """Returns the shards that have had this one's keys, from the oldest to itself."""
        names = [shard]
        while parent := self._parents.get(names[0]):
            names.insert(0, parent)
        return names

    def origins(self, shards: Iterable[str]) -> set[str]:
        """Returns the shards' oldest ancestors, which a growth does not change."""
        return {self.ancestry(shard)[0] for shard in shards}

    def split_over_children(self, span: Span, parent: str) -> dict[str, Span]:
        """Like `split`, for the children of a former shard. They may be former shards too."""
        spans = self.split(span).items()
        return {child: clipped for shard, clipped in spans for child in self.ancestry(shard) if self._parents.get(child) == parent}

    def split_by_cursor(self, span: Span, named: Container[str]) -> dict[str, Span]:
        """Like `split`, for the shards from which a watch resumes: each one's latest ancestor that the cursor names, or else its oldest."""
        spans = {}
        for shard, clipped in self.split(span).items():
            ancestry = self.ancestry(shard)
            spans[next((name for name in reversed(ancestry) if name in named), ancestry[0])] = clipped
        return spans

    def split(self, span: Span) -> dict[str, Span]:
        """Returns the shards that may have keys of the span. Each gets only bounds within its own route."""
        spans = {}
        for prefix, shards in self._routes.items():
            if clipped := _clip(span, prefix):
                hashed = _common_tag(clipped) if span.end else _tag(span.key) or span.key
                spans.update(dict.fromkeys(shards if span.end and not hashed else [shards[zlib.crc32(hashed) % len(shards)]], clipped))
        return spans

    def split_over_all_shards(self, span: Span) -> dict[str, Span]:
        """A shard rejects another's single key, but accepts the range that has only that key."""
        whole = Span(span.key, span.end or span.key + b"\0")
        return {shard: clipped for prefix, shards in self._routes.items() if (clipped := _clip(whole, prefix)) for shard in shards}

    def covers(self, span: Span) -> bool:
        """Whether the span is within one route, so that no new route can matter."""
        return any(_clip(span, prefix) == span for prefix in self._routes)

    def prefix_of(self, key: bytes) -> bytes:
        """The prefix of the key's route."""
        return next((prefix for prefix in self._routes if key.startswith(prefix)), b"")

    def is_within_shard(self, span: Span, shard: str) -> bool:
        return self.covers(span) and self.split(span).keys() == {shard}


class Position(NamedTuple):
    """The next revision that a watch needs from a shard, and how many of its events have been delivered."""

    revision: int
    delivered_count: int = 0


class Cursor(NamedTuple):
    """Each shard's position, and the history to which it belongs. Earlier releases name no history.

    A 0 before the count marks a named history, which follows unless it is 0. Those releases can therefore read most cursors.
    """

    positions: Mapping[str, Position]
    histories: Mapping[str, int | None]

    def __str__(self) -> str:
        entries = []
        for shard, (revision, count) in sorted(self.positions.items()):
            history = self.histories.get(shard)
            suffix = f"+{count}".removesuffix("+0") if history is None else f"+0{count}@{history}".removesuffix("@0")
            entries.append(f"{shard}={revision}{suffix}")
        return ",".join(entries)


def parse_cursor(text: str) -> Cursor:
    positions: dict[str, Position] = {}
    histories = {}
    for entry in text.split(",") if text else ():
        if not (match := _CURSOR_ENTRY.fullmatch(entry)) or match[1] in positions:
            raise ValueError("the cursor is damaged; pass it on unmodified")
        shard, revision, marked_count, history, count = match.groups()
        positions[shard] = Position(int(revision), int(marked_count or count or 0))
        histories[shard] = int(history or 0) if marked_count else None
    return Cursor(positions, histories)


def _clip(span: Span, prefix: bytes) -> Span | None:
    if not span.end:
        return span if span.key.startswith(prefix) else None
    key, end = max(span.key, prefix, b"\0"), min({span.end, prefix_end(prefix)} - {UNBOUNDED}, default=UNBOUNDED)
    return Span(key, end) if end == UNBOUNDED or key < end else None


def _tag(key: bytes) -> bytes:
    tag, brace, _ = key.partition(b"{")[2].partition(b"}")
    return tag if brace else b""


def _common_tag(span: Span) -> bytes:
    """The tag that all keys of a range have, if any."""
    if not (tag := _tag(span.key)) or span.end == UNBOUNDED:
        return b""
    return tag if span.end <= prefix_end(span.key[: span.key.index(b"{") + len(tag) + 2]) else b""
