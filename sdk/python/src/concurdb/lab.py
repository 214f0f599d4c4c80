"""Searches for the system that serves a scenario best, and compares systems as a parameter changes."""

from __future__ import annotations

import copy
import importlib
import os
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from numbers import Real
from typing import TYPE_CHECKING, Any, Literal, Self, get_args

from ._client.messages import Duration
from ._display import Figure, Page, ProgressCallback, show_progress, to_frame
from ._error import ConcurError
from ._local import LocalCluster
from ._params import Params
from ._program import call, invalid_argument
from ._scenario import Scenario, Zipf, encode_scenario
from ._system import System, Systems, encode_system, name_systems, with_voters

if TYPE_CHECKING:
    from pandas import DataFrame

__all__ = ["NotFittedError", "Scoring", "Search", "needs", "validation_curve"]

Scoring = Literal["mean", "median", "p99", "worst-region", "throughput", "cost"]
WorkloadParameter = Literal["conflicts", "reads", "skew", "keys", "n_clients", "rate", "value_bytes"]


class NotFittedError(ConcurError, AttributeError):
    """A search's result was used before `fit`."""


@dataclass(repr=False, eq=False, kw_only=True)
class Search(Params):
    """The search of `concur lab`. Once fitted, it draws its report in a cell.

    Args:
        replicas: The numbers of voters to try; by default 3 to 5, or more if the scenario calls for them.
        strategies: The protocols to try; by default all.
        regions: The regions that may hold replicas; by default the scenario's, and the other regions of their provider.
        max_observers: The most observers of a namespace.
        baseline: Today's system. It gets a row in `ranking_`. Its volume and execution, if stated, apply to all candidates.
        scoring: The objective; by default the mean latency.
        p99_max: The highest acceptable p99 latency, such as "150ms".
        crossovers: Whether to compute the curves and their crossovers, which take most of the time.
        n_seeds: The number of seeds for the two finalists.
        random_state: The first seed, as in `concur lab --seed`. None, or a generator of NumPy, draws one.
        n_jobs: The number of threads; None and -1 use every core, and -2 all but one.
        progress: Whether to show progress, or a callback for the finished and the estimated total number of runs.
    """

    replicas: int | Sequence[int] | None = None
    strategies: Sequence[str] | None = None
    regions: Sequence[str] | None = None
    max_observers: int | None = None
    baseline: System | None = None
    scoring: Scoring | None = None
    p99_max: str | timedelta | None = None
    crossovers: bool = True
    n_seeds: int = 10
    random_state: int | None = 1
    n_jobs: int | None = None
    progress: bool | ProgressCallback = True

    def fit(self, scenario: Scenario, y: None = None) -> Self:
        """Runs the search; `y` is scikit-learn's convention. Ctrl-C stops it. Raises `ValidationError` if no candidate meets the scenario's constraints."""
        candidates = {"replicas": self.replicas, "strategies": self.strategies, "regions": self.regions, "observers": self.max_observers}
        with show_progress(self.progress) as on_progress:
            self._result = call(
                "search",
                on_progress,
                scenario=encode_scenario(scenario, objective=self.scoring, p99_max=self.p99_max, **candidates),
                baseline=None if self.baseline is None else encode_system(self.baseline),
                crossovers=self.crossovers,
                seeds=self.n_seeds,
                seed=_choose_seed(self.random_state),
                threads=max(1, (os.cpu_count() or 1) + 1 + self.n_jobs) if self.n_jobs and self.n_jobs < 0 else self.n_jobs,
            )
        return self

    @property
    def best_system_(self) -> System:
        """The recommendation for the default namespace."""
        return System(**self.best_params_)

    @property
    def best_params_(self) -> dict[str, Any]:
        """The parameters of `best_system_`."""
        return _system_params(self._fitted("best_system"))

    @property
    def within_named_regions_(self) -> System | None:
        """The best system in the scenario's own regions, if `best_system_` uses others."""
        return self._alternative("within_named_regions")

    @property
    def with_other_regions_(self) -> System | None:
        """A better system in other regions, if the scenario keeps its own because it has members or round trips."""
        return self._alternative("with_other_regions")

    @property
    def cost_(self) -> dict[str, float]:
        """The whole cluster's monthly `total` in US dollars, its parts `nodes` and `traffic`, and the `node_count` and `gigabytes`."""
        return dict(self._fitted("cost"))

    @property
    def keyspaces_(self) -> list[dict[str, Any]]:
        """The keyspaces that take the loads which one namespace cannot carry. Only `cluster_toml_` has them.

        Each has a `name`, the `namespace` whose `rate` it takes, its `shards`, its `node_count`, and the `busiest_share` of one node.
        """
        return [dict(keyspace) for keyspace in self._fitted("keyspaces")]

    @property
    def suggestions_(self) -> list[str]:
        """A namespace per region and `local_reads`, where they would pay. The search chooses neither."""
        return list(self._fitted("suggestions"))

    @property
    def best_score_(self) -> float:
        """The objective's value for `best_system_` without faults, as in the column `objective_value` of `results_`.

        It is in ms, in operations per second, or in dollars for the default namespace alone; `cost_` is for the whole cluster.
        """
        score = self._fitted("best_score")
        return float("nan" if score is None else score)

    @property
    def baseline_score_(self) -> float | None:
        """The same value for the baseline, if there is one."""
        score: float | None = self._fitted("baseline_score")
        return score

    @property
    def table_(self) -> DataFrame:
        """The verdict's table as text, with a row for each namespace. `attrs` has its `total` and the `notes` that explain its marks."""
        table = self._fitted("table")
        frame = to_frame({"columns": table["columns"], "rows": [[cell.replace("\n", "; ") for cell in row] for row in table["rows"]]})
        frame.attrs.update(total=table["total"], notes=table["notes"])
        return frame

    @property
    def answers_(self) -> dict[str, str]:
        """The lab's three questions, on consistency, residency and latency, with their answers."""
        return {item["question"]: item["answer"] for item in self._fitted("answers")}

    @property
    def headline_(self) -> str:
        """What to run: one line for the default namespace, and one for each declared namespace."""
        return "\n".join(self._fitted("headline"))

    @property
    def ranking_(self) -> DataFrame:
        """Why `best_system_` is recommended: it and its rivals, with the figures behind their `score` and the `outcome` of the rule in `reason_`.

        The figures are in ms or in dollars a month. For throughput, they are the ms that 100,000 operations take.
        """
        system_columns = ["strategy", "regions", "leader", "observers", "quorums"]
        figure_columns = ["healthy", "after_failure", "failure", "score", "outcome"]
        rows = [
            [row, ranked["name"], *(ranked["system"][name] for name in system_columns), *(ranked[name] for name in figure_columns)]
            for row, ranked in enumerate(self._fitted("ranking"), start=1)
        ]
        return to_frame({"columns": ["row", "system", *system_columns, *figure_columns], "rows": rows})

    @property
    def reason_(self) -> str:
        """The rule behind `ranking_`."""
        return str(self._fitted("reason"))

    @property
    def warnings_(self) -> list[str]:
        """The recommendation's weaknesses, and its spread over the seeds if it is near saturation."""
        return list(self._fitted("warnings"))

    @property
    def picks_(self) -> DataFrame:
        """One row for each `label`: the recommended, the simplest, the fastest and the cheapest system. Rows may have the same system."""
        system_columns = ["strategy", "regions", "leader", "observers", "quorums"]
        figure_columns = ["rank", "tolerated_failures", "mean_ms", "p99_ms", "after_ms", "monthly_cost"]
        picks = {label: pick for pick in self._fitted("picks") for label in pick["labels"]}
        rows = [
            [label, *(picks[label]["system"][name] for name in system_columns), *(picks[label][name] for name in figure_columns)]
            for label in ("recommended", "simplest", "fastest", "cheapest")
        ]
        return to_frame({"columns": ["label", *system_columns, *figure_columns], "rows": rows})

    @property
    def departures_(self) -> DataFrame:
        """One row for each departure from Raft with three voters and majorities, with its `gain` over the best system without it."""
        columns = ["kind", "description", "is_adopted", "score", "score_without", "gain"]
        return to_frame({"columns": columns, "rows": [[departure[name] for name in columns] for departure in self._fitted("departures")]})

    @property
    def verdict_(self) -> str:
        """The recommendation in sentences."""
        return "\n".join(self._fitted("verdict"))

    @property
    def results_(self) -> DataFrame:
        """One row for each simulated candidate, the recommended one first. `objective_value` is without faults, and `score` also weighs the worst."""
        return to_frame(self._fitted("results"))

    @property
    def recommendations_(self) -> DataFrame:
        """One row for each namespace. Its `monthly_cost` is that of running it alone."""
        return to_frame(self._fitted("recommendations"))

    @property
    def crossovers_(self) -> DataFrame:
        """The values of workload parameters beyond which another strategy is better."""
        return to_frame(self._fitted("crossovers"))

    @property
    def system_toml_(self) -> str:
        """The whole recommendation, as a file for `concur serve --config`."""
        return str(self._fitted("system_toml"))

    @property
    def cluster_toml_(self) -> str:
        """The same system as a node list, which is the file for `concur apply`."""
        return str(self._fitted("cluster_toml"))

    @property
    def commands_(self) -> str:
        """The commands that apply the recommendation to a running cluster."""
        return str(self._fitted("commands"))

    @property
    def report_(self) -> Page:
        """The verdict with all figures."""
        return Page(self._fitted("html"), self.verdict_)

    def concur(self, *, distances: bool = False, timeout: Duration = 60) -> LocalCluster:
        """Starts the whole recommendation, with all its namespaces, on this machine; see `LocalCluster`."""
        return LocalCluster(self.system_toml_, distances=distances, timeout=timeout)

    def __sklearn_is_fitted__(self) -> bool:
        return hasattr(self, "_result")

    def __sklearn_tags__(self) -> Any:
        return importlib.import_module("sklearn.base").BaseEstimator().__sklearn_tags__()

    def _alternative(self, key: str) -> System | None:
        return System(**_system_params(record)) if (record := self._fitted(key)) else None

    def _fitted(self, key: str) -> Any:
        if not hasattr(self, "_result"):
            raise NotFittedError("this search has no result yet: call `fit(scenario)` first")
        return self._result[key]

    def _repr_html_(self) -> str | None:
        return self.report_._repr_html_() if hasattr(self, "_result") else None


