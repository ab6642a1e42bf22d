"""Draws indexes, documents, queries and aggregations for compare_search.py.

A query is a row of pieces of text. The generator builds no tree, so it has no opinion on what binds more tightly.
"""

import collections
import json
import random
import struct

KEYS = 30
WORDS = "red green blue run running runs runner apple apples Apply city cities x 7 42 café snake_case wi\\-fi the".split()
TAGS = ["red", "Red", "green", "grey", "sci-fi", "new york", "7", "2.5", "the", "x", "a@b.c"]
NUMBERS = [-3, -0.5, 0, 1, 2, 2.5, 7, 10, 42, 1000]
PLACES = ["13.4,52.5", "13.1,52.4", "2.35,48.85", "-74,40.7"]
# The type of each field, and the options that it may have.
FIELDS = {
    "title": ("TEXT", ["WEIGHT 2", "SORTABLE"]),
    "body": ("TEXT INDEXMISSING", ["NOSTEM", "SORTABLE UNF"]),
    "brand": ("TAG", ["CASESENSITIVE", "SORTABLE"]),
    "tags": ("TAG INDEXMISSING INDEXEMPTY", ["WITHSUFFIXTRIE", "SORTABLE"]),
    "id": ("NUMERIC", ["SORTABLE"]),
    "price": ("NUMERIC", ["SORTABLE"]),
    "size": ("NUMERIC INDEXMISSING", ["SORTABLE"]),
    "place": ("GEO", []),
    "v": ("VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2", []),
}
OPTIONAL = ["body", "tags", "size", "place"]
SCALARS = ["title", "body", "brand", "tags", "id", "price", "size"]
PARAMETERS = {"word": "Running", "tag": "sci-fi", "number": "2.5", "vector": struct.pack("<2f", 10.25, 0)}

# `query` is a list of pieces, and `options` a list of lists of words. A report leaves out those that do not matter.
Request = collections.namedtuple("Request", "command query options dialect")


def escaped(tag):
    return "".join(sign if sign.isalnum() else "\\" + sign for sign in tag)


def counted(name, words):
    return [name, len(words), *words]


