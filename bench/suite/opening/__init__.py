"""The part that opens the front page: what a user of Redis gains and loses."""

import os
from dataclasses import replace

from .. import rows, speed
from ..connection import fail
from ..costs import jobs
from ..servers import OURS, REDIS, VALKEY, Server, new_table, with_log
from ..table import Figure
from . import latency, losses, sessions

SETUPS = [
    replace(OURS, memory=f"{sessions.LIMIT_MB} MB for the sessions, including the page cache; otherwise no limit"),
    REDIS,
    VALKEY,
]
# The queues process this many jobs for each second that a timed run lasts.
JOBS_PER_SECOND = 4000
# The runs are this many times as long as those of other parts.
LENGTH = 10


def measure(workspace):
    if os.geteuid():
        fail("control groups and mounts need root")
    seconds = LENGTH * workspace.seconds
    about = (
        f"The queue workloads process {workspace.scaled(round(JOBS_PER_SECOND * seconds)):,} jobs. The session workload stores {workspace.scaled(sessions.KEYS):,} "
        f"sessions of about 500 B, and uses 50 clients and `everysec`. Timed runs last {seconds:g} s. Latency is measured in an open "
        f"loop of at least {workspace.scaled(latency.MIN_REQUESTS):,} requests, half `GET` and half `SET`, on "
        f"{workspace.scaled(latency.KEYS):,} sessions without a memory limit. In the failure tests, one client "
        f"sends up to {losses.RATE} writes per second, and a write counts as lost only if it was acknowledged."
    )
    table = new_table(workspace, SETUPS, about)
    for section in (latency.measure, queues, sessions.measure, losses.failovers, losses.power_cuts, single_writer):
        for figure, setup, value in section(workspace, SETUPS, seconds):
            print(f"{setup.name}: {figure.label}: {value:,.1f} {figure.unit}", flush=True)
            table.add(figure, setup, value)
    return table


def queues(workspace, setups, seconds):
    for order in workspace.turns(setups):
        for name, program in jobs.QUEUES.items():
            figure = Figure(name.lower(), f"{name}: jobs enqueued and completed; all sync each write")
            for setup in order:
                added, done, *_ = jobs.run(workspace, with_log(setup, "always"), program, round(JOBS_PER_SECOND * seconds))
                yield figure, setup, 1 / (1 / added + 1 / done)


def single_writer(workspace, setups, seconds):
    """Our worst row beside a default Redis."""
    figure = Figure("set-1", "`SET` by one client; defaults, so only Aryavarth syncs")
    for order in workspace.turns(setups):
        for setup in order:
            with Server(workspace, setup) as server, server.turn(figure.label):
                yield figure, setup, speed.timed(server, rows.SET_ONE, None, seconds)["rate"]
