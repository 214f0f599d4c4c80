"""Bar and line charts as SVG documents. Their background is white, so that they stay legible on a dark page."""

import math
from collections.abc import Iterable, Mapping, Sequence
from html import escape

WIDTH, LEFT, RIGHT, TOP = 720, 140, 680, 64
# From the palette of Okabe and Ito, which suits colour-blind readers.
COLOURS = ["#0072b2", "#e69f00", "#009e73"]
BAR_HEIGHT, GROUP_GAP = 14, 12
PANEL_LEFT, PANEL_HEIGHT, PANEL_GAP = 48, 150, 14
# The room for a panel's title above it, and for its labels below it.
PANEL_HEADER, PANEL_FOOTER = 28, 24
RANGE_SPACING = 8

# For each group and system, the low and the high end of a range.
Ranges = Mapping[str, Mapping[str, tuple[float, float]]]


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


def range_chart(title: str, rows: Sequence[Mapping[str, Ranges]], x_label: str) -> str:
    """Rows of titled panels, which share a logarithmic axis of multiples that starts at 1.

    A range is a dot at its low end, and a line up to its high end.
    """
    groups = [group for row in rows for panel in row.values() for group in panel.values()]
    systems = list(groups[0])
    largest = max(high for group in groups for _, high in group.values())
    doublings = max(2, math.ceil(math.log2(largest)))

    shapes, bottom = [], TOP
    for row in rows:
        bottom += PANEL_HEADER + PANEL_HEIGHT
        for power in range(doublings + 1):
            y = bottom - PANEL_HEIGHT * power / doublings
            shapes.append(text(PANEL_LEFT - 6, y + 4, f"{2**power}×", "end"))

        stride = (WIDTH - PANEL_LEFT) / len(row)
        for column, (name, panel) in enumerate(row.items()):
            left, width = PANEL_LEFT + column * stride, stride - PANEL_GAP
            shapes.append(text(left + width / 2, bottom - PANEL_HEIGHT - 8, name, "middle"))
            shapes += range_panel(panel, left, bottom, width, doublings)
        bottom += PANEL_FOOTER

    shapes.append(text((PANEL_LEFT + WIDTH - PANEL_GAP) / 2, bottom + 16, x_label, "middle"))
    return document(title, systems, shapes, bottom, left=PANEL_LEFT)


def range_panel(panel: Ranges, left: float, bottom: float, width: float, doublings: int) -> list[str]:
    def y_of(multiple: float) -> float:
        return bottom - PANEL_HEIGHT * math.log2(multiple) / doublings

    shapes = [rectangle(left, y_of(2**power), width, 1, "#ddd" if power else "#555") for power in range(doublings + 1)]
    for index, (label, ranges) in enumerate(panel.items()):
        centre = left + width * (index + 0.5) / len(panel)
        shapes.append(text(centre, bottom + 20, label, "middle"))
        for position, (low, high) in enumerate(ranges.values()):
            x, colour = centre + RANGE_SPACING * (position - (len(ranges) - 1) / 2), COLOURS[position]
            shapes.append(rectangle(x - 1, y_of(high), 2, y_of(low) - y_of(high), colour))
            shapes.append(f'<circle cx="{x:.1f}" cy="{y_of(low):.1f}" r="3.5" fill="{colour}"/>')
    return shapes


def axis_ticks(values: Iterable[float]) -> range:
    """Round numbers from zero to at least the largest value."""
    largest = max(1, *values)
    step = next(factor * 10**power for power in range(20) for factor in (1, 2, 5) if 6 * factor * 10**power >= largest)
    return range(0, math.ceil(largest / step) * step + 1, step)


def document(title: str, systems: Sequence[str], shapes: Sequence[str], bottom: int, left: int = LEFT) -> str:
    height = bottom + 32
    lines = [f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="13">']
    lines += [rectangle(0, 0, WIDTH, height, "#fff"), f'<g font-weight="bold">{text(left, 24, title)}</g>']
    lines += [rectangle(left + 130 * index, 38, 12, 12, COLOURS[index]) + text(left + 130 * index + 18, 49, name) for index, name in enumerate(systems)]
    return "\n".join([*lines, *shapes, "</svg>\n"])


def rectangle(x: float, y: float, width: float, height: float, colour: str) -> str:
    return f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}" fill="{colour}"/>'


def text(x: float, y: float, content: str, anchor: str = "start") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{escape(content)}</text>'
