#!/usr/bin/env python3
"""Sends random commands to aryavarth-server and to redis-server 7.0, and compares the replies.

    compare.py                                   all types, for two minutes
    compare.py --type list --minutes 10
    compare.py --type list --seed 123            the sequence that an earlier run reported

Most commands of a sequence are about one type, and all use a few keys. The values are small, large, or near a size at
which their encoding changes. If a reply differs, the script removes commands as long as the difference remains, prints
the others, and ends with exit code 1.

    commands.txt ─▶ Generator ─▶ sequence ─┬▶ aryavarth-server ─┬▶ same? ─▶ shrink ─▶ report
                                           └▶ redis-server     ─┘

Needs Python 3.8 and redis-server; nothing else.
"""

import argparse
import collections
import contextlib
import os
import random
import re
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[5] / "tests/testkit/python"))
from processes import Failed, ServerProcess, free_port, wait_for  # noqa: E402
from resp import Connection  # noqa: E402

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[4]
KEYS = 3  # of each type
REPLY_TIMEOUT = 20  # seconds

# --- arguments -------------------------------------------------------------------------------

ODD_INTEGERS = """9223372036854775807 -9223372036854775808 9223372036854775808 2147483648 -2147483649 4294967296
    18446744073709551616 -0 +1 01 1.0 1e3 0x10 x""".split() + ["", " 1", "1 "]
ODD_FLOATS = """1e400 -1e400 nan -nan inf -inf +inf Infinity -0 -0.0 0x10 0x1p3 1e-400 .5 5. 1e +5 1e17 1e21 1e22
    1.7976931348623157e308 123456789012345678 3.0000000000000004 1_0 x""".split() + ["", " 1", "1 "]
# These may replace any argument. There is no zero, as it could make a command wait forever.
ODD = ["x", "-1", "1.5", " 1", "9223372036854775808", "nan", "COUNT", "LIMIT", "GET", "NX", "=", "*x"]
VALUES = ["", "a", "foo", "hello world", "12", "-7", "3.5", "z\0", "\xff\xfe", "a\r\nb", "9223372036854775807"]
VALUES += ["v" * length for length in (44, 45, 63, 64, 65, 2000)]
MEMBERS = ["a", "b", "c", "d", "e", "f", "1", "2", "3", "10", "-5"]

# The values of each argument in commands.txt: usual ones, and odd ones.
ARGUMENTS = {
    "all": ("1000000", None),
    "bit": ("0 1", "2 x"),
    "bound": ("0 1 2 3 (1 (2 -inf +inf -1 10 (0 100", ODD_FLOATS + ["(", "(inf", "(x", "[1"]),
    "by": ("string:* nosort hash:*->a x", None),
    "consumer": ("c1 c2", None),
    "count": ("1 2 3 5 100 0", "-1 -5 x 9223372036854775808"),
    "database": ("0 0 1", "16 -1 x"),
    "encoding": ("u8 i8 u4 i5 u1 i1 i64 u63 i16 u32 i33", "u64 i65 u0 i0 x8 8 u U8 u08 u-1"),
    "field-offset": ("0 1 2 5 #1 #0 #3 7 100", "-1 x # #-1 #x 9223372036854775807 #9223372036854775807"),
    "float": ("0 1 2 3 -1 1.5 2.5 0.1 0.2 -3.25 10 100 1e3", ODD_FLOATS),
    "get": ("# string:* hash:*->a x *", None),
    "group": ("g1 g1 g2", None),
    "id": ("0 1 2 3 5 1-1 1-2 2-0 2-1 3-5 10-0 100-1", "0-0 1- -1 x 1-x 18446744073709551615 1-1-1 01-1"),
    "index": ("0 1 2 3 -1 -2 5 10 -10 100 127 128 512 513 -100", ODD_INTEGERS),
    "integer": ("0 1 2 -1 5 10 100 127 128 255 -128 32767 -32769 2147483647", ODD_INTEGERS),
    "later-id": ("1-* 2-* 5-* 10-* 200 300-1", None),
    "latitude": ("", "0 -33 85.05112878 86 x nan"),
    "lexical": ("- + [a (a [b (b [c (c [e (f [1 [ (", "a [aa -- -inf"),
    "longitude": ("", "0 -70 180 181 -180 x nan"),
    "milliseconds": ("1000000 2000000 5000000", "0 -1 9223372036854775807 x"),
    "new": (">", None),
    "offset": ("0 1 2 5 7 8 10 63 100 5000", "-1 x 1.0 4294967296 9223372036854775807 +1"),
    "pattern": ("* a* [a-c] ? [^a] \\* *1 s*", None),
    "radius": ("100 200 500 1000 5000 0 0.5 20000", "-1 x nan inf 1e400"),
    "random-count": ("1 3 100 0 -5", "x 1.5 9223372036854775808"),
    "seconds": ("1000 2000 5000 100000", "0 -1 9223372036854775807 9223372036854775 x 1.0"),
    "time": ("99999999999 2000000000 3000000000", "0 1 -1 9223372036854775807 x"),
    "time-ms": ("99999999999999 4000000000000", "0 1 -1 9223372036854775807 x"),
    "timeout": ("0.01 0.001", "-1 x nan 1e400 inf"),
    "type": ("string hash list set zset stream", "x"),
    "unit": ("m km ft mi", "M x"),
}
ARGUMENTS = {
    kind: [words.split() if isinstance(words, str) else words for words in both]
    for kind, both in ARGUMENTS.items()
}
# Commands that get no odd arguments. They could wait forever, or remove random elements; cursors differ; ZRANK has an
# option since Redis 7.2; and PFCOUNT of one key changes its value in Redis, but not here.
FRAGILE = set("""BLPOP BRPOP BLMOVE BRPOPLPUSH BLMPOP BZPOPMIN BZPOPMAX BZMPOP SPOP SCAN SSCAN HSCAN ZSCAN
    ZRANK ZREVRANK PFCOUNT""".split())
