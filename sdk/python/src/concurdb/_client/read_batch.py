"""`read_all` makes the reads of a transaction function, with one request for several keys of a store."""

import contextlib
from collections import defaultdict
from collections.abc import Collection

from .errors import Rejected
from .messages import Range, RangeResult
from .parallel import in_parallel
from .participant import Participant
from .router import Context
from .txn_driver import PLAIN_OPERATIONS_MAX

Read = tuple[Participant, Range]
_Batch = tuple[Read, ...]

PARALLEL_READS_MAX = 32
# A store that is ordered per key logs a read of several keys, which costs more than a few reads.
_PER_KEY_BATCH_MIN = 8


async def read_all(
    context: Context, reads: list[Read], per_key_stores: Collection[Participant]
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

    batches = _batch_by_store(reads, per_key_stores)
    await in_parallel(context, send, batches, PARALLEL_READS_MAX)
    answered_count = sum(batch[0] in results for batch in batches)

    singles: list[_Batch] = [(read,) for read in reads if read not in results]
    await in_parallel(context, send, singles, PARALLEL_READS_MAX)
    return [results[read] for read in reads], answered_count + len(singles)


def _batch_by_store(reads: list[Read], per_key_stores: Collection[Participant]) -> list[_Batch]:
    by_store = defaultdict[Participant, list[Read]](list)
    for store, query in reads:
        by_store[store].append((store, query))

    batches = []
    for store, share in by_store.items():
        size = 1 if store in per_key_stores and len(share) < _PER_KEY_BATCH_MIN else PLAIN_OPERATIONS_MAX
        batches += [tuple(share[start : start + size]) for start in range(0, len(share), size)]
    return batches
