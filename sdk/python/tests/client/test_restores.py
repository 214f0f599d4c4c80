"""What a running program sees when its namespace is restored, and when it starts while the cluster is down."""

import contextlib
import itertools
import json
import threading

import concurdb
import pytest
from client_support import error_response, in_background, lead, run_function, running_cluster

from testkit import TIMEOUT_SECONDS, wait_for

NOT_APPLIED = "grpc-metadata-concur-not-applied: true"
NOT_READY = error_response(503, 14, "this node cannot tell whether the namespace exists", NOT_APPLIED)
REPLACED = error_response(404, 5, "replaced", NOT_APPLIED, "grpc-metadata-concur-reason: NAMESPACE_REPLACED")
numbers = itertools.count()


class Backup:
    """A backup of one namespace. An online restore changes its id, and an offline one only its history."""

    def __init__(self, servers, name, is_online):
        self.servers, self.name, self.is_online = servers, name, is_online
        self._file = f"backup-{next(numbers)}"

    def save(self):
        self.servers.retry(f"{'backup' if self.is_online else 'snapshot'} save {self._file}")

    def restore(self, flags=""):
        if self.is_online:
            self.servers.run(f"restore {self.name} --from {self._file} --yes {flags}")
        else:
            self.servers.restore_offline(f"snapshot restore {self._file}")


@pytest.fixture(params=["online", pytest.param("offline", marks=pytest.mark.slow)])
def backup(request, shared_cluster, node):
    if request.param == "online":
        name = f"orders-{next(numbers)}"
        shared_cluster.run(f"namespace create {name} --replicas 1")
        yield Backup(shared_cluster, name, is_online=True)
    else:
        with running_cluster(1) as servers:
            yield Backup(servers, "default", is_online=False)


def test_store_reports_a_restore_once_after_its_background_jobs_have_followed(backup, connect):
    store = connect(backup.servers.endpoints).namespace(backup.name)
    store.put("config/a", "saved")
    lock, lease = store.lock("lock", ttl=6000), store.lease(6000)
    registration = store.register("search", "host-7", "address", ttl=6000)
    registered_lease = store.get("search#service/host-7").lease
    backup.save()
    cache, events = store.cache("config/", staleness_max=1, degrade=True), store.watch("idle")
    assert cache.wait_for(store.put("config/a", "lost").revision, TIMEOUT_SECONDS)
    backup.restore()

    wait_for("the reload", lambda: cache.get("config/a") == b"saved")
    assert lock.state == "lost" and not lease.renew()
    for call in (lambda: next(events), lambda: store.put("config/a", "refused")):
        with pytest.raises(concurdb.NamespaceReplaced) as caught:
            call()
        assert caught.value.cause == "history_mismatch"

    assert store.get("config/a", level="causal").value == b"saved"
    assert cache.wait_for(store.put("config/a", "new").revision, TIMEOUT_SECONDS)
    assert store.get("lock"), "the server keeps a restored lock until it expires"
    assert not store.check(lock.sequencer) and not store.txn(lock.guard).succeeded
    assert store.lock("other").token > lock.token
    wait_for("a new lease", lambda: store.get("search#service/host-7").lease != registered_lease)
    registration.deregister()


def test_break_that_only_a_service_has_met_is_still_reported(store, node):
    discovery = store.discover("search", stale_after=0.6)
    former = store._inner._router
    node.on_request = lambda request: REPLACED if b"kv/range" in request else None
    wait_for("the break", lambda: former.is_replaced and discovery.last_error)
    assert not store._inner._participant.is_break_reported


@pytest.mark.slow
def test_keyspace_and_its_shard_follow_a_restore(shared_cluster, node, connect):
    cluster, name = connect(node.address), f"shop-{next(numbers)}"
    keyspace, tokens = cluster.create_keyspace(name), []
    cluster.add_route(name, "eu/", shards=2, replicas=1)
    shard = keyspace.shard("eu/{a}")
    shard.put("eu/{a}/k", "saved")
    shared_cluster.retry(f"backup save {name}")

    def work(lock):
        run_function(keyspace, lambda txn: txn.require(lock))
        tokens.append(lock.token)
        return "done" if len(tokens) > 1 else lock.wait_lost()

    result = in_background(lead, keyspace, "eu/{cron}", "", work)
    wait_for("the first term", lambda: tokens)
    with keyspace.register("eu/{search}", "one", "here"):
        shared_cluster.run(f"restore --keyspace {name} --from {name} --yes")
        assert result() == "done" and tokens[0] < tokens[1]
        with contextlib.suppress(concurdb.NamespaceReplaced):
            shard.get("eu/{a}/k")
        assert shard.get("eu/{a}/k").value == b"saved"
        wait_for("the registration", lambda: shared_cluster.attempt(f"get 'eu/{{search}}#service/one' --keyspace {name} --value-only").stdout.strip() == "here")


