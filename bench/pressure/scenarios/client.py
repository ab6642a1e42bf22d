"""A client behind a load balancer. It repeats its requests, and counts what it has suffered."""

import random
import time
from collections import Counter

from container import Connection, Failed
from resp import ErrorReply, value

# What a change of the leader may cause. `LOADING` is not among them.
EXPECTED_ERRORS = {"connection lost", "TRYAGAIN", "MASTERDOWN", "UNKNOWN"}
# Seconds after which a request is no longer repeated.
TIMEOUT = 180


def kind_of(error):
    if isinstance(error, ErrorReply):
        return str(error).split()[0]
    return "connection lost" if isinstance(error, ConnectionError) else str(error)


class Client:
    def __init__(self, name, ready):
        """`ready` is the list of the nodes that get new connections. Its owner changes it."""
        self.name, self.ready, self.connection = name, ready, None
        self.errors, self.examples = Counter(), {}
        # The seconds of each request, with all its attempts.
        self.waits = []

    def ask(self, *commands):
        """Returns the last reply. The commands must be safe to repeat."""
        start = time.monotonic()
        while time.monotonic() < start + TIMEOUT:
            try:
                self.connection = self.connection or Connection(("127.0.0.1", random.choice(self.ready.copy()).port), 60)
                self.connection.send(*commands)
                replies = [value(self.connection.read()) for _ in commands]
                self.waits.append(time.monotonic() - start)
                return replies[-1]
            except OSError as error:
                self.errors[kind_of(error)] += 1
                self.examples[kind_of(error)] = str(error)
                self.close()
                time.sleep(0.05)
        raise Failed(f"the {self.name} has had no answer for {TIMEOUT} s: {self.examples}")

    def close(self):
        if self.connection:
            self.connection.close()
        self.connection = None

    def summary(self):
        errors = ", ".join(f"{count} × {kind}" for kind, count in self.errors.most_common()) or "none"
        return f"{self.name}: {len(self.waits):,} requests; longest gap {max(self.waits, default=0):.2f} s; errors: {errors}"

    def check(self, max_gap):
        if unexpected := [example for kind, example in self.examples.items() if kind not in EXPECTED_ERRORS]:
            raise Failed(f"the {self.name} got {unexpected}")
        if (gap := max(self.waits, default=0)) > max_gap:
            raise Failed(f"the {self.name} waited {gap:.1f} s, more than {max_gap:g} s")
