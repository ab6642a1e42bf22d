"""What a server must answer after any number of writes. The writes are one fixed sequence."""

from typing import Callable, NamedTuple

from container import Failed
from corpus import Corpus, Document, count_by_category, key, search

# A prime, so that consecutive writes are far apart, and reach each document in turn.
STRIDE = 2**31 - 1
# The key with the number of writes. It changes in the transaction of each.
COUNTER = "writes"


class Probe(NamedTuple):
    command: tuple
    # Its arguments are a document, and its text with a space at each end.
    matches: Callable

    def total(self, reply):
        """Also checks the documents of the reply."""
        if self.command[0] == "FT.AGGREGATE":
            return sum(int(group[-1]) for group in reply[1:])
        page = [parse(fields) for fields in reply[2::2]]
        prices = [it.price for it in page] if "SORTBY" in self.command else []
        is_full = len(set(reply[1::2])) == min(reply[0], 10)
        if not is_full or prices != sorted(prices) or not all(it and self.matches(it, f" {it.text} ") for it in page):
            raise Failed(f"{self.command} gives a wrong page: {reply}")
        return reply[0]


def parse(fields):
    found = dict(zip(fields[::2], fields[1::2]))
    return Document(found["text"], found["category"], int(found["price"])) if found else None


def probes(words):
    common, medium, rare, phrase = f" {words[100]} ", f" {words[1000]} ", f" {words[5000]} ", f" {words[50]} {words[60]} "
    return [
        Probe(search(common), lambda _, text: common in text),
        Probe(search(f'"{phrase.strip()}"'), lambda _, text: phrase in text),
        Probe(search("@category:{c1} @price:[0 999]"), lambda it, _: it.category == "c1" and it.price < 1000),
        Probe(search(f"{medium} -@category:{{c2}}", "SORTBY", "price"), lambda it, text: medium in text and it.category != "c2"),
        Probe(count_by_category(rare), lambda _, text: rare in text),
    ]


class Model:
    def __init__(self, documents, words):
        self.documents, self.corpus = documents, Corpus(words)
        self.inverse_stride = pow(STRIDE, -1, documents)
        self.probes = probes(self.corpus.words)
        # For each number of writes that have begun, the total of each probe.
        self.totals = [[0] * len(self.probes)]
        self.acknowledged = 0

    def matches(self, document):
        text = document and f" {document.text} "
        return [bool(document) and probe.matches(document, text) for probe in self.probes]

    def fill(self):
        """Yields the commands that create the documents."""
        for number in range(self.documents):
            document = self.corpus.document(number)
            self.totals[0] = [total + found for total, found in zip(self.totals[0], self.matches(document))]
            yield "HSET", key(number), *document.fields()

    def document(self, number, writes):
        """After this number of writes. A tenth of them delete."""
        version = len(range(number * self.inverse_stride % self.documents, writes, self.documents))
        return None if version and (number + version) % 10 == 0 else self.corpus.document(number, version)

    def entries(self, writes):
        return ((key(number), self.document(number, writes)) for number in range(self.documents))

    def begin_write(self):
        """Returns the key, its old document, and its new one."""
        number = self.acknowledged * STRIDE % self.documents
        old, new = self.document(number, self.acknowledged), self.document(number, self.acknowledged + 1)
        self.totals.append([total - was + now for total, was, now in zip(self.totals[-1], self.matches(old), self.matches(new))])
        return key(number), old, new

    def check(self, probe, reply, moments):
        """`moments` is a slice of the numbers of writes. The reply must be right after one of them."""
        expected = {totals[self.probes.index(probe)] for totals in self.totals[moments]}
        if (found := probe.total(reply)) not in expected:
            raise Failed(f"{probe.command} finds {found} documents after {moments.start} writes; expected one of {expected}")
