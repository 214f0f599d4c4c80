"""`Lease` renews a lease, and counts its time to live from the moment at which the last successful renewal was sent.

A late renewal is *hedged*: it also goes to every voter, and the first reply counts. Trying them in turn would take too long while one region
takes over from another, because half of them are silent, and the others answer only once they have a leader.
"""

import contextlib
import json
import logging
import math
import os
from collections.abc import Awaitable, Callable
from typing import Self

from .._error import ConcurError
from .errors import SPLIT_CAUSE, Closed, NamespaceReplaced, NotFound, Unavailable
from .messages import Duration, to_seconds
from .read_tokens import read_history
from .router import REQUIRE_LEADER, Effect, Node, Reply, Request, Router
from .runtime import Signal, SpawnError, is_exiting, now
from .status import Failure

RETRY_DELAY_SECONDS = 0.2
# How long a clean-up tries to revoke a lease that will expire anyway.
CLEANUP_SECONDS = 3.0
# A renewal is late after this share of the time to live, and its hedges at one node are at least that share apart.
_LATE_SHARE, _HEDGE_PAUSE_SHARE = 1 / 9, 1 / 30
_RENEWAL_PATH = "concur/locks/session/keepalive"

_EXPIRY_WARNING = "lease %x was not revoked, and will expire: %s"
_log = logging.getLogger("concurdb")


