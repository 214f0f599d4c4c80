"""Measures transactions between Virginia and Ireland, with injected distance, for a client in Virginia."""

import statistics
import time

from concurdb import Put, Range, Txn, transact
from deployment import TWO_REGIONS, Deployment, parse_arguments

ROUND_TRIP_SECONDS = 0.068
WARM_UP_ROUNDS = 3


def main():
    arguments = parse_arguments(__doc__, rounds=50)
    with Deployment(arguments.concur, TWO_REGIONS, relays_peers=True, relays_clients=True) as deployment:
        deployment.network.delay_seconds = lambda sender, node: 0 if TWO_REGIONS.get(sender, "virginia") == TWO_REGIONS[node] else ROUND_TRIP_SECONDS / 2
        eu, us = deployment.start_regional_scope()
        write, read = Txn(success=[Put("key", bytes(256))]), Txn(success=[Range("key")])
        requests = {
            "put in Virginia": lambda: us.put("key", bytes(256)),
            "put in Ireland": lambda: eu.put("key", bytes(256)),
            "write both, home in Ireland": lambda: transact({eu: write, us: write}, home=eu),
            "read both, home in Ireland": lambda: transact({eu: read, us: read}, home=eu),
            "write both, home in Virginia": lambda: transact({eu: write, us: write}, home=us),
        }
        rounds = [[measure_ms(request) for request in requests.values()] for _ in range(WARM_UP_ROUNDS + arguments.rounds)]
    print("| request | p50, ms | p90, ms |\n| --- | --- | --- |")
    for name, *samples in zip(requests, *rounds[WARM_UP_ROUNDS:], strict=True):
        print(f"| {name} | {statistics.median(samples):.0f} | {sorted(samples)[len(samples) * 9 // 10]:.0f} |")


def measure_ms(request):
    started_at = time.monotonic()
    assert request()
    return (time.monotonic() - started_at) * 1000


if __name__ == "__main__":
    main()
