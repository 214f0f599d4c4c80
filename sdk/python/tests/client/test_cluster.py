"""Locating, the choice of a member, logins, TLS and administration."""

import base64
import signal
import ssl
import time

import concurdb
import pytest
from client_support import BINARY, error_response, in_background, run, running_nodes

from testkit import Member, wait_for


def test_tenant_reaches_only_members_through_its_lifecycle(connect, tmp_path):
    with running_nodes(tmp_path, 3) as [outsider, first, second]:
        default = connect(first.address).namespace()
        default.call("auth/user/add", name="root", password="root-password")
        default.call("auth/user/grant", user="root", role="root")
        default.call("auth/enable")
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
        events = store.watch("secret")
        orders.put("secret", "1")
        store.merge_token(orders.read_token())
        for error, call in [
            (concurdb.PermissionDenied, lambda: store.put("other", "")),
            (concurdb.PermissionDenied, lambda: store.watch("other")),
            (concurdb.PermissionDenied, lambda: store.lock("other")),
            (concurdb.Unauthenticated, lambda: default.put("k", "")),
            (concurdb.Unauthenticated, lambda: connect(outsider.address).create_namespace("other")),
            (concurdb.Unauthenticated, lambda: connect(outsider.address, user="alice", password="wrong").namespace("orders").put("secret", "")),
            (concurdb.Rejected, lambda: admin.create_namespace("orders")),
            (concurdb.Rejected, lambda: admin.create_namespace("orders", jurisdiction="eu", exist_ok=True)),
            (concurdb.Rejected, lambda: admin.create_namespace("orders", regions=["paris"], exist_ok=True)),
            (concurdb.Rejected, lambda: admin.switch_strategy("orders", "unknown")),
        ]:
            with pytest.raises(error):
                call()
        with pytest.raises(concurdb.OperationPending) as pending:
            admin.update_namespace("orders", members=["n3"], wait=0)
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
            assert first.times(text) and second.times(text) and not outsider.times(text)


def test_client_prefers_the_nearest_member_until_it_hangs(connect, tmp_path):
    with running_nodes(tmp_path, 3) as [*distant, near]:
        cluster = connect(distant[0].address)
        store = cluster.create_namespace("carts", strategy="epaxos", per_key=True)
        for node in distant:
            node.on_request = lambda _: time.sleep(0.1)
        wait_for("a read at the nearest member", lambda: store.get("k", level="eventual") or near.times(b"kv/range"))
        with pytest.raises(concurdb.Rejected, match="per key"):
            next(store.watch("k"))
        store.put("k", "v")
        with store.lock("lock", ttl=20) as lock:
            near.process.send_signal(signal.SIGSTOP)
            wait_for("a renewal elsewhere", lambda: any(node.times(b"keepalive") for node in distant))
            assert store.get("k", level="read-your-writes").value == b"v" and store.check(lock.sequencer)


def test_login_skips_a_member_of_an_earlier_release(connect, tmp_path):
    with running_nodes(tmp_path, 2) as nodes:
        replies = iter([error_response(404, 5, "Not Found")])
        for node in nodes:
            node.on_request = lambda request: next(replies, None) if b"admin/login" in request else None
        connect(nodes[0].address, user="alice", password="password").namespace().put("k", "")
        assert all(node.times(b"admin/login") for node in nodes)


def test_writes_back_off_at_the_connection_limit(connect, tmp_path):
    node = Member("n1", str(tmp_path / "n1"))
    flags = ["--listen-client-urls", f"http://{node.client}", "--listen-peer-urls", node.peer_url, "--max-connections", "4"]
    node.spawn([BINARY, "serve", "--name", "n1", "--data-dir", node.data_dir, *flags])
    store = connect(node.client).namespace()
    store.get("ready")
    for join in [in_background(store.put, "k", "") for _ in range(16)]:
        join()
    assert store.get("k").version == 16
    node.stop()


def test_both_certificates_are_verified(connect, tmp_path):
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {0}.key -out {0}.pem -subj /CN={0} -addext {1}"
    run(*request.format("ca", "keyUsage=keyCertSign").split(), cwd=tmp_path)
    run(*request.format("leaf", "subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -CA ca.pem -CAkey ca.key").split(), cwd=tmp_path)
    node, (ca, certificate, key) = Member("n1", str(tmp_path / "n1")), (tmp_path / name for name in ("ca.pem", "leaf.pem", "leaf.key"))
    flags = ["--cert-file", certificate, "--key-file", key, "--trusted-ca-file", ca, "--client-cert-auth", "--listen-peer-urls", node.peer_url]
    node.spawn([BINARY, "serve", "--name", "n1", "--data-dir", node.data_dir, "--listen-client-urls", f"https://{node.client}", *flags])
    anonymous, tls = (ssl.create_default_context(cafile=ca) for _ in range(2))
    tls.load_cert_chain(certificate, key)
    store = connect(node.client, tls=tls).namespace()
    events = store.watch("k")
    store.put("k", bytes(1 << 20))
    assert next(events).value == bytes(1 << 20)
    for cluster in (connect(f"https://{node.client}"), connect(node.client.replace("127.0.0.1", "localhost"), tls=tls)):
        with pytest.raises(concurdb.Unavailable, match="check the CA"):
            cluster.namespace()
    with pytest.raises(concurdb.Unavailable):
        connect(node.client, tls=anonymous, timeout=1).namespace()
    node.stop()
