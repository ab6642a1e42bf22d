#!/usr/bin/env python3
"""Measures puts of three clusters in turn: one shard with openraft, one shard with the prototype, and etcd.

Takes the options of ../cluster/compare.py. `--aryavarth` must name a build with wiring.patch.
"""

import os
import statistics
import sys
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "cluster"))
import compare  # noqa: E402
import duel  # noqa: E402


def clusters(stack, run):
    """All three run the whole time, so that a change in the machine's speed affects them alike."""
    os.environ.pop("RAFT_CORE", None)
    sides = {"openraft": stack.enter_context(compare.Ours(run, shards=1))}
    os.environ["RAFT_CORE"] = "1"
    sides["core"] = stack.enter_context(compare.Ours(run, shards=1))
    sides["etcd"] = stack.enter_context(compare.Etcd(run))
    for cluster in sides.values():
        compare.fill(run, cluster, run.keys)
    return sides


def measure(run, cluster, row):
    count = lambda: duel.entries(cluster)[0] if cluster.kind == compare.OURS else 0  # noqa: E731
    before = count()
    report = compare.load_row(run, cluster, row)
    if report["errors"] or report["missing"]:
        compare.fail(f"{row.name}: {report}")
    entries = count() - before
    return report["ops_per_s"], compare.server_cpu_us(report), report["p99_ms"], entries and report["ops"] / entries


def main():
    options = compare.parse()
    names = compare.chosen(options.rows or "=puts-1,=puts-64,=puts-256")
    rows = [row for row in compare.RATIOS if row.name in names]
    run, found = compare.Run(options), {}
    # Entries of a warm-up would be counted without their puts.
    run.warm_up = 0
    with ExitStack() as stack:
        stack.callback(run.clean)
        sides = list(clusters(stack, run).items())
        for number in range(run.rounds):
            for row in rows:
                for name, cluster in compare.server.turns(sides, number):
                    found.setdefault(row.name, {}).setdefault(name, []).append(measure(run, cluster, row))
    print(f"{'':<27}{'ops/s':>9}{'from':>9}{'to':>9}{'× etcd':>8}{'CPU µs':>8}{'p99 ms':>8}{'per entry':>10}")
    for row, sides in found.items():
        etcd = statistics.median(result[0] for result in sides["etcd"])
        for name, results in sides.items():
            rate, cpu, p99, per_entry = map(statistics.median, zip(*results))
            rates = "".join(f"{one:>9,.0f}" for one in (rate, min(results)[0], max(results)[0]))
            print(f"{row:<17}{name:<10}{rates}{rate / etcd:>8.2f}{cpu:>8.1f}{p99:>8.2f}{per_entry:>10.1f}")


if __name__ == "__main__":
    main()
