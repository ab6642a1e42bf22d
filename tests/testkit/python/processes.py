"""Starts, awaits and stops servers for all tests and benchmarks in Python.

A `ServerProcess` that panics, crashes or ends unasked ends the whole run with code 1, whatever the script catches or retries.
"""

import atexit
import contextlib
import itertools
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

# These numbers and messages are explained in ../src/ports.rs and ../src/watch.rs.
PORTS = range(10_000, 20_000)
BLOCK = 50
MAX_PORTS = 2000
PANIC = re.compile(rb"thread panicked|panicked at|process crashed by")
CRASHES = {15, -signal.SIGABRT, -signal.SIGBUS, -signal.SIGILL, -signal.SIGSEGV}
# How `aryavarth cluster start` reports that one of its nodes has failed.
NODE_ENDED = re.compile(rb"^node-\d+ (exited with code [1-9]|was killed)")

has_failed = threading.Event()


class Failed(Exception):
    """Raised when a process exits unexpectedly or a wait times out."""


def reserved_ports():
    for first in PORTS[::BLOCK]:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as reservation:
            try:
                reservation.bind(f"\0aryavarth-ports-{first}")
            except OSError:
                continue
            # Keep the socket open, so that the ports stay reserved until this process exits.
            reservation.detach()
        yield from range(first, first + BLOCK)


candidates = itertools.cycle(itertools.islice(reserved_ports(), MAX_PORTS))
candidates_lock = threading.Lock()


def free_port():
    """Returns a port that no other test in any process will be given."""
    with candidates_lock:
        for port in itertools.islice(candidates, MAX_PORTS):
            with contextlib.suppress(OSError), socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
                return port
    raise Failed("no port is free")


def fail_run(reason):
    """Fails the run by making the main thread exit, so that its `with` blocks clean up. Can be called from any thread."""
    print(f"FAILED: {reason}", file=sys.stderr, flush=True)
    if not has_failed.is_set():
        has_failed.set()
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)


signal.signal(signal.SIGUSR1, lambda *_: sys.exit(1))


@atexit.register
def keep_failure():
    """Ensures that a failed run exits with an error, even if the script caught `SystemExit`."""
    if has_failed.is_set():
        sys.stdout.flush()
        os._exit(1)


def fault_in(output):
    """The first line of a server's output that reports a panic, a crash or the end of a node."""
    lines = (line for line in output.splitlines() if PANIC.search(line) or NODE_ENDED.match(line))
    return next(lines, b"").decode(errors="replace")


def check_log(path):
    """Fails the run if the log reports a fault. Use it for servers started by a shell or a container engine."""
    if fault := fault_in(Path(path).read_bytes()):
        fail_run(f"{path}: {fault}")


class Process(subprocess.Popen):
    """A process whose output is appended to the file `log`. `options` are passed to `Popen`."""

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
        """Returns the state of the process and the end of its log."""
        state = "runs" if self.poll() is None else f"ended with code {self.returncode}"
        return f"{self.args[0]} {state}:\n{self.log.read_bytes()[-1500:].decode(errors='replace').strip()}"


class ServerProcess(Process):
    """A process that must run until the script signals it to end, or calls `allow_exit`."""

    def __init__(self, arguments, log=os.devnull, **options):
        if has_failed.is_set():
            sys.exit(1)
        self.may_exit = False
        self.last_line = b""
        self.checking = threading.Lock()
        # This mode begins to read at the end, after the output of earlier processes.
        self.output = open(log, "a+b", buffering=0)
        super().__init__(arguments, log, **options)
        threading.Thread(target=self.watch, daemon=True).start()

    def watch(self):
        while not self.output.closed:
            time.sleep(0.1)
            self.check()

    def check(self):
        with self.checking:
            if self.output.closed:
                return
            code = self.poll()
            output = self.last_line + self.output.read()
            self.last_line = output.rpartition(b"\n")[2]
            fault = fault_in(output)
            if not fault and code is not None and (code in CRASHES or not self.may_exit):
                fault = "a server ended unasked"
            if fault or code is not None:
                self.output.close()
            if fault:
                fail_run(f"{fault}\n{self.report()}")

    def allow_exit(self):
        """Allows the process to exit. A panic or a crash still fails the run."""
        self.check()
        self.may_exit = True

    def send_signal(self, sig):
        try:
            if sig in (signal.SIGKILL, signal.SIGTERM, signal.SIGINT):
                self.allow_exit()
        finally:
            super().send_signal(sig)

    def wait(self, timeout=None):
        code = super().wait(timeout)
        self.check()
        return code


def wait_for(what, condition, *processes, timeout=90, ignore=(OSError,)):
    """Returns the first true result of `condition`. Raises `Failed` at the timeout, or if a process ends."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline and all(process.poll() is None for process in processes):
        with contextlib.suppress(*ignore):
            if result := condition():
                return result
        time.sleep(0.05)
    raise Failed("\n".join([f"waiting failed: {what}", *(process.report() for process in processes)]))