def test_keyspace_that_was_created_again_is_refused(shared_cluster, node, connect):
    cluster, name = connect(node.address), f"shop-{next(numbers)}"

    def create():
        keyspace = cluster.create_keyspace(name)
        cluster.add_route(name, "eu/", shards=1, replicas=1)
        keyspace.put("eu/k", "")
        return keyspace

    former = create()
    token = former.shard("eu/{a}").lock("eu/{a}").token
    shared_cluster.run(f"keyspace remove {name} --yes")
    later = create()

    for _ in range(3):
        with pytest.raises(concurdb.NamespaceReplaced):
            former.put("eu/stale", "")
    assert later.get("eu/stale") is None
    assert later.shard("eu/{a}").lock("eu/{a}").token.epoch > token.epoch + 1000


@pytest.mark.slow
def test_holders_notice_a_restore_without_other_calls(backup, connect):
    holder, lessee, idle = (connect(backup.servers.endpoints).namespace(backup.name) for _ in range(3))
    lock, lease = holder.lock("lock", ttl=6000), lessee.lease(6000, keep_alive=False)
    inner = lock._inner._lease
    wait_for("the lock's history", lambda: inner._history is not None)
    backup.save()
    backup.restore()

    assert lock.wait_lost(TIMEOUT_SECONDS) and not lease.renew()
    with contextlib.suppress(concurdb.NamespaceReplaced) if backup.is_online else contextlib.nullcontext():
        idle.lock("other").release()
    assert idle.lease(600).renew()


@pytest.mark.slow
def test_function_commits_nothing_on_reads_from_before_a_restore(backup, connect):
    store = connect(backup.servers.endpoints).namespace(backup.name)
    store.put("k", "saved")
    backup.save()

    def function(txn):
        value = txn.get("k")
        backup.restore()
        # Another call moves the store to the restored history meanwhile.
        with pytest.raises(concurdb.NamespaceReplaced):
            store.put("other", "")
        store.put("other", "")
        txn.put("copy", value)

    with pytest.raises((concurdb.NamespaceReplaced, concurdb.OutcomeUnknown)):
        run_function(store, function)
    assert store.get("copy") is None


@pytest.mark.slow
def test_sent_write_is_not_repeated_after_a_restore(backup, connect):
    store, proxy = connect(backup.servers.endpoints).namespace(backup.name), backup.servers.proxies["n1"]
    store.put("k", "")
    backup.save()
    proxy.muting_key = "sent"
    result = in_background(store.put, "sent", "")
    wait_for("the write", lambda: proxy.has_seen("sent"))
    backup.restore()
    proxy.reset()
    proxy.cut_connections()

    with pytest.raises(concurdb.OutcomeUnknown):
        result()
    assert connect(backup.servers.endpoints).namespace(backup.name).get("sent") is None


@pytest.mark.slow
def test_leader_has_one_more_term_after_a_restore_and_ends_at_a_removal(shared_cluster, node, connect):
    cluster = connect(node.address)
    backup = Backup(shared_cluster, f"orders-{next(numbers)}", is_online=True)
    store, tokens = cluster.create_namespace(backup.name, replicas=1), []
    backup.save()

    def work(lock):
        store.put("work", "")
        tokens.append(lock.token)
        lock.wait_lost()

    result, cache = in_background(lead, store, "election", "", work), store.cache("work")
    wait_for("the first term", lambda: tokens)
    backup.restore()
    wait_for("the second term", lambda: len(tokens) == 2)
    assert tokens[0] < tokens[1]

    cluster.remove_namespace(backup.name)
    cluster.create_namespace(backup.name, replicas=1)
    for call in (result, lambda: cache.wait_for(1 << 62)):
        with pytest.raises(concurdb.NamespaceReplaced) as caught:
            call()
        assert caught.value.cause == "unknown_namespace"
    for _ in range(3):
        with pytest.raises(concurdb.NamespaceReplaced):
            store.put("k", "")


