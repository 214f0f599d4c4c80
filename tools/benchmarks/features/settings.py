"""`Settings` is a client profile, for the clients that cannot read one."""

import tomllib
from pathlib import Path
from typing import NamedTuple, Self

USER = "app"
PASSWORD = "secret"
KEYSPACE = "sharded"
# Long enough for the largest input on a busy machine.
TIMEOUT_SECONDS = 120


class Settings(NamedTuple):
    path: Path
    system: str
    # Each is HOST:PORT.
    endpoints: list[str]
    ca_file: Path

    @classmethod
    def load(cls, path: Path, system: str) -> Self:
        profile = tomllib.loads(path.read_text())
        return cls(path, system, [url.removeprefix("https://") for url in profile["endpoints"]], path.with_name(profile["ca_file"]))
