#!/usr/bin/env python3
"""Rehearses a move from a real Redis and back, under constant writes, with cut connections and restarts.

    rehearse.py target/release [--redis PROGRAM] [--source single|sentinel|cluster] [--target single|replicated|sharded]

The directory has `aryavarth` and `aryavarth-server`. There is no way back from a sharded cluster or to a Redis Cluster.
The exit code is 1 if content, types or lifetimes differ after a switch.
"""

import argparse
import binascii
import contextlib
import itertools
import json
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from compare import Failed, Server, free_port
from follow import LOCAL, READS, ask, plain, without_local

LIBRARY = b"#!lua name=numbers\nredis.register_function('one', function() return 1 end)"
CREATE = [
    "SET ? value-#", "RPUSH ? a b #", "SADD ? a b #", "HSET ? a 1 b #", "ZADD ? 1 a # b", "XADD ? * a #",
]
CHANGE = [
    "APPEND ? +", "LPUSH ? #", "SADD ? #", "HINCRBY ? a #", "ZINCRBY ? # a", "XADD ? MAXLEN 5 * a #",
]
AT_ONCE = 500


def words(line, key=b"", number=0):
    return [key if word == "?" else word.replace("#", str(number)).encode() for word in line.split()]


def await_that(what, condition, seconds=120):
    deadline = time.time() + seconds
    while not condition():
        if time.time() > deadline:
            raise Failed(f"timeout: {what}")
        time.sleep(0.02)


def info(server, section="replication"):
    server.connect()
    lines = ask(server, f"INFO {section}").decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def connection(server):
    """Another connection to a server."""
    other = object.__new__(Server)
    other.__dict__.update(server.__dict__)
    other.connect()
    return other


class Site:
    """The servers of one side."""

    def __init__(self, directory, at_end, options):
        # Redis 6 has no `PEXPIRETIME`, so the comparison only checks that a key expires.
        self.deadline, self.is_old = ("TTL ?" if options.is_old else "PEXPIRETIME ?"), options.is_old
        self.directory, self.at_end, self.servers, self.is_cluster = directory, at_end, [], False

    def add(self, *arguments):
        server = Server(self.directory.with_name(f"{self.directory.name}-{free_port()}"), *arguments)
        self.at_end.callback(server.stop, signal.SIGKILL)
        return server

    def masters(self):
        """Connections to the servers that take writes, with their ranges of slots."""
        if not self.is_cluster:
            return [(connection(next(it for it in self.servers if info(it)["role"] == "master")), range(16384))]
        ports = {server.port: connection(server) for server in self.servers}
        slots = ask(next(iter(ports.values())), "CLUSTER SLOTS")
        return [(ports[int(node[1])], range(int(first), int(last) + 1)) for first, last, node, *_ in slots]

    def contents(self, databases):
        found = {}
        for server, database in itertools.product({server for server, _ in self.masters()}, databases):
            ask(server, f"SELECT {database}")
            keys = ask(server, "KEYS *")
            if not isinstance(keys, list):
                raise Failed(f"KEYS at {server.arguments[0]}: {keys}")
            for at in range(0, len(keys), AT_ONCE):
                part = keys[at:at + AT_ONCE]
                each = lambda lines: map(plain, server.call(*map(words, lines, part), [b"PING"]))
                kinds = list(each(["TYPE ?"] * len(part)))[:-1]
                values, deadlines = each(READS.get(kind, "PING") for kind in kinds), each([self.deadline] * len(part))
                for key, kind, value, deadline in zip(part, kinds, values, deadlines):
                    if kind in (b"set", b"hash"):
                        value = sorted(value if kind == b"set" else zip(value[::2], value[1::2]))
                    if self.is_old:
                        deadline = int(deadline) > 0
                        value = value[value.index(b"entries") + 1] if kind == b"stream" else value
                    found[database, key] = (kind, deadline, without_local(value))
            found["functions"] = self.is_old or ask(server, "FUNCTION LIST WITHCODE")
        return found


