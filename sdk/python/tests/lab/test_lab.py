"""Scenarios, systems, searches and curves, against the program that CONCUR_BINARY names."""

import json
import os
import pickle
import signal
import subprocess
import tomllib

import numpy as np
import pandas as pd
import pytest
from concurdb import Scenario, System, ValidationError, _program, lab, sim, viz

REGIONS = ["virginia", "ireland", "tokyo"]
SMALL = Scenario(REGIONS, n_clients=3)
PINGS = {("a", "b"): 10, ("a", "c"): 50, ("b", "c"): 80}


@pytest.fixture(scope="module")
def search():
    today = System("raft", REGIONS, leader="tokyo")
    return lab.Search(replicas=3, strategies=["raft", "epaxos"], regions=REGIONS, baseline=today, scoring="p99", n_seeds=2, random_state=7).fit(SMALL)


def test_simulation_matches_the_prediction():
    system, scenario = System("raft", ["a", "b", "c"]), Scenario("c", round_trips=PINGS, n_clients=1)
    assert system.predict(scenario).write_ms.item() == pytest.approx(50 + 10, abs=1)
    assert system.simulate(scenario).samples.latency_ms.median() == pytest.approx(50 + 10, rel=0.1)


@pytest.mark.slow
def test_search_equals_the_command_for_the_same_seed(search, tmp_path):
    file = tmp_path / "scenario.toml"
    file.write_text(f"""
        clients = {{ virginia = 1, ireland = 1, tokyo = 1 }}
        workload = {{ clients = 3 }}
        candidates = {{ replicas = 3, strategies = ["raft", "epaxos"], regions = {REGIONS}, objective = "p99" }}
        baseline = {{ strategy = "raft", regions = {REGIONS}, leader = "tokyo" }}
    """)
    expected = json.loads(subprocess.check_output([_program.find_program(), "lab", file, "--seed=7", "--seeds=2", "-ojson"], cwd=tmp_path))
    assert search.verdict_ == "\n".join(expected["verdict"])
    assert len(search.answers_) == 3 and all(question in search.report_.html for question in search.answers_)
    assert list(search.table_.columns) == expected["table"]["columns"]
    assert list(search.table_.namespace) == list(search.recommendations_.namespace)
    assert search.table_.attrs["total"] == expected["table"]["total"] and expected["table"]["total"] in search._repr_html_()
    assert search.headline_ == "\n".join(expected["headline"])
    assert (search.reason_, search.warnings_) == (expected["reason"], expected["warnings"])
    assert list(search.ranking_.outcome) == [ranked["outcome"] for ranked in expected["ranking"]]
    assert list(search.ranking_.score) == pytest.approx(list(0.75 * search.ranking_.healthy + 0.25 * search.ranking_.after_failure))
    assert list(search.picks_.label) == ["recommended", "simplest", "fastest", "cheapest"]
    assert search.picks_.mean_ms[0] == expected["picks"][0]["mean_ms"]
    assert list(search.departures_.description) == [departure["description"] for departure in expected["departures"]]
    assert search.system_toml_ == expected["system_toml"]
    assert search.cluster_toml_ == expected["cluster_toml"]
    assert list(search.crossovers_.value) == [crossover["at"] for crossover in expected["crossovers"]]
    for column, key in [("param_strategy", "param_strategy"), ("score", "score"), ("median_ms", "p50_ms"), ("p99_ms", "p99_ms")]:
        assert list(search.results_[column]) == [row[key] for row in expected["rows"]]
    assert search.best_system_.predict(Scenario.from_file(file)).equals(search.best_system_.predict(SMALL))


@pytest.mark.slow
def test_best_system_reproduces_its_row(search):
    means = [search.best_system_.simulate(SMALL, seed).mean_ms for seed in (7, 8)]
    assert np.mean(means) == pytest.approx(search.results_.mean_ms[0])
    assert search.results_.objective_value[0] == search.best_score_ < search.baseline_score_


