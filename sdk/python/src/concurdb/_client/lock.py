"""Locks and elections, through the members' lock service. Each acquisition has a lease of its own."""

import contextlib
import logging
import math
import os
import sys
import threading
from collections.abc import Awaitable, Callable
from typing import Literal, NamedTuple, Self

from .._error import ConcurError
from .errors import SPLIT_CAUSE, Disconnected, LockBusy, LockLost, NamespaceReplaced, Rejected, Unavailable
from .http import Connection
from .lease import CLEANUP_SECONDS, RETRY_DELAY_SECONDS, Lease
from .lineage import DENIAL_DELAY_SECONDS, Lineage, is_denial, is_outage, outlast_outages
from .messages import Compare, Data, Duration, Txn, encode_data, to_seconds
from .participant import Participant
from .router import Effect, Request, Router
from .runtime import SpawnError, now
from .status import Code, Json

LockState = Literal["held", "jeopardy", "lost"]

_CHECK_WAIT_MS = 60_000
_log = logging.getLogger("concurdb")


class FencingToken(NamedTuple):
    """Increases with each acquisition of an exclusive lock. Its text is `EPOCH.REVISION`; compare tokens, not their texts."""

    epoch: int
    revision: int

    @classmethod
    def parse(cls, text: str) -> FencingToken:
        epoch, _, revision = text.partition(".")
        if not (epoch.isdecimal() and revision.isdecimal()):
            raise ValueError(f"the fencing token {text!r} must have the form EPOCH.REVISION")
        return cls(int(epoch), int(revision))

    def __str__(self) -> str:
        return f"{self.epoch}.{self.revision}"


class LockView:
    """The state of an acquisition. Reading it makes no request."""

    def __init__(self, name: str, lease: Lease, grant: Json) -> None:
        self.name, self.lease_id, self._lease, self._grant = name, lease.id, lease, grant
        self.token = FencingToken(int(grant["token"].get("epoch", 0)), int(grant["token"].get("revision", 0)))
        self.sequencer: str = grant["sequencer"]
        self.guard = [Compare(message) for message in grant["guard"]]

    @property
    def held(self) -> bool:
        """Whether the holder may work."""
        return self._lease.held

    @property
    def remaining(self) -> float:
        """The seconds for which the lock stays held without another renewal."""
        return self._lease.remaining

    @property
    def state(self) -> LockState:
        """`jeopardy` is the lock-delay, in which a renewal makes the lock `held` again. `lost` is final."""
        return "held" if self.held else "lost" if self._lease._is_lost() else "jeopardy"


class Lock(LockView):
    """One acquisition of a lock, for one `with` block, which releases it. A forked child does not hold it.

    The block raises `LockLost` at its start unless the lock is held, and at its end if the lock was lost. Entering a held lock
    again, from any thread or task, raises `RuntimeError`.

    Attributes:
        name: The lock's name.
        token: The `FencingToken`, for a resource that compares tokens.
        sequencer: Text for a resource that calls `Store.check`.
        guard: The comparisons with which a transaction succeeds only while the lock is held. A function uses `txn.require`.
        lease_id: The id of the lock's lease.
    """

    # Set by `acquire`.
    _store: Participant

    def __init__(self, name: str, lease: Lease, grant: Json) -> None:
        super().__init__(name, lease, grant)
        self._is_released = False
        # The first `with` block takes it for good.
        self._entry = threading.Lock()

    async def wait_lost(self, timeout: Duration = math.inf) -> bool:
        """Waits until `held` is false, which includes jeopardy. Returns False if the timeout passes first."""
        return await self._lease.wait_lost(timeout)

    async def proclaim(self, value: Data) -> None:
        """Replaces the value that an election's observers see. Raises `LockLost` if the caller does not lead."""
        if self.state == "lost":
            raise self._lost_error()
        message = {"sequencer": self.sequencer, "value": encode_data(value)}
        try:
            await self._lease._router.call(Request("concur/locks/proclaim", message, Effect.WRITE))
        except Rejected as error:
            raise self._lost_error() if error.code == Code.FAILED_PRECONDITION else error from None

    async def release(self) -> None:
        """Frees the lock at once. If the call fails, or after an online restore, the lock ends with its lease."""
        self._is_released = True
        await self._lease.revoke()

    async def __aenter__(self) -> Self:
        is_first_entry = self._entry.acquire(blocking=False)
        if not self.held:
            if is_first_entry:
                # In jeopardy, a renewal would revive a lock that no block releases.
                await self._lease._abandon(now() + CLEANUP_SECONDS)
            raise self._lost_error("is no longer held; call `lock` for each `with` block")
        if not is_first_entry:
            raise RuntimeError(f"the lock {self.name!r} with the token {self.token} is already entered; call `lock` for each `with` block")
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        was_lost = self.state == "lost" and not self._is_released and self._lease._pid == os.getpid()
        await self._lease._abandon(None)
        if was_lost and error_type is None:
            raise self._lost_error()

    def _lost_error(self, problem: str = "was lost, so another client may have held it") -> LockLost:
        error = LockLost(f"the lock {self.name!r} with the token {self.token} {problem}")
        error.sequencer = self.sequencer
        return error

    async def _check_guard(self) -> None:
        """Raises `LockLost` if a quorum says so."""
        reply = await self._store.tokens.call("kv/txn", Txn(self.guard).encode(), Effect.NONE)
        if not reply.message.get("succeeded"):
            self._lease._ended.set()
            raise self._lost_error()

    async def _monitor(self) -> None:
        """Notices that an operator has broken the lock, or has restored its namespace."""
        lease = self._lease
        request = Request("concur/locks/check", {"sequencer": self.sequencer, "wait_ms": _CHECK_WAIT_MS}, keeps_waiting=lambda: not lease._is_lost())
        delay = RETRY_DELAY_SECONDS
        # The first delay spares a short critical section the request.
        while not await lease._ended.wait(delay) and not lease._is_lost():
            try:
                await lease._check_history()
                if lease._is_lost():
                    return
                if not (await lease._router.call(request, math.inf)).message.get("held") and not lease._is_lost():
                    await lease._abandon(None)
            except NamespaceReplaced:
                lease._ended.set()
            except ConcurError:
                delay = 1


