#!/usr/bin/env python3
"""Kills, pauses and partitions the members of a tree while clients pipeline requests, and checks ZooKeeper's guarantees.

The clients resume their sessions at random members, and restore their watches with setWatches. `fault_history.py` has the checks.
The seed chooses the faults and the calls, but not their timing. It runs on Linux.
"""

import argparse
import random
import sys
import threading
import time
from collections import Counter, deque
from contextlib import closing

from ensemble import send_word
from fault_history import KEYS, LOG, NODE_DATA_CHANGED, Checker, Response, Stream, Write, undetected_corruptions
from wire import EPHEMERAL, OPEN_ACL, SEQUENTIAL, Call, Connection, Event, Long, Op, ProtocolError, Session

from cluster import Cluster, StartMode
from network import Network
from testkit import TIMEOUT_SECONDS, wait_for

STRATEGIES = ["raft", "zab", "multipaxos", "paxos", "mencius", "fastpaxos", "epaxos"]
FAULTS = ["kill one", "pause", "isolate", "kill all", "mute", "kill two", "cut one link"]
CLIENT_COUNT = 6
PIPELINE_DEPTH_MAX = 24
# Clients leave a silent member early, so that their unanswered writes race with those of the next connection.
SILENCE_SECONDS = 2
SESSION_TIMEOUT_MS = 40_000
# The number of acknowledged writes of each client that counts as progress.
PROGRESS_WRITES = 20


class TreeCluster(Cluster):
    """Three members with a tree, whose links can be blocked."""

    def __init__(self, concur: str, strategy: str) -> None:
        super().__init__(concur, 3, StartMode.FILE, strategy=strategy, config='[[namespace]]\nname = "tree"\nkind = "tree"')
        self.network, self.client_ports = Network(self), [node.zookeeper_port for node in self.nodes.values()]
        for node in self.nodes.values():
            node.flags += ["--listen-zookeeper", f"tree=127.0.0.1:{node.zookeeper_port}"]

    def wait_for_tree(self) -> None:
        self.wait_until_serving()
        wait_for("all members to serve the tree", lambda: all("Mode: " in send_word(port, "srvr") for port in self.client_ports))


class Client(threading.Thread):
    """A session with an ephemeral node. Every second client also watches the log recursively."""

    def __init__(self, number: int, ports: list[int], seed: int) -> None:
        super().__init__(daemon=True)
        self.number, self.ports, self.rng = number, ports, random.Random(f"{seed} {number}")
        self.stream: Stream = []
        self.watched_keys: set[str] = set()
        self.counts: Counter[str] = Counter()
        self.connection_count = self.write_count = self.last_zxid = 0
        self.is_stopping = False
        with closing(Connection(ports[0], TIMEOUT_SECONDS)) as connection:
            self.session = connection.handshake(Session(timeout_ms=SESSION_TIMEOUT_MS))
            connection.call_all([Call(Op.CREATE, (f"/client{number}", b"", OPEN_ACL, EPHEMERAL))])

    def run(self) -> None:
        while not self.is_stopping:
            try:
                with closing(Connection(self.rng.choice(self.ports), SILENCE_SECONDS)) as connection:
                    if connection.handshake(self.session, self.last_zxid).id != self.session.id:
                        raise ProtocolError(f"the session of client {self.number} expired")
                    self.use(connection)
            except OSError:
                time.sleep(0.05)

    def use(self, connection: Connection) -> None:
        """Pipelines calls until the connection fails, or abandons it with calls in flight."""
        self.connection_count, self.write_count = self.connection_count + 1, 0
        self.counts["resumed sessions"] += 1
        self.stream.append(None)
        watches: tuple[object, ...] = (Long(self.last_zxid), sorted(self.watched_keys), [], [])
        pending = deque([Call(Op.SET_WATCHES, watches) if self.number % 2 else Call(Op.SET_WATCHES2, (*watches, [], [LOG]))])
        connection.send(pending)
        while not self.is_stopping and self.rng.random() > 0.002:
            if len(pending) <= PIPELINE_DEPTH_MAX // 4:
                calls = [self.random_call() for _ in range(self.rng.randint(1, PIPELINE_DEPTH_MAX - len(pending)))]
                pending.extend(calls)
                connection.send(calls)
            message = connection.receive()
            if isinstance(message, Event):
                self.stream.append(message)
                if message.kind == NODE_DATA_CHANGED:
                    self.watched_keys.discard(message.path)
                continue
            call = pending.popleft()
            self.stream.append(Response(call, message))
            self.last_zxid = max(self.last_zxid, message.zxid)
            self.counts["acknowledged writes"] += call.op == Op.MULTI
            if call.op == Op.GET_DATA and call.fields[1]:
                self.watched_keys.add(call.fields[0])

    def random_call(self) -> Call:
        # The last keys change rarely, so their watches often outlive a connection.
        key = self.rng.choices(range(len(KEYS)), [40, 20, 10, 4, 1, 0.2])[0]
        if self.rng.random() < 0.55:
            return Call(Op.GET_DATA, (self.rng.choice(KEYS), self.rng.random() < 0.7))
        prefix = f"{LOG}/{self.number}-{self.connection_count}-{self.write_count}-{key}-"
        self.write_count += 1
        self.counts["sent writes"] += 1
        return Call(Op.MULTI, (Call(Op.SET_DATA, (KEYS[key], prefix, -1)), Call(Op.CREATE, (prefix, None, OPEN_ACL, SEQUENTIAL))))


