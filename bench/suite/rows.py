"""The loads for single servers, and the data that they need."""

import hashlib
from dataclasses import dataclass
from typing import Callable, Optional

KEYS = 100_000
# Keys and elements have the names that redis-benchmark gives them.
ELEMENT = b"element:%012d"
SCRIPT = b"local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return old"
VALUE_BYTES = 64
# The value is random, because Kvrocks skips the write if a field already has the same value.
VALUE = "__rand_int__".rjust(VALUE_BYTES, "x")


def batches(head, element):
    """A function from a count and the size of a value to commands with 100 elements each."""

    def commands(count, size):
        value = b"x" * size
        for first in range(0, count, 100):
            numbers = range(first, min(first + 100, count))
            yield (*head.split(), *(word for n in numbers for word in element(n, value)))

    return commands


def hash_at(key):
    return batches(f"HSET {key}", lambda n, value: (ELEMENT % n, value))


def set_at(key):
    return batches(f"SADD {key}", lambda n, _: (ELEMENT % n,))


def sorted_set_at(key):
    # The order of the scores is not that of the names.
    return batches(f"ZADD {key}", lambda n, _: (n * 7919 % 1_000_003, ELEMENT % n))


def list_at(key):
    return batches(f"RPUSH {key}", lambda _, value: (value,))


def stream(count, size):
    return (("XADD", "events", "*", "field", b"x" * size) for _ in range(count))


def small_hashes(count, size):
    fields = [word for n in range(10) for word in (b"field:%d" % n, b"x" * size)]
    return (("HSET", b"hash:%012d" % n, *fields) for n in range(count))


def script(*_):
    return [("SCRIPT", "LOAD", SCRIPT)]


STRINGS = batches("MSET", lambda n, value: (b"key:%012d" % n, value))
HASH, SET, SORTED_SET = hash_at("hash"), set_at("set"), sorted_set_at("scores")


@dataclass(frozen=True)
class Row:
    key: str
    label: str
    command: str
    # The data set, which is written once to each server before the first row that needs it.
    data: Optional[Callable] = None
    # The size of `data`, and the range of __rand_int__.
    elements: int = KEYS
    clients: int = 50
    pipeline: int = 16
    # Each request removes an element, so `data` is written for each run, with an element for each request.
    pops: bool = False
    # Further figures of `Server.benchmark` to show.
    also: tuple = ()


GET, SET_KEY = "GET key:__rand_int__", f"SET key:__rand_int__ {VALUE}"
GET_ONE = Row("get-1", "`GET`, 1 client", GET, STRINGS, clients=1, pipeline=1)
GET_MANY = Row("get-50", "`GET`, 50 clients", GET, STRINGS, pipeline=1)
SET_ONE = Row("set-1", "`SET`, 1 client", SET_KEY, STRINGS, clients=1, pipeline=1)
SET_MANY = Row("set-50", "`SET`, 50 clients", SET_KEY, STRINGS, pipeline=1, also=("p99", "cpu"))
SET_PIPELINED = Row("set-pipelined", "`SET`, 50 clients, pipelines of 16", SET_KEY, STRINGS)
HSET = ("hset", f"HSET hash element:__rand_int__ {VALUE}", HASH)
ZADD = ("zadd", "ZADD scores __rand_int__ element:__rand_int__", SORTED_SET)
XADD = ("xadd", f"XADD stream * field {VALUE}")


def row(key, command, data=None, detail="", **options):
    """Creates a row labelled with the command name followed by `detail`."""
    return Row(key, f"`{command.split()[0]}`{detail}", command, data, **options)


# Reads come first, so that they do not pay for the background work of writes.
DEFAULTS = [GET_ONE, GET_MANY, SET_ONE, SET_MANY, SET_PIPELINED]
SYNCED = [
    SET_ONE,
    SET_MANY,
    SET_PIPELINED,
    *(row(*it, detail=", 50 clients, pipelines of 16") for it in (HSET, ZADD, XADD)),
]
TYPES = [
    row("get", GET, STRINGS),
    row("hget", "HGET hash element:__rand_int__", HASH),
    row("hgetall-10", "HGETALL hash:__rand_int__", small_hashes, " of 10 fields", elements=5000),
    row("zrevrange-10", "ZREVRANGE scores 0 9 WITHSCORES", SORTED_SET, " of the top 10"),
    row("zrange-1000", "ZRANGE ranks 0 -1", sorted_set_at("ranks"), " of 1,000", elements=1000, pipeline=1),
    row("set", SET_KEY, STRINGS),
    row("incr", "INCR counter:__rand_int__"),
    row(*HSET),
    row("sadd", "SADD members element:__rand_int__", elements=1_000_000_000, detail=" of new members"),
    row("lpush", f"LPUSH list {VALUE}"),
    row("rpop", "RPOP queue", list_at("queue"), pops=True),
    row(*ZADD, detail=" of new scores"),
    row(*XADD),
    row("evalsha", f"EVALSHA {hashlib.sha1(SCRIPT).hexdigest()} 1 key:__rand_int__ {VALUE}", script, " with two calls"),
]
MORE_TYPES = [
    row("sismember", "SISMEMBER set element:__rand_int__", SET),
    row("zscore", "ZSCORE scores element:__rand_int__", SORTED_SET),
    row("zrevrank", "ZREVRANK scores element:__rand_int__", SORTED_SET),
    row("hgetall-1000", "HGETALL fields", hash_at("fields"), " of 1,000", elements=1000, pipeline=1),
    row("smembers-1000", "SMEMBERS members", set_at("members"), " of 1,000", elements=1000, pipeline=1),
    row("lrange-1000", "LRANGE items 0 -1", list_at("items"), " of 1,000", elements=1000, pipeline=1),
    row("xrange-1000", "XRANGE events - +", stream, " of 1,000", elements=1000, pipeline=1),
    row("hincrby", "HINCRBY counters field:__rand_int__ 1"),
    row("zincrby", "ZINCRBY scores 1 element:__rand_int__", SORTED_SET),
    row("xadd-maxlen", f"XADD stream MAXLEN ~ 10000 * field {VALUE}", detail=" with `MAXLEN ~ 10000`"),
    row("set-1k", f"SET large:__rand_int__ {'x' * 1024}", detail=" of 1 KiB"),
]
