"""Checks the fields of raw calls. In JSON, a field of bytes is base64, so text there selects other keys."""

import sys
from collections.abc import Mapping
from types import FrameType

_BYTES_FIELDS = ("key", "range_end", "rangeEnd", "prefix", "separator", "value")


def refuse_text(fields: object) -> None:
    """Raises `TypeError` if a field of bytes has a string, at any depth."""
    if isinstance(fields, list | tuple):
        for item in fields:
            refuse_text(item)
    elif isinstance(fields, Mapping):
        for name, value in fields.items():
            if name in _BYTES_FIELDS and isinstance(value, str):
                raise TypeError(f"pass `{name}` as bytes: the node would read text as base64")
            refuse_text(value)


def caller_level() -> int:
    """The `stacklevel` of the first frame outside this package."""
    frame: FrameType | None = sys._getframe(1)
    level = 1
    while frame and frame.f_globals.get("__name__", "").startswith("concurdb."):
        frame, level = frame.f_back, level + 1
    return level
