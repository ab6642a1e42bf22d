"""The servers that applications use: started here for each application, or one that runs already."""

import json
import shutil
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from processes import ServerProcess, free_port, wait_for

from .protocol import ask


def find_program(repository, named):
    """The server to start."""
    builds = [repository / "target" / profile / "aryavarth-server" for profile in ("debug", "release", "dist")]
    builds = sorted((build for build in builds if build.exists()), key=lambda build: build.stat().st_mtime)
    program = named or (builds[-1] if builds else shutil.which("aryavarth-server"))
    if not program or not Path(program).exists():
        sys.exit("there is no aryavarth-server: build it with `cargo build -p aryavarth-server`, or use --program")
    return Path(program).resolve()


def refuse_keys(url):
    """Rejects a server that contains keys, because every application starts with FLUSHALL."""
    try:
        keys = ask(url, "INFO", "keyspace")
    except OSError as error:
        sys.exit(f"{url}: {error}")
    if "keys=" in keys:
        sys.exit(f"{url} has keys, which the applications would remove: name an empty server")


@contextmanager
def running(options, log):
    """Yields the servers for one application. They are empty."""
    if options.url:
        ask(options.url, "FLUSHALL")
        yield Servers(options.url, [])
        ask(options.url, "FLUSHALL")
        return
    log.write_text("")
    with tempfile.TemporaryDirectory(prefix="aryavarth-applications-") as directory:
        count = 3 if options.cluster else 1
        nodes = [Node(options.program, Path(directory) / str(number), log) for number in range(count)]
        if count > 1:
            nodes[0].arguments += ["--init", "--shards", str(count)]
            for node in nodes:
                node.arguments += ["--cluster", "--routing", "forward", "--peer-addr", node.peer]
            for node in nodes[1:]:
                node.arguments += ["--join", nodes[0].peer]
        try:
            for node in nodes:
                node.start()
            if count > 1:
                await_leaders(nodes)
            yield Servers(nodes[0].url, nodes)
        finally:
            for node in nodes:
                node.kill()


class Servers:
    """What applications connect to, and the nodes behind it that the harness may kill."""

    def __init__(self, url, nodes):
        self.url = url
        self.nodes = nodes


class Node:
    """A server as a process of its own."""

    def __init__(self, program, directory, log):
        address = f"127.0.0.1:{free_port()}"
        self.url = f"redis://{address}"
        self.peer = f"127.0.0.1:{free_port()}"
        self.arguments = [program, "--dir", directory, "--addr", address, "--admin-address", ""]
        self.log = log
        self.process = None

    def start(self):
        """Returns when the node answers."""
        self.process = ServerProcess(self.arguments, self.log)
        wait_for(f"{self.url} to answer", lambda: ask(self.url, "PING") == "PONG", self.process)

    def kill(self):
        if self.process:
            self.process.stop()


def await_leaders(nodes):
    """Waits until each node leads a shard, and each shard has all its copies."""

    def is_whole():
        status = json.loads(ask(nodes[0].url, "CLUSTER", "STATUS"))
        leaders = {shard["leader"] for shard in status["shards"]}
        return status["state"] == "ok" and len(leaders - {None}) == len(nodes)

    wait_for("the cluster to be whole", is_whole, nodes[0].process)
