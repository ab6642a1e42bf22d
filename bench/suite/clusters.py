"""Runs local three-node Aryavarth or etcd clusters, with `aryavarth-cluster-bench` as the client."""

import json
import shutil
import signal
import subprocess
import urllib.request
from typing import NamedTuple

from processes import Failed, free_port, wait_for

from .connection import Connection, fail
from .table import Figure

NODES = 3
KEY_BYTES, VALUE_BYTES = 24, 128


class Row(NamedTuple):
    figure: Figure
    work: str
    clients: int
    # Number of connections per node, shared by all clients. With `None`, each client has its own.
    connections: object = None


ROWS = [
    Row(Figure("gets-64", "reads, 64 connections"), "get", 64),
    Row(Figure("shared-gets-64", "reads, 64 clients that share connections"), "get", 64, 1),
    Row(Figure("puts-1", "writes, 1 connection"), "put", 1),
    Row(Figure("puts-64", "writes, 64 connections"), "put", 64),
    Row(Figure("puts-256", "writes, 256 connections"), "put", 256),
    Row(Figure("shared-puts-64", "writes, 64 clients that share connections"), "put", 64, 1),
]


class Node:
    def __init__(self, directory):
        self.directory, self.client, self.peer, self.process = directory, free_port(), free_port(), None
        directory.mkdir(mode=0o700)


class Cluster:
    """A context manager that runs a cluster. Subclasses define `begin`, `leader`, and the client's `protocol`."""

    def __init__(self, workspace):
        self.workspace, self.directory, self.nodes = workspace, workspace.fresh_directory(), []

    def __enter__(self):
        self.begin()
        return self

    def __exit__(self, *_):
        for node in self.nodes:
            self.workspace.kill(node.process)
        shutil.rmtree(self.directory, ignore_errors=True)

    def new_node(self):
        self.nodes.append(Node(self.directory / str(len(self.nodes) + 1)))
        return self.nodes[-1]

    def spawn(self, node, arguments):
        node.process = self.workspace.start_server(arguments, log=node.directory.with_suffix(".log"))

    def wait(self, what, condition, timeout=120):
        # Replies may be errors or incomplete while nodes start.
        running = [node.process for node in self.nodes]
        return wait_for(what, condition, *running, timeout=timeout, ignore=(OSError, Failed, ValueError, KeyError))

    def endpoints(self, survives_leader=False):
        return self.nodes

    def start_load(self, work, keys, clients=64, nodes=None, **more):
        """`more` are options of the client. Without `seconds`, the load runs until `finish`."""
        options = {
            "peer": self.protocol, "work": work, "keys": keys, "clients": clients, "seconds": 3600,
            "endpoints": ",".join(f"127.0.0.1:{node.client}" for node in nodes or self.endpoints()),
            "pid": ",".join(str(node.process.pid) for node in self.nodes),
            "key-size": KEY_BYTES, "value-size": VALUE_BYTES, **more,
        }  # fmt: skip
        words = [word for name, value in options.items() if value for word in (f"--{name.replace('_', '-')}", value)]
        if "seconds" not in more:
            words.append("--until-eof")
        return self.workspace.start_client([self.workspace.tools.cluster_client, *words], stdin=subprocess.PIPE)

    def finish(self, load, allowed_errors=0):
        """Waits for the load generator and returns its report."""
        report = json.loads(self.workspace.output_of(load, timeout=700))
        if report["errors"] > allowed_errors or report["missing"]:
            fail(f"{report['errors']} errors, {report['missing']} missing keys: {report['first_error']}")
        return report

    def fill(self, keys):
        return self.finish(self.start_load("fill", keys, seconds=600, pipeline=1 if self.protocol == "etcd" else 16))

    def measure(self, row, keys, seconds):
        options = {"connections": row.connections, "seconds": seconds, "warm_up": seconds / 4}
        return self.finish(self.start_load(row.work, keys, row.clients, **options))


