"""Draws the ratio of each row to its best peer, on a logarithmic axis."""

import math

from plot import COLORS, text

from .figures import factor, names, ratio

LEFT, AXIS, RIGHT = 330, 480, 110
TOP, LINE, HEADING = 62, 17, 34
TICKS = [0.1, 0.2, 0.5, 1, 2, 5, 10, 20]
LOWEST, HIGHEST = 0.07, 30


def x(value):
    """Returns the x coordinate of a ratio, clamped to the axis."""
    share = math.log(min(max(value, LOWEST), HIGHEST) / LOWEST) / math.log(HIGHEST / LOWEST)
    return round(LEFT + AXIS * share, 1)


def draw(groups):
    """`groups` are headings, each with a part of the results."""
    marks, y = [], TOP
    for heading, part in groups:
        ours = names(part, ours=True)
        y += HEADING
        marks.append(f'<rect x="0" y="{y - 16}" width="100%" height="22" fill="#eee"/>')
        marks.append(text(8, y, heading, 'font-weight="bold"'))
        for place, (name, color) in enumerate(zip(ours, COLORS)):
            marks.append(text(LEFT + AXIS + RIGHT - 160 * (len(ours) - place), y, f"● {name}", f'fill="{color}"'))
        y += 4
        for row in part["rows"].values():
            y += LINE
            marks.append(text(LEFT - 8, y + 4, row["label"].replace("`", ""), 'text-anchor="end"'))
            marks.append(f'<path d="M{LEFT} {y}h{AXIS}" stroke="#000" stroke-opacity=".06"/>')
            for place, (name, color) in enumerate(zip(ours, COLORS)):
                if found := ratio(part, row, name):
                    level = y + 5 * place - 2.5 * (len(ours) - 1)
                    marks.append(f'<path d="M{x(found.low)} {level}H{x(found.high)}" stroke="{color}" stroke-width="1.5"/>')
                    marks.append(f'<circle cx="{x(found.value)}" cy="{level}" r="3.5" fill="{color}"/>')
                    marks.append(text(LEFT + AXIS + 48 * (place + 1), y + 4, factor(found.value), f'text-anchor="end" fill="{color}"'))
    bottom = y + LINE
    frame = [
        '<rect width="100%" height="100%" fill="white"/>',
        f'<rect x="{LEFT}" y="{TOP}" width="{x(1) - LEFT:.1f}" height="{bottom - TOP}" fill="#fdf1ee"/>',
        text(8, 20, "Ratio to the best peer of each row. A dot compares the medians, and its line the extreme runs.", 'font-size="14"'),
        text(x(1) - 10, TOP - 22, "← a peer is better", 'text-anchor="end"'),
        text(x(1) + 10, TOP - 22, "Aryavarth is better →"),
    ]
    for tick in TICKS:
        frame.append(f'<path d="M{x(tick)} {TOP}V{bottom}" stroke="{"#444" if tick == 1 else "#ddd"}"/>')
        frame += [text(x(tick), level, f"{tick:g}", 'text-anchor="middle"') for level in (TOP - 5, bottom + 15)]
    size = f'viewBox="0 0 {LEFT + AXIS + RIGHT} {bottom + 25}" font-family="sans-serif" font-size="12"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {size}>', *frame, *marks, "</svg>\n"])
