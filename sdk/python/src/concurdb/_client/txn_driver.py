"""`Driver` performs a coordinator's steps. It keeps the age, the deadline and the turn that all runs of a transaction function share."""

import contextlib
import secrets
import time
from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import replace
from typing import NamedTuple, Self

from .._error import ConcurError
from .coordinator import Answer, Call, Coordinator, Mode, NewAttempt, Outcome
from .errors import Closed, Conflict, NamespaceReplaced, OutcomeUnknown, Rejected, Unavailable
from .function_scope import check_nested_commit, is_inside_function, record_writes
from .messages import Put, Txn
from .participant import Participant, Ticket
from .read_tokens import TRANSACTIONS_MAX
from .rounds import StoreCall, send_round
from .router import Context, Effect
from .runtime import Semaphore, Signal, SpawnError, now
from .shared_login import LOGINS_MAX
from .status import Code, Json
from .write_claims import WriteClaim

STORES_MAX = 256
# The conditions, and likewise the operations, of a plain transaction, and of a part below the feature level.
PLAIN_OPERATIONS_MAX, _LARGE_PART_LEVEL = 128, 7
# The conditions and operations of a part together. The store also limits their bytes.
OPERATIONS_MAX = 4096
# A round may follow the deadline, to release locks. It never takes all the time, because other namespaces hold locks meanwhile.
_ROUND_SECONDS_MIN, _ROUND_SECONDS_MAX = 1.0, 4.0
_RENEWAL_SECONDS, _TURN_SECONDS_MAX = 0.5, 30


class Part(NamedTuple):
    store: Participant
    txn: Txn
    guard: Json

    def encode_without_values(self) -> Json:
        steps = [replace(step, value=b"") if isinstance(step, Put) else step for step in self.txn.success]
        return replace(self.txn, success=steps).encode()