class Etcd(Cluster):
    protocol = "etcd"

    def begin(self):
        nodes = [self.new_node() for _ in range(NODES)]
        members = ",".join(f"{node.directory.name}=http://127.0.0.1:{node.peer}" for node in nodes)
        for node in nodes:
            client, peer = f"http://127.0.0.1:{node.client}", f"http://127.0.0.1:{node.peer}"
            self.spawn(node, [
                self.workspace.tools.etcd, "--name", node.directory.name, "--data-dir", node.directory,
                "--listen-client-urls", client, "--advertise-client-urls", client,
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                "--initial-cluster", members, "--initial-cluster-state", "new",
                "--logger", "zap", "--log-level", "error",
            ])  # fmt: skip
        self.wait("etcd is healthy", lambda: all(self.ask(node, "/health")["health"] == "true" for node in nodes))

    def ask(self, node, path, body=None):
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with without_proxy.open(f"http://127.0.0.1:{node.client}{path}", data=body, timeout=3) as answer:
            return json.load(answer)

    def leader(self):
        def leads(node):
            status = self.ask(node, "/v3/maintenance/status", b"{}")
            return status["header"]["member_id"] == status["leader"]

        return self.wait("etcd has a leader", lambda: next(filter(leads, self.nodes), None))


class Sharded(Cluster):
    """Without `shards`, the cluster chooses their number. With `apart`, each node has a host of its own."""

    protocol, mode = "cluster", "--cluster"

    def __init__(self, workspace, shards=None, apart=False, program=None):
        super().__init__(workspace)
        self.shards, self.apart, self.program = shards, apart, program or workspace.tools.aryavarth

    def begin(self):
        self.start(self.new_node(), "--init", *(("--shards", self.shards) if self.shards else ()))
        self.wait("the first node serves", self.is_stable)
        for _ in range(NODES - 1):
            self.join()
        self.wait("all replicas are in place", self.is_stable)

    def peer_address(self, node):
        return f"127.0.0.{1 + self.nodes.index(node) if self.apart else 1}:{node.peer}"

    def start(self, node, *arguments):
        addresses = ["--addr", f"127.0.0.1:{node.client}", "--peer-addr", self.peer_address(node), "--admin-address", ""]
        self.spawn(node, [self.program, self.mode, "--dir", node.directory, *addresses, *arguments])

    def join(self):
        self.start(self.new_node(), "--join", self.peer_address(self.nodes[0]))

    def restart(self, node):
        node.process.stop(signal.SIGTERM)
        self.workspace.kill(node.process)
        self.start(node)
        self.wait("the node is back", self.is_stable)

    def status(self):
        with Connection(self.nodes[0].client, timeout=5) as client:
            return json.loads(client.call("CLUSTER", "STATUS", "GROUPS"))

    def is_stable(self):
        """Returns whether no replica is moving, all nodes are reachable, and every shard has a leader and all its replicas."""
        status, count = self.status(), len(self.nodes)
        data = [shard for shard in status["shards"] if shard["slots"] is not None]
        held = [sum(node["id"] in shard["voters"] for shard in status["shards"]) for node in status["nodes"]]
        return (
            # A single node is at risk.
            status["state"] in ("ok", "at-risk")
            and len(status["nodes"]) == count
            and all(node["state"] == "active" and node["sight"] == "reachable" for node in status["nodes"])
            and len(data) == self.expected_shards()
            and all(is_in_place(shard, NODES if count >= NODES else 1) for shard in data)
            and (count < NODES or max(held) - min(held) <= 2)
        )

    def expected_shards(self):
        count = len(self.nodes)
        if self.shards or count < NODES:
            return self.shards or 1
        return count if self.apart else max(2, -(-count // NODES))

    def leader(self):
        """The node that leads the most shards with keys."""
        status = self.status()
        leaders = [shard["leader"] for shard in status["shards"] if shard["slots"] is not None]
        leads = {node["client"]: leaders.count(node["id"]) for node in status["nodes"]}
        return max(self.nodes, key=lambda node: leads[f"127.0.0.1:{node.client}"])


class Replicated(Sharded):
    protocol, mode = "redis", "--replicated"

    def expected_shards(self):
        return 1

    def endpoints(self, survives_leader=False):
        """The client uses one node: the leader, or a follower, which forwards the requests."""
        leader = self.leader()
        return [next(node for node in self.nodes if node is not leader) if survives_leader else leader]


def is_in_place(shard, voters):
    moving = shard["moving"] or {"add": [], "remove": []}
    lags = [lag for lag in (shard["lag"] or {}).values() if lag is not None]
    return (
        shard["leader"] is not None
        and len(shard["voters"]) == voters
        and not (shard["learners"] or moving["add"] or moving["remove"])
        and all(lag < 10_000 for lag in lags)
    )
