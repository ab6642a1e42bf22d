"""The result of a part: each figure of each contestant in each run."""

from dataclasses import dataclass
from typing import NamedTuple

RATE, WRITES = "/s", "writes"


@dataclass(frozen=True)
class Contestant:
    name: str
    durability: str
    memory: str

    @property
    def is_ours(self):
        return self.name.startswith("Aryavarth")


class Figure(NamedTuple):
    """More is better for the unit `RATE`, and less for all others, unless `more_is_better`."""

    key: str
    label: str
    unit: str = RATE
    more_is_better: bool = False


class Table:
    def __init__(self, contestants, setup, versions=()):
        """`setup` describes the data and the clients, in whole sentences."""
        self.contestants, self.setup, self.versions, self.rows = contestants, setup, list(versions), {}

    def add(self, figure, contestant, value):
        row = {"label": figure.label, "unit": figure.unit, "more_is_better": figure.more_is_better or figure.unit == RATE}
        runs = self.rows.setdefault(figure.key, {**row, "runs": {}})["runs"]
        runs.setdefault(contestant.name, []).append(round(value, 0 if value >= 1000 else 3))

    def as_json(self):
        contestants = [
            {"name": it.name, "ours": it.is_ours, "durability": it.durability, "memory": it.memory} for it in self.contestants
        ]
        return {"setup": self.setup, "versions": self.versions, "contestants": contestants, "rows": self.rows}
