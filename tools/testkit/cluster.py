"""`Cluster` runs real Concur nodes on loopback ports, in any of the ways in which users start them.

    with Cluster(program, 3, StartMode.NODES, has_tls=True, root_password="secret") as cluster:
        cluster.start()
        cluster.lose_disk(cluster.leader("default"))
        cluster.retry("put hello world")

A method that takes names acts on all nodes if it gets none. `proxy.py` intercepts the clients' connections, and `network.py` the peers'.
"""

import contextlib
import enum
import http.client
import json
import os
import shlex
import shutil
import signal
import ssl
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from testkit import TIMEOUT_SECONDS, Member, free_port, initial_cluster, issue_certificate, wait_for

Json = dict[str, Any]
# Longer than the waits of any command.
COMMAND_SECONDS_MAX = 900


class StartMode(enum.StrEnum):
    FILE = "file"
    NODES = "nodes"
    ETCD_FLAGS = "etcd-flags"
    ZOO_CFG = "zoo-cfg"
    # Needs `cargo build --workspace --example embedded-member`.
    EMBEDDED = "embedded"


class Node(Member):
    """A node's `program` and `flags` may change between its starts. Its files are NAME.concur and NAME.log."""

    def __init__(self, name: str, directory: Path, scheme: str, region: str, program: str | Path) -> None:
        super().__init__(name, f"{directory}/{name}.concur", f"{directory}/{name}.log", scheme)
        self.region, self.program = region, program
        self.flags: list[str] = []
        self.is_founder = True
        self.zookeeper_port, self.election_port = free_port(), free_port()


