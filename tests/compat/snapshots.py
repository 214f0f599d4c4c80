#!/usr/bin/env python3
"""Migrates snapshots between etcd and Concur in both directions, and imports etcd data directories. Compares every key at every retained
revision, and leases, users and the compacted revision.

usage: snapshots.py CONCUR DIRECTORY OLD_ETCD     (DIRECTORY is the output of etcd/build.sh; OLD_ETCD is an etcd 3.4 binary)
"""
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster

if len(sys.argv) != 4:
    sys.exit(__doc__)
concur, tools, old_etcd = map(os.path.realpath, sys.argv[1:])
etcd, etcdutl = os.path.join(tools, "etcd"), os.path.join(tools, "etcdutl")
scratch = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
checks = testkit.Checks()
expect_eq, expect_contains = checks.expect_eq, checks.expect_contains
os.environ["ETCDCTL_API"] = "3"


def run(*command, fails=False):
    result = subprocess.run(command, capture_output=True, text=True, timeout=300)
    if (result.returncode != 0) != fails:
        print(f"{'unexpectedly succeeded' if fails else 'failed'}: {' '.join(command)}\n{result.stdout}{result.stderr}")
        raise SystemExit(1)
    return result.stderr if fails else result.stdout


class Server(testkit.Member):
    """A running single-member etcd or Concur, queried with etcdctl."""

    def __init__(self, directory, *command):
        super().__init__("default", directory)
        self.start(command)
        self.wait_until_serving()

    def ctl(self, *args, fails=False):
        return run("etcdctl", "--endpoints", self.client, *args, fails=fails)

    def json(self, *args):
        return json.loads(self.ctl(*args, "-w", "json"))

    def put(self, key, value, *args):
        return self.ctl("put", key, value, *args)

    def txn(self, *lines):
        command = ["etcdctl", "--endpoints", self.client, "txn"]
        subprocess.run(command, input="\n" + "\n".join(lines) + "\n\n\n", text=True, check=True, capture_output=True)

    def revision(self):
        return self.json("get", "x")["header"]["revision"]

    def compacted(self):
        return self.json("endpoint", "hashkv")[0]["HashKV"].get("compact_revision", 0)

    def keys_at(self, revision):
        kvs = self.json("get", "", "--from-key", "--rev", str(revision)).get("kvs", [])
        return sorted(json.dumps(kv, sort_keys=True) for kv in kvs)

    def leases(self):
        ids = [format(lease["id"], "x") for lease in self.json("lease", "list").get("leases", [])]
        leases = {}
        for lease in ids:
            info = self.json("lease", "timetolive", lease, "--keys")
            leases[lease] = (info["granted-ttl"], sorted(info.get("keys") or []), info["ttl"] > 0)
        return leases

    def events(self, start):
        """Returns the watch events from revision `start` on, which include deletions."""
        command = ["etcdctl", "--endpoints", self.client, "watch", "", "--from-key", "--rev", str(start), "-w", "json"]
        watch = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        events, last = [], self.revision()
        for line in watch.stdout:
            if not line.startswith("{"):
                continue
            for event in json.loads(line).get("Events") or []:
                events.append(json.dumps(event, sort_keys=True))
                if event["kv"]["mod_revision"] == last:
                    # The rest of the revision arrives in the same response.
                    watch.kill()
        watch.wait()
        return events

    def state(self):
        revision, compacted = self.revision(), max(self.compacted(), 1)
        return {
            "revision": revision,
            "compacted": compacted,
            "keys": {rev: self.keys_at(rev) for rev in range(compacted, revision + 1)},
            "events": self.events(compacted + 1),
            "leases": self.leases(),
        }

    def users(self):
        """Returns all users with their roles, and all roles with their permissions."""
        users = self.json("user", "list").get("users") or []
        roles = self.json("role", "list").get("roles") or []
        return [(user, self.json("user", "get", user).get("roles")) for user in users], [
            (role, self.json("role", "get", role).get("perm")) for role in roles]


def start_etcd(directory, *flags, program=None):
    return Server(directory, program or etcd, "--log-level", "error", *flags)


def start_concur(directory):
    return Server(directory, concur, "serve")


def path(name):
    return os.path.join(scratch.name, name)


def write_history(server, prefix):
    """Writes every type of history entry."""
    for i in range(12):
        server.put(f"{prefix}/key{i:02}", f"value {i}")
    server.put(f"{prefix}/large", "x" * 100_000)
    for i in range(0, 12, 3):
        server.put(f"{prefix}/key{i:02}", "again")
    server.ctl("del", f"{prefix}/key01")
    server.put(f"{prefix}/key01", "created again")
    server.txn(f"put {prefix}/a 1", f"put {prefix}/b 2", f"del {prefix}/key02", f"put {prefix}/c 3")
    for ttl, keys in (("1000", ["p", "q"]), ("5000", []), ("300", ["r"])):
        lease = server.ctl("lease", "grant", ttl).split()[1]
        for key in keys:
            server.put(f"{prefix}/leased-{key}", "v", "--lease", lease)
    server.ctl("del", f"{prefix}/key03")


