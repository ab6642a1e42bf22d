"""Draws numbers, counts, words and texts.

Each episode has its own `Draw`, which is extreme in few ways and ordinary in the others. So its commands stay valid, and its
extremes multiply: many fields meet a long value.
"""

import random
from pathlib import Path

MAX_TEXT = 16_000_000
INTEGERS = [sign * (2**bits + step) for bits in (7, 8, 15, 16, 24, 31, 32, 53, 62, 63, 64) for step in (-1, 0, 1) for sign in (1, -1)]
FINITE = [0.0, -0.0, 1e-45, -1e-45, 5e-324, 1e-38, 1e-20, 6e-8, 65504.0, 1e19, 3.4e38, -3.4e38, 1e39, 1.7e308, -1.7e308, 2.0**63]
FLOATS = [*FINITE, float("inf"), float("-inf"), float("nan")]
ODD_NUMBERS = ["", "+1", "-0", "01", "1e400", "-1e-400", "0x10", "1.", ".5", " 1", "+inf", "infinity", "-nan", "9" * 400]
# Lone surrogates stand for bytes that are not UTF-8.
SIGNS = [*"\\\"'*?[]{}()|@$%~-,.:;=<>!&^#/ \0\n\t", "\r\n", "\udcff", "\udcc3", "\udce2\udc82", "İ", "ß", "\u0301", "\u200d", "😀", "ǅ"]


def read_words():
    words = {}
    for line in Path(__file__).with_name("words.txt").read_text(encoding="utf-8").splitlines()[1:]:
        language, *rest = line.split()
        words.setdefault(language, []).extend(rest)
    return words


WORDS = read_words()


class Draw(random.Random):
    def __init__(self, seed):
        super().__init__(seed)
        self.language = self.choice(list(WORDS))
        # The chance of an extreme number, and the few that this episode repeats.
        self.extremes = self.choice([0.02, 0.1, 0.5])
        self.floats = self.sample(FLOATS, self.choice([2, 4, len(FLOATS)]))
        # The size of a long list and of a long text.
        self.many = self.choice([4, 4, 4, 4, 20, 130, 1000, 1000])
        self.long = self.choice([40, 40, 40, 40, 40, 300, 4000, 16_000, 16_000, 70_000, 1_000_000, MAX_TEXT])

    def chance(self, probability):
        return self.random() < probability

    def maybe(self, probability, *words):
        return list(words) if self.chance(probability) else []

    def pick(self, choices):
        """Returns a random word from a space-separated list."""
        return self.choice(choices.split())

    def count(self, chance=0.15):
        return self.many if self.chance(chance) else self.randint(1, 3)

    def length(self, most=MAX_TEXT):
        return min(self.long, most)

    def integer(self):
        if self.chance(self.extremes):
            return self.choice(INTEGERS)
        return self.choice([0, 1, 1, 2, 3, -1, -2, 5, 10, 100, self.many])

    def float(self):
        return self.choice(self.floats) if self.chance(self.extremes) else round(self.uniform(-10, 50), self.choice([0, 3]))

    def number(self):
        if self.chance(self.extremes / 5):
            return self.choice(ODD_NUMBERS)
        return str(self.float() if self.chance(0.5) else self.integer())

    def word(self):
        """A real word, or parts of real words: a stemmer must also survive an ending without a stem."""
        words = WORDS[self.language if self.chance(0.9) else self.choice(list(WORDS))]
        word, other = self.choice(words), self.choice(words)
        start, ending = word[: self.randint(1, len(word))], other[self.randrange(len(other)) :]
        return self.choice([word, word, word, word.upper(), start, ending, start + ending, word + ending])

    def text(self, chance=0.05, most=MAX_TEXT):
        """Returns a few words, or a long text with probability `chance`."""
        if not self.chance(chance):
            return " ".join(self.word() for _ in range(self.randint(0, 6)))
        length, separator = self.length(most), self.choice(" , ")
        if self.chance(0.5):
            # Distinct words cost an index the most.
            first = self.randrange(1 << 20)
            return separator.join(f"{number:x}" for number in range(first, first + length // 7))
        unit = self.choice([self.word(), self.word() + separator, "a" + separator, self.choice(SIGNS), self.text(0) + " "])
        return unit * (length // len(encode(unit)))

    def pattern(self):
        parts = ["*", "*", "?", "[a-z]", "[^", "\\", ":", "a", "1", self.word()]
        if self.chance(0.1):
            return self.choice(parts) * self.length(70_000)
        return "".join(self.choices(parts, k=self.randint(1, 4)))

    def garble(self, text):
        """Inserts a sign, and removes or repeats a part."""
        start = self.randint(0, len(text))
        end = min(len(text), start + self.randint(0, 4))
        return text[:start] + self.choice(["", self.choice(SIGNS), text[start:end] * self.many]) + text[end:]


def encode(word):
    return word if isinstance(word, bytes) else str(word).encode(errors="surrogateescape")
