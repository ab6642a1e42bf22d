#!/usr/bin/env python3
"""Compares the search for nearest vectors with the vector sets of Redis, and with the package hnswlib. See README.md."""

import argparse
import contextlib
import selectors
import statistics
import sys
import tempfile
import time
from pathlib import Path

import hnswlib
import numpy as np

sys.path.append(str(Path(__file__).resolve().parents[1] / "pressure"))
import data
from container import Connection, Container
from resp import request, value

K = 10
RECALL = 0.95
EFFORTS = (10, 20, 30, 40, 50, 60, 80, 100, 130, 160, 200, 300, 500, 1000)
# Each vector is in one of so many groups, so a filter for one keeps 1 %.
GROUPS = 100
CLIENTS = 4
M, EF_CONSTRUCTION = 16, 200


class Server:
    """What both servers have in common. A subclass has the commands."""

    def __init__(self, name, directory, program, limit_mb=None):
        self.name, self.program, self.container = name, program, Container(directory, limit_mb)

    def start(self):
        self.container.spawn([self.program, "--port", str(self.container.port), "--dir", str(self.container.directory), *self.OPTIONS])
        self.container.await_data()

    def connect(self):
        return Connection(("127.0.0.1", self.container.port), timeout=600)

    def ask_all(self, commands):
        replies = []
        with self.connect() as client:
            for start in range(0, len(commands), 200):
                client.send(*commands[start : start + 200])
                replies += [value(client.read()) for _ in commands[start : start + 200]]
        return replies

    def put(self, numbers, vectors):
        for start in range(0, len(numbers), 10_000):
            self.ask_all([self.add(number, vectors[number].tobytes()) for number in numbers[start : start + 10_000]])

    def nearest(self, queries, effort, is_filtered):
        return [self.numbers(reply) for reply in self.ask_all(self.searches(queries, effort, is_filtered))]

    def searches(self, queries, effort, is_filtered):
        return [self.search(query.tobytes(), effort, number % GROUPS if is_filtered else None) for number, query in enumerate(queries)]

    def rate(self, queries, effort, is_filtered, seconds):
        """Each client waits for its reply. Replies are not parsed, as Python would be the limit."""
        requests = [request(*words) for words in self.searches(queries, effort, is_filtered)]
        with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
            for number in range(CLIENTS):
                client = stack.enter_context(self.connect()).socket
                selector.register(client, selectors.EVENT_READ, bytearray())
                client.sendall(requests[number])
            done, began = 0, time.monotonic()
            while time.monotonic() - began < seconds:
                for key, _ in selector.select():
                    key.data.extend(key.fileobj.recv(65536))
                    assert key.data[:1] == b"*", key.data
                    if key.data.endswith(b"\r\n") and key.data.count(b"\n") == self.lines(int(key.data[1:4].split()[0])):
                        key.data.clear()
                        done += 1
                        key.fileobj.sendall(requests[(done + CLIENTS) % len(requests)])
            return done / (time.monotonic() - began)

    def memory_mb(self):
        return self.container.memory_mb()

    def cpu_seconds(self):
        return self.container.cpu_seconds()


class Redis(Server):
    OPTIONS = ("--save", "")

    def add(self, number, vector):
        return "VADD", "set", "FP32", vector, number, "NOQUANT", "M", M, "EF", EF_CONSTRUCTION, "SETATTR", f'{{"g":{number % GROUPS}}}'

    def search(self, vector, effort, group):
        return "VSIM", "set", "FP32", vector, "COUNT", K, "EF", effort, *(() if group is None else ("FILTER", f".g == {group}"))

    def numbers(self, reply):
        return [int(name) for name in reply]

    def lines(self, items):
        return 1 + 2 * items


class Aryavarth(Server):
    # The index needs 150 MB. By default it would get only half of the limit.
    OPTIONS = ("--search-timeout", "0", "--search-max-memory", "180mb")

    def create(self, dimensions):
        options = f"TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC COSINE M {M} EF_CONSTRUCTION {EF_CONSTRUCTION}"
        self.container.ask(f"FT.CREATE i SCHEMA g TAG v VECTOR HNSW 10 {options}")

    def put(self, numbers, vectors):
        super().put(numbers, vectors)
        self.await_graph()

    def await_graph(self):
        while (info := self.ask_all([("FT.INFO", "i")])[0])[info.index("unlinked_vectors") + 1]:
            time.sleep(0.2)

    def add(self, number, vector):
        return "HSET", number, "g", number % GROUPS, "v", vector

    def search(self, vector, effort, group):
        query = f"({'*' if group is None else f'@g:{{{group}}}'})=>[KNN {K} @v $x EF_RUNTIME {effort} AS d]"
        return "FT.SEARCH", "i", query, "PARAMS", 2, "x", vector, "SORTBY", "d", "NOCONTENT", "DIALECT", 2

    def numbers(self, reply):
        return [int(name) for name in reply[1:]]

    def lines(self, items):
        return 2 * items

    def restart(self, query):
        """Kills the server, and drops its files from the page cache. Returns the seconds until a search has its graph again."""
        self.container.process.stop()
        data.drop_from_cache(self.container.directory)
        began = time.monotonic()
        self.start()
        self.nearest([query], K, is_filtered=False)
        self.await_graph()
        return time.monotonic() - began


