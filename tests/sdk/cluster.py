"""`Cluster` runs real nodes that advertise a proxy each. Its own requests bypass the proxies and the libraries under test."""

import base64
import http.client
import json
import random
import signal
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from proxy import Proxy
from testkit import Member, initial_cluster, wait_for

Json = dict[str, Any]


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Cluster:
    def __init__(self, program: Path, directory: Path, size: int, flags: Sequence[str], ca_file: Path | None, regions: Sequence[str]) -> None:
        self.program, self.flags, self.ca_file = program, flags, ca_file
        self.scheme = "https" if ca_file else "http"
        self.nodes = {f"n{number}": Member(f"n{number}", str(directory / f"n{number}")) for number in range(1, size + 1)}
        self.proxies = {name: Proxy(node.client) for name, node in self.nodes.items()}
        self.regions = dict(zip(self.nodes, regions, strict=False))
        self.root_password = self.last_error = ""

    def url(self, node: str) -> str:
        return f"{self.scheme}://{self.proxies[node].address}"

    def start(self, *names: str) -> None:
        for name in names:
            node = self.nodes[name]
            flags = ["--name", name, "--data-dir", node.data_dir, "--initial-cluster", initial_cluster(list(self.nodes.values()))]
            flags += ["--listen-client-urls", f"{self.scheme}://{node.client}", "--advertise-client-urls", self.url(name)]
            flags += ["--region", self.regions[name]] if self.regions else []
            node.spawn([str(self.program), "serve", *flags, "--listen-peer-urls", node.peer_url, "--bcrypt-cost", "4", *self.flags])
        for name in names:
            self.call("kv/range", {"key": encode("ready")}, node=name)

    def kill(self, *names: str) -> None:
        for name in names:
            self.nodes[name].stop(signal.SIGKILL)

    def send_signal(self, name: str, signum: signal.Signals) -> None:
        process = self.nodes[name].process
        assert process is not None
        process.send_signal(signum)

    def cut_connections(self) -> None:
        for proxy in self.proxies.values():
            proxy.cut_connections()

    def post(self, node: str, path: str, body: Json, namespace: str = "", token: str = "") -> Json:
        """Makes one JSON call. A failure has the field `code`."""
        address = self.nodes[node].client
        connection = http.client.HTTPConnection(address, timeout=30)
        if self.ca_file:
            connection = http.client.HTTPSConnection(address, timeout=30, context=ssl.create_default_context(cafile=self.ca_file))
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(body), {"concur-namespace": namespace} | ({"Authorization": token} if token else {}))
            return dict(json.load(connection.getresponse()))
        except (OSError, http.client.HTTPException) as error:
            return {"code": 14, "message": str(error)}
        finally:
            connection.close()

    def call(self, path: str, body: Json, namespace: str = "", node: str = "") -> Json:
        """Repeats a call, at one node or at each in turn, until it succeeds."""

        def attempt() -> list[Json]:
            names = [name for name, member in self.nodes.items() if node in ("", name) and member.is_running()]
            assert names, self.nodes[node or "n1"].log_tail()
            for name in names:
                login = self.post(name, "concur/admin/login", {"name": "root", "password": self.root_password}) if self.root_password else {}
                reply = self.post(name, path, body, namespace, login.get("token", ""))
                if "code" not in reply:
                    return [reply]
                self.last_error = f"{name} {path}: {reply}"
            return []

        return wait_for(f"{path} {body}", attempt)[0]

    def change(self, path: str, **body: object) -> None:
        """Makes an administrative change, and waits for its operation."""
        poll = {"name": self.call(f"concur/admin/{path}", body)["operation"]["name"], "wait_ms": 1000}
        wait_for(poll["name"], lambda: self.call("concur/admin/operation", poll)["state"] == "DONE")

    def create(self, name: str, *members: str) -> None:
        namespace_id = str(random.getrandbits(60))
        self.change("namespace/create", name=name, id=namespace_id, members=members)
        wait_for(name, lambda: all(self.call("concur/admin/locate", {"namespace": name}, node=node)["namespace_id"] == namespace_id for node in self.nodes))
        self.version(name, "ready")

    def add_user(self, namespace: str, name: str, password: str) -> None:
        self.call("auth/user/add", {"name": name, "password": password}, namespace)
        self.call("auth/user/grant", {"user": name, "role": "root"}, namespace)

    def protect(self, root_password: str) -> None:
        self.add_user("", "root", root_password)
        self.call("auth/enable", {})
        self.root_password = root_password

    def put(self, namespace: str, key: str, value: str = "") -> int:
        return int(self.call("kv/put", {"key": encode(key), "value": encode(value)}, namespace)["header"]["revision"])

    def version(self, namespace: str, key: str) -> int:
        """How often a key has been written."""
        return sum(int(entry["version"]) for entry in self.call("kv/range", {"key": encode(key)}, namespace).get("kvs", []))

    def leader(self, namespace: str) -> str:
        def attempt() -> str:
            replicas = [replica for node in self.call("concur/admin/status", {})["nodes"] for replica in node.get("replicas", [])]
            leaders = {replica.get("leader", "") for replica in replicas if replica["namespace"] == namespace and replica.get("is_voter")}
            return str(leaders.pop()) if len(leaders) == 1 else ""

        return wait_for(f"the leader of {namespace}", attempt)
