"""`Refresher` runs a look-up in the background, once for all calls that need it."""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from .router import Context
from .runtime import PerProcess, Signal, SpawnError, now


@dataclass(slots=True)
class Refresh:
    done: Signal
    started_at: float = -math.inf


class Refresher:
    def __init__(self, context: Context, look_up: Callable[[], Awaitable[None]]) -> None:
        self._context, self._look_up = context, look_up
        self._latest = PerProcess(lambda: Refresh(Signal(context.runtime)))

    async def start(self) -> Refresh:
        """Returns the running look-up, or starts one. A look-up never ends if its event loop has ended first."""
        refresh = self._latest.get()
        if refresh.done.is_set or now() - refresh.started_at > self._context.timeout:
            done = Signal(self._context.runtime)
            refresh.done, refresh.started_at = done, now()
            try:
                self._context.runtime.spawn(self._run(done))
            except SpawnError:
                await self._run(done)
        return refresh

    async def _run(self, done: Signal) -> None:
        try:
            await self._look_up()
        finally:
            done.set()