class Driver:
    """Leaving its `async with` block releases the reservations."""

    def __init__(self, contexts: Sequence[Context], is_function: bool = False) -> None:
        self._is_function = is_function
        self.context, self.deadline = contexts[0], now() + min(context.timeout for context in contexts)
        self.age = {"started_ms": max(int(time.time() * 1000), 1), "nonce": str(secrets.randbits(64))}
        self.reserved: dict[Participant, Part] = {}
        self._slots: dict[Participant, Semaphore] = {}
        self._claim: WriteClaim | None = None
        self._has_local_turn = False
        self._starts_in_queue = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._return_slots()
        if self._claim:
            self._claim.release()
        if self.reserved and kind is not GeneratorExit:
            await self.context.runtime.shield(self._release(self.reserved))

    async def begin(self, stores: Collection[Participant], is_home: bool = False) -> dict[Participant, Ticket]:
        """This also logs in, before anything is locked: a password hash can take longer than a lock lasts."""
        tickets = {store: ticket for store in stores if (ticket := store.cached_ticket(is_home, self._is_function))}
        if missing := [store for store in stores if store not in tickets]:
            deadline = max(self.deadline, now() + _ROUND_SECONDS_MIN)
            width = LOGINS_MAX if any(store.router.needs_login() for store in missing) else STORES_MAX
            tickets |= await send_round(self.context, {store: store.begin_call(self._is_function, deadline) for store in missing}, width)
        return tickets

    async def await_local_turn(self, parts: Sequence[Part]) -> bool:
        """Claims a function's writes. Returns True if it has waited for earlier claims, and must run again.

        A function that uses several stores claims nothing, because one store's outage would then delay
        the others' functions. A nested function, or one with reserved keys, claims nothing either,
        because other functions may already be waiting for it.
        """
        is_first_commit = not self._claim and not self.reserved
        if not is_first_commit or len(parts) > 1 or not parts[0].txn.success or is_inside_function():
            return False

        self._claim = WriteClaim(parts[0].store.claims.get(), parts[0].txn)
        self._claim.take()
        if self._claim.earlier:
            self._has_local_turn = await self._claim.await_earlier(self.deadline)
            self._starts_in_queue = not self._has_local_turn
        return self._has_local_turn

    async def commit(self, parts: Sequence[Part], home: Participant) -> Commit:
        for part in parts:
            check_nested_commit(part.store, part.txn)
            await self._check_support(part)
        stores = [part.store for part in parts]
        await self._release(self.reserved.keys() - stores)
        await self._take_slots(stores)
        has_snapshots = all(ticket.has_snapshots for ticket in (await self.begin(stores)).values())
        mode = Mode.FUNCTION if self._is_function else Mode.PLAIN if has_snapshots else Mode.LEGACY

        timeout_ms = int((self.deadline - now()) * 1000)
        coordinator = Coordinator([part.txn for part in parts], stores.index(home), mode, timeout_ms, has_turn=bool(self.reserved))
        coordinator.starts_in_queue, self._starts_in_queue = self._starts_in_queue, False
        commit = Commit(self, parts, coordinator)
        try:
            await commit.run()
        finally:
            self.reserved = {stores[index]: parts[index] for index in coordinator.reserved}

        if self._claim and self._has_local_turn and self.reserved:
            self._claim.note_rival()
        if coordinator.result.outcome is Outcome.REFUSED:
            for store in stores:
                store.ticket = None
            if coordinator.result.error and not coordinator.result.error.cause:
                await self._report_removed_shard(stores)
        elif coordinator.result.outcome is Outcome.OK:
            for part in parts:
                record_writes(part.store, part.txn.success)
        return commit

    @contextlib.asynccontextmanager
    async def keeping_turn(self) -> AsyncIterator[None]:
        """Renews the reservations while a function runs. A slow one would otherwise starve."""
        stopped, idle = Signal(self.context.runtime), self.context.runtime.semaphore(1)
        try:
            if self.reserved:
                with contextlib.suppress(SpawnError):
                    self.context.runtime.spawn(self._renew_turn(self.reserved, stopped, idle))
            yield
        except GeneratorExit:
            # A coroutine that is being closed cannot wait.
            idle.release()
            raise
        finally:
            stopped.set()
            # A late renewal would bring back a released reservation.
            await idle.acquire(_ROUND_SECONDS_MAX)

    async def _report_removed_shard(self, stores: Sequence[Participant]) -> None:
        """The other shards refuse a transaction without a cause if its home has left their scope, as a removed parent has."""
        if len(stores) > 1:
            try:
                await self.begin([store for store in stores if store.router.shards])
            except ConcurError as error:
                if isinstance(error, NamespaceReplaced):
                    raise

    async def _check_support(self, part: Part) -> None:
        """Earlier releases would ignore a put's TTL."""
        store, condition_count, operation_count = part.store, len(part.txn.compare), len(part.txn.success)
        counts = f"the transaction has {condition_count} reads or conditions and {operation_count} operations"
        if condition_count + operation_count > OPERATIONS_MAX:
            message = f"{counts}, but the limit is {OPERATIONS_MAX} together; use fewer keys"
            raise store.with_name(Rejected(message, Code.INVALID_ARGUMENT))

        is_large = max(condition_count, operation_count) > PLAIN_OPERATIONS_MAX
        if not is_large and "ttls" not in part.guard:
            return
        if store.ticket and store.ticket.feature_level < _LARGE_PART_LEVEL:
            # The store may have been upgraded.
            store.ticket = None
        if (await self.begin([store]))[store].feature_level >= _LARGE_PART_LEVEL:
            return

        advice = f"feature level {_LARGE_PART_LEVEL}; upgrade every member first"
        if is_large:
            message = f"{counts}, but the limit is {PLAIN_OPERATIONS_MAX} of each; more need {advice}"
            raise store.with_name(Rejected(message, Code.INVALID_ARGUMENT))
        raise store.with_name(Rejected(f"a put with a TTL needs {advice}", Code.FAILED_PRECONDITION, "NOT_READY"))

    async def _renew_turn(self, parts: dict[Participant, Part], stopped: Signal, idle: Semaphore) -> None:
        """It stops at the first failure, so that an outage does not spread."""
        deadline = min(self.deadline, now() + _TURN_SECONDS_MAX)

        def renewal(store: Participant) -> StoreCall[Answer]:
            request = {"age": self.age, "part": parts[store].encode_without_values()}
            return store.step_call(Call("reserve", 0), request, Effect.NONE, now() + _ROUND_SECONDS_MAX)

        while not await stopped.wait(_RENEWAL_SECONDS) and now() < deadline and await idle.acquire(0):
            with contextlib.suppress(Closed):
                answers = await send_round(self.context, {store: renewal(store) for store in parts})
                if any(answer.outcome is not Outcome.OK for answer in answers.values()):
                    stopped.set()
            idle.release()

    async def _take_slots(self, stores: Sequence[Participant]) -> None:
        """A function keeps its slots between runs. Otherwise the transactions that wait behind it could take them all."""
        if all([store in self._slots or await self._take_slot(store, 0) for store in stores]):
            return

        # All transactions wait for their slots in this order, so they cannot deadlock.
        self._return_slots()
        await self._release(self.reserved)
        for store in sorted(stores, key=lambda store: store.id):
            if not await self._take_slot(store, (self.deadline - now()) * 0.75):
                raise Unavailable(f"the request timed out behind {TRANSACTIONS_MAX} concurrent transactions of {store.name!r}; make fewer at once")

    async def _take_slot(self, store: Participant, timeout: float) -> bool:
        if await (slots := store.tokens.transaction_slots.get()).acquire(timeout):
            self._slots[store] = slots
        return store in self._slots

    def _return_slots(self) -> None:
        while self._slots:
            self._slots.popitem()[1].release()

    async def _release(self, stores: Collection[Participant]) -> None:
        request, deadline = {"age": self.age}, now() + _ROUND_SECONDS_MIN
        with contextlib.suppress(Closed):
            await send_round(self.context, {store: store.step_call(Call("release", 0), request, Effect.NONE, deadline) for store in stores})
        self.reserved = {store: part for store, part in self.reserved.items() if store not in stores}


