"""Draws samples over time as an SVG file: one chart for each unit, one above the other."""

from html import escape

WIDTH, HEIGHT = 800, 130
LEFT, RIGHT, GAP = 80, 40, 45
# Room for the names of events.
TOP = 160
# The least distance between two names.
LINE = 13
COLORS = ["#1f6fb2", "#c8551b", "#2b8a3e"]


def text(x, y, content, attributes=""):
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(content)}</text>'


def draw(samples, charts, events):
    """`samples` are dictionaries with `seconds`, `charts` lists of their columns, `events` seconds and names."""
    end = max(sample["seconds"] for sample in samples) or 1
    bottom = TOP + len(charts) * (HEIGHT + GAP) - GAP

    def x(seconds):
        return LEFT + WIDTH * seconds / end

    parts = ['<rect width="100%" height="100%" fill="white"/>']
    free = 0
    for seconds, name in events:
        place = max(x(seconds), free)
        free = place + LINE
        parts.append(f'<path d="M{place:.0f} {TOP - 20}L{x(seconds):.0f} {TOP}V{bottom}" fill="none" stroke="#bbb" stroke-dasharray="3"/>')
        parts.append(text(0, 0, name, f'transform="translate({place:.0f} {TOP - 22}) rotate(-90)" fill="#666"'))
    for number, columns in enumerate(charts):
        top = TOP + number * (HEIGHT + GAP)
        highest = max(sample[column] for sample in samples for column in columns) or 1
        for share in (0, 0.5, 1):
            y = top + HEIGHT * (1 - share)
            parts.append(f'<path d="M{LEFT} {y}h{WIDTH}" stroke="#ddd"/>')
            label = f"{highest * share:,.{0 if highest >= 100 else 1}f}"
            parts.append(text(LEFT - 6, y + 4, label, 'text-anchor="end"'))
        for line, (column, color) in enumerate(zip(columns, COLORS)):
            points = (f"{x(it['seconds']):.1f},{top + HEIGHT * (1 - it[column] / highest):.1f}" for it in samples)
            parts.append(f'<polyline points="{" ".join(points)}" fill="none" stroke="{color}"/>')
            parts.append(text(LEFT + 150 * line, top - 6, column, f'fill="{color}"'))
    for seconds in (end * fifth / 5 for fifth in range(6)):
        parts.append(text(x(seconds), bottom + 18, f"{seconds:,.0f} s", 'text-anchor="middle"'))
    size = f'viewBox="0 0 {LEFT + WIDTH + RIGHT} {bottom + 30}" font-family="sans-serif" font-size="12"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {size}>', *parts, "</svg>\n"])
