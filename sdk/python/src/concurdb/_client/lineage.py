"""`Lineage` follows a namespace through its recoveries and restores.

A `Participant` belongs to one history, with its id, its login and its read tokens. A call keeps the participant with which it began, so
nothing is resent, and no transaction commits, across a *break* between two histories. Only later calls get the next participant.
"""

import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Self

from .._error import ConcurError
from .errors import SPLIT_CAUSE, NamespaceReplaced, OutcomeUnknown, OwnWriteConflict, PermissionDenied, Rejected, Unauthenticated, Unavailable
from .lease import RETRY_DELAY_SECONDS
from .location import REMOVED_CAUSE, ClusterRouter, MemberRouter
from .participant import Participant
from .read_tokens import TokenTracker
from .router import Context

# Receives the router of the history that has ended, or None at the first call.
Locator = Callable[[MemberRouter | None], Awaitable[MemberRouter]]

# The pause after a denied attempt. Each login costs a member a password hash.
DENIAL_DELAY_SECONDS = 2.0

_log = logging.getLogger("concurdb")


class Lineage:
    def __init__(self, context: Context, name: str, locate: Locator | None) -> None:
        self.context, self.name, self._locate = context, name, locate
        self._latest: Participant | None = None
        # The history of the program's calls. It stays behind the latest one until a call has reported the break.
        self.current: Participant | None = None

    @classmethod
    def of_namespace(cls, cluster: ClusterRouter, name: str) -> Self:
        async def locate(former: MemberRouter | None) -> MemberRouter:
            return await (former.open_successor() if former else MemberRouter.open(cluster, name))

        return cls(cluster.context, name, locate)

    @classmethod
    def pinned(cls, store: Participant) -> Self:
        """Returns a lineage that stays in this history."""
        lineage = cls(store.router.context, store.name, None)
        lineage.current = lineage._latest = store
        return lineage

    @contextlib.asynccontextmanager
    async def call(self) -> AsyncIterator[Participant]:
        """Surrounds one of the program's calls. The first that fails after a break reports it, even if a background job noticed it earlier."""
        store = self.current
        if store is None or store.is_break_reported:
            store = await self.follow()
        try:
            yield store
        except (NamespaceReplaced, OutcomeUnknown):
            store.is_break_reported = store.router.is_replaced
            raise

    async def follow(self) -> Participant:
        """Moves the program's calls to the latest history."""
        self.current = store = await self.latest()
        return store

    async def latest(self) -> Participant:
        """Returns the latest history. It makes a request only at the first call, and after a break."""
        if (store := self.located()) is not None:
            return store

        assert self._locate is not None
        former = self._latest
        router = await self._locate(former.router if former else None)
        # Concurrent calls must agree on one participant.
        if self._latest is None or self._latest is former:
            self._latest = Participant(router, TokenTracker(router))
        return self._latest

    async def follow_growth[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Makes a call that uses `latest`. The lineage of a keyspace's keys repeats it in a child."""
        return await call()

    def located(self) -> Participant | None:
        """Returns the latest history, unless that takes a request."""
        store = self._latest
        return None if store and store.router.is_replaced and self._locate else store


def is_outage(error: BaseException) -> bool:
    """Whether the error ends once the cluster is back, or is repaired."""
    if isinstance(error, NamespaceReplaced):
        return error.cause not in (REMOVED_CAUSE, SPLIT_CAUSE)
    if isinstance(error, Rejected):
        # A keyspace refuses transactions between the restores of its shards.
        return error.cause == "unavailable"
    return isinstance(error, Unavailable | OutcomeUnknown) and not isinstance(error, OwnWriteConflict)


def is_denial(error: BaseException) -> bool:
    """Whether the user is refused. After a break, a job waits for the operator, because the backup may lack the user or its roles."""
    return isinstance(error, Unauthenticated | PermissionDenied)


async def outlast_outages[T](context: Context, call: Callable[[], Awaitable[T]]) -> T:
    """Repeats a call for as long as an outage fails it."""
    has_warned = False
    while True:
        try:
            return await call()
        except ConcurError as error:
            if not is_outage(error):
                raise
            # A wrong endpoint or CA looks like an outage, and must not be silent.
            if not has_warned:
                _log.warning("waiting for the cluster: %s", error)
                has_warned = True
        await context.sleep(RETRY_DELAY_SECONDS)


async def start_job[T](context: Context, start: Callable[[], Awaitable[T]]) -> T:
    """Starts a cache, a registration or a discovery, or opens their shard. A lazy client waits for the cluster."""
    return await (outlast_outages(context, start) if context.is_lazy else start())
