"""Prints the client's CPU time per call beside aetcd's, in microseconds: the median of five alternating rounds.

usage: python3 cpu_per_call.py HOST:PORT     (needs concurdb and aetcd; overwrites the key `cpu-per-call`)
"""

import asyncio
import inspect
import statistics
import sys
import time

import aetcd
import concurdb

KEY, VALUE, CALLS = b"cpu-per-call", bytes(256), 640


async def measure(call, arguments, task_count):
    async def work():
        for _ in range(CALLS // task_count):
            if inspect.isawaitable(result := call(*arguments)):
                await result

    started_at = time.process_time()
    await asyncio.gather(*[work() for _ in range(task_count)])
    return (time.process_time() - started_at) / CALLS * 1e6


async def main(endpoint):
    host, port = endpoint.rsplit(":", 1)
    async with concurdb.aio.connect(endpoint) as cluster, aetcd.Client(host, int(port), options={"grpc.enable_http_proxy": 0}) as etcd:
        with concurdb.connect(endpoint) as blocking:
            asynchronous = {"concurdb.aio": await cluster.namespace(), "aetcd": etcd}
            for task_count, clients in [(1, {"concurdb": blocking.namespace(), **asynchronous}), (32, asynchronous)]:
                for method, arguments in [("put", (KEY, VALUE)), ("get", (KEY,))]:
                    rounds = [{name: await measure(getattr(client, method), arguments, task_count) for name, client in clients.items()} for _ in range(5)]
                    print(f"{method}, {task_count} at once:", *(f" {name} {statistics.median(times[name] for times in rounds):.0f}" for name in clients))


asyncio.run(main(sys.argv[1]))
