#!/usr/bin/env python3
"""Compares clusters of several builds: duel.py before=OLD/aryavarth-server after=NEW/aryavarth-server

All clusters keep running and work in turn, because the speed of a shared machine changes more in a minute than two
builds differ. `effects` is the number of changes in an entry of the log.
"""

import argparse
import os
import statistics
import sys
from contextlib import ExitStack

from suite import clusters, tools
from suite.connection import Connection, Failed
from suite.workspace import Workspace, exit_on_signals

ROWS = {row.figure.key: row for row in clusters.ROWS}


def named(text):
    name, separator, path = text.partition("=")
    if not separator:
        raise argparse.ArgumentTypeError(f"{text}: expected NAME=PATH")
    if not os.access(path, os.X_OK):
        raise argparse.ArgumentTypeError(f"there is no program {path}")
    return name, path


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("builds", nargs="+", type=named, metavar="NAME=PATH")
    add("--rounds", type=int, default=8, help="rounds that count (8)")
    add("--seconds", type=float, default=2, help="length of each load (2)")
    add("--keys", type=int, default=20_000, help="keys in use (20000)")
    add("--shards", type=int, help="shards from the beginning (as each build chooses)")
    add("--apart", action="store_true", help="gives each node a host of its own, and so a shard")
    add("--rows", type=lambda text: text.split(","), default="puts-1,puts-64,puts-256", help=f"of {', '.join(ROWS)}")
    add("--dir", default=tools.TARGET / "bench", help="for the data (target/bench)")
    options = parser.parse_args()
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"unknown row {', '.join(sorted(unknown))}; the rows are {', '.join(ROWS)}")
    return options


def entries(cluster):
    """The batches that were proposed so far, and their effects."""
    batches = effects = 0
    for node in cluster.nodes:
        with Connection(node.client) as client:
            info = client.info()
            batches += int(info["aryavarth_batches"])
            effects += int(info["aryavarth_batch_operations"])
    return batches, effects


def measure(cluster, row, options):
    before = entries(cluster)
    report = cluster.measure(row, options.keys, options.seconds)
    batches, effects = (new - old for new, old in zip(entries(cluster), before))
    cpu = sum(node["cpu_seconds"] for node in report["servers"]) / max(report["ops"], 1) * 1e6
    return {**report, "cpu": cpu, "effects": effects / max(batches, 1)}


def duel(options):
    found, sides = {}, []
    with ExitStack() as stack:
        workspace = stack.enter_context(Workspace(tools.Tools(), options.dir, options.rounds + 1, options.seconds))
        for name, program in options.builds:
            sides.append((name, stack.enter_context(clusters.Sharded(workspace, options.shards, options.apart, program))))
            sides[-1][1].fill(options.keys)
        for order in workspace.turns(sides):
            for row in options.rows:
                for name, cluster in order:
                    found.setdefault((row, name), []).append(measure(cluster, ROWS[row], options))
    print(f"{'':<31}{'ops/s':>10}{'from':>10}{'to':>10}{'CPU µs':>9}{'p50 ms':>9}{'p99 ms':>9}{'effects':>9}")
    # The first round warms up.
    for (row, name), (_, *results) in found.items():
        rates = [result["ops_per_s"] for result in results]
        others = (statistics.median(result[what] for result in results) for what in ("cpu", "p50_ms", "p99_ms", "effects"))
        print(
            f"{row:<15}{name:<16}{statistics.median(rates):>10,.0f}{min(rates):>10,.0f}{max(rates):>10,.0f}"
            + "".join(f"{value:>9.2f}" for value in others)
        )


if __name__ == "__main__":
    exit_on_signals()
    try:
        duel(parse())
    except Failed as failure:
        sys.exit(f"duel.py: {failure}")
