"""Finds the `concur` program, and calls its JSON interface (docs/choose/notebooks.md)."""

import json
import math
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

from ._error import ConcurError

API_VERSION = 1
_USAGE_ERROR = 64
_HOW_TO_INSTALL = (
    "In a clone of Concur, run `cargo install --locked --path crates/concur-cli`, or install the wheel that `packaging/build` makes. "
    "CONCUR_BINARY may name a program that is not on PATH. The `concur` packages on PyPI and crates.io are unrelated projects."
)


class ProgramError(ConcurError):
    """The `concur` program is missing, is too old, or has failed."""


@dataclass(frozen=True)
class Diagnostic:
    """An error or a warning. `concur explain CODE` describes its code."""

    code: str
    severity: str
    field: str
    problem: str
    cause: str
    fix: str


class ValidationError(ConcurError, ValueError):
    """An argument is invalid, or no system meets the scenario's constraints.

    `diagnostics` has all errors; `code`, `cause` and `fix` are those of the first.
    """

    def __init__(self, diagnostics: Sequence[Diagnostic]) -> None:
        super().__init__(diagnostics)
        self.diagnostics = list(diagnostics)
        self.code, self.cause, self.fix = diagnostics[0].code, diagnostics[0].cause, diagnostics[0].fix

    def __str__(self) -> str:
        return "\n".join(f"{each.code} in {each.field}: {each.problem}\n  cause: {each.cause}\n  fix: {each.fix}" for each in self.diagnostics)


def find_program() -> str:
    """Returns the program that CONCUR_BINARY names, or else the wheel's own, or else the one on PATH."""
    from importlib import metadata  # Slow to import, and the client does not need it.

    if configured := os.environ.get("CONCUR_BINARY"):
        candidates, problem = [configured], f"CONCUR_BINARY is {configured!r}, which is not an executable file."
    else:
        # A notebook's kernel often runs without its environment's scripts on PATH.
        site = Path(__file__).parent.parent
        distributions = metadata.distributions(name="concurdb", path=[str(site)])
        recorded = [str(file.locate()) for distribution in distributions for file in distribution.files or () if file.name == "concur"]
        # `pip install --target` moves the program after it has recorded the path.
        bundled = [str(site / "bin/concur"), *recorded]
        candidates, problem = [*bundled, "concur"], "The `concur` program is not on PATH."
    for candidate in candidates:
        if program := shutil.which(candidate):
            return os.path.abspath(program)
    raise ProgramError(f"{problem} {_HOW_TO_INSTALL}")


def start_program(arguments: Sequence[str], variables: Mapping[str, str] | None = None, **options: Any) -> subprocess.Popen[bytes]:
    """Starts the program with `variables` in place of the caller's CONCUR_* variables, and in a new session, so that Ctrl-C reaches only Python."""
    program = find_program()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CONCUR_")}
    environment.update(variables or {})
    try:
        return subprocess.Popen([program, *arguments], env=environment, start_new_session=True, **options)
    except OSError as error:
        raise ProgramError(f"Cannot start {program}: {error}") from error


def call(method: str, on_progress: Callable[[int, int], object] | None = None, **params: Any) -> Any:
    """Runs one request in a new process. Any exception, including KeyboardInterrupt, ends that process."""
    with tempfile.TemporaryFile() as request, tempfile.TemporaryFile() as log:
        request.write(json.dumps({"version": API_VERSION, "method": method, "params": to_json("params", params)}).encode())
        request.seek(0)
        with start_program(["lab-api"], stdin=request, stdout=subprocess.PIPE, stderr=log) as process:
            try:
                for line in process.stdout or ():
                    match parse_json(line):
                        case {"progress": progress} if on_progress:
                            on_progress(progress["done"], progress["total"])
                        case {"result": result}:
                            return result
                        case {"error": {"diagnostics": [_, *_] as diagnostics}}:
                            raise ValidationError(parse_diagnostics(diagnostics))
                        case {"error": {"message": message}}:
                            raise ProgramError(message)
                process.wait()
            finally:
                process.kill()
        if process.returncode == _USAGE_ERROR:
            raise ProgramError(f"{find_program()} is older than this package. {_HOW_TO_INSTALL}")
        log.seek(0)
        raise ProgramError(f"{find_program()} ended with status {process.returncode} and no result. {log.read().decode(errors='replace')}")


def parse_diagnostics(records: Iterable[Mapping[str, str]]) -> list[Diagnostic]:
    return [Diagnostic(*(record[name] for name in Diagnostic.__match_args__)) for record in records]


def parse_json(line: bytes) -> Any:
    try:
        return json.loads(line)
    except ValueError:
        raise ProgramError(f"{find_program()} printed {line[:80]!r} instead of JSON. {_HOW_TO_INSTALL}") from None


def invalid_argument(name: str, value: object, fix: str) -> ValidationError:
    return ValidationError([Diagnostic("C004", "error", name, f"invalid value {value!r}", "the request cannot run with this value", fix)])


def to_json(name: str, value: Any) -> Any:
    """Converts durations, ranges and the values of NumPy and pandas. An error names the innermost key."""
    if hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f}s"
    if isinstance(value, Mapping):
        return {key: to_json(key, item) for key, item in value.items()}
    if value is None or isinstance(value, str | int) or isinstance(value, float) and math.isfinite(value):
        return value
    if isinstance(value, Sequence | Set):
        return [to_json(name, item) for item in (sorted(value) if isinstance(value, Set) else value)]
    raise invalid_argument(name, value, "pass a finite number, a string, a list or a dict")
