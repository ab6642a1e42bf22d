"""Counts the instructions of the thread that serves requests, with Valgrind, and fails if an operation exceeds its limit.

Unlike times, these counts hardly depend on the load of the machine. They exclude the kernel and background threads.
"""

import os
import re
import shutil
import subprocess

from ..connection import fail
from ..servers import OURS, REDIS, Server, with_log
from . import print_header, print_row
from .commands import PIPELINE, pipelines
from .pipelines import send
from .rows import Subjects, sections

KEYS, PIPELINES = 200, 100
# Each row has a type of costs.txt, a size, an operation, and its limit in thousands of instructions. The limits
# guard against regressions, and are about a tenth above the counts of a build without link-time optimisation.
ROWS = [
    ("counter", 1, "GET <key>", 4),
    ("counter", 1, "SET <key> <text>", 6.5),
    ("list", 100, "LPUSH <key> <text><text> ; RPOP <key>", 37),
    ("sorted-set", 500, "ZADD <key> <n> <text> ; ZPOPMIN <key>", 72),
    ("hash", 100, "HINCRBY <key> count 1", 23),
    ("hash", 100, "HSET <key> <member> <text>", 22),
    ("hash", 10, "HSET <key> <member> <text>", 11),
    ("stream", 10, "XADD <key> * body <text><text><text><text>", 30),
]
# Valgrind passes PR_GET_AUXV on to the kernel, whose answer is wrong for the program. Without it, the program reads /proc.
WITHOUT_PRCTL = "strace -D -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL".split()
# The profile of the thread that serves requests mentions one of these functions.
SERVING = re.compile("worker::Worker::|processCommand")


def control(server, option):
    subprocess.run(["callgrind_control", option, str(server.process.pid)], check=True, capture_output=True)


def count(workspace, setup, kind, size, row):
    """Returns the thousands of instructions for one operation, on a fresh server."""
    profiles = workspace.fresh_directory()
    valgrind = ["valgrind", "--tool=callgrind", "--separate-threads=yes", "--instr-atstart=no"]
    launcher = [*WITHOUT_PRCTL, *valgrind, f"--callgrind-out-file={profiles}/out"]
    subjects = Subjects(KEYS, size)
    with Server(workspace, setup, launcher=launcher) as server, server.connect() as client:
        send(client, subjects.fill(next(section.fills for section in sections() if section.name == kind)))
        send(client, pipelines(subjects, row, PIPELINES))
        control(server, "--instr=on")
        send(client, pipelines(subjects, row, PIPELINES))
        control(server, "--dump")
    texts = {path: path.read_text(errors="replace") for path in profiles.glob("out.*")}
    total, path = max((int(re.search(r"totals: (\d+)", text)[1]), path) for path, text in texts.items() if SERVING.search(text))
    if kept := os.environ.get("PROFILES"):
        shutil.copy(path, f"{kept}/{setup.program}-{row.split()[0]}-{size}.out")
    return total / (PIPELINES * PIPELINE) / 1000


def measure(workspace, options):
    print_header("thousands of instructions", "here", "Redis", "limit")
    exceeded = []
    for kind, size, row, limit in ROWS:
        name = f"{kind} {size} {row}"
        if re.search(options.only, name):
            ours = count(workspace, with_log(OURS, "everysec"), kind, size, row)
            peer = None if options.quick else count(workspace, with_log(REDIS, "everysec"), kind, size, row)
            print_row(f"`{name}`", ours, peer, limit)
            exceeded += [name] * (ours > limit)
    if exceeded:
        fail(f"too many instructions: {', '.join(exceeded)}")
