"""`WriteClaims` lets the functions of one client take turns without the store's log.

A function claims the keys that it writes, from its first commit until it ends. A later function that
has read such a key would conflict, so it sends no commit, and waits for its turn instead. Claims only
avoid wasted commands, so threads may race for them: the commit's conditions alone make a function
serializable.
"""

import math

from .messages import Delete, Put, Txn, step_span
from .runtime import Runtime, Signal, now

# After this time, a function waits in the store's queue instead.
_LOCAL_WAIT_SECONDS_MAX = 1.0
# How long a conflict with another client sends functions to the store's queue, which orders the
# functions of all clients.
_RIVAL_MEMORY_SECONDS = 5.0


class WriteClaims:
    """The claims on one store's keys."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        # For each key, the release of its last claim.
        self.latest: dict[bytes, Signal] = {}
        self.rival_seen_at = -math.inf


class WriteClaim:
    def __init__(self, claims: WriteClaims, part: Txn) -> None:
        self._claims = claims
        self._released = Signal(claims.runtime)
        self._keys = [step_span(step).key for step in part.success if isinstance(step, Put | Delete)]

        read_keys = [condition._span().key for condition in part.compare]
        # The releases of the earlier claims on the keys that the part has read.
        self.earlier = {released for key in read_keys if (released := claims.latest.get(key))}

    def take(self) -> None:
        self._claims.latest.update(dict.fromkeys(self._keys, self._released))

    async def await_earlier(self, deadline: float) -> bool:
        """Returns False if the function should wait in the store's queue instead."""
        if now() - self._claims.rival_seen_at < _RIVAL_MEMORY_SECONDS:
            return False

        ends_at = now() + min(_LOCAL_WAIT_SECONDS_MAX, (deadline - now()) / 2)
        for released in self.earlier:
            if not await released.wait(max(ends_at - now(), 0)):
                return False
        return True

    def note_rival(self) -> None:
        """Records that the function has conflicted although it had its turn in this client."""
        self._claims.rival_seen_at = now()

    def release(self) -> None:
        self._released.set()
        for key in self._keys:
            if self._claims.latest.get(key) is self._released:
                self._claims.latest.pop(key, None)
