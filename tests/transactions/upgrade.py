"""Upgrades three nodes in turn, under the released client's writes. Scopes then work for the old stores."""

import threading
from concurrent.futures import ThreadPoolExecutor

from deployment import MIXED_NAMESPACES, Deployment, parse_arguments, wait_for
from throughput import measure
from transfers import ACCOUNT_COUNT, Transfers, audit


def main():
    arguments, stopping = parse_arguments(__doc__, paths=["released_concur"]), threading.Event()
    with ThreadPoolExecutor() as pool, Deployment(arguments.released_concur, 3) as deployment:
        deployment.callback(stopping.set)
        deployment.start()
        deployment.run("namespace create paxos --strategy multipaxos")
        deployment.run("namespace create per-key --strategy epaxos --order per-key")
        deployment.program = arguments.concur

        def write():
            count = 0
            while not stopping.wait(0.1):
                for name in MIXED_NAMESPACES:
                    deployment.run(f"put plain/{count} value --namespace {name}", program=arguments.released_concur)
                count += 1
            return count

        def report_throughput(upgraded_count):
            print("{} upgraded: {:,.0f} puts/s, at {:.0f} µs of server CPU".format(upgraded_count, *measure(deployment, "put")))

        writer = pool.submit(write)
        for upgraded_count, name in enumerate(deployment.nodes):
            report_throughput(upgraded_count)
            deployment.restart(name, program=arguments.concur)
        for name in reversed(MIXED_NAMESPACES):
            if name == "default":
                report_throughput(len(deployment.nodes))
            wait_for(f"{name} to join", lambda name=name: deployment.attempt(f"namespace set {name} --txn-scope bank").returncode == 0)

        stores = [deployment.client.namespace(name) for name in MIXED_NAMESPACES]
        transfers = Transfers(deployment, stores, process_count=1)
        transfers.wait_for_progress()
        audit(stores)
        for name in MIXED_NAMESPACES:
            assert deployment.run(f"get account/ --prefix --namespace {name}", program=arguments.released_concur).count("account/") == ACCOUNT_COUNT
        stopping.set()
        transfers.finish()
        for store in stores:
            assert [item.version for item in store.range(prefix="plain/")] == [1] * writer.result(), f"{store.name} has lost or repeated a write"
        print(f"ok: each store has the released client's {writer.result()} writes")


if __name__ == "__main__":
    main()
