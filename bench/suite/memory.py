"""The part that measures memory and disk space for each key, and the time of a restart."""

import signal
import time

from generator import Generator

from . import machine
from .connection import fail
from .servers import ALL_EVERYSEC, IN_MEMORY, Server, new_table
from .table import Figure

KEYS, VALUE_BYTES = 1_000_000, 100
HEAP = Figure("heap", "memory per key, without the page cache", "B")
CACHED = Figure("cached", "memory per key, with the page cache", "B")
DISK = Figure("disk", "disk space per key", "B")
KILLED = Figure("killed", "restart after `kill -9`, until the first read", "ms")
STOPPED = Figure("stopped", "restart after a shutdown, until the first read", "ms")


def measure(workspace):
    keys = workspace.scaled(KEYS)
    table = new_table(workspace, ALL_EVERYSEC, f"{keys:,} keys of 17 B, values of {VALUE_BYTES} B.")
    generator = Generator(workspace.fresh_directory(), VALUE_BYTES)
    for order in workspace.turns(ALL_EVERYSEC):
        for setup in order:
            with Server(workspace, setup) as server, server.turn("memory"):
                for figure, value in figures(server, generator, keys):
                    table.add(figure, setup, value)
    return table


def figures(server, generator, keys):
    def send(work, count):
        report = generator.run(server.port, work, count, 8, 32, 300)
        if report.errors or report.missing or report.requests < count:
            fail(f"{work} of {count:,} keys: {report}")

    empty = machine.anonymous_bytes(server.process)
    send("fill-strings", keys)
    # Wait until every server has synced the last write.
    time.sleep(1.5)
    server.await_rest(10)
    heap = machine.anonymous_bytes(server.process) - empty
    # Redis and Valkey read their files only at a start, so they lose nothing without the page cache.
    cached = 0 if server.setup.memory == IN_MEMORY else machine.cached_bytes(server.directory)
    yield HEAP, heap / keys
    yield CACHED, (heap + cached) / keys
    yield DISK, machine.disk_bytes(server.directory) / keys
    for figure, how in ((KILLED, signal.SIGKILL), (STOPPED, signal.SIGTERM)):
        server.process.stop(how, timeout=120)
        server.workspace.kill(server.process)
        start = time.monotonic()
        server.start()
        yield figure, (time.monotonic() - start) * 1000
        with server.connect() as client:
            if client.call("EXISTS", "session:000000000", f"session:{keys - 1:09}") != "2":
                fail("keys are missing after a restart")
