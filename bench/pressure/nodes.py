"""A replicated server whose nodes are the containers of a run."""

import contextlib
import json
import time
import urllib.request

from container import Failed, wait_for
from long_run import TIMEOUT

# A follower that lacks fewer entries has caught up.
MAX_LAG = 100


def leader_of(run):
    def find():
        run.check_memory()
        for node in list(run.running):
            with contextlib.suppress(OSError):
                if node.ask("ROLE")[0] == "master":
                    return node
        return None

    return wait_for("a leader", find)


def node_arguments(run, node):
    peers = ",".join(f"127.0.0.1:{it.peer_port}" for it in run.nodes)
    shared = ["--replicated", "--cluster-secret-file", run.scratch / "secret", "--join", peers]
    return [*shared, "--peer-addr", f"127.0.0.1:{node.peer_port}", "--sentinel-port", node.sentinel_port]


def found_replicated_server(run):
    (run.scratch / "secret").write_text("the secret of all nodes")
    for node in run.nodes:
        run.spawn(node, node_arguments(run, node))
    processes = [node.process for node in run.nodes]
    wait_for("a new cluster", lambda: run.command_line(run.nodes[0], "cluster", "init").wait() == 0, *processes)
    for node in run.nodes:
        await_health(run, node)
    # Otherwise the cluster chooses a leader a little later, which closes all connections.
    wait_for("a fixed leader", lambda: run.command_line(run.nodes[0], "cluster", "transfer", 1).wait() == 0, *processes)
    await_health(run, run.nodes[0])


def await_health(run, node, timeout=TIMEOUT):
    """Waits until no replica moves or lags. A read cannot show a lag, as a node that lags forwards it to the leader."""

    def is_healthy():
        time.sleep(0.25)
        status = run.command_line(node, "--json", "cluster", "status")
        if status.wait():
            return False
        cluster = json.loads(status.log.read_text())
        lags = [lag for shard in cluster.get("shards", [cluster]) for lag in shard["lag"].values()]
        return cluster["moves"] == 0 and all(lag is not None and lag < MAX_LAG for lag in lags)

    wait_for("a healthy cluster", is_healthy, node.process, timeout=timeout)


def await_readiness(node, timeout):
    """As Kubernetes does before it restarts the next node."""

    def is_ready():
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with without_proxy.open(f"http://127.0.0.1:{node.admin_port}/readyz", timeout=5) as answer:
            return answer.status == 200

    wait_for(f"{node.directory.name} is ready", is_ready, node.process, timeout=timeout)


def administer(run, node, *arguments):
    """Runs `aryavarth` with the address of the node, and requires success."""
    command = run.command_line(node, *arguments)
    try:
        wait_for(f"the end of `aryavarth {arguments[0]}`", lambda: command.poll() is not None, timeout=run.options.timeout)
    finally:
        command.stop()
    if command.returncode:
        raise Failed(f"{' '.join(map(str, arguments))}: {command.report()}")
