"""The steps of a fuzzer run, their file format, and the shrinking of failing runs."""

import json
import time
from typing import NamedTuple

# When a step is sent, the last cursor and the last reply of DUMP replace these words. So no reply changes the steps of a seed.
CURSOR = b"<cursor>"
PAYLOAD = b"<payload>"


class Step(NamedTuple):
    """A pipeline of commands for one node. A step without commands ends an episode: it waits for the indexes, and checks copies."""

    node: int
    commands: list

    def __str__(self):
        def shown(word):
            text = json.dumps(word[:100].decode(errors="backslashreplace"), ensure_ascii=False)
            return text if len(word) <= 100 else f"{text}…({len(word)} bytes)"

        lines = [" ".join(map(shown, words[:40])) + (f" …({len(words)} words)" * (len(words) > 40)) for words in self.commands[:8]]
        more = [f"…({len(self.commands)} commands)"] * (len(self.commands) > 8)
        return "\n".join(f"  {line}" for line in lines + more) or "  (the end of an episode)"


def save(path, header, steps):
    """A line of JSON for the header, and one for each step. Each character of a word is a byte."""
    lines = [header, *([step.node, [[word.decode("latin-1") for word in words] for words in step.commands]] for step in steps)]
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def load(path):
    header, *lines = map(json.loads, path.read_text().splitlines())
    return header, [Step(node, [[word.encode("latin-1") for word in words] for words in commands]) for node, commands in lines]


def shrink(steps, fails, seconds):
    """Removes ever smaller parts, while the rest still fails."""
    deadline, size = time.monotonic() + seconds, len(steps)
    while size > 1:
        size, start = (size + 1) // 2, 0
        while start < len(steps) and time.monotonic() < deadline:
            rest = steps[:start] + steps[start + size :]
            if fails(rest):
                steps = rest
            else:
                start += size
    return steps
