"""Scripted runs of the real protocols in the deterministic simulator, and the lessons of `concur learn`."""

from __future__ import annotations

import textwrap
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Self

from ._display import Page, to_frame
from ._program import call
from ._scenario import Zipf

if TYPE_CHECKING:
    from pandas import DataFrame

__all__ = ["Replay", "Script", "Zipf", "lessons"]


@dataclass(frozen=True)
class Script:
    """Requests and faults for a simulated cluster. Each step returns a new script, so several can share a beginning.

    Replicas are numbered from 0. If the strategy has a leader, replica 0 leads at the start.
    """

    strategy: str = "raft"
    replicas: int = 3
    _: KW_ONLY
    seed: int = 1
    steps: tuple[Mapping[str, Any], ...] = ()

    def put(self, key: str, value: object = None, *, via: int = 0, client: str | None = None, wait: bool = True) -> Self:
        """Writes a value, as text, at the replica `via`.

        Requests with the same `client` share its read token and level. With `wait`, the next step waits for the outcome, for up to 10 simulated
        seconds. After a failure that had no effect, the client retries at any replica.
        """
        return self._add("put", key=key, value=None if value is None else str(value), via=via, client=client, wait=wait)

    def get(self, key: str, *, via: int = 0, level: str = "strong", client: str | None = None, wait: bool = True) -> Self:
        """Reads at a read level. The other arguments are those of `put`."""
        return self._add("get", key=key, level=level, via=via, client=client, wait=wait)

    def crash(self, replica: int) -> Self:
        """Cuts a replica's power."""
        return self._add("crash", replica=replica)

    def restart(self, replica: int) -> Self:
        """Restarts a crashed replica from its disk."""
        return self._add("restart", replica=replica)

    def isolate(self, *replicas: int) -> Self:
        """Cuts these replicas off from the others. They still reach each other, and clients reach both sides."""
        return self._add("isolate", replicas=replicas)

    def heal(self) -> Self:
        """Restores all links."""
        return self._add("heal")

    def run(self, duration: str | timedelta) -> Self:
        """Lets simulated time pass, such as "3s" or "250ms"."""
        return self._add("run", duration=duration if isinstance(duration, timedelta) else str(duration))

    def play(self) -> Replay:
        """Runs the steps under the simulator's checkers. Raises `ValidationError` if a step is impossible."""
        return Replay(call("script", strategy=self.strategy, replicas=self.replicas, seed=self.seed, steps=self.steps))

    def _add(self, action: str, **arguments: Any) -> Self:
        return replace(self, steps=(*self.steps, {"action": action, **arguments}))


class Replay(Page):
    """A finished script. In a cell it is a player; printed, it is the transcript."""

    def __init__(self, result: Mapping[str, Any]) -> None:
        lines = (f"{time_ms:>7,.0f} ms  {caption}" for time_ms, caption, *_ in result["transcript"]["rows"])
        super().__init__(result["html"], "\n".join(textwrap.fill(line, 110, subsequent_indent=" " * 12) for line in lines))
        self._result = result

    @property
    def operations(self) -> DataFrame:
        """Each request that reached a replica, with its outcome. A retry is another row of the same `operation`."""
        return to_frame(self._result["operations"])

    @property
    def transcript(self) -> DataFrame:
        """What happened and why: `time_ms` and `caption`."""
        return to_frame(self._result["transcript"])


def lessons(strategy: str = "raft") -> dict[str, Page]:
    """Returns a strategy's lessons: "write", "failure", "election" or "conflict", "compare-write" and "read-levels"."""
    return {lesson["name"]: Page(lesson["html"], f"{lesson['title']}. {lesson['summary']}") for lesson in call("lessons", strategy=strategy)}
