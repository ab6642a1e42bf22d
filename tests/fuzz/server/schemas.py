"""Generates a random index definition and matching documents."""

import math
import struct
from dataclasses import dataclass

import documents
from draw import MAX_TEXT, WORDS

# The code of `struct`, and the largest number.
NUMBER_TYPES = {"FLOAT32": ("f", 3.4e38), "FLOAT64": ("d", math.inf), "FLOAT16": ("e", 65504), "BFLOAT16": ("f", 3.4e38)}
BYTE_TYPES = ["INT8", "UINT8"]
FLAGS = {
    "TEXT": "NOSTEM SORTABLE UNF WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING",
    "TAG": "CASESENSITIVE SORTABLE UNF WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING",
    "NUMERIC": "SORTABLE INDEXMISSING",
    "GEO": "SORTABLE INDEXMISSING",
    "VECTOR": "INDEXMISSING",
}


@dataclass
class Field:
    # The field of the hash, or the member of the JSON document. Several fields of an index may share it.
    source: str
    name: str
    kind: str
    number_type: str
    dimensions: int


def vector(draw, field):
    kind = draw.random()
    if kind < draw.extremes:
        extreme = draw.choice([0.0, *draw.floats])
        return [extreme] * field.dimensions if draw.chance(0.5) else [extreme] + [0.0] * (field.dimensions - 1)
    if kind > 0.9:
        return [draw.float() for _ in range(field.dimensions)]
    return [draw.uniform(-1, 1) for _ in range(field.dimensions)]


def packed_vector(draw, field):
    numbers = vector(draw, field)
    if field.number_type in BYTE_TYPES:
        return bytes(int(documents.finite(number * 127)) % 256 for number in numbers)
    code, largest = NUMBER_TYPES[field.number_type]
    packed = [struct.pack("<" + code, number * math.inf if abs(number) > largest else number) for number in numbers]
    return b"".join(number[2:] if field.number_type == "BFLOAT16" else number for number in packed)


def place(draw):
    if draw.chance(draw.extremes):
        return draw.choice([180, -180, 0, draw.float()]), draw.choice([85.05112878, -85.05112878, 90, draw.float()])
    return round(draw.uniform(13, 14), 4), round(draw.uniform(52, 53), 4)


