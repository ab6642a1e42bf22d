#!/usr/bin/env python3
"""Measures `aryavarth serve` beside `redis-server`, both under `redis-benchmark`.

One server runs at a time, in a fresh directory on a real disk; the two take turns over several
rounds, and what is reported are medians of the rounds. README.md, beside this file, says what
each figure is, and rows.py has the rows and targets. Needs Linux, Python 3.8 and the three programs
of Redis; nothing else.
"""

import argparse
import contextlib
import csv
import ctypes
import dataclasses
import io
import itertools
import json
import os
import platform
import shutil
import signal
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path

from connection import Connection, Failed, fail, request
from processes import Process, free_port, wait_for  # `connection` adds its folder to the path
from rows import MEMORY, ROWS, STRINGS

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
OURS, REDIS = "aryavarth", "redis"
TICKS = os.sysconf("SC_CLK_TCK")
DEATH_SIGNAL = 1  # PR_SET_PDEATHSIG

TAIL = "get-p99-compaction"  # of ours alone: p99 of GET beside compaction and checkpoints
TAIL_SIZE, TAIL_REQUESTS, TAIL_RATIO = 1024, 1_000_000, 2.0
OVERWRITES, EVERY = 200, 0.01  # values of TAIL_SIZE beside the gets: 20 MB/s
CACHE_TAIL = "cache-get-p99"  # of ours alone: p99 of GET beside new keys, with and without eviction
CACHE_TAIL_RATIO = 1.5
CACHE, QUICK_CACHE = 200 << 20, 16 << 20  # maxmemory
NEW_KEYS = 2_000_000_000  # a range of __rand_int__ in which nearly each key is new
QUICK_PART, QUICK_KEYSPACE, QUICK_MEMORY_KEYS = 50, 10_000, 100_000


# --- processes -------------------------------------------------------------------------------


class Processes:
    """Everything that was started, so that nothing outlives the script."""

    def __init__(self):
        self.running = []
        self.libc = ctypes.CDLL(None)

    def start(self, arguments, **options):
        # The kernel ends the child even if this script is killed.
        prepare = lambda: self.libc.prctl(DEATH_SIGNAL, signal.SIGKILL)  # noqa: E731
        process = Process(arguments, preexec_fn=prepare, **options)
        self.running.append(process)
        return process

    def stop(self, process, timeout=20):
        process.stop(signal.SIGTERM, timeout)
        if process in self.running:
            self.running.remove(process)

    def stop_all(self):
        for process in list(self.running):
            self.stop(process, timeout=2)


PROCESSES = Processes()


