"""`LocalCluster` runs a system on this machine, with one process per member."""

import http.client
import os
import shutil
import subprocess
import tempfile
import time
import weakref
from contextlib import closing
from pathlib import Path
from typing import Self

from ._program import ProgramError, call, start_program


class LocalCluster:
    """A real cluster on free loopback ports, with temporary data and without TLS. It runs until `stop`, or until Python exits.

    Args:
        system_toml: The text of a configuration file. Its addresses are replaced, and its namespaces' own ports are dropped.
        distances: Whether messages between members are delayed by their regions' round trips.
        timeout: How many seconds to wait until every member is ready.

    Attributes:
        endpoints: The members' client addresses.
        members: The same addresses, by the members' names.
    """

    def __init__(self, system_toml: str, *, distances: bool = False, timeout: float = 60) -> None:
        plan = call("localize", system_toml=system_toml, distances=distances)
        self.members: dict[str, str] = {member["name"]: member["endpoint"] for member in plan["members"]}
        self.endpoints = list(self.members.values())
        self._arguments = {member["name"]: member["arguments"] for member in plan["members"]}
        self._directory = Path(tempfile.mkdtemp(prefix="concur-"))
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        # Tied to the class, so that it runs at exit, and a caller may keep only the endpoints.
        self._cleanup = weakref.finalize(LocalCluster, _clean_up, os.getpid(), self._processes, self._directory)
        try:
            (self._directory / "system.toml").write_text(plan["system_toml"], encoding="utf-8")
            for name in self.members:
                self.restart(name)
            self.wait_until_ready(timeout)
        except BaseException:
            self.stop()
            raise

    def kill(self, name: str) -> None:
        """Kills a member's process. Its data stays."""
        if name not in self.members:
            raise ValueError(f"there is no member {name!r}; the members are {', '.join(self.members)}")
        if process := self._processes.pop(name, None):
            _kill(process)

    def restart(self, name: str) -> None:
        """Kills a member if it runs, and starts it from its data."""
        if not self._cleanup.alive:
            raise ValueError("the cluster was stopped, and its data is deleted")
        self.kill(name)
        with (self._directory / f"{name}.log").open("ab") as log:
            # The pipe closes, and so ends the member, even if Python is killed.
            arguments = ["serve", "--config", "system.toml", "--until-stdin-ends", *self._arguments[name]]
            self._processes[name] = start_program(arguments, cwd=self._directory, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def wait_until_ready(self, timeout: float = 60) -> None:
        """Waits until every running member serves requests."""
        deadline = time.monotonic() + timeout
        for name in self._processes:
            while not _is_ready(self.members[name]):
                for other, process in self._processes.items():
                    if process.poll() is not None:
                        raise ProgramError(f"{other} ended with status {process.returncode}:\n{self.log(other)[-2000:]}")
                if time.monotonic() > deadline:
                    raise ProgramError(f"{name} is not ready after {timeout} s:\n{self.log(name)[-2000:]}")
                time.sleep(0.05)

    def log(self, name: str) -> str:
        """Returns a member's log."""
        return (self._directory / f"{name}.log").read_text(encoding="utf-8", errors="replace")

    def stop(self) -> None:
        """Ends all members, and deletes their data."""
        self._cleanup()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"LocalCluster({self.members if self._cleanup.alive else 'stopped'})"


def _is_ready(endpoint: str) -> bool:
    try:
        with closing(http.client.HTTPConnection(endpoint, timeout=5)) as connection:
            connection.request("GET", "/readyz/node")
            return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False


def _kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.communicate()


def _clean_up(owner_pid: int, processes: dict[str, subprocess.Popen[bytes]], directory: Path) -> None:
    # A forked child does not own its parent's cluster.
    if os.getpid() == owner_pid:
        while processes:
            _kill(processes.popitem()[1])
        shutil.rmtree(directory, ignore_errors=True)
