"""Draws commands from the server's own `COMMAND DOCS`, so a new command or option takes part without a change here.

The type of an argument decides its value. For a string, its name may select a better one.
"""

import hashlib
import itertools
from dataclasses import dataclass

import documents
from draw import encode
from safety import FIRST_WORDS
from steps import CURSOR, PAYLOAD

# The groups of commands that have their own type of keys.
TYPES = ["string", "hash", "list", "set", "sorted-set", "stream", "geo", "bitmap", "hyperloglog", "json", "bf"]
# These scripts contain no loops, so they must terminate.
SCRIPTS = [
    "return redis.call(unpack(ARGV))",
    "return {redis.pcall(unpack(ARGV)), KEYS}",
    "redis.setresp(3) return cjson.encode(redis.pcall(unpack(ARGV)))",
    "redis.pcall(unpack(ARGV)) return redis.error_reply(ARGV[#ARGV])",
    "return cjson.decode(ARGV[#ARGV])",
    "return {cmsgpack.unpack(ARGV[#ARGV])}",
    "return cmsgpack.pack(ARGV, tonumber(ARGV[1]))",
    "return {struct.pack(ARGV[1], unpack(ARGV, 2))}",
    "return string.rep(ARGV[1], tonumber(ARGV[2]) or 1000)",
    "error(string.rep(ARGV[#ARGV], 100))",
    "return {bit.tohex(ARGV[1], ARGV[2]), string.format(ARGV[1], ARGV[2])}",
    "local t = {} t[1] = t return {map = {[tonumber(ARGV[1]) or 1] = t}}",
]
RULES = "on on off nopass >pw ~* %R~hash:* %W~json:* &* +@all +@read -@write +get reset resetkeys clearselectors db=0 alldbs"


def library(draw):
    name = draw.pick("l0 l1")
    return f"#!lua name={name}\nredis.register_function('{name}', function(KEYS, ARGV) {draw.choice(SCRIPTS)} end)"


def stream_id(draw):
    return draw.choice([draw.pick("* * * 0 0-0 - + $ > 1-*"), f"{abs(draw.integer())}-{abs(draw.integer())}"])


def bound(draw):
    return draw.choice([draw.number(), draw.number(), "(" + draw.number(), draw.pick("- + -inf +inf [a (c"), stream_id(draw)])


def string(draw):
    return draw.choice([draw.pick("a b c d"), draw.pick("a b c d"), draw.number(), draw.word()]) if draw.chance(0.9) else draw.text(0.5)


STRINGS = {
    name: generator
    for names, generator in {
        "id stream-id last-id max_deleted_entry_id": stream_id,
        "min max start end stop threshold lowerbound upperbound": bound,
        "group groupname consumer consumername fieldset-name": lambda draw: draw.pick("a a a b"),
        "path": documents.path,
        "script": lambda draw: draw.choice(SCRIPTS),
        "sha1": lambda draw: hashlib.sha1(draw.choice(SCRIPTS).encode()).hexdigest(),
        "function-code": library,
        "function library-name": lambda draw: draw.pick("l0 l1"),
        "serialized-value": lambda draw: PAYLOAD,
        "encoding": lambda draw: draw.pick("u1 u8 i8 u63 i64 u64 i0"),
        "username": lambda draw: draw.pick("u0 u1"),
        "password": lambda draw: "pw",
        "rule": lambda draw: draw.choice([draw.pick(RULES)] * 6 + ["~" + draw.pattern(), "&" + draw.pattern(), "(+get ~a)"]),
        "type": lambda draw: draw.pick("string hash list set zset stream"),
        "section": lambda draw: draw.pick("all everything search memory keyspace"),
        "command command-name": lambda draw: draw.pick("get set eval sort xread zunionstore lmpop json.mset config|get"),
        "parameter": lambda draw: draw.pick(FIRST_WORDS["config|set"]),
        "min-idle-time": lambda draw: draw.integer(),
    }.items()
    for name in names.split()
}


@dataclass
class Command:
    group: str
    arity: int
    flags: list
    arguments: list


def pairs(reply):
    return dict(zip(reply[::2], reply[1::2]))


def read_arguments(docs):
    return [{"flags": [], **pairs(reply), "arguments": read_arguments(pairs(reply))} for reply in docs.get("arguments", [])]


def tokens(arguments):
    for argument in arguments:
        yield from [argument["token"]] if "token" in argument else []
        yield from tokens(argument["arguments"])


