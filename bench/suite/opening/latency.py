"""Measures tail latency at a fixed request rate, while Aryavarth compacts and its peers rewrite their AOF."""

from contextlib import ExitStack
from statistics import median

from generator import Generator
from scenarios.background import repeating

from ..connection import fail
from ..costs.commands import log_bytes
from ..servers import REDIS, Server, with_log
from ..table import Figure

KEYS, CLIENTS, WORK = 300_000, 50, "mixed-zipf"
# A run must write more than a segment, because compaction might otherwise have nothing to do.
MIN_REQUESTS = 400_000
ATTEMPTS = 5


def measure(workspace, setups, seconds):
    generator = Generator(workspace.fresh_directory(), 0)

    def send(server, work, *shape):
        report = generator.run(server.port, work, workspace.scaled(KEYS), *shape)
        return fail(f"{work}: {report}") if report.errors or report.missing else report

    def send_during_rewrite(server, rate):
        duration = max(seconds, workspace.scaled(MIN_REQUESTS) / rate)
        with server.connect() as client:
            for _ in range(ATTEMPTS):
                sizes = []

                def observe():
                    sizes.append(log_bytes(client))
                    # The load is running by now, so that the fork is measured too.
                    if len(sizes) == 3 and not server.setup.is_ours:
                        client.ask("BGREWRITEAOF")

                with repeating(observe, 10):
                    report = send(server, WORK, CLIENTS, 1, duration, ("-o", "-r", rate))
                if not server.setup.is_ours:
                    server.await_rest(60)
                    sizes.append(log_bytes(client))
                if sizes != sorted(sizes) or workspace.quick:
                    return report
        return fail(f"the log never shrank in {ATTEMPTS} runs")

    with ExitStack() as stack:
        servers = {setup: stack.enter_context(Server(workspace, with_log(setup, "everysec"))) for setup in setups}
        for server in servers.values():
            with server.turn("the fill"), server.connect() as client:
                if not server.setup.is_ours:
                    client.ask("CONFIG", "SET", "auto-aof-rewrite-percentage", 0)
                send(server, "fill-strings", 8, 32, 900)
        with servers[REDIS].turn("the peak rate"):
            rate = median(send(servers[REDIS], WORK, CLIENTS, 1, seconds / 2).rate for _ in range(3)) / 2
        label = f"latency during compaction or AOF rewrite, at {rate / 1000:.0f} k/s (half of Redis' peak)"
        for order in workspace.turns(setups):
            for setup in order:
                with servers[setup].turn(label):
                    report = send_during_rewrite(servers[setup], rate)
                yield Figure("p99", f"p99 {label}", "ms"), setup, report.p99_ms
                yield Figure("p99.9", f"p99.9 {label}", "ms"), setup, report.p999_ms