def needs() -> DataFrame:
    """Returns each `need` that a scenario can state, its `meaning`, and the cheapest read `level` and the `writes` that meet it."""
    return to_frame(call("needs", scenario=encode_scenario(Scenario()))["needs"])


def validation_curve(
    systems: Systems,
    scenario: Scenario,
    param_name: str,
    param_range: Iterable[Any],
    *,
    scoring: Scoring | None = None,
    n_seeds: int = 3,
    random_state: int | None = 1,
    progress: bool | ProgressCallback = True,
) -> Figure:
    """Simulates each system at each value of one parameter. A dict of systems names the lines.

    The parameter is any of `System` or `Scenario`, `replicas` for the number of voters, or `skew`. Two underscores select a key of a dict,
    as in `clients__tokyo` or `limits__batches_in_flight_max`.

    The figure's `data_` has the columns `system`, the parameter, `score`, `score_min` and `score_max`: the mean and the range over the seeds.
    """
    if not (values := list(param_range)):
        raise invalid_argument("param_range", values, "list the values to simulate")
    encoded = encode_scenario(scenario, objective=scoring)
    if param_name == "skew":
        # Without shared keys, a skew of 0 would give each client its own.
        encoded["tables"]["workload"].setdefault("keys", Zipf.count)

    is_numeric = all(isinstance(value, Real) and not isinstance(value, bool) for value in values)
    lines = []
    for name, system in name_systems(systems):
        line: dict[str, Any] = {"name": name, "system": encode_system(system)}
        if not is_numeric or param_name not in get_args(WorkloadParameter):
            points = (_vary(system, scenario, param_name, value) for value in values)
            line["points"] = [(encode_system(varied), encode_scenario(environment, objective=scoring)) for varied, environment in points]
        lines.append(line)

    with show_progress(progress) as on_progress:
        result = call(
            "validation_curve",
            on_progress,
            lines=lines,
            scenario=encoded,
            parameter=param_name,
            values=values if is_numeric else [_format_value(value) for value in values],
            seeds=n_seeds,
            seed=_choose_seed(random_state),
        )
    return Figure(result)


