"""Titles, sizes and file formats of figures, and `show` outside a notebook."""

import base64
import re
import struct
import sys
import tempfile
import webbrowser
from pathlib import Path
from urllib.parse import unquote, urlparse
from xml.etree import ElementTree

import pytest
from concurdb import Scenario, System, viz

REGIONS = ["virginia", "ireland", "tokyo"]
SMALL = Scenario(REGIONS, n_clients=3)


@pytest.fixture(scope="module")
def figure() -> viz.Figure:
    return viz.TailLatency(System("raft", REGIONS), n_seeds=1).fit(SMALL)


def visible_text(svg: str) -> str:
    return " ".join(element.text or "" for element in ElementTree.fromstring(svg).findall(".//{*}text"))


def test_title_replaces_the_heading_and_stays_text() -> None:
    curve = viz.ValidationCurve(System("raft", REGIONS), "n_clients", [1, 2], n_seeds=1, title="<b> & \0 Ü", size=(500, 300)).fit(SMALL)
    root = ElementTree.fromstring(curve.svg_)
    assert (root.get("width"), root.get("height")) == ("500", "300")
    assert "<b> &   Ü" in visible_text(curve.svg_)
    assert curve.question_ not in visible_text(curve.svg_)


def test_narrow_figure_is_laid_out_again(figure: viz.Figure, tmp_path: Path) -> None:
    figure.save(tmp_path / "column.svg", title="", size=336)
    svg = (tmp_path / "column.svg").read_text()
    assert 'viewBox="0 0 360 ' in svg
    assert figure.question_ not in visible_text(svg)


def test_png_and_pdf_have_the_requested_size(figure: viz.Figure, tmp_path: Path) -> None:
    for dpi, pixels in [(96, (130, 101)), (300, (406, 316))]:
        figure.save(tmp_path / "tail.png", size=(130, 101), dpi=dpi)
        png = (tmp_path / "tail.png").read_bytes()
        assert png.startswith(b"\x89PNG")
        assert struct.unpack(">II", png[16:24]) == pixels

    figure.show(tmp_path / "tail.PDF", size=(480, 288))
    pdf = (tmp_path / "tail.PDF").read_bytes()
    assert re.search(rb"/MediaBox ?\[0 0 360 216\]", pdf)
    assert b"/FontFile" in pdf


def test_bad_arguments_write_nothing(figure: viz.Figure, tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="in pixels"):
        viz.Map(System(), size=(6, 4))
    with pytest.raises(ValueError, match="dpi"):
        figure.save(tmp_path / "tail.png", dpi=1e6)
    with pytest.raises(ValueError, match=r"\.svg, \.png or \.pdf"):
        figure.save(tmp_path / "tail.jpg")
    assert not list(tmp_path.iterdir())


def test_missing_extra_names_a_path_to_install(figure: viz.Figure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "vl_convert", None)
    with pytest.raises(ImportError, match=r"-m pip install '\.?/.*\[figures\]'"):
        figure.save(tmp_path / "tail.pdf")


def test_show_opens_a_browser_or_names_the_file(
    figure: viz.Figure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    opened: list[str] = []

    def open_browser(url: str) -> bool:
        opened.append(url)
        return len(opened) == 1

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(webbrowser, "open", open_browser)
    monkeypatch.setenv("DISPLAY", ":0")
    figure.show()
    assert base64.b64encode(figure.svg_.encode()).decode() in Path(unquote(urlparse(opened[0]).path)).read_text()
    assert capsys.readouterr() == (f"{figure}\n", "")

    figure.show()
    assert Path(capsys.readouterr().err.split("is in ")[1].strip()).exists()
