"""`Cache` keeps a prefix of a store in memory, at one revision, which only an offline restore can lower.

A watch alone cannot bound staleness: a member that is cut off sends no events, just as if the keys
were idle. So the cache also reads a summary of the prefix from a quorum. Once it matches the summary,
it has every write that was acknowledged before that read was sent.
"""

import math
from typing import NamedTuple, Self

from .._error import ConcurError
from .errors import Compacted, NamespaceReplaced, Stale
from .lease import RETRY_DELAY_SECONDS
from .lineage import DENIAL_DELAY_SECONDS, Lineage, is_denial, is_outage, start_job
from .messages import Data, Duration, Range, check_seconds, encode_range, step_span, to_bytes
from .participant import Participant
from .prefix_copy import CopyView, PrefixCopy
from .range_merge import Pages
from .read_tokens import TokenTracker
from .runtime import now
from .status import Code
from .streams import Watch

_CONFIRMATIONS_PER_BOUND = 4
_ENTRY_OVERHEAD_BYTES = 128
# A watch that takes longer to deliver the changes of a summary is replaced.
_LAG_SECONDS_MAX = 2.0
_CLOSE_CHECK_SECONDS = 0.5


class CacheView(CopyView):
    """The reads of a cache, which make no request."""

    def __init__(self, copy: PrefixCopy, staleness_max: float, prefix: bytes, degrade: bool) -> None:
        super().__init__(copy, staleness_max)
        self.prefix, self._degrade = prefix, degrade

    @property
    def revision(self) -> int:
        """The store's revision at which it had the cached keys."""
        return self._copy.revision

    def get(self, key: Data) -> bytes | None:
        """Returns a key's value, or None if it is absent."""
        if not (key := to_bytes(key)).startswith(self.prefix):
            raise ValueError(f"the key {key!r} is outside the cached prefix {self.prefix!r}")
        self._require_fresh()
        with self._copy.mutex:
            return self._copy.entries.get(key)

    def entries(self) -> dict[bytes, bytes]:
        """Returns all keys and values at one revision, in order."""
        self._require_fresh()
        with self._copy.mutex:
            entries = self._copy.entries.copy()
        return dict(sorted(entries.items()))

    def _require_fresh(self) -> None:
        self._copy.require_usable()
        if self.is_stale and not self._degrade:
            raise Stale(
                f"a quorum last confirmed the cache {self.age:.1f} s ago, but staleness_max is "
                f"{self._age_max} s; retry, or pass degrade=True"
            ) from self.last_error


class Cache(CacheView):
    """A local copy of a prefix, for any number of threads or tasks. A `with` block closes it.

    Reads raise `Stale` while it `is_stale`, unless it was opened with `degrade`. It reloads after a recovery, a restore or a route's growth.
    If the prefix outgrows `bytes_max`, the namespace is removed or the user loses permission, every read raises that error.
    """

    @classmethod
    async def _open(
        cls, lineage: Lineage, prefix: bytes, staleness_max: Duration, degrade: bool, bytes_max: int
    ) -> Self:
        staleness_max = check_seconds("staleness_max", staleness_max)
        if bytes_max < 1:
            raise ValueError(f"bytes_max is {bytes_max}, but must be at least 1")

        updater = _Updater(lineage, prefix, staleness_max / _CONFIRMATIONS_PER_BOUND, bytes_max)
        await start_job(lineage.context, lambda: lineage.follow_growth(updater.connect))
        cache = cls(updater.copy, staleness_max, prefix, degrade)
        updater.copy.start(cache, updater.update)
        try:
            await updater.await_freshness()
        except BaseException:
            updater.copy.stop()
            raise
        return cache

    async def wait_for(self, revision: int, timeout: Duration = math.inf) -> bool:
        """Waits for a revision, such as that of a `put`. Returns False if the timeout passes first."""
        return await self._copy.wait_until(lambda: self.revision >= revision, timeout)

    async def close(self) -> None:
        """Stops the updates. Later reads raise `Closed`."""
        self._copy.stop()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class _Summary(NamedTuple):
    sent_at: float
    revision: int
    key_count: int
    # No key was written after this revision.
    last_mod_revision: int


