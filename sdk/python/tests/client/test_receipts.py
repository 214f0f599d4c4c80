"""Receipts as a program follows them, compared with `concur audit receipt` and with the data."""

import json
import warnings

import concurdb
import pytest
from client_support import running_cluster

from testkit import TIMEOUT_SECONDS, wait_for

DAY = 86_400
NO_QUORUM_EXIT_CODE = 4


def read_both(servers, cluster, receipt, flags="", **options):
    """Returns a receipt that has stopped changing, after comparing it with the command's output."""
    status = cluster.receipt(receipt, **options)
    printed = json.loads(servers.attempt(f"audit receipt {receipt} -o json {flags}").stdout)

    assert status.is_complete == printed["complete"]
    assert status.notes == printed["limits"]
    assert status.namespaces == printed["namespaces"]
    copies = [(copy["kind"], copy["name"], copy["namespace"], copy["text"]) for copy in printed["remaining"]]
    assert [(copy.kind, copy.name, copy.namespace, copy.description) for copy in status.remaining] == copies
    assert (status in cluster.open_receipts(**options)) != status.is_complete
    return status


def kinds(status):
    return {copy.kind for copy in status.remaining}


def test_receipt_is_open_exactly_while_a_copy_has_the_keys(shared_cluster, tmp_path):
    servers, backup = shared_cluster, tmp_path / "backup"
    with concurdb.connect(servers.endpoints, timeout=TIMEOUT_SECONDS) as cluster:
        assert cluster.open_receipts() == []
        store = cluster.create_namespace("shop", replicas=1)
        store.put("ada", "secret")
        servers.run(f"backup save {backup}")
        erasure = store.erase("ada", within=0)
        erasure.wait(TIMEOUT_SECONDS)
        assert kinds(read_both(servers, cluster, erasure.receipt)) == {"backup"}

        servers.run(f"backup remove {backup} --yes")
        status = read_both(servers, cluster, erasure.receipt)
        assert status.is_complete
        assert status.completed_at >= status.ordered_at


def test_another_client_follows_a_receipt(store, node, connect):
    store.put("bob", "")
    erasure = store.erase("bob", within=DAY)
    other = connect(node.address)

    status = other.receipt(erasure.receipt)
    assert not status.is_complete
    assert status.completed_at is None
    assert kinds(status) == {"history"}
    assert other.open_receipts()[-1] == status
    with pytest.raises(concurdb.NotFound, match="no receipt 7"):
        other.receipt("7")
    with pytest.raises(ValueError, match="hexadecimal"):
        other.receipt(7)


def test_listing_continues_after_an_empty_page(store, node, connect):
    store.put("eve", "")
    receipt = store.erase("eve", within=DAY).receipt
    page = json.dumps({"receipts": [], "next_after_id": "1"})
    empty_page = f"HTTP/1.1 200 OK\r\ncontent-length: {len(page)}\r\n\r\n{page}".encode()
    node.on_request = lambda request: empty_page if b'"after_id":"0"' in request else None

    assert receipt in [status.receipt for status in connect(node.address).open_receipts()]
    assert len(node.times(b"receipt/list")) == 2


def test_erasure_that_matches_nothing_raises_unless_it_is_a_repetition(store):
    store.put("eu/{x}/name", "")
    with pytest.raises(concurdb.Rejected, match="Erase it as a prefix"):
        store.erase("eu/{x}/", within=DAY)

    with pytest.raises(concurdb.NothingErased) as raised:
        store.erase(prefix="absent/", within=DAY)
    assert store.erase(prefix="absent/", within=DAY, receipt=raised.value.receipt).count == 0


def test_erase_warns_of_a_missing_deadline(store, node):
    store.put("eu/{x}/name", "")
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        store.erase("eu/{x}/", within=DAY, history_only=True)
        store.erase(prefix="eu/{x}/", dry_run=True)
        store.erase(prefix="absent/", within=0, history_only=True)
        # The warning precedes the request, so a program that makes it an error keeps its history.
        with pytest.raises(UserWarning, match="lagging watches"):
            store.erase(prefix="eu/{x}/")
    assert store.get("eu/{x}/name")

    with pytest.warns(UserWarning, match="lagging watches"):
        erasure = store.erase(prefix="eu/{x}/")
    assert erasure.count == 1
    erasure.wait(TIMEOUT_SECONDS)


@pytest.mark.slow
def test_outdated_node_never_reports_a_complete_receipt():
    with running_cluster(3) as servers, concurdb.connect(servers.endpoints, timeout=TIMEOUT_SECONDS) as cluster:
        store = cluster.create_namespace("shop", members=["n1"])
        store.put("ada", "secret")
        servers.run("backup save backup")
        erasure = store.erase("ada", within=0)
        erasure.wait(TIMEOUT_SECONDS)
        (backup,) = cluster.receipt(erasure.receipt).remaining
        servers.run(f"backup remove --gone {backup.name} --yes")
        assert read_both(servers, cluster, erasure.receipt).is_complete
        wait_for("n3 to know that", lambda: servers.attempt(f"audit receipt {erasure.receipt}", node="n3").returncode == 0)

        # The backup was not gone after all, and n3 misses its restore.
        servers.stop("n3")
        servers.retry("restore shop --from backup --yes --revive-erased shop")
        assert cluster.namespace("shop").get("ada")
        assert "restored_copy" in kinds(read_both(servers, cluster, erasure.receipt))

        servers.kill("n1", "n2")
        servers.launch("n3")
        wait_for("the command's refusal", lambda: "cannot confirm" in servers.attempt(f"audit receipt {erasure.receipt}", node="n3").stderr)
        assert servers.attempt(f"audit receipt {erasure.receipt}", node="n3").returncode == NO_QUORUM_EXIT_CODE
        for path, message in (("get", {"erasure_id": str(int(erasure.receipt, 16))}), ("list", {})):
            status, body = servers.request("n3", "POST", f"/v3/concur/admin/receipt/{path}", json.dumps(message))
            assert status == 503
            assert "may be outdated" in body


@pytest.mark.slow
def test_root_of_a_namespace_follows_only_its_own_receipts():
    with running_cluster(1, root_password="root") as servers:
        with concurdb.connect(servers.endpoints, user="root", password="root", timeout=TIMEOUT_SECONDS) as cluster:
            stores = [cluster.create_namespace(name, replicas=1) for name in ("tenant", "rival")]
            receipts = {store.name: store.erase(prefix="k", within=DAY, history_only=True).receipt for store in stores}
        servers.add_user("tenant", "owner", "secret")
        servers.run("operator add auditor:secret --role viewer")

        with concurdb.connect(servers.endpoints, user="auditor", password="secret", timeout=TIMEOUT_SECONDS) as cluster:
            assert [status.receipt for status in cluster.open_receipts()] == list(receipts.values())
            assert cluster.open_receipts(namespace="tenant") == cluster.open_receipts()

        with concurdb.connect(servers.endpoints, user="owner", password="secret", timeout=TIMEOUT_SECONDS) as cluster:
            flags = "--namespace tenant --user owner:secret"
            status = read_both(servers, cluster, receipts["tenant"], flags, namespace="tenant")
            assert cluster.open_receipts(namespace="tenant") == [status]
            with pytest.raises(concurdb.NotFound):
                cluster.receipt(receipts["rival"], namespace="tenant")

            # The tenant cannot see this copy, but must learn that there is one.
            servers.run("backup save backup")
            servers.run("restore tenant --from backup --as drill")
            assert "omitted" in kinds(read_both(servers, cluster, receipts["tenant"], flags, namespace="tenant"))
