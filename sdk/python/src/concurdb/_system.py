"""`System` is one choice of protocol, placement and quorums, which can be validated, simulated and run."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import TYPE_CHECKING, Any, Literal

from ._display import to_frame
from ._local import LocalCluster
from ._params import Params
from ._program import Diagnostic, call, parse_diagnostics
from ._scenario import Scenario, encode_scenario

if TYPE_CHECKING:
    from pandas import DataFrame


@dataclass(repr=False)
class System(Params):
    """A replicated system.

    Args:
        strategy: The protocol: "raft", "multipaxos", "zab", "paxos", "mencius", "fastpaxos" or "epaxos".
            The first three have a variant with direct votes, such as "raft-direct".
        regions: The region or zone of each voter. The default, three voters on one site, is enough to validate and run it.
        leader: The leader's region, by default the first. Leaderless strategies ignore it.
        observers: The regions of replicas that serve reads and do not vote.
        order: Whether writes are ordered totally or per key. By default, the strategy and the scenario decide.
        quorums: Sizes such as `{"prepare": 4, "accept": 2}`, or `{"by": "region"}`.
        volume: Whether proposals go to all voters, or to the nearest quorum first.
        execution: Whether a write is acknowledged on commit, or once every connected member has applied it.
        quorum_size: The number of voters and observers. The voters take `regions` in turn, or by default the scenario's regions.
        decision_making: Another name for `strategy`.
        lead: The preferred leaders in order, instead of `leader`.
        members: Members with names and addresses. `observers` and `lead` then name members, and `regions` is a table of regions.

    The other parameters are also fields of Rust's `System`. They take the values of a configuration file (docs/reference/configuration.md), such as
    `timeouts={"election": "2s"}`, and override the scenario's `settings`.
    """

    strategy: str = "raft"
    regions: Sequence[str] | Mapping[str, Mapping[str, str]] = ("local", "local", "local")
    _: KW_ONLY
    leader: str | None = None
    observers: Sequence[str] | None = None
    order: Literal["total", "per-key"] | None = None
    quorums: Mapping[str, int | str] | None = None
    volume: Literal["broadcast", "thrifty"] | None = None
    execution: Literal["on-commit", "everywhere"] | None = None
    quorum_size: int | None = None
    decision_making: str | None = None
    lead: Sequence[str] | None = None
    members: Sequence[Mapping[str, Any]] | None = None
    network: Mapping[str, str] | None = None
    peer_management: Literal["static", "dynamic"] | None = None
    share: int | None = None
    links: Sequence[Mapping[str, Any]] | None = None
    namespaces: Sequence[Mapping[str, Any]] | None = None
    etcd_namespace: str | None = None
    data_dir: str | os.PathLike[str] | None = None
    cluster_token: str | None = None
    timeouts: Mapping[str, Any] | None = None
    limits: Mapping[str, Any] | None = None
    goals: Mapping[str, Any] | None = None
    insecure: bool | None = None
    security: Mapping[str, Any] | None = None

    def validate(self, scenario: Scenario | None = None) -> Validation:
        """Returns the system's fault tolerance. Raises `ValidationError` if it is unsafe, or misses a goal of the scenario."""
        result = self._call("validate", scenario or Scenario())
        result["warnings"] = parse_diagnostics(result["warnings"])
        return Validation(*(result[name] for name in Validation.__match_args__))

    def predict(self, scenario: Scenario) -> DataFrame:
        """Returns `region`, `write_ms` and `read_ms` for each region in the order of the scenario's clients, from the round trips alone."""
        table = self._call("predict", scenario)
        positions = {region: position for position, region in enumerate(encode_scenario(scenario)["tables"].get("clients", ()))}
        table["rows"].sort(key=lambda row: (positions.get(row[0], len(positions)), row[0]))
        return to_frame(table)

    def simulate(self, scenario: Scenario, seed: int = 1) -> Simulation:
        """Runs the real protocol under the scenario's workload, without faults. The same seed gives the same result."""
        return Simulation(self._call("simulate", scenario, seed=seed))

    def to_toml(self, scenario: Scenario | None = None) -> str:
        """Returns a file for `concur serve --config`."""
        return str(self._call("validate", scenario or Scenario())["system_toml"])

    def concur(self, scenario: Scenario | None = None, *, distances: bool = False, timeout: float = 60) -> LocalCluster:
        """Starts a real cluster on this machine; see `LocalCluster`. A scenario adds its round trips, settings and namespaces."""
        return LocalCluster(self.to_toml(scenario), distances=distances, timeout=timeout)

    def _call(self, method: str, scenario: Scenario, **params: Any) -> Any:
        return call(method, system=encode_system(self), scenario=encode_scenario(scenario), **params)

    def __repr__(self) -> str:
        params = (repr(value) if name == "strategy" else f"{name}={value!r}" for name, value in encode_system(self).items())
        return f"System({', '.join(params)})"


