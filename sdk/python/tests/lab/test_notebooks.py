"""Runs the notebooks and the manual's examples. The notebooks need the wheel, and Chromium; CONCUR_NOTEBOOKS_DIR keeps their pages."""

import os
import re
import shutil
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[4]
# The results on which each notebook's prose relies.
CLAIMS = {
    "1-consensus": "assert 'slow path' in runs['the same key'].html and 'slow path' not in runs['different keys'].html",
    "2-choosing": "assert search.best_score_ < search.baseline_score_ and not search.best_system_.validate(scenario).critical_regions",
    "3-partition": """
assert 'unknown' in run.operations.outcome[1] and run.operations.value.iloc[-1] == 'minority' and 'r0 discards' in run.html
assert [level for level in levels if 'old' in list(reads[level].value)] == ['monotonic', 'eventual']
assert all(first_write_ms(slow) > first_write_ms(fast) for slow in strategies[:4] for fast in strategies[4:])
""",
}


@pytest.mark.parametrize("path", sorted(ROOT.glob("examples/notebooks/*.ipynb")), ids=lambda path: path.stem)
def test_notebook_runs_from_the_wheel_and_draws_offline(path, tmp_path):
    import nbformat
    from nbclient import NotebookClient
    from nbconvert import HTMLExporter

    notebook = nbformat.read(path, as_version=4)
    assert not any(cell.get("outputs") for cell in notebook.cells), "commit notebooks without their outputs"
    notebook.cells.append(nbformat.v4.new_code_cell(CLAIMS[path.stem]))
    NotebookClient(notebook, timeout=900, startup_timeout=300).execute(cwd=tmp_path, env={"PATH": "", "HOME": str(tmp_path)})
    notebook.cells.pop()
    page = Path(os.environ.get("CONCUR_NOTEBOOKS_DIR", tmp_path)) / f"{path.stem}.html"
    page.parent.mkdir(parents=True, exist_ok=True)
    page.write_text(HTMLExporter(mathjax_url="", require_js_url="").from_notebook_node(notebook)[0], encoding="utf-8")
    check_in_browser(page)


def check_in_browser(file):
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page, errors = browser.new_page(offline=True, viewport={"width": 1150, "height": 900}), []
        page.set_default_timeout(120_000)
        page.on("pageerror", lambda error: errors.append(error))
        page.goto(file.as_uri())
        page.set_viewport_size({"width": 1150, "height": page.evaluate("document.documentElement.scrollHeight")})
        assert page.main_frame.child_frames
        for frame in page.main_frame.child_frames:
            if frame.locator("#next").count():
                frame.locator("#transcript a").nth(3).click()
                frame.click("#next")
                assert frame.inner_text(".caption") in frame.locator("#transcript li").nth(4).inner_text()
            assert frame.locator("svg text").count()
        assert page.evaluate("[...document.images].every(image => image.naturalWidth)") and not errors
        page.screenshot(path=file.with_suffix(".png"))


@pytest.mark.parametrize("page", ["docs/choose/notebooks.md", "sdk/python/README.md"])
def test_documented_examples_run(page, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(encoding="utf-8"), re.DOTALL)
    assert blocks
    exec("\n".join(blocks), {})
