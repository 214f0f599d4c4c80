"""Under the bank's load, `etcdctl get --prefix` keeps finishing, a watch has no gaps, and only a lease without renewals expires."""

import base64
import json
import statistics
import subprocess
import time

from deployment import Deployment, parse_arguments, wait_for
from transfers import ACCOUNT_COUNT, Transfers

LEASE_SECONDS = 5
READS_PER_ROUND = 15


def main():
    arguments = parse_arguments(__doc__, rounds=2)
    with Deployment(arguments.concur, 3) as deployment:
        stores, watch_output = deployment.start_mixed_scope(), deployment.directory / "watch.txt"
        command = ["etcdctl", "--endpoints", ",".join(deployment.endpoints), "--command-timeout", "30s", "--write-out", "json"]

        def etcdctl(*words):
            return json.loads(subprocess.check_output([*command, *words]))

        def put_with_lease(key, seconds):
            lease = f"{etcdctl('lease', 'grant', str(seconds))['ID']:x}"
            etcdctl("put", key, "value", "--lease", lease)
            return lease

        deployment.spawn([*command, "watch", "", "--prefix", "--rev", "1"], watch_output)
        deployment.spawn([*command, "lease", "keep-alive", put_with_lease("renewed", LEASE_SECONDS)], deployment.directory / "renewals.txt")
        transfers, reads, durations = Transfers(deployment, stores), [], []
        put_with_lease("abandoned", 2 * LEASE_SECONDS)
        for number in range(arguments.rounds * READS_PER_ROUND):
            transfers.wait_for_progress(5)
            if number % READS_PER_ROUND == READS_PER_ROUND // 2:
                transfers.crash_clients()
            started_at = time.monotonic()
            reads.append(etcdctl("get", "account/", "--prefix"))
            durations.append(time.monotonic() - started_at)
        wait_for("the abandoned lease to expire", lambda: not stores[0].get("abandoned"))
        transfers.finish()
        assert stores[0].get("renewed"), "the renewed lease has expired"
        reads.append(etcdctl("get", "account/", "--prefix"))
        last_revision = stores[0].put("end", "").revision
        wait_for("the watch's last event", lambda: read_changes(watch_output)[-1]["mod_revision"] == last_revision)
        check_watch(read_changes(watch_output), reads, last_revision)
        print(f"ok: {len(durations)} reads of all accounts took {statistics.median(durations):.2f} s (median) and {max(durations):.2f} s (maximum)")


def read_changes(watch_output):
    return [event["kv"] for line in watch_output.read_text().split("\n")[:-1] for event in json.loads(line)["Events"]]


def check_watch(changes, reads, last_revision):
    revisions = [change["mod_revision"] for change in changes]
    assert revisions == sorted(revisions) and set(revisions) == set(range(2, last_revision + 1)), "the watch has a gap, or is out of order"
    assert len({(change["key"], change["mod_revision"]) for change in changes}) == len(changes), "the watch has repeated an event"
    account_changes = [change for change in changes if base64.b64decode(change["key"]).startswith(b"account/")]
    for read in reads:
        replayed = {change["key"]: change for change in account_changes if change["mod_revision"] <= read["header"]["revision"]}
        assert len(replayed) == ACCOUNT_COUNT and replayed == {item["key"]: item for item in read["kvs"]}, f"the watch contradicts {read}"


if __name__ == "__main__":
    main()
