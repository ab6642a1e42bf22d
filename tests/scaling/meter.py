"""Runs a server, and measures its instructions and its heap from outside."""

import contextlib
import mmap
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from processes import ServerProcess, free_port, wait_for
from resp import Connection

SOURCES = Path(__file__).parent
TIMEOUT = 300
# Valgrind passes PR_GET_AUXV on to the kernel, whose answer is wrong for the program. Without it, the program reads /proc.
WITHOUT_PRCTL = "strace -D -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL".split()
# These options make translation cheaper, which dominates the start of a server.
VALGRIND = "--tool=instructions -q --vgdb=no --vex-iropt-level=1 --vex-guest-chase=no --read-inline-info=no".split()
SETTINGS = "--durability os --io-threads 1 --search-timeout 300000 --busy-reply-threshold 300000".split()
# The positions of the counters of heap.c.
CURRENT, PEAK = 0, 1


def output_words(*arguments):
    return subprocess.check_output(arguments, text=True).split()


class Programs:
    """The compiled counters, and a copy of the server without symbols, which Valgrind would read at each start."""

    def __init__(self, server, directory):
        self.tool = directory / "instructions"
        self.library = directory / "heap.so"
        self.server = directory / "aryavarth-server"
        [arch] = output_words("pkg-config", "--variable=arch", "valgrind")
        [address] = output_words("pkg-config", "--variable=valt_load_address", "valgrind")
        flags = f"""-O2 -DVGA_{arch} -DVGO_linux -DVGP_{arch}_linux -fno-stack-protector -static -nostdlib -u _start
            -Wl,-Ttext-segment={address}""".split()
        libraries = [*output_words("pkg-config", "--cflags", "--libs", "valgrind"), f"-lgcc-sup-{arch}-linux"]
        subprocess.check_call(["gcc", *flags, "-o", self.tool, SOURCES / "instructions.c", *libraries])
        subprocess.check_call(["gcc", "-O2", "-shared", "-fPIC", "-o", self.library, SOURCES / "heap.c"])
        subprocess.check_call(["strip", "-o", self.server, server])
        symbols = output_words("nm", "--portability", self.tool)
        self.counter_address = int(symbols[symbols.index("executed_instructions") + 2], 16)
        subprocess.check_call(["strip", self.tool])


class MeteredServer:
    def __init__(self, programs, directory):
        self.programs = programs
        self.directory = directory
        self.port = free_port()
        self.process = None

    def start(self):
        """Starts the server with its counters at zero, and waits until it has loaded its data."""
        counters = self.directory / "heap"
        counters.write_bytes(bytes(16))
        with counters.open("r+b") as file:
            self.heap = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        variables = {"LD_PRELOAD": self.programs.library, "HEAP_COUNTERS": counters, "VALGRIND_LAUNCHER": shutil.which("valgrind")}
        launcher = [*WITHOUT_PRCTL, *(f"-E{name}={value}" for name, value in variables.items()), self.programs.tool, *VALGRIND]
        server = [self.programs.server, "--dir", self.directory / "data", "--port", self.port, *SETTINGS]
        self.process = ServerProcess([*launcher, *server], self.directory / "log")
        wait_for("the server has loaded its data", self.is_ready, self.process, timeout=TIMEOUT)

    def kill(self):
        if self.process:
            self.process.stop(signal.SIGKILL)

    def connect(self):
        return Connection(("127.0.0.1", self.port), TIMEOUT)

    def is_ready(self):
        with self.connect() as client:
            return client.ask("EXISTS", "key") is not None

    def instructions(self):
        with open(f"/proc/{self.process.pid}/mem", "rb", buffering=0) as memory:
            memory.seek(self.programs.counter_address)
            return int.from_bytes(memory.read(8), sys.byteorder)

    def reset_peak(self):
        """Lowers the peak of the heap to its current size, and returns that size in bytes."""
        self.heap[PEAK] = self.heap[CURRENT]
        return self.peak()

    def peak(self):
        return self.heap[PEAK]

    def is_busy(self):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            threads = Path(f"/proc/{self.process.pid}/task").iterdir()
            return any((thread / "stat").read_text().rpartition(") ")[2][0] in "RD" for thread in threads)
        return True

    def await_idle(self):
        """Waits until all threads sleep, so that background work is charged to the step that caused it."""

        def is_idle():
            before = self.instructions()
            time.sleep(0.005)
            return self.instructions() == before and not self.is_busy()

        wait_for("the server is idle", is_idle, self.process, timeout=TIMEOUT)
