"""The results of features/run.py: how far each is behind its baseline, and their table."""

from collections.abc import Sequence

from tables import Json, number, table

INTERFACES = {"rust": "Rust", "python": "Python", "go": "Go", "json": "JSON", "command": "command line", "zookeeper": "ZooKeeper"}
# Shorter durations depend more on the disk and the relay than on the system.
DURATION_MS_MIN = 100


def quantities(cost: Json) -> dict[str, float]:
    values = {}
    if "client_cpu_ms" in cost:
        values["CPU"] = cost["client_cpu_ms"] + cost["server_cpu_ms"]
        values["client's CPU"] = cost["client_cpu_ms"]
    if "duration_ms" in cost:
        values["duration"] = max(cost["duration_ms"], DURATION_MS_MIN)
    if "round_trips" in cost:
        # A ratio needs a divisor.
        values["round trips"] = max(cost["round_trips"], 1)
        values["connections"] = max(cost["connections"], 1)
    return values


def gap(result: Json) -> tuple[float, str]:
    """The highest ratio to the baseline, and its quantity."""
    ours, theirs = quantities(result["cost"]), quantities(result["baseline_cost"])
    return max(((ours[name] / theirs[name], name) for name in ours if theirs.get(name)), default=(0, ""))


def format_pair(result: Json, key: str) -> str:
    def format_value(cost: Json) -> str:
        if key not in cost:
            return "–"
        if key.endswith("_ms"):
            return number(cost[key])
        return f"{cost[key]}{'+' * cost['is_lower_bound']}"

    return f"{format_value(result['cost'])}/{format_value(result['baseline_cost'])}" if key in result["cost"] else "–"


def format_results(results: Sequence[Json]) -> str:
    columns = {
        "client's CPU, ms": "client_cpu_ms",
        "servers' CPU, ms": "server_cpu_ms",
        "duration, ms": "duration_ms",
        "round trips": "round_trips",
        "connections": "connections",
    }
    columns = {title: key for title, key in columns.items() if any(key in result["cost"] for result in results)}
    rows = []
    for result in results:
        size = f", {result['size']:,} {result['dimension']}" if result["dimension"] else ""
        ratio, _ = gap(result)
        cells = [format_pair(result, key) for key in columns.values()]
        rows.append([f"`{result['feature']}`{size}", INTERFACES[result["interface"]], result["baseline"], *cells, number(ratio) if ratio else "–"])
    return table(["Concur/baseline", "interface", "baseline", *columns, "gap"], rows)
