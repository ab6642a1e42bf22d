"""The part that measures servers with too little memory. `pressure/compare.py` does the work."""

import json
import shlex
import signal
import sys
from dataclasses import replace

from . import BENCH
from .connection import fail
from .servers import KVROCKS, OURS, REDIS, new_table, with_log
from .table import Figure

KEYS = 3_000_000
LIMIT = "256 MB, including the page cache"
SETUPS = [replace(with_log(OURS, "everysec"), memory=LIMIT), replace(KVROCKS, memory=LIMIT), with_log(REDIS, "everysec")]
# The row of compare.py, its name for the figure, the label, and the unit unless it is a rate.
FIGURES = [
    ("fill-strings", "rate", "load of the sessions"),
    ("fill-strings", "disk_mb", "their disk space", "MB"),
    ("get-hot", "rate", "`GET` of a hot twentieth"),
    ("get-zipf", "rate", "`GET`, Zipf"),
    ("get-uniform", "rate", "`GET`, uniform"),
    ("script-uniform", "rate", "a script that reads any key"),
    ("mixed-zipf", "rate", "half `GET`, half `SET`, Zipf"),
    ("set-uniform", "rate", "`SET` of any key"),
    ("fill-hashes", "rate", "load of the hashes"),
    ("fill-timelines", "rate", "load of the sorted sets"),
    ("fill-timelines", "disk_mb", "disk space of both", "MB"),
    ("hgetall", "rate", "`HGETALL` of 300 fields"),
    ("hgetall", "ping_ms", "`PING` beside it, median", "ms"),
    ("zrange", "rate", "`ZREVRANGE 0 49`"),
    ("get-hot, slow disk", "rate", "at 3,000 IOPS: `GET` of the hot twentieth"),
    ("set-uniform, slow disk", "rate", "at 3,000 IOPS: `SET` of any key"),
    ("hgetall, slow disk", "rate", "at 3,000 IOPS: `HGETALL`"),
    ("hgetall, slow disk", "ping_ms", "at 3,000 IOPS: `PING` beside it, median", "ms"),
]


def measure(workspace):
    keys, seconds, directory = workspace.scaled(KEYS), 3 * workspace.seconds, workspace.fresh_directory()
    table = new_table(workspace, SETUPS, f"{keys:,} sessions of about 500 B, {seconds:g} s per run.")
    options = f"--keys {keys} --rounds {workspace.runs} --seconds {seconds} --warm {5 * seconds} --then-iops 3000"
    arguments = [sys.executable, BENCH / "pressure/compare.py", *options.split(), "--rest", workspace.scaled(120)]
    arguments += [f"{it.program}={shlex.quote(str(getattr(workspace.tools, it.program)))}" for it in SETUPS]
    process = workspace.start([*arguments, "--dir", directory, "--out", directory / "runs"], stdout=None, stderr=None)
    try:
        if process.wait():
            fail("pressure/compare.py has failed; the reason is above")
    finally:
        # SIGINT lets compare.py remove its control groups before it exits.
        process.stop(signal.SIGINT)
    results = json.loads((directory / "runs").read_text())
    for row, name, *shown in FIGURES:
        for setup in SETUPS:
            for run in results[row][setup.program]:
                if run["bad"]:
                    fail(f"{setup.name}, {row}: {run['bad']:.0f} errors or missing values")
                table.add(Figure(f"{row}: {name}", *shown), setup, run[name])
    return table
