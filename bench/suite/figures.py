"""Medians, spreads and ratios of the stored results."""

from statistics import median
from typing import NamedTuple

from .table import WRITES


class Ratio(NamedTuple):
    """A ratio in which values above 1 favor Aryavarth. `low` and `high` compare the extreme runs."""

    value: float
    low: float
    high: float

    @property
    def is_certain(self):
        return not self.low <= 1 <= self.high


def names(part, ours):
    return [it["name"] for it in part["contestants"] if it["ours"] == ours]


def ratio(part, row, name, peer=None):
    """Returns the ratio to `peer`, or to the row's best peer by default. Returns `None` if a measurement is missing or 0."""
    candidates = [row["runs"][it] for it in ([peer] if peer else names(part, ours=False)) if it in row["runs"]]
    own = row["runs"].get(name)
    if not own or not candidates:
        return None
    other = (max if row["more_is_better"] else min)(candidates, key=median)
    above, below = (own, other) if row["more_is_better"] else (other, own)
    if min(below) <= 0:
        return None
    return Ratio(median(above) / median(below), min(above) / max(below), max(above) / min(below))


def rounded(value):
    """Formats a value with three significant digits, or fewer if it is below 1."""
    value = float(f"{value:.3g}")
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def amount(row, name):
    value = median(row["runs"][name])
    if row["unit"] == WRITES:
        return f"{value:,.0f} {'write' if value == 1 else WRITES}"
    if row["unit"] != "/s":
        return f"{rounded(value)} {row['unit']}"
    return f"{rounded(value / 1000)} k/s" if value >= 1000 else f"{value:.0f}/s"


def spread(row, name):
    """Half the distance between the extreme runs, in percent of the median."""
    runs = row["runs"][name]
    return 50 * (max(runs) - min(runs)) / median(runs) if median(runs) else 0


def factor(value):
    return "<0.01" if value < 0.01 else f"{value:,.{0 if value >= 10 else 1 if value >= 2 else 2}f}"
