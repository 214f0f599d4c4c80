"""Markdown tables, and the rule that decides whether Concur is ahead."""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Any

Json = dict[str, Any]

CONCUR = "Concur"
# Concur with its default settings, where a section measures another setting.
BASELINE = "baseline"
# A smaller advantage is within the noise of these short runs.
ADVANTAGE_MIN = 1.1


def number(value: float) -> str:
    """Three significant digits."""
    if value == 0:
        return "0"
    decimals = 2 - math.floor(math.log10(float(f"{value:.3g}")))
    return f"{round(value, decimals):,.{max(decimals, 0)}f}"


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [header, ["---", *["---:"] * (len(header) - 1)], *rows])


@dataclass
class Metric:
    """One quantity, for each system and round."""

    label: str
    # "QUANTITY: WORKLOAD", for the README's sentences on where Concur is not ahead. The workload follows "for". Related metrics share one.
    topic: str
    rounds: dict[str, list[float]]
    is_higher_better: bool = False
    # The systems for which the run stopped waiting, so that the true value is higher.
    lower_bounds: list[str] = field(default_factory=list)

    @property
    def rivals(self) -> list[str]:
        return sorted(set(self.rounds) - {CONCUR, BASELINE})

    @property
    def best_rival(self) -> str:
        return sorted(self.rivals, key=self.value, reverse=self.is_higher_better)[0]

    def value(self, system: str = CONCUR) -> float:
        return median(self.rounds[system])

    def ratios(self, system: str) -> list[float]:
        return [ours / theirs for ours, theirs in zip(self.rounds[CONCUR], self.rounds[system], strict=True) if theirs]

    def is_ahead(self) -> bool:
        if not (ratios := self.ratios(self.best_rival)) or CONCUR in self.lower_bounds:
            return self.is_higher_better and self.value() > 0
        return median(ratios) >= ADVANTAGE_MIN if self.is_higher_better else median(ratios) <= 1 / ADVANTAGE_MIN

    def is_behind(self) -> bool:
        """Whether the best rival is ahead, by the same margin. If neither system is ahead, they are about equal."""
        if CONCUR in self.lower_bounds:
            return self.best_rival not in self.lower_bounds
        if not (ratios := self.ratios(self.best_rival)):
            return not self.is_higher_better and self.value() > 0
        return median(ratios) <= 1 / ADVANTAGE_MIN if self.is_higher_better else median(ratios) >= ADVANTAGE_MIN

    def value_cell(self, system: str = CONCUR) -> str:
        return ("over " if system in self.lower_bounds else "") + number(self.value(system))

    def ratio_cell(self, system: str) -> str:
        if self.lower_bounds or not (ratios := self.ratios(system)):
            return "–"
        return f"{median(ratios):.2f}" + (f" ({min(ratios):.2f}–{max(ratios):.2f})" if len(ratios) > 1 else "")


def comparison_table(title: str, metrics: Sequence[Metric]) -> str:
    systems = [CONCUR, *metrics[0].rivals]
    rows = ([metric.label, *map(metric.value_cell, systems), metric.ratio_cell(metric.best_rival) + ("" if metric.is_ahead() else " †")] for metric in metrics)
    return table([title, *systems, "ratio"], rows)
