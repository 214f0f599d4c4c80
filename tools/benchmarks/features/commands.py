"""The features through the command line: `concur`, or `etcdctl` and `etcdutl`.

Each function may prepare the deployment, which is not measured, and then returns one command.
"""

from collections.abc import Callable
from typing import NamedTuple

from deployment import Deployment
from settings import KEYSPACE, USER


class Command(NamedTuple):
    line: str
    user: str = USER
    stdin: str = ""


# The arguments are the deployment, the size, and a function that returns the path of a snapshot of etcd with the same keys.
Snapshot = Callable[[], str]
Commands = dict[str, Callable[[Deployment, int, Snapshot], Command]]

RESTORED_MEMBER = "--name n1 --initial-cluster n1=http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380"


def conditional_puts(count: int) -> str:
    return "concur txn --if 'version out/absent = 0' " + " ".join(f"--then 'put out/{number} value'" for number in range(count))


def etcd_txn(_: Deployment, size: int, __: Snapshot) -> Command:
    puts = "".join(f"put out/{number} value\n" for number in range(size))
    return Command("etcdctl txn", stdin=f'version("out/absent") = "0"\n\n{puts}\n\n')


def restore(deployment: Deployment, *_: object) -> Command:
    name = deployment.new_name()
    deployment.cluster.retry(f"backup save {name}")
    return Command(f"concur restore default --from {name} --as {name}", "root")


def revert(deployment: Deployment, size: int, _: Snapshot) -> Command:
    prefix = deployment.new_name()
    keys = [f"{prefix}/{number:07}" for number in range(size)]
    revision = deployment.write(keys, "good")
    deployment.write(keys, "bad")
    return Command(f"concur revert {prefix}/ --to {revision} --per-key --yes")


def apply(deployment: Deployment, size: int, _: Snapshot) -> Command:
    tables = "".join(f'[[namespace]]\nname = "{deployment.new_name()}"\n' for _ in range(size))
    return Command(f"concur apply {deployment.write_config(tables)} --yes", "root")


def apply_shards(deployment: Deployment, size: int, _: Snapshot) -> Command:
    tables = f'[[keyspace]]\nname = "{deployment.new_name()}"\n[[keyspace.route]]\nprefix = ""\nshards = {size}\n'
    return Command(f"concur apply {deployment.write_config(tables)} --yes", "root")


CONCUR: Commands = {
    "login": lambda *_: Command("concur get few/0"),
    "get": lambda *_: Command("concur get value"),
    "put": lambda _, size, __: Command("concur put out/value", stdin="v" * size),
    "short-range": lambda *_: Command("concur get few/ --prefix"),
    "range": lambda *_: Command("concur get keys/ --prefix"),
    "txn": lambda _, size, __: Command(conditional_puts(size)),
    "lease": lambda *_: Command("concur lease grant 5"),
    "lock": lambda *_: Command("concur lock out/lock -- true"),
    "history": lambda *_: Command("concur history keys/0000007"),
    "get-at": lambda *_: Command("concur get keys/0000007 --at 1ms"),
    "revert": revert,
    "keyspace-get": lambda *_: Command(f"concur get few/0 --keyspace {KEYSPACE}"),
    "keyspace-range": lambda *_: Command(f"concur get few/ --prefix --keyspace {KEYSPACE}"),
    "keyspace-atomic": lambda *_: Command(f"concur get few/ --prefix --atomic --keyspace {KEYSPACE}"),
    "keyspace-txn": lambda _, size, __: Command(f"{conditional_puts(size)} --keyspace {KEYSPACE}"),
    "snapshot-save": lambda deployment, *_: Command(f"concur snapshot save {deployment.new_name()}", "root"),
    "snapshot-restore": lambda deployment, _, file: Command(f"concur snapshot restore {file()} {RESTORED_MEMBER} --data-dir {deployment.new_name()}", ""),
    "restore": restore,
    "status": lambda *_: Command("concur status", "root"),
    "diff": lambda deployment, *_: Command(f"concur diff {deployment.write_config()}", "root"),
    "backup": lambda deployment, *_: Command(f"concur backup save {deployment.new_name()}", "root"),
    "apply": apply,
    "apply-shards": apply_shards,
}

ETCD: Commands = {
    "login": lambda *_: Command("etcdctl get few/0"),
    "get": lambda *_: Command("etcdctl get value"),
    "put": lambda _, size, __: Command("etcdctl put out/value", stdin="v" * size),
    "short-range": lambda *_: Command("etcdctl get few/ --prefix"),
    "range": lambda *_: Command("etcdctl get keys/ --prefix"),
    "txn": etcd_txn,
    "lease": lambda *_: Command("etcdctl lease grant 5"),
    "lock": lambda *_: Command("etcdctl lock out/lock -- true"),
    "snapshot-save": lambda deployment, *_: Command(f"etcdctl snapshot save {deployment.new_name()}", "root"),
    "snapshot-restore": lambda deployment, _, file: Command(f"etcdutl snapshot restore {file()} {RESTORED_MEMBER} --data-dir {deployment.new_name()}", ""),
}
