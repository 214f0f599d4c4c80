#!/usr/bin/env python3
"""Sends the same random calls to a standalone ZooKeeper and to Concur, and compares everything that each connection receives.

One session at a time sends a pipelined burst, so both servers apply the same writes in the same order. `RULES` lists the allowed differences.
Sessions, containers and TTL nodes do not expire during a run, because the moment would depend on timing.
"""

import argparse
import itertools
import os
import random
import sys
import time
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from ensemble import Ensemble
from random_calls import QUOTA_ROOT, SUPER_CREDENTIAL, CallGenerator, digest
from wire import OPEN_ACL, Call, Connection, Event, Long, Op, ProtocolError, Reply, Session, Stat

from testkit import TIMEOUT_SECONDS

RULES = {
    "zxid offset": "the counters start at different values; their difference must stay constant",
    "session id": "ids are opaque; an ephemeral node's owner must be the same session",
    "time": "clocks differ; a time must lie within the run, and be the same wherever its zxid appears",
    "order of a session's deletions": "ZooKeeper deletes a closed session's ephemeral nodes in the order of a hash set",
    "order of `auth` entries": "ZooKeeper replaces an `auth` entry of an ACL with the client's identities in the order of a hash set",
    "empty path": "ZooKeeper stores the root as both `` and `/`, so it counts the root among the descendants of the empty path",
    "surrogates": "ZooKeeper echoes a character above U+FFFF as two encoded surrogates, which is not UTF-8; no valid path has one",
}
CONFIG_LINES = ["minSessionTimeout=300000", "maxSessionTimeout=600000"]
PROPERTIES = ["-Dzookeeper.extendedTypesEnabled=true", "-Dzookeeper.enforceQuota=true", "-Dznode.container.checkIntervalMs=2000000000"]
PROPERTIES += [f"-Dzookeeper.DigestAuthenticationProvider.superDigest={digest(SUPER_CREDENTIAL)}"]
CLIENT_COUNT = 5
EVENT_NAMES = {1: "created", 2: "deleted", 3: "data changed", 4: "children changed"}
SYNC = Call(Op.SYNC, ("/",))

Message = Event | Reply


class Difference(Exception):
    pass


class Side:
    """One of the two implementations. It translates zxids, times and session ids into values that both share."""

    def __init__(self, concur: str, size: int, rule_counts: Counter[str]) -> None:
        os.environ["CONCUR"] = concur
        self.ensemble = Ensemble(CONFIG_LINES, PROPERTIES, size)
        self.started_ms = time.time() * 1000
        self.ensemble.start()
        self.is_zookeeper, self.rule_counts = not concur, rule_counts
        self.zxid_offset = 0
        self.session_numbers = {0: 0}
        self.times: dict[int, int] = {}

    def connect(self, member: int) -> Connection:
        return Connection(self.ensemble[member % len(self.ensemble.servers)].client_port, TIMEOUT_SECONDS)

    def native_call(self, call: Call) -> Call:
        if call.op in (Op.SET_WATCHES, Op.SET_WATCHES2):
            return call._replace(fields=(Long(call.fields[0] + self.zxid_offset), *call.fields[1:]))
        return call

    def shared_message(self, message: Message) -> Message:
        if isinstance(message, Event):
            return message._replace(zxid=self.shared_zxid(message.zxid), path=self.shared_value(message.path))
        return Reply(self.shared_zxid(message.zxid), message.error, self.shared_value(message.body))

    def shared_value(self, value: Any) -> Any:
        if isinstance(value, Stat):
            self.rule_counts["session id"] += value.ephemeral_owner != 0
            zxids = self.shared_zxid(value.czxid), self.shared_zxid(value.mzxid)
            times = self.shared_time(value.ctime, value.czxid), self.shared_time(value.mtime, value.mzxid)
            owner = self.session_numbers.get(value.ephemeral_owner, value.ephemeral_owner)
            return Stat(*zxids, *times, *value[4:7], owner, value.data_length, value.child_count, self.shared_zxid(value.pzxid))
        if isinstance(value, str) and self.is_zookeeper:
            text = value.encode("utf-16", "surrogatepass").decode("utf-16")
            self.rule_counts["surrogates"] += text != value
            return text
        return tuple(map(self.shared_value, value)) if isinstance(value, tuple) else value

    def shared_zxid(self, zxid: int) -> int:
        if zxid <= 0:
            return zxid
        self.rule_counts["zxid offset"] += 1
        return zxid - self.zxid_offset

    def shared_time(self, time_ms: int, zxid: int) -> int:
        if time_ms == 0:
            return 0
        self.rule_counts["time"] += 1
        if self.times.setdefault(zxid, time_ms) != time_ms or not self.started_ms <= time_ms <= time.time() * 1000 + 1:
            raise Difference(f"zxid {zxid} has the time {time_ms}; it had {self.times[zxid]}, and the run began at {self.started_ms}")
        return 1


