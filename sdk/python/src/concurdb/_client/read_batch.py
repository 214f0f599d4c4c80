"""`read_all` makes the reads of a transaction function, with one request for several keys of a store."""

from collections import defaultdict
from collections.abc import Mapping

from .messages import Range, RangeResult
from .participant import Participant, Ticket
from .rounds import send_round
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

    async def send(batches: list[_Batch]) -> None:
        calls = {batch: batch[0][0].ranges_call([query for _, query in batch]) for batch in batches}
        for batch, batch_results in (await send_round(context, calls, PARALLEL_READS_MAX)).items():
            if batch_results:
                results.update(zip(batch, batch_results, strict=True))

    batches = _batch_by_store(reads, tickets)
    await send(batches)
    answered_count = sum(batch[0] in results for batch in batches)

    # The reads of a refused batch are repeated singly, beyond the limits of a transaction.
    singles: list[_Batch] = [(read,) for read in reads if read not in results]
    await send(singles)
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
