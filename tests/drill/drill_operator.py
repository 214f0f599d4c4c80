"""`Operator` knows which machines are lost and where its backups are. Otherwise it does what `concur status` and `concur recover` say."""

import json
import shlex
import subprocess

from cluster import Json, StartMode
from drill_cluster import DrillCluster
from object_storage import ObjectStorage
from testkit import wait_for
from workload import MachineLedger, Workload

RECOVER = ["concur", "recover"]
# The exit codes with which `concur recover` asks for another command.
NEXT_COMMAND_CODES = {2, 4, 5, 64}
# These may stay: the tree has no ACLs, the drill deletes no data that a node has set aside, and the machine may be busy.
HARMLESS_CAUSES = {"open", "data_set_aside", "slow_member"}


class Operator:
    def __init__(self, cluster: DrillCluster, workload: Workload) -> None:
        self.cluster, self.workload = cluster, workload
        self.lost_nodes: set[str] = set()
        # Only for judging plans: each namespace that has lost its quorum, with a revision that a survivor has, or None without one.
        self.outages: dict[str, int | None] = {}
        # Whether a new cluster gets the backups from `serve --restore`, instead of the advised command.
        self.restores_at_start = False
        self._storage: ObjectStorage | None = None
        self._backups: list[Json] = []
        self._messages: set[str] = set()

    def use_buckets(self) -> None:
        """From now on, backups are encrypted and go to object storage."""
        self._storage = self._storage or self.cluster.enter_context(ObjectStorage())
        self.cluster.environment.update(self._storage.variables())

    def back_up(self) -> None:
        """Saves one backup in each jurisdiction."""
        for ledger in self.workload.ledgers.values():
            if isinstance(ledger, MachineLedger):
                ledger.begin_backup()

        cluster, flags = self.cluster, {"eu": ""}
        if cluster.has_regions:
            cut = cluster.query("backup cut --keyspace bank")["cut"]
            flags = {"eu": f"--cut {cut} --region paris", "us": f"--cut {cut} --region virginia"}

        self._backups = []
        for area, own_flags in flags.items():
            location = f"s3://backups-{area}/drill --recipients {self._storage.directory}/{area}.pub" if self._storage else "backups"
            self._backups.append(json.loads(cluster.run(f"backup save {location} --keep 9 {own_flags} -o json")))

    def heal(self) -> list[Json]:
        """Follows the remedies until the cluster is healthy and none is left. Returns that status."""

        def attempt() -> list[Json] | None:
            self.cluster.restart_waiting_nodes(self.lost_nodes)
            nodes, findings = self.status()
            advised = [finding for finding in findings if finding["remedy"] and finding["remedy"]["command"]]
            if not advised:
                return nodes if all(finding["cause"] in HARMLESS_CAUSES for finding in findings) else None

            # A remedy may outdate the others.
            self._follow(min(advised, key=lambda finding: finding["severity"] == "warning"))
            return None

        return wait_for("a healthy cluster", attempt, interval_seconds=1)

    def status(self) -> tuple[list[Json], list[Json]]:
        """Returns the nodes and their findings."""
        result = self.cluster.attempt("status -o json")
        nodes = json.loads(result.stdout or "[]")
        findings = [finding for node in nodes for finding in node["findings"]]

        messages = {"{cause} {node}: {message}".format(**finding) for finding in findings} | set(result.stderr.splitlines())
        for message in sorted(messages - self._messages):
            print(f"status: {message}")
        self._messages = messages

        is_healthy = bool(nodes) and all(finding["severity"] == "warning" for finding in findings)
        assert (result.returncode == 0) == is_healthy, f"status exited with {result.returncode}: {[node['alarms'] for node in nodes]}"
        return nodes, findings

    def plan(self, command: list[str] = RECOVER) -> Json:
        """Runs `concur recover`, and checks its exit code against its report."""
        result = self._run([*command, "-o", "json"])
        assert result.stdout, "recover printed no report"
        plan = json.loads(result.stdout)
        expected_codes = {1} if plan["refusal"] else NEXT_COMMAND_CODES if plan["command"] else {0}
        assert result.returncode in expected_codes, "the exit code contradicts the report"
        assert "--yes" in command or not plan["is_applied"], "recover acted without a confirmation"
        return plan | {"exit_code": result.returncode}

    def recover(self) -> bool:
        """Takes the next step of `concur recover`, unless a silent node may be alive. Returns whether nothing was left to do."""
        plan = self.plan()
        command = plan["command"]
        if not command or not set(plan["silent_nodes"]) <= self.lost_nodes:
            return plan["exit_code"] == 0

        if plan["in_doubt"]:
            self._resolve(command)
        elif "BACKUP" in command and plan["awaited_nodes"]:
            for name in self.cluster.stopped_nodes(plan["awaited_nodes"]):
                self.cluster.lose_disk(name)
                self.cluster.launch(name)
        elif "BACKUP" in command:
            self._restore(plan)
        elif "DATA_DIR" in command:
            self._recover_offline(plan)
        else:
            self._accept_losses(plan)
            outcome = self.plan(command)
            assert not outcome["refusal"], "recover refused the command that it had advised"
        return False

    def _follow(self, finding: Json) -> None:
        command = finding["remedy"]["command"]
        if command == RECOVER:
            self.recover()
        elif finding["cause"] == "transaction_in_doubt":
            self._resolve(command)
        elif set(command) & set(self.cluster.nodes) <= self.lost_nodes:
            self._run(command).check_returncode()

    def _accept_losses(self, plan: Json) -> None:
        for namespace in plan["namespaces"]:
            name, revision = namespace["name"], namespace["revision"]
            if namespace["action"] in ("recover", "recover_offline") and name in self.workload.ledgers:
                assert name in self.outages, f"the plan recovers {name}, which has kept its quorum"
                assert revision is not None and revision >= (self.outages[name] or 0), f"a survivor of {name} had revision {self.outages[name]}"
                self.workload.accept_loss(name, revision, may_tear=bool(plan["torn_scopes"]))

    def _recover_offline(self, plan: Json) -> None:
        [survivor] = {namespace["survivor"] for namespace in plan["namespaces"]}
        data_dir = self.cluster.nodes[survivor].data_dir + ("/concur" if self.cluster.mode == StartMode.ZOO_CFG else "")
        self._accept_losses(plan)

        self.cluster.stop(survivor)
        self._run([word.replace("DATA_DIR", data_dir) for word in plan["command"]]).check_returncode()
        self.cluster.start(survivor, settles=False)

    def _restore(self, plan: Json) -> None:
        command, saved_revisions = plan["command"], {}
        for backup in self._backups:
            saved_revisions.update((namespace["name"], namespace["revision"]) for namespace in backup["namespaces"])
        shards = [shard.name for shard in self.workload.shards] if "--keyspace" in command else []
        names = [name for name in self.workload.ledgers if name in command or name in shards or "--all" in command]
        for name in names:
            assert self.outages.get(name, 0) is None, f"the plan restores {name}, which has a surviving copy"

        sources = [backup["directory"] for backup in self._backups]
        with self.workload.paused():
            self._install_backups(command, sources)
            for name in names:
                self.workload.accept_loss(name, saved_revisions[name], may_tear=bool(plan["torn_scopes"]))

    def _install_backups(self, command: list[str], sources: list[str]) -> None:
        is_cluster_lost = not self.cluster.running_nodes()
        identities = [f"--identity={key}" for key in self._storage.directory.glob("*.key")] if self._storage else []
        if is_cluster_lost and self.restores_at_start:
            for node in self.cluster.nodes.values():
                copies = {source: f"{self.cluster.directory}/{node.name}-{source.rpartition('/')[2]}" for source in sources}
                for source, copy in copies.items():
                    self._run(["concur", "backup", "fetch", source, copy, *identities, f"--region={node.region}"]).check_returncode()
                # The flag stays, and must have no effect in later disasters.
                node.flags = ["--restore", ",".join(copies.values())]
            self.cluster.bootstrap()
            return

        if is_cluster_lost:
            self.cluster.bootstrap()
        self._run(shlex.split(shlex.join(command).replace("BACKUP", " --from ".join(sources))) + identities).check_returncode()

    def _resolve(self, command: list[str]) -> None:
        """The remedy's condition asks whether the transaction's other parts were applied."""
        for part in self.cluster.query("txn list")["parts"]:
            if part["id"] in command:
                outcome = "--commit" if self.workload.was_transfer_applied(part["keys"][0]) else "--abort"
                self._run([*(word for word in command if word != "--abort"), outcome]).check_returncode()

    def _run(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        print(f"$ {shlex.join(command)}")
        result = self.cluster.attempt(shlex.join(command[1:]))
        print(f"{result.stderr}{' '.join(result.stdout.split())}\nexit code {result.returncode}")
        return result