class Schema:
    def __init__(self, draw, name, kinds=None):
        self.draw, self.name, self.prefix = draw, name, f"{name}:"
        self.is_json = draw.chance(0.4)
        self.fields = []
        self.kinds = kinds or draw.choice([list(FLAGS), list(FLAGS), ["VECTOR"], ["TEXT"], ["TEXT", "TAG"]])

    def selector(self, source):
        return f"$.{source}" if self.is_json else source

    def create(self):
        draw = self.draw
        words = ["FT.CREATE", self.name, "ON", "JSON" if self.is_json else "HASH", "PREFIX", 1, self.prefix]
        words += draw.maybe(0.8, "LANGUAGE", draw.language)
        for option in ("LANGUAGE", "SCORE", "PAYLOAD"):
            words += draw.maybe(0.15, f"{option}_FIELD", self.selector(option.lower()))
        words += draw.maybe(0.1, "SCORE", draw.pick("0 1e-45 0.5 1"))
        words += draw.maybe(0.1, draw.pick("MAXTEXTFIELDS NOOFFSETS NOHL NOFIELDS NOFREQS"))
        words += draw.maybe(0.2, "STOPWORDS", *counted([draw.word() for _ in range(draw.count() - 1)]))
        words += draw.maybe(0.1, "FILTER", draw.choice(["exists(@f0)", "@f0!=1", "strlen(@__key)>2", "!contains(@f1,'a')"]))
        words += ["SCHEMA"]
        for _ in range(draw.randint(1, 5)):
            words += self.add_field()
        words += self.add_stranger() if draw.chance(0.25) else []
        return words + (self.add_copies() if draw.chance(0.3) and self.kinds != ["VECTOR"] else [])

    def add_field(self):
        draw, name = self.draw, f"f{len(self.fields)}"
        number_type = draw.choice(["FLOAT32"] * 4 + list(NUMBER_TYPES) + BYTE_TYPES)
        field = Field(name, name, draw.choice(self.kinds), number_type, draw.choice([1, 2, 3, 4, 4, 8, 33, draw.many]))
        self.fields.append(field)
        return [self.selector(name), "AS", name, field.kind, *self.options(field)]

    def add_stranger(self):
        """A field with any path, or with a long name. Documents seldom have it."""
        draw, name = self.draw, f"f{len(self.fields)}"
        path = draw.choice([documents.path(draw), documents.long_path(draw, 65_000), "$..*"])
        self.fields.append(Field("a", name, draw.pick("TEXT TAG NUMERIC"), "", 0))
        return [path if self.is_json else "a" * draw.length(65_000), "AS", name, self.fields[-1].kind]

    def add_copies(self):
        """Indexes one value under many names."""
        field, words = self.draw.choice(self.fields), []
        options = self.options(field)
        for _ in range(self.draw.many):
            self.fields.append(Field(**{**vars(field), "name": f"f{len(self.fields)}"}))
            words += [self.selector(field.source), "AS", self.fields[-1].name, field.kind, *options]
        return words

    def options(self, field):
        draw, words = self.draw, []
        if field.kind == "VECTOR":
            algorithm = draw.pick("HNSW HNSW FLAT")
            options = ["TYPE", field.number_type, "DIM", field.dimensions, "DISTANCE_METRIC", draw.pick("L2 IP COSINE")]
            for option in ("M", "EF_CONSTRUCTION", "EF_RUNTIME", "EPSILON", "INITIAL_CAP") if algorithm == "HNSW" else ("BLOCK_SIZE",):
                options += draw.maybe(0.15, option, draw.choice([1, 2, 16, 1000, 2**32 - 1]))
            words += [algorithm, *counted(options)]
        if field.kind == "TEXT":
            words += draw.maybe(0.2, "WEIGHT", draw.pick("0 1e-45 2 1e9"))
        if field.kind == "TAG":
            words += draw.maybe(0.3, "SEPARATOR", draw.choice(",; a"))
        return words + [flag for flag in FLAGS[field.kind].split() if draw.chance(0.25)]

    def field(self, *kinds):
        """Returns a random field of one of these kinds, or any field if there is none."""
        return self.draw.choice([field for field in self.fields[:12] if field.kind in kinds] or self.fields)

    def value(self, field, long_chance):
        draw = self.draw
        if field.kind == "VECTOR":
            if not self.is_json:
                return packed_vector(draw, field)
            numbers = [documents.finite(number) for number in vector(draw, field)]
            return [int(number * 100 % 100) if abs(number) < 1e9 else 0 for number in numbers] if field.number_type in BYTE_TYPES else numbers
        if field.kind == "NUMERIC":
            return documents.finite(draw.float()) if self.is_json else draw.float()
        return "{},{}".format(*place(draw)) if field.kind == "GEO" else draw.text(long_chance, MAX_TEXT)

    def write(self, key, long_chance=0):
        """A command that writes a document. At most one of its values is long."""
        draw, values = self.draw, {}
        fields = [field for field in self.fields if field.source == field.name]
        long_field = draw.choice([field for field in fields if field.kind in ("TEXT", "TAG")] or fields)
        for field in fields:
            if draw.chance(0.95):
                value = self.value(field, long_chance * (field is long_field))
                is_list = self.is_json and field is not long_field and draw.chance(0.05)
                values[field.source] = [value] * draw.randint(0, 3) if is_list else value
            elif draw.chance(0.3):
                values[field.source] = draw.number()
        values["language"] = draw.choice([draw.language, draw.choice(list(WORDS))])
        values["score"] = draw.choice([0, 0.5, 1, 1e-45])
        values["payload"] = draw.word()
        if self.is_json:
            return ["JSON.SET", key, "$", documents.dump(values | {"a": documents.value(draw, 0) if long_chance else [1, {"a": 2}]})]
        return ["HSET", key, *(word for pair in values.items() for word in pair)]


def counted(words):
    return [len(words), *words]
