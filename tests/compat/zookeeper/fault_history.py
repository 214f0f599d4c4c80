"""Checks what the clients of `faults.py` received against the order in which the tree applied their writes.

Each write is a multi that sets one key and creates a sequential node below `LOG`. So the final tree lists every applied write, with its zxid.
"""

import bisect
import itertools
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from wire import Call, Event, Op, Reply

LOG = "/log"
KEYS = [f"/key{number}" for number in range(6)]
NODE_CREATED, NODE_DATA_CHANGED = 1, 3


class Write(NamedTuple):
    """An applied write. `number` counts the writes that its client sent on one connection."""

    zxid: int
    path: str
    client: int
    connection: int
    number: int
    key: int
    sequence: int

    @classmethod
    def from_node(cls, path: str, czxid: int) -> Write:
        return cls(czxid, path, *map(int, path.removeprefix(f"{LOG}/").split("-")))


class Response(NamedTuple):
    call: Call
    reply: Reply


# Everything that a session received, in order. None marks a new connection.
Stream = list[Response | Event | None]


class Checker:
    def __init__(self, writes: Sequence[Write], streams: Sequence[Stream]) -> None:
        self.counts: Counter[str] = Counter()
        self.violations: defaultdict[str, list[object]] = defaultdict(list)
        self.writes = sorted(writes)
        self.write_zxids = {write.path: write.zxid for write in self.writes}
        # The zxids at which each watched path changed. Those of `LOG` are the creates beneath it.
        self.changes = {key: [write.zxid for write in self.writes if KEYS[write.key] == key] for key in KEYS}
        self.changes[LOG] = [write.zxid for write in self.writes]
        self.check_writes()
        for stream in streams:
            self.check_replies([item for item in stream if isinstance(item, Response)])
            self.check_events(stream)

    def expect(self, claim: str, condition: bool, *details: object) -> None:
        self.counts[claim] += 1
        if not condition:
            self.violations[claim].append(details)

    def check_writes(self) -> None:
        previous: dict[int, Write] = {}
        for index, write in enumerate(self.writes):
            self.expect("sequence numbers neither repeat nor skip", write.sequence == index, write)
            last = previous.get(write.client)
            is_next = last is not None and (write.connection, write.number) == (last.connection, last.number + 1)
            is_first = write.number == 0 and (last is None or write.connection > last.connection)
            self.expect("a client's writes apply in order, without gaps", is_next or is_first, last, write)
            previous[write.client] = write

    def check_replies(self, responses: list[Response]) -> None:
        for earlier, later in itertools.pairwise(responses):
            self.expect("a session's zxid never goes back", earlier.reply.zxid <= later.reply.zxid, earlier, later)
        for call, reply in responses:
            if reply.error or call.op == Op.MULTI and reply.body[0][0] == -1:
                self.expect("no call fails", False, call, reply)
            elif call.op == Op.MULTI:
                self.expect("no acknowledged write is lost", self.write_zxids.get(reply.body[1][2][0]) == reply.zxid, call, reply)
            elif call.op == Op.GET_DATA:
                changes = self.changes[call.fields[0]]
                version, stat = bisect.bisect(changes, reply.zxid), reply.body[1]
                is_exact = (stat.version, stat.mzxid) == (version, changes[version - 1] if version else stat.czxid)
                self.expect("a read shows the state at its zxid", is_exact, call, reply)

    def check_events(self, stream: Stream) -> None:
        # The zxid of the change that must fire each active watch, or None if the path never changed again.
        due: dict[str, int | None] = {}
        last_reply_zxid = last_event_zxid = 0
        restored_zxids: list[int | None] = []
        for item in stream:
            if item is None:
                # A persistent watch misses the changes while its client is disconnected.
                due.pop(LOG, None)
                last_event_zxid, restored_zxids = 0, []
            elif isinstance(item, Event) and item.zxid < 0:
                restored_zxids.append(due.pop(item.path, None))
                self.expect("setWatches fires only for a missed change", item.kind == NODE_DATA_CHANGED and restored_zxids[-1] is not None, item)
            elif isinstance(item, Event):
                self.expect("events are in order", item.zxid >= last_event_zxid, item, last_event_zxid)
                self.expect("no event follows a reply that shows its change", item.zxid > last_reply_zxid, item, last_reply_zxid)
                last_event_zxid = item.zxid
                if item.kind == NODE_CREATED:
                    is_next = due.get(LOG) == item.zxid == self.write_zxids.get(item.path)
                    self.expect("a recursive watch reports every change", is_next, item, due.get(LOG))
                    due[LOG] = self.next_change(LOG, item.zxid)
                else:
                    zxid = due.pop(item.path, None)
                    self.expect("a one-shot watch fires once, at the first change", (item.kind, item.zxid) == (NODE_DATA_CHANGED, zxid), item, zxid)
            else:
                call, last_reply_zxid = item.call, item.reply.zxid
                while restored_zxids:
                    self.expect("setWatches fires only for a missed change", (restored_zxids.pop() or 0) <= last_reply_zxid, item)
                for path, zxid in due.items():
                    self.expect("no event is missed", zxid is None or zxid > last_reply_zxid, path, zxid, item)
                if call.op == Op.GET_DATA and call.fields[1]:
                    due.setdefault(call.fields[0], self.next_change(call.fields[0], last_reply_zxid))
                elif call.op == Op.SET_WATCHES2:
                    due[LOG] = self.next_change(LOG, last_reply_zxid)

    def next_change(self, path: str, zxid: int) -> int | None:
        changes = self.changes[path]
        index = bisect.bisect(changes, zxid)
        return changes[index] if index < len(changes) else None


def undetected_corruptions(writes: Sequence[Write], streams: Sequence[Stream]) -> list[str]:
    """Corrupts a correct history in several ways, and returns the claims that should then have been violated but were not."""
    stream = streams[0]
    events = [index for index, item in enumerate(stream) if isinstance(item, Event) and item.kind == NODE_DATA_CHANGED and item.zxid > 0]
    acknowledged = [item for item in stream if isinstance(item, Response) and item.call.op == Op.MULTI]
    lost_path = acknowledged[0].reply.body[1][2][0]
    without_events = [item for index, item in enumerate(stream) if index != events[0]]
    corruptions: list[tuple[str, Sequence[Write], Stream]] = [
        ("no acknowledged write is lost", [write for write in writes if write.path != lost_path], stream),
        ("sequence numbers neither repeat nor skip", [writes[0]._replace(sequence=writes[1].sequence), *writes[1:]], stream),
        ("a client's writes apply in order, without gaps", [writes[0]._replace(number=writes[0].number + 1), *writes[1:]], stream),
        ("a session's zxid never goes back", writes, [*stream, acknowledged[0]]),
        ("no event is missed", writes, [item for item in stream if not isinstance(item, Event)]),
        ("no event follows a reply that shows its change", writes, [*without_events, stream[events[0]]]),
        ("events are in order", writes, [stream[events[-1]], stream[events[0]]]),
        ("a one-shot watch fires once, at the first change", writes, [*stream[: events[0] + 1], *stream[events[0] :]]),
    ]
    return [claim for claim, bad_writes, bad_stream in corruptions if claim not in Checker(bad_writes, [bad_stream]).violations]
