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


@dataclass(slots=True)
class _Probe:
    started_at: float
    is_running: bool = True


class Prober:
    """All stores share it, because a keyspace has many on the same nodes."""

    def __init__(self, context: Context) -> None:
        self._context, self._probes = context, PerProcess(dict[Address, _Probe])
        # Only the addresses that responded to their last probe have a round trip.
        self.round_trips: dict[Address, float] = {}
        self.errors: dict[Address, str] = {}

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
        probes = [self._probes.get()[address] for address in addresses]
        while True:
            is_pending = any(probe.is_running and now() - probe.started_at < PROBE_SECONDS for probe in probes)
            is_reached = any(address in self.round_trips for address in addresses)
            if is_reached or not is_pending or self._context.is_closed:
                return is_reached
            await self._context.sleep(_POLL_SECONDS)

    async def _measure(self, address: Address, probe: _Probe) -> None:
        pool, seconds, deadline = self._context.pool.get(), math.inf, now() + self._context.timeout
        try:
            for _ in range(_SAMPLE_COUNT):
                # The first probe starts with the first call, which would otherwise wait for a new connection.
                connection = await (pool.take if address in self.round_trips else pool.open)(address, deadline)
                await connection.probe("", deadline)
                seconds = min(seconds, now() - connection.sent_at)
                pool.put_back(connection)
                self.round_trips.setdefault(address, seconds)
            self.round_trips[address] = seconds
        except TransportError as error:
            self.round_trips.pop(address, None)
            self.errors[address] = str(error)
        finally:
            probe.is_running = False
