"""The single servers, their settings, and `redis-benchmark` as their client."""

import contextlib
import csv
import os
import shlex
import shutil
import signal
import time
from dataclasses import dataclass, replace

from processes import Failed, free_port

from . import machine, tools
from .connection import Connection, fail
from .table import Contestant, Table
from .workspace import signal_group


@dataclass(frozen=True)
class Setup(Contestant):
    # Name of the `Tools` property that provides the server binary.
    program: str = ""
    options: str = ""
    # The modules that Redis loads, as properties of `Tools`.
    modules: tuple = ()

    def but(self, durability, options):
        return replace(self, durability=durability, options=options)


# The user and the group that own no files.
UNPRIVILEGED = 65534
SYNCED = "syncs before each reply"
EACH_SECOND = "logs each write, syncs each second"
SNAPSHOTS = "default: no log, only a snapshot after 1 to 60 minutes"
IN_MEMORY = "no limit; all data in memory"

OURS = Setup("Aryavarth", f"default: {SYNCED}", "no limit; index in memory, values in the page cache", "aryavarth")
REDIS = Setup("Redis 8.8", SNAPSHOTS, IN_MEMORY, "redis")
VALKEY = Setup("Valkey 9.1", SNAPSHOTS, IN_MEMORY, "valkey")
KVROCKS = Setup("Kvrocks", "default: logs each write, does not sync the log", "no limit; its default caches, and the page cache", "kvrocks")


def with_log(setup, appendfsync):
    """Returns a copy of the setup with `appendfsync` set to `always` or `everysec`."""
    durability = f"`appendfsync {appendfsync}`: {SYNCED if appendfsync == 'always' else EACH_SECOND}"
    if setup.is_ours:
        return setup.but(durability, "--durability " + {"always": "always", "everysec": "interval:1s"}[appendfsync])
    return setup.but(durability, f"--appendonly yes --appendfsync {appendfsync} --save ''")


ALL_SYNCED = [
    OURS,
    with_log(REDIS, "always"),
    with_log(VALKEY, "always"),
    KVROCKS.but(f"`rocksdb.write_options.sync yes`: {SYNCED}", "--rocksdb.write_options.sync yes"),
]
ALL_EVERYSEC = [*(with_log(setup, "everysec") for setup in (OURS, REDIS, VALKEY)), KVROCKS]


def new_table(workspace, setups, text):
    peers = [it for it in setups if not it.is_ours]
    versions = (f"{it.name.split()[0]} {tools.version(getattr(workspace.tools, it.program))}" for it in peers)
    return Table(setups, text, versions)


class Server:
    """A running server in a new directory. Use it with `with`."""

    def __init__(self, workspace, setup, directory=None, launcher=()):
        """`launcher` is a command that runs the server."""
        self.workspace, self.setup, self.launcher = workspace, setup, launcher
        own = workspace.fresh_directory()
        self.directory, self.log, self.port = directory or own, own.with_suffix(".log"), free_port()
        self.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.workspace.kill(self.process)
        shutil.rmtree(self.directory, ignore_errors=True)

    def start(self, timeout=120):
        """Starts the server and waits until it serves reads."""
        own = {"aryavarth": ["--admin-address", f"127.0.0.1:{free_port()}"], "kvrocks": ["--log-dir", "stdout"]}
        arguments = [getattr(self.workspace.tools, self.setup.program), *own.get(self.setup.program, [])]
        arguments += ["--port", self.port, "--bind", "127.0.0.1", "--dir", self.directory, *shlex.split(self.setup.options)]
        if self.setup.modules:
            arguments = [*self.without_privileges(), *arguments]
        for module in self.setup.modules:
            arguments += ["--loadmodule", getattr(self.workspace.tools, module)]
        self.process = self.workspace.start_server([*self.launcher, *arguments], log=self.log)
        deadline = time.monotonic() + timeout
        # `wait_for` polls too rarely to time a start.
        while self.process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(OSError, Failed), self.connect() as client:
                if client.call("EXISTS", "probe") == "0":
                    return
            time.sleep(0.005)
        fail(f"{self.setup.name} does not start; {self.process.report()}")

    def without_privileges(self):
        """Returns a command prefix that drops privileges, for loading a third-party copy of a module."""
        if os.geteuid():
            return []
        os.chown(self.directory, UNPRIVILEGED, UNPRIVILEGED)
        return f"setpriv --reuid {UNPRIVILEGED} --regid {UNPRIVILEGED} --clear-groups --no-new-privs --pdeathsig keep".split()

    def connect(self):
        return Connection(self.port)

    def pause(self):
        signal_group(self.process, signal.SIGSTOP)

    @contextlib.contextmanager
    def turn(self, what):
        """Runs the server only within the block, so that its background work never slows another one."""
        signal_group(self.process, signal.SIGCONT)
        try:
            yield
        except (Failed, OSError) as error:
            fail(f"{self.setup.name}, {what}: {error}\n{self.process.report()}")
        self.pause()

    def fill(self, data, count, size):
        with self.connect() as client:
            client.send_all(data(count, size))

    def await_rest(self, longest):
        """Waits until the server and its children have ended their background work."""
        deadline = time.monotonic() + longest
        with self.connect() as client:
            while time.monotonic() < deadline:
                before = machine.cpu_seconds(self.process)
                time.sleep(0.5)
                is_rewriting = client.info().get("aof_rewrite_in_progress", "0") != "0"
                if machine.cpu_seconds(self.process) - before < 0.05 and not is_rewriting:
                    return

    def benchmark(self, command, clients, pipeline, requests, numbers):
        """Requests a second, p99 in ms, and the CPU time of the server in µs a request.

        Each `__rand_int__` in the command becomes a number below `numbers`. An error reply is a failure."""
        options = f"-p {self.port} -c {clients} -P {pipeline} -n {requests} -r {numbers} --csv {command}"
        before = machine.cpu_seconds(self.process)
        output = self.workspace.output_of(self.workspace.start_client([self.workspace.tools.redis_benchmark, *options.split()]))
        # Its progress may share a line with the header.
        [row] = csv.DictReader(line for line in output.replace("\r", "\n").splitlines() if line.startswith('"'))
        cpu = (machine.cpu_seconds(self.process) - before) / requests * 1e6
        # It counts whole milliseconds, so a very short run has an infinite rate.
        return {"rate": min(float(row["rps"]), requests * 1000), "p99": float(row["p99_latency_ms"]), "cpu": cpu}
