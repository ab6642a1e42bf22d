"""The parts that measure three nodes: beside etcd, and during operations."""

import math
import statistics
import time

from processes import Failed

from . import machine, tools
from .clusters import KEY_BYTES, NODES, ROWS, VALUE_BYTES, Etcd, Replicated, Sharded
from .connection import fail
from .table import Contestant, Figure, Table

KEYS = 10_000
FAILOVER_SECONDS = 5
MAJORITY = "default: syncs on a majority before each reply; linearizable reads"
INDEX = "no limit; index in memory, values in the page cache"
SHARDED = Contestant("Aryavarth, two shards", MAJORITY, INDEX)
KINDS = {
    Contestant("Aryavarth, replicated", MAJORITY, INDEX): Replicated,
    SHARDED: Sharded,
    Contestant("etcd 3.4", MAJORITY, INDEX): Etcd,
}
HEAP = Figure("heap", "memory of the largest node, without the page cache", "MB")
GAP = Figure("gap", "longest write outage when a leader is killed", "ms")


def beside_etcd(workspace):
    keys = workspace.scaled(KEYS)
    text = f"{keys:,} keys of {KEY_BYTES} B, values of {VALUE_BYTES} B, {workspace.seconds:g} s per run."
    table = Table(list(KINDS), text, [f"etcd {tools.version(workspace.tools.etcd)}"])
    for order in workspace.turns(list(KINDS)):
        for contestant in order:
            try:
                with KINDS[contestant](workspace) as cluster:
                    cluster.fill(keys)
                    for row in ROWS:
                        table.add(row.figure, contestant, cluster.measure(row, keys, workspace.seconds)["ops_per_s"])
                    table.add(HEAP, contestant, max(machine.anonymous_bytes(node.process) for node in cluster.nodes) / 1e6)
                    table.add(GAP, contestant, gap_without_leader(cluster, keys))
            except (Failed, OSError) as error:
                fail(f"{contestant.name}: {error}")
    return table


def gap_without_leader(cluster, keys):
    """Measures the write outage after a leader is killed. Uses one client, so that writes to other shards do not hide it."""
    leader, nodes = cluster.leader(), cluster.endpoints(survives_leader=True)
    load = cluster.start_load("put", keys, clients=1, nodes=nodes, timeline=100, timeout=500)
    time.sleep(2)
    killed_ms = time.time() * 1000
    cluster.workspace.kill(leader.process)
    time.sleep(FAILOVER_SECONDS)
    # The write that was in flight may get the reply UNKNOWN, and so may those that follow before the election.
    report = cluster.finish(load, allowed_errors=math.inf)
    if not any(report["timeline"][: max(int(killed_ms - report["began_unix_ms"]) // 100, 0)]):
        fail("no write succeeded before the leader was killed")
    if not any(report["timeline"][-5:]):
        fail(f"no write succeeded within {FAILOVER_SECONDS} s after the leader was killed")
    return report["longest_gap_ms"]


def operations(workspace):
    keys = workspace.scaled(2_000_000)
    text = f"{keys:,} keys of {KEY_BYTES} B, values of {VALUE_BYTES} B, 64 clients that write."
    table, pause = Table([SHARDED], text), 2 if workspace.quick else 15
    for _ in range(workspace.runs):
        with Sharded(workspace) as cluster:
            written = sum(node["write_bytes"] for node in cluster.fill(keys)["servers"])
            ratio = written / (keys * (KEY_BYTES + VALUE_BYTES) * NODES)
            table.add(Figure("disk", "bytes written by a node for each byte of the fill", "B"), SHARDED, ratio)
            for figure, value in (*rolling_restart(cluster, keys, pause), *added_node(cluster, keys, pause)):
                table.add(figure, SHARDED, value)
        for shards in (16,) if workspace.quick else (16, 64, 256):
            with Sharded(workspace, shards) as cluster:
                figure = Figure(f"idle-{shards}", f"CPU of the busiest idle node, with {shards} shards", "%")
                table.add(figure, SHARDED, idle_percent(cluster, pause))
    return table


def rolling_restart(cluster, keys, pause):
    load = cluster.start_load("put", keys)
    for node in cluster.nodes:
        time.sleep(pause / 4)
        cluster.restart(node)
    report = cluster.finish(load)
    yield Figure("restart-p99", "rolling restart: p99", "ms"), report["p99_ms"]
    yield Figure("restart-gap", "rolling restart: longest write outage", "ms"), report["longest_gap_ms"]


def added_node(cluster, keys, pause):
    load = cluster.start_load("put", keys, timeline=1000)
    time.sleep(pause)
    start = time.monotonic()
    cluster.join()
    cluster.wait("the new node has its replicas", cluster.is_stable, 1800)
    seconds = time.monotonic() - start
    time.sleep(4)
    # The last second is incomplete.
    timeline = cluster.finish(load)["timeline"][:-1]
    worst = min(statistics.mean(timeline[first : first + 3]) for first in range(pause, len(timeline) - 2))
    yield Figure("join", "a fourth node joins: duration", "s"), seconds
    rate = Figure("join-rate", "a fourth node joins: worst 3 s, of the rate before", "%", more_is_better=True)
    yield rate, 100 * worst / statistics.mean(timeline[1:pause])


def idle_percent(cluster, seconds):
    time.sleep(seconds / 4)
    before = [machine.cpu_seconds(node.process) for node in cluster.nodes]
    time.sleep(seconds)
    return max(100 * (machine.cpu_seconds(node.process) - old) / seconds for node, old in zip(cluster.nodes, before))
