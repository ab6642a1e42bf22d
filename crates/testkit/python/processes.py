"""Starts, awaits and stops servers for all tests and benchmarks in Python."""

import contextlib
import itertools
import os
import random
import signal
import socket
import subprocess
import time
from pathlib import Path

# Below the ports of outgoing connections, so that a port is still free when its server restarts.
PORTS = range(20_000, 32_000)
# In a random order, so that tests that run at the same time rarely choose the same port.
CANDIDATES = itertools.cycle(random.sample(PORTS, len(PORTS)))


class Failed(Exception):
    """A process ended, or did not do in time what was expected."""


def free_port():
    for port in itertools.islice(CANDIDATES, len(PORTS)):
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            return port
    raise Failed("no port is free")


class Process(subprocess.Popen):
    """Appends its output to the file at the path `log`. `options` are those of `Popen`."""

    def __init__(self, arguments, log=os.devnull, **options):
        self.log = Path(log)
        # Settings in the environment of the user must not change a test.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ARYAVARTH_")}
        with self.log.open("ab") as output:
            defaults = {"env": environment, "stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            super().__init__([str(argument) for argument in arguments], **{**defaults, **options})

    def stop(self, how=signal.SIGKILL, timeout=30):
        """Sends a signal and waits for the exit. Kills the process after the timeout."""
        self.send_signal(how)
        try:
            self.wait(timeout)
        except subprocess.TimeoutExpired:
            self.kill()
            self.wait()

    def report(self):
        """Its state and the end of its log."""
        state = "runs" if self.poll() is None else f"ended with code {self.returncode}"
        return f"{self.args[0]} {state}:\n{self.log.read_bytes()[-1500:].decode(errors='replace').strip()}"


def wait_for(what, condition, *processes, timeout=90, ignore=(OSError,)):
    """Returns the first true result of `condition`. Raises `Failed` at the timeout, or if a process ends."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline and all(process.poll() is None for process in processes):
        with contextlib.suppress(*ignore):
            if result := condition():
                return result
        time.sleep(0.05)
    raise Failed("\n".join([f"waiting failed: {what}", *(process.report() for process in processes)]))