def wait_for_progress(clients: list[Client]) -> None:
    targets = [client.counts["acknowledged writes"] + PROGRESS_WRITES for client in clients]

    def has_progressed() -> bool:
        if not all(client.is_alive() for client in clients):
            sys.exit("FAILED: a client stopped")
        return all(client.counts["acknowledged writes"] >= target for client, target in zip(clients, targets, strict=True))

    wait_for("all clients to make progress", has_progressed)


def inject_fault(cluster: TreeCluster, clients: list[Client], fault: str, rng: random.Random) -> None:
    members = rng.sample(list(cluster.nodes), len(cluster.nodes))
    if rng.random() < 0.6:
        members.sort(key=lambda name: "Mode: leader" not in send_word(cluster.nodes[name].zookeeper_port, "srvr"))
    victim, *others = members
    if fault.startswith("kill"):
        killed = members[: {"kill one": 1, "kill two": 2, "kill all": 3}[fault]]
        cluster.kill(*killed)
        for name in killed[1:]:
            cluster.launch(name)
        wait_for_progress(clients)
        cluster.launch(victim)
    elif fault == "pause":
        cluster.freeze(victim)
        wait_for_progress(clients)
        cluster.thaw(victim)
    else:
        outgoing = {(victim, other) for other in (others[:1] if fault == "cut one link" else [*others, None])}
        cluster.network.blocked_links = outgoing if fault == "mute" else outgoing | {(other, victim) for _, other in outgoing}
        wait_for_progress(clients)
        cluster.network.blocked_links = set()
    cluster.wait_for_tree()
    wait_for_progress(clients)


def read_final_state(port: int) -> tuple[list[Write], list[int]]:
    """A member's applied writes, and the owners of the clients' ephemeral nodes."""
    with closing(Connection(port, TIMEOUT_SECONDS)) as connection:
        connection.handshake(Session(timeout_ms=SESSION_TIMEOUT_MS))
        owners = [reply.body[0].ephemeral_owner for reply in connection.call_all([Call(Op.EXISTS, (f"/client{n}", False)) for n in range(CLIENT_COUNT)])]
        paths = [f"{LOG}/{name}" for name in connection.call_all([Call(Op.GET_CHILDREN, (LOG, False))])[0].body[0]]
        replies = connection.call_all([Call(Op.EXISTS, (path, False)) for path in paths])
    return [Write.from_node(path, reply.body[0].czxid) for path, reply in zip(paths, replies, strict=True)], owners


def run_strategy(cluster: TreeCluster, rounds: int, seed: int) -> Counter[str]:
    strategy, rng = cluster.strategy, random.Random(f"{seed} {cluster.strategy}")
    cluster.start()
    cluster.wait_for_tree()
    with closing(Connection(cluster.client_ports[0], TIMEOUT_SECONDS)) as connection:
        connection.handshake(Session(timeout_ms=SESSION_TIMEOUT_MS))
        connection.call_all([Call(Op.CREATE, (path, b"", OPEN_ACL, 0)) for path in (LOG, *KEYS)])
    clients = [Client(number, cluster.client_ports, seed) for number in range(CLIENT_COUNT)]
    for client in clients:
        client.start()
    wait_for_progress(clients)
    counts: Counter[str] = Counter()
    faults = rng.sample(FAULTS, len(FAULTS))
    for round_number in range(rounds):
        fault = faults[round_number % len(faults)]
        print(f"{strategy}, round {round_number + 1}: {fault}", flush=True)
        inject_fault(cluster, clients, fault, rng)
        counts[f"fault: {fault}"] += 1
    for client in clients:
        client.is_stopping = True
    for client in clients:
        client.join()
        counts += client.counts
        # Resuming the session once more voids the writes that are still in flight.
        with closing(Connection(cluster.client_ports[0], TIMEOUT_SECONDS)) as connection:
            connection.handshake(client.session, client.last_zxid)
    states = [read_final_state(port) for port in cluster.client_ports]
    cluster.kill()

    (writes, owners), streams = states[0], [client.stream for client in clients]
    checker = Checker(writes, streams)
    checker.expect("all members have the same state", all(state == states[0] for state in states))
    checker.expect("sessions keep their ephemeral nodes", owners == [client.session.id for client in clients], owners)
    for claim, violations in checker.violations.items():
        print(f"violated {len(violations)} times: {claim}\n  first: {violations[0]}")
    if checker.violations:
        sys.exit(f"FAILED: --seed {seed} --strategies {strategy}")
    if undetected := undetected_corruptions(writes, streams):
        sys.exit(f"FAILED: the checker accepts corrupted histories: {undetected}")
    counts["applied writes"] = len(writes)
    print(f"{strategy} passed: {counts['acknowledged writes']} acknowledged writes, {checker.counts.total()} checks", flush=True)
    return counts + Counter({f"checked: {claim}": count for claim, count in checker.counts.items()})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur")
    parser.add_argument("tools_dir", help="unused; all suites take it")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=len(FAULTS) + 1, help="per strategy")
    parser.add_argument("--strategies", nargs="+", default=STRATEGIES)
    options = parser.parse_args()
    counts: Counter[str] = Counter()
    for strategy in options.strategies:
        with TreeCluster(options.concur, strategy) as cluster:
            counts += run_strategy(cluster, options.rounds, options.seed)
    for name, count in sorted(counts.items()):
        print(f"{count:9} {name}")
    if not counts["checked: setWatches fires only for a missed change"] or counts["applied writes"] == counts["acknowledged writes"]:
        sys.exit("FAILED: no reconnect missed an event, or none interrupted a write; raise --rounds")
    print(f"{options.rounds * len(options.strategies)} rounds passed")


if __name__ == "__main__":
    main()
