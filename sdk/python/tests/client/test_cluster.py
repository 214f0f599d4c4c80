"""Locating, the choice of a member, logins, TLS and administration."""

import base64
import socket
import ssl
import subprocess
import time

import concurdb
import pytest
from client_support import BINARY, error_response, in_background, running_cluster

from cluster import Cluster, StartMode
from testkit import TIMEOUT_SECONDS, wait_for


def test_members_count_requests_under_the_clients_region(connect, monkeypatch):
    monkeypatch.setenv("CONCUR_BINARY", str(BINARY))
    with concurdb.System("raft", ["paris"]).concur(timeout=TIMEOUT_SECONDS) as local:
        store = connect(local.endpoints, region="tokyo").namespace()

        def is_counted():
            for _ in range(30):
                store.put("k", "")
            return b"tokyo" in subprocess.check_output([BINARY, "advise", "--endpoints", local.endpoints[0], "-ojson"])

        wait_for("the region in the advice", is_counted, interval_seconds=1)
    with pytest.raises(ValueError, match="at most 64 letters"):
        connect("127.0.0.1:2379", region="a\r\nb")


def test_tenant_reaches_only_members_through_its_lifecycle(connect):
    with running_cluster(3, root_password="root-password") as servers:
        outsider, first, second = servers.proxies.values()
        admin = connect(outsider.address, user="root", password="root-password")
        orders = admin.create_namespace("orders", members=["n2"], quota_bytes=1 << 30, lead=["n2"])
        assert admin.create_namespace("orders", exist_ok=True).id == orders.id
        assert [node.name for node in admin.nodes()] == ["n1", "n2", "n3"]
        orders.call("auth/role/add", name="app")
        orders.call("auth/role/grant", name="app", perm={"permType": "READWRITE", "key": b"secret"})
        orders.call("auth/user/add", name="alice", password="alice-password")
        orders.call("auth/user/grant", user="alice", role="app")

        store = connect(outsider.address, user="alice", password="alice-password").namespace("orders")
        assert admin.admin("login", namespace="orders", name="alice", password="alice-password")["token"]
        tenant = connect(outsider.address, user="alice", password="alice-password")
        for mistyped in (lambda: tenant.namespace("ordres"), lambda: tenant.open_receipts(namespace="ordres")):
            with pytest.raises(concurdb.NotFound):
                mistyped()
        events = store.watch("secret")
        orders.put("secret", "1")
        store.merge_token(orders.read_token())
        for error, call in [
            (concurdb.PermissionDenied, lambda: store.put("other", "")),
            (concurdb.PermissionDenied, lambda: store.watch("other")),
            (concurdb.PermissionDenied, lambda: store.lock("other")),
            (concurdb.Unauthenticated, lambda: connect(first.address).namespace().put("k", "")),
            (concurdb.Unauthenticated, lambda: connect(outsider.address).create_namespace("other")),
            (concurdb.Unauthenticated, lambda: connect(outsider.address, user="alice", password="wrong").namespace("orders").put("secret", "")),
            (concurdb.Rejected, lambda: admin.create_namespace("orders")),
            (concurdb.Rejected, lambda: admin.create_namespace("orders", jurisdiction="eu", exist_ok=True)),
            (concurdb.Rejected, lambda: admin.create_namespace("orders", regions=["paris"], exist_ok=True)),
            (concurdb.Rejected, lambda: admin.switch_strategy("orders", "unknown")),
        ]:
            with pytest.raises(error):
                call()
        for keys, call in [("`other/`", lambda: store.lock("other")), ("`search#service/`", lambda: store.register("search", "one", ""))]:
            with pytest.raises(concurdb.PermissionDenied, match=keys):
                call()
        with pytest.raises(concurdb.OperationPending) as pending:
            admin.update_namespace("orders", members=["n3"], allow=["tolerance:orders"], wait=0)
        admin.wait(pending.value.operation)
        admin.switch_strategy("orders", "epaxos")
        store.put("secret", "2")
        assert [next(events).value for _ in range(2)] == [b"1", b"2"]
        assert {info.name: info.voters for info in admin.namespaces()}["orders"] == ["n3"]
        assert admin.admin("erase", namespace="orders", key=b"secret", dry_run=True)["key_count"] == "1"
        admin.remove_namespace("orders")
        for call in (lambda: next(events), lambda: store.put("secret", "")):
            with pytest.raises(concurdb.NamespaceReplaced):
                call()
        for text in (base64.b64encode(b"secret"), b"alice-password"):
            assert first.times(text) and not outsider.times(text)
        # The new member accepts the tokens of the former one, so it may get no password.
        assert second.times(base64.b64encode(b"secret"))