@pytest.mark.slow
@pytest.mark.parametrize("visualizer", viz.Visualizer.__subclasses__())
def test_visualizer_has_a_figure_and_data(search, visualizer, tmp_path):
    figure = visualizer(pickle.loads(pickle.dumps(search)))
    figure.show(tmp_path / "figure.svg")
    assert (tmp_path / "figure.svg").read_text().startswith("<svg")
    assert len(figure.data_) > 1
    with pytest.raises(lab.NotFittedError):
        visualizer(lab.Search())

    given = visualizer(System(), n_seeds=1)
    with pytest.raises(lab.NotFittedError):
        given.show(tmp_path / "figure.svg")
    assert not pickle.loads(pickle.dumps(given.fit(SMALL))).data_.empty
    assert list(given.data_)[:3] == list(figure.data_)[:3]


def test_visualizer_draws_systems_as_they_are_given():
    sites = viz.Map(System("raft", REGIONS, leader="tokyo", quorum_size=5)).fit(SMALL).data_.set_index("region")
    assert list(sites.replicas[REGIONS]) == [2, 2, 1] and sites.is_leader["tokyo"]

    systems = {"far": System("raft", REGIONS), "near": System("raft", REGIONS, observers=["sydney"]), "paris": System("zab", ["paris"])}
    latencies = viz.RegionLatencies(systems, n_seeds=1).fit(Scenario("sydney", reads=1, level="eventual", n_clients=1)).data_.set_index("system")
    assert latencies.mean_ms["near"] < 5 < latencies.mean_ms["far"] < latencies.mean_ms["paris"]
    assert list(latencies.strategy) == ["raft", "raft", "zab"]

    front = viz.ParetoFront([System("raft", ["tokyo"]), System("raft", REGIONS)], n_seeds=1).fit(SMALL)
    assert "unavailable when its worst failure occurs" in front.answer_


def test_needs_places_and_prices_reach_the_lab():
    scenario = Scenario(["New York", "Lagos"], needs=["see-own-edits"], reads=0.5, n_clients=2, prices={"node_month": 10, "gigabyte": 0})
    assert lab.needs().set_index("need").level["see-own-edits"] in scenario.requirements().consistency.item()
    assert lab.needs().set_index("need").writes["never-sell-twice"] == "conditional transaction"
    assert viz.Anomalies().fit(scenario).data_.anomaly.item()
    assert System(quorum_size=3).simulate(scenario).monthly_cost == 30


@pytest.mark.slow
def test_scikit_learn_clones_and_varies_parameters(search):
    from sklearn.base import clone
    from sklearn.model_selection import ParameterGrid

    system = System("raft", REGIONS)
    grid = ParameterGrid({"strategy": ["raft", "epaxos"], "leader": np.array(REGIONS)})
    latencies = {tuple(clone(system).set_params(**params).predict(SMALL).write_ms) for params in grid}
    assert len(latencies) == len(REGIONS) + 1, "only Raft depends on the leader"
    assert clone(system) == system == System("raft", REGIONS)
    copy = clone(search).set_params(baseline__leader="ireland")
    assert (copy.baseline.leader, search.baseline.leader, hasattr(copy, "results_")) == ("ireland", "tokyo", False)
    with pytest.raises(ValueError, match="no parameter 'leeder'"):
        system.set_params(leeder="tokyo")


@pytest.mark.slow
def test_search_follows_scikit_learn_conventions():
    from sklearn.utils.validation import check_is_fitted

    search = lab.Search(replicas=3, strategies=["raft"], crossovers=False, n_seeds=1, n_jobs=-2, random_state=np.random.RandomState(0))
    with pytest.raises(ValueError, match="not fitted"):
        check_is_fitted(search)
    check_is_fitted(search.fit(Scenario("paris", n_clients=1), None))
    with pytest.raises(ValueError, match="crossovers=True"):
        viz.LoadCurve(search)


def test_parameters_override_settings():
    system, settings = System("epaxos", REGIONS), {"workload": {"rate": 500, "skew": 3}}
    overridden, plain = Scenario(REGIONS, n_clients=3, keys=10_000, settings=settings), Scenario(REGIONS, n_clients=3, keys=sim.Zipf(0))
    curve = lab.validation_curve(system, SMALL, "skew", [0], n_seeds=1)
    assert system.simulate(overridden).mean_ms == system.simulate(plain).mean_ms == curve.data_.score.item()


