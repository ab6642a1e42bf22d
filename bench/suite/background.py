"""Measures the p99 latency of `GET` during compaction, checkpoints and eviction, for Aryavarth only."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

from . import rows
from .connection import fail
from .servers import OURS, Server, new_table, with_log
from .table import Figure

SIZE, REQUESTS = 1024, 1_000_000
# Limits the writer to 20 MB/s, because an unthrottled writer would starve the reader of CPU.
WRITES, PAUSE = 200, 0.01
SETUP = with_log(OURS, "everysec")


def measure(workspace):
    keys, requests = workspace.scaled(rows.KEYS), workspace.scaled(REQUESTS)
    table = new_table(workspace, [SETUP], f"50 clients read {keys:,} values of 1 KiB. Another one writes 20 MB/s.")
    for _ in range(workspace.runs):
        with Server(workspace, SETUP) as server, server.connect() as client:

            def read(key, label):
                p99 = server.benchmark(rows.GET, 50, 1, requests, keys)["p99"]
                table.add(Figure(key, f"p99 of `GET` {label}", "ms"), SETUP, p99)

            server.fill(rows.STRINGS, keys, SIZE)
            server.await_rest(20)
            read("rest", "without writes")
            with writing(server, (b"key:%012d" % (n * 7919 % keys) for n in itertools.count()), saves=True):
                read("compaction", "beside overwrites, compaction and checkpoints")
            new_keys = (b"new:%012d" % n for n in itertools.count())
            with writing(server, new_keys):
                read("growth", "beside new keys")
            client.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 2 * keys * SIZE)
            server.await_rest(20)
            before = client.info()["evicted_keys"]
            with writing(server, new_keys):
                read("eviction", "beside new keys in a full cache")
            if client.info()["evicted_keys"] == before:
                fail("no key was evicted")
    return table


@contextlib.contextmanager
def writing(server, keys, saves=False):
    ended = threading.Event()

    def write():
        with server.connect() as client:
            for number in itertools.count():
                if ended.wait(PAUSE):
                    return
                client.send_all((b"SET", key, b"x" * SIZE) for key in itertools.islice(keys, WRITES))
                if saves and number % 10 == 0:
                    client.call("BGSAVE")  # refused while one runs

    with ThreadPoolExecutor() as threads:
        writer = threads.submit(write)
        try:
            yield
        finally:
            ended.set()
        writer.result()
