import asyncio
import contextlib

import concurdb
import pytest
from client_support import OnLoop, in_background, running_nodes


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("node"), 1) as [node]:
        yield node


@pytest.fixture
def node(shared_node):
    shared_node.reset()
    return shared_node


@pytest.fixture(params=["threads", "asyncio"])
def connect(request):
    loop = asyncio.new_event_loop()
    join = in_background(loop.run_forever)
    with contextlib.ExitStack() as clusters:

        def connect(endpoints, timeout=60, **options):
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
    with concurdb.connect(node.client, timeout=60, endpoints_only=True) as cluster:
        store = cluster.namespace()
        store.delete(prefix="")
        yield store


@pytest.fixture
def store(node, direct, connect):
    """The same store, through the proxy."""
    yield connect(node.address).namespace()
    node.reset()
