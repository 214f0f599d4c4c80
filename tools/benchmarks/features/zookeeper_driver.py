"""The features of a tree, through ZooKeeper's protocol and kazoo."""

import threading
from typing import Any

from kazoo.client import KazooClient
from settings import PASSWORD, TIMEOUT_SECONDS, USER, Settings


class ZooKeeperDriver:
    def __init__(self, settings: Settings, size: int) -> None:
        self.settings, self.size = settings, size
        # A znode holds less than 1 MiB.
        self.value = b"v" * (size * 4 // 5)
        self.client = self.connect()
        self.client.ensure_path("/value")
        self.client.set("/value", self.value)

    def connect(self) -> Any:
        login = [("digest", f"{USER}:{PASSWORD}")]
        client = KazooClient(",".join(self.settings.endpoints), timeout=30, auth_data=login, use_ssl=True, ca=str(self.settings.ca_file))
        client.start(TIMEOUT_SECONDS)
        return client

    def tree_login(self) -> None:
        client = self.connect()
        client.get("/value")
        client.stop()
        client.close()

    def tree_get(self) -> None:
        assert self.client.get("/value")[0] == self.value

    def tree_set(self) -> None:
        self.client.set("/value", self.value)

    def tree_multi(self) -> None:
        with self.client.transaction() as multi:
            for _ in range(self.size):
                multi.set_data("/value", b"value")

    def tree_watch(self) -> None:
        has_fired = threading.Event()
        self.client.exists("/value", lambda _: has_fired.set())
        self.tree_set()
        assert has_fired.wait(TIMEOUT_SECONDS)
