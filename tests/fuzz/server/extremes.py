"""Draws values at the edge of what can be stored, so that the copies at the end of an episode have something hard to carry.

Random commands seldom build such values: they need a payload with a correct checksum, or several commands that fit together.
"""

import struct

MAX_U64, MAX_I64 = 2**64 - 1, 2**63 - 1
NUMBERS = [0, 1, 2, 5, 1000, 2**39, 2**46 - 1, 2**46, 2**48, MAX_I64, 2**63, MAX_U64]
SCORES = [0.0, -0.0, 1.5, 5e-324, 2.2e-308, 1.7976931348623157e308, 2.0**63, 0.1 + 0.2, float("inf"), float("-inf")]
# A listpack item with a text of 16,378 bytes has a length that releases of Redis encode differently.
NAMES = [b"", b"a", b"b", b"0", b"-1", b"007", b"%d" % MAX_I64, b"\xff\0", b"\0aryavarth\0", b"n" * 65, b"n" * 16_378]
DOCUMENTS = ["1", " [ 1 , 2 ] ", '{"a":1,"a":2}', "1e308", "-0", "1E2", str(MAX_U64), '"\\u0000"', "[" * 127 + "]" * 127, "[" * 128 + "]" * 128]
# A backup has a value of more than 1 MiB as many commands instead of one RESTORE. Three of these texts make a value that large.
PADDING = b"p" * 600_000


def steps_of(draw):
    """Yields lists of commands, each of which writes a separate key."""
    for number in range(30):
        key = f"extreme:{{extreme}}{number}"
        yield restored(draw, key) if number < 26 else draw.choice([stream, stream, stream, scores, deadlines, document, bloom])(draw, key)


# --- payloads in the stored form: crates/cluster/topology/src/sealed.rs, and the types in crates/redis/types ---


def restored(draw, key):
    tag, build, uses = draw.choice(STORED)
    value = build(draw)
    if draw.chance(0.25):
        at = draw.randrange(len(value))
        changed = [bytes([value[at] ^ 1 << draw.randrange(8)]), b"\0", b"\x01", b"\xff", b"", value[at : at + 1] * 2]
        value = value[:at] + draw.choice(changed) + value[at + 1 :]
    effect = struct.pack("<BII", 1 | tag << 2, 1, len(value)) + b"k" + value
    payload = b"aryavarth\0" + struct.pack("<II", len(effect), crc32c(effect)) + effect
    later = [line.replace("KEY", key).split() for line in uses if draw.chance(0.2)]
    padding = [["XADD", key, "*", "f", PADDING]] * 3 if build is stored_stream and draw.chance(0.01) else []
    return [["RESTORE", key, draw.choice([0, 0, 0, MAX_I64]), payload, "REPLACE", "ABSTTL"], *later, *padding]


