"""Real nodes, a proxy that injects faults, and an adapter that runs the same tests against the client for asyncio."""

import asyncio
import contextlib
import inspect
import json
import os
import socket
import subprocess
import threading
import time
from concurrent.futures import Future
from pathlib import Path

import concurdb
from concurdb import aio

from testkit import TIMEOUT_SECONDS, Member, free_port, initial_cluster

ROOT = Path(__file__).resolve().parents[4]
BINARY = Path(os.environ.get("CONCUR_BINARY", ROOT / "target/debug/concur"))


def run(*command, **options):
    result = subprocess.run(command, capture_output=True, text=True, **options)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout


def in_background(function, *args, **kwargs):
    """Calls a function in a thread, and returns a function that waits for its result."""
    future = Future()

    def call():
        try:
            future.set_result(function(*args, **kwargs))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return lambda: future.result(TIMEOUT_SECONDS)


class Node(Member):
    """A node that advertises its proxy's `address`, and listens on `client`."""

    def __init__(self, name, directory):
        super().__init__(name, str(directory / name))
        self.listener = socket.create_server(("127.0.0.1", port := free_port()))
        self.address, self.connections = f"127.0.0.1:{port}", set()
        self.reset()
        in_background(self._accept)

    def reset(self):
        self.requests = []
        # May block, and returns the bytes that answer a request instead of the node, or None.
        self.on_request = lambda request: None
        # May block, and returns the bytes that replace a part of the node's reply. Without any, the connection is cut.
        self.on_reply = lambda request, reply: reply

    def serve(self, nodes):
        flags = ["--name", self.name, "--data-dir", self.data_dir, "--initial-cluster", initial_cluster(nodes), "--listen-peer-urls", self.peer_url]
        flags += ["--listen-client-urls", f"http://{self.client}", "--advertise-client-urls", f"http://{self.address}"]
        self.spawn([BINARY, "serve", *flags, "--initial-advertise-peer-urls", self.peer_url, "--bcrypt-cost", "4"])

    def times(self, text):
        """The arrival times of the requests that contain these bytes."""
        return [arrived_at for arrived_at, request in self.requests if text in request]

    def cut_connections(self):
        for connection in self.connections.copy():
            _shut_down(connection)

    def _accept(self):
        while True:
            in_background(self._relay, self.listener.accept()[0])

    def _relay(self, client):
        request = b""

        def relay_replies():
            with contextlib.suppress(OSError):
                while (reply := node.recv(65536)) and (reply := self.on_reply(request, reply)):
                    client.sendall(reply)
            _shut_down(client)

        with client, socket.create_connection(("127.0.0.1", int(self.client.partition(":")[2]))) as node:
            self.connections.add(client)
            join = in_background(relay_replies)
            with contextlib.suppress(OSError):
                while request := client.recv(65536):
                    self.requests.append((time.monotonic(), request))
                    if (reply := self.on_request(request)) is None:
                        node.sendall(request)
                    else:
                        client.sendall(reply)
            self.connections.discard(client)
            _shut_down(node)
            join()


def _shut_down(connection):
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def running_nodes(directory, count):
    nodes = [Node(f"n{index + 1}", directory) for index in range(count)]
    try:
        for node in nodes:
            node.serve(nodes)
        for node in nodes:
            with concurdb.connect(node.client, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
                cluster.namespace().get("ready")
        yield nodes
    finally:
        for node in nodes:
            node.stop(9)


def error_response(status, code, message, *headers):
    body = json.dumps({"code": code, "message": message})
    return "\r\n".join([f"HTTP/1.1 {status} Error", *headers, f"content-length: {len(body)}", "", body]).encode()


class OnLoop:
    """Gives an object of `concurdb.aio` the synchronous interface. Its event loop runs in another thread."""

    def __init__(self, inner, loop):
        self._inner, self._loop = inner, loop

    def __getattr__(self, name):
        if not inspect.iscoroutinefunction(attribute := getattr(self._inner, name)):
            return attribute

        def call(*args, **kwargs):
            result = asyncio.run_coroutine_threadsafe(attribute(*args, **kwargs), self._loop).result(TIMEOUT_SECONDS)
            return OnLoop(result, self._loop) if hasattr(result, "__aenter__") or isinstance(result, (aio.Store, aio.Keyspace, aio.Pages)) else result

        return call

    def __enter__(self):
        return self.__aenter__()

    def __exit__(self, *error):
        return self.__aexit__(*error)

    def __next__(self):
        try:
            return self.__anext__()
        except StopAsyncIteration:
            raise StopIteration from None