class Lease:
    """A lease. The keys that are put with its `id` are deleted when it ends, and a `with` block revokes it.

    It counts as lost after a recovery, a restore or a route's growth, and in a forked child.
    """

    def __init__(self, router: Router, lease_id: int, ttl: int, lock_delay: int, sent_at: float) -> None:
        self.id = lease_id
        self._router, self._ttl, self._lock_delay, self._renewed_at = router, ttl, lock_delay, sent_at
        self._pid, self._ended, self._is_revoked = os.getpid(), Signal(router.context.runtime), False
        # A lock's waiter relies on nothing yet, so it keeps its lease and its place through an outage.
        self._is_waiter = False
        self._history: int | None = None
        # For a lock in a keyspace, it returns the router of the child that has inherited the lease.
        self._find_child: Callable[[], Awaitable[Router]] | None = None
        # Exists from the first attempt of a background renewal, and is set once any request has renewed the lease.
        self._renewed: Signal | None = None

    @classmethod
    async def _grant(cls, router: Router, ttl: Duration, lock_delay: Duration = 0, *, keep_alive: bool = True, is_waiter: bool = False) -> Self:
        ttl, lock_delay = _check_whole_seconds("ttl", ttl, 1), _check_whole_seconds("lock_delay", lock_delay, 0)
        # A lock's monitor reads the history later, which spares a short critical section the request.
        history = None if is_waiter else await read_history(router)
        # A lost reply leaves only a lease without keys, which expires.
        reply = await router.call(Request("concur/locks/session/open", {"ttl_s": ttl, "lock_delay_s": lock_delay}))
        router.context.require_open()
        lease = cls(router, int(reply.message["lease"]), ttl, lock_delay, reply.sent_at)
        lease._is_waiter, lease._history = is_waiter, history
        if keep_alive:
            lease._start_renewals()
        return lease

    @property
    def held(self) -> bool:
        """Whether the time to live has not run out. This makes no request."""
        return self.remaining > 0

    @property
    def remaining(self) -> float:
        """The seconds for which the lease stays held without another renewal."""
        return 0.0 if self._is_lost() else max(self._renewed_at + self._ttl - now(), 0.0)

    async def wait_lost(self, timeout: Duration = math.inf) -> bool:
        """Waits until `held` is false. Returns False if the timeout passes first."""
        deadline = now() + to_seconds(timeout)
        while self.held and now() < deadline:
            # Timers stop during a suspend, but the lease's clock does not.
            await self._ended.wait(min(self.remaining, deadline - now(), 1))
        return not self.held

    async def renew(self) -> bool:
        """Renews the lease once, and returns whether it is held."""
        if not self._is_lost():
            request = Request(_RENEWAL_PATH, {"lease": self.id}, headers=REQUIRE_LEADER)
            try:
                reply = await self._router.call(request, now() + min(self._ttl * 2 / 3, self._router.context.timeout))
            except (NotFound, NamespaceReplaced):
                self._ended.set()
            else:
                await self._record_renewal(reply)
        return self.held

    async def revoke(self) -> None:
        """Ends the lease and deletes its keys. If the call fails, the lease expires. In a forked child it does nothing."""
        await self._revoke(None)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._abandon(None)

    def _is_lost(self) -> bool:
        if self._pid != os.getpid():
            return True
        has_expired = not self._is_waiter and now() >= self._renewed_at + self._ttl + self._lock_delay
        if not self._ended.is_set and (has_expired or self._router.is_replaced):
            self._ended.set()
        return self._ended.is_set

    async def _record_renewal(self, reply: Reply) -> None:
        if renewed := self._renewed:
            renewed.set()
        if not self._is_lost():
            self._renewed_at = max(self._renewed_at, reply.sent_at)
            # This follows the renewal and may fail, because an overloaded member serves only renewals first.
            with contextlib.suppress(ConcurError):
                await self._check_history(now() + min(self._ttl / 6, self._router.context.timeout))

    async def _check_history(self, deadline: float | None = None) -> None:
        """An offline restore may keep the namespace's id and this lease, so that renewals still succeed."""
        if self._is_waiter or (history := await read_history(self._router, deadline)) is None:
            return
        if self._history not in (None, history):
            self._ended.set()
        self._history = history

    async def _revoke(self, deadline: float | None) -> None:
        try:
            await self._send_revocation(deadline)
        except (ConcurError, GeneratorExit):
            raise
        except BaseException:
            # A cancellation or a signal must not leave a lock taken for its time to live.
            await self._router.context.runtime.shield(self._clean_up(now() + CLEANUP_SECONDS))
            raise

    async def _abandon(self, deadline: float | None) -> None:
        try:
            await self._revoke(deadline)
        except ConcurError as error:
            _log.warning(_EXPIRY_WARNING, self.id, error)

    async def _clean_up(self, deadline: float) -> None:
        """The last attempt, which does not repeat itself after an interruption."""
        try:
            await self._send_revocation(deadline)
        except ConcurError as error:
            _log.warning(_EXPIRY_WARNING, self.id, error)

    async def _send_revocation(self, deadline: float | None) -> None:
        if self._pid == os.getpid() and not self._is_revoked:
            self._ended.set()
            with contextlib.suppress(NamespaceReplaced):
                await self._close_session(deadline)
            self._is_revoked = True
            self._router.context.cleanups.get().pop(self._clean_up, None)

    async def _close_session(self, deadline: float | None) -> None:
        request = Request("concur/locks/session/close", {"lease": self.id}, Effect.IDEMPOTENT)
        try:
            await self._router.call(request, deadline)
        except NamespaceReplaced as error:
            if error.cause != SPLIT_CAUSE or not self._find_child:
                raise
            # Otherwise the next holder would wait for the time to live.
            await (await self._find_child()).call(request, deadline)

    def _start_renewals(self) -> None:
        context = self._router.context
        try:
            context.cleanups.get()[self._clean_up] = math.inf
            context.runtime.spawn(self._keep_alive())
        except BaseException as error:
            if not (isinstance(error, SpawnError) and is_exiting()):
                self._ended.set()
                self._retire()
                raise
            _log.warning("lease %x will not be renewed, because Python is exiting", self.id)

    async def _keep_alive(self) -> None:
        delay = 0.0
        while not self._is_lost() and not await self._ended.wait(max(self._renewed_at + self._ttl / 3 - now(), delay)):
            try:
                self._start_hedging()
                await self.renew()
                delay = 0.0
            except Closed:
                return
            except ConcurError as error:
                _log.warning("lease %x was not renewed: %s", self.id, error)
                delay = RETRY_DELAY_SECONDS if isinstance(error, Unavailable) else self._ttl / 9
        self._retire()

    def _start_hedging(self) -> None:
        """The hedges continue through the retries of one renewal."""
        runtime = self._router.context.runtime
        if len(self._router.nodes) > 1 and (self._renewed is None or self._renewed.is_set):
            self._renewed = Signal(runtime)
            with contextlib.suppress(SpawnError):
                runtime.spawn(self._hedge(self._renewed))

    async def _hedge(self, renewed: Signal) -> None:
        late_at = now() + self._ttl * _LATE_SHARE
        while (seconds := late_at - now()) > 0 and self._needs_hedges(renewed):
            await renewed.wait(min(seconds, 1))

        for node in self._router.nodes:
            if node.is_voter and self._needs_hedges(renewed):
                with contextlib.suppress(SpawnError):
                    self._router.context.runtime.spawn(self._renew_at(node, renewed))

    async def _renew_at(self, node: Node, renewed: Signal) -> None:
        """A member without a leader holds the request until it has one. Only the renewal itself reports errors."""
        request, timeout = Request(_RENEWAL_PATH, {"lease": self.id}), self._router.context.timeout
        body = json.dumps(request.message).encode()
        while self._needs_hedges(renewed) and node in self._router.nodes:
            next_attempt_at = now() + min(self._ttl * _HEDGE_PAUSE_SHARE, timeout)
            try:
                reply = await self._router.attempt(node, request, body, timeout, now() + timeout)
            except Failure:
                await renewed.wait(max(next_attempt_at - now(), 0))
            else:
                self._router.record_success(node)
                if not renewed.is_set:
                    await self._record_renewal(reply)

    def _needs_hedges(self, renewed: Signal) -> bool:
        return not (renewed.is_set or self._is_lost() or self._router.context.is_closing)

    def _retire(self) -> None:
        """A revocation may fail or be interrupted, so closing the client repeats it until the lease has expired."""
        cleanups = self._router.context.cleanups.get()
        if not self._is_revoked:
            cleanups[self._clean_up] = self._renewed_at + self._ttl + self._lock_delay
        checked_at = now()
        for cleanup, expires_at in cleanups.copy().items():
            if expires_at <= checked_at:
                cleanups.pop(cleanup, None)


def _check_whole_seconds(name: str, duration: Duration, minimum: int) -> int:
    seconds = to_seconds(duration)
    if not isinstance(seconds, int | float) or not minimum <= seconds < 2**32 or seconds % 1:
        raise ValueError(f"{name} is {duration!r}, but must be whole seconds, from {minimum} to {2**32 - 1}")
    return int(seconds)
