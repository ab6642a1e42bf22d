#!/usr/bin/env python3
"""Sends the random commands of compare.py to aryavarth-server while redis-server 7.0 follows it, and compares their data.

    follow.py target/debug/aryavarth-server [SECONDS [FIRST-SEED]]

Some sequences end with a cut connection, or with a new snapshot. The exit code is 1 if the data differs, if Redis
has refused a command, or if it has needed a snapshot that was not asked for.
"""

import contextlib
import itertools
import sys
import tempfile
import time
from pathlib import Path

from compare import FAMILIES, Generator, Server

READS = {
    b"string": "GET ?",
    b"list": "LRANGE ? 0 -1",
    b"set": "SMEMBERS ?",
    b"hash": "HGETALL ?",
    b"zset": "ZRANGE ? 0 -1 WITHSCORES",
    b"stream": "XINFO STREAM ? FULL COUNT 0",
}
# A replica does not get the first ones. Redis 7.0 computes the last two in another way.
LOCAL = {b"seen-time", b"active-time", b"radix-tree-keys", b"radix-tree-nodes", b"lag", b"recorded-first-entry-id"}


def ask(server, line, key=None):
    return plain(server.call([key if word == "?" else word.encode() for word in line.split()]))


def plain(reply):
    return [plain(part) for part in reply[1]] if isinstance(reply[1], tuple) else reply[1]


def without_local(value):
    if not isinstance(value, list):
        return value
    local = {at + step for at, part in enumerate(value) if isinstance(part, bytes) and part in LOCAL for step in (0, 1)}
    return [without_local(part) for at, part in enumerate(value) if at not in local]


def contents(server):
    found = {}
    for database in (0, 1):
        ask(server, f"SELECT {database}")
        for key in ask(server, "KEYS *"):
            kind = ask(server, "TYPE ?", key)
            value = ask(server, READS[kind], key)
            if kind == b"set":
                value = sorted(value)
            elif kind == b"hash":
                value = sorted(zip(value[::2], value[1::2]))
            elif kind == b"zset":
                value = list(zip(value[::2], map(float, value[1::2])))
            found[database, key] = (ask(server, "PEXPIRETIME ?", key), without_local(value))
    return found


def main(binary, seconds="60", first_seed="0"):
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as at_end:
        ours = Server(Path(directory) / "aryavarth", binary, "--admin-address", "")
        at_end.callback(ours.stop)
        theirs = Server(Path(directory) / "redis", "redis-server", "--save", "", "--replicaof", f"127.0.0.1 {ours.port}")
        at_end.callback(theirs.stop)
        end, snapshots, sent, keys = time.time() + float(seconds), 1, 0, 0
        for seed in itertools.count(int(first_seed)):
            if time.time() > end:
                break
            generator = Generator(FAMILIES[seed % len(FAMILIES)], seed)
            ask(ours, f"CONFIG SET durability {generator.durability}")
            ask(ours, "FLUSHALL" if seed % 3 == 0 else "PING")
            ask(ours, "SELECT 0")
            commands = [command for step in generator.steps() for command in step if command[0][:1] != b"*"]
            if seed % 20 == 9:
                ask(theirs, "CLIENT KILL TYPE master")
            for at in range(0, len(commands), generator.pipeline):
                ours.call(*commands[at:at + generator.pipeline])
            if seed % 20 == 19:
                ask(theirs, "REPLICAOF NO ONE")
                ask(theirs, f"REPLICAOF 127.0.0.1 {ours.port}")
                snapshots += 1
            time.sleep(0.01)  # for keys that expire after a millisecond
            while b"master_link_status:up" not in ask(theirs, "INFO replication") or ask(ours, "WAIT 1 1000") != b"1":
                time.sleep(0.05)
            wanted, found = contents(ours), contents(theirs)
            for key in wanted.keys() | found.keys():
                if wanted.get(key) != found.get(key):
                    sys.exit(f"seed {seed}: {key}\n  here:  {wanted.get(key)}\n  Redis: {found.get(key)}")
            log = theirs.log.read_text(errors="replace")
            if "CRITICAL" in log or log.count("Full resync from master") > snapshots:
                sys.exit(f"seed {seed}:\n{log[-2000:]}")
            sent, keys = sent + len(commands), keys + len(wanted)
        continued = log.count("Successful partial resynchronization")
        print(f"equal: {sent} commands, {keys} values compared, {snapshots} snapshots, continued {continued} times")


if __name__ == "__main__":
    main(*sys.argv[1:])
