#!/usr/bin/env python3
"""Measures the replicated server at its leader and through a follower, beside a cluster with one shard.

    replicated.py [--program target/release/aryavarth] [--rounds 3] [--requests 30000]

Both run on this machine with three nodes each, and take turns. Needs Python 3.8 and redis-benchmark.
"""

import argparse
import contextlib
import signal
import statistics
import subprocess
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# The command, the clients, the length of their pipelines.
ROWS = [("set", 1, 1), ("set", 50, 1), ("set", 50, 16), ("get", 1, 1), ("get", 50, 1), ("get", 50, 16)]


@contextlib.contextmanager
def nodes(program, port, *options):
    """Three nodes from this port on. The first one leads."""
    with tempfile.TemporaryDirectory() as directory:
        start = [program, "cluster", "start", "--dir", directory, "--port", str(port), *options]
        process = subprocess.Popen(start, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        try:
            next(line for line in process.stdout if "is running" in line)
            transfer = [program, "--addr", f"127.0.0.1:{port}", "cluster", "transfer", "1"]
            subprocess.run(transfer, check=True, stdout=subprocess.DEVNULL)
            yield port
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate()


def rate(port, row, requests):
    """Requests a second."""
    command, clients, pipeline = row
    requests = requests // 10 if clients == 1 else requests * min(pipeline, 5)
    options = f"-p {port} -t {command} -c {clients} -P {pipeline} -n {requests} -r 20000 -d 100 --csv"
    output = subprocess.run(["redis-benchmark", *options.split()], check=True, capture_output=True, text=True)
    return float(output.stdout.splitlines()[-1].split(",")[1].strip('"'))


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--program", default=str(ROOT / "target/release/aryavarth"))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--requests", type=int, default=30_000)
    options = parser.parse_args()
    print("| workload | cluster, one shard | leader | times the cluster | through a follower | times the leader |")
    print("|---|---:|---:|---:|---:|---:|")
    with nodes(options.program, 7301, "--shards", "1") as cluster, nodes(options.program, 7311, "--replicated") as leader:
        for row in ROWS:
            rounds = [[rate(port, row, options.requests) for port in (cluster, leader, leader + 1)] for _ in range(options.rounds)]
            sharded, direct, passed = map(statistics.median, zip(*rounds))
            name = f"`{row[0].upper()}`, {row[1]} client{'s' * (row[1] > 1)}" + f", pipelines of {row[2]}" * (row[2] > 1)
            print(f"| {name} | {sharded:,.0f}/s | {direct:,.0f}/s | {direct / sharded:.2f} | {passed:,.0f}/s | {passed / direct:.2f} |", flush=True)


if __name__ == "__main__":
    main()
