"""Service discovery: each instance is the leased key `NAME#service/ID`, as in the other clients.

One background job keeps a `Registration` listed, and another keeps a `Discovery` current. Both read
after each change, so they also work by polling, in a namespace that is ordered per key.
"""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Self

from .._error import ConcurError
from .errors import Closed
from .lease import CLEANUP_SECONDS, RETRY_DELAY_SECONDS, Lease
from .messages import Compare, Duration, Put, Span, check_seconds, select_span, to_seconds
from .named_keys import NamedKeys, service_prefix
from .prefix_copy import CopyView, PrefixCopy
from .runtime import Signal, now

if TYPE_CHECKING:
    from .store import Store

_READS_PER_STALE_TIME = 3
# The longest wait on one watch. Its member may be cut off, or a restore may have set the revision back.
_RECHECK_SECONDS = 10.0
_CLOSE_CHECK_SECONDS = 0.5


class Registration:
    """A listed instance, which registers again whenever its lease or its key is lost.

    It ends with its `with` block, at `deregister`, or when its cluster is closed.
    """

    def __init__(self, store: Store, key: bytes, value: bytes, ttl: Duration) -> None:
        self._store, self._key, self._value, self._ttl = store, key, value, ttl
        self._pid, self._stopped = os.getpid(), Signal(store._context.runtime)
        self._last_error: ConcurError | None = None
        # The last one is current. The store may still know an earlier one after an outage, so that is
        # revoked only once the key has moved. Otherwise each outage would empty the list for a moment.
        self._leases: list[Lease] = []
        # A restore may bring back the key with any of them.
        self._lease_ids: set[int] = set()

    @property
    def last_error(self) -> ConcurError | None:
        """Why the last attempt to stay listed has failed, or None. The attempts continue."""
        return self._last_error

    async def deregister(self) -> None:
        """Removes the instance. If the call fails, its lease expires. In a forked child it does nothing."""
        for lease in self._stop():
            await lease.revoke()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for lease in self._stop():
            await lease._abandon(now() + CLEANUP_SECONDS)

    async def _start(self, service: NamedKeys) -> Self:
        try:
            lease = await self._grant_lease()
            result = await self._store.put(self._key, self._value, lease=lease.id)
            self._store._context.runtime.spawn(self._stay_listed(service, result.revision))
        except GeneratorExit:
            raise
        except BaseException:
            await self.__aexit__()
            raise
        return self

    def _stop(self) -> list[Lease]:
        if self._pid == os.getpid():
            self._stopped.set()
        return self._leases[::-1]

    def _is_wanted(self) -> bool:
        return not self._stopped.is_set and not self._store._context.is_closing

    async def _stay_listed(self, service: NamedKeys, revision: int) -> None:
        def has_lease() -> bool:
            return self._is_wanted() and self._leases[-1].held

        while self._is_wanted():
            if self._last_error:
                await self._stopped.wait(RETRY_DELAY_SECONDS)
            else:
                await _wait_for_change(self._store, Span(self._key, b""), revision, math.inf, has_lease)
            try:
                if self._is_wanted():
                    with service.explaining_denial():
                        revision, self._last_error = await self._repair(), None
            except ConcurError as error:
                self._last_error = error

    async def _repair(self) -> int:
        """Writes the key, unless another registration has it. Returns the revision of its read."""
        if self._store._router.is_replaced:
            self._store = await self._store._reopen(Span(self._key, b""))
        lease = self._leases[-1]
        if not lease.held or (self._last_error and self._last_error.cause == "lease_not_found"):
            lease = await self._grant_lease()

        found = await self._store.range(self._key)
        owner = found.items[0].lease if found else 0
        if not found or (owner != lease.id and owner in self._lease_ids):
            is_unchanged = Compare.lease(self._key, "==", owner)
            await self._store.txn([is_unchanged], [Put(self._key, self._value, lease=lease.id)])

        while len(self._leases) > 1:
            await self._leases.pop(0)._abandon(now() + CLEANUP_SECONDS)
        return found.revision

    async def _grant_lease(self) -> Lease:
        lease = await self._store.lease(self._ttl)
        self._leases.append(lease)
        self._lease_ids.add(lease.id)
        # A concurrent `deregister` may have missed this lease.
        if self._stopped.is_set:
            await lease._abandon(now() + CLEANUP_SECONDS)
            raise Closed("the instance has deregistered")
        return lease


class DiscoveryView(CopyView):
    def instances(self) -> dict[str, bytes]:
        """Returns each instance's value by its id, as they were last read. This makes no request."""
        self._copy.require_usable()
        return {name.decode(errors="replace"): value for name, value in self._copy.entries.items()}


class Discovery(DiscoveryView):
    """A service's instances, which stay available through outages. A `with` block closes it."""

    @classmethod
    async def _open(cls, store: Store, name: str, stale_after: Duration) -> Self:
        stale_after = check_seconds("stale_after", stale_after)
        interval = max(stale_after / _READS_PER_STALE_TIME, RETRY_DELAY_SECONDS)
        reader = _InstanceReader(store, service_prefix(name), interval)
        await reader.read()

        discovery = cls(reader.copy, stale_after)
        reader.copy.start(discovery, reader.update)
        return discovery

    async def changed(self, seen: Mapping[str, bytes], timeout: Duration = math.inf) -> dict[str, bytes]:
        """Returns the instances once they differ from `seen`, or raises `TimeoutError`."""
        if not await self._copy.wait_until(lambda: self.instances() != seen, timeout):
            raise TimeoutError(f"the instances did not change within {to_seconds(timeout)} s")
        return self.instances()

    async def close(self) -> None:
        """Stops the updates. Later reads raise `Closed`."""
        self._copy.stop()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class _InstanceReader:
    def __init__(self, store: Store, prefix: bytes, interval: float) -> None:
        self._store, self._span, self._interval = store, select_span(None, None, prefix), interval
        self.copy = PrefixCopy(store._context)

    async def read(self) -> None:
        copy, sent_at = self.copy, now()
        if self._store._router.is_replaced:
            self._store = await self._store._reopen(self._span)
        result = await self._store.range(*self._span)

        copy.entries = {item.key.removeprefix(self._span.key): item.value for item in result}
        copy.revision, copy.confirmed_at, copy.last_error = result.revision, sent_at, None
        copy.notify()

    async def update(self) -> None:
        copy = self.copy
        if copy.last_error:
            await copy.stopped.wait(RETRY_DELAY_SECONDS)
        else:
            await _wait_for_change(self._store, self._span, copy.revision, self._interval, copy.is_wanted)
        try:
            if copy.is_wanted():
                await self.read()
        except ConcurError as error:
            copy.last_error = error


async def _wait_for_change(
    store: Store, span: Span, revision: int, seconds: float, is_wanted: Callable[[], bool]
) -> None:
    """Returns after a change since `revision`, and also early. The caller reads again in either case."""
    deadline = now() + min(seconds, _RECHECK_SECONDS)
    try:
        async with await store.watch(span.key, span.end or None, revision=revision + 1) as events:
            while is_wanted() and events.is_connected and now() < deadline:
                with contextlib.suppress(TimeoutError):
                    await events.next(min(deadline - now(), _CLOSE_CHECK_SECONDS))
                    return
    except ConcurError:
        # A namespace that is ordered per key has no watches.
        await store._context.sleep(RETRY_DELAY_SECONDS)
