"""Generates random searches and aggregations for a schema."""

import documents
from draw import WORDS
from schemas import counted, packed_vector, place

FUNCTIONS = {
    1: "exists abs ceil floor log log2 exp sqrt to_number to_str lower upper strlen split timefmt minute hour day month year "
    "dayofweek dayofmonth dayofyear monthofyear",
    2: "startswith contains format split geodistance timefmt parsetime",
    3: "case substr format split geodistance",
    4: "geodistance format",
}
FORMATS = ["%s", "%s%s%s", "%", "%%", "%Y-%m-%d", "%c%+%s", "%9999Y", "%.3f%:::z%#z", "%Q", "13.4,52.5", "2024-02-30", ""]
REDUCERS = "COUNT COUNT_DISTINCT COUNT_DISTINCTISH SUM MIN MAX AVG STDDEV QUANTILE TOLIST FIRST_VALUE RANDOM_SAMPLE"


class Query:
    """One command. It collects the parameters and the properties that its parts define."""

    def __init__(self, schema):
        self.schema, self.draw = schema, schema.draw
        self.parameters = []
        self.properties = [field.name for field in schema.fields[:8]] + ["__key"]

    def parameter(self, value):
        self.parameters += [f"p{len(self.parameters)}", value]
        return f"${self.parameters[-2]}"

    def term(self):
        draw = self.draw
        word = "".join(sign if sign.isalnum() or not sign.isascii() else "\\" + sign for sign in draw.word())
        forms = [word, word, f"{word[:2]}*", f"*{word[-2:]}", f"*{word[1:3]}*", f"w'{word[:1]}?*'", f"%{word}%", f"%%%{word}%%%"]
        return draw.choice([*forms, f'"{word} {draw.word()}"']) if draw.chance(0.9) else self.parameter(draw.text(0.3, 70_000) or "a")

    def bound(self):
        return self.draw.choice(["", "", "("]) + self.draw.choice([self.draw.number(), "-inf", "+inf"])

    def circle(self):
        return [*place(self.draw), abs(self.draw.float()), self.draw.pick("m km mi ft")]

    def leaf(self):
        draw, field = self.draw, self.draw.choice(self.schema.fields)
        name = "@" + field.name
        if draw.chance(0.03):
            return f"ismissing({name})"
        if field.kind == "TEXT":
            return draw.choice(["", name + ":"]) + self.term()
        if field.kind == "TAG":
            return f"{name}:{{{'|'.join(self.term().strip('%') for _ in range(draw.randint(1, 3)))}}}"
        if field.kind == "NUMERIC":
            return draw.choice([f"{name}:[{self.bound()} {self.bound()}]", f"{name}{draw.pick('> >= < == !=')}{draw.float()}"])
        if field.kind == "GEO":
            return f"{name}:[{' '.join(map(str, self.circle()))}]"
        attributes = draw.choice(["", "", "=>{$yield_distance_as:range}", f"=>{{$epsilon:{abs(draw.float())}}}"])
        return f"{name}:[VECTOR_RANGE {abs(draw.float())} {self.parameter(packed_vector(draw, field))}]{attributes}"

    def filter(self, depth):
        draw, kind = self.draw, self.draw.random()
        if depth == 0 or kind < 0.35:
            return self.leaf()
        if kind < 0.45:
            return "(" + draw.choice(" |").join([self.leaf()] * draw.many) + ")"
        if kind < 0.5:
            levels = draw.choice([draw.many, 30, 63])
            return draw.pick("( -( ~(") * levels + self.leaf() + ")" * levels
        if kind < 0.6:
            attribute = draw.choice([f"$weight:{abs(draw.float())}", f"$slop:{draw.integer()}", "$inorder:true"])
            return f"({self.filter(depth - 1)})=>{{{attribute}}}"
        if kind < 0.7:
            return draw.choice("-~") + self.filter(depth - 1)
        return "(" + draw.choice(" |").join(self.filter(depth - 1) for _ in range(draw.randint(2, 3))) + ")"

    def text(self):
        draw, field = self.draw, self.schema.field("VECTOR")
        text = "*" if draw.chance(0.4) else self.filter(draw.randint(0, 2))
        if field.kind == "VECTOR" and draw.chance(0.5):
            self.properties.append("distance")
            vector, effort = self.parameter(packed_vector(draw, field)), draw.choice(["", "", f" EF_RUNTIME {abs(draw.integer())}"])
            return f"{text if text == '*' else f'({text})'}=>[KNN {abs(draw.integer())} @{field.name} {vector}{effort} AS distance]"
        return text

    def outputs(self):
        """The arguments of RETURN or LOAD."""
        draw, schema = self.draw, self.schema
        count = draw.count(0.4)
        name = self.schema.field().name
        if schema.is_json:
            name = draw.choice([name, "$", "$..*", documents.path(draw), documents.long_path(draw, 4000)])
        if draw.chance(0.3):
            return counted([draw.choice([name, *self.properties]) for _ in range(count)])
        self.properties.append("o0")
        return counted([word for number in range(count) for word in (name, "AS", f"o{number}")])

    def options(self):
        """Returns the options common to searches and aggregations. They are generated last, when all parameters are known."""
        draw, words = self.draw, []
        for flag in ("VERBATIM", "NOSTOPWORDS", "INORDER"):
            words += draw.maybe(0.1, flag)
        words += draw.maybe(0.1, "SLOP", draw.integer())
        words += draw.maybe(0.1, "LANGUAGE", draw.choice(list(WORDS)))
        words += draw.maybe(0.1, "INFIELDS", *counted([self.schema.field("TEXT").name] * draw.count()))
        words += draw.maybe(0.2, "SCORER", draw.pick("BM25 BM25STD TFIDF TFIDF.DOCNORM DISMAX DOCSCORE"))
        words += draw.maybe(0.05, "TIMEOUT", 1)
        words += ["PARAMS", *counted(self.parameters)] if self.parameters else []
        return words + ["DIALECT", draw.pick("2 2 2 3 3 4" if self.parameters else "1 2 2 3")]

    def limit(self):
        return ["LIMIT", self.draw.choice([0, 0, abs(self.draw.integer())]), self.draw.choice([1_000_000, abs(self.draw.integer())])]

    def search(self):
        draw, schema = self.draw, self.schema
        words = ["FT.SEARCH", schema.name, self.text()]
        for flag in ("NOCONTENT", "WITHSCORES", "WITHPAYLOADS", "WITHSORTKEYS"):
            words += draw.maybe(0.12, flag)
        words += draw.maybe(0.3, "SORTBY", draw.choice(self.properties), draw.pick("ASC DESC"))
        words += draw.maybe(0.4, *self.limit())
        words += draw.maybe(0.4, "RETURN", *self.outputs())
        words += draw.maybe(0.05, "INKEYS", *counted([f"{schema.prefix}{number}" for number in range(draw.count())]))
        words += draw.maybe(0.05, *["FILTER", schema.field("NUMERIC").name, self.bound(), self.bound()] * draw.count())
        words += draw.maybe(0.05, "GEOFILTER", schema.field("GEO").name, *self.circle())
        return words + self.options()

    def property(self):
        return "@" + self.draw.choice(self.properties)

    def expression(self, depth=2):
        draw, kind = self.draw, self.draw.random()
        if depth == 0 or kind < 0.15:
            number = str(documents.finite(draw.float()) if draw.chance(0.5) else draw.integer())
            return draw.choice([self.property(), self.property(), number, f'"{draw.choice([*FORMATS, draw.word()])}"'])
        if kind < 0.4:
            operator = draw.pick("+ - * / % ^ == != < >= && ||")
            return f"({operator.join([self.expression(depth - 1), *[self.expression(0)] * draw.count(0.05)])})"
        if kind < 0.45:
            return "!" + self.expression(depth - 1)
        if kind < 0.5:
            count = draw.count(0.5)
            return f'format("{"%s" * count}"{("," + self.property()) * count})'
        count = draw.choice([1, 1, 1, 2, 2, 3, 4])
        return f"{draw.pick(FUNCTIONS[count])}({','.join(self.expression(depth - 1) for _ in range(count))})"

    def reducer(self):
        draw, name = self.draw, self.draw.pick(REDUCERS)
        more = {
            "QUANTILE": [draw.choice([0, 0.5, 1, draw.float()])],
            "RANDOM_SAMPLE": [abs(draw.integer())],
            "FIRST_VALUE": draw.maybe(0.5, "BY", self.property(), draw.pick("ASC DESC")),
        }
        return ["REDUCE", name, *counted([] if name == "COUNT" else [self.property(), *more.get(name, [])])]

    def step(self):
        draw, kind = self.draw, self.draw.random()
        if kind < 0.4:
            expression, names = self.expression(), [f"a{number}" for number in range(min(draw.count(), 250))]
            # A result that replaces its own input grows with each step.
            names = [draw.choice(self.properties)] * len(names) if draw.chance(0.2) else names
            self.properties.append(names[0])
            return [word for name in names for word in ("APPLY", expression, "AS", name)]
        if kind < 0.5:
            return ["FILTER", self.expression()]
        if kind < 0.8:
            keys, reducer = [self.property() for _ in range(draw.count(0.05) - 1)], self.reducer()
            reducers = [word for number in range(draw.count()) for word in (*reducer, "AS", f"r{number}")]
            self.properties = [key[1:] for key in keys[:3]] + ["r0"]
            return ["GROUPBY", *counted(keys), *reducers]
        if kind < 0.93:
            keys = [word for _ in range(draw.randint(1, 3)) for word in (self.property(), draw.pick("ASC DESC"))]
            return ["SORTBY", *counted(keys), *draw.maybe(0.3, "MAX", abs(draw.integer()))]
        return self.limit()

    def aggregate(self):
        draw = self.draw
        words = ["FT.AGGREGATE", self.schema.name, self.text(), *draw.maybe(0.1, "ADDSCORES")]
        if draw.chance(0.5):
            words += ["LOAD", *(["*"] if draw.chance(0.3) else self.outputs())]
        for _ in range(draw.randint(0, 4)):
            words += self.step()
        words += draw.maybe(0.2, "WITHCURSOR", "COUNT", abs(draw.integer()), *draw.maybe(0.3, "MAXIDLE", abs(draw.integer())))
        return words + self.options()
