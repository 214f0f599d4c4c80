"""`Scenario` describes the clients, their workload and the failures to survive."""

from __future__ import annotations

import csv
import io
import os
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Self

from ._display import to_frame
from ._params import Params
from ._program import call

if TYPE_CHECKING:
    from pandas import DataFrame


@dataclass(frozen=True)
class Zipf:
    """`count` shared keys, of which the k-th is used in proportion to 1 / k ** `exponent`."""

    exponent: float
    count: int = 10_000


@dataclass(repr=False, eq=False)
class Scenario(Params):
    """The environment of a system. A parameter that is None has the default of a scenario file (docs/reference/lab.md).

    Args:
        clients: The weight of the clients in each city, country or cloud region, or a list of them with equal weights.
        needs: The application's needs, such as "never-sell-twice", which select the read level. `lab.needs()` lists them.
        round_trips: Milliseconds between regions: `{(a, b): ms}`, `{a: {b: ms}}`, a CSV file, or a DataFrame with a matrix or the columns from, to and rtt.
            Cloud regions have built-in values.
        reads: The share of reads, from 0 to 1.
        level: Their read level, such as "strong", "causal" or "bounded=2s".
        conflicts: The share of operations on one hot key.
        keys: The number of shared keys, or a `sim.Zipf`. By default each client has its own.
        n_clients: The number of clients, each with one request in flight. Each region gets at least one.
        rate: Operations per second, instead of `n_clients`.
        value_bytes: The size of a value.
        api: The clients' API. "etcd" and "zookeeper" imply a total order.
        survive: The failure domain whose loss must not stop the system.
        failures: Failures to simulate, such as `[{"lose": "tokyo"}]`.
        prices: US dollars for `node_month`, and for a `gigabyte` between regions.
        settings: Any other tables of a scenario file, such as `{"namespace": [...]}`. The parameters above override them.
    """

    clients: Mapping[str, float] | Sequence[str] | None = None
    _: KW_ONLY
    needs: Sequence[str] | None = None
    round_trips: Mapping[tuple[str, str], float] | Mapping[str, Mapping[str, float]] | DataFrame | str | os.PathLike[str] | None = None
    reads: float | None = None
    level: str | None = None
    conflicts: float | None = None
    keys: int | Zipf | None = None
    n_clients: int | None = None
    rate: float | None = None
    value_bytes: int | None = None
    api: Literal["etcd", "native", "zookeeper"] | None = None
    survive: Literal["zone", "region"] | None = None
    failures: Sequence[Mapping[str, Any]] | None = None
    prices: Mapping[str, float] | None = None
    settings: Mapping[str, Any] | None = None

    @classmethod
    def from_file(cls, path: str | os.PathLike[str]) -> Self:
        """Reads a scenario file of `concur lab` into `settings`."""
        return cls(settings=tomllib.loads(Path(path).read_text(encoding="utf-8-sig")))

    def requirements(self) -> DataFrame:
        """Returns each `namespace` with a sentence on its `consistency` and one on its `residency`."""
        return to_frame(call("needs", scenario=encode_scenario(self))["requirements"])


def encode_scenario(scenario: Scenario, **candidates: Any) -> dict[str, Any]:
    if not isinstance(scenario, Scenario):
        raise TypeError(f"expected a Scenario, not {scenario!r}")
    tables = dict(scenario.settings or {})
    workload = {name: getattr(scenario, name) for name in ("needs", "reads", "level", "conflicts", "keys", "rate", "value_bytes", "api")}
    if isinstance(scenario.keys, Zipf):
        workload.update(keys=scenario.keys.count, skew=scenario.keys.exponent)
    elif scenario.keys is not None:
        workload["skew"] = 0
    if scenario.n_clients is not None and scenario.rate is None:
        workload["rate"] = 0  # A rate in `settings` would override the clients.
    for name, values in ("workload", {**workload, "clients": scenario.n_clients}), ("candidates", {**candidates, "survive": scenario.survive}):
        tables[name] = {**tables.get(name, {}), **{key: value for key, value in values.items() if value is not None}}
    if isinstance(scenario.clients, Iterator):
        scenario.clients = list(scenario.clients)  # The next use would find no clients.
    if (clients := scenario.clients) is not None:
        tables["clients"] = dict(clients.items()) if hasattr(clients, "items") else dict.fromkeys([clients] if isinstance(clients, str) else clients, 1)
    if scenario.failures is not None:
        tables["failure"] = scenario.failures
    if scenario.prices is not None:
        tables["prices"] = {**tables.get("prices", {}), **scenario.prices}
    return {"tables": tables, "round_trips": _encode_round_trips(scenario.round_trips)}


def _encode_round_trips(table: Any) -> dict[str, str] | None:
    if table is None:
        return None
    if isinstance(table, str | os.PathLike):
        return {"file": os.path.abspath(table)}
    if hasattr(table, "to_csv"):
        # A numeric index only counts the rows.
        return {"csv": table.to_csv(index=table.index.dtype.kind not in "iu")}
    if isinstance(table, Mapping) and all(isinstance(row, Mapping) for row in table.values()):
        table = {(a, b): ms for a, row in table.items() for b, ms in row.items()}
    if not isinstance(table, Mapping) or not all(isinstance(pair, tuple) and len(pair) == 2 for pair in table):
        raise TypeError("round_trips must be a DataFrame, the path of a CSV file, or a dict such as {('paris', 'tokyo'): 220}")
    text = io.StringIO()
    csv.writer(text).writerows([("from", "to", "rtt"), *((*pair, ms) for pair, ms in table.items())])
    return {"csv": text.getvalue()}
