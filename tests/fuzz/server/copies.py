"""Checks that whatever the servers have accepted can be copied in each way, and that each copy has the same data.

The copies go to one further server, which lives as long as the run. Only the load of an RDB file, and a
restore to a directory, need a new process.
"""

import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from contents import ask_all, difference, keys_by_database, read_contents
from processes import Process
from resp import Connection, ErrorReply
from servers import LIMITS, MAX_WAIT, Finding

# The copies build no search indexes, which would take most of the time. Their definitions are still compared.
SETTINGS = {"bind": "127.0.0.1", "admin-address": "", "io-threads": 1, "durability": "os", "search-indexing": "no"}
# Keys and fields that expire within so many milliseconds are not compared, because they may do so between two reads.
EXPIRY_MARGIN = 3_600_000
# A longer value is copied once and then deleted, so that it does not slow down all later episodes.
MAX_KEPT_BYTES = 10_000
# A few commands create a Bloom filter of hundreds of MiB, which no server can read within the limits of the fuzzer.
MAX_FILTER_BYTES = 8 << 20


class Copies:
    def __init__(self, servers, folder, rdb_checker):
        """`rdb_checker` is the path of Redis' `redis-check-rdb`, or None."""
        self.servers, self.folder, self.rdb_checker = servers, folder / "copies", rdb_checker
        self.program = servers.programs / "aryavarth"
        self.source, self.target, self.count = servers.nodes[0], None, 0

    def check(self):
        """Raises a `Finding` if a copy fails or differs."""
        self.target = self.target or self.servers.add_spare("target", SETTINGS)
        self.count += 1
        # A client must be able to read the longest value.
        self.limit_clients("128mb")
        with Connection(self.source.address, MAX_WAIT) as source:
            self.delete_keys(source, lambda size, kind: kind == b"MBbloom--" and size > MAX_FILTER_BYTES)
            horizon = int(time.time() * 1000) + EXPIRY_MARGIN
            expected = self.read(self.source, horizon)
            while finding := self.copy_in_each_way(expected, horizon):
                # A command whose reply was not awaited, or an eviction, may have changed the original meanwhile.
                before, expected = expected, self.read(self.source, horizon)
                if before == expected:
                    raise finding
            self.delete_keys(source, lambda size, _: size > MAX_KEPT_BYTES)
        self.limit_clients(f"{LIMITS['maxmemory-clients'][0]}mb")

    def copy_in_each_way(self, expected, horizon):
        """Returns the first finding, or None."""
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir()

        def attempt(*ways):
            for way in ways:
                try:
                    if text := difference(expected, way(horizon)):
                        return Finding(way.__name__.replace("_", " "), text)
                except ErrorReply as error:
                    return Finding(way.__name__.replace("_", " "), str(error))
            return None

        # A sharded cluster has no replicas that follow it as they would a Redis.
        ways = [self.backup_and_restore, self.export_and_import] + [self.full_sync] * (self.servers.topology != "sharded")
        with ThreadPoolExecutor() as threads:
            loaded = threads.submit(attempt, self.save_and_load)
            return attempt(*ways) or loaded.result()

    def backup_and_restore(self, horizon):
        self.run(self.source, "backup", self.folder / "backup")
        if self.count % 3 == 0:
            restore = ["restore", self.folder / "backup"]
            return self.read_new_server("restored", lambda store: self.execute("restore", self.program, "--dir", store, *restore), horizon)
        self.run(self.target, "restore", self.folder / "backup", "--replace")
        return self.read(self.target, horizon)

    def save_and_load(self, horizon):
        file = self.folder / "dump.rdb"
        if len(self.servers.nodes) == 1:
            self.servers.wait_for("save", self.save)
            shutil.copy(self.source.folder / "store/dump.rdb", file)
        else:
            # The nodes of a cluster write no RDB files unless they have save points.
            self.run(self.source, "export", file)
        if self.rdb_checker:
            self.execute("redis-check-rdb", self.rdb_checker, file)
        return self.read_new_server("loader", lambda store: shutil.copy(file, store), horizon)

    def read_new_server(self, name, fill, horizon):
        node = self.servers.add_spare(name, SETTINGS, fill)
        contents = self.read(node, horizon)
        self.servers.remove_spare(node)
        return contents

    def save(self):
        with Connection(self.source.address, MAX_WAIT) as connection:
            try:
                return connection.ask("SAVE")
            except ErrorReply as error:
                if "in progress" not in str(error):
                    raise Finding("save", str(error)) from error
        return None

    def export_and_import(self, horizon):
        self.run(self.source, "export", self.folder / "all.jsonl")
        self.empty_target()
        self.run(self.target, "import", self.folder / "all.jsonl")
        return self.read(self.target, horizon)

    def full_sync(self, horizon):
        self.empty_target()
        log_start = self.target.process.log.stat().st_size

        def is_synced():
            for line in self.target.process.log.read_bytes()[log_start:].splitlines():
                if b"lost the connection to the replication source" in line:
                    raise Finding("full sync", line.decode(errors="replace"))
            return "master_link_status:up" in self.servers.ask(self.target, "INFO", "replication")

        self.servers.ask(self.target, "REPLICAOF", *self.source.address)
        self.servers.wait_for("full sync", is_synced)
        self.servers.ask(self.target, "REPLICAOF", "NO", "ONE")
        return self.read(self.target, horizon)

    def empty_target(self):
        """Empties the target, so that data from the previous copy cannot hide a loss in the next one."""
        with Connection(self.target.address, MAX_WAIT) as target:
            (indexes,) = ask_all(target, [["FT._LIST"]])
            ask_all(target, [*(["FT.DROPINDEX", name] for name in indexes), ["FUNCTION", "FLUSH"], ["FLUSHALL"]])

    def read(self, node, horizon):
        with Connection(node.address, MAX_WAIT) as connection:
            # CI sets this variable to prove that a loss is noticed.
            if node is self.target and "PLANTED_LOSS" in os.environ:
                connection.ask("DEL", *(f"extreme:{{extreme}}{number}" for number in range(10)))
            try:
                return read_contents(connection, horizon)
            except ErrorReply as error:
                raise Finding("unreadable key", f"{node.folder.name}: {error}") from error

    def limit_clients(self, size):
        for node in self.servers.nodes:
            self.servers.ask(node, "CONFIG", "SET", "maxmemory-clients", size)

    @staticmethod
    def delete_keys(connection, is_unwanted):
        """Deletes the keys for whose size in bytes and type the function returns true."""
        for _, keys in keys_by_database(connection):
            types = ask_all(connection, [["TYPE", key] for key in keys])
            measure = {b"string": lambda key: ["STRLEN", key], b"MBbloom--": lambda key: ["BF.INFO", key, "SIZE"]}
            sizes = ask_all(connection, [measure.get(kind, lambda key: ["MEMORY", "USAGE", key])(key) for key, kind in zip(keys, types)])
            sizes = [size[0] if isinstance(size, list) else size or 0 for size in sizes]
            ask_all(connection, [["DEL", key] for key, size, kind in zip(keys, sizes, types) if is_unwanted(size, kind)])

    def run(self, node, command, *arguments):
        self.execute(command, self.program, "--addr", "{}:{}".format(*node.address), command, *arguments)

    def execute(self, name, *arguments):
        with Process(arguments, self.folder / f"{name}-{time.monotonic_ns()}.log") as process:
            try:
                process.wait(MAX_WAIT)
            except subprocess.TimeoutExpired as error:
                process.kill()
                raise Finding("hang", f"{name} did not end") from error
        self.servers.check()
        if process.returncode != 0:
            raise Finding(name, process.report())
