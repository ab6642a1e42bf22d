"""Sessions in a small container, beside peers that have all of them in memory."""

import time
from contextlib import ExitStack

from container import Container
from generator import Generator

from ..connection import fail
from ..servers import Server, with_log
from ..table import Figure

KEYS, LIMIT_MB = 3_000_000, 256
MEMORY = Figure("memory", "sessions: memory", "MB")
RESTART = Figure("restart", "sessions: restart after `kill -9`", "s")
# The keys are works of the generator. Reads come first, so that they do not pay for the background work of writes.
RATES = [
    Figure("get-zipf", "sessions: `GET` in that memory, Zipf"),
    Figure("get-uniform", "sessions: `GET` in that memory, uniform"),
    Figure("mixed-zipf", "sessions: half `GET`, half `SET`, Zipf"),
]


def measure(workspace, setups, seconds):
    """Each server is filled once, and paused while another one has its turn."""
    keys, generator = workspace.scaled(KEYS), Generator(workspace.fresh_directory(), 0)

    def send(server, work, *shape):
        report = generator.run(server.port, work, keys, *shape)
        return fail(f"{work}: {report}") if report.errors or report.missing else report.rate

    with ExitStack() as stack:
        containers = {}
        for setup in setups:
            container = stack.enter_context(Container(workspace.fresh_directory() / "data", LIMIT_MB if setup.is_ours else 0))
            server = stack.enter_context(Server(workspace, with_log(setup, "everysec"), container.directory, container.launcher()))
            containers[server] = container
            with server.turn("the fill"):
                send(server, "fill-strings", 8, 32, 900)
                # Compression starts a little later.
                time.sleep(10 if setup.is_ours and not workspace.quick else 0)
                server.await_rest(300)
        turns = [server for order in workspace.turns(list(containers)) for server in order]
        for figure in RATES:
            for server in turns:
                with server.turn(figure.label):
                    send(server, figure.key, 50, 1, seconds / 2)
                    rate = send(server, figure.key, 50, 1, seconds)
                if figure is RATES[0]:
                    # The peers read their files only at a start, so their page cache does not count.
                    yield MEMORY, server.setup, containers[server].memory_mb() if server.setup.is_ours else containers[server].heap_mb()
                yield figure, server.setup, rate
        for server in turns:
            with server.turn(RESTART.label):
                # So that each kill finds new records in the log.
                send(server, "mixed-zipf", 50, 1, seconds / 5)
                yield RESTART, server.setup, restart_seconds(server, keys)


def restart_seconds(server, keys):
    server.workspace.kill(server.process)
    start = time.monotonic()
    server.start()
    seconds = time.monotonic() - start
    with server.connect() as client:
        if (found := client.ask("DBSIZE")) != keys:
            fail(f"{found:,} of {keys:,} keys are left")
    return seconds
