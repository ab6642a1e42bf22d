"""Documents on a replicated server, with a writer and a searcher that check each answer."""

import contextlib
import itertools
import time

from container import Connection, Failed, wait_for
from corpus import CREATE, search
from nodes import administer, await_health, await_readiness, found_replicated_server, leader_of, node_arguments
from resp import value

from .background import repeating
from .client import Client
from .model import COUNTER, Model, parse

PIPELINE = 500


def add_options(add, documents):
    add("--documents", type=int, default=documents, help="number of hashes")
    add("--words", type=int, default=100, help="of each document")
    add("--writes", type=float, default=100, help="changes of documents a second")
    add("--searches", type=float, default=10, help="searches a second")
    add("--max-gap", type=float, default=10, metavar="S", help="longest wait for an answer, with all attempts")
    add("--timeout", type=float, default=900, metavar="S", help="for a start, a copy to a new node, or a backup")


def pipelines(items):
    return iter(lambda: list(itertools.islice(items, PIPELINE)), [])


def change(name, document):
    return ["HSET", name, *document.fields()] if document else ["DEL", name]


class Documents:
    def __init__(self, run):
        self.run, self.options, self.ready = run, run.options, list(run.nodes)
        self.model = Model(self.options.documents, self.options.words)
        self.probes = itertools.cycle(self.model.probes)
        self.loader, self.writer, self.searcher = (Client(name, self.ready) for name in ("loader", "writer", "searcher"))

    def fill(self):
        run, start = self.run, time.monotonic()
        found_replicated_server(run)
        leader_of(run).ask(" ".join(CREATE), f"SET {COUNTER} 0")
        run.note("fill")
        self.load(self.model.fill())
        # From now on, the cluster chooses its leader.
        administer(run, run.nodes[0], "cluster", "rebalance")
        await_health(run, run.nodes[0], self.options.timeout)
        for node in run.nodes:
            await_readiness(node, self.options.timeout)
        run.note("filled", f"{self.model.documents:,} documents in {time.monotonic() - start:.0f} s")

    def rewrite_all(self):
        """Afterwards, store and index have their usual share of stale data, and the number of documents is constant."""
        model = self.model

        def commands():
            for _ in range(model.documents):
                name, _, new = model.begin_write()
                model.acknowledged += 1
                yield change(name, new)
            yield "SET", COUNTER, model.acknowledged

        self.load(commands())
        self.run.note("rewritten")

    def load(self, commands):
        for pipeline in pipelines(commands):
            self.loader.ask(*pipeline)
        self.loader.close()

    @contextlib.contextmanager
    def in_use(self):
        with repeating(self.write, self.options.writes), repeating(self.search, self.options.searches):
            yield

    def write(self):
        name, old, new = self.model.begin_write()
        count = self.model.acknowledged + 1
        self.writer.ask(["MULTI"], change(name, new), ["SET", COUNTER, count], ["EXEC"])
        self.model.acknowledged = count
        # Few writes change the total of a probe, so some are searched for. A step of ten would miss the deletions.
        if count % 11 == 0:
            for document in filter(None, (old, new)):
                self.look_up(name, document, new)

    def look_up(self, name, wanted, stored):
        word = wanted.text.split()[0]
        query = f"{word} @category:{{{wanted.category}}} @price:[{wanted.price} {wanted.price}]"
        matches = bool(stored) and (stored.category, stored.price) == (wanted.category, wanted.price) and word in stored.text.split()
        if (name in (found := self.writer.ask(search(query, "NOCONTENT", "LIMIT", 0, 1000)))) != matches:
            raise Failed(f"`{query}` gives {found}, although {name} is {stored}")

    def search(self):
        probe, earliest = next(self.probes), self.model.acknowledged
        self.model.check(probe, self.searcher.ask(probe.command), slice(earliest, None))

    def stop(self, node, how):
        self.ready.remove(node)
        self.run.stop(node, how)

    def start(self, node):
        """Returns the seconds until the node is ready."""
        start = time.monotonic()
        self.run.spawn(node, node_arguments(self.run, node))
        await_readiness(node, self.options.timeout)
        self.ready.append(node)
        return time.monotonic() - start

    def compare(self, client, writes):
        """The server must have exactly the documents and the answers after this number of writes."""
        for probe in self.model.probes:
            self.model.check(probe, client.ask(*probe.command), slice(writes, writes + 1))
        present = 0
        for entries in pipelines(self.model.entries(writes)):
            client.send(*(("HGETALL", name) for name, _ in entries))
            for name, expected in entries:
                present += bool(expected)
                if (found := parse(value(client.read()))) != expected:
                    raise Failed(f"after {writes} writes, {name} is {found}, and not {expected}")
        if (found := client.ask(*search("*", "LIMIT", 0, 0))) != [present]:
            raise Failed(f"the index has {found} of {present} documents")

    def check(self):
        """After the writer has stopped: the own copy of each node, and what the clients have seen."""
        self.run.note("comparison")
        writes = self.model.acknowledged
        for node in self.run.nodes:
            wait_for("the node has the last write", lambda: int(node.ask("READONLY", f"GET {COUNTER}")) == writes, node.process)
            with Connection(("127.0.0.1", node.port), self.options.timeout) as client:
                client.ask("READONLY")
                self.compare(client, writes)
        for client in (self.writer, self.searcher):
            client.check(self.options.max_gap)
