"""Parses the packed form of a range response, which takes a third of the CPU time of its JSON.

Its first line is the JSON object without the keys. A member of an earlier release ignores the request
for this form, and sends JSON.
"""

import struct

from .http import Response
from .messages import KeyValue
from .runtime import TransportError
from .status import Json, parse_object

_MEDIA_TYPE = b"application/vnd.concur.packed-range"
ACCEPT_PACKED_RANGE = f"accept: {_MEDIA_TYPE.decode()}\r\n"
_NUMBERS = struct.Struct("<IIqqqq")


def is_packed_range(response: Response) -> bool:
    return response.headers.get(b"content-type") == _MEDIA_TYPE


def parse_packed_range(body: bytearray) -> Json:
    """Returns the response's fields, with the decoded keys as `items`."""
    end = body.find(b"\n") + 1
    message = parse_object(body[:end])

    data, items = bytes(body), []
    unpack, numbers_bytes = _NUMBERS.unpack_from, _NUMBERS.size
    last_start = len(data) - numbers_bytes
    while end <= last_start:
        key_bytes, value_bytes, version, create_revision, mod_revision, lease = unpack(data, end)
        key_start = end + numbers_bytes
        value_start = key_start + key_bytes
        end = value_start + value_bytes
        key, value = data[key_start:value_start], data[value_start:end]
        items.append(KeyValue(key, value, version, create_revision, mod_revision, lease))

    if end != len(data):
        raise TransportError("the response ends within a key")
    return message | {"items": items}
