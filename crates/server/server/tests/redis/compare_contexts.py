#!/usr/bin/env python3
"""Compares each command with Redis 8.8 in each context: alone, in MULTI and in scripts, on a single server and in a
cluster, and under the settings that change replies.

Whereas compare.py explores long random sequences, this script sends every row of commands.txt and context_commands.txt
once per context. Each case starts from the same small values on a new connection, and compares both the reply and the
keys afterwards. The script fails if context_differences.txt does not list a difference, if a listed one no longer
occurs, or if a command that both servers support has no row.
"""

import argparse
import collections
import contextlib
import re
import signal
import sys
import tempfile
from pathlib import Path

from compare import ALL_KEYS, COMMANDS, DONE, HERE, REPLY_TIMEOUT, ROOT, Generator, Server
from compare import encode, is_same, quoted, read_commands, shown, without
from processes import free_port, wait_for
from resp import Connection

ROWS = [
    (family, row)
    for commands in (COMMANDS, read_commands("context_commands.txt"))
    for family, rows in commands.items()
    for row in rows
]
NOT_SENT = {
    "bgrewriteaof bgsave cluster|meet config|rewrite replicaof shutdown slaveof": "they would affect later cases",
    "monitor psync quit sync": "they end the exchange of requests and replies",
    "module|load module|loadex module|unload": "modules cannot be loaded",
    "pfselftest": "it is slow",
}
VALUES = {
    "string": "SET key 12",
    "bit": "SET key bits",
    "list": "RPUSH key 3 1 2 10",
    "set": "SADD key 1 2 3 10",
    "sorted-set": "ZADD key 1 a 2 b 3 c 4 1",
    "lexical-set": "ZADD key 0 a 0 b 0 c",
    "hash": "HSET key a 1 b 2 c x 1 y",
    "stream": "XADD key 1-1 a 1; XADD key 1-2 a 2; XADD key 2-0 a 3; XGROUP CREATE key g1 0; "
    "XREADGROUP GROUP g1 c1 COUNT 2 STREAMS key >",
    "geo": "GEOADD key 13 38 a 15 37 b 12 35 c",
    "hyperloglog": "PFADD key a b c",
}
READS = "PTTL key; GET key; LRANGE key 0 -1; SMEMBERS key; ZRANGE key 0 -1 WITHSCORES; HGETALL key; XRANGE key - +"
# XINFO reports times, and has the other fields only if a stream uses them (see differences.txt).
comparable = without(*b"""idle inactive nacked-count idmp-duration idmp-maxsize pids-tracked iids-tracked iids-added
    iids-duplicates""".split())
LIBRARY = b"#!lua name=echo\nredis.register_function('echo', function(keys) return keys end)"
CALL = b"return redis.pcall(unpack(ARGV))"
# Each form turns a command and its keys into requests.
FORMS = {
    "alone": lambda command, keys: [command],
    "multi": lambda command, keys: [[b"MULTI"], command, [b"EXEC"]],
    "script": lambda command, keys: [[b"EVAL", CALL, len(keys), *keys, *command]],
    "read-only-script": lambda command, keys: [[b"EVAL_RO", CALL, len(keys), *keys, *command]],
}

# `settings` apply throughout. `restrictions` would prevent the creation of values, so they apply only to the command.
Setup = collections.namedtuple(
    "Setup", "settings restrictions greeting role tag", defaults=({}, {}, "HELLO 2", "single", b"{t}")
)
ENCODINGS = """hash-max-listpack-entries hash-max-listpack-value list-max-listpack-size set-max-intset-entries
    set-max-listpack-entries set-max-listpack-value zset-max-listpack-entries zset-max-listpack-value
    hll-sparse-max-bytes stream-node-max-entries""".split()
SETUPS = {
    "default": Setup(),
    "resp3": Setup(greeting="HELLO 3"),
    "cluster": Setup(role="cluster"),
    "cross-slot": Setup(role="cluster", tag=b""),
    "encodings": Setup(settings=dict.fromkeys(ENCODINGS, 1)),
    "lfu": Setup(settings={"maxmemory-policy": "allkeys-lfu", "maxmemory": "1gb"}),
    "events": Setup(settings={"notify-keyspace-events": "KA"}),
    "replica": Setup(role="replica"),
    "stale-replica": Setup(role="replica", settings={"replica-serve-stale-data": "no"}),
    "acl": Setup(greeting="AUTH reader x"),
    "out-of-memory": Setup(restrictions={"maxmemory": 1}),
    "too-few-replicas": Setup(restrictions={"min-replicas-to-write": 1}),
}


def requests(text, key=None):
    return [[key if word == "key" else word.encode() for word in line.split()] for line in text.split(";")]


