#!/usr/bin/env python3
"""Types the embedding guide's commands for the example scheduler on five nodes, and compares their output with the guide's comments.

Python then submits jobs while their namespace moves and a member is killed, and each job must exist once.
Its argument is the `concur` program, beside which `scheduler` must be built.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import urllib.request
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tools/testkit"))
from testkit import free_port, in_background, wait_for  # noqa: E402

EXAMPLE = ROOT / "examples/scheduler"
WEBHOOK_PORT = "8000"
BATCH_SIZE = 200
SCRIPT_SECONDS_MAX = 600


class ExampleCopy:
    """A copy of the example, with free ports. The guide's background jobs share its shell's process group."""

    def __init__(self, program: Path, directory: Path) -> None:
        self.directory = directory
        shutil.copytree(EXAMPLE, directory, dirs_exist_ok=True, ignore=shutil.ignore_patterns("target", "*.concur"))
        config = (EXAMPLE / "cluster.toml").read_text()
        self.ports = {port: str(free_port()) for port in [WEBHOOK_PORT, *re.findall(r':(\d+)"', config)]}
        (directory / "cluster.toml").write_text(self.with_free_ports(config))

        self.first_node = self.with_free_ports("127.0.0.1:2379")
        self.environment = {"PATH": f"{program.parent}:{os.environ['PATH']}", "CONCUR_ENDPOINTS": self.first_node, "CONCUR_TIMEOUT": "30"}
        self.log = directory / "output"

    def with_free_ports(self, text: str) -> str:
        return re.sub(r"\b\d{4,5}\b", lambda port: self.ports.get(port[0], port[0]), text)

    def start(self, command: list[str]) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log:
            return subprocess.Popen(command, cwd=self.directory, env=self.environment, stdout=log, stderr=log, start_new_session=True)

    def members(self) -> dict[str, str]:
        """The client URL of each member of `jobs`."""
        location = post(f"http://{self.first_node}/v3/concur/admin/locate", {"namespace": "jobs"})
        return {member["name"]: member["client_url"] for member in location["members"]}


def post(url: str, body: object) -> Any:
    with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=60) as response:
        return json.load(response)


def read_guide_script() -> str:
    guide = (ROOT / "docs/build/embedding.md").read_text()
    sections = guide[guide.index("### Run five processes") : guide.index("### Restrict callers")]
    for language, file in (("toml", "cluster.toml"), ("python", "submit.py")):
        (quotation,) = re.findall(rf"```{language}\n(.*?)```", sections, re.DOTALL)
        assert quotation in (EXAMPLE / file).read_text(), f"{file} lacks:\n{quotation}"

    script = "".join(re.findall(r"```sh\n(.*?)```", sections, re.DOTALL))
    script = re.sub(r"^cargo build.*\n", "", script)
    # A loaded machine may need longer.
    script = script.replace("sleep 3", "until grep -q 'attempt 1 Queued' output; do sleep 0.2; done")
    return script.replace("& done", "& echo $! > $name.pid; done")


def check_guide_output(example: ExampleCopy, script: str) -> None:
    comments = re.findall(r" # (.*)", script)
    for expected in [re.split(r",?…|, and ", comment)[0] for comment in comments] + ["GET /?job=1&state=Done&effect="]:
        wait_for(f"the output {expected}", lambda text=expected: text in example.log.read_text())
    assert re.search(r'\{"events":\[.*"task":"crop"', example.log.read_text()), "the events lack the submitted job"
    print("ok: the guide's commands print what it shows", flush=True)


def check_jobs_through_faults(example: ExampleCopy) -> None:
    old_members = list(example.members())
    assert len(old_members) == 3, old_members
    victim = next(name for name in old_members if name != "n1")
    new_members = [name for name in ("n1", "n2", "n3", "n4", "n5") if name not in old_members] + [victim]

    tasks: list[str] = []
    are_faults_over = threading.Event()

    def submit_batch() -> None:
        batch = [f"task-{len(tasks) + number}" for number in range(BATCH_SIZE)]
        assert example.start([sys.executable, "submit.py", *batch]).wait(SCRIPT_SECONDS_MAX) == 0, "Python has failed"
        tasks.extend(batch)

    def submit_during_faults() -> None:
        while not are_faults_over.is_set():
            submit_batch()

    submissions = in_background(submit_during_faults)
    try:
        wait_for("Python to submit jobs", lambda: "job 10 is Queued" in example.log.read_text())
        move = example.start(["concur", "namespace", "set", "jobs", "--members", ",".join(new_members)])
        assert move.wait(SCRIPT_SECONDS_MAX) == 0, "the move has failed"
        wait_for("the namespace to move", lambda: set(example.members()) == set(new_members))
        os.kill(int((example.directory / f"{victim}.pid").read_text()), signal.SIGKILL)
    finally:
        are_faults_over.set()
    submissions.result()
    submit_batch()

    jobs, _ = post(f"{example.members()[new_members[0]]}/v3/concur/machine/jobs/query", None)["answer"]
    assert [job["task"] for job in jobs] == ["crop", "rotate", "sharpen", *tasks], "a job is missing or repeated"
    print(f"ok: Python has submitted {len(tasks)} jobs once each, through a move and a kill", flush=True)


def main() -> None:
    script = read_guide_script()
    with tempfile.TemporaryDirectory(prefix="concur-scheduler-") as directory:
        example = ExampleCopy(Path(sys.argv[1]).absolute(), Path(directory))
        shell = example.start(["bash", "-e", "-o", "pipefail", "-c", example.with_free_ports(script)])
        try:
            assert shell.wait(SCRIPT_SECONDS_MAX) == 0, "a command of the guide has failed"
            check_guide_output(example, script)
            check_jobs_through_faults(example)
        except BaseException:
            print(example.log.read_text()[-8000:], file=sys.stderr)
            raise
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


if __name__ == "__main__":
    main()
