"""Ensembles on loopback ports. Concur and ZooKeeper get the same zoo.cfg; `server.sh` chooses between them."""

import atexit
import shutil
import signal
import socket
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[2] / "tools/testkit"))

from testkit import Member, free_port, wait_for  # noqa: E402


def send_word(port: int, word: str) -> str:
    """The response to a four-letter word; empty if the server does not answer."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
            connection.sendall(word.encode())
            return connection.makefile().read()
    except OSError:
        return ""


class Server(Member):
    """One server, with the methods and names that kazoo's tests use."""

    def __init__(self, server_id: int, directory: Path) -> None:
        super().__init__(f"server {server_id}", str(directory / "data"))
        self.server_id, self.directory = server_id, directory
        self.client_port, self.secure_client_port = int(self.client.rpartition(":")[2]), free_port()
        self.quorum_address = f"{self.peer}:{free_port()}"
        self.address, self.secure_address = self.client, f"127.0.0.1:{self.secure_client_port}"
        self.config_lines: list[str] = []
        self.arguments: list[str] = []

    @property
    def running(self) -> bool:
        return self.is_running()

    def run(self) -> None:
        if self.running:
            return
        data_dir, config = self.directory / "data", self.directory / "zoo.cfg"
        if not (data_dir / "myid").exists():
            data_dir.mkdir(parents=True, exist_ok=True)
            (data_dir / "myid").write_text(f"{self.server_id}\n")
            config.write_text("\n".join([f"dataDir={data_dir}", *self.config_lines, ""]))
        self.spawn([str(HERE / "server.sh"), str(config), *self.arguments])

    def send_word(self, word: str) -> str:
        return send_word(self.client_port, word)

    def wait_until_serving(self) -> None:
        def is_serving() -> bool:
            if not self.running:
                raise RuntimeError(f"server {self.server_id} exited\n{self.log_tail()}")
            return "Mode: " in self.send_word("srvr")

        wait_for(f"server {self.server_id} to serve", is_serving)


class Ensemble:
    """Servers that are killed, and whose data is deleted, when the script exits."""

    def __init__(self, config_lines: Sequence[str] = (), arguments: Sequence[str] = (), size: int = 3) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="concur-zookeeper-"))
        self.servers = [Server(server_id, self.directory / str(server_id)) for server_id in range(1, size + 1)]
        members = [f"server.{server.server_id}={server.quorum_address};{server.address}" for server in self.servers]
        if size == 1:
            members = [f"clientPort={self.servers[0].client_port}", "clientPortAddress=127.0.0.1"]
        for server in self.servers:
            server.config_lines = ["tickTime=2000", "initLimit=10", "syncLimit=5", "maxClientCnxns=0", "4lw.commands.whitelist=*"]
            server.config_lines += [*members, *config_lines]
            server.arguments = list(arguments)
        atexit.register(shutil.rmtree, self.directory, ignore_errors=True)
        atexit.register(self.terminate)

    def __getitem__(self, index: int) -> Server:
        return self.servers[index]

    def __iter__(self) -> Iterator[Server]:
        return iter(self.servers)

    @property
    def addresses(self) -> str:
        return ",".join(server.address for server in self.servers)

    def start(self) -> None:
        for server in self.servers:
            server.run()
        for server in self.servers:
            server.wait_until_serving()

    def terminate(self) -> None:
        """Kills the servers and deletes their data. The next start founds a new ensemble."""
        for server in self.servers:
            server.stop(signal.SIGKILL)
            shutil.rmtree(server.directory, ignore_errors=True)

    def get_logs(self) -> list[str]:
        return [server.log_tail() for server in self.servers]