def compare(name, expected, server):
    actual = server.state()
    for part in ("revision", "compacted", "leases", "events"):
        expect_eq(f"{name}: {part}", expected[part], actual[part])
    for revision in expected["keys"]:
        expect_eq(f"{name}: keys at revision {revision}", expected["keys"][revision], actual["keys"].get(revision))
    if expected["compacted"] > 1:
        below = str(expected["compacted"] - 1)
        expect_contains(f"{name}: compacted", "required revision has been compacted", server.ctl("get", "x", "--rev", below, fails=True))


def check_next_revision(name, expected, server):
    server.put("next", "1")
    expect_eq(f"{name}: the next revision", expected["revision"] + 1, server.revision())


def restore_etcd(file, directory, *args):
    run(etcdutl, "snapshot", "restore", file, "--data-dir", directory, *args)
    return start_etcd(directory)


def restore_concur(file, directory, *args):
    run(concur, "snapshot", "restore", file, "--data-dir", directory, *args)
    return start_concur(directory)


def check_etcd_to_concur():
    """Migrates from etcd to Concur, and returns the running Concur."""
    source = start_etcd(path("etcd-1"))
    write_history(source, "one")
    # Compact at a deletion, whose tombstone must be retained.
    source.ctl("compaction", str(source.revision()))
    write_history(source, "two")
    source.ctl("alarm", "list")
    file = path("from-etcd")
    source.ctl("snapshot", "save", file)
    state = source.state()
    concur_status = json.loads(run(concur, "snapshot", "status", file, "-o", "json"))
    etcd_status = json.loads(run(etcdutl, "snapshot", "status", file, "-w", "json"))
    expect_eq("status: revision", etcd_status["revision"], concur_status["revision"])
    expect_eq("status: keys", etcd_status["totalKey"], concur_status["keys"])
    expect_eq("status: bytes", os.path.getsize(file), concur_status["bytes"])
    restored = restore_concur(file, path("concur-1"))
    compare("etcd to concur", state, restored)
    check_next_revision("etcd to concur", state, restored)
    restored.stop()
    restored = start_concur(path("concur-1"))
    expect_eq("etcd to concur: after a restart", state["revision"] + 1, restored.revision())
    source.stop()
    copied = path("copied")
    shutil.copy(path("etcd-1/member/snap/db"), copied)
    error = run(concur, "snapshot", "restore", copied, "--data-dir", path("concur-2"), fails=True)
    expect_contains("a copied file is rejected", "--skip-hash-check", error)
    from_copy = restore_concur(copied, path("concur-2"), "--skip-hash-check")
    compare("a copied file", state, from_copy)
    from_copy.stop()
    with open(file, "r+b") as damaged:
        damaged.seek(20000)
        damaged.write(b"damage")
    expect_contains("a damaged file is rejected", "SHA-256", run(concur, "snapshot", "restore", file, "--data-dir", path("concur-3"), fails=True))
    return restored


def check_import(name, program=None):
    """An etcd data directory is rejected after SIGKILL, and imported after a restart and a clean stop."""
    directory, new = path(f"{name}.etcd"), path(f"{name}.concur")
    # By default, etcd commits every 100 ms, so its database may be complete when it is killed.
    source = start_etcd(directory, "--backend-batch-interval", "1h", program=program)
    write_history(source, "one")
    source.ctl("compaction", str(source.revision() - 3))
    write_history(source, "two")
    for args in (("role", "add", "reader"), ("role", "grant-permission", "reader", "read", "one/", "one0"),
                  ("user", "add", "anna:secret"), ("user", "grant-role", "anna", "reader")):
        source.ctl(*args)
    expect_contains(f"{name}: running", "etcd is still running on", run(concur, "import", "etcd", directory, "--data-dir", new, fails=True))
    # End with puts: etcd 3.4 does not record its applied index for entries that change no key.
    for i in range(5):
        source.put(f"last{i}", "acknowledged")
    source.stop(signal.SIGKILL)
    expect_contains(f"{name}: killed", "goes further than the database", run(concur, "import", "etcd", directory, "--data-dir", new, fails=True))
    for data_dir in (directory, os.path.join(directory, "member")):
        command = [concur, "serve", "--data-dir", data_dir]
        expect_contains(f"{name}: served", "concur import etcd", run(*command, fails=True))
        expect_contains(f"{name}: restored into", "concur import etcd", run(concur, "snapshot", "restore", "x", "--data-dir", data_dir, fails=True))
    source = start_etcd(directory, program=program)
    source.ctl("lease", "grant", "700")
    state, users = source.state(), source.users()
    source.stop()
    run(concur, "import", "etcd", directory, "--data-dir", new)
    restored = start_concur(new)
    compare(f"{name}: imported", state, restored)
    expect_eq(f"{name}: users and roles", users, restored.users())
    check_next_revision(f"{name}: imported", state, restored)
    restored.stop()


