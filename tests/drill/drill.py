#!/usr/bin/env python3
"""Takes real processes through disasters, with an operator who knows no runbook. It needs root, `nft`, `age`, `WEED` and the package `concurdb`.

A seed chooses the way of starting, the strategy and the disasters, but not their timing. After each disaster the cluster must become
healthy, and pass the checks of `workload.py`. A failed drill keeps its files.
"""

import argparse
import collections
import json
import os
import random
import shlex
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import StartMode  # noqa: E402
from drill_cluster import DrillCluster  # noqa: E402
from drill_operator import Operator  # noqa: E402
from testkit import wait_for  # noqa: E402
from workload import Workload  # noqa: E402

# The first needs replacements for its lost nodes. The second has spare nodes in the EU, and a single copy in the US.
LAYOUTS = ["frankfurt frankfurt paris virginia virginia oregon", "frankfurt frankfurt paris paris ireland virginia"]
LAST_PARTITION_SECONDS = 3


class Drill:
    """The disasters. Each starts from a healthy cluster."""

    def __init__(self, cluster: DrillCluster, choices: random.Random) -> None:
        self.cluster, self.choices = cluster, choices
        cluster.bootstrap()
        cluster.wait_until_settled()
        self.workload = Workload(cluster)
        self.operator = Operator(cluster, self.workload)
        self.settle()

    def settle(self) -> None:
        """Waits until exactly the running nodes form a healthy cluster, and checks its data."""

        def is_complete() -> bool:
            self.members = sorted(node["name"] for node in self.operator.heal())
            return self.members == self.cluster.running_nodes()

        wait_for("the running nodes to be the members", is_complete, interval_seconds=1)
        if self.cluster.mode == StartMode.NODES:
            self.cluster.wait_until_serving()
        for name in self.operator.lost_nodes - set(self.members):
            self.cluster.wait_for_exit(name)

        self.workload.check()
        self.operator.lost_nodes, self.operator.outages = set(), {}

    def adopt(self) -> None:
        self.cluster.adopt()

    def restore_at_start(self) -> None:
        self.operator.restores_at_start = True
        self.lose_everything()

    def crash(self) -> None:
        victims = self.choices.sample(self.members, self.choices.randint(1, len(self.members)))
        print(f"crashing {victims}")
        self.cluster.kill(*victims)
        assert self.operator.plan()["exit_code"] != 0, "recover overlooks the silent nodes"
        self.cluster.launch(*victims)

    def partition(self) -> None:
        far = self._choose_majority()
        near, hides_far_side = set(self.members) - set(far), self.choices.choice([False, True])
        print(f"cutting off {far}{', also from the operator' if hides_far_side else ''}")
        self.cluster.partition(near, far, hides_far_side)
        wait_for("status to report the partition", lambda: self.cluster.attempt("status").returncode != 0, interval_seconds=1)

        plan = self.operator.plan()
        if hides_far_side:
            assert self.cluster.attempt("recover --yes").returncode != 0, "recover acted although no node was named as lost"
        else:
            assert not plan["steps"] and not plan["command"], "recover offers a recovery although every node answers"
        self.cluster.reconnect()

    def lose_disk(self) -> None:
        self._lose([self.choices.choice(self.members)], "emptied")

    def lose_machine(self) -> None:
        self._lose([self.choices.choice(self.members)], self.choices.choice(["replaced", "returning"]))

    def lose_most_disks(self) -> None:
        self._lose(self._choose_majority(), "emptied")

    def lose_quorum(self) -> None:
        self._lose(self._choose_majority(), "replaced")

    def lose_quorum_that_returns(self) -> None:
        self._lose(self._choose_majority(), "returning")

    def lose_region(self) -> None:
        region = self.cluster.nodes[self.choices.choice(self.members)].region
        victims = [name for name in self.members if self.cluster.nodes[name].region == region]
        self._lose(victims if region else self._choose_majority(), self.choices.choice(["replaced", "returning"]))

    def lose_everything(self) -> None:
        self.operator.use_buckets()
        self._lose(list(self.cluster.nodes), "replaced")

    def _lose(self, victims: list[str], fate: str) -> None:
        """`emptied` machines restart at once without data. After the recovery, `replaced` ones start empty, and `returning` ones with their data."""
        cluster, operator = self.cluster, self.operator
        operator.back_up()
        self.workload.write_everywhere()
        operator.lost_nodes, operator.outages = set(victims), self._predict_outages(set(victims))
        print(f"losing {victims} ({fate}), and the quorums of {operator.outages}")

        self._kill(victims)
        if fate != "returning":
            cluster.lose_disk(*victims)
        if fate == "emptied":
            cluster.launch(*victims)
        else:
            wait_for("the recovery", operator.recover, interval_seconds=1)
            self.workload.check()

        if fate == "returning":
            for name in cluster.stopped_nodes(victims):
                cluster.launch(name)
            self._write_through(victims)
            return

        # Only under `--nodes` does a removed node join again by itself.
        nodes = operator.heal() if fate == "emptied" else operator.status()[0]
        expected = set(cluster.nodes) if cluster.mode == StartMode.NODES else {node["name"] for node in nodes}
        for name in set(victims) - expected:
            cluster.nodes[name].stop()
        for name in cluster.stopped_nodes(expected):
            cluster.launch(name)

    def _kill(self, victims: list[str]) -> None:
        """May cut the victims off first, so that they acknowledge writes that no survivor has."""
        survivors = set(self.members) - set(victims)
        if survivors and self.choices.choice([False, True]):
            print("cutting them off first")
            self.cluster.partition(survivors, victims, hides_far_side=False)
            time.sleep(LAST_PARTITION_SECONDS)
            for name in self.operator.outages.keys() & self.workload.ledgers.keys():
                self.workload.ledgers[name].write_at(victims[0], self.workload.next_key())
            self.cluster.kill(*victims)
            self.cluster.reconnect()
        else:
            self.cluster.kill(*victims)

    def _write_through(self, names: list[str]) -> None:
        """Writes at returning nodes as soon as they listen. They may refuse, but an acknowledged write must survive."""
        cluster = self.cluster
        for name in names:
            wait_for(f"{name} to listen or exit", lambda name=name: cluster.request(name, "GET", "/livez")[0] or cluster.stopped_nodes([name]))
        for name in names:
            for ledger in self.workload.ledgers.values():
                ledger.write_at(name, self.workload.next_key())

    def _replicas(self) -> dict[str, dict[str, dict]]:
        """The status of each replica, by namespace and node."""
        replicas = collections.defaultdict(dict)
        for node in self.cluster.call("concur/admin/status", {})["nodes"]:
            for replica in node["replicas"]:
                replicas[replica["namespace"]][node["name"]] = replica
        return replicas

    def _choose_majority(self) -> list[str]:
        """Chooses most voters of a namespace or of the directory."""
        voter_lists = [sorted(name for name in replicas if replicas[name]["is_voter"]) for replicas in self._replicas().values()]
        voters = self.choices.choice(sorted(voter_lists))
        return self.choices.sample(voters, len(voters) // 2 + 1)

    def _predict_outages(self, victims: set[str]) -> dict[str, int | None]:
        outages = {}
        for namespace, replicas in self._replicas().items():
            voters = {name for name in replicas if replicas[name]["is_voter"]}
            if len(voters - victims) <= len(voters) // 2:
                outages[namespace] = max((int(replicas[name]["revision"]) for name in replicas.keys() - victims), default=None)
        return outages


# Each way of starting is a mode, and the steps before the first disaster. Seeds cycle through these, the strategies and the main
# disasters. The three counts are coprime, so all combinations occur.
STARTS = [
    (StartMode.NODES, []),
    (StartMode.NODES, [Drill.restore_at_start]),
    (StartMode.EMBEDDED, []),
    (StartMode.FILE, []),
    (StartMode.ETCD_FLAGS, []),
    (StartMode.ZOO_CFG, []),
    (StartMode.FILE, [Drill.adopt]),
    (StartMode.ETCD_FLAGS, [Drill.adopt]),
    (StartMode.ZOO_CFG, [Drill.adopt]),
]
MAIN_DISASTERS = [Drill.lose_quorum, Drill.lose_quorum_that_returns, Drill.lose_most_disks, Drill.lose_region, Drill.lose_everything]
OTHER_DISASTERS = [Drill.crash, Drill.partition, Drill.partition, Drill.lose_disk, Drill.lose_machine]


def run_drill(program: Path, seed: int, disaster_count: int) -> None:
    choices = random.Random(seed)
    strategies = json.loads(subprocess.check_output([program, "strategy", "list", "-o", "json"]))
    mode, first_steps = STARTS[seed % len(STARTS)]
    strategy = strategies[seed % len(strategies)]["name"]
    has_regions = mode == StartMode.NODES or (mode != StartMode.ZOO_CFG and choices.choice([False, True]))
    nodes = {f"n{number}": region for number, region in enumerate(choices.choice(LAYOUTS).split(), 1)} if has_regions else 3

    disasters = [MAIN_DISASTERS[seed % len(MAIN_DISASTERS)], choices.choice(OTHER_DISASTERS)]
    choices.shuffle(disasters)
    disasters += choices.choices(MAIN_DISASTERS + OTHER_DISASTERS, k=disaster_count)
    print(f"== {mode}, {strategy}, {'with' if has_regions else 'without'} regions")

    with DrillCluster(program, nodes, mode, strategy) as cluster:
        drill = Drill(cluster, choices)
        for planned in first_steps + disasters[:disaster_count]:
            # An offline recovery leaves a single node.
            disaster = planned if len(drill.members) >= 3 else Drill.lose_everything
            print(f"== {disaster.__name__}")
            disaster(drill)
            drill.settle()
        cluster.enter_context(drill.workload.paused())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur", type=Path)
    parser.add_argument("seeds", type=int, nargs="+", help="a single seed also prints its commands")
    parser.add_argument("--disasters", type=int, default=2, help="the number of disasters in each drill")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="the number of drills that run at once")
    arguments = parser.parse_args()

    def passes(seed: int) -> bool:
        started_at = time.monotonic()
        result = subprocess.run(replay_command(seed), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        summary = ", ".join(line.removeprefix("== ") for line in result.stdout.splitlines() if line.startswith("== "))
        verdict = f"{result.stdout}FAILED" if result.returncode else "passed"
        print(f"{verdict}: seed {seed} in {time.monotonic() - started_at:.0f} s: {summary}", flush=True)
        return result.returncode == 0

    def replay_command(seed: int) -> list[str]:
        return [sys.executable, "-u", sys.argv[0], str(arguments.concur), str(seed), f"--disasters={arguments.disasters}"]

    if len(arguments.seeds) > 1:
        with ThreadPoolExecutor(arguments.jobs) as pool:
            results = list(pool.map(passes, arguments.seeds))
        sys.exit(not all(results))

    try:
        run_drill(arguments.concur.absolute(), arguments.seeds[0], arguments.disasters)
    except BaseException:
        print(f"to replay: {shlex.join(replay_command(arguments.seeds[0]))}")
        raise


if __name__ == "__main__":
    main()
