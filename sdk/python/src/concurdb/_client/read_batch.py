"""`read_all` makes the reads of a transaction function, with one request for several keys of a store."""

import contextlib
from collections import defaultdict
from collections.abc import Mapping

from .errors import Rejected
from .messages import Range, RangeResult
from .parallel import in_parallel
from .participant import Participant, Ticket
from .router import Context
from .txn_driver import PLAIN_OPERATIONS_MAX

Read = tuple[Participant, Range]
_Batch = tuple[Read, ...]

PARALLEL_READS_MAX = 32
# A store that is ordered per key logs a read of several keys, which costs more than a few reads.
_PER_KEY_BATCH_MIN = 8


async def read_all(
    context: Context, reads: list[Read], tickets: Mapping[Participant, Ticket]
) -> tuple[list[RangeResult], int]:
    """Returns each read's result, and the number of answered requests."""
    results: dict[Read, RangeResult] = {}

    async def send(batch: _Batch) -> None:
        store, queries = batch[0][0], [query for _, query in batch]
        if len(batch) == 1:
            results[batch[0]] = await store.read(queries[0])
            return
        # The reads of a refused batch are repeated singly, beyond the limits of a transaction.
        with contextlib.suppress(Rejected):
            results.update(zip(batch, await store.read_batch(queries), strict=True))

    batches = _batch_by_store(reads, tickets)
    await in_parallel(context, send, batches, PARALLEL_READS_MAX)
    answered_count = sum(batch[0] in results for batch in batches)

    singles: list[_Batch] = [(read,) for read in reads if read not in results]
    await in_parallel(context, send, singles, PARALLEL_READS_MAX)
    return [results[read] for read in reads], answered_count + len(singles)


def _batch_by_store(reads: list[Read], tickets: Mapping[Participant, Ticket]) -> list[_Batch]:
    by_store = defaultdict[Participant, list[Read]](list)
    for store, query in reads:
        by_store[store].append((store, query))

    batches = []
    for store, share in by_store.items():
        is_worth_logging = not tickets[store].is_per_key or len(share) >= _PER_KEY_BATCH_MIN
        size = PLAIN_OPERATIONS_MAX if tickets[store].has_response_limits and is_worth_logging else 1
        batches += [tuple(share[start : start + size]) for start in range(0, len(share), size)]
    return batches