class Grammar:
    def __init__(self, connection):
        """`commands` has names such as `get` and `config|get`."""
        infos = {info[0]: info for top in connection.ask("COMMAND") for info in (top, *top[9])}
        self.commands = {}
        for top in pairs(connection.ask("COMMAND", "DOCS")).items():
            for name, reply in pairs(pairs(top[1]).get("subcommands", top)).items():
                docs, info = pairs(reply), infos[name]
                group = name.partition(".")[0] if "." in name else docs["group"]
                self.commands[name] = Command(group, info[1], info[2], read_arguments(docs))
        self.tokens = sorted({token for command in self.commands.values() for token in tokens(command.arguments)})

    def name_of(self, words):
        names = ("|".join(word.decode("latin-1").lower() for word in words[:count]) for count in (1, 2))
        return next((name for name in names if name in self.commands), None)

    def draw(self, draw, name):
        command, words = self.commands[name], name.upper().split("|")
        if name in FIRST_WORDS:
            return [*words, draw.pick(FIRST_WORDS[name]), draw.choice([string(draw), key(draw, ""), draw.pick("KEA allkeys-lfu 2")])]
        if command.arguments:
            return words + Arguments(draw, command.group).sequence(command.arguments)
        # Without a grammar, only the number of arguments is known.
        count = abs(command.arity) - len(words) + (draw.randint(0, 3) if command.arity < 0 else 0)
        first = [draw.pick("i0 i1 alias")] if command.group == "ft" else []
        return words + (first + [self.any_word(draw) for _ in range(count)])[:count]

    def any_word(self, draw):
        return draw.choice([string(draw), draw.number(), draw.choice(self.tokens), key(draw, ""), CURSOR])

    def mutate(self, draw, words):
        """Removes, replaces, garbles or repeats arguments. The name and the text of a script stay."""
        name = self.name_of([encode(word) for word in words[:2]]) or ""
        first = name.count("|") + 1 + (name.startswith("eval") or name in ("script|load", "function|load"))
        if len(words) <= first or name == "function|load":
            return words
        start = draw.randrange(first, len(words))
        part = words[start : start + draw.randint(1, 3)]
        garbled = [draw.garble(word) if isinstance(word, str) else word for word in part[:1]] + part[1:]
        repeated = part * (draw.many if sum(len(encode(word)) for word in part) < 20_000 else 2)
        part = [part, draw.choice([[], [self.any_word(draw), *part[1:]], garbled, garbled, repeated])]
        return words[:start] + part[1] + words[start + len(part[0]) :]


def key(draw, group):
    if draw.chance(0.01):
        return draw.text(0.5, 70_000)
    if group not in TYPES or draw.chance(0.05):
        group = draw.choice([*TYPES, "i0", "i1"])
    # In a sharded cluster, the keys of a type share a slot.
    return f"{group}:{{{group}}}{draw.randrange(3)}" if group in TYPES else f"{group}:{draw.randrange(3)}"


class Arguments:
    """The arguments of one command."""

    # Beyond this many bytes, nothing more is repeated.
    MAX_BYTES = 4 << 20

    def __init__(self, draw, group):
        self.draw, self.group, self.bytes = draw, group, 0

    def sequence(self, arguments):
        draw, words, count = self.draw, [], None
        for argument in arguments:
            flags, token = argument["flags"], [argument["token"]] if "token" in argument else []
            if argument["type"] == "integer" and argument["name"] in ("numkeys", "numfields", "numids", "num-members"):
                count = draw.count()
                words += [*token, count]
            elif "optional" not in flags or (count and not token and "multiple" in flags) or draw.chance(0.35):
                times = (count or draw.count()) if "multiple" in flags else 1
                repeated = token if "multiple_token" in flags else []
                words += [] if repeated else token
                words += itertools.chain.from_iterable(repeated + value for value in self.repetitions(argument, times))
        return words

    def repetitions(self, argument, times):
        if times > 3 and self.draw.chance(0.3):
            value = self.value(argument)
            return [value] * (times if self.bytes * times < self.MAX_BYTES else 2)
        # Numbered strings make a collection large.
        suffixes = range(times) if times > 3 else [""] * times
        return [self.value(argument, suffix) for suffix in suffixes if self.bytes < self.MAX_BYTES or times <= 3]

    def value(self, argument, suffix=""):
        kind = argument["type"]
        if kind == "pure-token":
            return []
        if kind == "block":
            if suffix != "" and all("token" not in part and not part["flags"] for part in argument["arguments"]):
                return [word for part in argument["arguments"] for word in self.value(part, suffix)]
            return self.sequence(argument["arguments"])
        if kind == "oneof":
            return self.sequence([{**self.draw.choice(argument["arguments"]), "flags": []}])
        word = self.scalar(kind, argument["name"], suffix)
        self.bytes += len(encode(word))
        return [word]

    def scalar(self, kind, name, suffix):
        draw = self.draw
        if kind == "key":
            return key(draw, self.group)
        if kind == "pattern":
            return draw.pattern()
        if kind == "unix-time":
            return draw.choice([draw.integer(), 4_000_000_000, 4_000_000_000_000])
        if kind in ("integer", "double"):
            return draw.number() if draw.chance(0.03) else draw.integer() if kind == "integer" else draw.float()
        if name == "value" and self.group == "json":
            return documents.document(draw)
        if name in STRINGS:
            return STRINGS[name](draw)
        return string(draw) if suffix == "" else f"{draw.pick('a b')}{suffix}"