class Server:
    """A server of either kind, in a directory of its own; to be used with `with`."""

    def __init__(self, run, kind, durability):
        self.kind = kind
        self.directory = run.fresh_directory(kind)
        self.port = free_port()
        common = ["--port", str(self.port), "--bind", "127.0.0.1", "--dir", str(self.directory)]
        if kind == OURS:
            level = {"everysec": "interval:1s", "always": "always"}[durability]
            arguments = [run.aryavarth, "serve", "--durability", level, "--admin-address", "", *run.settings]
        else:
            arguments = [run.redis, "--save", "", "--appendonly", "yes", "--appendfsync", durability]
        self.process = PROCESSES.start(arguments + common, log=self.directory / "output")
        wait_for(f"{kind} answers", self.answers, self.process, ignore=(OSError, Failed))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        PROCESSES.stop(self.process)
        shutil.rmtree(self.directory, ignore_errors=True)

    def connect(self):
        return Connection(self.port)

    def answers(self):
        with self.connect() as client:
            return client.call("PING") == "PONG"

    def cpu_seconds(self):
        """User and system time of all threads, and of children that have ended."""
        stat = Path(f"/proc/{self.process.pid}/stat").read_text()
        fields = stat.rsplit(")", 1)[1].split()
        return sum(int(field) for field in fields[11:15]) / TICKS

    def status_bytes(self, field):
        for line in Path(f"/proc/{self.process.pid}/status").read_text().splitlines():
            if line.startswith(field + ":"):
                return int(line.split()[1]) * 1024
        fail(f"no {field} in /proc")

    def fill(self, data, count, size, timeout=60):
        """Sends the commands of `data`, and waits until the server has no more work with them."""
        with self.connect() as client:
            client.send_all(data.commands(count, size))
            self.await_rest(client, timeout)
            if client.call(*data.length.split()) != str(count):
                fail(f"{self.kind} has not all data")

    def fill_cache(self, run, size):
        """Sets a limit, and writes new keys until some were evicted."""
        with self.connect() as client:
            for name, value in (("maxmemory-policy", "allkeys-lru"), ("maxmemory", run.cache)):
                if client.call("CONFIG", "SET", name, value) != "OK":
                    fail(f"{self.kind} refuses {name}")
            for _ in range(100):
                benchmark(run, self.port, "set", size, 50, 16, NEW_KEYS, run.cache // (size + 64) // 4)
                if client.info()["evicted_keys"] != "0":
                    return
        fail(f"{self.kind} evicts nothing")

    def await_rest(self, client, timeout=60):
        """Waits until nothing is rewritten in the background."""
        for _ in range(timeout * 5):
            time.sleep(0.2)
            info = client.info()
            busy = info.get("aof_rewrite_in_progress", "0"), info.get("aof_rewrite_scheduled", "0")
            debt = info.get("aryavarth_compaction_debt_bytes", "0")
            if busy == ("0", "0") and debt == "0":
                return


# --- measuring -------------------------------------------------------------------------------


def benchmark_arguments(run, port, test, size, clients, pipeline, numbers, requests):
    # One word is a test of redis-benchmark, several are a command. __rand_int__ is below `numbers`.
    load = test.split() if " " in test else ["-t", test]
    return [
        run.benchmark, "-h", "127.0.0.1", "-p", str(port), "-d", str(size), "--csv",
        "-c", str(clients), "-P", str(pipeline), "-n", str(requests), "-r", str(numbers), *load,
    ]  # fmt: skip


def benchmark(run, port, *load):
    """Runs redis-benchmark to its end: operations a second, p99 in ms, its own CPU use."""
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "stdin": subprocess.DEVNULL}
    started = time.monotonic()
    process = PROCESSES.start(benchmark_arguments(run, port, *load), **options)
    output = process.stdout.read()
    errors = process.stderr.read().decode(errors="replace")
    # Waited for by hand, as this is what tells the CPU time of one child.
    _, status, usage = os.wait4(process.pid, 0)
    seconds = time.monotonic() - started
    process.returncode = os.waitstatus_to_exitcode(status) if sys.version_info >= (3, 9) else status
    PROCESSES.stop(process)
    # Its own progress may share the line with the header.
    lines = [line for line in output.decode().replace("\r", "\n").splitlines() if line.startswith('"')]
    rows = list(csv.DictReader(io.StringIO("\n".join(lines))))
    if process.returncode != 0 or len(rows) != 1:
        fail(f"redis-benchmark failed: {errors.strip() or output[-300:]!r}")
    own_cpu = (usage.ru_utime + usage.ru_stime) / seconds
    return {
        "ops": float(rows[0]["rps"]),
        "p99_ms": float(rows[0]["p99_latency_ms"]),
        "client_cpu": own_cpu,
    }


