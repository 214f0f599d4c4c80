"""`Deployment` is three nodes of Concur or of etcd, with TLS and logins, behind a relay. Its fixtures add the data that rows need."""

import json
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from json_driver import JsonDriver
from relay import Relay
from settings import KEYSPACE, PASSWORD, TIMEOUT_SECONDS, USER, Settings

from cluster import Cluster, Json, Node, StartMode
from testkit import encode, wait_for

FEW_KEYS = [f"few/{number}" for number in range(10)]
# etcd accepts 128 operations in a transaction.
TXN_PUTS = 125
STORED_VALUE = "v" * 64


class EtcdCluster(Cluster):
    """etcd takes the flags of `concur serve`, and has the same JSON API apart from the login."""

    def _arguments(self, node: Node) -> list[str]:
        return super()._arguments(node)[1:]

    def wait_until_settled(self) -> None:
        pass

    def post(self, node: str, path: str, body: Json, namespace: str = "", token: str = "") -> Json:
        return super().post(node, "auth/authenticate" if path == "concur/admin/login" else path, body, namespace, token)


class Deployment:
    def __init__(self, system: str, program: Path, sizes: Mapping[str, int]) -> None:
        self.system, self.program, self.sizes = system, program, sizes
        self.relay = Relay()
        self.tree_endpoints: list[str] = []
        self._fixtures: set[str] = set()
        self._name_count = 0

        if system == "etcd":
            self.cluster: Cluster = EtcdCluster(program, has_tls=True, root_password=PASSWORD)
        else:
            self.cluster = Cluster(program, mode=StartMode.NODES, has_tls=True, root_password=PASSWORD)
        for node in self.cluster.nodes.values():
            node.advertised_client = self.relay.listen(node.client)
            if system != "etcd":
                node.flags = [f"--listen-zookeeper=zookeeper=https://127.0.0.1:{node.zookeeper_port}"]
                self.tree_endpoints.append(self.relay.listen(f"127.0.0.1:{node.zookeeper_port}"))

    @property
    def pids(self) -> list[int]:
        return [node.process.pid for node in self.cluster.nodes.values() if node.process]

    def start(self) -> None:
        """Starts the nodes, and adds the application's user and the keys that cost little."""
        self.cluster.start()
        self._add_user("")
        self.write(FEW_KEYS, STORED_VALUE)
        self.write(["value"], "v" * self.sizes["bytes"])

    def require(self, fixture: str) -> None:
        # etcd has one store, and none of the other kinds.
        if fixture not in self._fixtures and (self.system != "etcd" or fixture == "keys"):
            getattr(self, fixture)()
            self._fixtures.add(fixture)

    def write_profile(self, user: str = USER, is_tree: bool = False) -> Path:
        endpoints = self.tree_endpoints if is_tree else self.cluster.endpoints
        (self.cluster.directory / "password").write_text(PASSWORD)
        fields = {"endpoints": [f"https://{endpoint}" for endpoint in endpoints], "ca_file": "ca.pem", "user": user, "password_file": "password"}
        path = self.cluster.directory / "client.toml"
        path.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in fields.items()))
        return path

    def new_name(self) -> str:
        self._name_count += 1
        return f"new{self._name_count}"

    def write(self, keys: list[str], value: str) -> int:
        """Writes keys of the default store as the application, and returns the last revision."""
        client = JsonDriver(Settings.load(self.write_profile(), self.system), 0)
        for first in range(0, len(keys), TXN_PUTS):
            puts = [{"request_put": {"key": encode(key), "value": encode(value)}} for key in keys[first : first + TXN_PUTS]]
            reply = client.call("kv/txn", {"success": puts})
        return int(reply["header"]["revision"])

    def write_config(self, tables: str = "") -> str:
        """Writes the running cluster's file with further tables, and returns its name."""
        (self.cluster.directory / "desired.toml").write_text(f"{self.cluster.retry('config export')}\n{tables}")
        return "desired.toml"

    # The fixtures.

    def keys(self) -> None:
        self.write([f"keys/{number:07}" for number in range(self.sizes["keys"])], STORED_VALUE)

    def keyspace(self) -> None:
        self.cluster.retry(f"keyspace create {KEYSPACE}")
        self.cluster.retry(f"keyspace add-route {KEYSPACE} '' --shards {self.sizes['shards']}")
        self._add_user(f"--keyspace {KEYSPACE}")
        puts = " ".join(f"--then 'put {key} {STORED_VALUE}'" for key in FEW_KEYS)
        self.cluster.retry(f"txn {puts} --keyspace {KEYSPACE}")

    def local_reads(self) -> None:
        config = self.write_config('[[namespace]]\nname = "local"\nlocal_reads = "300 ms"')
        self.cluster.retry(f"apply {config} --yes")
        self._add_user("--namespace local")

    def tree(self) -> None:
        self.cluster.retry("namespace create zookeeper --kind tree")

    def tally(self) -> None:
        self.cluster.retry("namespace create tally --machine tally")

    def namespaces(self) -> None:
        def create(name: str) -> None:
            self.cluster.run(f"namespace create {name} --timeout {TIMEOUT_SECONDS}")

        missing_count = self.sizes["namespaces"] - len(self.cluster.call("concur/admin/cluster", {})["namespaces"])
        with ThreadPoolExecutor(4) as executor:
            list(executor.map(create, [self.new_name() for _ in range(missing_count)]))
        wait_for("a healthy cluster", lambda: self.cluster.attempt("status").returncode == 0, interval_seconds=1)

    def _add_user(self, target: str) -> None:
        if self.system == "etcd":
            self.cluster.call("auth/role/add", {"name": USER})
            self.cluster.call("auth/role/grant", {"name": USER, "perm": {"permType": "READWRITE", "key": encode("\0"), "range_end": encode("\0")}})
            self.cluster.call("auth/user/add", {"name": USER, "password": PASSWORD})
            self.cluster.call("auth/user/grant", {"user": USER, "role": USER})
            return

        role_commands = [f"role add {USER}", f"role grant-permission {USER} readwrite --all-keys"]
        for command in [*role_commands, f"user add {USER}:{PASSWORD}", f"user grant-role {USER} {USER}"]:
            self.cluster.retry(f"{command} {target} --exist-ok")
