"""The causes of errors, and one bad endpoint among good ones."""

import asyncio
import json

import concurdb
import pytest
from client_support import ROOT, error_response, running_cluster
from concurdb._client import status

from proxy import Proxy
from testkit import TIMEOUT_SECONDS

NOT_APPLIED = "grpc-metadata-concur-not-applied: true"


def test_shared_vectors_have_their_causes():
    for expected, sent, code, message in json.loads((ROOT / "tests/sdk/causes.json").read_text()):
        assert status.Failure(message, code, cause=sent).to_error().cause == expected, message


def test_node_sends_causes_and_remedies(store, node, connect, monkeypatch):
    monkeypatch.setattr(status, "cause_of_text", lambda _: "")
    revision = store.put("k", "").revision
    store.call("kv/compaction", revision=store.put("k", "").revision)
    for cause, command, call in [
        ("compacted", (), lambda: store.range("k", revision=revision)),
        ("lease_not_found", None, lambda: store.put("k", "", lease=7)),
        ("unknown_path", (), lambda: connect(node.address).admin("missing")),
        ("unknown_namespace", ("concur", "namespace", "list"), lambda: connect(node.address).namespace("missing")),
    ]:
        with pytest.raises(concurdb.Rejected) as caught:
            call()
        assert (caught.value.cause, caught.value.remedy and caught.value.remedy.command) == (cause, command)


@pytest.fixture(scope="module")
def pair():
    with running_cluster(2) as servers:
        yield servers


def break_first_used(servers, path, answer):
    """The first node to receive a request for this path gives this answer to all such requests."""
    used = []

    def on_request(proxy, request):
        if path in request:
            used.append(proxy)
            return answer if proxy is used[0] else None

    for proxy in servers.proxies.values():
        proxy.on_request = lambda request, proxy=proxy: on_request(proxy, request)


@pytest.mark.parametrize(
    "answer",
    [
        error_response(429, 8, "busy", NOT_APPLIED, "grpc-metadata-concur-error-cause: overloaded"),
        error_response(503, 14, "etcdserver: no leader", NOT_APPLIED),
        error_response(404, 5, "Not Found", NOT_APPLIED),
    ],
    ids=["busy", "cut off", "outdated"],
)
def test_refused_write_succeeds_elsewhere(pair, answer):
    break_first_used(pair, b"kv/put", answer)
    with concurdb.connect(pair.endpoints, timeout=TIMEOUT_SECONDS) as cluster:
        store = cluster.namespace()
        store.put(answer, "")
        assert store.get(answer).version == 1


def test_first_write_skips_a_hung_endpoint():
    # The shared pair must stay without a directory.
    with running_cluster(2) as servers:
        break_first_used(servers, b"HTTP", b"")
        with concurdb.connect(servers.endpoints, timeout=TIMEOUT_SECONDS) as cluster:
            assert cluster.admin("bootstrap")["nodes"]


def test_write_after_a_cancelled_one_goes_elsewhere(pair):
    async def main():
        async with concurdb.aio.connect(pair.endpoints, timeout=TIMEOUT_SECONDS) as cluster:
            store = await cluster.namespace()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(store.put("cancelled", ""), 1)
            await store.put("cancelled", "")
            assert (await store.get("cancelled")).version == 1

    break_first_used(pair, b"kv/put", b"")
    asyncio.run(main())


@pytest.mark.parametrize(
    ("answers", "warning_count"),
    [
        ([b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n"] * 1000, 1),
        ([None, error_response(503, 14, "elsewhere", NOT_APPLIED, "grpc-metadata-concur-reason: NOT_MEMBER")], 1),
        ([None, b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n"], 0),
    ],
    ids=["forwards only the API", "spreads requests", "fails once"],
)
def test_write_behind_a_proxy_is_confirmed_or_warned_of(pair, caplog, answers, warning_count):
    proxy, remaining = Proxy(pair.proxies["n1"].target), iter(answers)
    proxy.on_request = lambda request: next(remaining, None) if request.startswith(b"GET /version") else None
    with concurdb.connect(proxy.address, timeout=TIMEOUT_SECONDS) as cluster:
        cluster.namespace().put("k", "")

    assert caplog.text.count("keys and passwords") == warning_count
    assert warning_count or len(proxy.times(b"GET /version")) > len(answers)
