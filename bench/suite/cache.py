"""The part that measures the hit ratios of caches with the same `maxmemory`.

A client asks for keys, and sets those that are missing. The first third of the requests fills the cache and does not count.
"""

import itertools
import random
from dataclasses import replace

from .connection import request
from .servers import OURS, REDIS, VALKEY, Server, new_table, with_log
from .table import Figure

MEMORY_MB, KEYS, REQUESTS = 12, 100_000, 600_000
BATCH = 200  # requests in flight
ROWS = {
    "zipf-0.7": "Zipf 0.7",
    "zipf-0.99": "Zipf 0.99",
    "zipf-1.2": "Zipf 1.2",
    "scan": "Zipf 0.99, and a fifth of the requests scans new keys",
    "shifting": "Zipf 0.99, and the popular keys change ten times",
    "sizes": "Zipf 0.99, values of 16 B to 4 KiB",
}


def measure(workspace):
    limit = f" --maxmemory {MEMORY_MB}mb --maxmemory-policy allkeys-lru"
    memory = f"`maxmemory {MEMORY_MB}mb`, `allkeys-lru`"
    setups = [replace(it, memory=memory, options=it.options + limit) for it in (with_log(OURS, "everysec"), REDIS, VALKEY)]
    count = workspace.scaled(REQUESTS)
    table = new_table(workspace, setups, f"{count:,} requests for {KEYS:,} keys, values of 300 B.")
    for seed, order in enumerate(workspace.turns(setups)):
        for (row, label), setup in itertools.product(ROWS.items(), order):
            with Server(workspace, setup) as server, server.turn(label), server.connect() as client:
                hits = hit_ratio(client, row, keys_of(row, count, random.Random(seed)))
                table.add(Figure(row, f"hits: {label}", "%", more_is_better=True), setup, 100 * hits)
    return table


def size_of(row, key):
    return int(16 * 256 ** (key * 2654435761 % 2**32 / 2**32)) if row == "sizes" else 300


def keys_of(row, count, rng):
    """Generates the key of each request, and whether the request counts towards the hit ratio."""
    skew = float(row[5:]) if row.startswith("zipf") else 0.99
    sums = list(itertools.accumulate(1 / rank**skew for rank in range(1, KEYS + 1)))
    for number, key in enumerate(rng.choices(range(KEYS), cum_weights=sums, k=count)):
        if row == "scan" and number % 100_000 >= 80_000:
            yield KEYS + number, False
        elif row == "shifting":
            yield (key + number // (count // 10) * (KEYS // 20)) % KEYS, number > count // 3
        else:
            yield key, number > count // 3


def hit_ratio(client, row, requests):
    hits, counted = 0, 0
    while batch := list(itertools.islice(requests, BATCH)):
        client.socket.sendall(b"".join(request(b"STRLEN", b"key:%d" % key) for key, _ in batch))
        missing = {}
        for key, counts in batch:
            is_hit = client.file.readline() != b":0\r\n"
            if not is_hit:
                missing[key] = None
            hits, counted = hits + (is_hit and counts), counted + counts
        client.send_all((b"SET", b"key:%d" % key, b"x" * size_of(row, key)) for key in missing)
    return hits / counted
