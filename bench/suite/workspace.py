"""The directories and processes of one run. None of them outlives it."""

import contextlib
import ctypes
import itertools
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from processes import Process, ServerProcess

from .connection import fail

PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None)


def exit_on_signals():
    """Turns termination signals into a normal exit, so that `with` blocks clean up."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))


def detach():
    # A group of its own includes the children that Redis forks. The kernel ends the process if this one is killed.
    os.setpgid(0, 0)
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def signal_group(process, number):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, number)


class Workspace:
    """`runs` and `seconds` apply to each figure. With `quick`, all data is tiny."""

    def __init__(self, tools, parent, runs, seconds, quick=False):
        self.tools, self.runs, self.seconds, self.quick = tools, runs, seconds, quick
        self.directory = Path(parent).resolve() / f"run-{os.getpid()}"
        self.running, self.numbers = [], itertools.count(1)

    def __enter__(self):
        for left in self.directory.parent.glob("run-[0-9]*"):
            pid = left.name.removeprefix("run-")
            if pid.isdigit() and not Path("/proc", pid).exists():
                shutil.rmtree(left, ignore_errors=True)
        self.directory.mkdir(parents=True, exist_ok=True)
        return self

    def __exit__(self, *_):
        self.kill_all()
        shutil.rmtree(self.directory, ignore_errors=True)

    def scaled(self, count):
        return count // 50 if self.quick else count

    def turns(self, contestants):
        """Yields the order of the contestants for each run, rotating which one goes first."""
        for number in range(self.runs):
            first = number % len(contestants)
            yield contestants[first:] + contestants[:first]

    def fresh_directory(self):
        directory = self.directory / str(next(self.numbers))
        directory.mkdir()
        return directory

    def start(self, arguments, **options):
        self.running.append(Process(arguments, preexec_fn=detach, **options))
        return self.running[-1]

    def start_server(self, arguments, log):
        self.running.append(ServerProcess(arguments, log, preexec_fn=detach))
        return self.running[-1]

    def kill(self, process):
        if process in self.running:
            self.running.remove(process)
            process.kill()
            signal_group(process, signal.SIGKILL)
            process.wait()

    def kill_all(self):
        for process in list(self.running):
            self.kill(process)

    def start_client(self, arguments, **options):
        return self.start(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options)

    def output_of(self, process, timeout=120):
        """Waits for a client to exit and returns its output."""
        name = Path(process.args[0]).name
        try:
            output, errors = process.communicate(timeout=timeout)
        except subprocess.TimeoutExpired:
            fail(f"{name} has not ended within {timeout} s")
        finally:
            self.kill(process)
        if process.returncode:
            fail(f"{name} ended with code {process.returncode}: {(errors or output).strip()[-500:]}")
        return output
