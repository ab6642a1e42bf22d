"""What the Python applications share."""

import asyncio
import importlib
import math
import os
import re
import subprocess
import sys
import time
import zlib
from contextlib import contextmanager

URL = os.environ["REDIS_URL"]
HOST = os.environ["REDIS_HOST"]
PORT = int(os.environ["REDIS_PORT"])
DIMENSIONS = 256


def run(name):
    """Runs the function `main` of a module. The module keeps its own name, by which workers import it."""
    result = importlib.import_module(name).main()
    if asyncio.iscoroutine(result):
        asyncio.run(result)
    sys.stdout.flush()
    os._exit(0)  # without waiting for threads of the libraries


def same(got, want, what="values"):
    assert got == want, f"{what}: got {got!r}, want {want!r}"


def embed(text):
    """Replaces a language model: the more words two texts share, the closer are their vectors."""
    vector = [0.0] * DIMENSIONS
    for word in re.findall(r"\w+", text.lower()):
        vector[zlib.crc32(word.encode()) % DIMENSIONS] += 1
    length = math.hypot(*vector) or 1
    return [number / length for number in vector]


def wait_for(what, condition, seconds=60):
    end = time.time() + seconds
    while time.time() < end:
        value = condition()
        if value:
            return value
        time.sleep(0.05)
    raise AssertionError(f"waited {seconds} s for {what}")


@contextmanager
def worker(*command):
    """Runs a command of an installed package, such as `celery worker`, and ends it gracefully."""
    process = subprocess.Popen([sys.executable, "-m", *command])
    yield process
    process.terminate()
    process.wait(60)


def delay_of(number):
    """Seconds to wait before a job; see harness/jobs.py."""
    return 5 if number % 10 == 1 else 0


def run_job(number, earlier_runs, due):
    early = " early" if time.time() < due - 0.1 else ""
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{number} {earlier_runs}{early}\n")
    if number % 10 == 0 and earlier_runs == 0:
        raise ValueError("meant to fail")
