#!/usr/bin/env python3
"""Measures servers whose data is several times larger than their memory, page cache included. See README.md."""

import argparse
import contextlib
import json
import shlex
import sys
import tempfile
import threading
import time
from pathlib import Path
from statistics import median
from typing import NamedTuple

from container import Connection, Container, Failed
from generator import Generator

# No server syncs each write.
OPTIONS = {
    "aryavarth": "--addr 127.0.0.1:{port} --admin-address '' --durability interval:1s",
    "kvrocks": "--bind 127.0.0.1 --port {port} --workers 8 --rocksdb.block_cache_size 32 --rocksdb.write_buffer_size 16 "
    "--rocksdb.max_write_buffer_number 2 --rocksdb.compression lz4 --rocksdb.wal_ttl_seconds 0 "
    "--rocksdb.wal_size_limit_mb 0",
    "redis": "--bind 127.0.0.1 --port {port} --save '' --appendonly yes",
}
# Ends the name of a row that is repeated on a slow disk.
SLOW = ", slow disk"


class Server(NamedTuple):
    label: str
    kind: str
    command: list


class Row(NamedTuple):
    work: str
    clients: int
    pipeline: int = 1
    warms_up: bool = False
    # Whether it runs with the limit of `--then-iops`.
    is_slow: bool = False

    @property
    def name(self):
        return self.work + SLOW * self.is_slow

    @property
    def is_fill(self):
        return self.work.startswith("fill-")


# Each part has a new server, and runs its rows in this order.
PARTS = {
    "strings": [
        Row("fill-strings", 8, 32),
        Row("get-uniform", 50),
        Row("get-zipf", 50, warms_up=True),
        Row("get-hot", 50, warms_up=True),
        Row("script-uniform", 50),
        Row("mixed-zipf", 50),
        Row("set-uniform", 50),
    ],
    "collections": [Row("fill-hashes", 8, 32), Row("fill-timelines", 8, 32), Row("hgetall", 16), Row("zrange", 16)],
}


class Target(NamedTuple):
    work: str
    figure: str
    # The kind of server whose figure is the unit of the bounds. With `None`, they are absolute.
    peer: object
    bound: object
    bound_with_iops: object


TARGETS = [
    Target("fill-strings", "rate", "kvrocks", 4, 4),
    Target("fill-strings", "disk_mb", "kvrocks", 1, 1),
    Target("get-uniform", "rate", "kvrocks", 1.5, None),
    Target("get-zipf", "rate", "redis", 0.65, None),
    Target("get-hot", "rate", "redis", 0.9, 0.9),
    Target("script-uniform", "rate", "kvrocks", None, None),
    Target("mixed-zipf", "rate", "kvrocks", None, None),
    Target("set-uniform", "rate", "kvrocks", 1.5, 1),
    Target("fill-hashes", "rate", "kvrocks", None, None),
    Target("fill-timelines", "rate", "kvrocks", None, None),
    Target("hgetall", "rate", "kvrocks", 1, 1),
    Target("hgetall", "ping_ms", None, 2, 2),
    Target("zrange", "rate", "kvrocks", None, None),
]

# The heading and the number of decimals of each figure.
FIGURES = {
    "rate": ("requests/s", 0),
    "p99_ms": ("p99 ms", 2),
    "ping_ms": ("PING, median ms", 1),
    "worst_ping_ms": ("PING, worst ms", 0),
    "read": ("B read a request", 0),
    "written": ("B written a request", 0),
    "rest": ("background work, s", 0),
    "disk_mb": ("disk MB", 0),
    "heap_mb": ("heap MB", 0),
    "bad": ("errors and missing values", 0),
}


def print_row(*cells):
    print("| " + " | ".join(cells) + " |", flush=True)


def print_heading(*cells):
    print()
    print_row(*cells)
    print_row(*["---"] * len(cells))


def shown(figure, number):
    return f"{number:,.{FIGURES[figure][1]}f}"


def print_figures(label, work, figures):
    print_row(label, work, *(shown(name, figures[name]) for name in FIGURES))