class Commit:
    """The I/O of one coordinator."""

    def __init__(self, driver: Driver, parts: Sequence[Part], coordinator: Coordinator) -> None:
        self._driver, self._parts, self.coordinator = driver, parts, coordinator
        self._encoded = [part.txn.encode() for part in parts]
        self._id, self._started_at = "", now()
        self._round: list[Call] = []

    async def run(self) -> None:
        try:
            await self._perform_steps()
        except (ConcurError, GeneratorExit):
            raise
        except BaseException:
            self.coordinator.cancel()
            await self._driver.context.runtime.shield(self._clean_up())
            raise

    def find_leased_store(self) -> Participant | None:
        """Returns the store that has refused its part, because only the home may touch leased keys."""
        result = self.coordinator.result
        is_leased = result.outcome is Outcome.REFUSED and result.error and result.error.cause == "leased_key"
        return self._parts[result.part].store if is_leased else None

    def to_error(self, explanation: str = "") -> ConcurError:
        """An `explanation` replaces the text of a store's refusal."""
        result = self.coordinator.result
        if explanation and result.error:
            result.error.args = (explanation,)
        store = self._parts[result.part].store
        if result.outcome is Outcome.UNKNOWN:
            reason = store.with_name(result.error) if result.error else f"namespace {store.name} no longer knows the outcome"
            return OutcomeUnknown(f"the transaction {self._id} is applied completely or not at all: {reason}")
        if result.outcome in (Outcome.CONFLICT, Outcome.CONDITION_FAILED):
            return store.with_name(Conflict("other transactions hold the keys; retry, or see `concur txn list`"))
        return store.with_name(result.error or Unavailable("the transaction was aborted, because it took too long"))

    async def _perform_steps(self) -> None:
        coordinator, home = self.coordinator, self._parts[self.coordinator.home].store
        for step in coordinator.steps:
            if isinstance(step, list):
                await self._send_round(step)
            elif not isinstance(step, NewAttempt):
                await self._driver.context.sleep(step / 1000)
            elif not coordinator.is_cancelled:
                tickets = await self._driver.begin([home], is_home=not coordinator.is_snapshot)
                self._id = f"{tickets[home].text}-{secrets.token_hex(16)}"
            coordinator.elapsed_ms = int((now() - self._started_at) * 1000)

    async def _clean_up(self) -> None:
        """Completes the interrupted round first: it may release locks, or take some that their release must not overtake."""
        await self._send_round([call for call in self._round if not call.answer and call.method not in ("commit", "await")])
        await self._perform_steps()

    async def _send_round(self, calls: list[Call]) -> None:
        self._round = calls
        try:
            await send_round(self._driver.context, {call: self._prepare(call) for call in calls})
        except Closed as error:
            # An exception would claim that nothing was applied.
            for call in calls:
                call.answer = call.answer or Answer(Outcome.REFUSED, call.part, error=error)

    def _prepare(self, call: Call) -> StoreCall[Answer]:
        remaining_seconds = (self.coordinator.timeout_ms - self.coordinator.elapsed_ms) / 1000
        # The router gives its first attempt a third of the time.
        seconds = min(max(remaining_seconds, _ROUND_SECONDS_MIN), _ROUND_SECONDS_MAX) + 3 * call.fields.get("wait_ms", 0) / 1000

        effect = Effect.URGENT if call.method in ("prepare", "lock", "commit") else Effect.NONE
        if call.method == "commit" and self.coordinator.is_read_only:
            # A repeated commit returns no reads, as if they were too large.
            effect = Effect.WRITE
        return self._parts[call.part].store.step_call(call, self._encode(call) | call.fields, effect, now() + seconds)

    def _encode(self, call: Call) -> Json:
        part, age = self._parts[call.part], {"age": self._driver.age}
        request = {"id": self._id, "part": self._encoded[call.part]}
        if self.coordinator.mode is not Mode.LEGACY:
            request |= {**age, "guard": part.guard}

        match call.method:
            case "prepare":
                return request | age
            case "lock":
                return request | {"only_part": len(self._parts) == 1}
            case "commit":
                return request
            case "reserve" | "await":
                return {**age, "part": part.encode_without_values()}
            case "release":
                return age
        return {"id": self._id}