def test_every_form_of_round_trips_gives_the_same_prediction(tmp_path):
    pairs = pd.DataFrame([(*pair, ms) for pair, ms in PINGS.items()], columns=["from", "to", "rtt"])
    triangle = pairs.pivot(index="from", columns="to", values="rtt").reindex(index=list("abc"), columns=list("abc"))
    matrix = triangle.fillna(triangle.T).fillna(0)
    matrix.to_csv(tmp_path / "pings.csv", encoding="utf-16")
    for table in PINGS, pairs, triangle, matrix, matrix.to_dict(), matrix.reset_index(), tmp_path / "pings.csv":
        prediction = System("raft", list("abc")).predict(Scenario(pd.Series({"b": 1, "c": 2}), round_trips=table))
        assert list(prediction.write_ms) == pytest.approx([20, 60], abs=1)


def test_observers_skew_and_execution_reach_the_simulator():
    reads = Scenario("sydney", reads=1, level="eventual", n_clients=1)
    assert System("raft", REGIONS, observers=["sydney"]).simulate(reads).median_ms < 5 < System("raft", REGIONS).simulate(reads).median_ms
    uniform_ms = System("epaxos", REGIONS).simulate(SMALL).mean_ms
    assert System("epaxos", REGIONS).simulate(Scenario(REGIONS, n_clients=3, keys=sim.Zipf(3))).mean_ms > uniform_ms * 1.1
    assert System("epaxos", REGIONS, execution="everywhere").simulate(SMALL).mean_ms > uniform_ms * 1.5


def test_conflicts_slow_only_the_leaderless_system():
    curve = lab.validation_curve([System("raft", REGIONS), System("epaxos", REGIONS)], SMALL, "conflicts", np.arange(2), n_seeds=1)
    scores = curve.data_.pivot(index="conflicts", columns="system", values="score")
    assert scores.raft[1] == pytest.approx(scores.raft[0], rel=0.02)
    assert scores.epaxos[1] > scores.epaxos[0] * 1.2


@pytest.mark.parametrize(
    ("parameter", "faster", "slower"),
    [("replicas", 1, 5), ("level", "eventual", "strong"), ("leader", "virginia", "tokyo"), ("clients__Ireland", 9, 1)],
)
def test_curve_varies_any_parameter(parameter, faster, slower):
    system, scenario = System("raft", REGIONS, leader="ireland"), Scenario(REGIONS, n_clients=3, reads=0.5)
    curve = lab.validation_curve(system, scenario, parameter, [faster, slower], n_seeds=1)
    scores = curve.data_.set_index(parameter).score
    assert scores[faster] * 1.1 < scores[slower]
    assert f"lowest at {faster}" in curve.answer_


def test_system_accepts_the_fields_of_the_rust_type():
    assert System(quorum_size=7).validate().failures_survived == 3
    assert System(quorum_size=6, observers=["sydney"]).validate(SMALL).voters == 5

    fields = {"decision_making": "zab", "lead": ["tokyo", "ireland"], "peer_management": "static", "share": 2}
    file = tomllib.loads(System(regions=REGIONS, **fields, network={"protocol": "grpc"}, volume="thrifty", timeouts={"election": "1500 ms"}).to_toml())
    assert fields.items() <= file["system"].items()
    assert (file["network"], file["timeouts"]) == ({"protocol": "grpc", "volume": "thrifty"}, {"election": "1500 ms"})

    members = [{"name": f"n{index}", "peer": f"127.0.0.1:{2380 + index}", "region": region} for index, region in enumerate(REGIONS)]
    listed = System(members=members, lead=["n2"])
    assert listed.predict(SMALL).equals(System("raft", REGIONS, leader="tokyo").predict(SMALL))
    assert [member["name"] for member in tomllib.loads(listed.to_toml())["members"]] == ["n0", "n1", "n2"]


