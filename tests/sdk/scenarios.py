"""The behaviour that the clients of all languages share. Each scenario starts its own cluster."""

import signal
import threading

from applications import applications_come_back_by_themselves, applications_follow_the_restore_of_a_cluster, applications_start_lazily_and_follow_a_restore
from bad_nodes import clients_leave_bad_nodes, clients_leave_bad_nodes_in_time
from cluster import StartMode
from fixture import TIMEOUT_MS, Driver, Fixture, ScenarioCluster
from keyspaces import (
    keyspace_cursor_ends_with_its_history,
    keyspace_follows_new_and_replaced_routes,
    keyspace_omits_no_route_at_an_outdated_node,
    keyspace_routes_merges_and_resumes,
)
from lock_rounds import locks_exclude_each_other
from rolling_restarts import rolling_restarts_fail_no_call_under_epaxos, rolling_restarts_fail_no_call_under_raft
from takeovers import locks_survive_a_takeover, short_locks_are_refused_between_two_regions
from testkit import encode, in_background, issue_certificate, wait_for

LEVELS = ["strong", "bounded=2s", "causal", "monotonic", "read-your-writes", "eventual"]
FAILED = {"error": "failed"}
CANCELLED = {"error": "cancelled"}


def basic_calls_reach_only_members(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(2)
    cluster.create("orders", "n2")
    for driver in fixture.connect_all("orders", "n1"):
        key = f"secret/{driver.language}"
        driver.expect({"value": None}, "get", key=key, level="eventual")
        driver.call("watch", prefix=key, revision=0)
        revision = driver.call("put", key=key, value="é")["revision"]
        driver.expect({"key": key, "value": "é", "revision": revision}, "next")
        for level in LEVELS:
            driver.expect({"value": "é", "version": 1}, "get", key=key, level=level)
        for has_succeeded in (True, False):
            driver.expect({"succeeded": has_succeeded}, "swap", key=key, version=1, value="b")
        driver.call("lock", name="report", ttl_s=60)
        driver.expect({"held": True}, "held")
        driver.call("unlock")
        assert cluster.proxies["n2"].has_seen(key) and not cluster.proxies["n1"].has_seen(key), driver.language
    fixture.expect_refusal("missing", "n1")


def endpoints_are_members_without_a_directory(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(1)
    for driver in fixture.connect_all("default", endpoints=[cluster.nodes["n1"].client]):
        driver.call("put", key="direct", value="")
        assert not cluster.proxies["n1"].has_seen("direct"), f"{driver.language} has used the advertised address"


def logins_reach_only_members_and_outlast_tokens(fixture: Fixture) -> None:
    cluster = fixture.cluster = fixture.enter_context(ScenarioCluster(fixture.program, 2, root_password="root-password"))
    secret = cluster.directory / "secret"
    secret.write_text("s" * 64)
    cluster.flags += ["--auth-token", f"jwt,sign-method=HS256,priv-key={secret},ttl=4s"]
    cluster.start()
    cluster.create("orders", "n2")
    cluster.add_user("orders", "alice", "alice-password")
    drivers = fixture.connect_all("orders", "n1", user="alice", password="alice-password")
    for driver in drivers:
        driver.call("watch", prefix="first/", revision=0)

    def await_expiry() -> None:
        token = cluster.call("auth/authenticate", {"name": "alice", "password": "alice-password"}, "orders")["token"]
        wait_for("the tokens to expire", lambda: cluster.post("n2", "kv/range", {"key": encode("k")}, "orders", token).get("code") == 16)

    await_expiry()
    for driver in drivers:
        driver.call("put", key="secret", value="")
        driver.call("watch", prefix="second/", revision=0)
    assert cluster.version("orders", "secret") == len(drivers)
    await_expiry()
    cluster.cut_connections()
    revision = cluster.put("orders", "second/1")
    for driver in drivers:
        driver.expect({"revision": revision}, "next")
    fixture.expect_refusal("orders", "n1", user="alice", password="wrong-password")
    for text in ("secret", "second/", "alice-password", "wrong-password"):
        assert cluster.proxies["n2"].has_seen(text) and not cluster.proxies["n1"].has_seen(text), text


def recommended_cluster_is_verified_and_rebuilds_a_disk(fixture: Fixture) -> None:
    """The cluster is that of docs/reference/deployment-by-hand.md."""
    cluster = fixture.start_cluster(3, mode=StartMode.NODES, has_tls=True, root_password="root-password")
    cluster.create("orders", "n2", "n3")
    files, login = cluster.directory, {"user": "root", "password": "root-password"}
    issue_certificate(files, "other")
    fixture.expect_refusal("orders", "n1", ca_file=f"{files}/other.pem", **login)
    fixture.expect_refusal("orders", "n1", ca_file=f"{files}/ca.pem")
    for driver in fixture.connect_all("orders", "n1", ca_file=f"{files}/ca.pem", **login):
        driver.call("put", key="k", value="")

    drivers = fixture.connect_all("default", "n1", ca_file=f"{files}/ca.pem", **login)
    for driver in drivers:
        driver.call("put", key="k", value="")
    cluster.lose_disk("n1")
    cluster.start("n1")
    for driver in drivers:
        driver.expect({"version": len(drivers)}, "get", key="k", level="strong")


def counter_and_watch_survive_a_move_and_a_killed_leader(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(5)
    cluster.create("orders", "n1", "n2")
    cluster.put("orders", "idle")
    watchers, idle_watchers = fixture.connect_all("orders", "n1"), fixture.connect_all("orders", "n1")
    for watcher, idle_watcher in zip(watchers, idle_watchers, strict=True):
        watcher.call("watch", prefix="counter/", revision=0)
        idle_watcher.call("watch", prefix="idle", revision=0)
    # Each write is unconditional and has its own value, so that the history shows a repetition.
    outcomes: dict[str, list[str]] = {language: [] for language in fixture.languages}
    histories: dict[str, list[tuple[int, str, str]]] = {language: [] for language in fixture.languages}
    stop = threading.Event()

    def count(driver: Driver) -> None:
        own = outcomes[driver.language]
        while not stop.wait(0.01):
            own.append(driver.attempt("put", key=f"counter/{driver.language}", value=str(len(own))).get("error", "applied"))

    def record(driver: Driver) -> None:
        while (event := driver.call("next"))["key"] != "counter/end":
            histories[driver.language].append((event["revision"], event["key"], event["value"]))

    def await_progress() -> None:
        targets = {language: own.count("applied") + 20 for language, own in outcomes.items()}
        wait_for("every counter to advance", lambda: all(outcomes[language].count("applied") >= target for language, target in targets.items()))

    recorders = [in_background(record, driver) for driver in watchers]
    counters = [in_background(count, driver) for driver in fixture.connect_all("orders", "n1")]
    await_progress()
    cluster.change("namespace/update", name="orders", members=["n3", "n4", "n5"])
    await_progress()
    cluster.kill(cluster.leader("orders"))
    await_progress()
    stop.set()
    for counter in counters:
        counter.result()
    end = cluster.put("orders", "counter/end")
    for recorder in recorders:
        recorder.result()

    for language, history in histories.items():
        assert [revision for revision, _, _ in history] == list(range(3, end)), f"{language} has doubled or skipped an event"
        values = [value for _, key, value in history if key == f"counter/{language}"]
        for number, outcome in enumerate(outcomes[language]):
            times = values.count(str(number))
            assert times in {"applied": [1], "unknown": [0, 1], "failed": [0]}[outcome], f"{language}: write {number} ({outcome}) was applied {times} times"
    revision = cluster.put("orders", "idle")
    for driver in idle_watchers:
        driver.expect({"revision": revision}, "next")


def dropped_reply_has_an_unknown_outcome(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(1)
    proxy = cluster.proxies["n1"]
    for driver in fixture.connect_all("default", "n1"):
        proxy.muting_key = key = f"cut/{driver.language}"
        driver.send("put", key=key, value="")
        wait_for("the write", lambda: cluster.version("default", str(proxy.muting_key)))
        proxy.muting_key = None
        proxy.cut_connections()
        reply = driver.receive()
        # Only Rust has a session, in which a retry is safe.
        assert reply.get("error") == (None if driver.language == "rust" else "unknown"), (driver.language, reply)
        driver.expect({"version": 1}, "get", key=key, level="strong")

    drivers = fixture.connect_all("default", "n1", timeout_ms=8000)
    proxy.muting_key = "silent"
    for driver in drivers:
        driver.send("put", key="silent", value="")
    for driver in drivers:
        assert (reply := driver.receive()).get("error") == "unknown", (driver.language, reply)
    assert cluster.version("default", "silent") == len(drivers)


def watch_fails_after_compaction_or_replacement(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(2)
    cluster.create("orders", "n2")
    revisions = [cluster.put("orders", "k") for _ in range(3)]
    cluster.call("kv/compaction", {"revision": revisions[-1]}, "orders")
    for driver in fixture.connect_all("orders", "n1"):
        if driver.attempt("watch", prefix="k", revision=revisions[0]).get("error") != "compacted":
            driver.expect({"error": "compacted"}, "next")
    # The successor is on the same node, and then on another.
    for node in ("n2", "n1"):
        drivers = fixture.connect_all("orders", "n1")
        for driver in drivers:
            driver.call("get", key="k", level="strong")
            driver.call("watch", prefix="k", revision=0)
            # The client must not see the moment at which the name is free.
            driver.process.send_signal(signal.SIGSTOP)
        cluster.change("namespace/remove", name="orders")
        cluster.create("orders", node)
        for _ in range(10):
            cluster.put("orders", "k")
        for driver in drivers:
            driver.process.send_signal(signal.SIGCONT)
            driver.expect(FAILED, "next")
            driver.expect(FAILED, "put", key="stale", value="")
        assert cluster.version("orders", "stale") == 0
    drivers = fixture.connect_all("orders", "n1")
    for driver in drivers:
        driver.call("watch", prefix="k", revision=0)
    cluster.change("namespace/remove", name="orders")
    for driver in drivers:
        assert "was removed" in (message := driver.expect(FAILED, "next")["message"]), (driver.language, message)


def watch_survives_a_restart_but_not_an_offline_restore(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(1)
    cluster.run("snapshot save snapshot")
    drivers = fixture.connect_all("default", "n1")
    for driver in drivers:
        driver.call("watch", prefix="k", revision=0)
    cluster.kill("n1")
    cluster.start("n1")
    revision = cluster.put("default", "k", "lost")
    for driver in drivers:
        driver.expect({"revision": revision}, "next")
    cluster.restore_offline("snapshot restore snapshot")
    for _ in range(3):
        cluster.put("default", "k", "new")
    for driver in drivers:
        driver.expect(FAILED, "next")


def read_tokens_pass_between_languages(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(3)
    cluster.kill("n3")
    tokens = []
    for driver in fixture.connect_all("default", "n1"):
        driver.call("put", key="k", value="new")
        tokens.append(driver.call("token")["token"])
    # Alone, n3 lacks the writes: it may serve `eventual` reads, but not those that depend on a token.
    cluster.kill("n1", "n2")
    cluster.launch("n3")
    wait_for("n3", lambda: "code" not in cluster.post("n3", "kv/range", {"key": encode("k"), "serializable": True}))
    readers = fixture.connect_all("default", "n3", timeout_ms=8000)
    for reader, token in zip(readers, tokens[1:] + tokens[:1], strict=True):
        reader.expect({"value": None}, "get", key="k", level="eventual")
        reader.call("merge_token", token=token)
        reader.send("get", key="k", level="causal")
    for reader in readers:
        assert "error" in (reply := reader.receive()), (reader.language, reply)
    cluster.start("n1")
    cluster.wait_until_serving("n3")
    for reader in readers:
        reader.expect({"value": "new"}, "get", key="k", level="causal")


def paused_holder_loses_its_lock(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(1)
    holders, successors = fixture.connect_all("default", "n1"), fixture.connect_all("default", "n1")
    tokens = [holder.call("lock", name=holder.language, ttl_s=5)["token"] for holder in holders]
    for holder in holders:
        holder.expect({"held": True}, "held")
        holder.process.send_signal(signal.SIGSTOP)
    for holder, token, successor in zip(holders, tokens, reversed(successors), strict=True):
        assert successor.call("lock", name=holder.language, ttl_s=60)["token"] > token
    # A holder must know of the loss from its own clock.
    cluster.kill("n1")
    for holder in holders:
        holder.process.send_signal(signal.SIGCONT)
        # etcd's session checks its deadline only once a second.
        if holder.language != "go":
            holder.expect({"held": False}, "held")
    wait_for("the loss", lambda: not any(holder.call("held")["held"] for holder in holders))


def cancelled_waits_lose_nothing(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(1)
    holder = fixture.connect(fixture.languages[0], "default", "n1")
    holder.call("lock", name="report", ttl_s=6000)
    for driver in fixture.connect_all("default", "n1"):
        driver.expect(CANCELLED, "lock", name="report", ttl_s=6000, cancel_ms=500)
        driver.call("watch", prefix="k", revision=0)
        driver.expect(CANCELLED, "next", cancel_ms=200)
        driver.expect({"revision": cluster.put("default", "k")}, "next")

    # An abandoned waiter would get the lock first.
    holder.call("unlock")
    holder.call("lock", name="report", ttl_s=6000)


def cancelled_release_and_repeated_close_free_locks(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(1)
    proxy = cluster.proxies["n1"]
    for driver in fixture.connect_all("default", "n1"):
        # The release of etcd's session takes no context.
        if driver.language != "go":
            driver.call("lock", name="report", ttl_s=6000)
            proxy.on_request = lambda _: b""
            driver.expect(CANCELLED, "unlock", cancel_ms=300)
            proxy.reset()
            proxy.cut_connections()

        driver.call("lock", name="other", ttl_s=6000)
        for _ in range(2):
            driver.call("close")
        wait_for(f"the locks of {driver.language}", lambda: cluster.version("default", "report") + cluster.version("default", "other") == 0)
        driver.expect({"held": False}, "held")


def forked_python_child_owns_no_lock(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(1)
    driver = fixture.connect("python", "default", "n1")
    driver.call("watch", prefix="child", revision=0)
    driver.call("lock", name="report", ttl_s=60)
    driver.expect({"held": False}, "fork", key="child", value="v")
    driver.expect({"value": "v"}, "next")
    driver.expect({"held": True}, "held")
    assert cluster.version("default", "report") > 0
    driver.call("unlock")
    assert cluster.version("default", "report") == 0


def go_administers_through_a_non_member(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(2, root_password="root-password")
    driver = fixture.connect("go", "default", "n1", user="root", password="root-password")
    for name in ("first", "second"):
        driver.expect({"strategy": "epaxos"}, "administer", name=name, members=["n2"], key="secret")
        # This ends the driver's token.
        cluster.call("auth/user/changepw", {"name": "root", "password": "root-password"})
    assert cluster.proxies["n2"].has_seen("secret") and not cluster.proxies["n1"].has_seen("secret")


def causes_reach_go_and_json_streams(fixture: Fixture) -> None:
    cluster = fixture.start_cluster(1, root_password="root-password")
    absence = {**FAILED, "cause": "unknown_namespace", "command": ["concur", "namespace", "list"]}
    fixture.start_driver("go").expect(absence, "connect", endpoints=[cluster.url("n1")], namespace="missing", timeout_ms=TIMEOUT_MS)

    error = cluster.post("n1", "lease/keepalive", {"ID": 1}, token="expired.1")["error"]
    assert error["cause"] == "invalid_token", error


SCENARIOS = [
    basic_calls_reach_only_members,
    endpoints_are_members_without_a_directory,
    logins_reach_only_members_and_outlast_tokens,
    recommended_cluster_is_verified_and_rebuilds_a_disk,
    counter_and_watch_survive_a_move_and_a_killed_leader,
    clients_leave_bad_nodes,
    dropped_reply_has_an_unknown_outcome,
    watch_fails_after_compaction_or_replacement,
    watch_survives_a_restart_but_not_an_offline_restore,
    read_tokens_pass_between_languages,
    paused_holder_loses_its_lock,
    short_locks_are_refused_between_two_regions,
    cancelled_waits_lose_nothing,
    cancelled_release_and_repeated_close_free_locks,
    forked_python_child_owns_no_lock,
    go_administers_through_a_non_member,
    causes_reach_go_and_json_streams,
    keyspace_routes_merges_and_resumes,
    keyspace_follows_new_and_replaced_routes,
    keyspace_omits_no_route_at_an_outdated_node,
    keyspace_cursor_ends_with_its_history,
    applications_start_lazily_and_follow_a_restore,
    locks_exclude_each_other,
    rolling_restarts_fail_no_call_under_raft,
    rolling_restarts_fail_no_call_under_epaxos,
]
# These take minutes or assert times, so each runs alone, and `--quick` omits them.
TIMED_SCENARIOS = [
    applications_come_back_by_themselves,
    applications_follow_the_restore_of_a_cluster,
    clients_leave_bad_nodes_in_time,
    locks_survive_a_takeover,
]
REQUIRED_LANGUAGES = {forked_python_child_owns_no_lock: "python", go_administers_through_a_non_member: "go", causes_reach_go_and_json_streams: "go"}
