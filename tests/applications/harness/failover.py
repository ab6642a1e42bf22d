"""Client libraries write through Sentinel, all at once, while the leader is killed, paused and handed over.

A writer is a script in sentinel/. It appends 1, 2, 3 … to the list KEY, or adds such jobs to the queue KEY, and sleeps
PAUSE seconds after each. It prints `ok N` if the write was acknowledged, and `error N …` otherwise. It never sends a
number again, so a number that is stored twice was repeated by the library or by the server.
"""

import re
import signal
import subprocess
import tempfile
import threading
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from processes import wait_for

from . import applications, replicated
from .protocol import ask

# All times are seconds.
CLIENT_TIMEOUT = 0.5
PAUSE_BETWEEN_WRITES = 0.02
# How long the old leader stays away after the new one is known, and how long all machines then work.
ABSENCE = 4
CALM = 3
# How long a writer may take to start, or to come back.
RECOVERY_TIMEOUT = 40


@dataclass
class Fault:
    name: str
    begin: float
    # When the first Sentinel port named another leader.
    elected: float
    end: float


class Writer:
    """A running writer, and the times of its acknowledged writes."""

    def __init__(self, application, child, log):
        self.application = application
        self.child = child
        self.acknowledged = {}
        self.last = 0
        self.errors = 0
        self.reader = threading.Thread(target=self.read, args=[log], daemon=True)
        self.reader.start()

    def read(self, log):
        with log.open("w", buffering=1) as output:
            for line in self.child.stdout:
                line = line.decode(errors="replace")
                if found := re.fullmatch(r"ok (\d+)\n", line):
                    self.last = self.acknowledged[int(found[1])] = time.monotonic()
                else:
                    self.errors += line.startswith("error ")
                    output.write(f"{time.time():.3f} {line}")

    def stored(self, url):
        """Returns how many times each number is stored on the server."""
        key = self.application.name
        if key == "bullmq":
            jobs = ask(url, "LRANGE", f"bull:{key}:wait", "0", "-1")
            items = [ask(url, "HGET", f"bull:{key}:{job}", "name") for job in jobs]
        else:
            items = ask(url, "LRANGE", f"queue:{key}" if key == "sidekiq" else key, "0", "-1")
        return Counter(int(item if item.isdigit() else re.search(r"number-(\d+)", item)[1]) for item in items)

    def times(self, fault):
        """Returns the longest gap between acknowledged writes, and the time from the election to the next acknowledged write."""
        times = list(self.acknowledged.values())
        back = next((at for at in times if fault.elected < at <= fault.end), None)
        if back is None:
            return None
        before = max((at for at in times if at <= fault.begin), default=fault.begin)
        during = [before, *(at for at in times if fault.begin < at <= fault.end), fault.end]
        return max(later - earlier for earlier, later in zip(during, during[1:])), back - fault.elected


def run(commands, options, target):
    """Prints a line for each writer. Returns the outcome for each name."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="aryavarth-applications-")))
        server_log = target / "logs" / "sentinel.server.log"
        server_log.write_text("")
        if options.sentinel_of_redis:
            servers = replicated.Redis(directory, server_log)
        else:
            servers = replicated.Aryavarth(directory, server_log, options.program)
        for machine in servers.machines:
            stack.callback(machine.kill)
            machine.start()
        servers.await_healthy()
        with ExitStack() as running:
            writers = [start(*command, servers, running, target) for command in commands]
            await_writes(writers)
            faults = [cause(name, servers, writers) for name in ("killed", "paused", "handed over")]
        for writer in writers:
            writer.reader.join()
        return report(writers, faults, servers.await_healthy().url)


def start(application, command, servers, stack, target):
    environment = applications.variables(application, servers.machines[0].url, target) | {
        "SENTINEL_PORTS": " ".join(str(machine.sentinel_port) for machine in servers.machines),
        "KEY": application.name,
        "TIMEOUT": str(CLIENT_TIMEOUT),
        "PAUSE": str(PAUSE_BETWEEN_WRITES),
    }
    child = stack.enter_context(applications.process(command, environment, subprocess.PIPE))
    return Writer(application, child, target / "logs" / f"sentinel.{application.name}.log")


def await_writes(writers):
    """Waits until each writer has had a further write acknowledged, or has ended, but not longer than the timeout."""
    begin = time.monotonic()
    while time.monotonic() < begin + RECOVERY_TIMEOUT and any(w.last < begin and w.child.poll() is None for w in writers):
        time.sleep(0.05)


def cause(name, servers, writers):
    """Forces a failover, and waits until all machines and writers have recovered."""
    leader = servers.await_healthy()
    others = [machine for machine in servers.machines if machine is not leader]
    time.sleep(CALM)
    begin = time.monotonic()
    if name == "killed":
        leader.kill()
    elif name == "paused":
        leader.signal(signal.SIGSTOP)
    else:
        servers.hand_over(leader)
    has_moved = lambda: any(machine.named_port() not in (None, leader.port) for machine in others)
    wait_for("a new leader", has_moved, others[0].processes[0])
    elected = time.monotonic()
    time.sleep(ABSENCE)
    if name == "killed":
        leader.start()
    elif name == "paused":
        leader.signal(signal.SIGCONT)
    servers.await_healthy()
    time.sleep(CALM)
    await_writes(writers)
    print(f"leader {name}: another one after {elected - begin:.2f} s", flush=True)
    return Fault(name, begin, elected, time.monotonic())


def report(writers, faults, url):
    print(f"\n{'':26}{'':29}" + "".join(f"{fault.name:>14}" for fault in faults))
    print(f"{'':26}{'writes':>7}{'errors':>8}{'lost':>7}{'twice':>7}" + f"{'gap':>8}{'back':>6}" * len(faults))
    outcomes = {}
    for writer in writers:
        stored = writer.stored(url)
        lost = sum(number not in stored for number in writer.acknowledged)
        twice = sum(count > 1 for count in stored.values())
        times = [writer.times(fault) for fault in faults]
        is_good = not lost and all(times) and (not twice or writer.application.note("Repeats writes:"))
        outcome = outcomes[writer.application.name] = "passed" if is_good else "failed"
        counts = f"{len(writer.acknowledged):7}{writer.errors:8}{lost:7}{twice:7}"
        cells = "".join(f"{pair[0]:8.2f}{pair[1]:6.2f}" if pair else f"{'never':>14}" for pair in times)
        print(f"{outcome:8}{writer.application.name:18}{counts}{cells}")
    return outcomes
