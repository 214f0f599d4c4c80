#!/usr/bin/env python3
"""Snapshots between the real etcd and Concur, both ways, and data directories of etcd: every key at every kept revision, leases, users and
compaction are compared.

usage: snapshots.py CONCUR DIRECTORY OLD_ETCD     (the directory of etcd/build.sh, and an etcd 3.4)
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

if len(sys.argv) != 4:
    sys.exit(__doc__)
concur, tools, old_etcd = map(os.path.realpath, sys.argv[1:])
etcd, etcdutl = os.path.join(tools, "etcd"), os.path.join(tools, "etcdutl")
scratch = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
checks = testkit.Checks()
same, has = checks.same, checks.has
os.environ["ETCDCTL_API"] = "3"


def run(*command, fails=False):
    done = subprocess.run(command, capture_output=True, text=True, timeout=300)
    if (done.returncode != 0) != fails:
        print(f"{'came through' if fails else 'failed'}: {' '.join(command)}\n{done.stdout}{done.stderr}")
        raise SystemExit(1)
    return done.stderr if fails else done.stdout


class Server(testkit.Member):
    """A running single member of either kind, queried with etcdctl."""

    def __init__(self, directory, *command):
        super().__init__("default", directory)
        self.start(command)
        self.wait_until_serving()

    def ctl(self, *words, fails=False):
        return run("etcdctl", "--endpoints", self.client, *words, fails=fails)

    def json(self, *words):
        return json.loads(self.ctl(*words, "-w", "json"))

    def put(self, key, value, *words):
        return self.ctl("put", key, value, *words)

    def txn(self, *lines):
        command = ["etcdctl", "--endpoints", self.client, "txn"]
        subprocess.run(command, input="\n" + "\n".join(lines) + "\n\n\n", text=True, check=True, capture_output=True)

    def revision(self):
        return self.json("get", "x")["header"]["revision"]

    def compacted(self):
        return self.json("endpoint", "hashkv")[0]["HashKV"].get("compact_revision", 0)

    def at(self, revision):
        kvs = self.json("get", "", "--from-key", "--rev", str(revision)).get("kvs", [])
        return sorted(json.dumps(kv, sort_keys=True) for kv in kvs)

    def leases(self):
        ids = [format(lease["id"], "x") for lease in self.json("lease", "list").get("leases", [])]
        terms = {}
        for lease in ids:
            told = self.json("lease", "timetolive", lease, "--keys")
            terms[lease] = (told["granted-ttl"], sorted(told.get("keys") or []), told["ttl"] > 0)
        return terms

    def events(self, start):
        """What a watch from a revision on is told: deletions are part of the history."""
        command = ["etcdctl", "--endpoints", self.client, "watch", "", "--from-key", "--rev", str(start), "-w", "json"]
        watch = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        told, last = [], self.revision()
        for line in watch.stdout:
            if not line.startswith("{"):
                continue
            for event in json.loads(line).get("Events") or []:
                told.append(json.dumps(event, sort_keys=True))
                if event["kv"]["mod_revision"] == last:
                    # The rest of the revision comes in the same answer.
                    watch.kill()
        watch.wait()
        return told

    def state(self):
        revision, compacted = self.revision(), max(self.compacted(), 1)
        return {
            "revision": revision,
            "compacted": compacted,
            "keys": {at: self.at(at) for at in range(compacted, revision + 1)},
            "events": self.events(compacted + 1),
            "leases": self.leases(),
        }

    def users(self):
        """All users and roles, and what they may do."""
        users = self.json("user", "list").get("users") or []
        roles = self.json("role", "list").get("roles") or []
        return [(user, self.json("user", "get", user).get("roles")) for user in users], [
            (role, self.json("role", "get", role).get("perm")) for role in roles]


def start_etcd(directory, program=None):
    return Server(directory, program or etcd, "--log-level", "error")


def start_concur(directory):
    return Server(directory, concur, "serve")


def path(name):
    return os.path.join(scratch.name, name)


def write(server, round):
    """Everything that a history can hold."""
    for i in range(12):
        server.put(f"{round}/key{i:02}", f"value {i}")
    server.put(f"{round}/large", "x" * 100_000)
    for i in range(0, 12, 3):
        server.put(f"{round}/key{i:02}", "again")
    server.ctl("del", f"{round}/key01")
    server.put(f"{round}/key01", "created again")
    server.txn(f"put {round}/a 1", f"put {round}/b 2", f"del {round}/key02", f"put {round}/c 3")
    for ttl, keys in (("1000", ["p", "q"]), ("5000", []), ("300", ["r"])):
        lease = server.ctl("lease", "grant", ttl).split()[1]
        for key in keys:
            server.put(f"{round}/leased-{key}", "v", "--lease", lease)
    server.ctl("del", f"{round}/key03")


def compare(name, expected, server):
    actual = server.state()
    for part in ("revision", "compacted", "leases", "events"):
        same(f"{name}: {part}", expected[part], actual[part])
    for revision in expected["keys"]:
        same(f"{name}: keys at revision {revision}", expected["keys"][revision], actual["keys"].get(revision))
    if expected["compacted"] > 1:
        below = str(expected["compacted"] - 1)
        has(f"{name}: compacted", "required revision has been compacted", server.ctl("get", "x", "--rev", below, fails=True))


def goes_on(name, expected, server):
    server.put("next", "1")
    same(f"{name}: the next revision", expected["revision"] + 1, server.revision())


def etcd_restored(file, directory, *words):
    run(etcdutl, "snapshot", "restore", file, "--data-dir", directory, *words)
    return start_etcd(directory)


def concur_restored(file, directory, *words):
    run(concur, "snapshot", "restore", file, "--data-dir", directory, *words)
    return start_concur(directory)


def moving_in():
    """From etcd into Concur."""
    source = start_etcd(path("etcd-1"))
    write(source, "one")
    # The compacted revision is that of a deletion, which is kept.
    source.ctl("compaction", str(source.revision()))
    write(source, "two")
    source.ctl("alarm", "list")
    file = path("from-etcd")
    source.ctl("snapshot", "save", file)
    state = source.state()
    told = json.loads(run(concur, "snapshot", "status", file, "-o", "json"))
    theirs = json.loads(run(etcdutl, "snapshot", "status", file, "-w", "json"))
    same("status: revision", theirs["revision"], told["revision"])
    same("status: keys", theirs["totalKey"], told["keys"])
    same("status: bytes", os.path.getsize(file), told["bytes"])
    restored = concur_restored(file, path("concur-1"))
    compare("etcd to concur", state, restored)
    goes_on("etcd to concur", state, restored)
    restored.stop()
    restored = start_concur(path("concur-1"))
    same("etcd to concur: after a restart", state["revision"] + 1, restored.revision())
    source.stop()
    copied = path("copied")
    shutil.copy(path("etcd-1/member/snap/db"), copied)
    refused = run(concur, "snapshot", "restore", copied, "--data-dir", path("concur-2"), fails=True)
    has("a copied file is refused", "--skip-hash-check", refused)
    bare = concur_restored(copied, path("concur-2"), "--skip-hash-check")
    compare("a copied file", state, bare)
    bare.stop()
    with open(file, "r+b") as damaged:
        damaged.seek(20000)
        damaged.write(b"damage")
    has("a damaged file is refused", "SHA-256", run(concur, "snapshot", "restore", file, "--data-dir", path("concur-3"), fails=True))
    return restored


def taking_over(name, program=None):
    """The data directory of an etcd: refused after SIGKILL, and taken over once it was started again and stopped."""
    directory, new = path(f"{name}.etcd"), path(f"{name}.concur")
    source = start_etcd(directory, program=program)
    write(source, "one")
    source.ctl("compaction", str(source.revision() - 3))
    write(source, "two")
    for words in (("role", "add", "reader"), ("role", "grant-permission", "reader", "read", "one/", "one0"),
                  ("user", "add", "anna:secret"), ("user", "grant-role", "anna", "reader")):
        source.ctl(*words)
    has(f"{name}: running", "etcd is still running on", run(concur, "import", "etcd", directory, "--data-dir", new, fails=True))
    # What changes no key is not what etcd 3.4 notes down.
    for i in range(5):
        source.put(f"last{i}", "acknowledged")
    source.stop(signal.SIGKILL)
    has(f"{name}: killed", "goes further than the database", run(concur, "import", "etcd", directory, "--data-dir", new, fails=True))
    for place in (directory, os.path.join(directory, "member")):
        command = [concur, "serve", "--data-dir", place]
        has(f"{name}: served", "concur import etcd", run(*command, fails=True))
        has(f"{name}: restored into", "concur import etcd", run(concur, "snapshot", "restore", "x", "--data-dir", place, fails=True))
    source = start_etcd(directory, program=program)
    source.ctl("lease", "grant", "700")
    state, users = source.state(), source.users()
    source.stop()
    run(concur, "import", "etcd", directory, "--data-dir", new)
    restored = start_concur(new)
    compare(f"{name}: taken over", state, restored)
    same(f"{name}: users and roles", users, restored.users())
    goes_on(f"{name}: taken over", state, restored)
    restored.stop()


def taking_over_three():
    """Three members that stopped one after the other while clients wrote: everything acknowledged is there."""
    members = [testkit.Member(name, path(name)) for name in ("e1", "e2", "e3")]
    for member in members:
        member.start([etcd], members)
    last, written = members[2], 0
    for stopping in members[:2]:
        for _ in range(20):
            testkit.wait_for("a write to etcd", lambda key=f"k{written}": testkit.etcdctl(last.client, "put", key, "v"))
            written += 1
        stopping.stop()
    # Alone it may write this down and can acknowledge nothing.
    testkit.etcdctl(last.client, "put", "unacknowledged", "v", timeout=1)
    last.stop()
    has("one of three", "--accept-loss", run(concur, "import", "etcd", path("e1"), "--data-dir", path("new"), fails=True))
    run(concur, "import", "etcd", *(member.data_dir for member in members), "--data-dir", path("new"))
    restored = start_concur(path("new"))
    found = {line for line in restored.ctl("get", "", "--from-key", "--keys-only").split() if line}
    same("three members: everything acknowledged", set(), {f"k{i}" for i in range(written)} - found)
    restored.stop()


def moving_out(source):
    """From Concur into etcd, and back into a cluster of three."""
    write(source, "three")
    source.ctl("compaction", str(source.revision() - 10))
    write(source, "four")
    for saved in ("etcdctl", "concur"):
        file = path(f"from-concur-by-{saved}")
        if saved == "etcdctl":
            source.ctl("snapshot", "save", file)
        else:
            run(concur, "snapshot", "save", "--format", "etcd", file, "--endpoints", source.client)
        state = source.state()
        # It looks at every page, and fails if one is lost or used twice.
        theirs = json.loads(run(etcdutl, "snapshot", "status", file, "-w", "json"))
        same(f"{saved}: etcdutl status: revision", state["revision"], theirs["revision"])
        same(f"{saved}: etcdutl status: keys", len(state["keys"][state["revision"]]), theirs["totalKey"])
        restored = etcd_restored(file, path(f"etcd-by-{saved}"))
        compare(f"concur to etcd by {saved}", state, restored)
        goes_on(f"concur to etcd by {saved}", state, restored)
        restored.stop()
    run("etcdctl", "snapshot", "restore", file, "--data-dir", path("etcd-old"))
    older = start_etcd(path("etcd-old"), program=old_etcd)
    compare("concur to etcd 3.4", state, older)
    older.stop()
    raised = etcd_restored(file, path("etcd-raised"), "--bump-revision", "1000", "--mark-compacted")
    raised.put("after", "1")
    raised.ctl("snapshot", "save", path("raised"))
    state = raised.state()
    again = concur_restored(path("raised"), path("concur-raised"))
    compare("raised by etcdutl, then to concur", state, again)
    again.stop()
    ours = concur_restored(file, path("concur-bumped"), "--bump-revision", "1000", "--mark-compacted")
    same("raised by concur: revision", state["revision"] - 1, ours.revision())
    same("raised by concur: compacted", state["revision"] - 1, ours.compacted())
    ours.put("after", "1")
    compare("raised by concur as by etcdutl", state, ours)
    ours.stop()
    raised.stop()
    source.stop()
    return file


def three(file):
    """Three members from one file agree."""
    members = [testkit.Member(name, path(name)) for name in ("n1", "n2", "n3")]
    cluster = testkit.initial_cluster(members)
    for member in members:
        run(concur, "snapshot", "restore", file, "--name", member.name, "--data-dir", member.data_dir, "--initial-cluster", cluster)
    for member in members:
        member.start([concur, "serve"], members)
    every = ",".join(member.client for member in members)
    testkit.wait_for("a write to the restored members", lambda: testkit.etcdctl(every, "put", "x", "1"))
    for member in members:
        member.wait_until_serving()
    hashes = json.loads(run("etcdctl", "--endpoints", every, "endpoint", "hashkv", "-w", "json"))
    same("three members: one hash", 1, len({answer["HashKV"]["hash"] for answer in hashes}))
    same("three members: all answer", 3, len(hashes))
    for member in members:
        member.stop()


taking_over("etcd-3.7")
taking_over("etcd-3.4", old_etcd)
taking_over_three()
three(moving_out(moving_in()))
checks.finish()
