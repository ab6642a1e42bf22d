#!/usr/bin/env python3
"""Splits a cluster into 1024 shards. Measures the CPU time of its idle nodes, and the time after a kill until all shards are readable."""

import argparse
import binascii
import itertools
import sys
import time
from contextlib import ExitStack

from suite import clusters, replication, tools
from suite.connection import Connection, Failed
from suite.workspace import Workspace, exit_on_signals

SHARDS, SLOTS = 1024, 16384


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


def measure(options):
    with ExitStack() as stack:
        workspace = stack.enter_context(Workspace(tools.Tools(), options.dir, 1, options.seconds))
        cluster = stack.enter_context(clusters.Sharded(workspace, program=options.program))
        keys = key_of_each_shard()
        deadline = ("EX", "86400") if options.deadlines else ()
        ask_leaders(cluster, [("SET", f"{{{key}}}{n}", "x" * 100, *deadline) for key in keys for n in range(4)])
        for node in cluster.nodes:
            with Connection(node.client) as client:
                client.ask("CONFIG", "SET", "shard-split-size", "100")
        cluster.wait("all shards exist", lambda: time.sleep(2) or len(cluster.status()["shards"]) > SHARDS, 600)
        cluster.wait("the cluster is at rest", lambda: time.sleep(2) or cluster.is_stable())
        print(f"CPU of the busiest idle node: {replication.idle_percent(cluster, options.seconds):.1f} %", flush=True)
        killed = time.monotonic()
        workspace.kill(cluster.nodes.pop().process)
        ask_leaders(cluster, [("GET", key) for key in keys])
        print(f"all shards readable after a kill: {time.monotonic() - killed:.2f} s")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="an optimised aryavarth-server")
    parser.add_argument("--seconds", type=float, default=20, help="length of the idle time (20)")
    parser.add_argument("--deadlines", action="store_true", help="the keys expire, so leaders write time marks")
    parser.add_argument("--dir", default=tools.TARGET / "bench", help="for the data (target/bench)")
    exit_on_signals()
    try:
        measure(parser.parse_args())
    except Failed as failure:
        sys.exit(f"idle.py: {failure}")
