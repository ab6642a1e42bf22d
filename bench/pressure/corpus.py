"""Documents for searches. Each follows from its number and its version, so a check needs no copy of them."""

import hashlib
import random
import string
import struct
from operator import itemgetter
from typing import NamedTuple

VOCABULARY, CATEGORIES, PRICES = 50_000, 50, 10_000
# A word is drawn from a table of this size, in which it has as many places as Zipf's law gives it.
PLACES = 1 << 20
INDEX = "documents"
CREATE = f"FT.CREATE {INDEX} PREFIX 1 doc: SCHEMA text TEXT category TAG SORTABLE price NUMERIC SORTABLE".split()


class Document(NamedTuple):
    text: str
    category: str
    price: int

    def fields(self):
        return "text", self.text, "category", self.category, "price", self.price


def key(number):
    return f"doc:{number}"


def search(query, *options):
    return "FT.SEARCH", INDEX, query, *options, "DIALECT", 2


def count_by_category(query):
    return "FT.AGGREGATE", INDEX, query, *"GROUPBY 1 @category REDUCE COUNT 0 AS count DIALECT 2".split()


def vocabulary():
    """No English suffix and no stop word ends as these words do, so each matches only itself."""
    draw, words = random.Random(1), {}
    while len(words) < VOCABULARY:
        words["".join(draw.choices(string.ascii_lowercase, k=draw.randint(3, 7))) + draw.choice("bkpvxz")] = None
    return list(words)


class Corpus:
    def __init__(self, length):
        """Each text has `length` words, at least two."""
        # The most frequent word is the first.
        self.words, self.table = vocabulary(), []
        total, share = sum(1 / rank for rank in range(1, VOCABULARY + 1)), 0
        for rank, word in enumerate(self.words, 1):
            share += 1 / rank / total
            self.table += [word] * (round(share * PLACES) - len(self.table))
        self.draws = struct.Struct(f"<{length + 2}I")
        self.mask = int.from_bytes(self.draws.pack(*[PLACES - 1] * (length + 2)), "little")

    def document(self, number, version=0):
        # A loop over the words would be slower than the servers.
        bits = int.from_bytes(hashlib.shake_128(b"%d %d" % (number, version)).digest(self.draws.size), "little")
        category, price, *places = self.draws.unpack((bits & self.mask).to_bytes(self.draws.size, "little"))
        return Document(" ".join(itemgetter(*places)(self.table)), f"c{category % CATEGORIES}", price % PRICES)
