"""Counts the instructions of the thread that serves requests, with Valgrind, and fails if an operation exceeds its limit.

Unlike times, these counts hardly depend on the load of the machine. They exclude the kernel and background threads.
"""

import contextlib
import os
import re
import shutil
import subprocess
from pathlib import Path

from ..connection import fail
from ..servers import OURS, REDIS, Server, with_log
from . import jobs, print_header, print_row
from .commands import PIPELINE, pipelines
from .pipelines import send
from .rows import Subjects, sections

KEYS, PIPELINES = 200, 100
# Each row has a type of costs.txt, a size, an operation, and its limit in thousands of instructions. The limits
# guard against regressions, and are about a tenth above the counts of a build without link-time optimisation.
ROWS = [
    ("counter", 1, "GET <key>", 4),
    ("counter", 1, "SET <key> <text>", 6.5),
    ("list", 100, "LPUSH <key> <text><text> ; RPOP <key>", 30),
    ("sorted-set", 500, "ZADD <key> <n> <text> ; ZPOPMIN <key>", 58),
    ("hash", 100, "HINCRBY <key> count 1", 17),
    ("hash", 100, "HSET <key> <member> <text>", 20),
    ("hash", 10, "HSET <key> <member> <text>", 11),
    ("stream", 10, "XADD <key> * body <text><text><text><text>", 25),
]
# Valgrind passes PR_GET_AUXV on to the kernel, whose answer is wrong for the program. Without it, the program reads /proc.
WITHOUT_PRCTL = "strace -D -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL".split()
SLOW_CLOCK = Path(__file__).with_name("slow_clock.c")
# The profile of the thread that serves requests mentions one of these functions.
SERVING = re.compile("worker::Worker::|processCommand")
SCRIPTING = re.compile("luaV_execute")
EXPECTING_DISK_READS = re.compile("has_uncached_keys|record_cache_misses_for_key")
# The queue retains this many completed jobs, so after the warm-up each job also removes an old one.
JOBS, JOB_LIMIT = 1000, 700


def control(server, option):
    subprocess.run(["callgrind_control", option, str(server.process.pid)], check=True, capture_output=True)


@contextlib.contextmanager
def profiled(workspace, setup):
    """Yields a fresh server under Valgrind, which is not counting yet, and the directory of its profiles."""
    profiles = workspace.fresh_directory()
    valgrind = ["valgrind", "--tool=callgrind", "--separate-threads=yes", "--instr-atstart=no"]
    library = profiles / "slow_clock.so"
    subprocess.run(["gcc", "-O2", "-shared", "-fPIC", "-o", library, SLOW_CLOCK], check=True)
    launcher = [*WITHOUT_PRCTL, f"-ELD_PRELOAD={library}", *valgrind, f"--callgrind-out-file={profiles}/out"]
    with Server(workspace, setup, launcher=launcher) as server:
        yield server, profiles
        control(server, "--dump")


def totals(profiles, functions, name):
    """Returns the instructions of each thread that ran one of the functions. Copies the largest profile to $PROFILES."""
    texts = {path: path.read_text(errors="replace") for path in profiles.glob("out.*")}
    found = {path: int(re.search(r"totals: (\d+)", text)[1]) for path, text in texts.items() if functions.search(text)}
    if not found:
        fail(f"no thread ran {functions.pattern}; the program needs its symbols")
    if kept := os.environ.get("PROFILES"):
        shutil.copy(max(found, key=found.get), f"{kept}/{name}.out")
    if any(EXPECTING_DISK_READS.search(texts[path]) for path in found):
        fail("the server checked whether its records were in memory, which inflates the count")
    return found.values()


def count(workspace, setup, kind, size, row):
    """Returns the thousands of instructions for one operation."""
    subjects = Subjects(KEYS, size)
    with profiled(workspace, setup) as (server, profiles), server.connect() as client:
        send(client, subjects.fill(next(section.fills for section in sections() if section.name == kind)))
        send(client, pipelines(subjects, row, PIPELINES))
        control(server, "--instr=on")
        send(client, pipelines(subjects, row, PIPELINES))
    return max(totals(profiles, SERVING, f"{setup.program}-{row.split()[0]}-{size}")) / (PIPELINES * PIPELINE) / 1000


def count_job(workspace, setup):
    """Returns the thousands of instructions to enqueue and complete a BullMQ job."""
    with profiled(workspace, setup) as (server, profiles):
        jobs.work_off(workspace, server.port, jobs.QUEUES["BullMQ"], JOBS)
        control(server, "--instr=on")
        jobs.work_off(workspace, server.port, jobs.QUEUES["BullMQ"], JOBS)
    threads = totals(profiles, SCRIPTING, f"{setup.program}-BullMQ")
    if (moved := 1 - max(threads) / sum(threads)) > 0.02:
        fail(f"{moved:.0%} of the instructions ran on other threads; check that {SLOW_CLOCK.name} still prevents restarts")
    return sum(threads) / JOBS / 1000


def measure(workspace, options):
    print_header("thousands of instructions", "here", "Redis", "limit")
    exceeded = []
    rows = [(f"{kind} {size} {row}", count, (kind, size, row), limit) for kind, size, row, limit in ROWS]
    for name, counter, arguments, limit in [*rows, ("BullMQ job", count_job, (), JOB_LIMIT)]:
        if re.search(options.only, name):
            ours = counter(workspace, with_log(OURS, "everysec"), *arguments)
            peer = None if options.quick else counter(workspace, with_log(REDIS, "everysec"), *arguments)
            print_row(f"`{name}`", ours, peer, limit)
            exceeded += [name] * (ours > limit)
    if exceeded:
        fail(f"too many instructions: {', '.join(exceeded)}")