def start_source(options, site):
    redis = [options.redis, "--save", "", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "64mb"]
    if options.source == "cluster":
        buses = [free_port() for _ in range(4)]
        site.servers = [site.add(*redis, "--cluster-enabled", "yes", "--cluster-port", str(bus)) for bus in buses]
        site.is_cluster = True
        for server, slots in zip(site.servers, ["0 5000", "5001 11000", "11001 16383"]):
            ask(server, f"CLUSTER ADDSLOTSRANGE {slots}")
            ask(server, f"CLUSTER MEET 127.0.0.1 {site.servers[3].port} {buses[3]}")
        replicate = f"CLUSTER REPLICATE {ask(site.servers[0], 'CLUSTER MYID').decode()}"
        await_that("a replica", lambda: ask(site.servers[3], replicate) == b"OK")
        await_that("a cluster", lambda: all(b"state:ok" in ask(it, "CLUSTER INFO") for it in site.servers))
        return site.servers[1]
    site.servers = [site.add(*redis)]
    if options.source == "single":
        return site.servers[0]
    site.servers.append(site.add(*redis, "--replicaof", "127.0.0.1", str(site.servers[0].port)))
    await_that("a replica", lambda: info(site.servers[1])["master_link_status"] == "up")
    settings = site.directory.with_suffix(".conf")
    settings.write_text(f"sentinel monitor old 127.0.0.1 {site.servers[0].port} 1\n")
    return site.add(options.redis, settings, "--sentinel")


def start_target(options, site):
    ours = [options.programs / "aryavarth-server", "--admin-address", ""]
    ours += ["--replica-format", "redis-6"] * options.is_old
    if options.target == "single":
        site.servers = [site.add(*ours)]
        return
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    site.is_cluster = options.target == "sharded"
    for peer in peers:
        start = ["--init"] if peer == peers[0] else ["--join", peers[0]]
        site.servers.append(site.add(*ours, "--cluster" if site.is_cluster else "--replicated", "--peer-addr", peer, *start))
    await_that("three nodes", lambda: info(site.servers[0], "all").get("connected_slaves") == "2")


