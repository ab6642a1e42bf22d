#!/usr/bin/env python3
"""Compares two builds of the server: what has a change of the code cost?

    builds.py OLD/aryavarth-server NEW/aryavarth-server [--part instructions|rates|long-commands]

A difference of 3 % is lost in the noise of most machines. So `instructions` counts those of the workers for each request,
with valgrind. `rates` measures requests per second in many short rounds, and shows how certain each ratio is.
`long-commands` times HGETALL and COPY of a million fields, beside a writer of the same hash and one of another key.
Both need a quiet machine.
Needs Python 3.8, redis-benchmark, strace and valgrind.
"""

import argparse
import contextlib
import hashlib
import statistics
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from suite.connection import Connection, Failed, fail, request
from suite.costs.instructions import WITHOUT_PRCTL
from processes import ServerProcess, free_port, wait_for  # `suite` adds its folder to the path

REQUESTS = 16_000
TIMED_REQUESTS, ROUNDS = 100_000, 51
VALUE = "x" * 64
SCRIPT = "return redis.call('GET', KEYS[1])"
# In this order, on one server: later commands read what earlier ones have written.
COMMANDS = [
    f"SET key:__rand_int__ {VALUE}",
    "GET key:__rand_int__",
    f"EVALSHA {hashlib.sha1(SCRIPT.encode()).hexdigest()} 1 key:__rand_int__",
    "INCR counter:__rand_int__",
    f"HSET hash field:__rand_int__ {VALUE}",
    "HGET hash field:__rand_int__",
    "SADD set member:__rand_int__",
    "SISMEMBER set member:__rand_int__",
    "ZADD scores __rand_int__ member:__rand_int__",
    "ZSCORE scores member:__rand_int__",
    f"LPUSH list {VALUE}",
    "RPOP list",
    f"XADD stream * field {VALUE}",
]
FIELDS = 1_000_000
# With the number of lines of the reply after the first.
LONG_COMMANDS = [("HGETALL hash", 4 * FIELDS), ("COPY hash copy REPLACE", 0)]


@contextlib.contextmanager
def server(command, directory):
    """Starts a server, and gives its port and process."""
    port = free_port()
    options = ["--port", str(port), "--dir", f"{directory}/store", "--admin-address", "", "--durability", "os"]
    process = ServerProcess(command + options)

    def answers():
        with Connection(port) as client:
            return client.call("PING")

    try:
        wait_for("the server answers", answers, process)
        with Connection(port) as client:
            client.call("SCRIPT", "LOAD", SCRIPT)
        yield port, process
    finally:
        process.stop()


def instructions(program, commands):
    """For each command, the worker's instructions per request."""
    with tempfile.TemporaryDirectory() as directory:
        valgrind = ["valgrind", "--tool=callgrind", "--separate-threads=yes", f"--callgrind-out-file={directory}/out"]
        counted = [*WITHOUT_PRCTL, *valgrind, program, "--io-threads", "1"]
        with server(counted, directory) as (port, process):
            for command in commands:
                subprocess.run(["callgrind_control", "--zero", str(process.pid)], check=True, capture_output=True)
                options = f"-p {port} -c 1 -P 16 -n {REQUESTS} -r 10000 -q {command}"
                subprocess.run(["redis-benchmark", *options.split()], check=True, capture_output=True)
                subprocess.run(["callgrind_control", "--dump", str(process.pid)], check=True, capture_output=True)
                counts = []
                for path in Path(directory).glob("out.*"):
                    text = path.read_text(errors="replace")
                    # Compaction may have more instructions than the worker.
                    lines = text.splitlines() if "worker::Worker::" in text else []
                    counts += [int(line.split()[1]) for line in lines if line.startswith("totals:")]
                    path.unlink()
                yield max(counts) / REQUESTS


