"""Real nodes behind proxies, and an adapter that runs the same tests against the client for asyncio."""

import asyncio
import contextlib
import inspect
import json
import os
import subprocess
from pathlib import Path

import concurdb
from concurdb import aio

import testkit
from proxy import ProxiedCluster
from testkit import TIMEOUT_SECONDS

ROOT = Path(__file__).resolve().parents[4]
BINARY = Path(os.environ.get("CONCUR_BINARY", ROOT / "target/debug/concur"))


def run(*command, **options):
    result = subprocess.run(command, capture_output=True, text=True, **options)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout


def in_background(function, *args, **kwargs):
    """Calls a function in a thread, and returns a function that waits for its result."""
    future = testkit.in_background(function, *args, **kwargs)
    return lambda: future.result(TIMEOUT_SECONDS)


@contextlib.contextmanager
def running_cluster(*arguments, **options):
    with ProxiedCluster(BINARY, *arguments, **options) as servers:
        servers.start()
        yield servers


def error_response(status, code, message, *headers):
    body = json.dumps({"code": code, "message": message})
    return "\r\n".join([f"HTTP/1.1 {status} Error", *headers, f"content-length: {len(body)}", "", body]).encode()


def run_function(target, function):
    """Runs a blocking function on a store, a keyspace or a list of stores, of either client."""
    is_list = isinstance(target, list)
    if not isinstance(first := target[0] if is_list else target, OnLoop):
        return concurdb.run(target, function) if is_list else target.run(function)

    async def call(*transactions):
        return await asyncio.to_thread(function, *(OnLoop(transaction, first._loop) for transaction in transactions))

    return OnLoop(aio, first._loop).run([store._inner for store in target], call) if is_list else target.run(call)


def lead(store, name, value, function, **options):
    """Runs a blocking function as the leader, with either client."""
    if not isinstance(store, OnLoop):
        return store.lead(name, value, function, **options)
    return store.lead(name, value, lambda lock: asyncio.to_thread(function, OnLoop(lock, store._loop)), **options)


class OnLoop:
    """Gives an object of `concurdb.aio` the synchronous interface. Its event loop runs in another thread."""

    def __init__(self, inner, loop):
        self._inner, self._loop = inner, loop

    def __getattr__(self, name):
        if not inspect.iscoroutinefunction(attribute := getattr(self._inner, name)) and name not in ("put", "delete", "delete_range", "move", "require"):
            return attribute

        def call(*args, **kwargs):
            args = [argument._inner if isinstance(argument, OnLoop) else argument for argument in args]
            result = asyncio.run_coroutine_threadsafe(attribute(*args, **kwargs), self._loop).result(TIMEOUT_SECONDS)
            has_coroutines = hasattr(result, "__aenter__") or isinstance(result, (aio.Store, aio.Keyspace, aio.Pages, aio.History, aio.Erasure))
            return OnLoop(result, self._loop) if has_coroutines else result

        return call

    def __enter__(self):
        return self.__aenter__()

    def __exit__(self, *error):
        return self.__aexit__(*error)

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self.__anext__()
        except StopAsyncIteration:
            raise StopIteration from None
