"""Through kills and a partition, `run` keeps a bank's total, gives each name one owner, and allows no write skew over a range.

The workers are the drivers of `tests/sdk`. The released Python client takes part with hand-written loops.
As a control, such loops first run without their conditions, and must break each invariant.
"""

import collections
import itertools
import random
import secrets
import subprocess
import sys
import threading
import time
from pathlib import Path

from deployment import Deployment, parse_arguments, wait_for

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "sdk"))
from run import prepare_driver

from fixture import Driver
from testkit import in_background

ROUTES = {"eu/": "raft", "us/": "multipaxos"}
ACCOUNTS = [f"eu/account/{number}" for number in range(8)]
DOCTORS = [f"us/on-call/{number}" for number in range(8)]
INVARIANTS = {"total": ["audit", "transfer"], "unique name": ["claim"], "write skew": ["join", "leave"]}
EMPTY_REQUEST = {"key": "", "prefix": "", "min": 0, "max": 0, "add": {}, "delete": []}


def main():
    arguments = parse_arguments(__doc__, paths=["released_tree"], rounds=2)
    with Deployment(arguments.concur, 3, relays_peers=True) as deployment:
        commands = {language: prepare_driver(language, Path(arguments.concur).parent, deployment.directory) for language in ("rust", "python", "asyncio", "go")}
        commands["released"] = ["env", f"PYTHONPATH={arguments.released_tree}/sdk/python/src", *commands["python"]]
        deployment.start()

        control = Workload(deployment, "control", {"unchecked": commands["released"]}, 4)
        wait_for("the control to break each invariant", lambda: control.violations.keys() >= INVARIANTS.keys())
        control.stop()
        print(f"the control fails, as it must: {control.violations}")

        workload = Workload(deployment, "bank", commands, 2)
        for _ in range(arguments.rounds):
            for fault in (deployment.crash, deployment.partition):
                workload.wait_for_progress()
                fault(deployment.leader(workload.keyspace.shard(random.choice(ACCOUNTS + DOCTORS)).name))
            for fault in (workload.crash_clients, deployment.crash):
                workload.wait_for_progress()
                fault()
        workload.wait_for_progress()
        workload.stop()
        workload.check_final_state()
        print(f"ok: {dict(collections.Counter(workload.outcomes.values()))}")