def rates(programs):
    """For each command, the requests per second of both programs in each round. They take turns in being first."""
    with contextlib.ExitStack() as stack:
        start = lambda program: server([program, "--io-threads", "1"], stack.enter_context(tempfile.TemporaryDirectory()))
        ports = [stack.enter_context(start(program))[0] for program in programs]
        for command in COMMANDS:
            steps = (1 if number % 2 else -1 for number in range(ROUNDS))
            yield [[rate(port, command) for port in ports[::step]][::step] for step in steps]


def ratio(rounds):
    """The median of the ratios of the rounds, with its 95 % confidence interval (by the sign test)."""
    ratios = sorted(new / old for old, new in rounds)
    outside = int((len(ratios) - 1.96 * len(ratios) ** 0.5) / 2) - 1
    return f"{statistics.median(ratios):.2f} ({ratios[outside]:.2f} to {ratios[-1 - outside]:.2f})"


def rate(port, command):
    options = f"-p {port} -c 50 -P 16 -n {TIMED_REQUESTS} -r 100000 --csv {command}"
    done = subprocess.run(["redis-benchmark", *options.split()], check=True, capture_output=True, text=True)
    return float(done.stdout.splitlines()[-1].split(",")[1].strip('"'))


def long_commands(program):
    """For each long command: medians of its seconds, and of the longest wait of each writer meanwhile."""
    with tempfile.TemporaryDirectory() as directory, server([program], directory) as (port, _):
        with Connection(port) as client:
            pairs = lambda first: (word for field in range(first, first + 100) for word in (b"f%d" % field, b"value"))
            client.send_all((b"HSET", b"hash", *pairs(first)) for first in range(0, FIELDS, 100))
            for command, lines in LONG_COMMANDS:
                runs = [run_beside_writers(client, port, command, lines) for _ in range(3)]
                yield [statistics.median(column) for column in zip(*runs)]


def run_beside_writers(client, port, command, lines):
    waits, is_over = {"hash": [], "other": []}, threading.Event()

    def write(key):
        with Connection(port) as writer:
            while not is_over.is_set():
                begun = time.monotonic()
                writer.call("HSET", key, "f0", len(waits[key]))
                waits[key].append(time.monotonic() - begun)
                time.sleep(0.001)

    threads = [threading.Thread(target=write, args=[key]) for key in waits]
    for thread in threads:
        thread.start()
    begun = time.monotonic()
    client.socket.sendall(request(*command.encode().split()))
    if client.file.readline().startswith(b"-"):
        fail(f"{command} has failed")
    seconds = time.monotonic() - begun
    is_over.set()
    for thread in threads:
        thread.join()
    for _ in range(lines):
        client.file.readline()
    return seconds, *map(max, waits.values())


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs=2, metavar="PROGRAM")
    parser.add_argument("--part", choices=["instructions", "rates", "long-commands"])
    parser.add_argument("--first", type=int, metavar="N", help="counts the instructions of the first N commands only")
    options = parser.parse_args()
    commands = COMMANDS[: options.first]
    print("| what | old | new | ratio |\n|---|---:|---:|---:|")
    if options.part in (None, "instructions"):
        for command, old, new in zip(commands, *(instructions(it, commands) for it in options.programs)):
            print(f"| `{command.split()[0]}`, instructions | {old:,.0f} | {new:,.0f} | {new / old:.3f} |", flush=True)
    if options.part in (None, "rates"):
        for command, rounds in zip(COMMANDS, rates(options.programs)):
            old, new = map(statistics.median, zip(*rounds))
            print(f"| `{command.split()[0]}` | {old:,.0f}/s | {new:,.0f}/s | {ratio(rounds)} |", flush=True)
    if options.part in (None, "long-commands"):
        for (command, _), *times in zip(LONG_COMMANDS, *(list(long_commands(it)) for it in options.programs)):
            names = [f"`{command.split()[0]}`", "longest wait of a writer of the hash", "of a writer of another key"]
            for name, old, new in zip(names, *times):
                print(f"| {name} | {old * 1000:,.0f} ms | {new * 1000:,.0f} ms | {new / old:.2f} |")


if __name__ == "__main__":
    try:
        main()
    except Failed as why:
        raise SystemExit(f"builds.py: {why}")
