"""`Resolver` looks up host names, so that slow or failing DNS delays only the first connection to each host.

Later connections use the last known addresses, unless a new look-up ends promptly. A look-up has its own thread, so it outlives a caller
that gives up.
"""

import contextlib
import math
import socket
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .runtime import Runtime, TransportError, now

# The pause between two look-ups of one host, and how long connections wait for a later one.
_REFRESH_SECONDS = 2.0
_REFRESH_WAIT_SECONDS = 0.1
_POLL_SECONDS = 0.002


@dataclass(slots=True)
class _Host:
    name: str
    port: int
    # The result of the last successful look-up.
    targets: Sequence[Any] = ()
    error: str = "no name server has responded yet"
    started_at: float = -math.inf
    finished_at: float = -math.inf
    thread: threading.Thread | None = None

    def is_pending(self) -> bool:
        return self.thread is not None and self.thread.is_alive()

    def start_lookup(self) -> None:
        self.started_at = now()
        thread = threading.Thread(target=self._look_up, name="concurdb-dns", daemon=True)
        try:
            thread.start()
        except RuntimeError:
            # If the thread exists, a signal handler has raised this. Otherwise no thread can start, as in an `atexit` function.
            if thread in threading.enumerate() or thread.ident:
                raise
            self._look_up()
        self.thread = thread

    def _look_up(self) -> None:
        try:
            self.targets = socket.getaddrinfo(self.name, self.port, type=socket.SOCK_STREAM)
        except OSError as error:
            self.error = error.strerror or str(error)
        self.finished_at = now()


class Resolver:
    """The hosts of one client in one process."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._hosts: dict[tuple[str, int], _Host] = {}

    async def resolve(self, name: str, port: int, deadline: float) -> Sequence[Any]:
        """Returns at least one result of `getaddrinfo`, or raises `TransportError`."""
        with contextlib.suppress(socket.gaierror):
            return socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)

        host = self._hosts.setdefault((name, port), _Host(name, port))
        if not host.is_pending() and now() - host.finished_at >= _REFRESH_SECONDS:
            host.start_lookup()
        if host.finished_at > -math.inf:
            deadline = min(deadline, host.started_at + _REFRESH_WAIT_SECONDS)

        # Polling works for threads, green threads and every event loop alike.
        timer = self._runtime.semaphore(0)
        while host.is_pending() and now() < deadline:
            await timer.acquire(_POLL_SECONDS)
        if not host.targets:
            raise TransportError(f"DNS does not resolve {name}: {host.error}")
        return host.targets