@pytest.mark.slow
def test_member_that_still_runs_the_predecessor_is_passed_over(connect):
    with running_cluster(3) as servers:
        cluster = connect(servers.endpoints)
        former_id = cluster.create_namespace("orders", replicas=3).id
        backup = Backup(servers, "orders", is_online=True)
        backup.save()
        backup.restore()
        servers.wait_until_settled()
        store = cluster.namespace("orders")
        lease, replies = store.lease(600), iter([REPLACED, REPLACED])
        for proxy in servers.proxies.values():
            proxy.on_request = lambda request: next(replies, None) if b"kv/put" in request else None

        store.put("k", "")
        assert store.id != former_id and lease.held and next(replies, None) is None


def test_store_works_once_its_removed_namespace_is_restored(shared_cluster, node, connect):
    cluster = connect(node.address)
    backup = Backup(shared_cluster, f"orders-{next(numbers)}", is_online=True)
    store = cluster.create_namespace(backup.name, replicas=1)
    store.put("k", "saved")
    backup.save()

    cluster.remove_namespace(backup.name)
    for _ in range(2):
        with pytest.raises(concurdb.NamespaceReplaced):
            store.get("k")
    backup.restore()
    assert store.get("k").value == b"saved"


@pytest.mark.parametrize(
    ("namespace_id", "predecessor_ids", "history", "error"),
    [
        pytest.param(9, [], 30, None, id="restored under a missing name"),
        pytest.param(3, [1], 30, None, id="restored as the ancestor"),
        pytest.param(9, [3], 30, None, id="restored from the ancestor"),
        pytest.param(3, [], "provisional", concurdb.Unavailable, id="restored without a quorum"),
        pytest.param(3, [], 0, concurdb.NamespaceReplaced, id="started afresh"),
        pytest.param(9, [], 0, concurdb.NamespaceReplaced, id="created again"),
        pytest.param(9, [8], 30, concurdb.NamespaceReplaced, id="created again and recovered"),
        pytest.param(9, [], 10, concurdb.NamespaceReplaced, id="restored earlier"),
        pytest.param(3, [7], 10, concurdb.NamespaceReplaced, id="left before a restore"),
    ],
)
def test_store_follows_only_a_later_restore(node, connect, namespace_id, predecessor_ids, history, error):
    def serve(namespace_id, predecessor_ids, history):
        def respond(request):
            if b"admin/locate" not in request:
                return json_response({"header": {"revision": 1}}) if f"concur-namespace-id: {namespace_id}\r".encode() in request else REPLACED
            members = [{"client_url": f"http://{node.address}", "is_voter": True}]
            location = {"namespace_id": namespace_id, "predecessor_ids": predecessor_ids, "members": members}
            return json_response(location, f"grpc-metadata-concur-history: {history}")

        node.on_request = respond

    serve(7, [3], 20)
    store = connect(node.address).namespace("orders")
    serve(namespace_id, predecessor_ids, history)
    with pytest.raises(concurdb.NamespaceReplaced):
        store.get("k")

    with pytest.raises(error) if error else contextlib.nullcontext():
        store.get("k")
    assert store.id == (7 if error else namespace_id)


def json_response(message, *headers):
    body = json.dumps(message)
    return "\r\n".join(["HTTP/1.1 200 OK", *headers, f"content-length: {len(body)}", "", body]).encode()


def test_foreign_read_token_costs_no_lease(store, node):
    lease, token = store.lease(600), store.read_token()
    mismatch = error_response(500, 15, "the token belongs to another history")
    node.on_request = lambda request: mismatch if b"concur-token: abcd" in request else None
    with pytest.raises(concurdb.Rejected, match="another cluster"):
        store.merge_token(f"{token},abcd")
    assert lease.held


def test_lazy_program_starts_while_no_node_knows_its_namespace(node, direct, connect):
    is_down = threading.Event()
    is_down.set()
    node.on_request = lambda request: NOT_READY if is_down.is_set() else None
    with pytest.raises(concurdb.Unavailable) as caught:
        connect(node.address, timeout=0.1).namespace()
    assert caught.value.cause == "unavailable"

    cluster = connect(node.address, timeout=0.2, lazy=True)
    store, keyspace = cluster.namespace(), cluster.keyspace("missing")
    with pytest.raises(RuntimeError, match="has not connected"):
        _ = store.id
    results = [in_background(store.cache, "p/"), in_background(store.register, "search", "one", "here"), in_background(store.discover, "search")]
    for target in (store, keyspace):
        with pytest.raises(concurdb.Unavailable):
            target.put("p/a", "")

    cluster._inner._context.timeout = TIMEOUT_SECONDS
    is_down.clear()
    cache, _, discovery = (result() for result in results)
    assert cache.wait_for(store.put("p/a", "1").revision, TIMEOUT_SECONDS)
    wait_for("the instance", lambda: discovery.instances() == {"one": b"here"})
    assert store.id == direct.id
    with pytest.raises(concurdb.NotFound):
        keyspace.get("k")


