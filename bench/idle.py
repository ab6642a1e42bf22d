#!/usr/bin/env python3
"""Splits a cluster into 1024 shards. Measures the CPU time of each node, both idle and with one write per second, and the time
after a kill until all shards are readable: first without, then with keys that have deadlines."""

import argparse
import binascii
import itertools
import os
import statistics
import sys
import time
from contextlib import ExitStack

from suite import clusters, machine, tools
from suite.connection import Connection, Failed
from suite.workspace import Workspace, exit_on_signals

SHARDS, SLOTS = 1024, 16384
SWEEP_SECONDS = 20
PERIODS = 5


def key_of_each_shard():
    keys, numbers = {}, itertools.count()
    while len(keys) < SHARDS:
        key = f"key{next(numbers)}"
        keys[binascii.crc_hqx(key.encode(), 0) % SLOTS * SHARDS // SLOTS] = key
    return list(keys.values())


def ask_leaders(cluster, commands):
    """Repeats each command on all nodes until one has executed it."""

    def ask_all():
        nonlocal commands
        for node in cluster.nodes:
            with Connection(node.client) as client:
                client.send(*commands)
                commands = [command for command in commands if client.read()[0] == "-"]
        return not commands

    cluster.wait("all shards answer", ask_all)


def await_rest(cluster):
    """Waits until all shards are in place and no leader changes. Prints the progress."""
    began, leads = time.monotonic(), None

    def is_at_rest():
        nonlocal leads
        time.sleep(3)
        status = cluster.status()
        before, leads = leads, [node["leads"] for node in status["nodes"]]
        print(f"  {time.monotonic() - began:.0f} s: {len(status['shards']) - 1} shards, the nodes lead {leads}", file=sys.stderr)
        return leads == before and min(leads) > SHARDS // 4 and cluster.is_stable()

    cluster.wait("the cluster is at rest", is_at_rest, 600)


def fill(cluster, keys, *deadline):
    ask_leaders(cluster, [("SET", f"{{{key}}}{n}", "x" * 100, *deadline) for key in keys for n in range(4)])


def begin_splits(cluster):
    for node in cluster.nodes:
        with Connection(node.client) as client:
            client.ask("CONFIG", "SET", "shard-split-size", "100")
    # The number that `is_stable` expects.
    cluster.shards = SHARDS


def median_percents(cluster, seconds, each_second=lambda: None):
    """Returns a text with each node's share of one core, as the median of several periods."""

    def period():
        began, before = time.monotonic(), [machine.exact_cpu_seconds(node.process) for node in cluster.nodes]
        for _ in range(max(1, round(seconds / PERIODS))):
            each_second()
            time.sleep(1)
        spent = [machine.exact_cpu_seconds(node.process) - old for node, old in zip(cluster.nodes, before)]
        return [100 * cpu / (time.monotonic() - began) for cpu in spent]

    status = cluster.status()
    meta_leader = next(shard["leader"] for shard in status["shards"] if shard["slots"] is None)
    address = next(node["client"] for node in status["nodes"] if node["id"] == meta_leader)
    # The first period still contains the effects of whatever came before.
    period()
    medians = map(statistics.median, zip(*(period() for _ in range(PERIODS))))
    role = lambda node: " (meta leader)" if address == f"127.0.0.1:{node.client}" else ""
    return ", ".join(f"{percent:.1f} %{role(node)}" for node, percent in zip(cluster.nodes, medians))


def rest_and_kill(cluster, keys, seconds, case):
    """Returns the killed node, which is no longer among `cluster.nodes`."""

    def report(figure):
        print(f"{case}: {figure} (load average {os.getloadavg()[0]:.1f})", flush=True)

    await_rest(cluster)
    report(f"CPU of the idle nodes: {median_percents(cluster, seconds)}")
    # One shard that is not idle must not make the nodes pay for all the others.
    write = lambda: ask_leaders(cluster, [("SET", keys[0], "x")])
    report(f"CPU with one write per second: {median_percents(cluster, seconds, write)}")
    node, killed = cluster.nodes.pop(), time.monotonic()
    cluster.workspace.kill(node.process)
    ask_leaders(cluster, [("GET", key) for key in keys])
    report(f"all shards readable after a kill: {time.monotonic() - killed:.2f} s")
    return node


def measure(options):
    with ExitStack() as stack:
        workspace = stack.enter_context(Workspace(tools.Tools(), options.dir, 1, options.seconds))
        cluster = stack.enter_context(clusters.Sharded(workspace, program=options.program))
        keys = key_of_each_shard()
        fill(cluster, keys)
        begin_splits(cluster)
        killed = rest_and_kill(cluster, keys, options.seconds, "without deadlines")
        cluster.nodes.append(killed)
        cluster.start(killed)
        await_rest(cluster)
        fill(cluster, keys, "EX", "86400")
        # Leaders write time marks until a pass of the sweep has found that no deadline is near.
        time.sleep(SWEEP_SECONDS)
        rest_and_kill(cluster, keys, options.seconds, "with deadlines")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="an optimised aryavarth-server")
    parser.add_argument("--seconds", type=float, default=20, help="length of each measurement of the CPU time (20)")
    parser.add_argument("--dir", default=tools.TARGET / "bench", help="for the data (target/bench)")
    exit_on_signals()
    try:
        measure(parser.parse_args())
    except Failed as failure:
        sys.exit(f"idle.py: {failure}")
