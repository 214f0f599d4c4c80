"""Reads the past versions of keys, in one store or in a keyspace's shards."""

from collections import deque
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Self

from .errors import Compacted
from .events import Event, ShardEvent, decode_revision_info
from .messages import KeyValue, RangeResult, Span, decode_key_value, encode_range
from .participant import Participant
from .rounds import StoreCall, send_round
from .router import Context
from .status import Code, Json

# The versions that one round of requests returns, and the least that it asks of a shard.
_ROUND_VERSIONS, _PAGE_VERSIONS_MIN = 4096, 256
# How far the nodes' clocks may be ahead of this one.
_CLOCK_LEAD_SECONDS_MAX = 60


class History[E: Event]:
    """An iterator of past changes, for one reader. A step that fails can be repeated.

    Each key's changes are in order, oldest first. A store's keys are in order too, but those of a keyspace's shards alternate.
    An event's `previous` is None if the key did not exist, or if an erasure has removed some of its versions.
    """

    def __init__(self, reader: _PageReader, event_type: type[E]) -> None:
        self._reader, self._event_type = reader, event_type
        self._events: deque[E] = deque()
        # A key may continue in a store's next page.
        self._last_versions: dict[Participant, KeyValue | None] = {}

    @classmethod
    async def _open(
        cls, context: Context, spans: Mapping[Participant, Span], since: datetime | None, until: datetime | None, keys_only: bool, event_type: type[E]
    ) -> Self:
        fields: Json = {"changed_only": True, "keys_only": keys_only}
        if since is not None:
            fields["from"] = _encode_past_time("since", since)
        if until is not None:
            fields["to"] = _encode_time("until", until)
        if since and until and since.timestamp() > until.timestamp():
            raise ValueError(f"since is {since}, but must not be after until, which is {until}")

        history = cls(_PageReader(context, spans, fields), event_type)
        await history._read_pages()
        return history

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> E:
        while not self._events:
            if self._reader.is_done:
                raise StopAsyncIteration
            await self._read_pages()
        return self._events.popleft()

    async def _read_pages(self) -> None:
        for store, page in (await self._reader.read()).items():
            infos = {int(info["revision"]): decode_revision_info(info) for info in page.get("revisions", ())}
            shard: Json = {"shard": store.name} if issubclass(self._event_type, ShardEvent) else {}
            for key in page.get("keys", ()):
                previous = decode_key_value(key["base"]) if "base" in key else self._last_versions.get(store)
                for item in map(decode_key_value, key.get("changes", ())):
                    if previous and (previous.key != item.key or key.get("has_erased_versions")):
                        previous = None
                    value = item.value if item.version else None
                    details = infos.get(item.mod_revision, {}) | shard
                    self._events.append(self._event_type(item.key, value, item.mod_revision, item.version, item.lease, previous, **details))
                    previous = item if item.version else None
                self._last_versions[store] = previous


async def read_at(context: Context, spans: Mapping[Participant, Span], time: datetime, keys_only: bool) -> RangeResult:
    """Returns the keys at a time. Each store resolves it by its own timeline."""
    bound = _encode_past_time("time", time)
    reader = _PageReader(context, spans, {"from": bound, "to": bound, "keys_only": keys_only})
    items, revision = [], 0
    while not reader.is_done:
        for page in (await reader.read()).values():
            revision = int(page.get("to", 0)) if len(spans) == 1 else 0
            for key in page.get("keys", ()):
                if key.get("has_erased_versions"):
                    name = decode_key_value(key).key
                    raise Compacted(f"the value of {name!r} at that time is unknown, because earlier versions of it were erased", Code.OUT_OF_RANGE)
                if "base" in key:
                    items.append(decode_key_value(key["base"]))

    items.sort(key=lambda item: item.key)
    return RangeResult(items, len(items), False, revision)


class _PageReader:
    def __init__(self, context: Context, spans: Mapping[Participant, Span], fields: Json) -> None:
        limit = max(_ROUND_VERSIONS // max(len(spans), 1), _PAGE_VERSIONS_MIN)
        self._context = context
        # The next request of each store that has more pages.
        self._requests = {store: encode_range(span.key, span.end or None, None) | fields | {"limit": limit} for store, span in spans.items()}

    @property
    def is_done(self) -> bool:
        return not self._requests

    async def read(self) -> dict[Participant, Json]:
        """Returns the next page of each store that has one."""
        calls = {store: StoreCall(store.tokens, "concur/history", request, store.check_history) for store, request in self._requests.items()}
        pages = await send_round(self._context, calls)
        self._requests = {store: self._requests[store] | {"cursor": page["cursor"]} for store, page in pages.items() if page.get("cursor")}
        return pages


def _encode_past_time(name: str, time: datetime) -> Json:
    """A store would answer for a future time with its present keys."""
    bound = _encode_time(name, time)
    if time.timestamp() > datetime.now(UTC).timestamp() + _CLOCK_LEAD_SECONDS_MAX:
        raise ValueError(f"{name} is {time}, which is in the future; check its date and its zone")
    return bound


def _encode_time(name: str, time: datetime) -> Json:
    if not isinstance(time, datetime):
        raise TypeError(f"{name} must be a datetime, not {type(time).__name__}")
    # The timestamp is a float, which may be just below a whole millisecond.
    time_ms = round(time.timestamp() * 1_000_000) // 1000
    if time_ms < 0:
        raise ValueError(f"{name} is {time}, but must not be before 1970")
    return {"time_ms": time_ms}