@pytest.mark.slow
def test_lazy_keyspace_waits_for_a_shard_but_not_for_a_lock(node, connect):
    creator, name = connect(node.target), f"shop-{next(numbers)}"
    creator.create_keyspace(name)
    creator.add_route(name, "eu/", shards=1, replicas=1)
    node.on_request = lambda request: NOT_READY
    cluster = connect(node.address, timeout=0.05, lazy=True)
    keyspace = cluster.keyspace(name)

    shard = in_background(keyspace.shard, "eu/a")
    for _ in range(2):
        with pytest.raises(concurdb.Unavailable):
            keyspace.lock("eu/a")
    cluster._inner._context.timeout = TIMEOUT_SECONDS
    node.reset()
    assert shard().cache("eu/a").entries() == {}


@pytest.mark.parametrize("headers", [["grpc-metadata-concur-error-cause: unavailable"], []], ids=["with a cause", "earlier release"])
def test_partly_restored_scope_ends_only_the_term(store, node, headers):
    message = "the scope `s` is partly restored, so the transaction would lose a part; `concur status` shows what remains"
    replies = iter([error_response(400, 9, message, NOT_APPLIED, "grpc-metadata-concur-reason: NOT_READY", *headers)])
    node.on_request = lambda request: next(replies, None) if b"txn/commit" in request else None
    errors = []

    def work(lock):
        try:
            run_function(store, lambda txn: txn.put("k", ""))
        except concurdb.Rejected as error:
            errors.append(error)
            raise

    lead(store, "election", "", work)
    assert [(type(error), error.cause) for error in errors] == [(concurdb.Rejected, "unavailable")]


@pytest.mark.slow
@pytest.mark.parametrize("backup", ["online"], indirect=True)
@pytest.mark.parametrize("first_call", ["get", "run"])
def test_leader_leaves_the_report_of_a_restore_to_the_program(backup, connect, first_call):
    store, locks = connect(backup.servers.endpoints).namespace(backup.name), []
    store.put("k", "saved")
    # With the ticket of this call, the next function makes no request before its commit.
    run_function(store, lambda txn: txn.put("other", ""))
    backup.save()

    def write(txn):
        txn.require(locks[1])
        txn.put("k", "refused")

    def work(lock):
        locks.append(lock)
        lock.wait_lost()

    result = in_background(lead, store, "election", "", work)
    wait_for("the first term", lambda: locks)
    backup.restore()
    wait_for("the second term", lambda: len(locks) == 2)

    with pytest.raises(concurdb.NamespaceReplaced):
        store.get("k") if first_call == "get" else run_function(store, write)
    assert store.get("k").value == b"saved"
    locks[1].release()
    result()


@pytest.mark.slow
def test_jobs_wait_for_a_user_that_the_backup_lacks(connect):
    with running_cluster(1, root_password="secret") as servers:
        operator = connect(servers.endpoints, user="root", password="secret")
        operator.create_namespace("orders", replicas=1).put("config/a", "saved")
        backup = Backup(servers, "orders", is_online=True)
        backup.save()

        def add_user():
            users = operator.namespace("orders")
            users.call("auth/user/add", name="app", password="password")
            users.call("auth/user/grant", user="app", role="root")

        add_user()
        store, locks = connect(servers.endpoints, user="app", password="password").namespace("orders"), []
        store.put("config/a", "lost")
        cache, registration = store.cache("config/", staleness_max=1, degrade=True), store.register("search", "one", "here")

        def work(lock):
            locks.append(lock)
            if len(locks) == 1:
                lock.wait_lost()

        result = in_background(lead, store, "election", "", work)
        wait_for("the first term", lambda: locks)
        backup.restore("--revive-users")
        wait_for("the denials", lambda: all(isinstance(job.last_error, concurdb.Unauthenticated) for job in (cache, registration)))
        assert cache.get("config/a") == b"lost"

        add_user()
        result()
        wait_for("the reload", lambda: cache.get("config/a") == b"saved")
        wait_for("the registration", lambda: registration.last_error is None)
