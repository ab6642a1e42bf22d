"""The latency of searches while an index changes: beside a full-speed writer, and during `FT.ALTER`."""

import itertools
import math
import multiprocessing
import random
import re
import struct
import time

from corpus import CREATE, INDEX, Corpus, key, search
from processes import wait_for
from resp import request

from ..connection import Connection, fail
from ..servers import Server
from ..table import Figure
from .text import TIMEOUT

PIPELINE, DIMENSIONS, DOCUMENTS_PER_VECTOR = 100, 128, 5
# Maximum number of keys that a writer overwrites, which bounds the memory for its prepared requests.
MAX_REWRITTEN = 20_000


def measure(workspace, plan, table):
    for order in workspace.turns(plan.setups):
        for workload in (texts, vectors):
            for setup in order:
                with Server(workspace, setup) as server, server.turn(f"changing {workload.__name__}"):
                    with Connection(server.port, TIMEOUT) as client:
                        for figure, value in workload(server, client, plan):
                            table.add(figure, setup, value)


def texts(server, client, plan):
    def write(number, version):
        return "HSET", key(number), *corpus.document(number, version).fields(), "added", number

    def is_altering():
        # Our `FT.INFO` would wait briefly, and no searches would be timed in the meantime.
        if server.setup.is_ours:
            return not re.search(r",percent=100\b", client.ask("INFO", "search"))
        info = client.ask("FT.INFO", INDEX)
        return int(info[info.index("indexing") + 1])

    corpus = Corpus(plan.words)
    queries = [search(word, "NOCONTENT", "TIMEOUT", 0) for word in corpus.words[1000:1100]]
    client.ask(*CREATE)
    client.send_all(write(n, 0) for n in range(plan.documents))
    expect_count(client, "*", plan.documents)
    yield from beside_writer("texts", server, client, queries, write, plan.documents)
    yield from beside_writer("texts", server, client, queries, write, plan.documents, in_transactions=True)

    client.ask("FT.ALTER", INDEX, "SCHEMA", "ADD", "added", "NUMERIC")
    yield from figures("alter", "during `FT.ALTER`", time_searches(client, queries, is_altering))
    expect_count(client, "@added:[0 +inf]", plan.documents)


def vectors(server, client, plan):
    def vector():
        return struct.pack(f"<{DIMENSIONS}f", *draw.randbytes(DIMENSIONS))

    def write(number, _version):
        return "HSET", key(number), "v", vector()

    def is_linked():
        return not server.setup.is_ours or "'unlinked_vectors', 0" in client.call("FT.INFO", INDEX)

    draw, count = random.Random(1), max(plan.documents // DOCUMENTS_PER_VECTOR, 1)
    queries = [search("*=>[KNN 10 @v $v EF_RUNTIME 50]", "PARAMS", 2, "v", vector(), "NOCONTENT", "TIMEOUT", 0) for _ in range(100)]
    client.ask(*f"FT.CREATE {INDEX} SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2".split())
    client.send_all(write(n, 0) for n in range(count))
    wait_for("the graph is complete", is_linked, server.process, timeout=TIMEOUT, ignore=())
    yield from beside_writer("vectors", server, client, queries, write, count)


def beside_writer(name, server, client, queries, write, count, in_transactions=False):
    def keep_writing():
        with Connection(server.port, TIMEOUT) as connection:
            while time.monotonic() < end:
                batch = b"".join(itertools.islice(requests, PIPELINE))
                connection.socket.sendall(request("MULTI") + batch + request("EXEC") if in_transactions else batch)
                if in_transactions:
                    connection.acknowledged(1 + PIPELINE)
                    if (header := connection.file.readline()) != b"*%d\r\n" % PIPELINE:
                        fail(f"a transaction was refused: {header[:200]!r}")
                connection.acknowledged(PIPELINE)
                written.value += PIPELINE

    # Two versions alternate, so that every write changes its document.
    versions = (3, 4) if in_transactions else (1, 2)
    requests = itertools.cycle([request(*write(n, version)) for version in versions for n in range(min(count, MAX_REWRITTEN))])
    # A thread would add its waits for Python's interpreter lock to the latencies.
    processes = multiprocessing.get_context("fork")
    written, writer = processes.RawValue("q", 0), processes.Process(target=keep_writing, daemon=True)
    start = time.monotonic()
    end = start + 5 * server.workspace.seconds
    writer.start()
    latencies = time_searches(client, queries, writer.is_alive)
    seconds = time.monotonic() - start
    if writer.exitcode:
        fail(f"the writer of {name} has failed")
    expect_count(client, "*", count)
    situation = f"while {name} are overwritten in an index of {count:,}"
    if in_transactions:
        name += "-multi"
        situation += f", in transactions of {PIPELINE}"
    yield from figures(name, situation, latencies)
    yield Figure(f"{name}-writes", f"writes {situation}"), written.value / seconds


def time_searches(client, queries, should_continue):
    """Returns the sorted latencies of consecutive searches, in seconds."""
    latencies, queries = [], itertools.cycle(queries)
    while not latencies or should_continue():
        for query in itertools.islice(queries, 10):
            start = time.monotonic()
            client.ask(*query)
            latencies.append(time.monotonic() - start)
    return sorted(latencies)


def figures(name, situation, latencies):
    yield Figure(f"{name}-searches", f"searches {situation}"), len(latencies) / sum(latencies)
    yield Figure(f"{name}-p99", f"p99 of searches {situation}", "ms"), latencies[math.ceil(0.99 * len(latencies)) - 1] * 1e3
    yield Figure(f"{name}-slowest", f"slowest search {situation}", "ms"), latencies[-1] * 1e3


def expect_count(client, query, count):
    if (found := client.ask(*search(query, "LIMIT", 0, 0, "TIMEOUT", 0))) != [count]:
        fail(f"the search for {query} gives {found} instead of {count}")
