"""Measures plain requests in an earlier release, outside a scope and inside one, in alternating order. Build both programs with one profile."""

import collections
import json
import statistics

from deployment import Deployment, parse_arguments

CASES = ["earlier release", "outside a scope", "inside a scope"]
WORKLOADS = ["put", "get"]


def main():
    arguments, samples = parse_arguments(__doc__, rounds=3, paths=["released_concur"]), collections.defaultdict(list)
    for number in range(arguments.rounds):
        for case in CASES[number % 3 :] + CASES[: number % 3]:
            with Deployment(arguments.released_concur if case == "earlier release" else arguments.concur, 3) as deployment:
                deployment.start()
                deployment.run("namespace create other")
                if case == "inside a scope":
                    for name in ("default", "other"):
                        deployment.run(f"namespace set {name} --txn-scope bank")
                    deployment.run("txn --then 'default: put key value' --then 'other: put key value'")
                # All cases use the same load generator.
                deployment.program = arguments.concur
                for workload in WORKLOADS:
                    samples[workload, case].append(measure(deployment, workload))
    print("| workload | store | requests/s: median (range) | server CPU per request, µs |\n| --- | --- | --- | --- |")
    for workload in WORKLOADS:
        for case in CASES:
            cells = [f"{statistics.median(values):,.0f} ({min(values):,.0f}–{max(values):,.0f})" for values in zip(*samples[workload, case], strict=True)]
            print(f"| {workload} | {case} | {' | '.join(cells)} |")


def measure(deployment, workload):
    """Returns the requests per second of 64 clients, and the servers' CPU microseconds for each."""
    endpoints, pids = ",".join(deployment.endpoints), ",".join(str(node.process.pid) for node in deployment.nodes.values())
    command = f"bench --endpoints {endpoints} --server-pids {pids} --workload {workload} --keys 500 --warm-up 500ms --duration 2s"
    report = json.loads(deployment.run(f"{command} -o json"))
    assert report["operations"] and not report["errors"], report
    return report["throughput"], report["servers"]["cpu_us_per_op"]


if __name__ == "__main__":
    main()
