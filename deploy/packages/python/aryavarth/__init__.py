"""Runs Aryavarth, a durable store that speaks the Redis protocol, from a Python program.

    with aryavarth.start("data") as server:
        redis.Redis.from_url(server.url).set("name", "john")
"""

from __future__ import annotations

import atexit
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import quote

__all__ = ["CLI_PATH", "SERVER_PATH", "Server", "ServerError", "start"]

_PACKAGE = Path(__file__).resolve().parent
CLI_PATH = _PACKAGE / "bin/aryavarth"
SERVER_PATH = _PACKAGE / "bin/aryavarth-server"

_HOST = "127.0.0.1"
# The end of the banner, which a server with a text log prints once it accepts clients.
_READY = "Ctrl-C ends it."
# The exit code for errors of the operating system, which include a port that is in use.
_IO_ERROR = 6
_running: set[Server] = set()


class ServerError(RuntimeError):
    """The server failed to start or to shut down. The message ends with the server's output."""

    def __init__(self, message: str, exit_code: int | None = None) -> None:
        super().__init__(message)
        self.exit_code = exit_code


class Server:
    """A server that `start` has started. Leaving a `with` block stops it."""

    host: str
    port: int
    url: str

    def __init__(self, port: int, settings: Mapping[str, str | int]) -> None:
        password = quote(str(settings.get("requirepass", "")), safe="")
        login = f":{password}@" if password else ""
        self.host = _HOST
        self.port = port
        self.url = f"redis://{login}{_HOST}:{port}"
        self._output = tempfile.TemporaryFile()
        self._scratch = tempfile.mkdtemp(prefix="aryavarth-")
        options = {"dir": self._scratch, **settings, "bind": _HOST, "port": port}
        self._process = subprocess.Popen(
            ["/bin/sh", str(_PACKAGE / "supervise.sh"), self._scratch, str(SERVER_PATH)]
            + [f"--{name}={value}" for name, value in options.items()],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=self._output,
            stderr=self._output,
            # These variables are meant for another server, or for the application's own service.
            env={
                name: value
                for name, value in os.environ.items()
                if not name.startswith("ARYAVARTH_") and name != "NOTIFY_SOCKET"
            },
            # Ctrl-C must not reach the server, which the application may need for its shutdown.
            start_new_session=True,
        )
        _running.add(self)

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()

    def stop(self, timeout: float = 120) -> None:
        """Shuts the server down, or kills it after `timeout` seconds. Further calls do nothing.

        Raises `ServerError` if the server had failed or had to be killed.
        """
        if self not in _running:
            return
        with self._output:
            if self._end(timeout) != 0:
                raise self._error("did not shut down cleanly")

    def _release(self) -> None:
        _running.discard(self)
        assert self._process.stdin is not None
        self._process.stdin.close()

    def _end(self, timeout: float) -> int:
        self._release()
        try:
            return self._process.wait(timeout)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGKILL)
            shutil.rmtree(self._scratch, ignore_errors=True)
            return self._process.wait()

    def _recent_output(self) -> str:
        limit = 65536
        file = self._output.fileno()
        offset = max(0, os.fstat(file).st_size - limit)
        return os.pread(file, limit, offset).decode(errors="replace")

    def _error(self, problem: str) -> ServerError:
        message = f"aryavarth-server {problem}:\n{self._recent_output()}"
        return ServerError(message, self._process.returncode)

    def _wait_until_ready(self, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        try:
            while _READY not in self._recent_output():
                if self._process.poll() is not None:
                    raise self._error("failed to start")
                if time.monotonic() > deadline:
                    raise self._error(f"was not ready after {timeout} s")
                time.sleep(0.01)
        except BaseException:
            with self._output:
                self._end(timeout=1)
            raise


def start(
    directory: str | os.PathLike[str] | None = None,
    *,
    port: int | None = None,
    settings: Mapping[str, str | int] | None = None,
    timeout: float = 120,
) -> Server:
    """Starts a server on 127.0.0.1, which runs until it is stopped or this process ends.

    With a `directory`, the data is durable. Without one, the server never syncs and keeps nothing.
    `port` defaults to a free one. `settings` are options of the server, such as
    `{"maxmemory": "1gb"}`. Raises `ServerError` unless it is ready within `timeout` seconds.
    """
    settings = settings or {}
    for name in ("addr", "bind", "dir", "log-format", "port"):
        if name in settings:
            raise ValueError(f"{name} cannot be in settings, because start() sets it")
    if directory == "":
        raise ValueError("directory is empty; omit it for a temporary server")
    storage = {"save": "", "appendonly": "no"}
    if directory is not None:
        storage = {"dir": os.fspath(directory)}
    defaults = {"admin-address": "", "log-format": "text", **storage}
    # Another process can take a free port before the server listens on it.
    retries = 0 if port else 3
    while True:
        server = Server(port or _free_port(), {**defaults, **settings})
        try:
            server._wait_until_ready(timeout)
            return server
        except ServerError as error:
            if error.exit_code != _IO_ERROR or retries == 0:
                raise
            retries -= 1


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind((_HOST, 0))
        return int(probe.getsockname()[1])


@atexit.register
def _stop_all() -> None:
    """Waits for the servers, so that the next run of the program finds their stores unlocked."""
    for server in list(_running):
        server.stop()


def _release_all() -> None:
    """Prevents a forked child from stopping its parent's servers or keeping them alive."""
    for server in list(_running):
        server._release()


os.register_at_fork(after_in_child=_release_all)