class Cluster(contextlib.ExitStack):
    """`nodes` is a count, or each node's region. All nodes get `flags`, and `config` ends their cluster.toml or zoo.cfg, if they have one.

    Leaving the context kills the nodes and deletes their files. It fails if a node has panicked, or has exited by itself.
    After a failure, it prints the end of each log and keeps the files.
    """

    def __init__(
        self,
        program: str | Path,
        nodes: int | Mapping[str, str] = 3,
        mode: StartMode = StartMode.ETCD_FLAGS,
        *,
        strategy: str = "",
        has_tls: bool = False,
        root_password: str = "",
        flags: Sequence[str] = (),
        config: str = "",
    ) -> None:
        super().__init__()
        if mode == StartMode.ZOO_CFG and (has_tls or root_password or not isinstance(nodes, int)):
            raise ValueError("a test cluster from zoo.cfg has no regions, TLS or root password")
        self.program, self.mode, self.strategy, self.root_password = Path(program).absolute(), mode, strategy, root_password
        self.flags, self.config = list(flags), config
        # A command that runs each node, such as `prlimit`.
        self.launcher: list[str] = []
        self.directory = Path(tempfile.mkdtemp(prefix="concur-cluster-"))
        self.push(self._clean_up)
        # The variables of `attempt`.
        self.environment = {"PATH": os.environ["PATH"]}
        self._last_error = ""

        self.tls = self._issue_certificates() if has_tls else None
        if root_password:
            (self.directory / "root-password").write_text(root_password)
            self.environment["CONCUR_USER"] = f"root:{root_password}"
        self._must_enable_auth = bool(root_password) and mode != StartMode.NODES

        # ZooKeeper's servers are named by their ids.
        prefix = "" if mode == StartMode.ZOO_CFG else "n"
        regions = {f"{prefix}{number + 1}": "" for number in range(nodes)} if isinstance(nodes, int) else nodes
        self.nodes = {name: Node(name, self.directory, self.scheme, region, self.program) for name, region in regions.items()}

    @property
    def scheme(self) -> str:
        return "https" if self.tls else "http"

    @property
    def endpoints(self) -> list[str]:
        return [node.advertised_client for node in self.nodes.values()]

    def add_node(self, name: str, region: str = "") -> Node:
        """Defines a node that joins the cluster when it starts. Except under `--nodes`, a command must admit it."""
        node = self.nodes[name] = Node(name, self.directory, self.scheme, region, self.program)
        node.is_founder = False
        return node

    def start(self, *names: str, program: str | Path | None = None, settles: bool = True) -> None:
        """Starts nodes, and waits until they serve. If they are all the nodes, it also waits until the cluster has settled.

        Pass `settles=False` to race the changes that the cluster makes by itself, or if those may take minutes.
        """
        self.launch(*names, program=program)
        self.wait_until_serving(*names)
        if settles and set(names or self.nodes) == set(self.nodes):
            self.wait_until_settled()

        if self._must_enable_auth:
            self.add_user("", "root", self.root_password)
            self.call("auth/enable", {})
            self._must_enable_auth = False

    def launch(self, *names: str, program: str | Path | None = None, flags: Sequence[str] = ()) -> None:
        """Starts nodes without waiting. They keep `program` for later starts, but not `flags`."""
        for node in self._select(names):
            assert not node.is_running(), f"{node.name} is already running"
            node.program = program or node.program
            executable = Path(node.program).parent / "examples/embedded-member" if self.mode == StartMode.EMBEDDED else node.program
            node.spawn([*self.launcher, str(executable), *self._arguments(node), *self.flags, *node.flags, *flags])

    def wait_until_serving(self, *names: str) -> None:
        probe = "/readyz/node" if self.mode == StartMode.NODES else "/readyz/linearizable_read"

        def is_serving() -> bool:
            assert node.is_running(), f"{node.name} has exited"
            return self.request(node.name, "GET", probe)[0] == http.HTTPStatus.OK

        for node in self._select(names):
            wait_for(f"{node.name} to serve", is_serving)

    def wait_until_settled(self) -> None:
        """Waits until every node passes `/readyz/node`, and then until `concur node list --settled` succeeds at each."""

        def final_status() -> int | None:
            assert node.is_running(), f"{node.name} has exited"
            status, _ = self.request(node.name, "GET", "/readyz/node")
            return status if status in (http.HTTPStatus.OK, http.HTTPStatus.NOT_FOUND) else None

        for node in self.nodes.values():
            # The first releases lack the probe.
            if wait_for(f"{node.name} to be ready", final_status) == http.HTTPStatus.NOT_FOUND:
                return

        variables = {"CONCUR_TIMEOUT": str(TIMEOUT_SECONDS), "CONCUR_WAIT_TIME": str(TIMEOUT_SECONDS)}
        if self.tls:
            variables.update(CONCUR_CERT=f"{self.directory}/node.pem", CONCUR_KEY=f"{self.directory}/node.key")
        if self._must_enable_auth:
            variables["CONCUR_USER"] = ""
        for node in self.nodes.values():
            self.run("node list --settled", node=node.name, program=node.program, **variables)

    def wait_for_exit(self, *names: str) -> None:
        nodes = self._select(names)
        wait_for(f"{names} to exit", lambda: not any(node.is_running() for node in nodes))
        for node in nodes:
            node.stop()

    def stop(self, *names: str, signum: signal.Signals = signal.SIGTERM) -> None:
        """Signals all the nodes before it waits for any, so that they fail together."""
        self._send_signal(names, signum)
        self.wait_for_exit(*names)

    def kill(self, *names: str) -> None:
        self.stop(*names, signum=signal.SIGKILL)

    def freeze(self, *names: str) -> None:
        self._send_signal(names, signal.SIGSTOP)

    def thaw(self, *names: str) -> None:
        self._send_signal(names, signal.SIGCONT)

    def restart(self, *names: str, program: str | Path | None = None) -> None:
        self.stop(*names)
        self.start(*names, program=program)

    def lose_disk(self, *names: str) -> None:
        self.kill(*names)
        for node in self._select(names):
            if os.path.exists(node.data_dir):
                shutil.rmtree(node.data_dir)

    def restore_offline(self, command: str, settles: bool = True) -> None:
        """Replaces every disk by means of `backup restore BACKUP` or `snapshot restore FILE`, and starts all nodes as founders."""
        self.lose_disk()
        for node in self.nodes.values():
            node.is_founder = True

        has_file = self.mode in (StartMode.FILE, StartMode.EMBEDDED)
        members = f"--config {self._write_config()}" if has_file else f"--initial-cluster {initial_cluster(self._founders)}"
        for node in self.nodes.values():
            self.run(f"{command} {members} --name {node.name} --data-dir {node.data_dir}")
        self.start(settles=settles)

    def attempt(self, command: str, node: str = "", program: str | Path | None = None, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs `concur COMMAND` in the cluster's directory, with one node or all as its endpoints. An empty variable is removed."""
        endpoints = self.nodes[node].client if node else ",".join(self.endpoints)
        environment = {name: value for name, value in {"CONCUR_ENDPOINTS": endpoints, **self.environment, **variables}.items() if value}
        words = [program or self.program, *shlex.split(command)]
        result = subprocess.run(words, cwd=self.directory, env=environment, input="", capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)
        if result.returncode != 0:
            self._last_error = f"concur {command}\n{result.stdout}{result.stderr}"
        return result

    def run(self, command: str, **options: Any) -> str:
        """Returns the output of a command that must succeed at once. The options are those of `attempt`."""
        result = self.attempt(command, **options)
        assert result.returncode == 0, f"concur {command}\n{result.stdout}{result.stderr}"
        return result.stdout.strip()

    def retry(self, command: str, **options: Any) -> str:
        """Like `run`, but repeats the command until it succeeds."""

        def attempt() -> subprocess.CompletedProcess[str] | None:
            result = self.attempt(command, **options)
            return result if result.returncode == 0 else None

        return wait_for(f"`concur {command}` to succeed", attempt, interval_seconds=0.2).stdout.strip()

    def query(self, command: str, **options: Any) -> Any:
        return json.loads(self.retry(f"{command} -o json", **options))

    def request(self, node: str, method: str, path: str, body: str | None = None, headers: Mapping[str, str] = {}) -> tuple[int, str]:
        """Makes one HTTP request, past any proxy. Returns the status and the body, or 0 and the connection's error."""
        address = self.nodes[node].client
        connection = http.client.HTTPSConnection(address, timeout=60, context=self.tls) if self.tls else http.client.HTTPConnection(address, timeout=60)
        try:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            status, reply = response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            status, reply = 0, str(error)
        finally:
            connection.close()

        if status != http.HTTPStatus.OK:
            self._last_error = f"{path} at {node}: {reply}"
        return status, reply

    def post(self, node: str, path: str, body: Json, namespace: str = "", token: str = "") -> Json:
        """Makes one call of the JSON API. A failure has the field `code`."""
        headers = {"concur-namespace": namespace} | ({"Authorization": token} if token else {})
        _, reply = self.request(node, "POST", f"/v3/{path}", json.dumps(body), headers)
        return dict(json.loads(reply)) if reply.startswith("{") else {"code": 14, "message": reply}

    def call(self, path: str, body: Json, namespace: str = "", node: str = "") -> Json:
        """Repeats a call as root, at one node or at each in turn, until it succeeds."""

        def attempt() -> list[Json]:
            names = [name for name, member in self.nodes.items() if node in ("", name) and member.is_running()]
            assert names, f"{node or 'every node'} is down"
            for name in names:
                login = self.post(name, "concur/admin/login", {"name": "root", "password": self.root_password}) if self.root_password else {}
                reply = self.post(name, path, body, namespace, login.get("token", ""))
                if "code" not in reply:
                    return [reply]
            return []

        return wait_for(f"{path} {body}", attempt)[0]

    def add_user(self, namespace: str, name: str, password: str) -> None:
        """Adds a user with the role `root`."""
        self.call("auth/user/add", {"name": name, "password": password}, namespace)
        self.call("auth/user/grant", {"user": name, "role": "root"}, namespace)

    def leader(self, namespace: str) -> str:
        """Waits until the reachable voters agree on a leader."""

        def attempt() -> str:
            replicas = [replica for node in self.call("concur/admin/status", {})["nodes"] for replica in node.get("replicas", [])]
            leaders = {replica.get("leader", "") for replica in replicas if replica["namespace"] == namespace and replica.get("is_voter")}
            return str(leaders.pop()) if len(leaders) == 1 else ""

        return wait_for(f"the leader of {namespace}", attempt)

    def log_tails(self) -> str:
        return "\n".join(f"-- {node.name}\n{node.log_tail()}" for node in self.nodes.values())

    @property
    def _founders(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.is_founder]

    def _select(self, names: Sequence[str]) -> list[Node]:
        return [self.nodes[name] for name in names or self.nodes]

    def _send_signal(self, names: Sequence[str], signum: signal.Signals) -> None:
        for node in self._select(names):
            if node.process:
                assert node.is_running(), f"{node.name} has exited"
                node.process.send_signal(signum)

    def _arguments(self, node: Node) -> list[str]:
        strategy = ["--strategy", self.strategy] if self.strategy else []
        region = ["--region", node.region] if node.region else []
        storage = ["--name", node.name, "--data-dir", node.data_dir]

        if self.mode == StartMode.EMBEDDED:
            self._write_config()
            return [str(self.directory), node.name]
        if self.mode == StartMode.ZOO_CFG:
            return ["zookeeper", self._write_zoo_cfg(node), "--native-address", node.client, *strategy]
        if self.mode == StartMode.NODES:
            password = ["--root-password-file", f"{self.directory}/root-password", "--strict-access=5min"] if self.root_password else []
            node_list = ["--nodes", initial_cluster(self._select([])), "--config", self._write_config()]
            return ["serve", *node_list, *password, *storage, *region, *node.listener_flags()]
        if self.mode == StartMode.FILE and node.is_founder:
            is_relayed = (node.advertised_client, node.advertised_peer) != (node.client, node.peer)
            return ["serve", "--config", self._write_config(), *storage, *(node.listener_flags() if is_relayed else [])]

        arguments = ["serve", *region, *self._tls_flags()]
        if node.is_founder:
            return [*arguments, *node.etcd_flags(self._founders), *strategy]
        return [*arguments, *node.etcd_flags([*self._founders, node]), "--initial-cluster-state", "existing"]

    def _write_config(self) -> str:
        tables = [f'[system]\ndecision_making = "{self.strategy}"'] if self.strategy else []
        if self.tls:
            files = f'cert_file = "{self.directory}/node.pem"\nkey_file = "{self.directory}/node.key"'
            tables.append(f"[security.client]\n{files}")
            tables.append(f'[security.peer]\n{files}\ntrusted_ca_file = "{self.directory}/ca.pem"\nclient_cert_auth = true')
        for node in self._founders if self.mode in (StartMode.FILE, StartMode.EMBEDDED) else []:
            addresses = f'peer = "{node.peer_url}"\nclient = "{node.url(node.advertised_client)}"'
            # The first release takes no scheme.
            addresses = addresses.replace("http://", "")
            tables.append(f'[[members]]\nname = "{node.name}"\nregion = "{node.region}"\n{addresses}')

        # Another node may be reading the file.
        draft = self.directory / "cluster.draft"
        draft.write_text("\n".join([*tables, self.config]))
        return str(draft.replace(self.directory / "cluster.toml"))

    def _write_zoo_cfg(self, node: Node) -> str:
        data_dir = Path(node.data_dir)
        data_dir.mkdir(exist_ok=True)
        (data_dir / "myid").write_text(node.name)

        servers = [f"server.{other.name}={other.peer}:{other.election_port};127.0.0.1:{other.zookeeper_port}" for other in self.nodes.values()]
        (data_dir / "zoo.cfg").write_text("\n".join([f"dataDir={data_dir}", *servers, self.config]))
        return str(data_dir / "zoo.cfg")

    def _issue_certificates(self) -> ssl.SSLContext:
        issue_certificate(self.directory, "ca")
        issue_certificate(self.directory, "node", issuer="ca")
        self.environment["CONCUR_CACERT"] = f"{self.directory}/ca.pem"

        context = ssl.create_default_context(cafile=self.directory / "ca.pem")
        context.load_cert_chain(self.directory / "node.pem", self.directory / "node.key")
        return context

    def _tls_flags(self) -> list[str]:
        files = {"cert": "node.pem", "key": "node.key", "peer-cert": "node.pem", "peer-key": "node.key", "peer-trusted-ca": "ca.pem"}
        return [*(f"--{flag}-file={self.directory}/{file}" for flag, file in files.items()), "--peer-client-cert-auth"] if self.tls else []

    def _clean_up(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        report = f"{self.log_tails()}\nthe last failed request was {self._last_error}\nthe cluster's files are in {self.directory}"
        exited = [name for name, node in self.nodes.items() if node.process and not node.is_running()]
        for node in self.nodes.values():
            node.stop(signal.SIGKILL)
        panicked = [log.stem for log in self.directory.glob("*.log") if b"panicked" in log.read_bytes()]

        has_failed = error.code if isinstance(error, SystemExit) else error
        if has_failed or exited or panicked:
            print(report)
        else:
            shutil.rmtree(self.directory)
        assert not exited and not panicked, f"exited: {exited}; panicked: {panicked}"
