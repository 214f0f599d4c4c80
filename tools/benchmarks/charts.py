"""Bar and line charts as SVG documents. Their background is white, so that they stay legible on a dark page."""

import math
from collections.abc import Iterable, Mapping, Sequence
from html import escape

WIDTH, LEFT, RIGHT, TOP = 720, 140, 680, 64
# From the palette of Okabe and Ito, which suits colour-blind readers.
COLOURS = ["#0072b2", "#e69f00", "#009e73"]
BAR_HEIGHT, GROUP_GAP = 14, 12


def bar_chart(title: str, groups: Mapping[str, Mapping[str, float]]) -> str:
    """Each group has a bar for each system."""
    systems = list(next(iter(groups.values())))
    group_height = len(systems) * BAR_HEIGHT + GROUP_GAP
    bottom, ticks = TOP + len(groups) * group_height, axis_ticks(value for bars in groups.values() for value in bars.values())
    scale = (RIGHT - LEFT) / ticks[-1]
    shapes = [rectangle(LEFT + tick * scale, TOP, 1, bottom - TOP, "#ddd") + text(LEFT + tick * scale, bottom + 18, f"{tick:,}", "middle") for tick in ticks]
    for index, (label, bars) in enumerate(groups.items()):
        top = TOP + index * group_height
        shapes.append(text(LEFT - 8, top + group_height / 2 + 4, label, "end"))
        for row, system in enumerate(systems):
            shapes.append(rectangle(LEFT, top + GROUP_GAP / 2 + row * BAR_HEIGHT, bars[system] * scale, BAR_HEIGHT - 1, COLOURS[row]))
    return document(title, systems, shapes, bottom)


def line_chart(title: str, lines: Mapping[str, Sequence[Sequence[float]]], shaded: tuple[float, float]) -> str:
    """Each system has a line of (seconds, value) points. A period is shaded."""
    bottom = TOP + 200
    x_ticks, y_ticks = (axis_ticks(point[axis] for line in lines.values() for point in line) for axis in (0, 1))
    x_scale, y_scale = (RIGHT - LEFT) / x_ticks[-1], (bottom - TOP) / y_ticks[-1]
    shapes = [rectangle(LEFT + shaded[0] * x_scale, TOP, (shaded[1] - shaded[0]) * x_scale, bottom - TOP, "#f0f0f0")]
    shapes += [text(LEFT + tick * x_scale, bottom + 18, f"{tick} s", "middle") for tick in x_ticks]
    for tick in y_ticks:
        shapes.append(rectangle(LEFT, bottom - tick * y_scale, RIGHT - LEFT, 1, "#ddd") + text(LEFT - 8, bottom - tick * y_scale + 4, f"{tick:,}", "end"))
    for colour, line in zip(COLOURS, lines.values(), strict=False):
        points = " ".join(f"{LEFT + x * x_scale:.1f},{bottom - y * y_scale:.1f}" for x, y in line)
        shapes.append(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>')
    return document(title, list(lines), shapes, bottom)


def axis_ticks(values: Iterable[float]) -> range:
    """Round numbers from zero to at least the largest value."""
    largest = max(1, *values)
    step = next(factor * 10**power for power in range(20) for factor in (1, 2, 5) if 6 * factor * 10**power >= largest)
    return range(0, math.ceil(largest / step) * step + 1, step)


def document(title: str, systems: Sequence[str], shapes: Sequence[str], bottom: int) -> str:
    height = bottom + 32
    lines = [f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="13">']
    lines += [rectangle(0, 0, WIDTH, height, "#fff"), f'<g font-weight="bold">{text(LEFT, 24, title)}</g>']
    lines += [rectangle(LEFT + 130 * index, 38, 12, 12, COLOURS[index]) + text(LEFT + 130 * index + 18, 49, name) for index, name in enumerate(systems)]
    return "\n".join([*lines, *shapes, "</svg>\n"])


def rectangle(x: float, y: float, width: float, height: float, colour: str) -> str:
    return f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}" fill="{colour}"/>'


def text(x: float, y: float, content: str, anchor: str = "start") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{escape(content)}</text>'