def start(options, setup, at_end):
    """Starts Aryavarth and Redis. A replica is empty, and its primary is unreachable."""
    directory = Path(at_end.enter_context(tempfile.TemporaryDirectory(prefix="compare-", dir="/dev/shm")))
    ours = [options.server, "--admin-address", ""]
    theirs = [options.redis, "--save", "", "--locale-collate", "C"]
    if setup.role == "cluster":
        ours += ["--cluster", "--init", "--shards", "2", "--peer-addr", f"127.0.0.1:{free_port()}"]
        theirs += ["--cluster-enabled", "yes", "--cluster-port", str(free_port())]
    servers = []
    for name, arguments in (("aryavarth", ours), ("redis", theirs)):
        servers.append(Server(directory / name, *arguments, "--enable-debug-command", "yes"))
        at_end.callback(servers[-1].stop)
    if setup.role == "cluster":
        servers[1].connection.ask("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for server in servers:
        wait_for("the server accepts writes", lambda: server.call([b"SET", b"k", b"v"]) == DONE, server.process)
        server.connection.ask(*"ACL SETUSER reader on nopass +@all %R~{t}*".split())
        for name, value in setup.settings.items():
            server.connection.ask("CONFIG", "SET", name, value)
        if setup.role == "replica":
            server.connection.ask("FLUSHALL")
            server.connection.ask("REPLICAOF", "127.0.0.1", 1)
    return servers


def unsent_commands(servers):
    ours, theirs = (set(server.connection.ask("COMMAND", "LIST")) for server in servers)
    sent = {"|".join(map(str, row[0][:words])).lower() for _, row in ROWS for words in (1, 2)}
    return sorted((ours & theirs) - sent - set(" ".join(NOT_SENT).split()))


def prepare(server, setup, command, keys):
    # The first two keys are the targets of SORT's patterns.
    names = ["string:1", "hash:2", *(key[len(setup.tag):].decode() for key in keys)]
    preparation = [[b"FLUSHALL"]]
    for name in dict.fromkeys(names):
        preparation += requests(VALUES[name.split(":")[0]], setup.tag + name.encode())
    if command[0].startswith((b"FCALL", b"FUNCTION")):
        preparation.append([b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY])
    preparation += [[b"CONFIG", b"SET", name, value] for name, value in setup.restrictions.items()]
    replies = server.call(*preparation)
    assert not any(kind in ("-", "no reply") for kind, _ in replies), replies
    if "maxmemory" in setup.restrictions:
        probe = [b"SET", b"absent", b"x", b"XX"]
        wait_for("the limit applies", lambda: server.call(probe)[0] == "-", server.process)


@contextlib.contextmanager
def recorded_events(server, setup):
    """Yields a list that receives the keyspace events of the block, if the setup enables them."""
    events = []
    if "notify-keyspace-events" not in setup.settings:
        yield events
        return
    with Connection(("127.0.0.1", server.port), REPLY_TIMEOUT) as subscriber:
        subscriber.ask("PSUBSCRIBE", "__keyspace*")
        yield events
        server.connection.ask("SET", "end", 1)
        while (event := subscriber.read()[1][2:])[0][1] != b"__keyspace@0__:end":
            events += event


def run(server, setup, form, command, keys):
    """Runs one case, and returns each request that is compared together with its reply."""
    if setup.role != "replica":
        prepare(server, setup, command, keys)
    sent = FORMS[form](command, keys)
    with recorded_events(server, setup) as events, Connection(("127.0.0.1", server.port), REPLY_TIMEOUT) as client:
        client.send(setup.greeting.split(), *sent)
        assert client.read()[0] != "-"
        replies = [client.read() for _ in sent]
    if form == "multi" and replies[-1][0] == "*" and len(replies[-1][1] or ()) == 1:
        replies[-1] = replies[-1][1][0]
    for name in setup.restrictions:
        server.connection.ask("CONFIG", "SET", name, 0)
    reads = [read for key in keys for read in requests(READS, key)]
    values = zip(reads, server.call(*reads) if reads else [])
    return [*((command, reply) for reply in replies), *values, ([b"events"], ("*", tuple(events)))]


def differences(servers, setup, form, seed):
    """Yields the command and a description of both replies for each row that differs."""
    for number, (family, row) in enumerate(ROWS):
        generator = Generator(family, f"{seed} {number}")
        words = encode(generator.expand(row, family))
        keys = [setup.tag + word for word in words if word in ALL_KEYS]
        command = [setup.tag + word if word in ALL_KEYS else word for word in words]
        for (request, ours), (_, theirs) in zip(*(run(server, setup, form, command, keys) for server in servers)):
            if family == "report" and request is command and ours[0] == theirs[0] != "-":
                continue
            if ours != theirs and not is_same(request, comparable(ours), comparable(theirs)):
                after = "" if request is command else f"then {request[0].decode()}: "
                yield " ".join(map(quoted, command)), f"{after}{shown(ours)} instead of {shown(theirs)}"
                break


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", default=ROOT / "target/debug/aryavarth-server", help="the binary to test")
    parser.add_argument("--redis", default="redis-server", help="the binary of Redis 8.8")
    parser.add_argument("--setup", choices=SETUPS, action="append", help="only this setup; may be repeated")
    parser.add_argument("--seed", type=int, default=0, help="selects the arguments of the commands")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    lines = (HERE / "context_differences.txt").read_text().splitlines()
    known = [line for line in lines if line and not line.startswith("#")]
    unseen = set() if options.setup or options.seed else set(known)
    problems = collections.defaultdict(list)
    cases = 0
    for name in options.setup or SETUPS:
        with contextlib.ExitStack() as at_end:
            servers = start(options, SETUPS[name], at_end)
            for command in unsent_commands(servers):
                problems[f"{command} has no row"].append(name)
            for form in FORMS:
                cases += len(ROWS)
                for command, replies in differences(servers, SETUPS[name], form, options.seed):
                    matches = {pattern for pattern in known if re.search(pattern, f"{name}/{form} {command}: {replies}")}
                    unseen -= matches
                    if not matches:
                        problems[f"{command}: {replies}"].append(f"{name}/{form}")
    for problem, contexts in problems.items():
        print(f"{problem}\n    in {' '.join(contexts)}")
    for pattern in sorted(unseen):
        print(f"listed, but not seen: {pattern}")
    print(f"{cases} cases, {len(problems)} unexpected differences")
    sys.exit(bool(problems or unseen))


if __name__ == "__main__":
    main()