async def acquire(lineage: Lineage, call: str, claim: Json, ttl: Duration, lock_delay: Duration, wait: Duration) -> Lock:
    wait = to_seconds(wait)
    if not isinstance(wait, int | float) or not wait >= 0:
        raise ValueError(f"wait is {wait}, but must be at least 0 seconds; omit it to wait without a limit")
    deadline = now() + wait
    if lock := await lineage.follow_growth(lambda: _acquire_until(lineage, call, claim, ttl, lock_delay, deadline)):
        return lock
    raise LockBusy(f"the lock {claim['name']!r} was not granted within {wait} s")


async def _acquire_until(lineage: Lineage, call: str, claim: Json, ttl: Duration, lock_delay: Duration, deadline: float) -> Lock | None:
    async def find_child() -> Router:
        return (await lineage.latest()).router

    # A lease of an ended history would be lost at once.
    first = await lineage.latest()
    while True:
        store = await lineage.latest()
        router = store.router
        if store.id != first.id or router.is_replaced:
            raise first.router.replacement_error()
        lease = await Lease._grant(router, ttl, lock_delay, is_waiter=True)
        lease._find_child = find_child
        abandoned: list[Connection] = []
        try:
            if grant := await _wait_in_queue(lease, call, claim, deadline, abandoned):
                router.context.require_open()
                lease._is_waiter = False
                lock = Lock(claim["name"], lease, grant)
                lock._store = store
                with contextlib.suppress(SpawnError):
                    router.context.runtime.spawn(lock._monitor())
                return lock
        except GeneratorExit:
            raise
        except BaseException:
            # The lock may have been granted just before a cancellation.
            await lease._abandon(now() + CLEANUP_SECONDS)
            raise
        finally:
            for connection in abandoned:
                connection.close()
        await lease._abandon(now() + CLEANUP_SECONDS)
        if now() >= deadline:
            return None


async def lead[T](lineage: Lineage, campaign: Callable[[], Awaitable[Lock]], function: Callable[[Lock], Awaitable[T]]) -> T:
    # The history of the last term, or else that of the first campaign.
    known = await outlast_outages(lineage.context, lineage.latest)
    # Only a lazy store's first history is set here. The report of a later break belongs to the program's own calls.
    lineage.current = lineage.current or known

    while True:
        try:
            lock = await outlast_outages(lineage.context, campaign)
        except ConcurError as error:
            if not (known.router.is_replaced and is_denial(error)):
                raise
            _log.warning("waiting for the user's access to the restored namespace %r: %s", lineage.name, error)
            await lineage.context.sleep(DENIAL_DELAY_SECONDS)
            continue

        known = lock._store
        try:
            if lock.held:
                result = await function(lock)
                if lock.held or lock._is_released:
                    return result
        except (ConcurError, Disconnected) as error:
            if not _ends_only_the_term(error, lock):
                raise
            _log.warning("the term of %r with the token %s has ended: %s", lock.name, lock.token, error)
        finally:
            # A coroutine that is being closed cannot wait.
            if not isinstance(sys.exception(), GeneratorExit):
                await lock._lease._abandon(now() + CLEANUP_SECONDS)
        # The function may keep failing at once, as it does while another namespace is down.
        await lineage.context.sleep(RETRY_DELAY_SECONDS)


def _ends_only_the_term(error: ConcurError | Disconnected, lock: Lock) -> bool:
    if isinstance(error, Disconnected):
        return True
    if isinstance(error, LockLost):
        # The outage may first cost another lock that the function holds. An error without a sequencer is the program's own.
        return bool(error.sequencer)
    return is_outage(error) or error.cause == SPLIT_CAUSE or (error.cause == "lease_not_found" and not lock.held)


async def _wait_in_queue(lease: Lease, call: str, claim: Json, deadline: float, abandoned: list[Connection]) -> Json | None:
    """Returns the grant, or None if the wait time has passed or the claim was removed. A repeated call keeps its place."""
    router, reply_deadline = lease._router, max(deadline, now()) + lease._router.context.timeout
    while not lease._is_lost():
        message = {**claim, "lease": lease.id}
        if deadline < math.inf:
            message["wait_ms"] = min(math.ceil(max(deadline - now(), 0) * 1000), 2**32 - 1)
        try:
            reply = await router.call(Request(f"concur/locks/{call}", message, keeps_waiting=lambda: not lease._is_lost(), abandoned=abandoned), reply_deadline)
            return reply.message if reply.message.get("acquired") and (lease.remaining > lease._ttl / 2 or await lease.renew()) else None
        except Unavailable:
            if now() + RETRY_DELAY_SECONDS >= reply_deadline:
                raise
            await lease._ended.wait(RETRY_DELAY_SECONDS)
        except Rejected as error:
            if error.code != Code.ABORTED and error.cause != "lease_not_found":
                raise
            break
    return None
