"""Tests the installed wheel. deploy/test-installation runs this file."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import aryavarth
import pytest
from celery import Celery
from celery.contrib.testing.worker import start_worker
from redis import Redis


def process_id(url):
    return Redis.from_url(url).info()["process_id"]


@pytest.mark.parametrize("attempt", range(2))
def test_fixture_is_empty_and_temporary(aryavarth_server, attempt):
    client = Redis.from_url(aryavarth_server.url)
    assert client.incr("visits") == 1
    assert "nothing is kept" in client.info()["aryavarth_durability"]


def test_celery_runs_a_job_that_was_queued_before_a_crash(tmp_path):
    server = aryavarth.start(tmp_path / "new directory")
    app = Celery(broker=server.url, backend=server.url)

    @app.task
    def add(left, right):
        return left + right

    job = add.apply_async((2, 3))
    os.kill(process_id(server.url), signal.SIGKILL)
    with pytest.raises(aryavarth.ServerError):
        server.stop()
    with aryavarth.start(tmp_path / "new directory", port=server.port):
        with start_worker(app, perform_ping_check=False):
            assert job.get(timeout=60) == 5


def test_settings_apply_and_variables_do_not(monkeypatch, tmp_path):
    monkeypatch.setenv("ARYAVARTH_MAXMEMORY", "1gb")
    log = {"log-level": "error", "logfile": str(tmp_path / "log")}
    with aryavarth.start(settings={"requirepass": "-a@/ b", **log}, timeout=10) as server:
        assert Redis.from_url(server.url).config_get("maxmemory") == {"maxmemory": "0"}
    server.stop()


def test_another_server_on_the_port_is_not_mistaken_for_ours(aryavarth_server, monkeypatch):
    with pytest.raises(aryavarth.ServerError, match="cannot listen"):
        aryavarth.start(port=aryavarth_server.port)
    ports = [aryavarth._free_port(), aryavarth_server.port]
    monkeypatch.setattr(aryavarth, "_free_port", ports.pop)
    with aryavarth.start() as server:
        assert server.port != aryavarth_server.port


def test_hung_server_is_killed(aryavarth_server):
    os.kill(process_id(aryavarth_server.url), signal.SIGSTOP)
    with pytest.raises(aryavarth.ServerError):
        aryavarth_server.stop(timeout=0.1)


def test_killed_owner_leaves_nothing_although_its_forked_child_lives(tmp_path):
    program = """
import aryavarth, os, sys
server = aryavarth.start()
if os.fork():
    print(server.url, flush=True)
sys.stdin.read()
"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, env={"TMPDIR": str(tmp_path)}, **pipes) as owner:
        process = Path(f"/proc/{process_id(owner.stdout.readline().strip())}")
        assert process.exists() and any(tmp_path.iterdir())
        owner.kill()
        deadline = time.monotonic() + 30
        while process.exists() or any(tmp_path.iterdir()):
            assert time.monotonic() < deadline
            time.sleep(0.01)
