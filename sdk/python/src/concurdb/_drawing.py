"""Gives a chart a title and a size, and converts it from SVG to other formats."""

import html
import json
import math
import re
import shlex
import sys
import textwrap
from collections.abc import Sequence
from importlib import metadata
from numbers import Real
from pathlib import Path
from urllib.parse import unquote, urlparse

Size = float | tuple[float, float]

PIXELS_PER_INCH = 96
_POINTS_PER_INCH = 72
_SIDE_MIN, _SIDE_MAX = 100, 10_000
_PNG_PIXELS_MAX = 100_000_000
# The margin and the title's metrics, in pixels, as in the program's own figures.
_MARGIN, _LINE_HEIGHT, _CHARACTER_WIDTH = 20, 26, 11.5
_ROOT_TAG = re.compile(r'<svg xmlns="[^"]*" width="([\d.]+)" height="([\d.]+)"')


def check_size(size: Size | None) -> tuple[float, ...]:
    """Returns no side, the width, or the width and the height."""
    if size is None:
        return ()
    sides = tuple(size) if isinstance(size, tuple | list) else (size,)
    if len(sides) not in (1, 2) or not all(isinstance(side, Real) and _SIDE_MIN <= float(side) <= _SIDE_MAX for side in sides):
        raise ValueError(f"size is {size!r}: pass a width or (width, height) in pixels, from {_SIDE_MIN} to {_SIDE_MAX}; an inch has {PIXELS_PER_INCH}")
    return tuple(map(float, sides))


def compose(layouts: Sequence[str], title: str, size: Size | None) -> str:
    """Returns a chart below a title. Of its layouts, the widest last, it takes the one whose text stays nearest to its normal size."""
    sides = check_size(size)
    titled = [_add_title(layout, title) for layout in layouts]
    if not sides:
        return titled[-1]

    def scale(svg: str) -> float:
        return min(side / own for side, own in zip(sides, _measure(svg), strict=False))

    best = min(titled, key=lambda svg: abs(math.log(scale(svg))))
    height = sides[1] if len(sides) == 2 else math.ceil(_measure(best)[1] * scale(best))
    return _document(sides[0], height, _resize(best, sides[0], height))


def convert(svg: str, suffix: str, dpi: float) -> bytes:
    """Returns the content of a `.png` or `.pdf` file."""
    try:
        import vl_convert
    except ImportError as error:
        raise ImportError(f"Saving a figure as {suffix} needs the extra `figures`: run `{_install_command('figures')}`. SVG needs nothing.") from error

    # The converter takes a pixel for a point.
    width, height = _measure(svg)
    if suffix == ".pdf":
        return vl_convert.svg_to_pdf(_resize(svg, *(side * _POINTS_PER_INCH / PIXELS_PER_INCH for side in (width, height))))

    if not (dpi >= 10 and width * height * (dpi / PIXELS_PER_INCH) ** 2 <= _PNG_PIXELS_MAX):
        raise ValueError(f"dpi is {dpi!r}: it must be at least 10, and give at most {_PNG_PIXELS_MAX:,} pixels")
    # It also rounds down, so each side gets a fraction of a pixel more.
    pixels = [round(side * dpi / PIXELS_PER_INCH) + 0.1 for side in (width, height)]
    return vl_convert.svg_to_png(_resize(svg, *(side * _POINTS_PER_INCH / dpi for side in pixels)), ppi=dpi)


def _install_command(extra: str) -> str:
    """The package is not published, so the command names the folder or the wheel from which it was installed."""
    source = "./sdk/python"
    for distribution in metadata.distributions(name="concurdb"):
        url = urlparse(json.loads(distribution.read_text("direct_url.json") or "{}").get("url", ""))
        if url.scheme == "file" and Path(unquote(url.path)).exists():
            source = unquote(url.path)
    return shlex.join([sys.executable, "-m", "pip", "install", f"{source}[{extra}]"])


def _add_title(svg: str, title: str) -> str:
    width, height = _measure(svg)
    printable = "".join(character if character.isprintable() else " " for character in title)
    lines = textwrap.wrap(printable, int((width - 2 * _MARGIN) / _CHARACTER_WIDTH))
    if not lines:
        return svg

    top = _MARGIN / 2 + _LINE_HEIGHT * len(lines)
    texts = [f'<text class="q" x="{_MARGIN}" y="{_MARGIN / 2 + _LINE_HEIGHT * number}">{html.escape(line)}</text>' for number, line in enumerate(lines, 1)]
    chart = svg.replace("<svg ", f'<svg y="{top}" ', 1)
    return _document(width, top + height, f"<title>{html.escape(printable)}</title>\n{chart}" + "\n".join(texts))


def _document(width: float, height: float, body: str) -> str:
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:g}" height="{height:g}" viewBox="0 0 {width:g} {height:g}">\n'
        f'<rect class="paper" width="100%" height="100%"/>\n{body}</svg>\n'
    )


def _measure(svg: str) -> tuple[float, float]:
    root = _ROOT_TAG.match(svg)
    assert root, "every document begins with its size"
    return float(root[1]), float(root[2])


def _resize(svg: str, width: float, height: float) -> str:
    return _ROOT_TAG.sub(f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:g}" height="{height:g}"', svg, count=1)