class _Updater:
    # The history of the entries.
    _store: Participant

    def __init__(self, lineage: Lineage, prefix: bytes, interval: float, bytes_max: int) -> None:
        self._lineage, self._prefix, self._interval, self._bytes_max = lineage, prefix, interval, bytes_max
        self._selection = encode_range(None, None, prefix)
        self.copy = PrefixCopy(lineage.context)
        self._size_bytes, self._needs_load, self._needs_history = 0, True, True
        self._watch: Watch | None = None
        self._has_summary = False

    async def connect(self) -> Watch:
        if self._needs_history or self._store.router.is_replaced:
            router = (await self._lineage.latest()).router
            # With its own read tokens, the cache notices a restore whatever the store does meanwhile.
            self._store = Participant(router, TokenTracker(router))
            self._needs_load = self._needs_history = True
        if self._needs_load:
            await self._load()
        watch = Watch(self._store.router, self._store.tokens, self._selection, self.copy.revision + 1, needs_authors=False)
        self._watch = await watch._connect()
        return watch

    async def await_freshness(self) -> None:
        """The age of a load counts from its first page, so a slow load needs a confirmation. An outage ends the wait."""
        copy = self.copy
        if now() - copy.confirmed_at > self._interval:
            await copy.wait_until(lambda: self._has_summary or copy.last_error is not None, self._lineage.context.timeout)

    async def update(self) -> None:
        try:
            async with self._watch or await self.connect() as watch:
                await self._follow(watch)
        except ConcurError as error:
            awaits_user = self._needs_history and is_denial(error)
            if not (is_outage(error) or isinstance(error, Compacted) or awaits_user or await self._store.router.has_grown(error)):
                raise
            self._needs_load |= isinstance(error, Compacted)
            self.copy.last_error = error
            await self.copy.stopped.wait(DENIAL_DELAY_SECONDS if awaits_user else RETRY_DELAY_SECONDS)
        self._watch = None

    async def _load(self) -> None:
        """Readers keep the old entries meanwhile."""
        sent_at, query = now(), Range(prefix=self._prefix)
        pages = await Pages._open(self._store.router.context, query, {self._store: step_span(query)}, "strong", page_keys=None)
        entries: dict[bytes, bytes] = {}
        size_bytes = 0
        async for page in pages:
            entries.update((item.key, item.value) for item in page)
            size_bytes += sum(_entry_bytes(item.key, item.value) for item in page)
            self._check_size(size_bytes)

        if not self._needs_history:
            self._check_history(pages.revision)
        with self.copy.mutex:
            self.copy.entries, self.copy.revision, self._size_bytes = entries, pages.revision, size_bytes
            self._needs_load = self._needs_history = False
            self._confirm(pages.revision, sent_at)

    async def _follow(self, watch: Watch) -> None:
        while self._is_following():
            summary = await self._read_summary()
            await self._apply_events(watch, now() + _LAG_SECONDS_MAX, summary)
            if not self._covers(summary):
                self._needs_load = True
                return

            self._confirm(summary.revision, summary.sent_at)
            if not self._has_summary:
                self._has_summary = True
                self.copy.notify()
            await self._apply_events(watch, summary.sent_at + self._interval, None)

    async def _read_summary(self) -> _Summary:
        sent_at, cached_revision = now(), self.copy.revision
        newest_key = {"limit": 1, "keys_only": True, "sort_target": "MOD", "sort_order": "DESCEND"}
        message = {**self._selection, **newest_key, "min_mod_revision": cached_revision + 1}
        result = await self._store.range_call(message).send()
        self._check_history(result.revision)

        last_mod_revision = result.items[0].mod_revision if result else cached_revision
        return _Summary(sent_at, result.revision, result.count, last_mod_revision)

    async def _apply_events(self, watch: Watch, deadline: float, goal: _Summary | None) -> None:
        """Follows the watch until the deadline, or until the copy matches the `goal`."""
        while now() < deadline and self._is_following() and not (goal and self._covers(goal)):
            await watch._advance(min(deadline, now() + _CLOSE_CHECK_SECONDS))
            # A confirmation may have skipped revisions whose keys were created and then deleted.
            events = [event for event in watch._items if event.revision > self.copy.revision]
            watch._items.clear()
            if not events:
                continue

            with self.copy.mutex:
                for event in events:
                    self._set(event.key, event.value)
                self.copy.revision = events[-1].revision
            self._check_size(self._size_bytes)
            self.copy.notify()

    def _is_following(self) -> bool:
        return self.copy.is_wanted() and not self._store.router.is_replaced

    def _set(self, key: bytes, value: bytes | None) -> None:
        if (old_value := self.copy.entries.pop(key, None)) is not None:
            self._size_bytes -= _entry_bytes(key, old_value)
        if value is not None:
            self.copy.entries[key] = value
            self._size_bytes += _entry_bytes(key, value)

    def _covers(self, summary: _Summary) -> bool:
        """From the last write on, the copy has each of the summary's keys. Equal counts exclude others."""
        has_all_writes = self.copy.revision >= summary.last_mod_revision
        has_same_count = len(self.copy.entries) == summary.key_count
        return self.copy.revision >= summary.revision or (has_all_writes and has_same_count)

    def _confirm(self, revision: int, sent_at: float) -> None:
        self.copy.revision = max(self.copy.revision, revision)
        self.copy.confirmed_at, self.copy.last_error = sent_at, None
        self.copy.notify()

    def _check_history(self, revision: int) -> None:
        if revision < self.copy.revision:
            self._store.router.is_replaced = True
            message = f"the namespace {self._store.name!r} was restored"
            raise NamespaceReplaced(message, Code.NOT_FOUND, "NAMESPACE_REPLACED")

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self._bytes_max:
            raise ValueError(
                f"the prefix takes at least {size_bytes} bytes, but bytes_max is {self._bytes_max}; "
                "raise it, or cache fewer keys"
            )


def _entry_bytes(key: bytes, value: bytes) -> int:
    return _ENTRY_OVERHEAD_BYTES + len(key) + len(value)
