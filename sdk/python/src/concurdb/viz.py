"""The figures of a fitted search. Each draws itself in a cell, and has its numbers in `data_`. None repeats the search."""

from typing import ClassVar

from ._display import Figure as Figure
from .lab import Search


class Visualizer(Figure):
    """One figure of a fitted search's report."""

    _name: ClassVar[str]

    def __init__(self, search: Search) -> None:
        if not isinstance(search, Search):
            raise TypeError(f"expected a fitted lab.Search, not {search!r}")
        if self._name in ("crossovers", "load_curve") and not search.crossovers:
            raise ValueError(f"{type(self).__name__} needs a search with crossovers=True")
        super().__init__(search._fitted("figures")[self._name])


class Map(Visualizer):
    """The clients, the replicas and the leader."""

    _name = "map"


class RoundTrips(Visualizer):
    """The round trips between the regions, with estimates marked."""

    _name = "round_trips"


class ParetoFront(Visualizer):
    """The candidates by their latency when healthy and after a failure, and by their traffic."""

    _name = "pareto_front"


class Crossovers(Visualizer):
    """Where another strategy becomes better."""

    _name = "crossovers"


class RegionLatencies(Visualizer):
    """The mean latency of each region's clients."""

    _name = "region_latencies"


class TailLatency(Visualizer):
    """The distribution of the latency."""

    _name = "tail_latency"


class FaultTimeline(Visualizer):
    """The throughput during the worst failure."""

    _name = "fault_timeline"


class LossMatrix(Visualizer):
    """The losses of regions that stop reads or writes."""

    _name = "loss_matrix"


class LoadCurve(Visualizer):
    """The latency by the throughput."""

    _name = "load_curve"


class SequenceDiagram(Visualizer):
    """The messages of one write."""

    _name = "sequence_diagram"


class ReplicaCounts(Visualizer):
    """The latency by the number of replicas."""

    _name = "replica_counts"


class ReadLevels(Visualizer):
    """The latency and staleness of reads in each region."""

    _name = "read_levels"