def test_client_prefers_the_nearest_member_until_it_hangs(connect):
    with running_cluster(3) as servers:
        *distant, near = servers.proxies.values()
        cluster = connect(distant[0].address)
        store = cluster.create_namespace("carts", strategy="epaxos", per_key=True)
        for node in distant:
            node.on_request = lambda _: time.sleep(0.1)
        wait_for("a read at the nearest member", lambda: store.get("k", level="eventual") or near.times(b"kv/range"))
        with pytest.raises(concurdb.Rejected, match="per key"):
            next(store.watch("k"))
        store.put("k", "v")
        with store.lock("lock", ttl=20) as lock:
            servers.freeze("n3")
            wait_for("a renewal elsewhere", lambda: any(node.times(b"keepalive") for node in distant))
            assert store.get("k", level="read-your-writes").value == b"v" and store.check(lock.sequencer)


def test_login_skips_a_member_of_an_earlier_release(connect):
    with running_cluster(2) as servers:
        nodes = list(servers.proxies.values())
        replies = iter([error_response(404, 5, "Not Found")])
        for node in nodes:
            node.on_request = lambda request: next(replies, None) if b"admin/login" in request else None
        connect(nodes[0].address, user="alice", password="password").namespace().put("k", "")
        assert all(node.times(b"admin/login") for node in nodes)


def test_writes_back_off_at_the_connection_limit(connect):
    with running_cluster(1, flags=["--max-connections", "4"]) as servers:
        store = connect(servers.nodes["n1"].client, endpoints_only=True).namespace()
        for join in [in_background(store.put, "k", "") for _ in range(16)]:
            join()
        assert store.get("k").version == 16


def test_both_certificates_are_verified(connect):
    with Cluster(BINARY, 1, has_tls=True) as servers:
        ca, [address] = servers.directory / "ca.pem", servers.endpoints
        servers.flags += [f"--trusted-ca-file={ca}", "--client-cert-auth", "--peer-cert-allowed-cn=node"]
        servers.start()
        store = connect(address, tls=servers.tls).namespace()
        events = store.watch("k")
        store.put("k", bytes(1 << 20))
        assert next(events).value == bytes(1 << 20)
        for cluster in (connect(f"https://{address}"), connect(address.replace("127.0.0.1", "localhost"), tls=servers.tls)):
            with pytest.raises(concurdb.Unavailable, match="check the CA"):
                cluster.namespace()
        with pytest.raises(concurdb.Unavailable):
            connect(address, tls=ssl.create_default_context(cafile=ca), timeout=1).namespace()


def test_final_dot_of_a_host_name_is_not_verified(node, monkeypatch):
    class RecordingContext(ssl.SSLContext):
        def wrap_socket(self, *_, server_hostname, **__):
            raise LookupError(server_hostname)

    look_up = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *arguments, **options: look_up("127.0.0.1", *arguments, **options))
    with concurdb.connect(node.address.replace("127.0.0.1", "localhost."), tls=RecordingContext(ssl.PROTOCOL_TLS_CLIENT)) as cluster:
        with pytest.raises(LookupError, match="^localhost$"):
            cluster.namespace()


@pytest.mark.parametrize("mode", StartMode)
def test_write_survives_its_leader_however_the_cluster_was_started(mode):
    is_protected = mode != StartMode.ZOO_CFG
    login = {"user": "root", "password": "secret"} if is_protected else {}
    with Cluster(BINARY, 3, mode, strategy="multipaxos", has_tls=is_protected, root_password=login.get("password", "")) as servers:
        servers.start()
        assert servers.call("concur/admin/member/list", {})["strategy"] == "multipaxos"
        with concurdb.connect(servers.endpoints, tls=servers.tls, timeout=TIMEOUT_SECONDS, **login) as cluster:
            store = cluster.namespace()
            store.put("k", "v")
            servers.kill(servers.leader("default"))
            assert store.get("k").value == b"v"
        assert servers.retry("get k --value-only") == "v"
