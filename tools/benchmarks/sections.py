"""Turns each section's report into blocks of Markdown."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import product
from statistics import mean, median

from charts import Ranges, bar_chart, line_chart, range_chart
from feature_table import format_results, gap
from tables import ADVANTAGE_MIN, BASELINE, CONCUR, Json, Metric, comparison_table, number, table

# Each system's load reports for one case, in round order.
Runs = dict[str, list[Json]]
# For each floor and system, the median and the p99. All are in milliseconds.
Latencies = dict[float, dict[str, tuple[float, float]]]

WORST_ROW_COUNT = 10
RATE, P50, P99, CPU, MEMORY = "operations/s", "median latency, ms", "p99 latency, ms", "server CPU per operation, µs", "memory per member, MiB"
# A quantity's name in a sentence, and its value in a load report.
QUANTITIES: dict[str, tuple[str, Callable[[Json], float]]] = {
    RATE: ("throughput", lambda run: run["throughput"]),
    P50: ("median latency", lambda run: run["latency"]["p50_us"] / 1000),
    P99: ("p99 latency", lambda run: run["latency"]["p99_us"] / 1000),
    CPU: ("CPU time", lambda run: run["servers"]["cpu_us_per_op"]),
    MEMORY: ("memory", lambda run: mean(run["servers"]["resident_mib"])),
}


@dataclass
class Page:
    """The data, and the results that sections contribute to the summaries."""

    data: dict[str, Json]
    against_rivals: list[Metric] = field(default_factory=list)
    headlines: list[str] = field(default_factory=list)
    # Blocks that only a benchmarker needs. They go to the page of the method, and not into the manual.
    details: list[str] = field(default_factory=list)
    charts: dict[str, str] = field(default_factory=dict)

    def compare(self, title: str, metrics: Sequence[Metric]) -> str:
        self.against_rivals += metrics
        return comparison_table(title, metrics)

    def add_details(self, title: str, report: Json, tables: Sequence[str]) -> None:
        self.details += [f"### {title}", f"```console\n$ {report['command']}\n```", *tables]

    def add_chart(self, name: str, description: str, svg: str) -> str:
        self.charts[name] = svg
        return f"![{description}](benchmarks/{name}.svg)"


def system_name(system: Json) -> str:
    return {"Concur": CONCUR, "Concur (baseline)": BASELINE}.get(system["name"], f"{system['name']} {system['version']}")


def both_systems(report: Json) -> dict[str, Json]:
    return {system_name(report[side]["system"]): report[side] for side in ("ours", "theirs")}


def read_cases(report: Json, loop: str = "cases") -> dict[str, Runs]:
    """The runs of `cargo xtask bench compare`, by the label of their case."""
    cases: dict[str, Runs] = {}
    for pairing in report, *report["others"]:
        for case in pairing[loop]:
            clients = {"leader": "1 client at the leader", "follower": "1 client at a follower"}.get(case["placement"], f"{case['clients']} clients")
            cases.setdefault(f"{case['workload']}, {clients}", {CONCUR: case["ours"]})[system_name(pairing["theirs"])] = case["theirs"]
    return cases


def load_metric(runs: Runs, quantity: str, workload: str = "", label: str = "") -> Metric:
    noun, read = QUANTITIES[quantity]
    return Metric(label or quantity, f"{noun}: {workload}", {system: list(map(read, reports)) for system, reports in runs.items()}, quantity == RATE)


def single_metric(label: str, topic: str, results: dict[str, Json], key: str, divisor: float = 1) -> Metric:
    return Metric(label, topic, {system: [result[key] / divisor] for system, result in results.items()})


def note_failures(counts: dict[str, int]) -> Iterator[str]:
    if failures := [f"{count:,} ({name})" for name, count in counts.items() if count]:
        yield f"Failed operations: {', '.join(failures)}."


def note_load_failures(cases: dict[str, Runs]) -> Iterator[str]:
    all_runs = {f"{system}: {label}": reports for label, runs in cases.items() for system, reports in runs.items()}
    return note_failures({name: sum(sum(run["errors"].values()) + run["missing"] for run in reports) for name, reports in all_runs.items()})


def render_features(page: Page, report: Json) -> Iterator[str]:
    if report["note"]:
        yield report["note"]

    # The results are sorted, so each feature and interface keeps its worse size.
    worst: dict[tuple[str, str], Json] = {}
    for result in report["results"]:
        worst.setdefault((result["feature"], result["interface"]), result)

    yield format_results(list(worst.values())[:WORST_ROW_COUNT])
    close_count = sum(gap(result)[0] < 2 for result in worst.values())
    yield f"The gap is below 2 in {close_count} of all {len(worst)} pairs of a feature and an interface."
    page.add_details("Every feature", report, [format_results(report["results"])])


def render_etcd(page: Page, report: Json) -> Iterator[str]:
    cases = read_cases(report)
    busy = [label for label in cases if label.endswith("clients")]
    rates = {label: load_metric(cases[label], RATE) for label in busy}
    bars = {label: {system: rate.value(system) for system in [CONCUR, *rate.rivals]} for label, rate in rates.items()}
    yield page.add_chart("throughput", "Throughput of Concur and etcd", bar_chart("Operations per second through etcd's API", bars))
    for quantity, labels in (RATE, busy), (CPU, busy), (P50, list(cases)), (P99, list(cases)):
        metrics = [load_metric(cases[label], quantity, f"{'concurrent' if label in busy else 'single'} {label[:3]}s", label) for label in labels]
        yield page.compare(quantity, metrics)
    yield page.compare(MEMORY, [load_metric(cases["put, 256 clients"], MEMORY, "loads of small writes", "put, 256 clients")])
    yield from note_load_failures(cases)
    puts, gets = rates["put, 256 clients"], rates["get, 256 clients"]
    put_ratio, get_ratio = (median(rate.ratios(rate.best_rival) or [float("inf")]) for rate in (puts, gets))
    page.headlines.append(
        f"With 256 clients, three members on one machine serve {put_ratio:.1f} times the puts and {get_ratio:.1f} times the linearizable gets "
        f"of the faster of {' and '.join(puts.rivals)}."
    )


def render_open_loop(page: Page, report: Json) -> Iterator[str]:
    [runs] = read_cases(report, "open_loop").values()
    metrics = [*(load_metric(runs, quantity, "paced puts") for quantity in (P50, P99, CPU)), load_metric(runs, MEMORY, "loads of small writes")]
    yield page.compare(f"{runs[CONCUR][0]['rate']:,.0f} puts per second", metrics)
    yield from note_load_failures({"put": runs})
    if report["syncs"]:
        syncs = {system_name(pairing[side]): pairing["syncs"][side] for pairing in (report, *report["others"]) for side in ("ours", "theirs")}
        rows = [[system, number(count["puts_per_sync"]), number(count["sync_p50_us"] / 1000)] for system, count in sorted(syncs.items())]
        page.add_details("Disk syncs", report, [table(["disk syncs with 64 writers", "puts per sync of a member", "median sync, ms"], rows)])


def render_native(page: Page, report: Json) -> Iterator[str]:
    cases, quantities = read_cases(report), [RATE, P50, P99, CPU]
    yield table(["", *quantities], ([label, *(load_metric(runs, quantity).value_cell() for quantity in quantities)] for label, runs in cases.items()))
    yield from note_load_failures(cases)


def render_values(page: Page, report: Json) -> Iterator[str]:
    [(label, runs)], size = read_cases(report).items(), f"{report['value_bytes'] // 1000} kB"
    yield page.compare(f"{size} {label}", [load_metric(runs, quantity, f"{size} values") for quantity in QUANTITIES])
    yield from note_load_failures({label: runs})


def render_leases(page: Page, report: Json) -> Iterator[str]:
    results, title = {system_name(result["system"]): result for result in report["systems"]}, f"{report['leases']:,} idle leases"
    rates = [
        single_metric("CPU of all members, ms/s", "CPU time: idle leases", results, "cpu_ms_per_second"),
        single_metric("disk writes of all members, KiB/s", "disk writes: idle leases", results, "written_kib_per_second"),
    ]
    yield page.compare(title, [*rates, single_metric("memory of the largest member, MiB", "memory: idle leases", results, "resident_mib")])


def render_list(page: Page, report: Json) -> Iterator[str]:
    results = {system_name(result["system"]): result for result in report["listings"]}
    title, duration = f"{results[CONCUR]['keys']:,} keys in pages of {report['page_keys']}", single_metric("duration, s", "duration: lists", results, "seconds")
    yield page.compare(title, [duration, single_metric("server CPU per key, µs", "CPU time: lists", results, "cpu_us_per_key")])


def render_long_list(page: Page, report: Json) -> Iterator[str]:
    [listing] = report["listings"]
    growth = f", which is {listing['seconds'] / page.data['list']['listings'][0]['seconds']:.1f} times as long" if "list" in page.data else ""
    yield f"Concur lists {listing['keys']:,} keys in {number(listing['seconds'])} s{growth}."


def zookeeper_results(page: Page, results: Json) -> Json:
    return {CONCUR: results["Concur"], f"ZooKeeper {page.data['run']['zookeeper']['version']}": results["ZooKeeper"]}


def tree_memory(results: Json, workload: str) -> list[Metric]:
    live = {system: [result.get("heap_mib", result["resident_mib"])] for system, result in results.items()}
    resident = single_metric("memory of the largest server, MiB", f"memory: {workload}", results, "resident_mib")
    return [resident, Metric("the same, beside the JVM's live heap", f"heap size: {workload}", live)]


def render_zookeeper(page: Page, report: Json) -> Iterator[str]:
    cases = {label: zookeeper_results(page, runs) for label, runs in report["throughput"].items()}
    for quantity in RATE, CPU, P99:
        yield page.compare(quantity, [load_metric(runs, quantity, f"{label[:3]}s", label) for label, runs in cases.items()])
    results = zookeeper_results(page, report["memory"])
    yield page.compare(f"{results[CONCUR]['nodes']:,} nodes", tree_memory(results, "large trees"))


def render_sessions(page: Page, report: Json) -> Iterator[str]:
    results = zookeeper_results(page, report["sessions"])
    rates = [
        single_metric("CPU of all servers, ms/s", "CPU time: idle sessions", results, "cpu_ms_per_second"),
        single_metric("disk writes per server, KiB/s", "disk writes: idle sessions", results, "written_kib_per_second"),
    ]
    yield page.compare(f"{results[CONCUR]['sessions']:,} idle sessions", [*rates, *tree_memory(results, "idle sessions")])
    yield " ".join(f"{system} lost {result['lost'] or 'none'} of them." for system, result in results.items())


def render_strategies(page: Page, report: Json) -> Iterator[str]:
    pairings = {pairing["ours"]["name"].removeprefix("Concur (").removesuffix(")"): pairing["cases"][0] for pairing in (report, *report["others"])}
    cases = {strategy: {CONCUR: case["ours"], "raft": case["theirs"]} for strategy, case in pairings.items()}
    bars = {strategy: {CONCUR: load_metric(runs, RATE).value()} for strategy, runs in cases.items()}
    yield page.add_chart("strategies", "Throughput of each protocol", bar_chart("Puts per second by protocol", bars))
    rows = (
        [f"`{strategy}`", load_metric(runs, RATE).ratio_cell("raft"), load_metric(runs, P50).ratio_cell("raft"), load_metric(runs, CPU).ratio_cell("raft")]
        for strategy, runs in cases.items()
    )
    yield table(["ratio to `raft`", "throughput", "median latency", "CPU time"], rows)
    yield from note_load_failures({strategy: {CONCUR: runs[CONCUR]} for strategy, runs in cases.items()})


def render_transports(_: Page, report: Json) -> Iterator[str]:
    cases = {label: {CONCUR: runs[CONCUR], "framed TCP": runs[BASELINE]} for label, runs in read_cases(report).items()}
    rows = ([label, *(load_metric(runs, quantity).ratio_cell("framed TCP") for quantity in (RATE, P50, CPU))] for label, runs in cases.items())
    yield table(["ratio of gRPC to framed TCP", "throughput", "median latency", "CPU time"], rows)
    yield from note_load_failures(cases)


def latency_metrics(label: str, workload: str, results: dict[str, Json]) -> list[Metric]:
    latencies = {system: result["latency"] for system, result in results.items()}
    percentiles = {"median": "p50_us", "p99": "p99_us"}
    return [single_metric(f"{label}, {name}, ms", f"{name} latency: {workload}", latencies, key, 1000) for name, key in percentiles.items()]


def render_scale(page: Page, report: Json) -> Iterator[str]:
    systems, metrics = both_systems(report), []
    for index, workload in enumerate(["many connections", "watch events", "lease grants", "expiring leases"]):
        steps = {system: result["steps"][index] for system, result in systems.items()}
        metrics += latency_metrics(f"{steps[CONCUR]['what']}: {steps[CONCUR]['measured']}", workload, steps)
    metrics.append(single_metric("memory of the largest member afterwards, MiB", "memory: loads of small writes", steps, "resident_mib"))
    metrics.append(single_metric("disk space of the largest member afterwards, MiB", "disk space: small stores", steps, "disk_mib"))
    yield page.compare("scenario", metrics)
    yield from note_failures({f"{system}: {step['what']}": step["errors"] for system, result in systems.items() for step in result["steps"]})


def render_join(page: Page, report: Json) -> Iterator[str]:
    steady, joining = ({system: result["moments"][index] for system, result in both_systems(report).items()} for index in (0, 1))
    duration = single_metric("duration of the join, s", "duration: joins", joining, "took_seconds")
    duration.lower_bounds = [system for system, join in joining.items() if join["given_up"]]
    metrics = [*latency_metrics("put before", "paced puts", steady), *latency_metrics("put meanwhile", "joins", joining), duration]
    yield page.compare(f"{report['keys']:,} keys, {report['rate']:,.0f} puts per second", metrics)
    yield from note_failures({system: steady[system]["errors"] + join["errors"] for system, join in joining.items()})


def render_large(page: Page, report: Json) -> Iterator[str]:
    steps = report["ours"]["steps"]
    columns = {"duration, s": "took_seconds", "peak memory, MiB": "peak_resident_mib", "memory afterwards, MiB": "anonymous_mib", "on disk, MiB": "disk_mib"}
    yield table(["step", *columns], ([step["what"], *(number(step[key]) for key in columns.values())] for step in steps))
    yield from note_failures({step["what"]: step["errors"] for step in steps})
    peak_gib = max(step["peak_resident_mib"] for step in steps) / 1024
    page.headlines.append(f"A member with {report['keys']:,} values of {report['value_bytes']} bytes peaks at {peak_gib:.1f} GiB of memory.")


def render_overload(page: Page, report: Json) -> Iterator[str]:
    systems = both_systems(report)
    floods = {system: result["phases"][2] for system, result in systems.items()}
    period = floods[CONCUR]["start_seconds"], floods[CONCUR]["start_seconds"] + floods[CONCUR]["seconds"]
    lines = {system: result["goodput_timeline"] for system, result in systems.items()}
    chart = line_chart("Successful puts per second; the flood is shaded", lines, period)
    yield page.add_chart("overload", "Successful puts before, in and after a flood", chart)
    capacity = single_metric("capacity, puts/s", "throughput: slow links", systems, "capacity")
    goodput = single_metric("successful puts/s in the flood", "throughput: floods", floods, "goodput")
    capacity.is_higher_better = goodput.is_higher_better = True
    yield page.compare("", [capacity, goodput, single_metric("peak memory of a member, MiB", "memory: floods", systems, "peak_resident_mib")])
    rows = []
    for system, result in systems.items():
        flood, recovery = floods[system], result["recovery_seconds"]
        row = [system, f"{flood['offered_rate'] / flood['target_rate']:.0%}"]
        row.append(f"{flood['quiet_failures']} of {flood['quiet_failures'] + flood['quiet_latency']['count']}")
        row.append(f"{result['leases']['lost'] + result['leases']['unconfirmed']} of {result['leases']['held']}")
        row.append("unknown" if result["leader_changes"] is None else str(result["leader_changes"]))
        rows.append([*row, f"over {result['phases'][-1]['seconds']:.0f}" if recovery is None else f"{recovery:.1f}"])
    yield table(["", "load offered, of the target", "a quiet client's failed puts", "leases lost or unconfirmed", "leader changes", "recovery, s"], rows)


def render_hot_keys(page: Page, report: Json) -> Iterator[str]:
    if report["note"]:
        yield report["note"]

    methods = {
        "run": "`Run`, one store",
        "run-separate": "`Run`, one store, a `Cluster` for each client",
        "run-shards": "`Run`, four shards",
        "loop-shards": "hand-written loop, four shards",
        "stm": "STM, one store",
    }
    cases: dict[str, dict[int, list[Json]]] = {}
    for run in report["runs"]:
        cases.setdefault(f"{run['system']}: {methods[run['method']]}", {}).setdefault(run["clients"], []).append(run)

    columns = [f"{count} client{'s' * (count > 1)}" for count in next(iter(cases.values()))]
    tables = []
    for key, title in (("rate", "commits/s"), ("commands_per_commit", "replicated commands per commit"), ("fewest_commits", "fewest commits of any client")):
        format_cell = "{:,.0f}".format if key == "fewest_commits" else number
        rows = ([label, *(format_cell(median(run[key] for run in rounds)) for rounds in case.values())] for label, case in cases.items())
        tables.append(table([title, *columns], rows))
    rates, *others = tables
    yield rates
    page.add_details("The cost and fairness of transactions on hot keys", report, others)


def render_growth(_page: Page, report: Json) -> Iterator[str]:
    if report["note"]:
        yield report["note"]

    rows = []
    for run in report["runs"]:
        pauses = [probe["pause_seconds"] for probe in run["probes"]]
        longest_other_put = max(probe["longest_seconds"] for probe in run["probes"])
        rows.append([f"{run['megabytes']:,} MB", *map(number, (run["seconds"], median(pauses), max(pauses), longest_other_put))])
    yield table(["data", "`concur apply`, s", "median pause, s", "longest pause, s", "slowest other put, s"], rows)


def render_regions(page: Page, report: Json) -> Iterator[str]:
    results, regions = [report, *report["others"]], report["regions"]
    names = [region["name"] for region in regions]

    rows = [["the floor", "", *(str(region["floor_ms"]) for region in regions)]]
    for operation, key in (("put", "lone_put"), ("`strong` read", "lone_read")):
        for result in results:
            medians = [(region[key]["p50_us"] / 1000, region["floor_ms"]) for region in result["regions"]]
            rows.append([operation, result["system"]["name"], *(f"{number(median)} ({median / floor:.2f})" for median, floor in medians)])
    yield table(["one client alone, ms (times the floor)", "system", *names], rows)

    rows, weaker_medians_us = [], []
    # A baseline reads at one level, so its clients write at another rate.
    for result in (result for result in results if len(result["regions"][0]["reads"]) > 1):
        columns = []
        for region in result["regions"]:
            weaker = max(latency["p50_us"] for level, latency in region["reads"].items() if level != "strong")
            weaker_medians_us.append(weaker)
            columns.append([number(us / 1000) for us in (region["put"]["p50_us"], region["reads"]["strong"]["p50_us"], weaker)])
        for index, operation in enumerate(("put", "`strong` read", "the slowest weaker level")):
            rows.append([operation, result["system"]["name"], *(column[index] for column in columns)])
    page.add_details("Clients in three regions at once", report, [table(["all three clients at once, ms", "system", *names], rows)])
    yield f"With all three clients at once, the median of each weaker read level is at most {number(max(weaker_medians_us) / 1000)} ms in every region."

    # A report from a release without local reads has no such measurement.
    if "paced" in regions[0]:
        yield (
            "With [local reads](../concepts/consistency.md#local-reads), every member serves `strong` reads itself, and each write waits 375 ms longer. "
            "Here the reads start at fixed intervals, and the regions take turns to write."
        )
        yield paced_reads_table(results, names)


def paced_reads_table(results: list[Json], region_names: list[str]) -> str:
    """Concur's local reads beside a baseline's ordinary ones."""
    cells = (
        ("`strong` read without writes, p99", "quiet_read", "p99_us"),
        ("`strong` read at one write per second, mean", "read", "mean_us"),
        ("put at one write per second", "put", "p50_us"),
    )
    rows = []
    for (operation, key, statistic), result in product(cells, results):
        paced = [region["paced"] for region in result["regions"]]
        lease_ms = paced[0]["local_reads_ms"]
        system = result["system"]["name"] + (f', `local_reads = "{lease_ms} ms"`' if lease_ms else "")
        rows.append([operation, system, *(number(latencies[key][statistic] / 1000) for latencies in paced)])
    return table(["100 reads per second in each region, ms", "system", *region_names], rows)


def distance_system(case: Json) -> str:
    """The strategy of a case, or the name of its baseline."""
    name: str = case["system"]["name"]
    return name.removeprefix("Concur (").removesuffix(")") if name.startswith(CONCUR) else system_name(case["system"])


def read_distances(report: Json) -> dict[int, dict[str, Latencies]]:
    """The latencies of `cargo xtask bench distances`, by the number of voters and the operation."""
    clusters: dict[int, dict[str, Latencies]] = {}
    for case in report["cases"]:
        operations = clusters.setdefault(case["voters"], {})
        for member, operation in product(("leader", "follower"), ("put", "read")):
            latency = case[member][operation]
            systems = operations.setdefault(f"{member}'s {operation}", {}).setdefault(case["round_trip_ms"], {})
            systems[distance_system(case)] = latency["p50_us"] / 1000, latency["p99_us"] / 1000
    return clusters


def floor_multiples(latencies: Latencies) -> Ranges:
    return {f"{floor:g}": {system: (p50 / floor, p99 / floor) for system, (p50, p99) in systems.items()} for floor, systems in latencies.items()}


def distance_table(voters: int, operations: dict[str, Latencies]) -> str:
    floors = list(next(iter(operations.values())))
    rows = []
    for operation, latencies in operations.items():
        for system in latencies[floors[0]]:
            cells = [" / ".join(map(number, latencies[floor][system])) for floor in floors]
            rows.append([operation, system, *cells])
    return table([f"{voters} voters: median / p99, ms", "system", *(f"floor {floor:g} ms" for floor in floors)], rows)


def describe_distance_losses(cells: Sequence[dict[str, tuple[float, float]]]) -> str:
    """How often each strategy is clearly slower than the baseline, which is the last system."""
    *strategies, baseline = cells[0]
    sentences = []
    for strategy in strategies:
        medians, tails = (sum(cell[strategy][index] >= ADVANTAGE_MIN * cell[baseline][index] for cell in cells) for index in (0, 1))
        sentences.append(
            f"`{strategy}` is slower than {baseline}, by a factor of at least {ADVANTAGE_MIN}, "
            f"in {medians} of {len(cells)} medians and in {tails} of {len(cells)} p99s."
        )
    return "\n".join(sentences)


def render_distances(page: Page, report: Json) -> Iterator[str]:
    clusters = read_distances(report)
    rows = []
    for voters, operations in clusters.items():
        rows.append({f"{voters} voters: {operation}": floor_multiples(latencies) for operation, latencies in operations.items()})
    chart = range_chart("Latency as a multiple of the floor: the dot is the median, and the line ends at the p99", rows, "round trip, ms")
    yield page.add_chart("distances", "Median and p99 latency at each distance, against the floor", chart)

    page.add_details("Latency between zones", report, [distance_table(voters, operations) for voters, operations in clusters.items()])
    cells = [cell for operations in clusters.values() for latencies in operations.values() for cell in latencies.values()]
    yield describe_distance_losses(cells)

    cases = {f"{distance_system(case)}: {case['voters']} voters, {case['round_trip_ms']:g} ms": case for case in report["cases"]}
    yield from note_failures({label: case["leader"]["failures"] + case["follower"]["failures"] for label, case in cases.items()})
    if changes := [label for label, case in cases.items() if case["has_leader_changed"]]:
        yield f"The leader changed during these measurements, so they mix both roles: {'; '.join(changes)}."


RENDERERS: dict[str, Callable[[Page, Json], Iterator[str]]] = {
    "features": render_features,
    "etcd": render_etcd,
    "open-loop": render_open_loop,
    "native": render_native,
    "values": render_values,
    "hot-keys": render_hot_keys,
    "leases": render_leases,
    "list": render_list,
    "long-list": render_long_list,
    "scale": render_scale,
    "join": render_join,
    "large": render_large,
    "growth": render_growth,
    "overload": render_overload,
    "zookeeper": render_zookeeper,
    "sessions": render_sessions,
    "strategies": render_strategies,
    "transports": render_transports,
    "regions": render_regions,
    "distances": render_distances,
}
