"""Measures one client's SET on three replicas, beside a Redis primary with two replicas.

Redis runs with `appendfsync always`, and has a row for each way of waiting for a replica. If a replica reads a write
together with the request to acknowledge it, it reports the offset that it had synced before that write, and `WAITAOF`
has to wait for the next periodic report. Pipelining `WAITAOF` is therefore slow, so ratios refer to Redis' fastest row.

All servers keep running between their turns, because pausing a Raft group would cause an election.
"""

import contextlib
import statistics
import time
from typing import NamedTuple

from processes import wait_for

from .. import clusters, machine
from ..connection import Connection, fail, request
from ..servers import REDIS, Server, with_log
from . import medians, print_header, print_row

RUNS = 5
SECONDS = 1
KEYS = 1000


class Group(NamedTuple):
    name: str
    port: int
    # The leader's process comes first.
    processes: list
    # The request that follows each SET to wait for a replica, if the server needs one.
    wait: bytes = b""
    is_pipelined: bool = True


def start_ours(stack, workspace, program):
    cluster = stack.enter_context(clusters.Replicated(workspace, program=program))
    leader = cluster.leader()
    followers = [node.process for node in cluster.nodes if node is not leader]
    return Group(program, leader.client, [leader.process, *followers])


def start_redis(stack, workspace):
    def start(options):
        setup = with_log(REDIS, "always")
        return stack.enter_context(Server(workspace, setup.but(setup.durability, f"{setup.options} {options}")))

    primary = start("--repl-diskless-sync-delay 0")
    replicas = [start(f"--replicaof 127.0.0.1 {primary.port}") for _ in range(2)]
    processes = [server.process for server in (primary, *replicas)]
    with primary.connect() as client:

        def both_replicas_sync():
            client.ask("SET", "probe", 1)
            return client.ask("WAITAOF", 1, 2, 200) == [1, 2]

        wait_for("both replicas of Redis sync their logs", both_replicas_sync, *processes)
    return [
        Group("Redis, pipelined `WAITAOF 1 1`", primary.port, processes, request("WAITAOF", 1, 1, 0)),
        Group("Redis, `WAITAOF 1 1` after the reply", primary.port, processes, request("WAITAOF", 1, 1, 0), is_pipelined=False),
        Group("Redis, pipelined `WAIT 1`", primary.port, processes, request("WAIT", 1, 0)),
    ]


def run(group, seconds):
    """Returns the median and p99 latency, and the CPU time per write of the leader and of a follower, all in µs."""
    pipelined = group.wait if group.is_pipelined else b""
    writes = [request("SET", f"key:{key}", "x" * clusters.VALUE_BYTES) + pipelined for key in range(KEYS)]
    latencies = []
    with Connection(group.port) as client:
        before = [machine.exact_cpu_seconds(process) for process in group.processes]
        deadline = time.perf_counter() + seconds
        while (start := time.perf_counter()) < deadline:
            client.socket.sendall(writes[len(latencies) % KEYS])
            client.acknowledged(1)
            if not group.is_pipelined:
                client.socket.sendall(group.wait)
            if group.wait and (reply := client.read())[0] == "-":
                fail(f"{group.name}: {reply[1].decode()}")
            latencies.append(time.perf_counter() - start)
        cpu = [(machine.exact_cpu_seconds(process) - old) / len(latencies) for process, old in zip(group.processes, before)]
    p99 = sorted(latencies)[len(latencies) * 99 // 100]
    return [1e6 * figure for figure in (statistics.median(latencies), p99, cpu[0], statistics.mean(cpu[1:]))]


def measure(workspace, options):
    with contextlib.ExitStack() as stack:
        groups = [start_ours(stack, workspace, program) for program in (options.program, *options.beside)]
        groups += start_redis(stack, workspace)
        # The first writes warm up connections and caches, so their figures are discarded.
        for group in groups:
            run(group, workspace.seconds / 4)
        runs = [[] for _ in groups]
        for order in workspace.turns(list(zip(groups, runs))):
            for group, found in order:
                found.append(run(group, workspace.seconds))
    fastest = min(medians(found)[0] for group, found in zip(groups, runs) if group.wait)
    print_header("server", "median µs", "ratio", "medians of the runs", "p99 µs", "leader CPU µs", "follower CPU µs")
    for group, found in zip(groups, runs):
        latency, *others = medians(found)
        print_row(group.name, latency, latency / fastest, f"{min(found)[0]:,.0f} to {max(found)[0]:,.0f}", *others)
