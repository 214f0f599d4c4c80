"""`Runtime` is all that differs between the synchronous client and the one for asyncio.

The client is written once, as coroutines that await only a runtime. `ThreadRuntime` blocks instead of suspending, so `run_blocking`
completes such a coroutine in one step, without an event loop.
"""

import asyncio
import os
import select
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, cast

from .semaphores import AsyncioSemaphore, ThreadSemaphore

# Leases need a clock that runs during a suspend. On macOS, CLOCK_MONOTONIC does.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
# `poll` takes its timeout as a 32-bit number of milliseconds.
_POLL_SECONDS_MAX = 86_400


class TransportError(Exception):
    """A connection has failed. The client retries only after this, because an `OSError` may come from the program's signal handler."""


class TransportTimeout(TransportError):
    def __init__(self) -> None:
        super().__init__("no response in time")


class SpawnError(RuntimeError):
    """No thread can start, as in an `atexit` function."""


def now() -> float:
    return time.clock_gettime(_CLOCK)


def is_exiting() -> bool:
    return not threading.main_thread().is_alive()


class PerProcess[T]:
    """A value that a forked child creates anew. It compares process ids, because servers that fork in C may skip Python's fork hooks."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create, self._values = create, {os.getpid(): create()}

    def get(self) -> T:
        if (pid := os.getpid()) not in self._values:
            self._values.setdefault(pid, self._create())
            self._values = {pid: self._values[pid]}
        return self._values[pid]


class Semaphore(Protocol):
    async def acquire(self, timeout: float) -> bool: ...
    def release(self) -> None: ...


class Signal:
    """A one-time event."""

    def __init__(self, runtime: Runtime) -> None:
        self.is_set, self._semaphore = False, runtime.semaphore(0)

    def set(self) -> None:
        self.is_set = True
        self._semaphore.release()

    async def wait(self, timeout: float) -> bool:
        if not self.is_set and await self._semaphore.acquire(timeout):
            self._semaphore.release()
        return self.is_set


class Runtime(Protocol):
    async def wait_ready(self, descriptor: int, is_write: bool, timeout: float) -> None:
        """Returns when the socket is ready, or after the timeout."""

    def semaphore(self, count: int) -> Semaphore: ...

    def spawn(self, job: Coroutine[Any, Any, None]) -> None:
        """Starts a background job, or raises `SpawnError`."""

    async def shield(self, job: Coroutine[Any, Any, None]) -> None:
        """Runs a job that continues if the caller's task is cancelled."""

    async def stop_jobs(self) -> None:
        """Ends the background jobs of a closed client."""


def run_blocking[T](coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast(T, stop.value)
    raise RuntimeError("a coroutine of the synchronous client was suspended")


class ThreadRuntime(Runtime):
    async def wait_ready(self, descriptor: int, is_write: bool, timeout: float) -> None:
        is_ready(descriptor, is_write, timeout)

    def semaphore(self, count: int) -> Semaphore:
        return ThreadSemaphore(count)

    def spawn(self, job: Coroutine[Any, Any, None]) -> None:
        thread = threading.Thread(target=run_blocking, args=[job], name="concurdb", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            # If the thread exists, a signal handler has raised this.
            if thread in threading.enumerate() or thread.ident:
                raise
            job.close()
            raise SpawnError(*error.args) from None

    async def shield(self, job: Coroutine[Any, Any, None]) -> None:
        await job

    async def stop_jobs(self) -> None:
        """The threads end by themselves, because closing the client ends their waits."""


def is_ready(descriptor: int, is_write: bool = False, timeout: float = 0) -> bool:
    timeout = min(timeout, _POLL_SECONDS_MAX)
    # eventlet removes `poll`. Its `select` lets other green threads run, and accepts any descriptor.
    if not hasattr(select, "poll"):
        readers, writers = ([], [descriptor]) if is_write else ([descriptor], [])
        return any(select.select(readers, writers, [], timeout))

    poll = select.poll()
    poll.register(descriptor, select.POLLOUT if is_write else select.POLLIN)
    return bool(poll.poll(timeout * 1000))


class AsyncioRuntime(Runtime):
    def __init__(self) -> None:
        self._jobs = PerProcess(set[asyncio.Task[None]])

    async def wait_ready(self, descriptor: int, is_write: bool, timeout: float) -> None:
        loop, pid = asyncio.get_running_loop(), os.getpid()
        ready = loop.create_future()

        def wake() -> None:
            if not ready.done():
                ready.set_result(None)

        (loop.add_writer if is_write else loop.add_reader)(descriptor, wake)
        timer = loop.call_later(timeout, wake)
        try:
            await ready
        finally:
            timer.cancel()
            # A forked child shares its parent's epoll instance.
            if pid == os.getpid():
                (loop.remove_writer if is_write else loop.remove_reader)(descriptor)

    def semaphore(self, count: int) -> Semaphore:
        return AsyncioSemaphore(count)

    def spawn(self, job: Coroutine[Any, Any, None]) -> None:
        self._start_task(job)

    async def shield(self, job: Coroutine[Any, Any, None]) -> None:
        await asyncio.wait([self._start_task(job)])

    async def stop_jobs(self) -> None:
        """The jobs of other event loops end by themselves, as threads do."""
        loop, jobs = asyncio.get_running_loop(), self._jobs.get() - {asyncio.current_task()}
        await asyncio.gather(*[job for job in jobs if job.get_loop() is loop and job.cancel()], return_exceptions=True)

    def _start_task(self, job: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task, jobs = asyncio.create_task(job, name="concurdb"), self._jobs.get()
        jobs.add(task)
        task.add_done_callback(jobs.discard)
        return task
