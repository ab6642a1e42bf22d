"""What the comparison measures: loads, the data that they need, and targets."""

import hashlib
import itertools
from dataclasses import dataclass
from functools import partial
from typing import Callable, Optional, Union

import loads

# --- data ------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Data:
    """What a server contains before the measurement."""

    commands: Callable  # from the number of keys or elements, and the bytes of a value
    length: str = "DBSIZE"  # the command that returns this number


def strings(count, size, key=b"key:%012d"):
    value = b"x" * size
    return ((b"SET", key % n, value) for n in range(count))


def collection(command, key, element):
    """The commands that fill one collection, each with 20 elements."""

    def commands(count, size):
        value = b"x" * size
        for first in range(0, count, 20):
            numbers = range(first, min(first + 20, count))
            yield (command, key, *(word for n in numbers for word in element(n, value)))

    return commands


def stream(count, size):
    return itertools.repeat((b"XADD", b"mystream", b"*", b"field", b"x" * size), count)


def small_hashes(count, size):
    fields = [word for n in range(10) for word in (b"field:%d" % n, b"x" * size)]
    return ((b"HSET", b"hash:%012d" % n, *fields) for n in range(count))


def script(count, size):
    return itertools.chain([(b"SCRIPT", b"LOAD", SCRIPT)], strings(count, size))


# Keys and elements have the names that redis-benchmark gives them.
ELEMENT = b"element:%012d"
SCRIPT = b"local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return old"
SCRIPT_SHA = hashlib.sha1(SCRIPT).hexdigest()
MILLION = 1_000_000
STRINGS = Data(strings)
SMALL_HASHES = Data(small_hashes)
HASH = Data(collection(b"HSET", b"myhash", lambda n, value: (ELEMENT % n, value)), "HLEN myhash")
SET = Data(collection(b"SADD", b"myset", lambda n, _: (ELEMENT % n,)), "SCARD myset")
SORTED_SET = Data(
    # The order of the scores is not that of the names.
    collection(b"ZADD", b"myzset", lambda n, _: (b"%d" % (n * 7919 % 1_000_003), ELEMENT % n)),
    "ZCARD myzset",
)
LIST = Data(collection(b"RPUSH", b"mylist", lambda _, value: (value,)), "LLEN mylist")
STREAM = Data(stream, "XLEN mystream")

# --- loads -----------------------------------------------------------------------------------


@dataclass(frozen=True)
class Row:
    """One line of the comparison: a load, and what the figures should be (ours to Redis')."""

    name: str
    test: Union[str, Callable]  # a test of redis-benchmark, a command with its arguments, or a function in loads.py
    size: int  # bytes of a value
    pipeline: int
    clients: int
    durability: str  # as Redis calls it
    requests: int
    ops: float  # at least this many times the operations a second of Redis
    cpu: Optional[float]  # at most this part of its CPU time an operation
    data: Optional[Data] = None
    elements: int = 0  # in `data`, and the range of __rand_int__; 0: --keyspace
    pops: bool = False  # each request removes an element, so `data` has more elements than there are requests
    writes: bool = True
    evicts: bool = False  # the server is a full cache, and each key is new


def usual(name, test, requests, ops, data=None, **options):
    """50 clients with a pipeline of 16, and no target for CPU time."""
    return Row(name, test, 64, 16, 50, "everysec", requests, ops, None, data, **options)


