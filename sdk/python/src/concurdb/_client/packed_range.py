"""Parses the packed form of a range response, which takes less than half the CPU time of its JSON.

Its first line is the JSON object without the keys, whose number follows.
"""

import dataclasses
import struct

from .http import Response
from .messages import KeyValue
from .runtime import TransportError
from .status import Json, parse_object

_MEDIA_TYPE = b"application/vnd.concur.packed-range"
ACCEPT_PACKED_RANGE = f"accept: {_MEDIA_TYPE.decode()}\r\n"
_KEY_COUNT_BYTES = 8
_NUMBERS = struct.Struct("<IIqqqq")
# The constructor of a frozen dataclass takes longer than all the parsing, so the parser fills the slots itself.
_set_key, _set_value, _set_version, _set_create_revision, _set_mod_revision, _set_lease = (
    getattr(KeyValue, field.name).__set__ for field in dataclasses.fields(KeyValue)
)


def is_packed_range(response: Response) -> bool:
    return response.headers.get(b"content-type") == _MEDIA_TYPE


def parse_packed_range(body: bytearray) -> Json:
    """Returns the response's fields, with the decoded keys as `items`."""
    line_end = body.find(b"\n") + 1
    message = parse_object(body[:line_end])
    end = line_end + _KEY_COUNT_BYTES
    key_count = int.from_bytes(body[line_end:end], "little")

    # Slices of bytes are the fastest for many keys, but they would copy a single large value twice.
    data, items = memoryview(body) if key_count == 1 else bytes(body), []
    unpack, numbers_bytes = _NUMBERS.unpack_from, _NUMBERS.size
    last_start = len(data) - numbers_bytes
    while end <= last_start:
        key_bytes, value_bytes, version, create_revision, mod_revision, lease = unpack(data, end)
        key_start = end + numbers_bytes
        value_start = key_start + key_bytes
        end = value_start + value_bytes

        item = object.__new__(KeyValue)
        _set_key(item, bytes(data[key_start:value_start]))
        _set_value(item, bytes(data[value_start:end]))
        _set_version(item, version)
        _set_create_revision(item, create_revision)
        _set_mod_revision(item, mod_revision)
        _set_lease(item, lease)
        items.append(item)

    if end != len(data) or len(items) != key_count:
        raise TransportError("the response is incomplete")
    return message | {"items": items}
