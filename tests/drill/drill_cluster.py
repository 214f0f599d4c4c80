"""`DrillCluster` is a cluster on a private network, whose machines can be destroyed, replaced and cut off."""

import os
import subprocess
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from cluster import Cluster, StartMode
from testkit import isolate_network

JURISDICTIONS = {"frankfurt": "eu", "paris": "eu", "ireland": "eu", "virginia": "us", "oregon": "us"}


class DrillCluster(Cluster):
    """With regions, it has TLS and authentication. Create it before any thread or socket, because the process changes its network."""

    def __init__(self, program: Path, nodes: int | Mapping[str, str], mode: StartMode, strategy: str) -> None:
        isolate_network()
        os.environ.update(CONCUR_BCRYPT_COST="4", CONCUR_LOG_SEGMENT_BYTES="1MiB")

        self.has_regions = not isinstance(nodes, int)
        password = "secret" if self.has_regions else ""
        super().__init__(program, nodes, mode, strategy=strategy, has_tls=self.has_regions, root_password=password)
        self.environment.update(CONCUR_WAIT_TIME="120", CONCUR_TIMEOUT="10")
        self.is_bootstrapped = False

    def bootstrap(self) -> None:
        self.is_bootstrapped = False
        self._must_enable_auth = self.has_regions and self.mode != StartMode.NODES
        # The operator of a drill acts as soon as the nodes serve.
        self.start(settles=False)
        self.is_bootstrapped = True

        if self.root_password:
            # The founders' common hash has the default cost, which would dominate every command.
            self.call("auth/user/changepw", {"name": "root", "password": self.root_password})

    def launch(self, *names: str, program: str | Path | None = None, flags: Sequence[str] = ()) -> None:
        if self.is_bootstrapped:
            flags = [*flags, "--join" if self.mode in (StartMode.ZOO_CFG, StartMode.EMBEDDED) else "--initial-cluster-state=existing"]
        for name in names or self.nodes:
            # The packet filter recognises a node by its group id, which is its peer port.
            self.launcher = ["setpriv", "--clear-groups", f"--regid={self._ports([name], 'peer')}"]
            super().launch(name, program=program, flags=flags)

    def adopt(self) -> None:
        """Changes to `--nodes` in a rolling restart."""
        former_mode, self.mode = self.mode, StartMode.NODES
        for name, node in self.nodes.items():
            if former_mode == StartMode.ZOO_CFG:
                node.data_dir += "/concur"
            self.restart(name)

    def restart_waiting_nodes(self, names: Collection[str]) -> None:
        """Acts as a service manager: without `--nodes` or `zoo.cfg`, an empty node exits unless it is admitted within 30 s."""
        for name in names if self.mode not in (StartMode.NODES, StartMode.ZOO_CFG) else []:
            node = self.nodes[name]
            if node.process and not node.is_running() and "error[C063]" in node.log_tail():
                self.launch(name)

    def running_nodes(self) -> list[str]:
        return [name for name, node in self.nodes.items() if node.is_running()]

    def stopped_nodes(self, names: Collection[str]) -> list[str]:
        return [name for name in names if not self.nodes[name].is_running()]

    def nodes_in(self, jurisdiction: str) -> list[str]:
        return [name for name, node in self.nodes.items() if JURISDICTIONS.get(node.region) == jurisdiction]

    def partition(self, near: Collection[str], far: Collection[str], hides_far_side: bool) -> None:
        """Drops the packets between two sets of nodes. The operator and the clients are on the near side, or reach both."""
        near_ports, far_ports = self._ports(near, "peer"), self._ports(far, "peer")
        directions = [(near_ports, far_ports), (far_ports, near_ports)]
        rules = [f"meta skgid {{ {senders} }} tcp dport {{ {receivers} }} drop" for senders, receivers in directions]
        if hides_far_side:
            rules.append(f"tcp dport {{ {self._ports(far, 'client')} }} reject with tcp reset")

        chain = "; ".join(["type filter hook output priority 0", *rules])
        subprocess.run(["nft", f"table ip drill {{ chain output {{ {chain}; }}; }}"], check=True)

    def reconnect(self) -> None:
        subprocess.run(["nft", "delete table ip drill"], check=True)

    def _ports(self, names: Collection[str], kind: str) -> str:
        return ",".join(getattr(self.nodes[name], kind).rpartition(":")[2] for name in names)
