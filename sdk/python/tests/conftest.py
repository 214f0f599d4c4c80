import pytest

# The tests mostly wait for leases and timeouts, so more files run at once than there are cores.
WORKER_COUNT = 4


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config):
    """With pytest-xdist, the files run in parallel, unless `-n` says otherwise. A file's tests share a cluster."""
    if getattr(config.option, "numprocesses", 0) is None and not hasattr(config, "workerinput"):
        config.option.numprocesses, config.option.dist = WORKER_COUNT, "loadfile"
    return (yield)
