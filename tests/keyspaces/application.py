"""The Python application of `more_shards.py`: a bank, a watch and a leader's loop on one keyspace. It prints a line of JSON for each event.

Its arguments are NAME ENDPOINTS CA_FILE USER PASSWORD KEYSPACE ACCOUNT_COUNT. An account's value is BALANCE:VERSION.
"""

import itertools
import json
import random
import ssl
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

import concurdb

ACCOUNTS = "eu/account/"
CALL_TIMEOUT_SECONDS = 180
TRANSFERS_PER_SUM = 10
LEADER_TTL_SECONDS = 5
WRITES_PER_TERM = 10

_output_mutex = threading.Lock()


def main() -> None:
    name, endpoints, ca_file, user, password, keyspace_name, account_count = sys.argv[1:]
    cluster = concurdb.connect(endpoints, user=user, password=password, tls=ssl.create_default_context(cafile=ca_file), timeout=CALL_TIMEOUT_SECONDS)
    keyspace = cluster.keyspace(keyspace_name)

    listing = keyspace.range(prefix=ACCOUNTS)
    for item in listing:
        report_version(item.key, item.value)
    events = keyspace.watch(prefix=ACCOUNTS, cursor=listing.cursor)

    tasks = {"watch": partial(run_watch, events), "bank": partial(run_bank, keyspace, name, int(account_count)), "leader": partial(run_leader, keyspace, name)}
    threads = [threading.Thread(target=report_error, args=task) for task in tasks.items()]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def report(**fields: object) -> None:
    with _output_mutex:
        print(json.dumps(fields), flush=True)


def report_error(task_name: str, task: Callable[[], None]) -> None:
    try:
        task()
    except Exception as error:
        report(error=f"{task_name}: {error!r}")


def report_version(key: bytes, value: bytes | None) -> None:
    report(key=key.decode(), version=parse_account(value)[1])


def parse_account(value: bytes | None) -> tuple[int, int]:
    assert value is not None, "an account is missing"
    balance, version = value.split(b":")
    return int(balance), int(version)


def run_watch(events: concurdb.KeyspaceWatch) -> None:
    for event in events:
        report_version(event.key, event.value)


def run_bank(keyspace: concurdb.Keyspace, name: str, account_count: int) -> None:
    for number in itertools.count():
        accounts = random.sample(range(account_count), 2)
        try:
            keyspace.run(partial(transfer, accounts, random.randint(1, 9), f"eu/receipt/{name}/{number}"))
            report(transfer=number, outcome="committed")
        except concurdb.OutcomeUnknown:
            report(transfer=number, outcome="unknown")

        if number % TRANSFERS_PER_SUM == 0:
            balances = [parse_account(item.value)[0] for item in keyspace.range(prefix=ACCOUNTS)]
            report(sum=sum(balances), count=len(balances))
        time.sleep(0.05)


def transfer(accounts: list[int], amount: int, receipt: str, txn: concurdb.Transaction) -> None:
    for account, change in zip(accounts, (-amount, amount), strict=True):
        balance, version = parse_account(txn.get(f"{ACCOUNTS}{account}"))
        txn.put(f"{ACCOUNTS}{account}", f"{balance + change}:{version + 1}")
    txn.put(receipt, "")


def run_leader(keyspace: concurdb.Keyspace, name: str) -> None:
    while True:
        keyspace.lead("eu/{leader}", name, partial(run_term, keyspace), ttl=LEADER_TTL_SECONDS)
        time.sleep(0.2)


def run_term(keyspace: concurdb.Keyspace, lock: concurdb.Lock) -> None:
    def write_fence(txn: concurdb.Transaction) -> bytes:
        txn.require(lock)
        previous = txn.get("eu/fence")
        txn.put("eu/fence", str(lock.token))
        return previous or b""

    report(token=lock.token)
    try:
        for _ in range(WRITES_PER_TERM):
            report(fence=lock.token, previous=keyspace.run(write_fence).decode())
            time.sleep(0.1)
    except concurdb.ConcurError as error:
        # `lead` would hide some of the other errors.
        if not isinstance(error, concurdb.LockLost | concurdb.OutcomeUnknown):
            report(error=f"leader: {error!r}")
        raise


if __name__ == "__main__":
    main()
