"""Counts the acknowledged writes that are missing after a failover or a power cut."""

import contextlib
import itertools
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from harness import replicated
from harness.protocol import ask
from processes import wait_for
from scenarios.background import repeating

from ..connection import Connection, fail
from ..servers import Server, with_log
from ..table import WRITES, Figure
from .disk import Disk

RATE = 500


class Writer:
    """Adds numbers to a set. It keeps its connection until an error, and then calls `find_port`."""

    def __init__(self, find_port):
        self.find_port, self.client = find_port, None
        self.numbers, self.acknowledged = map(str, itertools.count()), set()

    def write(self):
        number = next(self.numbers)
        try:
            self.client = self.client or Connection(self.find_port())
            self.client.ask("SADD", "numbers", number)
            self.acknowledged.add(number)
        except OSError:
            self.client = None
            time.sleep(0.05)

    def await_writes(self, count):
        goal = len(self.acknowledged) + count
        wait_for("acknowledged writes", lambda: len(self.acknowledged) >= goal)

    def lost(self, port):
        if not self.acknowledged:
            fail("no write was acknowledged")
        with Connection(port) as client:
            return len(self.acknowledged - set(client.ask("SMEMBERS", "numbers")))


@contextlib.contextmanager
def killed(machine):
    machine.kill()
    yield
    machine.start()


@contextlib.contextmanager
def stalled(machine):
    machine.signal(signal.SIGSTOP)
    yield
    machine.signal(signal.SIGCONT)


def failovers(workspace, setups, _seconds):
    for order in workspace.turns(setups):
        for fault in (killed, stalled):
            figure = Figure(f"failover-{fault.__name__}", f"lost in a failover from a {fault.__name__} leader; all sync each write", WRITES)
            # A failover consists mostly of waiting for timeouts, so the systems run concurrently.
            with ThreadPoolExecutor() as threads:
                losses = [threads.submit(lost_in_failover, workspace, setup, fault) for setup in order]
            for setup, lost in zip(order, losses):
                yield figure, setup, lost.result()


def lost_in_failover(workspace, setup, fault):
    directory, kind = workspace.fresh_directory(), replicated.Aryavarth if setup.is_ours else replicated.Redis
    servers = kind(directory, directory / "log", getattr(workspace.tools, setup.program))
    with contextlib.ExitStack() as stack:
        for machine in servers.machines:
            stack.callback(machine.kill)
            machine.start()
        leader = servers.await_healthy()
        witness = next(machine for machine in servers.machines if machine is not leader)
        writer = Writer(lambda: witness.named_port() or leader.port)
        with repeating(writer.write, RATE):
            writer.await_writes(RATE)
            with fault(leader):
                wait_for("a new leader", lambda: witness.named_port() not in (None, leader.port))
            wait_for("the old leader follows", lambda: ask(leader.url, "ROLE")[0] == "slave")
            writer.await_writes(RATE)
        return writer.lost(wait_for("a leader", witness.named_port))


def power_cuts(workspace, setups, seconds):
    for order in workspace.turns(setups):
        # At any moment between two periodic syncs.
        duration = seconds + random.random()
        for setup in order:
            for key, label, variant in [
                ("defaults", f"after {seconds:g} s; defaults", setup),
                ("everysec", "if all sync each second", with_log(setup, "everysec")),
                ("always", "if all sync each write", with_log(setup, "always")),
            ]:
                yield Figure(f"power-{key}", f"lost in a power cut {label}", WRITES), setup, lost_in_power_cut(workspace, variant, duration)


def lost_in_power_cut(workspace, setup, seconds):
    with Disk(workspace.fresh_directory()) as disk:
        (disk.root / "data").mkdir()
        with Server(workspace, setup, disk.root / "data") as server:
            disk.sync()
            writer = Writer(lambda: server.port)
            with repeating(writer.write, RATE):
                time.sleep(seconds)
                workspace.kill(server.process)
                disk.cut_power()
            server.start()
            return writer.lost(server.port)
