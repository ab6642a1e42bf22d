"""Runs a server of either kind in an empty directory."""

import tempfile
from contextlib import contextmanager
from types import SimpleNamespace

from connection import Connection
from processes import Process, free_port, wait_for  # `connection` adds its folder to the path


@contextmanager
def running(arguments):
    """Yields its `process`, its `port` and a `client`. It is killed in the end."""
    port = free_port()
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        process = Process([*arguments, "--port", port, "--dir", directory])
        try:
            with wait_for("the server listens", lambda: Connection(port), process) as client:
                yield SimpleNamespace(process=process, port=port, client=client)
        finally:
            process.stop()