class Writer(threading.Thread):
    """Changes random keys at the masters of a site, also while they refuse that."""

    def __init__(self, site, options, databases):
        super().__init__(daemon=True)
        self.site, self.keys, self.databases = site, options.keys, databases
        self.must_end, self.acknowledged = False, 0

    def send(self, masters, database, commands):
        for server, slots in masters:
            own = [command for command in commands if binascii.crc_hqx(command[1], 0) % 16384 in slots]
            replies = server.call(words(f"SELECT {database}"), *own, [b"PING"])[1:-1]
            self.acknowledged += sum(kind in "+:$" for kind, _ in replies)
            if any(kind in ("-", "no reply") for kind, _ in replies):
                return False
        return True

    def fill(self):
        masters = self.site.masters()
        for server, _ in masters:
            server.call([b"FUNCTION", b"LOAD", LIBRARY])
        for first in range(0, self.keys, AT_ONCE):
            numbers = range(first, first + AT_ONCE)
            commands = [words(CREATE[number % 6], b"key:%d" % number, number) for number in numbers]
            commands += [words("EXPIRE ? 36#", b"key:%d" % number, number) for number in numbers[10::5]]
            assert self.send(masters, self.database(first), commands)
        for kind, line in enumerate(CHANGE[1:5]):
            assert self.send(masters, 0, [words(line, b"large:%d" % kind, number) for number in range(5000)])

    def database(self, number):
        return self.databases[number // AT_ONCE % len(self.databases)]

    def run(self):
        masters = None
        while not self.must_end:
            first = random.randrange(0, self.keys, AT_ONCE)
            numbers = random.sample(range(first, first + AT_ONCE), 20)
            commands = [words(CHANGE[number % 6], b"key:%d" % number, number) for number in numbers]
            commands += [words(random.choice(["DEL ?", "PERSIST ?", "EXPIRE ? 7200"]), commands[0][1])]
            with contextlib.suppress(Exception):  # a server that restarts
                masters = masters or self.site.masters()
                if self.send(masters, self.database(first), commands):
                    time.sleep(0.005)
                    continue
            masters = None
            time.sleep(0.05)

    def end(self):
        self.must_end = True
        self.join()


def migrate(options, site, *arguments):
    """Repeats the command while nodes restart. Returns its last line."""
    command = [options.programs / "aryavarth", "--json", "migrate", *arguments, "--to", f"127.0.0.1:{site.servers[-1].port}"]
    for _ in range(20):
        done = subprocess.run(command, capture_output=True, text=True, timeout=300)
        if done.returncode == 0:
            return json.loads(done.stdout.splitlines()[-1])
        print("  again after:", done.stderr.strip()[-200:])
        time.sleep(1)
    raise Failed("migrate does not succeed")


def restart(server):
    server.stop(signal.SIGKILL)
    server.start()


def disturb_source(options, source, named):
    if options.source == "single":
        ask(connection(named), "SAVE")
        return restart(named)
    replica = source.servers[-1]
    asked, failover = (named, "SENTINEL FAILOVER old") if options.source == "sentinel" else (replica, "CLUSTER FAILOVER")
    await_that("a failover", lambda: ask(connection(asked), failover) == b"OK")
    await_that("a new master", lambda: info(source.servers[0])["role"] == "slave")


def compare(what, wanted, found):
    different = [key for key in wanted.keys() | found.keys() if wanted.get(key) != found.get(key)]
    for key in different[:3]:
        print(f"{key}\n  wanted: {wanted.get(key)}\n  found:  {found.get(key)}"[:1000], flush=True)
    if different:
        raise Failed(f"{what}: {len(different)} keys differ")
    print(f"{what}: {len(wanted) - 1} keys are equal")


def move_in(options, source, named, target, databases):
    writer, url = Writer(source, options, databases), f"redis://127.0.0.1:{named.port}"
    writer.fill()
    writer.start()
    cut = lambda: [ask(server, "CLIENT KILL TYPE replica") for server, _ in source.masters()]
    steps = {
        "first snapshot": lambda: None,
        "cut connections": cut,
        "restart or failover of the source": lambda: disturb_source(options, source, named),
        "restart of the target": lambda: [restart(server) for server in target.servers],
    }
    for name, step in steps.items():
        begun = time.time()
        step()
        migrate(options, target, url)
        snapshots = sum(it.log.read_text().count("snapshot loaded") for it in target.servers)
        print(f"{name}: caught up after {time.time() - begun:.1f} s; {snapshots} snapshots so far")
    print(f"switched after {writer.acknowledged} writes, with a pause of {migrate(options, target, 'finish')['pause_ms']} ms")
    writer.end()
    compare("moved in", source.contents(databases), target.contents(databases))


def move_back(options, old, target, databases):
    writer = Writer(target, options, databases)
    writer.start()
    follow = lambda: ask(old, f"REPLICAOF 127.0.0.1 {target.servers[0].port}")
    steps = [lambda: None, lambda: ask(old, "CLIENT KILL TYPE master"), lambda: restart(old), lambda: restart(target.servers[0])]
    for step in steps:
        step()
        follow()
        time.sleep(1)
        await_that("the Redis follows", lambda: info(old)["master_link_status"] == "up")
    (leader, _), begun, replicas = target.masters()[0], time.time(), len(target.servers)
    ask(leader, "CONFIG SET min-replicas-to-write 9999")
    assert ask(leader, f"WAIT {replicas} 30000") == b"%d" % replicas
    ask(old, "REPLICAOF NO ONE")
    ask(old, "CONFIG SET min-replicas-to-write 0")
    print(f"switched back after {writer.acknowledged} writes, with a pause of {(time.time() - begun) * 1000:.0f} ms")
    writer.end()
    ask(leader, "CONFIG SET min-replicas-to-write 0")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--redis", default="redis-server", help="its program, or that of Valkey")
    parser.add_argument("--source", choices=["single", "sentinel", "cluster"], default="single")
    parser.add_argument("--target", choices=["single", "replicated", "sharded"], default="single")
    parser.add_argument("--keys", type=int, default=200_000)
    options = parser.parse_args()
    options.is_old = b" v=6." in subprocess.check_output([options.redis, "--version"])
    LOCAL.update([b"entries-read", b"consumers"])
    databases = [0] if options.source == "cluster" else [0, 1, 5]
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as at_end:
        source, target = Site(Path(directory, "old"), at_end, options), Site(Path(directory, "new"), at_end, options)
        try:
            named = start_source(options, source)
            start_target(options, target)
            move_in(options, source, named, target, databases)
            if options.source == "single" and options.target != "sharded":
                move_back(options, named, target, databases)
                compare("moved back", target.contents(databases), source.contents(databases))
        except Failed as failure:
            logs = [server.log.read_text(errors="replace")[-1500:] for server in target.servers]
            sys.exit("\n".join([*logs, str(failure)]))


if __name__ == "__main__":
    main()
