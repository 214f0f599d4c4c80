"""Checks that a history of appends to lists is strictly serializable.

Each operation appends its own id, so a key's final list orders its writers, and the length of a read places the reader among them.
"""

import bisect
import graphlib
import itertools
import math
from dataclasses import dataclass, field


@dataclass
class Operation:
    id: int
    started_at: float
    ended_at: float = math.inf
    # None if the outcome is unknown.
    is_applied: bool | None = None
    # The lists that it read or compared, by key.
    reads: dict = field(default_factory=dict)
    appends: list = field(default_factory=list)


def find_cycle(history, final_lists):
    """Returns a description of a cycle of dependencies, or None. Other anomalies fail an assertion."""
    operations = {operation.id: operation for operation in history if took_effect(operation, final_lists)}
    edges = {}
    for key, writers in final_lists.items():
        assert all(writer in operations and key in operations[writer].appends for writer in writers), f"{key} has an element that nobody appended"
        edges |= dict.fromkeys(itertools.pairwise(writers), f"write-write on {key}")
    for operation in operations.values():
        for key, seen in operation.reads.items():
            writers = final_lists[key]
            assert seen == writers[: len(seen)], f"{operation} has read no prefix of {writers}"
            if seen:
                edges[seen[-1], operation.id] = f"write-read on {key}"
            if len(seen) < len(writers) and writers[len(seen)] != operation.id:
                edges[operation.id, writers[len(seen)]] = f"read-write on {key}"
    graph = graphlib.TopologicalSorter()
    for earlier, later in [*edges, *real_time_edges(operations.values())]:
        graph.add(later, earlier)
    try:
        graph.prepare()
    except graphlib.CycleError as error:
        return "; ".join(f"{edge[0]}: {edges.get(edge, 'real time')}" for edge in itertools.pairwise(error.args[1]) if edge[0] in operations)
    return None


def took_effect(operation, final_lists):
    counts = {final_lists[key].count(operation.id) for key in operation.appends}
    assert counts in (set(), {0}, {1}), f"{operation} was applied in part, or twice"
    assert not counts or operation.is_applied in (None, counts == {1}), f"{operation} has reported the wrong outcome"
    return operation.is_applied or counts == {1}


def real_time_edges(operations):
    """A chain of the instants at which operations end keeps the number of edges linear."""
    ends = sorted({("end", operation.ended_at) for operation in operations})
    yield from itertools.pairwise(ends)
    for operation in operations:
        yield operation.id, ("end", operation.ended_at)
        if earlier_count := bisect.bisect_left(ends, ("end", operation.started_at)):
            yield ends[earlier_count - 1], operation.id