class Generator(random.Random):
    def __init__(self, seed):
        super().__init__(seed)
        self.source = ["HASH", "JSON"][seed % 2]
        self.protocol = 2 + seed // 2 % 2
        self.dialect = 1
        self.keys = set()

    def chance(self, part):
        return self.random() < part

    def some(self, items, most):
        return self.sample(items, self.randint(1, min(most, len(items))))

    # --- data ---

    def definition(self):
        words = ["FT.CREATE", "i", "ON", self.source, *self.choice([[], [], [], ["STOPWORDS", 0]]), "SCHEMA"]
        for name, (kind, options) in FIELDS.items():
            path = "$.tags[*]" if name == "tags" else f"$.{name}"
            words += [name] if self.source == "HASH" else [path, "AS", name]
            words += " ".join([kind, *(option for option in options if self.chance(0.4))]).split()
        return words

    def document(self, number):
        def text():
            return self.choice([" ", " ", ", ", "-"]).join(self.choices(WORDS, k=self.randint(1, 6)))

        tags = [""] if self.chance(0.1) else self.some(TAGS, 3)
        values = [text(), text(), self.choice(TAGS), tags, number, *self.choices(NUMBERS, k=2), self.choice(PLACES), [number, 1]]
        document = dict(zip(FIELDS, values))
        if self.source == "HASH":
            document.update(tags=self.choice([",", " , "]).join(tags), v=struct.pack("<2f", number, 1))
        return {name: value for name, value in document.items() if name not in OPTIONAL or self.chance(0.8)}

    def write(self):
        number = self.randrange(KEYS)
        key, document, is_hash = f"k{number}", self.document(number), self.source == "HASH"
        action = self.choice(["all", "field", "field", "remove field", "remove"]) if key in self.keys else "all"
        self.keys.add(key)
        if action == "remove":
            self.keys.remove(key)
            return ["DEL", key]
        if action == "remove field":
            name = self.choice(OPTIONAL)
            return ["HDEL", key, name] if is_hash else ["JSON.DEL", key, f"$.{name}"]
        if action == "field":
            name, value = self.choice(list(document.items()))
            return ["HSET", key, name, value] if is_hash else ["JSON.SET", key, f"$.{name}", json.dumps(value)]
        return ["HSET", key, *sum(document.items(), ())] if is_hash else ["JSON.SET", key, "$", json.dumps(document)]

    # --- queries ---

    def form(self, forms, since_dialect_2):
        return self.choice(forms + since_dialect_2 if self.dialect > 1 else forms)

    def words(self):
        word, other = self.choices(WORDS, k=2)
        plain = self.choice([word for word in WORDS if word.isalpha()])
        start, end = plain[:self.randint(1, 4)], plain[-self.randint(1, 4):]
        patterns = [f"{start}*", f"*{end}", f"*{start}*", f"%{plain}%", f"%%{plain}%%", f'"{word} {other}"', f'"{word}"']
        return self.form([word] * 12 + patterns, ["$word", f"w'{start}?*'", f"w'*{end}'"])

    def tag(self):
        tag = self.choice(TAGS)
        forms = [escaped(tag)] * 6 + ["new york", "new  york", "2.5", f"{escaped(tag[:2])}*", f"*{escaped(tag[-2:])}", "*re*"]
        return self.form(forms, ["$tag", f'"{tag}"', '""', "w'gre?*'"])

    def condition(self):
        if self.chance(0.45):
            tags = self.choice(["|", " | "]).join(self.tag() for _ in range(self.randint(1, 3)))
            return f"@{self.choice(['brand', 'tags'])}:{{{tags}}}"
        field, (low, high) = self.choice(["@price", "@size"]), sorted(self.choices(NUMBERS, k=2))
        bounds = f"{self.choice([low, f'({low}', '-inf'])} {self.choice([high, f'({high}', '+inf', 'inf', '1e1'])}"
        circle = f"@place:[13.4 52.51 {self.choice(['5 km', '40 mi', '1000000 m'])}]"
        comparison = f"{field}{self.choice(['==', '!=', '<', '<=', '>', '>='])}{self.choice([low, high, '$number'])}"
        missing = f"ismissing(@{self.choice(['body', 'tags', 'size'])})"
        later = [comparison, comparison, missing, f"{field}:[{low}]", f"{field}:[-$number ($number]", "@v:[VECTOR_RANGE 50 $vector]"]
        return self.form([f"{field}:[{bounds}]"] * 4 + [circle], later)

    def pieces(self, depth, fields):
        """`fields` is the chance that a part names a field."""
        pieces = []
        for place in range(self.choice([1, 2, 2, 3, 4] if depth == 0 else [1, 2, 2])):
            pieces += [self.choice([" ", " ", " ", "|", " | "])] if place else []
            pieces += self.choice([[]] * 12 + [["-"]] * 5 + [["~"]])
            if self.chance(fields):
                condition = self.condition()
                pieces += ["(", condition, ")"] if self.chance(0.4) else [condition]
                continue
            inner = fields
            if self.chance(fields):
                pieces += [self.choice(["@title:", "@body:", "@title|body:"]), *(["-"] if self.chance(0.1) else [])]
                inner = 0.02
            if depth < 2 and self.chance(0.2):
                pieces += ["(", *self.pieces(depth + 1, inner), ")"]
            elif self.chance(0.05):
                attributes = self.some(["$weight:2", f"$slop:{self.randrange(3)}", "$inorder:true"], 3)
                pieces.append(f"({' '.join(self.sample(WORDS, 2))})=>{{{'; '.join(attributes)}}}")
            else:
                pieces.append(self.words())
        return pieces

    def query(self):
        pieces = self.pieces(0, self.choice([0, 0.4, 0.4, 0.8]))
        if self.chance(0.04):
            pieces.insert(self.randint(0, len(pieces)), self.choice("()|-~,.:{}[]%"))
        elif self.dialect > 1 and self.chance(0.05):
            pieces = ["(", *pieces, ")", "=>[KNN 4 @v $vector AS distance]"]
        return pieces

    def search(self):
        self.dialect = self.choice([1, 1, 1, 2, 2, 3, 4])
        returned = self.some(SCALARS + ["place", "unknown", "$.price"], 3) + self.choice([[], ["AS", "other"]])
        options = self.choice([[], [["NOCONTENT"]], [counted("RETURN", returned)]])
        if self.chance(0.3):
            order = ["SORTBY", self.choice(SCALARS), *self.choice([[], ["ASC"], ["DESC"]])]
            options.append(order + self.choice([[], ["LIMIT", self.randrange(3), self.randint(1, 8)]]))
            options += [["WITHSORTKEYS"]] if self.chance(0.2) else []
        rare = [
            ["NOSTOPWORDS"], ["LIMIT", 0, 0], ["SLOP", self.randrange(3)], ["INORDER"], ["INFIELDS", 1, "title"],
            counted("INKEYS", [f"k{number}" for number in self.some(range(KEYS), 12)]),
            ["FILTER", "price", "(0", 10], ["GEOFILTER", "place", 13.4, 52.5, 50, "km"],
        ]  # fmt: skip
        query = self.query()
        # Redis 7.4 does not stem negated words, which would hide other differences.
        options += [["VERBATIM"]] if self.chance(0.9 if "-" in query else 0.05) else []
        return Request("FT.SEARCH", query, options + [option for option in rare if self.chance(0.02)], self.dialect)

    # --- highlights and summaries ---

    def prose(self):
        """Returns a text in which each query of `excerpt_search` finds only one form of each word."""
        words = self.choices("Red green running x yy the café snake_case".split(), [1, 1, 1, 6, 6, 6, 6, 6], k=self.choice([1, 4, 30, 120]))
        return "".join(word + self.choice([" "] * 9 + [", ", "  ", "-", "\t", " . "]) for word in words) + self.choice(["", "end"])

    def excerpt_search(self):
        def fields():
            return self.choice([[], counted("FIELDS", self.some(["title", "body"], 2))])

        query = self.choice(["red", "red green", "red|green", "@title:red", "runs", "gre*", "%rad%", '"red green"', "red -blue", "the red", "*"])
        sizes = [["FRAGS", self.randrange(5)], ["LEN", self.randrange(12)], ["SEPARATOR", " | "]]
        highlight = ["HIGHLIGHT", *fields(), *self.choice([[], ["TAGS", "[", "]"]])]
        summarize = ["SUMMARIZE", *fields(), *sum(self.some(sizes, 3), [])]
        content = self.choice([[], ["RETURN 2 title body".split()], ["RETURN 4 body title AS other".split()], [["NOCONTENT"]]])
        return Request("FT.SEARCH", [query], content + self.some([highlight, summarize], 2), self.choice([1, 2]))

    # --- aggregations: `row` has the names of the properties with numbers, and of those with texts ---

    def number(self, row, depth=0):
        if depth > 1 or self.chance(0.3):
            return self.choice(row["number"] * 2 + ["2", "3", "0.5", "-1"])
        one, other, text = self.number(row, depth + 1), self.number(row, depth + 1), self.text(row, depth + 1)
        # Redis 7.4 lacks the precedence of `^`, remainders of fractions, and infinite quotients.
        special = [f"(({one}) ^ 2)", f"(floor(abs({self.number(row, 2)})) % 3)", f"{one} / 4"]
        arithmetic = self.choice([f"{one} {sign} {other}" for sign in "+-*+-*"] + special)
        function = self.choice("abs ceil floor sqrt log log2 exp to_number".split())
        of_time = self.choice("minute hour day month year dayofweek dayofmonth dayofyear monthofyear".split())
        calls = [f"{function}({one})", f"{of_time}({self.time(row)})", f"strlen({text})", f"contains({text}, 'e')"]
        return self.choice([arithmetic] * 4 + [f"({arithmetic})"] + calls)

    def time(self, row):
        return f"1700000000 + {self.choice([name for name in row['number'] if name[1:] in FIELDS] + ['1'])} * 100000"

    def text(self, row, depth=0):
        if depth > 1 or self.chance(0.4):
            return self.choice(row["text"] * 2 + ["'red'", '"Red"'])
        text, number = self.text(row, depth + 1), self.number(row, 2)
        part = f"substr({text}, {self.randint(-2, 3)}, {self.randint(-2, 4)})"
        return self.choice([f"upper({text})", f"lower({text})", part, f"format('%s:%s', {text}, {number})", f"to_str({number})", f"timefmt({self.time(row)})"])

    def truth(self, row, properties):
        def comparison():
            operand, sign = self.choice([self.number, self.number, self.text]), self.choice(["==", "!=", "<", "<=", ">", ">="])
            plain = f"{operand(row, 1)} {sign} {operand(row, 2)}"
            exists = f"exists({self.choice(properties)})"
            return self.choice([plain] * 4 + [f"!({plain})", f"!{plain}", exists, f"!{exists}", f"startswith({self.text(row, 1)}, 'r')"])

        # In Redis 7.4, `&&` binds no more tightly than `||`.
        signs = sorted(self.choices([" && ", " || "], k=self.choice([0, 0, 1, 2])))
        return comparison() + "".join(sign + comparison() for sign in signs)

    def group(self, row, name):
        properties = row["number"] + row["text"]
        keys = self.some(properties, 2) if self.chance(0.9) else []
        step, number, anything = counted("GROUPBY", keys), self.choice(row["number"] or properties), self.choice(properties)
        reducers = [["COUNT"], ["COUNT_DISTINCT", anything], ["QUANTILE", number, self.choice([0, 0.5, 0.9, 1])]]
        reducers += [[function, number] for function in ("SUM", "MIN", "MAX", "AVG", "STDDEV")]
        function, *arguments = self.choice(reducers)
        step += ["REDUCE", *counted(function, arguments), "AS", name]
        if self.chance(0.4):
            first = ["FIRST_VALUE", anything, "BY", "@id" if "@id" in properties else anything, self.choice(["ASC", "DESC"])]
            function, *arguments = self.choice([["TOLIST", anything], first, ["RANDOM_SAMPLE", anything, 100]])
            step += ["REDUCE", *counted(function, arguments)]
        row.update({kind: [key for key in row[kind] if key in keys] for kind in ("number", "text")}, identity=keys)
        row["number"].append(f"@{name}")
        return step

    def sort(self, row):
        """No two rows are equal in all keys, so that their order is defined."""
        keys = dict.fromkeys([self.choice(row["number"] + row["text"]), *row["identity"]])
        step = counted("SORTBY", [word for key in keys for word in [key, *self.choice([[], ["ASC"], ["DESC"]])]])
        most, window = ["MAX", self.randint(1, 20)], ["LIMIT", self.randrange(3), self.randint(1, 20)]
        return self.choice([[step]] + [[step + most], [step + window], [step + most, window], [window, step]] * 3)

    def aggregation(self):
        self.dialect = self.choice([1, 1, 2, 2, 2, 3, 4])
        names = ["id", *(name for name in SCALARS if name != "id" and self.chance(0.3 if name in OPTIONAL else 0.7))]
        row = {"number": [], "text": [], "identity": ["@id"]}
        for name in names:
            row["number" if "NUMERIC" in FIELDS[name][0] else "text"].append(f"@{name}")
        load = counted("LOAD", [f"@{name}" for name in names] + self.choice([[], [], ["@__key"], ["@place", "AS", "other"]]))
        steps = self.choice([[load]] * 6 + [[], [], [["LOAD", "*"]]])
        is_sorted = False
        for name in "abcd"[:self.randint(1, 4)]:
            kind = self.choice(["number", "text", "filter", "group", "group", "group" if is_sorted else "sort"])
            is_sorted = kind == "sort" or is_sorted and kind != "group"
            # Redis ends an aggregation at the first row in which an expression lacks a value.
            present = {kind: [name for name in names if name[1:] not in OPTIONAL] for kind, names in row.items()}
            if kind in row:
                steps.append(["APPLY", getattr(self, kind)(present), "AS", name])
                row[kind].append(f"@{name}")
            elif kind == "filter":
                steps.append(["FILTER", self.truth(present, row["number"] + row["text"])])
            else:
                steps += [self.group(row, name)] if kind == "group" else self.sort(row)
        if self.chance(0.15):
            steps.append(["WITHCURSOR", "COUNT", self.randint(1, 10)])
        return Request("FT.AGGREGATE", [self.choice(["*", "*", self.condition()])], steps, self.dialect)
