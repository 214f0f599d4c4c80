#!/usr/bin/env python3
"""Runs kazoo's tests or Curator's recipe tests against Concur, and fails for a test that passes only against ZooKeeper.

    suites.py kazoo|curator CONCUR TOOLS_DIR [NAME...]

A test that fails is repeated once, because both suites have races and timeouts of their own; the report lists those. If it fails again, it
runs against ZooKeeper. The file `known` lists the accepted differences. NAMEs select test files or classes by the end of their names.
With an empty CONCUR, the suite runs against ZooKeeper alone. `run.sh` installs the tools.
"""

import os
import re
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from xml.etree import ElementTree

HERE = Path(__file__).resolve().parent
# The tests mostly wait.
PARALLEL_RUNS = 4
RUN_TIMEOUT_SECONDS = 1500
# The others start no server.
KAZOO_FILES = "barrier cache client connection counter election interrupt lease lock partitioner party queue sasl watchers".split()
# Curator's tests of this class put their own code into ZooKeeper's server.
CURATOR_EXCLUDED = {"TestLeaderSelectorEdges"}

# Each test's failure, or "" if it passed. A skipped test is absent.
Results = dict[str, str]
Runner = Callable[[Path, str, str], Results]


def run_and_report(command: Sequence[str | Path], concur: str, tools: Path, report_dir: str) -> list[tuple[str, str, str]]:
    """Runs a test runner, and returns the class, the name and the failure of each test in its JUnit reports."""
    environment = {**os.environ, "CONCUR": concur, "ZOOKEEPER_JARS": str(tools / "server"), "SERVER_SCRIPT": str(HERE / "server.sh")}
    environment |= {"PYTHONPATH": str(HERE), "PYTHONDONTWRITEBYTECODE": "1", "TMPDIR": report_dir}
    environment.pop("CI", None)
    process = subprocess.run(["timeout", str(RUN_TIMEOUT_SECONDS), *command], env=environment, cwd=report_dir, capture_output=True, text=True)
    cases = [case for report in Path(report_dir).glob("*.xml") for case in ElementTree.parse(report).iter("testcase")]
    if not cases:
        sys.exit(f"FAILED: no test ran in {command}\n{process.stdout[-2000:]}{process.stderr[-2000:]}")
    results = []
    for case in cases:
        failures = [f"{failure.get('message')}\n{failure.text}" for failure in case if failure.tag in ("failure", "error")]
        if case.find("skipped") is None:
            results.append((case.attrib["classname"], case.attrib["name"], "\n".join(failures)))
    return results


def run_kazoo(tools: Path, concur: str, selection: str) -> Results:
    """Runs a file, `test_lock.py`, or one test, `test_lock.py::KazooLockTests::test_lock`."""
    (tests,) = tools.glob("venv/lib/*/site-packages/kazoo/tests")
    with tempfile.TemporaryDirectory() as directory:
        command: list[str | Path] = [tools / "venv/bin/pytest", "-p", "kazoo_plugin", "-p", "no:cacheprovider", "--timeout", "120"]
        # The tests of the constructor need no server, and connect to addresses that are not ours.
        command += ["-k", "not TestClientConstructor", "--junitxml", "report.xml", f"{tests}/{selection}"]
        cases = run_and_report(command, concur, tools, directory)
    return {f"{selection.split('::')[0]}::{class_name.split('.')[-1]}::{name}": failure for class_name, name, failure in cases}


def run_curator(tools: Path, concur: str, selection: str) -> Results:
    """Runs a class, or one test, `CLASS#METHOD`."""
    jars = sorted((tools / "curator").glob("*.jar"), key=lambda jar: "standalone" not in jar.name)
    with tempfile.TemporaryDirectory() as directory:
        command: list[str | Path] = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Djava.net.preferIPv4Stack=true"]
        command += [f"-Djava.io.tmpdir={directory}", "-cp", ":".join(map(str, [tools / "adapter", *jars]))]
        command += ["org.junit.platform.console.ConsoleLauncher", "execute", "--reports-dir", ".", "--include-engine", "junit-jupiter"]
        command += ["--config", "junit.jupiter.execution.timeout.default=5m", "-m" if "#" in selection else "-c", selection]
        cases = run_and_report(command, concur, tools, directory)
    return {f"{class_name}#{name.removesuffix('()')}": failure for class_name, name, failure in cases}


def curator_classes(tools: Path) -> list[str]:
    (jar,) = (tools / "curator").glob("curator-recipes-*-tests.jar")
    names = [name.removesuffix(".class").replace("/", ".") for name in zipfile.ZipFile(jar).namelist() if re.search(r"/Test\w+\.class$", name)]
    helper_classes = {"TestEventOrdering", "TestInterProcessMutexBase", "TestQueueItem"}
    return sorted(name for name in names if name.split(".")[-1] not in helper_classes | CURATOR_EXCLUDED)


def run_all(runner: Runner, tools: Path, concur: str, selections: Sequence[str]) -> Results:
    def run_one(selection: str) -> Results:
        results = runner(tools, concur, selection)
        passed_count = sum(not failure for failure in results.values())
        print(f"{'concur' if concur else 'zookeeper'}: {passed_count} of {len(results)} passed in {selection}", *failed_tests(results), flush=True)
        return results

    with ThreadPoolExecutor(PARALLEL_RUNS) as pool:
        return {name: failure for results in pool.map(run_one, selections) for name, failure in results.items()}


def failed_tests(results: Results) -> list[str]:
    return [name for name, failure in results.items() if failure]


def main(suite: str, concur: str, tools_dir: str, *names: str) -> None:
    tools = Path(tools_dir).resolve()
    runner, selections = (run_kazoo, [f"test_{name}.py" for name in KAZOO_FILES]) if suite == "kazoo" else (run_curator, curator_classes(tools))
    selections = [selection for selection in selections if not names or any(selection.endswith(name) for name in names)]
    lines = [line.split(maxsplit=2) for line in (HERE / "known").read_text().splitlines() if line and not line.startswith("#")]
    known = {name for known_suite, name, _reason in lines if known_suite == suite}

    first_run = run_all(runner, tools, concur, selections)
    second_run = run_all(runner, tools, concur, [name for name in failed_tests(first_run) if name not in known])
    reference = run_all(runner, tools, "", failed_tests(second_run)) if concur else second_run
    differences = [name for name in failed_tests(second_run) if not reference.get(name)]
    for name in failed_tests(first_run):
        if name in differences:
            print(f"FAILED {name}\n{second_run[name][:3000]}")
        elif name in known:
            print(f"known difference: {name}")
        else:
            print(f"{'fails on ZooKeeper too' if second_run.get(name) else 'passed when repeated'}: {name}: {first_run[name].splitlines()[0][:200]}")
    outdated = [name for name in known if concur and first_run.get(name) == ""]
    for name in outdated:
        print(f"FAILED: {name} passes; remove it from the file `known`")
    print(f"{suite}: {len(first_run) - len(failed_tests(first_run))} of {len(first_run)} passed at once; {len(differences)} unknown differences")
    sys.exit(bool(differences or outdated))


if __name__ == "__main__":
    main(*sys.argv[1:])
