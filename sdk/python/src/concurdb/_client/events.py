"""`Event` is a change of a key, from a watch or from the history."""

from dataclasses import KW_ONLY, dataclass
from datetime import UTC, datetime, timedelta

from .messages import KeyValue, decode_key_value, decode_previous
from .status import Json

# Makes a member add the time, the author and the transaction to a watch's events.
REVISION_INFO_HEADER = "grpc-metadata-concur-optional-revision-info: true\r\n"
_EPOCH = datetime.fromtimestamp(0, UTC)


@dataclass(frozen=True, slots=True)
class Event:
    """A change of a key. `value` is None if the key was deleted. The events of one transaction have the same revision.

    Attributes:
        time: When it was written, in UTC. It is None below feature level 9, and the next fields then have their defaults.
        author_kind: `user`, `operator`, `anonymous`, `expiry`, `erasure`, `node` or `unknown`.
        author: The name of the user or the operator. It is empty unless the reader is an `admin` or has the role `root`.
        transaction: The id of its transaction, if that wrote to several namespaces.
    """

    key: bytes
    value: bytes | None
    revision: int
    version: int
    lease: int
    previous: KeyValue | None
    _: KW_ONLY
    time: datetime | None = None
    author_kind: str = "unknown"
    author: str = ""
    transaction: str = ""


@dataclass(frozen=True, slots=True)
class ShardEvent(Event):
    """A change of a keyspace's key. Its revision is that of the namespace `shard`."""

    shard: str


def in_shard(event: Event, shard: str) -> ShardEvent:
    info: Json = {"time": event.time, "author_kind": event.author_kind, "author": event.author, "transaction": event.transaction}
    return ShardEvent(event.key, event.value, event.revision, event.version, event.lease, event.previous, shard, **info)


def decode_event(message: Json) -> Event:
    item = decode_key_value(message["kv"])
    value = None if message.get("type") == "DELETE" else item.value
    info = decode_revision_info(message["revision_info"]) if "revision_info" in message else {}
    return Event(item.key, value, item.mod_revision, item.version, item.lease, decode_previous(message), **info)


def decode_revision_info(message: Json) -> Json:
    """Returns the fields of an `Event` that describe its revision."""
    return {
        "time": _EPOCH + timedelta(milliseconds=int(message.get("time_ms", 0))),
        "author_kind": str(message.get("author_kind", "unknown")).lower(),
        "author": message.get("author", ""),
        "transaction": message.get("transaction", ""),
    }
