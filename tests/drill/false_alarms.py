"""Faults that look like lost nodes, and need no recovery: a dead name server, expired certificates, and a crash of all nodes.

usage: false_alarms.py CONCUR

It needs root. Its nodes and name servers have their own network, with only a loopback interface.
"""

import os
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from cluster import Cluster, StartMode
from testkit import encode, in_background, isolate_mounts, isolate_network, issue_certificate, wait_for

PYTHON_PACKAGE = Path(__file__).resolve().parents[2] / "sdk/python/src"
# Twice the longest interval between two syncs of changed data.
SYNC_SECONDS_MAX = 6


class NameServer:
    """Resolves every name to 127.0.0.1, until it is dead."""

    def __init__(self, address: str) -> None:
        self.is_dead = threading.Event()
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((address, 53))
        in_background(self._serve)

    def _serve(self) -> None:
        while True:
            query, sender = self._socket.recvfrom(512)
            question = query[12 : query.index(0, 12) + 5]
            asks_for_ipv4 = question[-4:-2] == b"\0\1"
            answer = struct.pack(">HHHIH4B", 0xC00C, 1, 1, 5, 4, 127, 0, 0, 1) if asks_for_ipv4 else b""
            if not self.is_dead.is_set():
                self._socket.sendto(query[:2] + struct.pack(">5H", 0x8180, 1, asks_for_ipv4, 0, 0) + question + answer, sender)


def dead_name_server(program: str) -> None:
    servers = [NameServer("127.0.0.53"), NameServer("127.0.0.54")]
    with Cluster(program, 3, StartMode.NODES, flags=["--insecure", "--initial-cluster-state=new"]) as cluster:
        for name, text in {"resolv.conf": "nameserver 127.0.0.53\nnameserver 127.0.0.54\n", "nsswitch.conf": "hosts: files dns\n"}.items():
            (cluster.directory / name).write_text(text)
            subprocess.run(["mount", "--bind", cluster.directory / name, f"/etc/{name}"], check=True)
        for name, node in cluster.nodes.items():
            node.advertised_peer = node.peer.replace("127.0.0.1", f"{name}.test")
            node.advertised_client = node.client.replace("127.0.0.1", f"{name}.test")
        cluster.start()

        servers[0].is_dead.set()
        cluster.restart("n3")
        cluster.run("put key value")
        assert "nothing to recover" in cluster.retry("recover")
        script = f"import concurdb; concurdb.connect({cluster.endpoints!r}, timeout=30).namespace('default').put('key', 'python')"
        subprocess.run([sys.executable, "-c", script], env={**os.environ, "PYTHONPATH": str(PYTHON_PACKAGE)}, check=True)

        # The others remember the address of n3, and connect in both directions.
        servers[1].is_dead.set()
        assert "DNS does not resolve n1.test" in cluster.attempt("get key").stderr
        cluster.restart("n3")
        cluster.retry("put key value", node="n3")


def expired_certificates(program: str) -> None:
    with Cluster(program, 3, StartMode.NODES, has_tls=True, root_password="secret") as cluster:
        directory = cluster.directory
        issue_certificate(directory, "renewed", issuer="ca")
        cluster.start()
        cluster.retry("put key value")

        cluster.stop("n1")
        for command in (
            "openssl req -new -key node.key -subj /CN=node -addext subjectAltName=IP:127.0.0.1 -out node.csr",
            "openssl x509 -req -in node.csr -copy_extensions copy -CA ca.pem -CAkey ca.key -days 0 -out expired.pem",
        ):
            subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        (directory / "expired.pem").replace(directory / "node.pem")
        files = {"cert": "renewed.pem", "key": "renewed.key", "peer-cert": "renewed.pem", "peer-key": "renewed.key"}
        wait_for("the expiry", lambda: "expired" in cluster.attempt("status").stderr)
        assert "restore" not in cluster.attempt("recover").stderr
        cluster.launch("n1", flags=[f"--{flag}-file={directory / file}" for flag, file in files.items()])

        def status_of_expiry() -> str:
            output = cluster.attempt("status").stdout
            return output if "n2, n3: running" in output else ""

        status = wait_for("the verdict", status_of_expiry)
        assert "expired" in status and "concur recover" not in status, status
        for command in ("recover --lost n2,n3 --yes", "namespace recover @directory --yes"):
            result = cluster.attempt(command)
            assert result.returncode == 1 and "expired" in result.stderr, result

        issue_certificate(directory, "node", issuer="ca")
        cluster.wait_until_serving()
        assert "nothing to recover" in cluster.retry("recover")


def crash_of_all_nodes(program: str) -> None:
    with Cluster(program, 3, StartMode.FILE) as cluster:
        cluster.start()
        # The first sync after a start would store the first write anyway.
        for value in ("old", "new"):
            cluster.retry(f"put key {value}", node="n1")
            time.sleep(SYNC_SECONDS_MAX)
        cluster.kill()

        cluster.launch("n1")
        reply = cluster.call("kv/range", {"key": encode("key"), "serializable": True}, node="n1")
        assert reply["kvs"][0]["value"] == encode("new"), reply


def main() -> None:
    isolate_network()
    isolate_mounts()

    for scenario in (expired_certificates, crash_of_all_nodes, dead_name_server):
        scenario(sys.argv[1])
        print(f"ok {scenario.__name__}", flush=True)


if __name__ == "__main__":
    main()
