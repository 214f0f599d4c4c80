"""Checks the fields of raw calls. In JSON, a field of bytes is base64, so text there selects other keys."""

import base64
import sys
import warnings
from collections.abc import Mapping
from types import FrameType

_BYTES_FIELDS = ("key", "range_end", "rangeEnd", "prefix", "separator", "value")


def warn_of_text(fields: object) -> None:
    """Callers may pass base64 themselves, so only a string that decodes to no text gets a warning."""
    if isinstance(fields, list | tuple):
        for item in fields:
            warn_of_text(item)
    elif isinstance(fields, Mapping):
        for name, value in fields.items():
            if name in _BYTES_FIELDS and isinstance(value, str) and not _is_base64_of_text(value):
                message = f"the node reads the string in `{name}` as base64, and it decodes to no text; pass bytes"
                warnings.warn(message, stacklevel=caller_level())
            warn_of_text(value)


def _is_base64_of_text(value: str) -> bool:
    try:
        # As in Protobuf's JSON, the padding is optional, and either alphabet is valid.
        text = base64.b64decode(value.replace("-", "+").replace("_", "/") + "=" * (-len(value) % 4), validate=True).decode()
    except ValueError:
        return False
    # A range's end may be a zero byte, and a value may have several lines.
    return "".join(text.removesuffix("\0").split()).isprintable()


def caller_level() -> int:
    """The `stacklevel` of the first frame outside this package."""
    frame: FrameType | None = sys._getframe(1)
    level = 1
    while frame and frame.f_globals.get("__name__", "").startswith("concurdb."):
        frame, level = frame.f_back, level + 1
    return level
