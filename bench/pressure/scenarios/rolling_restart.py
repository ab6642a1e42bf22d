"""The run `search`: an index that is larger than the memory of its nodes."""

import signal
import time

from nodes import leader_of

from . import documents
from .monitor import monitored


def add_options(add):
    documents.add_options(add, 1_000_000)
    add("--seconds", type=float, default=30, help="duration of the load before and after the restarts")


def scenario(run):
    """Searches and writes on a replicated server continue through a rolling restart."""
    served = documents.Documents(run)
    with monitored(run, served):
        served.fill()
        with served.in_use():
            time.sleep(run.options.seconds)
            # The leader is the last, so that its successor has only just started.
            leader = leader_of(run)
            for node in sorted(run.nodes, key=lambda node: node is leader):
                run.note(f"{node.directory.name} stops")
                served.stop(node, signal.SIGTERM)
                run.note(f"{node.directory.name} is ready", f"{served.start(node):.1f} s after its start")
            time.sleep(run.options.seconds)
        served.check()
