"""Server processes for the test of the console, and a client for them."""

import contextlib
import json
import sys
import urllib.request
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[4] / "crates/testkit/python"))
from processes import Process, free_port, wait_for  # noqa: E402
from resp import Connection, value  # noqa: E402

PASSWORD = "open-sesame"
# How long the test waits for anything, in seconds. A loaded machine is slow.
TIMEOUT = 90


class Server:
    def __init__(self, program, directory, options, password=PASSWORD):
        self.port, self.peer, admin = free_port(), free_port(), free_port()
        self.url, self.password, self.log = f"http://127.0.0.1:{admin}/", password, directory.with_suffix(".log")
        command = [program, "--dir", directory, "--addr", f"127.0.0.1:{self.port}", "--log-format", "json"]
        command += ["--admin-address", f"127.0.0.1:{admin}", *(["--requirepass", password] if password else [])]
        command += [option.format(peer=f"127.0.0.1:{self.peer}") for option in options]
        self.process = Process(command, self.log)

    def stop(self):
        self.process.stop()

    def get(self, path):
        assert self.process.poll() is None, self.process.report()
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(self.url + path, timeout=TIMEOUT) as reply:
            return reply.read()

    def await_ready(self):
        wait_for("the server is ready", lambda: self.get("readyz"))

    def cluster(self):
        return json.loads(self.get("api/cluster"))

    def connect(self):
        return Connection(("127.0.0.1", self.port), TIMEOUT, ("default", self.password or ""))

    def pipeline(self, commands, connection=None):
        commands = list(commands)
        with contextlib.nullcontext(connection) if connection else self.connect() as client:
            client.send(*commands)
            return [value(client.read(), bytes) for _ in commands]

    def run(self, *words):
        return self.pipeline([words])[0]

    def logged(self, message):
        lines = [json.loads(line) for line in self.log.read_text().splitlines() if line.endswith("}")]
        return [line for line in lines if line.get("message") == message]


def start_nodes(start, name, mode):
    """Three nodes. `start` starts a server with a name and options."""
    options = [mode, "--peer-addr", "{peer}"]
    first = start(f"{name}-1", [*options, "--init", *(["--shards", "6"] if mode == "--cluster" else [])])
    first.await_ready()
    return [first] + [start(f"{name}-{number}", [*options, "--join", f"127.0.0.1:{first.peer}"]) for number in (2, 3)]


def await_cluster(nodes):
    def is_complete():
        status = nodes[0].cluster()
        has_copies = all(len(shard["copies"]["live"]) == 3 for shard in status["shards"])
        return status["state"] == "ok" and status["moves"] == 0 and has_copies

    wait_for("each shard has three copies", is_complete)
    for node in nodes:
        node.await_ready()
