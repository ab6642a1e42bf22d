"""Generates the steps for a seed, as episodes that each focus on a few command groups or on an index."""

import itertools

import documents
import extremes
from draw import Draw, encode
from grammar import SCRIPTS, key
from queries import Query
from schemas import Schema
from steps import CURSOR, PAYLOAD, Step

# An episode ends after this many bytes, so that long values do not take all the time.
MAX_EPISODE_BYTES = 6 << 20


def steps_of(seed, count, has_extremes, grammar, safety):
    """Yields steps with about `count` commands in total, determined only by the arguments and the server's grammar."""
    for number in itertools.count():
        draw, size = Draw(f"{seed}/{number}"), 0
        episode = Episode(draw, grammar, safety)
        for commands in draw.choices([episode.groups, episode.search, episode.churn], [4, 4, 2])[0]():
            commands = [[encode(word) for word in words] for words in commands]
            if commands := [words for words in commands if safety.allows(words)]:
                yield Step(draw.randrange(3), commands)
            count -= len(commands)
            size += sum(len(word) for words in commands for word in words)
            if count <= 0 or size > MAX_EPISODE_BYTES:
                break
        # These commands have their own random numbers and are not counted, so they do not change the others of a seed.
        for commands in extremes.steps_of(Draw(f"{seed}/{number}/extremes")) if has_extremes else []:
            yield Step(0, [[encode(word) for word in words] for words in commands])
        yield Step(0, [])
        if count <= 0:
            return


class Episode:
    """Generates one episode. Its generator methods yield lists of commands."""

    def __init__(self, draw, grammar, safety):
        self.draw, self.grammar = draw, grammar
        self.names = {}
        for name in sorted(safety.names):
            self.names.setdefault(grammar.commands[name].group, []).append(name)

    def command(self, *groups):
        return self.varied(self.grammar.draw(self.draw, self.draw.choice([name for group in groups for name in self.names[group]])))

    def varied(self, words):
        return self.grammar.mutate(self.draw, words) if self.draw.chance(0.1) else words

    def wrapped(self, commands):
        """Randomly wraps commands in a transaction or in scripts, or changes the connection state first."""
        draw, kind = self.draw, self.draw.random()
        if kind < 0.08:
            return [["MULTI"], *commands, ["EXEC"]]
        if kind < 0.16:
            return [["EVAL", draw.choice(SCRIPTS[:4]), 0, *words] for words in commands]
        if kind < 0.3:
            states = [["HELLO", 3]] * 4 + [["SELECT", 1], ["AUTH", "u0", "pw"], ["CLIENT", "TRACKING", "ON"], ["READONLY"]]
            return [draw.choice(states), *commands]
        return commands

    def groups(self):
        draw = self.draw
        # A group with more commands is drawn more often.
        groups = draw.choices(list(self.names), [len(names) + 10 for names in self.names.values()], k=3)
        if "json" in groups:
            yield [["JSON.SET", key(draw, "json"), "$", documents.dump(documents.value(draw))] for _ in range(4)]
        if "stream" in groups:
            yield [["XGROUP", "CREATE", key(draw, "stream"), "a", 0, "MKSTREAM"] for _ in range(4)]
        for _ in range(150):
            commands = [self.command(*groups) for _ in range(draw.choice([1, 1, 1, 3]))]
            is_short = sum(len(encode(word)) for words in commands for word in words) < 2000
            yield self.wrapped(commands * (min(draw.many, 130) if is_short and draw.chance(0.01) else 1))
            if draw.chance(0.02):
                yield [["DUMP", key(draw, draw.choice(groups))]]
                yield [["RESTORE", key(draw, draw.choice(groups)), 0, PAYLOAD, "REPLACE"]]
        yield from draw.maybe(0.3, [["FLUSHALL"]])

    def search(self):
        draw = self.draw
        schema = Schema(draw, draw.pick("i0 i1"))
        keys = [f"{schema.prefix}{number}" for number in range(draw.choice([3, 20, 100, 300]))]
        yield [["FT.DROPINDEX", schema.name, *draw.maybe(0.9, "DD")]]
        yield [schema.create()]
        # The work of a document grows with its fields.
        writes = min(draw.choice([20, 100]), 10_000 // sum(1 + field.dimensions // 30 for field in schema.fields))
        for _ in range(4):
            for _ in range(writes // 20 + 1):
                yield [schema.write(draw.choice(keys)) for _ in range(5)]
            yield [schema.write(draw.choice(keys), long_chance=0.7)]
            for _ in range(12):
                query = Query(schema)
                words = self.varied(query.search() if draw.chance(0.5) else query.aggregate())
                yield self.wrapped([words])
                if "WITHCURSOR" in words and draw.chance(0.7):
                    yield [["FT.CURSOR", draw.pick("READ READ DEL"), schema.name, CURSOR, *draw.maybe(0.3, "COUNT", draw.integer())]]
            for _ in range(4):
                yield self.wrapped([self.varied(self.event(schema, keys))])

    def churn(self):
        """Overwrites the same keys hundreds of times, so that an index must remove and repair."""
        draw = self.draw
        draw.many, draw.extremes = 4, draw.choice([0.1, 0.3, 0.7])
        schema = Schema(draw, draw.pick("i0 i1"), draw.choice([["VECTOR"], ["VECTOR"], ["TEXT", "TAG", "NUMERIC", "GEO"]]))
        keys = [f"{schema.prefix}{number}" for number in range(draw.choice([10, 100, 100, 300]))]
        yield [["FT.DROPINDEX", schema.name, "DD"]]
        yield [schema.create()]
        for _ in range(20):
            yield [schema.write(draw.choice(keys)) for _ in range(25)]
            yield [Query(schema).search()]

    def event(self, schema, keys):
        """A command that changes or reads an index in another way."""
        draw, name = self.draw, schema.name
        one, other, field = draw.choice(keys), draw.choice(keys), schema.field()
        if draw.chance(0.1):
            return ["FT.ALTER", name, "SCHEMA", "ADD", *schema.add_field()]
        if draw.chance(0.1):
            return self.grammar.mutate(draw, Schema(draw, "i2").create())
        return draw.choice(
            [
                ["DEL", *draw.sample(keys, draw.randint(1, len(keys)))],
                ["PEXPIRE", one, 1],
                ["RENAME", one, other],
                ["COPY", one, other, "REPLACE"],
                ["SET", one, "a"],
                ["JSON.DEL", one, documents.path(draw)] if schema.is_json else ["HPEXPIRE", one, 1, "FIELDS", 1, field.source],
                ["SWAPDB", 0, draw.choice([0, 0, 1])],
                ["FT.INFO", name],
                ["FT.TAGVALS", name, schema.field("TAG").name],
                ["FT.MGET", name, *[one] * draw.count(0.5)],
                ["FT.ALIASUPDATE", "alias", name],
                ["FT.DROPINDEX", "i2"],
                self.command("ft"),
                self.command("ft"),
            ]
        )
