#!/usr/bin/env python3
"""How fast a replica applies the changes of a `redis-server`: this server beside another `redis-server`.

    following.py [--server target/release/aryavarth-server] [--changes 1000000] [--rounds 3]

The replica is paused while `redis-benchmark` writes to the source. The time runs from its release until it has acknowledged
the last change. This server acknowledges what is synced; the Redis has no files. Needs Python 3.8 and Linux.
"""

import argparse
import signal
import statistics
import subprocess
import time
from pathlib import Path

from connection import Failed, fail
from servers import running

ROWS = {
    "SET": "SET key:__rand_int__ " + "v" * 100,
    "HSET, small hashes": "HSET hash:__rand_int__ field __rand_int__",
    "LPUSH, one list": "LPUSH list __rand_int__",
    "ZADD, one sorted set": "ZADD board __rand_int__ member:__rand_int__",
}
REDIS = ["redis-server", "--save", "", "--appendonly", "no"]
SOURCE = [*REDIS, "--client-output-buffer-limit", "replica 0 0 0", "--repl-diskless-sync-delay", "0"]


def cpu_time(process):
    """In seconds."""
    return int(Path(f"/proc/{process.pid}/schedstat").read_text().split()[0]) / 1e9


def measured(arguments, command, changes):
    """Changes per second, and the CPU time that the source spends on sending one, in microseconds."""
    with running(SOURCE) as source, running(arguments) as replica:
        replica.client.call("REPLICAOF", "127.0.0.1", source.port)
        while source.client.call("WAIT", 1, 100) != "1" or replica.client.info()["master_link_status"] != "up":
            time.sleep(0.05)
        replica.process.send_signal(signal.SIGSTOP)
        load = ["redis-benchmark", "-p", str(source.port), "-n", str(changes), "-r", "100000", "-P", "100"]
        subprocess.run([*load, *command.split()], check=True, stdout=subprocess.DEVNULL)
        source.client.call("SET", "last", 1)
        before, begin = cpu_time(source.process), time.monotonic()
        replica.process.send_signal(signal.SIGCONT)
        if source.client.call("WAIT", 1, 50_000) != "1" or source.client.info()["sync_full"] != "1":
            fail("the replica has not caught up")
        return changes / (time.monotonic() - begin), (cpu_time(source.process) - before) / changes * 1e6


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", default="target/release/aryavarth-server")
    parser.add_argument("--changes", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    replicas = [options.server, "--admin-address", ""], REDIS
    print("| changes | applied | by Redis | times Redis | cost for the source | with Redis |\n|---|" + "---:|" * 5)
    for row, command in ROWS.items():
        rounds = [[measured(it, command, options.changes) for it in replicas] for _ in range(options.rounds)]
        (rate, cost), (other_rate, other_cost) = (map(statistics.median, zip(*runs)) for runs in zip(*rounds))
        rates = f"{rate:,.0f}/s | {other_rate:,.0f}/s | {rate / other_rate:.2f}"
        print(f"| {row} | {rates} | {cost:.2f} µs | {other_cost:.2f} µs |", flush=True)


if __name__ == "__main__":
    try:
        main()
    except Failed as why:
        raise SystemExit(f"following.py: {why}")
