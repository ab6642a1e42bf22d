"""Measures the CPU time of commands that remove or compare many members.

Unlike the rows of costs.txt, a removal cannot be repeated, so each run starts new servers and sends one command per key.
"""

import re

from .. import machine
from ..servers import OURS, REDIS, Server, with_log
from . import medians, print_header, print_row
from .pipelines import send
from .rows import Subjects, encode

SIZES = (100, 1000, 100_000)
ELEMENTS = 200_000
PIPELINE = 32
SORTED_SET = ["ZADD <key> ... <i> <member>"]
SETS = ["SADD <key> ... <member>", "SADD <other> ... <member>"]


def rows(size):
    for percent in (10, 40, 90):
        yield SORTED_SET, f"ZREMRANGEBYSCORE <key> 0 ({size * percent // 100}"
    yield SETS, "SINTERCARD 2 <key> <other>"


def microseconds(workspace, setup, fill, commands):
    pipelines = [b"".join(commands[at : at + PIPELINE]) for at in range(0, len(commands), PIPELINE)]
    with Server(workspace, with_log(setup, "everysec")) as server, server.connect() as client:
        send(client, fill)
        before = machine.exact_cpu_seconds(server.process)
        send(client, pipelines)
        return (machine.exact_cpu_seconds(server.process) - before) / len(commands) * 1e6


def measure(workspace, options):
    print_header("size, command", "µs here", "µs Redis", "ratio")
    for size in SIZES:
        for fills, row in rows(size):
            if not re.search(options.only, f"{size} {row}"):
                continue
            subjects = Subjects(max(1, workspace.scaled(ELEMENTS // size)), size)
            fill = subjects.fill([("fill", line) for line in fills])
            commands = []
            for subjects.key in range(subjects.keys):
                commands.append(encode(subjects.expand(row)))
            runs = [[microseconds(workspace, setup, fill, commands) for setup in (OURS, REDIS)] for _ in range(workspace.runs)]
            ours, redis = medians(runs)
            print_row(f"{size} `{row}`", ours, redis, ours / redis)