@contextlib.contextmanager
def pinging(port):
    """Yields the list of the milliseconds that a client waits meanwhile, which needs no disk at all."""
    waits, stop = [], threading.Event()

    def ping():
        with contextlib.suppress(OSError), Connection(("127.0.0.1", port), timeout=60) as client:
            while not stop.wait(0.01):
                start = time.monotonic()
                client.ask("PING")
                waits.append((time.monotonic() - start) * 1e3)

    thread = threading.Thread(target=ping)
    thread.start()
    try:
        yield waits
    finally:
        stop.set()
        thread.join()


def measure(container, generator, row, keys, options):
    load = (container.port, row.work, keys, row.clients, row.pipeline)
    if iops := options.then_iops if row.is_slow else not row.is_fill and options.iops:
        container.limit_reads(iops)
    if row.warms_up:
        generator.run(*load, options.warm)
    runs = 1 if row.is_fill else options.runs
    return summarize([measure_once(container, generator, row, load, options) for _ in range(runs)])


def rest(container, longest):
    """Waits until the server has ended its background work. Returns the seconds that it has worked."""
    start = time.monotonic()
    while (passed := time.monotonic() - start) < longest:
        before = container.cpu_seconds()
        time.sleep(min(3, longest - passed))
        if container.cpu_seconds() - before < 0.1:
            return passed
    return longest


def measure_once(container, generator, row, load, options):
    before = container.disk_traffic()
    with pinging(container.port) as pings:
        report = generator.run(*load, options.fill_timeout if row.is_fill else options.seconds)
    read, written = ((new - old) / max(report.requests, 1) for new, old in zip(container.disk_traffic(), before))
    rested = rest(container, options.rest) if row.is_fill else 0
    return {
        "rate": report.rate,
        "p99_ms": report.p99_ms,
        "ping_ms": median(pings or [0]),
        "worst_ping_ms": max(pings, default=0),
        "read": read,
        "written": written,
        "rest": rested,
        "disk_mb": container.disk_mb(),
        "heap_mb": container.heap_mb(),
        "bad": report.errors + report.missing,
    }


def run_part(server, part, rows, generator, options):
    """Yields each work with its figures."""
    keys = options.keys if part == "strings" else options.keys * 2 // 3
    # Redis has no limit: it shows what memory buys.
    limit = 0 if server.kind == "redis" else options.limit
    with tempfile.TemporaryDirectory(dir=options.dir) as scratch, Container(Path(scratch, "data"), limit) as container:
        arguments = shlex.split(OPTIONS[server.kind].format(port=container.port))
        container.spawn([*server.command, "--dir", container.directory, *arguments])
        if server.kind != "aryavarth":
            # If another server runs out of memory, that is a result.
            container.process.allow_exit()
        container.await_data()
        for row in rows:
            try:
                yield row.name, measure(container, generator, row, keys, options)
            except (Failed, OSError) as error:
                raise Failed(f"{error}; OOM kills: {container.oom_kills()}; {container.process.report()}") from error


def selected_rows(part, options):
    """The fills of a part run if any of its rows does."""
    chosen = [row for row in PARTS[part] if part in options.rows or row.work in options.rows]
    with_target = {target.work for target in TARGETS if target.bound_with_iops and options.then_iops}
    slow = [row._replace(is_slow=True) for row in chosen if row.work in with_target and not row.is_fill]
    return [row for row in PARTS[part] if row in chosen or (chosen and row.is_fill)] + slow


def summarize(rounds):
    """Medians, except that an error in any round counts."""
    return {name: (max if name == "bad" else median)(figures[name] for figures in rounds) for name in FIGURES}


