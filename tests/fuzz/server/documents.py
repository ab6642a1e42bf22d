"""Generates random JSON values, and paths that often match them."""

import json
import math

NAMES = ["a", "b", "c", "n"]


def dump(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def finite(number):
    return number if math.isfinite(number) else 0.0


def scalar(draw):
    return draw.choice([draw.integer, lambda: finite(draw.float()), draw.word, draw.text, lambda: draw.choice([None, True, False])])()


def value(draw, depth=3):
    kind = draw.random()
    if depth == 0 or kind < 0.25:
        return scalar(draw)
    if kind < 0.55:
        return [value(draw, depth - 1) for _ in range(draw.randint(0, 3))]
    if kind < 0.62:
        element = draw.choice([0, [], {}, {"a": draw.word()}, draw.word()])
        count = draw.choice([draw.many, draw.length(1_000_000) // 8])
        return [element] * count if draw.chance(0.7) else {f"m{number}": element for number in range(count)}
    return {name: value(draw, depth - 1) for name in draw.sample(NAMES, draw.randint(1, 4))}


def document(draw):
    if draw.chance(0.05):
        depth, (opening, closing) = draw.choice([30, 126, 127, 128, 10 * draw.many]), draw.choice([("[", "]"), ('{"a":', "}")])
        return opening * depth + dump(scalar(draw)) + closing * depth
    return dump(value(draw, draw.randint(0, 3)))


def condition(draw, depth=2):
    kind = draw.random()
    if depth and kind < 0.25:
        return draw.pick("&& ||").join([condition(draw, depth - 1)] * draw.count(0.1 * (depth == 1)))
    if depth and kind < 0.35:
        return f"{draw.choice(['', '!'])}({condition(draw, depth - 1)})"
    left = draw.pick("@ @ @.a @.n @[0] @.* @..a $.a $..*")
    if kind < 0.5:
        expression = draw.choice(["^a", "(?i)" + draw.word(), "(a*)*b", r"\w{20}", "(", f".{{{draw.integer()}}}", r"\pL+$"])
        return f"{left}=~{dump(expression)}"
    right = draw.choice([draw.number(), dump(draw.word()), "null", "true", "@.b", "$.n"])
    return left if kind < 0.6 else left + draw.pick("== != < <= > >=") + right


def segment(draw):
    name = draw.choice(NAMES)
    return draw.choice(
        [
            lambda: f".{name}",
            lambda: f".{name}",
            lambda: draw.choice([f"..{name}", f'["{name}"]', ".*", "[*]", "..*"]),
            lambda: f"[{draw.integer()}]",
            lambda: "[" + ",".join([draw.choice(["0", "-1", f'"{name}"'])] * draw.count(0.5)) + "]",
            lambda: "[" + ":".join(draw.choice(["", str(draw.integer())]) for _ in range(draw.randint(2, 3))) + "]",
            lambda: f"[?({condition(draw)})]",
        ]
    )()


def path(draw):
    if draw.chance(0.05):
        return long_path(draw, 65_000)
    segments = "".join(segment(draw) for _ in range(draw.choice([0, 1, 1, 1, 2, 3])))
    return "$" + segments if draw.chance(0.85) else segments or "."


def long_path(draw, most):
    part = segment(draw)
    return "$" + part * max(1, draw.length(most) // len(part))
