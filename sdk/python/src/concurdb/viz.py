"""Figures with Yellowbrick's interface: `Map(system).fit(scenario).show()`. Each draws itself in a cell, and has its numbers in `data_`."""

import copy
from collections.abc import Iterable, Iterator
from typing import Any, ClassVar, Self

from ._display import Figure as Figure
from ._display import ProgressCallback, show_progress
from ._drawing import Size, check_size
from ._program import call
from ._scenario import Scenario, encode_scenario
from ._system import System, Systems, encode_system, name_systems, spread_by_default
from .lab import NotFittedError, Scoring, Search, _choose_seed, validation_curve


class _FittedFigure(Figure):
    """A figure that is empty until `fit` computes it."""

    def __init__(
        self,
        *,
        n_seeds: int = 3,
        random_state: int | None = 1,
        progress: bool | ProgressCallback = True,
        title: str | None = None,
        size: Size | None = None,
    ) -> None:
        check_size(size)
        self.title, self.size = title, size
        self.n_seeds, self.random_state, self.progress = n_seeds, random_state, progress

    def _fit_curve(self, systems: Systems, scenario: Scenario, name: str, values: Iterable[Any], scoring: Scoring | None) -> Self:
        curve = validation_curve(systems, scenario, name, values, scoring=scoring, n_seeds=self.n_seeds, random_state=self.random_state, progress=self.progress)
        Figure.__init__(self, curve._figure)
        return self

    def __getattr__(self, name: str) -> object:
        if name in ("question_", "answer_", "svg_", "data_", "_figure"):
            raise NotFittedError(f"this {type(self).__name__} is empty: call `fit(scenario)` first")
        return object.__getattribute__(self, name)

    def __repr__(self) -> str:
        return super().__repr__() if hasattr(self, "svg_") else f"{type(self).__name__}: call `fit(scenario)` to draw it"

    def _repr_svg_(self) -> Any:
        return getattr(self, "svg_", None)

    def _repr_html_(self) -> Any:
        return super()._repr_html_() if hasattr(self, "svg_") else None


class Anomalies(_FittedFigure):
    """Simulated runs with and without the safeguards that a scenario's `needs` require."""

    def __init__(self, *, title: str | None = None, size: Size | None = None) -> None:
        super().__init__(title=title, size=size)

    def fit(self, scenario: Scenario, y: None = None) -> Self:
        """Simulates each need."""
        Figure.__init__(self, call("needs", scenario=encode_scenario(scenario))["figure"])
        return self


class ValidationCurve(_FittedFigure):
    """The score of systems as one parameter changes. `lab.validation_curve` describes the arguments."""

    def __init__(self, systems: Systems, param_name: str, param_range: Iterable[Any], *, scoring: Scoring | None = None, **options: Any) -> None:
        super().__init__(**options)
        self.systems = list(systems) if isinstance(systems, Iterator) else systems
        self.param_name, self.param_range, self.scoring = param_name, list(param_range), scoring

    def fit(self, scenario: Scenario, y: None = None) -> Self:
        """Simulates each system at each value."""
        return self._fit_curve(self.systems, scenario, self.param_name, self.param_range, self.scoring)


class Visualizer(_FittedFigure):
    """One figure of the lab's report.

    Args:
        search: A system, a list of systems, a dict that names them, or a fitted search, whose figure needs no `fit`.
        options: `title` and `size`, as `Figure` describes them. For systems, also `n_seeds`, `random_state` and `progress`, as in `lab.Search`.
    """

    _name: ClassVar[str]

    def __init__(self, search: Search | Systems, **options: Any) -> None:
        super().__init__(**options)
        self.estimator = list(search) if isinstance(search, Iterator) else search
        if isinstance(search, Search):
            self._load(search)
        elif isinstance(search, str) or not isinstance(search, System | Iterable):
            raise TypeError(f"expected a fitted lab.Search, a System or a list of systems, not {search!r}")

    def fit(self, scenario: Scenario, y: None = None) -> Self:
        """Simulates the systems as they are given; without `regions`, in the scenario's. A search is repeated for this scenario, on a copy."""
        if isinstance(self.estimator, Search):
            self._load(copy.copy(self.estimator).fit(scenario))
        else:
            self._fit_systems(self.estimator, scenario)
        return self

    def _fit_systems(self, systems: Systems, scenario: Scenario) -> None:
        with show_progress(self.progress) as on_progress:
            figure = call(
                "figure",
                on_progress,
                name=self._name,
                systems=[(name, encode_system(spread_by_default(system))) for name, system in name_systems(systems)],
                scenario=encode_scenario(scenario),
                seeds=self.n_seeds,
                seed=_choose_seed(self.random_state),
            )
        Figure.__init__(self, figure)

    def _load(self, search: Search) -> None:
        if self._name in ("crossovers", "load_curve") and not search.crossovers:
            raise ValueError(f"{type(self).__name__} needs a search with crossovers=True")
        Figure.__init__(self, search._fitted("figures")[self._name])


class Map(Visualizer):
    """The clients, the replicas and the leader of each namespace, with the median latencies. `data_` has those of `default`."""

    _name = "map"


class RoundTrips(Visualizer):
    """The round trips between the regions, with estimates marked."""

    _name = "round_trips"


class ParetoFront(Visualizer):
    """The candidates by their latency when healthy and after a failure, and by their traffic."""

    _name = "pareto_front"


class Crossovers(Visualizer):
    """The latency as one parameter of the workload changes, with a mark where the lowest line changes."""

    _name = "crossovers"


class RegionLatencies(Visualizer):
    """The mean latency of each region's clients."""

    _name = "region_latencies"


class TailLatency(Visualizer):
    """The distribution of the latency."""

    _name = "tail_latency"


class FaultTimeline(Visualizer):
    """The throughput of writes during each system's own worst failure."""

    _name = "fault_timeline"


class LossMatrix(Visualizer):
    """The losses of regions that stop reads or writes, and the longest gap between acknowledged writes after the others."""

    _name = "loss_matrix"


class LoadCurve(Visualizer):
    """The latency by the throughput."""

    _name = "load_curve"


class SequenceDiagram(Visualizer):
    """The messages of one write."""

    _name = "sequence_diagram"


class ReplicaCounts(Visualizer):
    """The latency by the number of replicas. Given systems are simulated with 3, 5 and 7 voters in their own regions."""

    _name = "replica_counts"

    def _fit_systems(self, systems: Systems, scenario: Scenario) -> None:
        self._fit_curve(systems, scenario, "replicas", (3, 5, 7), "mean")
        self._table["columns"] = ["strategy", "replicas", "mean_ms", "mean_min_ms", "mean_max_ms"]


class ReadLevels(Visualizer):
    """The latency and staleness of reads in each region."""

    _name = "read_levels"