def crc_of_byte(crc):
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ CRC_TABLE[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def text(data):
    return varint(len(data)) + data


def u64(*numbers):
    return struct.pack(f"<{len(numbers)}Q", *numbers)


def listpack(items):
    """Encodes integers, which are taken modulo 2^64, and texts."""
    body = b""
    for item in items:
        if isinstance(item, int):
            signed = (item + 2**63) % 2**64 - 2**63
            if 0 <= signed < 128:
                data = bytes([signed])
            elif -4096 <= signed < 4096:
                data = struct.pack(">H", 0xC000 | signed & 0x1FFF)
            else:
                header, size = next(it for it in [(0xF1, 2), (0xF2, 3), (0xF3, 4), (0xF4, 8)] if -(256 ** it[1]) <= 2 * signed < 256 ** it[1])
                data = bytes([header]) + signed.to_bytes(size, "little", signed=True)
        else:
            size = len(item)
            data = (bytes([0x80 | size]) if size < 64 else struct.pack(">H", 0xE000 | size) if size < 4096 else struct.pack("<BI", 0xF0, size)) + item
        groups = [byte & 0x7F for byte in reversed(varint(len(data)))]
        body += data + bytes([groups[0], *(group | 0x80 for group in groups[1:])])
    return struct.pack("<IH", len(body) + 7, len(items)) + body + b"\xff"


def names(draw):
    """Sorted names, which are seldom missing, repeated, or too many for the encoding that their value states."""
    found = draw.sample(NAMES, draw.randint(1, 3)) * draw.choice([0, 2, *[1] * 10])
    return sorted(found + [b"m%d" % number for number in range(600 * draw.chance(0.03))])


def stored_list(draw):
    items = names(draw)
    return struct.pack("<I", len(items)) + b"".join(text(item) + varint(len(item))[::-1] for item in items)


def stored_set(draw):
    if draw.chance(0.3):
        numbers = draw.choices(NUMBERS, k=draw.randint(1, 3))
        return b"\0" + varint(len(numbers)) + b"".join(map(varint, numbers))
    members = names(draw)
    return bytes([draw.randint(1, 2)]) + varint(len(members)) + b"".join(map(text, members))


def stored_sorted_set(draw):
    members = sorted((draw.choice(SCORES) if draw.chance(0.98) else float("nan"), name) for name in names(draw))
    return bytes([draw.randint(0, 1)]) + varint(len(members)) + b"".join(struct.pack("<d", score) + text(name) for score, name in members)


def stored_hash(draw):
    fields = [(name, draw.choice(NAMES[:-1]), draw.choice([0, 0, 2**46 - 1, draw.choice(NUMBERS)])) for name in names(draw)]
    all_deadlines = [deadline for *_, deadline in fields]
    header = bytes([draw.randint(0, 2) | 0x80 * any(all_deadlines)])
    if any(all_deadlines):
        header += u64(max(all_deadlines) * all(all_deadlines), draw.choice([0, 0, draw.choice(NUMBERS)]))
    body = (varint(len(name)) + varint(len(value)) + u64(deadline) * any(all_deadlines) + name + value for name, value, deadline in fields)
    return header + varint(len(fields)) + b"".join(body)


def stored_stream(draw):
    def any_id():
        return draw.choice(NUMBERS), draw.choice([0, 0, 1, MAX_U64])

    def field_names():
        return draw.choices(NAMES, k=draw.choice([0, 1, 1, 1, 1, 2, 2]))

    ids = sorted({any_id() for _ in range(draw.randint(0, 4))})
    shared, entries, deleted = field_names(), [], 0
    for millis, sequence in ids:
        is_deleted, has_own_names = draw.chance(0.2), draw.chance(0.3)
        own = [word for name in field_names() for word in (name, b"v")]
        words = [len(own) // 2, *own] if has_own_names else [draw.choice(NAMES) for _ in shared]
        entries += [is_deleted + 2 * (not has_own_names), millis - ids[0][0], sequence - ids[0][1], *words, 3 + len(words)]
        deleted += is_deleted
    block = u64(*ids[0]) + listpack([len(ids) - deleted, deleted, len(shared), *shared, 0, *entries]) if ids else b""
    groups = []
    for name in sorted(draw.sample([b"", b"g", b"\xff"], draw.randint(0, 2))):
        consumers = sorted(draw.sample([b"", b"c", b"\0aryavarth\0"], draw.randint(0, 3)))
        groups += [name, *any_id(), draw.choice([-1, 0, MAX_I64]), len(consumers)]
        for consumer in consumers:
            groups += [consumer, draw.choice(NUMBERS), draw.choice([-1, 0, MAX_I64])]
        pending, previous = sorted({any_id() for _ in consumers}), 0
        groups.append(len(pending))
        for millis, sequence in pending:
            groups += [millis - previous, sequence, draw.randrange(len(consumers)), draw.choice(NUMBERS), draw.choice(NUMBERS)]
            previous = millis
    producers = b""
    if draw.chance(0.2):
        settings = [draw.choice([1, 100, 86_400]), draw.choice([1, 100]), draw.choice(NUMBERS), draw.choice(NUMBERS), 1]
        producers = bytes(16) + b"".join([*map(varint, settings), *map(text, draw.choices(NAMES, k=2)), *map(varint, any_id())])
    last_id = ids[-1] if ids and draw.chance(0.8) else any_id()
    counters = u64(*last_id, *draw.choice([(0, 0), any_id()]), draw.choice([len(ids), draw.choice(NUMBERS)]))
    return counters + listpack(groups) + producers + block


def stored_document(draw):
    return b"\x09\0" + draw.choice(DOCUMENTS).encode()


def stored_bloom(draw):
    items, capacity, size = draw.choice([0, 1, 2**50]), draw.choice([1, 100, 2**50]), draw.choice([1, 8, 1000])
    rate, (bits_per_item, hashes) = draw.choice([5e-324, 0.01, 0.999]), draw.choice([(0.1, 1), (10.0, 7), (1500.0, 1040)])
    state = struct.pack("<QIII", items, 1, draw.choice([5, 13]), draw.choice([0, 2, 2**32 - 1]))
    state += struct.pack("<QQQddIQB", size, 8 * size, items, rate, bits_per_item, hashes, capacity, 0)
    return b"\x08" + varint(size) + state + bytes(size)


# The tag of a type, its stored form, and commands that may change the value afterwards.
STORED = [
    (1, stored_list, ["RPUSH KEY a", "LPOP KEY"]),
    (2, stored_set, ["SADD KEY 1 z", "SREM KEY a"]),
    (3, stored_sorted_set, ["ZINCRBY KEY 1 a", "ZPOPMIN KEY"]),
    (4, stored_hash, ["HSET KEY z 1", "HPERSIST KEY FIELDS 1 a"]),
    *[(5, stored_stream, ["XADD KEY * f v", "XREADGROUP GROUP g c STREAMS KEY >", "XAUTOCLAIM KEY g d 0 0", "XTRIM KEY MAXLEN 1"])] * 5,
    (7, stored_document, ["JSON.ARRAPPEND KEY $ 1"]),
    (7, stored_bloom, ["BF.MADD KEY a"]),
]


# --- legal commands with extreme arguments ---


def stream(draw, key):
    last = f"{MAX_U64}-{MAX_U64}"
    changes = [
        # The id of a deleted entry is used again.
        [["XADD", key, "900-0", "f", "v"], ["XDEL", key, "900-0"], ["XSETID", key, "900-0", "MAXDELETEDID", "0-1"], ["XSETID", key, "20-0"]],
        [["XSETID", key, "20-0", "ENTRIESADDED", MAX_I64]],
        [["XADD", key, "20-*", draw.choice(NAMES), draw.choice(NAMES)]],
        [["XADD", key, "20-*", "f", "v"]] * draw.choice([2, 2, 110]),
        [["XGROUP", "SETID", key, "g", draw.choice([0, last]), "ENTRIESREAD", MAX_I64]],
        [["XREADGROUP", "GROUP", "g", draw.choice(NAMES), "STREAMS", key, ">"]],
        [["XCLAIM", key, "g", "c", 0, "1-0", "TIME", draw.choice(NUMBERS), "RETRYCOUNT", MAX_I64, "FORCE"]],
        [["XNACK", key, "g", "FATAL", "IDS", 1, "1-0", "FORCE"]],
        [["XTRIM", key, "MAXLEN", draw.randint(0, 2)]],
    ]
    padding = [["XADD", key, "10-*", "f", PADDING]] * 3 * draw.chance(0.06)
    start = [["DEL", key], ["XADD", key, "1-0", "f", "v"], ["XGROUP", "CREATE", key, "g", 0], *padding]
    return start + [words for change in draw.choices(changes, k=6) for words in change] + draw.maybe(0.3, ["XADD", key, last, "", ""])


def scores(draw, key):
    padding = [["ZADD", key, 0, b"%d" % number + PADDING[:50_000]] for number in range(30 * draw.chance(0.1))]
    return [["DEL", key], *padding, *(["ZADD", key, score, draw.choice(NAMES)] for score in draw.sample(SCORES, 5))]


def deadlines(draw, key):
    fields = draw.sample(NAMES, 2)
    padding = [["HSET", key, number, PADDING] for number in range(3 * draw.chance(0.1))]
    writes = [["HSETEX", key, "PXAT", draw.choice([2**46 - 1, 2**46, 2**42]), "FIELDS", 1, field, ""] for field in fields]
    return [["DEL", key], *padding, *writes, ["PEXPIREAT", key, draw.choice([2**42, 2**53 + 1, MAX_I64])]]


def document(draw, key):
    start = ["JSON.SET", key, "$", '{"a":[],"n":1e308,"i":9223372036854775807}']
    numbers = [[draw.pick("JSON.NUMINCRBY JSON.NUMMULTBY"), key, draw.pick("$.n $.i"), draw.pick("1 1e308 -1e-320")] for _ in range(2)]
    nested = [["JSON.ARRAPPEND", key, "$.a", "[" * depth + "]" * depth] for depth in (125, 126)]
    return [["DEL", key], start, *numbers, *nested, ["JSON.MERGE", key, "$.m", draw.choice(DOCUMENTS)]]


def bloom(draw, key):
    reserve = ["BF.RESERVE", key, draw.pick("5e-324 1e-300 0.25 0.9999999999"), draw.choice([1, 2, 1000]), "EXPANSION", draw.choice([0, 1, 32_768])]
    return [["DEL", key], reserve, ["BF.MADD", key, *range(draw.choice([1, 2, 50]))]]
