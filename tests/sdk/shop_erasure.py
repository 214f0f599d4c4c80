"""Erases a customer of the tutorial's shop on a protected cluster, and searches every file for the data.

Once the receipts say that no known copy remains, no node's file and no backup may have the customer's
name or id. Another client exports throughout, and must not notice.

usage: shop_erasure.py PROGRAM
"""

import contextlib
import json
import os
import secrets
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(REPOSITORY / path) for path in ("tools/testkit", "examples/shop", "sdk/python/src")]
import concurdb  # noqa: E402
from shop import Shop  # noqa: E402

from testkit import TIMEOUT_SECONDS, free_port, in_background, wait_for  # noqa: E402

REGIONS = ["frankfurt", "paris", "ireland", "virginia", "ohio", "oregon"]
# Readers keep a quarter of this as history, which must outlast one export on a busy machine.
ERASE_WITHIN = timedelta(seconds=40)
ORDER_COUNT = 200
COPIES_REMAIN = 5


class Deployment(contextlib.ExitStack):
    """The shop's keyspace with three replicas, on nodes from `concur init`."""

    def __init__(self, program: Path, directory: Path) -> None:
        super().__init__()
        self.program, self.directory = program, directory
        self._environment = {"PATH": os.environ["PATH"], "CONCUR_BCRYPT_COST": "4"}

    def start(self) -> None:
        shop_file = (REPOSITORY / "examples/shop/system.toml").read_text()
        keyspace = shop_file[shop_file.index("[[keyspace]]") :].replace("replicas = 1\n", "")
        addresses = {region: f"127.0.0.1:{free_peer_port()}" for region in REGIONS}
        members = [f'[[members]]\nname = "{name}"\nregion = "{name}"\npeer = "{peer}"' for name, peer in addresses.items()]
        (self.directory / "shop.toml").write_text("\n".join(["[system]\nnode_list = true", *members, keyspace]))
        hosts = ",".join(f"{name}={peer}" for name, peer in addresses.items())
        self.run(f"init shop.toml --hosts {hosts} --out prod")

        for name in REGIONS:
            self.run(f"bundle install prod/bundles/{name}.tar --dir nodes/{name}")
            log = self.enter_context((self.directory / f"nodes/{name}.log").open("w"))
            command = [str(self.program), "serve", "--bundle", f"nodes/{name}", "--log-segment-bytes=1MiB", "--until-stdin-ends"]
            node = subprocess.Popen(command, cwd=self.directory, env=self._environment, stdin=subprocess.PIPE, stderr=log)
            self.enter_context(node)
            self.callback(node.kill)

        self._environment |= {"CONCUR_CLIENT_PROFILE": "prod/client.toml", "CONCUR_TIMEOUT": "60"}
        self.run("apply prod/system.toml --yes")

    def run(self, command: str, exit_codes: tuple[int, ...] = (0,)) -> str:
        words = [str(self.program), *command.split()]
        result = subprocess.run(words, cwd=self.directory, env=self._environment, input="", capture_output=True, text=True)
        assert result.returncode in exit_codes, f"concur {command}\n{result.stdout}{result.stderr}"
        return result.stdout

    def open_shop(self) -> Shop:
        profile = concurdb.Profile.load(self.directory / "prod/client.toml")
        return Shop(self.enter_context(concurdb.connect(profile, timeout=TIMEOUT_SECONDS)).keyspace("shop"), ERASE_WITHIN)

    def save_backups(self, max_age: str = "30d") -> None:
        cut = self.run("backup cut").strip()
        for jurisdiction, region in (("eu", "frankfurt"), ("us", "virginia")):
            self.run(f"backup save backups/{jurisdiction} --region {region} --cut {cut} --max-age {max_age}")

    def remaining_copies(self, receipts: list[str]) -> set[str]:
        """The kinds of copies that any of the receipts lists."""
        reports = [json.loads(self.run(f"audit receipt {receipt} -o json", (0, COPIES_REMAIN))) for receipt in receipts]
        assert all(report["complete"] != bool(report["remaining"]) for report in reports), reports
        return {copy["kind"] for report in reports for copy in report["remaining"]}

    def files_with(self, folder: str, *texts: str) -> list[Path]:
        return [path for path, data in read_files(self.directory / folder) if any(text.encode() in data for text in texts)]


