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

# The examples of these pages continue the program of each language's own page. A Rust test covers the recipes for Rust.
LATER_PAGES = {
    "rust": ["concepts/consistency.md", "build/locks.md"],
    "python": ["reference/clients.md", "concepts/consistency.md", "build/locks.md", "build/recipes.md"],
    "go": ["reference/clients.md", "concepts/consistency.md", "build/locks.md", "build/recipes.md"],
}
DOCUMENTED_ENDPOINT = '"127.0.0.1:2379"'
GO_PLACEHOLDER = "// The examples go here."


def read_blocks(page, language):
    blocks = re.findall(rf"(?ms)^```{language}\n(.*?)^```", (ROOT / "docs" / page).read_text())
    assert blocks, f"{page} has no example in {language}"
    return blocks


def read_examples(language):
    pages = [f"build/{language}.md", *LATER_PAGES[language]]
    return [block for page in pages for block in read_blocks(page, language)]


def with_endpoints(program, endpoints):
    assert DOCUMENTED_ENDPOINT in program
    return program.replace(DOCUMENTED_ENDPOINT, ", ".join(map(json.dumps, endpoints)))


def write_profile(folder, endpoints):
    (folder / "prod").mkdir()
    urls = [f"http://{endpoint}" for endpoint in endpoints]
    (folder / "prod/client.toml").write_text(f"endpoints = {json.dumps(urls)}\n")


def check_output(program, *command, **options):
    expected = re.findall(r"(?im)print.* (?:#|//) (.*)$", program)
    assert expected and run(*command, timeout=TIMEOUT_SECONDS, **options).splitlines() == expected


@pytest.fixture
def endpoints():
    with running_cluster(3) as servers:
        yield servers.endpoints


def test_rust_examples_print_their_results():
    source = (ROOT / "crates/concur-client/examples/manual.rs").read_text()
    header, *statements = read_examples("rust")
    quotations = [header, *(textwrap.indent(block, "    ") for block in statements)]
    for quotation in quotations:
        assert quotation in source

    # The pages may explain the program's parts in another order.
    program = "".join(sorted(quotations, key=source.index))
    check_output(program, BINARY.parent / "examples/manual")


def test_python_examples_print_their_results(endpoints, tmp_path):
    write_profile(tmp_path, endpoints)
    program = with_endpoints("\n".join(read_examples("python")), endpoints)
    check_output(program, sys.executable, "-c", program, cwd=tmp_path)


def test_tutorial_quotes_the_shop():
    def unindent(text):
        return "\n".join(line.strip() for line in text.splitlines())

    source = "".join(path.read_text() for path in (ROOT / "examples/shop").rglob("*.py"))
    for block in read_blocks("build/shop.md", "python"):
        assert unindent(block) in unindent(source)


@pytest.mark.slow
def test_tutorial_session_prints_its_results(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(ROOT / "examples/shop")
    with concurdb.testing.TemporaryCluster(ROOT / "examples/shop/system.toml", timeout=TIMEOUT_SECONDS) as servers:
        session = "\n".join(read_blocks("build/shop.md", "pycon")).replace("127.0.0.1:2379", servers.endpoints[0])
        test = doctest.DocTestParser().get_doctest(session, {}, "shop.md", None, 0)
        results = doctest.DocTestRunner().run(test, clear_globs=False)
        test.globs["cluster"].close()
    assert not results.failed


def test_go_examples_print_their_results(endpoints, tmp_path):
    blocks = read_examples("go")
    skeleton, unit_test = [block for block in blocks if block.startswith("package main")]
    statements = "\n".join(block for block in blocks if block not in (skeleton, unit_test))
    # Only the reference uses this package.
    skeleton = skeleton.replace("import (", 'import (\n"concur/adminpb"')
    program = with_endpoints(skeleton.replace(GO_PLACEHOLDER, statements), endpoints)

    (tmp_path / "main.go").write_text(program)
    (tmp_path / "main_test.go").write_text(unit_test)
    write_profile(tmp_path, endpoints)

    environment = {**os.environ, "CGO_ENABLED": "0", "CONCUR_BINARY": str(BINARY)}
    add_dependency = ["mod", "edit", "-require=concur@v0.0.0", f"-replace=concur={ROOT}/sdk/go"]
    for arguments in (["mod", "init", "manual"], add_dependency, ["mod", "tidy"], ["build"], ["test", "-vet=off"]):
        run("go", *arguments, cwd=tmp_path, env=environment)
    check_output(program, tmp_path / "manual", cwd=tmp_path)


def shorten(actual, shown):
    if isinstance(shown, dict):
        return {name: shorten(actual[name], value) for name, value in shown.items()}
    return [shorten(*pair) for pair in zip(actual, shown, strict=True)] if isinstance(shown, list) else actual


def test_json_examples_get_their_responses(node):
    calls = re.findall(r"(?m)^\$ (curl .*)\n(.*)", (ROOT / "docs/build/json-api.md").read_text().replace("127.0.0.1:2379", node.address))
    assert calls
    for command, shown in calls:
        assert shorten(json.loads(run(*shlex.split(command), "--noproxy", "*")), json.loads(shown)) == json.loads(shown)