class Workload:
    """The accounts add up to 0, and one or two doctors are on call. Each write also increments a receipt of its own."""

    def __init__(self, deployment, name, commands, workers_per_language):
        self._deployment, self._commands = deployment, commands
        self.keyspace = deployment.client.create_keyspace(name)
        for prefix, strategy in ROUTES.items():
            deployment.client.add_route(name, prefix, shards=2, strategy=strategy)
        self.keyspace.put(DOCTORS[0], "1")

        self.outcomes, self.violations, self._progress = {}, {}, set()
        self._free_name, self._owners, self._on_call = 0, {}, DOCTORS[:1]
        # In each language, one worker gives up during a fault, and the other outlasts it.
        self._timeouts_ms = {language: itertools.cycle([3000, 30_000]) for language in commands}
        self._workers = [self._start_worker(language) for language in list(commands) * workers_per_language]

    def wait_for_progress(self):
        """Waits until each language has completed each of its operations again."""
        self._progress.clear()

        def has_progressed():
            assert not self.violations, self.violations
            for _, _, thread in self._workers:
                assert not thread.done(), thread.result()
            return all((language, kind) in self._progress for language in self._commands for kind in self._list_operations(language))

        wait_for("progress in every language", has_progressed)

    def crash_clients(self):
        print("kill -9 one client of each language")
        self._kill_workers(len(self._commands))
        self._workers += map(self._start_worker, self._commands)

    def stop(self):
        self._kill_workers(len(self._workers))
        self._deployment.wait_until_unlocked()

    def check_final_state(self):
        state = {item.key.decode(): int(item.value) for item in self.keyspace.range(prefix="", atomic=True)}
        self._check_accounts({key: state.get(key, 0) for key in ACCOUNTS})
        self._check_doctors(state.keys() & DOCTORS)

        owners = collections.Counter(key.partition("#")[2] for key in state if "/receipt/claim/" in key)
        for name in {*owners, *(key for key in state if key.startswith("us/name/"))}:
            self._expect("unique name", owners[name] == state.get(name) == 1, f"{name} has {owners[name]} owners")
        for receipt, outcome in self.outcomes.items():
            allowed_counts = {"committed": [1], "unknown": [0, 1]}.get(outcome, [0])
            self._expect("outcome", state.get(receipt, 0) in allowed_counts, f"{receipt} is {state.get(receipt)}, but was reported as {outcome}")
        assert not self.violations, self.violations

    def _start_worker(self, language):
        deployment, is_killed = self._deployment, threading.Event()
        with open(deployment.directory / f"{language}.log", "a") as log:
            process = subprocess.Popen(self._commands[language], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        deployment.callback(process.kill)
        driver, endpoints = Driver(language, process), random.sample(deployment.endpoints, len(deployment.endpoints))
        options = {"endpoints": endpoints, "namespace": "", "keyspace": self.keyspace.name, "timeout_ms": next(self._timeouts_ms[language])}
        wait_for(f"{language} to connect", lambda: "error" not in driver.attempt("connect", **options))

        def work():
            try:
                while kinds := self._list_operations(language):
                    for kind in random.sample(kinds, len(kinds)):
                        self._perform(driver, kind)
            except (AssertionError, BrokenPipeError):
                if not is_killed.is_set():
                    raise

        return process, is_killed, in_background(work)

    def _kill_workers(self, count):
        for _ in range(count):
            process, is_killed, thread = self._workers.pop(0)
            is_killed.set()
            process.kill()
            process.wait()
            thread.result()

    def _list_operations(self, language):
        if language == "unchecked":
            # All workers of the control race on one invariant until it breaks.
            return next((kinds for invariant, kinds in INVARIANTS.items() if invariant not in self.violations), [])
        # The released client has no condition that notices a deletion in a range.
        return [kind for invariant, kinds in INVARIANTS.items() for kind in kinds if (language, invariant) != ("released", "write skew")]

    def _create_request(self, kind):
        name, amount, (payer, payee) = f"us/name/{self._free_name}", random.randint(1, 1000), random.sample(ACCOUNTS, 2)
        requests = {
            "audit": {"prefix": "eu/account/", "max": len(ACCOUNTS)},
            "transfer": {"key": payer, "max": 1, "add": {payer: -amount, payee: amount}},
            "claim": {"key": name, "add": {name: 1}},
            "join": {"prefix": "us/on-call/", "max": 1, "add": {random.choice(DOCTORS): 1}},
            "leave": {"prefix": "us/on-call/", "min": 2, "max": len(DOCTORS), "delete": [random.choice(self._on_call or DOCTORS)]},
        }
        return EMPTY_REQUEST | requests[kind]

    def _perform(self, driver, kind):
        request, name_number = self._create_request(kind), self._free_name
        receipt = f"{random.choice(list(ROUTES))}receipt/{kind}/{driver.language}/{secrets.token_hex(8)}#{request['key']}"
        if kind != "audit":
            request["add"], self.outcomes[receipt] = {**request["add"], receipt: 1}, "unknown"

        if driver.language in ("released", "unchecked"):
            reply = driver.attempt("keyspace_loop", has_conditions=driver.language == "released", **request)
        else:
            reply = driver.attempt("keyspace_run", **request)
        found = reply.get("found", {})
        outcome = reply.get("error") or ("committed" if request["min"] <= len(found) <= request["max"] else "declined")
        if kind != "audit":
            self.outcomes[receipt] = outcome
        if "error" in reply:
            with open(self._deployment.directory / f"{driver.language}.log", "a") as log:
                print(kind, reply, file=log)
            time.sleep(0.1)
            return

        self._progress.add((driver.language, kind))
        if kind == "audit":
            self._check_accounts(found)
        elif kind == "claim":
            self._free_name = max(self._free_name, name_number + 1)
            if outcome == "committed":
                self._expect("unique name", self._owners.setdefault(name_number, receipt) == receipt, f"{request['key']} was given away twice")
        elif kind in ("join", "leave"):
            self._check_doctors(found)
            self._on_call = [doctor for doctor in DOCTORS if doctor in found or (outcome == "committed" and doctor in request["add"])]

    def _check_accounts(self, balances):
        self._expect("total", sum(map(int, balances.values())) == 0, f"the balances are {balances}")

    def _check_doctors(self, on_call):
        self._expect("write skew", 1 <= len(on_call) <= 2, f"{sorted(on_call)} are on call")

    def _expect(self, invariant, holds, evidence):
        if not holds:
            self.violations.setdefault(invariant, evidence)


if __name__ == "__main__":
    main()
