"""`run` and `transact` are the interface of transactions across namespaces."""

import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from .coordinator import Coordinator, Outcome
from .messages import Range, RangeResult, Txn
from .parallel import in_parallel
from .participant import Participant
from .router import Context
from .store import Store
from .txn_driver import STORES_MAX, Driver, Part
from .txn_function import run_function


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """The result of `transact`, which is true if it has committed. Namespaces appear by name.

    Attributes:
        failed_namespace: A namespace with a false condition. Nothing was applied then, and the other fields are empty.
        reads: The result of each `Range`. If the transaction writes, the home is absent when its reply was lost or too large.
        revisions: A revision that includes the part. A pending namespace may be absent.
        pending: The namespaces that have not confirmed their parts. Reads below `strong` may not see those yet.
    """

    failed_namespace: str | None
    reads: dict[str, list[RangeResult]]
    revisions: dict[str, int]
    pending: list[str]

    @property
    def succeeded(self) -> bool:
        return self.failed_namespace is None

    def __bool__(self) -> bool:
        return self.succeeded


async def run[T](stores: Sequence[Store], function: Callable[..., Awaitable[T]]) -> T:
    """Runs a function as one transaction on stores of one scope, like `Store.run`. The function takes one `Transaction` for each store."""
    if not isinstance(stores, Sequence) or not all(isinstance(store, Store) for store in stores):
        raise TypeError("`stores` must be a list of Store objects; use `concurdb.aio.run` only with the stores of `concurdb.aio`")
    if not 0 < len({store.name for store in stores}) == len({store._lineage for store in stores}):
        raise ValueError("a transaction needs at least one store, and cannot open a namespace twice")
    async with _pin_all(stores) as pinned:
        return await run_function([pinned[store] for store in stores], function)


async def transact(parts: Mapping[Store, Txn], *, home: Store | None = None) -> TransactionResult:
    """Applies all parts at one instant if all their conditions hold. It retries conflicts until the stores' timeout, then raises `Conflict`.

    Nothing was applied after any `ConcurError` except `OutcomeUnknown`. After that, or an interruption, all parts are applied or none.
    A transaction without writes is a snapshot, which reads large ranges in pages, after it has released its locks.

    Args:
        parts: For stores of one scope, the conditions, and in `success` the reads and then the writes. Each uses its store's credentials.
            Parts for one shard of a keyspace are joined in their order, with all reads first.
        home: The store that decides; by default, the one with the lowest id. Choose the most distant.
            If the transaction writes, only its part may touch leased keys.
    """
    if not isinstance(parts, Mapping) or not all(isinstance(store, Store) and isinstance(part, Txn) for store, part in parts.items()):
        raise TypeError("`parts` must map each Store to a Txn; use `concurdb.aio.transact` only with the stores of `concurdb.aio`")
    if home is not None and not (isinstance(home, Store) and any(home._lineage is store._lineage for store in parts)):
        raise ValueError("`home` must be one of the stores in `parts`")

    async with _pin_all([*parts, home] if home else parts) as pinned:
        pinned_parts = {pinned[store]: part for store, part in parts.items()}
        return await transact_parts(pinned_parts, pinned[home] if home else None, follows_leases=False)


@contextlib.asynccontextmanager
async def _pin_all(stores: Iterable[Store]) -> AsyncIterator[dict[Store, Store]]:
    """Keeps one call in the history that each store has at its start. The aliases of a store share that history."""
    lineages = {store: store._lineage for store in stores}
    async with contextlib.AsyncExitStack() as calls:
        histories = {lineage: await calls.enter_async_context(lineage.call()) for lineage in set(lineages.values())}
        yield {store: Store._pin(histories[lineage]) for store, lineage in lineages.items()}


async def transact_parts(parts: Mapping[Store, Txn], home: Store | None, follows_leases: bool) -> TransactionResult:
    """With `follows_leases`, a part that has leased keys becomes the home. The stores must be pinned."""
    joined = _join_aliases(parts)
    if not 0 < len({store.name for store in joined}) == len(joined) <= STORES_MAX:
        raise ValueError(f"a transaction needs 1 to {STORES_MAX} parts, each for another namespace")

    listed = [Part(store, txn, {}) for store, txn in joined.items()]
    async with Driver([store._context for store in parts]) as driver:
        commit = await driver.commit(listed, home._participant if home else min(joined, key=lambda store: store.id))
        if follows_leases and (leased_store := commit.find_leased_store()):
            commit = await driver.commit(listed, leased_store)
            if commit.find_leased_store():
                raise commit.to_error("a transaction that writes may touch leased keys in only one shard")

    result = commit.coordinator.result
    if result.outcome is Outcome.CONDITION_FAILED:
        return TransactionResult(listed[result.part].store.name, {}, {}, [])
    if result.outcome is not Outcome.OK:
        raise commit.to_error()
    return await _collect_result(driver.context, listed, commit.coordinator)


async def _collect_result(context: Context, parts: list[Part], coordinator: Coordinator) -> TransactionResult:
    result, unread = TransactionResult(None, {}, {}, []), {}
    for index, ((store, txn, _), message) in enumerate(zip(parts, coordinator.messages, strict=True)):
        if index not in coordinator.holders:
            result.revisions[store.name] = int(message.get("revision", 0))
        if index in coordinator.holders or (message["unconfirmed"] and not coordinator.is_snapshot):
            result.pending.append(store.name)

        queries, responses = [step for step in txn.success if isinstance(step, Range)], message.get("reads", [])
        if len(queries) == len(responses):
            result.reads[store.name] = list(map(Range.decode, queries, responses, strict=True))
        elif coordinator.is_snapshot:
            result.reads[store.name], unread[store] = [], queries

    async def read_snapshot(store: Participant) -> None:
        result.reads[store.name] += [await store.read_at(query, result.revisions[store.name]) for query in unread[store]]

    await in_parallel(context, read_snapshot, unread)
    return result


def _join_aliases(parts: Mapping[Store, Txn]) -> dict[Participant, Txn]:
    """Two keys may happen to have one shard. A refusal would make a program work or fail depending on its keys' hashes."""
    joined: dict[Participant, Txn] = {}
    for alias, part in parts.items():
        store = alias._participant
        joined[store] = _join_parts(joined[store], part) if store in joined else part
    return joined


def _join_parts(first: Txn, second: Txn) -> Txn:
    first_reads, second_reads = (list(itertools.takewhile(lambda step: isinstance(step, Range), part.success)) for part in (first, second))
    writes = [*first.success[len(first_reads) :], *second.success[len(second_reads) :]]
    return Txn([*first.compare, *second.compare], [*first_reads, *second_reads, *writes], [*first.failure, *second.failure])
