"""Reads the errors that have only a text: those of etcd's API, and its cancellation of a watch. No other module reads such texts."""

_PREFIXES = {
    "etcdserver: invalid auth token": "invalid_token",
    "etcdserver: revision of auth store is old": "invalid_token",
    "etcdserver: user name is empty": "missing_user",
    "etcdserver: authentication failed": "wrong_password",
    "etcdserver: user name not found": "unknown_user",
    "etcdserver: authentication is not enabled": "auth_disabled",
    "etcdserver: permission denied": "permission_denied",
    "etcdserver: no leader": "no_leader",
    "etcdserver: too many requests": "overloaded",
    "etcdserver: mvcc: database space exceeded": "no_space",
    "etcdserver: request timed out": "timed_out",
    "etcdserver: server stopped": "unavailable",
    "etcdserver: mvcc: required revision has been compacted": "compacted",
    "etcdserver: requested lease not found": "lease_not_found",
    "etcdserver: lease already exists": "lease_exists",
    "there is no namespace": "unknown_namespace",
    "the token belongs to another history": "history_mismatch",
    "the sequencer is not that of the current leader": "stale_sequencer",
    "the shard is read-only": "read_only_shard",
    "the keys have moved": "read_only_shard",
    "too many connections to this server": "overloaded",
    "Not Found": "unknown_path",
}
_CANCEL_CODES = {"PermissionDenied": 7, "Unavailable": 14, "Unauthenticated": 16}
_UNKNOWN_CODE = 2


def cause_of_text(message: str) -> str:
    if "is partly restored, so the transaction would lose a part" in message:
        return "unavailable"
    text = message.removeprefix("concur: ")
    return next((cause for prefix, cause in _PREFIXES.items() if text.startswith(prefix)), "")


def is_etcd_text(message: str) -> bool:
    return message.startswith("etcdserver: ")


def is_lost_response(message: str) -> bool:
    """Whether a node has executed a request, but could not respond. Its code is UNKNOWN, so that etcd's clients do not repeat a write."""
    return message.startswith("concur: the request was executed, but ")


def parse_cancel_reason(reason: str) -> tuple[str, int]:
    """Returns the message and the code of the status that a watch's `cancel_reason` quotes."""
    code, _, message = reason.removeprefix("rpc error: code = ").rpartition(" desc = ")
    return message, _CANCEL_CODES.get(code, _UNKNOWN_CODE)