def check_import_of_three_members():
    """Imports three members that were stopped one by one between writes. Every acknowledged write must survive."""
    members = [testkit.Member(name, path(name)) for name in ("e1", "e2", "e3")]
    for member in members:
        member.start([etcd], members)
    last, written = members[2], 0
    for stopping in members[:2]:
        for _ in range(20):
            testkit.wait_for("a write to etcd", lambda key=f"k{written}": testkit.etcdctl(last.client, "put", key, "v"))
            written += 1
        stopping.stop()
    # Without a quorum, the last member may log this write but cannot acknowledge it.
    testkit.etcdctl(last.client, "put", "unacknowledged", "v", timeout=1)
    last.stop()
    expect_contains("one of three", "--accept-loss", run(concur, "import", "etcd", path("e1"), "--data-dir", path("new"), fails=True))
    run(concur, "import", "etcd", *(member.data_dir for member in members), "--data-dir", path("new"))
    restored = start_concur(path("new"))
    found = {line for line in restored.ctl("get", "", "--from-key", "--keys-only").split() if line}
    expect_eq("three members: all acknowledged writes survive", set(), {f"k{i}" for i in range(written)} - found)
    restored.stop()


def check_concur_to_etcd(source):
    """Migrates from Concur to etcd, and returns the snapshot file."""
    write_history(source, "three")
    source.ctl("compaction", str(source.revision() - 10))
    write_history(source, "four")
    for tool in ("etcdctl", "concur"):
        file = path(f"from-concur-by-{tool}")
        if tool == "etcdctl":
            source.ctl("snapshot", "save", file)
        else:
            run(concur, "snapshot", "save", "--format", "etcd", file, "--endpoints", source.client)
        state = source.state()
        # etcdutl checks every page, and fails if one is leaked or referenced twice.
        etcd_status = json.loads(run(etcdutl, "snapshot", "status", file, "-w", "json"))
        expect_eq(f"{tool}: etcdutl status: revision", state["revision"], etcd_status["revision"])
        expect_eq(f"{tool}: etcdutl status: keys", len(state["keys"][state["revision"]]), etcd_status["totalKey"])
        restored = restore_etcd(file, path(f"etcd-by-{tool}"))
        compare(f"concur to etcd by {tool}", state, restored)
        check_next_revision(f"concur to etcd by {tool}", state, restored)
        restored.stop()
    run("etcdctl", "snapshot", "restore", file, "--data-dir", path("etcd-old"))
    older = start_etcd(path("etcd-old"), program=old_etcd)
    compare("concur to etcd 3.4", state, older)
    older.stop()
    etcd_bumped = restore_etcd(file, path("etcd-raised"), "--bump-revision", "1000", "--mark-compacted")
    etcd_bumped.put("after", "1")
    etcd_bumped.ctl("snapshot", "save", path("raised"))
    state = etcd_bumped.state()
    restored = restore_concur(path("raised"), path("concur-raised"))
    compare("bumped by etcdutl, then to concur", state, restored)
    restored.stop()
    concur_bumped = restore_concur(file, path("concur-bumped"), "--bump-revision", "1000", "--mark-compacted")
    expect_eq("bumped by concur: revision", state["revision"] - 1, concur_bumped.revision())
    expect_eq("bumped by concur: compacted", state["revision"] - 1, concur_bumped.compacted())
    concur_bumped.put("after", "1")
    compare("bumped by concur as by etcdutl", state, concur_bumped)
    concur_bumped.stop()
    etcd_bumped.stop()
    source.stop()
    return file


def check_restore_of_three_members(file):
    """Three members that are restored from one file have the same hash."""
    with Cluster(concur) as cluster:
        cluster.restore_offline(f"snapshot restore {file}")
        endpoints = ",".join(cluster.endpoints)
        testkit.wait_for("a write to the restored members", lambda: testkit.etcdctl(endpoints, "put", "x", "1"))
        cluster.wait_until_serving()
        hashes = json.loads(run("etcdctl", "--endpoints", endpoints, "endpoint", "hashkv", "-w", "json"))
    expect_eq("three members: one hash", 1, len({response["HashKV"]["hash"] for response in hashes}))
    expect_eq("three members: all respond", 3, len(hashes))


check_import("etcd-3.7")
check_import("etcd-3.4", old_etcd)
check_import_of_three_members()
check_restore_of_three_members(check_concur_to_etcd(check_etcd_to_concur()))
checks.finish()