def _system_params(record: Mapping[str, Any]) -> dict[str, Any]:
    return {name: copy.copy(record[name]) for name in System().get_params() if name in record}


def _vary(system: System, scenario: Scenario, param_name: str, value: Any) -> tuple[System, Scenario]:
    """Returns the system and the scenario with one parameter changed."""
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if param_name == "replicas":
        return with_voters(system, value), scenario

    name, *keys = param_name.split("__")
    if name in system.get_params():
        return replace(system, **{name: _replace_key(getattr(system, name), keys, value)}), scenario
    if name == "clients" and keys:
        # Another spelling of a place would add clients beside its own.
        clients = encode_scenario(scenario)["tables"].get(name, {})
        place = keys[0] if keys[0] in clients else next((place for place in clients if place.casefold() == keys[0].casefold()), None)
        if place is None:
            raise invalid_argument("param_name", param_name, f"name one of the scenario's clients: {', '.join(clients)}")
        return system, replace(scenario, clients=_replace_key(clients, [place, *keys[1:]], value))
    if name in scenario.get_params():
        return system, replace(scenario, **{name: _replace_key(getattr(scenario, name), keys, value)})
    raise invalid_argument("param_name", param_name, f"use one of replicas, skew, {', '.join(scenario.get_params() | system.get_params())}")


def _replace_key(table: Any, keys: Sequence[str], value: Any) -> Any:
    if not keys:
        return value
    if not isinstance(table, Mapping | None):
        raise invalid_argument("param_name", keys[0], f"vary the whole parameter, because {table!r} is not a dict")
    table = table or {}
    return {**table, keys[0]: _replace_key(table.get(keys[0]), keys[1:], value)}


def _format_value(value: object) -> str:
    if isinstance(value, Mapping):
        value = [f"{key}={item}" for key, item in value.items()]
    return (", ".join(map(str, value)) or "none") if isinstance(value, list | tuple) else str(value)


def _choose_seed(random_state: Any) -> int:
    if hasattr(random_state, "bytes"):
        return int.from_bytes(random_state.bytes(4))
    return secrets.randbits(32) if random_state is None else random_state
