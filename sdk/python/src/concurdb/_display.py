"""Tables, pages, figures and progress bars, as a notebook shows them."""

from __future__ import annotations

import base64
import html
import os
import sys
import tempfile
import webbrowser
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ._drawing import PIXELS_PER_INCH, Size, compose, convert
from ._error import ConcurError
from ._files import save_bytes, save_text

if TYPE_CHECKING:
    from pandas import DataFrame

ProgressCallback = Callable[[int, int], object]


def to_frame(table: Mapping[str, Any]) -> DataFrame:
    try:
        import pandas
    except ImportError as error:
        raise ImportError("The lab's tables need pandas: run `pip install pandas`, or install this package with its extra `lab`.") from error
    frame = pandas.DataFrame(table["rows"], columns=table["columns"])
    return frame.astype({column: float for column in table["columns"] if column.endswith("_ms")})


class Page:
    """A self-contained HTML page, which draws itself in a cell. `height` is that of its frame, in pixels."""

    height = 820

    def __init__(self, document: str, summary: str) -> None:
        self.html, self.summary = document, summary

    def save(self, path: str | os.PathLike[str]) -> None:
        """Writes the page to a file."""
        save_text(Path(path), self.html)

    def __repr__(self) -> str:
        return self.summary

    def _repr_html_(self) -> str:
        # The frame keeps the page's styles and scripts apart from the notebook's.
        style = f"box-sizing: border-box; width: 100%; height: {self.height}px; border: 1px solid #8884; resize: vertical"
        # Without this base, a link to a chapter would load the notebook's own address into the frame.
        document = self.html.replace("<head>", '<head><base href="about:srcdoc">', 1)
        return f'<iframe title="Concur" sandbox="allow-scripts" style="{style}" srcdoc="{html.escape(document)}"></iframe>'


class Figure:
    """A chart that draws itself in a cell. Its heading is `question_`, and `answer_` reads values of its first series off `data_`.

    A `title` replaces the question and the answer above the chart, and an empty one removes them. A `size` is a width, or a width and a
    height, in pixels; an inch has 96. The chart is laid out for that size, and keeps its proportions within it.
    """

    title: str | None = None
    size: Size | None = None

    def __init__(self, figure: Mapping[str, Any]) -> None:
        self.question_: str = figure["question"]
        self.answer_: str = figure["answer"]
        self._figure = figure
        self._table = figure["data"]
        self.svg_: str = self._draw(None, None)

    @property
    def data_(self) -> DataFrame:
        """The numbers in the chart."""
        return to_frame(self._table)

    def save(self, path: str | os.PathLike[str], *, title: str | None = None, size: Size | None = None, dpi: float = PIXELS_PER_INCH) -> None:
        """Writes the chart as SVG, PNG or PDF, by the path's suffix. The last two need the extra `figures`. `dpi` is a PNG's resolution."""
        suffix = Path(path).suffix.lower()
        if suffix not in (".svg", ".png", ".pdf"):
            raise ValueError(f"a figure is saved as SVG, PNG or PDF, so {os.fspath(path)!r} must end in .svg, .png or .pdf")
        svg = self._draw(title, size)
        save_bytes(Path(path), svg.encode() if suffix == ".svg" else convert(svg, suffix, dpi))

    def show(self, outpath: str | os.PathLike[str] | None = None, *, title: str | None = None, size: Size | None = None, dpi: float = PIXELS_PER_INCH) -> None:
        """Draws the chart in the current cell, or saves it to `outpath`. A script prints its answer, and opens it in the browser."""
        if outpath is not None:
            self.save(outpath, title=title, size=size, dpi=dpi)
            return

        svg = self._draw(title, size)
        if ipython := _notebook():
            ipython.display.display({"text/plain": repr(self), "image/svg+xml": svg, "text/html": self._image_html(svg)}, raw=True)
        else:
            print(self)
            _open_in_browser(f'<!doctype html><meta charset="utf-8"><title>{html.escape(self.question_)}</title>{self._image_html(svg)}')

    def _draw(self, title: str | None, size: Size | None) -> str:
        title = self.title if title is None else title
        size = self.size if size is None else size
        if title is None and size is None:
            return str(self._figure["svg"])
        if "layouts" not in self._figure:
            raise ConcurError("the `concur` program is too old to draw a figure with a title or a size; upgrade it")
        return compose(self._figure["layouts"], self.question_ if title is None else title, size)

    def __repr__(self) -> str:
        return f"{self.question_} {self.answer_}"

    def _repr_svg_(self) -> str:
        return self.svg_

    def _repr_html_(self) -> str:
        return self._image_html(self.svg_)

    def _image_html(self, svg: str) -> str:
        # Inline, the chart's styles would apply to the notebook's other charts.
        return f'<img alt="{html.escape(repr(self))}" src="data:image/svg+xml;base64,{base64.b64encode(svg.encode()).decode()}">'


def _notebook() -> Any:
    """The module `IPython` if this runs in a notebook, and otherwise None. A script or a terminal may have imported it too."""
    ipython = sys.modules.get("IPython")
    return ipython if ipython and hasattr(ipython.get_ipython(), "kernel") else None


def _open_in_browser(document: str) -> None:
    # The file stays, because the browser may read it after the script has ended.
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="concur-figure-", suffix=".html", delete=False) as file:
        file.write(document)
    # Without a display, `webbrowser` would start a text browser and wait for it.
    has_browser = sys.platform in ("darwin", "win32") or any(os.environ.get(name) for name in ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY"))
    if not (has_browser and webbrowser.open(Path(file.name).as_uri())):
        print(f"No browser could be opened. The figure is in {file.name}", file=sys.stderr)


@contextmanager
def show_progress(progress: bool | ProgressCallback) -> Iterator[ProgressCallback | None]:
    """Yields the caller's own callback, or one that draws a bar in a notebook or a line on a terminal. Both vanish at the end."""
    ipython = _notebook()
    if callable(progress):
        yield progress
    elif progress and ipython:
        handle = ipython.display.display({"text/html": "<progress></progress> Preparing"}, raw=True, display_id=True)
        bar = '<progress value="{0}" max="{1}"></progress> {0} of about {1} runs'
        try:
            yield lambda done, total: handle.update({"text/html": bar.format(done, total)}, raw=True)
        finally:
            handle.update({"text/html": ""}, raw=True)
    elif progress and sys.stderr.isatty():
        try:
            yield lambda done, total: print(f"\r\x1b[K{done} of about {total} runs", end="", file=sys.stderr, flush=True)
        finally:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
    else:
        yield None
