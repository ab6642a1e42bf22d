"""Compares the library with other embedded stores by running `aryavarth-bench`."""

import json
import os
import re

from . import BENCH
from .connection import fail
from .table import Contestant, Figure, Table

KEYS = 1_000_000
LOGGED = "logs each write, does not sync"
INDEX = "index in memory, values in the page cache"
CACHE = "a cache of 256 MiB, and the page cache"
# The stores, keyed by their names in `aryavarth-bench`. The durability text describes the rows that do not sync.
STORES = {
    "aryavarth": Contestant("Aryavarth", LOGGED, INDEX),
    "aryavarth-ordered": Contestant("Aryavarth, ordered", LOGGED, INDEX),
    "rocksdb": Contestant("RocksDB", LOGGED, CACHE),
    "lmdb": Contestant("LMDB", "`MDB_NOSYNC`: a power cut can corrupt the file", "the page cache"),
    "redb": Contestant("redb", "`Durability::None`: a kill loses the writes since the last sync", CACHE),
    "fjall": Contestant("fjall", LOGGED, CACHE),
    "surrealkv": Contestant("SurrealKV", LOGGED, CACHE),
}
WITH_TRANSACTIONS = {"aryavarth", "aryavarth-ordered", "redb", "fjall"}
# The row of `aryavarth-bench`, its name for the figure, and the factor to our unit.
FIGURES = {
    Figure("load", "load in random order, 1 thread"): ("summary", "load_per_s", 1),
    Figure("get-1", "get, 1 thread"): ("summary", "get_1t_per_s", 1),
    Figure("get-2", "get, 2 threads"): ("summary", "get_2t_per_s", 1),
    Figure("ycsb-b", "95 % gets, 5 % sets (YCSB B), 2 threads"): ("summary", "ycsb_b_per_s", 1),
    Figure("ycsb-a", "half gets, half sets (YCSB A), 2 threads"): ("summary", "ycsb_a_per_s", 1),
    Figure("scan", "scan of 100 entries, 1 thread"): ("summary", "scan_per_s", 1),
    Figure("busy-scan", "scan of 100 entries, 2 threads, concurrent writer"): ("summary", "busy_scan_per_s", 1),
    Figure("busy-set", "set, 1 thread, concurrent scans"): ("summary", "sets_per_s", 1),
    Figure("synced-1", "synced set, 1 thread"): ("durable-1w", "ops_per_s", 1),
    Figure("synced-32", "synced set, 32 threads"): ("durable-32w", "ops_per_s", 1),
    Figure("transaction", "transaction on two keys, 1 thread"): ("transaction-1t", "ops_per_s", 1),
    Figure("synced-transaction", "synced transaction on two keys, 8 threads"): ("transaction-durable-8t", "ops_per_s", 1),
    Figure("open", "open after `kill -9`", "ms"): ("summary", "open_wall_ms", 1),
    Figure("heap", "memory per key, without the page cache", "B"): ("summary", "rss_anon_per_key", 1),
    Figure("disk", "disk space per key", "B"): ("summary", "space_amplification", 16 + 100),
}


def measure(workspace):
    keys = workspace.scaled(KEYS)
    lock = dict(re.findall(r'name = "(.*)"\nversion = "(.*)"', (BENCH / "Cargo.lock").read_text()))
    versions = [f"RocksDB {lock['librocksdb-sys'].partition('+')[2]}", f"LMDB through heed {lock['heed']}"]
    versions += [f"{STORES[crate].name} {lock[crate]}" for crate in ("redb", "fjall", "surrealkv")]
    text = f"{keys:,} keys of 16 B, values of 100 B, {workspace.seconds:g} s per run."
    table, runs = Table(list(STORES.values()), text, versions), []
    for order in workspace.turns(list(STORES)):
        runs += [(STORES[store], run_once(workspace, store, keys)) for store in order]
    for figure, (row, name, factor) in FIGURES.items():
        for contestant, rows in runs:
            # The default keyspace has no scans.
            if name in rows.get(row, ()):
                table.add(figure, contestant, rows[row][name] * factor)
    return table


def run_once(workspace, store, keys):
    """Benchmarks one store and returns the measurements for each row."""
    directory = workspace.fresh_directory()
    rows = ",".join({row for row, *_ in FIGURES.values() if store in WITH_TRANSACTIONS or not row.startswith("transaction")})
    options = f"--rows {rows} --stores {store} --keys {keys} --runs 1 --seconds {workspace.seconds} --limit 5 --settle 6"
    arguments = [workspace.tools.embedded, *options.split(), "--dir", directory, "--json", directory / "runs"]
    variables = {**os.environ, "LD_LIBRARY_PATH": str(workspace.tools.rocksdb_library)}
    workspace.output_of(workspace.start_client(arguments, env=variables), timeout=600)
    lines = [json.loads(line) for line in (directory / "runs").read_text().splitlines()]
    for line in lines:
        if "error" in line:
            fail(f"{store}, {line['row']}: {line['error']}")
    return {line["row"]: line["figures"] for line in lines}
