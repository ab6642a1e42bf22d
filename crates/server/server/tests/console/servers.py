"""Server processes for the test of the console, and a client for them."""

import contextlib
import json
import os
import sys
import tempfile
import urllib.request
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[5] / "tests/testkit/python"))
from processes import ServerProcess, free_port, wait_for  # noqa: E402
from resp import Connection, value  # noqa: E402

PASSWORD = "open-sesame"
# How long the test waits for anything, in seconds. A loaded machine is slow.
TIMEOUT = 90


class Server:
    def __init__(self, program, directory, options, password, backup_folder):
        self.port, self.peer, admin = free_port(), free_port(), free_port()
        self.url, self.password, self.log = f"http://127.0.0.1:{admin}/", password, directory.with_suffix(".log")
        command = [program, "--dir", directory, "--addr", f"127.0.0.1:{self.port}", "--log-format", "json"]
        command += ["--admin-address", f"127.0.0.1:{admin}", *(["--requirepass", password] if password else [])]
        command += [option.format(peer=f"127.0.0.1:{self.peer}") for option in options]
        command += ["--backup-to", f"file://{backup_folder}", "--backup-lag", "10s"] if backup_folder else []
        self.program, self.command, self.backup_folder = program, command, backup_folder
        self.start()

    def start(self):
        self.process = ServerProcess(self.command, self.log)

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

    def number(self):
        """Its id in its cluster."""
        return json.loads(self.get("status"))["cluster"]["node"]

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


@contextlib.contextmanager
def starter(program):
    """Yields a function that starts a server. All servers end with the block."""
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (scratch / "secret").write_text(os.urandom(32).hex())
        (scratch / "secret").chmod(0o600)

        def start(name, options, password=PASSWORD, backups=None):
            """Servers with the same name of `backups` write to one folder."""
            secret = ["--cluster-secret-file", str(scratch / "secret")] if options else []
            folder = backups and scratch / f"{backups}-backups"
            if folder:
                folder.mkdir(exist_ok=True)
            server = Server(program, scratch / name, options + secret, password, folder)
            stack.callback(server.stop)
            return server

        yield start


def start_nodes(start, name, mode):
    """Three nodes. `start` starts a server with a name and options."""
    options = [mode, "--peer-addr", "{peer}"]
    first = start(f"{name}-1", [*options, "--init", *(["--shards", "6"] if mode == "--cluster" else [])], backups=name)
    first.await_ready()
    return [first] + [start(f"{name}-{number}", [*options, "--join", f"127.0.0.1:{first.peer}"], backups=name) for number in (2, 3)]


def await_cluster(nodes):
    def is_complete():
        status = nodes[0].cluster()
        has_copies = all(len(shard["copies"]["live"]) == 3 for shard in status.get("shards", [status]))
        return status["state"] == "ok" and status["moves"] == 0 and has_copies

    wait_for("each shard has three copies", is_complete)
    for node in nodes:
        node.await_ready()
