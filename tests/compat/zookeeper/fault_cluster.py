"""Three `concur serve` processes with a tree. They reach each other through loopback proxies that can hold back the traffic of a link."""

import atexit
import contextlib
import os
import shutil
import signal
import socket
import tempfile
import threading
from pathlib import Path

from ensemble import send_word

from testkit import Member, free_port, wait_for

MEMBER_COUNT = 3


class Cluster:
    def __init__(self, concur: str, strategy: str) -> None:
        self.concur, self.directory = concur, Path(tempfile.mkdtemp(prefix="concur-zookeeper-"))
        atexit.register(shutil.rmtree, self.directory, ignore_errors=True)
        self.members = [Member(f"n{index}", str(self.directory / str(index))) for index in range(MEMBER_COUNT)]
        self.client_ports = [free_port() for _ in self.members]
        self.blocked_links: set[tuple[int, int]] = set()
        self.links_changed = threading.Condition()
        lines = ["[system]", f'decision_making = "{strategy}"', "[[namespace]]", 'name = "tree"', 'kind = "tree"']
        for index, member in enumerate(self.members):
            listener = socket.create_server(("127.0.0.1", free_port()))
            lines += ["[[members]]", f'name = "{member.name}"', f'peer = "127.0.0.1:{listener.getsockname()[1]}"', f'client = "{member.client}"']
            threading.Thread(target=self.accept_peers, args=(listener, index), daemon=True).start()
        (self.directory / "system.toml").write_text("\n".join(lines))

    def start(self, index: int) -> None:
        member = self.members[index]
        command = [self.concur, "serve", "--config", str(self.directory / "system.toml"), "--name", member.name, "--data-dir", member.data_dir]
        member.spawn([*command, "--listen-peer-urls", member.peer_url, "--listen-zookeeper", f"tree=127.0.0.1:{self.client_ports[index]}"])

    def kill(self, index: int) -> None:
        self.members[index].stop(signal.SIGKILL)

    def send_signal(self, index: int, signum: signal.Signals) -> None:
        process = self.members[index].process
        assert process is not None
        process.send_signal(signum)

    def block_links(self, links: set[tuple[int, int]]) -> None:
        """From now on, the bytes of exactly these (sender, receiver) pairs wait, as TCP's do in a partition."""
        with self.links_changed:
            self.blocked_links = links
            self.links_changed.notify_all()

    def status(self, index: int) -> str:
        return send_word(self.client_ports[index], "srvr")

    def wait_until_serving(self) -> None:
        def is_serving(index: int) -> bool:
            if not self.members[index].is_running():
                raise RuntimeError(f"member {index} exited\n{self.members[index].log_tail()}")
            return "Mode: " in self.status(index)

        wait_for("all members to serve", lambda: all(map(is_serving, range(MEMBER_COUNT))))

    def accept_peers(self, listener: socket.socket, target: int) -> None:
        while True:
            threading.Thread(target=self.proxy, args=(listener.accept()[0], target), daemon=True).start()

    def proxy(self, inbound: socket.socket, target: int) -> None:
        with contextlib.suppress(OSError), inbound:
            source = self.find_source(inbound)
            with socket.create_connection(("127.0.0.1", int(self.members[target].peer_url.rsplit(":", 1)[1]))) as outbound:
                responses = threading.Thread(target=self.forward, args=(outbound, inbound, (target, source)), daemon=True)
                responses.start()
                self.forward(inbound, outbound, (source, target))
                responses.join()

    def forward(self, sender: socket.socket, receiver: socket.socket, link: tuple[int, int]) -> None:
        with contextlib.suppress(OSError):
            receiver.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := sender.recv(1 << 16):
                with self.links_changed:
                    self.links_changed.wait_for(lambda: link not in self.blocked_links)
                receiver.sendall(data)
        with contextlib.suppress(OSError):
            receiver.shutdown(socket.SHUT_RDWR)

    def find_source(self, inbound: socket.socket) -> int:
        """The member that opened a connection. All have the same address, so the socket's inode decides."""
        addresses = [f"0100007F:{address[1]:04X}" for address in (inbound.getpeername(), inbound.getsockname())]
        rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        names = {f"socket:[{row[9]}]" for row in rows if row[1:3] == addresses}
        for index, member in enumerate(self.members):
            for descriptor in Path(f"/proc/{member.process.pid}/fd").glob("*") if member.process and member.is_running() else ():
                with contextlib.suppress(OSError):
                    if os.readlink(descriptor) in names:
                        return index
        raise ConnectionResetError("no running member owns the connection")
