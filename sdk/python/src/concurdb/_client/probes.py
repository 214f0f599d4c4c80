"""`Prober` measures the round trips to the members in the background, and so learns which advertised addresses are reachable."""

import contextlib
import math
from collections.abc import Collection
from dataclasses import dataclass

from .http import Address
from .router import Context
from .runtime import PerProcess, SpawnError, TransportError, now

PROBE_SECONDS = 1.0
_POLL_SECONDS = 0.002
_SAMPLE_COUNT = 3
# A spare connection takes longer to open than a watch, so watches in a row need two.
_SPARE_CONNECTIONS_MAX = 2


@dataclass(slots=True)
class _Probe:
    started_at: float
    is_running: bool = True
    # The shortest round trip so far.
    seconds: float = math.inf


class Prober:
    """All stores share it, because a keyspace has many on the same nodes."""

    def __init__(self, context: Context) -> None:
        self._context, self._probes = context, PerProcess(dict[Address, _Probe])
        # Only the addresses that responded to their last probe have a round trip.
        self.round_trips: dict[Address, float] = {}
        self.errors: dict[Address, str] = {}
        self._spare_slots = PerProcess(lambda: context.runtime.semaphore(_SPARE_CONNECTIONS_MAX))

    def refresh(self, addresses: Collection[Address], age_seconds_max: float) -> None:
        probes = self._probes.get()
        for address in addresses:
            probe = probes.get(address)
            # A probe never finishes if it gets no thread, or its event loop ends first.
            if probe is None or now() - probe.started_at > (self._context.timeout if probe.is_running else age_seconds_max):
                probe = probes[address] = _Probe(now())
                with contextlib.suppress(SpawnError):
                    self._context.runtime.spawn(self._measure(address, probe))

    async def reaches_any(self, addresses: Collection[Address]) -> bool:
        """Waits briefly for the first response. A slower one counts in a later call."""
        self.refresh(addresses, PROBE_SECONDS)
        probes = {address: self._probes.get()[address] for address in addresses}
        while True:
            is_pending = any(probe.is_running and now() - probe.started_at < PROBE_SECONDS for probe in probes.values())
            for address, probe in probes.items():
                if probe.is_running and probe.seconds < math.inf:
                    self.round_trips.setdefault(address, probe.seconds)
            is_reached = any(address in self.round_trips for address in addresses)
            if is_reached or not is_pending or self._context.is_closed:
                return is_reached
            await self._context.sleep(_POLL_SECONDS)

    def open_spare(self, address: Address) -> None:
        """Replaces, in the background, the connection that a stream is about to keep. Otherwise the next call would wait for one."""
        if self._context.pool.get().idle_count(address) <= _SPARE_CONNECTIONS_MAX:
            with contextlib.suppress(SpawnError):
                self._context.runtime.spawn(self._open_spare(address))

    async def _open_spare(self, address: Address) -> None:
        slots, pool, deadline = self._spare_slots.get(), self._context.pool.get(), now() + self._context.timeout
        if not await slots.acquire(0):
            return
        try:
            with contextlib.suppress(TransportError):
                connection = await pool.open(address, deadline)
                # The pool has only connections that have responded.
                if await connection.probe("", deadline) == 200:
                    pool.put_back(connection)
        finally:
            slots.release()

    async def _measure(self, address: Address, probe: _Probe) -> None:
        """The result counts only at the end, because a call that moved to this node earlier would find its connection busy."""
        pool, deadline = self._context.pool.get(), now() + self._context.timeout
        try:
            for _ in range(_SAMPLE_COUNT):
                # The first probe starts with the first call, which would otherwise wait for a new connection.
                is_first = address not in self.round_trips and probe.seconds == math.inf
                connection = await (pool.open if is_first else pool.take)(address, deadline)
                await connection.probe("", deadline)
                probe.seconds = min(probe.seconds, now() - connection.sent_at)
                pool.put_back(connection)
            self.round_trips[address] = probe.seconds
        except TransportError as error:
            self.round_trips.pop(address, None)
            self.errors[address] = str(error)
        finally:
            probe.is_running = False
