"""Finding the program, saving files, and running local clusters."""

import os
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest
from concurdb import ConcurError, ProgramError, Scenario, System, ValidationError, lab
from concurdb._display import Page
from concurdb._program import find_program

from testkit import TIMEOUT_SECONDS


def run_client(endpoint, *arguments):
    return subprocess.check_output([find_program(), *arguments, "--endpoints", endpoint, "--timeout", str(TIMEOUT_SECONDS)], text=True)


@pytest.mark.slow
def test_source_install_uses_the_path_and_explains_a_missing_program(tmp_path):
    subprocess.check_call([sys.executable, "-m", "pip", "install", "-q", "--target", tmp_path, Path(__file__).parents[2]])
    # -S hides this environment's packages, including pandas.
    command = [sys.executable, "-S", "-c", "from concurdb import *; print(System().validate().quorum); System().predict(Scenario())"]
    missing, found = (subprocess.run(command, cwd=tmp_path, env={"PATH": path}, capture_output=True, text=True) for path in ("", Path(find_program()).parent))
    assert "not on PATH" in missing.stderr and "cargo install" in missing.stderr
    assert found.stdout == "2\n" and "pip install pandas" in found.stderr


@pytest.mark.slow
def test_wheel_keeps_its_program_in_a_target_directory(tmp_path):
    wheel = subprocess.check_output([Path(__file__).parents[4] / "packaging/wheel", "/bin/sh", tmp_path], text=True).strip()
    subprocess.check_call([sys.executable, "-m", "pip", "install", "-q", "--no-deps", "--target", tmp_path, wheel])
    command = [sys.executable, "-c", "import concurdb; print(concurdb._program.find_program())"]
    assert subprocess.check_output(command, cwd=tmp_path, env={"PATH": ""}, text=True) == f"{tmp_path}/bin/concur\n"


def test_saving_replaces_a_file_whole_and_writes_through_links(tmp_path):
    path, link = tmp_path / "page.html", tmp_path / "link.html"
    link.symlink_to(path)
    Page("old", "").save(link)
    path.chmod(0o600)
    with path.open() as reader:
        Page("new", "").save(path)
        assert (reader.read(), link.read_text()) == ("old", "new")
    assert path.stat().st_mode & 0o777 == 0o600 and len(os.listdir(tmp_path)) == 2


@pytest.mark.parametrize(("script", "fragment"), [("exit 64", "older than"), ("echo hello", "instead of JSON"), ("echo oops >&2; exit 9", "9.*oops")])
def test_wrong_program_is_reported(script, fragment, tmp_path, monkeypatch):
    program = tmp_path / "concur"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    monkeypatch.setenv("CONCUR_BINARY", str(program))
    with pytest.raises(ProgramError, match=fragment):
        System().validate()


def test_cluster_survives_a_kill_and_leaves_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("CONCUR_DATA_DIR", str(tmp_path / "unrelated"))
    with System("zab", ["a", "b", "c"], observers=["d"]).concur(timeout=TIMEOUT_SECONDS) as cluster:
        name, endpoint = list(cluster.members.items())[2]
        cluster.kill(name)
        run_client(cluster.endpoints[3], "put", "hello", "world")
        cluster.restart(name)
        cluster.wait_until_ready(TIMEOUT_SECONDS)
        assert "world" in run_client(endpoint, "get", "hello")
    assert not os.listdir(tmp_path)


@pytest.mark.slow
def test_recommendation_runs_with_its_namespaces_and_distances():
    pings = {("a", "b"): 200, ("a", "c"): 200, ("b", "c"): 200}
    scenario = Scenario("a", round_trips=pings, n_clients=1, settings={"namespace": [{"name": "orders"}]})
    search = lab.Search(replicas=3, strategies=["raft"], crossovers=False, n_seeds=1).fit(scenario)
    assert list(search.recommendations_.namespace) == ["default", "orders"]
    with search.concur(distances=True, timeout=TIMEOUT_SECONDS) as cluster:
        start = time.monotonic()
        run_client(cluster.endpoints[0], "put", "hello", "world", "--namespace", "orders")
        assert time.monotonic() - start >= 0.2


def test_members_end_when_python_is_killed(tmp_path):
    code = "import concurdb; print(*concurdb.System('raft', ['a']).concur().endpoints, flush=True); input()"
    options = {"env": {**os.environ, "TMPDIR": str(tmp_path)}, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", code], **options) as python:
        host, port = python.stdout.readline().split(":")
        socket.create_connection((host, int(port))).close()
        python.kill()
    deadline = time.monotonic() + TIMEOUT_SECONDS
    with pytest.raises(ConnectionError):
        while time.monotonic() < deadline:
            socket.create_connection((host, int(port))).close()
            time.sleep(0.05)


def test_comparison_names_its_leader_and_refuses_an_unknown_strategy():
    system = System(regions=["ireland", "tokyo", "virginia"])
    comparison = system.compare(["raft", "epaxos"])
    assert str(comparison).splitlines()[1].split()[:2] == ["raft", "virginia"]
    assert comparison.data_.query("region == 'tokyo'").write_ms.round().tolist() == [223, 152]
    assert system.set_params(leader="ireland").compare("raft").data_.write_ms.round().max() == 275

    assert "No latency is predicted" in str(System().compare("raft"))
    with pytest.raises(ValidationError, match="did you mean `virginia`"):
        System(regions=["virgina", "ireland", "ohio"]).compare("raft")
    with pytest.raises(ValidationError, match="epaxos"):
        system.compare(["gossip"])


@pytest.mark.parametrize("params", [{"data_dir": "kept"}, {"members": [{"name": "n1", "peer": "127.0.0.1:1"}]}])
def test_system_that_would_keep_its_data_is_not_started_as_a_trial(params):
    with pytest.raises(ValueError, match="temporary=True"):
        System(**params).concur()


def test_local_cluster_is_temporary_on_request_and_kills_by_region():
    with System(regions=["tokyo"], data_dir="kept").concur(timeout=TIMEOUT_SECONDS, temporary=True) as cluster:
        cluster.kill("tokyo")
        with pytest.raises(ValueError, match="restart"):
            cluster.store_at("tokyo")


def test_local_cluster_finds_stores_by_region_and_switches():
    with System(regions=["ireland", "tokyo", "tokyo"]).concur(timeout=TIMEOUT_SECONDS) as cluster:
        cluster.store_at("tokyo").put("hello", "world")
        for _ in range(2):
            cluster.switch("epaxos")
        assert "epaxos" in run_client(cluster.endpoints[0], "namespace", "list")

        cluster.kill("n1-tokyo")
        assert cluster.store_at("Tokyo").get("hello").value == b"world"
        with pytest.raises(ValueError, match="restart"):
            cluster.store_at("n1-tokyo")
        with pytest.raises(ValueError, match="n1-tokyo, n2-tokyo, n3-ireland"):
            cluster.store_at("ohio")
        with pytest.raises(ConcurError, match="gossip"):
            cluster.switch("gossip")
