#!/usr/bin/env python3
"""Hit ratios of a cache: this server beside `redis-server`, with the same `maxmemory` and policy.

    hits.py [--server target/debug/aryavarth-server] [--policy allkeys-lru] [--rows zipf-0.99,scan]

A client asks for keys, and sets those that are missing. The first third of the requests fills the cache and does not
count. Hit ratios hardly depend on the speed of the machine, so a debug build will do. Needs Python 3.8.
"""

import argparse
import itertools
import random

from connection import Failed, request
from servers import running

MEMORY = 12 << 20
KEYS = 100_000
REQUESTS = 600_000
BATCH = 200  # requests in flight


def sizes_of(row):
    """The length of the value of each key."""
    if row == "mixed sizes":  # 16 bytes to 4 KiB, as many of each magnitude
        return lambda key: int(16 * 256 ** (key * 2654435761 % 2**32 / 2**32))
    return lambda key: 300


def keys_of(row, rng):
    """The keys of all requests, and whether each is counted."""
    skew = float(row[5:]) if row.startswith("zipf") else 0.99
    sums = list(itertools.accumulate(1 / rank**skew for rank in range(1, KEYS + 1)))
    popular = rng.choices(range(KEYS), cum_weights=sums, k=REQUESTS)
    for number, key in enumerate(popular):
        if row == "scan" and number % 100_000 >= 80_000:  # keys that nobody asks for again
            yield KEYS + number, False
        elif row == "shifting":  # a twentieth of the keys loses its popularity ten times
            yield (key + number // (REQUESTS // 10) * (KEYS // 20)) % KEYS, number > REQUESTS // 3
        else:
            yield key, number > REQUESTS // 3


ROWS = ["zipf-0.7", "zipf-0.99", "zipf-1.2", "scan", "shifting", "mixed sizes"]


def hit_ratio(client, row):
    size, hits, counted = sizes_of(row), 0, 0
    requests = keys_of(row, random.Random(1))
    while batch := list(itertools.islice(requests, BATCH)):
        client.socket.sendall(b"".join(request(b"STRLEN", b"key:%d" % key) for key, _ in batch))
        missing = {}
        for key, counts in batch:
            is_hit = client.file.readline() != b":0\r\n"
            if not is_hit:
                missing[key] = None
            hits, counted = hits + (is_hit and counts), counted + counts
        client.socket.sendall(b"".join(request(b"SET", b"key:%d" % key, b"x" * size(key)) for key in missing))
        client.acknowledged(len(missing))
    return hits / counted


def measured(arguments, row):
    """The hit ratio with a new server, and how many keys it has at the end."""
    with running([*arguments, "--maxmemory", str(MEMORY)]) as server:
        return hit_ratio(server.client, row), int(server.client.call("DBSIZE"))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", default="target/debug/aryavarth-server")
    parser.add_argument("--policy", default="allkeys-lru")
    parser.add_argument("--rows", default=",".join(ROWS))
    options = parser.parse_args()
    policy = ["--maxmemory-policy", options.policy]
    ours = [options.server, "--admin-address", "", "--durability", "os", *policy]
    redis = ["redis-server", "--save", "", "--appendonly", "no", *policy]
    print(f"{options.policy}, {MEMORY >> 20} MiB\n\n| row | hits | Redis | keys | Redis |\n| --- | ---: | ---: | ---: | ---: |")
    for row in options.rows.split(","):
        (hits, keys), (other_hits, other_keys) = measured(ours, row), measured(redis, row)
        print(f"| {row} | {hits:.1%} | {other_hits:.1%} | {keys:,} | {other_keys:,} |", flush=True)


if __name__ == "__main__":
    try:
        main()
    except Failed as why:
        raise SystemExit(f"hits.py: {why}")