class Library:
    """hnswlib in this process: one thread, no protocol, no disk."""

    name = "hnswlib"

    def __init__(self, vectors):
        self.index = hnswlib.Index(space="cosine", dim=vectors.shape[1])
        self.index.init_index(max_elements=len(vectors), M=M, ef_construction=EF_CONSTRUCTION)
        self.index.set_num_threads(1)

    def put(self, numbers, vectors):
        self.index.add_items(vectors[numbers], numbers)

    def nearest(self, queries, effort, is_filtered, first=0):
        self.index.set_ef(effort)
        if not is_filtered:
            return self.index.knn_query(queries, k=K)[0]
        groups = ((first + number) % GROUPS for number in range(len(queries)))
        return [self.index.knn_query(query, k=K, filter=lambda it: it % GROUPS == group)[0][0] for query, group in zip(queries, groups)]

    def rate(self, queries, effort, is_filtered, seconds):
        done, began = 0, time.monotonic()
        while time.monotonic() - began < seconds:
            first = done % len(queries)
            done += len(self.nearest(queries[first : first + 10], effort, is_filtered, first))
        return done / (time.monotonic() - began)

    def memory_mb(self):
        return self.index.index_file_size() >> 20

    cpu_seconds = staticmethod(time.process_time)


def exact(vectors, queries, is_filtered):
    """The numbers of the nearest vectors, by brute force."""
    found = []
    for number, similarities in enumerate(queries @ vectors.T):
        numbers = np.arange(number % GROUPS, len(vectors), GROUPS) if is_filtered else np.arange(len(vectors))
        found.append(set(numbers[np.argpartition(-similarities[numbers], K)[:K]]))
    return found


def fill(system, numbers, vectors):
    began, cpu = time.monotonic(), system.cpu_seconds()
    system.put(numbers, vectors)
    seconds, cpu = time.monotonic() - began, system.cpu_seconds() - cpu
    print(f"{system.name}: {len(numbers):,} vectors in {seconds:.0f} s, with {cpu:.0f} s of CPU", file=sys.stderr, flush=True)
    return f"{cpu:.0f}"


def measure(systems, vectors, queries, is_filtered, options):
    """For each system: queries a second, at the least effort that reaches the recall."""
    sample = queries[:200]
    truth, efforts = exact(vectors, sample, is_filtered), []
    for system in systems:
        for effort in EFFORTS:
            recall = np.mean([len(wanted & set(found)) / K for wanted, found in zip(truth, system.nearest(sample, effort, is_filtered))])
            if recall >= RECALL:
                break
        efforts.append((effort, recall))
    # Each run begins with other queries, so that their results are in no cache.
    orders = (np.roll(queries, -run * len(queries) // options.runs, axis=0) for run in range(options.runs))
    runs = [[it.rate(order, effort, is_filtered, options.seconds) for it, (effort, _) in zip(systems, efforts)] for order in orders]
    return [f"{statistics.median(rates):,.0f} (recall {recall:.3f}, effort {effort})" for rates, (effort, recall) in zip(zip(*runs), efforts)]


def compare(options, scratch, stack):
    vectors, others, queries = data.make(options.vectors, options.embeddings)
    everything, half = list(range(len(vectors))), list(np.random.default_rng(1).permutation(len(vectors))[: len(vectors) // 2])
    redis, library = Redis("Redis", scratch / "redis", options.redis), Library(vectors)
    stack.enter_context(redis.container)
    redis.start()
    building = [fill(redis, everything, vectors), fill(library, everything, vectors)]
    limits = {"Aryavarth": None, "Aryavarth, half of Redis' memory": max(redis.memory_mb() // 2, 64)}
    ours = [Aryavarth(name, scratch / f"ours-{limit}", options.aryavarth, limit) for name, limit in limits.items()]
    for server in ours:
        stack.enter_context(server.container)
        server.start()
        server.create(vectors.shape[1])
        building.append(fill(server, everything, vectors))
    systems = [redis, library, *ours]

    def row(name, cells):
        print(f"| {name} | {' | '.join(cells)} |", flush=True)

    row("", [system.name for system in systems])
    print("|---" + "|--:" * len(systems) + "|")
    row("building, seconds of CPU", building)
    options.await_quiet()
    row("queries a second", measure(systems, vectors, queries, False, options))
    row("with a filter that keeps 1 %", measure(systems, vectors, queries, True, options))
    row("MB, with the page cache", [str(system.memory_mb()) for system in systems])
    row("seconds until a search, after `kill -9`", ["–", "–", *(f"{server.restart(queries[0]):.1f}" for server in ours)])
    vectors[half] = others[half]
    row("replacing half, seconds of CPU", [fill(system, half, vectors) for system in systems])
    options.await_quiet()
    row("queries a second afterwards", measure(systems, vectors, queries, False, options))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("aryavarth", help="the program aryavarth-server")
    parser.add_argument("redis", help="redis-server of Redis 8")
    parser.add_argument("--vectors", type=int, default=200_000)
    parser.add_argument("--embeddings", type=Path, default=Path("target/embeddings.f32"), help="where the real ones are kept")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--dir", help="for the data; on a disk, not a tmpfs")
    parser.add_argument("--pause", action="store_true", help="wait for Enter before each measurement, to stop other work")
    options = parser.parse_args()
    options.await_quiet = (lambda: print("Press Enter to measure.", file=sys.stderr, flush=True) or input()) if options.pause else lambda: None
    with tempfile.TemporaryDirectory(dir=options.dir) as scratch, contextlib.ExitStack() as stack:
        compare(options, Path(scratch), stack)


if __name__ == "__main__":
    main()