# The one place to change a target. Names begin with a group, which --rows selects.
ROWS = [
    Row("get", "get", 64, 1, 50, "everysec", 500_000, 1.0, 0.9, STRINGS, writes=False),
    Row("set", "set", 64, 1, 50, "everysec", 500_000, 1.0, 0.9),
    Row("get-p16", "get", 64, 16, 50, "everysec", 4_000_000, 1.2, 0.7, STRINGS, writes=False),
    Row("set-p16", "set", 64, 16, 50, "everysec", 3_000_000, 1.4, 0.7),
    Row("incr-p16", "incr", 64, 16, 50, "everysec", 3_000_000, 1.4, 0.7),
    Row("set-always", "set", 64, 1, 50, "always", 100_000, 1.4, 0.8),
    Row("set-p16-always", "set", 64, 16, 50, "always", 1_000_000, 1.6, 0.7),
    Row("set-1k-p16", "set", 1024, 16, 50, "everysec", 1_000_000, 1.6, 0.7),
    Row("set-1k-p16-always", "set", 1024, 16, 50, "always", 500_000, 1.6, 0.7),
    Row("get-1k-p16", "get", 1024, 16, 50, "everysec", 2_000_000, 1.1, 0.8, STRINGS, writes=False),
    Row("set-1c-always", "set", 64, 1, 1, "always", 5_000, 0.95, None),
    usual("cache-set-p16", "set", 3_000_000, 1.0, evicts=True),
    usual("types-hget", "HGET myhash element:__rand_int__", 400_000, 1.2, HASH, writes=False),
    usual("types-sismember", "SISMEMBER myset element:__rand_int__", 400_000, 1.2, SET, writes=False),
    usual("types-zscore", "ZSCORE myzset element:__rand_int__", 400_000, 1.2, SORTED_SET, writes=False),
    usual("types-hset", "hset", 300_000, 1.0),
    usual("types-sadd", "sadd", 300_000, 1.0),
    usual("types-lpush", "lpush", 300_000, 1.0),
    usual("types-rpop", "rpop", 300_000, 1.0, LIST, pops=True),
    usual("types-zadd", "zadd", 300_000, 1.0),
    Row("types-zadd-alike", loads.fill_alike, 64, 1000, 1, "everysec", 1_200_000, 0.5, None),
    usual("types-zincrby", "ZINCRBY myzset 1 element:__rand_int__", 300_000, 1.0, SORTED_SET),
    usual("types-spop", "spop", 300_000, 1.0, SET, pops=True),
    usual("types-xadd", f"XADD mystream * field {'x' * 64}", 300_000, 1.0),
    usual("types-xadd-maxlen", f"XADD mystream MAXLEN ~ 10000 * field {'x' * 64}", 300_000, 1.0),
    usual("types-hincrby", "HINCRBY counters field:__rand_int__ 1", 300_000, 1.0),
    usual("types-zrevrank", "ZREVRANK myzset element:__rand_int__", 300_000, 1.0, SORTED_SET, writes=False),
    usual("types-zrevrange-10", "ZREVRANGE myzset 0 9 WITHSCORES", 300_000, 1.0, SORTED_SET, writes=False),
    usual("types-hgetall-10", "HGETALL hash:__rand_int__", 200_000, 1.3, SMALL_HASHES, elements=20_000, writes=False),
    usual("types-hgetall-1000", "HGETALL myhash", 10_000, 0.7, HASH, elements=1000, writes=False),
    usual("types-smembers-1000", "SMEMBERS myset", 10_000, 0.7, SET, elements=1000, writes=False),
    usual("types-zrange-1000", "ZRANGE myzset 0 -1", 10_000, 0.7, SORTED_SET, elements=1000, writes=False),
    usual("types-lrange-1000", "LRANGE mylist 0 -1", 10_000, 0.7, LIST, elements=1000, writes=False),
    usual("types-xrange-1000", "XRANGE mystream - +", 10_000, 0.7, STREAM, elements=1000, writes=False),
    usual("types-zrank-1m", "ZRANK myzset element:__rand_int__", 300_000, 1.5, SORTED_SET, elements=MILLION, writes=False),
    Row("types-del-1m", loads.delete, 64, 1, 1, "everysec", 1, 100, None, SET, elements=MILLION),
    usual("scripts-evalsha", f"EVALSHA {SCRIPT_SHA} 1 key:__rand_int__ value", 100_000, 1.0, Data(script)),
    Row("pubsub-1000", loads.publish, 64, 16, 1000, "everysec", 4_800_000, 1.0, None, writes=False),
]

# --- memory ----------------------------------------------------------------------------------


@dataclass(frozen=True)
class Memory:
    """Memory for many keys or elements, and at most which part of Redis' it should be."""

    name: str
    what: str
    data: Data
    count: int
    size: int  # bytes of a value
    ratio: float


MEMORY = [
    Memory("memory", "keys of 24 B, values of 64 B", Data(partial(strings, key=b"key:%020d")), 10_000_000, 64, 1 / 5),
    Memory("types-memory-hash", "fields of 20 B in one hash, values of 100 B", HASH, 2_000_000, 100, 0.1),
    Memory("types-memory-set", "members of 20 B in one set", SET, 2_000_000, 0, 0.25),
    Memory("types-memory-zset", "members of 20 B in one sorted set", SORTED_SET, 2_000_000, 0, 0.25),
]
