"""The growth of anonymous memory while collections are loaded."""

import re

from .. import machine
from ..servers import OURS, REDIS, Server, with_log
from . import medians, print_header, print_row
from .pipelines import send
from .rows import Subjects, sections

TYPES, SIZES, ELEMENTS = ("hash", "set", "integer-set", "sorted-set", "list", "stream"), (10, 100, 1000, 100_000), 1_000_000
TINY_ITEMS = 8_000_000


def cases():
    """The name, the lines that fill a key, the elements of a key, and those of all keys."""
    for section in sections():
        if section.name in TYPES:
            yield from ((section.name, section.fills, size, ELEMENTS) for size in SIZES)
    for size in (1000, 100_000):
        yield "tiny-list", [("fill", "RPUSH <key> ... 7")], size, TINY_ITEMS


def grown_megabytes(workspace, setup, fill):
    with Server(workspace, setup) as server, server.connect() as client:
        before = machine.anonymous_bytes(server.process)
        send(client, fill)
        server.await_rest(30)
        return (machine.anonymous_bytes(server.process) - before) / 1e6


def measure(workspace, options):
    setups = [with_log(setup, "everysec") for setup in (OURS, REDIS)]
    print_header("type, size", "keys", "MB here", "MB Redis", "ratio")
    for name, fills, size, total in cases():
        if re.search(options.only, f"{name} {size}"):
            keys = max(1, workspace.scaled(total) // size)
            fill = Subjects(keys, size).fill(fills)
            ours, redis = medians([grown_megabytes(workspace, it, fill) for it in setups] for _ in range(workspace.runs))
            print_row(f"{name} {size}", keys, ours, redis, ours / redis if redis > 0 else None)
