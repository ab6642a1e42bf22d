#!/usr/bin/env python3
"""Sends the random commands of compare.py to aryavarth-server while a Redis follows it, and compares their data.

    follow.py target/debug/aryavarth-server [--redis PROGRAM] [--inward | --replicated] [--changes]

Some sequences end with a cut connection, or with a new snapshot. The exit code is 1 if the data differs, if the replica
has refused a command, or if it has needed a snapshot that was not asked for.
"""

import argparse
import contextlib
import itertools
import re
import sys
import tempfile
import time
from pathlib import Path

from compare import FAMILIES, Generator, Server, free_port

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
# Only newer releases of Redis have these.
LOCAL |= {b"idmp-duration", b"idmp-maxsize", b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates", b"nacked-count"}
# In the log of a replica: Redis, Valkey, this server.
SNAPSHOT = "Full resync from (?:master|primary)|loading the snapshot of a Redis"
CONTINUED = "Successful partial resynchronization|following again"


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
            if kind == b"string" and re.match(rb"(?s)HY|..LL", value):
                value = value[:8] + value[16:]  # only Redis caches the count of a HyperLogLog in its header
            elif kind == b"set":
                value = sorted(value)
            elif kind == b"hash":
                value = sorted(zip(value[::2], value[1::2]))
            elif kind == b"zset":
                value = list(zip(value[::2], map(float, value[1::2])))
            found[database, key] = (ask(server, "PEXPIRETIME ?", key), without_local(value))
    return found


def copy_changes(source, copy, position):
    """Applies the change stream to a Redis that follows nothing. Returns the next position."""
    while True:
        page = ask(source, "CHANGES ?", position)
        if not isinstance(page, list):
            sys.exit(f"CHANGES {position}: {page}")
        for change in page[5]:
            kind, reply = copy.call([b"SELECT", change[5]], change[9])[1]
            if kind == "-":
                sys.exit(f"{change[9]}: {reply}")
        position = page[1]
        if page[3] == b"0":
            return position


def await_writes(source, replica):
    while b"master_link_status:up" not in ask(replica, "INFO replication") or ask(source, "WAIT 1 1000") != b"1":
        time.sleep(0.05)


def start(options, directory, at_end):
    """The source and the replica."""
    ours = [options.server, "--admin-address", ""]
    theirs = [options.redis, "--save", "", "--repl-diskless-sync-delay", "0"]
    if options.replicated:
        ours += ["--replicated", "--init", "--peer-addr", f"127.0.0.1:{free_port()}"]
    if options.changes:
        ours += ["--changes-keep", "1h"]
    first, second = (theirs, ours) if options.inward else (ours, theirs)
    source = Server(directory / "source", *first)
    at_end.callback(source.stop)
    replica = Server(directory / "replica", *second)
    at_end.callback(replica.stop)
    ask(replica, f"REPLICAOF 127.0.0.1 {source.port}")
    copy = Server(directory / "copy", *theirs)
    at_end.callback(copy.stop)
    return source, replica, copy


def compare(options, source, replica, copy):
    end, snapshots, sent, keys = time.time() + options.seconds, 1, 0, 0
    position = b"0"
    await_writes(source, replica)
    for seed in itertools.count(options.first):
        if time.time() > end:
            break
        generator = Generator(FAMILIES[seed % len(FAMILIES)], seed)
        ask(source, f"CONFIG SET durability {generator.durability}")
        ask(source, "FLUSHALL" if seed % 3 == 0 else "PING")
        ask(source, "SELECT 0")
        commands = [command for step in generator.steps() for command in step if command[0][:1] != b"*"]
        if seed % 20 == 9:
            ask(source, "CLIENT KILL TYPE replica") if options.inward else ask(replica, "CLIENT KILL TYPE master")
        for at in range(0, len(commands), generator.pipeline):
            source.call(*commands[at:at + generator.pipeline])
        if seed % 20 == 19:
            ask(replica, "REPLICAOF NO ONE")
            ask(replica, f"REPLICAOF 127.0.0.1 {source.port}")
            snapshots += 1
        time.sleep(0.01)  # for keys that expire after a millisecond
        wanted = contents(source)
        ask(source, "PUBLISH compared 1")  # `WAIT` is only for what its client has sent to replicas
        await_writes(source, replica)
        copies = {"replica": contents(replica)}
        if options.changes:
            position = copy_changes(replica if options.inward else source, copy, position)
            copies["changes"] = contents(copy)
        for name, found in copies.items():
            for key in wanted.keys() | found.keys():
                if wanted.get(key) != found.get(key):
                    sys.exit(f"seed {seed}: {key}\n  source:  {wanted.get(key)}\n  {name}: {found.get(key)}")
        log = replica.log.read_text(errors="replace")
        if "CRITICAL" in log or len(re.findall(SNAPSHOT, log)) > snapshots:
            sys.exit(f"seed {seed}:\n" + "\n".join(line for line in log.splitlines() if re.search(f"CRITICAL|{SNAPSHOT}", line)))
        sent, keys = sent + len(commands), keys + len(wanted)
    continued = len(re.findall(CONTINUED, log))
    print(f"equal: {sent} commands, {keys} values compared, {snapshots} snapshots, continued {continued} times")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server")
    parser.add_argument("--redis", default="redis-server", help="its program, or that of Valkey")
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--changes", action="store_true", help="another Redis gets the change stream, and is compared too")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--inward", action="store_true", help="the Redis gets the commands, and this server follows it")
    mode.add_argument("--replicated", action="store_true", help="this server is a replicated one, with one node")
    options = parser.parse_args()
    if options.inward:
        # Redis does not send all changes of these, so its own replicas differ too.
        LOCAL.update([b"entries-read", b"consumers"])
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as at_end:
        compare(options, *start(options, Path(directory), at_end))


if __name__ == "__main__":
    main()
