#!/usr/bin/env python3
"""Measures what commands, jobs and collections cost beside Redis, and prints tables of medians. See README.md."""

import argparse
import sys

from suite import tools
from suite.connection import Failed
from suite.costs import bulk, commands, heap, instructions, jobs, replicated
from suite.workspace import Workspace, exit_on_signals

PARTS = {"commands": commands, "bulk": bulk, "jobs": jobs, "heap": heap, "instructions": instructions, "replicated": replicated}


def measure(options):
    programs = tools.Tools()
    programs.aryavarth = options.program
    if options.redis:
        programs.redis = options.redis
    part = PARTS[options.part]
    runs = options.runs or getattr(part, "RUNS", 3)
    seconds = options.seconds or getattr(part, "SECONDS", 0.2)
    with Workspace(programs, options.dir, runs, seconds, options.quick) as workspace:
        part.measure(workspace, options)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("program", help="an optimised aryavarth-server")
    parser.add_argument("--beside", action="append", default=[], help="another build for `replicated`; may be repeated")
    parser.add_argument("--redis", help="a redis-server (installs 8.8)")
    parser.add_argument("--module", action="append", default=[], help="given twice: rejson.so and redisbloom.so of Redis Stack")
    parser.add_argument("--only", default="", help="a regular expression for rows, such as '^hash 100 HGET' or 'BullMQ everysec'")
    parser.add_argument("--runs", type=int, help="of each row (3; `replicated`: 5)")
    parser.add_argument("--seconds", type=float, help="of a run of `commands` (0.2) or `replicated` (1)")
    parser.add_argument("--quick", action="store_true", help="a fiftieth of the keys and jobs; `instructions` omits Redis")
    parser.add_argument("--dir", default=tools.TARGET / "bench", help="for the data (target/bench)")
    exit_on_signals()
    try:
        measure(parser.parse_args())
    except Failed as failure:
        sys.exit(f"costs.py: {failure}")
