"""What an empty job costs in real queues. Each program enqueues all jobs, works them off, and prints the seconds of both."""

import contextlib
import os
import re
from pathlib import Path

from .. import clusters, machine
from ..servers import OURS, REDIS, Server, with_log
from . import medians, print_header, print_row

HERE = Path(__file__).parent
QUEUES = {
    "BullMQ": ["node", HERE / "bullmq-load.js"],
    "Sidekiq": ["sidekiq", "--concurrency", "10", "--require", HERE / "sidekiq_load.rb"],
}
JOBS = 8000
LEADER = OURS.but("a majority has synced", "--replicated")
# The server that is measured, and the one that it is compared with.
PAIRS = {
    "always": {"here": OURS, "Redis": with_log(REDIS, "always")},
    "everysec": {"here": with_log(OURS, "everysec"), "Redis": with_log(REDIS, "everysec")},
    "replicated": {"leader": LEADER, "single": OURS},
}


@contextlib.contextmanager
def started(workspace, setup):
    """The process that serves the clients, and its port."""
    if setup is LEADER:
        with clusters.Replicated(workspace) as cluster:
            leader = cluster.leader()
            yield leader.process, leader.client
    else:
        with Server(workspace, setup) as server:
            yield server.process, server.port


def work_off(workspace, port, program, jobs):
    """Runs the program of a queue until it has completed the jobs, and returns its output."""
    variables = {**os.environ, **workspace.tools.queues, "REDIS_URL": f"redis://127.0.0.1:{port}", "JOBS": str(jobs)}
    return workspace.output_of(workspace.start_client(program, env=variables), timeout=600)


def run(workspace, setup, program, count=JOBS):
    jobs = workspace.scaled(count)
    with started(workspace, setup) as (process, port):
        cpu, written = machine.exact_cpu_seconds(process), machine.written_bytes(process)
        output = work_off(workspace, port, program, jobs)
        cpu, written = machine.exact_cpu_seconds(process) - cpu, machine.written_bytes(process) - written
    enqueuing, working = map(float, output.split()[-2:])
    return jobs / enqueuing, jobs / working, cpu / jobs * 1e6, written / jobs


def compare(workspace, name, program, pair):
    runs = {server: [] for server in pair}
    for servers in workspace.turns(list(pair)):
        for server in servers:
            runs[server].append(run(workspace, pair[server], program))
    # With a sync for each write, the bytes would only count folios.
    shown = 4 if pair is PAIRS["everysec"] else 3
    figures = {server: medians(found)[:shown] for server, found in runs.items()}
    figures["**ratio**"] = [first / second if second else None for first, second in zip(*figures.values())]
    for server, cells in figures.items():
        print_row(f"{name}: {server}", *cells, *[None] * (4 - shown))


def measure(workspace, options):
    print_header("queue, durability, server", "enqueued/s", "worked/s", "server µs a job", "B a job")
    for queue, program in QUEUES.items():
        for durability, pair in PAIRS.items():
            if re.search(options.only, name := f"{queue} {durability}"):
                compare(workspace, name, program, pair)
