"""A plain put with a `ttl`. etcd's put has no such field, so it is a transaction with one part."""

from .coordinator import Outcome
from .errors import OutcomeUnknown
from .messages import Put, PutResult, Range, Txn
from .participant import Participant
from .txn_driver import Driver, Part


async def put_with_ttl(store: Participant, put: Put, ttl: int) -> PutResult:
    query = Range(put.key)
    steps: list[Range | Put] = [query] if put.previous else []
    steps.append(Put(put.key, put.value))

    async with Driver([store.router.context], is_function=True) as driver:
        ticket = (await driver.begin([store]))[store]
        guard = {"ticket": ticket.text, "ttls": [{"operation": len(steps) - 1, "ttl_s": ttl}]}
        while True:
            commit = await driver.commit([Part(store, Txn(success=steps), guard)], store)
            if commit.coordinator.result.outcome is Outcome.OK:
                break
            if not driver.reserved:
                raise commit.to_error()

    [message] = commit.coordinator.messages
    if put.previous and not message.get("reads"):
        raise OutcomeUnknown("the key was written, but the reply with its previous value was lost")
    previous = next(iter(query.decode(message["reads"][0])), None) if put.previous else None
    return PutResult(int(message.get("revision", 0)), previous)
