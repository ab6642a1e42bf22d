"""The training of the profile-guided build.

The compiler optimises code that never ran for size, so every path whose speed matters belongs here.
The jobs, values and sizes differ from those of the benchmarks, so that the build is not fitted to them.
"""

import signal
import time

from processes import wait_for

from .. import clusters
from ..connection import fail
from ..servers import OURS, Server, with_log
from . import workloads

EVERYSEC = with_log(OURS, "everysec")
# These limits make a small data set cause compaction, checkpoints, compression and cache misses.
SMALL = OURS.but(
    EVERYSEC.durability, f"{EVERYSEC.options} --segment-size 4mb --checkpoint-interval 16mb --memory-budget 16mb --compression always"
)


def stop(process):
    """Shuts a server down gracefully, because a killed process writes no profile."""
    process.stop(signal.SIGTERM, timeout=120)
    if process.returncode:
        fail(f"a server did not shut down gracefully; {process.report()}")


def run(workspace, name, port, *chosen):
    for workload in chosen:
        start = time.monotonic()
        workload(workspace, port)
        print(f"{name}: {workload.__name__} took {time.monotonic() - start:.1f} s", flush=True)


def save_and_restart(server):
    with server.connect() as client:
        client.ask("SAVE")
    stop(server.process)
    server.start()


def train(workspace):
    with Server(workspace, OURS) as server:
        run(workspace, "always", server.port, workloads.queues, workloads.clients)
        stop(server.process)

    with Server(workspace, EVERYSEC) as server:
        run(workspace, "everysec", server.port, workloads.queues, workloads.commands, workloads.whole_values, workloads.search)
        run(workspace, "everysec", server.port, workloads.strings, workloads.clients)
        save_and_restart(server)
        # Only a crash makes the next start replay the log. The profile of this load is lost.
        run(workspace, "before a crash", server.port, workloads.strings)
        workspace.kill(server.process)
        server.start()
        stop(server.process)

    with Server(workspace, SMALL) as server:
        run(workspace, "little memory", server.port, workloads.whole_values, workloads.strings)
        with server.connect() as client:
            wait_for("compaction compresses", lambda: int(client.info()["aryavarth_compressed_bytes"]), server.process)
        server.await_rest(3)
        save_and_restart(server)
        run(workspace, "little memory", server.port, workloads.clients)
        stop(server.process)

    with clusters.Replicated(workspace) as cluster:
        run(workspace, "replicated", cluster.leader().client, workloads.few_jobs, workloads.clients)
        for node in cluster.nodes:
            stop(node.process)
