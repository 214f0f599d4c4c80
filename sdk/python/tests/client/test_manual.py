"""Runs the manual's examples. The comment after a print statement is its expected output."""

import doctest
import json
import os
import re
import shlex
import sys
import textwrap

import concurdb
import pytest
from client_support import BINARY, ROOT, run, running_cluster

from testkit import TIMEOUT_SECONDS

PAGES = ["build/clients.md", "reference/clients.md", "concepts/consistency.md", "build/locks.md"]
GO_PROGRAM = """package main
import ("concur"; "concur/adminpb"; "context"; "fmt"; "os"; "time"; clientv3 "go.etcd.io/etcd/client/v3"; "go.etcd.io/etcd/client/v3/concurrency")
func check(err error) { if err != nil { panic(err) } }
func main() {
ctx, endpoints := context.Background(), os.Args[1:]
%s}
"""


def read_program(language):
    pages = [page for page in PAGES if (page, language) != ("reference/clients.md", "rust")]
    # Another test runs the recipes for Rust.
    if language != "rust":
        pages.append("build/recipes.md")
    blocks = [re.findall(rf"(?ms)^```{language}\n(.*?)^```", (ROOT / "docs" / page).read_text()) for page in pages]
    assert all(blocks), f"a page has no example in {language}"
    return "\n".join(block for page in blocks for block in page)


def check_output(program, *command):
    expected = re.findall(r"(?im)print.* (?:#|//) (.*)$", program)
    assert expected and run(*command, timeout=TIMEOUT_SECONDS).splitlines() == expected


@pytest.fixture
def endpoints():
    with running_cluster(3) as servers:
        yield servers.endpoints


def test_rust_examples_print_their_results():
    program = read_program("rust")
    assert textwrap.indent(program, "    ") in (ROOT / "crates/concur-client/examples/manual.rs").read_text()
    check_output(program, BINARY.parent / "examples/manual")


def test_python_examples_print_their_results(endpoints):
    program = read_program("python")
    check_output(program, sys.executable, "-c", f"endpoints = {endpoints}\n{program}")


def read_tutorial(language):
    blocks = re.findall(rf"(?ms)^```{language}\n(.*?)^```", (ROOT / "docs/build/shop.md").read_text())
    assert blocks
    return blocks


def test_tutorial_quotes_the_shop():
    def unindent(text):
        return "\n".join(line.strip() for line in text.splitlines())

    source = "".join(path.read_text() for path in (ROOT / "examples/shop").rglob("*.py"))
    for block in read_tutorial("python"):
        assert unindent(block) in unindent(source)


@pytest.mark.slow
def test_tutorial_session_prints_its_results(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(ROOT / "examples/shop")
    with concurdb.testing.TemporaryCluster(ROOT / "examples/shop/system.toml") as servers:
        session = "\n".join(read_tutorial("pycon")).replace("127.0.0.1:2379", servers.endpoints[0])
        test = doctest.DocTestParser().get_doctest(session, {}, "shop.md", None, 0)
        results = doctest.DocTestRunner().run(test, clear_globs=False)
        test.globs["cluster"].close()
    assert not results.failed


def test_go_examples_print_their_results(tmp_path, request):
    program = read_program("go")
    (tmp_path / "main.go").write_text(GO_PROGRAM % program)
    for arguments in (["mod", "init", "manual"], ["mod", "edit", "-require=concur@v0.0.0", f"-replace=concur={ROOT}/sdk/go"], ["mod", "tidy"], ["build"]):
        run("go", *arguments, cwd=tmp_path, env={**os.environ, "CGO_ENABLED": "0"})
    check_output(program, tmp_path / "manual", *request.getfixturevalue("endpoints"))


def shorten(actual, shown):
    if isinstance(shown, dict):
        return {name: shorten(actual[name], value) for name, value in shown.items()}
    return [shorten(*pair) for pair in zip(actual, shown, strict=True)] if isinstance(shown, list) else actual


def test_json_examples_get_their_responses(node):
    calls = re.findall(r"(?m)^\$ (curl .*)\n(.*)", (ROOT / "docs/build/json-api.md").read_text().replace("127.0.0.1:2379", node.address))
    assert calls
    for command, shown in calls:
        assert shorten(json.loads(run(*shlex.split(command), "--noproxy", "*")), json.loads(shown)) == json.loads(shown)
