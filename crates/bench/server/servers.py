"""Runs a server of either kind in an empty directory."""

import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
from types import SimpleNamespace

from connection import Connection, fail


@contextmanager
def running(arguments):
    """Yields its `process`, its `port` and a `client`. It is killed in the end."""
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        place = ["--port", str(port), "--dir", directory]
        process = subprocess.Popen(arguments + place, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            with connected(port, process) as client:
                yield SimpleNamespace(process=process, port=port, client=client)
        finally:
            process.kill()
            process.wait()


def connected(port, process):
    while process.poll() is None:
        try:
            return Connection(port)
        except OSError:
            time.sleep(0.05)
    return fail(f"{process.args[0]} does not start")
