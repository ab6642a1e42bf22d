#!/usr/bin/env python3
"""Prints chosen rows of `run search` for one build, and stores nothing. See README.md."""

import argparse
import sys

from suite import render, search, tools
from suite.connection import Failed
from suite.workspace import Workspace, exit_on_signals


def measure(options):
    programs = tools.Tools()
    programs.aryavarth = options.program
    setups = tuple(setup for name, setup in search.SERVERS.items() if name in options.servers)
    with Workspace(programs, options.dir, options.runs, options.seconds) as workspace:
        plan = search.Plan(options.documents, options.words, setups, options.only, options.json_kilobytes)
        table = search.measure(workspace, plan)
    print(render.figures(table.as_json()))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("program", help="an optimised aryavarth-server")
    add("--only", nargs="+", choices=search.SECTIONS, default=search.SECTIONS, help="groups of rows")
    add("--servers", nargs="+", choices=search.SERVERS, default=list(search.SERVERS), help="columns")
    add("--documents", type=int, default=search.DOCUMENTS, help="number of hashes")
    add("--words", type=int, default=search.WORDS, help="of each text")
    add("--json-kilobytes", type=int, default=search.large_json.KILOBYTES, help="of each JSON document")
    add("--runs", type=int, default=1, help="of each row")
    add("--seconds", type=float, default=1, help="of a run of a query")
    add("--dir", default=tools.TARGET / "bench", help="for the data")
    exit_on_signals()
    try:
        measure(parser.parse_args())
    except Failed as failure:
        sys.exit(f"search.py: {failure}")
