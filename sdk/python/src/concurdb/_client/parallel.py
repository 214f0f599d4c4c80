"""`in_parallel` runs one call for each of several namespaces."""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable

from .._error import ConcurError
from .errors import Closed
from .router import Context
from .runtime import Signal, SpawnError

_CLOSE_CHECK_SECONDS = 0.5


async def in_parallel[K, T](context: Context, call: Callable[[K], Awaitable[T]], keys: Iterable[K], width: float = math.inf) -> dict[K, T]:
    """Makes up to `width` calls at once, and starts none after an error. The caller takes part, so a single call needs no thread."""
    keys = list(keys)
    waiting, results, errors = deque(keys), dict[K, T](), list[Exception]()

    async def work(done: Signal, collected: type[Exception]) -> None:
        while not errors:
            try:
                key = waiting.popleft()
            except IndexError:
                break
            try:
                results[key] = await call(key)
            except collected as error:
                errors.append(error)
        done.set()

    workers = [Signal(context.runtime) for _ in range(int(min(len(keys), width)))]
    try:
        for done in workers[1:]:
            try:
                context.runtime.spawn(work(done, Exception))
            except SpawnError:
                done.set()
        if workers:
            # Any other exception may come from a signal handler, and must neither wait nor yield to an earlier error.
            await work(workers[0], ConcurError)
        for done in workers:
            while not await done.wait(_CLOSE_CHECK_SECONDS):
                # Closing the client cancels its tasks, even before they start.
                if context.is_closed:
                    raise Closed("the client is closed")
    finally:
        waiting.clear()
    if errors:
        raise errors[0]
    return {key: results[key] for key in keys}