@pytest.mark.parametrize(
    ("action", "code", "fragment"),
    [
        (System("rafd").validate, "C005", "raft"),
        (System(quorums={"prepare": 1, "accept": 1}).validate, "C020", "quorum"),
        (lambda: System("raft", ["paris", "paris", "tokyo"]).validate(Scenario(survive="region")), "C030", "paris"),
        (lambda: System("raft", REGIONS).validate(Scenario(failures=[{"lose": REGIONS[:2]}])), "C082", "leaves no quorum"),
        (lambda: System("raft", ["us-east-1a", "us-east-1a", "us-east-1b"]).validate(Scenario(survive="zone")), "C082", "us-east-1a"),
        (lambda: System("raft", REGIONS).predict(Scenario("tokio")), "C081", "did you mean `tokyo`"),
        (lambda: lab.Search(scoring="fast").fit(SMALL), "C004", "p99"),
        (lambda: lab.Search(n_seeds=0).fit(SMALL), "C004", "seeds"),
        (lambda: lab.validation_curve(System("raft", REGIONS), SMALL, "reads", [2]), "C004", "from 0 to 1"),
        (lambda: lab.validation_curve(System("raft", REGIONS), SMALL, "reads", []), "C004", "values"),
        (sim.Script().put("x", via=3).play, "C004", "step 1: there is no replica 3"),
        (lambda: lab.validation_curve(System(), SMALL, "levle", ["strong"]), "C004", "one of .*level"),
        (lambda: lab.validation_curve(System(), SMALL, "clients__us-east-1", [1]), "C004", "clients: virginia"),
        (System("zab", decision_making="epaxos").validate, "C004", "both"),
        (lambda: viz.Map([System(), System()]).fit(SMALL), "C004", "one system"),
        (System(quorum_size=10**12).validate, "C004", "number of voters"),
        (lambda: System().predict(Scenario(reads=np.nan)), "C004", "in reads"),
        (sim.Script().run(3).play, "C004", "unit"),
        (sim.Script().get("x", client="a").get("x", client="a", level="eventual").play, "C004", "its own client"),
    ],
)
def test_error_has_a_code_and_a_fix(action, code, fragment):
    with pytest.raises(ValidationError, match=fragment) as raised:
        action()
    error = pickle.loads(pickle.dumps(raised.value))
    assert error.code == code and error.cause and error.fix


def test_ctrl_c_kills_the_search(monkeypatch):
    processes, start_program = [], _program.start_program

    def record(*arguments, **options):
        processes.append(start_program(*arguments, **options))
        return processes[-1]

    monkeypatch.setattr(_program, "start_program", record)
    # A test run in the background of a shell ignores SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.raises(KeyboardInterrupt):
        lab.Search(progress=lambda done, total: os.kill(os.getpid(), signal.SIGINT)).fit(Scenario(REGIONS))
    assert processes[0].wait(60) == -signal.SIGKILL


def test_script_is_deterministic_and_keeps_text_as_text():
    text = '</script><b>"é'
    script = sim.Script("raft", 5, seed=3).put(text, text).isolate(0).run("3s").heal().get(text, via=2)
    run = script.play()
    assert run.operations.value.iloc[-1] == text
    assert "<b>" not in run.html and "<script" not in run._repr_html_()
    assert run.html == script.play().html
    assert run.transcript.caption.str.contains("becomes leader in term").any()
    assert list(sim.lessons("epaxos")) == ["write", "failure", "conflict", "compare-write", "read-levels"]


@pytest.mark.slow
def test_large_load_gets_a_keyspace_and_distant_writers_a_suggestion():
    small = lab.Search(replicas=3, strategies=["raft"], n_seeds=1, crossovers=False).fit(SMALL)
    assert small.keyspaces_ == [] and "divided by region" in small.suggestions_[0]

    large = lab.Search(replicas=3, strategies=["raft"], regions=REGIONS, n_seeds=1, crossovers=False).fit(Scenario(REGIONS, rate=100_000))
    [keyspace] = large.keyspaces_
    assert keyspace["node_count"] == large.cost_["node_count"] > 3
    assert tomllib.loads(large.cluster_toml_)["keyspace"][0]["route"][0]["shards"] == keyspace["shards"]
