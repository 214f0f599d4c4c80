"""`Plan` describes how a running cluster differs from a system."""

import html
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Self

from ._error import ConcurError


@dataclass(frozen=True)
class Difference:
    """A key of the configuration file, with its value in the cluster and in the system. Both are texts for people to read."""

    key: str
    before: str
    after: str


@dataclass(frozen=True)
class PlannedChange:
    """The change of one region, namespace, keyspace or route. `subject` names it, such as `namespace orders`."""

    subject: str
    differences: list[Difference]
    steps: list[str]


@dataclass(frozen=True, repr=False)
class Plan:
    """The differences between a cluster and a system. It prints as `concur diff` does.

    Attributes:
        has_differences: Whether a change, a restart or a difference between the nodes remains.
        changes: What `System.apply` would change, in order.
        consents: The consents that those changes need, as `allow` takes them.
        unmanaged: The namespaces, keyspaces and routes that the system omits. They stay as they are.
        node_differences: How the nodes differ from the system's members, with remedies.
        restarts: The settings that only a restart changes, for each node that needs one.
        details: The whole output of `concur diff -o json`, which also has the placement and latencies before and after each change.
    """

    has_differences: bool
    changes: list[PlannedChange]
    consents: list[str]
    unmanaged: list[str]
    node_differences: list[str]
    restarts: dict[str, list[Difference]]
    details: Mapping[str, Any]

    @classmethod
    def _from_json(cls, plan: Mapping[str, Any]) -> Self:
        changes = [PlannedChange(change["subject"], _parse_differences(change["differences"]), change["steps"]) for change in plan["changes"]]
        restarts = {restart["node"]: _parse_differences(restart["settings"]) for restart in plan["restarts"]}
        return cls(plan["has_differences"], changes, plan["consents"], plan["unmanaged"], plan["node_differences"], restarts, plan)

    @property
    def steps(self) -> list[str]:
        """The steps of all changes, in order."""
        return [step for change in self.changes for step in change.steps]

    def __repr__(self) -> str:
        return str(self.details["text"]).rstrip("\n")

    def _repr_html_(self) -> str:
        return f"<pre>{html.escape(repr(self))}</pre>"


class ConsentRequired(ConcurError):
    """`plan` widens residency, lowers fault tolerance or affects clients. To proceed, add the missing `consents` to `allow`."""

    def __init__(self, consents: Sequence[str], plan: Plan) -> None:
        super().__init__(consents, plan)
        self.consents = list(consents)
        self.plan = plan

    def __str__(self) -> str:
        return f"the plan needs consent; review it, and add {self.consents} to `allow`\n\n{self.plan}"


def _parse_differences(records: Sequence[Mapping[str, Any]]) -> list[Difference]:
    return [Difference(record["key"], record["from"] or "", record["to"] or "") for record in records]
