"""The README's sentences on the results in which a rival is ahead of Concur, or about equal to it."""

from collections.abc import Iterable, Sequence

from tables import Metric

# For each quantity, its workloads.
Topics = dict[str, list[str]]

# What a rival does if it is ahead in a quantity.
ADVANTAGES = {
    "CPU time": "uses less CPU time",
    "disk space": "needs less disk space",
    "disk writes": "writes less to disk",
    "duration": "takes less time",
    "heap size": "has a smaller live heap",
    "median latency": "has a lower median latency",
    "memory": "uses less memory",
    "p99 latency": "has a lower p99 latency",
    "throughput": "has a higher throughput",
}


def group_by_quantity(metrics: Iterable[Metric]) -> Topics:
    topics: Topics = {}
    for topic in dict.fromkeys(metric.topic for metric in metrics):
        quantity, workload = topic.split(": ")
        topics.setdefault(quantity, []).append(workload)
    return topics


def join_nouns(nouns: Sequence[str]) -> str:
    *first, last = nouns
    return f"{', '.join(first)} and {last}" if first else last


def join_clauses(clauses: Sequence[str]) -> str:
    """Joins with a comma before "and", because a clause may contain an "and" of its own."""
    *first, last = clauses
    return f"{', '.join(first)}, and {last}" if first else last


def describe_rival(rival: str, metrics: Sequence[Metric]) -> str:
    """Up to two sentences: where the rival is ahead, and where it is about equal."""
    losses = [metric for metric in metrics if metric.is_behind()]
    lost_topics = {metric.topic for metric in losses}
    ties = [metric for metric in metrics if not metric.is_ahead() and metric.topic not in lost_topics]

    sentences = []
    if losses:
        advantages = [f"{ADVANTAGES[quantity]} for {join_nouns(workloads)}" for quantity, workloads in group_by_quantity(losses).items()]
        sentences.append(f"{rival} {join_clauses(advantages)}.")
    if ties:
        subject = "The two" if losses else f"Concur and {rival}"
        quantities = [f"in {quantity} for {join_nouns(workloads)}" for quantity, workloads in group_by_quantity(ties).items()]
        sentences.append(f"{subject} are about equal {join_clauses(quantities)}.")
    return " ".join(sentences)


def describe_shortfalls(metrics: Iterable[Metric]) -> list[str]:
    """One paragraph for each rival that Concur does not beat in every result."""
    by_rival: dict[str, list[Metric]] = {}
    for metric in metrics:
        by_rival.setdefault(metric.best_rival.split()[0], []).append(metric)
    paragraphs = (describe_rival(rival, results) for rival, results in by_rival.items())
    return [paragraph for paragraph in paragraphs if paragraph]