def print_targets(medians, servers, has_iops):
    print_heading("server", "work", "figure", "value", "ratio to peer", "target", "met")
    for target in TARGETS + [it._replace(work=it.work + SLOW, bound=it.bound_with_iops) for it in TARGETS]:
        of_work = medians.get(target.work, {})
        measured = [server for server in servers if server.label in of_work]
        peer = next((server for server in measured if server.kind == target.peer), None)
        unit = of_work[peer.label][target.figure] if peer else None if target.peer else 1
        bound = target.bound_with_iops if has_iops else target.bound
        is_minimum = target.figure == "rate"
        wanted = f"{'≥' if is_minimum else '≤'} {bound}" + (f" × {target.peer}" if target.peer else "") if bound else ""
        for label in (server.label for server in measured if server.kind == "aryavarth"):
            number, ratio, verdict = of_work[label][target.figure], "", ""
            if unit and peer:
                ratio = f"{number / unit:.2f} × {peer.label}"
            if unit and bound:
                verdict = "yes" if (number >= bound * unit if is_minimum else number <= bound * unit) else "**no**"
            if of_work[label]["bad"]:
                verdict = "**errors**"
            print_row(label, target.work, FIGURES[target.figure][0], shown(target.figure, number), ratio, wanted, verdict)


def parse_server(text):
    name, _, command = text.partition("=")
    label, _, kind = name.rpartition(":")
    if kind not in OPTIONS or not command:
        raise argparse.ArgumentTypeError(f"expected [LABEL:]KIND=COMMAND, where KIND is one of {', '.join(OPTIONS)}")
    return Server(label or kind, kind, shlex.split(command))


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("servers", nargs="+", type=parse_server, metavar="[LABEL:]KIND=COMMAND", help=f"kinds: {', '.join(OPTIONS)}")
    add("--limit", type=int, default=256, metavar="MB", help="memory of each server but Redis; 0 for no limit")
    add("--iops", type=int, help="limit of disk reads a second, after the fills")
    add("--then-iops", type=int, metavar="IOPS", help="in the end, repeats rows with this limit, on the same data")
    add("--keys", type=int, default=3_000_000, help="strings; each type of collection has two thirds as many elements")
    add("--value-bytes", type=int, default=0, help="length of strings; 0 for sessions of about 500 bytes")
    add("--rows", type=lambda text: text.split(","), default=",".join(PARTS), help="names of rows or parts")
    add("--rounds", type=int, default=1, help="repetitions, each with new servers; the summary has medians")
    add("--runs", type=int, default=1, help="repetitions of a row on the same server; the table has medians")
    add("--seconds", type=float, default=8, help="duration of a row")
    add("--warm", type=float, default=8, metavar="S", help="warm-up before get-zipf and get-hot")
    add("--rest", type=float, default=3, metavar="S", help="longest wait for background work after a fill")
    add("--fill-timeout", type=float, default=240, metavar="S", help="what a fill has not written by then is an error")
    add("--dir", help="where the data goes, instead of the temporary directory")
    add("--out", type=Path, metavar="FILE", help="writes the figures of all rounds as JSON")
    options = parser.parse_args()
    if unknown := set(options.rows) - {*PARTS, *(row.work for rows in PARTS.values() for row in rows)}:
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    if len({server.label for server in options.servers}) < len(options.servers):
        parser.error("servers of the same kind need labels")
    return options


def main():
    options = parse_options()
    parts = {part: rows for part in PARTS if (rows := selected_rows(part, options))}
    headings = ["server", "work", *(heading for heading, _ in FIGURES.values())]
    results, failures = {}, []
    print_heading(*headings)
    with tempfile.TemporaryDirectory() as tools:
        generator = Generator(tools, options.value_bytes)
        for part, rows in list(parts.items()) * options.rounds:
            for server in options.servers:
                try:
                    for work, figures in run_part(server, part, rows, generator, options):
                        results.setdefault(work, {}).setdefault(server.label, []).append(figures)
                        print_figures(server.label, work, figures)
                except Failed as error:
                    failures.append(f"{server.label}, {part}: {error}")
                    print_row(server.label, part, "failed")
    if options.out:
        options.out.write_text(json.dumps(results, indent=1))
    medians = {work: {label: summarize(rounds) for label, rounds in of.items()} for work, of in results.items()}
    if options.rounds > 1:
        print(f"\nMedians of {options.rounds} rounds:")
        print_heading(*headings)
        for work, of_work in medians.items():
            for label, figures in of_work.items():
                print_figures(label, work, figures)
    print_targets(medians, options.servers, bool(options.iops))
    sys.exit("\n".join(failures) or None)


if __name__ == "__main__":
    main()
