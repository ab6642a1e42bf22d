"""The CPU time and the bytes of the log for each row of costs.txt."""

import re
import shlex
import statistics
import time
from contextlib import ExitStack
from dataclasses import replace

from .. import machine
from ..servers import OURS, REDIS, Server, with_log
from . import medians, print_header, print_row
from .pipelines import send
from .rows import Subjects, sections

PIPELINE = 32
# Pipelines that a server gets before it is the other's turn.
LONGEST_TURN = 64
# A batch should rarely have the same key twice, but all data must fit into memory and load quickly.
MOST_KEYS, ELEMENTS = 1000, 100_000
TOTAL_SIZES = {"string": 20_000_000, "json": 10_000_000, "bloom": 20_000_000}
MODULE_TYPES = ("json", "bloom")


class Servers(ExitStack):
    """Ours and its peer, with the same values. They are reused until a row changes the values."""

    def __init__(self, workspace, setups, fill):
        super().__init__()
        self.workspace, self.setups, self.fill, self.running = workspace, setups, fill, []

    def that_know(self, row):
        """The process and a client of each server that has the commands."""
        self.running = self.running or [self.start(setup) for setup in self.setups]
        names = [command.split()[0] for command in row.split(" ; ")]
        return [(process, client) for process, client in self.running if all(client.ask("COMMAND", "INFO", *names))]

    def start(self, setup):
        server = self.enter_context(Server(self.workspace, setup))
        client = self.enter_context(server.connect())
        send(client, self.fill)
        return server.process, client

    def discard(self):
        # `FLUSHALL` would leave background work for the next row.
        self.close()
        self.running = []


def log_bytes(client):
    return int(re.search(r"aof_current_size:(\d+)", client.ask("INFO", "persistence"))[1])


def pipelines(subjects, row, count):
    return [b"".join([subjects.next_operation(row) for _ in range(PIPELINE)]) for _ in range(count)]


def run(servers, subjects, row, seconds):
    """For each server, the µs and the bytes of an operation."""
    logs = [[log_bytes(client)] for _, client in servers]
    before = [machine.exact_cpu_seconds(process) for process, _ in servers]
    turns, end = [], time.monotonic() + seconds
    while not turns or time.monotonic() < end:
        # Short turns come first, as a row may take milliseconds.
        turn = pipelines(subjects, row, min(4 ** len(turns), LONGEST_TURN))
        turns.append(len(turn) * PIPELINE)
        for (_, client), log in zip(servers, logs):
            send(client, turn)
            log.append(log_bytes(client))
    cpu = [(machine.exact_cpu_seconds(process) - old) / sum(turns) * 1e6 for (process, _), old in zip(servers, before)]
    return list(zip(cpu, (growth(log, turns) for log in logs)))


def growth(log, turns):
    """Bytes for an operation, without the turns in which compaction has shortened the log."""
    grown = [(new - old, count) for old, new, count in zip(log, log[1:], turns) if new >= old]
    return round(sum(added for added, _ in grown) / max(1, sum(count for _, count in grown)))


def measure_row(workspace, servers, subjects, row):
    """The µs and the bytes of our server, then those of its peer or `None`."""
    running = servers.that_know(row)
    # The first change of a value may divide it. This reaches nearly all keys.
    warm_up = pipelines(subjects, row, 1 + 5 * subjects.keys // PIPELINE)
    filled = log_bytes(running[0][1])
    for _, client in running:
        send(client, warm_up)
    runs = [run(running, subjects, row, workspace.seconds) for _ in range(workspace.runs)]
    if log_bytes(running[0][1]) != filled:
        servers.discard()
    ours, *peer = map(medians, zip(*runs))
    return ours + (peer[0] if peer else [None, None])


def setups_of(section, options):
    ours, redis = with_log(OURS, "everysec"), with_log(REDIS, "everysec")
    if section.name not in MODULE_TYPES:
        return [ours, redis]
    # Without them, Redis does not know the commands, and the rows have no peer.
    modules = "".join(f" --loadmodule {shlex.quote(module)}" for module in options.module)
    return [ours, replace(redis, options=redis.options + modules)]


def measure_size(workspace, options, section, size):
    """Prints each selected row, and yields it with our µs and the ratio to the peer."""
    rows = [row for kind, row in section.rows if kind == "row" or size != section.sizes[-1]]
    rows = [row for row in rows if re.search(options.only, f"{section.name} {size} {row}")]
    if not rows:
        return
    keys = min(MOST_KEYS, TOTAL_SIZES.get(section.name, ELEMENTS) // size)
    subjects = Subjects(max(1, workspace.scaled(keys)), size)
    with Servers(workspace, setups_of(section, options), subjects.fill(section.fills)) as servers:
        for row in rows:
            cpu, written, peer_cpu, peer_written = measure_row(workspace, servers, subjects, row)
            ratio = peer_cpu and cpu / peer_cpu
            print_row(f"{section.name} {size} `{row.replace(' <key>', '')}`", cpu, peer_cpu, ratio, written, peer_written)
            yield row, cpu, ratio


def measure(workspace, options):
    ratios, documents = {}, {}
    print_header("type, size, operation", "µs here", "µs Redis", "ratio", "B here", "B Redis")
    for section in sections():
        for size in section.sizes:
            for row, cpu, ratio in measure_size(workspace, options, section, size):
                if ratio:
                    ratios.setdefault(section.name, []).append(ratio)
                if section.name == "json":
                    documents.setdefault(row, {})[size] = cpu
    if ratios:
        print()
        print_header("CPU beside Redis", "rows", "geometric mean", "worst", "rows above 2")
        for name, found in {**ratios, "all": sum(ratios.values(), [])}.items():
            print_row(name, len(found), statistics.geometric_mean(found), max(found), sum(ratio > 2 for ratio in found))
    if documents := {row: cpu for row, cpu in documents.items() if {1000, 1_000_000} <= cpu.keys()}:
        print()
        print_header("JSON", "CPU of 1 MB : 1 kB")
        for row, cpu in documents.items():
            print_row(f"`{row}`", cpu[1_000_000] / cpu[1000])
