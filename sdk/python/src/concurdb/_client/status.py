"""`Failure` classifies a failed attempt: whether it may have had an effect, and what the client does next."""

import enum
import json
from typing import Any

from .errors import Compacted, NamespaceReplaced, NotFound, PermissionDenied, ReadOnly, Rejected, Unauthenticated
from .http import Response

Json = dict[str, Any]


class Code(enum.IntEnum):
    """The gRPC status codes that the client distinguishes."""

    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


# For an overloaded member that names no delay.
_PUSHBACK_MS = 200
_TRANSIENT_CODES = (Code.CANCELLED, Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE)
_REFUSAL_CODES = (Code.INVALID_ARGUMENT, Code.PERMISSION_DENIED, Code.FAILED_PRECONDITION, Code.OUT_OF_RANGE, Code.UNAUTHENTICATED)
_REFUSAL_TEXTS = ("etcdserver: ", "concur: the sequencer is not that of the current leader")
_TOKEN_REJECTIONS = ("etcdserver: invalid auth token", "etcdserver: user name is empty", "etcdserver: revision of auth store is old")
_CANCEL_CODES = {"PermissionDenied": Code.PERMISSION_DENIED, "Unauthenticated": Code.UNAUTHENTICATED, "Unavailable": Code.UNAVAILABLE}


class Failure(Exception):
    def __init__(self, message: str, code: int = Code.UNAVAILABLE, *, is_not_applied: bool = False, reason: str = "", pushback_ms: int = 0) -> None:
        super().__init__(message)
        self.message, self.code, self.reason = message, code, reason
        # Streams have no metadata.
        self.pushback_seconds = (pushback_ms or (_PUSHBACK_MS if message == "etcdserver: too many requests" else 0)) / 1000
        self.is_misdirected = reason == "NOT_MEMBER" or message.startswith("concur: there is no namespace")
        self.is_replaced = reason == "NAMESPACE_REPLACED" or (code == Code.DATA_LOSS and message.startswith("the token belongs to another history"))
        self.lacks_path = code == Code.NOT_FOUND and message == "Not Found"
        self.needs_login = code == Code.UNAUTHENTICATED or message in _TOKEN_REJECTIONS
        self.is_transient = code in _TRANSIENT_CODES or self.is_misdirected or self.pushback_seconds > 0
        # A proxy can send any code, so only the server's marker or its own text proves a refusal.
        self.is_not_applied = is_not_applied or self.is_replaced or (code in _REFUSAL_CODES and message.startswith(_REFUSAL_TEXTS))

    @classmethod
    def from_response(cls, status: int, response: Response) -> "Failure":
        try:
            error = parse_object(response.body)
            error = error if "code" in error else error["error"]
            pushback_ms, is_not_applied = int(response.headers.get(b"grpc-retry-pushback-ms", 0)), response.metadata(b"not-applied") == "true"
            return cls(str(error["message"]), int(error["code"]), is_not_applied=is_not_applied, reason=response.metadata(b"reason"), pushback_ms=pushback_ms)
        except (OSError, ValueError, KeyError, TypeError):
            message = f"HTTP {status} {response.body[:200].decode(errors='replace').strip()!r}"
            if status == 503 and response.body.startswith(b"too many connections to this server"):
                return cls(message, is_not_applied=True, pushback_ms=_PUSHBACK_MS)
            return cls(message) if status >= 500 or status in (408, 429) else cls(f"{message}; the client needs Concur's JSON gateway", Code.UNKNOWN)

    def to_error(self) -> Rejected:
        kind, message = Rejected, self.message
        if self.is_replaced:
            kind, message = NamespaceReplaced, message.removesuffix("; retry without a token") + "; open the namespace again"
        elif self.needs_login or message.startswith("etcdserver: authentication failed"):
            kind, message = Unauthenticated, f"{message}; check `user` and `password`"
        elif message.endswith("required revision has been compacted"):
            kind = Compacted
        elif "the shard is read-only" in message:
            kind = ReadOnly
        elif self.lacks_path:
            message = "the node does not serve this path of the JSON API; check the path and the client port, or upgrade the node"
        elif self.code in (Code.NOT_FOUND, Code.PERMISSION_DENIED):
            kind = NotFound if self.code == Code.NOT_FOUND else PermissionDenied
        return kind(message, self.code, self.reason)


def parse_object(data: bytearray) -> Json:
    try:
        if isinstance(message := json.loads(data.decode()), dict):
            return message
    except ValueError:
        pass
    raise ConnectionError("the response is not a JSON object")


def parse_stream_line(line: bytearray) -> Json:
    """Returns a stream's message, or raises the failure that ends the stream."""
    message = parse_object(line)
    if error := message.get("error"):
        raise Failure(error["message"], error["code"])
    result: Json = message["result"]
    if oldest := result.get("compact_revision"):
        raise Compacted(f"the history now starts at revision {oldest}; read the keys again, and watch from there", Code.OUT_OF_RANGE)
    if result.get("canceled"):
        code, _, text = result.get("cancel_reason", "the watch was cancelled").removeprefix("rpc error: code = ").rpartition(" desc = ")
        raise Failure(text, _CANCEL_CODES.get(code, Code.UNKNOWN))
    return result