def measure(run, row, kind):
    """One round of a row on one server."""
    requests, elements = run.requests(row), run.elements(row)
    with Server(run, kind, row.durability) as server:
        if row.data:
            server.fill(row.data, elements, row.size)
        if row.evicts:
            server.fill_cache(run, row.size)
        load = (row.test, row.size, row.clients, row.pipeline, NEW_KEYS if row.evicts else elements)
        if not callable(row.test):
            benchmark(run, server.port, *load, max(requests // 20, 1))
        before = server.cpu_seconds()
        if callable(row.test):
            result = row.test(server.port, row, requests)
        else:
            result = benchmark(run, server.port, *load, requests)
        if row.durability == "everysec" and row.writes and not run.quick:
            time.sleep(1.2)  # the last sync is part of the work
        result["cpu_us"] = (server.cpu_seconds() - before) / requests * 1e6
        return result


class Pressure:
    """Overwrites and checkpoints beside a measurement, and what the store did about them."""

    def __init__(self, run, server):
        self.run, self.server = run, server
        self.ended = threading.Event()
        self.checkpoints = self.compactions = self.written = 0

    def __enter__(self):
        self.threads = [
            threading.Thread(target=work, daemon=True) for work in (self.watch, self.overwrite)
        ]
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.ended.set()
        for thread in self.threads:
            thread.join(10)

    def overwrite(self):
        """Writes at a steady pace and with little work: a client that took what CPU it can
        get would be measured instead of the store."""
        value = b"x" * TAIL_SIZE
        keys = [b"key:%012d" % (n * 7919 % self.run.keyspace) for n in range(self.run.keyspace)]
        batches = [
            b"".join(request(b"SET", key, value) for key in keys[first : first + OVERWRITES])
            for first in range(0, len(keys), OVERWRITES)
        ]
        with contextlib.suppress(OSError, Failed), self.server.connect() as client:
            for batch in itertools.cycle(batches):
                if self.ended.wait(EVERY):
                    return
                client.socket.sendall(batch)
                client.acknowledged(OVERWRITES)
                self.written += OVERWRITES

    def watch(self):
        with contextlib.suppress(OSError, Failed), self.server.connect() as client:
            last, saves = 0, int(client.info()["rdb_saves"])
            while not self.ended.wait(0.1):
                client.call("BGSAVE")  # refused while one is under way
                info = client.info()
                size = int(info["aryavarth_log_bytes"])
                # The log only ever gets shorter when compaction has removed a segment.
                self.compactions += size < last
                last, self.checkpoints = size, int(info["rdb_saves"]) - saves

    def await_compaction(self, timeout=20):
        deadline = time.monotonic() + timeout
        while self.compactions == 0 and time.monotonic() < deadline:
            time.sleep(0.1)
        if self.written == 0:
            fail("nothing was overwritten")
        self.compactions = 0


def measure_tail(run):
    requests = run.scaled(TAIL_REQUESTS)
    load = ("get", TAIL_SIZE, 50, 1, run.keyspace, requests)
    with Server(run, OURS, "everysec") as server:
        server.fill(STRINGS, run.keyspace, TAIL_SIZE)
        rest = benchmark(run, server.port, *load)
        with Pressure(run, server) as pressure:
            pressure.await_compaction(timeout=2 if run.quick else 20)
            during = benchmark(run, server.port, *load)
            compactions, checkpoints = pressure.compactions, pressure.checkpoints
    return {
        "rest_p99_ms": rest["p99_ms"], "during_p99_ms": during["p99_ms"],
        "rest_ops": rest["ops"], "during_ops": during["ops"],
        "ratio": during["p99_ms"] / rest["p99_ms"],
        "compactions": compactions, "checkpoints": checkpoints,
    }  # fmt: skip


@contextlib.contextmanager
def new_keys(server):
    """Writes new keys meanwhile, at the pace of `Pressure`."""
    ended, failures, value = threading.Event(), [], b"x" * TAIL_SIZE

    def write():
        try:
            with server.connect() as client:
                for first in itertools.count(0, OVERWRITES):
                    if ended.wait(EVERY):
                        return
                    client.send_all((b"SET", b"new:%012d" % n, value) for n in range(first, first + OVERWRITES))
        except (OSError, Failed) as failure:
            failures.append(failure)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(10)
    if failures:
        fail(f"new keys were not written: {failures[0]}")


def measure_cache_tail(run):
    """The same gets beside the same writes: in a full cache, and then without a limit."""
    popular = run.keyspace // 2
    load = ("get", TAIL_SIZE, 50, 1, popular, run.scaled(TAIL_REQUESTS))
    with Server(run, OURS, "everysec") as server, server.connect() as client:
        server.fill_cache(run, TAIL_SIZE)
        client.send_all(STRINGS.commands(popular, TAIL_SIZE))
        before = int(client.info()["evicted_keys"])
        with new_keys(server):
            evicting = benchmark(run, server.port, *load)
        evicted = int(client.info()["evicted_keys"]) - before
        client.call("CONFIG", "SET", "maxmemory", 0)
        server.await_rest(client)
        with new_keys(server):
            growing = benchmark(run, server.port, *load)
    return {
        "evicting_p99_ms": evicting["p99_ms"], "growing_p99_ms": growing["p99_ms"],
        "ratio": evicting["p99_ms"] / growing["p99_ms"], "evicted": evicted,
    }  # fmt: skip


def measure_memory(run, row, kind):
    """Growth of memory by the data of a row: RssAnon of ours, VmRSS of Redis."""
    field = "RssAnon" if kind == OURS else "VmRSS"
    with Server(run, kind, "everysec") as server:
        empty = server.status_bytes(field)
        server.fill(row.data, run.memory_keys or row.count, row.size, timeout=300)
        last, unchanged = server.status_bytes(field), 0
        for _ in range(30):
            time.sleep(1)
            now = server.status_bytes(field)
            # Both servers return free memory in steps, with pauses of a few seconds.
            unchanged = unchanged + 1 if abs(now - last) <= last / 100 else 0
            last = now
            if unchanged == 4:
                break
        with server.connect() as client:
            used = int(client.info()["used_memory"])
        return {"bytes": last - empty, "field": field, "used_memory": used}


def fdatasync_rate(directory, seconds=1.0):
    """Syncs a second of appends of 4 KiB: what `always` can at most give one writer."""
    path = Path(directory) / "fdatasync"
    with open(path, "wb", buffering=0) as file:
        count, started = 0, time.monotonic()
        while (elapsed := time.monotonic() - started) < seconds:
            file.write(b"x" * 4096)
            os.fdatasync(file.fileno())
            count += 1
    path.unlink()
    return count / elapsed


# --- reporting -------------------------------------------------------------------------------


def verdict(met):
    return "met" if met else "MISSED"


def turns(kinds, number):
    """Who goes first changes from round to round."""
    return kinds if number % 2 == 0 else kinds[::-1]


# Titles, and how the cells are formatted.
COLUMNS = [
    ("row", "<19"), ("ops/s", ">10"), ("redis", ">10"), ("ratio", ">8"), ("target", "<11"),
    ("µs CPU", ">10"), ("redis", ">10"), ("ratio", ">6"), ("target", "<12"),
    ("p99 ms", ">9"), ("redis", ">9"), ("remark", "<6"),
]  # fmt: skip


def table_line(cells):
    """A line of a Markdown table."""
    return "| " + " | ".join(format(cell, form) for cell, (_, form) in zip(cells, COLUMNS)) + " |"


def table_head():
    lines = ("---:" if form.startswith(">") else "---" for _, form in COLUMNS)
    return table_line(title for title, _ in COLUMNS) + "\n|" + "|".join(lines) + "|"


def compare_row(run, row):
    rounds = {OURS: [], REDIS: []}
    for number in range(run.rounds):
        for kind in turns([OURS, REDIS], number):
            rounds[kind].append(measure(run, row, kind))
            run.note(f"{row.name}: round {number + 1}, {kind}: {rounds[kind][-1]['ops']:,.0f}/s")
    median = lambda kind, what: statistics.median(one[what] for one in rounds[kind])  # noqa: E731
    medians = {kind: {what: median(kind, what) for what in rounds[kind][0]} for kind in rounds}
    ours, redis = medians[OURS], medians[REDIS]
    ops = ours["ops"] / redis["ops"]
    # Too few requests for the clock of the kernel, which counts in hundredths of a second.
    cpu = ours["cpu_us"] / redis["cpu_us"] if redis["cpu_us"] > 0 else float("inf")
    ops_met, cpu_met = ops >= row.ops, row.cpu is None or cpu <= row.cpu
    cpu_goal = "–" if row.cpu is None else f"≤{row.cpu:g} {verdict(cpu_met)}"
    bound = [kind for kind in medians if medians[kind]["client_cpu"] > 0.95]
    cells = [
        row.name, f"{ours['ops']:,.0f}", f"{redis['ops']:,.0f}", f"{ops:.2f}", f"≥{row.ops:g} {verdict(ops_met)}",
        f"{ours['cpu_us']:.2f}", f"{redis['cpu_us']:.2f}", f"{cpu:.2f}", cpu_goal,
        f"{ours['p99_ms']:.3f}", f"{redis['p99_ms']:.3f}",
        f"client at its limit: {', '.join(bound)}" if bound else "",
    ]  # fmt: skip
    print(table_line(cells), flush=True)
    return {
        "row": row.name, "rounds": rounds, "medians": medians, "ops_ratio": ops, "cpu_ratio": cpu,
        "ops_target": row.ops, "cpu_target": row.cpu, "met": ops_met and cpu_met,
    }  # fmt: skip


def compare_tail(run):
    rounds = [measure_tail(run) for _ in range(run.rounds)]
    medians = {what: statistics.median(one[what] for one in rounds) for what in rounds[0]}
    met = medians["ratio"] <= TAIL_RATIO
    print(
        f"\np99 of GET, ours, 1 KiB, 50 clients: at rest {medians['rest_p99_ms']:.3f} ms "
        f"({medians['rest_ops']:,.0f}/s); while compaction and checkpoint run "
        f"{medians['during_p99_ms']:.3f} ms ({medians['during_ops']:,.0f}/s); ratio "
        f"{medians['ratio']:.2f}  ≤{TAIL_RATIO:g} {verdict(met)}\n"
        f"  meanwhile the log became shorter {medians['compactions']:g} times and "
        f"{medians['checkpoints']:g} checkpoints were saved",
        flush=True,
    )
    if medians["compactions"] == 0 or medians["checkpoints"] == 0:
        print("  NOT MEANINGFUL: not both ran; give it more --requests", flush=True)
    return {"row": TAIL, "rounds": rounds, "medians": medians, "met": met}


def compare_cache_tail(run):
    rounds = [measure_cache_tail(run) for _ in range(run.rounds)]
    medians = {what: statistics.median(one[what] for one in rounds) for what in rounds[0]}
    met = medians["ratio"] <= CACHE_TAIL_RATIO
    print(
        f"\np99 of GET, ours, 1 KiB, 50 clients, beside new keys: without a limit {medians['growing_p99_ms']:.3f} ms; "
        f"while {medians['evicted']:,.0f} keys are evicted {medians['evicting_p99_ms']:.3f} ms; "
        f"ratio {medians['ratio']:.2f}  ≤{CACHE_TAIL_RATIO:g} {verdict(met)}",
        flush=True,
    )
    if medians["evicted"] == 0:
        print("  NOT MEANINGFUL: nothing was evicted; give it more --requests", flush=True)
    return {"row": CACHE_TAIL, "rounds": rounds, "medians": medians, "met": met}


def compare_memory(run, row):
    count = run.memory_keys or row.count
    ours, redis = (measure_memory(run, row, kind) for kind in (OURS, REDIS))
    ratio = ours["bytes"] / redis["bytes"]
    met = ratio <= row.ratio
    print(f"\n{row.name}: {count:,} {row.what}")
    for kind, one in ((OURS, ours), (REDIS, redis)):
        print(
            f"  {kind:<9} {one['field']:<7} {one['bytes'] / 2**20:,.1f} MiB ({one['bytes'] / count:.1f} B each), "
            f"used_memory {one['used_memory'] / 2**20:,.1f} MiB"
        )
    print(f"  ratio {ratio:.3f}  ≤{row.ratio:g} {verdict(met)}", flush=True)
    return {"row": row.name, OURS: ours, REDIS: redis, "ratio": ratio, "met": met}


def cpu_model():
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.split(":", 1)[1].strip()
    return platform.machine()


def file_system(path):
    """The kind of file system that a path is on."""
    best = ("", "?")
    for line in Path("/proc/mounts").read_text().splitlines():
        _, point, kind = line.split()[:3]
        inside = os.path.commonpath([point, path]) == point
        if inside and len(point) >= len(best[0]):
            best = (point, kind)
    return best[1]


def version_of(program, *arguments):
    result = subprocess.run([program, *arguments], capture_output=True, text=True, check=False)
    return (result.stdout or result.stderr).strip().splitlines()[0]


class Run:
    """The options, and a directory for everything."""

    def __init__(self, options):
        self.quick = options.quick
        self.rounds = options.rounds or (1 if self.quick else 3)
        self.given_requests = options.requests
        self.pipeline, self.durability = options.pipeline, options.durability
        self.keyspace = options.keyspace or (QUICK_KEYSPACE if self.quick else 100_000)
        self.memory_keys = options.memory_keys or (QUICK_MEMORY_KEYS if self.quick else None)
        self.cache = QUICK_CACHE if self.quick else CACHE
        self.aryavarth, self.settings = str(options.aryavarth), options.settings.split()
        self.redis = shutil.which(options.peer) or fail(f"there is no {options.peer}")
        beside = Path(self.redis).with_name("redis-benchmark")
        found = str(beside) if beside.exists() else shutil.which("redis-benchmark")
        self.benchmark = found or fail("there is no redis-benchmark")
        if not os.access(self.aryavarth, os.X_OK):
            build = f"cd {ROOT} && cargo build --profile dist"
            fail(f"there is no {self.aryavarth}; build it: {build}\nor name another with --aryavarth")
        self.number = 0
        above = Path(options.workdir)
        above.mkdir(parents=True, exist_ok=True)
        self.sweep(above)
        self.directory = above / f"compare-{os.getpid()}"
        self.directory.mkdir()

    @staticmethod
    def sweep(above):
        """Removes what runs that were killed have left."""
        for left in above.glob("compare-*"):
            if not Path("/proc", left.name.rpartition("-")[2]).exists():
                shutil.rmtree(left, ignore_errors=True)

    def fresh_directory(self, kind):
        self.number += 1
        directory = self.directory / f"{self.number}-{kind}"
        directory.mkdir()
        return directory

    def adapted(self, row):
        """The row with the pipeline and the durability of the options. Its target is then to equal the peer."""
        # The loads in loads.py need their own pipelines.
        pipeline = row.pipeline if callable(row.test) else self.pipeline or row.pipeline
        adapted = dataclasses.replace(row, pipeline=pipeline, durability=self.durability or row.durability)
        return row if adapted == row else dataclasses.replace(adapted, ops=1.0, cpu=None)

    def scaled(self, requests):
        if self.given_requests:
            return self.given_requests
        return max(requests // QUICK_PART, 100) if self.quick else requests

    def requests(self, row):
        if row.requests == 1:
            return 1  # the row can do it only once
        requests = self.scaled(row.requests)
        # One client that waits for the disk takes 50 times as long.
        return max(requests // 50, 1) if self.given_requests and row.clients == 1 else requests

    def elements(self, row):
        """The number of elements in the data of a row, and the range of __rand_int__."""
        if row.pops:
            return self.requests(row) * 11 // 10 + 1000  # a twentieth is sent before
        elements = row.elements or self.keyspace
        return min(elements, self.keyspace) if self.quick else elements

    def note(self, text):
        if sys.stderr.isatty():
            print(f"\r\x1b[K{text}", end="\r", file=sys.stderr, flush=True)

    def machine(self):
        return {
            "cpu": cpu_model(), "cores": os.cpu_count(), "kernel": platform.release(),
            "aryavarth": version_of(self.aryavarth, "--version"),
            "redis": version_of(self.redis, "--version"),
            "benchmark": version_of(self.benchmark, "--version"),
            "file_system": file_system(str(self.directory.resolve())),
            "load": os.getloadavg()[0], "fdatasync_per_s": [fdatasync_rate(self.directory)],
        }  # fmt: skip

    def clean(self):
        PROCESSES.stop_all()
        shutil.rmtree(self.directory, ignore_errors=True)


def parse():
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    number = {"type": int, "metavar": "N"}
    parser.add_argument("--rounds", help="rounds of each row (3)", **number)
    parser.add_argument("--requests", help="requests of each row (fits the row)", **number)
    parser.add_argument("--pipeline", help="requests in a pipeline, for all rows (fits the row)", **number)
    parser.add_argument("--durability", choices=("everysec", "always"), help="for all rows (fits the row)")
    parser.add_argument("--keyspace", help="keys in use, -r of redis-benchmark (100000)", **number)
    parser.add_argument("--memory-keys", help="keys or elements of the memory rows (fits the row)", **number)
    parser.add_argument("--rows", metavar="NAME,…", help="only rows whose names begin like this; `=NAME` is exact")
    parser.add_argument("--list", action="store_true", help="show the names of the rows")
    parser.add_argument("--quick", action="store_true", help="does everything work? no figures to believe")
    parser.add_argument("--aryavarth", metavar="PATH", default=ROOT / "target/dist/aryavarth")
    parser.add_argument("--settings", default="", help="further arguments of `aryavarth serve`, as --settings='--changes-keep 1h'")
    parser.add_argument("--peer", metavar="PATH", default="redis-server", help="the program of Redis or Valkey")
    parser.add_argument("--json", metavar="FILE", help="write every round there too")
    parser.add_argument("--workdir", metavar="DIR", default=ROOT / "target/compare", help="on the disk that matters, not tmpfs")
    return parser.parse_args()


def chosen(options):
    names = [row.name for row in ROWS] + [TAIL, CACHE_TAIL] + [row.name for row in MEMORY]
    if not options.rows:
        return names
    asked = options.rows.split(",")
    fits = lambda name: any(name == a[1:] if a[:1] == "=" else name.startswith(a) for a in asked)  # noqa: E731
    return [name for name in names if fits(name)] or fail(f"no such rows; there are {', '.join(names)}")


def compare(run, names):
    machine = run.machine()
    print(f"{machine['cpu']}, {machine['cores']} cores, Linux {machine['kernel']}, load {machine['load']:.2f}")
    print(f"{machine['aryavarth']}; {machine['redis']}; {machine['benchmark']}")
    print(f"disk: {machine['file_system']}, {machine['fdatasync_per_s'][0]:,.0f} fdatasync/s")
    if machine["file_system"] in ("tmpfs", "ramfs"):
        print("NOT MEANINGFUL: this is memory, not a disk; choose another --workdir")
    print(f"medians of {run.rounds} rounds; {run.keyspace:,} keys{'; QUICK: figures mean nothing' if run.quick else ''}\n")
    rows = [run.adapted(row) for row in ROWS if row.name in names]
    if rows:
        print(table_head())
    results = [compare_row(run, row) for row in rows]
    if TAIL in names:
        results.append(compare_tail(run))
    if CACHE_TAIL in names:
        results.append(compare_cache_tail(run))
    results += [compare_memory(run, row) for row in MEMORY if row.name in names]
    machine["fdatasync_per_s"].append(fdatasync_rate(run.directory))
    missed = [result["row"] for result in results if not result["met"]]
    print(f"\ndisk at the end: {machine['fdatasync_per_s'][1]:,.0f} fdatasync/s")
    print(f"targets missed in {len(missed)} of {len(results)} rows" + (f": {', '.join(missed)}" if missed else ""))
    return {"machine": machine, "rounds": run.rounds, "keyspace": run.keyspace, "quick": run.quick, "results": results}


def end(number, _):
    sys.exit(128 + number)


def main():
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, end)
    options = parse()
    if options.list:
        print("\n".join(chosen(options)))
        return
    run = Run(options)
    try:
        report = compare(run, chosen(options))
    finally:
        run.clean()
    if options.json:
        Path(options.json).write_text(json.dumps(report, indent=1, ensure_ascii=False) + "\n")


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(f"compare.py: {failure}")