def free_peer_port() -> int:
    """A node's client port is the one below its peer port."""
    client_port = free_port()
    while (port := free_port()) != client_port + 1:
        client_port = port
    return port


def read_files(directory: Path) -> Iterator[tuple[Path, bytes]]:
    for path in directory.rglob("*"):
        # A node may replace a file meanwhile.
        with contextlib.suppress(FileNotFoundError):
            if path.is_file():
                yield path, path.read_bytes()


def export_repeatedly(shop: Shop, customer: str, stopped: threading.Event) -> int:
    expected, export_count = shop.export(customer), 0
    while not stopped.wait(0.2):
        assert shop.export(customer) == expected
        assert sum(map(len, shop.keys.pages(prefix="us/", page_keys=50))) > ORDER_COUNT
        export_count += 1
    return export_count


def check_erasure(deployment: Deployment) -> None:
    shop, other_client = deployment.open_shop(), deployment.open_shop()
    name, other_name, order = (f"{word}-{secrets.token_hex(8)}" for word in ("bob", "ada", "order"))
    customer = shop.sign_up(name, "us")
    # Both customers share a shard, so the purge compacts the history that the exports read.
    candidates = (shop.sign_up(f"{other_name}-{number}", "us") for number in range(100))
    shard = shop.keys.shard(f"us/{{{customer}}}").name
    other = next(each for each in candidates if shop.keys.shard(f"us/{{{each}}}").name == shard)
    for owner, value in ((customer, order), (other, "book")):
        shop.keys.txn(success=[concurdb.Put(f"us/{{{owner}}}/order/{number}", value) for number in range(ORDER_COUNT)])
    traces = (name, customer, order, shop.log_in(customer))
    shop.transfer(customer, other, 30, "gift")
    deployment.save_backups()

    stopped = threading.Event()
    deployment.callback(stopped.set)
    exports = in_background(export_repeatedly, other_client, other, stopped)
    shop.erase(shop.move(customer, "eu"))
    for folder in ("nodes", "backups"):
        assert all(deployment.files_with(folder, trace) for trace in traces), f"the search misses data in {folder}"

    erasures = shop.erase(shop.close_account(customer))
    receipts = [erasure.receipt for erasure in erasures]
    # This export stays open until the end. A later write would make a purge of all history visible.
    pages = other_client.keys.pages(prefix=f"us/{{{other}}}/order/", page_keys=10)
    key_count = len(next(pages))
    shop.log_in(other)

    for erasure in erasures:
        erasure.wait(TIMEOUT_SECONDS)
    assert deployment.remaining_copies(receipts) == {"backup"}
    assert not (files := deployment.files_with("nodes", *traces)), f"the customer is still in {files}"

    old_backups = list(deployment.directory.glob("backups/*/*/"))
    deployment.save_backups()
    for backup in old_backups:
        assert deployment.remaining_copies(receipts) or not deployment.files_with("backups", *traces)
        deployment.run(f"backup remove {backup} --yes")
    wait_for("complete receipts", lambda: not deployment.remaining_copies(receipts), 1)

    for folder in ("nodes", "backups"):
        assert not (files := deployment.files_with(folder, *traces)), f"the customer is still in {files}"
        assert deployment.files_with(folder, other_name), f"the other customer is missing in {folder}"
    assert key_count + sum(map(len, pages)) == ORDER_COUNT

    stopped.set()
    export_count = exports.result(TIMEOUT_SECONDS)
    assert export_count > 0
    print(f"ok: {len(receipts)} receipts are complete, no file has the customer, and {export_count} exports ran meanwhile")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory(prefix="concur-shop-") as directory:
        with Deployment(Path(sys.argv[1]).resolve(), Path(directory)) as deployment:
            deployment.start()
            check_erasure(deployment)


if __name__ == "__main__":
    main()
