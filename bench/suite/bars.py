"""Draws some rows of a part as panels of bars. Each axis is linear, and starts at zero."""

from statistics import median

from plot import COLORS, text

from .figures import amount

COLUMNS, WIDTH, MARGIN = 2, 440, 16
NAME, BAR = 80, 240
HEADING, LINE = 52, 20
PEER_COLOR = "#a8adb3"


def panel(part, row, title, left, top):
    yield text(left, top + 14, title, 'font-size="14" font-weight="bold"')
    yield text(left + WIDTH - 30, top + 14, f"{'more' if row['more_is_better'] else 'less'} is better", 'text-anchor="end" fill="#666"')
    yield text(left, top + 30, row["label"].replace("`", ""), 'fill="#666"')
    longest = max(map(median, row["runs"].values())) or 1
    for line, it in enumerate(part["contestants"]):
        y, length = top + 38 + line * LINE, max(BAR * median(row["runs"][it["name"]]) / longest, 1)
        yield text(left, y + 12, it["name"])
        yield f'<rect x="{left + NAME}" y="{y}" width="{length:.1f}" height="15" fill="{COLORS[0] if it["ours"] else PEER_COLOR}"/>'
        yield text(left + NAME + length + 6, y + 12, amount(row, it["name"]))


def draw(part, titles):
    """Draws one panel per entry of `titles`, which maps row keys to panel titles."""
    height, marks = HEADING + LINE * len(part["contestants"]), ['<rect width="100%" height="100%" fill="white"/>']
    for place, (key, title) in enumerate(titles.items()):
        marks += panel(part, part["rows"][key], title, MARGIN + place % COLUMNS * WIDTH, MARGIN + place // COLUMNS * height)
    size = f'viewBox="0 0 {MARGIN + COLUMNS * WIDTH} {MARGIN + -(-len(titles) // COLUMNS) * height}"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">', *marks, "</svg>\n"])
