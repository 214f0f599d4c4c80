"""A store's operations and results, and their JSON form: bytes are base64, 64-bit integers are strings, and zeros are omitted."""

import math
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from typing import ClassVar, Literal, NamedTuple, Self

from .status import Json

Data = str | bytes
# A number means seconds.
Duration = float | timedelta
Relation = Literal["==", "!=", "<", ">"]

# The end of a range that includes all later keys.
UNBOUNDED = b"\0"
_RELATIONS = {"==": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER"}


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key. `version` counts its writes since it was created, and `lease` is 0 if it has none."""

    key: bytes
    value: bytes
    version: int
    create_revision: int
    mod_revision: int
    lease: int


@dataclass(frozen=True, slots=True)
class RangeResult:
    """The keys of a range at `revision`. `count` includes those beyond the limit."""

    items: list[KeyValue]
    count: int
    more: bool
    revision: int

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)


@dataclass(frozen=True, slots=True)
class PutResult:
    """A put's revision, and the replaced key if that was requested."""

    revision: int
    previous: KeyValue | None


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """The number of deleted keys, and the keys themselves if they were requested."""

    revision: int
    count: int
    previous: list[KeyValue]


@dataclass(frozen=True, slots=True)
class TxnResult:
    """Whether all comparisons held, which is also its truth value, and one result for each operation of the branch that ran."""

    succeeded: bool
    revision: int
    results: list[RangeResult | PutResult | DeleteResult | TxnResult]

    def __bool__(self) -> bool:
        return self.succeeded


@dataclass(frozen=True, slots=True)
class Range:
    """Reads one key, the keys from `key` up to but excluding `end`, or those with a `prefix`."""

    FIELD: ClassVar = "range"
    key: Data | None = None
    end: Data | None = None
    _: KW_ONLY
    prefix: Data | None = None
    limit: int = 0
    revision: int = 0
    reverse: bool = False
    keys_only: bool = False
    count_only: bool = False

    def encode(self) -> Json:
        options = _omit_defaults(limit=self.limit, revision=self.revision, keys_only=self.keys_only, count_only=self.count_only)
        return encode_range(self.key, self.end, self.prefix) | options | ({"sort_order": "DESCEND"} if self.reverse else {})

    def decode(self, message: Json) -> RangeResult:
        return decode_range(message)


@dataclass(frozen=True, slots=True)
class Put:
    """Writes a key, which ends with the lease of the id `lease`, if any."""

    FIELD: ClassVar = "put"
    key: Data
    value: Data
    _: KW_ONLY
    lease: int = 0
    previous: bool = False

    def encode(self) -> Json:
        return self._encode_without_value() | _omit_defaults(value=encode_data(self.value))

    def _encode_without_value(self) -> Json:
        if not isinstance(self.lease, int):
            raise TypeError(f"lease must be a number, such as `lease.id`, not {type(self.lease).__name__}")
        return _omit_defaults(key=encode_data(self.key), lease=self.lease, prev_kv=self.previous)

    def decode(self, message: Json) -> PutResult:
        return PutResult(decode_revision(message), decode_previous(message))


@dataclass(frozen=True, slots=True)
class Delete:
    """Deletes a key, the range from it up to `end`, or the keys with a `prefix`. Neither a key nor a prefix may be empty."""

    FIELD: ClassVar = "delete_range"
    key: Data | None = None
    _: KW_ONLY
    end: Data | None = None
    prefix: Data | None = None
    previous: bool = False

    def encode(self) -> Json:
        span = step_span(self)
        return encode_range(span.key, span.end, None) | _omit_defaults(prev_kv=self.previous)

    def decode(self, message: Json) -> DeleteResult:
        return DeleteResult(decode_revision(message), int(message.get("deleted", 0)), [decode_key_value(item) for item in message.get("prev_kvs", ())])


@dataclass(frozen=True, slots=True)
class Compare:
    """A transaction's condition, such as `Compare.version("k", "==", 0)`. An absent key's numbers are 0, and comparisons of its value fail."""

    message: Json

    @classmethod
    def value(cls, key: Data, relation: Relation, value: Data) -> Self:
        return cls._create(key, relation, target="VALUE", value=encode_data(value))

    @classmethod
    def version(cls, key: Data, relation: Relation, version: int) -> Self:
        return cls._create(key, relation, target="VERSION", version=version)

    @classmethod
    def create_revision(cls, key: Data, relation: Relation, revision: int) -> Self:
        return cls._create(key, relation, target="CREATE", create_revision=revision)

    @classmethod
    def mod_revision(cls, key: Data, relation: Relation, revision: int) -> Self:
        return cls._create(key, relation, target="MOD", mod_revision=revision)

    @classmethod
    def lease(cls, key: Data, relation: Relation, lease: int) -> Self:
        return cls._create(key, relation, target="LEASE", lease=lease)

    def _span(self) -> Span:
        end = self.message.get("range_end") or self.message.get("rangeEnd", "")
        return Span(a2b_base64(self.message.get("key", "")), a2b_base64(end))

    @classmethod
    def _create(cls, key: Data, relation: Relation, **fields: object) -> Self:
        if relation not in _RELATIONS:
            raise ValueError(f"the relation is {relation!r}, but must be one of {', '.join(_RELATIONS)}")
        return cls({"key": encode_data(key), "result": _RELATIONS[relation], **fields})


@dataclass(frozen=True, slots=True)
class Txn:
    """Runs `success` if all comparisons hold, and `failure` otherwise. It can be an operation of another transaction."""

    FIELD: ClassVar = "txn"
    compare: Sequence[Compare] = ()
    success: Sequence[Operation] = ()
    failure: Sequence[Operation] = ()

    def __post_init__(self) -> None:
        # Each is read several times, which would exhaust an iterator.
        for name in ("compare", "success", "failure"):
            object.__setattr__(self, name, tuple(getattr(self, name)))
        if not all(isinstance(step, Compare) for step in self.compare):
            raise TypeError("`compare` takes only Compare objects; pass operations as `success` or `failure`")
        if not all(isinstance(step, Operation) for step in (*self.success, *self.failure)):
            raise TypeError("`success` and `failure` take only Range, Put, Delete and Txn objects")

    def is_read_only(self) -> bool:
        return all(isinstance(step, Range) or (isinstance(step, Txn) and step.is_read_only()) for step in (*self.success, *self.failure))

    def encode(self) -> Json:
        success, failure = ([{f"request_{step.FIELD}": step.encode()} for step in branch] for branch in (self.success, self.failure))
        return {"compare": [compare.message for compare in self.compare], "success": success, "failure": failure}

    def decode(self, message: Json) -> TxnResult:
        succeeded = message.get("succeeded", False)
        responses = zip(self.success if succeeded else self.failure, message.get("responses", ()), strict=True)
        return TxnResult(succeeded, decode_revision(message), [step.decode(response[f"response_{step.FIELD}"]) for step, response in responses])


Operation = Range | Put | Delete | Txn


def encode_data(data: Data) -> str:
    return b2a_base64(to_bytes(data), newline=False).decode()


def encode_name(name: Data) -> str:
    """For a text field. Bytes would be sent as base64, and so name another lock."""
    return to_bytes(name).decode()


class Span(NamedTuple):
    """A range of keys, or one key if `end` is empty."""

    key: bytes
    end: bytes

    def contains(self, key: bytes) -> bool:
        if not self.end:
            return key == self.key
        return self.key <= key and (key < self.end or self.end == UNBOUNDED)

    def overlaps(self, other: Span) -> bool:
        first_key = max(self.key, other.key)
        return self.contains(first_key) and other.contains(first_key)


def select_span(key: Data | None, end: Data | None, prefix: Data | None) -> Span:
    if prefix is not None and key is None and end is None:
        key, end = prefix, prefix_end(to_bytes(prefix))
    elif key is None or prefix is not None:
        raise ValueError("pass a key, a key and an end, or only a prefix")
    return Span(to_bytes(key), b"") if end is None else Span(to_bytes(key) or b"\0", to_bytes(end))


def select_removed_span(key: Data | None, end: Data | None, prefix: Data | None) -> Span:
    """Like `select_span`, but an empty variable never stands for all keys."""
    span = select_span(key, end, prefix)
    if not (key or prefix):
        raise ValueError(r'pass a key or a prefix that is not empty; all keys are key="\0", end="\0"')
    return span


def step_span(step: Range | Put | Delete) -> Span:
    if isinstance(step, Delete):
        return select_removed_span(step.key, step.end, step.prefix)
    return select_span(step.key, None, None) if isinstance(step, Put) else select_span(step.key, step.end, step.prefix)


def prefix_end(prefix: bytes) -> bytes:
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else UNBOUNDED


def encode_range(key: Data | None, end: Data | None, prefix: Data | None) -> Json:
    span = select_span(key, end, prefix)
    return {"key": encode_data(span.key)} | _omit_defaults(range_end=encode_data(span.end))


def decode_range(message: Json) -> RangeResult:
    # The keys of a packed response are already decoded.
    items = message.get("items") or [decode_key_value(item) for item in message.get("kvs", ())]
    return RangeResult(items, int(message.get("count", 0)), message.get("more", False), decode_revision(message))


def decode_key_value(message: Json) -> KeyValue:
    get = message.get
    key, value = a2b_base64(message["key"]), a2b_base64(get("value", ""))
    return KeyValue(key, value, int(get("version", 0)), int(get("create_revision", 0)), int(get("mod_revision", 0)), int(get("lease", 0)))


def decode_previous(message: Json) -> KeyValue | None:
    return decode_key_value(message["prev_kv"]) if "prev_kv" in message else None


def decode_revision(message: Json) -> int:
    return int(message.get("header", {}).get("revision", 0))


def to_bytes(data: Data) -> bytes:
    if not isinstance(data, (str, bytes, bytearray, memoryview)):
        raise TypeError(f"a key or a value must be str or bytes, not {type(data).__name__}")
    return data.encode() if isinstance(data, str) else bytes(data)


def to_seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def check_seconds(name: str, duration: Duration) -> float:
    seconds = to_seconds(duration)
    if not isinstance(seconds, int | float) or not 0 < seconds < math.inf:
        raise ValueError(f"{name} is {duration!r}, but must be a positive number of seconds")
    return seconds


def _omit_defaults(**fields: object) -> Json:
    return {name: value for name, value in fields.items() if value}