@dataclass(frozen=True)
class Validation:
    """The fault tolerance of a valid system. It stops if any of `critical_regions` is lost."""

    voters: int
    quorum: int
    failures_survived: int
    critical_regions: list[str]
    warnings: list[Diagnostic]


class Simulation:
    """One simulated run. Its latencies are weighted by the regions' shares of the clients, and `throughput` is in operations per second.

    `monthly_cost` is in US dollars.
    """

    def __init__(self, result: Mapping[str, Any]) -> None:
        self.mean_ms, self.median_ms, self.p99_ms, self.throughput = (
            float("nan" if result[name] is None else result[name]) for name in ("mean_ms", "median_ms", "p99_ms", "throughput")
        )
        self.monthly_cost: float | None = result.get("monthly_cost")
        self._samples = result["samples"]

    @property
    def samples(self) -> DataFrame:
        """Each operation's `region`, `operation`, `latency_ms` and `weight`. Near clients send more, so statistics across regions need the weights."""
        return to_frame(self._samples)

    def __repr__(self) -> str:
        return f"Simulation(mean_ms={self.mean_ms:.1f}, median_ms={self.median_ms:.1f}, p99_ms={self.p99_ms:.1f}, throughput={self.throughput:.0f})"


Systems = System | Iterable[System] | Mapping[str, System]


def encode_system(system: System) -> dict[str, Any]:
    if not isinstance(system, System):
        raise TypeError(f"expected a System, not {system!r}")
    params = {name: value for name, value in system.get_params().items() if value is not None}

    # These two defaults give way to other parameters.
    if system.decision_making is not None and system.strategy == System.strategy:
        del params["strategy"]
    if (system.quorum_size is not None or system.members) and _has_default_regions(system):
        del params["regions"]
    return params


def spread_by_default(system: System) -> System:
    """Moves the default three voters from their one site to the scenario's regions."""
    is_unplaced = _has_default_regions(system) and system.quorum_size is None and not system.members
    return with_voters(system, len(system.regions)) if is_unplaced else system


def with_voters(system: System, count: int) -> System:
    observers = [system.observers] if isinstance(system.observers, str) else system.observers or ()
    return replace(system, quorum_size=count + len(observers))


def _has_default_regions(system: System) -> bool:
    return isinstance(system.regions, tuple) and system.regions == System.regions


def name_systems(systems: Systems) -> list[tuple[str, System]]:
    """Names each system after its strategy, and also after its leader and size if it shares the strategy. A dict has its own names."""
    if isinstance(systems, Mapping):
        return list(systems.items())
    listed = [systems] if isinstance(systems, System) else list(systems)
    strategies = [encode_system(system).get("decision_making", system.strategy) for system in listed]

    named = []
    for name, system in zip(strategies, listed, strict=True):
        if strategies.count(name) > 1:
            name += f" in {system.leader}" if system.leader else ""
            name += f" of {system.quorum_size}" if system.quorum_size else ""
        named.append((name, system))
    return named
