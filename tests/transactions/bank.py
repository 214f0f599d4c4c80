"""32 clients transfer among Raft, Multi-Paxos and per-key EPaxos through faults. Every audit and every restored backup has the right total."""

import contextlib
import json
import random
import time
from concurrent.futures import ThreadPoolExecutor, wait

import concurdb
from deployment import MIXED_NAMESPACES, Deployment, parse_arguments, wait_for
from transfers import Transfers, audit, check_balances, check_ledger


def main():
    arguments = parse_arguments(__doc__, rounds=2)
    with Deployment(arguments.concur, 4, relays_peers=True) as deployment, ThreadPoolExecutor() as pool:
        stores = deployment.start_mixed_scope()
        transfers, backups, audit_count = Transfers(deployment, stores), {}, 0
        transfers.wait_for_progress()
        for number in range(arguments.rounds):
            for index, fault in enumerate(list_faults(deployment, transfers, number)):
                injection = pool.submit(fault)
                while not wait([injection], timeout=1).done:
                    with contextlib.suppress(concurdb.Unavailable):
                        audit(stores)
                        audit_count += 1
                injection.result()
                transfers.wait_for_progress()
                audit_with_command_line(deployment)
                audit_count += 1
                if index % 2 == 1:
                    backup, started_at = deployment.directory / f"backup-{len(backups)}", time.monotonic()
                    backups[backup] = transfers.outcomes()
                    deployment.run(f"backup save {backup}")
                    print(f"saved a backup in {time.monotonic() - started_at:.1f} s")
        transfers.finish()
        for backup, outcomes in backups.items():
            check_backup(deployment, backup, outcomes)
        print(f"ok: {audit_count} audits and {len(backups)} restored backups have the right total")


def list_faults(deployment, transfers, number):
    def change(command):
        print(command)
        deployment.run(command)

    first, second = random.sample(["default", "paxos"], 2)
    members = ",".join(name for name in deployment.nodes if name != f"n{number // 2 % 4 + 1}")
    return [
        transfers.crash_clients,
        lambda: deployment.crash(deployment.leader(first)),
        lambda: deployment.partition(deployment.leader(second)),
        lambda: change(f"strategy switch {['multipaxos', 'raft'][number % 2]}"),
        lambda: change(f"namespace set {['per-key', 'paxos'][number % 2]} --members {members}"),
        deployment.crash,
    ]


def audit_with_command_line(deployment):
    command = "txn" + "".join(f" --then '{name}: get account/ account0'" for name in MIXED_NAMESPACES)
    parts = json.loads(deployment.run(f"{command} -o json"))["parts"]
    check_balances([int(account["value"]) for part in parts for account in part["reads"][0]["kvs"]], MIXED_NAMESPACES)


def check_backup(deployment, backup, earlier_outcomes):
    deployment.restore_offline(f"backup restore {backup}")
    stores = [deployment.client.namespace(name) for name in MIXED_NAMESPACES]
    check_ledger(stores, earlier_outcomes)

    def is_in_scope(name):
        # The new directory lists the restored namespaces one by one.
        with contextlib.suppress(concurdb.Rejected):
            namespace = deployment.client.admin("namespace/get", name=name)["namespace"]
            return namespace.get("txn_scope") == "bank" and not namespace["is_txn_scope_pending"]
        return False

    wait_for("the restored scope", lambda: all(map(is_in_scope, MIXED_NAMESPACES)))
    audit(stores)


if __name__ == "__main__":
    main()
