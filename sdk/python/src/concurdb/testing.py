"""A real cluster for the unit tests of an application. It needs the `concur` program.

    @pytest.fixture(scope="session")
    def servers():
        with concurdb.testing.TemporaryCluster() as servers:
            yield servers

    @pytest.fixture
    def store(servers):
        with servers.connect() as cluster:
            yield cluster.namespace()
        servers.clear()
"""

import os
from binascii import a2b_base64
from pathlib import Path

from ._apply import RemoteCluster
from ._client.blocking import Cluster, connect
from ._client.messages import Duration
from ._local import LocalCluster

__all__ = ["TemporaryCluster"]

_ONE_NODE = """
[system]
node_list = true

[[members]]
name = "n1"
peer = "127.0.0.1:2380"
"""


class TemporaryCluster(LocalCluster):
    """A `LocalCluster` whose namespaces and keyspaces are ready. `kill` and `restart` cause outages.

    Args:
        config: The path of a configuration file, such as the one of your deployment. Its nodes run on
            free loopback ports, without TLS or logins. By default there is one node.
        timeout: How many seconds to wait for the start.
    """

    def __init__(self, config: str | os.PathLike[str] | None = None, *, timeout: Duration = 60) -> None:
        text = _ONE_NODE if config is None else Path(config).read_text(encoding="utf-8")
        super().__init__(text, timeout=timeout)
        # The default has no namespaces to create, and applying it would only warn of its single voter.
        if config is None:
            return

        try:
            running = (self._directory / "system.toml").read_text(encoding="utf-8")
            RemoteCluster(self.endpoints, timeout=timeout).apply(running, (), timeout, None)
        except BaseException:
            self.stop()
            raise

    def connect(self, *, timeout: Duration = 10) -> Cluster:
        """Returns a new client, which the caller closes. For asyncio, pass `endpoints` to `aio.connect`."""
        return connect(self.endpoints, timeout=timeout)

    def clear(self) -> None:
        """Deletes the keys and leases of all stores and keyspaces, which is faster than a new cluster."""
        with self.connect(timeout=self._timeout) as cluster:
            routes = [route for keyspace in cluster.admin("cluster")["keyspaces"] for route in keyspace["routes"]]
            prefixes = {shard: a2b_base64(route["prefix"]) for route in routes for shard in route["shards"]}
            for namespace in cluster.namespaces():
                if namespace.kind != "store":
                    continue
                store = cluster.namespace(namespace.name)
                if prefix := prefixes.get(namespace.name):
                    store.delete(prefix=prefix)
                else:
                    store.delete("\0", end="\0")
                for lease in store.call("lease/leases").get("leases", ()):
                    store.call("concur/locks/session/close", lease=lease["ID"])