@dataclass
class Client:
    """A session on both sides. It has no connections while it is disconnected."""

    number: int
    sessions: list[Session]
    connections: list[Connection] = field(default_factory=list)
    last_zxid: int = 0
    watched_paths: list[str] = field(default_factory=list)


class Fuzzer:
    def __init__(self, concur: str, members: int, seed: int) -> None:
        self.rng = random.Random(seed)
        self.generator = CallGenerator(self.rng)
        self.rule_counts: Counter[str] = Counter()
        self.sides = [Side("", 1, self.rule_counts), Side(concur, members, self.rule_counts)]
        self.needs_sync = members > 1
        self.coverage: defaultdict[str, Counter[int | str]] = defaultdict(Counter)
        self.call_count = 0
        self.trace: deque[tuple[int, Call | str, Reply | str]] = deque(maxlen=100)
        self.closing_zxids: set[int] = set()
        self.session_numbers = itertools.count(1)

    def run(self, call_count: int) -> None:
        administrator = self.open_session()
        for side, connection in zip(self.sides, administrator.connections, strict=True):
            side.zxid_offset = connection.call_all([SYNC])[0].zxid - 1
        self.exchange(administrator, [Call(Op.AUTH, (0, "digest", SUPER_CREDENTIAL))])
        clients = [self.open_session() for _ in range(CLIENT_COUNT)]
        while self.call_count < call_count:
            index = self.rng.randrange(CLIENT_COUNT)
            clients[index] = self.step(clients[index])
            if self.generator.chance(0.05):
                self.audit(administrator)
            if self.generator.chance(0.05):
                for burst in self.generator.quota_bursts():
                    self.send_burst(administrator, burst)
        for client in clients:
            if client.connections:
                self.exchange(client, [SYNC])
        self.audit(administrator)

    def step(self, client: Client) -> Client:
        """Performs one random action, and returns the client or its replacement."""
        generator = self.generator
        generator.watched_paths = client.watched_paths
        if not client.connections:
            if generator.chance(0.1):
                self.handshake(client, "wrong password", [session._replace(password=b"x" * 16) for session in client.sessions])
            else:
                self.resume(client)
            return client
        match self.rng.choices(["burst", "quota", "auth", "disconnect", "move", "fatal", "close"], [64, 10, 10, 5, 4, 2, 5])[0]:
            case "burst":
                self.send_burst(client, generator.burst())
            case "quota":
                generator.root = QUOTA_ROOT
                self.send_each(client, [generator.call() for _ in range(16)])
                generator.root = "/"
                self.exchange(client, generator.quota_usage_calls())
            case "auth":
                # In ZooKeeper, auth and sasl overtake the requests before them.
                self.send_each(client, [generator.auth()])
            case "disconnect":
                self.exchange(client, [SYNC])
                while client.connections:
                    client.connections.pop().close()
            case "move":
                self.exchange(client, [SYNC])
                self.resume(client)
            case "fatal":
                self.exchange(client, [SYNC])
                self.exchange(client, [generator.fatal_call()])
                self.expect_closed(client.connections)
            case "close":
                self.send_burst(client, generator.closing_burst())
                self.expect_closed(client.connections)
                self.handshake(client, "closed session", client.sessions)
                return self.open_session()
        return client

    def open_session(self) -> Client:
        client = Client(next(self.session_numbers), [])
        timeout_ms = self.rng.choice([-1, 0, 1, 400_000, 1 << 30])
        client.sessions = self.handshake(client, "new session", [Session(timeout_ms=timeout_ms)] * 2)
        for side, session in zip(self.sides, client.sessions, strict=True):
            side.session_numbers[session.id] = client.number
        return client

    def resume(self, client: Client) -> None:
        old_connections = client.connections
        if self.handshake(client, "move" if old_connections else "resume", client.sessions) != client.sessions:
            raise Difference(f"session {client.number} changed when it was resumed")
        self.expect_closed(old_connections)
        op = self.rng.choice([Op.SET_WATCHES, Op.SET_WATCHES2])
        self.exchange(client, [Call(op, self.generator.set_watches_fields(op, client.last_zxid))])

    def handshake(self, client: Client, purpose: str, requested: Sequence[Session]) -> list[Session]:
        member, connections, granted = self.rng.randrange(3), [], []
        for side, session in zip(self.sides, requested, strict=True):
            connections.append(side.connect(member))
            granted.append(connections[-1].handshake(session, client.last_zxid and client.last_zxid + side.zxid_offset))
        self.trace.append((client.number, purpose, f"at member {member}"))
        expected, actual = ((session.id != 0, len(session.password), session.timeout_ms) for session in granted)
        if expected != actual:
            raise Difference(f"{purpose}:\n  ZooKeeper: {granted[0]}\n  Concur:    {granted[1]}")
        self.coverage["handshake"][purpose] += 1
        if granted[0].id:
            client.connections = connections
        else:
            self.expect_closed(connections)
        return granted

    def audit(self, administrator: Client) -> None:
        """Compares all nodes, and opens some ACLs so that the tree does not freeze."""
        level, self.generator.versions = ["/"], {}
        while level:
            calls = [call for path in level for call in (Call(Op.GET_CHILDREN, (path, False)), Call(Op.GET_DATA, (path, False)), Call(Op.GET_ACL, (path,)))]
            self.generator.versions |= dict.fromkeys(level, 0)
            listings = self.send_burst(administrator, calls)[::3]
            level = [f"{path.rstrip('/')}/{name}" for path, listing in zip(level, listings, strict=True) for name in listing.body[0]]
            level = [path for path in level if path != "/zookeeper"]
        self.exchange(administrator, [Call(Op.SET_ACL, (path, OPEN_ACL, -1)) for path in self.generator.versions if self.generator.chance(0.6)])

    def send_burst(self, client: Client, calls: list[Call]) -> list[Reply]:
        return self.exchange(client, [SYNC] * self.needs_sync + calls)[self.needs_sync :]

    def send_each(self, client: Client, calls: list[Call]) -> None:
        for call in [SYNC] * self.needs_sync + calls:
            self.exchange(client, [call])

    def exchange(self, client: Client, calls: list[Call]) -> list[Reply]:
        """Sends the calls to both sides, and compares each reply and the events before it."""
        for side, connection in zip(self.sides, client.connections, strict=True):
            connection.send([side.native_call(call) for call in calls])
        replies = []
        for call in calls:
            expected, actual = (self.receive(side, connection, call) for side, connection in zip(self.sides, client.connections, strict=True))
            reply = expected[-1]
            assert isinstance(reply, Reply)
            self.trace.append((client.number, call, reply))
            if call.op == Op.CLOSE_SESSION:
                self.closing_zxids.add(reply.zxid)
            if expected != actual:
                self.apply_rules(call, expected, actual)
            self.count(call, expected)
            self.generator.observe(call, reply)
            client.last_zxid = max(client.last_zxid, reply.zxid)
            replies.append(reply)
        return replies

    def receive(self, side: Side, connection: Connection, call: Call) -> list[Message]:
        messages: list[Message] = []
        while not messages or isinstance(messages[-1], Event):
            try:
                messages.append(side.shared_message(connection.receive()))
            except (OSError, ProtocolError) as error:
                raise Difference(f"{'ZooKeeper' if side.is_zookeeper else 'Concur'} did not answer {call}: {error}") from error
        return messages

    def apply_rules(self, call: Call, expected: list[Message], actual: list[Message]) -> None:
        if expected[-1] == actual[-1] and self.sort_closing_events(expected) == self.sort_closing_events(actual):
            self.rule_counts["order of a session's deletions"] += 1
        elif call.op == Op.GET_ACL and list(map(sort_digest_entries, expected)) == list(map(sort_digest_entries, actual)):
            self.rule_counts["order of `auth` entries"] += 1
        elif call == Call(Op.GET_ALL_CHILDREN_NUMBER, ("",)) and expected == [*actual[:-1], count_root(actual[-1])]:
            self.rule_counts["empty path"] += 1
        else:
            raise Difference(f"{call}\n  ZooKeeper: {expected}\n  Concur:    {actual}")

    def sort_closing_events(self, messages: list[Message]) -> list[Message]:
        groups = itertools.groupby(messages[:-1], lambda event: event.zxid)
        return [event for zxid, events in groups for event in (sorted(events) if zxid in self.closing_zxids else events)]

    def expect_closed(self, connections: list[Connection]) -> None:
        while connections:
            connection = connections.pop()
            name = "Concur" if connections else "ZooKeeper"
            try:
                raise Difference(f"{name} sent {connection.receive()} instead of closing the connection")
            except TimeoutError as error:
                raise Difference(f"{name} did not close the connection") from error
            except ConnectionError:
                connection.close()

    def count(self, call: Call, messages: list[Message]) -> None:
        self.call_count += 1
        for message in messages:
            if isinstance(message, Event):
                self.coverage["events"][EVENT_NAMES[message.kind] + (" (setWatches)" if message.zxid < 0 else "")] += 1
                continue
            self.coverage[call.op.name][message.error] += 1
            if call.op in (Op.MULTI, Op.MULTI_READ):
                for inner, (kind, error, _) in zip(call.fields, message.body, strict=False):
                    self.coverage[f"{call.op.name}/{inner.op.name}"]["rolled back" if kind == -1 and error in (0, -2) else error] += 1

    def print_summary(self) -> None:
        for name, outcomes in sorted(self.coverage.items()):
            print(f"  {name:26}", ", ".join(f"{outcome or 'ok'}: {count}" for outcome, count in outcomes.most_common()))
        for name, reason in RULES.items():
            print(f"  rule `{name}` applied {self.rule_counts[name]} times: {reason}")