SCRIPTS = [
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "redis.setresp(3) return redis.call(unpack(ARGV))",
]
# Steps that are no commands of the protocol. `EXCHANGE key other`: each server restores the dump of the other one.
PAUSE, RESTART, EXCHANGE = b"*PAUSE", b"*RESTART", b"*EXCHANGE"


def parse(tokens, end=None):
    """Parses tokens into alternatives. Each is a list of words and (opening bracket, alternatives) pairs."""
    alternatives = [[]]
    for token in tokens:
        if token == end:
            break
        if token == "|":
            alternatives.append([])
        else:
            closing = {"[": "]", "<": ">"}.get(token)
            alternatives[-1].append((token, parse(tokens, closing)) if closing else token)
    return alternatives


def read_commands(file):
    commands = {}
    for line in (HERE / file).read_text().splitlines():
        if line.startswith(" "):
            commands[family].append(parse(iter(re.findall(r"[][<>|]|[^][<>|\s]+", line))))
        elif line and not line.startswith("#"):
            family = line
            commands[family] = []
    return commands


COMMANDS = read_commands("commands.txt")
FAMILIES = [*COMMANDS, "transaction", "script", "dump"]


class Generator:
    """Generates the sequence for a seed and a family of commands."""

    def __init__(self, family, seed):
        self.random = random.Random(f"{family} {seed}")
        self.family = family
        self.is_large = False
        self.members = MEMBERS
        self.pipeline = self.random.choice([1, 10, 1000])
        # With "always", commands of a pipeline see the uncommitted changes of those before them.
        self.durability = "os" if self.pipeline == 1 else self.random.choice(["always", "os"])
        self.protocol = self.random.choice(["2", "2", "3"])

    def steps(self):
        """Each step is a list of commands that stay together."""
        steps = []
        if self.random.random() < 0.6:
            steps += self.fill()
        steps += [self.step() for _ in range(self.random.choice([20, 60, 120]))]
        if self.random.random() < 0.05:
            steps.insert(self.random.randrange(len(steps)), [[RESTART, self.random.choice([b"TERM", b"KILL"])]])
        used = {word for step in steps for command in step for word in command if b":" in word}
        return steps + [[command] for key in sorted(used & ALL_KEYS) for command in reads(key)]

    def fill(self):
        """Creates large values of the family, or values that a few changes make large."""
        self.is_large = True
        length = self.random.choice([1, 10, 30, 63, 64, 65, 100])
        near = [128, 512, 4096 // (length + 2), 8192 // (length + 2)]
        count = self.random.choice([n + self.random.randint(-2, 2) for n in near] + [700, 1000])
        filler = self.random.choice("0m")
        self.members = [str(n).rjust(length, filler) for n in range(count)]
        for number in range(1, 1 + self.random.randint(1, KEYS)):
            yield from self.filled(f"{self.base()}:{number}", self.random.sample(self.members, count))

    def filled(self, key, members):
        score = lambda: str(self.random.randint(-99, 99) / 4)  # noqa: E731
        pairs = {
            "list": ("RPUSH", lambda member: [member]),
            "set": ("SADD", lambda member: [member]),
            "hyperloglog": ("PFADD", lambda member: [member]),
            "hash": ("HSET", lambda member: [member, self.argument("value")]),
            "sorted-set": ("ZADD", lambda member: [score(), member]),
            "lexical-set": ("ZADD", lambda member: ["0", member]),
            "geo": ("GEOADD", lambda member: [self.argument("longitude"), self.argument("latitude"), member]),
        }
        family = key.split(":")[0]
        if family == "stream":
            return [[encode(["XADD", key, f"{n + 1}-0", "f", member])] for n, member in enumerate(members[:300])]
        if family in pairs:
            name, argument = pairs[family]
            return [[encode([name, key] + [word for member in members for word in argument(member)])]]
        return [[encode(["SET", key, "".join(members) * self.random.choice([1, 10])])]]

    def base(self):
        """Returns the command family that most keys belong to."""
        return self.family if self.family in COMMANDS and self.family != "key" else self.other()

    def other(self):
        return self.random.choice([family for family in COMMANDS if family != "key"])

    def step(self):
        if self.family == "transaction" and self.random.random() < 0.4:
            start = [["WATCH", self.argument("any-key")]] if self.random.random() < 0.3 else []
            end = "EXEC" if self.random.random() < 0.9 else "DISCARD"
            commands = [self.command() for _ in range(self.random.randint(1, 5))]
            return [encode(command) for command in [*start, ["MULTI"], *commands, [end]]]
        if self.family == "script" and self.random.random() < 0.6:
            command = self.command()
            if command[0] not in FRAGILE:  # Redis 7.0 refuses some of these in scripts
                return [encode(["EVAL", self.random.choice(SCRIPTS), "0", *command])]
        if self.family == "dump" and self.random.random() < 0.3:
            return [[EXCHANGE, *encode([self.argument("any-key"), self.argument("any-key")])]]
        if self.family == "key" and self.random.random() < 0.01:
            return [encode(["PEXPIRE", self.argument("any-key"), "1"]), [PAUSE]]
        return [encode(self.command())]

    def command(self):
        family = self.family
        if family not in COMMANDS or self.random.random() < 0.15:
            family = self.random.choice(list(COMMANDS))
        words = self.expand(self.random.choice(COMMANDS[family]), family)
        # The scores of a lexical set must remain equal.
        is_fragile = words[0] in FRAGILE or family == "lexical-set" or len(words) < 3
        if not is_fragile and self.random.random() < 0.06:
            place = self.random.randrange(2, len(words))
            words[place:place + 1] = self.random.choice([[], [self.random.choice(ODD)], [words[place]] * 2])
        return words

    def expand(self, alternatives, family):
        words = []
        for part in self.random.choice(alternatives):
            if isinstance(part, str):
                words.append(self.argument(part, family))
                continue
            bracket, inner = part
            times = int(bracket == "<" or self.random.random() < 0.35)
            if inner[-1][-1] == "...":
                inner = [inner[0][:-1]]
                times = self.random.choice([0, 1, 3, 20 if self.is_large else 5])
            for _ in range(times):
                words += self.expand(inner, family)
        return words

    def argument(self, kind, family=None):
        choose, chance = self.random.choice, self.random.random()
        if kind == "key":
            family = family if family in COMMANDS and family != "key" and chance > 0.04 else self.other()
            return f"{family}:{choose(range(KEYS)) + 1}"
        if kind == "any-key":
            return f"{self.base() if chance < 0.7 else self.other()}:{choose(range(KEYS)) + 1}"
        if kind == "set-key":
            return self.argument("key", choose(["set", "sorted-set", "sorted-set"]))
        if kind == "value":
            return choose(VALUES)
        if kind == "member":
            return choose(self.members if chance > 0.1 else VALUES + MEMBERS)
        if kind == "exclusive-id":
            return "(" + self.argument("id")
        if kind not in ARGUMENTS:
            return kind
        usual, odd = ARGUMENTS[kind]
        if odd and chance < 0.06:
            return choose(odd)
        if kind == "longitude":  # any, as which of two equal distances is first is not defined
            return f"{self.random.uniform(10, 16):.6f}"
        if kind == "latitude":
            return f"{self.random.uniform(30, 40):.6f}"
        if self.is_large and chance < 0.5:
            most = len(self.members) * choose([1, 100])  # elements of a collection, or bytes of a string
            if kind == "index":
                return str(self.random.randint(-most, most))
            if kind in ("offset", "field-offset"):
                return str(self.random.randint(0, 4 * most))
            if kind == "id":
                return f"{self.random.randint(0, 310)}-{choose('01')}"
            if kind == "lexical":
                return choose("[(") + choose(self.members)
        return choose(usual)


def encode(words):
    return [word.encode("latin-1") for word in words]


ALL_KEYS = {f"{family}:{number + 1}".encode() for family in COMMANDS for number in range(KEYS)}


def reads(key):
    """Commands that together read a key of any type."""
    lines = """TYPE key; PTTL key; OBJECT ENCODING key; GET key; PFCOUNT key; LRANGE key 0 -1; LLEN key; SMEMBERS key
        SCARD key; ZRANGE key 0 -1 WITHSCORES; ZCARD key; HGETALL key; HLEN key; XINFO STREAM key FULL COUNT 0
        XPENDING key g1 - + 1000"""
    return [[key if word == "key" else word.encode() for word in line.split()] for line in re.split("[;\n]", lines)]


# --- comparing -------------------------------------------------------------------------------
# A reply is its type in the protocol, and its content: bytes, None, or the replies in it.
DONE = ("+", b"OK")


def each(change):
    """Changes all texts in a reply."""

    def changed(reply):
        kind, content = reply
        if isinstance(content, tuple):
            return kind, tuple(map(changed, content))
        return (kind, content) if content is None else (kind, change(content))

    return changed


def unordered(size):
    """Sorts groups of this many elements."""

    def sort(reply):
        kind, content = reply
        if not isinstance(content, tuple):
            return reply
        if len(content) == 2 and content[0][0] == "$" and content[1][0] == "*":  # a cursor, and elements
            return kind, (content[0], sort(content[1]))
        groups = (content[at:at + size] for at in range(0, len(content), size))
        return kind, tuple(sorted(groups, key=repr))

    return sort


def length(reply):
    return reply[0], len(reply[1]) if isinstance(reply[1], tuple) else None


class About(int):
    """A time in milliseconds. It equals all times within 20 s."""

    def __eq__(self, other):
        return isinstance(other, About) and abs(self - other) < 20_000


def about(unit):
    def changed(reply):
        kind, content = reply
        return (kind, About(int(content) * unit)) if kind == ":" and int(content) > 0 else reply

    return changed


def without(*names):
    """Removes these fields of all maps in a reply."""

    def removed(reply):
        kind, content = reply
        if not isinstance(content, tuple):
            return reply
        kept = list(map(removed, content))
        for at in reversed(range(len(kept) - 1)):
            if kept[at][1] in names:
                del kept[at:at + 2]
        return kind, tuple(kept)

    return removed


def without_ties(reply):
    """Removes the members from entries with distances: which of several equal ones comes first is not defined."""
    kind, content = reply
    if not isinstance(content, tuple):
        return reply
    entries = (("*", entry[1][1:]) if entry[0] == "*" else entry for entry in content)
    return unordered(1)((kind, tuple(entries)))


def without_idle_time(reply):
    """Removes the idle time from XPENDING entries, which consist of id, consumer, idle time and delivery count."""
    kind, content = reply
    if kind != "*" or not content or content[0][0] != "*":
        return reply
    return kind, tuple((entry[0], entry[1], entry[3]) for _, entry in content)


def number(text):
    try:
        return b"0" if text == b"-0" else b"%r" % float(text) if len(text) > 15 else text
    except ValueError:
        return text


# Parts of replies that are not compared, and why.
IGNORED = [
    (
        "ZADD ZINCRBY ZSCORE ZMSCORE ZRANGE ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZPOPMIN ZPOPMAX BZPOPMIN BZPOPMAX "
        "ZMPOP BZMPOP ZRANDMEMBER ZUNION ZINTER ZDIFF ZSCAN GEOPOS GEOSEARCH GEORADIUS GEORADIUSBYMEMBER",
        each(number),
        "Redis 7.0 writes 17 digits, later releases the shortest ones; a score of -0 is 0 here",
    ),
    ("XINFO", without(b"radix-tree-keys", b"radix-tree-nodes"), "streams are no radix trees here"),
    ("XINFO", without(b"consumers"), "since Redis 7.2, XCLAIM and XAUTOCLAIM create consumers that get nothing"),
    ("XINFO", without(b"pending"), "the time"),
    ("XINFO", without(b"entries-read", b"lag"), "Redis 7.0 counts trimmed entries as lag"),
    ("XPENDING", without_idle_time, "the time"),
    ("TTL EXPIRETIME", about(1000), "the time"),
    ("PTTL PEXPIRETIME", about(1), "the time"),
    ("SMEMBERS SINTER SUNION SDIFF SPOP HKEYS HVALS KEYS SCAN SSCAN", unordered(1), "no order"),
    ("HGETALL HSCAN ZSCAN", unordered(2), "no order"),
    ("GEOSEARCH GEORADIUS GEORADIUSBYMEMBER", without_ties, "no order"),
    ("SRANDMEMBER HRANDFIELD ZRANDMEMBER", length, "random"),
]
# Intended differences: commands, texts in both replies, and why they differ.
KNOWN = [
    ("OBJECT", "listpack", "quicklist|hashtable", "since Redis 7.2, short lists and sets are listpacks"),
    ("OBJECT", "listpack", "skiplist", "SORT changes the form of a sorted set in Redis"),
    ("OBJECT", "intset", "hashtable", "SDIFFSTORE may write members and remove them again in Redis"),
    ("OBJECT", "embstr|int|raw", "embstr|int|raw", "Redis reserves room in strings that it has changed"),
    (".*", "timeout is out of range", "timeout is negative", "the text since Redis 7.2"),
    ("XREAD.*", "Unbalanced '", "Unbalanced", "the text since Redis 7.2"),
    ("XGROUP", ":0", ":1", "since Redis 7.2, XCLAIM and XAUTOCLAIM create consumers that get nothing"),
    ("BITCOUNT|BITPOS", "not an integer|syntax", ":", "since Redis 7.2, arguments are checked if there is no key, too"),
    ("XREAD.*", "", "not allowed with BLOCK option", "allowed in scripts since Redis 7.2"),
    ("LPOS", "out of range", "", "since Redis 7.2, the smallest integer is refused"),
    ("XSETID", "smaller than current max_deleted", "OK", "checked since Redis 7.2"),
]
RULES = collections.defaultdict(list)
for names, rule, _ in IGNORED:
    for name in names.split():
        RULES[name].append(rule)


def name_of(command):
    is_script = command[0] == b"EVAL" and len(command) > 3
    return command[3 if is_script else 0].decode("latin-1").upper()


def is_known(command, ours, theirs):
    name, ours, theirs = name_of(command), shown(ours), shown(theirs)
    return any(
        re.fullmatch(names, name) and re.search(our_text, ours) and re.search(their_text, theirs)
        for names, our_text, their_text, _ in KNOWN
    )


def is_same(command, ours, theirs):
    name = name_of(command)
    for rule in RULES[name]:
        ours, theirs = rule(ours), rule(theirs)
    return ours == theirs


Difference = collections.namedtuple("Difference", "step command ours theirs")


def first_difference(commands, ours, theirs):
    """Returns the first difference between the replies. `commands` contains (step number, command) pairs."""
    queued = []
    for (step, command), our, their in zip(commands, ours, theirs):
        replies = [(command, our, their)]
        if command == [b"MULTI"]:
            queued = []
        elif our[1] == their[1] == b"QUEUED":
            queued.append(command)
        elif command == [b"EXEC"] and len(our[1] or "") == len(their[1] or "") == len(queued):
            replies = zip(queued, our[1], their[1])
        for reply in replies:
            if is_same(*reply):
                continue
            if not is_known(*reply):
                return Difference(step, *reply)
            if (reply[1][0] == "-") != (reply[2][0] == "-"):
                return None  # from here on, the data may differ
    return None


# --- servers ---------------------------------------------------------------------------------


class Server:
    """A server in an empty directory, and a connection to it."""

    def __init__(self, directory, *arguments):
        directory.mkdir()
        self.port = free_port()
        common = ["--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(directory)]
        self.arguments = [*arguments, *common]
        self.log = directory.with_suffix(".log")
        self.process = None
        self.start()

    def start(self):
        self.process = ServerProcess(self.arguments, self.log)
        self.connect()

    def connect(self):
        def answers():
            self.connection = Connection(("127.0.0.1", self.port), REPLY_TIMEOUT)
            return self.call([b"PING"]) == ("+", b"PONG")

        wait_for("the server answers", answers, self.process)

    def stop(self, how=signal.SIGTERM):
        self.process.stop(how)

    def call(self, *commands):
        """Sends commands and returns their replies, or just the reply if there is one command."""
        replies = []
        try:
            self.connection.send(*commands)
            for _ in commands:
                replies.append(self.connection.read())
        except OSError as error:
            replies += [("no reply", str(error).encode())] * (len(commands) - len(replies))
        return replies if len(commands) > 1 else replies[0]


class Pair:
    """The Aryavarth server and the Redis server that are being compared."""

    def __init__(self, directory, binary, at_end):
        self.ours = Server(directory / "aryavarth", binary, "--admin-address", "")
        at_end.callback(self.ours.stop)
        self.theirs = Server(directory / "redis", "redis-server", "--save", "", "--appendonly", "no")
        at_end.callback(self.theirs.stop)

    def both(self, *commands):
        return self.ours.call(*commands), self.theirs.call(*commands)

    def reconnect(self):
        for server in (self.ours, self.theirs):
            server.connection.close()
            if server.process.poll() is None:
                server.connect()
            else:
                server.start()

    def run(self, generator, steps):
        """Runs a sequence on empty servers. Returns the first difference."""
        greeting = [b"HELLO", generator.protocol.encode()]
        self.both([b"RESET"], [b"FLUSHALL"], greeting)
        self.ours.call([b"CONFIG", b"SET", b"durability", generator.durability.encode()])
        commands = [(number, command) for number, step in enumerate(steps) for command in step]
        ours, theirs = [], []
        while len(ours) < len(commands):
            group = [command for _, command in commands[len(ours):][:generator.pipeline]]
            size = next((at for at, command in enumerate(group) if command[0][:1] == b"*"), len(group))
            replies = self.replies(group[:max(size, 1)])
            if group[0][0] == RESTART:
                self.both(greeting)
            ours += replies[0]
            theirs += replies[1]
            if "no reply" in (ours[-1][0], theirs[-1][0]):
                self.reconnect()
                break
        return first_difference(commands, ours, theirs)

    def replies(self, commands):
        name, *keys = commands[0]
        if name == RESTART:
            self.ours.stop(signal.Signals["SIG" + keys[0].decode()])
            self.reconnect()
            if keys[0] == b"KILL":
                time.sleep(2)  # after an unclean stop, keys may expire so much later
        elif name == PAUSE:
            time.sleep(0.3)
        elif name == EXCHANGE:
            dumps = self.both([b"DUMP", keys[0]])
            if None in (dumps[0][1], dumps[1][1]):
                return [dumps[0]], [dumps[1]]
            restore = lambda dump: [b"RESTORE", keys[1], b"0", dump[1], b"REPLACE"]  # noqa: E731
            return [self.ours.call(restore(dumps[1]))], [self.theirs.call(restore(dumps[0]))]
        else:
            ours, theirs = self.both(*commands)
            return (ours, theirs) if len(commands) > 1 else ([ours], [theirs])
        return [DONE], [DONE]


# --- reporting -------------------------------------------------------------------------------


def kind(difference):
    """Classifies a difference. Differences of the same kind probably have the same cause."""
    errors = [reply[1][:40] if reply[0] == "-" else reply[0] for reply in difference[2:]]
    return (difference.command[0].upper(), *errors)


def shrink(pair, generator, steps, difference):
    """Removes steps, and then arguments, as long as there is a difference of the same kind."""
    wanted = kind(difference)
    deadline = time.monotonic() + 60

    def removed(items, rebuild):
        """Returns the items needed to reproduce the difference. `rebuild` converts items into steps."""
        nonlocal difference
        size = len(items)
        while size > 0:
            at = 0
            while at < len(items) and time.monotonic() < deadline:
                fewer = items[:at] + items[at + size:]
                found = pair.run(generator, rebuild(fewer))
                if found and kind(found) == wanted:
                    items, difference = fewer, found
                else:
                    at += size
            size //= 2
        return items

    steps = removed(steps[:difference.step + 1], lambda steps: steps)
    for number, step in enumerate(steps):
        for place, command in enumerate(step):
            def with_arguments(words):
                changed = step[:place] + [command[:2] + words] + step[place + 1:]
                return steps[:number] + [changed] + steps[number + 1:]

            if len(command) > 3:
                steps = with_arguments(removed(command[2:], with_arguments))
                step = steps[number]
    return steps, difference


def quoted(word):
    """Quotes an argument as redis-cli does, except that a{100} stands for 100 repetitions of a."""
    text = "".join(chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\x{byte:02x}" for byte in word)
    text = re.sub(r"(.)\1{20,}", lambda run: f"{run[1]}{{{len(run[0])}}}", text)
    return text if re.fullmatch(r"[^\s\"'\\]+", text) else f'"{text}"'


def shown(reply):
    kind, content = reply
    if isinstance(content, tuple):
        return "[" + ", ".join(map(shown, content)) + "]"
    return "nil" if content is None else f"{kind}{quoted(content)}"


def report(generator, seed, steps, difference):
    print(f"\n--- {quoted(difference.command[0])} differs: --type {generator.family} --seed {seed}")
    print(f"    (durability {generator.durability}, RESP{generator.protocol}, {generator.pipeline} requests at once)")
    for command in (command for step in steps for command in step):
        print("   ", " ".join(map(quoted, command)))
    if command != difference.command:
        print("    reply to:", " ".join(map(quoted, difference.command)))
    ours, theirs = shown(difference.ours), shown(difference.theirs)
    # For long replies, print only the part around the first difference.
    start = max(len(os.path.commonprefix([ours, theirs])) - 200, 0)
    print("    aryavarth:", ours[start:start + 500])
    print("    redis:    ", theirs[start:start + 500], flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    parser.add_argument("--server", default=target / "debug/aryavarth-server", help="the binary to test")
    parser.add_argument("--minutes", type=float, default=2)
    parser.add_argument("--type", choices=FAMILIES, help="only sequences about this type")
    parser.add_argument("--seed", type=int, help="only the sequence of this seed; needs --type")
    parser.add_argument("--first", type=int, metavar="SEED", help="the seed of the first sequence (random)")
    options = parser.parse_args()
    if options.seed is not None and not options.type:
        parser.error("--seed needs --type")
    families = [options.type] if options.type else FAMILIES
    first = random.randrange(10**9) if options.first is None else options.first
    first = first if options.seed is None else options.seed
    deadline = time.monotonic() + options.minutes * 60
    reported, sequences = set(), 0
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    memory = Path("/dev/shm")  # syncs take no time there
    if not memory.is_dir() or shutil.disk_usage(memory).free < 2 << 30:
        memory = None
    with contextlib.ExitStack() as at_end:
        directory = at_end.enter_context(tempfile.TemporaryDirectory(prefix="compare-", dir=memory))
        pair = Pair(Path(directory), options.server, at_end)
        while time.monotonic() < deadline and not (sequences and options.seed is not None):
            seed, family = first + sequences, families[sequences % len(families)]
            generator = Generator(family, seed)
            steps = generator.steps()
            sequences += 1
            try:
                difference = pair.run(generator, steps)
            except (Failed, SystemExit) as failure:
                sys.exit(f"--type {family} --seed {seed}: {failure}")
            if difference and kind(difference) not in reported:
                reported.add(kind(difference))
                report(generator, seed, *shrink(pair, generator, steps, difference))
    print(f"{sequences} sequences, {len(reported)} kinds of differences")
    sys.exit(bool(reported))


if __name__ == "__main__":
    main()
