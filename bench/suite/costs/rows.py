"""Reads costs.txt, which describes its format, and encodes its commands."""

import functools
import random
import re
from typing import NamedTuple

from resp import request

from .. import BENCH

FILLED_AT_ONCE = 500
ITEM, ITEM_BYTES = '{"name":"<text><text>","price":<random>,"sold":true,"tags":[1,2]}', 100
PLACEHOLDERS = {
    "key": lambda it: f"key:{it.key}",
    "other": lambda it: f"key:{it.key}:other",
    "size": lambda it: it.size,
    "last": lambda it: it.size - 1,
    "i": lambda it: it.index,
    "member": lambda it: f"member:{it.index:08}",
    "item": lambda it: it.index // ITEM_BYTES,
    "n": lambda it: 1_000_000 + it.operations,
    "random": lambda it: 100_000 + it.below(900_000),
    "text": lambda it: it.random.randbytes(12).hex(),
    "string": lambda it: it.random.randbytes(it.size // 2).hex(),
    "document": lambda it: '{"count":0,"items":[%s]}' % ",".join(it.expand(ITEM) for _ in range(it.size // ITEM_BYTES)),
}


class Section(NamedTuple):
    name: str
    sizes: list
    # Both have the first word of each line, and its rest.
    fills: list
    rows: list


def sections():
    found = []
    for line in (BENCH / "costs.txt").read_text().splitlines():
        kind, _, rest = line.partition(" ")
        if kind == "type":
            found.append(Section(rest.split()[0], [int(size) for size in rest.partition("/")[2].split()], [], []))
        elif kind in ("fill", "each"):
            found[-1].fills.append((kind, rest))
        elif kind in ("row", "linear"):
            found[-1].rows.append((kind, rest))
    return found


@functools.cache
def compiled(template):
    return re.sub(r"<\w+>", "%s", template), [PLACEHOLDERS[name] for name in re.findall(r"<(\w+)>", template)]


def encode(line):
    return request(*line.encode().split())


class Subjects:
    """Values of one size, and the state of the placeholders of their commands."""

    def __init__(self, keys, size, seed=1):
        self.keys, self.size, self.random = keys, size, random.Random(seed)
        self.key = self.index = self.operations = 0

    def below(self, end):
        return int(self.random.random() * end)

    def expand(self, template):
        text, placeholders = compiled(template)
        return text % tuple([placeholder(self) for placeholder in placeholders])

    def next_operation(self, row):
        self.key, self.index = self.below(self.keys), self.below(self.size)
        self.operations += 1
        return b"".join(map(encode, self.expand(row).split(" ; ")))

    def fill(self, fills):
        """Pipelines that create all values."""
        pipelines = [bytearray()]
        for self.key in range(self.keys):
            for line in (line for fill in fills for line in self.fill_commands(*fill)):
                if len(pipelines[-1]) > 64 << 10:
                    pipelines.append(bytearray())
                pipelines[-1] += encode(line)
        return pipelines

    def fill_commands(self, kind, command):
        start, _, element = command.partition(" ... ")
        if not element:
            return self.for_each_element(command) if kind == "each" else [self.expand(command)]
        elements = list(self.for_each_element(element))
        return (" ".join([self.expand(start), *elements[at : at + FILLED_AT_ONCE]]) for at in range(0, self.size, FILLED_AT_ONCE))

    def for_each_element(self, template):
        for self.index in range(self.size):
            yield self.expand(template)
