"""Reads all data of a server with ordinary commands, in a form that is equal for a server and each faithful copy of it."""

import hashlib

from grammar import pairs
from resp import value

# XINFO STREAM fields that change over time, or that some formats do not preserve.
VOLATILE = {b"radix-tree-keys", b"radix-tree-nodes", b"active-time", b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates"}
# A stream shows these settings only if it has had an idempotent producer, which a copy forgets once all messages have expired.
DEFAULT_RETENTION = {b"idmp-duration": 100, b"idmp-maxsize": 100}
READS = {
    b"string": ["DIGEST"],
    b"list": ["LRANGE", 0, -1],
    b"set": ["SMEMBERS"],
    b"zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    b"hash": ["HGETALL"],
    b"ReJSON-RL": ["JSON.GET"],
}


def ask_all(connection, commands):
    """Sends commands in pipelines, which are short enough that neither side blocks, and returns their replies."""
    replies = []
    for start in range(0, len(commands), 20):
        part = commands[start : start + 20]
        connection.send(*part)
        replies += [value(connection.read(), bytes) for _ in part]
    return replies


def keys_by_database(connection):
    """Selects each database that has keys, and yields its number and its keys."""
    found = ask_all(connection, [words for database in range(16) for words in (["SELECT", database], ["KEYS", "*"])])[1::2]
    for database, keys in enumerate(found):
        if keys:
            connection.ask("SELECT", database)
            yield database, keys


def read_contents(connection, horizon):
    """Returns a dictionary of all keys and definitions. It omits what expires before `horizon`, in milliseconds since 1970."""
    connection.ask("SELECT", 0)
    libraries, indexes = ask_all(connection, [["FUNCTION", "LIST", "WITHCODE"], ["FT._LIST"]])
    contents = {"functions": sorted(pairs(library)[b"library_code"] for library in libraries), "indexes": sorted(indexes)}
    for database, keys in keys_by_database(connection):
        types, deadlines = (ask_all(connection, [[name, key] for key in keys]) for name in ("TYPE", "PEXPIRETIME"))
        lasting = [it for it in zip(keys, types, deadlines) if it[1] != b"none" and (it[2] == -1 or it[2] >= horizon)]
        replies = ask_all(connection, [read_command(key, kind) for key, kind, _ in lasting])
        for (key, kind, deadline), reply in zip(lasting, replies):
            if kind == b"hash":
                reply = lasting_fields(connection, key, pairs(reply), horizon)
            if reply:
                contents[database, key] = (kind, deadline, comparable(kind, reply))
    return contents


def read_command(key, kind):
    if kind == b"stream":
        return ["XINFO", "STREAM", key, "FULL", "COUNT", 0]
    name, *arguments = READS.get(kind, ["DUMP"])
    return [name, key, *arguments]


def lasting_fields(connection, key, fields, horizon):
    if not fields:
        return []
    (deadlines,) = ask_all(connection, [["HPEXPIRETIME", key, "FIELDS", len(fields), *fields]])
    return sorted((*field, deadline) for field, deadline in zip(fields.items(), deadlines) if deadline == -1 or deadline >= horizon)


def comparable(kind, reply):
    if kind == b"stream":
        stream = DEFAULT_RETENTION | without_volatile(reply)
        groups = map(without_volatile, stream[b"groups"])
        reply = stream | {b"groups": [group | {b"consumers": list(map(without_volatile, group[b"consumers"]))} for group in groups]}
    return shortened(sorted(reply) if kind == b"set" else reply)


def without_volatile(reply):
    return {name: content for name, content in pairs(reply).items() if name not in VOLATILE}


def shortened(content):
    """Replaces long strings by their start and a checksum, so that a difference can be printed."""
    if isinstance(content, bytes):
        return content if len(content) <= 60 else content[:20] + b"..." + hashlib.sha1(content).hexdigest().encode()
    if isinstance(content, dict):
        return {name: shortened(part) for name, part in content.items()}
    return list(map(shortened, content)) if isinstance(content, (list, tuple)) else content


def difference(expected, found):
    """Describes the first difference between two results of `read_contents`, or returns None."""
    for name in [*expected, *found]:
        if expected.get(name) != found.get(name):
            one, other = repr(expected.get(name)), repr(found.get(name))
            start = max(0, next((at for at, pair in enumerate(zip(one, other)) if pair[0] != pair[1]), 0) - 200)
            return f"{repr(name)[:200]} differs:\n  original: {one[start:][:500]}\n  copy:     {other[start:][:500]}"
    return None
