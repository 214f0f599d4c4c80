import asyncio
import contextlib

import concurdb
import pytest
from client_support import OnLoop, in_background, running_cluster

from testkit import TIMEOUT_SECONDS


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """A fixture's cluster does not see the failure of a test, so the report gets its logs here."""
    report = yield
    if report.failed:
        report.sections += [(name, value.log_tails()) for name, value in item.funcargs.items() if hasattr(type(value), "log_tails")]
    return report


@pytest.fixture(scope="module")
def shared_cluster():
    with running_cluster(1) as servers:
        yield servers


@pytest.fixture(scope="module")
def shared_node(shared_cluster):
    """The proxy of the only node."""
    return shared_cluster.proxies["n1"]


@pytest.fixture
def node(shared_node):
    shared_node.reset()
    return shared_node


@pytest.fixture(params=["threads", "asyncio"])
def connect(request):
    loop = asyncio.new_event_loop()
    join = in_background(loop.run_forever)
    with contextlib.ExitStack() as clusters:

        def connect(endpoints, timeout=TIMEOUT_SECONDS, **options):
            if request.param == "threads":
                return clusters.enter_context(concurdb.connect(endpoints, timeout=timeout, **options))
            return clusters.enter_context(OnLoop(concurdb.aio.connect(endpoints, timeout=timeout, **options), loop))

        yield connect
    loop.call_soon_threadsafe(loop.stop)
    join()
    assert not asyncio.all_tasks(loop), "closing the client has left a task"
    loop.close()


@pytest.fixture
def direct(node):
    """The empty default store, without the proxy."""
    with concurdb.connect(node.target, timeout=TIMEOUT_SECONDS, endpoints_only=True) as cluster:
        store = cluster.namespace()
        store.delete("\0", end="\0")
        yield store


@pytest.fixture
def store(node, direct, connect):
    """The same store, through the proxy."""
    yield connect(node.address).namespace()
    node.reset()