def count_root(message: Message) -> Message:
    """Adds one to a reply to getAllChildrenNumber."""
    return message if isinstance(message, Event) or message.error else message._replace(body=(message.body[0] + 1,))


def sort_digest_entries(message: Message) -> Message:
    """Sorts each run of digest entries with the same permissions in a reply to getACL."""
    if isinstance(message, Event) or message.error:
        return message
    runs = itertools.groupby(message.body[0], lambda entry: entry[:2])
    acl = [entry for (_, scheme), entries in runs for entry in (sorted(entries) if scheme == "digest" else entries)]
    return message._replace(body=(acl, message.body[1]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur")
    parser.add_argument("tools_dir")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--calls", type=int, default=50_000)
    parser.add_argument("--members", type=int, default=1, choices=(1, 3), help="the number of Concur's members")
    parser.add_argument("--strategy", default="raft")
    options = parser.parse_args()
    os.environ |= {"ZOOKEEPER_JARS": f"{options.tools_dir}/server", "STRATEGY": options.strategy}
    fuzzer = Fuzzer(options.concur, options.members, options.seed)
    run = f"--seed {options.seed} --members {options.members} --strategy {options.strategy}"
    try:
        fuzzer.run(options.calls)
    except (Difference, ProtocolError, OSError) as error:
        for number, call, reply in fuzzer.trace:
            print(f"session {number}: {call} -> {reply}")
        sys.exit(f"FAILED after {fuzzer.call_count} calls; replay with {run}\n{error}")
    fuzzer.print_summary()
    if unused := [op.name for op in Op if op.name not in fuzzer.coverage]:
        sys.exit(f"FAILED: {run} never sent {', '.join(unused)}; raise --calls")
    print(f"{fuzzer.call_count} calls agreed: {run}")


if __name__ == "__main__":
    main()
